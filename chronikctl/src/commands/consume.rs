//! `chronikctl consume`: prints records as they arrive, up to the current end or indefinitely.

mod reader;
mod render;
mod resend;
mod selection;
mod signals;
mod stale;

use chronik_admin::{Code, Override};
use clap::builder::NonEmptyStringValueParser;
use regex_lite::Regex;
use tokio::time::timeout;
use uuid::Uuid;

use self::reader::{Reader, Sink};
use self::render::{Renderer, Template};
use self::selection::Selection;
use self::signals::StopSignals;
use super::CommandOutput;
use crate::args::{Consent, override_flags};
use crate::change;
use crate::cluster::kafka::lookup::{Offsets, partitions_on};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::note;
use crate::records::{
    self, FormatArgs, Isolation, LogPosition, Member, OffsetSet, find_or_suggest,
};
use crate::session::Session;

pub(crate) use self::render::Record;
pub(crate) use self::resend::Resent;

const REPLAY: &str = "Replay";
const CONSISTENCY: &str = "Consistency";

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Only records with exactly this key; searches all partitions, and exits 10 if there is none
    #[arg(short, long)]
    key: Option<String>,
    /// Only records whose key, value or a header matches; a header is NAME=VALUE. Exits 10 if there is none
    #[arg(long, value_name = "REGEX", value_parser = Regex::new)]
    grep: Option<Regex>,
    /// Only records for which this jq expression is true, such as '.value.total > 100'; exits 10 if there is none. It sees
    /// the decoded .key and .value, .headers.NAME, .partition, .offset, .timestamp, .timestamp_ms, and .error if decoding failed
    #[arg(
        long = "where",
        value_name = "JQ",
        alias = "jq",
        conflicts_with = "group"
    )]
    condition: Option<String>,
    /// Only these partitions
    #[arg(long = "partition", value_name = "NUMBER,..", value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Where to start: start, end, an offset, an age such as 10m, or a time; a time is written as 2026-11-21T18:55:40Z or @EPOCH_MS
    #[arg(long, value_name = "POSITION", default_value = "start", value_parser = LogPosition::parse)]
    from: LogPosition,
    /// Start this many offsets before the end; each partition counts by itself
    #[arg(long, value_name = "COUNT", conflicts_with = "from")]
    last: Option<u32>,
    /// Stop before this position; it is written as for --from, and is the current end by default
    #[arg(long, value_name = "POSITION", conflicts_with = "follow", value_parser = LogPosition::parse)]
    until: Option<LogPosition>,
    /// Only the records at these partitions and offsets, such as 0:17,2:100-199
    #[arg(long, value_name = "PARTITION:OFFSET,..", value_parser = OffsetSet::parse, help_heading = REPLAY,
          conflicts_with_all = ["partitions", "from", "last", "until", "follow", "group"])]
    records: Option<OffsetSet>,
    /// Stop after printing this many records
    #[arg(short = 'n', long = "limit", value_name = "COUNT")]
    count: Option<u64>,
    /// Wait for new records at the end
    #[arg(short, long)]
    follow: bool,
    /// Whether to print the records of transactions that are open or aborted
    #[arg(long, value_enum, default_value = "read-committed", help_heading = CONSISTENCY)]
    isolation: Isolation,
    /// Join this consumer group and commit what was read; --from applies only where it has no committed offset
    #[arg(short, long, conflicts_with_all = ["partitions", "last", "key", "grep"])]
    group: Option<String>,
    /// Print each record as this template: %t topic, %p partition, %o offset, %k key, %v value, %h headers as
    /// NAME=VALUE pairs, %d time, %T epoch ms, %K and %V sizes, %%, \n, \t, \{. A pipe or file gets the exact bytes,
    /// unless they were decoded
    #[arg(long, value_name = "TEMPLATE", value_parser = Template::parse, help_heading = "Formats")]
    format: Option<Template>,
    /// Read this node's replicas instead of the leaders, which works without a quorum; needs --stale
    #[arg(long = "node", value_name = "NODE", requires = "stale", help_heading = CONSISTENCY, conflicts_with_all = ["group", "follow", "resend_to"])]
    from_node: Option<i32>,
    /// Accept that the replicas of --node may lack the newest records
    #[arg(long, requires = "from_node", help_heading = CONSISTENCY, conflicts_with_all = ["group", "follow", "resend_to"])]
    stale: bool,
    /// Replay the selected records to this topic instead of printing them: copies keys, values and headers byte for byte, and adds the header chronik.resent-from
    #[arg(long, value_name = "TOPIC", aliases = ["replay-to", "copy-to"], value_parser = NonEmptyStringValueParser::new(), help_heading = REPLAY,
          conflicts_with_all = ["group", "follow", "format"])]
    resend_to: Option<String>,
    /// With --resend-to: send each record to the partition with the same number, instead of choosing one by its key
    #[arg(long, requires = "resend_to", help_heading = REPLAY)]
    keep_partition: bool,
    /// With --resend-to: exit 12 unless the source has this id. The dashboard passes that of the marked messages
    #[arg(long, value_name = "UUID", requires = "resend_to", hide = true, value_parser = Uuid::parse_str)]
    topic_id: Option<Uuid>,
    #[command(flatten)]
    formats: FormatArgs,
    #[command(flatten)]
    consent: Consent,
}

