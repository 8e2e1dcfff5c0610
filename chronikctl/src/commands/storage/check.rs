//! `chronikctl storage check`: a row for each node with the steps that it tried on the bucket, and why any failed.

use std::time::Duration;

use chronik_admin::v1::{NodeBucketCheck, StorageCheck, StorageCheckRequest};
use chronik_admin::{AdminError, Code};
use tokio::time::timeout;

use super::status;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone};
use crate::session::Session;

/// Added to `--timeout`: each of the three phases may wait for the bucket and for a node.
const CHECK_TIME: Duration = Duration::from_secs(36);

const STEPS: [&str; 5] = ["put", "get", "list", "shared", "delete"];
const COLUMNS: [Column; 7] = [
    Column::number("node"),
    Column::text(STEPS[0]),
    Column::text(STEPS[1]),
    Column::text(STEPS[2]),
    Column::text(STEPS[3]),
    Column::text(STEPS[4]),
    Column::text("bucket"),
];

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    // Finds a node that responds, and refuses another cluster before anything is written.
    let (client, _) = status::fetch(session, None).await?;
    let bound = session.settings.timeouts.call + CHECK_TIME;
    let storage = client.storage();
    let checked = timeout(bound, storage.check(StorageCheckRequest {})).await;
    let checked = checked
        .map_err(|_| Failure::new(Code::Deadline, format!("no response within {bound:?}")))?;
    Ok(render(&checked.map_err(AdminError::from)?.into_inner()))
}

fn render(check: &StorageCheck) -> Report {
    let mut report = Report::of("StorageCheck", &check.cluster_id, check);
    let mut table = Table::new(&COLUMNS);
    for node in &check.nodes {
        table.row(row(node));
        let failed = node.steps.iter().filter_map(|step| {
            let error = step.error.as_ref()?;
            Some(format!("{}: {error}", step.name))
        });
        let problems = failed.chain(node.error.clone());
        let lines =
            problems.map(|problem| (Tone::Bad, format!("node {}: {problem}", node.node_id)));
        report.footers.extend(lines);
    }

    let (tone, headline) = if check.passed {
        (Tone::Good, "every node can use the bucket")
    } else {
        (Tone::Bad, "FAILED: not every node can use the bucket")
    };
    if !check.passed {
        report.verdict = Verdict::No;
    }

    report.headlines.push((tone, headline.to_owned()));
    report.rows = Rows::Field("nodes");
    report.tables.push(table);
    report
}

fn row(node: &NodeBucketCheck) -> Vec<Cell> {
    let result = |name: &str| match node.steps.iter().find(|step| step.name == name) {
        Some(step) if step.passed => Cell::toned(Tone::Good, "ok"),
        Some(_) => Cell::toned(Tone::Bad, "FAILED"),
        None => Cell::none(),
    };
    let mut cells = vec![Cell::from(node.node_id)];
    cells.extend(STEPS.map(result));
    cells.push(match &node.url {
        Some(url) => url.as_str().into(),
        None => Cell::toned(Tone::Bad, "UNREACHABLE"),
    });
    cells
}
