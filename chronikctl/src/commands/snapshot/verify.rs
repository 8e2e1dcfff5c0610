//! `chronikctl snapshot verify`: checks the integrity of a snapshot on a node or in a file.

use chronik_admin::v1::{SnapshotVerification, SnapshotVerifyRequest};

use super::name::{self, Name};
use super::server::SnapshotArgs;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Table, Tone, bytes};
use crate::session::Session;

const COLUMNS: [Column; 3] = [
    Column::text("check"),
    Column::text("result"),
    Column::text("detail"),
];

pub(super) async fn run(session: &Session, args: &SnapshotArgs) -> Result<Report, Failure> {
    match &args.snapshot {
        Name::File(file) => {
            let verification: SnapshotVerification = args.examine(session, "verify", file).await?;
            Ok(render("", &file.display().to_string(), &verification))
        }
        Name::Stored { node, id } => {
            let stored = name::find_on_node(session, *node, *id).await?;
            let request = SnapshotVerifyRequest {
                node_id: stored.node,
                snapshot_id: *id,
            };
            let snapshots = stored.client.snapshots();
            let verification = stored
                .client
                .with_timeout(snapshots.verify(request))
                .await?;
            Ok(render(&stored.cluster_id, &stored.name(), &verification))
        }
    }
}

fn render(cluster_id: &str, name: &str, verification: &SnapshotVerification) -> Report {
    let mut report = Report::of("SnapshotVerification", cluster_id, verification);
    let mut table = Table::new(&COLUMNS);
    for check in &verification.checks {
        let result = if check.passed {
            Cell::toned(Tone::Good, "ok")
        } else {
            Cell::toned(Tone::Bad, "FAILED")
        };
        table.row(vec![
            check.name.as_str().into(),
            result,
            check.message.as_str().into(),
        ]);
    }

    report.tables.push(table);
    let (tone, line) = if verification.valid {
        (
            Tone::Good,
            format!(
                "{name} is valid: {}, sha256 {}",
                bytes(verification.bytes),
                verification.sha256
            ),
        )
    } else {
        (Tone::Bad, format!("{name} FAILED verification"))
    };
    report.headlines.push((tone, line));
    if !verification.valid {
        report.verdict = Verdict::No;
    }

    report
}
