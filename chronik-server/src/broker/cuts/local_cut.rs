//! The logs that this node has frozen for one cut, and the queue of their tails.
//!
//! A frozen log counts only once the backup has *confirmed* it: the node has led the partition in one term from before
//! the cut until after it. From then on the log no longer depends on the leadership.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_core::ids::{GroupUid, NodeId, TopicId};
use chronik_core::partition::manifest::Object;
use chronik_core::tier::backup::FrozenLog;
use tokio::sync::Notify;

use crate::shard::event::{FrozenPartition, Tail};

pub(crate) struct LocalCut {
    id: u64,
    sequencer: NodeId,
    excluded: Arc<BTreeSet<TopicId>>,
    state: Mutex<State>,
    tail_queued: Notify,
}

/// What a backup gets of a partition that it has asked to freeze.
pub(crate) enum Collected {
    /// It has had neither a transaction nor a deletion, so its present state fits the cut.
    Plain,
    /// This node does not have its log as of the cut.
    Missed,
    Frozen {
        log: Box<FrozenLog>,
        /// Why the latest upload of its tail failed.
        error: Option<String>,
    },
}

#[derive(Default)]
struct State {
    is_taken: bool,
    /// The node has left the cut, and may have appended any marker since.
    is_abandoned: bool,
    are_offsets_stored: bool,
    /// `None` for a partition that could not be frozen, or whose records are lost.
    partitions: HashMap<GroupUid, Option<Frozen>>,
    /// At most one for each partition.
    queued_tails: VecDeque<Tail>,
}

struct Frozen {
    log: FrozenLog,
    is_confirmed: bool,
    /// It is queued when the log is confirmed.
    tail: Option<Tail>,
    error: Option<String>,
}

impl LocalCut {
    pub(super) fn new(id: u64, sequencer: NodeId, excluded: Vec<TopicId>) -> LocalCut {
        LocalCut {
            id,
            sequencer,
            excluded: Arc::new(excluded.into_iter().collect()),
            state: Mutex::default(),
            tail_queued: Notify::new(),
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn sequencer(&self) -> NodeId {
        self.sequencer
    }

    pub(super) fn excluded(&self) -> Arc<BTreeSet<TopicId>> {
        Arc::clone(&self.excluded)
    }

    pub(super) fn is_taken(&self) -> bool {
        self.lock().is_taken
    }

    /// Whether the backup has yet to replay `__consumer_offsets` up to the cut.
    pub(crate) fn awaits_offsets(&self) -> bool {
        !self.lock().are_offsets_stored
    }

    pub(crate) fn on_offsets_stored(&self) {
        self.lock().are_offsets_stored = true;
    }

    /// Notes that the cut is taken, and returns the partitions that have no result yet.
    pub(super) fn begin_freezing(&self, mut groups: Vec<GroupUid>) -> Vec<GroupUid> {
        groups.sort_unstable();
        groups.dedup();

        let mut state = self.lock();
        state.is_taken = true;
        groups.retain(|group| !state.partitions.contains_key(group));
        groups
    }

    pub(super) fn add_frozen(&self, partitions: impl Iterator<Item = FrozenPartition>) {
        let mut state = self.lock();
        for FrozenPartition { group, log, tail } in partitions {
            let frozen = log.map(|log| Frozen {
                log,
                is_confirmed: false,
                tail,
                error: None,
            });
            state.partitions.entry(group).or_insert(frozen);
        }
    }

    pub(super) fn abandon(&self) {
        self.lock().is_abandoned = true;
    }

    /// Returns a partition's log, and starts the upload of its tail.
    ///
    /// `confirmed_epoch` is set if the partition has had this leader epoch since before the cut, and a ReadIndex round has
    /// just shown that it still has.
    pub(crate) fn collect(&self, group: GroupUid, confirmed_epoch: Option<i32>) -> Collected {
        let mut guard = self.lock();
        let state = &mut *guard;
        if state.is_abandoned {
            return Collected::Missed;
        }
        let frozen = match state.partitions.get_mut(&group) {
            Some(Some(frozen)) => frozen,
            Some(None) => return Collected::Missed,
            None => return Collected::Plain,
        };

        let confirmed_term = confirmed_epoch.and_then(|epoch| u64::try_from(epoch).ok());
        frozen.is_confirmed |= confirmed_term == Some(frozen.log.term());
        if !frozen.is_confirmed {
            return Collected::Missed;
        }

        if let Some(tail) = frozen.tail.take() {
            state.queued_tails.push_back(tail);
            self.tail_queued.notify_one();
        }
        Collected::Frozen {
            log: Box::new(frozen.log.clone()),
            error: frozen.error.clone(),
        }
    }

    pub(crate) async fn await_tail(&self) -> Tail {
        loop {
            if let Some(tail) = self.pop_tail() {
                return tail;
            }
            self.tail_queued.notified().await;
        }
    }

    /// Returns the log with the objects of its tail so far.
    pub(crate) fn log_of(&self, group: GroupUid) -> Option<FrozenLog> {
        let state = self.lock();
        let frozen = state.partitions.get(&group)?.as_ref()?;
        Some(frozen.log.clone())
    }

    pub(crate) fn on_object_stored(&self, group: GroupUid, object: Object) {
        let mut state = self.lock();
        if let Some(Some(frozen)) = state.partitions.get_mut(&group) {
            frozen.log.add_object(object);
            frozen.error = None;
        }
    }

    pub(crate) fn on_upload_failed(&self, group: GroupUid, error: String) {
        let mut state = self.lock();
        if let Some(Some(frozen)) = state.partitions.get_mut(&group) {
            frozen.error = Some(error);
        }
    }

    /// A client is about to delete records, so the partition misses the cut unless its log is frozen.
    ///
    /// It is not frozen if this is its first deletion. Nothing of it may be uploaded then, and its whole log would become
    /// a tail. It takes part in the next cut like a partition with transactions.
    pub(super) fn on_deletion(&self, group: GroupUid) {
        self.lock().partitions.entry(group).or_insert(None);
    }

    /// The partition misses the cut.
    pub(crate) fn on_log_lost(&self, group: GroupUid) {
        self.lock().partitions.insert(group, None);
    }

    fn pop_tail(&self) -> Option<Tail> {
        self.lock().queued_tails.pop_front()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupUid = GroupUid(7);

    #[test]
    fn a_freeze_without_a_result_is_repeated() {
        let cut = LocalCut::new(1, NodeId(1), Vec::new());
        assert_eq!(cut.begin_freezing(vec![GROUP, GROUP]), [GROUP]);
        assert_eq!(cut.begin_freezing(vec![GROUP]), [GROUP]);
    }

    #[test]
    fn a_deletion_before_the_freeze_costs_only_its_own_partition() {
        let other = GroupUid(8);
        let cut = LocalCut::new(1, NodeId(1), Vec::new());
        cut.on_deletion(GROUP);

        assert_eq!(cut.begin_freezing(vec![GROUP, other]), [other]);
        assert!(matches!(cut.collect(GROUP, Some(1)), Collected::Missed));
        assert!(matches!(cut.collect(other, Some(1)), Collected::Plain));
    }
}
