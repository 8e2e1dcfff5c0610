//! Fetch: committed batches from memory, disk or the bucket, and the wait for enough of them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_core::partition::{AbortScan, Aborted, AbortedList};
use chronik_fault::injected;
use chronik_records::{BatchHeader, batch};
use chronik_wal::{Plan, StoredEntry};

use tokio::time::Instant;

use super::remote_reads::{Downloads, RemoteReads};
use super::{Bounds, ReadError, ReadPartition, ReadSession, Source};
use crate::remote::Progress;
use crate::shard::event::{Data, Found, Read};
use crate::shard::waiter::Waiter;
use crate::shard::{RemoteLog, SessionMarks, ShardRouter, limit_response};
use crate::telemetry::metrics::{FetchPhase, Metrics, Operation};
use crate::telemetry::traces::Span;

/// How long a response is delayed that has only errors of the bucket: clients retry those at once.
const REMOTE_ERROR_DELAY: Duration = Duration::from_millis(500);

/// How much is read at a time in the search for markers beyond a response, and for how long one request may search.
const READ_AHEAD_BYTES: usize = 256 << 10;
const READ_AHEAD_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    pub source: Source,
    /// Reads end at the last stable offset, and come with their aborted transactions.
    pub read_committed: bool,
    pub min_bytes: usize,
    /// Over all partitions together.
    pub max_bytes: usize,
    pub max_wait: Duration,
}

/// The fetch result of a partition: whole batches, the first of which contains the requested offset.
#[derive(Debug)]
pub struct Fetched {
    pub bounds: Bounds,
    pub batches: Vec<Bytes>,
    /// For `read_committed`: the aborted transactions that overlap the batches.
    pub aborted: Vec<Aborted>,
}

impl Fetched {
    fn new(bounds: Bounds, batches: Vec<Bytes>) -> Fetched {
        Fetched {
            bounds,
            batches,
            aborted: Vec::new(),
        }
    }

    pub fn len_bytes(&self) -> usize {
        self.batches.iter().map(Bytes::len).sum()
    }
}

/// The result of one attempt to serve a fetch.
pub(crate) enum FetchAttempt {
    Done(Vec<Result<Fetched, ReadError>>),
    /// Another attempt may do better at once.
    Retry,
    /// There are too few records. Pass the waiter to [`Fetcher::await_records`], and then make another attempt.
    Wait(Arc<Waiter>),
}

/// Reads committed batches.
#[derive(Clone)]
pub struct Fetcher {
    shard: ShardRouter,
    reader: chronik_wal::Reader,
    remote: RemoteReads,
    metrics: Arc<Metrics>,
}

impl Fetcher {
    pub(super) fn new(
        shard: ShardRouter,
        reader: chronik_wal::Reader,
        remote: RemoteReads,
        metrics: Arc<Metrics>,
    ) -> Self {
        Fetcher {
            shard,
            reader,
            remote,
            metrics,
        }
    }

    /// Reads partitions in order; waits until `min_bytes` are available, an error occurs or the timeout expires.
    pub async fn fetch(
        &self,
        mut partitions: Vec<ReadPartition>,
        mut limits: FetchLimits,
        read_session: &mut ReadSession,
        span: &Span,
    ) -> Vec<Result<Fetched, ReadError>> {
        let deadline = Instant::now() + limits.max_wait;
        loop {
            let reserve = |_: usize| usize::MAX;
            let attempt =
                self.try_fetch(&mut partitions, limits, None, read_session, reserve, span);
            match attempt.await {
                FetchAttempt::Done(fetched) => return fetched,
                FetchAttempt::Retry => {}
                FetchAttempt::Wait(waiter) => self.await_records(&waiter, deadline, span).await,
            }
            limits.max_wait = deadline.saturating_duration_since(Instant::now());
        }
    }

