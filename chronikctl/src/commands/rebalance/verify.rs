//! `chronikctl rebalance verify`: checks that all replicas are where a plan put them.

use std::path::PathBuf;

use chronik_admin::v1::{ReassignmentCheck, Verification};

use super::file;
use crate::cluster::placement;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, listed, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A plan written by `rebalance plan --save` or `-o json`
    file: PathBuf,
}

const COLUMNS: [Column; 6] = [
    Column::text("partition"),
    Column::text("state"),
    Column::text("from"),
    Column::text("to"),
    Column::text("current"),
    Column::text("detail"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let plan = file::read(session, &args.file)?;
    let found = placement::verify(session, &plan).await?;
    Ok(render(&found))
}

pub(crate) fn render(found: &Verification) -> Report {
    let mut report = Report::of("Verification", &found.cluster_id, found);
    report.rows = Rows::Field("reassignments");
    let count = |state: &str| {
        let reassignments = found.reassignments.iter();
        reassignments
            .filter(|reassignment| reassignment.state == state)
            .count()
    };
    let done = count("done");
    let pending = count("pending");
    let differs = count("differs");
    let total = plural(found.reassignments.len() as u64, "reassignment");
    let is_done = done == found.reassignments.len();
    let tone = if is_done { Tone::Good } else { Tone::Warn };
    let line = format!("{done}/{total} done, {pending} pending, {differs} differ");
    report.headlines.push((tone, line));

    let mut table = Table::new(&COLUMNS);
    found
        .reassignments
        .iter()
        .for_each(|check| table.row(row(check)));
    if !found.reassignments.is_empty() {
        report.tables.push(table);
    }
    if !is_done {
        report.verdict = Verdict::No;
    }

    report
}

fn row(check: &ReassignmentCheck) -> Vec<Cell> {
    let tone = match check.state.as_str() {
        "done" => Tone::Good,
        "pending" => Tone::Warn,
        _ => Tone::Bad,
    };
    vec![
        check.group.as_str().into(),
        Cell::toned(tone, check.state.as_str()),
        listed(&check.from).into(),
        listed(&check.to).into(),
        listed(&check.current).into(),
        check.message.as_str().into(),
    ]
}
