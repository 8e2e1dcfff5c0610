//! The Raft tick, and the slower periods that are counted on it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_core::election::Liveness;
use chronik_core::feature::FeatureLevel;
use chronik_core::hibernation::{PeerHealth, slowdown};
use chronik_core::ids::{NodeId, ReplicaId};
use chronik_fault::{Fault, Planted};

use crate::chaos::clock_offset_ms;
use crate::shard::replica::ReplicaTable;

pub(crate) struct Ticker {
    tick: Interval,
    reconcile: Interval,
    balance: Interval,
    heartbeat_ticks: usize,
    /// A node that is unreachable for this long leaves the ISR.
    max_lag: Duration,
    /// The health and the incarnation of the other nodes, as of the last tick.
    nodes: BTreeMap<NodeId, (PeerHealth, u64)>,
    /// For [`Fault::TimersByWallClock`]: the offset of the wall clock at the last tick.
    clock_offset_ms: i64,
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

impl Ticker {
    pub(crate) fn new(tick: Duration, heartbeat_ticks: usize, max_lag: Duration) -> Ticker {
        let now = Instant::now();
        let interval = |period| Interval {
            period,
            deadline: now + period,
        };

        Ticker {
            tick: interval(tick),
            reconcile: interval(RECONCILE_INTERVAL),
            balance: interval(BALANCE_INTERVAL),
            heartbeat_ticks,
            max_lag,
            nodes: BTreeMap::new(),
            clock_offset_ms: 0,
        }
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        self.tick.deadline
    }

    pub(crate) fn health(&self, replica: u64) -> PeerHealth {
        let replica = ReplicaId(replica);
        match self.nodes.get(&replica.node()) {
            Some((_, incarnation)) if replica.incarnation() < *incarnation => PeerHealth::Lost,
            Some((health, _)) => *health,
            None => PeerHealth::Unknown,
        }
    }

    /// Ticks the groups that are awake, and some of those that hibernate.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        liveness: &Liveness<Instant>,
        planted: Planted,
    ) -> Tick {
        self.tick.fire(now);
        self.update_nodes(replicas, liveness);
        let (partitions, level) = replicas
            .catalog()
            .map(|catalog| (catalog.partition_count(), catalog.feature_level))
            .unwrap_or((0, FeatureLevel::V1));
        let period = slowdown(partitions, level) * self.heartbeat_ticks;
        for _ in 0..=self.planted_ticks(planted) {
            replicas.tick(period, |replica| self.health(replica));
        }

        Tick {
            reconcile: self.reconcile.fire(now),
            balance: self.balance.fire(now),
        }
    }

    /// The planted fault that takes a forward jump of the wall clock for elapsed time. Returns the ticks that it adds.
    fn planted_ticks(&mut self, planted: Planted) -> u128 {
        /// Enough for two quorum checks of a hibernating leader.
        const MAX_TICKS: u128 = 128;
        if !planted.is(Fault::TimersByWallClock) {
            return 0;
        }
        let before = std::mem::replace(&mut self.clock_offset_ms, clock_offset_ms());
        let jump_ms = u128::try_from(self.clock_offset_ms.saturating_sub(before)).unwrap_or(0);
        (jump_ms / self.tick.period.as_millis().max(1)).min(MAX_TICKS)
    }

    /// Any change may end the quiescence of any group, except that a node which was down is now lost.
    fn update_nodes(&mut self, replicas: &mut ReplicaTable, liveness: &Liveness<Instant>) {
        let mut has_changed = false;
        for (node, ..) in liveness.nodes() {
            let health = liveness.health(node, Instant::now(), self.max_lag);
            let incarnation = replicas.catalog().map_or(1, |it| it.incarnation(node));
            let before = self.nodes.insert(node, (health, incarnation));
            has_changed |= before.is_none_or(|(was, previous)| {
                previous != incarnation || (was != health && !(was.is_down() && health.is_down()))
            });
        }

        if has_changed {
            replicas.wake_all();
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
