//! `chronikctl group seek`: resets the committed offsets of a consumer group without members.

use std::path::PathBuf;

use chronik_admin::{CheckCode, Code, Override};
use clap::ArgGroup;
use schemars::JsonSchema;
use serde::Serialize;

use super::export;
use crate::args::{Consent, integer, override_flags};
use crate::change::items::{Item, worst};
use crate::change::offsets::{self, Move, describe_offset, find_offset};
use crate::change::topics::PlannedTopics;
use crate::change::{self, Plan};
use crate::cluster::groups::requests::{TopicOffsets, committed, find_and_describe, read_commits};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Cell, Column, Report, Rows, Table, Warning};
use crate::records::{LogPosition, ResolvedOffset};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("destination").args(["to", "to_group", "to_file"]).required(true))]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    /// Only this topic; defaults to all topics in which the group has committed offsets
    #[arg(long, alias = "topics", value_name = "TOPIC")]
    topic: Option<String>,
    /// Only this partition of the topic
    #[arg(long, value_name = "NUMBER", requires = "topic")]
    partition: Option<i32>,
    /// Target: start, end, an offset, +N or -N from the committed offset, an age such as 10m, or a time such as 2026-11-21T19:55:40+01:00 or @EPOCH_MS
    #[arg(long, value_name = "POSITION", allow_negative_numbers = true, value_parser = Target::parse)]
    to: Option<Target>,
    /// Copy the committed offsets of this group
    #[arg(long, value_name = "GROUP")]
    to_group: Option<String>,
    /// Take the offsets from a file that `group export` wrote on this cluster
    #[arg(long, value_name = "FILE")]
    to_file: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
}

/// Where `--to` moves the committed offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Absolute(LogPosition),
    /// This many offsets after the committed offset, or before it if negative.
    Relative(i64),
}

/// The old and new committed offset of each partition.
#[derive(Serialize, JsonSchema)]
pub(crate) struct OffsetReset {
    items: Vec<PartitionReset>,
}

#[derive(Serialize, JsonSchema)]
struct PartitionReset {
    #[serde(flatten)]
    outcome: Item,
    /// The committed offset before the change; none if the group had not committed in this partition.
    from: Option<i64>,
    to: Option<i64>,
}

/// The planned changes, and a warning for each partition that does not end up where it was asked to.
#[derive(Default)]
struct Seek {
    moves: Vec<Move>,
    warnings: Vec<Warning>,
    /// The partitions in which a relative seek has no committed offset to move from.
    uncommitted: Vec<String>,
    topics: PlannedTopics,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    // This is rpk's syntax for partitions. A topic name cannot contain a colon.
    if let Some((topic, partitions)) = args.topic.as_deref().and_then(|name| name.split_once(':')) {
        let partition = partitions.split(',').next().unwrap_or_default();
        return Err(Failure::usage(
            "--topic takes only a topic name, and --partition selects one of its partitions",
        )
        .hint(format!("use --topic {topic} --partition {partition}")));
    }

    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let (coordinator, described) = find_and_describe(&mut kafka, &args.group).await?;
    offsets::refuse_share_group(&described)?;
    let before = read_commits(&mut kafka, coordinator, &args.group).await?;
    let mut seek = plan_seek(&mut kafka, args, &before.offsets).await?;

    let mut plan = Plan::new(
        session,
        &cluster_id,
        format!("reset the offsets of group {}", args.group),
    );
    plan.topics = seek.topics.clone();
    offsets::check_not_consuming(&mut plan, &mut kafka, &described, None).await;
    if !seek.uncommitted.is_empty() {
        let message = format!(
            "there is no committed offset to move from in {}; name one partition with --topic and --partition",
            seek.uncommitted.join(", ")
        );
        plan.check(CheckCode::NoCommittedOffset, false, message);
    }

    for step in &mut seek.moves {
        // The metadata belongs to its offset, so it stays only where that does.
        if step.to == step.from {
            step.metadata = before.metadata.get(&step.name()).cloned();
        }
        plan.change(format!(
            "{}: {} -> {}",
            step.name(),
            describe_offset(step.from),
            describe_offset(step.to)
        ));
        let target = change::Target::Offset {
            group: args.group.clone(),
            partition: step.name(),
        };
        plan.record(
            target,
            offsets::find_value(&before, &step.topic, step.partition),
            step.to,
        );
    }
    for warning in &seek.warnings {
        plan.change(warning.message.clone());
    }

    let act = async {
        // A consumer may have run and committed while the operator was reading the plan.
        let current = committed(&mut kafka, coordinator, &args.group).await?;
        seek.check_unchanged(&current)?;
        seek.topics.check_not_recreated(&mut kafka).await?;

        let outcomes = offsets::execute(&mut kafka, coordinator, &args.group, &seek.moves).await?;
        Ok(report(&cluster_id, seek, outcomes))
    };
    change::execute(session, &args.consent, plan, act).await
}

