//! The WAL thread: one loop that turns everything queued into a frame, writes it, fsyncs it and notifies the owner. One
//! write is in flight at a time, so only the newest frame can be torn.
//!
//! This file has the loop and the path of a write. `reclaim` has what the thread does in between to get disk space back.

mod checkpoints;
mod erasure;
mod frames;
mod reclaim;
mod segments;
mod spares;
mod throttle;

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use chronik_fault::injected;
use chronik_inbox::Inbox;

use crate::error::WalError;
use crate::event::{SegmentChange, WalEvent};
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader, record_bytes};
use crate::format::index_file::SealEvent;
use crate::format::segment::{Layout, Segment, bytes_to_hold};
use crate::io::{AlignedBuffer, blocks_up, is_disk_full};
use crate::limits::{
    BLOCK_BYTES, DISK_FULL_RETRY_MS, LINGER_PAUSE_FRAMES, PENDING_BYTES, TINY_FRAME_BYTES,
};
use crate::maintenance::jobs::Jobs;
use crate::maintenance::{Job, Report, SealJob, failed};
use crate::options::Options;
use crate::read::open_files::OpenFiles;
use crate::record::{GroupUid, MovePolicy, Record, Row, StateParts, Task};
use crate::stats::Counters;
use crate::write::manifest::LogManifest;

use self::checkpoints::Checkpoints;
use self::frames::{FrameBuilder, WalFrame};
pub(crate) use self::reclaim::Moves;
pub(crate) use self::segments::{NextSegment, Spare, UNKNOWN_SEGMENT};

pub(crate) enum Command<T> {
    Submit(Vec<Task<T>>),
    Checkpoint(Vec<(GroupUid, StateParts)>, Vec<(GroupUid, MovePolicy)>),
    Move(Vec<(GroupUid, u64)>),
    /// Another thread has a report.
    Wake,
    Close,
}

/// The segment that is written to.
#[derive(Debug)]
pub(crate) struct Active {
    pub(crate) segment: Arc<Segment>,
    pub(crate) file: File,
    /// Where the next frame starts.
    pub(crate) position: u64,
    /// Length of the file, which may differ from the configured one.
    pub(crate) segment_bytes: u64,
    pub(crate) first_lsn: u64,
    /// What its index file will be made from.
    pub(crate) events: Vec<(GroupUid, SealEvent)>,
    /// The entries of runs that have no record of their own.
    pub(crate) erased_entries: u64,
    /// The segment whose bytes the file still has after `position`.
    pub(crate) previous_segment: Option<u32>,
}

impl Active {
    fn space_left(&self) -> usize {
        usize::try_from(self.segment_bytes - self.position).expect("a segment is below 2 GiB")
    }
}

/// A task, and how much of it is written.
struct PendingTask<T> {
    token: T,
    records: std::vec::IntoIter<Record>,
    /// Bytes that the remaining records take in a frame.
    bytes: usize,
    rows: Vec<(GroupUid, Row)>,
}

enum Work<T> {
    Task(PendingTask<T>),
    Checkpoint(Vec<(GroupUid, StateParts)>, Vec<(GroupUid, MovePolicy)>),
    Move(Vec<(GroupUid, u64)>),
}

/// The WAL thread's state; [`Appender::run`] is its thread.
pub(crate) struct Appender<T, S> {
    pub(crate) options: Options,
    pub(crate) layout: Layout,
    pub(crate) direct: bool,
    pub(crate) manifest: LogManifest,
    pub(crate) active: Active,
    pub(crate) next_lsn: u64,
    pub(crate) spares: VecDeque<Spare>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) commands: Inbox<Command<T>>,
    pub(crate) reports: Receiver<Report>,
    pub(crate) files: Arc<OpenFiles>,
    pub(crate) jobs: Jobs,
    pub(crate) maintenance: JoinHandle<()>,
    pub(crate) moves: Moves,
    pub(crate) sink: S,
    pub(crate) state: LoopState<T>,
}

/// State that is private to the loop.
pub(crate) struct LoopState<T> {
    buffer: AlignedBuffer,
    /// Accepted commands, in the order in which they take effect.
    work: VecDeque<Work<T>>,
    /// The bytes that the tasks in `work` will take in frames.
    work_bytes: usize,
    /// Jobs that did not fit into the maintenance thread's queue.
    backlog: VecDeque<Job>,
    closing: bool,
    checkpoints: Checkpoints,
    last_frame_bytes: usize,
    /// The number of frames to write without lingering, because the last wait brought nothing.
    linger_pause: u32,
}

