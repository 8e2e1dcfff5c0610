//! Decides whether a node can be stopped now without a loss of availability.

mod general;
pub(crate) mod raft;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use super::MAX_EXAMPLES;
use super::maintenance::find_other_in_maintenance;
use crate::cluster::{Cluster, NodeId, Part};
use crate::output::operand;

pub(crate) const RELOAD_FAILED: &str = "RELOAD_FAILED";
const WOULD_LOSE_QUORUM: &str = "WOULD_LOSE_QUORUM";
const LAST_REPLICA: &str = "LAST_REPLICA";
const UNKNOWN: &str = "UNKNOWN";

/// Whether a node can be stopped safely, and the reasons if not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct RestartCheck {
    pub(crate) node_id: u64,
    /// Null if no check has failed, but one could not be made.
    pub(crate) safe: Option<bool>,
    /// Number of Raft groups or partitions that the node leads; their leadership is transferred first.
    pub(crate) leader_count: u64,
    pub(crate) reasons: Vec<Reason>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Reason {
    /// WOULD_LOSE_QUORUM, UNDER_MIN_ISR, LAST_REPLICA, LEADERLESS, RELOAD_FAILED or UNKNOWN.
    pub(crate) check: &'static str,
    pub(crate) count: u64,
    /// Description of the first case.
    pub(crate) message: String,
    /// The first few affected Raft groups or partitions.
    pub(crate) groups: Vec<String>,
    /// Suggested next command.
    pub(crate) next: String,
}

/// The failed checks, each with all partitions for which it has failed.
#[derive(Default)]
struct Risks(BTreeMap<&'static str, Reason>);

/// The parts of the model that [`check`] needs.
pub(crate) fn parts(has_admin: bool) -> &'static [Part] {
    if has_admin {
        &[Part::Nodes, Part::Raft]
    } else {
        &[
            Part::Topics,
            Part::HiddenTopics,
            Part::Nodes,
            Part::Quorum,
            Part::Configs,
            Part::Reassignments,
        ]
    }
}

pub(crate) fn check(cluster: &Cluster, node: NodeId) -> RestartCheck {
    let mut checked = check_availability(cluster, node);
    if let Some(other) = find_other_in_maintenance(cluster, node) {
        for reason in &mut checked.reasons {
            reason.message.push_str(&format!(
                " (node {other} is in maintenance, and counts as stopped)"
            ));
        }
    }
    checked
}

fn check_availability(cluster: &Cluster, node: NodeId) -> RestartCheck {
    let Some(admin) = &cluster.admin else {
        return general::check(cluster, node);
    };

    if !cluster.has(Part::Raft) || cluster.why_unavailable(Part::Raft).is_some() {
        let mut risks = Risks::default();
        risks.add(
            UNKNOWN,
            None,
            "the state of the Raft groups is unknown".to_owned(),
        );
        return risks.conclude(node, 0);
    }

    let mut groups = admin.raft.clone();
    raft::discount_unreliable_nodes(node, &admin.view, &mut groups);
    raft::check(node, &admin.view, &groups)
}

impl Risks {
    fn add(&mut self, check: &'static str, partition: Option<&str>, message: String) {
        let reason = self.0.entry(check).or_insert_with(|| Reason {
            check,
            count: 0,
            message,
            groups: Vec::new(),
            next: match partition {
                Some(name) => format!("chronikctl explain partition {}", operand(name)),
                None => "chronikctl doctor".to_owned(),
            },
        });

        if let Some(name) = partition {
            reason.count += 1;
            if reason.groups.len() < MAX_EXAMPLES {
                reason.groups.push(name.to_owned());
            }
        }
    }

    fn conclude(self, node: NodeId, leader_count: u64) -> RestartCheck {
        let reasons: Vec<Reason> = self.0.into_values().collect();
        let safe = match reasons.as_slice() {
            [] => Some(true),
            [only] if only.check == UNKNOWN => None,
            _ => Some(false),
        };
        RestartCheck {
            node_id: node,
            safe,
            leader_count,
            reasons,
        }
    }
}
