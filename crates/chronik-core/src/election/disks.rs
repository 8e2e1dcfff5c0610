//! Compares the disks of nodes by their *write latency*: the time from the submission of a write to the end of its fsync.
//!
//! A slow disk is a reason to move a leadership only if another disk is clearly better. If all are slow, as on throttled
//! cloud volumes, a new leader would commit no faster, and its election would take several of those fsyncs.
//!
//! All rules depend on one *timeout*, which is the failure timeout of nodes. A disk is *slow* from that latency on, and *fast*
//! below half of it. The gap keeps disks that are about equal from passing leaderships back and forth.

use std::collections::{BTreeMap, VecDeque};
use std::iter;
use std::time::Duration;

use crate::ids::{NodeId, ReplicaId};
use crate::raft::RaftGroup;
use crate::time::Time;

/// A disk that is not fast is better only than one that takes this many times as long. A single write may take several fsyncs:
/// it waits for the previous one, and sometimes for a new segment.
const BETTER_FACTOR: u32 = 8;
/// A fast disk completes this many writes in a moment, and so outlives a hiccup at once. A throttled one has a slow write
/// among them.
const RECENT_WRITES: usize = 8;
/// A write says nothing about the disk after this long, unless it is the last one. A disk whose last write was not fast is
/// then probed with another.
const WRITE_EXPIRES_AFTER: Duration = Duration::from_secs(5);

/// The latest writes that a node's own disk has completed.
#[derive(Debug)]
pub struct RecentWrites<T>(VecDeque<Write<T>>);

#[derive(Debug)]
struct Write<T> {
    latency: Duration,
    ended_at: T,
}

/// The disks that are not fast, or have not been fast for long, including the node's own.
pub(super) struct Disks<T> {
    timeout: Duration,
    /// How long a disk must stay fast until it is forgotten.
    stable_after: Duration,
    disks: BTreeMap<NodeId, Disk<T>>,
}

struct Disk<T> {
    /// Zero while it is fast.
    latency: Duration,
    /// The highest recent latency, and when it was reported.
    peak: Duration,
    peak_at: T,
    /// When it was last reported as not fast.
    reported_at: T,
}

pub fn is_fast_disk(latency: Duration, timeout: Duration) -> bool {
    latency < timeout / 2
}

/// Whether a disk with the latency `candidate` should take over from one with the latency `current`.
pub fn is_better_disk(candidate: Duration, current: Duration, timeout: Duration) -> bool {
    current >= timeout && (is_fast_disk(candidate, timeout) || candidate <= current / BETTER_FACTOR)
}

impl<T> Default for RecentWrites<T> {
    fn default() -> Self {
        RecentWrites(VecDeque::new())
    }
}

impl<T: Time> RecentWrites<T> {
    pub fn record(&mut self, now: T, latency: Duration) {
        if self.0.len() == RECENT_WRITES {
            self.0.pop_front();
        }
        self.0.push_back(Write {
            latency,
            ended_at: now,
        });
    }

    /// Returns the latency by which the disk is compared. The last write counts however old it is. Otherwise a slow disk
    /// would get its leaderships back whenever it is idle, and lose them with the next write.
    pub fn latency(&self, now: T) -> Duration {
        self.max_unexpired_latency(now).max(self.last_latency())
    }

    /// Whether an idle disk has to write something, because only that can show that it has recovered.
    pub fn is_probe_due(&self, now: T, timeout: Duration) -> bool {
        self.0.back().is_some_and(|last| {
            !is_fast_disk(last.latency, timeout) && now >= last.ended_at + WRITE_EXPIRES_AFTER
        })
    }

    /// Whether the disk seems to hang: an fsync is late after `waited`, and the earlier writes do not show that this is usual.
    pub fn is_stalled(&self, now: T, waited: Duration, timeout: Duration) -> bool {
        // An expired write counts so that the probe of a slow disk is no stall. It is capped so that one hang does not hide
        // the next.
        let last = self.last_latency().min(timeout);
        let usual = self.max_unexpired_latency(now).max(last);
        is_better_disk(usual, waited, timeout)
    }

