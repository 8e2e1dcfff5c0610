//! Merges the leader changes that several nodes have recorded into one history.

use std::collections::BTreeMap;

use chronik_admin::v1::LeaderChanged;
use chronik_core::election::Cause;
use chronik_core::ids::NodeId;

use crate::shard::history::Change;

const LEADERLESS: &str = "leaderless";

/// Merges into one row per Raft group, term and leader, and one per leaderless period: the earliest observation, with a
/// cause if any node knows one.
pub(super) fn merge(all: Vec<LeaderChanged>) -> Vec<LeaderChanged> {
    let mut merged: BTreeMap<(u64, u64, Option<u64>), LeaderChanged> = BTreeMap::new();
    for change in all {
        let key = (change.group_id, change.term, change.leader);
        let Some(known) = merged.get_mut(&key) else {
            merged.insert(key, change);
            continue;
        };

        let (cause, cause_node) = if specificity(&change) > specificity(known) {
            (change.cause.clone(), change.cause_node)
        } else {
            (known.cause.clone(), known.cause_node)
        };
        let leaderless_ms = known.leaderless_ms.max(change.leaderless_ms);
        if change.at_ms < known.at_ms {
            *known = change;
        }

        known.cause = cause;
        known.cause_node = cause_node;
        known.leaderless_ms = leaderless_ms;
    }

    let mut changes: Vec<LeaderChanged> = merged.into_values().collect();
    changes.sort_by_key(|change| (change.at_ms, change.group_id, change.term));
    changes
}

/// Ranks causes by how much they explain: "leaderless" says less than a specific reason.
fn specificity(change: &LeaderChanged) -> u8 {
    match change.cause.as_str() {
        "" => 0,
        LEADERLESS => 1,
        _ => 2,
    }
}

/// Converts a leader change that this node recorded; the caller fills in the name.
pub(super) fn to_proto(observed_by: NodeId, change: &Change) -> LeaderChanged {
    let (cause, cause_node) = match change.cause {
        None => ("", None),
        Some(Cause::Operator) => ("operator", None),
        Some(Cause::Suspected(node)) => ("suspected", Some(node.0)),
        Some(Cause::Stopping) => ("stopping", Some(observed_by.0)),
        Some(Cause::Reassigned) => ("reassigned", Some(observed_by.0)),
        Some(Cause::Storage) => ("storage", Some(observed_by.0)),
        Some(Cause::CutOff) => ("cut_off", Some(observed_by.0)),
        Some(Cause::Maintenance) => ("maintenance", Some(observed_by.0)),
        Some(Cause::Preferred) => ("preferred", None),
        Some(Cause::Leaderless) => (LEADERLESS, None),
    };
    LeaderChanged {
        at_ms: change.at_ms.unsigned_abs(),
        observed_by: observed_by.0,
        group_id: change.group.0,
        group: String::new(),
        term: change.term,
        leader: change.leader.map(|leader| leader.0),
        leaderless_ms: change.leaderless.map(|span| span.as_millis() as u64),
        cause: cause.to_owned(),
        cause_node,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn observations_merge_into_one_change_with_the_most_specific_cause() {
        let seen = |observed_by, at_ms, cause: &str| LeaderChanged {
            observed_by,
            at_ms,
            group_id: 1024,
            term: 8,
            leader: Some(2),
            leaderless_ms: Some(at_ms),
            cause: cause.to_owned(),
            ..LeaderChanged::default()
        };

        let merged = merge(vec![
            seen(1, 30, ""),
            seen(2, 20, ""),
            seen(3, 40, "suspected"),
            seen(4, 50, LEADERLESS),
        ]);
        assert_eq!(merged.len(), 1);
        assert_eq!((merged[0].observed_by, merged[0].at_ms), (2, 20));
        assert_eq!(
            (merged[0].cause.as_str(), merged[0].leaderless_ms),
            ("suspected", Some(50))
        );
    }
}
