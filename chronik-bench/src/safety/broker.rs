//! The connections that librdkafka does not make, for requests to one particular broker.

use std::cell::RefCell;
use std::time::Duration;

use chronik_client::{
    Brokers, Identity, Link, Versioned, check_code, metadata_request, topic_name,
};
use chronik_security::credentials::Connector;
use kafka_protocol::messages::DescribeLogDirsRequest;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;

use crate::client::{CLIENT_ID, ClientSettings};
use crate::error::BenchError;
use crate::topic::TopicLayout;

const TIMEOUT: Duration = Duration::from_secs(15);

/// A broker of a known cluster. Each new connection checks that the address still belongs to that cluster.
#[derive(Clone)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) address: String,
    pub(crate) cluster_id: Option<String>,
    pub(crate) client: ClientSettings,
}

pub(crate) struct BrokerConnection(Link<User>);

/// The credentials that librdkafka uses, and the cluster that they are for.
#[derive(Clone)]
pub(crate) struct User {
    client: ClientSettings,
    connector: RefCell<Connector>,
    cluster_id: Option<String>,
}

impl User {
    pub(crate) fn new(
        client: &ClientSettings,
        cluster_id: Option<&str>,
    ) -> Result<Self, BenchError> {
        Ok(Self {
            client: client.clone(),
            connector: RefCell::new(client.connector()?),
            cluster_id: cluster_id.map(str::to_owned),
        })
    }

    /// Starts from the bootstrap addresses and from the brokers that are already known.
    pub(crate) fn brokers(
        &self,
        client_id: &'static str,
        known: &[Broker],
        connect_timeout: Duration,
    ) -> Brokers<Self> {
        let mut addresses: Vec<String> =
            known.iter().map(|broker| broker.address.clone()).collect();
        for address in self.client.bootstrap().split(',').map(str::trim) {
            // A bare host is accepted, because librdkafka accepts it.
            let default_port = if address.contains(':') { "" } else { ":9092" };
            addresses.push(format!("{address}{default_port}"));
        }
        Brokers::new(self.clone(), client_id, addresses, connect_timeout)
    }
}

impl Identity for User {
    fn connector(&self) -> Connector {
        let mut connector = self.connector.borrow_mut();
        self.client.refresh_connector(&mut connector);
        connector.clone()
    }

    fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }
}

impl Broker {
    pub(crate) fn connect(&self) -> Result<BrokerConnection, BenchError> {
        let user = User::new(&self.client, self.cluster_id.as_deref())?;
        let mut link = Link::new(user, CLIENT_ID, &self.address, TIMEOUT);
        link.connect().map_err(BenchError::broker(&self.address))?;
        Ok(BrokerConnection(link))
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

    fn call<R: Versioned>(&mut self, request: &R) -> Result<R::Response, BenchError> {
        self.0
            .send(request, TIMEOUT)
            .map_err(BenchError::broker(self.0.address()))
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
