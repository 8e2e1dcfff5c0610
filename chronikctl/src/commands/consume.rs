//! `chronikctl consume`: prints records as they arrive, up to the current end or indefinitely.

mod reader;
mod render;

use chronik_admin::Code;
use regex_lite::Regex;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use self::reader::Reader;
use self::render::{Renderer, Template};
use crate::change;
use crate::cluster::kafka::lookup::Offsets;
use crate::exit::{Failure, Verdict};
use crate::kafka::Kafka;
use crate::output::note;
use crate::records::{Isolation, LogPosition, Member, find_or_suggest};
use crate::session::Session;

pub(crate) use self::render::Record;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Only records with exactly this key; searches all partitions, and exits 10 if there is none
    #[arg(short, long)]
    key: Option<String>,
    /// Only records whose key, value or a header (as NAME=VALUE) matches; exits 10 if there is none
    #[arg(long, value_name = "REGEX", value_parser = Regex::new)]
    grep: Option<Regex>,
    /// Only these partitions
    #[arg(short, long, value_name = "NUMBER,..", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Where to start: start, end, an offset, an age such as 10m, or a time such as 2026-11-21T18:55:40Z or @EPOCH_MS
    #[arg(long, value_name = "POSITION", default_value = "start", value_parser = LogPosition::parse)]
    from: LogPosition,
    /// Start this many offsets before the end of each partition
    #[arg(long, value_name = "COUNT", conflicts_with = "from")]
    last: Option<u32>,
    /// Stop before this position, written as for --from, instead of at the current end
    #[arg(long, value_name = "POSITION", conflicts_with = "follow", value_parser = LogPosition::parse)]
    until: Option<LogPosition>,
    /// Stop after printing this many records
    #[arg(short = 'n', long, value_name = "COUNT")]
    count: Option<u64>,
    /// Wait for new records at the end
    #[arg(short, long)]
    follow: bool,
    /// Whether to print the records of transactions that are open or aborted
    #[arg(long, value_enum, default_value = "read-committed")]
    isolation: Isolation,
    /// Join this consumer group and commit what was read; --from applies only where it has no committed offset
    #[arg(short, long, conflicts_with_all = ["partitions", "last", "key", "grep"])]
    group: Option<String>,
    /// The context's name, to join a group in a protected context in scripts
    #[arg(long, value_name = "CONTEXT", requires = "group")]
    confirm: Option<String>,
    /// Print each record as this template: %t topic, %p partition, %o offset, %k key, %v value, %h headers as
    /// NAME=VALUE pairs, %d time, %T epoch ms, %K and %V sizes, %%, \n, \t, \{. A pipe or file gets the exact bytes
    #[arg(long, value_name = "TEMPLATE", value_parser = Template::parse)]
    format: Option<Template>,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let renderer = Renderer::new(session.settings.printer.format, args.format.clone())?;
    if let Some(group) = &args.group {
        let action = format!("commit offsets of group {group}");
        change::confirm_stream(session, args.confirm.as_deref(), &action)?;
    }

    let mut kafka = session.verified_kafka().await?;
    let topic = find_or_suggest(&mut kafka, &args.topic, "chronikctl topic list").await?;
    let partitions = topic.partitions.iter();
    let mut wanted: Vec<i32> = partitions.map(|known| known.partition_index).collect();
    if let Some(missing) = args
        .partitions
        .iter()
        .find(|partition| !wanted.contains(partition))
    {
        let message = format!("{} has no partition {missing}", args.topic);
        return Err(
            Failure::usage(message).hint(format!("chronikctl topic describe {}", args.topic))
        );
    }

    let mut reader = Reader::new(args, renderer, wanted.len());
    if let Some(group) = &args.group {
        let member = Member::new(group, &args.topic);
        read_in_group(session, args, kafka, member, &mut reader).await?;
    } else {
        wanted
            .retain(|partition| args.partitions.is_empty() || args.partitions.contains(partition));
        reader.assign(&mut kafka, &wanted, &Offsets::new()).await?;
        while !reader.is_done() {
            reader.poll(&mut kafka).await?;
        }
    }

    Ok(reader.finish())
}

/// Reads as a member of a group. However that ends, commits what was printed and leaves the group.
async fn read_in_group(
    session: &Session,
    args: &Args,
    mut kafka: Kafka,
    mut member: Member<'_>,
    reader: &mut Reader<'_>,
) -> Result<(), Failure> {
    let listen = |kind| {
        signal(kind).map_err(|error| {
            Failure::new(Code::Internal, format!("cannot handle signals: {error}"))
        })
    };
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let stopped = || {
        if args.follow {
            Ok(())
        } else {
            Err(Failure::interrupted("interrupted before the end"))
        }
    };

    let outcome = tokio::select! {
        outcome = read_assignments(&mut kafka, &mut member, reader) => outcome,
        _ = interrupt.recv() => stopped(),
        _ = terminate.recv() => stopped(),
    };

    // A cancelled request leaves its response on the old connections.
    drop(kafka);
    let leave = async {
        let mut kafka = session.verified_kafka().await?;
        member.leave(&mut kafka, reader.positions()).await
    };
    let left = timeout(session.settings.timeouts.call * 3, leave).await;
    let late = |_| {
        Err(Failure::new(
            Code::Deadline,
            "the coordinator did not respond",
        ))
    };
    let left = left.unwrap_or_else(late);
    if left.is_err() {
        note("warning: the group may deliver the last records again");
    }

    outcome.and(left)
}

/// Joins the group again after each rebalance, until the reader is done.
async fn read_assignments(
    kafka: &mut Kafka,
    member: &mut Member<'_>,
    reader: &mut Reader<'_>,
) -> Result<(), Failure> {
    loop {
        let (partitions, committed) = member.join(kafka).await?;
        let partition_count = reader.partition_count();
        reader.assign(kafka, &partitions, &committed).await?;
        loop {
            if reader.is_done() {
                return Ok(());
            }
            reader.poll(kafka).await?;
            let is_stable = member.heartbeat(kafka, reader.positions()).await?;
            // Only a rebalance assigns partitions that were added to the topic.
            if !is_stable || reader.partition_count() != partition_count {
                break;
            }
        }

        if reader.is_done() {
            return Ok(());
        }

        if !member.commit(kafka, reader.positions()).await? {
            note(
                "warning: the group rebalanced before the commit; it may deliver the last records again",
            );
        }
        reader.revoke();
    }
}
