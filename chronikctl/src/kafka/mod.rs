//! The Kafka client of the commands: it keeps one connection of `chronik-client` per broker, logs in with the context's
//! credentials, and turns errors into failures with hints. It sends one request at a time and never retries.

mod connection;
mod errors;

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::client::Timeouts;
use chronik_admin::{Code, OBSERVERS_TAG};
use chronik_client::{metadata_request, millis};
use chronik_security::tls::names_refusal;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::Request;
use tokio::time::sleep;

use crate::exit::Failure;
use crate::login::{Login, Port};
use connection::Connection;

pub(crate) use chronik_client::{
    FetchedRecord, RecordRef, decode_records, partition_for_key, text, topic_name, visit_records,
};
pub(crate) use errors::{check, is_retriable, outcome, rejection};

/// A client for one cluster, using the Kafka protocol.
pub(crate) struct Kafka {
    timeouts: Timeouts,
    login: Login,
    /// Connection to the broker that responded first.
    any: Connection,
    connections: BTreeMap<i32, Connection>,
    addresses: BTreeMap<i32, String>,
    controller: i32,
    pub(crate) cluster_id: String,
}

/// Versions that Chronik and Kafka from 2.4 to 4 understand alike.
mod versions {
    pub(super) const METADATA: i16 = 9;
}

/// Delay before the next address is tried while one has not responded.
const STAGGER: Duration = Duration::from_millis(150);
/// Time allowed beyond the call timeout, for requests in which the broker itself waits.
const GRACE: Duration = Duration::from_secs(1);

impl Kafka {
    /// Connects to the broker that responds first.
    pub(crate) async fn connect(
        bootstrap: &[String],
        timeouts: Timeouts,
        login: &Login,
    ) -> Result<Kafka, Failure> {
        // A prompt must not use up the time of an attempt.
        login.connector(Port::Kafka)?;
        let attempt = |(index, address): (usize, &String)| {
            let address = address.clone();
            async move {
                sleep(STAGGER * u32::try_from(index).unwrap_or(u32::MAX)).await;
                let mut connection = Connection::open(&address, timeouts.connect, login).await?;
                let no_topics = MetadataRequest::default().with_topics(Some(Vec::new()));
                let metadata = connection
                    .call(versions::METADATA, &no_topics, timeouts.call)
                    .await;
                let metadata =
                    metadata.map_err(|failure| connection.explain_first_failure(failure))?;
                Ok::<_, Failure>((connection, metadata))
            }
        };
        let mut attempts: FuturesUnordered<_> = bootstrap.iter().enumerate().map(attempt).collect();
        let mut failures = Vec::new();

        while let Some(outcome) = attempts.next().await {
            match outcome {
                Ok((any, metadata)) => {
                    let mut kafka = Kafka {
                        timeouts,
                        login: login.clone(),
                        any,
                        connections: BTreeMap::new(),
                        addresses: BTreeMap::new(),
                        controller: -1,
                        cluster_id: String::new(),
                    };
                    kafka.update_brokers(&metadata);
                    return Ok(kafka);
                }
                // Every broker would refuse the login.
                Err(failure) if failure.error.code == Code::Unauthenticated => return Err(failure),
                Err(failure) => failures.push(failure.error.message),
            }
        }

        if let [first, ..] = failures.as_slice()
            && failures.iter().all(|message| names_refusal(message))
        {
            return Err(login.tls_failure(first));
        }

        let message = if failures.is_empty() {
            "the context has no Kafka address".to_owned()
        } else {
            failures.join("; ")
        };
        Err(Failure::new(Code::Unreachable, message).hint("chronikctl context show"))
    }

    /// Fetches metadata for these topics, or for all.
    pub(crate) async fn metadata(
        &mut self,
        topics: Option<&[String]>,
    ) -> Result<MetadataResponse, Failure> {
        let metadata = self
            .call_any(versions::METADATA, &metadata_request(topics))
            .await?;
        self.update_brokers(&metadata);
        Ok(without_observers(metadata))
    }

