//! `chronikctl diff`: lists how a cluster differs from a file. It needs only the rights to describe.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::Serialize;

use super::compare::{Comparison, read_file, warning};
use crate::change::Change;
use crate::change::data_loss::{self, Affected};
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The file, as `export` writes it, or - for standard input
    file: PathBuf,
    /// Also count what the file's match covers and the file does not list
    #[arg(long)]
    prune: bool,
}

/// How the cluster differs from a file.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Drift {
    differences: Vec<Difference>,
}

#[derive(Serialize, JsonSchema)]
struct Difference {
    /// `apply`, `apply --prune` or `hand`.
    fixed_by: &'static str,
    description: String,
    /// The cluster's value is `before`, and the file's is `after`. Absent if `apply` cannot remove the difference.
    write: Option<Change>,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let wanted = read_file(&args.file, args.prune)?;
    let mut kafka = session.verified_kafka().await?;
    let comparison = Box::pin(Comparison::with_cluster(
        session, &mut kafka, &wanted, args.prune,
    ))
    .await?;

    let losses = Box::pin(data_loss::assess(
        &mut kafka,
        &comparison.writes,
        Affected::new(),
    ))
    .await;

    let mut differences = Vec::new();
    for (fixed_by, writes) in [
        ("apply", comparison.writes),
        ("apply --prune", comparison.prunes),
    ] {
        for write in writes {
            differences.push(Difference {
                fixed_by,
                description: write.describe_in_full(),
                write: Some(write),
            });
        }
    }
    for conflict in comparison.conflicts {
        differences.push(Difference {
            fixed_by: "hand",
            description: conflict.message,
            write: None,
        });
    }

    let mut table = Table::new(&[Column::text("fixed by"), Column::text("change")]);
    for difference in &differences {
        let tone = if difference.write.is_some() {
            Tone::Warn
        } else {
            Tone::Bad
        };
        table.row(vec![
            Cell::toned(tone, difference.fixed_by),
            difference.description.as_str().into(),
        ]);
    }

    let count = differences.len() as u64;
    let file = args.file.display();
    let mut report = Report::of("Drift", &kafka.cluster_id, &Drift { differences });
    if count == 0 {
        report
            .headlines
            .push((Tone::Good, format!("the cluster agrees with {file}")));
    } else {
        report.headlines.push((
            Tone::Strong,
            format!(
                "the cluster needs {} to agree with {file}",
                plural(count, "change")
            ),
        ));
        report.verdict = Verdict::No;
    }
    report.rows = Rows::Field("differences");
    report.tables.push(table);
    report.warnings = comparison.warnings;
    for loss in losses.into_iter().filter(|check| !check.passed) {
        let message = format!("apply needs --accept-data-loss: {}", loss.message);
        report.warnings.push(warning(loss.code.name(), message));
    }
    Ok(report)
}
