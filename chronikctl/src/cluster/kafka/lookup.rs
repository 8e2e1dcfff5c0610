//! Looks up one topic's leaders, offsets and sizes, for commands that read or change its records.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_client::requests;
pub(crate) use chronik_client::{EARLIEST, LATEST};
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, ListOffsetsRequest};
use tokio::time::sleep;

pub(crate) use super::offsets::{CONSUMER, DEBUGGING_REPLICA};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, observers, topic_name};

/// Offsets by partition; partitions whose leader does not respond are missing.
pub(crate) type Offsets = BTreeMap<i32, i64>;

/// The ListOffsets timestamp that asks for the first offset on the leader's disk. A broker without tiered storage may
/// refuse it.
pub(crate) const EARLIEST_LOCAL: i64 = -4;

/// Retry interval while a partition has no leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns a topic's metadata, or an error if it does not exist.
pub(crate) async fn find(kafka: &mut Kafka, name: &str) -> Result<MetadataResponseTopic, Failure> {
    let metadata = kafka.metadata(Some(&[name.to_owned()])).await?;
    let topic = metadata.topics.into_iter().next();
    let topic = topic.ok_or_else(|| crate::kafka::rejection(3, &format!("topic {name}"), None))?;
    check(topic.error_code, &format!("topic {name}"), None)?;
    Ok(topic)
}

/// Like [`find`], but asks again on a new connection if the first has failed. A node without a quorum closes a connection
/// that is no longer new, so that its client looks for another node.
pub(crate) async fn find_with_reconnect(
    kafka: &mut Kafka,
    name: &str,
) -> Result<MetadataResponseTopic, Failure> {
    match find(kafka, name).await {
        Err(failure) if failure.error.retryable => find(kafka, name).await,
        found => found,
    }
}

/// Returns the leader of each partition that has one.
pub(crate) fn leaders(topic: &MetadataResponseTopic) -> BTreeMap<i32, i32> {
    let led = topic
        .partitions
        .iter()
        .filter(|partition| partition.leader_id.0 >= 0);
    led.map(|partition| (partition.partition_index, partition.leader_id.0))
        .collect()
}

/// Sends ListOffsets to each partition's leader; partitions whose leader does not respond are omitted.
pub(crate) async fn offsets(
    kafka: &mut Kafka,
    topic: &str,
    leaders: &BTreeMap<i32, i32>,
    timestamp: i64,
) -> Offsets {
    let topics = BTreeMap::from([(topic.to_owned(), leaders.clone())]);
    let mut found = Box::pin(offsets_of_topics(kafka, &topics, timestamp)).await;
    found.remove(topic).unwrap_or_default()
}

/// Like [`offsets`] for several topics, given the leaders of each. Every broker gets one request.
pub(crate) async fn offsets_of_topics(
    kafka: &mut Kafka,
    topics: &BTreeMap<String, BTreeMap<i32, i32>>,
    timestamp: i64,
) -> BTreeMap<String, Offsets> {
    let mut by_broker: BTreeMap<i32, ListOffsetsRequest> = BTreeMap::new();
    for (topic, leaders) in topics {
        for (leader, partitions) in group_by_leader(leaders) {
            let request = by_broker.entry(leader).or_default();
            request.replica_id = CONSUMER.into();
            request
                .topics
                .extend(requests::list_offsets(topic, partitions, timestamp).topics);
        }
    }

    // Only a search by time may find no offset. To DeleteRecords, -1 would mean all records.
    let lowest = if timestamp >= 0 { -1 } else { 0 };
    let mut found: BTreeMap<String, Offsets> = BTreeMap::new();
    for (_, response) in kafka.send_each(by_broker).await {
        let Ok(response) = response else { continue };
        for topic in response.topics {
            let offsets = found.entry(topic.name.to_string()).or_default();
            for partition in topic.partitions {
                if partition.error_code == 0 && partition.offset >= lowest {
                    offsets.insert(partition.partition_index, partition.offset);
                }
            }
        }
    }
    found
}

fn group_by_leader(leaders: &BTreeMap<i32, i32>) -> BTreeMap<i32, Vec<i32>> {
    let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for (partition, leader) in leaders {
        by_leader.entry(*leader).or_default().push(*partition);
    }
    by_leader
}

