//! Plans replica reassignments and preferred leaders: as few moves as possible, and deterministic for a given layout.
//!
//! A reassigned replica must be copied, so plans move only what a goal needs. The preferred leader is determined by the
//! order of the replicas alone, and changing it costs only an election.
//!
//! A plan may have as many steps as there are partitions, so no step searches all partitions. `moves`, `leaders` and
//! `traffic` keep the candidates for the next step.

mod layout;
mod leaders;
mod moves;
#[cfg(test)]
mod tests;
mod traffic;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use leaders::LeaderGraph;
use moves::MoveQueue;

pub use layout::{Assignment, Change, DiskSpace, Layout, MAX_DISK_PERCENT, NodeId, Share};
pub use traffic::{find_too_hot, is_traffic_uneven};

/// What a plan is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Balances replicas, their bytes and leaders across the nodes.
    Balance,
    /// Balances leaders only; no data is copied.
    Leaders,
    /// Balances the bytes that are written to leaders, and copies replicas only if changing leaders is not enough.
    Traffic,
    /// Moves all replicas off a node.
    Drain(NodeId),
    /// Moves replicas to an underloaded node until it has its share; no other replicas move.
    Fill(NodeId),
    /// Gives every partition that is not fixed this many replicas, and balances the leaders of those that change.
    ReplicationFactor(usize),
}

/// Two nodes are balanced while their bytes differ by at most this share of the mean, or by at most [`MIN_BYTE_GAP`].
const BYTE_TOLERANCE_PERCENT: u64 = 20;
const MIN_BYTE_GAP: u64 = 64 << 20;
/// Bounds the time that planning takes; the next plan continues.
const MAX_SWAPS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("node {0} is unknown, is unreachable or cannot hold replicas")]
    UnknownNode(NodeId),
    #[error(
        "{partitions} partitions need a replica on node {node}: no other reachable node can take them"
    )]
    NoEligibleNode { node: NodeId, partitions: usize },
    #[error("{partitions} partitions on node {node} are already being reassigned")]
    Reassigning { node: NodeId, partitions: usize },
    #[error(
        "replication factor {factor} needs {factor} reachable nodes that are not drained; the cluster has {nodes}"
    )]
    TooFewNodes { factor: usize, nodes: usize },
    #[error("{0} partitions are already being reassigned to another number of replicas")]
    Resizing(usize),
}

/// The changes that reach a goal, in the order of the partitions.
pub fn plan(layout: &Layout, goal: Goal) -> Result<Vec<Change>, PlanError> {
    let mut draft = Draft::new(layout);
    draft.pursue_goal(goal)?;
    Ok(draft.changes())
}

/// Returns how often planning for a goal looks at a partition.
#[cfg(test)]
fn count_visits(layout: &Layout, goal: Goal) -> u64 {
    let mut draft = Draft::new(layout);
    draft.pursue_goal(goal).expect("the goal can be reached");
    draft.visits.get()
}

/// A layout being modified, with the counts that decide the next move.
struct Draft<'a> {
    layout: &'a Layout,
    partitions: Vec<Assignment>,
    replica_counts: BTreeMap<NodeId, usize>,
    /// Replicas of a topic on a node.
    of_topic: BTreeMap<(usize, NodeId), usize>,
    /// The bytes that are copied to each node. A replica that leaves frees nothing, since it may be the last to go.
    incoming_bytes: BTreeMap<NodeId, u64>,
    /// How often a partition was considered for a step. Tests bound the work of planning by it.
    visits: Cell<u64>,
}

