//! The partitions that could move from one node to another, best first.
//!
//! The best one belongs to the topic that is most concentrated on the source, and is led by another node, so that its
//! leader stays. Every move changes the concentration of its whole topic. That is why topics are ranked, each by its best
//! partition, and a rank is corrected only when it comes first.

use std::collections::{BTreeMap, BTreeSet};

use super::{Draft, NodeId};

pub(super) struct MoveQueue {
    source: NodeId,
    target: NodeId,
    /// The remaining candidates of each topic.
    candidates: BTreeMap<usize, BTreeSet<Candidate>>,
    /// One rank for each topic that has candidates, as it was when the topic was last looked at.
    ranks: BTreeSet<TopicRank>,
}

/// The lowest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    is_led_by_source: bool,
    /// Its position in the draft.
    partition: usize,
}

/// The lowest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TopicRank {
    /// How many more replicas of the topic the target has than the source.
    target_surplus: i64,
    best: Candidate,
    topic: usize,
}

impl MoveQueue {
    pub(super) fn new(draft: &Draft<'_>, source: NodeId, target: NodeId) -> MoveQueue {
        let mut candidates: BTreeMap<usize, BTreeSet<Candidate>> = BTreeMap::new();
        for (partition, assignment) in draft.partitions.iter().enumerate() {
            if draft.may_move(assignment, source, target) {
                candidates
                    .entry(assignment.topic)
                    .or_default()
                    .insert(Candidate {
                        is_led_by_source: assignment.replicas[0] == source,
                        partition,
                    });
            }
        }

        let mut queue = MoveQueue {
            source,
            target,
            candidates,
            ranks: BTreeSet::new(),
        };
        let topics = queue.candidates.keys();
        queue.ranks = topics
            .filter_map(|topic| queue.rank_topic(draft, *topic))
            .collect();
        queue
    }

    /// Removes the best partition that can still move, and returns its position in the draft.
    pub(super) fn take_best(&mut self, draft: &Draft<'_>) -> Option<usize> {
        while let Some(first) = self.ranks.pop_first() {
            let current = self.rank_topic(draft, first.topic);
            if current != Some(first) {
                self.ranks.extend(current);
                continue;
            }

            if let Some(candidates) = self.candidates.get_mut(&first.topic) {
                candidates.remove(&first.best);
            }
            let next = self.rank_topic(draft, first.topic);
            self.ranks.extend(next);

            let partition = first.best.partition;
            if draft.may_move(&draft.partitions[partition], self.source, self.target) {
                return Some(partition);
            }
        }
        None
    }

    /// Returns the current rank of a topic, unless it has no candidates left.
    fn rank_topic(&self, draft: &Draft<'_>, topic: usize) -> Option<TopicRank> {
        draft.count_visit();
        let count_on = |node: NodeId| {
            let count = draft.of_topic.get(&(topic, node)).copied().unwrap_or(0);
            i64::try_from(count).unwrap_or(i64::MAX)
        };

        Some(TopicRank {
            target_surplus: count_on(self.target) - count_on(self.source),
            best: *self.candidates.get(&topic)?.first()?,
            topic,
        })
    }
}
