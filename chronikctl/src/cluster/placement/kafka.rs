//! Plans, operations and verification for a broker without Chronik's admin API, in the messages of that API.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::placement::{Survey, parse_goal};
use chronik_admin::v1::{
    NodeAssignment, Operation, OperationList, PlacementPlan, PlanRequest, ReassignmentCheck,
    ReassignmentProgress, TrafficPlanRequest, Verification,
};
use chronik_admin::{Code, WaitCode};
use chronik_analysis::placement::{Assignment, Goal};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeLogDirsRequest;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;

use super::ledger::{Ledger, LocalOperation, Move, MoveState, without};
use super::{fullest_disk, reassignments};
use crate::cluster::kafka::metadata::read_topic;
use crate::cluster::kafka::node_ids;
use crate::cluster::{self, Cluster, NodeId, NodeState, Part, Partition, Want};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, topic_name};
use crate::output::{listed, note};
use crate::session::Session;

/// Where partitions are, by `TOPIC/PARTITION`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    /// From a broker, which may lag behind the controller.
    pub(crate) partitions: BTreeMap<String, Partition>,
    /// From the controller: the target replicas of every reassignment that adds or removes one.
    pub(crate) targets: BTreeMap<String, Vec<NodeId>>,
    /// By the name of the topic.
    pub(crate) topic_ids: BTreeMap<String, String>,
    pub(crate) live_nodes: BTreeSet<NodeId>,
}

/// Observes these topics, or all.
pub(crate) async fn observe(
    kafka: &mut Kafka,
    topics: Option<&[String]>,
) -> Result<Observed, Failure> {
    // The controller may have changed.
    kafka.metadata(Some(&[])).await?;

    let mut observed = Observed::default();
    for running in reassignments(kafka).await? {
        // With ZooKeeper, a new order of the same replicas is in effect at once, but is listed until all are in sync.
        if !running.adding.is_empty() || !running.removing.is_empty() {
            let name = format!("{}/{}", running.topic, running.partition);
            observed.targets.insert(
                name,
                without(&node_ids(running.replicas), &node_ids(running.removing)),
            );
        }
    }

    for described in &kafka.metadata(topics).await?.topics {
        let topic = read_topic(described);
        if described.error_code != ResponseError::UnknownTopicOrPartition.code() {
            check(described.error_code, &format!("topic {}", topic.name), None)?;
        }
        for partition in topic.partitions {
            observed
                .partitions
                .insert(format!("{}/{}", topic.name, partition.index), partition);
        }
        observed.topic_ids.insert(topic.name, topic.id);
    }
    observed.live_nodes = node_ids(kafka.nodes()).into_iter().collect();
    Ok(observed)
}

pub(super) async fn plan(
    session: &Session,
    request: PlanRequest,
) -> Result<PlacementPlan, Failure> {
    let goal = parse_goal(&request)?;
    let cluster = load_cluster(session).await?;
    if let Goal::Drain(node) = goal {
        cluster.require_member(node)?;
        // Otherwise the node could seem empty while it has replicas of hidden topics.
        cluster.require(Part::HiddenTopics)?;
    }
    if let Some(name) = &request.topic
        && cluster.topic(name).is_none()
    {
        return Err(
            Failure::new(Code::NotFound, format!("there is no topic {name}"))
                .hint("chronikctl topic list"),
        );
    }

    let mut survey = survey(&cluster);
    if let Goal::ReplicationFactor(factor) = goal {
        // Replicas are removed only from a topic that the operator names.
        for assignment in &mut survey.layout.partitions {
            let topic = &cluster.topics[assignment.topic];
            assignment.is_fixed = match &request.topic {
                Some(name) => topic.name != *name,
                None => topic.is_internal || assignment.replicas.len() >= factor,
            };
        }
    }

    Ok(PlacementPlan {
        goal: request.goal,
        node_id: request.node_id,
        replication_factor: request.replication_factor,
        topic: request.topic,
        ..add_cluster(session, &cluster, survey.plan(goal)?)?
    })
}

pub(super) async fn plan_traffic(
    session: &Session,
    request: &TrafficPlanRequest,
) -> Result<PlacementPlan, Failure> {
    let cluster = load_cluster(session).await?;
    add_cluster(session, &cluster, survey(&cluster).plan_traffic(request)?)
}

