//! Broadcasts the commit index to followers. Normally the next proposal carries it. If none arrives for a while, it is
//! sent separately, at the cost of two messages and their responses per commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;
use rustc_hash::FxHashMap;

use super::replica::{Replica, ReplicaTable};

/// How long a commit notification waits for a proposal to carry it: longer than the gaps between the batches of a busy
/// producer.
const MAX_DELAY: Duration = Duration::from_millis(100);
/// The same delay while a consumer fetches from a follower, where it postpones the visibility of records by that much.
const MAX_DELAY_WITH_READERS: Duration = Duration::from_millis(5);
/// How long a follower fetch counts as recent: a fetch at the end of a log queries the leader and then usually waits at
/// most this long for records.
const RECENT_READ: Duration = Duration::from_secs(5);

/// Groups whose followers have not yet been sent the current commit index.
#[derive(Default)]
pub(crate) struct CommitNotifier {
    deadlines: BTreeSet<(Instant, GroupUid)>,
    /// Each group's deadline, and its commit index when it was queued.
    pending: BTreeMap<GroupUid, (Instant, u64)>,
    /// When a follower of each group last sent a ReadIndex request.
    follower_reads: FxHashMap<GroupUid, Instant>,
}

impl CommitNotifier {
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Schedules a commit notification to this group's followers, in case no proposal carries it first.
    pub(crate) fn schedule(&mut self, replica: &Replica) {
        let group = replica.uid();
        if let Some(committed) = replica.group().unannounced_commit()
            && !self.pending.contains_key(&group)
        {
            let now = Instant::now();
            let has_readers = self
                .follower_reads
                .get(&group)
                .is_some_and(|at| now - *at < RECENT_READ);
            // Any node may create a snapshot, and it uses only committed entries.
            let deadline = if has_readers || replica.is_stateful() {
                now + MAX_DELAY_WITH_READERS
            } else {
                now + MAX_DELAY
            };
            self.pending.insert(group, (deadline, committed));
            self.deadlines.insert((deadline, group));
        }
    }

    /// A follower requests the commit index in order to serve a fetch.
    pub(crate) fn on_follower_read(&mut self, replica: &mut Replica) {
        self.follower_reads.insert(replica.uid(), Instant::now());
        if let Some(committed) = self.cancel(replica.uid()) {
            replica.group_mut().announce_commit(committed);
        }
    }

    /// Sends the notifications that are due.
    pub(crate) fn run(&mut self, now: Instant, replicas: &mut ReplicaTable) {
        while let Some(&(deadline, group)) = self.deadlines.first()
            && deadline <= now
        {
            let committed = self
                .cancel(group)
                .expect("every deadline has a commit index");
            if let Some(replica) = replicas.touch(group) {
                replica.group_mut().announce_commit(committed);
                // Entries committed since then get their own deadline.
                self.schedule(replica);
            }
        }
    }

    pub(crate) fn remove_group(&mut self, group: GroupUid) {
        self.follower_reads.remove(&group);
    }

    fn cancel(&mut self, group: GroupUid) -> Option<u64> {
        let (deadline, committed) = self.pending.remove(&group)?;
        self.deadlines.remove(&(deadline, group));
        Some(committed)
    }
}
