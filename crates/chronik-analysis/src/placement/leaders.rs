//! The graph of the nodes between which a preferred leadership can move. It is updated one partition at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Draft, NodeId};

pub(super) struct LeaderGraph {
    /// The number of partitions that prefer each eligible node.
    leaderships: BTreeMap<NodeId, usize>,
    /// For a leader and a node that could take over, the positions of the partitions that allow it.
    edges: BTreeMap<NodeId, BTreeMap<NodeId, BTreeSet<usize>>>,
}

impl LeaderGraph {
    pub(super) fn new(draft: &Draft<'_>) -> LeaderGraph {
        let mut graph = LeaderGraph {
            leaderships: draft.layout.nodes.keys().map(|node| (*node, 0)).collect(),
            edges: BTreeMap::new(),
        };
        for at in 0..draft.partitions.len() {
            graph.add_partition(draft, at);
        }
        graph
    }

    pub(super) fn add_partition(&mut self, draft: &Draft<'_>, at: usize) {
        let Some(&leader) = draft.partitions[at].replicas.first() else {
            return;
        };

        self.leaderships
            .entry(leader)
            .and_modify(|count| *count += 1);
        for candidate in draft.leader_candidates(at) {
            self.partitions_between(leader, candidate).insert(at);
        }
    }

    /// Must be called before the partition's preferred leader changes.
    pub(super) fn remove_partition(&mut self, draft: &Draft<'_>, at: usize) {
        let leader = draft.partitions[at].replicas[0];
        self.leaderships
            .entry(leader)
            .and_modify(|count| *count -= 1);
        for candidate in draft.leader_candidates(at) {
            self.partitions_between(leader, candidate).remove(&at);
        }
    }

    /// Returns the partitions, each with its new leader, that take one leadership from a node with many to a node with at
    /// least two fewer. The nodes in between lose one and gain one.
    pub(super) fn find_path(&self) -> Option<Vec<(usize, NodeId)>> {
        let mut sources: Vec<NodeId> = self.leaderships.keys().copied().collect();
        sources.sort_by_key(|node| (Reverse(self.leaderships[node]), *node));
        sources
            .into_iter()
            .find_map(|source| self.find_shortest_path(source))
    }

    fn find_shortest_path(&self, source: NodeId) -> Option<Vec<(usize, NodeId)>> {
        let mut came_from: BTreeMap<NodeId, (NodeId, usize)> = BTreeMap::new();
        let mut queue = VecDeque::from([source]);
        while let Some(node) = queue.pop_front() {
            if self.leaderships[&node] + 2 <= self.leaderships[&source] {
                let mut path = Vec::new();
                let mut at = node;
                while at != source {
                    let (before, partition) = came_from[&at];
                    path.push((partition, at));
                    at = before;
                }
                return Some(path);
            }

            for (next, partitions) in self.edges.get(&node).into_iter().flatten() {
                if let Some(partition) = partitions.first()
                    && *next != source
                    && !came_from.contains_key(next)
                {
                    came_from.insert(*next, (node, *partition));
                    queue.push_back(*next);
                }
            }
        }

        None
    }

    fn partitions_between(&mut self, leader: NodeId, candidate: NodeId) -> &mut BTreeSet<usize> {
        self.edges
            .entry(leader)
            .or_default()
            .entry(candidate)
            .or_default()
    }
}
