//! Fetches a set of partitions from their leaders, and prints the records that pass the filters.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_client::complete_batches;
use chronik_records::RecordsError;
use tokio::time::sleep;

use super::Args;
use super::render::{Renderer, readable};
use crate::cluster::kafka::lookup::{
    EARLIEST, LATEST, Offsets, find, leaders, offsets_with_retry, require_offsets,
};
use crate::exit::{Failure, Verdict};
use crate::kafka::{FetchedRecord, Kafka, check, decode_records, is_retriable};
use crate::output::{note, plural, print_bytes};
use crate::records::{Fetch, Fetched, Isolation, LogPosition, ResolvedOffset};

const FETCH_BYTES: i32 = 1 << 20;
/// Maximum fetch wait when only one broker is polled.
const WAIT: Duration = Duration::from_millis(500);
/// Maximum fetch wait when other brokers are polled after this one.
const SHORT_WAIT: Duration = Duration::from_millis(50);
/// Retry interval while no partition has a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Reader<'a> {
    args: &'a Args,
    renderer: Renderer,
    partition_count: usize,
    /// Every record before these offsets was printed or filtered out.
    next: Offsets,
    /// The offsets at which to stop; empty when following.
    ends: Offsets,
    /// Partitions whose last fetch failed: since when, and whether that was reported.
    failing: BTreeMap<i32, (Instant, bool)>,
    scanned: u64,
    printed: u64,
    is_output_closed: bool,
    has_skipped: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(args: &'a Args, renderer: Renderer, partition_count: usize) -> Self {
        Reader {
            args,
            renderer,
            partition_count,
            next: Offsets::new(),
            ends: Offsets::new(),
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
        let start = match args.group {
            Some(_) => require_offsets(kafka, topic, partitions, EARLIEST).await?,
            None => offsets_with_retry(kafka, topic, partitions, EARLIEST).await?,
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
        let end = require_offsets(kafka, topic, &reachable, LATEST).await?;
        let from = args.from.resolve(kafka, topic, &start, &end).await?;
        let until = args.until.unwrap_or(LogPosition::End);
        let until = until.resolve(kafka, topic, &start, &end).await?;
        let mut next = Offsets::new();
        for (partition, from) in from {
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
        Ok(())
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
                None => "use --last COUNT or --from end, or choose partitions with -p".to_owned(),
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
            note(&format!(
                "warning: {topic}/{partition} has no reachable leader: {action} its records from offset {from}"
            ));
            self.has_skipped |= self.ends.remove(&partition).is_some();
        }

        Ok(())
    }

    /// Returns the partitions whose leaders served the fetch.
    async fn fetch(&mut self, kafka: &mut Kafka) -> Result<Vec<i32>, Failure> {
        let args = self.args;
        let mut served = Vec::new();
        let topic = match find(kafka, &args.topic).await {
            Err(failure) if failure.error.retryable => return Ok(served),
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

        let wait = if by_leader.len() == 1 {
            WAIT
        } else {
            SHORT_WAIT
        };
        for (leader, partitions) in by_leader {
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
            let fetched = match fetch.send(kafka, leader).await {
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
        let topic = &self.args.topic;
        let logs = LogPosition::Start
            .find(kafka, topic, Some(partition))
            .await?;
        let next = self.check_offset(partition, self.next[&partition], logs[&partition])?;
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

    /// Prints a partition's fetched records one batch at a time: a whole fetch can decompress to gigabytes.
    fn print_records(&mut self, data: Fetched) -> Result<(), Failure> {
        let partition = data.partition;
        let what = format!("{}/{partition}", self.args.topic);
        check(data.error_code, &what, None)?;
        let invalid =
            |error: RecordsError| Failure::new(Code::Internal, format!("{what}: {error}"));
        if self.args.isolation == Isolation::ReadCommitted {
            self.stop_at_open_transaction(partition, data.last_stable_offset);
        }

        let mut aborted = data.aborted;
        let batches = data.batches;
        for batch in complete_batches(&batches) {
            if self.is_satisfied() {
                break;
            }
            let (header, batch) = batch.map_err(RecordsError::from).map_err(invalid)?;
            let (mut records, next) =
                decode_records(batches.slice_ref(batch), self.next[&partition]).map_err(invalid)?;
            if aborted.is_aborted(&header, batch) {
                records.clear();
            }
            self.print_batch(partition, &records, next);
        }

        Ok(())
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

    /// Advances the position towards `next`, the end of the batch, only over the records that were written.
    fn print_batch(&mut self, partition: i32, records: &[FetchedRecord], next: i64) {
        let topic = &self.args.topic;
        let end = self.ends.get(&partition).copied().unwrap_or(i64::MAX);
        let mut next = next.min(end);
        let mut output = Vec::new();
        for record in records.iter().filter(|record| record.offset < end) {
            if self.is_satisfied() {
                next = record.offset;
                break;
            }
            self.scanned += 1;
            if self.passes_filters(record) {
                self.printed += 1;
                output.extend(self.renderer.render(topic, partition, record));
            }
        }

        match print_bytes(&output) {
            Ok(()) => _ = self.next.insert(partition, next),
            Err(_) => self.is_output_closed = true,
        }
    }

    fn passes_filters(&self, record: &FetchedRecord) -> bool {
        let key = record.key.as_deref();
        let has_key = |wanted: &str| key.is_some_and(|key| readable(key) == wanted);
        let matches = |regex: &regex_lite::Regex| {
            let fields = [key, record.value.as_deref()].into_iter().flatten();
            let headers = record.headers.iter().map(|(name, value)| {
                let value = String::from_utf8_lossy(value.as_deref().unwrap_or_default());
                format!("{name}={value}").into()
            });
            let mut texts = fields.map(String::from_utf8_lossy).chain(headers);
            texts.any(|text| regex.is_match(&text))
        };
        self.args.key.as_deref().is_none_or(has_key) && self.args.grep.as_ref().is_none_or(matches)
    }

    pub(super) fn finish(self) -> Verdict {
        let is_search = self.args.key.is_some() || self.args.grep.is_some();
        let is_in_vain = is_search && self.printed == 0 && !self.args.follow;
        if is_in_vain {
            note(&format!("no match in {}", plural(self.scanned, "record")));
        }
        match (self.has_skipped, is_in_vain) {
            (true, _) => Verdict::SomeFailed,
            (false, true) => Verdict::No,
            (false, false) => Verdict::Yes,
        }
    }
}
