//! Reports the nodes that delete nothing because they cannot rely on their catalog or their clock.

use chronik_admin::FindingCode;
use chronik_admin::v1::{DeletionPause, NodeRow, Reason};
use chronik_core::deletion::Pause;

use super::EXAMPLES;
use crate::admin::names::node_list;

const CATALOG: &str = "catalog";
const CLOCK: &str = "clock";

pub(in crate::admin) fn pause_to_proto(pause: Pause) -> DeletionPause {
    let cause = match pause {
        Pause::CatalogUnconfirmed => CATALOG,
        Pause::ClockUnchecked | Pause::ClockDisagrees { .. } => CLOCK,
    };
    DeletionPause {
        cause: cause.to_owned(),
        message: pause.to_string(),
    }
}

/// Returns one warning for each cause.
pub(in crate::admin) fn check_deletions(nodes: &[NodeRow]) -> Vec<Reason> {
    let catalog = describe_pause(nodes, CATALOG, "chronikctl raft status");
    let clock = describe_pause(nodes, CLOCK, "chronikctl status --all");
    catalog.into_iter().chain(clock).collect()
}

fn describe_pause(nodes: &[NodeRow], cause: &str, hint: &str) -> Option<Reason> {
    let mut paused = Vec::new();
    let mut first_message = None;
    for status in nodes.iter().filter_map(|node| node.status.as_ref()) {
        if let Some(pause) = &status.deletion_pause
            && pause.cause == cause
        {
            paused.push(status.node_id);
            first_message.get_or_insert(&pause.message);
        }
    }

    let why = first_message?;
    let subject = node_list(paused.iter().copied());
    let message = match paused.as_slice() {
        [first, _, ..] => format!(
            "retention, compaction and expiry are paused on {subject}; on node {first} because {why}"
        ),
        _ => format!("retention, compaction and expiry are paused on {subject}, because {why}"),
    };

    Some(Reason {
        code: FindingCode::DeletionsPaused.name().to_owned(),
        count: paused.len() as u64,
        message,
        hint: hint.to_owned(),
        items: paused.iter().take(EXAMPLES).map(u64::to_string).collect(),
    })
}
