//! Verifies that a change has propagated to every reachable node.

use chronik_admin::v1::{ClusterView, NodeRow};

use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::cluster::admin;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Tone, listed};
use crate::session::Session;

/// Polls until all reachable nodes have applied this catalog (cluster metadata) version, and reports the result.
pub(crate) async fn await_catalog_version(
    session: &Session,
    catalog_version: u64,
    mut report: Report,
) -> Result<Report, Failure> {
    let has_applied = |row: &&NodeRow| {
        let status = row.status.as_ref();
        status.is_some_and(|status| status.catalog_version >= catalog_version)
    };
    let is_propagated = |view: &ClusterView| {
        let mut reachable = view.nodes.iter().filter(|row| row.reachable);
        reachable.all(|row| has_applied(&row))
    };
    let fetch = async || Ok(admin::view(session).await?.1);
    let view = poll_until(VERIFY_TIMEOUT, is_propagated, fetch).await?;
    let (reachable, unreachable): (Vec<&NodeRow>, Vec<&NodeRow>) =
        view.nodes.iter().partition(|row| row.reachable);
    let (confirmed_nodes, pending): (Vec<&NodeRow>, Vec<&NodeRow>) =
        reachable.into_iter().partition(has_applied);
    let node_ids = |rows: &[&NodeRow]| {
        let node_ids: Vec<u64> = rows.iter().map(|row| row.node_id).collect();
        listed(&node_ids)
    };
    let message = format!("confirmed on node {}", node_ids(&confirmed_nodes));
    report.footers.push((Tone::Good, message));
    if !pending.is_empty() {
        let message = format!("node {} has not applied the change yet", node_ids(&pending));
        report.footers.push((Tone::Bad, message));
        report.verdict = Verdict::No;
    }

    if !unreachable.is_empty() {
        let unreachable = node_ids(&unreachable);
        let message =
            format!("node {unreachable} is unreachable and will apply the change when it returns");
        report.footers.push((Tone::Warn, message));
    }
    Ok(report)
}