fn add_cluster(
    session: &Session,
    cluster: &Cluster,
    plan: PlacementPlan,
) -> Result<PlacementPlan, Failure> {
    Ok(PlacementPlan {
        cluster_id: cluster.id.clone(),
        throttle_bytes_per_second: Ledger::read(session, &cluster.id)?.throttle,
        ..plan
    })
}

async fn load_cluster(session: &Session) -> Result<Cluster, Failure> {
    let want = Want::of(&[
        Part::Topics,
        Part::HiddenTopics,
        Part::Nodes,
        Part::Sizes,
        Part::Reassignments,
    ]);
    let cluster = cluster::load(session, &want).await?;
    cluster.require(Part::Reassignments)?;
    for gap in &cluster.unavailable {
        note(&format!(
            "warning: the plan may be incomplete: {}",
            gap.message
        ));
    }
    Ok(cluster)
}

fn survey(cluster: &Cluster) -> Survey {
    let mut survey = Survey::default();
    for node in &cluster.nodes {
        let reachable = node.state == NodeState::Up;
        // On Kafka, only its place in the replica lists keeps a broker in maintenance from leading.
        let in_maintenance = node.maintenance_ms.is_some();
        if reachable && !in_maintenance {
            survey.layout.nodes.insert(node.id, node.rack.clone());
        } else {
            survey.layout.other_racks.insert(node.id, node.rack.clone());
        }
        if let Some(disk) = fullest_disk(node) {
            survey.layout.disks.insert(node.id, disk);
        }
        survey.nodes.push(NodeAssignment {
            node_id: node.id,
            rack: node.rack.clone(),
            reachable,
            in_maintenance,
            ..NodeAssignment::default()
        });
    }

    let mut removing: BTreeMap<String, &[NodeId]> = BTreeMap::new();
    for running in cluster.reassignments.known().into_iter().flatten() {
        removing.insert(
            format!("{}/{}", running.topic, running.partition),
            &running.removing,
        );
    }

    for (position, topic) in cluster.topics.iter().enumerate() {
        for partition in &topic.partitions {
            let id = survey.names.len() as u64;
            let name = format!("{}/{}", topic.name, partition.index);
            let leaving = removing.get(&name).copied();
            survey.layout.partitions.push(Assignment {
                id,
                topic: position,
                replicas: without(&partition.replicas, leaving.unwrap_or_default()),
                is_reassigning: leaving.is_some(),
                bytes: partition.size_bytes.get().unwrap_or(0),
                ..Assignment::default()
            });
            survey.unknown_sizes += u64::from(partition.size_bytes.get().is_none());
            survey.names.insert(id, name);
        }
    }
    survey
}

pub(super) async fn verify(
    session: &Session,
    plan: &PlacementPlan,
) -> Result<Verification, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let observed = observe(&mut kafka, None).await?;

    let mut verification = Verification {
        cluster_id: kafka.cluster_id.clone(),
        ..Verification::default()
    };
    for planned in &plan.reassignments {
        let target = observed.targets.get(&planned.group);
        let replicas = observed
            .partitions
            .get(&planned.group)
            .map(|partition| &partition.replicas);
        let (state, message) = match (target, replicas) {
            (_, None) => ("differs", "there is no such partition".to_owned()),
            (Some(target), _) if *target == planned.to => ("pending", "in progress".to_owned()),
            (Some(target), _) => (
                "differs",
                format!("it is being reassigned to {}", listed(target)),
            ),
            (None, Some(replicas)) if *replicas == planned.to => {
                ("done", "matches the plan".to_owned())
            }
            (None, Some(replicas)) if *replicas == planned.from => {
                ("pending", "not started".to_owned())
            }
            (None, Some(replicas)) => ("differs", format!("it is on {}", listed(replicas))),
        };
        verification.reassignments.push(ReassignmentCheck {
            group: planned.group.clone(),
            from: planned.from.clone(),
            to: planned.to.clone(),
            current: target.or(replicas).cloned().unwrap_or_default(),
            state: state.to_owned(),
            operation_id: None,
            message,
        });
    }
    Ok(verification)
}