    /// Fetches topic metadata from one specific broker.
    pub(crate) async fn metadata_of(
        &mut self,
        broker: i32,
        topics: Option<&[String]>,
    ) -> Result<MetadataResponse, Failure> {
        self.call(broker, versions::METADATA, &metadata_request(topics))
            .await
            .map(without_observers)
    }

    /// Sends a request to any broker.
    pub(crate) async fn call_any<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, Failure> {
        let timeout = self.timeouts.call + GRACE;
        let response = self.any.call(version, request, timeout).await;
        if response.is_err() {
            // Send the next request to a reachable broker, if there is one.
            for address in self.addresses.values() {
                if let Ok(connection) =
                    Connection::open(address, self.timeouts.connect, &self.login).await
                {
                    self.any = connection;
                    break;
                }
            }
        }

        response
    }

    /// Sends a request to a specific broker, such as a leader.
    pub(crate) async fn call<R: Request>(
        &mut self,
        node: i32,
        version: i16,
        request: &R,
    ) -> Result<R::Response, Failure> {
        self.call_within(node, version, request, self.timeouts.call)
            .await
    }

    /// Like [`Kafka::call`], for a request that the broker may hold for this long.
    pub(crate) async fn call_within<R: Request>(
        &mut self,
        node: i32,
        version: i16,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response, Failure> {
        self.ensure_connected(node).await?;
        let timeout = wait + GRACE;
        let connection = self.connections.get_mut(&node).expect("it was just opened");
        let response = connection.call(version, request, timeout).await;
        if response.is_err() {
            // Anything else on this connection would be the response to an earlier request.
            self.connections.remove(&node);
        }
        response
    }

    /// Sends a request to the controller or, if it is unreachable, to another broker, which forwards it.
    pub(crate) async fn call_controller<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, Failure> {
        let controller = self.controller;
        let mut nodes = self.nodes();
        nodes.sort_by_key(|node| *node != controller);
        for node in nodes {
            if self.ensure_connected(node).await.is_ok() {
                return self.call(node, version, request).await;
            }
        }
        self.call(controller, version, request).await
    }

    /// Connects to a broker, unless already connected.
    async fn ensure_connected(&mut self, node: i32) -> Result<(), Failure> {
        if self.connections.contains_key(&node) {
            return Ok(());
        }
        let address = self.addresses.get(&node).ok_or_else(|| {
            let message = format!("broker {node} is not in the cluster's metadata");
            Failure::new(Code::Unreachable, message)
        })?;
        let connection = Connection::open(address, self.timeouts.connect, &self.login).await?;
        self.connections.insert(node, connection);
        Ok(())
    }

    /// The timeout sent to the broker, in milliseconds.
    pub(crate) fn timeout_ms(&self) -> i32 {
        millis(self.timeouts.call)
    }

    /// The request timeout.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeouts.call
    }

    /// Returns the IDs of all brokers in the metadata.
    pub(crate) fn nodes(&self) -> Vec<i32> {
        self.addresses.keys().copied().collect()
    }

    fn update_brokers(&mut self, metadata: &MetadataResponse) {
        let brokers = metadata.brokers.iter();
        self.addresses = brokers
            .map(|broker| (broker.node_id.0, format!("{}:{}", broker.host, broker.port)))
            .collect();
        self.controller = metadata.controller_id.0;
        let id = metadata.cluster_id.as_ref();
        self.cluster_id = id.map(ToString::to_string).unwrap_or_default();
    }
}

/// The nodes of a partition's observers.
pub(crate) fn observers(partition: &MetadataResponsePartition) -> Vec<i32> {
    let field = partition.unknown_tagged_fields.get(&OBSERVERS_TAG);
    let (ids, _) = field.map_or(&[][..], |field| &field[..]).as_chunks::<4>();
    ids.iter().copied().map(i32::from_be_bytes).collect()
}

/// A node lists observers as replicas for the sake of consumers; to the commands, replicas are the voters.
fn without_observers(mut metadata: MetadataResponse) -> MetadataResponse {
    for partition in metadata
        .topics
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions)
    {
        let observers = observers(partition);
        partition
            .replica_nodes
            .retain(|node| !observers.contains(&node.0));
    }
    metadata
}
