//! The compaction threads, each of which runs one pass over one log at a time.
//!
//! A pass has two phases, as in Kafka. First it scans the *dirty* entries, those above the clean offset, and builds a
//! map from each key to its latest offset. Then it rewrites the log's cold files from the start, and leaves out every
//! record whose key has a later offset in the map. The threads run at low priority and pause often, and report to the
//! shard with [`LogEvent::PassFinished`].

use std::collections::{BTreeSet, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use chronik_core::catalog::topic_config::CompactionConfig;
use chronik_core::compaction::{
    Head, OffsetMap, OffsetMapFull, Pass, PassEnd, PassReport, index_keys,
};
use chronik_core::ids::GroupUid;
use chronik_core::partition::{AbortScan, TransactionView};
use chronik_inbox::Sender;
use chronik_records::{BatchHeader, decompress_records};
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
    /// The read plan for the scan, from the start of a file at or before `dirty_from` to the end of the log. A plan keeps
    /// the files that it points to on disk, so the scan takes it out of the job and drops it before any file is replaced.
    pub(super) entries: Option<Plan>,
    /// The size of the files before that plan.
    pub(super) skipped_bytes: u64,
    pub(super) log_bytes: u64,
    pub(super) head: Head,
    /// The read plan for the end of the log, whose timestamps decide where the head begins.
    pub(super) last_entries: Option<Plan>,
    pub(super) dirty_from: i64,
    pub(super) config: CompactionConfig,
    pub(super) now_ms: i64,
    /// Tombstones below this offset hide no record on any replica, and may be removed once they are old enough.
    pub(super) tombstones_below: i64,
    /// Some tombstones may be old enough, so the files are worth rewriting even if the scan finds no new keys.
    pub(super) may_remove_tombstones: bool,
    pub(super) transactions: TransactionView,
    /// The scan that completes `transactions`, and the entries that it reads.
    pub(super) unlisted_aborts: Option<(AbortScan, Plan)>,
    /// The base offsets of the batches from which the state of producers is recovered.
    pub(super) producer_batches: HashSet<i64>,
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
    /// Why the scan ended.
    end: PassEnd,
    end_timestamp: Option<i64>,
    /// The keys of all dirty records below this offset are in the map. It may lie inside a batch, so that even a batch
    /// with more keys than fit into the map can be compacted.
    end_offset: i64,
    /// The last entry with a record below `end_offset`, or a later one without records.
    last_index: u64,
    /// The size of the log before the next entry.
    bytes_before: u64,
    /// The last stable data batch of the log, or any that is beyond the end of the pass.
    last_batch: Option<DataBatch>,
    /// The batches of [`Job::last_entries`].
    last_rows: Vec<Row>,
}

/// A batch that has records and is not a marker.
#[derive(Clone, Copy)]
struct DataBatch {
    row: Row,
    header: BatchHeader,
}

/// Pauses after each mebibyte for as long as that took to process. A thread thus leaves the disk and its core idle half
/// of the time, and slows down further when they are busy.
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
                // Damage that the scan finds is reported by the reader, but damage that the rewrite finds is not.
                if let Err(PassError::Replace(ReplaceError::Damaged(damage))) = &result {
                    let damaged = WalEvent::Damaged {
                        group: group.0,
                        damage: damage.clone(),
                    };
                    _ = inbox.send(LogEvent::Wal(damaged).into());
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
        self.find_unlisted_aborts(&mut job, &mut pacer)?;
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
            last_batch_offset: scan.last_batch.map_or(0, |batch| batch.header.base_offset),
            awaiting_marker: BTreeSet::new(),
        };
        let mut cleaner = Cleaner::new(
            pass,
            scan.end_offset,
            std::mem::take(&mut job.producer_batches),
        );

        // The files are replaced oldest first. After a crash in between, every erased record then still has the later
        // record that superseded it.
        let mut next_index = job.files[0].first_index;
        while next_index <= scan.last_index {
            let through = replacement_end(&job.files, next_index).min(scan.last_index);
            let mut replacement = self.store.replace(job.group.0, next_index..=through)?;
            // This is checked after the files have been chosen. If the replica was not destroyed or repaired until now,
            // they belong to the log whose keys were scanned.
            if job.is_cancelled.load(Ordering::SeqCst) {
                return Err(ReplaceError::Gone.into());
            }
            replacement.copy_through(scan.last_index, &mut |row, stored| {
                pacer.pace(stored.len());
                cleaner.rewrite(row, stored)
            })?;
            next_index = replacement.last_index().max(through) + 1;

            // Copying takes long, and nothing is lost until the commit.
            if job.is_cancelled.load(Ordering::SeqCst) {
                return Err(ReplaceError::Gone.into());
            }

            // The clean offset advances only with the last files.
            let clean_offset = if next_index > scan.last_index {
                Some(scan.end_offset as u64)
            } else {
                None
            };
            replacement.commit(clean_offset)?;
        }

        report.clean_bytes = Some(cleaner.kept_bytes());
        report.tombstones_until_ms = cleaner.tombstones_until_ms();
        Ok(report)
    }

    fn find_unlisted_aborts(&self, job: &mut Job, pacer: &mut Pacer) -> Result<(), ReadError> {
        let Some((mut scan, plan)) = job.unlisted_aborts.take() else {
            return Ok(());
        };

        self.reader.each(&plan, &mut |entry| {
            pacer.pace(entry.bytes.len());
            match Content::of(&entry.row, &entry.bytes) {
                Content::Batch(header) => scan.add_batch(&header, &entry.bytes),
                // It may be a marker.
                Content::CorruptBatch => return ControlFlow::Break(()),
                Content::Empty | Content::Control | Content::Members => {}
            }
            if scan.is_complete() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;

        job.transactions.add_unlisted(&scan);
        Ok(())
    }

    /// The first phase: reads the dirty entries in the cold files, and maps each key to its latest offset.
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
            bytes_before: job.skipped_bytes,
            last_batch: None,
            last_rows: Vec::new(),
        };

        if let Some(plan) = job.last_entries.take() {
            self.reader.each(&plan, &mut |entry| {
                pacer.pace(entry.bytes.len());
                if let Content::Batch(_) = Content::of(&entry.row, &entry.bytes) {
                    scan.last_rows.push(entry.row);
                }
                ControlFlow::Continue(())
            })?;
        }

        if let Some(plan) = job.entries.take() {
            self.reader.each(&plan, &mut |entry| {
                pacer.pace(entry.bytes.len());
                scan.add_entry(&entry, job)
            })?;
        }

        scan.spare_aborted_last_batch(job);
        Ok(scan)
    }
}

