//! Evidence of a problem, taken from the nodes' views of a Raft group.

use chronik_admin::FindingCode;
use chronik_admin::v1::{RaftGroup, RaftView};

use crate::output::{bytes, duration_ms};

/// Under load a healthy follower lacks the newest entries, so a shorter lag is no evidence.
const IN_FLIGHT_MS: u64 = 1_000;

/// The view of the leader with the newest term.
pub(crate) fn leader(group: &RaftGroup) -> Option<&RaftView> {
    let leaders = group.views.iter().filter(|view| view.role == "leader");
    leaders.max_by_key(|view| view.term)
}

/// Describes one problem of a Raft group, one sentence per line.
pub(crate) fn evidence(problem: &str, group: &RaftGroup) -> Vec<String> {
    let unreachable = group.views.iter().filter(|view| !view.reachable);
    let unreachable = unreachable.map(|view| format!("node {} is unreachable", view.node_id));
    let progress = leader(group).into_iter().flat_map(|view| &view.progress);
    match FindingCode::from_name(problem) {
        FindingCode::MajorityLost => Vec::new(),
        FindingCode::Leaderless => {
            let describe = |view: &RaftView| match view.leader {
                Some(leader) => format!("node {} considers node {leader} the leader", view.node_id),
                None => format!(
                    "node {} is {}{}",
                    view.node_id,
                    view.role,
                    in_term(view.term)
                ),
            };
            let views = group
                .views
                .iter()
                .filter(|view| view.reachable)
                .map(describe);
            unreachable.chain(views).collect()
        }
        FindingCode::Damaged => {
            let damage = |view: &RaftView| {
                let state = view.damaged_ranges.first();
                let state = state.map_or(String::new(), |range| format!("; {}", range.summary));
                Some(format!(
                    "node {}: {}{state}",
                    view.node_id,
                    view.damage.as_ref()?
                ))
            };
            group.views.iter().filter_map(damage).collect()
        }
        FindingCode::ReplicasIncomplete => {
            let lacking = group.views.iter().filter(|view| view.backfill_bytes > 0);
            lacking
                .map(|view| {
                    format!(
                        "node {} lacks about {}",
                        view.node_id,
                        bytes(view.backfill_bytes)
                    )
                })
                .collect()
        }
        FindingCode::DataLost => {
            let ranges = group.views.iter().flat_map(|view| &view.damaged_ranges);
            let lost = ranges.filter(|range| range.state == "lost");
            let mut summaries: Vec<String> = lost.map(|range| range.summary.clone()).collect();
            summaries.sort_unstable();
            summaries.dedup();
            summaries
        }
        FindingCode::TwoLeaders => {
            let leads = group.views.iter().filter(|view| view.role == "leader");
            let leads =
                leads.map(|view| format!("node {} is leader{}", view.node_id, in_term(view.term)));
            leads.collect()
        }
        _ => {
            let behind = progress.filter(|peer| {
                let is_late = !peer.active || peer.lag_ms >= IN_FLIGHT_MS;
                !peer.in_sync || (peer.lag_entries > 0 && is_late)
            });
            let behind = behind.map(|peer| {
                let node = peer.node_id;
                let entries = peer.lag_entries;
                let active = if peer.active {
                    ""
                } else {
                    ", and has not responded recently"
                };
                let age = duration_ms(peer.lag_ms);
                format!("node {node} is {entries} entries ({age}) behind{active}")
            });
            unreachable.chain(behind).collect()
        }
    }
}

/// Returns the " in term N" suffix, or nothing if the term is unknown.
pub(crate) fn in_term(term: Option<u64>) -> String {
    term.map_or_else(String::new, |term| format!(" in term {term}"))
}
