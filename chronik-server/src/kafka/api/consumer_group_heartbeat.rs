//! ConsumerGroupHeartbeat: joins, leaves and assignments of the consumer protocol (KIP-848).

use chronik_core::consumer_group::message::{
    ConsumerHeartbeatRequest, MemberRef, Partitions, TopicFilter, by_topic,
};
use chronik_core::security::Operation;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions as Owned;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use uuid::Uuid;

use super::convert::{error_text, text, topic_id, uuid};
use crate::kafka::authorization::{self, Access};
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

/// From this version on the client generates its member id (KIP-1082).
const CLIENT_ID_FROM: i16 = 1;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let served = serve(context, request).await;
    served.unwrap_or_else(|(error, message)| {
        context.count_error(error);
        ConsumerGroupHeartbeatResponse::default()
            .with_error_code(error.number())
            .with_error_message(Some(error_text(&message)))
    })
}

async fn serve(
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Rejection> {
    check(context, &request)?;
    let request = heartbeat_request(context, request);
    let member_id = text(&request.member.member_id);
    let response = context.coordinator().consumer_heartbeat(request).await;
    let response = response.map_err(|error| (ErrorCode::from(error), error.to_string()))?;
    if response.assignment.is_some() {
        context
            .kafka()
            .metrics()
            .catalog
            .consumer_assignments
            .increment();
    }

    Ok(ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(member_id))
        .with_member_epoch(response.epoch)
        .with_heartbeat_interval_ms(response.interval_ms)
        .with_assignment(response.assignment.as_ref().map(assignment)))
}

fn check(
    context: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<(), Rejection> {
    let access = Access::of(context);
    access.check(authorization::group(&request.group_id))?;
    for topic in request.subscribed_topic_names.iter().flatten() {
        access.check(authorization::topic(topic))?;
    }
    Ok(())
}

fn heartbeat_request(
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerHeartbeatRequest {
    let needs_id = context.version() < CLIENT_ID_FROM && request.member_epoch == 0;
    let member_id = if request.member_id.is_empty() && needs_id {
        Uuid::new_v4().to_string()
    } else {
        request.member_id.to_string()
    };
    let of_topic = |topic: Owned| {
        let id = topic_id(topic.topic_id);
        topic.partitions.into_iter().map(move |index| (id, index))
    };
    let names = request.subscribed_topic_names;

    ConsumerHeartbeatRequest {
        group: request.group_id.to_string(),
        tenant: context.tenant(),
        member: MemberRef {
            member_id,
            instance_id: request.instance_id.map(|id| id.to_string()),
        },
        epoch: request.member_epoch,
        client_id: context.client_id().to_owned(),
        client_host: format!("/{}", context.client().address.ip()),
        rack_id: request.rack_id.map(|id| id.to_string()),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms >= 0),
        topics: names.map(|names| names.iter().map(|name| name.to_string()).collect()),
        pattern: request
            .subscribed_topic_regex
            .map(|regex| regex.to_string()),
        assignor: request.server_assignor.map(|name| name.to_string()),
        owned: request
            .topic_partitions
            .map(|topics| topics.into_iter().flat_map(of_topic).collect()),
        may_describe: may_describe(context),
    }
}

/// It reads the view when it is asked, so that its ACLs are never older than the coordinator's catalog.
fn may_describe(context: &RequestContext) -> TopicFilter {
    let auth = context.kafka().auth().clone();
    let identity = context.identity().clone();
    let broker = context.broker().clone();
    TopicFilter::new(move |name| {
        let topic = authorization::topic(name);
        auth.is_allowed(&broker.view(), &identity, Operation::Describe, topic)
    })
}

fn assignment(partitions: &Partitions) -> Assignment {
    let topics = by_topic(partitions).into_iter().map(|(id, indexes)| {
        TopicPartitions::default()
            .with_topic_id(uuid(id))
            .with_partitions(indexes)
    });
    Assignment::default().with_topic_partitions(topics.collect())
}
