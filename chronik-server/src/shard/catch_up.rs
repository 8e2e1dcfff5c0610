//! Throttles and schedules the catch-up traffic that this node sends to replicas being reassigned.
//!
//! While a throttle is set or an operation is paused, Raft groups hold back the entries that their new learners lack.
//! These groups wait in one round-robin queue, and each sends one message per turn while the throttle is open. No other
//! traffic uses that queue. A paused group is not queued.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::raft::eraftpb::Message;
use chronik_core::raft::payload_bytes;
use chronik_core::throttle::Throttle;

use super::inspect;
use super::replica::Replica;
use super::shard::Shard;

pub(super) struct CatchUp {
    began: Instant,
    throttle: Throttle,
    /// Groups with held-back messages to release, each queued at most once.
    line: VecDeque<GroupUid>,
}

/// Measures a recent transfer rate.
#[derive(Debug, Default)]
pub(super) struct Flow {
    total: u64,
    /// Samples of the running total with their times, oldest first.
    marks: VecDeque<(Instant, u64)>,
}

/// Window over which the rate is measured.
const WINDOW: Duration = Duration::from_secs(5);
const MARK_EVERY: Duration = Duration::from_millis(250);
/// Minimum span that the rate is averaged over: a single message does not define a rate.
const LEAST_SPAN: Duration = Duration::from_secs(1);

impl Default for CatchUp {
    fn default() -> CatchUp {
        CatchUp {
            began: Instant::now(),
            throttle: Throttle::default(),
            line: VecDeque::new(),
        }
    }
}

impl CatchUp {
    /// Returns when the next queued group may send, or `None` if the queue is empty.
    pub(super) fn next_due(&self, now: Instant) -> Option<Instant> {
        let opens_in = self
            .throttle
            .opens_in_ms()
            .filter(|_| !self.line.is_empty());
        opens_in.map(|ms| now + Duration::from_millis(ms))
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Flow {
    /// Records that `bytes` were sent now.
    pub(super) fn note(&mut self, now: Instant, bytes: u64) {
        let newest = self.marks.back();
        if newest.is_none_or(|(at, _)| now.duration_since(*at) >= MARK_EVERY) {
            self.marks.push_back((now, self.total));
            let is_old = |(at, _): &mut (Instant, u64)| now.duration_since(*at) > WINDOW;
            while self.marks.pop_front_if(is_old).is_some() {}
        }
        self.total += bytes;
    }

    /// Returns the rate in bytes per second.
    pub(super) fn rate(&self, now: Instant) -> u64 {
        let mut marks = self.marks.iter();
        let oldest = marks.find(|(at, _)| now.duration_since(*at) <= WINDOW);
        let Some((since, before)) = oldest else {
            return 0;
        };
        let span = now.duration_since(*since).max(LEAST_SPAN);
        ((self.total - before) as f64 / span.as_secs_f64()) as u64
    }
}

impl Shard {
    /// Applies the catalog's throttle and pauses, regardless of which node leads a group.
    pub(super) fn pace_moves(&mut self) {
        let Some(catalog) = self.meta().map(|meta| meta.catalog.clone()) else {
            return;
        };
        let now_ms = self.catch_up.now_ms();
        self.catch_up.throttle.limit(now_ms, catalog.throttle);
        let mut waiting = Vec::new();
        for (group, replica) in &mut self.replicas {
            let paced = replica.paced(&catalog);
            replica.throttle_learners(&paced);
            if replica.group().has_throttled_messages() {
                waiting.push(*group);
            }
        }
        waiting.into_iter().for_each(|group| self.touch(group));
    }

    /// Queues a group that has held-back messages, unless its reassignment is paused.
    pub(super) fn line_up(&mut self, group: GroupUid) {
        let has_throttled_messages = |replica: &Replica| replica.group().has_throttled_messages();
        if !self
            .replicas
            .get(&group)
            .is_some_and(has_throttled_messages)
            || self.is_paused(group)
        {
            return;
        }
        if let Some(replica) = self.replicas.get_mut(&group)
            && !std::mem::replace(&mut replica.is_in_line, true)
        {
            self.catch_up.line.push_back(group);
        }
    }

    /// Sends held-back messages one at a time while the throttle is open.
    pub(super) fn release_catch_up(&mut self) {
        let now_ms = self.catch_up.now_ms();
        while self.catch_up.throttle.is_open(now_ms) {
            let Some(group) = self.catch_up.line.pop_front() else {
                return;
            };
            let is_paused = self.is_paused(group);
            let Some(replica) = self.replicas.get_mut(&group) else {
                continue;
            };
            replica.is_in_line = false;
            if is_paused {
                continue;
            }
            if let Some(message) = replica.release_throttled() {
                self.catch_up.throttle.spend(payload_bytes(&message));
                self.send(group, vec![message]);
                self.line_up(group);
            }
        }
    }

    fn is_paused(&self, group: GroupUid) -> bool {
        let replica = self.replicas.get(&group);
        let catalog = self.meta().map(|meta| &meta.catalog);
        let pair = replica.zip(catalog);
        pair.is_some_and(|(replica, catalog)| replica.is_paused(catalog))
    }
}

impl Replica {
    /// Whether the replica's reassignment is paused.
    pub(super) fn is_paused(&self, catalog: &Catalog) -> bool {
        self.moving.is_some_and(|id| catalog.paused.contains(&id))
    }

    /// Returns the payload size of a catch-up message to a replica being reassigned, and 0 for any other message.
    pub(super) fn catch_up_bytes(&self, message: &Message) -> u64 {
        let is_coming = || self.coming.contains(&ReplicaId(message.to).node());
        match self.moving.is_some() && is_coming() && self.group().is_learner(message.to) {
            true => payload_bytes(message),
            false => 0,
        }
    }

    /// Returns the progress of a reassignment, for operators.
    pub(super) fn catch_up(
        &self,
        now: Instant,
        log_bytes: u64,
        has_turns: bool,
    ) -> Option<inspect::CatchUp> {
        let group = self.group();
        self.moving.filter(|_| group.is_leader())?;
        let learners = group.members().learners;
        let held_back = learners.iter().copied();
        let held_back = held_back.filter(|learner| group.has_throttled_message_for(*learner));
        Some(inspect::CatchUp {
            log_bytes,
            bytes_per_second: self.flow.rate(now),
            held_back: held_back.map(|learner| ReplicaId(learner).node()).collect(),
            waits_for_turn: !has_turns && learners.is_empty(),
        })
    }

    /// Returns the replicas whose catch-up messages must go through the queue.
    fn paced(&self, catalog: &Catalog) -> Vec<u64> {
        if self.moving.is_none() || (catalog.throttle.is_none() && !self.is_paused(catalog)) {
            return Vec::new();
        }
        let coming = self.coming.iter();
        coming
            .map(|node| self.number_of(*node, catalog).0)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_that_of_the_last_while() {
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        let mut flow = Flow::default();
        assert_eq!(flow.rate(at(0)), 0);
        flow.note(at(0), 500);
        assert_eq!(flow.rate(at(0)), 500, "a message is spread over a second");
        (1..=100).for_each(|step| flow.note(at(step * 100), 100));
        assert!((980..=1040).contains(&flow.rate(at(10_000))));
        assert!(flow.marks.len() <= 21);
        assert_eq!(flow.rate(at(16_000)), 0);
    }
}
