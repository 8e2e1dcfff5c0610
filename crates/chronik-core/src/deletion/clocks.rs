//! Compares this node's wall clock with those of its peers.
//!
//! A reading of a peer's clock is stored with the monotonic time at which it was taken, and not as an offset from this
//! node's wall clock. A comparison advances each reading by the monotonic time since. So a jump of the local wall clock
//! shows in the very next comparison, without waiting for a heartbeat.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Now, millis_between};
use crate::ids::NodeId;
use crate::time::Time;

/// Two clocks agree if they differ by at most this. It is far more than NTP leaves, and far less than any retention.
pub const MAX_CLOCK_OFFSET_MS: i64 = 10_000;
/// A peer that has been silent for this long has no say. It is three of the longest heartbeat intervals.
const READING_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct PeerClocks<T> {
    readings: BTreeMap<NodeId, Reading<T>>,
}

#[derive(Debug)]
struct Reading<T> {
    wall_ms: i64,
    taken_at: T,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    NoPeers,
    /// At least half of the peers agree with this node.
    Agrees,
    Disagrees {
        ahead_ms: i64,
    },
}

impl<T: Time> PeerClocks<T> {
    pub(super) fn new() -> PeerClocks<T> {
        PeerClocks {
            readings: BTreeMap::new(),
        }
    }

    /// The peer read its clock between `sent_at` and `now`, so the middle is the best estimate. A response that took
    /// so long that the estimate could be off by much of the tolerance is ignored.
    pub(super) fn record(&mut self, node: NodeId, wall_ms: i64, sent_at: T, now: T) {
        let round_trip_ms = millis_between(sent_at, now);
        if round_trip_ms > MAX_CLOCK_OFFSET_MS / 2 {
            return;
        }

        let taken_at = sent_at + Duration::from_millis(round_trip_ms.unsigned_abs() / 2);
        self.readings.insert(node, Reading { wall_ms, taken_at });
    }

    pub(super) fn compare(&self, now: Now<T>) -> Verdict {
        let peers = self.peer_times_ms(now.monotonic).count();
        if peers == 0 {
            return Verdict::NoPeers;
        }

        let mut disagreeing: Vec<i64> = self
            .peer_times_ms(now.monotonic)
            .filter(|peer_ms| !agree(*peer_ms, now.wall_ms))
            .collect();
        if 2 * disagreeing.len() <= peers {
            return Verdict::Agrees;
        }

        disagreeing.sort_unstable();
        let median_ms = disagreeing[disagreeing.len() / 2];
        Verdict::Disagrees {
            ahead_ms: now.wall_ms.saturating_sub(median_ms),
        }
    }

    /// Returns the time on which a majority of the nodes agree, this one included. Without such a majority, as with
    /// two nodes, there is no telling who is right, and the local clock is used.
    pub(super) fn cluster_time_ms(&self, now: Now<T>) -> i64 {
        let Verdict::Disagrees { ahead_ms } = self.compare(now) else {
            return now.wall_ms;
        };

        let peers_ms = now.wall_ms.saturating_sub(ahead_ms);
        let nodes = self.peer_times_ms(now.monotonic).count() + 1;
        let agreeing = self
            .peer_times_ms(now.monotonic)
            .filter(|peer_ms| agree(*peer_ms, peers_ms))
            .count();
        if 2 * agreeing > nodes {
            peers_ms
        } else {
            now.wall_ms
        }
    }

    /// Returns what the clock of each peer that was heard recently shows now.
    fn peer_times_ms(&self, now: T) -> impl Iterator<Item = i64> {
        self.readings
            .values()
            .filter(move |reading| now < reading.taken_at + READING_LIFETIME)
            .map(move |reading| {
                let elapsed_ms = millis_between(reading.taken_at, now);
                reading.wall_ms.saturating_add(elapsed_ms)
            })
    }
}

fn agree(first_ms: i64, second_ms: i64) -> bool {
    first_ms.abs_diff(second_ms) <= MAX_CLOCK_OFFSET_MS.unsigned_abs()
}
