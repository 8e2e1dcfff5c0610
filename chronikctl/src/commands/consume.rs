//! `chronikctl consume`: prints records as they arrive, up to the current end or indefinitely.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{BrokerId, FetchRequest};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use super::position::LogPosition;
use super::topic::{EARLIEST, LATEST, Offsets, find, leaders, offsets_with_retry, require_offsets};
use crate::clock;
use crate::exit::{Failure, Verdict};
use crate::kafka::{FetchedRecord, Kafka, check, decode, is_retriable, topic_name};
use crate::output::{Format, note, print};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Only these partitions
    #[arg(short, long, value_name = "NUMBER,..", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Where to start: start, end, an offset, or a time such as 2026-11-21T18:55:40Z or @EPOCH_MS
    #[arg(long, value_name = "POSITION", default_value = "start", value_parser = LogPosition::parse)]
    from: LogPosition,
    /// Stop after this many records
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<u64>,
    /// Wait for new records at the end
    #[arg(short, long)]
    follow: bool,
}

/// One record in JSON; data that is not text is hex-encoded.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Record<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: String,
    key: Option<String>,
    value: Option<String>,
    headers: BTreeMap<&'a str, Option<String>>,
}

const FETCH: i16 = 11;
const FETCH_BYTES: i32 = 1 << 20;
/// Maximum fetch wait when only one broker is polled.
const WAIT: Duration = Duration::from_millis(500);
/// Maximum fetch wait when other brokers are polled after this one.
const SHORT_WAIT: Duration = Duration::from_millis(50);
/// Retry interval while a partition has no leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Kafka's OFFSET_OUT_OF_RANGE error code.
const OUT_OF_RANGE: i16 = 1;

/// The progress of the consumer.
struct Consumer<'a> {
    session: &'a Session,
    args: &'a Args,
    next: Offsets,
    /// The offsets at which to stop; empty when following.
    ends: Offsets,
    left: u64,
    /// Whether everything requested can be read.
    verdict: Verdict,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let format = session.settings.printer.format;
    if matches!(format, Format::Json | Format::Yaml) {
        let message = "records are a stream, which -o json and -o yaml cannot represent";
        return Err(Failure::usage(message).hint("-o jsonl"));
    }
    let mut kafka = session.verified_kafka().await?;
    let mut consumer = start_consumer(session, args, &mut kafka).await?;
    let mut leaderless_since: Option<Instant> = None;
    while consumer.left > 0 && !consumer.is_at_end() {
        let topic = find(&mut kafka, &args.topic).await?;
        let led = leaders(&topic);
        let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
        for partition in consumer.unfinished() {
            if let Some(leader) = led.get(&partition) {
                by_leader.entry(*leader).or_default().push(partition);
            }
        }
        if by_leader.is_empty() {
            let since = *leaderless_since.get_or_insert_with(Instant::now);
            if !args.follow && since.elapsed() >= session.settings.timeouts.call {
                for partition in consumer.unfinished() {
                    let (topic, from) = (&args.topic, consumer.next[&partition]);
                    note(&format!(
                        "warning: {topic}/{partition} has no leader: skipping its records from offset {from}"
                    ));
                }
                return Ok(Verdict::SomeFailed);
            }
            sleep(POLL_INTERVAL).await;
        } else {
            leaderless_since = None;
        }
        let wait = if by_leader.len() == 1 {
            WAIT
        } else {
            SHORT_WAIT
        };
        for (leader, partitions) in by_leader {
            let request = consumer.request(&partitions, wait);
            let response = kafka.call(leader, FETCH, &request).await?;
            check(response.error_code, &args.topic, None)?;
            let data = response
                .responses
                .into_iter()
                .flat_map(|topic| topic.partitions);
            for partition in data {
                if consumer.print_records(partition)?.is_none() {
                    return Ok(consumer.verdict);
                }
            }
        }
    }
    Ok(consumer.verdict)
}