pub(super) async fn operations(
    session: &Session,
    id: Option<u64>,
) -> Result<OperationList, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let ledger = Ledger::read(session, &kafka.cluster_id)?;
    let wanted = match id {
        Some(id) => Some(ledger.operation(id)?),
        None => ledger.unfinished_operation(),
    };

    let mut list = OperationList {
        cluster_id: kafka.cluster_id.clone(),
        throttle_bytes_per_second: ledger.throttle,
        ..OperationList::default()
    };
    if let Some(operation) = wanted {
        list.operations
            .push(measure_progress(&mut kafka, operation).await);
    }
    Ok(list)
}

pub(crate) async fn measure_progress(kafka: &mut Kafka, local: &LocalOperation) -> Operation {
    let copied = measure_copies(kafka, local).await;
    let live_nodes = node_ids(kafka.nodes());

    let mut operation = Operation {
        operation_id: local.id,
        partitions: local.moves.len() as u64,
        done: local
            .moves
            .iter()
            .filter(|planned| planned.state == MoveState::Done)
            .count() as u64,
        paused: local.is_paused,
        ..Operation::default()
    };
    for planned in local.unfinished_moves() {
        let mut progress =
            describe_move(planned, copied.get(&planned.name()).copied().unwrap_or(0));
        let down = without(&progress.adding, &live_nodes).first().copied();
        let waiting = match (&planned.state, down) {
            (MoveState::Queued, _) if local.is_paused => {
                Some((WaitCode::Paused, "the operation is paused".to_owned()))
            }
            (_, Some(node)) => Some((WaitCode::NodeUnreachable, format!("node {node} is down"))),
            (MoveState::Queued, None) => Some((WaitCode::Queued, "a later wave".to_owned())),
            _ => None,
        };
        if let Some((code, reason)) = waiting {
            progress.waiting_code = code.name().to_owned();
            progress.waiting_for = reason;
            progress.waiting_node = down;
        }

        operation.bytes_done += progress.bytes_done.unwrap_or(0);
        operation.bytes_total += progress.bytes_total.unwrap_or(0);
        operation.reassignments.push(progress);
    }
    operation
}

fn describe_move(planned: &Move, copied_bytes: u64) -> ReassignmentProgress {
    let adding = planned.adding();
    ReassignmentProgress {
        group: planned.name(),
        from: planned.from.clone(),
        to: planned.to.clone(),
        // The partition may have grown since its size was taken.
        bytes_total: planned
            .bytes
            .map(|bytes| copied_bytes.max(bytes * adding.len() as u64)),
        bytes_done: Some(copied_bytes),
        adding,
        removing: without(&planned.from, &planned.to),
        ..ReassignmentProgress::default()
    }
}

/// Returns the size of the new replicas of each partition in the current wave, as far as their brokers respond.
async fn measure_copies(kafka: &mut Kafka, operation: &LocalOperation) -> BTreeMap<String, u64> {
    let mut wanted: BTreeMap<NodeId, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
    for planned in operation.current_wave() {
        for node in planned.adding() {
            wanted
                .entry(node)
                .or_default()
                .entry(&planned.topic)
                .or_default()
                .push(planned.partition);
        }
    }

    let mut requests = Vec::new();
    for (node, topics) in wanted {
        let topics = topics.into_iter().map(|(topic, partitions)| {
            DescribableLogDirTopic::default()
                .with_topic(topic_name(topic))
                .with_partitions(partitions)
        });
        requests.push((
            node as i32,
            DescribeLogDirsRequest::default().with_topics(Some(topics.collect())),
        ));
    }

    let mut copied: BTreeMap<String, u64> = BTreeMap::new();
    for (_, outcome) in kafka.send_each(requests).await {
        let Ok(response) = outcome else { continue };
        for topic in response
            .results
            .iter()
            .flat_map(|directory| &directory.topics)
        {
            for replica in &topic.partitions {
                let name = format!("{}/{}", topic.name.as_str(), replica.partition_index);
                *copied.entry(name).or_default() +=
                    u64::try_from(replica.partition_size).unwrap_or(0);
            }
        }
    }
    copied
}
