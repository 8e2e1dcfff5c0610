//! Applies the throttle of reassignments to the entries that this node's leaders send to new replicas.
//!
//! A reassignment adds a learner, which has to copy the whole log. While an operator has set a throttle or paused the
//! reassignment, the leader's Raft group holds back its messages to that learner. Such groups wait in one round-robin
//! queue. At the end of each cycle, they send one message per turn for as long as the throttle allows. A paused group
//! is not queued, and no other traffic passes through here.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::catalog::Catalog;
use chronik_core::ids::GroupUid;
use chronik_core::membership::Assignment;
use chronik_core::raft::payload_bytes;
use chronik_core::throttle::Throttle;
use rustc_hash::{FxHashMap, FxHashSet};

use super::peer_io::PeerIo;
use super::replica::ReplicaTable;
use crate::telemetry::metrics::Metrics;

pub(crate) struct CatchUpThrottle {
    throttle: Arc<NodeThrottle>,
    /// The groups that have held-back messages, in the order of their turns.
    queue: VecDeque<GroupUid>,
    /// The members of `queue`, so that none is listed twice.
    queued: FxHashSet<GroupUid>,
    /// The groups that have been told to hold back messages.
    throttled: FxHashSet<GroupUid>,
    /// How fast each group is copying, for operators.
    rates: FxHashMap<GroupUid, RateMeter>,
    metrics: Arc<Metrics>,
}

/// The throttle that all shards share. Dividing the rate among them would keep a single partition from using all of it.
pub(crate) struct NodeThrottle {
    started: Instant,
    throttle: Mutex<Throttle>,
}

impl Default for NodeThrottle {
    fn default() -> Self {
        NodeThrottle {
            started: Instant::now(),
            throttle: Mutex::default(),
        }
    }
}

impl NodeThrottle {
    /// Calls `update` with the throttle and its current time.
    fn with<T>(&self, update: impl FnOnce(&mut Throttle, u64) -> T) -> T {
        let mut throttle = self.throttle.lock().unwrap_or_else(PoisonError::into_inner);
        update(&mut throttle, self.started.elapsed().as_millis() as u64)
    }
}

/// Measures a recent transfer rate.
#[derive(Debug, Default)]
struct RateMeter {
    total: u64,
    /// Earlier values of the total, oldest first.
    samples: VecDeque<Sample>,
}

#[derive(Debug)]
struct Sample {
    at: Instant,
    total: u64,
}

/// Window over which the rate is measured.
const WINDOW: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum span that the rate is averaged over: a single message does not define a rate.
const MIN_SPAN: Duration = Duration::from_secs(1);

impl CatchUpThrottle {
    pub(crate) fn new(throttle: Arc<NodeThrottle>, metrics: Arc<Metrics>) -> CatchUpThrottle {
        CatchUpThrottle {
            throttle,
            queue: VecDeque::new(),
            queued: FxHashSet::default(),
            throttled: FxHashSet::default(),
            rates: FxHashMap::default(),
            metrics,
        }
    }

