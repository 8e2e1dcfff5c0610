//! Fetches a set of partitions from their leaders or from one node, and prints or collects the records that pass the filters.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_client::complete_batches;
use chronik_records::RecordsError;
use tokio::time::sleep;

use super::Args;
use super::render::Renderer;
use super::resend::{Chosen, measure_payload};
use super::selection::Selection;
use crate::cluster::kafka::lookup::{
    EARLIEST, LATEST, Offsets, find, leaders, offsets_with_retry, replica_offsets, require_offsets,
};
use crate::exit::{Failure, Verdict};
use crate::kafka::{FetchedRecord, Kafka, check, decode_records, is_retriable};
use crate::output::{note, plural, print_bytes};
use crate::records::{Fetch, Fetched, Isolation, LogPosition, ResolvedOffset};

const FETCH_BYTES: i32 = 1 << 20;
/// Decoded records can be far larger than their batch, so their output is written in pieces.
const OUTPUT_BYTES: usize = 1 << 20;
/// Small batches are joined until their records take this much memory, and are then filtered and printed together.
const JOINED_BYTES: usize = 1 << 20;
/// Maximum fetch wait when only one broker is polled.
const WAIT: Duration = Duration::from_millis(500);
/// Maximum fetch wait when other brokers are polled after this one.
const SHORT_WAIT: Duration = Duration::from_millis(50);
/// Retry interval while no partition has a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Where the records go that pass the filters.
pub(super) enum Sink<'a> {
    Print(Renderer),
    /// Only their offsets are kept, for a resend.
    Collect(&'a mut Chosen),
}