impl<T> LoopState<T> {
    pub(crate) fn new(frame_max: usize, backlog: VecDeque<Job>) -> Self {
        Self {
            buffer: AlignedBuffer::new(frame_max),
            work: VecDeque::new(),
            work_bytes: 0,
            backlog,
            closing: false,
            checkpoints: Checkpoints::default(),
            last_frame_bytes: usize::MAX,
            linger_pause: 0,
        }
    }
}

/// A panic in a thread of the log must not leave a process that looks alive.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

impl<T, S: FnMut(WalEvent<T>)> Appender<T, S> {
    /// Runs until it is closed or something fails.
    pub(crate) fn run(mut self) {
        let _abort = AbortOnPanic;
        if let Err(error) = self.append_until_closed() {
            (self.sink)(WalEvent::Failed(error));
            // If the queue is full the maintenance thread ends with the process.
            self.jobs.try_send(Job::Stop);
            self.counters.close();
            return;
        }
        self.stop_maintenance();
    }

    fn append_until_closed(&mut self) -> Result<(), WalError> {
        loop {
            // The order matters: the report that a wake-up announces is already queued when the wake-up is received.
            self.drain_commands();
            self.handle_reports()?;
            self.run_timers();
            self.advance_erasure()?;
            self.dispatch_jobs();

            match self.state.work.front() {
                None if self.state.closing => return Ok(()),
                None => self.wait_for_command(),
                Some(Work::Checkpoint(..) | Work::Move(_)) => match self.state.work.pop_front() {
                    Some(Work::Checkpoint(states, policies)) => {
                        self.take_checkpoint(states, policies)
                    }
                    Some(Work::Move(groups)) => self.move_to_cold(groups)?,
                    _ => unreachable!("it was the first"),
                },
                Some(Work::Task(_)) => {
                    self.linger();
                    let had_space = self.write_frame()?;
                    if !had_space && !self.wait_for_space()? {
                        return Ok(());
                    }
                }
            }
        }
    }

    fn wait_for_command(&mut self) {
        if self.counters.is_closing() {
            // Everything submitted before the close is in the queue by now.
            self.drain_commands();
            self.state.closing = true;
            return;
        }

        let timers = [
            self.moves.retry_at,
            self.moves.review_erasure_at,
            self.moves.spare_demand.idle_at(),
            self.state.checkpoints.request_at(),
        ];
        let received = match timers.into_iter().flatten().min() {
            Some(at) => self
                .commands
                .recv_timeout(at.saturating_duration_since(Instant::now())),
            None => self.commands.recv().map_err(RecvTimeoutError::from),
        };

        match received {
            Ok(command) => self.accept_command(command),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => self.state.closing = true,
        }
    }

    fn run_timers(&mut self) {
        if self.state.checkpoints.take_due_request() {
            self.request_checkpoint();
        }

        let is_retry_due = take_expired(&mut self.moves.retry_at);
        let has_become_idle = self.moves.spare_demand.expire(Instant::now());
        if is_retry_due || has_become_idle {
            self.start_round();
            self.count_segments();
        }
    }

    fn drain_commands(&mut self) {
        while self.state.work_bytes < PENDING_BYTES {
            let Ok(command) = self.commands.try_recv() else {
                return;
            };
            self.accept_command(command);
        }
    }

    fn accept_command(&mut self, command: Command<T>) {
        match command {
            Command::Submit(tasks) => {
                self.counters.dequeued();
                for task in tasks {
                    let bytes = task
                        .records
                        .iter()
                        .map(|record| record_bytes(record.stored_len()))
                        .sum();
                    self.state.work_bytes += bytes;
                    let pending = PendingTask {
                        token: task.token,
                        records: task.records.into_iter(),
                        bytes,
                        rows: Vec::new(),
                    };
                    self.state.work.push_back(Work::Task(pending));
                }
            }
            Command::Checkpoint(states, policies) => {
                self.counters.dequeued();
                self.state
                    .work
                    .push_back(Work::Checkpoint(states, policies));
            }
            Command::Move(groups) => {
                self.counters.dequeued();
                self.state.work.push_back(Work::Move(groups));
            }
            Command::Wake => {}
            Command::Close => self.state.closing = true,
        }
    }

