//! `chronikctl produce`: produces each input line as a record and waits for every acknowledgement.

mod input;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Instant;

use bytes::Bytes;
use chronik_records::{BatchBuilder, Compression, Header};

use self::input::{DumpRecords, Encoders, Input, InputRecord};
use super::CommandOutput;
use crate::change;
use crate::clock;
use crate::exit::{Failure, Verdict};
use crate::kafka;
use crate::output::{
    Cell, Column, PROGRESS_DELAY, Progress, Report, Rows, Table, Tone, note, plural,
};
use crate::records::{FormatArgs, Produced, Producer, Unsent, find_or_suggest};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic, which must exist
    topic: String,
    /// Key of every record
    #[arg(short, long, group = "keys")]
    key: Option<String>,
    /// Each line is a key, this separator and a value; \t is a tab
    #[arg(short = 'K', long, value_name = "TEXT", group = "keys", value_parser = parse_separator)]
    key_separator: Option<String>,
    /// Add this header to every record; may be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<(String, String)>,
    /// Send empty values as null, which deletes the key from a compacted topic
    #[arg(short = 'Z', long)]
    tombstones: bool,
    /// Compress the batches
    #[arg(short = 'z', long, value_name = "CODEC", default_value = "none")]
    compression: Codec,
    /// The partition; by default chosen by key, or round-robin without a key
    #[arg(long, value_name = "NUMBER")]
    partition: Option<i32>,
    /// Read this file instead of standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Each line is a record as `consume -o jsonl` prints it: value, and optionally key, headers, timestamp_ms, partition
    #[arg(long, group = "keys")]
    json: bool,
    /// The input is an export of `chronik-server wal dump`, of which these records are sent; they keep key, headers, time and partition
    #[arg(long, value_name = "WHICH", group = "keys")]
    from_dump: Option<DumpRecords>,
    /// The context's name, to produce to a protected context in scripts
    #[arg(long, value_name = "CONTEXT")]
    confirm: Option<String>,
    /// Print a row for each batch
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    formats: FormatArgs,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Compression {
        match codec {
            Codec::None => Compression::None,
            Codec::Gzip => Compression::Gzip,
            Codec::Snappy => Compression::Snappy,
            Codec::Lz4 => Compression::Lz4,
            Codec::Zstd => Compression::Zstd,
        }
    }
}

fn parse_separator(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err(r"the separator is empty; try : or '\t'"),
        _ => Ok(text.replace(r"\t", "\t")),
    }
}

fn parse_header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

const COLUMNS: [Column; 3] = [
    Column::number("partition"),
    Column::number("offset"),
    Column::number("records"),
];

pub(crate) async fn run(session: &Session, args: &Args) -> Result<CommandOutput, Failure> {
    let encoders = Encoders::new(&session.settings, args)?;
    let source = open_input(args, &encoders)?;

    let action = format!("produce to {}", args.topic);
    change::confirm_stream(session, args.confirm.as_deref(), &action)?;
    let mut kafka = session.verified_kafka().await?;
    let create = format!("chronikctl topic create {}", args.topic);
    let topic = find_or_suggest(&mut kafka, &args.topic, &create).await?;
    let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);

    // Do not interleave a progress count with lines that the user is typing.
    let is_typed = args.file.is_none() && io::stdin().is_terminal();
    if is_typed {
        note("type one record per line; Ctrl-D ends the input");
    }

    let shows_batches = args.verbose || !session.settings.printer.is_human_readable();
    let begun = Instant::now();
    let mut progress = Progress::new();
    let mut produced = Produced::new(&args.topic);
    let mut producer = Producer::start(&mut kafka).await;
    let mut input = Input::new(args, &encoders, source);
    for round_robin in (0..partitions.max(1)).cycle() {
        let chunk = input.read_chunk()?;
        if chunk.is_empty() {
            break;
        }

        let expected = produced.records + chunk.len() as u64;
        let sent = match encode_batches(args, &chunk, partitions, round_robin) {
            Ok(mut unsent) => producer.send(&mut kafka, &mut unsent, &mut produced).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = sent {
            if produced.records == 0 {
                return Err(failure);
            }
            produced.failed = expected - produced.records;
            produced.error = Some(failure.error.message);
            break;
        }

        if !shows_batches {
            produced.batches.clear();
        }
        if !is_typed && begun.elapsed() >= PROGRESS_DELAY {
            progress.show(&acknowledged(&produced));
        }
    }

    progress.end();
    if let Some(summary) = input.describe_uncommitted() {
        note(&summary);
    }
    Ok(report(&kafka.cluster_id, &produced, args.verbose).into())
}

/// A regular file is first checked against the schema as a whole, so that a typo in it produces nothing.
fn open_input(args: &Args, encoders: &Encoders) -> Result<File, Failure> {
    let unreadable = |error: io::Error| match &args.file {
        Some(file) => Failure::usage(format!("cannot read {}: {error}", file.display())),
        None => Failure::usage(format!("cannot read the input: {error}")),
    };
    let opened = match &args.file {
        Some(file) => File::open(file),
        None => io::stdin().as_fd().try_clone_to_owned().map(File::from),
    };
    let mut source = opened.map_err(unreadable)?;

    if encoders.has_format() && source.metadata().map_err(unreadable)?.is_file() {
        let start = source.stream_position().map_err(unreadable)?;
        Input::new(args, encoders, &source).check_all()?;
        source.seek(SeekFrom::Start(start)).map_err(unreadable)?;
    }
    Ok(source)
}

/// Builds one batch for each partition that gets records.
fn encode_batches(
    args: &Args,
    chunk: &[InputRecord],
    partitions: i32,
    round_robin: i32,
) -> Result<Unsent, Failure> {
    let now = i64::try_from(clock::wall_ms()).unwrap_or(i64::MAX);
    let mut batches: BTreeMap<i32, (u64, BatchBuilder)> = BTreeMap::new();
    for record in chunk {
        let key = record.key.as_deref();
        let named = args.partition.or(record.partition);
        let by_key = || key.map(|key| kafka::partition_for_key(key, partitions));
        let partition = named.or_else(by_key).unwrap_or(round_robin);
        if !(0..partitions).contains(&partition) {
            let failure = Failure::usage(format!(
                "{} has no partition {partition}: its partition count is {partitions}",
                args.topic
            ));
            return Err(match args.partition {
                Some(_) => failure,
                None => failure
                    .hint("to partition by key, filter the input with jq -c 'del(.partition)'"),
            });
        }

        let headers = record.headers.iter();
        let headers: Vec<Header<'_>> = headers
            .map(|(name, value)| (name.as_slice(), value.as_deref()))
            .collect();
        let timestamp_ms = record.timestamp_ms.unwrap_or(now);
        let (records, batch) = batches.entry(partition).or_default();
        batch.push(timestamp_ms, key, record.value.as_deref(), &headers);
        *records += 1;
    }

    let encoded = batches.into_iter().map(|(partition, (records, batch))| {
        let batch = batch.build_compressed(args.compression.into());
        (partition, (records, Bytes::from(batch)))
    });
    Ok(encoded.collect())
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
