//! The history of leader changes, merged from the records of all nodes.

use std::collections::BTreeMap;

use chronik_admin::v1::peer_request::Request as Question;
use chronik_admin::v1::peer_response::Response as Answer;
use chronik_admin::v1::{LeaderChanged, RaftHistory, RaftHistoryRequest};
use chronik_admin::{AdminError, Code};
use chronik_core::ids::{GroupUid, NodeId};

use super::desk::Desk;
use super::names;
use crate::clock;
use crate::shard::history::{Change, Why};

/// Maximum number of changes in one response; the request may set a lower limit.
const MAX_CHANGES: usize = 1000;
const LEADERLESS: &str = "leaderless";

impl Desk {
    pub(super) async fn history(
        &self,
        request: RaftHistoryRequest,
    ) -> Result<RaftHistory, AdminError> {
        let view = self.services()?.broker.view();
        let wanted = match request.group.as_str() {
            "" => None,
            name => Some(names::find(&view.catalog, name)?),
        };
        let since = match request.within_ms {
            0 => 0,
            within => clock::wall_ms().unsigned_abs().saturating_sub(within),
        };
        let own = self.history_here().await?;
        let mut silent = Vec::new();
        let mut all = own.changes;
        for (node, heard) in self.ask_others(Question::History(request.clone())).await? {
            match heard.answer {
                Ok(Answer::History(history)) => all.extend(history.changes),
                _ => silent.push(node.0),
            }
        }
        let names = names::all(&view.catalog);
        let is_wanted = |change: &LeaderChanged| {
            change.at_ms >= since && wanted.is_none_or(|group| change.group_id == group.0)
        };
        all.retain(is_wanted);
        let mut changes = merge(all);
        for change in &mut changes {
            let known = names.get(&GroupUid(change.group_id));
            // A Raft group that no longer exists is shown by its id.
            change.group =
                known.map_or_else(|| change.group_id.to_string(), |wanted| wanted.name.clone());
        }
        let most = match request.limit {
            0 => MAX_CHANGES,
            limit => MAX_CHANGES.min(limit as usize),
        };
        changes.drain(..changes.len().saturating_sub(most));
        Ok(RaftHistory {
            cluster_id: view.catalog.cluster_id.to_string(),
            queried_node: self.about.node.0,
            unreachable_nodes: silent,
            changes,
        })
    }

    /// Returns the leader changes that this node recorded.
    pub(super) async fn history_here(&self) -> Result<RaftHistory, AdminError> {
        let busy = || AdminError::new(Code::Overloaded, "the node has too much to do, or stops");
        let changes = self.services()?.shard.history().await.ok_or_else(busy)?;
        let observed_by = self.about.node;
        Ok(RaftHistory {
            changes: changes
                .iter()
                .map(|change| told(observed_by, change))
                .collect(),
            ..RaftHistory::default()
        })
    }
}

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
        let (why, cause_node) = match weight(&change) > weight(known) {
            true => (change.cause.clone(), change.cause_node),
            false => (known.cause.clone(), known.cause_node),
        };
        let leaderless_ms = known.leaderless_ms.max(change.leaderless_ms);
        if change.at_ms < known.at_ms {
            *known = change;
        }
        known.cause = why;
        known.cause_node = cause_node;
        known.leaderless_ms = leaderless_ms;
    }
    let mut changes: Vec<LeaderChanged> = merged.into_values().collect();
    changes.sort_by_key(|change| (change.at_ms, change.group_id, change.term));
    changes
}

/// Ranks causes by how much they explain: "leaderless" says less than a specific reason.
fn weight(change: &LeaderChanged) -> u8 {
    match change.cause.as_str() {
        "" => 0,
        LEADERLESS => 1,
        _ => 2,
    }
}

pub(super) fn told(observed_by: NodeId, change: &Change) -> LeaderChanged {
    let (why, cause_node) = match change.why {
        None => ("", None),
        Some(Why::Operator) => ("operator", None),
        Some(Why::Suspected(node)) => ("suspected", Some(node.0)),
        Some(Why::Stopping) => ("stopping", Some(observed_by.0)),
        Some(Why::Moved) => ("reassigned", Some(observed_by.0)),
        Some(Why::Storage) => ("storage", Some(observed_by.0)),
        Some(Why::Preferred) => ("preferred", None),
        Some(Why::Leaderless) => (LEADERLESS, None),
    };
    LeaderChanged {
        at_ms: change.at_ms.unsigned_abs(),
        observed_by: observed_by.0,
        group_id: change.group.0,
        group: String::new(),
        term: change.term,
        leader: change.leader.map(|leader| leader.0),
        leaderless_ms: change.leaderless.map(|span| span.as_millis() as u64),
        cause: why.to_owned(),
        cause_node,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_several_nodes_noticed_is_one_change_with_the_cause_that_one_knows() {
        let seen = |observed_by, at_ms, why: &str| LeaderChanged {
            observed_by,
            at_ms,
            group_id: 1024,
            term: 8,
            leader: Some(2),
            leaderless_ms: Some(at_ms),
            cause: why.to_owned(),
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
