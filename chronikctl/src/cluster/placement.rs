//! Reads where replicas are moving: the plans and operations of Chronik, and the reassignments of any broker.

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{Operation, OperationList, OperationsRequest, PlacementPlan, PlanRequest};
use kafka_protocol::messages::{BrokerId, ListPartitionReassignmentsRequest};
use schemars::JsonSchema;
use serde::Serialize;

use crate::exit::Failure;
use crate::kafka::{Kafka, check};
use crate::session::Session;

#[derive(Serialize, JsonSchema)]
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

/// Asks the cluster for a plan.
pub(crate) async fn plan(
    session: &Session,
    goal: &str,
    node_id: Option<u64>,
) -> Result<(Client, PlacementPlan), Failure> {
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
) -> Result<(Client, PlacementPlan), Failure> {
    let plan = |client: Client| {
        let request = request.clone();
        async move {
            let mut placement = client.placement();
            client.with_timeout(placement.plan(request)).await
        }
    };
    let (client, plan) = session.query(plan).await?;
    session.check_cluster(&plan.cluster_id)?;
    Ok((client, plan))
}

/// Fetches operations.
pub(crate) async fn operations(
    session: &Session,
    operation_id: Option<u64>,
) -> Result<OperationList, Failure> {
    let (_, list) = operations_with_client(session, operation_id).await?;
    Ok(list)
}

/// Fetches operations, and also returns the client of the responding node.
pub(crate) async fn operations_with_client(
    session: &Session,
    operation_id: Option<u64>,
) -> Result<(Client, OperationList), Failure> {
    let call = |client: Client| async move {
        let mut placement = client.placement();
        let request = OperationsRequest { operation_id };
        client.with_timeout(placement.operations(request)).await
    };
    let (client, list) = session.query(call).await?;
    session.check_cluster(&list.cluster_id)?;
    Ok((client, list))
}

/// Fetches the current state of one operation.
pub(crate) async fn fetch_operation(session: &Session, id: u64) -> Result<Operation, Failure> {
    let mut found = operations(session, Some(id)).await?;
    found.operations.pop().ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no operation {id}"))
            .hint("chronikctl rebalance status")
    })
}
