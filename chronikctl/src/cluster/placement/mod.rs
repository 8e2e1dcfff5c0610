//! Reads where replicas are moving: plans, operations and reassignments.

pub(crate) mod kafka;
pub(crate) mod ledger;

use std::time::Duration;

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{
    Operation, OperationList, OperationsRequest, PlacementPlan, PlanRequest, TrafficPlanRequest,
    Verification, VerifyRequest,
};
use chronik_analysis::placement::DiskSpace;
use kafka_protocol::messages::{BrokerId, ListPartitionReassignmentsRequest};

use crate::cluster::Node;
use crate::cluster::kafka::inflow;
use crate::exit::Failure;
use crate::kafka::{Kafka, check};
use crate::session::{Broker, Session};

pub(crate) struct Reassignment {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) replicas: Vec<i32>,
    pub(crate) adding: Vec<i32>,
    pub(crate) removing: Vec<i32>,
}

/// Returns all reassignments in progress in the cluster.
pub(crate) async fn reassignments(kafka: &mut Kafka) -> Result<Vec<Reassignment>, Failure> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(kafka.timeout_ms())
        .with_topics(None);
    let response = kafka.send_controller(&request).await?;
    let message = response
        .error_message
        .as_ref()
        .map(|message| message.to_string());
    check(
        response.error_code,
        "listing reassignments",
        message.as_deref(),
    )?;

    let nodes = |nodes: &[BrokerId]| nodes.iter().map(|node| node.0).collect();
    let mut reassignments = Vec::new();
    for topic in &response.topics {
        reassignments.extend(topic.partitions.iter().map(|partition| Reassignment {
            topic: topic.name.to_string(),
            partition: partition.partition_index,
            replicas: nodes(&partition.replicas),
            adding: nodes(&partition.adding_replicas),
            removing: nodes(&partition.removing_replicas),
        }));
    }

    Ok(reassignments)
}

/// Whether this program plans and moves replicas itself. It never does for Chronik, whose Kafka port does not tell which
/// nodes are drained or in maintenance, or what its zones demand.
pub(crate) async fn is_client_side(session: &Session) -> Result<bool, Failure> {
    Ok(Box::pin(session.broker()).await? == Broker::Kafka)
}

/// A Kafka broker chooses among its log directories without regard to space, so all copies may go to the fullest.
pub(crate) fn fullest_disk(node: &Node) -> Option<DiskSpace> {
    let spaces = node.disks.known()?.iter().filter_map(|disk| {
        Some(DiskSpace {
            used_percent: disk.used_percent()?,
            available_bytes: disk.available_bytes.get()?,
        })
    });
    spaces.max_by_key(|space| space.used_percent)
}

/// Returns the plan for a goal.
pub(crate) async fn plan(
    session: &Session,
    goal: &str,
    node_id: Option<u64>,
) -> Result<PlacementPlan, Failure> {
    let request = PlanRequest {
        goal: goal.to_owned(),
        node_id,
        ..PlanRequest::default()
    };
    request_plan(session, request).await
}

/// The request for a plan that changes the replication factor of one topic, or raises it for all.
pub(crate) fn replication_request(factor: u32, topic: Option<String>) -> PlanRequest {
    PlanRequest {
        goal: "replication-factor".to_owned(),
        node_id: None,
        replication_factor: Some(factor),
        topic,
    }
}

pub(crate) async fn request_plan(
    session: &Session,
    request: PlanRequest,
) -> Result<PlacementPlan, Failure> {
    if is_client_side(session).await? {
        return Box::pin(kafka::plan(session, request)).await;
    }

    let plan = |client: Client| {
        let request = request.clone();
        async move {
            let placement = client.placement();
            client.with_timeout(placement.plan(request)).await
        }
    };
    let (_, plan) = session.query(plan).await?;
    session.check_cluster(&plan.cluster_id)?;
    Ok(plan)
}

/// Returns the plan that evens out the mean traffic of this past span.
pub(crate) async fn plan_traffic(
    session: &Session,
    over: Duration,
) -> Result<PlacementPlan, Failure> {
    let request = &TrafficPlanRequest {
        topics: Box::pin(inflow::measure(session, None, over)).await?,
        over_ms: u64::try_from(over.as_millis()).unwrap_or(u64::MAX),
    };
    if is_client_side(session).await? {
        return Box::pin(kafka::plan_traffic(session, request)).await;
    }

    let call = |client: Client| async move {
        let placement = client.placement();
        client
            .with_timeout(placement.plan_traffic(request.clone()))
            .await
    };
    let (_, plan) = session.query(call).await?;
    session.check_cluster(&plan.cluster_id)?;
    Ok(plan)
}

/// Fetches the current placement of a plan's partitions.
pub(crate) async fn verify(
    session: &Session,
    plan: &PlacementPlan,
) -> Result<Verification, Failure> {
    if is_client_side(session).await? {
        return Box::pin(kafka::verify(session, plan)).await;
    }

    let call = |client: Client| async move {
        let placement = client.placement();
        client
            .with_timeout(placement.verify(VerifyRequest {
                reassignments: plan.reassignments.clone(),
            }))
            .await
    };
    let (_, found) = session.query(call).await?;
    session.check_cluster(&found.cluster_id)?;
    Ok(found)
}

/// Fetches operations.
pub(crate) async fn operations(
    session: &Session,
    operation_id: Option<u64>,
) -> Result<OperationList, Failure> {
    if is_client_side(session).await? {
        return Box::pin(kafka::operations(session, operation_id)).await;
    }

    let call = |client: Client| async move {
        let placement = client.placement();
        let request = OperationsRequest { operation_id };
        client.with_timeout(placement.operations(request)).await
    };
    let (_, list) = session.query(call).await?;
    session.check_cluster(&list.cluster_id)?;
    Ok(list)
}

/// Fetches the current state of one operation.
pub(crate) async fn fetch_operation(session: &Session, id: u64) -> Result<Operation, Failure> {
    let mut found = operations(session, Some(id)).await?;
    found.operations.pop().ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no operation {id}"))
            .hint("chronikctl rebalance status")
    })
}
