//! Whether this node can serve, and if not, why: for operators, and for the nodes that would otherwise rely on it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use chronik_core::election;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use tracing::warn;

use super::replica::Replica;
use super::shard::Shard;
use crate::rpc::LostEntries;

/// The health status reported to operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// Why the node is not ready; `None` while it is ready.
    pub(crate) not_ready: Option<String>,
    pub(crate) has_metadata_leader: bool,
    /// The latest evidence that the data directory was rolled back.
    pub(crate) lost_entries: Option<LostEntries>,
}

/// Tracks how long the log has been waiting for an fsync. Written by the shard, read by the tasks that report to other
/// nodes.
#[derive(Debug)]
pub(crate) struct SyncWatch {
    started: Instant,
    /// The log counts as stalled once an fsync is outstanding for this long.
    stall: Duration,
    /// When the wait began, in milliseconds since startup; 0 while no write is waiting.
    waiting_since_ms: AtomicU64,
}

/// Longer than a failover: a group that stays leaderless for this long is worth a warning.
const TELL_AFTER: Duration = Duration::from_millis(1500);
const WARN_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// A disk that has not completed an fsync for this long has failed.
const STORAGE_FAILED_AFTER: Duration = Duration::from_secs(30);

impl SyncWatch {
    pub(crate) fn new(stall: Duration) -> SyncWatch {
        SyncWatch {
            started: Instant::now(),
            stall,
            waiting_since_ms: AtomicU64::new(0),
        }
    }

    /// Whether the log completes writes in time.
    pub(crate) fn is_ok(&self) -> bool {
        self.waited() < self.stall
    }

    /// Returns how long the oldest write has waited for its fsync.
    fn waited(&self) -> Duration {
        match self.waiting_since_ms.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since_ms => Duration::from_millis(self.now_ms().saturating_sub(since_ms)),
        }
    }

    /// Restarts the wait timer if a write is waiting, and clears it otherwise.
    pub(super) fn waits(&self, waits: bool) {
        let since_ms = if waits { self.now_ms().max(1) } else { 0 };
        self.waiting_since_ms.store(since_ms, Ordering::Relaxed);
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}

impl Shard {
    /// Records that tasks were submitted to the log.
    pub(super) fn note_submitted(&mut self, tasks: usize) {
        if self.unsynced == 0 && tasks > 0 {
            self.sync_watch.waits(true);
        }
        self.unsynced += tasks;
    }

    /// Records that tasks are durable. The wait of any remaining tasks for their own fsync starts now.
    pub(super) fn note_synced(&mut self, tasks: usize) {
        self.unsynced -= tasks;
        self.sync_watch.waits(self.unsynced > 0);
    }

    /// A node that cannot write gives up all leadership that another node could take: otherwise clients would be
    /// rejected for as long as the condition lasts, and its messages would keep the others from ever suspecting it. It
    /// also gives up groups that it cannot read.
    pub(super) fn shed_leadership_if_unable(&mut self) {
        if self.disk_full || !self.sync_watch.is_ok() {
            self.step_elections(election::Event::StorageUnwritable);
        }
        self.forget_removed_damage();
        self.transfer_damaged_groups();
    }

    /// Checks whether a change in this Raft group has made the node ready.
    pub(super) fn check_readiness(&mut self, group: GroupUid) {
        if let Some(belong) = &self.belong
            && self
                .readiness
                .check_group(belong.replica, &self.replicas, group)
        {
            self.report_health();
        }
    }

    /// Publishes readiness and what the fencing monitor needs, if either has changed.
    pub(super) fn report_health(&mut self) {
        let Some(me) = self.belong.as_ref().map(|belong| belong.replica) else {
            return;
        };
        self.readiness.check_all(me, &self.replicas);
        self.log_leaderless();
        let is_storage_failed = !self.disk_full && self.sync_watch.waited() >= STORAGE_FAILED_AFTER;
        let not_ready = match self.readiness.missing(me, &self.replicas) {
            Some(missing) => Some(format!(
                "the node is starting: {missing}{}",
                self.unreachable_note()
            )),
            None if is_storage_failed => Some(format!(
                "its storage has failed: an fsync has not completed for {STORAGE_FAILED_AFTER:?}"
            )),
            None => None,
        };
        let health = Health {
            not_ready,
            has_metadata_leader: self.leader_of_meta().is_some(),
            lost_entries: self.dropped.lost_entries(),
        };
        self.health
            .send_if_modified(|told| std::mem::replace(told, health.clone()) != health);
    }

    /// Warns when replicas of a ready node stay without a leader for longer than a failover takes.
    fn log_leaderless(&mut self) {
        let is_leaderless = |replica: &&Replica| replica.group().leadership().leader == 0;
        let count = self.replicas.values().filter(is_leaderless).count();
        if count == 0 || !self.readiness.is_ready() {
            self.leaderless_warning_due = None;
            return;
        }
        let now = Instant::now();
        if now >= *self.leaderless_warning_due.get_or_insert(now + TELL_AFTER) {
            self.leaderless_warning_due = Some(now + WARN_AGAIN_AFTER);
            let (total, note) = (self.replicas.len(), self.unreachable_note());
            warn!(
                "{count} of this node's {total} Raft groups have no leader and accept no writes{note}"
            );
        }
    }

    fn unreachable_note(&self) -> String {
        let silent: Vec<String> = self.silent_nodes().map(|node| node.to_string()).collect();
        match silent.len() {
            0 => String::new(),
            1 => format!("; node {} does not answer", silent[0]),
            _ => format!("; nodes {} do not answer", silent.join(" and ")),
        }
    }

    /// Returns the other cluster members that are not known to be alive.
    fn silent_nodes(&self) -> impl Iterator<Item = NodeId> {
        let me = self.settings.node;
        let known = self.meta().map(|meta| meta.catalog.nodes.keys().copied());
        let voters = self.replicas.get(&GroupUid::META).map(|meta| {
            let members = meta.group().members();
            members
                .voters
                .into_iter()
                .map(|voter| ReplicaId(voter).node())
        });
        let mut nodes: Vec<NodeId> = known
            .into_iter()
            .flatten()
            .chain(voters.into_iter().flatten())
            .collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
            .into_iter()
            .filter(move |node| *node != me && !self.elections.liveness().is_alive(*node))
    }
}
