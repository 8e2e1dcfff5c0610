//! The compaction threads. A pass scans the dirty entries of a log's cold files for their keys, then rewrites the files.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use chronik_core::compaction::{
    CompactionConfig, OffsetMap, OffsetMapFull, Pass, PassEnd, PassReport, TransactionView,
    index_keys,
};
use chronik_core::ids::GroupUid;
use chronik_inbox::Sender;
use chronik_records::decompress_records;
use chronik_wal::{
    ColdPiece, ColdStore, Plan, ReadError, Reader, ReplaceError, Row, StoredEntry, WalEvent,
};

use super::cleaner::{Cleaner, Content};
use crate::limits::LARGE_BATCH_BYTES;
use crate::shard::event::{Event, FinishedPass, LogEvent, PassError};

/// Files of about this size are replaced at a time, which bounds the free space that a pass needs.
const REPLACEMENT_BYTES: u64 = 256 << 20;
const PACE_BYTES: usize = 1 << 20;
const MAX_PAUSE: Duration = Duration::from_millis(50);
const NICENESS: i32 = 10;

/// A pass to run.
pub(super) struct Job {
    pub(super) group: GroupUid,
    /// The log's cold files; there is at least one.
    pub(super) files: Vec<ColdPiece>,
    /// The entries from `dirty_from` on. The scan takes the plan, because it keeps replaced files on disk.
    pub(super) dirty: Option<Plan>,
    pub(super) dirty_from: i64,
    pub(super) config: CompactionConfig,
    pub(super) now_ms: i64,
    pub(super) tombstones_below: i64,
    pub(super) may_remove_tombstones: bool,
    pub(super) transactions: TransactionView,
    /// The base offsets of the batches from which the state of producers is recovered.
    pub(super) producers: HashSet<i64>,
    pub(super) is_cancelled: Arc<AtomicBool>,
}

/// What a thread needs for its passes.
#[derive(Clone)]
pub(super) struct Worker {
    reader: Reader,
    store: ColdStore,
    map_bytes: usize,
}

/// The keys of a log's dirty entries, as far as a pass got.
struct Scan {
    keys: OffsetMap,
    end: PassEnd,
    end_timestamp: Option<i64>,
    /// All keys below this offset are in the map. It may lie inside a batch, so any batch can be compacted.
    end_offset: i64,
    /// The last entry with a record below `end_offset`, or a later one without records.
    last_index: u64,
}

/// Pauses after each mebibyte for as long as it took, so a thread leaves the disk and its core idle half of the time, and
/// backs off when they are busy.
struct Pacer {
    since: Instant,
    bytes: usize,
}

impl Worker {
    pub(super) fn new(reader: Reader, store: ColdStore, map_bytes: usize) -> Worker {
        Worker {
            reader,
            store,
            map_bytes,
        }
    }