    /// One attempt of [`Self::fetch`]. For a further attempt, the caller passes the same partitions again, and may
    /// add others.
    ///
    /// Before a disk read, `reserve` gets the planned size of the response, and returns how many bytes it may have.
    pub(crate) async fn try_fetch(
        &self,
        partitions: &mut [ReadPartition],
        limits: FetchLimits,
        session: Option<&Arc<SessionMarks>>,
        read_session: &mut ReadSession,
        reserve: impl FnOnce(usize) -> usize,
        span: &Span,
    ) -> FetchAttempt {
        let started_at = Instant::now();
        let deadline = started_at + limits.max_wait;
        let may_wait = !limits.max_wait.is_zero() && limits.min_bytes > 0;
        let waiter = if may_wait {
            Some(Waiter::new(limits.min_bytes as u64, limits.read_committed))
        } else {
            None
        };
        span.start_phase("fetch.plan");

        let mut found = self
            .plan_reads(partitions, limits, waiter.clone(), session.cloned())
            .await;
        let aborted = take_aborted(&mut found);
        let remote = take_remote(&mut found);
        if !remote.is_empty() {
            span.start_phase("fetch.read");
            let (mut fetched, has_skipped_gap) = self
                .load(found, partitions, limits, read_session, reserve)
                .await;
            let mut attempt = self.add_remote(&mut fetched, &remote, partitions, limits);
            attempt.has_skipped_gap |= has_skipped_gap;
            self.observe_phase(FetchPhase::Serve, started_at);
            span.start_phase("fetch.wait");
            let _waiting = self.metrics.fetch.waiting.raise();
            let retries = attempt.await_retry(waiter, deadline).await;
            if retries || hide_empty_batches(&mut fetched, partitions, limits) {
                return FetchAttempt::Retry;
            }
            self.add_aborted(&mut fetched, aborted, partitions).await;
            return FetchAttempt::Done(fetched);
        }

        let Some(waiter) = waiter.filter(|waiter| !waiter.is_satisfied()) else {
            span.start_phase("fetch.read");
            let (mut fetched, has_skipped_gap) = self
                .load(found, partitions, limits, read_session, reserve)
                .await;
            if has_skipped_gap || hide_empty_batches(&mut fetched, partitions, limits) {
                return FetchAttempt::Retry;
            }
            self.observe_phase(FetchPhase::Serve, started_at);
            self.add_aborted(&mut fetched, aborted, partitions).await;
            return FetchAttempt::Done(fetched);
        };

        FetchAttempt::Wait(waiter)
    }

    /// Waits until another attempt may do better, which includes a change of any idle partition of the session.
    ///
    /// The caller reads again after a timeout too. This node may have lost leadership since the first read, so it has to
    /// check again.
    pub(crate) async fn await_records(&self, waiter: &Waiter, deadline: Instant, span: &Span) {
        span.start_phase("fetch.wait");
        let waiting_since = Instant::now();
        let _waiting = self.metrics.fetch.waiting.raise();
        let _ = tokio::time::timeout_at(deadline, waiter.woken()).await;
        self.observe_phase(FetchPhase::Wait, waiting_since);
    }

    /// Adds the aborted transactions that overlap each partition's batches, and drops the batches whose outcome cannot be
    /// found now.
    ///
    /// A transaction whose marker is before the fetch offset must be left out: the client would wait for that marker, and
    /// drop the producer's committed records meanwhile.
    async fn add_aborted(
        &self,
        fetched: &mut [Result<Fetched, ReadError>],
        aborted: Vec<(usize, AbortedList)>,
        partitions: &[ReadPartition],
    ) {
        let deadline = Instant::now() + READ_AHEAD_TIMEOUT;
        for (number, list) in aborted {
            let partition = &partitions[number];
            let Ok(found) = &mut fetched[number] else {
                continue;
            };
            let Some(end_offset) = found.batches.last().and_then(|last| offset_after(last)) else {
                continue;
            };

            found.aborted = list.overlapping(partition.offset, end_offset);
            let end_offset = cut_at_lost_marker(found).unwrap_or(end_offset);
            let Some(mut scan) = list.scan_unlisted(partition.offset, end_offset) else {
                continue;
            };

            add_to_scan(&mut scan, &found.batches);
            let search = Box::pin(self.find_markers(partition, &mut scan));
            let searched = tokio::time::timeout_at(deadline, search).await;
            if searched.is_err() {
                self.metrics.io.timeouts.at(Operation::LogRead).increment();
            }

            let decided_below = scan.finish_fetch(&mut found.aborted);
            found
                .batches
                .retain(|batches| offset_after(batches) <= Some(decided_below));
            if found.batches.is_empty()
                && let Ok(Err(error)) = searched
            {
                // Clients retry a storage error at once.
                tokio::time::sleep_until(deadline.min(Instant::now() + REMOTE_ERROR_DELAY)).await;
                fetched[number] = Err(error);
            }
        }
    }

