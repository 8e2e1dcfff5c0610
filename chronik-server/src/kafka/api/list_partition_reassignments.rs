//! ListPartitionReassignments: the partitions with a reassignment in progress.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use chronik_core::catalog::Partition;
use chronik_core::ids::NodeId;
use kafka_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    BrokerId, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};

use super::convert::{broker_id, error_text, topic_name};
use crate::kafka::error_code::Rejection;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let view = context.broker().view();
    let requested = request.topics.as_deref().map(index_by_topic);
    let mut topics: BTreeMap<Arc<str>, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for (topic, number, partition) in view.catalog.reassigning() {
        let index = number as i32;
        if is_requested(requested.as_ref(), &topic.name, index) {
            let rows = topics.entry(topic.name.clone()).or_default();
            rows.push(ongoing(index, partition));
        }
    }

    let topics = topics.into_iter().map(|(name, rows)| {
        OngoingTopicReassignment::default()
            .with_name(topic_name(&name))
            .with_partitions(rows)
    });
    ListPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_topics(topics.collect())
}

pub(in crate::kafka) fn refuse((error, message): Rejection) -> ListPartitionReassignmentsResponse {
    ListPartitionReassignmentsResponse::default()
        .with_error_code(error.number())
        .with_error_message(Some(error_text(&message)))
}

fn index_by_topic(topics: &[ListPartitionReassignmentsTopics]) -> HashMap<&str, HashSet<i32>> {
    let mut requested: HashMap<&str, HashSet<i32>> = HashMap::new();
    for topic in topics {
        let partitions = requested.entry(topic.name.as_str()).or_default();
        partitions.extend(&topic.partition_indexes);
    }
    requested
}

/// A null list selects all partitions.
fn is_requested(
    requested: Option<&HashMap<&str, HashSet<i32>>>,
    topic: &str,
    partition: i32,
) -> bool {
    let Some(requested) = requested else {
        return true;
    };
    requested
        .get(topic)
        .is_some_and(|partitions| partitions.contains(&partition))
}

fn ongoing(index: i32, partition: &Partition) -> OngoingPartitionReassignment {
    let ids =
        |nodes: &[NodeId]| -> Vec<BrokerId> { nodes.iter().copied().map(broker_id).collect() };
    OngoingPartitionReassignment::default()
        .with_partition_index(index)
        .with_replicas(ids(&partition.all_replicas()))
        .with_adding_replicas(ids(&partition.adding()))
        .with_removing_replicas(ids(&partition.removing()))
}