    /// Waits briefly for more tasks to share the group commit, if recent frames were tiny and waiting has paid off
    /// lately.
    fn linger(&mut self) {
        let tiny = self.state.last_frame_bytes.max(self.state.work_bytes) < TINY_FRAME_BYTES;
        if !tiny || self.state.closing || self.options.linger_max.is_zero() {
            return;
        }
        if self.state.linger_pause > 0 {
            self.state.linger_pause -= 1;
            return;
        }

        let until = Instant::now() + self.options.linger_max;
        let before = self.state.work_bytes;
        while self.state.work_bytes < TINY_FRAME_BYTES {
            match self
                .commands
                .recv_timeout(until.saturating_duration_since(Instant::now()))
            {
                Ok(command) => self.accept_command(command),
                Err(_) => break,
            }
        }

        if self.state.work_bytes == before {
            self.state.linger_pause = LINGER_PAUSE_FRAMES;
        }
    }

    /// Waits while the disk is full. Submissions stay in the queue until it rejects more, and the maintenance thread
    /// keeps working. Returns `false` if the log is closing; a full queue would keep the close command out.
    fn wait_for_space(&mut self) -> Result<bool, WalError> {
        self.dispatch_jobs();
        if self.state.closing || self.counters.is_closing() {
            return Ok(false);
        }

        match self
            .reports
            .recv_timeout(Duration::from_millis(DISK_FULL_RETRY_MS))
        {
            Ok(report) => self.handle_report(report)?,
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
        }

        Ok(true)
    }

    /// Lets the mover abandon its round and the maintenance thread finish its jobs, and forwards their reports.
    fn stop_maintenance(mut self) {
        self.moves.jobs = None;
        self.state.backlog.push_back(Job::Stop);
        while !self.maintenance.is_finished() || !self.moves.thread.is_finished() {
            self.dispatch_jobs();
            if let Ok(report) = self.reports.recv_timeout(Duration::from_millis(10)) {
                self.handle_final_report(report);
            }
        }

        while let Ok(report) = self.reports.try_recv() {
            self.handle_final_report(report);
        }
        if let Err(panic) = self.maintenance.join() {
            std::panic::resume_unwind(panic);
        }
    }

    fn handle_final_report(&mut self, report: Report) {
        if let Err(error) = self.handle_report(report) {
            (self.sink)(WalEvent::Failed(error));
        }
    }

    /// Writes one frame of queued tasks. Returns `false` if it needs a new segment and the disk is full.
    fn write_frame(&mut self) -> Result<bool, WalError> {
        let mut frame = self.fill_frame()?;
        let is_segment_full = frame.records == 0 && frame.done.is_empty();
        if is_segment_full {
            if !self.roll_segment()? {
                return Ok(false);
            }
            frame = self.fill_frame()?;
        }

        // A task without records needs no write: everything before it is durable already.
        if frame.records > 0 {
            self.write_and_sync(&frame)?;
            self.publish_free_space();
            self.counters
                .unqueue_bytes(frame.filled - FRAME_HEADER_BYTES);
        }

        if frame.has_deletion {
            self.date_deletions();
            self.check_reclaimable();
        }
        if !frame.done.is_empty() {
            (self.sink)(WalEvent::Durable(frame.done));
        }
        Ok(true)
    }

    fn fill_frame(&mut self) -> Result<WalFrame<T>, WalError> {
        let mut builder = FrameBuilder {
            buffer: &mut self.state.buffer,
            manifest: &mut self.manifest,
            active: &mut self.active,
            lsn: self.next_lsn,
            frame_max: self.options.frame_max,
        };
        let frame = builder.fill_frame(&mut self.state.work)?;
        self.state.work_bytes -= frame.filled - FRAME_HEADER_BYTES;
        Ok(frame)
    }

    fn write_and_sync(&mut self, frame: &WalFrame<T>) -> Result<(), WalError> {
        let body = frame.filled - FRAME_HEADER_BYTES;
        let header = FrameHeader {
            lsn: self.next_lsn,
            records: frame.records,
            body_bytes: u32::try_from(body).expect("a frame fits into a segment"),
        };
        let total = blocks_up(frame.filled);
        debug_assert!(
            self.active.position.is_multiple_of(BLOCK_BYTES as u64),
            "a frame never shares a block with an earlier one, which a torn write could damage"
        );
        debug_assert!(
            total <= self.active.space_left(),
            "a frame fits its segment"
        );

        let bytes = &mut self.state.buffer.bytes_mut()[..total];
        header.write(self.active.segment.salt(), bytes);
        bytes[frame.filled..].fill(0);

        let started = Instant::now();
        let position = self.active.position;
        let path = self.active.segment.path();
        let io_failed = |operation, source| WalError::Io {
            operation,
            path: path.to_owned(),
            position,
            source,
        };

        let file = &self.active.file;
        let written = file
            .write_all_at(bytes, position)
            .map_err(|error| io_failed("write", error));

        // The kernel may report a lost page only once: after an error nothing is retried.
        let synced = if injected!(SyncSkipped) {
            written
        } else {
            written.and_then(|()| file.sync_data().map_err(|error| io_failed("sync", error)))
        };
        if !injected!(SyncErrorIgnored) {
            synced?;
        }

        self.counters.synced(started.elapsed());
        self.counters
            .wrote(total as u64, u64::from(frame.records), self.next_lsn);
        self.active.position += total as u64;
        self.active.segment.set_written(self.active.position);
        self.next_lsn += 1;
        self.state.last_frame_bytes = total;
        Ok(())
    }

