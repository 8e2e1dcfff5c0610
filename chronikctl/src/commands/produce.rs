//! `chronikctl produce`: produces each input line as a record and waits for every acknowledgement.

mod dump;

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::Code;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use self::dump::{DumpReader, Uncommitted};
use super::CommandOutput;
use super::topic::{find, leaders};
use crate::clock;
use crate::exit::{Failure, Verdict};
use crate::kafka::{self, Kafka, check, is_retriable, topic_name};
use crate::output::{
    Cell, Column, PROGRESS_DELAY, Progress, Report, Rows, Table, Tone, note, plural,
};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Key of every record
    #[arg(short, long)]
    key: Option<String>,
    /// The partition; by default chosen by key, or round-robin without a key
    #[arg(short, long, value_name = "NUMBER")]
    partition: Option<i32>,
    /// Read this file instead of standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The input is an export of `chronik-server wal dump`; records keep key, headers, time and partition
    #[arg(long, conflicts_with = "key", requires = "uncommitted")]
    from_dump: bool,
    /// What to do with exported records that are not known to be committed
    #[arg(long, value_name = "ACTION", requires = "from_dump")]
    uncommitted: Option<Uncommitted>,
    /// Print a row for each batch
    #[arg(short, long)]
    verbose: bool,
}

/// The acknowledged records.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct Produced {
    topic: String,
    records: u64,
    batches: Vec<Batch>,
    /// Number of unacknowledged records, and the error.
    failed: u64,
    error: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct Batch {
    partition: i32,
    base_offset: i64,
    records: u64,
}

/// Records of the input that are sent together.
struct InputBatch {
    /// The partition that the input names; `--partition` overrides it.
    partition: Option<i32>,
    records: u64,
    encoded: Bytes,
}

type Record = (Option<Bytes>, Option<Bytes>);

const PRODUCE: i16 = 8;
/// acks=all: wait for the whole ISR.
const ALL_REPLICAS: i16 = -1;
/// Kafka's error codes for a timeout, and for too few replicas after the leader appended the batch.
const MAYBE_APPENDED: [i16; 2] = [7, 20];
const BATCH_RECORDS: usize = 1000;
const BATCH_BYTES: usize = 512 << 10;
const READ_BUFFER_BYTES: usize = 512 << 10;
/// Retry interval while a partition has no leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const COLUMNS: [Column; 3] = [
    Column::number("partition"),
    Column::number("offset"),
    Column::number("records"),
];

pub(crate) async fn run(session: &Session, args: &Args) -> Result<CommandOutput, Failure> {
    let context = &session.settings.context;
    if context.read_only {
        let message = format!("READ_ONLY: context {} is read-only", context.name);
        return Err(Failure::new(Code::Blocked, message));
    }
    let input: Box<dyn Read> =
        match &args.file {
            None => Box::new(io::stdin()),
            Some(file) => Box::new(File::open(file).map_err(|error| {
                Failure::usage(format!("cannot read {}: {error}", file.display()))
            })?),
        };
    let mut input = BufReader::with_capacity(READ_BUFFER_BYTES, input);
    // Do not interleave a progress count with lines that the user is typing.
    let is_typed = args.file.is_none() && io::stdin().is_terminal();
    let begun = Instant::now();
    let mut progress = Progress::new();
    let mut kafka = session.verified_kafka().await?;
    let mut produced = Produced {
        topic: args.topic.clone(),
        ..Produced::default()
    };
    let mut dump = DumpReader::new(args.uncommitted.unwrap_or(Uncommitted::Include));
    let mut read_batch = || match args.from_dump {
        true => dump.next_batch(&mut input),
        false => Ok(next_batch(&mut input, args.key.as_deref())?.map(encode_lines)),
    };
    while let Some(batch) = read_batch()? {
        match send(session, &mut kafka, args, produced.batches.len(), &batch).await {
            Ok((partition, base_offset)) => {
                let records = batch.records;
                produced.records += records;
                produced.batches.push(Batch {
                    partition,
                    base_offset,
                    records,
                });
                if !is_typed && begun.elapsed() >= PROGRESS_DELAY {
                    progress.show(&acknowledged(&produced));
                }
            }
            Err(failure) if produced.records == 0 => return Err(failure),
            Err(failure) => {
                produced.failed = batch.records;
                produced.error = Some(failure.error.message);
                break;
            }
        }
    }
    progress.end();
    if let Some(summary) = dump.describe_uncommitted() {
        note(&summary);
    }
    Ok(report(&kafka.cluster_id, &produced, args.verbose).into())
}

/// Returns the lines available now, up to a limit, or none at the end of the input. Does not wait for another line
/// while there are lines to send.
fn next_batch(
    input: &mut BufReader<Box<dyn Read>>,
    key: Option<&str>,
) -> Result<Option<Vec<Record>>, Failure> {
    let mut batch: Vec<Record> = Vec::new();
    let mut bytes = 0;
    loop {
        let mut line = Vec::new();
        let read = input.read_until(b'\n', &mut line);
        let read =
            read.map_err(|error| Failure::usage(format!("cannot read the input: {error}")))?;
        if read == 0 {
            return Ok((!batch.is_empty()).then_some(batch));
        }
        if line.ends_with(b"\n") {
            line.pop();
        }
        bytes += line.len();
        let key = key.map(|key| Bytes::copy_from_slice(key.as_bytes()));
        batch.push((key, Some(line.into())));
        let is_full = batch.len() >= BATCH_RECORDS || bytes >= BATCH_BYTES;
        if is_full || !input.buffer().contains(&b'\n') {
            return Ok(Some(batch));
        }
    }
}