impl Target {
    fn parse(text: &str) -> Result<Target, String> {
        if !text.starts_with(['+', '-']) {
            return LogPosition::parse(text).map(Target::Absolute);
        }

        let distance = integer(text.strip_prefix('+').unwrap_or(text));
        match distance {
            Some(distance) if !text.starts_with("+-") => Ok(Target::Relative(distance)),
            _ => Err(format!(
                "{text:?} is not a number of offsets, such as +1 or -100"
            )),
        }
    }
}

impl Seek {
    /// Fails if a committed offset is no longer the one that the plan has shown.
    fn check_unchanged(&self, current: &TopicOffsets) -> Result<(), Failure> {
        for step in &self.moves {
            let now = find_offset(current, &step.topic, step.partition);
            if now != step.from {
                let message = format!(
                    "the committed offset of {} has changed from {} to {} since the plan was made; nothing was reset",
                    step.name(),
                    describe_offset(step.from),
                    describe_offset(now)
                );
                return Err(Failure::new(Code::Stale, message)
                    .hint("stop the group's consumers, and run the command again"));
            }
        }
        Ok(())
    }

    /// Plans the change of one partition. `log` has its bounds and, for an absolute target, the resolved offset.
    fn add(
        &mut self,
        target: Target,
        topic: &str,
        partition: i32,
        from: Option<i64>,
        log: ResolvedOffset,
    ) -> Result<(), Failure> {
        let requested = match (target, from) {
            (Target::Relative(distance), Some(from)) => from.saturating_add(distance),
            (Target::Relative(_), None) => {
                self.uncommitted.push(format!("{topic}/{partition}"));
                return Ok(());
            }
            (Target::Absolute(LogPosition::Offset(offset)), _) => offset,
            // A search by time may find a record that was written after the end was read.
            (Target::Absolute(_), _) => log.at.min(log.end),
        };

        if requested > log.end {
            let message = format!(
                "offset {requested} is beyond the end of {topic}/{partition}, which is {}; nothing was reset",
                log.end
            );
            return Err(Failure::usage(message).hint("name one partition with --topic and --partition, write a time as @EPOCH_MS, or use --to end"));
        }

        let to = requested.max(log.start);
        if to != requested {
            self.warnings.push(Warning {
                code: "OFFSET_CLAMPED".to_owned(),
                message: format!(
                    "{topic}/{partition} stops at the start of its log, {to}: offset {requested} is outside the log"
                ),
            });
        }

        self.moves.push(Move {
            topic: topic.to_owned(),
            partition,
            from,
            to: Some(to),
            metadata: None,
        });
        Ok(())
    }
}

async fn plan_seek(kafka: &mut Kafka, args: &Args, before: &TopicOffsets) -> Result<Seek, Failure> {
    if let Some(other) = &args.to_group {
        let source = export::read_group(kafka, other).await?;
        return plan_copy(kafka, args, before, source).await;
    }
    if let Some(path) = &args.to_file {
        let source = export::read_file(kafka, path, args.topic.as_deref()).await?;
        return plan_copy(kafka, args, before, source).await;
    }

    let target = args.to.expect("clap requires one of the three flags");
    plan_position(kafka, args, before, target).await
}

/// Plans to take over the offsets of the selected partitions. Those that the source lacks are left alone.
async fn plan_copy(
    kafka: &mut Kafka,
    args: &Args,
    before: &TopicOffsets,
    mut source: TopicOffsets,
) -> Result<Seek, Failure> {
    source.retain(|topic, _| args.topic.as_ref().is_none_or(|only| only == topic));
    let topics: Vec<String> = source.keys().cloned().collect();
    let mut seek = Seek {
        topics: PlannedTopics::read(kafka, &topics).await?,
        ..Seek::default()
    };

    for (topic, offsets) in source {
        let logs = LogPosition::Start
            .find(kafka, &topic, args.partition)
            .await?;
        for (partition, offset) in offsets {
            if args.partition.is_some_and(|only| only != partition) {
                continue;
            }
            let Some(log) = logs.get(&partition) else {
                return Err(Failure::new(
                    Code::NotFound,
                    format!("{topic} has no partition {partition}"),
                )
                .hint(format!("chronikctl topic describe {topic}")));
            };
            let from = find_offset(before, &topic, partition);
            seek.add(
                Target::Absolute(LogPosition::Offset(offset)),
                &topic,
                partition,
                from,
                *log,
            )?;
        }
    }

    if seek.moves.is_empty() {
        return Err(Failure::new(
            Code::NotFound,
            "there is no offset to copy in these partitions",
        )
        .hint("check --topic and --partition"));
    }
    Ok(seek)
}

