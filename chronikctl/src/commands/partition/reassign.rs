//! `chronikctl partition reassign`: reassigns one partition and waits for completion.

use std::time::{Duration, Instant};

use chronik_admin::v1::{Operation, Reassignment};
use chronik_admin::{CheckCode, Override};
use tokio::time::sleep;

use crate::args::{Consent, duration, override_flags, partition};
use crate::change::items::{Item, items};
use crate::change::operation::{self, WaitOptions};
use crate::change::verify::{self, VERIFY_TIMEOUT};
use crate::change::{self, Change, Plan, Target, availability, partitions};
use crate::cluster::kafka::lookup::find;
use crate::cluster::placement;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Progress, Report};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::ForceUnsafe]))]
pub(crate) struct Args {
    /// As TOPIC/PARTITION
    #[arg(value_name = "TOPIC/PARTITION", value_parser = partition)]
    partition: (String, i32),
    /// Target nodes; the first is the preferred leader
    #[arg(
        long = "to-node",
        value_name = "NODE,..",
        value_delimiter = ',',
        required = true
    )]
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

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let cluster_id = kafka.cluster_id.clone();
    let (topic, number) = &args.partition;
    let present = replicas(&mut kafka, topic, *number).await?;
    let mut plan = Plan::new(session, &cluster_id, format!("reassign {topic}/{number}"));
    plan.status_command = "chronikctl partition list --only reassigning".to_owned();

    let unavailable: Vec<&i32> = args
        .to
        .iter()
        .filter(|node| !kafka.nodes().contains(node))
        .collect();
    plan.check(
        CheckCode::TargetUnavailable,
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
    let partition = format!("{topic}/{number}");
    plan.record(
        Target::Replicas { partition },
        present.as_slice(),
        args.to.as_slice(),
    );

    if kafka.is_chronik() {
        plan.change(format!(
            "voters {before} -> {after}, tolerates {} -> {} failures",
            majority(before),
            majority(after)
        ));
    }

    let moves = [Reassignment {
        group: format!("{topic}/{number}"),
        from: to_node_ids(&present),
        to: to_node_ids(&args.to),
    }];
    Box::pin(availability::check_reassignments(
        session, &mut plan, &moves,
    ))
    .await?;

    let writes = plan.writes.clone();
    let act = act(session, &mut kafka, args, &writes, &cluster_id);
    change::execute(session, &args.consent, plan, act).await
}

fn to_node_ids(brokers: &[i32]) -> Vec<u64> {
    let ids = brokers.iter().map(|id| i64::from(*id).unsigned_abs());
    ids.collect()
}

async fn act(
    session: &Session,
    kafka: &mut Kafka,
    args: &Args,
    writes: &[Change],
    cluster_id: &str,
) -> Result<Report, Failure> {
    let (topic, number) = &args.partition;
    let name = format!("{topic}/{number}");
    partitions::reassign(kafka, topic, *number, &args.to).await?;
    let deadline = Instant::now() + args.within;
    let mut progress = Progress::new();
    let mut has_operations = session.has_admin().await;
    let error = loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let now = replicas(kafka, topic, *number).await?;
        let mut in_progress = placement::reassignments(kafka).await?.into_iter();
        let reassignments = in_progress
            .any(|reassignment| reassignment.topic == *topic && reassignment.partition == *number);
        if now == args.to && !reassignments {
            let mut verified = verify::await_writes(kafka, writes, VERIFY_TIMEOUT).await?;
            break verified.pending.remove(&name);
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
                    within: Some(left),
                    no_wait: false,
                };
                progress.end();
                operation::wait_for_operation(session, None, operation, &max_wait).await?;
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

/// Returns the operation that contains this reassignment, if the cluster tracks operations.
async fn operation_of(
    session: &Session,
    cluster_id: &str,
    group: &str,
    to: &[i32],
) -> Result<Option<Operation>, Failure> {
    let list = placement::operations(session, None).await?;
    let to = to_node_ids(to);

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

/// Returns a partition's current replicas, preferred leader first.
async fn replicas(kafka: &mut Kafka, topic: &str, number: i32) -> Result<Vec<i32>, Failure> {
    let found = find(kafka, topic).await?;
    let partition = found
        .partitions
        .iter()
        .find(|partition| partition.partition_index == number);
    let replicas =
        partition.map(|partition| partition.replica_nodes.iter().map(|node| node.0).collect());
    replicas.ok_or_else(|| {
        let count = found.partitions.len();
        Failure::usage(format!(
            "{topic} has no partition {number}: its partition count is {count}"
        ))
    })
}
