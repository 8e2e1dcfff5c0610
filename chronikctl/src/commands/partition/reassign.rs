//! `chronikctl partition reassign`: reassigns one partition and waits for completion.

use std::time::{Duration, Instant};

use chronik_admin::v1::Operation;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use tokio::time::sleep;

use crate::args::{Consent, duration};
use crate::change::items::{Item, items};
use crate::change::operation::{self, WaitOptions};
use crate::change::{self, Plan, verify};
use crate::cluster::kafka::lookup::find;
use crate::cluster::placement;
use crate::exit::Failure;
use crate::kafka::{Kafka, check, topic_name};
use crate::output::{Progress, Report};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// As TOPIC/PARTITION
    #[arg(value_name = "TOPIC/PARTITION", value_parser = partition)]
    partition: (String, i32),
    /// Target nodes; the first is the preferred leader
    #[arg(long, value_name = "NODE,..", value_delimiter = ',', required = true)]
    to: Vec<i32>,
    /// Maximum time to wait for the reassignment
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    within: Duration,
    /// Do not wait until it is done
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    consent: Consent,
}

const ALTER_REASSIGNMENTS: i16 = 0;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let (topic, number) = &args.partition;
    let present = replicas(&mut kafka, topic, *number).await?;
    let mut plan = Plan::new(session, &cluster_id, format!("reassign {topic}/{number}"));
    plan.status_command = "chronikctl partition reassignments".to_owned();

    let unavailable: Vec<&i32> = args
        .to
        .iter()
        .filter(|node| !kafka.nodes().contains(node))
        .collect();
    plan.check(
        "TARGET_UNAVAILABLE",
        unavailable.is_empty(),
        if unavailable.is_empty() {
            "all target nodes are available".to_owned()
        } else {
            format!("nodes {unavailable:?} are unknown or unreachable")
        },
    );

    let majority = |count: usize| (count.saturating_sub(1)) / 2;
    let before = present.len();
    let after = args.to.len();
    plan.change(format!(
        "{topic}/{number}: replicas on {present:?} -> {:?}",
        args.to
    ));
    plan.change(format!(
        "voters {before} -> {after}, tolerates {} -> {} failures",
        majority(before),
        majority(after)
    ));
    let act = act(session, &mut kafka, args, &cluster_id);
    change::execute(session, &args.consent, plan, act).await
}

async fn act(
    session: &Session,
    kafka: &mut Kafka,
    args: &Args,
    cluster_id: &str,
) -> Result<Report, Failure> {
    let (topic, number) = &args.partition;
    let name = format!("{topic}/{number}");
    submit(kafka, topic, *number, &args.to).await?;
    let deadline = Instant::now() + args.within;
    let mut progress = Progress::new();
    let mut has_operations = true;
    let error = loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let now = replicas(kafka, topic, *number).await?;
        let mut in_progress = placement::reassignments(kafka).await?.into_iter();
        let reassignments = in_progress
            .any(|reassignment| reassignment.topic == *topic && reassignment.partition == *number);
        if now == args.to && !reassignments {
            break stale_assignment(kafka, args).await?;
        }
        if args.no_wait || left.is_zero() {
            break Some(format!("in progress: replicas are on {now:?}"));
        }

        let operation = if has_operations {
            operation_of(session, cluster_id, &name, &args.to).await
        } else {
            Ok(None)
        };
        match operation {
            Ok(Some(operation)) => {
                let max_wait = WaitOptions {
                    within: left,
                    no_wait: false,
                };
                progress.end();
                operation::wait_for_operation(session, operation, &max_wait).await?;
            }
            other => {
                // Any Kafka cluster can reassign partitions; only some track them as operations.
                has_operations = other.is_ok();
                progress.show(&format!("reassigning {name}: replicas are on {now:?}"));
                sleep(POLL_INTERVAL).await;
            }
        }
    };

    progress.end();
    let done = if error.is_none() {
        "reassigned"
    } else {
        "in progress"
    };
    let error = if args.no_wait { None } else { error };
    let item = Item::accepted(&name, error);
    Ok(items(cluster_id, "partition", done, vec![item]))
}

/// Returns the replica assignment reported by a node whose metadata is still stale, if there is one.
async fn stale_assignment(kafka: &mut Kafka, args: &Args) -> Result<Option<String>, Failure> {
    let (topic, number) = &args.partition;
    let topics = std::slice::from_ref(topic);
    let is_elsewhere = |known: &MetadataResponseTopic| {
        let now = replicas_of(known, *number)?;
        if now == args.to {
            None
        } else {
            Some(format!("replicas are on {now:?}"))
        }
    };
    let mut pending = verify::poll_topics(kafka, topics, is_elsewhere).await?;
    Ok(pending.remove(topic))
}

/// Returns the operation that contains this reassignment, if the cluster tracks operations.
async fn operation_of(
    session: &Session,
    cluster_id: &str,
    group: &str,
    to: &[i32],
) -> Result<Option<Operation>, Failure> {
    let list = placement::operations(session, None).await?;
    let to: Vec<u64> = to
        .iter()
        .map(|node| i64::from(*node).unsigned_abs())
        .collect();

    // The responding node may only know of an earlier reassignment.
    let is_match = |operation: &Operation| {
        let mut reassignments = operation.reassignments.iter();
        reassignments.any(|reassignment| reassignment.group == group && reassignment.to == to)
    };
    let mut found = list.operations.into_iter().filter(is_match);
    if list.cluster_id != cluster_id {
        return Ok(None);
    }
    Ok(found.next())
}

async fn submit(kafka: &mut Kafka, topic: &str, number: i32, to: &[i32]) -> Result<(), Failure> {
    let partition = ReassignablePartition::default()
        .with_partition_index(number)
        .with_replicas(Some(to.iter().map(|node| BrokerId(*node)).collect()));
    let wanted = ReassignableTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(kafka.timeout_ms())
        .with_topics(vec![wanted]);
    let response = kafka.call_controller(ALTER_REASSIGNMENTS, &request).await?;
    let message = response
        .error_message
        .as_ref()
        .map(|message| message.to_string());
    check(response.error_code, "reassignment", message.as_deref())?;

    for result in response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions)
    {
        let message = result
            .error_message
            .as_ref()
            .map(|message| message.to_string());
        check(
            result.error_code,
            &format!("{topic}/{number}"),
            message.as_deref(),
        )?;
    }

    Ok(())
}

/// Returns a partition's current replicas, preferred leader first.
async fn replicas(kafka: &mut Kafka, topic: &str, number: i32) -> Result<Vec<i32>, Failure> {
    let found = find(kafka, topic).await?;
    replicas_of(&found, number).ok_or_else(|| {
        let count = found.partitions.len();
        Failure::usage(format!(
            "{topic} has no partition {number}: its partition count is {count}"
        ))
    })
}

/// Returns the replicas of one of a topic's partitions.
fn replicas_of(topic: &MetadataResponseTopic, number: i32) -> Option<Vec<i32>> {
    let mut partitions = topic.partitions.iter();
    let partition = partitions.find(|partition| partition.partition_index == number)?;
    Some(partition.replica_nodes.iter().map(|node| node.0).collect())
}

pub(super) fn partition(text: &str) -> Result<(String, i32), String> {
    let parts = text.rsplit_once('/');
    let (topic, number) =
        parts.ok_or_else(|| format!("{text:?} is not in the form TOPIC/PARTITION"))?;
    let number = crate::args::integer(number)
        .ok_or_else(|| format!("{number:?} is not a partition number"))?;
    Ok((topic.to_owned(), number))
}