/// Resolves the target in every selected partition.
async fn plan_position(
    kafka: &mut Kafka,
    args: &Args,
    before: &TopicOffsets,
    target: Target,
) -> Result<Seek, Failure> {
    let topics: Vec<String> = match &args.topic {
        Some(topic) => vec![topic.clone()],
        None => before.keys().cloned().collect(),
    };
    if topics.is_empty() {
        let message = format!("group {} has no committed offsets", args.group);
        return Err(Failure::usage(message)
            .hint("check the name with chronikctl group list, or name a topic with --topic"));
    }

    let position = match target {
        Target::Absolute(position) => position,
        // Only the bounds of the log are needed, and every position resolves those.
        Target::Relative(_) => LogPosition::Start,
    };
    let mut seek = Seek {
        topics: PlannedTopics::read(kafka, &topics).await?,
        ..Seek::default()
    };
    for topic in topics {
        for (partition, log) in position.find(kafka, &topic, args.partition).await? {
            let from = find_offset(before, &topic, partition);
            seek.add(target, &topic, partition, from, log)?;
        }
    }

    if seek.moves.is_empty() {
        let message = format!(
            "group {} has no committed offset to move from in these partitions",
            args.group
        );
        return Err(Failure::new(Code::NotFound, message)
            .hint("give --to an absolute position, such as start or end"));
    }
    Ok(seek)
}

fn report(cluster_id: &str, seek: Seek, outcomes: Vec<Item>) -> Report {
    let mut table = Table::new(&[
        Column::text("partition"),
        Column::number("from"),
        Column::number("to"),
        Column::text("outcome"),
    ]);
    let mut items = Vec::new();
    for (step, outcome) in seek.moves.iter().zip(outcomes) {
        table.row(vec![
            step.name().into(),
            Cell::maybe(step.from),
            Cell::maybe(step.to),
            outcome.cell("reset"),
        ]);
        items.push(PartitionReset {
            outcome,
            from: step.from,
            to: step.to,
        });
    }

    let verdict = worst(items.iter().map(|item| item.outcome.verdict));
    let mut report = Report::of("OffsetReset", cluster_id, &OffsetReset { items });
    report.rows = Rows::Field("items");
    report.tables.push(table);
    report.verdict = verdict;
    report.warnings = seek.warnings;
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::kafka::lookup::Offsets;

    /// Plans a seek in a log with the offsets 40 to 1000. Returns the new offset and the code of the warning.
    fn seek(to: &str, from: Option<i64>) -> (Option<i64>, Option<String>) {
        let log = ResolvedOffset {
            start: 40,
            end: 1000,
            at: 40,
        };
        let mut seek = Seek::default();
        if seek
            .add(Target::parse(to).unwrap(), "orders", 0, from, log)
            .is_err()
        {
            return (None, None);
        }

        let to = seek.moves.pop().and_then(|step| step.to);
        (to, seek.warnings.pop().map(|warning| warning.code))
    }

    #[test]
    fn a_signed_number_is_relative_to_the_committed_offset() {
        assert_eq!(seek("+1", Some(500)), (Some(501), None));
        assert_eq!(seek("-100", Some(500)), (Some(400), None));
        assert_eq!(seek("100", Some(500)), (Some(100), None));

        for text in ["+", "-", "++1", "+-1", "+10m", "-start"] {
            assert!(Target::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_target_below_the_log_stops_at_its_start_with_a_warning() {
        let clamped = Some("OFFSET_CLAMPED".to_owned());
        assert_eq!(seek("-499", Some(500)), (Some(40), clamped.clone()));
        assert_eq!(seek("7", None), (Some(40), clamped));
    }

    #[test]
    fn a_commit_after_the_plan_makes_it_stale() {
        let log = ResolvedOffset {
            start: 0,
            end: 1000,
            at: 0,
        };
        let mut seek = Seek::default();
        seek.add(Target::Relative(1), "orders", 0, Some(500), log)
            .unwrap();

        let committed =
            |offset| TopicOffsets::from([("orders".to_owned(), Offsets::from([(0, offset)]))]);
        assert!(seek.check_unchanged(&committed(500)).is_ok());
        assert!(seek.check_unchanged(&committed(900)).is_err());
        assert!(seek.check_unchanged(&TopicOffsets::new()).is_err());
    }

    #[test]
    fn a_target_beyond_the_end_is_refused() {
        assert_eq!(seek("1000", None), (Some(1000), None));
        assert_eq!(seek("1001", None), (None, None));
        assert_eq!(seek("+9223372036854775807", Some(500)), (None, None));
    }
}
