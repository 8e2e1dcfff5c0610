//! Maps a consumer group to its partition of `__consumer_offsets`, and creates that topic on demand.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::{CatalogError, Partition, Topic};
use chronik_core::ids::GroupUid;

use crate::broker::{Broker, CreateTopicError, TopicSpec};

pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Records are deleted only once a state snapshot covers them, and one generation of a large group is a single record.
const CONFIGS: [(&str, &str); 2] = [("retention.ms", "-1"), ("max.message.bytes", "67108864")];

/// The partition of a group, computed as in Kafka so that tools look in the right place.
pub(super) fn partition_of(group: &str, partitions: usize) -> usize {
    let hash = group.encode_utf16().fold(0_i32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    });
    (hash & i32::MAX) as usize % partitions.max(1)
}

/// The Raft group that stores a consumer group, if the topic exists.
pub(super) fn find(broker: &Broker, group: &str) -> Option<GroupUid> {
    let topic = broker.topic(OFFSETS_TOPIC)?;
    partition(&topic, group).map(|partition| partition.group)
}

/// The partition of the offsets topic that stores a consumer group.
pub(super) fn partition<'a>(topic: &'a Topic, group: &str) -> Option<&'a Partition> {
    let index = partition_of(group, topic.partitions.len());
    topic.partitions.get(index)
}

/// Returns the topic, creating it on first use.
pub(super) async fn ensure_topic(broker: &Broker) -> Result<Arc<Topic>, CreateTopicError> {
    if let Some(topic) = broker.topic(OFFSETS_TOPIC) {
        return Ok(topic);
    }
    let spec = TopicSpec {
        name: OFFSETS_TOPIC.to_owned(),
        partitions: Some(broker.settings().offsets_partitions),
        configs: CONFIGS
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .to_vec(),
        internal: true,
        ..TopicSpec::default()
    };
    let created = broker
        .topics()
        .create(&[spec], CREATION_TIMEOUT)
        .await
        .pop()
        .expect("one result for one topic");
    match created {
        Err(CreateTopicError::Catalog(refused @ CatalogError::TopicExists(_))) => {
            // A concurrent request created it.
            broker
                .topic(OFFSETS_TOPIC)
                .ok_or(CreateTopicError::Catalog(refused))
        }
        other => other,
    }
}
