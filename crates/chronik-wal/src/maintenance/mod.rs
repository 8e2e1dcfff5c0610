//! The low-priority maintenance thread: it preallocates spare segments, seals, writes checkpoints, recycles and
//! defragments, so that the WAL thread only appends.

pub(crate) mod defrag;
pub(crate) mod jobs;
pub(crate) mod pool;
pub(crate) mod preallocation_rate;
pub(crate) mod rewrite;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use crate::error::{Damage, ReadError, WalError};
use crate::format::checkpoint::Checkpoint;
use crate::format::index_file::{RowRange, SealEvent, SealedRows};
use crate::format::segment::{Layout, Segment, rows_path};
use crate::io::{free_bytes, is_disk_full, replace_file, sync_directory};
use crate::limits::{
    DEFRAG_BYTES_PER_S, MAINTENANCE_STEP_BYTES, PREALLOCATION_BYTES_PER_S, WINDOW_BYTES,
};
use crate::maintenance::defrag::{CopyError, Defrag, DefragJob};
use crate::maintenance::jobs::JobReceiver;
use crate::maintenance::pool::{Pool, Preallocation};
use crate::maintenance::preallocation_rate::PreallocationRate;
use crate::read::block_cache::BlockCache;
use crate::record::GroupUid;
use crate::stats::Counters;

/// Retry interval while the disk is full.
const RETRY: Duration = Duration::from_secs(1);

/// Every roll leads to a checkpoint, which often frees a segment, so wait this long for a recycled segment before
/// preallocating another.
const RECYCLING_GRACE: Duration = Duration::from_secs(2);

/// How often to re-evaluate preallocation while it does not pay off.
const RECONSIDER: Duration = Duration::from_millis(500);

/// A job for the maintenance thread.
#[derive(Debug)]
pub(crate) enum Job {
    Seal(SealJob),
    /// `dead` are the segments that may be recycled once the checkpoint is on disk.
    Checkpoint {
        checkpoint: Checkpoint,
        dead: Vec<u32>,
    },
    /// The last reference to some segments was dropped.
    Recycle,
    /// The WAL thread took a spare segment.
    SpareTaken,
    Defrag(DefragJob),
    Stop,
}

/// A full segment and the events recorded in it.
#[derive(Debug)]
pub(crate) struct SealJob {
    pub(crate) segment: Arc<Segment>,
    pub(crate) first_lsn: u64,
    pub(crate) last_lsn: u64,
    pub(crate) events: Vec<(GroupUid, SealEvent)>,
}

/// The result of the maintenance thread's work.
#[derive(Debug)]
pub(crate) enum Report {
    Sealed {
        segment: u32,
        ranges: Arc<[RowRange]>,
    },
    Checkpointed {
        lsn: u64,
        dead: Vec<u32>,
    },
    SpareReady {
        path: PathBuf,
    },
    Recycled,
    Moved {
        target: Arc<Segment>,
        sources: Vec<u32>,
        last_lsn: u64,
        bytes: u64,
        /// The copy was requested by the owner of the log.
        is_rewrite: bool,
        ranges: Arc<[RowRange]>,
    },
    DefragAbandoned {
        /// The unreadable entry, if that was the cause.
        damaged: Option<(GroupUid, Damage)>,
    },
    Failed(WalError),
}

/// The maintenance thread's state; [`Maintenance::run`] is its thread.
pub(crate) struct Maintenance<W> {
    layout: Layout,
    direct: bool,
    pool: Pool,
    preallocation_rate: PreallocationRate,
    counters: Arc<Counters>,
    jobs: JobReceiver,
    reports: SyncSender<Report>,
    /// Wakes the WAL thread to process the reports.
    wake: W,
    preallocation: Option<Preallocation>,
    defrag: Option<Defrag>,
    /// Seals, and the newest checkpoint, that failed on a full disk and await a retry.
    seals: VecDeque<SealJob>,
    checkpoint: Option<(Checkpoint, Vec<u32>)>,
    /// The block cache for reads of old records, allocated once there are any.
    cache: Arc<BlockCache>,
    has_sealed: bool,
    due: Option<Instant>,
}