impl Args {
    fn has_filter(&self) -> bool {
        self.key.is_some() || self.grep.is_some() || self.condition.is_some()
    }
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<CommandOutput, Failure> {
    if let Some(target) = &args.resend_to {
        let report = Box::pin(resend::run(session, args, target)).await?;
        return Ok(report.into());
    }
    if args.consent.dry_run {
        return Err(Failure::usage("--dry-run applies only to --resend-to"));
    }

    let renderer = Renderer::new(session.settings.printer.format, args.format.clone())?;
    let selection = Selection::new(session, args)?;
    if let Some(group) = &args.group {
        let action = format!("commit offsets of group {group}");
        change::confirm_stream(session, args.consent.confirm.as_deref(), &action)?;
    }

    let mut kafka = match session.verified_kafka().await {
        Err(failure) if args.stale && failure.error.retryable => {
            note(
                "a secured node that has restarted without a quorum admits only a super user's certificate; see docs/recovery.md",
            );
            return Err(failure);
        }
        connected => connected?,
    };
    let topic = find_or_suggest(&mut kafka, &args.topic, "chronikctl topic list").await?;
    let mut wanted = select_partitions(args, topic.partitions.len())?;
    let mut reader = Reader::new(
        args,
        selection,
        Sink::Print(renderer),
        topic.partitions.len(),
    );
    if let Some(node) = args.from_node {
        let hosted = partitions_on(&topic, node);
        let readable = stale::select_replicas(&kafka, &args.topic, node, &wanted, &hosted)?;
        if readable.len() < wanted.len() {
            reader.mark_incomplete();
        }
        wanted = readable;
    }

    if let Some(group) = &args.group {
        let member = Member::new(group, &args.topic);
        read_in_group(session, args, kafka, member, &mut reader).await?;
    } else {
        reader.assign(&mut kafka, &wanted, &Offsets::new()).await?;
        while !reader.is_done() {
            reader.poll(&mut kafka).await?;
        }
    }

    if let Some(node) = args.from_node {
        stale::report_ends(&args.topic, node, reader.log_ends());
    }
    Ok(CommandOutput::Printed(reader.finish()))
}

/// Returns the partitions that the flags name, or else all of them.
fn select_partitions(args: &Args, partition_count: usize) -> Result<Vec<i32>, Failure> {
    let named = match &args.records {
        Some(records) => records.partitions(),
        None => args.partitions.clone(),
    };
    records::select_partitions(&args.topic, partition_count, &named)
}

/// Reads as a member of a group. However that ends, commits what was printed and leaves the group.
async fn read_in_group(
    session: &Session,
    args: &Args,
    mut kafka: Kafka,
    mut member: Member<'_>,
    reader: &mut Reader<'_>,
) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let outcome = tokio::select! {
        outcome = read_assignments(&mut kafka, &mut member, reader) => outcome,
        () = signals.receive() => {
            if args.follow {
                Ok(())
            } else {
                Err(Failure::interrupted("interrupted before the end"))
            }
        }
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