impl<'a> Draft<'a> {
    fn new(layout: &'a Layout) -> Draft<'a> {
        let mut draft = Draft {
            layout,
            partitions: layout.partitions.clone(),
            replica_counts: layout.nodes.keys().map(|node| (*node, 0)).collect(),
            of_topic: BTreeMap::new(),
            incoming_bytes: BTreeMap::new(),
            visits: Cell::new(0),
        };

        for assignment in &layout.partitions {
            for node in &assignment.replicas {
                *draft.replica_counts.entry(*node).or_default() += 1;
                *draft.of_topic.entry((assignment.topic, *node)).or_default() += 1;
            }
        }
        draft
    }

    fn pursue_goal(&mut self, goal: Goal) -> Result<(), PlanError> {
        match goal {
            Goal::Balance => {
                self.spread_over_racks();
                self.balance_replicas(|_| true);
                self.balance_bytes();
                self.balance_leaders();
            }
            Goal::Leaders => self.balance_leaders(),
            Goal::Traffic => traffic::balance(self),
            Goal::Drain(node) => self.drain(node)?,
            Goal::ReplicationFactor(factor) => {
                self.resize(factor)?;
                self.balance_leaders();
            }
            Goal::Fill(node) => {
                if !self.is_eligible(node) {
                    return Err(PlanError::UnknownNode(node));
                }
                self.balance_replicas(|target| target == node);
                self.balance_leaders();
            }
        }
        Ok(())
    }

    fn count_visit(&self) {
        self.visits.set(self.visits.get() + 1);
    }

    /// Moves replicas that share a rack to a rack without one, as long as such a rack exists.
    fn spread_over_racks(&mut self) {
        for at in 0..self.partitions.len() {
            while let Some((source, target)) = self.rack_repair(at) {
                self.replace(at, source, target);
            }
        }
    }

    fn rack_repair(&self, at: usize) -> Option<(NodeId, NodeId)> {
        let assignment = &self.partitions[at];
        if !assignment.is_movable() {
            return None;
        }

        let racks = self.racks(&assignment.replicas);
        let holders = assignment.replicas.iter().rev();
        let mut shared = holders.filter(|node| {
            let others: Vec<NodeId> = without(&assignment.replicas, **node);
            self.is_eligible(**node) && self.racks(&others) == racks
        });
        let source = shared.next()?;
        let better = |target: &NodeId| {
            let mut replicas = without(&assignment.replicas, *source);
            replicas.push(*target);
            self.racks(&replicas) > racks && self.has_room(assignment, *target)
        };
        let target = self
            .candidates(at)
            .filter(better)
            .min_by_key(|node| self.load(*node))?;
        Some((*source, target))
    }

    /// Moves replicas from the fullest node to the emptiest, until no node holds two more than another that could take
    /// one.
    fn balance_replicas(&mut self, is_target: impl Fn(NodeId) -> bool) {
        // A queue does not learn of partitions that later moves make movable, so new queues have to confirm the end.
        loop {
            let mut queues = BTreeMap::new();
            let mut has_moved = false;
            while let Some((at, source, target)) = self.next_balancing_move(&mut queues, &is_target)
            {
                self.replace(at, source, target);
                has_moved = true;
            }
            if !has_moved {
                return;
            }
        }
    }

    /// `queues` has the candidates for each pair of a source and a target that was tried before.
    fn next_balancing_move(
        &self,
        queues: &mut BTreeMap<(NodeId, NodeId), MoveQueue>,
        is_target: &impl Fn(NodeId) -> bool,
    ) -> Option<(usize, NodeId, NodeId)> {
        let mut targets: Vec<NodeId> = self.layout.nodes.keys().copied().collect();
        targets.retain(|node| is_target(*node));
        targets.sort_by_key(|node| self.load(*node));
        let mut sources: Vec<NodeId> = self.layout.nodes.keys().copied().collect();
        sources.sort_by_key(|node| (usize::MAX - self.replica_counts[node], *node));

        let pairs = sources.iter().flat_map(|source| {
            let targets = targets.iter();
            targets.map(move |target| (*source, *target))
        });

        // A difference of one is acceptable: a move would only reverse it.
        let mut uneven: Vec<(NodeId, NodeId)> = pairs
            .filter(|(source, target)| {
                self.replica_counts[source] >= self.replica_counts[target] + 2
            })
            .collect();
        uneven.sort_by_key(|(source, target)| {
            usize::MAX - (self.replica_counts[source] - self.replica_counts[target])
        });
        uneven.into_iter().find_map(|(source, target)| {
            let queue = queues
                .entry((source, target))
                .or_insert_with(|| MoveQueue::new(self, source, target));
            Some((queue.take_best(self)?, source, target))
        })
    }

    fn may_move(&self, assignment: &Assignment, source: NodeId, target: NodeId) -> bool {
        self.count_visit();
        let replicas = &assignment.replicas;
        if !assignment.is_movable() || !replicas.contains(&source) || replicas.contains(&target) {
            return false;
        }

        let mut after = without(replicas, source);
        after.push(target);
        self.racks(&after) >= self.racks(replicas) && self.has_room(assignment, target)
    }

    fn has_room(&self, assignment: &Assignment, target: NodeId) -> bool {
        let incoming = self.incoming_bytes.get(&target).copied().unwrap_or(0);
        let disk = self.layout.disks.get(&target);
        disk.is_none_or(|disk| disk.has_room_for(incoming + assignment.bytes))
    }

    /// Swaps large replicas on full nodes for small ones on empty nodes, which leaves the counts as they are.
    fn balance_bytes(&mut self) {
        for _ in 0..MAX_SWAPS {
            let bytes = bytes_by_node(&self.layout.nodes, &self.partitions);
            let mean = bytes.values().sum::<u64>() / bytes.len().max(1) as u64;
            let tolerance = (mean / 100 * BYTE_TOLERANCE_PERCENT).max(MIN_BYTE_GAP);
            let mut uneven = Vec::new();
            for (full, more) in &bytes {
                let gaps = bytes
                    .iter()
                    .map(|(empty, less)| (more.saturating_sub(*less), *full, *empty));
                uneven.extend(gaps.filter(|(gap, ..)| *gap > tolerance));
            }

            uneven.sort_unstable();
            let swap = uneven.into_iter().rev().find_map(|(gap, full, empty)| {
                Some((self.best_swap(full, empty, gap)?, full, empty))
            });
            let Some(((large, small), full, empty)) = swap else {
                return;
            };
            self.replace(large, full, empty);
            self.replace(small, empty, full);
        }
    }

    /// Returns the two partitions whose swap leaves the smallest gap between two nodes. A swap that closes less than a
    /// tenth of the gap is not worth the copying, and could be reversed by the next change in size.
    fn best_swap(&self, full: NodeId, empty: NodeId, gap: u64) -> Option<(usize, usize)> {
        let by_size = |source, target| {
            let all = self.partitions.iter().enumerate();
            let movable = all.filter(|(_, assignment)| self.may_move(assignment, source, target));
            let mut sizes: Vec<(u64, usize)> = movable
                .map(|(at, assignment)| (assignment.bytes, at))
                .collect();
            sizes.sort_unstable();
            sizes
        };
        let outgoing = by_size(full, empty);
        let incoming = by_size(empty, full);
        let swaps = outgoing.iter().flat_map(|(bytes, large)| {
            let ideal = incoming.partition_point(|(other, _)| other + gap / 2 < *bytes);
            let nearest = incoming.iter().skip(ideal.saturating_sub(1)).take(2);
            nearest.map(move |(other, small)| {
                (
                    gap.abs_diff(2 * bytes.saturating_sub(*other)),
                    *large,
                    *small,
                )
            })
        });
        let (remaining, large, small) = swaps.min()?;
        if remaining <= gap - gap / 10 {
            Some((large, small))
        } else {
            None
        }
    }

    /// Adds or removes replicas, and fixes the partitions that need neither.
    fn resize(&mut self, factor: usize) -> Result<(), PlanError> {
        for assignment in &mut self.partitions {
            assignment.is_fixed |= assignment.replicas.len() == factor;
        }
        let selected = self
            .partitions
            .iter()
            .filter(|assignment| !assignment.is_fixed);
        let busy = selected
            .filter(|assignment| assignment.is_reassigning)
            .count();
        if busy > 0 {
            return Err(PlanError::Resizing(busy));
        }

        let nodes = self.layout.nodes.len();
        for at in 0..self.partitions.len() {
            if self.partitions[at].is_fixed {
                continue;
            }
            while self.partitions[at].replicas.len() < factor {
                let replicas = &self.partitions[at].replicas;
                let target = self
                    .best_target(at, replicas)
                    .ok_or(PlanError::TooFewNodes { factor, nodes })?;
                self.add_replica(at, target);
            }
            while self.partitions[at].replicas.len() > factor.max(1) {
                self.remove_replica(at);
            }
        }

        Ok(())
    }

    fn add_replica(&mut self, at: usize, target: NodeId) {
        let assignment = &mut self.partitions[at];
        assignment.replicas.push(target);
        *self.incoming_bytes.entry(target).or_default() += assignment.bytes;
        *self.replica_counts.entry(target).or_default() += 1;
        *self.of_topic.entry((assignment.topic, target)).or_default() += 1;
    }

    /// Removes the replica that is missed least: on an unavailable node, in a shared rack, or on the fullest node.
    fn remove_replica(&mut self, at: usize) {
        let replicas = &self.partitions[at].replicas;
        let source = replicas.iter().copied().max_by_key(|node| {
            let racks = self.racks(&without(replicas, *node));
            (
                !self.is_eligible(*node),
                racks,
                *node != replicas[0],
                self.load(*node),
            )
        });
        let source = source.expect("it has replicas");
        let assignment = &mut self.partitions[at];
        assignment.replicas.retain(|node| *node != source);
        *self.replica_counts.entry(source).or_default() -= 1;
        *self.of_topic.entry((assignment.topic, source)).or_default() -= 1;
    }

    fn drain(&mut self, node: NodeId) -> Result<(), PlanError> {
        let holds = |assignment: &Assignment| assignment.replicas.contains(&node);
        let held: Vec<usize> = (0..self.partitions.len())
            .filter(|at| holds(&self.partitions[*at]))
            .collect();
        let moving = held
            .iter()
            .filter(|at| self.partitions[**at].is_reassigning);
        let moving = moving.count();
        if moving > 0 {
            return Err(PlanError::Reassigning {
                node,
                partitions: moving,
            });
        }

        let mut unplaced = 0;
        for at in held {
            match self.best_target(at, &without(&self.partitions[at].replicas, node)) {
                Some(target) => self.replace(at, node, target),
                None => unplaced += 1,
            }
        }

        match unplaced {
            0 => Ok(()),
            partitions => Err(PlanError::NoEligibleNode { node, partitions }),
        }
    }

    /// Returns the node for one more replica of a partition, beside those that are `staying`. The goal needs that
    /// replica, so it may get a node without room. The plan then shows that disk, and fails a check when it is applied.
    fn best_target(&self, at: usize, staying: &[NodeId]) -> Option<NodeId> {
        let racks_with = |target: NodeId| self.racks(&[staying, &[target]].concat());
        let free = self.candidates(at);
        free.min_by_key(|target| {
            let is_full = !self.has_room(&self.partitions[at], *target);
            (
                usize::MAX - racks_with(*target),
                is_full,
                self.load(*target),
            )
        })
    }

    /// Moves leaderships from the node with the most to one with at least two fewer, through intermediate nodes if
    /// necessary.
    fn balance_leaders(&mut self) {
        let mut graph = LeaderGraph::new(self);
        while let Some(path) = graph.find_path() {
            for (at, next) in path {
                graph.remove_partition(self, at);
                self.prefer(at, next);
                graph.add_partition(self, at);
            }
        }
    }

    /// Returns the nodes that could replace a partition's preferred leader.
    fn leader_candidates(&self, at: usize) -> Vec<NodeId> {
        self.count_visit();
        let assignment = &self.partitions[at];
        let Some((_, others)) = assignment.replicas.split_first() else {
            return Vec::new();
        };
        if !assignment.is_movable() {
            return Vec::new();
        }

        let others = others.iter().copied();
        others
            .filter(|node| self.may_lead(assignment, *node))
            .collect()
    }

    /// Whether a node may take over from a partition's preferred leader.
    fn may_lead(&self, assignment: &Assignment, node: NodeId) -> bool {
        let rank = |node: NodeId| self.layout.zone_ranks.get(&(assignment.topic, node));
        self.is_eligible(node) && rank(node) <= rank(assignment.replicas[0])
    }

    /// Makes one of a partition's replicas its preferred leader.
    fn prefer(&mut self, at: usize, leader: NodeId) {
        let replicas = &mut self.partitions[at].replicas;
        let position = replicas.iter().position(|node| *node == leader);
        replicas.swap(0, position.expect("it holds a replica"));
    }

    fn replace(&mut self, at: usize, source: NodeId, target: NodeId) {
        let assignment = &mut self.partitions[at];
        let position = assignment.replicas.iter().position(|node| *node == source);
        assignment.replicas[position.expect("it holds a replica")] = target;
        let topic = assignment.topic;
        *self.incoming_bytes.entry(target).or_default() += assignment.bytes;
        *self.replica_counts.entry(source).or_default() -= 1;
        *self.replica_counts.entry(target).or_default() += 1;
        *self.of_topic.entry((topic, source)).or_default() -= 1;
        *self.of_topic.entry((topic, target)).or_default() += 1;
    }

    /// Nodes that could take a replica of a partition.
    fn candidates(&self, at: usize) -> impl Iterator<Item = NodeId> + '_ {
        self.count_visit();
        let replicas = &self.partitions[at].replicas;
        let nodes = self.layout.nodes.keys().copied();
        nodes.filter(|node| !replicas.contains(node))
    }