async fn start_consumer<'a>(
    session: &'a Session,
    args: &'a Args,
    kafka: &mut Kafka,
) -> Result<Consumer<'a>, Failure> {
    let topic = find(kafka, &args.topic).await?;
    let partitions = topic.partitions.iter();
    let mut wanted: Vec<i32> = partitions.map(|known| known.partition_index).collect();
    if let Some(missing) = args.partitions.iter().find(|one| !wanted.contains(one)) {
        let message = format!("{} has no partition {missing}", args.topic);
        return Err(
            Failure::usage(message).hint(format!("chronikctl topic describe {}", args.topic))
        );
    }
    wanted.retain(|partition| args.partitions.is_empty() || args.partitions.contains(partition));
    let start = offsets_with_retry(kafka, &args.topic, &wanted, EARLIEST).await?;
    let unreachable: Vec<i32> = wanted
        .extract_if(.., |one| !start.contains_key(one))
        .collect();
    for partition in &unreachable {
        let name = format!("{}/{partition}", args.topic);
        note(&format!(
            "warning: the leader of {name} is unreachable: skipping its records"
        ));
    }
    let end = require_offsets(kafka, &args.topic, &wanted, LATEST).await?;
    let next = match args.from {
        LogPosition::Start => start,
        LogPosition::End => end.clone(),
        LogPosition::Offset(offset) => wanted
            .iter()
            .map(|partition| (*partition, offset))
            .collect(),
        LogPosition::Time(ms) => {
            let at = require_offsets(kafka, &args.topic, &wanted, ms).await?;
            let at = |partition| at.get(partition).copied().filter(|at| *at >= 0);
            // If no record is that recent, start at the end.
            let positions = end.iter();
            let positions =
                positions.map(|(partition, end)| (*partition, at(partition).unwrap_or(*end)));
            positions.collect()
        }
    };
    Ok(Consumer {
        session,
        args,
        next,
        ends: if args.follow { Offsets::new() } else { end },
        left: args.count.unwrap_or(u64::MAX),
        verdict: match unreachable.is_empty() {
            true => Verdict::Yes,
            false => Verdict::SomeFailed,
        },
    })
}

impl Consumer<'_> {
    fn is_at_end(&self) -> bool {
        self.unfinished().is_empty()
    }

    /// Partitions that have something left to read.
    fn unfinished(&self) -> Vec<i32> {
        let is_open = |(partition, next): &(&i32, &i64)| {
            self.args.follow || self.ends.get(partition).is_some_and(|end| *next < end)
        };
        self.next
            .iter()
            .filter(is_open)
            .map(|(partition, _)| *partition)
            .collect()
    }

    fn request(&self, partitions: &[i32], wait: Duration) -> FetchRequest {
        let requested = partitions.iter().map(|partition| {
            FetchPartition::default()
                .with_partition(*partition)
                .with_current_leader_epoch(-1)
                .with_fetch_offset(self.next[partition])
                .with_log_start_offset(-1)
                .with_partition_max_bytes(FETCH_BYTES)
        });
        let requested = FetchTopic::default()
            .with_topic(topic_name(&self.args.topic))
            .with_partitions(requested.collect());
        FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX))
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES * 16)
            .with_session_epoch(-1)
            .with_topics(vec![requested])
    }

    /// Prints a partition's fetched records; `None` once the output is closed or the requested count is reached.
    fn print_records(&mut self, data: PartitionData) -> Result<Option<()>, Failure> {
        let (partition, number) = (data.partition_index, data.error_code);
        if is_retriable(number) && number != OUT_OF_RANGE {
            // The next round fetches from the then current leader.
            return Ok(Some(()));
        }
        let what = format!("{}/{partition}", self.args.topic);
        check(number, &what, None)?;
        let from = self.next[&partition];
        let (records, next) = decode(data.records.unwrap_or_default(), from).map_err(|error| {
            Failure::new(chronik_admin::Code::Internal, format!("{what}: {error}"))
        })?;
        let end = self.ends.get(&partition).copied().unwrap_or(i64::MAX);
        let mut text = String::new();
        for record in records.iter().filter(|record| record.offset < end) {
            if self.left == 0 {
                break;
            }
            self.left -= 1;
            text.push_str(&self.line(partition, record));
        }
        self.next.insert(partition, next);
        if print(&text).is_err() || self.left == 0 {
            return Ok(None);
        }
        Ok(Some(()))
    }

    fn line(&self, partition: i32, record: &FetchedRecord) -> String {
        let shown = |bytes: &Option<bytes::Bytes>| bytes.as_deref().map(readable);
        let (key, value) = (shown(&record.key), shown(&record.value));
        let timestamp = clock::rfc3339(record.timestamp_ms.max(0).unsigned_abs());
        let text = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        match self.session.settings.printer.format {
            Format::Jsonl => {
                let headers = record.headers.iter();
                let row = Record {
                    topic: &self.args.topic,
                    partition,
                    offset: record.offset,
                    timestamp,
                    key,
                    value,
                    headers: headers
                        .map(|(name, value)| (name.as_str(), shown(value)))
                        .collect(),
                };
                let row = serde_json::to_string(&row).expect("a record serializes to JSON");
                format!("{row}\n")
            }
            Format::Tsv => {
                let flat = |text: String| text.replace(['\t', '\n', '\r'], " ");
                let (key, value) = (flat(text(key)), flat(text(value)));
                format!(
                    "{partition}\t{}\t{timestamp}\t{key}\t{value}\n",
                    record.offset
                )
            }
            Format::Wide => {
                format!(
                    "{partition}  {}  {timestamp}  {}  {}\n",
                    record.offset,
                    text(key),
                    text(value)
                )
            }
            _ => format!("{}\n", text(value)),
        }
    }
}

/// Returns text unchanged, and anything else as hex.
fn readable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("0x{digits}")
        }
    }
}