    fn last_latency(&self) -> Duration {
        self.0.back().map_or(Duration::ZERO, |last| last.latency)
    }

    fn max_unexpired_latency(&self, now: T) -> Duration {
        self.0
            .iter()
            .filter(|write| now < write.ended_at + WRITE_EXPIRES_AFTER)
            .map(|write| write.latency)
            .max()
            .unwrap_or_default()
    }
}

impl<T: Time> Disks<T> {
    pub(super) fn new(timeout: Duration, stable_after: Duration) -> Self {
        Disks {
            timeout,
            stable_after,
            disks: BTreeMap::new(),
        }
    }

    /// Takes the current latencies. The disk of a node that is not listed counts as fast.
    pub(super) fn update(
        &mut self,
        now: T,
        latencies: impl IntoIterator<Item = (NodeId, Duration)>,
    ) {
        let stable_after = self.stable_after;
        self.disks.retain(|_, disk| {
            disk.latency = Duration::ZERO;
            now < disk.reported_at + stable_after
        });

        for (node, latency) in latencies {
            if is_fast_disk(latency, self.timeout) {
                continue;
            }

            let disk = self.disks.entry(node).or_insert(Disk {
                latency,
                peak: latency,
                peak_at: now,
                reported_at: now,
            });
            disk.latency = latency;
            disk.reported_at = now;
            if latency >= disk.peak || now >= disk.peak_at + stable_after {
                disk.peak = latency;
                disk.peak_at = now;
            }
        }
    }

