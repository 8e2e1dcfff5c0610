//! The handle through which compaction, repair and the scrubber reach the log's files from their own threads.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Instant;

use crate::error::{FileId, ReplaceError};
use crate::limits::LEASE_WAIT;
use crate::maintenance::Report;
use crate::mover::held::{ColdContext, HeldFile};
use crate::mover::prepend::Prepend;
use crate::mover::replacement::{Lease, Replacement};
use crate::mover::scrub::{Scrub, Scrubbed};
use crate::record::GroupUid;

/// What other threads ask of the WAL thread, which owns the manifest.
#[derive(Debug)]
pub(crate) enum Request {
    Lease(LeaseRequest),
    Replace {
        lease: Box<Lease>,
        files: Vec<HeldFile>,
        clean_offset: Option<u64>,
        reply: SyncSender<Result<(), ReplaceError>>,
    },
    List(SyncSender<Vec<(FileId, u64)>>),
    Hold(FileId, SyncSender<Option<Scrubbed>>),
    /// Moves all entries out of a segment whose header or index directory is damaged.
    Drain(u32),
}

#[derive(Debug)]
pub(crate) struct LeaseRequest {
    pub(crate) group: GroupUid,
    pub(crate) wanted: Wanted,
    /// When the caller stops waiting.
    pub(crate) deadline: Instant,
    pub(crate) reply: SyncSender<Result<Lease, ReplaceError>>,
}

/// What a replacement is to cover.
#[derive(Debug, Clone)]
pub(crate) enum Wanted {
    Files(RangeInclusive<u64>),
    /// The cold file with this entry, or the damage that keeps it from being moved to one.
    Repair(u64),
    /// Entries before the log, and the first cold file if it is partly trimmed.
    Prepend(Prepend),
}

/// Sends reports to the WAL thread and wakes it.
#[derive(Clone)]
pub(crate) struct Reporter {
    pub(crate) reports: SyncSender<Report>,
    pub(crate) wake: Arc<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for Reporter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Reporter").finish_non_exhaustive()
    }
}

impl Reporter {
    /// Blocks while the queue is full. If the WAL thread has exited, the report is dropped.
    pub(crate) fn send(&self, report: Report) {
        if self.reports.send(report).is_ok() {
            (self.wake)();
        }
    }
}

/// Every method blocks, so call it where blocking is allowed. Clone it freely.
#[derive(Debug, Clone)]
pub struct ColdStore {
    pub(crate) context: Arc<ColdContext>,
    pub(crate) reporter: Reporter,
}

impl ColdStore {
    /// Begins to replace all cold files of the group that overlap `indexes`. It does not wait for the mover. A group has
    /// one replacement at a time.
    pub fn replace(
        &self,
        group: GroupUid,
        indexes: RangeInclusive<u64>,
    ) -> Result<Replacement, ReplaceError> {
        self.begin(group, Wanted::Files(indexes))
    }

    /// Begins to replace the cold file that holds the entry `index`. If the entry is in the WAL, the group is moved
    /// until the mover stops at damage, and the replacement covers that damaged range, which may be an earlier one.
    pub fn repair(&self, group: GroupUid, index: u64) -> Result<Replacement, ReplaceError> {
        self.begin(group, Wanted::Repair(index))
    }

    pub(super) fn begin(
        &self,
        group: GroupUid,
        wanted: Wanted,
    ) -> Result<Replacement, ReplaceError> {
        let (reply, response) = sync_channel(1);
        let request = LeaseRequest {
            group,
            wanted,
            deadline: Instant::now() + LEASE_WAIT,
            reply,
        };
        self.reporter.send(Report::Request(Request::Lease(request)));
        match response.recv_timeout(LEASE_WAIT) {
            Ok(lease) => Ok(Replacement::new(self.clone(), lease?)),
            Err(RecvTimeoutError::Timeout) => Err(ReplaceError::Busy),
            Err(RecvTimeoutError::Disconnected) => Err(ReplaceError::Stopped),
        }
    }

    /// Returns all sealed segments and cold files with their lengths, in order.
    pub fn list_files(&self) -> Result<Vec<(FileId, u64)>, ReplaceError> {
        let mut files = self.call(Request::List)?;
        files.sort_unstable();
        Ok(files)
    }

    /// Holds a file for verification; `None` if it has left the log.
    pub fn scrub(&self, file: FileId) -> Result<Option<Scrub>, ReplaceError> {
        let held = self.call(|reply| Request::Hold(file, reply))?;
        Ok(held.map(|held| Scrub::new(self, held)))
    }

    pub(crate) fn call<R>(
        &self,
        request: impl FnOnce(SyncSender<R>) -> Request,
    ) -> Result<R, ReplaceError> {
        let (reply, response) = sync_channel(1);
        self.reporter.send(Report::Request(request(reply)));
        response.recv().map_err(|_| ReplaceError::Stopped)
    }
}