    /// Seals the active segment and begins the next one. Returns `false` if the disk has no space for it.
    fn roll_segment(&mut self) -> Result<bool, WalError> {
        let number = self.active.segment.short_number() + 1;
        let segment_bytes = self.next_segment_bytes();
        let path = self.layout.segment(number);
        let next_segment = NextSegment {
            layout: &self.layout,
            options: &self.options,
            direct: self.direct,
            number,
            first_lsn: self.next_lsn,
            segment_bytes,
        };
        let new_file = match next_segment.take_file(&mut self.spares) {
            Ok(new_file) => new_file,
            Err(error) if is_disk_full(&error) => return Ok(false),
            Err(source) => return Err(failed("create", &path, source)),
        };
        if new_file.was_spare {
            self.state.backlog.push_back(Job::SpareTaken);
        }

        let segment = Arc::new(Segment::new(
            number,
            new_file.salt,
            path,
            Arc::clone(&self.files),
            self.jobs.clone(),
        ));
        let next = Active {
            segment: Arc::clone(&segment),
            file: new_file.file,
            position: BLOCK_BYTES as u64,
            segment_bytes,
            first_lsn: self.next_lsn,
            events: Vec::new(),
            erased_entries: 0,
            previous_segment: new_file.previous_segment,
        };
        let full = std::mem::replace(&mut self.active, next);
        self.seal_segment(full);
        self.manifest
            .add_segment(Arc::clone(&segment), u64::MAX, false, segment_bytes);

        self.counters.rolled();
        self.moves.spare_demand.note_roll(Instant::now());
        self.count_segments();
        (self.sink)(WalEvent::Segment(SegmentChange::Opened(segment)));
        Ok(true)
    }

    /// The configured size, unless the next record needs more: a leader with larger segments may have accepted it.
    fn next_segment_bytes(&self) -> u64 {
        let next_record = match self.state.work.front() {
            Some(Work::Task(pending)) => pending.records.as_slice().first(),
            _ => None,
        };
        let needed = next_record.map_or(0, |record| bytes_to_hold(record.stored_len()));
        needed.max(self.options.segment_bytes)
    }

    /// Has the maintenance thread write the index file of a full segment.
    fn seal_segment(&mut self, full: Active) {
        debug_assert!(full.first_lsn <= self.next_lsn, "LSNs never fall");
        let last_lsn = self.next_lsn - 1;
        full.segment.set_written(u64::MAX);
        if let Some(used) = self.manifest.segment_mut(full.segment.short_number()) {
            used.last_lsn = last_lsn;
        }

        // A deletion covers the segments up to the active one. So only a segment that is sealed while a deletion waits for
        // its erasure can outlive that erasure, and must not keep what an earlier use of its file has left.
        let has_deletions = self.manifest.deletions().oldest().is_some();
        let stale_from = if has_deletions && full.previous_segment.is_some() {
            Some(full.position)
        } else {
            None
        };

        let request = SealJob {
            segment: full.segment,
            first_lsn: full.first_lsn,
            last_lsn,
            events: full.events,
            stale_from,
        };
        self.state.backlog.push_back(Job::Seal(request));
        self.dispatch_jobs();
    }

    /// Passes jobs to the maintenance thread until its queue is full. This thread never blocks on that queue.
    fn dispatch_jobs(&mut self) {
        while let Some(job) = self.state.backlog.pop_front() {
            // The maintenance thread's next report wakes this thread to retry.
            if let Some(job) = self.jobs.try_send(job) {
                self.state.backlog.push_front(job);
                return;
            }
        }
    }
}

/// Clears a timer if its time has come, and returns whether it did.
fn take_expired(timer: &mut Option<Instant>) -> bool {
    timer.take_if(|at| *at <= Instant::now()).is_some()
}
