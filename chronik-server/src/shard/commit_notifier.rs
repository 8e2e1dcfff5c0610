//! Broadcasts the commit index to followers. Normally the next proposal carries it. If none arrives for a while, it is
//! sent separately, at the cost of two messages and their responses per commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use chronik_core::ids::GroupUid;

use super::shard::Shard;

/// How long a commit notification waits for a proposal to carry it: longer than the gaps between the batches of a busy
/// producer.
const MAX_WAIT: Duration = Duration::from_millis(100);
/// The same delay while a consumer fetches from a follower, where it postpones the visibility of records by that much.
const PATIENCE_OF_READERS: Duration = Duration::from_millis(5);
/// How long a follower fetch counts as recent: a fetch at the end of a log queries the leader and then usually waits at
/// most this long for records.
const READ_LATELY: Duration = Duration::from_secs(5);

/// Groups whose followers have not yet been sent the current commit index.
#[derive(Default)]
pub(super) struct CommitNotifier {
    line: BTreeSet<(Instant, GroupUid)>,
    /// Each group's deadline, and its commit index when it was queued.
    untold: BTreeMap<GroupUid, (Instant, u64)>,
}

impl CommitNotifier {
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.line.first().map(|(due, _)| *due)
    }

    fn enter(&mut self, group: GroupUid, due: Instant, committed: u64) {
        self.untold.insert(group, (due, committed));
        self.line.insert((due, group));
    }

    fn leave(&mut self, group: GroupUid) -> Option<u64> {
        let (due, committed) = self.untold.remove(&group)?;
        self.line.remove(&(due, group));
        Some(committed)
    }
}

impl Shard {
    /// Schedules a commit notification to this group's followers, in case no proposal carries it first.
    pub(super) fn note_untold(&mut self, group: GroupUid) {
        let Some(replica) = self.replicas.get(&group) else {
            return;
        };
        if let Some(committed) = replica.group().unannounced_commit()
            && !self.commits.untold.contains_key(&group)
        {
            let now = Instant::now();
            let is_read = replica
                .read_elsewhere
                .is_some_and(|at| now - at < READ_LATELY);
            // Any node may create a snapshot, and it uses only committed entries.
            let max_wait = match is_read || replica.keeps_state() {
                true => PATIENCE_OF_READERS,
                false => MAX_WAIT,
            };
            self.commits.enter(group, now + max_wait, committed);
        }
    }

    /// A follower requests the commit index in order to serve a fetch.
    pub(super) fn note_reader(&mut self, group: GroupUid) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.read_elsewhere = Some(Instant::now());
            if let Some(committed) = self.commits.leave(group) {
                replica.announce_commit(committed);
            }
        }
    }

    pub(super) fn tell_commits(&mut self) {
        let now = Instant::now();
        while let Some((_, group)) = self.commits.line.first().filter(|(due, _)| *due <= now) {
            let group = *group;
            let committed = self.commits.leave(group);
            if let Some(replica) = self.replicas.get_mut(&group) {
                replica.announce_commit(committed.expect("who is in the line has a reason"));
                self.touch(group);
            }
            // Entries committed since then get their own deadline.
            self.note_untold(group);
        }
    }
}