    /// Reads on beyond a response, from the disk or the bucket, until the scan is complete or this replica has no more.
    async fn find_markers(
        &self,
        partition: &ReadPartition,
        scan: &mut AbortScan,
    ) -> Result<(), ReadError> {
        let limits = FetchLimits {
            source: Source::Own,
            read_committed: true,
            min_bytes: 0,
            max_bytes: READ_AHEAD_BYTES,
            max_wait: Duration::ZERO,
        };
        let mut ahead = [ReadPartition {
            max_bytes: READ_AHEAD_BYTES,
            ..*partition
        }];
        let mut session = ReadSession::default();

        while !scan.is_complete() {
            let offset = ahead[0].offset.max(scan.position());
            ahead[0].offset = offset;
            let mut found = self.plan_reads(&ahead, limits, None, None).await;
            let Some((_, list)) = take_aborted(&mut found).pop() else {
                break;
            };
            if !scan.is_valid_for(&list) {
                break;
            }

            let remote = take_remote(&mut found);
            let (mut fetched, _) = self
                .load(
                    found,
                    &mut ahead,
                    limits,
                    &mut session,
                    std::convert::identity,
                )
                .await;
            let attempt = self.add_remote(&mut fetched, &remote, &mut ahead, limits);
            let batches = fetched.remove(0)?.batches;
            add_to_scan(scan, &batches);

            // A read at a gap returns nothing, but moves the offset.
            if scan.position() <= offset && ahead[0].offset == offset {
                if remote.is_empty() {
                    break;
                }
                attempt.downloads.progress().await;
            }
        }

        Ok(())
    }

    /// Adds what is downloaded to the results of the local log, and applies the response's limit to both, in the order of
    /// the request. Moves the offset of a partition that is read at a gap.
    fn add_remote(
        &self,
        fetched: &mut [Result<Fetched, ReadError>],
        remote: &HashMap<usize, Box<RemoteLog>>,
        partitions: &mut [ReadPartition],
        limits: FetchLimits,
    ) -> RemoteAttempt {
        let mut attempt = RemoteAttempt::default();
        let mut bytes = 0;
        for (number, (result, request)) in fetched.iter_mut().zip(partitions).enumerate() {
            let Ok(found) = result else {
                attempt.has_news = true;
                continue;
            };

            let left = limits.max_bytes.saturating_sub(bytes);
            if let Some(log) = remote.get(&number) {
                let max_bytes = request.max_bytes.min(left).max(usize::from(bytes == 0));
                let downloads = &mut attempt.downloads;
                match self.remote.read(log, request.offset, max_bytes, downloads) {
                    Ok(Progress::Pending) => {}
                    Ok(Progress::Ready {
                        entries,
                        next_offset,
                    }) => {
                        let has_records = entries.iter().any(|entry| entry.row.record_count > 0);
                        if !has_records && next_offset as i64 > request.offset {
                            request.offset = next_offset as i64;
                            attempt.has_skipped_gap = true;
                        }
                        let end = found.bounds.visible_end(limits.read_committed);
                        found.batches = visible_batches(entries, request.offset, end);
                    }
                    Err(error) => {
                        attempt.has_failed = true;
                        *result = Err(if injected!(OutageIsOutOfRange) {
                            ReadError::OutOfRange(found.bounds)
                        } else {
                            error
                        });
                        continue;
                    }
                }
            } else if bytes > 0 {
                let mut total = 0;
                found.batches.retain(|batches| {
                    total += batches.len();
                    total <= left
                });
            }

            bytes += found.len_bytes();
        }

        attempt.has_news |= bytes > 0;
        attempt
    }

    async fn plan_reads(
        &self,
        partitions: &[ReadPartition],
        limits: FetchLimits,
        waiter: Option<Arc<Waiter>>,
        session: Option<Arc<SessionMarks>>,
    ) -> Vec<Result<Found, ReadError>> {
        let read = Read {
            partitions: partitions.to_vec(),
            source: limits.source,
            read_committed: limits.read_committed,
            max_bytes: limits.max_bytes,
            waiter,
            session,
            read_number: None,
        };

        let requested_at = Instant::now();
        let response = self.shard.read(read).await;
        self.observe_phase(FetchPhase::Plan, requested_at);
        response.unwrap_or_else(|| {
            partitions
                .iter()
                .map(|_| Err(ReadError::Stopping))
                .collect()
        })
    }

