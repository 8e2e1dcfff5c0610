//! `chronikctl config diff`: compares the settings of the nodes side by side.

use chronik_admin::v1::ConfigDiff;

use crate::cluster::drift;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Also show settings that are equal on all nodes
    #[arg(long)]
    all: bool,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let diff = drift::load(session, args.all).await?;
    let unreachable = diff.unreachable_nodes.iter();
    let warnings = unreachable.map(|node| Warning {
        code: "NODE_UNREACHABLE".to_owned(),
        message: format!("node {node} is unreachable: its settings are missing"),
    });
    let warnings: Vec<Warning> = warnings.collect();
    let differs = diff.settings.iter().filter(|setting| setting.differs);
    let differs = differs.count();
    let mut report = render(&diff, differs);
    if differs > 0 {
        report.verdict = Verdict::No;
    } else if !warnings.is_empty() {
        report.verdict = Verdict::SomeFailed;
    }

    report.warnings = warnings;
    Ok(report)
}

fn render(diff: &ConfigDiff, differs: usize) -> Report {
    let columns = [
        Column::text("setting"),
        Column::number("node"),
        Column::text("value"),
        Column::text("result"),
    ];
    let mut table = Table::new(&columns);
    for setting in &diff.settings {
        for (node, value) in &setting.values {
            table.row(vec![
                setting.name.as_str().into(),
                (*node).into(),
                Cell::maybe(Some(value).filter(|value| !value.is_empty())),
                if setting.differs {
                    Cell::toned(Tone::Bad, "DIFFERS")
                } else {
                    Cell::toned(Tone::Dim, "ok")
                },
            ]);
        }
    }

    let nodes = plural(diff.nodes.len() as u64, "node");
    let headline = match differs {
        0 => (Tone::Good, format!("no differences between {nodes}")),
        _ => {
            let settings = plural(differs as u64, "setting");
            (
                Tone::Bad,
                format!("{settings} with DIFFERENT values across {nodes}"),
            )
        }
    };

    let mut report = Report::of("ConfigDiff", &diff.cluster_id, diff);
    report.rows = Rows::Field("settings");
    report.headlines.push(headline);
    if !diff.settings.is_empty() {
        report.tables.push(table);
    }
    report
}