    /// Returns the highest recent latency of a disk, or zero if it has been fast.
    pub(super) fn peak_latency(&self, node: NodeId) -> Duration {
        let disk = self.disks.get(&node);
        disk.map_or(Duration::ZERO, |disk| disk.peak)
    }

    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        self.latency(node) >= self.timeout
    }

    pub(super) fn was_recently_slow(&self, node: NodeId) -> bool {
        self.peak_latency(node) >= self.timeout
    }

    /// A candidate is judged by its recent peak, because a throttled disk is fast now and then.
    pub(super) fn is_better(&self, candidate: NodeId, current: NodeId) -> bool {
        is_better_disk(
            self.peak_latency(candidate),
            self.latency(current),
            self.timeout,
        )
    }

    /// Returns the latency with which an election in a group has to reckon: that of the local disk, or that of the fastest
    /// majority among the nodes that can vote, whichever is higher.
    pub(super) fn election_latency(
        &self,
        raft: &RaftGroup,
        can_vote: impl Fn(NodeId) -> bool,
    ) -> Duration {
        if self.disks.is_empty() {
            return Duration::ZERO;
        }

        let members = raft.members();
        let majority_latency = iter::once(Duration::ZERO)
            .chain(self.disks.values().map(|disk| disk.latency))
            .filter(|limit| {
                members.is_majority(|voter| {
                    let node = ReplicaId(voter).node();
                    can_vote(node) && self.latency(node) <= *limit
                })
            })
            .min();

        let own_latency = self.latency(ReplicaId(raft.replica()).node());
        own_latency.max(majority_latency.unwrap_or_default())
    }

    pub(super) fn latency(&self, node: NodeId) -> Duration {
        let disk = self.disks.get(&node);
        disk.map_or(Duration::ZERO, |disk| disk.latency)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::GroupUid;
    use crate::raft::{Lag, Settings, Stored};

    const TIMEOUT: Duration = Duration::from_secs(1);
    const STABLE_AFTER: Duration = Duration::from_secs(10);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Reports the latencies of the nodes 1, 2 and 3.
    fn update(disks: &mut Disks<Duration>, now_ms: u64, latencies_ms: [u64; 3]) {
        let nodes = [1, 2, 3].map(NodeId).into_iter();
        disks.update(ms(now_ms), nodes.zip(latencies_ms.map(ms)));
    }

    #[test]
    fn only_a_clearly_better_disk_replaces_a_slow_one() {
        let rows = [
            (2, 999, false, "the current disk is not slow"),
            (2, 1000, true, "a single slow or hung disk"),
            (499, 1000, true, "a busy disk is still fast"),
            (800, 1000, false, "all became slow a heartbeat ago"),
            (1200, 2400, false, "a write waits for the previous fsync"),
            (2500, 12_500, false, "a write waits for a new segment"),
            (2500, 20_000, true, "a hung disk among slow ones"),
        ];
        for (candidate, current, is_better, case) in rows {
            let verdict = is_better_disk(ms(candidate), ms(current), TIMEOUT);
            assert_eq!(verdict, is_better, "{case}");
        }
    }

    #[test]
    fn a_slow_write_is_forgotten_after_some_fast_ones_or_some_time() {
        let mut writes = RecentWrites::default();
        writes.record(ms(0), ms(3000));
        for _ in 1..RECENT_WRITES {
            writes.record(ms(1000), ms(2));
        }
        assert_eq!(writes.latency(ms(1000)), ms(3000));
        assert_eq!(writes.latency(WRITE_EXPIRES_AFTER), ms(2));

        writes.record(ms(1000), ms(2));
        assert_eq!(writes.latency(ms(1000)), ms(2));
    }

    #[test]
    fn an_idle_disk_stays_slow_until_a_probe_is_fast() {
        let hour = ms(3_600_000);
        let mut writes = RecentWrites::default();
        assert!(!writes.is_probe_due(hour, TIMEOUT));

        writes.record(ms(0), ms(1500));
        assert!(!writes.is_probe_due(ms(4999), TIMEOUT));
        assert!(writes.is_probe_due(ms(5000), TIMEOUT));
        assert_eq!(writes.latency(hour), ms(1500));

        writes.record(hour, ms(2));
        assert_eq!(writes.latency(hour), ms(2));
        assert!(!writes.is_probe_due(hour * 2, TIMEOUT));
    }

    #[test]
    fn a_late_fsync_is_a_stall_unless_that_is_usual() {
        let rows = [
            (2, 999, false, "it is not late"),
            (2, 1000, true, "a fast disk hangs"),
            (2500, 2500, false, "the probe of a slow disk"),
            (60_000, 8000, true, "a disk hangs again"),
        ];
        for (last, waited, is_stalled, case) in rows {
            let mut writes = RecentWrites::default();
            writes.record(ms(0), ms(last));
            let now = WRITE_EXPIRES_AFTER + ms(waited);
            let verdict = writes.is_stalled(now, ms(waited), TIMEOUT);
            assert_eq!(verdict, is_stalled, "{case}");
        }
    }

    #[test]
    fn a_disk_must_stay_fast_for_a_while_to_be_better() {
        let mut disks = Disks::new(TIMEOUT, STABLE_AFTER);
        update(&mut disks, 0, [1200, 1200, 0]);
        update(&mut disks, 9000, [1200, 0, 0]);
        assert!(!disks.is_better(NodeId(2), NodeId(1)));
        assert!(disks.is_better(NodeId(3), NodeId(1)));
        assert!(!disks.is_slow(NodeId(2)) && disks.was_recently_slow(NodeId(2)));

        update(&mut disks, 10_000, [1200, 0, 0]);
        assert!(disks.is_better(NodeId(2), NodeId(1)));
    }

    #[test]
    fn an_election_reckons_only_with_the_disks_that_it_needs() {
        let settings = Settings {
            uid: GroupUid(9),
            replica: 1,
            boot: 1,
            election_ticks: 10,
            heartbeat_ticks: 2,
            applies_entries: false,
            lag: Lag {
                max_ticks: 40,
                rejoin_ticks: 8,
            },
        };
        let raft = RaftGroup::new(&settings, Stored::new(vec![1, 2, 3]));

        let rows = [
            ([2, 2, 2], None, 0),
            ([2, 2, 60_000], None, 0),
            ([2, 2, 2500], Some(2), 2500),
            ([2, 1200, 2500], None, 1200),
            ([2500, 2, 2], None, 2500),
        ];
        for (latencies, dead, expected) in rows {
            let mut disks = Disks::new(TIMEOUT, STABLE_AFTER);
            update(&mut disks, 0, latencies);
            let latency = disks.election_latency(&raft, |node| Some(node.0) != dead);
            assert_eq!(latency, ms(expected), "{latencies:?}");
        }
    }
}
