//! The Raft tick, and the slower periods that are counted on it.

use std::time::{Duration, Instant};

use chronik_core::raft::RaftGroup;

use crate::shard::replica::ReplicaTable;

pub(crate) struct Ticker {
    tick: Interval,
    reconcile: Interval,
    balance: Interval,
    ticks: u64,
}

/// The slower work that is due in a tick.
pub(crate) struct Tick {
    /// Membership changes, leadership handoff, and leader and ISR updates.
    pub(crate) reconcile: bool,
    /// Leadership transfers to preferred leaders.
    pub(crate) balance: bool,
}

struct Interval {
    period: Duration,
    deadline: Instant,
}

pub(crate) const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
const BALANCE_INTERVAL: Duration = Duration::from_secs(2);
/// A quiescent group gets one in this many ticks.
const QUIESCENT_TICKS: u64 = 4;
/// Number of quiescent groups that tick together: a few messages carry all their heartbeats, and no tick takes long.
const QUIESCENT_BATCH: u64 = 512;

impl Ticker {
    pub(crate) fn new(tick: Duration) -> Ticker {
        let now = Instant::now();
        let interval = |period| Interval {
            period,
            deadline: now + period,
        };
        Ticker {
            tick: interval(tick),
            reconcile: interval(RECONCILE_INTERVAL),
            balance: interval(BALANCE_INTERVAL),
            ticks: 0,
        }
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        self.tick.deadline
    }

    /// Ticks every group except those whose only member is this voter. Quiescent groups tick in rotation, because
    /// failures are detected per node.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        may_quiesce: impl Fn(&RaftGroup) -> bool,
    ) -> Tick {
        self.tick.fire(now);
        self.ticks += 1;
        replicas.update_all(|replica| {
            let is_in_rotation =
                (self.ticks + replica.uid().0 / QUIESCENT_BATCH).is_multiple_of(QUIESCENT_TICKS);
            let ticks = (is_in_rotation || !may_quiesce(replica.group()))
                && !replica.group().is_sole_member();
            if ticks {
                replica.tick();
            }
            ticks
        });
        Tick {
            reconcile: self.reconcile.fire(now),
            balance: self.balance.fire(now),
        }
    }
}

impl Interval {
    /// Returns whether the deadline has passed, and if so, starts the next period.
    fn fire(&mut self, now: Instant) -> bool {
        let is_due = now >= self.deadline;
        if is_due {
            self.deadline = now + self.period;
        }
        is_due
    }
}