    fn observe_phase(&self, phase: FetchPhase, since: Instant) {
        self.metrics
            .fetch
            .latency
            .at(phase)
            .observe(since.elapsed());
    }

    /// Reads what is on disk. Also returns whether it has moved the offset of a partition that is read at a gap.
    async fn load(
        &self,
        mut found: Vec<Result<Found, ReadError>>,
        partitions: &mut [ReadPartition],
        limits: FetchLimits,
        read_session: &mut ReadSession,
        reserve: impl FnOnce(usize) -> usize,
    ) -> (Vec<Result<Fetched, ReadError>>, bool) {
        let reads_disk = found
            .iter()
            .flatten()
            .any(|found| matches!(found.data, Data::Stored(_)));
        let mut max_bytes = limits.max_bytes;
        if reads_disk {
            let planned_bytes = limit_response(&mut found, max_bytes);
            max_bytes = max_bytes.min(reserve(planned_bytes));
            limit_response(&mut found, max_bytes);
        }

        let plans = found.iter_mut().filter_map(|found| match found {
            Ok(Found {
                data: Data::Stored(plan),
                ..
            }) => Some(std::mem::take(plan)),
            _ => None,
        });

        let stored = self
            .read_stored(plans.collect(), max_bytes, read_session)
            .await;
        let mut stored = stored.into_iter();
        let results = found.into_iter().zip(partitions);
        let mut has_skipped_gap = false;
        let response = |(found, partition): (Result<Found, ReadError>, &mut ReadPartition)| {
            let Found { bounds, data, .. } = found?;
            match data {
                Data::Cached(batches) => Ok(Fetched::new(bounds, batches)),
                Data::Remote(_) => unreachable!("objects are taken out before"),
                Data::Stored(_) => {
                    let entries = stored.next().expect("one result for one plan")?;
                    let end = bounds.visible_end(limits.read_committed);
                    // In a compacted log, a control entry after a gap may leave no room for the batch that follows it.
                    let gap = entries
                        .iter()
                        .take_while(|entry| entry.row.record_count == 0);
                    let gap_end = gap.last().map_or(0, |entry| entry.row.base_offset as i64);
                    let batches = visible_batches(entries, partition.offset, end);
                    if batches.is_empty() && (partition.offset + 1..end).contains(&gap_end) {
                        partition.offset = gap_end;
                        has_skipped_gap = true;
                    }
                    Ok(Fetched::new(bounds, batches))
                }
            }
        };
        let mut fetched: Vec<Result<Fetched, ReadError>> = results.map(response).collect();
        if reads_disk {
            drop_excess(&mut fetched, limits.max_bytes);
        }

        (fetched, has_skipped_gap)
    }

    pub(super) async fn read_one(&self, plan: Plan) -> Result<Option<StoredEntry>, ReadError> {
        let mut results = self
            .read_stored(vec![plan], usize::MAX, &mut ReadSession::default())
            .await;
        let entries = results.pop().expect("one result for one plan")?;
        Ok(entries.into_iter().next())
    }

    /// Reads from disk on a blocking thread, all plans of a request in one task, since a thread switch costs more than
    /// a read from the page cache.
    async fn read_stored(
        &self,
        plans: Vec<Plan>,
        max_bytes: usize,
        read_session: &mut ReadSession,
    ) -> Vec<Result<Vec<StoredEntry>, ReadError>> {
        if plans.is_empty() {
            return Vec::new();
        }

        let reader = self.reader.clone();
        let started_at = Instant::now();
        let mut session = std::mem::take(read_session);
        let read = move || {
            (
                reader.read_together(&plans, max_bytes, &mut session),
                session,
            )
        };
        let read = tokio::task::spawn_blocking(read).await;
        self.observe_phase(FetchPhase::Read, started_at);

        let duration = &self.metrics.io.duration;
        duration
            .at(Operation::LogRead)
            .observe(started_at.elapsed());

        let results;
        (results, *read_session) = read.expect("reading does not panic");
        let entries = results.iter().flatten().flatten();
        let bytes = entries.map(|entry| entry.bytes.len() as u64).sum();
        self.metrics.wal.served_bytes.add(bytes);

        let to_read_error = |error: chronik_wal::ReadError| ReadError::Storage(error.to_string());
        results
            .into_iter()
            .map(|result| result.map_err(to_read_error))
            .collect()
    }
}

