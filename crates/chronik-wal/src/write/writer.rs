//! The handle of the WAL thread, which owns every append.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::TrySendError;
use std::thread::JoinHandle;

use chronik_inbox::Sender;

use crate::error::{RejectReason, Rejected};
use crate::format::frame::record_bytes;
use crate::format::segment::bytes_to_hold;
use crate::limits::SEGMENT_MAX_BYTES;
use crate::mover::store::ColdStore;
use crate::record::{GroupUid, MovePolicy, StateParts, Task};
use crate::stats::{Counters, Stats};
use crate::write::appender::Command;

/// Submits work to the WAL thread without ever blocking.
#[derive(Debug)]
pub struct Writer<T> {
    pub(crate) commands: Sender<Command<T>>,
    pub(crate) counters: Arc<Counters>,
    /// `None` once the log is closed.
    pub(crate) thread: Option<JoinHandle<()>>,
    pub(crate) direct_io: bool,
    pub(crate) cold_store: ColdStore,
}

impl<T: Send + std::fmt::Debug + 'static> Writer<T> {
    /// Submits one cycle's tasks; they are returned if the queue is full.
    pub fn submit(&self, tasks: Vec<Task<T>>) -> Result<(), Rejected<Vec<Task<T>>>> {
        let fits = |len: usize| bytes_to_hold(len) <= SEGMENT_MAX_BYTES;
        if !tasks
            .iter()
            .flat_map(|task| &task.records)
            .all(|record| fits(record.stored_len()))
        {
            return Err(Rejected {
                reason: RejectReason::TooLarge,
                returned: tasks,
            });
        }

        let records = tasks.iter().flat_map(|task| &task.records);
        let bytes = records
            .map(|record| record_bytes(record.stored_len()))
            .sum();

        // Increment before sending, so that the WAL thread never decrements first.
        self.counters.queue_bytes(bytes);
        self.send(Command::Submit(tasks))
            .inspect_err(|_| self.counters.unqueue_bytes(bytes))
            .map_err(|(reason, command)| match command {
                Command::Submit(returned) => Rejected { reason, returned },
                _ => unreachable!("a rejected command is the one that was sent"),
            })
    }

    /// Requests a checkpoint of everything submitted so far. `states` are the callers' blobs, as of this call, of the
    /// groups that changed since the last one. A group without an entry in `policies` keeps its last one.
    pub fn checkpoint(
        &self,
        states: Vec<(GroupUid, StateParts)>,
        policies: Vec<(GroupUid, MovePolicy)>,
    ) -> Result<(), Rejected<Vec<(GroupUid, StateParts)>>> {
        self.send(Command::Checkpoint(states, policies)).map_err(
            |(reason, command)| match command {
                Command::Checkpoint(returned, _) => Rejected { reason, returned },
                _ => unreachable!("a rejected command is the one that was sent"),
            },
        )
    }

    /// Has each group's entries through an index moved to cold files now; they must be committed and submitted. One call
    /// rolls the active segment at most once. [`crate::WalEvent::Cold`] reports the progress.
    pub fn move_to_cold(&self, groups: Vec<(GroupUid, u64)>) -> Result<(), RejectReason> {
        self.send(Command::Move(groups))
            .map_err(|(reason, _)| reason)
    }

    /// Returns the handle for compaction, repair and scrubbing.
    pub fn cold_store(&self) -> ColdStore {
        self.cold_store.clone()
    }

    /// The bytes per second that producers should be slowed to, while the mover's backlog grows or the disk is short.
    pub fn rate_limit(&self) -> Option<u64> {
        self.counters.rate_limit()
    }

    fn send(&self, command: Command<T>) -> Result<(), (RejectReason, Command<T>)> {
        // Increment before sending, so that the WAL thread never decrements first.
        self.counters.queue.fetch_add(1, Ordering::Relaxed);
        self.commands.try_send(command).map_err(|error| {
            self.counters.queue.fetch_sub(1, Ordering::Relaxed);
            match error {
                TrySendError::Full(command) => (RejectReason::Full, command),
                TrySendError::Disconnected(command) => (RejectReason::Stopped, command),
            }
        })
    }

    /// Whether no further segment is available: [`Stats::disk_full`], but cheap enough to call before every write.
    pub fn is_disk_full(&self) -> bool {
        self.counters.is_disk_full()
    }

    /// How many bytes of retriable writes may be submitted now without touching the reserve; 0 on a full disk.
    pub fn writable_bytes(&self) -> u64 {
        if self.is_disk_full() {
            0
        } else {
            self.counters.unclaimed_space()
        }
    }

    /// The bytes that have been submitted and are not durable yet.
    pub fn queued_bytes(&self) -> u64 {
        self.counters.queued_bytes()
    }

    /// Whether a checkpoint may free space, or the mover needs newer commit indexes, although no group has changed since the last one.
    pub fn wants_checkpoint(&self) -> bool {
        self.counters.wants_checkpoint()
    }

    /// Returns the current counters.
    pub fn stats(&self) -> Stats {
        self.counters.view(self.direct_io)
    }

    /// Writes what was submitted, and stops the threads. A checkpoint that was requested earlier is on disk afterwards.
    pub fn close(mut self) {
        self.request_close();
        if let Some(Err(panic)) = self.thread.take().map(JoinHandle::join) {
            std::panic::resume_unwind(panic);
        }
    }
}

impl<T> Writer<T> {
    fn request_close(&self) {
        self.counters.close();
        // If the queue is full, the thread is awake and checks the closing flag once it has drained the queue.
        let _ = self.commands.try_send(Command::Close);
    }
}

impl<T> Drop for Writer<T> {
    fn drop(&mut self) {
        // Without a call to close, the threads still exit, but are not joined.
        self.request_close();
    }
}
