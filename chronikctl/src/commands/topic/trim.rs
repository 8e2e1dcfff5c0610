//! `chronikctl topic trim`: deletes the oldest records with DeleteRecords, after showing their count and size.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;

use super::begin;
use crate::args::Consent;
use crate::change::items::{outcome_cell, worst};
use crate::change::retention::{describe_deleted, describe_unread, estimate_bytes};
use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::change::{self, Target, topics};
use crate::cluster::groups::readers::Readers;
use crate::cluster::kafka::lookup::{Offsets, offset_bounds, sizes};
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, bytes};
use crate::records::{LogPosition, ResolvedOffset};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Delete records before this position: end for all, an offset, or a time such as 2026-11-21T19:55:40+01:00 or @EPOCH_MS
    #[arg(long, value_name = "POSITION", value_parser = LogPosition::parse)]
    before: LogPosition,
    /// Only this partition
    #[arg(long, value_name = "NUMBER")]
    partition: Option<i32>,
    #[command(flatten)]
    consent: Consent,
}

/// The deleted records.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Trimmed {
    topic: String,
    partitions: Vec<Partition>,
}

#[derive(Serialize, JsonSchema)]
struct Partition {
    partition: i32,
    start_before: i64,
    start_after: i64,
    records: i64,
    /// Approximate bytes deleted on each replica; absent if the leader does not report sizes.
    bytes: Option<u64>,
    /// The reason if nothing was deleted.
    error: Option<String>,
    #[serde(skip)]
    verdict: Verdict,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (mut kafka, mut plan) = begin(session, "trim", std::slice::from_ref(&args.topic)).await?;
    let cluster_id = plan.cluster_id.clone();
    let planned =
        topics::PlannedTopics::read(&mut kafka, std::slice::from_ref(&args.topic)).await?;
    let positions = args
        .before
        .find(&mut kafka, &args.topic, args.partition)
        .await?;
    if let LogPosition::Offset(offset) = args.before
        && positions.values().all(|found| offset > found.end)
    {
        let message = format!(
            "offset {offset} is beyond the end of the log, so every record would be deleted"
        );
        return Err(Failure::usage(message)
            .hint("write a time as @EPOCH_MS, or delete all records with --before end"));
    }

    let sizes = sizes(&mut kafka, &args.topic).await;
    let mut all_records: i64 = 0;
    let mut all_bytes = Some(0_u64);

    for (partition, found) in &positions {
        let records = found.at - found.start;
        let size = estimate_bytes(found, sizes.get(partition));
        plan.change(format!(
            "{}/{partition}: permanently delete {}; the log start offset becomes {}",
            args.topic,
            describe_deleted(records, size),
            found.at
        ));
        let partition = format!("{}/{partition}", args.topic);
        plan.record(Target::LogStart { partition }, found.start, found.at);

        all_records = all_records.saturating_add(records);
        all_bytes = match (all_bytes, size) {
            (Some(sum), Some(more)) => Some(sum.saturating_add(more)),
            _ => None,
        };
    }

    if positions.len() > 1 {
        let total = describe_deleted(all_records, all_bytes);
        plan.change(format!("in total: permanently delete {total}"));
    }

    let readers = Box::pin(Readers::load(&mut kafka)).await;
    plan.changes
        .extend(describe_unread(&readers, &args.topic, &positions));
    plan.change("the deletion of records cannot be undone");

    let act = async {
        planned.check_not_recreated(&mut kafka).await?;
        let mut rejected = BTreeMap::new();
        for (partition, found) in &positions {
            let trimmed = topics::trim(&mut kafka, &args.topic, *partition, found.at).await;
            rejected.extend(trimmed.err().map(|why| (*partition, why.error.message)));
        }

        let is_gone = |starts: &Offsets| {
            let mut accepted = positions
                .iter()
                .filter(|(partition, _)| !rejected.contains_key(partition));
            accepted.all(|(partition, found)| {
                starts
                    .get(partition)
                    .is_some_and(|start| *start >= found.at)
            })
        };

        let fetch_starts = async || Ok(offset_bounds(&mut kafka, &args.topic).await.0);
        let starts = poll_until(VERIFY_TIMEOUT, is_gone, fetch_starts).await?;
        let partitions = positions.iter().map(|(partition, found)| {
            let start = starts.get(partition).copied();
            let rejected = rejected.get(partition).cloned();
            partition_result(*partition, found, start, rejected, sizes.get(partition))
        });
        Ok(render(&cluster_id, &args.topic, partitions.collect()))
    };
    change::execute(session, &args.consent, plan, act).await
}

/// Builds a partition's result from the log start offset that its leader reports afterwards, if it responds.
fn partition_result(
    partition: i32,
    found: &ResolvedOffset,
    start: Option<i64>,
    rejected: Option<String>,
    size: Option<&u64>,
) -> Partition {
    let start_after = start.unwrap_or(found.start);
    let pending = || format!("the log start offset is still {start_after}");
    let (verdict, error) = match rejected {
        Some(rejected) => (Verdict::SomeFailed, Some(rejected)),
        None if start_after < found.at => (Verdict::No, Some(pending())),
        None => (Verdict::Yes, None),
    };
    let deleted = ResolvedOffset {
        at: start_after,
        ..*found
    };

    Partition {
        partition,
        start_before: found.start,
        start_after,
        records: start_after - found.start,
        bytes: estimate_bytes(&deleted, size),
        error,
        verdict,
    }
}

fn render(cluster_id: &str, topic: &str, partitions: Vec<Partition>) -> Report {
    let columns = [
        Column::number("partition"),
        Column::number("start before"),
        Column::number("start after"),
        Column::number("records"),
        Column::text("size"),
        Column::text("outcome"),
    ];
    let mut table = Table::new(&columns);

    for partition in &partitions {
        table.row(vec![
            partition.partition.into(),
            partition.start_before.into(),
            partition.start_after.into(),
            partition.records.into(),
            Cell::maybe(
                partition
                    .bytes
                    .map(|size_text| format!("about {}", bytes(size_text))),
            ),
            outcome_cell(partition.verdict, "trimmed", partition.error.as_ref()),
        ]);
    }

    let verdict = worst(partitions.iter().map(|partition| partition.verdict));
    let trimmed = Trimmed {
        topic: topic.to_owned(),
        partitions,
    };
    let mut report = Report::of("Trimmed", cluster_id, &trimmed);
    report.rows = Rows::Field("partitions");
    report.tables.push(table);
    report.verdict = verdict;
    report
}
