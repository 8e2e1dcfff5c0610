//! The offsets of many partitions from ListOffsets, with one request for each broker.

use std::collections::BTreeMap;

use chronik_client::{EARLIEST, LATEST, requests};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, ListOffsetsResponse};

use crate::cluster::{Cluster, NodeId, Part, PartitionSet, Reading, Sources, Why};
use crate::exit::Failure;
use crate::kafka::rejection;

pub(crate) const CONSUMER: i32 = -1;
/// With this replica id, any replica on Kafka answers with the end of its own log. One on Chronik answers with its high
/// watermark. A leader does not confirm its leadership first, which would wake a hibernating partition.
pub(crate) const DEBUGGING_REPLICA: i32 = -2;

/// The partitions to ask each broker about.
#[derive(Default)]
pub(super) struct Query {
    partitions: BTreeMap<NodeId, BTreeMap<String, Vec<i32>>>,
}

#[derive(Default)]
pub(super) struct Answers {
    offsets: BTreeMap<NodeId, BTreeMap<String, BTreeMap<i32, Found>>>,
    /// One of the reasons why offsets are missing.
    pub(super) failure: Option<Failure>,
}

struct Found {
    offset: i64,
    /// That of the record at the offset, after a search by time; otherwise -1.
    timestamp_ms: i64,
}

pub(crate) async fn load(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    partitions: &PartitionSet,
) {
    let mut query = Query::default();
    for (name, indexes) in partitions {
        for index in indexes {
            if let Some(leader) = cluster
                .partition(name, *index)
                .and_then(|partition| partition.leader)
            {
                query.add(leader, name, *index);
            }
        }
    }

    let starts = query
        .send(sources, polling_replica(cluster), EARLIEST)
        .await;
    let ends = query.send(sources, polling_replica(cluster), LATEST).await;
    let at_ms = sources.now_ms();

    for (name, indexes) in partitions {
        let Some(topic) = cluster.topic_mut(name) else {
            continue;
        };
        for index in indexes {
            if let Some(partition) = topic.partition_mut(*index) {
                let start = starts.read(partition.leader, name, *index);
                let end = ends.read(partition.leader, name, *index);
                partition.record_offsets(at_ms, start, end);
            }
        }
    }
    if let Some(failure) = ends.failure.or(starts.failure) {
        cluster.record_failure(Part::Offsets, &failure);
    }
}

/// The replica id with which a leader tells its high watermark at the lowest cost.
pub(super) fn polling_replica(cluster: &Cluster) -> i32 {
    if cluster.is_chronik {
        DEBUGGING_REPLICA
    } else {
        CONSUMER
    }
}

impl Query {
    pub(super) fn add(&mut self, node: NodeId, topic: &str, index: i32) {
        let topics = self.partitions.entry(node).or_default();
        topics.entry(topic.to_owned()).or_default().push(index);
    }

    pub(super) async fn send(
        &self,
        sources: &mut Sources<'_>,
        replica_id: i32,
        timestamp: i64,
    ) -> Answers {
        let mut answers = Answers::default();
        self.send_into(sources, replica_id, timestamp, &mut answers)
            .await;
        answers
    }

    pub(super) async fn send_into(
        &self,
        sources: &mut Sources<'_>,
        replica_id: i32,
        timestamp: i64,
        answers: &mut Answers,
    ) {
        let mut by_node = BTreeMap::new();
        for (node, topics) in &self.partitions {
            let mut request = ListOffsetsRequest::default().with_replica_id(BrokerId(replica_id));
            for (topic, indexes) in topics {
                request.topics.extend(
                    requests::list_offsets(topic, indexes.iter().copied(), timestamp).topics,
                );
            }
            by_node.insert(*node, request);
        }

        let outcomes = sources.send_each(by_node).await.unwrap_or_else(|failure| {
            answers.failure = Some(failure);
            BTreeMap::new()
        });
        for (node, outcome) in outcomes {
            match outcome {
                Ok(response) => answers.add(node, response),
                Err(failure) => answers.failure = Some(failure),
            }
        }
    }
}

impl Answers {
    fn add(&mut self, node: NodeId, response: ListOffsetsResponse) {
        let topics = self.offsets.entry(node).or_default();
        for topic in response.topics {
            let offsets = topics.entry(topic.name.to_string()).or_default();
            for partition in topic.partitions {
                if partition.error_code == 0 {
                    let found = Found {
                        offset: partition.offset,
                        timestamp_ms: partition.timestamp,
                    };
                    offsets.insert(partition.partition_index, found);
                } else if self.failure.is_none() {
                    let name = format!("{}/{}", topic.name.as_str(), partition.partition_index);
                    self.failure = Some(rejection(partition.error_code, &name, None));
                }
            }
        }
    }

    /// The offset as the broker gave it, which is -1 if no record has the requested time or a later one.
    pub(super) fn get(&self, node: Option<NodeId>, topic: &str, index: i32) -> Option<i64> {
        Some(self.find(node, topic, index)?.offset)
    }

    pub(super) fn timestamp_ms(
        &self,
        node: Option<NodeId>,
        topic: &str,
        index: i32,
    ) -> Option<u64> {
        u64::try_from(self.find(node, topic, index)?.timestamp_ms).ok()
    }

    fn find(&self, node: Option<NodeId>, topic: &str, index: i32) -> Option<&Found> {
        self.offsets.get(&node?)?.get(topic)?.get(&index)
    }

    pub(super) fn read(&self, node: Option<NodeId>, topic: &str, index: i32) -> Reading<i64> {
        let offset = self.get(node, topic, index).filter(|offset| *offset >= 0);
        Reading::measured_or(
            offset,
            self.failure.as_ref().map_or(Why::Unreachable, Why::of),
        )
    }
}