impl<W: Fn()> Maintenance<W> {
    pub(crate) fn new(
        layout: Layout,
        direct: bool,
        pool: Pool,
        counters: Arc<Counters>,
        jobs: JobReceiver,
        reports: SyncSender<Report>,
        wake: W,
    ) -> Self {
        let due = Some(Instant::now());
        Self {
            layout,
            direct,
            pool,
            preallocation_rate: PreallocationRate::new(Instant::now()),
            counters,
            jobs,
            reports,
            wake,
            preallocation: None,
            defrag: None,
            seals: VecDeque::new(),
            checkpoint: None,
            cache: Arc::default(),
            has_sealed: false,
            due,
        }
    }

    /// Allocates these windows' memory once the first segment is full.
    pub(crate) fn with_cache(mut self, cache: Arc<BlockCache>) -> Self {
        self.cache = cache;
        self
    }

    /// Runs until it is told to stop. Any error other than a full disk is reported, and the WAL thread then stops the
    /// process.
    pub(crate) fn run(mut self) {
        lower_priority();
        loop {
            let done = match self.jobs.next(self.due) {
                Ok(Job::Stop) | Err(RecvTimeoutError::Disconnected) => break,
                Ok(job) => self.do_job(job),
                Err(RecvTimeoutError::Timeout) => self.step(),
            };
            if let Err(error) = done {
                self.report(Report::Failed(error));
                break;
            }
        }
        if let Some(preallocation) = self.preallocation.take() {
            preallocation.abandon();
        }
    }

    fn report(&self, report: Report) {
        // If the WAL thread has exited, the report can be dropped.
        if self.reports.send(report).is_ok() {
            (self.wake)();
        }
    }

    fn do_job(&mut self, job: Job) -> Result<(), WalError> {
        match job {
            Job::Seal(job) => {
                self.seals.push_back(job);
                self.seal_waiting()?;
            }
            Job::Checkpoint { checkpoint, dead } => {
                self.checkpoint = Some((checkpoint, dead));
                self.save_checkpoint()?;
            }
            Job::Recycle => {
                // The WAL thread may be waiting for space in the job queue, which is available now.
                (self.wake)();
                self.recycle_one()?;
                if self.jobs.has_freed() {
                    self.due = Some(Instant::now());
                }
            }
            Job::SpareTaken => {
                self.pool.taken();
                if self.pool.is_empty() {
                    // That was the reserve: find out at once whether the disk is full.
                    self.due = Some(Instant::now());
                } else if self.pool.has_spare()
                    && self.preallocation.is_none()
                    && self.due.is_none()
                {
                    self.due = Some(Instant::now() + RECYCLING_GRACE);
                }
            }
            Job::Defrag(job) => self.start_defrag(job)?,
            Job::Stop => {}
        }
        if self.due.is_none() && self.has_background_work() {
            self.due = Some(Instant::now());
        }
        Ok(())
    }

    fn has_background_work(&self) -> bool {
        self.has_waiting_writes()
            || self.jobs.has_freed()
            || self.preallocation.is_some()
            || self.defrag.is_some()
            || self.pool.wants_more()
            || !self.pool.has_ballast()
            || self.should_prefault_cache()
    }

    /// One spare is needed as the reserve, whether or not preallocation pays off.
    fn should_preallocate(&self) -> bool {
        (self.preallocation.is_some() || self.pool.wants_more())
            && (self.pool.is_empty() || self.preallocation_rate.is_worthwhile())
    }

    fn should_prefault_cache(&self) -> bool {
        self.has_sealed && self.cache.can_allocate()
    }

    fn has_waiting_writes(&self) -> bool {
        !self.seals.is_empty() || self.checkpoint.is_some()
    }

