//! Admin requests to one broker of a deployed cluster, in the versions that this broker offers.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::FEATURE_NAME;
use chronik_client::{
    BrokerError, BrokerVersions, Versioned, metadata_request, read_topic_config, topic_name,
};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeQuorumRequest, MetadataResponse, describe_quorum_request,
    describe_quorum_response,
};

use super::{CALL_TIMEOUT, Connection, Endpoint, error_code};

/// Allows for a response about 100,000 partitions.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Ends the text of an error that no retry will cure.
pub(crate) const NEEDS_ACLS: &str = "docs/game-day.md lists the ACLs that a run needs";

/// Its errors are texts for the user.
#[derive(Debug)]
pub(crate) struct AdminClient {
    connection: Connection,
    versions: BrokerVersions,
}

impl AdminClient {
    pub(crate) fn connect(endpoint: &Endpoint) -> Result<AdminClient, String> {
        let connected = endpoint.connect(CALL_TIMEOUT).and_then(|mut connection| {
            let versions = connection.versions(CALL_TIMEOUT)?.clone();
            Ok(AdminClient {
                connection,
                versions,
            })
        });
        connected.map_err(|error| format!("{}: {error}", endpoint.address))
    }

    pub(crate) fn is_chronik(&self) -> bool {
        self.versions.has_feature(FEATURE_NAME)
    }

    pub(crate) fn send<R: Versioned>(&mut self, request: &R) -> Result<R::Response, String> {
        self.connection
            .send(request, TIMEOUT)
            .map_err(|error| error.to_string())
    }

    /// Returns the named topics, or all that the user may see.
    pub(crate) fn metadata(
        &mut self,
        topics: Option<&[String]>,
    ) -> Result<MetadataResponse, String> {
        self.send(&metadata_request(topics))
    }

    /// Returns `None` for a cluster that has no metadata quorum to describe, as with ZooKeeper.
    pub(crate) fn describe_quorum(
        &mut self,
    ) -> Result<Option<describe_quorum_response::PartitionData>, String> {
        let request = quorum_request();
        if self.versions.choose(&request).is_none() {
            return Ok(None);
        }

        let response = self.send(&request)?;
        check_code(response.error_code)?;
        let mut logs = response
            .topics
            .into_iter()
            .flat_map(|topic| topic.partitions);
        let log = logs.next().ok_or("the response lacks the metadata log")?;
        check_code(log.error_code)?;
        Ok(Some(log))
    }

    /// The hosts of the quorum's members, dead or alive, as far as the broker tells them.
    pub(crate) fn list_quorum_hosts(&mut self) -> BTreeMap<i32, String> {
        let response = self.send(&quorum_request()).unwrap_or_default();
        let nodes = response.nodes.iter();
        nodes
            .filter_map(|node| Some((node.node_id.0, node.listeners.first()?.host.to_string())))
            .collect()
    }

    /// `HOST:PORT` of the quorum's voters, which Kafka tells from version 3.9 on.
    pub(crate) fn list_quorum_addresses(&mut self) -> BTreeMap<i32, String> {
        let mut addresses = BTreeMap::new();
        for node in self.send(&quorum_request()).unwrap_or_default().nodes {
            if let Some(listener) = node.listeners.first() {
                addresses.insert(
                    node.node_id.0,
                    format!("{}:{}", listener.host.as_str(), listener.port),
                );
            }
        }
        addresses
    }

    /// The hosts of all brokers including the fenced ones, which Kafka tells from version 4.0 on.
    pub(crate) fn list_registered_hosts(&mut self) -> BTreeMap<i32, String> {
        let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
        let response = self.send(&request).unwrap_or_default();
        response
            .brokers
            .iter()
            .map(|broker| (broker.broker_id.0, broker.host.to_string()))
            .collect()
    }

    /// Returns a numeric config of each of these topics that exists.
    pub(crate) fn read_topic_config(
        &mut self,
        topics: &[String],
        key: &str,
    ) -> Result<BTreeMap<String, u32>, String> {
        read_topic_config(&mut self.connection, topics, key).map_err(explain_error)
    }
}

/// Adds the next step if the user lacks an ACL.
pub(crate) fn explain_error(error: BrokerError) -> String {
    if error.is_denied() {
        return format!("{error}; {NEEDS_ACLS}");
    }
    error.to_string()
}

fn quorum_request() -> DescribeQuorumRequest {
    let topic = describe_quorum_request::TopicData::default()
        .with_topic_name(topic_name("__cluster_metadata"))
        .with_partitions(vec![describe_quorum_request::PartitionData::default()]);
    DescribeQuorumRequest::default().with_topics(vec![topic])
}

pub(crate) fn name_of(topic: &MetadataResponseTopic) -> String {
    topic.name.clone().unwrap_or_default().to_string()
}

pub(crate) fn check_code(code: i16) -> Result<(), String> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(error) if error_code::AUTHORIZATION_FAILED.contains(&code) => {
            Err(format!("{error:?}; {NEEDS_ACLS}"))
        }
        Some(error) => Err(format!("{error:?}")),
    }
}
