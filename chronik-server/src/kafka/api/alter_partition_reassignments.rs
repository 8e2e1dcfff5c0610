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

use super::changes;
use super::convert::{code_and_message, node_id, text, timeout};
use crate::audit::Event;
use crate::broker::View;
use crate::kafka::error_code::{Rejection, rejection};
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let view = context.broker().view();
    let (mut moves, mut events, mut is_known) = (Vec::new(), Vec::new(), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            let wanted = wanted(&view, &topic.name, partition);
            is_known.push(wanted.is_some());
            events.extend(wanted.iter().map(|one| event(context, &topic.name, one)));
            moves.extend(wanted);
        }
    }
    let change = match changes::begin(context, events).await {
        Ok(change) => change,
        Err(rejection) => return refuse(&request, rejection),
    };
    let (count, time) = (moves.len(), timeout(request.timeout_ms));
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
    let rows = is_known.into_iter().map(|is_known| {
        code_and_message(&match is_known {
            true => results.next().expect("one result per reassignment"),
            false => Err(rejection(CatalogError::UnknownPartition)),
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
        .with_error_message(Some(text(&message)))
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
    AlterPartitionReassignmentsResponse::default().with_responses(responses.collect())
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
    view: &View,
    topic: &TopicName,
    requested: &ReassignablePartition,
) -> Option<Reassignment> {
    let to = match &requested.replicas {
        Some(nodes) => Destination::Nodes(nodes.iter().copied().map(node_id).collect()),
        None => Destination::Cancel,
    };
    Some(Reassignment {
        topic: view.catalog.topic(topic)?.id,
        partition: u32::try_from(requested.partition_index).ok()?,
        to,
        expected: Precondition::Anything,
    })
}