    /// Does one small step of background work, then pauses to keep to the rate limit.
    fn step(&mut self) -> Result<(), WalError> {
        self.preallocation_rate
            .update(Instant::now(), self.counters.written());
        let pause = if self.has_waiting_writes() {
            self.seal_waiting()?;
            self.save_checkpoint()?;
            if self.has_waiting_writes() {
                RETRY
            } else {
                Duration::ZERO
            }
        } else if self.jobs.has_freed() {
            self.recycle_one()?;
            Duration::ZERO
        } else if !self.pool.has_ballast() {
            // A running copy still needs the ballast's space for its index file.
            match self.defrag.is_none() && self.pool.create_ballast().is_ok() {
                true => Duration::ZERO,
                false => self.handle_disk_full()?,
            }
        } else if self.should_preallocate() {
            self.preallocate_step()?
        } else if self.should_prefault_cache() {
            self.cache.preallocate_window();
            throttle_delay(WINDOW_BYTES as u64, PREALLOCATION_BYTES_PER_S)
        } else if self.defrag.is_some() {
            self.defrag_step()?
        } else {
            RECONSIDER
        };
        self.check_reserve();
        self.due = self.has_background_work().then(|| Instant::now() + pause);
        Ok(())
    }

    /// A disk counts as full until the whole reserve is back.
    fn check_reserve(&self) {
        if self.counters.is_disk_full() && self.pool.has_reserve() && !self.has_waiting_writes() {
            self.counters.set_disk_full(false);
        }
    }

    fn seal_waiting(&mut self) -> Result<(), WalError> {
        while let Some(job) = self.seals.front_mut() {
            let number = job.segment.short_number();
            let sealed = SealedRows::from_events(number, job.last_lsn, &mut job.events);
            let bytes = sealed.encode(number, job.segment.salt(), job.first_lsn, job.last_lsn);
            let path = job.segment.rows_path();
            match replace_file(&path, &bytes) {
                Ok(()) => {
                    self.has_sealed = true;
                    job.segment.set_sealed(job.first_lsn, job.last_lsn);
                    self.report(Report::Sealed {
                        segment: number,
                        ranges: sealed.ranges.into(),
                    });
                }
                Err(error) if is_disk_full(&error) => {
                    if self.pool.drop_ballast() {
                        continue;
                    }
                    self.counters.set_disk_full(true);
                    return Ok(());
                }
                Err(source) => return Err(failed("seal", &path, source)),
            }
            self.seals.pop_front();
        }
        Ok(())
    }

    fn save_checkpoint(&mut self) -> Result<(), WalError> {
        let path = self.layout.checkpoint();
        while let Some((checkpoint, dead)) = self.checkpoint.take() {
            match checkpoint.save(&path) {
                Ok(()) => self.report(Report::Checkpointed {
                    lsn: checkpoint.lsn,
                    dead,
                }),
                Err(error) if is_disk_full(&error) => {
                    self.checkpoint = Some((checkpoint, dead));
                    if !self.pool.drop_ballast() {
                        self.counters.set_disk_full(true);
                        return Ok(());
                    }
                }
                Err(source) => return Err(failed("write", &path, source)),
            }
        }
        Ok(())
    }

    fn recycle_one(&mut self) -> Result<(), WalError> {
        match self.jobs.take_freed() {
            Some(path) => self.recycle(&path),
            None => Ok(()),
        }
    }

    fn recycle(&mut self, path: &Path) -> Result<(), WalError> {
        let from_log = path.parent() == Some(self.layout.log.as_path());
        let spare = if from_log {
            // Remove the index file first: a segment without one is rescanned.
            remove_if_exists(&rows_path(path)).and_then(|()| self.pool.recycle(path))
        } else {
            // A sorted segment cannot be rescanned, so its index file is removed last.
            remove_if_exists(path)
                .and_then(|()| remove_if_exists(&rows_path(path)))
                .map(|()| None)
        };
        let spare = spare.map_err(|source| failed("recycle", path, source))?;
        let directory = if from_log {
            &self.layout.log
        } else {
            &self.layout.sorted
        };
        sync_directory(directory).map_err(|source| failed("sync", directory, source))?;
        self.report(Report::Recycled);
        if let Some(path) = spare {
            self.report(Report::SpareReady { path });
        }
        self.check_reserve();
        Ok(())
    }

