//! The low-priority maintenance thread: it preallocates spare segments, seals, writes checkpoints, recycles and
//! unlinks, so that the WAL thread only appends.

pub(crate) mod jobs;
pub(crate) mod pool;
pub(crate) mod preallocation_rate;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use crate::cold::ColdDirectory;
use crate::error::{FileId, ReplaceError, WalError};
use crate::format::checkpoint::Checkpoint;
use crate::format::index_file::{RowRange, SealEvent, SealedRows};
use crate::format::segment::{Layout, Segment, rows_path};
use crate::io::{is_disk_full, replace_file, sync_directory, usize_of, zero_from};
use crate::limits::{
    PREALLOCATION_BYTES_PER_S, UNLINK_BYTES_PER_S, UNLINK_MIN_BYTES, WINDOW_BYTES,
};
use crate::maintenance::jobs::JobReceiver;
use crate::maintenance::pool::{Pool, Preallocation};
use crate::maintenance::preallocation_rate::PreallocationRate;
use crate::mover::Moved;
use crate::mover::held::ColdContext;
use crate::mover::store::{Reporter, Request};
use crate::read::block_cache::BlockCache;
use crate::record::GroupUid;
use crate::stats::Counters;

/// Retry interval while the disk is full.
const RETRY: Duration = Duration::from_secs(1);

/// A roll often leads to a checkpoint that frees a segment, so wait this long for a recycled segment before
/// preallocating another.
const RECYCLING_GRACE: Duration = Duration::from_secs(2);

/// How often to re-evaluate preallocation while it does not pay off.
const RECONSIDER: Duration = Duration::from_millis(500);

/// A job for the maintenance thread.
#[derive(Debug)]
pub(crate) enum Job {
    Seal(SealJob),
    Checkpoint(CheckpointJob),
    /// The last reference to some segments or cold files was dropped.
    Recycle,
    /// The WAL thread took a spare segment.
    SpareTaken,
    /// The WAL thread gave up a spare segment.
    RemoveSpare(PathBuf),
    /// Makes the removal of spares durable, once no cold file waits to be unlinked.
    SyncPool,
    /// A reader has rebuilt this index file; the job only passes that on.
    Healed(PathBuf),
    Stop,
}

/// A checkpoint to write.
#[derive(Debug)]
pub(crate) struct CheckpointJob {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) number: u64,
    /// The segments that may be recycled once the checkpoint is on disk.
    pub(crate) dead: Vec<u32>,
}

/// A full segment and the events recorded in it.
#[derive(Debug)]
pub(crate) struct SealJob {
    pub(crate) segment: Arc<Segment>,
    pub(crate) first_lsn: u64,
    pub(crate) last_lsn: u64,
    pub(crate) events: Vec<(GroupUid, SealEvent)>,
    /// Where its frames end, if the rest of the file may hold deleted records from an earlier use.
    pub(crate) stale_from: Option<u64>,
}

/// What the other threads of the log tell the WAL thread.
#[derive(Debug)]
pub(crate) enum Report {
    Sealed {
        segment: u32,
        ranges: Arc<[RowRange]>,
    },
    Checkpointed {
        lsn: u64,
        number: u64,
        dead: Vec<u32>,
    },
    SpareReady {
        path: PathBuf,
        /// The segment that it was before, unless it is filled with zeros.
        previous_segment: Option<u32>,
    },
    Recycled {
        segment: u32,
    },
    PoolSynced,
    Healed(PathBuf),
    /// These cold files or a spare were unlinked, so there is more free space.
    Unlinked(Vec<FileId>),
    /// The mover has seen all files of earlier processes.
    Swept,
    Moved(Moved),
    Cut {
        group: GroupUid,
        result: Result<(), ReplaceError>,
    },
    Request(Request),
    Failed(WalError),
}

/// The maintenance thread's state; [`Maintenance::run`] is its thread.
pub(crate) struct Maintenance {
    layout: Layout,
    direct: bool,
    pool: Pool,
    preallocation_rate: PreallocationRate,
    counters: Arc<Counters>,
    jobs: JobReceiver,
    reporter: Reporter,
    cold: Arc<ColdDirectory>,
    preallocation: Option<Preallocation>,
    /// Seals, and the newest checkpoint, that failed on a full disk and await a retry.
    seals: VecDeque<SealJob>,
    checkpoint: Option<CheckpointJob>,
    /// The block cache for reads of old records, allocated once there are any.
    cache: Arc<BlockCache>,
    has_sealed: bool,
    /// When to take the next step of background work; `None` if there is no such work.
    due: Option<Instant>,
    /// Unlinking has its own pace, so that a large deletion delays nothing else.
    next_unlink: Instant,
    /// The cold files that were unlinked since the last report.
    unlinked: Vec<FileId>,
    /// A [`Job::SyncPool`] has yet to be answered.
    is_pool_sync_due: bool,
}

