//! Turns the lag engine's verdicts on consumer groups into findings.

use chronik_admin::FindingCode;
use chronik_admin::lag::Status;
use chronik_admin::v1::{Group, GroupLag, GroupOffset};

use super::{Finding, Subject};
use crate::cluster::Cluster;
use crate::output::{operand, plural};

/// A group without a verdict is no cause for alarm while it is less than this far behind, since no rule would fire yet.
const HARMLESS_LAG_MS: u64 = 90_000;
/// Maximum number of partitions of one group with a finding of their own.
const MAX_PARTITION_FINDINGS: usize = 10;

pub(crate) fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut undecided = Vec::new();
    for row in &cluster.groups.rows {
        let subject = format!("consumer group {}", row.group);
        let mut of_group = check_offset_ranges(row, &subject);
        of_group.extend(check_verdict(row, &subject));
        if of_group.is_empty() && row.status() == Status::Watching && row.lag > 0 {
            undecided.push(row);
        }
        findings.extend(of_group.into_iter().map(|finding| point_to(finding, row)));
    }

    // Chronik's coordinators have watched for long. Elsewhere, silence after one look would pass for health.
    if cluster.admin.is_none()
        && let Some(largest) = undecided.iter().max_by_key(|row| row.lag)
    {
        let mut message = format!(
            "consumer group {} is {} behind, and one look cannot tell whether it keeps up",
            largest.group,
            plural(largest.lag, "record")
        );
        if undecided.len() > 1 {
            let others = plural(undecided.len() as u64 - 1, "other group");
            message = format!("{message}; the same goes for {others} with less lag");
        }
        findings.push(point_to(
            Finding::new(FindingCode::ConsumerUndecided, message),
            largest,
        ));
    }
    findings
}

/// Returns a group whose records have waited, or may have, and on which there is no verdict yet.
pub(crate) fn find_undecided(cluster: &Cluster) -> Option<&GroupLag> {
    cluster.groups.rows.iter().find(|row| {
        let is_harmless = row.lag == 0 || row.lag_ms.is_some_and(|ms| ms < HARMLESS_LAG_MS);
        row.status() == Status::Watching && row.unknown == 0 && !is_harmless
    })
}

/// Returns the findings about one group, down to its partitions.
pub(crate) fn explain(group: &Group) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(mut finding) = check_verdict(&group.summarize(), "the group") {
        if let Some(topic) = find_abandoned_topic(group) {
            let command = format!(
                "chronikctl group delete --topic {topic} {}",
                operand(&group.group)
            );
            finding = finding
                .advise("if it is no longer meant to read that topic, delete its offsets there")
                .next(command);
        } else if finding.kind() == FindingCode::NoActiveMembers {
            finding = finding.advise("start its consumers");
        } else if finding.next.is_empty() {
            finding = finding.next(format!(
                "chronikctl group describe {}",
                operand(&group.group)
            ));
        }
        findings.push(finding);
    }

    if group.members.is_empty() && group.offsets.is_empty() {
        let message =
            "the group has no active members and no committed offsets, so its lag is unknown";
        let advice = "start its consumers; one that hangs is removed from the group after its max.poll.interval.ms";
        findings.push(Finding::new(FindingCode::NoActiveMembers, message).advise(advice));
    }

    let of_partitions = group
        .offsets
        .iter()
        .filter_map(|offset| check_partition(group, offset));
    findings.extend(of_partitions.take(MAX_PARTITION_FINDINGS));

    if findings.is_empty()
        && let Some(verdict) = &group.verdict
        && verdict.status() == Status::Watching
    {
        let finding = Finding::new(
            FindingCode::ConsumerUndecided,
            format!("there is no verdict yet: {}", verdict.message),
        );
        findings.push(finding.next(format!(
            "chronikctl explain group --for 3m {}",
            operand(&group.group)
        )));
    }
    if findings.is_empty()
        && let Some(verdict) = &group.verdict
        && verdict.status() == Status::Idle
    {
        let message = format!(
            "the offsets do not tell whether the group is healthy: {}",
            verdict.message
        );
        findings.push(Finding::new(FindingCode::ConsumerUndecided, message));
    }
    findings
}

/// Returns a topic that none of the members reads, if that is all that is wrong with the group.
fn find_abandoned_topic(group: &Group) -> Option<&str> {
    if group.status() != Status::Stopped || group.members.is_empty() {
        return None;
    }
    let mut topics = group.offsets.chunk_by(|a, b| a.topic == b.topic);
    let abandoned = topics.find(|offsets| offsets.iter().all(|offset| offset.member.is_none()))?;
    Some(&abandoned[0].topic)
}