pub(super) struct Reader<'a> {
    args: &'a Args,
    selection: Selection<'a>,
    sink: Sink<'a>,
    partition_count: usize,
    /// Every record before these offsets was printed or filtered out.
    next: Offsets,
    /// The offsets at which to stop; empty when following.
    ends: Offsets,
    /// The high watermarks at the start.
    log_ends: Offsets,
    /// Partitions whose last fetch failed: since when, and whether that was reported.
    failing: BTreeMap<i32, (Instant, bool)>,
    scanned: u64,
    printed: u64,
    is_output_closed: bool,
    has_skipped: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        args: &'a Args,
        selection: Selection<'a>,
        sink: Sink<'a>,
        partition_count: usize,
    ) -> Self {
        Reader {
            args,
            selection,
            sink,
            partition_count,
            next: Offsets::new(),
            ends: Offsets::new(),
            log_ends: Offsets::new(),
            failing: BTreeMap::new(),
            scanned: 0,
            printed: 0,
            is_output_closed: false,
            has_skipped: false,
        }
    }

    pub(super) fn positions(&self) -> &Offsets {
        &self.next
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partition_count
    }

    pub(super) fn log_ends(&self) -> &Offsets {
        &self.log_ends
    }

    pub(super) fn scanned(&self) -> u64 {
        self.scanned
    }

    /// The number of offsets before the positions at which it stops.
    pub(super) fn count_unread(&self) -> u64 {
        let ends = self.ends.iter();
        ends.map(|(partition, end)| (end - self.next[partition]).max(0).unsigned_abs())
            .sum()
    }

    pub(super) fn mark_incomplete(&mut self) {
        self.has_skipped = true;
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_satisfied() || (!self.args.follow && self.unfinished().is_empty())
    }

    pub(super) fn revoke(&mut self) {
        self.next.clear();
        self.ends.clear();
        self.failing.clear();
    }

    /// Starts to read these partitions, from their committed offsets where they have one.
    pub(super) async fn assign(
        &mut self,
        kafka: &mut Kafka,
        partitions: &[i32],
        committed: &Offsets,
    ) -> Result<(), Failure> {
        let args = self.args;
        let topic = &args.topic;
        // No other member would read a partition that this one skips.
        let start = if args.group.is_some() || args.from_node.is_some() {
            self.list_offsets(kafka, partitions, EARLIEST).await?
        } else {
            offsets_with_retry(kafka, topic, partitions, EARLIEST).await?
        };
        for partition in partitions
            .iter()
            .filter(|partition| !start.contains_key(partition))
        {
            self.has_skipped = true;
            note(&format!(
                "warning: the leader of {topic}/{partition} is unreachable: skipping its records"
            ));
        }

        let reachable: Vec<i32> = start.keys().copied().collect();
        let end = self.list_offsets(kafka, &reachable, LATEST).await?;
        let from = args
            .from
            .resolve_on(kafka, args.from_node, topic, &start, &end)
            .await?;
        let until = args.until.unwrap_or(LogPosition::End);
        let until = until
            .resolve_on(kafka, args.from_node, topic, &start, &end)
            .await?;
        let mut next = Offsets::new();
        for (partition, from) in from {
            if let Some(records) = &args.records
                && let Some(span) = records.span_from(partition, 0)
            {
                next.insert(partition, self.check_offset(partition, span.start, from)?);
                self.ends.insert(partition, span.end.min(from.end));
                continue;
            }

            let stop = until[&partition].at;
            let first = match (committed.get(&partition), args.last, args.from) {
                (Some(&offset), ..) | (None, None, LogPosition::Offset(offset)) => {
                    self.check_offset(partition, offset, from)?
                }
                (None, Some(last), _) => from.start.max(stop - i64::from(last)),
                (None, None, _) => from.at,
            };
            next.insert(partition, first);
            if !args.follow {
                self.ends.insert(partition, stop);
            }
        }

        self.next = next;
        self.log_ends = end;
        Ok(())
    }

    async fn list_offsets(
        &self,
        kafka: &mut Kafka,
        partitions: &[i32],
        timestamp: i64,
    ) -> Result<Offsets, Failure> {
        let topic = &self.args.topic;
        match self.args.from_node {
            Some(node) => replica_offsets(kafka, node, topic, partitions, timestamp).await,
            None => require_offsets(kafka, topic, partitions, timestamp).await,
        }
    }

    /// Returns the first offset from `offset` on that is still in the log; one past the end is an error.
    fn check_offset(
        &self,
        partition: i32,
        offset: i64,
        log: ResolvedOffset,
    ) -> Result<i64, Failure> {
        let ResolvedOffset { start, end, .. } = log;
        let topic = &self.args.topic;
        if offset > end {
            let message = format!(
                "offset {offset} is past the end of {topic}/{partition}, which starts at {start} and ends at {end}"
            );
            return Err(Failure::usage(message).hint(match &self.args.group {
                Some(group) => format!(
                    "chronikctl group seek {group} --topic {topic} --partition {partition} --to end"
                ),
                None => "use --last COUNT or --from end, or choose partitions with --partition"
                    .to_owned(),
            }));
        }

        if offset < start {
            note(&format!(
                "warning: {topic}/{partition} starts at offset {start}: the records from {offset} were deleted"
            ));
        }
        Ok(offset.max(start))
    }

    /// Fetches once from each leader. A partition that fails for longer than the timeout is reported and, unless
    /// following, skipped.
    pub(super) async fn poll(&mut self, kafka: &mut Kafka) -> Result<(), Failure> {
        let served = self.fetch(kafka).await?;
        if served.is_empty() {
            sleep(POLL_INTERVAL).await;
        }

        self.failing
            .retain(|partition, _| !served.contains(partition));
        for partition in self.unfinished() {
            if served.contains(&partition) || self.is_satisfied() {
                continue;
            }

            let failing = self.failing.entry(partition);
            let (since, is_reported) = failing.or_insert_with(|| (Instant::now(), false));
            if *is_reported || since.elapsed() < kafka.timeout() {
                continue;
            }

            *is_reported = true;
            let topic = &self.args.topic;
            let from = self.next[&partition];
            let action = if self.args.follow {
                "waiting for"
            } else {
                "skipping"
            };
            let problem = match self.args.from_node {
                Some(node) => format!("is not served by node {node}"),
                None => "has no reachable leader".to_owned(),
            };
            note(&format!(
                "warning: {topic}/{partition} {problem}: {action} its records from offset {from}"
            ));
            self.has_skipped |= self.ends.remove(&partition).is_some();
        }

        Ok(())
    }

    /// Groups the unfinished partitions by the broker that serves them.
    async fn locate_partitions(
        &mut self,
        kafka: &mut Kafka,
    ) -> Result<BTreeMap<i32, Vec<i32>>, Failure> {
        let args = self.args;
        if let Some(node) = args.from_node {
            return Ok(BTreeMap::from([(node, self.unfinished())]));
        }

        let topic = match find(kafka, &args.topic).await {
            Err(failure) if failure.error.retryable => return Ok(BTreeMap::new()),
            found => found?,
        };
        if args.follow && args.group.is_none() && args.partitions.is_empty() {
            let added = self.partition_count..topic.partitions.len();
            let added = added.filter_map(|partition| i32::try_from(partition).ok());
            self.next.extend(added.map(|partition| (partition, 0)));
        }

        self.partition_count = self.partition_count.max(topic.partitions.len());
        let led = leaders(&topic);
        let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
        for partition in self.unfinished() {
            if let Some(leader) = led.get(&partition) {
                by_leader.entry(*leader).or_default().push(partition);
            }
        }

        Ok(by_leader)
    }

    /// Returns the partitions whose brokers served the fetch.
    async fn fetch(&mut self, kafka: &mut Kafka) -> Result<Vec<i32>, Failure> {
        let args = self.args;
        let by_broker = self.locate_partitions(kafka).await?;

        let mut served = Vec::new();
        let wait = if by_broker.len() == 1 {
            WAIT
        } else {
            SHORT_WAIT
        };
        for (broker, partitions) in by_broker {
            let wanted = partitions
                .iter()
                .map(|partition| (*partition, self.next[partition]));
            let fetch = Fetch {
                topic: &args.topic,
                offsets: wanted.collect(),
                wait,
                partition_bytes: FETCH_BYTES,
                isolation: args.isolation,
            };
            let fetched = if args.stale {
                fetch.send_stale(kafka, broker).await
            } else {
                fetch.send(kafka, broker).await
            };
            let fetched = match fetched {
                Err(failure) if failure.error.retryable => continue,
                fetched => fetched?,
            };

            for data in fetched {
                let partition = data.partition;
                let code = data.error_code;
                if !partitions.contains(&partition) {
                    continue;
                }
                if data.is_out_of_range() {
                    self.skip_deleted(kafka, partition).await?;
                } else if args.stale && data.is_storage_error() {
                    self.stop_at_damage(partition, broker);
                } else if !is_retriable(code) {
                    self.print_records(data)?;
                    served.push(partition);
                }
                if self.is_satisfied() {
                    return Ok(served);
                }
            }
        }

        Ok(served)
    }

    /// Moves on to the start of the log if retention has overtaken the reader.
    async fn skip_deleted(&mut self, kafka: &mut Kafka, partition: i32) -> Result<(), Failure> {
        let start = self.list_offsets(kafka, &[partition], EARLIEST).await?[&partition];
        let end = self.list_offsets(kafka, &[partition], LATEST).await?[&partition];
        let log = ResolvedOffset {
            start,
            end,
            at: start,
        };
        let next = self.check_offset(partition, self.next[&partition], log)?;
        self.next.insert(partition, next);
        Ok(())
    }

    /// Whether no further record is wanted.
    fn is_satisfied(&self) -> bool {
        self.is_output_closed || self.args.count == Some(self.printed)
    }

    /// Partitions that have something left to read.
    fn unfinished(&self) -> Vec<i32> {
        let open = self.next.iter().filter(|(partition, next)| {
            self.args.follow || self.ends.get(partition).is_some_and(|end| *next < end)
        });
        open.map(|(partition, _)| *partition).collect()
    }

    /// Prints a partition's fetched records a few batches at a time: a whole fetch can decompress to gigabytes.
    fn print_records(&mut self, data: Fetched) -> Result<(), Failure> {
        let partition = data.partition;
        let what = format!("{}/{partition}", self.args.topic);
        check(data.error_code, &what, None)?;
        if self.args.stale {
            self.stop_at_high_watermark(partition, data.high_watermark);
        }
        if self.args.isolation == Isolation::ReadCommitted {
            self.stop_at_open_transaction(partition, data.last_stable_offset);
        }

        let mut aborted = data.aborted;
        let batches = data.batches;
        let mut joined = Vec::new();
        let mut joined_bytes = 0;
        let mut next = self.next[&partition];
        for batch in complete_batches(&batches) {
            let decoded = batch
                .map_err(RecordsError::from)
                .and_then(|(header, batch)| {
                    let (mut records, end) = decode_records(batches.slice_ref(batch), next)?;
                    if aborted.is_aborted(&header, batch) {
                        records.clear();
                    }
                    Ok((records, end))
                });
            let (records, end) = match decoded {
                Ok(decoded) => decoded,
                Err(error) => {
                    self.print_joined(partition, joined, next)?;
                    if self.is_satisfied() {
                        return Ok(());
                    }
                    return Err(Failure::new(Code::Internal, format!("{what}: {error}")));
                }
            };

            next = end;
            joined_bytes += records.iter().map(estimate_memory).sum::<usize>();
            joined.extend(records);
            if joined_bytes >= JOINED_BYTES {
                self.print_joined(partition, std::mem::take(&mut joined), next)?;
                joined_bytes = 0;
            }
            if self.is_satisfied() {
                return Ok(());
            }
        }

        self.print_joined(partition, joined, next)
    }

    /// For a stale read, Apache Kafka lists the end of the replica's log, but serves only what is committed.
    fn stop_at_high_watermark(&mut self, partition: i32, high_watermark: i64) {
        for ends in [&mut self.ends, &mut self.log_ends] {
            if let Some(end) = ends.get_mut(&partition) {
                *end = high_watermark.min(*end);
            }
        }
    }

    /// A stale read has no other replica to turn to.
    fn stop_at_damage(&mut self, partition: i32, node: i32) {
        note(&format!(
            "warning: node {node} cannot read {}/{partition} at offset {}: skipping the rest of the partition; `chronikctl doctor` lists the damaged offsets, and -p {partition} --from OFFSET continues after them",
            self.args.topic, self.next[&partition]
        ));
        self.ends.remove(&partition);
        self.has_skipped = true;
    }

    /// Lowers the offset at which to stop to the last stable offset: nothing after it can be read yet.
    fn stop_at_open_transaction(&mut self, partition: i32, last_stable_offset: i64) {
        if let Some(end) = self.ends.get_mut(&partition)
            && (0..*end).contains(&last_stable_offset)
        {
            *end = last_stable_offset;
            note(&format!(
                "{}/{partition} stops at offset {last_stable_offset}, where an open transaction begins",
                self.args.topic
            ));
        }
    }

    /// Advances the position towards `next`, the end of the last batch, only over the records that were written.
    fn print_joined(
        &mut self,
        partition: i32,
        mut records: Vec<FetchedRecord>,
        next: i64,
    ) -> Result<(), Failure> {
        if next <= self.next[&partition] {
            return Ok(());
        }

        let topic = &self.args.topic;
        let end = self.ends.get(&partition).copied().unwrap_or(i64::MAX);
        records.retain(|record| record.offset < end);
        if let Some(listed) = &self.args.records {
            records.retain(|record| listed.contains(partition, record.offset));
        }
        let mut judgements = self.selection.judge_ahead(partition, &records)?.into_iter();

        let mut next = next.min(end);
        let mut output = Vec::new();
        let mut outcome = Ok(());
        for record in &records {
            if self.is_satisfied() {
                next = record.offset;
                break;
            }

            self.scanned += 1;
            let decoded = match self.selection.select(partition, record, judgements.next()) {
                Ok(Some(decoded)) => decoded,
                Ok(None) => continue,
                Err(failure) => {
                    outcome = Err(failure);
                    next = record.offset;
                    break;
                }
            };

            self.printed += 1;
            match &mut self.sink {
                Sink::Print(renderer) => {
                    output.extend(renderer.render(topic, partition, record, &decoded))
                }
                Sink::Collect(chosen) => self.is_output_closed = !chosen.add(partition, record),
            }
            if output.len() > OUTPUT_BYTES && print_bytes(&std::mem::take(&mut output)).is_err() {
                self.is_output_closed = true;
                return Ok(());
            }
        }

        // There is no need to fetch what lies between the listed records.
        if let Some(listed) = &self.args.records
            && let Some(span) = listed.span_from(partition, next)
        {
            next = span.start;
        }

        match print_bytes(&output) {
            Ok(()) => _ = self.next.insert(partition, next),
            Err(_) => self.is_output_closed = true,
        }
        outcome
    }

    pub(super) fn finish(self) -> Verdict {
        self.selection.report_problems();
        let is_search = self.args.has_filter() || self.args.records.is_some();
        let is_in_vain = is_search && self.printed == 0 && !self.args.follow;
        if is_in_vain {
            note(&format!("no match in {}", plural(self.scanned, "record")));
        }

        if self.has_skipped || self.selection.is_incomplete() {
            Verdict::SomeFailed
        } else if is_in_vain {
            Verdict::No
        } else {
            Verdict::Yes
        }
    }
}

/// An empty record or header takes memory too, and a compressed batch can hold millions.
fn estimate_memory(record: &FetchedRecord) -> usize {
    let entries = 1 + record.headers.len();
    entries * size_of::<FetchedRecord>() + measure_payload(record)
}
