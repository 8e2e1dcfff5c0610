//! Verifies that a change has propagated to every reachable node.

use chronik_admin::v1::{ClusterView, NodeRow};

use super::plan::listed;
use crate::commands::node;
use crate::exit::{Failure, Verdict};
use crate::output::{Answer, Tone};
use crate::session::Session;
use crate::verify::{WITHIN, look_until};

/// Polls until all reachable nodes have this catalog version or a newer one, and reports the result.
pub(crate) async fn everywhere(
    session: &Session,
    catalog_version: u64,
    mut answer: Answer,
) -> Result<Answer, Failure> {
    let knows = |row: &&NodeRow| {
        let status = row.status.as_ref();
        status.is_some_and(|status| status.catalog_version >= catalog_version)
    };
    let is_known = |view: &ClusterView| {
        let mut there = view.nodes.iter().filter(|row| row.reachable);
        there.all(|row| knows(&row))
    };
    let look = async || Ok(node::view(session).await?.1);
    let view = look_until(WITHIN, is_known, look).await?;
    let (there, silent): (Vec<&NodeRow>, Vec<&NodeRow>) =
        view.nodes.iter().partition(|row| row.reachable);
    let (known, late): (Vec<&NodeRow>, Vec<&NodeRow>) = there.into_iter().partition(knows);
    let numbers = |rows: &[&NodeRow]| {
        let numbers: Vec<u64> = rows.iter().map(|row| row.node_id).collect();
        listed(&numbers)
    };
    let told = format!("confirmed on node {}", numbers(&known));
    answer.footers.push((Tone::Good, told));
    if !late.is_empty() {
        let told = format!("node {} has not applied the change yet", numbers(&late));
        answer.footers.push((Tone::Bad, told));
        answer.verdict = Verdict::No;
    }
    if !silent.is_empty() {
        let silent = numbers(&silent);
        let told =
            format!("node {silent} is unreachable and will apply the change when it returns");
        answer.footers.push((Tone::Warn, told));
    }
    Ok(answer)
}
