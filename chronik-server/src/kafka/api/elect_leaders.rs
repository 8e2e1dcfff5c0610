//! ElectLeaders: transfers leadership back to the preferred replicas, and responds once they lead.
//!
//! Produce requests that arrive meanwhile wait at the outgoing leader. Unclean leader election does not exist here, so
//! a request for one only reports whether there is a leader.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::catalog::Topic;
use chronik_core::ids::{GroupUid, NodeId};
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse, TopicName};

use super::changes;
use super::convert::{error_text, timeout, topic_name};
use crate::broker::View;
use crate::kafka::error_code::{ErrorCode, Rejection};
use crate::kafka::request_context::RequestContext;

/// The kind of election that a client asks for.
const PREFERRED: i8 = 0;
/// Earlier responses have no error of the whole request.
const TOP_LEVEL_ERROR_FROM: i16 = 1;

/// The decision for a partition before any leadership transfer is requested.
#[derive(Clone, Copy, Debug)]
enum Decision {
    Known(ErrorCode),
    Transfer(GroupUid, NodeId),
}

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let view = context.broker().view();
    let is_for_all = request.topic_partitions.is_none();
    let requested: Vec<(TopicName, Vec<i32>)> = match &request.topic_partitions {
        Some(topics) => topics
            .iter()
            .map(|requested| (requested.topic.clone(), requested.partitions.clone()))
            .collect(),
        None => every_partition(&view),
    };

    let decide = |(name, partitions): (TopicName, Vec<i32>)| {
        let topic = view.catalog.topic(&name).map(|topic| &**topic);
        let decided = partitions
            .into_iter()
            .map(|index| (index, decide(&view, topic, index, request.election_type)));
        (name, decided.collect::<Vec<_>>())
    };
    let mut decided: Vec<_> = requested.into_iter().map(decide).collect();
    if is_for_all {
        // A request that names no partitions gets results only for those that needed an election.
        let is_not_needed =
            |decision| matches!(decision, Decision::Known(ErrorCode::ElectionNotNeeded));
        for (_, rows) in &mut decided {
            rows.retain(|(_, decision)| !is_not_needed(*decision));
        }
    }

    let mut wanted = BTreeMap::new();
    let mut events = BTreeMap::new();
    for (name, rows) in &decided {
        for (index, decision) in rows {
            if let Decision::Transfer(group, node) = *decision {
                wanted.insert(group, node);
                let event = changes::topic_event(context, name);
                events.insert(
                    group,
                    event.detail(format_args!("partition {index} to node {node}")),
                );
            }
        }
    }

    let change = match changes::begin(context, events.into_values().collect()).await {
        Ok(change) => change,
        Err(rejection) => return refuse(context, &request, rejection),
    };
    let leadership = context.broker().leadership();
    let time = timeout(request.timeout_ms);
    let missing = leadership
        .transfer(Vec::from_iter(wanted.clone()), time)
        .await;
    let missing = BTreeSet::from_iter(missing);
    let transferred = |group: GroupUid| {
        if missing.contains(&group) {
            ErrorCode::PreferredLeaderNotAvailable
        } else {
            ErrorCode::None
        }
    };
    changes::finish(change, wanted.into_keys().map(transferred));

    let result = |(index, decision): (i32, Decision)| match decision {
        Decision::Known(error) => row(index, error),
        Decision::Transfer(group, _) => row(index, transferred(group)),
    };
    let results = decided.into_iter().map(|(name, rows)| {
        ReplicaElectionResult::default()
            .with_partition_result(rows.into_iter().map(result).collect())
            .with_topic(name)
    });
    ElectLeadersResponse::default().with_replica_election_results(results.collect())
}

pub(in crate::kafka) fn refuse(
    context: &RequestContext,
    request: &ElectLeadersRequest,
    (error, _): Rejection,
) -> ElectLeadersResponse {
    // Without messages, which would be many times the size of the request.
    let refused = |index: &i32| row(*index, error).with_error_message(None);
    let results = request.topic_partitions.iter().flatten().map(|topic| {
        ReplicaElectionResult::default()
            .with_topic(topic.topic.clone())
            .with_partition_result(topic.partitions.iter().map(refused).collect())
    });
    let response = ElectLeadersResponse::default().with_replica_election_results(results.collect());
    match context.version() {
        TOP_LEVEL_ERROR_FROM.. => response.with_error_code(error.number()),
        _ => response,
    }
}

fn every_partition(view: &View) -> Vec<(TopicName, Vec<i32>)> {
    let topics = view.catalog.topics.values();
    let partitions = |topic: &Topic| (0..topic.partitions.len() as i32).collect();
    topics
        .map(|topic| (topic_name(&topic.name), partitions(topic)))
        .collect()
}

fn decide(view: &View, topic: Option<&Topic>, index: i32, kind: i8) -> Decision {
    let index = usize::try_from(index).ok();
    let partition = match (topic, index) {
        (Some(topic), Some(index)) => topic.partitions.get(index),
        _ => None,
    };
    let Some(partition) = partition else {
        return Decision::Known(ErrorCode::UnknownTopicOrPartition);
    };

    let leader = view.leader(partition.group).node;
    let preferred = partition.replicas.first().copied();
    match (leader, preferred) {
        (Some(_), _) if kind != PREFERRED => Decision::Known(ErrorCode::ElectionNotNeeded),
        (None, _) if kind != PREFERRED => Decision::Known(ErrorCode::EligibleLeadersNotAvailable),
        (Some(leader), Some(preferred)) if leader == preferred => {
            Decision::Known(ErrorCode::ElectionNotNeeded)
        }
        (Some(_), Some(preferred))
            if view.is_in_sync(partition.group, preferred)
                && !view.catalog.is_in_maintenance(preferred) =>
        {
            Decision::Transfer(partition.group, preferred)
        }
        _ => Decision::Known(ErrorCode::PreferredLeaderNotAvailable),
    }
}

fn row(index: i32, error: ErrorCode) -> PartitionResult {
    let message = match error {
        ErrorCode::None => None,
        ErrorCode::ElectionNotNeeded => Some("no election is needed"),
        ErrorCode::PreferredLeaderNotAvailable => {
            Some("the preferred replica is unreachable, in maintenance or not in the ISR")
        }
        ErrorCode::EligibleLeadersNotAvailable => Some("no majority of the replicas is available"),
        _ => Some("there is no such partition"),
    };
    PartitionResult::default()
        .with_partition_id(index)
        .with_error_code(error.number())
        .with_error_message(message.map(error_text))
}
