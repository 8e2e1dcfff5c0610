//! The WAL thread: one loop that turns everything queued into a frame, writes it, fsyncs it and notifies the owner. One
//! write is in flight at a time, so only the newest frame can be torn.

mod checkpoints;
mod frames;
mod moves;
mod segments;

use std::collections::VecDeque;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_inbox::Inbox;

use crate::error::WalError;
use crate::event::WalEvent;
use crate::format::frame::record_bytes;
use crate::format::index_file::SealEvent;
use crate::format::segment::{Layout, Segment};
use crate::io::AlignedBuffer;
use crate::limits::{DISK_FULL_RETRY_MS, LINGER_PAUSE_FRAMES, PENDING_BYTES, TINY_FRAME_BYTES};
use crate::maintenance::jobs::Jobs;
use crate::maintenance::{Job, Report};
use crate::options::Options;
use crate::read::open_files::OpenFiles;
use crate::record::{GroupUid, MovePolicy, Record, Row, Task};
use crate::stats::Counters;
use crate::write::manifest::LogManifest;

use self::checkpoints::Checkpoints;
pub(crate) use self::moves::Moves;
pub(crate) use self::segments::activate_segment;

pub(crate) enum Command<T> {
    Submit(Vec<Task<T>>),
    Checkpoint(Vec<(GroupUid, Bytes)>, Vec<(GroupUid, MovePolicy)>),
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
    pub(crate) events: Vec<(GroupUid, SealEvent)>,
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
    Checkpoint(Vec<(GroupUid, Bytes)>, Vec<(GroupUid, MovePolicy)>),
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
    pub(crate) spares: VecDeque<PathBuf>,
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
    work: VecDeque<Work<T>>,
    work_bytes: usize,
    /// Jobs that did not fit into the maintenance thread's queue.
    backlog: VecDeque<Job>,
    closing: bool,
    checkpoints: Checkpoints,
    last_frame_bytes: usize,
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
            self.dispatch_jobs();

            match self.state.work.front() {
                None if self.state.closing => return Ok(()),
                None => self.wait_for_command(),
                Some(Work::Checkpoint(..) | Work::Move(_)) => match self.state.work.pop_front() {
                    Some(Work::Checkpoint(states, policies)) => self.checkpoint(states, policies),
                    Some(Work::Move(groups)) => self.move_to_cold(groups)?,
                    _ => unreachable!("it was the first"),
                },
                Some(Work::Task(_)) => {
                    self.linger();
                    if !self.write_frame()? && !self.wait_for_space()? {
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
            self.moves.idle_at,
            self.state.checkpoints.request_at,
        ];
        let received = match timers.into_iter().flatten().min() {
            Some(at) => self
                .commands
                .recv_timeout(at.saturating_duration_since(Instant::now())),
            None => self.commands.recv().map_err(RecvTimeoutError::from),
        };

        match received {
            Ok(command) => self.accept(command),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => self.state.closing = true,
        }
    }

    fn run_timers(&mut self) {
        let expires =
            |timer: &mut Option<Instant>| timer.take_if(|at| *at <= Instant::now()).is_some();
        if expires(&mut self.state.checkpoints.request_at) {
            self.request_checkpoint();
        }
        if expires(&mut self.moves.retry_at) | expires(&mut self.moves.idle_at) {
            self.start_round();
            self.count_segments();
        }
    }

    fn drain_commands(&mut self) {
        while self.state.work_bytes < PENDING_BYTES {
            let Ok(command) = self.commands.try_recv() else {
                return;
            };
            self.accept(command);
        }
    }

    fn accept(&mut self, command: Command<T>) {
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
                Ok(command) => self.accept(command),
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
        self.moves.rounds = None;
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
}
