//! Whether this node can serve, and if not, why: for operators, and for the nodes that would otherwise rely on it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};

use super::history::Why;
use super::replica::Replica;
use super::shard::Shard;

/// What operators are told.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// What is missing, as sentences; empty while the node serves everything it should.
    pub(crate) missing: Vec<String>,
    /// It served before: what is missing now was lost.
    pub(crate) has_served: bool,
}

/// Since when the log owes a sync. Written by the shard, read by those who tell other nodes.
#[derive(Debug)]
pub(crate) struct SyncWatch {
    started: Instant,
    /// A log that owes a sync for so long stalls.
    stall: Duration,
    /// Milliseconds since the start, and 0 while nothing waits.
    waiting_since_ms: AtomicU64,
}

/// A failover is shorter: what lasts longer is worth telling.
const TELL_AFTER: Duration = Duration::from_millis(1500);

impl SyncWatch {
    pub(crate) fn new(stall: Duration) -> SyncWatch {
        SyncWatch {
            started: Instant::now(),
            stall,
            waiting_since_ms: AtomicU64::new(0),
        }
    }

    /// Whether the log takes writes in time.
    pub(crate) fn is_ok(&self) -> bool {
        let since_ms = self.waiting_since_ms.load(Ordering::Relaxed);
        since_ms == 0 || self.now_ms().saturating_sub(since_ms) < self.stall.as_millis() as u64
    }

    /// Something waits from now on, or nothing does.
    pub(super) fn waits(&self, waits: bool) {
        let since_ms = if waits { self.now_ms().max(1) } else { 0 };
        self.waiting_since_ms.store(since_ms, Ordering::Relaxed);
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}

impl Shard {
    /// Tasks went to the log.
    pub(super) fn note_submitted(&mut self, tasks: usize) {
        if self.unsynced == 0 && tasks > 0 {
            self.sync_watch.waits(true);
        }
        self.unsynced += tasks;
    }

    /// Tasks are durable: whatever else waits began to wait for its own sync now.
    pub(super) fn note_synced(&mut self, tasks: usize) {
        self.unsynced -= tasks;
        self.sync_watch.waits(self.unsynced > 0);
    }

    /// A node that cannot write leads nothing that another one could: clients would be refused for as long as it lasts,
    /// and its messages would keep others from ever suspecting it. Nor does it lead a group that it cannot read.
    pub(super) fn shed_leadership_if_unable(&mut self) {
        if self.disk_full || !self.sync_watch.is_ok() {
            self.transfer_everything(Why::Storage);
        }
        self.forget_removed_damage();
        self.transfer_damaged_groups();
    }

    /// Looks whether anything is missing that should be there, and tells when that changed.
    pub(super) fn report_health(&mut self) {
        let leaderless = |group: &GroupUid| {
            let replica = &self.replicas[group];
            replica.group().leadership().leader == 0
        };
        let count = self
            .replicas
            .keys()
            .filter(|group| leaderless(group))
            .count();
        let now = Instant::now();
        let since = match count {
            0 => None,
            _ => Some(self.leaderless_since.unwrap_or(now)),
        };
        self.leaderless_since = since;
        let has_served = self.has_served;
        let is_lasting = since.is_some_and(|since| now - since >= TELL_AFTER);
        let mut missing = Vec::new();
        // A node that restarts alone was not told yet what its cluster knows.
        let is_led = |meta: &Replica| meta.group().leadership().leader != 0;
        let is_alone = self
            .replicas
            .get(&GroupUid::META)
            .is_some_and(|meta| !is_led(meta));
        if !has_served && !is_alone && !self.is_known() {
            missing.push("its cluster does not know it yet".to_owned());
        } else if !has_served && !is_alone && !self.has_its_vote() {
            missing.push("it has no vote on the metadata yet".to_owned());
        }
        if count > 0 && (is_lasting || !has_served) {
            missing.push(self.why_leaderless(count));
        } else if !has_served && !self.starting.is_empty() {
            missing.push(format!("{} groups are not ready yet", self.starting.len()));
        }
        let health = Health {
            missing,
            has_served,
        };
        self.health
            .send_if_modified(|told| std::mem::replace(told, health.clone()) != health);
    }

    fn is_known(&self) -> bool {
        self.meta()
            .is_some_and(|meta| meta.catalog.nodes.contains_key(&self.settings.node))
    }

    /// Whether this node votes in the metadata group, if the catalog wants it to: one that comes late learns first, and
    /// counts for two as long as the vote of its last life is there.
    pub(super) fn has_its_vote(&self) -> bool {
        let me = self.settings.node;
        self.meta().is_none_or(|meta| {
            let members = meta.group.members();
            let voters = members.voters.iter().copied();
            let votes = voters.filter(|voter| ReplicaId(*voter).node() == me);
            !meta.catalog.meta_voters.contains(&me)
                || (votes.eq([meta.group.replica()]) && !members.is_joint())
        })
    }

    fn why_leaderless(&self, count: usize) -> String {
        let total = self.replicas.len();
        let silent: Vec<String> = self.silent_nodes().map(|node| node.to_string()).collect();
        let leaderless =
            format!("{count} of {total} groups have no leader, so nothing can be written to them");
        match silent.len() {
            0 => leaderless,
            1 => format!("{leaderless}: node {} does not answer", silent[0]),
            _ => format!("{leaderless}: nodes {} do not answer", silent.join(" and ")),
        }
    }

    /// Nodes that should be there and are not.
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
            .filter(move |node| *node != me && !self.elections.is_alive(*node))
    }
}
