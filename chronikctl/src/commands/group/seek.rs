//! `chronikctl group seek`: resets the committed offsets of a consumer group without members.

use chronik_admin::Code;
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::{Consent, integer};
use crate::change::items::{Item, worst};
use crate::change::{self, Plan};
use crate::cluster::groups::requests::{TopicOffsets, commit, committed, find_and_describe};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Cell, Column, Report, Rows, Table, Warning};
use crate::records::{LogPosition, ResolvedOffset};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    /// Only this topic; defaults to all topics in which the group has committed offsets
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Only this partition of the topic
    #[arg(long, value_name = "NUMBER", requires = "topic")]
    partition: Option<i32>,
    /// Target: start, end, an offset, +N or -N from the committed offset, an age such as 10m, or a time such as 2026-11-21T18:55:40Z or @EPOCH_MS
    #[arg(long, value_name = "POSITION", allow_negative_numbers = true, value_parser = Target::parse)]
    to: Target,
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
    to: i64,
}

/// The planned change of one committed offset.
#[derive(Debug, PartialEq, Eq)]
struct Move {
    topic: String,
    partition: i32,
    from: Option<i64>,
    to: i64,
}

/// The planned changes, and a warning for each partition that does not end up where it was asked to.
#[derive(Default)]
struct Seek {
    moves: Vec<Move>,
    warnings: Vec<Warning>,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let (coordinator, described) = find_and_describe(&mut kafka, &args.group).await?;
    let before = committed(&mut kafka, coordinator, &args.group).await?;
    let seek = plan_seek(&mut kafka, args, &before).await?;

    let mut plan = Plan::new(
        session,
        &cluster_id,
        format!("reset the offsets of group {}", args.group),
    );
    let members = described.members.len();
    plan.check(
        "GROUP_NOT_EMPTY",
        members == 0,
        super::describe_members(&args.group, members),
    );

    let mut wanted = TopicOffsets::new();
    for step in &seek.moves {
        let from = describe_offset(step.from);
        plan.change(format!("{}: {from} -> {}", step.name(), step.to));
        let target = change::Target::Offset {
            group: args.group.clone(),
            partition: step.name(),
        };
        plan.record(target, step.from, step.to);

        let offsets = wanted.entry(step.topic.clone()).or_default();
        offsets.insert(step.partition, step.to);
    }
    for warning in &seek.warnings {
        plan.change(warning.message.clone());
    }

    let act = async {
        // A consumer may have run and committed while the operator was reading the plan.
        let current = committed(&mut kafka, coordinator, &args.group).await?;
        seek.check_unchanged(&current)?;

        commit(&mut kafka, coordinator, &args.group, &wanted).await?;
        let after = committed(&mut kafka, coordinator, &args.group).await?;
        Ok(report(&cluster_id, seek, &after))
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

impl Move {
    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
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
    ) {
        let requested = match (target, from) {
            (Target::Relative(distance), Some(from)) => from.saturating_add(distance),
            (Target::Relative(_), None) => {
                self.warnings.push(Warning {
                    code: "NO_COMMITTED_OFFSET".to_owned(),
                    message: format!(
                        "{topic}/{partition} is left alone: it has no committed offset to move from"
                    ),
                });
                return;
            }
            (Target::Absolute(LogPosition::Offset(offset)), _) => offset,
            (Target::Absolute(_), _) => log.at,
        };

        let to = requested.min(log.end).max(log.start);
        if to != requested {
            let bound = if requested < to { "start" } else { "end" };
            self.warnings.push(Warning {
                code: "OFFSET_CLAMPED".to_owned(),
                message: format!(
                    "{topic}/{partition} stops at the {bound} of its log, {to}: offset {requested} is outside the log"
                ),
            });
        }

        self.moves.push(Move {
            topic: topic.to_owned(),
            partition,
            from,
            to,
        });
    }
}

/// Resolves the target in every selected partition.
async fn plan_seek(kafka: &mut Kafka, args: &Args, before: &TopicOffsets) -> Result<Seek, Failure> {
    let topics: Vec<String> = match &args.topic {
        Some(topic) => vec![topic.clone()],
        None => before.keys().cloned().collect(),
    };
    if topics.is_empty() {
        let message = format!("group {} has no committed offsets", args.group);
        return Err(Failure::usage(message).hint("name a topic with --topic"));
    }

    let position = match args.to {
        Target::Absolute(position) => position,
        // Only the bounds of the log are needed, and every position resolves those.
        Target::Relative(_) => LogPosition::Start,
    };
    let mut seek = Seek::default();
    for topic in topics {
        for (partition, log) in position.find(kafka, &topic, args.partition).await? {
            let from = find_offset(before, &topic, partition);
            seek.add(args.to, &topic, partition, from, log);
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

fn find_offset(offsets: &TopicOffsets, topic: &str, partition: i32) -> Option<i64> {
    offsets.get(topic)?.get(&partition).copied()
}

fn describe_offset(offset: Option<i64>) -> String {
    offset.map_or("none".to_owned(), |offset| offset.to_string())
}

/// Compares the plan with the offsets that the coordinator reports after the commit.
fn report(cluster_id: &str, seek: Seek, after: &TopicOffsets) -> Report {
    let mut table = Table::new(&[
        Column::text("partition"),
        Column::number("from"),
        Column::number("to"),
        Column::text("outcome"),
    ]);
    let mut items = Vec::new();
    for step in seek.moves {
        let now = find_offset(after, &step.topic, step.partition);
        let mismatch = if now == Some(step.to) {
            None
        } else {
            let now = describe_offset(now);
            Some(format!("committed offset is {now}, expected {}", step.to))
        };
        let outcome = Item::accepted(&step.name(), mismatch);

        table.row(vec![
            step.name().into(),
            Cell::maybe(step.from),
            step.to.into(),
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
        seek.add(Target::parse(to).unwrap(), "orders", 0, from, log);

        let to = seek.moves.pop().map(|step| step.to);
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
    fn a_target_outside_the_log_stops_at_its_bound_with_a_warning() {
        let clamped = Some("OFFSET_CLAMPED".to_owned());
        assert_eq!(seek("-499", Some(500)), (Some(40), clamped.clone()));
        assert_eq!(seek("7", None), (Some(40), clamped.clone()));
        assert_eq!(
            seek("+9223372036854775807", Some(500)),
            (Some(1000), clamped)
        );
    }

    #[test]
    fn a_commit_after_the_plan_makes_it_stale() {
        let log = ResolvedOffset {
            start: 0,
            end: 1000,
            at: 0,
        };
        let mut seek = Seek::default();
        seek.add(Target::Relative(1), "orders", 0, Some(500), log);

        let committed =
            |offset| TopicOffsets::from([("orders".to_owned(), Offsets::from([(0, offset)]))]);
        assert!(seek.check_unchanged(&committed(500)).is_ok());
        assert!(seek.check_unchanged(&committed(900)).is_err());
        assert!(seek.check_unchanged(&TopicOffsets::new()).is_err());
    }

    #[test]
    fn a_relative_seek_leaves_a_partition_without_a_commit_alone() {
        let warning = Some("NO_COMMITTED_OFFSET".to_owned());
        assert_eq!(seek("+1", None), (None, warning));
    }
}
