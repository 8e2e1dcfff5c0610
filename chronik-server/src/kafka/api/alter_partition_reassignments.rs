//! AlterPartitionReassignments: assigns partitions to nodes. The membership of their Raft groups changes step by step.

use chronik_core::catalog::{CatalogError, Destination, Precondition, Reassignment};
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use tracing::warn;

use super::changes;
use super::convert::{code_and_message, error_text, node_id, timeout};
use crate::audit::Event;
use crate::broker::View;
use crate::kafka::error_code::{ErrorCode, Rejection, rejection};
use crate::kafka::request_context::RequestContext;

const TWO_REPLICAS: &str = "under Raft, 2 replicas tolerate no node failure; set the replication factor to 3 in the \
    topic's definition (see topic.raise_replication_factor)";

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let view = context.broker().view();
    let may_change_factor = request.allow_replication_factor_change;
    let mut moves = Vec::new();
    let mut events = Vec::new();
    let mut checks = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let wanted = wanted(context, &view, &topic.name, partition, may_change_factor);
            checks.push(wanted.as_ref().err().cloned());
            events.extend(
                wanted
                    .iter()
                    .map(|partition| event(context, &topic.name, partition)),
            );
            moves.extend(wanted);
        }
    }

    // Sarama, which Terraform uses, shows only the error code.
    if checks
        .iter()
        .flatten()
        .any(|(_, message)| message == TWO_REPLICAS)
    {
        warn!(client = %context.client().address, "refused a reassignment: {TWO_REPLICAS}");
    }

    let change = match changes::begin(context, events).await {
        Ok(change) => change,
        Err(rejection) => return refuse(&request, rejection),
    };
    let count = moves.len();
    let time = timeout(request.timeout_ms);
    let started = context.broker().reassignments().start(moves, time).await;
    let results: Vec<_> = match started.map_err(rejection) {
        Ok(results) => results
            .into_iter()
            .map(|result| result.map(drop).map_err(rejection))
            .collect(),
        Err(rejection) => {
            changes::finish(change, vec![rejection.0; count]);
            return refuse(&request, rejection);
        }
    };
    changes::finish(change, results.iter().map(changes::error_of));

    let mut results = results.into_iter();
    let rows = checks.into_iter().map(|refusal| {
        code_and_message(&match refusal {
            None => results.next().expect("one result per reassignment"),
            Some(refusal) => Err(refusal),
        })
    });
    response(&request, rows).with_error_message(None)
}

pub(in crate::kafka) fn refuse(
    request: &AlterPartitionReassignmentsRequest,
    (error, message): Rejection,
) -> AlterPartitionReassignmentsResponse {
    response(request, std::iter::repeat((error.number(), None)))
        .with_error_code(error.number())
        .with_error_message(Some(error_text(&message)))
}

/// Takes an error code and a message for each partition of the request.
fn response(
    request: &AlterPartitionReassignmentsRequest,
    mut errors: impl Iterator<Item = (i16, Option<StrBytes>)>,
) -> AlterPartitionReassignmentsResponse {
    let responses = request.topics.iter().map(|topic| {
        let rows = topic.partitions.iter().zip(&mut errors);
        let rows = rows.map(|(partition, (error, message))| {
            ReassignablePartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(error)
                .with_error_message(message)
        });
        ReassignableTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(rows.collect())
    });
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(request.allow_replication_factor_change)
        .with_responses(responses.collect())
}

fn event(context: &RequestContext, topic: &str, wanted: &Reassignment) -> Event {
    let to = match &wanted.to {
        Destination::Nodes(nodes) => format!(
            "nodes {:?}",
            Vec::from_iter(nodes.iter().map(|node| node.0))
        ),
        Destination::Cancel | Destination::Rollback => "its previous replicas".to_owned(),
    };
    changes::topic_event(context, topic)
        .detail(format_args!("partition {} to {to}", wanted.partition))
}

fn wanted(
    context: &RequestContext,
    view: &View,
    topic: &TopicName,
    requested: &ReassignablePartition,
    may_change_factor: bool,
) -> Result<Reassignment, Rejection> {
    let unknown = || rejection(CatalogError::UnknownPartition);
    let topic = view.catalog.topic(topic).ok_or_else(unknown)?;
    let partition = u32::try_from(requested.partition_index).map_err(|_| unknown())?;
    let present = topic.partitions.get(partition as usize);
    let factor = present.ok_or_else(unknown)?.replicas.len();
    let to = match &requested.replicas {
        Some(nodes) if nodes.len() != factor && !may_change_factor => {
            let message = format!(
                "the replication factor would change from {factor} to {}",
                nodes.len()
            );
            return Err((ErrorCode::InvalidReplicationFactor, message));
        }
        // A tool that manages topics takes a raised replication factor for drift, and would undo it.
        Some(nodes) if nodes.len() != factor && is_raised(context, view, nodes.len() as u32) => {
            return Err((ErrorCode::InvalidReplicationFactor, TWO_REPLICAS.to_owned()));
        }
        Some(nodes) => Destination::Nodes(nodes.iter().copied().map(node_id).collect()),
        None => Destination::Cancel,
    };

    Ok(Reassignment {
        topic: topic.id,
        partition,
        to,
        expected: Precondition::Anything,
    })
}

fn is_raised(context: &RequestContext, view: &View, factor: u32) -> bool {
    context.broker().topics().raise_factor(view, factor) != factor
}
