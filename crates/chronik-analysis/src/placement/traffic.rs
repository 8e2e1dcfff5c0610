//! Evens out the bytes that clients write to the leaders on each node.
//!
//! Each step takes a leadership from a busy node to a quiet one, and possibly a quieter leadership the other way. It
//! narrows the gap between these two nodes, so no step makes the busiest node busier, and the steps come to an end.
//! Steps that only reorder replicas come first. Replicas are copied only if those steps leave a wide gap.

use std::collections::{BTreeMap, BTreeSet};

use super::{Assignment, Draft, Layout, MAX_SWAPS, NodeId};

/// Leaders change while two nodes differ by more than this share of the mean.
const LEADER_TOLERANCE_PERCENT: u64 = 5;
/// Replicas are copied only while two nodes differ by more than this share of the mean.
const COPY_TOLERANCE_PERCENT: u64 = 20;
/// A smaller gap, in bytes per second, is the noise of an idle cluster.
const MIN_GAP: u64 = 1 << 10;
/// How many partitions above and below the ideal traffic one step tries.
const NEAREST: usize = 16;

/// A partition, ordered by its traffic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Led {
    traffic: u64,
    /// Its position in the draft.
    at: usize,
}

/// Two nodes whose traffic differs by `gap`.
#[derive(Clone, Copy)]
struct Pair {
    busy: NodeId,
    quiet: NodeId,
    gap: u64,
}

/// The best step is the lowest: it leaves the smallest gap, and changes one partition rather than two.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Step {
    remaining_gap: u64,
    /// The partition that the busy node gets in return.
    incoming: Option<usize>,
    outgoing: usize,
}

#[derive(Default)]
struct NodeLoad {
    traffic: u64,
    led: BTreeSet<Led>,
    /// Those of `led` that each other node could lead without a copy.
    transferable: BTreeMap<NodeId, BTreeSet<Led>>,
}

/// The load of each eligible node, which is updated one partition at a time.
struct Loads {
    nodes: BTreeMap<NodeId, NodeLoad>,
    keeps_leader_counts: bool,
}

pub(super) fn balance(draft: &mut Draft<'_>) {
    let mut loads = Loads::new(draft);
    loads.change_leaders(draft);

    for _ in 0..MAX_SWAPS {
        let Some((pair, step)) =
            loads.find_step(COPY_TOLERANCE_PERCENT, |pair| loads.best_copy(draft, pair))
        else {
            return;
        };
        loads.update(draft, step.outgoing, |draft| {
            draft.replace(step.outgoing, pair.busy, pair.quiet)
        });
        if let Some(incoming) = step.incoming {
            loads.update(draft, incoming, |draft| {
                draft.replace(incoming, pair.quiet, pair.busy)
            });
        }
        loads.change_leaders(draft);
    }
}

/// Returns the partitions that overload a node even if it leads nothing else, and the other nodes share the rest evenly.
pub fn find_too_hot(layout: &Layout) -> Vec<&Assignment> {
    let nodes = layout.nodes.len() as u64;
    if nodes < 2 {
        return Vec::new();
    }

    let total: u64 = layout
        .partitions
        .iter()
        .map(|partition| partition.traffic)
        .sum();
    let tolerance = tolerance(total / nodes, COPY_TOLERANCE_PERCENT);
    layout
        .partitions
        .iter()
        .filter(|partition| {
            partition.traffic > (total - partition.traffic) / (nodes - 1) + tolerance
        })
        .collect()
}

/// Whether the busiest and the quietest eligible node differ by more than a plan aims for.
pub fn is_traffic_uneven(layout: &Layout) -> bool {
    let shares = layout.shares();
    let traffic: Vec<u64> = layout
        .nodes
        .keys()
        .map(|node| shares[node].traffic)
        .collect();
    let most = traffic.iter().copied().max().unwrap_or(0);
    let least = traffic.iter().copied().min().unwrap_or(0);
    let mean = traffic.iter().sum::<u64>() / traffic.len().max(1) as u64;
    most - least > tolerance(mean, COPY_TOLERANCE_PERCENT)
}

fn tolerance(mean: u64, percent: u64) -> u64 {
    (mean / 100 * percent).max(MIN_GAP)
}

/// Returns up to `count` partitions on each side of this traffic.
fn nearest(partitions: &BTreeSet<Led>, traffic: u64, count: usize) -> impl Iterator<Item = Led> {
    let middle = Led { traffic, at: 0 };
    let below = partitions.range(..middle).rev().take(count);
    below.chain(partitions.range(middle..).take(count)).copied()
}

impl Step {
    fn new(pair: Pair, outgoing: Led, incoming: Option<Led>) -> Step {
        let moved = outgoing
            .traffic
            .saturating_sub(incoming.map_or(0, |led| led.traffic));
        Step {
            remaining_gap: pair.gap.abs_diff(2 * moved),
            incoming: incoming.map(|led| led.at),
            outgoing: outgoing.at,
        }
    }
}

impl Loads {
    fn new(draft: &Draft<'_>) -> Loads {
        let mut loads = Loads {
            nodes: draft
                .layout
                .nodes
                .keys()
                .map(|node| (*node, NodeLoad::default()))
                .collect(),
            keeps_leader_counts: draft.layout.keeps_leader_counts,
        };
        for at in 0..draft.partitions.len() {
            loads.add_partition(draft, at);
        }
        loads
    }

    fn change_leaders(&mut self, draft: &mut Draft<'_>) {
        // The bound only limits the time of planning. A partition is rarely part of more than one step.
        for _ in 0..4 * draft.partitions.len() {
            let Some((pair, step)) =
                self.find_step(LEADER_TOLERANCE_PERCENT, |pair| self.best_reorder(pair))
            else {
                return;
            };
            self.update(draft, step.outgoing, |draft| {
                draft.prefer(step.outgoing, pair.quiet)
            });
            if let Some(incoming) = step.incoming {
                self.update(draft, incoming, |draft| draft.prefer(incoming, pair.busy));
            }
        }
    }