impl Maintenance {
    pub(crate) fn new(
        layout: Layout,
        pool: Pool,
        context: &ColdContext,
        jobs: JobReceiver,
        reporter: Reporter,
    ) -> Self {
        let due = Some(Instant::now());
        Self {
            layout,
            direct: context.direct,
            pool,
            preallocation_rate: PreallocationRate::new(Instant::now()),
            counters: Arc::clone(&context.counters),
            jobs,
            reporter,
            cold: Arc::clone(&context.directory),
            preallocation: None,
            seals: VecDeque::new(),
            checkpoint: None,
            cache: Arc::default(),
            has_sealed: false,
            due,
            next_unlink: Instant::now(),
            unlinked: Vec::new(),
            is_pool_sync_due: false,
        }
    }

    /// Sets the block cache, whose memory this thread allocates in the background once the first segment is sealed.
    pub(crate) fn with_cache(mut self, cache: Arc<BlockCache>) -> Self {
        self.cache = cache;
        self
    }

    /// Runs until it is told to stop. Any error other than a full disk is reported, and the WAL thread then stops the
    /// process.
    pub(crate) fn run(mut self) {
        lower_priority();
        loop {
            let unlink_due = if self.jobs.has_unlinked() {
                Some(self.next_unlink)
            } else {
                None
            };
            let job = self.jobs.next(self.due.into_iter().chain(unlink_due).min());
            let limit = usize_of(self.counters.spare_limit.load(Ordering::Relaxed));
            let ballast_bytes = self.counters.ballast_bytes.load(Ordering::Relaxed);
            self.pool.set_sizes(limit, ballast_bytes);

            let done = match job {
                Ok(Job::Stop) | Err(RecvTimeoutError::Disconnected) => break,
                Ok(job) => self.do_job(job),
                Err(_) if self.due.is_some_and(|due| due <= Instant::now()) => self.step(),
                Err(RecvTimeoutError::Timeout) => Ok(()),
            };

            self.unlink_one();
            if let Err(error) = done.and_then(|()| self.sync_pool_if_due()) {
                self.report(Report::Failed(error));
                break;
            }
        }

        if let Some(preallocation) = self.preallocation.take() {
            preallocation.abandon();
        }
    }

    fn report(&self, report: Report) {
        self.reporter.send(report);
    }

    /// Unlinks a cold file if the pace allows it. A file that cannot be removed is left to the next start.
    fn unlink_one(&mut self) {
        if Instant::now() >= self.next_unlink
            && let Some((group, file)) = self.jobs.take_unlinked()
        {
            let bytes =
                std::fs::metadata(self.cold.path(group, &file)).map_or(0, |file| file.len());
            if self.cold.remove(group, &file).is_ok() {
                self.unlinked.push(FileId::Cold {
                    group,
                    first_index: file.first_index,
                    generation: file.generation,
                });
            }
            if !self.counters.is_disk_full() {
                let pause = throttle_delay(bytes.max(UNLINK_MIN_BYTES), UNLINK_BYTES_PER_S);
                self.next_unlink = Instant::now() + pause;
            }
            if !self.jobs.has_unlinked() {
                let files = std::mem::take(&mut self.unlinked);
                self.report(Report::Unlinked(files));
            }
        }
    }

    /// The report ends an erasure, so it waits for all unlinks. The WAL thread cannot wait for the files that its manifest
    /// never listed: those that an earlier process has left, and those of a round or a replacement that it has refused.
    fn sync_pool_if_due(&mut self) -> Result<(), WalError> {
        if !self.is_pool_sync_due || self.jobs.has_unlinked() {
            return Ok(());
        }
        self.is_pool_sync_due = false;

        let directory = self.pool.directory();
        sync_directory(directory).map_err(|source| failed("sync", directory, source))?;
        self.report(Report::PoolSynced);
        Ok(())
    }

