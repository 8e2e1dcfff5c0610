//! The Raft tick, and the slower periods that are counted on it.
//!
//! An idle group *hibernates*: it is ticked only rarely, and relies on the node-level failure detector instead of its
//! own heartbeats. So each tick also takes a snapshot of the other nodes' health, and wakes all groups if that has
//! changed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_core::election::Liveness;
use chronik_core::hibernation::slowdown;
use chronik_core::ids::{NodeId, ReplicaId};
use chronik_core::raft::PeerHealth;
use chronik_fault::injected;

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
    nodes: BTreeMap<NodeId, NodeState>,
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

#[derive(Clone, Copy)]
struct NodeState {
    health: PeerHealth,
    incarnation: u64,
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

    /// Returns the health of another replica, which is that of its node. A replica of an earlier incarnation is lost,
    /// unless that incarnation is reinstated.
    pub(crate) fn health(&self, replica: u64) -> PeerHealth {
        let replica = ReplicaId(replica);
        match self.nodes.get(&replica.node()) {
            Some(node) if replica.incarnation() < node.incarnation => PeerHealth::Lost,
            Some(node) => node.health,
            None => PeerHealth::Unknown,
        }
    }

    /// Ticks the groups that are awake, and some of those that hibernate.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        liveness: &Liveness<Instant>,
    ) -> Tick {
        self.tick.fire(now);
        self.update_nodes(replicas, liveness);
        let partitions = replicas
            .catalog()
            .map_or(0, |catalog| catalog.partition_count());
        let period = slowdown(partitions) * self.heartbeat_ticks;
        for _ in 0..=self.injected_extra_ticks() {
            replicas.tick(period, |replica| self.health(replica));
        }

        Tick {
            reconcile: self.reconcile.fire(now),
            balance: self.balance.fire(now),
        }
    }

    /// Returns 0, except under an injected bug that mistakes a forward jump of the wall clock for elapsed time.
    fn injected_extra_ticks(&mut self) -> u128 {
        /// Enough for two quorum checks of a hibernating leader.
        const MAX_TICKS: u128 = 128;
        if !injected!(TimersByWallClock) {
            return 0;
        }
        let before = std::mem::replace(&mut self.clock_offset_ms, clock_offset_ms());
        let jump_ms = u128::try_from(self.clock_offset_ms.saturating_sub(before)).unwrap_or(0);
        (jump_ms / self.tick.period.as_millis().max(1)).min(MAX_TICKS)
    }

    /// Records the health and the incarnation of the other nodes. Any group may have a replica on a node that has
    /// changed, so all groups are woken then. A node that goes from one kind of being down to another does not count as
    /// changed.
    fn update_nodes(&mut self, replicas: &mut ReplicaTable, liveness: &Liveness<Instant>) {
        let mut has_changed = false;
        for (node, ..) in liveness.nodes() {
            let health = liveness.health(node, Instant::now(), self.max_lag);
            let incarnation = replicas
                .catalog()
                .map_or(1, |catalog| catalog.incarnation(node));
            let Some(before) = self.nodes.insert(
                node,
                NodeState {
                    health,
                    incarnation,
                },
            ) else {
                has_changed = true;
                continue;
            };

            let stays_down = before.health.is_down() && health.is_down();
            if before.incarnation != incarnation || (before.health != health && !stays_down) {
                has_changed = true;
            }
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