    /// Starts a thread that runs one job at a time.
    pub(super) fn spawn(self, inbox: Sender<Event>) -> std::io::Result<SyncSender<Job>> {
        let (jobs, queue) = sync_channel::<Job>(1);
        let run = move || {
            // On Linux this affects only the calling thread.
            _ = rustix::process::setpriority_process(None, NICENESS);
            for job in queue {
                let group = job.group;
                let result = self.run_pass(job);
                // The reader reports the damage that it finds itself.
                if let Err(PassError::Replace(ReplaceError::Damaged(damage))) = &result {
                    _ = inbox.send(
                        LogEvent::Wal(WalEvent::Damaged {
                            group: group.0,
                            damage: damage.clone(),
                        })
                        .into(),
                    );
                }

                let finished = LogEvent::PassFinished(Box::new(FinishedPass { group, result }));
                // The shard has stopped, so the result is no longer needed.
                if inbox.send(finished.into()).is_err() {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("compaction".to_owned());
        thread.spawn(run)?;
        Ok(jobs)
    }

    fn run_pass(&self, mut job: Job) -> Result<PassReport, PassError> {
        let mut pacer = Pacer::new();
        let scan = self.scan_keys(&mut job, &mut pacer)?;
        let mut report = PassReport {
            end: scan.end,
            end_timestamp: scan.end_timestamp,
            clean_offset: scan.end_offset,
            clean_bytes: None,
            tombstones_until_ms: i64::MAX,
            tombstones_below: job.tombstones_below,
            started_ms: job.now_ms,
        };

        if scan.end_offset <= job.dirty_from && !job.may_remove_tombstones {
            return Ok(report);
        }

        let pass = Pass {
            keys: scan.keys,
            now_ms: job.now_ms,
            delete_retention_ms: job.config.delete_retention_ms,
            tombstones_below: job.tombstones_below,
            transactions: std::mem::take(&mut job.transactions),
        };
        let mut cleaner = Cleaner::new(pass, scan.end_offset, std::mem::take(&mut job.producers));

        // Oldest first: a crash in between leaves a log in which every erased record is still superseded.
        let mut next_index = job.files[0].first_index;
        while next_index <= scan.last_index {
            let through = replacement_end(&job.files, next_index).min(scan.last_index);
            let mut replacement = self.store.replace(job.group.0, next_index..=through)?;
            // Checked after the files are chosen, so they belong to the replica whose keys were scanned.
            if job.is_cancelled.load(Ordering::SeqCst) {
                return Err(ReplaceError::Gone.into());
            }
            replacement.copy_through(scan.last_index, &mut |row, stored| {
                pacer.pace(stored.len());
                cleaner.rewrite(row, stored)
            })?;
            next_index = replacement.last_index().max(through) + 1;
            let is_last = next_index > scan.last_index;
            replacement.commit(is_last.then_some(scan.end_offset as u64))?;
        }

        report.clean_bytes = Some(cleaner.kept_bytes());
        report.tombstones_until_ms = cleaner.tombstones_until_ms();
        Ok(report)
    }

    fn scan_keys(&self, job: &mut Job, pacer: &mut Pacer) -> Result<Scan, ReadError> {
        let last = *job.files.last().expect("a job has files");
        let records = last.next_offset.saturating_sub(job.dirty_from as u64);
        let seed = uuid::Uuid::new_v4().as_u64_pair();
        let mut scan = Scan {
            keys: OffsetMap::new(seed, records, self.map_bytes),
            end: PassEnd::ColdFilesEnd,
            end_timestamp: None,
            end_offset: last.next_offset as i64,
            last_index: last.last_index,
        };

        if let Some(plan) = job.dirty.take().filter(|_| records > 0) {
            self.reader.each(&plan, &mut |entry| {
                pacer.pace(entry.bytes.len());
                scan.add_entry(&entry, job)
            })?;
        }
        Ok(scan)
    }
}

impl Scan {
    fn add_entry(&mut self, entry: &StoredEntry, job: &Job) -> ControlFlow<()> {
        let StoredEntry { row, bytes } = entry;
        if row.index > self.last_index {
            return ControlFlow::Break(());
        }

        let first_dirty = (row.base_offset as i64).max(job.dirty_from);
        let header = match Content::of(row, bytes) {
            Content::Batch(header) => header,
            // It may hold a tombstone, so the log cannot be called clean beyond it.
            Content::CorruptBatch => return self.stop(PassEnd::CorruptBatch, row, first_dirty),
            Content::Empty | Content::Control | Content::Members => {
                return ControlFlow::Continue(());
            }
        };

        if header.record_count > 0 {
            self.end_timestamp = Some(header.max_timestamp);
        }
        let min_lag_ms = job.config.min_lag_ms;
        if min_lag_ms > 0 && header.max_timestamp > job.now_ms.saturating_sub_unsigned(min_lag_ms) {
            return self.stop(PassEnd::TooYoung, row, first_dirty);
        }
        if job.transactions.is_unstable(&header) {
            return self.stop(PassEnd::Unstable, row, first_dirty);
        }
        if job.transactions.hides_keys(&header) {
            return ControlFlow::Continue(());
        }

        let records = decompress_records(bytes, LARGE_BATCH_BYTES).unwrap_or_default();
        match index_keys(&header, &records, job.dirty_from, &mut self.keys) {
            Ok(()) => ControlFlow::Continue(()),
            Err(OffsetMapFull { offset }) => self.stop(PassEnd::MapFull, row, offset),
        }
    }

    fn stop(&mut self, end: PassEnd, row: &Row, offset: i64) -> ControlFlow<()> {
        self.end = end;
        self.end_offset = offset;
        self.last_index = row.index - u64::from(offset <= row.base_offset as i64);
        ControlFlow::Break(())
    }
}

impl Pacer {
    fn new() -> Pacer {
        Pacer {
            since: Instant::now(),
            bytes: 0,
        }
    }

    fn pace(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= PACE_BYTES {
            std::thread::sleep(self.since.elapsed().min(MAX_PAUSE));
            *self = Pacer::new();
        }
    }
}

/// Returns the last index of the files that are replaced together with the one that holds `first_index`.
fn replacement_end(files: &[ColdPiece], first_index: u64) -> u64 {
    let mut bytes = 0;
    let mut rest = files.iter().filter(|file| file.last_index >= first_index);
    let last = rest.find(|file| {
        bytes += file.file_bytes;
        bytes >= REPLACEMENT_BYTES
    });
    last.map_or(u64::MAX, |file| file.last_index)
}
