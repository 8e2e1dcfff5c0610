//! Tells followers of a new commit index early, where a reader is waiting for it.
//!
//! A follower learns the commit index from the leader's next append or heartbeat, and a leader does not hibernate until
//! its live followers know it. That costs nothing, whereas a separate notification costs a message and a response per
//! follower. So the leader sends one only if the followers are being read. Even then it first sets a deadline, in case an
//! append carries the commit index by then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;
use rustc_hash::FxHashMap;

use super::replica::{Replica, ReplicaTable};

/// The delay in a partition with observers. They serve fetches without asking the leader, which therefore cannot tell
/// whether they have readers. It is longer than the gaps between the batches of a busy producer.
const MAX_DELAY_WITH_OBSERVERS: Duration = Duration::from_millis(100);
/// The delay while a consumer fetches from a follower. It is short because that consumer sees records only once the
/// follower knows them to be committed.
const MAX_DELAY_WITH_READERS: Duration = Duration::from_millis(5);
/// How long a follower fetch counts as recent: a fetch at the end of a log queries the leader and then usually waits at
/// most this long for records.
const RECENT_READ: Duration = Duration::from_secs(5);

/// Groups whose followers have not yet been sent the current commit index.
#[derive(Default)]
pub(crate) struct CommitNotifier {
    /// The deadlines of `pending`, earliest first.
    deadlines: BTreeSet<(Instant, GroupUid)>,
    pending: BTreeMap<GroupUid, Notification>,
    /// When a follower of each group last sent a ReadIndex request.
    follower_reads: FxHashMap<GroupUid, Instant>,
}

struct Notification {
    deadline: Instant,
    /// The commit index when the notification was scheduled. It is sent only if the followers still lack this one.
    committed: u64,
}

impl CommitNotifier {
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Schedules a commit notification to this group's followers, unless they can wait for a heartbeat.
    pub(crate) fn schedule(&mut self, replica: &Replica) {
        let group = replica.uid();
        let Some(committed) = replica.group().unannounced_commit() else {
            return;
        };
        if self.pending.contains_key(&group) {
            return;
        }

        let now = Instant::now();
        let has_readers = self
            .follower_reads
            .get(&group)
            .is_some_and(|read_at| now - *read_at < RECENT_READ);
        // Internal state counts as being read: any node may take a snapshot of it, which includes only the entries that
        // this node knows to be committed.
        let deadline = if has_readers || replica.is_stateful() {
            now + MAX_DELAY_WITH_READERS
        } else if replica.assignment().observers().is_empty() {
            return;
        } else {
            now + MAX_DELAY_WITH_OBSERVERS
        };

        self.pending.insert(
            group,
            Notification {
                deadline,
                committed,
            },
        );
        self.deadlines.insert((deadline, group));
    }

    /// A follower has asked for the commit index in order to serve a fetch, so it is announced at once.
    pub(crate) fn on_follower_read(&mut self, replica: &mut Replica) {
        self.follower_reads.insert(replica.uid(), Instant::now());
        self.take_pending(replica.uid());
        if let Some(committed) = replica.group().unannounced_commit() {
            replica.group_mut().announce_commit(committed);
        }
    }

    /// Sends the notifications that are due.
    pub(crate) fn send_due(&mut self, now: Instant, replicas: &mut ReplicaTable) {
        while let Some(&(deadline, group)) = self.deadlines.first()
            && deadline <= now
        {
            let committed = self
                .take_pending(group)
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

    /// Removes a group's notification, and returns its commit index.
    fn take_pending(&mut self, group: GroupUid) -> Option<u64> {
        let Notification {
            deadline,
            committed,
        } = self.pending.remove(&group)?;
        self.deadlines.remove(&(deadline, group));
        Some(committed)
    }
}