    fn load(&self, node: NodeId) -> (usize, NodeId) {
        (self.replica_counts.get(&node).copied().unwrap_or(0), node)
    }

    fn is_eligible(&self, node: NodeId) -> bool {
        self.layout.nodes.contains_key(&node)
    }

    /// Returns the number of failure domains that hold a replica: each rack is one, and so is each node without a rack.
    fn racks(&self, replicas: &[NodeId]) -> usize {
        let mut racks = BTreeSet::new();
        let mut alone = 0;
        for node in replicas {
            let rack = self
                .layout
                .nodes
                .get(node)
                .or(self.layout.other_racks.get(node));
            match rack.and_then(Option::as_deref) {
                Some(rack) => _ = racks.insert(rack),
                None => alone += 1,
            }
        }
        racks.len() + alone
    }

    fn changes(self) -> Vec<Change> {
        let pairs = self.layout.partitions.iter().zip(self.partitions);
        let changed = pairs.filter(|(before, after)| before.replicas != after.replicas);
        changed
            .map(|(before, after)| Change {
                id: before.id,
                from: before.replicas.clone(),
                to: after.replicas,
                bytes: before.bytes,
            })
            .collect()
    }
}

fn bytes_by_node(
    nodes: &BTreeMap<NodeId, Option<String>>,
    partitions: &[Assignment],
) -> BTreeMap<NodeId, u64> {
    let mut bytes: BTreeMap<NodeId, u64> = nodes.keys().map(|node| (*node, 0)).collect();
    for assignment in partitions {
        for node in &assignment.replicas {
            bytes
                .entry(*node)
                .and_modify(|sum| *sum += assignment.bytes);
        }
    }
    bytes
}

fn without(replicas: &[NodeId], node: NodeId) -> Vec<NodeId> {
    let others = replicas.iter().copied();
    others.filter(|other| *other != node).collect()
}
