//! The internal topic of a coordinator: created on demand, with keys hashed to its partitions.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::LogCode;
use chronik_core::catalog::{CatalogError, Partition, Topic};
use chronik_core::ids::GroupUid;

use crate::broker::{Broker, CreateTopicError, TopicSpec};
use crate::telemetry::metrics::Metrics;

const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Records are deleted only once a snapshot covers them, and the whole state of a key may be a single record.
const CONFIGS: [(&str, &str); 2] = [("retention.ms", "-1"), ("max.message.bytes", "67108864")];

#[derive(Clone, Copy)]
pub(crate) struct InternalTopic {
    pub(crate) name: &'static str,
    /// The partition count with which it is created.
    pub(crate) partitions: u32,
    /// Publishes how many keys this node coordinates.
    pub(crate) report_key_count: fn(&Metrics, usize),
}

impl InternalTopic {
    /// Returns the topic, unless it is not internal: a snapshot would trim the records of a client.
    pub(super) fn get(self, broker: &Broker) -> Option<Arc<Topic>> {
        let topic = broker.topic(self.name);
        topic.filter(|topic| topic.internal)
    }

    pub(super) async fn get_or_create(
        self,
        broker: &Broker,
    ) -> Result<Arc<Topic>, CreateTopicError> {
        if let Some(topic) = self.get(broker) {
            return Ok(topic);
        }

        let spec = TopicSpec {
            name: self.name.to_owned(),
            partitions: Some(self.partitions),
            configs: CONFIGS
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .to_vec(),
            internal: true,
            ..TopicSpec::default()
        };
        let mut created = broker.topics().create(&[spec], CREATION_TIMEOUT).await;

        match created.pop().expect("one result for one topic") {
            // A concurrent request created it.
            Err(error @ CreateTopicError::Catalog(CatalogError::TopicExists(_))) => {
                self.get(broker).ok_or(error)
            }
            other => other,
        }
    }
}

/// The partition of a key, computed as in Kafka so that tools look in the right place.
pub(crate) fn partition_index(key: &str, partitions: usize) -> usize {
    let hash = key.encode_utf16().fold(0_i32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    });
    (hash & i32::MAX) as usize % partitions.max(1)
}

pub(super) fn partition_for<'a>(topic: &'a Topic, key: &str) -> Option<&'a Partition> {
    topic
        .partitions
        .get(partition_index(key, topic.partitions.len()))
}

/// Names a partition for log lines, as `TOPIC/INDEX`.
pub(super) fn partition_name(broker: &Broker, topic: &str, group: GroupUid) -> String {
    let index = broker.topic(topic).and_then(|topic| {
        topic
            .partitions
            .iter()
            .position(|partition| partition.group == group)
    });
    index.map_or_else(|| topic.to_owned(), |index| format!("{topic}/{index}"))
}

/// Tells a failure to create an internal topic that needs an operator from one that a retry overcomes.
pub(super) fn classify_failure(error: &CreateTopicError) -> LogCode {
    match error {
        CreateTopicError::Partitions(_)
        | CreateTopicError::ReplicationFactor { .. }
        | CreateTopicError::Catalog(CatalogError::TooManyPartitions { .. }) => {
            LogCode::InternalTopicRefused
        }
        _ => LogCode::InternalTopicDelayed,
    }
}
