//! `chronikctl explain group`: samples a consumer group twice, a moment apart, to show its lag and what is stalled.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::FindingCode;
use tokio::time::sleep;

use super::{Explanation, render};
use crate::commands::group::describe::{self, GroupDescription, PartitionOffset};
use crate::diagnosis::Finding;
use crate::exit::Failure;
use crate::output::{Report, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
    /// Time between the two samples
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = crate::args::duration)]
    between: Duration,
}

/// Maximum number of partitions named as examples.
const MAX_EXAMPLES: usize = 5;
/// The state of a classic group that waits for its members to rejoin.
const PREPARING_REBALANCE: &str = "PreparingRebalance";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let before = describe::read(&mut kafka, &args.group).await?;
    sleep(args.between).await;
    let after = describe::read(&mut kafka, &args.group).await?;
    let explanation = Explanation {
        subject: format!("consumer group {}", args.group),
        state: format!(
            "{}, {}, lag {}",
            after.state,
            plural(after.members.len() as u64, "member"),
            describe_lag(&after),
        ),
        causes: causes(&before, &after),
    };
    Ok(render(&session.settings, &kafka.cluster_id, explanation))
}

fn describe_lag(group: &GroupDescription) -> String {
    match group.total_lag {
        Some(lag) => plural(lag.unsigned_abs(), "record"),
        None => "unknown".to_owned(),
    }
}

fn causes(before: &GroupDescription, after: &GroupDescription) -> Vec<Finding> {
    let mut causes = Vec::new();
    let lagging = |position: &&PartitionOffset| position.lag.is_some_and(|lag| lag > 0);
    let lagging: Vec<&PartitionOffset> = after.partitions.iter().filter(lagging).collect();
    let name = |position: &PartitionOffset| format!("{}/{}", position.topic, position.partition);

    if after.members.is_empty() && !lagging.is_empty() {
        let records = describe_lag(after);
        causes.push(
            Finding::new(
                FindingCode::NoActiveMembers,
                format!("the group has no active members and lags by {records}"),
            )
            .advise("start its consumers"),
        );
    }

    if after.members.is_empty() && after.partitions.is_empty() {
        let message =
            "the group has no active members and no committed offsets, so its lag is unknown";
        let advice = "start its consumers; one that hangs is removed from the group after its max.poll.interval.ms";
        causes.push(Finding::new(FindingCode::NoActiveMembers, message.to_owned()).advise(advice));
    }

    if before.state == PREPARING_REBALANCE && after.state == PREPARING_REBALANCE {
        let message = "the group was rebalancing in both samples, and waits for a member to rejoin";
        let advice = "look for a member that has stopped polling; it holds up the rebalance for its max.poll.interval.ms";
        causes.push(Finding::new(FindingCode::ConsumerStalled, message.to_owned()).advise(advice));
    }

    let leaderless = after.partitions.iter().filter(|item| item.end.is_none());
    causes.extend(leaderless.map(|position| {
        let name = name(position);
        Finding::new(
            FindingCode::Leaderless,
            format!("{name} has no leader to read from"),
        )
        .next(format!("chronikctl explain partition {name}"))
    }));

    let removed = after.partitions.iter().filter(|item| item.below_start);
    causes.extend(removed.map(|position| {
        let message = format!(
            "records of {} were deleted before they were consumed",
            name(position)
        );
        Finding::new(FindingCode::OffsetOutOfRange, message)
            .with([format!(
                "committed offset {} is below the log start offset",
                position.committed.unwrap_or_default()
            )])
            .next(format!("chronikctl topic describe {}", position.topic))
    }));

    for position in &after.partitions {
        let (Some(committed), Some(end)) = (position.committed, position.end) else {
            continue;
        };
        if committed <= end {
            continue;
        }

        let message = format!(
            "committed offset {committed} is beyond the end of {}, {end}: new records below it may be skipped",
            name(position)
        );
        causes.push(
            Finding::new(FindingCode::OffsetOutOfRange, message).next(format!(
                "chronikctl group seek {} --topic {} --partition {} --to {end}",
                after.group, position.topic, position.partition
            )),
        );
    }

    if after.members.is_empty() {
        return causes;
    }

    let known: BTreeMap<String, Option<i64>> = before
        .partitions
        .iter()
        .map(|position| (name(position), position.committed))
        .collect();
    let stalled = lagging.iter().filter(|position| {
        let was = known.get(&name(position));
        was.is_some_and(|was| *was == position.committed)
    });
    let stalled: Vec<_> = stalled.collect();

    if !stalled.is_empty() {
        let evidence = stalled.iter().take(MAX_EXAMPLES).map(|position| {
            let lag = position.lag.unwrap_or_default();
            match position.committed {
                Some(at) => format!("{}: committed offset {at}, lag {lag}", name(position)),
                None => format!("{}: no commit yet, lag {lag}", name(position)),
            }
        });
        let partitions = plural(stalled.len() as u64, "partition");
        let message =
            format!("committed offsets in {partitions} did not advance between two samples");
        let cause = Finding::new(FindingCode::ConsumerStalled, message).with(evidence);
        causes.push(cause.next(format!("chronikctl group describe {}", after.group)));
    }

    causes
}