fn encode_lines(records: Vec<Record>) -> InputBatch {
    let now = i64::try_from(clock::wall_ms()).unwrap_or(i64::MAX);
    InputBatch {
        partition: None,
        records: records.len() as u64,
        encoded: kafka::encode(&records, now),
    }
}

/// Sends one batch to one partition, retrying only if the batch cannot have been appended.
async fn send(
    session: &Session,
    kafka: &mut Kafka,
    args: &Args,
    batch_number: usize,
    batch: &InputBatch,
) -> Result<(i32, i64), Failure> {
    let deadline = Instant::now() + session.settings.timeouts.call;
    loop {
        let outcome = attempt(kafka, args, batch_number, batch).await;
        match outcome {
            Ok(done) => return Ok(done),
            Err((failure, may_retry)) if !may_retry || Instant::now() >= deadline => {
                return Err(failure);
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn attempt(
    kafka: &mut Kafka,
    args: &Args,
    batch_number: usize,
    batch: &InputBatch,
) -> Result<(i32, i64), (Failure, bool)> {
    let topic = match find(kafka, &args.topic).await {
        Ok(topic) => topic,
        // The cluster may auto-create topics that producers name, depending on its configuration.
        Err(failure) if failure.error.code == Code::NotFound => {
            let made = kafka.request_auto_create(&args.topic).await;
            made.map_err(|failure| (failure, false))?;
            return Err((failure, true));
        }
        Err(failure) => return Err((failure, true)),
    };
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    let round_robin = || i32::try_from(batch_number).unwrap_or(0) % count.max(1);
    let by_key = args
        .key
        .as_ref()
        .map(|key| kafka::for_key(key.as_bytes(), count));
    let partition = args
        .partition
        .or(batch.partition)
        .or(by_key)
        .unwrap_or_else(round_robin);
    if partition >= count {
        let message = format!(
            "{} has no partition {partition}: its partition count is {count}",
            args.topic
        );
        return Err((Failure::usage(message), false));
    }
    let leader = leaders(&topic).get(&partition).copied().ok_or_else(|| {
        let message = format!("{}/{partition} has no leader", args.topic);
        let failure = Failure::new(Code::NoLeader, message);
        let hint = format!("chronikctl raft status --group {}/{partition}", args.topic);
        (failure.hint(hint), true)
    })?;
    let data = PartitionProduceData::default()
        .with_index(partition)
        .with_records(Some(batch.encoded.clone()));
    let data = TopicProduceData::default()
        .with_name(topic_name(&args.topic))
        .with_partition_data(vec![data]);
    let request = ProduceRequest::default()
        .with_acks(ALL_REPLICAS)
        .with_timeout_ms(kafka.timeout_ms())
        .with_topic_data(vec![data]);
    let response = kafka.call(leader, PRODUCE, &request).await;
    let response = response.map_err(|failure| (failure, false))?;
    let responses = response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partition_responses);
    let Some(response) = responses.into_iter().next() else {
        return Err((
            Failure::new(Code::Internal, "the produce response contains no partition"),
            false,
        ));
    };
    let message = response
        .error_message
        .as_ref()
        .map(|message| message.to_string());
    let what = format!("{}/{partition}", args.topic);
    check(response.error_code, &what, message.as_deref()).map_err(|failure| {
        // The batch may have been appended: a retry could duplicate it.
        let maybe_appended = MAYBE_APPENDED.contains(&response.error_code);
        let was_rejected = is_retriable(response.error_code) && !maybe_appended;
        (failure, was_rejected)
    })?;
    Ok((partition, response.base_offset))
}

fn acknowledged(produced: &Produced) -> String {
    let records = plural(produced.records, "record");
    format!("{records} produced to {}", produced.topic)
}

fn report(cluster_id: &str, produced: &Produced, verbose: bool) -> Report {
    let mut report = Report::of("Produced", cluster_id, produced);
    report.rows = Rows::Field("batches");
    let headline = (Tone::Good, acknowledged(produced));
    report.headlines.push(headline);
    if verbose {
        let mut table = Table::new(&COLUMNS);
        for batch in &produced.batches {
            let row: Vec<Cell> = vec![
                batch.partition.into(),
                batch.base_offset.into(),
                batch.records.into(),
            ];
            table.row(row);
        }
        report.tables.push(table);
    }
    if let Some(error) = &produced.error {
        report.headlines.push((
            Tone::Bad,
            format!(
                "{} not acknowledged: {error}",
                plural(produced.failed, "record")
            ),
        ));
        report.verdict = Verdict::SomeFailed;
    }
    report
}