/// The result of one attempt to serve a fetch that needs the bucket.
#[derive(Default)]
struct RemoteAttempt {
    /// There are records, or an error that is not the bucket's.
    has_news: bool,
    has_failed: bool,
    has_skipped_gap: bool,
    downloads: Downloads,
}

impl RemoteAttempt {
    /// Waits until another attempt may do better, and returns whether to make one. Records are returned regardless of
    /// `min_bytes`, because the cache counts them as read.
    async fn await_retry(self, waiter: Option<Arc<Waiter>>, mut deadline: Instant) -> bool {
        if self.has_news || self.has_skipped_gap {
            return !self.has_news;
        }

        if self.has_failed {
            deadline = deadline.min(Instant::now() + REMOTE_ERROR_DELAY);
        }
        let local_records = async {
            match &waiter {
                Some(waiter) => waiter.woken().await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            () = tokio::time::sleep_until(deadline) => false,
            () = self.downloads.progress() => true,
            () = local_records => true,
        }
    }
}

/// A disk read returns a partition's first entry whatever its size, but only the first of a response may exceed the
/// limit.
fn drop_excess(fetched: &mut [Result<Fetched, ReadError>], max_bytes: usize) {
    let mut total = 0;
    for found in fetched.iter_mut().flatten() {
        found.batches.retain(|batches| {
            let is_first = total == 0;
            total += batches.len();
            is_first || total <= max_bytes
        });
    }
}

/// Takes out the partitions that are read from the bucket, by their position, and leaves them without records.
fn take_remote(found: &mut [Result<Found, ReadError>]) -> HashMap<usize, Box<RemoteLog>> {
    let mut remote = HashMap::new();
    for (number, found) in found.iter_mut().enumerate() {
        if let Ok(Found { data, .. }) = found
            && matches!(data, Data::Remote(_))
            && let Data::Remote(log) = std::mem::replace(data, Data::Cached(Vec::new()))
        {
            remote.insert(number, log);
        }
    }
    remote
}

/// Takes out the aborted transactions of the partitions that have any, with their position.
fn take_aborted(found: &mut [Result<Found, ReadError>]) -> Vec<(usize, AbortedList)> {
    found
        .iter_mut()
        .enumerate()
        .filter_map(|(number, found)| Some((number, found.as_mut().ok()?.aborted.take()?)))
        .collect()
}

/// Ends a response where the marker of one of its aborted transactions is lost, and returns its new end offset.
///
/// An operator may have given up the damaged records that included a marker. A consumer drops the producer's batches
/// until it sees that marker or the response ends, so it would also drop the committed ones that follow.
fn cut_at_lost_marker(found: &mut Fetched) -> Option<i64> {
    if found.aborted.is_empty() {
        return None;
    }
    let first_offset = BatchHeader::read(found.batches.first()?).ok()?.base_offset;
    found
        .aborted
        .retain(|aborted| aborted.marker_offset >= first_offset);

    let mut markers = Vec::new();
    for entry in &found.batches {
        for (header, _) in batch::each(entry).flatten() {
            if header.is_control() {
                markers.push(header.base_offset);
            }
        }
    }

    // A marker that is merely beyond the response cuts nothing off.
    let absent_offset = found
        .aborted
        .iter()
        .map(|aborted| aborted.marker_offset)
        .find(|offset| markers.binary_search(offset).is_err())?;
    found.batches.retain(|entry| {
        BatchHeader::read(entry).is_ok_and(|header| header.base_offset <= absent_offset)
    });
    offset_after(found.batches.last()?)
}

fn offset_after(batches: &[u8]) -> Option<i64> {
    let (last, _) = batch::each(batches).flatten().last()?;
    Some(last.next_offset())
}

fn add_to_scan(scan: &mut AbortScan, entries: &[Bytes]) {
    for entry in entries {
        for (header, bytes) in batch::each(entry).flatten() {
            scan.add_batch(&header, bytes);
        }
    }
}

/// Leaves out the batches without records, which compaction keeps for the state of their producers. Some clients cannot
/// read them: kafka-go panics on two in a row, and loses its position if a response has nothing else.
///
/// A partition's last batch is served even if it is empty when the consumer needs it to advance: at the end of the log,
/// or if nothing else was read. If the whole response has no records, the fetch goes on after that batch instead. In that
/// case this moves the partition's offset and returns true.
fn hide_empty_batches(
    fetched: &mut [Result<Fetched, ReadError>],
    partitions: &mut [ReadPartition],
    limits: FetchLimits,
) -> bool {
    let has_records = |bytes: &Bytes| bytes.len() > batch::HEADER_LEN;
    let response_has_records = fetched
        .iter()
        .flatten()
        .any(|found| found.batches.iter().any(has_records));

    let mut has_moved_offset = false;
    for (result, partition) in fetched.iter_mut().zip(partitions) {
        let Ok(found) = result else { continue };
        let empty_last = found.batches.pop_if(|last| !has_records(last));
        found.batches.retain(has_records);

        let Some(empty_last) = empty_last else {
            continue;
        };
        let Ok(header) = BatchHeader::read(&empty_last) else {
            continue;
        };
        let is_at_end = header.next_offset() >= found.bounds.visible_end(limits.read_committed);
        if is_at_end || (response_has_records && found.batches.is_empty()) {
            found.batches.push(empty_last);
        } else if !response_has_records && header.next_offset() > partition.offset {
            partition.offset = header.next_offset();
            has_moved_offset = true;
        }
    }

    has_moved_offset
}

/// Drops whole batches before the requested offset, and those that reach beyond `end`.
fn visible_batches(entries: Vec<StoredEntry>, offset: i64, end: i64) -> Vec<Bytes> {
    let mut batches = Vec::with_capacity(entries.len());
    let wanted = offset.max(0) as u64..=end.max(0) as u64;
    for StoredEntry { row, bytes: entry } in entries {
        // A control entry, a membership change or the first entry of a term: no records for clients.
        if row.record_count == 0 {
            continue;
        }

        // The common case: the entry does not need to be parsed.
        if wanted.contains(&row.base_offset) && wanted.contains(&row.next_offset()) {
            batches.push(entry);
            continue;
        }

        let mut from = 0;
        let mut to = 0;
        for (header, batch) in batch::each(&entry).map_while(Result::ok) {
            if header.next_offset() > end {
                break;
            }
            to += batch.len();
            if header.next_offset() <= offset {
                from = to;
            }
        }

        if from < to {
            batches.push(entry.slice(from..to));
        }
    }

    batches
}

#[cfg(test)]
mod tests {
    use chronik_records::batch::HEADER_LEN;
    use chronik_wal::Row;