    /// Returns when the next queued group may send, or `None` if the queue is empty.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.queue.front()?;
        let opens_in = self.throttle.with(|throttle, _| throttle.opens_in_ms());
        opens_in.map(|ms| now + Duration::from_millis(ms))
    }

    /// Tells the replicas whose messages to hold back, according to the catalog's throttle and pauses. Followers are
    /// told too, so that the throttle holds from the moment that one becomes the leader.
    pub(crate) fn apply_catalog(&mut self, replicas: &mut ReplicaTable) {
        let Some(catalog) = replicas.catalog().cloned() else {
            return;
        };

        if replicas.shard().is_first() {
            self.throttle
                .with(|throttle, now_ms| throttle.limit(now_ms, catalog.throttle));
        }

        // The groups that were throttled so far are visited too, because their throttle may have ended.
        let mut groups = std::mem::take(&mut self.throttled);
        if catalog.throttle.is_some() || !catalog.paused.is_empty() {
            groups.extend(
                catalog
                    .reassigning()
                    .map(|(_, _, partition)| partition.group),
            );
        }

        for group in groups {
            let Some(replica) = replicas.visit_mut(group) else {
                continue;
            };
            let throttled = throttled_replicas(replica.assignment(), &catalog);
            replica.group_mut().throttle_learners(&throttled);
            if !throttled.is_empty() {
                self.throttled.insert(group);
            }
            // The drain queues the group again, in case its pause has ended.
            if replica.group().has_throttled_messages() {
                replicas.touch(group);
            }
        }
    }

    /// Queues a group that has held-back messages, unless its reassignment is paused.
    pub(crate) fn enqueue(&mut self, group: GroupUid, replicas: &ReplicaTable) {
        let Some(replica) = replicas.get(group) else {
            return;
        };
        if replica.group().has_throttled_messages()
            && !is_paused(group, replicas)
            && self.queued.insert(group)
        {
            self.queue.push_back(group);
        }
    }

    /// Sends held-back messages one at a time while the throttle is open.
    pub(crate) fn send_held_back(&mut self, replicas: &mut ReplicaTable, peer_io: &mut PeerIo) {
        while !self.queue.is_empty()
            && self.throttle.with(Throttle::is_open)
            && let Some(group) = self.queue.pop_front()
        {
            self.queued.remove(&group);
            if !is_paused(group, replicas)
                && let Some(replica) = replicas.get_mut(group)
                && let Some(message) = replica.group_mut().release_throttled()
            {
                self.throttle
                    .with(|throttle, _| throttle.spend(payload_bytes(&message)));
                let sent_bytes = peer_io.send(replica, message);
                self.record_sent(group, sent_bytes);
                self.enqueue(group, replicas);
            }
        }
    }

    /// Counts catch-up bytes, throttled or not.
    pub(crate) fn record_sent(&mut self, group: GroupUid, bytes: u64) {
        if bytes > 0 {
            self.rates
                .entry(group)
                .or_default()
                .record(Instant::now(), bytes);
            self.metrics.raft.catch_up_bytes.add(bytes);
        }
    }

    pub(crate) fn bytes_per_second(&self, group: GroupUid, now: Instant) -> u64 {
        self.rates.get(&group).map_or(0, |meter| meter.rate(now))
    }

    pub(crate) fn remove_group(&mut self, group: GroupUid) {
        self.queued.remove(&group);
        self.rates.remove(&group);
    }
}

impl RateMeter {
    fn record(&mut self, now: Instant, bytes: u64) {
        let newest = self.samples.back();
        if newest.is_none_or(|sample| now.duration_since(sample.at) >= SAMPLE_INTERVAL) {
            self.samples.push_back(Sample {
                at: now,
                total: self.total,
            });
            let is_old = |sample: &mut Sample| now.duration_since(sample.at) > WINDOW;
            while self.samples.pop_front_if(is_old).is_some() {}
        }
        self.total += bytes;
    }

    /// Returns the rate in bytes per second.
    fn rate(&self, now: Instant) -> u64 {
        let mut samples = self.samples.iter();
        let oldest = samples.find(|sample| now.duration_since(sample.at) <= WINDOW);
        let Some(oldest) = oldest else {
            return 0;
        };
        let span = now.duration_since(oldest.at).max(MIN_SPAN);
        ((self.total - oldest.total) as f64 / span.as_secs_f64()) as u64
    }
}

fn is_paused(group: GroupUid, replicas: &ReplicaTable) -> bool {
    let Some(replica) = replicas.get(group) else {
        return false;
    };
    let Some(catalog) = replicas.catalog() else {
        return false;
    };
    replica.assignment().is_paused(catalog)
}

/// Returns the replicas whose catch-up messages must go through the queue.
fn throttled_replicas(assignment: &Assignment, catalog: &Catalog) -> Vec<u64> {
    if assignment.reassignment().is_none()
        || (catalog.throttle.is_none() && !assignment.is_paused(catalog))
    {
        return Vec::new();
    }
    let adding = assignment.adding().iter();
    adding
        .map(|node| assignment.replica_on(*node, catalog).0)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_covers_the_last_window() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut meter = RateMeter::default();
        assert_eq!(meter.rate(at(0)), 0);
        meter.record(at(0), 500);
        assert_eq!(meter.rate(at(0)), 500, "a message is spread over a second");
        for step in 1..=100 {
            meter.record(at(step * 100), 100);
        }
        assert!((980..=1040).contains(&meter.rate(at(10_000))));
        assert!(meter.samples.len() <= 21);
        assert_eq!(meter.rate(at(16_000)), 0);
    }
}
