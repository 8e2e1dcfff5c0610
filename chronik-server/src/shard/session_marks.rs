//! How the shards tell a fetch session (KIP-227) which of its idle partitions have changed.
//!
//! A session may have thousands of partitions of which few have new records, and reading them all on every fetch would
//! be expensive. So a read *registers* the session with each partition that it visits. When such a partition changes,
//! it *marks* itself in the session and forgets the registration. The session's next fetch takes the marks, and skips
//! the partitions that are neither marked nor have unread records.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use chronik_core::fetch_session::{Marks, ReadNumber};
use chronik_core::ids::GroupUid;

use super::request::ReadPartition;
use super::waiter::Waiter;

/// The marks of one session: the shard sets them, and the session's connection takes them.
#[derive(Debug)]
pub(crate) struct SessionMarks(Mutex<Shared>);

#[derive(Debug)]
struct Shared {
    marks: Marks,
    /// The waiter of the session's latest read, which a new mark wakes.
    waiter: Weak<Waiter>,
}

/// The sessions that have read a partition since it last changed.
#[derive(Default)]
pub(super) struct Registrations(Vec<Registration>);

struct Registration {
    session: Weak<SessionMarks>,
    /// The read that registered the session.
    read: ReadNumber,
}

impl SessionMarks {
    pub(crate) fn new() -> Arc<SessionMarks> {
        Arc::new(SessionMarks(Mutex::new(Shared {
            marks: Marks::default(),
            waiter: Weak::new(),
        })))
    }

    /// Returns the partitions that have changed since the last call.
    pub(crate) fn take(&self) -> BTreeSet<GroupUid> {
        self.lock().marks.take()
    }

    /// Records that a read of these partitions begins, and returns its number. From now on, a change of any other
    /// partition of the session wakes the read's waiter. If one has changed already, the waiter is woken at once.
    pub(super) fn record_read(
        &self,
        partitions: &[ReadPartition],
        waiter: Option<&Arc<Waiter>>,
    ) -> ReadNumber {
        let mut shared = self.lock();
        shared.waiter = waiter.map(Arc::downgrade).unwrap_or_default();
        let groups = partitions.iter().map(|partition| partition.group);
        let number = shared.marks.record_read(groups);
        if let Some(waiter) = waiter
            && !shared.marks.is_empty()
        {
            waiter.wake();
        }
        number
    }

    fn mark(&self, group: GroupUid, registered_by: ReadNumber) {
        let mut shared = self.lock();
        if shared.marks.mark(group, registered_by)
            && let Some(waiter) = std::mem::take(&mut shared.waiter).upgrade()
        {
            // Unlock first, because the woken task takes the marks at once.
            drop(shared);
            waiter.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Registrations {
    /// Registers a session, in place of its earlier registration. It also drops closed sessions, which bounds the list
    /// by the number of connections.
    pub(super) fn add(&mut self, session: &Arc<SessionMarks>, read: ReadNumber) {
        let session = Arc::downgrade(session);
        self.0
            .retain(|other| other.session.strong_count() > 0 && !other.session.ptr_eq(&session));
        self.0.push(Registration { session, read });
    }

    /// Marks the partition in all registered sessions, and forgets them. A session's next read registers it again, so a
    /// session that has dropped the partition is marked at most once more.
    pub(super) fn mark(&mut self, group: GroupUid) {
        for Registration { session, read } in self.0.drain(..) {
            if let Some(session) = session.upgrade() {
                session.mark(group, read);
            }
        }
    }
}