    use super::*;

    /// Two batches of two records each, in one entry.
    fn entry(base_offset: u64) -> StoredEntry {
        let mut bytes = vec![0; 2 * HEADER_LEN];
        for (batch, offset) in bytes.chunks_exact_mut(HEADER_LEN).zip([0, 2]) {
            batch[8..12].copy_from_slice(&(HEADER_LEN as i32 - 12).to_be_bytes());
            batch[16] = 2;
            batch[23..27].copy_from_slice(&1_i32.to_be_bytes());
            batch::assign_offset(batch, base_offset as i64 + offset, 1);
        }
        stored(base_offset, 4, bytes)
    }

    fn stored(base_offset: u64, record_count: u32, bytes: Vec<u8>) -> StoredEntry {
        let row = Row {
            index: 0,
            base_offset,
            max_ts: 0,
            term: 1,
            segment: 1,
            position: 0,
            len: bytes.len() as u32,
            record_count,
            flags: 0,
            version: 0,
        };
        StoredEntry {
            row,
            bytes: bytes.into(),
        }
    }

    #[test]
    fn only_committed_batches_from_the_requested_offset_are_returned() {
        let members = |offset| stored(offset, 0, vec![0x12; 80]);
        let entries = vec![entry(0), members(4), entry(4), entry(8), members(10)];
        let batches = visible_batches(entries, 3, 10);
        let returned = batches.iter().flat_map(|bytes| batch::each(bytes));
        let offsets: Vec<i64> = returned
            .map(|batch| batch.expect("whole batches").0.base_offset)
            .collect();
        assert_eq!(offsets, [2, 4, 6, 8]);
    }
}
