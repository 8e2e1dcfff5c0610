//! Looks up brokers, topics and leaders, and creates and deletes topics.

use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse};

use crate::{Call, ClientError, first_entry, requests, topic_name};

pub(crate) const METADATA_VERSION: i16 = 8;
const CREATE_TOPICS_VERSION: i16 = 4;
const DELETE_TOPICS_VERSION: i16 = 3;

/// The cluster as one broker sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    pub brokers: Vec<Broker>,
    /// None while there is no controller.
    pub controller: Option<i32>,
    pub topics: Vec<Topic>,
}

/// A broker as advertised to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// Kafka error code; 0 means no error.
    pub error: i16,
    pub partitions: Vec<Partition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub index: i32,
    /// Kafka error code; 0 means no error.
    pub error: i16,
    /// None while there is no leader.
    pub leader: Option<i32>,
    pub leader_epoch: i32,
    pub replicas: Vec<i32>,
    pub in_sync: Vec<i32>,
}

/// Builds a request for all topics or the named ones that does not auto-create any.
pub fn metadata_request(topics: Option<&[impl AsRef<str>]>) -> MetadataRequest {
    let topic = |name: &str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let topics = topics.map(|names| names.iter().map(|name| topic(name.as_ref())).collect());
    MetadataRequest::default()
        .with_topics(topics)
        .with_allow_auto_topic_creation(false)
}

/// Requests the metadata of all topics or the named ones.
pub fn metadata(
    connection: &mut impl Call,
    topics: Option<&[&str]>,
    timeout: Duration,
) -> Result<Metadata, ClientError> {
    let response = connection.call(METADATA_VERSION, &metadata_request(topics), timeout)?;
    for topic in &response.topics {
        connection.observe(topic.error_code);
    }
    Ok(response.into())
}

/// Creates a topic and returns the Kafka error code; 0 means success.
pub fn create_topic(
    connection: &mut impl Call,
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, String)],
    timeout: Duration,
) -> Result<i16, ClientError> {
    let configs: Vec<_> = configs
        .iter()
        .map(|(key, value)| (*key, value.as_str()))
        .collect();
    let topic = requests::new_topic(name, partitions, replicas, &configs);
    let request = requests::create_topics([topic], timeout);
    let response = connection.call(CREATE_TOPICS_VERSION, &request, timeout)?;
    Ok(connection.observe(first_entry(response.topics)?.error_code))
}

/// Deletes a topic and returns the Kafka error code; 0 means success.
pub fn delete_topic(
    connection: &mut impl Call,
    name: &str,
    timeout: Duration,
) -> Result<i16, ClientError> {
    let request = requests::delete_topics(&[name], timeout);
    let response = connection.call(DELETE_TOPICS_VERSION, &request, timeout)?;
    Ok(connection.observe(first_entry(response.responses)?.error_code))
}

impl Metadata {
    /// The partitions of a topic; none if it is unknown.
    pub fn partitions(&self, topic: &str) -> &[Partition] {
        let topic = self.topics.iter().find(|known| known.name == topic);
        topic.map_or(&[], |topic| &topic.partitions)
    }

    pub fn partition(&self, topic: &str, index: i32) -> Option<&Partition> {
        let mut partitions = self.partitions(topic).iter();
        partitions.find(|partition| partition.index == index)
    }

    /// The broker that leads a partition.
    pub fn leader(&self, topic: &str, index: i32) -> Option<&Broker> {
        let leader = self.partition(topic, index)?.leader?;
        self.brokers.iter().find(|broker| broker.id == leader)
    }

    /// Whether every partition of every topic has a leader.
    pub fn all_have_leaders(&self) -> bool {
        let mut partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.all(|partition| partition.leader.is_some())
    }
}

impl Broker {
    /// `HOST:PORT` as advertised. TLS verifies that name, and not what it resolves to.
    pub fn endpoint(&self) -> String {
        match self.host.parse::<Ipv6Addr>() {
            Ok(_) => format!("[{}]:{}", self.host, self.port),
            Err(_) => format!("{}:{}", self.host, self.port),
        }
    }

    /// Resolves the advertised host, which may be a name or an IP address.
    pub fn address(&self) -> Option<SocketAddr> {
        let port = u16::try_from(self.port).ok()?;
        (self.host.as_str(), port).to_socket_addrs().ok()?.next()
    }
}

impl From<MetadataResponse> for Metadata {
    fn from(response: MetadataResponse) -> Self {
        let brokers = response.brokers.into_iter().map(|broker| Broker {
            id: broker.node_id.0,
            host: broker.host.to_string(),
            port: broker.port,
        });
        let topics = response.topics.into_iter().map(|topic| Topic {
            name: topic.name.unwrap_or_default().to_string(),
            error: topic.error_code,
            partitions: topic.partitions.into_iter().map(Partition::from).collect(),
        });

        Self {
            brokers: brokers.collect(),
            controller: node_id(response.controller_id),
            topics: topics.collect(),
        }
    }
}

impl From<MetadataResponsePartition> for Partition {
    fn from(partition: MetadataResponsePartition) -> Self {
        Self {
            index: partition.partition_index,
            error: partition.error_code,
            leader: node_id(partition.leader_id),
            leader_epoch: partition.leader_epoch,
            replicas: partition.replica_nodes.iter().map(|id| id.0).collect(),
            in_sync: partition.isr_nodes.iter().map(|id| id.0).collect(),
        }
    }
}

/// -1 means no node.
fn node_id(id: BrokerId) -> Option<i32> {
    (id.0 >= 0).then_some(id.0)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_response::MetadataResponseTopic;

    use super::*;

    #[test]
    fn a_negative_node_id_means_no_leader_or_controller() {
        let partition = MetadataResponsePartition::default()
            .with_partition_index(3)
            .with_error_code(5)
            .with_leader_id(BrokerId(-1))
            .with_replica_nodes(vec![BrokerId(2)]);
        let topic = MetadataResponseTopic::default()
            .with_name(Some(topic_name("t")))
            .with_partitions(vec![partition]);
        let metadata = Metadata::from(MetadataResponse::default().with_topics(vec![topic]));
        assert_eq!(metadata.controller, None);

        let partition = metadata.partition("t", 3).unwrap();
        assert_eq!((partition.error, partition.leader), (5, None));
        assert_eq!(partition.replicas, [2]);
        assert!(!metadata.all_have_leaders());
        assert!(metadata.partitions("u").is_empty());
    }
}