    fn preallocate_step(&mut self) -> Result<Duration, WalError> {
        let mut preallocation = match self.preallocation.take() {
            Some(preallocation) => preallocation,
            None => match self.pool.start_preallocation(self.direct) {
                Ok(preallocation) => preallocation,
                Err(error) if is_disk_full(&error) => return self.handle_disk_full(),
                Err(source) => return Err(failed("preallocate", self.pool.directory(), source)),
            },
        };
        let step_bytes = self.preallocation_rate.step_bytes();
        match self.pool.preallocate(&mut preallocation, step_bytes) {
            Ok(false) => self.preallocation = Some(preallocation),
            Ok(true) => {
                let path = self
                    .pool
                    .finish(preallocation)
                    .map_err(|source| failed("preallocate", self.pool.directory(), source))?;
                self.report(Report::SpareReady { path });
            }
            Err(error) if is_disk_full(&error) => {
                preallocation.abandon();
                return self.handle_disk_full();
            }
            Err(source) => return Err(failed("preallocate", self.pool.directory(), source)),
        }
        Ok(throttle_delay(
            step_bytes as u64,
            self.preallocation_rate.target_bytes_per_s(),
        ))
    }

    /// Handles a lack of disk space for a spare segment. A copy that has already reserved its space may free some.
    fn handle_disk_full(&mut self) -> Result<Duration, WalError> {
        if !self.pool.has_reserve() {
            self.counters.set_disk_full(true);
        }
        match self.defrag.is_some() {
            true => self.defrag_step(),
            false => Ok(RETRY),
        }
    }

    fn start_defrag(&mut self, job: DefragJob) -> Result<(), WalError> {
        // Twice its length is enough for a copy and its index file. A rewrite may free nothing, so the ballast is not
        // dropped for it.
        let is_short_of_space = free_bytes(&self.layout.log) < 2 * job.capacity;
        if is_short_of_space && job.rewrite.is_none() {
            self.counters.set_disk_full(true);
            self.pool.drop_ballast();
        }
        match Defrag::start(job, self.direct) {
            Ok(defrag) => self.defrag = Some(defrag),
            Err(error) => self.defrag_failed(error)?,
        }
        Ok(())
    }

    fn defrag_step(&mut self) -> Result<Duration, WalError> {
        let Some(mut defrag) = self.defrag.take() else {
            return Ok(Duration::ZERO);
        };
        let copied = match defrag.step(MAINTENANCE_STEP_BYTES) {
            Ok(copied) => copied,
            Err(error) => {
                defrag.abandon();
                self.defrag_failed(error)?;
                return Ok(RETRY);
            }
        };
        if copied > 0 {
            self.defrag = Some(defrag);
            return Ok(throttle_delay(copied, DEFRAG_BYTES_PER_S));
        }
        match defrag.finish() {
            Ok(moved) => self.report(moved),
            Err(error) => self.defrag_failed(error)?,
        }
        Ok(Duration::ZERO)
    }

    /// A full disk aborts a copy, and so does a damaged source, whose readers will get an error. A target that cannot
    /// be written fails the log.
    fn defrag_failed(&self, error: CopyError) -> Result<(), WalError> {
        let damaged = match error {
            CopyError::Source(group, ReadError::Damaged(damage)) => Some((group, damage)),
            CopyError::Source(_, ReadError::Io { .. }) => None,
            CopyError::Target(WalError::Io { source, .. }) if is_disk_full(&source) => None,
            CopyError::Target(error) => return Err(error),
        };
        self.report(Report::DefragAbandoned { damaged });
        Ok(())
    }
}

pub(crate) fn failed(operation: &'static str, path: &Path, source: io::Error) -> WalError {
    WalError::Io {
        operation,
        path: path.to_owned(),
        position: 0,
        source,
    }
}

pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn throttle_delay(bytes: u64, bytes_per_s: u64) -> Duration {
    Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / bytes_per_s)
}

fn lower_priority() {
    // A container may forbid it; the work is paced anyway.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10);
}