/// Returns the offset of each of these partitions, or an error if one is missing.
pub(crate) async fn require_offsets(
    kafka: &mut Kafka,
    topic: &str,
    partitions: &[i32],
    timestamp: i64,
) -> Result<Offsets, Failure> {
    let found = offsets_with_retry(kafka, topic, partitions, timestamp).await?;
    match partitions
        .iter()
        .find(|partition| !found.contains_key(partition))
    {
        None => Ok(found),
        Some(missing) => {
            let message = format!("the leader of {topic}/{missing} is unreachable");
            let hint = format!("chronikctl raft status {topic}/{missing}");
            Err(Failure::new(Code::NoLeader, message).hint(hint))
        }
    }
}

/// Returns the offset of each of these partitions, waiting for leader changes in progress. Partitions still missing at
/// the timeout have no reachable leader.
pub(crate) async fn offsets_with_retry(
    kafka: &mut Kafka,
    topic: &str,
    partitions: &[i32],
    timestamp: i64,
) -> Result<Offsets, Failure> {
    let deadline = Instant::now() + kafka.timeout();
    loop {
        // A single attempt can use up the whole timeout, so always allow another one.
        let is_last = Instant::now() >= deadline;
        let mut leaders = leaders(&find_with_reconnect(kafka, topic).await?);
        leaders.retain(|partition, _| partitions.contains(partition));
        let found = offsets(kafka, topic, &leaders, timestamp).await;
        if is_last
            || partitions
                .iter()
                .all(|partition| found.contains_key(partition))
        {
            return Ok(found);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the partitions of which a node has a replica, as a voter or as an observer.
pub(crate) fn partitions_on(topic: &MetadataResponseTopic, node: i32) -> Vec<i32> {
    let hosted = topic.partitions.iter().filter(|partition| {
        partition
            .replica_nodes
            .iter()
            .any(|replica| replica.0 == node)
            || observers(partition).contains(&node)
    });
    hosted.map(|partition| partition.partition_index).collect()
}

/// Returns the offset of each of these partitions according to one node's replicas, which need no leader.
pub(crate) async fn replica_offsets(
    kafka: &mut Kafka,
    node: i32,
    topic: &str,
    partitions: &[i32],
    timestamp: i64,
) -> Result<Offsets, Failure> {
    let request = requests::list_offsets(topic, partitions.iter().copied(), timestamp)
        .with_replica_id(DEBUGGING_REPLICA.into());
    let response = kafka.send(node, &request).await?;

    let mut offsets = Offsets::new();
    for row in response.topics.iter().flat_map(|topic| &topic.partitions) {
        let what = format!("{topic}/{} on node {node}", row.partition_index);
        check(row.error_code, &what, None)
            .map_err(|failure| failure.hint(format!("chronikctl explain node {node}")))?;
        offsets.insert(row.partition_index, row.offset);
    }

    if offsets.len() != partitions.len()
        || !partitions.iter().all(|wanted| offsets.contains_key(wanted))
    {
        let message = format!("node {node} has not listed the offsets of the requested partitions");
        return Err(Failure::new(Code::Internal, message));
    }
    Ok(offsets)
}

/// Returns the start and end offsets of each partition of a topic whose leader responds.
pub(crate) async fn offset_bounds(kafka: &mut Kafka, topic: &str) -> (Offsets, Offsets) {
    let Ok(found) = find(kafka, topic).await else {
        return Default::default();
    };
    let leaders = leaders(&found);
    let start = offsets(kafka, topic, &leaders, EARLIEST).await;
    let end = offsets(kafka, topic, &leaders, LATEST).await;
    (start, end)
}

pub(crate) fn name_of(topic: &MetadataResponseTopic) -> String {
    topic
        .name
        .as_ref()
        .map(|name| name.to_string())
        .unwrap_or_default()
}

/// Returns each partition's size in bytes according to its leader; unreported partitions are omitted.
pub(crate) async fn sizes(kafka: &mut Kafka, topic: &str) -> BTreeMap<i32, u64> {
    let mut sizes = BTreeMap::new();
    let Ok(found) = find(kafka, topic).await else {
        return sizes;
    };

    for (leader, partitions) in group_by_leader(&leaders(&found)) {
        let wanted = DescribableLogDirTopic::default()
            .with_topic(topic_name(topic))
            .with_partitions(partitions);
        let request = DescribeLogDirsRequest::default().with_topics(Some(vec![wanted]));
        let Ok(response) = kafka.send(leader, &request).await else {
            continue;
        };
        let topics = response.results.into_iter().flat_map(|dir| dir.topics);
        let known = topics.flat_map(|topic| topic.partitions);
        sizes.extend(known.map(|partition| {
            (
                partition.partition_index,
                partition.partition_size.unsigned_abs(),
            )
        }));
    }

    sizes
}