fn point_to(finding: Finding, row: &GroupLag) -> Finding {
    finding
        .about(Subject::Group(row.group.clone()))
        .next(format!("chronikctl explain group {}", operand(&row.group)))
}

fn check_offset_ranges(row: &GroupLag, subject: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    // A group has missed nothing if only transaction markers were deleted, or records of a topic that it no longer reads.
    if row.below_start > 0 && row.status() == Status::DataLost {
        let partitions = plural(row.below_start, "partition");
        let message = format!(
            "{subject} missed records: they were deleted from {partitions} before it consumed them"
        );
        findings.push(Finding::new(FindingCode::OffsetOutOfRange, message));
    }

    if row.beyond_end > 0 {
        let partitions = plural(row.beyond_end, "partition");
        let message = format!(
            "{subject} may skip records: its committed offsets are beyond the end of {partitions}"
        );
        findings.push(Finding::new(FindingCode::OffsetOutOfRange, message));
    }
    findings
}

/// Leaves out the offsets that are outside their logs, for which the callers have findings of their own.
fn check_verdict(row: &GroupLag, subject: &str) -> Option<Finding> {
    let verdict = row.verdict.clone().unwrap_or_default();
    let is_consuming = verdict.consumed_per_second.is_some_and(|rate| rate > 0.0);
    let (code, predicate) = match row.status() {
        Status::AtRisk if row.beyond_end == 0 => {
            (FindingCode::ConsumerAtRisk, "is about to lose records")
        }
        Status::Rebalancing => (FindingCode::ConsumerRebalancing, "keeps rebalancing"),
        Status::Stopped if row.members > 0 => (
            FindingCode::NoActiveMembers,
            "no longer reads all of its partitions",
        ),
        Status::NoCommits => (
            FindingCode::ConsumerNoCommits,
            "has not been seen to commit",
        ),
        Status::Behind => (FindingCode::ConsumerBehind, "is behind"),
        Status::Stalled => (FindingCode::ConsumerStalled, "is stalled"),
        Status::Slow => (FindingCode::ConsumerSlow, "is too slow"),
        Status::Skewed => (FindingCode::ConsumerSkewed, "is skewed"),
        Status::Idle | Status::Ok => return None,
        Status::Stopped | Status::Watching | Status::DataLost | Status::AtRisk => {
            if row.members > 0 || row.lag == 0 || is_consuming {
                return None;
            }
            let message = format!(
                "{subject} has no active members and lags by {}",
                plural(row.lag, "record")
            );
            return Some(Finding::new(FindingCode::NoActiveMembers, message));
        }
    };

    let mut finding = Finding::new(code, format!("{subject} {predicate}: {}", verdict.message));
    if verdict.blames_transaction {
        finding = finding
            .advise("the consumers wait for a producer; have it end its transaction, or abort that")
            .next("chronikctl txn list");
    } else if let (Some(partition), Some(member)) = (&verdict.partition, &verdict.member) {
        finding = finding.with([format!("{partition} is assigned to member {member}")]);
    }
    Some(finding.with(verdict.evidence))
}

fn check_partition(group: &Group, offset: &GroupOffset) -> Option<Finding> {
    let name = offset.name();
    let committed = offset.committed;
    let Some(end) = offset.end else {
        let finding = Finding::new(
            FindingCode::Leaderless,
            format!("no leader has told the end offset of {name}"),
        );
        return Some(finding.next(format!("chronikctl explain partition {}", operand(&name))));
    };

    if offset.status() == Status::DataLost {
        let message = format!("records of {name} were deleted before they were consumed");
        let finding = Finding::new(FindingCode::OffsetOutOfRange, message)
            .with([format!(
                "committed offset {committed} is below the log start offset"
            )])
            .next(format!(
                "chronikctl topic describe {}",
                operand(&offset.topic)
            ));
        return Some(finding);
    }

    if offset.is_beyond_end() {
        let message = format!(
            "committed offset {committed} is beyond the end of {name}, {end}: new records below it may be skipped"
        );
        let seek = format!(
            "chronikctl group seek --topic {} --partition {} --to {end} {}",
            offset.topic,
            offset.partition,
            operand(&group.group)
        );
        return Some(Finding::new(FindingCode::OffsetOutOfRange, message).next(seek));
    }
    None
}
