//! `chronikctl topic trim`: deletes the oldest records with DeleteRecords, after showing their count and size.

use std::collections::BTreeMap;

use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::begin;
use crate::args::Consent;
use crate::change;
use crate::change::items::{outcome_cell, worst};
use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::cluster::kafka::lookup::{Offsets, find, leaders, offset_bounds, sizes};
use crate::exit::{Failure, Verdict};
use crate::kafka::{Kafka, check, topic_name};
use crate::output::{Cell, Column, Report, Rows, Table, bytes, plural};
use crate::records::{LogPosition, ResolvedOffset};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The topic
    topic: String,
    /// Delete records before this position: end for all, an offset, or a time such as 2026-11-21T18:55:40Z or @EPOCH_MS
    #[arg(long, value_name = "POSITION", value_parser = LogPosition::parse)]
    before: LogPosition,
    /// Only this partition
    #[arg(short, long, value_name = "NUMBER")]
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

const DELETE_RECORDS: i16 = 1;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (mut kafka, mut plan) = begin(session, "trim", std::slice::from_ref(&args.topic)).await?;
    let cluster_id = plan.cluster_id.clone();
    let positions = args
        .before
        .find(&mut kafka, &args.topic, args.partition)
        .await?;
    let sizes = sizes(&mut kafka, &args.topic).await;
    let mut all_records = 0;
    let mut all_bytes = Some(0);

    for (partition, found) in &positions {
        let records = found.at - found.start;
        let size = estimate_bytes(found, sizes.get(partition));
        plan.change(format!(
            "{}/{partition}: permanently delete {}; the log start offset becomes {}",
            args.topic,
            describe_deleted(records, size),
            found.at
        ));
        all_records += records;
        all_bytes = match (all_bytes, size) {
            (Some(sum), Some(more)) => Some(sum + more),
            _ => None,
        };
    }

    if positions.len() > 1 {
        let total = describe_deleted(all_records, all_bytes);
        plan.change(format!("in total: permanently delete {total}"));
    }

    let act = async {
        let mut rejected = BTreeMap::new();
        for (partition, found) in &positions {
            let trimmed = trim(&mut kafka, &args.topic, *partition, found.at).await;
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

/// Sends DeleteRecords to move a partition's log start offset here.
async fn trim(kafka: &mut Kafka, topic: &str, partition: i32, at: i64) -> Result<(), Failure> {
    let found = find(kafka, topic).await?;
    let what = format!("{topic}/{partition}");
    let leader = leaders(&found).get(&partition).copied();
    let leader = leader.ok_or_else(|| crate::kafka::rejection(5, &what, None))?;
    let wanted = DeleteRecordsPartition::default()
        .with_partition_index(partition)
        .with_offset(at);
    let wanted = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![wanted]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![wanted])
        .with_timeout_ms(kafka.timeout_ms());
    let response = kafka.call(leader, DELETE_RECORDS, &request).await?;
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    let result = results.next();
    let result = result.ok_or_else(|| crate::kafka::rejection(-1, &what, None))?;
    check(result.error_code, &what, None)
}

/// `20 records, about 19.5 KiB`.
pub(super) fn describe_deleted(records: i64, size: Option<u64>) -> String {
    let records = plural(records.unsigned_abs(), "record");
    match size {
        Some(size) => format!("{records}, about {}", bytes(size)),
        None => records,
    }
}

/// Estimates the deleted bytes, assuming that all records have the same size.
pub(super) fn estimate_bytes(found: &ResolvedOffset, size: Option<&u64>) -> Option<u64> {
    let all = found.end - found.start;
    let gone = found.at - found.start;
    let all = all.unsigned_abs();
    let gone = gone.unsigned_abs();
    let share = u128::from(*size?) * u128::from(gone);
    u64::try_from(share.checked_div(all.into()).unwrap_or(0)).ok()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_bytes_are_proportional_to_deleted_records() {
        let found = |at| ResolvedOffset {
            start: 100,
            end: 200,
            at,
        };
        assert_eq!(estimate_bytes(&found(125), Some(&1000)), Some(250));
        assert_eq!(estimate_bytes(&found(200), Some(&1000)), Some(1000));
        assert_eq!(estimate_bytes(&found(100), None), None);

        let empty = ResolvedOffset {
            start: 7,
            end: 7,
            at: 7,
        };
        assert_eq!(estimate_bytes(&empty, Some(&0)), Some(0));
    }
}
