//! Requests to one particular broker, which librdkafka cannot make: its disks, and the groups that it coordinates.

use std::thread;
use std::time::{Duration, Instant};

use chronik_client::{BrokerVersions, Connection, Versioned, metadata_request, text, topic_name};
use chronik_security::credentials::Connector;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DescribeLogDirsRequest, GroupId, ListGroupsRequest,
};

use crate::client::{CLIENT_ID, ClientSettings};
use crate::error::BenchError;
use crate::topic::TopicLayout;

const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A broker of a known cluster. Each new connection checks that the address still belongs to that cluster.
#[derive(Clone)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) address: String,
    pub(crate) cluster_id: Option<String>,
    pub(crate) client: ClientSettings,
}

pub(crate) struct BrokerConnection {
    broker: Broker,
    connector: Connector,
    connection: Connection,
    versions: BrokerVersions,
}

impl Broker {
    pub(crate) fn connect(&self) -> Result<BrokerConnection, BenchError> {
        let connector = self.client.connector()?;
        let mut connection = Connection::open_with(&self.address, CLIENT_ID, TIMEOUT, &connector)
            .map_err(BenchError::broker(&self.address))?;
        let versions = connection
            .call(
                BrokerVersions::REQUEST_VERSION,
                &BrokerVersions::request(CLIENT_ID),
                TIMEOUT,
            )
            .and_then(|response| BrokerVersions::from_response(&response))
            .map_err(BenchError::broker(&self.address))?;
        let mut connection = BrokerConnection {
            broker: self.clone(),
            connector,
            connection,
            versions,
        };

        let no_topics: &[&str] = &[];
        let metadata = connection.call(&metadata_request(Some(no_topics)))?;
        require_cluster(
            &self.address,
            self.cluster_id.as_deref(),
            metadata.cluster_id.as_deref(),
        )?;
        Ok(connection)
    }
}

impl BrokerConnection {
    /// Returns the broker's log directories, with the sizes of its replicas of these topics.
    pub(crate) fn describe_log_dirs(
        &mut self,
        topics: &[TopicLayout],
    ) -> Result<Vec<DescribeLogDirsResult>, BenchError> {
        let topics = topics.iter().map(|topic| {
            DescribableLogDirTopic::default()
                .with_topic(topic_name(&topic.name))
                .with_partitions((0..topic.partitions.cast_signed()).collect())
        });
        let request = DescribeLogDirsRequest::default().with_topics(Some(topics.collect()));

        let response = self.call(&request)?;
        check_code("DescribeLogDirs", response.error_code)?;
        Ok(response.results)
    }

    pub(crate) fn describe_topics(
        &mut self,
        names: &[String],
    ) -> Result<Vec<MetadataResponseTopic>, BenchError> {
        Ok(self.call(&metadata_request(Some(names)))?.topics)
    }

    pub(crate) fn list_groups(&mut self) -> Result<Vec<String>, BenchError> {
        let deadline = Instant::now() + TIMEOUT;
        let mut response = self.call(&ListGroupsRequest::default())?;
        while response.error_code == ResponseError::CoordinatorLoadInProgress.code()
            && Instant::now() < deadline
        {
            thread::sleep(RETRY_INTERVAL);
            response = self.call(&ListGroupsRequest::default())?;
        }

        check_code("listing consumer groups", response.error_code)?;
        Ok(response
            .groups
            .iter()
            .map(|group| group.group_id.to_string())
            .collect())
    }

    /// Returns `false` if the group still has members.
    pub(crate) fn delete_group(&mut self, name: &str) -> Result<bool, BenchError> {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(name))]);
        for result in self.call(&request)?.results {
            match ResponseError::try_from_code(result.error_code) {
                Some(ResponseError::NonEmptyGroup) => return Ok(false),
                Some(ResponseError::GroupIdNotFound) => {}
                _ => check_code(&format!("deleting group {name}"), result.error_code)?,
            }
        }
        Ok(true)
    }

    fn call<R: Versioned>(&mut self, request: &R) -> Result<R::Response, BenchError> {
        let Some(version) = self.versions.choose(request) else {
            return Err(BenchError::Rejected {
                action: format!("a request with API key {}", R::KEY),
                code: "the broker does not support it".to_owned(),
            });
        };

        self.broker.client.refresh_connector(&mut self.connector);
        self.connection.replace_connector(self.connector.clone());
        self.connection
            .call(version, request, TIMEOUT)
            .map_err(BenchError::broker(&self.broker.address))
    }
}

/// Fails if both cluster ids are known and differ. A node that is still starting reports none.
pub(crate) fn require_cluster(
    address: &str,
    expected: Option<&str>,
    found: Option<&str>,
) -> Result<(), BenchError> {
    if let Some(expected) = expected
        && let Some(found) = found
        && !found.is_empty()
        && found != expected
    {
        return Err(BenchError::WrongCluster {
            address: address.to_owned(),
            expected: expected.to_owned(),
            found: found.to_owned(),
        });
    }
    Ok(())
}

fn check_code(action: &str, code: i16) -> Result<(), BenchError> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(error) => Err(BenchError::Rejected {
            action: action.to_owned(),
            code: error.to_string(),
        }),
    }
}
