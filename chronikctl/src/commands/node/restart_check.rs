//! `chronikctl node restart-check`: checks whether a node can be stopped now without loss of availability.

use chronik_admin::CheckCode;

use crate::change::availability;
use crate::cluster::{Cluster, Poller, admin};
use crate::diagnosis::restart::{self, Reason, RestartCheck};
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Table, Tone, plural};
use crate::session::Session;
use crate::views::reading::report_unavailable;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Node ID
    node: u64,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut poller = Poller::new(session);
    let parts = restart::parts(poller.uses_admin().await?);
    let check = |cluster: &Cluster| restart::check(cluster, args.node).reasons;
    Box::pin(availability::find_reasons(&mut poller, parts, check)).await?;
    let cluster = poller.cluster();
    cluster.require_member(args.node)?;

    let mut checked = restart::check(cluster, args.node);
    if cluster.admin.is_some()
        && let Some(message) = admin::fetch_refused_files(session)
            .await?
            .remove(&args.node)
    {
        checked.safe = Some(false);
        checked.reasons.push(Reason {
            check: CheckCode::ReloadFailed,
            count: 0,
            message,
            groups: Vec::new(),
            next: "chronikctl cert reload".to_owned(),
        });
    }

    Ok(render(cluster, &checked))
}

fn render(cluster: &Cluster, checked: &RestartCheck) -> Report {
    let node = checked.node_id;
    let has_admin = cluster.admin.is_some();
    let led = plural(
        checked.leader_count,
        if has_admin { "Raft group" } else { "partition" },
    );
    let headline = match checked.safe {
        Some(true) => (
            Tone::Good,
            format!("node {node} is safe to stop; leadership of {led} will move to other nodes"),
        ),
        Some(false) => (Tone::Bad, format!("node {node} is NOT safe to stop")),
        None => (
            Tone::Warn,
            format!("it is unknown whether node {node} is safe to stop"),
        ),
    };

    let columns = [
        Column::text("check"),
        Column::number(if has_admin {
            "raft groups"
        } else {
            "partitions"
        }),
        Column::text("message"),
        Column::text("examples"),
        Column::text("next").wide(),
    ];
    let mut table = Table::new(&columns);
    for reason in &checked.reasons {
        table.row(vec![
            Cell::toned(Tone::Bad, reason.check.name()),
            Cell::maybe((reason.count > 0).then_some(reason.count)),
            reason.message.as_str().into(),
            reason.groups.join(", ").into(),
            reason.next.as_str().into(),
        ]);
    }

    let mut report = Report::of("RestartCheck", &cluster.id, checked);
    report.headlines.push(headline);
    report_unavailable(&mut report, cluster);
    if checked.safe != Some(true) {
        report.verdict = Verdict::Blocked;
        report.tables.push(table);
    }
    report
}
