//! How the shard tells a fetch session which of its idle partitions have changed.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use chronik_core::fetch_session::{Marks, ReadNumber};
use chronik_core::ids::GroupUid;
use chronik_fault::Planted;

use super::request::ReadPartition;
use super::waiter::Waiter;

/// The marks of one session: the shard sets them, and the session's connection takes them.
#[derive(Debug)]
pub(crate) struct SessionMarks(Mutex<Shared>);

#[derive(Debug)]
struct Shared {
    marks: Marks,
    /// That of the latest read.
    waiter: Weak<Waiter>,
}

/// The sessions that have read a partition since it last changed.
#[derive(Default)]
pub(super) struct Registrations(Vec<(Weak<SessionMarks>, ReadNumber)>);

impl SessionMarks {
    pub(crate) fn new(planted: Planted) -> Arc<SessionMarks> {
        Arc::new(SessionMarks(Mutex::new(Shared {
            marks: Marks::new(planted),
            waiter: Weak::new(),
        })))
    }

    pub(crate) fn take(&self) -> BTreeSet<GroupUid> {
        self.lock().marks.take()
    }

    /// From now on, a change of any other partition of the session wakes the read's waiter.
    pub(super) fn record_read(
        &self,
        partitions: &[ReadPartition],
        waiter: Option<&Arc<Waiter>>,
    ) -> ReadNumber {
        let mut shared = self.lock();
        shared.waiter = waiter.map(Arc::downgrade).unwrap_or_default();
        let groups = partitions.iter().map(|partition| partition.group);
        let number = shared.marks.record_read(groups);
        if let Some(waiter) = waiter.filter(|_| !shared.marks.is_empty()) {
            waiter.wake();
        }
        number
    }

    fn mark(&self, group: GroupUid, registered_by: ReadNumber) {
        let mut shared = self.lock();
        if shared.marks.mark(group, registered_by)
            && let Some(waiter) = std::mem::take(&mut shared.waiter).upgrade()
        {
            // The woken task takes the marks at once.
            drop(shared);
            waiter.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Registrations {
    /// Also drops closed sessions, which bounds the list by the number of connections.
    pub(super) fn add(&mut self, session: &Arc<SessionMarks>, read: ReadNumber) {
        let session = Arc::downgrade(session);
        self.0
            .retain(|(other, _)| other.strong_count() > 0 && !other.ptr_eq(&session));
        self.0.push((session, read));
    }

    /// A session's next read registers it again, so a partition that it has forgotten marks it only once.
    pub(super) fn mark(&mut self, group: GroupUid) {
        for (session, read) in self.0.drain(..) {
            if let Some(session) = session.upgrade() {
                session.mark(group, read);
            }
        }
    }
}
