//! Tracks which replicas have yet to backfill older records, on this node and on others, for the choice of leaders.
//!
//! An incomplete replica replicates, votes and is in the ISR like any other, because it has the end of the log. But its
//! consumers would depend on the bucket, so it leads only while no complete replica can. Each node broadcasts its own.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::ids::{GroupUid, NodeId};

#[derive(Debug)]
pub(crate) struct IncompleteReplicas {
    own_node: NodeId,
    /// The nodes with an incomplete replica of each group, this node included. No list is empty.
    nodes: BTreeMap<GroupUid, Vec<NodeId>>,
    local: BTreeSet<GroupUid>,
    /// The other nodes have not been told of the latest change of `local`.
    has_changed: bool,
}

impl IncompleteReplicas {
    pub(crate) fn new(own_node: NodeId) -> IncompleteReplicas {
        IncompleteReplicas {
            own_node,
            nodes: BTreeMap::new(),
            local: BTreeSet::new(),
            has_changed: false,
        }
    }

    pub(crate) fn nodes_of(&self, group: GroupUid) -> &[NodeId] {
        match self.nodes.get(&group) {
            Some(nodes) => nodes,
            None => &[],
        }
    }

    pub(crate) fn local_groups(&self) -> impl Iterator<Item = GroupUid> {
        self.local.iter().copied()
    }

    pub(crate) fn has_local(&self, group: GroupUid) -> bool {
        self.local.contains(&group)
    }

    pub(crate) fn set_local(&mut self, group: GroupUid, is_incomplete: bool) {
        if self.has_local(group) == is_incomplete {
            return;
        }

        self.has_changed = true;
        let nodes = self.nodes.entry(group).or_default();
        if is_incomplete {
            self.local.insert(group);
            nodes.push(self.own_node);
            return;
        }

        self.local.remove(&group);
        nodes.retain(|node| *node != self.own_node);
        if nodes.is_empty() {
            self.nodes.remove(&group);
        }
    }

    /// Replaces the list of another node's incomplete replicas.
    pub(crate) fn set_remote(&mut self, node: NodeId, groups: impl Iterator<Item = GroupUid>) {
        self.nodes.retain(|_, nodes| {
            nodes.retain(|other| *other != node);
            !nodes.is_empty()
        });
        for group in groups {
            self.nodes.entry(group).or_default().push(node);
        }
    }

    /// Returns whether the local replicas have changed since the last call.
    pub(crate) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: GroupUid = GroupUid(1024);
    const SECOND: GroupUid = GroupUid(1025);

    #[test]
    fn a_report_replaces_only_the_earlier_one_of_its_node() {
        let mut incomplete = IncompleteReplicas::new(NodeId(1));
        incomplete.set_local(FIRST, true);
        incomplete.set_remote(NodeId(2), [FIRST, SECOND].into_iter());
        assert_eq!(incomplete.nodes_of(FIRST), [NodeId(1), NodeId(2)]);
        assert!(incomplete.take_change());

        incomplete.set_local(FIRST, true);
        incomplete.set_remote(NodeId(2), [SECOND].into_iter());
        assert_eq!(incomplete.nodes_of(FIRST), [NodeId(1)]);
        assert!(!incomplete.take_change());

        incomplete.set_local(FIRST, false);
        assert!(incomplete.nodes_of(FIRST).is_empty());
        assert_eq!(incomplete.nodes_of(SECOND), [NodeId(2)]);
    }
}
