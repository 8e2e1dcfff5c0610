//! The configuration of each Raft group, taken from the raw state that its replicas report. The tool draws its own
//! conclusions from it, and ignores the problems that the cluster itself diagnoses.

use std::fmt;

use serde::Deserialize;
use serde_json::Value;

/// A group with fewer voters tolerates no failure.
pub(super) const FAULT_TOLERANT_VOTERS: usize = 3;

#[derive(Clone, Debug, Deserialize)]
struct ReportedGroup {
    group_id: u64,
    name: String,
    views: Vec<View>,
}

/// What one replica knows.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct View {
    node_id: u32,
    reachable: bool,
    role: Option<String>,
    term: Option<u64>,
    applied: Option<u64>,
    voters: Vec<u32>,
    outgoing: Vec<u32>,
    progress: Vec<Follower>,
}

#[derive(Clone, Debug, Deserialize)]
struct Follower {
    node_id: u32,
    in_sync: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) id: u64,
    /// `meta` or `TOPIC/PARTITION`.
    pub(super) name: String,
    /// The node that claims to lead in the highest term.
    pub(super) leader: Option<u32>,
    /// According to the replica that has applied the most; empty if no replica has answered.
    voters: Vec<u32>,
    /// The old voters during a joint configuration, whose majority is needed as well.
    outgoing: Vec<u32>,
    /// According to the leader; empty if no replica claims to lead.
    in_sync: Vec<u32>,
}

/// Parses the `data` of `chronikctl raft status --all`.
pub(super) fn parse_groups(data: &Value) -> Option<Vec<Group>> {
    let reported = Vec::<ReportedGroup>::deserialize(&data["groups"]).ok()?;
    Some(reported.into_iter().map(Group::from_views).collect())
}

impl Group {
    fn from_views(mut reported: ReportedGroup) -> Group {
        reported
            .views
            .retain(|view| view.reachable && !view.voters.is_empty());
        let mut group = Group {
            id: reported.group_id,
            name: reported.name,
            ..Group::default()
        };

        if let Some(newest) = reported.views.iter().max_by_key(|view| view.applied) {
            group.voters.clone_from(&newest.voters);
            group.outgoing.clone_from(&newest.outgoing);
        }

        let leader = reported
            .views
            .iter()
            .filter(|view| view.role.as_deref() == Some("leader"))
            .max_by_key(|view| view.term);
        if let Some(leader) = leader {
            group.leader = Some(leader.node_id);
            let in_sync = leader.progress.iter().filter(|follower| follower.in_sync);
            group.in_sync = in_sync.map(|follower| follower.node_id).collect();
        }
        group
    }

    pub(super) fn is_metadata(&self) -> bool {
        self.name == "meta"
    }

    /// The topic and the index of the partition, unless this is the metadata log.
    pub(super) fn partition(&self) -> Option<(&str, usize)> {
        let (topic, index) = self.name.rsplit_once('/')?;
        Some((topic, index.parse().ok()?))
    }

    pub(super) fn is_known(&self) -> bool {
        !self.voters.is_empty()
    }

    pub(super) fn count_voters(&self) -> usize {
        self.voters.len()
    }

    pub(super) fn has_voter(&self, node: u32) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    pub(super) fn tolerates_a_fault(&self) -> bool {
        self.voters.len() >= FAULT_TOLERANT_VOTERS
            && (self.outgoing.is_empty() || self.outgoing.len() >= FAULT_TOLERANT_VOTERS)
    }

    /// Whether these nodes are enough to elect a leader and to commit.
    pub(super) fn has_majority_among(&self, nodes: &[u32]) -> bool {
        let is_majority = |voters: &[u32]| {
            let present = voters.iter().filter(|voter| nodes.contains(voter));
            present.count() > voters.len() / 2
        };
        is_majority(&self.voters) && (self.outgoing.is_empty() || is_majority(&self.outgoing))
    }

    pub(super) fn has_majority_in_sync(&self) -> bool {
        self.has_majority_among(&self.in_sync)
    }

    pub(super) fn has_all_voters_in_sync(&self) -> bool {
        self.is_known() && self.voters.iter().all(|voter| self.in_sync.contains(voter))
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (voters {:?}", self.name, self.voters)?;
        if !self.outgoing.is_empty() {
            write!(f, ", outgoing {:?}", self.outgoing)?;
        }
        write!(f, ", in sync {:?})", self.in_sync)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse_views(views: &Value) -> Group {
        let data = json!({ "groups": [{ "group_id": 9, "name": "a/0", "views": views }] });
        parse_groups(&data).unwrap().remove(0)
    }

    #[test]
    fn the_replica_that_has_applied_the_most_names_the_voters() {
        let group = parse_views(&json!([
            { "reachable": true, "applied": 4, "voters": [1, 2, 3] },
            { "reachable": true, "applied": 5, "voters": [2, 3] },
            { "reachable": false },
        ]));

        assert!(!group.tolerates_a_fault());
        assert!(!group.has_majority_among(&[1, 2]));
        assert!(group.has_majority_among(&[2, 3]));
        assert!(!group.has_majority_in_sync(), "no replica leads");
    }

    #[test]
    fn a_joint_configuration_needs_both_majorities() {
        let group = parse_views(&json!([
            { "reachable": true, "applied": 4, "voters": [1, 2, 3], "outgoing": [1] },
        ]));

        assert!(!group.tolerates_a_fault());
        assert!(!group.has_majority_among(&[2, 3]));
        assert!(group.has_majority_among(&[1, 3]));
    }
}