    /// Tries the pairs of nodes that differ by more than the tolerance, from the busiest and the quietest inwards.
    fn find_step(
        &self,
        tolerance_percent: u64,
        find_best: impl Fn(Pair) -> Option<Step>,
    ) -> Option<(Pair, Step)> {
        let mut nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        nodes.sort_by_cached_key(|node| self.nodes[node].traffic);
        let total: u64 = self.nodes.values().map(|load| load.traffic).sum();
        let tolerance = tolerance(total / nodes.len().max(1) as u64, tolerance_percent);

        for &busy in nodes.iter().rev() {
            for &quiet in &nodes {
                let gap = self.nodes[&busy]
                    .traffic
                    .saturating_sub(self.nodes[&quiet].traffic);
                if gap <= tolerance {
                    break;
                }

                let pair = Pair { busy, quiet, gap };
                if let Some(step) = find_best(pair) {
                    return Some((pair, step));
                }
            }
        }
        None
    }

    /// Returns the best step among the partitions that have replicas on both nodes.
    fn best_reorder(&self, pair: Pair) -> Option<Step> {
        let offered = self.nodes[&pair.busy].transferable.get(&pair.quiet)?;
        let ideal = pair.gap / 2;

        let mut steps = Vec::new();
        if self.may_give_leadership(pair) {
            steps
                .extend(nearest(offered, ideal, 1).map(|outgoing| Step::new(pair, outgoing, None)));
        }
        if let Some(returned) = self.nodes[&pair.quiet].transferable.get(&pair.busy)
            && let Some(quietest) = returned.first()
        {
            for outgoing in nearest(offered, quietest.traffic + ideal, NEAREST) {
                for incoming in nearest(returned, outgoing.traffic.saturating_sub(ideal), 1) {
                    steps.push(Step::new(pair, outgoing, Some(incoming)));
                }
            }
        }

        steps
            .into_iter()
            .min()
            .filter(|step| step.remaining_gap < pair.gap)
    }

    /// Returns the best step that moves a leader's replica to the quiet node. One that closes less than a hundredth of
    /// the gap is not worth the copying.
    fn best_copy(&self, draft: &Draft<'_>, pair: Pair) -> Option<Step> {
        let mut offered = self.nodes[&pair.busy].led.clone();
        offered.retain(|led| {
            let assignment = &draft.partitions[led.at];
            led.traffic > 0
                && draft.may_move(assignment, pair.busy, pair.quiet)
                && draft.may_lead(assignment, pair.quiet)
        });
        if offered.is_empty() {
            return None;
        }

        let has_spare_replica =
            draft.replica_counts[&pair.busy] > draft.replica_counts[&pair.quiet];
        let incoming = if has_spare_replica && self.may_give_leadership(pair) {
            None
        } else {
            Some(self.cheapest_in_return(draft, pair)?)
        };

        let steps = offered
            .into_iter()
            .map(|outgoing| Step::new(pair, outgoing, incoming));
        steps
            .min()
            .filter(|step| step.remaining_gap < pair.gap - pair.gap / 100)
    }

    /// Returns the replica of the quiet node that brings the busy node the least traffic, and then the fewest bytes.
    fn cheapest_in_return(&self, draft: &Draft<'_>, pair: Pair) -> Option<Led> {
        let mut candidates = Vec::new();
        for (at, assignment) in draft.partitions.iter().enumerate() {
            if !draft.may_move(assignment, pair.quiet, pair.busy) {
                continue;
            }

            let is_leader = assignment.replicas[0] == pair.quiet;
            if is_leader && draft.may_lead(assignment, pair.busy) {
                candidates.push(Led {
                    traffic: assignment.traffic,
                    at,
                });
            } else if !is_leader && self.may_give_leadership(pair) {
                candidates.push(Led { traffic: 0, at });
            }
        }
        candidates
            .into_iter()
            .min_by_key(|led| (led.traffic, draft.partitions[led.at].bytes))
    }

    /// Whether the busy node may give up a leadership without getting one in return.
    fn may_give_leadership(&self, pair: Pair) -> bool {
        !self.keeps_leader_counts
            || self.nodes[&pair.busy].led.len() > self.nodes[&pair.quiet].led.len()
    }

    fn update<'a>(
        &mut self,
        draft: &mut Draft<'a>,
        at: usize,
        change: impl FnOnce(&mut Draft<'a>),
    ) {
        self.remove_partition(draft, at);
        change(draft);
        self.add_partition(draft, at);
    }

    fn add_partition(&mut self, draft: &Draft<'_>, at: usize) {
        let led = Led {
            traffic: draft.partitions[at].traffic,
            at,
        };
        if let Some(load) = self.load_of_leader(&draft.partitions[at]) {
            load.traffic += led.traffic;
            load.led.insert(led);
            for candidate in draft.leader_candidates(at) {
                load.transferable.entry(candidate).or_default().insert(led);
            }
        }
    }

    fn remove_partition(&mut self, draft: &Draft<'_>, at: usize) {
        let led = Led {
            traffic: draft.partitions[at].traffic,
            at,
        };
        if let Some(load) = self.load_of_leader(&draft.partitions[at]) {
            load.traffic -= led.traffic;
            load.led.remove(&led);
            for candidate in draft.leader_candidates(at) {
                load.transferable.entry(candidate).or_default().remove(&led);
            }
        }
    }

    fn load_of_leader(&mut self, assignment: &Assignment) -> Option<&mut NodeLoad> {
        self.nodes.get_mut(assignment.replicas.first()?)
    }
}