impl Scan {
    /// Takes the next entry. Beyond the end of the pass, the scan goes on only to learn whether a data batch follows.
    fn add_entry(&mut self, entry: &StoredEntry, job: &Job) -> ControlFlow<()> {
        let row = entry.row;
        let content = Content::of(&row, &entry.bytes);
        if row.index <= self.last_index && row.next_offset() as i64 > job.dirty_from {
            self.add_keys(entry, &content, job);
        }
        self.bytes_before += entry.bytes.len() as u64;

        let Content::Batch(header) = content else {
            return ControlFlow::Continue(());
        };
        let is_data = header.record_count > 0 && !header.is_control();
        if is_data && !job.transactions.is_unstable(&header) {
            self.last_batch = Some(DataBatch { row, header });
        }

        if is_data && row.index > self.last_index {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// The last data batch stays even if it is aborted. No aborted record may be left below the clean offset, so the
    /// pass ends before it. Neither that batch nor the markers after it have added a key to the map.
    fn spare_aborted_last_batch(&mut self, job: &Job) {
        if let Some(DataBatch { row, header }) = self.last_batch
            && self.end != PassEnd::CorruptBatch
            && (job.dirty_from..self.end_offset).contains(&header.base_offset)
            && job.transactions.hides_keys(&header)
        {
            let end = PassEnd::LastBatchAborted {
                scanned_below: self.end_offset,
            };
            self.end_at(end, &row, header.base_offset);
        }
    }

    /// Adds the keys of a dirty entry to the map, or ends the pass if it must not go beyond this entry.
    fn add_keys(&mut self, entry: &StoredEntry, content: &Content, job: &Job) {
        let StoredEntry { row, bytes } = entry;
        let first_dirty = (row.base_offset as i64).max(job.dirty_from);
        let header = match *content {
            Content::Batch(header) => header,
            // It may hold a tombstone, so the log cannot be called clean beyond it.
            Content::CorruptBatch => return self.end_at(PassEnd::CorruptBatch, row, first_dirty),
            Content::Empty | Content::Control | Content::Members => return,
        };

        if header.record_count > 0 {
            self.end_timestamp = Some(header.max_timestamp);

            let bytes_before = self.bytes_before;
            let bytes_to_end = job.log_bytes.saturating_sub(bytes_before);
            let later_timestamp = self
                .last_rows
                .iter()
                .filter(|later| later.index > row.index)
                .fold(i64::MIN, |newest, later| newest.max(later.max_ts));
            if job
                .head
                .begins_at(header.max_timestamp, later_timestamp, bytes_to_end)
            {
                return self.end_at(PassEnd::Head { bytes_before }, row, first_dirty);
            }
        }

        let min_lag_ms = job.config.min_lag_ms;
        if min_lag_ms > 0 && header.max_timestamp > job.now_ms.saturating_sub_unsigned(min_lag_ms) {
            return self.end_at(PassEnd::TooYoung, row, first_dirty);
        }
        if job.transactions.is_unstable(&header) {
            return self.end_at(PassEnd::Unstable, row, first_dirty);
        }
        if job.transactions.hides_keys(&header) {
            return;
        }

        let records = decompress_records(bytes, LARGE_BATCH_BYTES).unwrap_or_default();
        if let Err(OffsetMapFull { offset }) =
            index_keys(&header, &records, job.dirty_from, &mut self.keys)
        {
            self.end_at(PassEnd::MapFull, row, offset);
        }
    }

    /// Ends the pass at `offset`, which is in the entry of `row` or at its start.
    fn end_at(&mut self, end: PassEnd, row: &Row, offset: i64) {
        self.end = end;
        self.end_offset = offset;
        let is_partly_scanned = offset > row.base_offset as i64;
        self.last_index = if is_partly_scanned {
            row.index
        } else {
            row.index - 1
        };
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

/// Returns the last index of the files that are replaced together with the one that holds `first_index`. It is
/// `u64::MAX` if all remaining files are.
fn replacement_end(files: &[ColdPiece], first_index: u64) -> u64 {
    let mut bytes = 0;
    for file in files.iter().filter(|file| file.last_index >= first_index) {
        bytes += file.file_bytes;
        if bytes >= REPLACEMENT_BYTES {
            return file.last_index;
        }
    }
    u64::MAX
}