    fn do_job(&mut self, job: Job) -> Result<(), WalError> {
        match job {
            Job::Seal(job) => {
                self.seals.push_back(job);
                self.seal_waiting()?;
            }
            Job::Checkpoint(job) => {
                self.checkpoint = Some(job);
                self.save_checkpoint()?;
            }
            Job::Recycle => {
                // The WAL thread may be waiting for space in the job queue, which is available now.
                (self.reporter.wake)();
                self.recycle_one()?;
                if self.jobs.has_freed() {
                    self.due = Some(Instant::now());
                }
            }
            Job::Healed(path) => self.report(Report::Healed(path)),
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
            Job::RemoveSpare(path) => {
                self.pool.taken();
                remove_if_exists(&path).map_err(|source| failed("remove", &path, source))?;
                // The report also wakes the WAL thread, which may have more spares to remove than the queue holds.
                self.report(Report::Unlinked(Vec::new()));
            }
            Job::SyncPool => self.is_pool_sync_due = true,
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
            if !self.counters.is_ballast_lent() && self.pool.create_ballast().is_ok() {
                Duration::ZERO
            } else {
                self.handle_disk_full()
            }
        } else if self.should_preallocate() {
            self.preallocate_step()?
        } else if self.should_prefault_cache() {
            self.cache.preallocate_window();
            throttle_delay(WINDOW_BYTES as u64, PREALLOCATION_BYTES_PER_S)
        } else {
            RECONSIDER
        };
        self.check_reserve();
        self.due = if self.has_background_work() {
            Some(Instant::now() + pause)
        } else {
            None
        };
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
            let sealed = SealedRows::from_events(job.last_lsn, &mut job.events);
            let bytes = sealed.encode(number, job.segment.salt(), job.first_lsn, job.last_lsn);
            let path = job.segment.rows_path();

            // The index file comes second, so that a start after a crash finds the segment unsealed and zeroes it again.
            let zeroed = match job.stale_from {
                Some(position) => zero_from(job.segment.path(), position),
                None => Ok(()),
            };
            match zeroed.and_then(|()| replace_file(&path, &bytes)) {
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
        while let Some(job) = self.checkpoint.take() {
            match job.checkpoint.save(&path) {
                Ok(()) => {
                    let bytes = job.checkpoint.file_bytes() as u64;
                    Counters::add(&self.counters.checkpoint_bytes, bytes);
                    self.report(Report::Checkpointed {
                        lsn: job.checkpoint.lsn,
                        number: job.number,
                        dead: job.dead,
                    });
                }
                Err(error) if is_disk_full(&error) => {
                    self.checkpoint = Some(job);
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
            Some((number, path)) => self.recycle(number, &path),
            None => Ok(()),
        }
    }

    fn recycle(&mut self, number: u32, path: &Path) -> Result<(), WalError> {
        // Remove the index file first: a segment without one is rescanned.
        let spare = remove_if_exists(&rows_path(path)).and_then(|()| self.pool.recycle(path));
        let spare = spare.map_err(|source| failed("recycle", path, source))?;
        let directory = &self.layout.log;
        sync_directory(directory).map_err(|source| failed("sync", directory, source))?;

        // The spare is reported first. Otherwise an erasure could end in between, without knowing of the file.
        if let Some(path) = spare {
            self.report(Report::SpareReady {
                path,
                previous_segment: Some(number),
            });
        }
        self.report(Report::Recycled { segment: number });

        self.check_reserve();
        Ok(())
    }

    fn preallocate_step(&mut self) -> Result<Duration, WalError> {
        let mut preallocation = match self.preallocation.take() {
            Some(preallocation) => preallocation,
            None => match self.pool.start_preallocation(self.direct) {
                Ok(preallocation) => preallocation,
                Err(error) if is_disk_full(&error) => return Ok(self.handle_disk_full()),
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
                self.report(Report::SpareReady {
                    path,
                    previous_segment: None,
                });
            }
            Err(error) if is_disk_full(&error) => {
                preallocation.abandon();
                return Ok(self.handle_disk_full());
            }
            Err(source) => return Err(failed("preallocate", self.pool.directory(), source)),
        }

        Ok(throttle_delay(
            step_bytes as u64,
            self.preallocation_rate.target_bytes_per_s(),
        ))
    }

    /// Handles a lack of disk space for a spare segment or the ballast; returns the time until the next attempt.
    fn handle_disk_full(&self) -> Duration {
        if !self.pool.has_reserve() {
            self.counters.set_disk_full(true);
        }
        RETRY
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

pub(crate) fn throttle_delay(bytes: u64, bytes_per_s: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_s)
}

pub(crate) fn lower_priority() {
    // A container may forbid it; the work is paced anyway.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), 10);
}
