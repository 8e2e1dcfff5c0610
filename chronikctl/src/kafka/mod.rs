//! The Kafka client of the commands: it keeps one connection of `chronik-client` per broker, logs in with the context's
//! credentials, and turns errors into failures with hints. It negotiates versions with each broker, has at most one
//! request in flight to it, and never retries. Every call may be cancelled.

mod connection;
mod errors;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::client::Timeouts;
use chronik_admin::{ADMIN_ADDRESS_TAG, CTL_CLIENT_ID, Code, FEATURE_NAME, OBSERVERS_TAG};
use chronik_client::{metadata_request, millis};
use chronik_context::{Login, Port};
use chronik_security::tls::names_refusal;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::messages::MetadataResponse;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use tokio::time::sleep;

use crate::exit::Failure;
use connection::Connection;

pub(crate) use chronik_client::{
    FetchedRecord, RecordRef, Versioned, decode_records, partition_for_key, text, topic_name,
    visit_records,
};
pub(crate) use errors::{check, is_retriable, outcome, rejection};

/// A client for one cluster, using the Kafka protocol.
pub(crate) struct Kafka {
    client_id: String,
    timeouts: Timeouts,
    login: Login,
    /// Connection to the broker that responded first.
    any: Box<Connection>,
    /// The admin address that this broker advertises, if it is Chronik.
    admin_address: Option<String>,
    bootstrap: Vec<String>,
    connections: BTreeMap<i32, Connection>,
    addresses: BTreeMap<i32, String>,
    controller: i32,
    pub(crate) cluster_id: String,
}

/// The requests of [`Kafka::send_each`] for one broker and their results, both by position.
struct Queue<R: Versioned> {
    node: i32,
    connection: Option<Connection>,
    requests: BTreeMap<usize, R>,
    results: BTreeMap<usize, Result<R::Response, Failure>>,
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
        Kafka::connect_to_cluster(bootstrap, "", CTL_CLIENT_ID, timeouts, login).await
    }

    /// Passes over the brokers of other clusters, unless the id is empty.
    pub(crate) async fn connect_to_cluster(
        bootstrap: &[String],
        cluster_id: &str,
        client_id: &str,
        timeouts: Timeouts,
        login: &Login,
    ) -> Result<Kafka, Failure> {
        // A prompt must not use up the time of an attempt.
        login.connector(Port::Kafka)?;
        let attempt = |(index, address): (usize, &String)| {
            let address = address.clone();
            async move {
                sleep(STAGGER * u32::try_from(index).unwrap_or(u32::MAX)).await;
                Connection::open(&address, cluster_id, client_id, timeouts, login).await
            }
        };
        let mut attempts: FuturesUnordered<_> = bootstrap.iter().enumerate().map(attempt).collect();
        let mut failures = Vec::new();

        while let Some(outcome) = attempts.next().await {
            match outcome {
                Ok((any, metadata)) => {
                    let mut kafka = Kafka {
                        client_id: client_id.to_owned(),
                        timeouts,
                        login: login.clone(),
                        any: Box::new(any),
                        admin_address: advertised_admin_address(&metadata),
                        bootstrap: bootstrap.to_vec(),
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
            return Err(login.tls_failure(first).into());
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
        let metadata = self.send_any(&metadata_request(topics)).await?;
        self.update_brokers(&metadata);
        Ok(without_observers(metadata))
    }

    /// Fetches topic metadata from one specific broker.
    pub(crate) async fn metadata_of(
        &mut self,
        broker: i32,
        topics: Option<&[String]>,
    ) -> Result<MetadataResponse, Failure> {
        self.send(broker, &metadata_request(topics))
            .await
            .map(without_observers)
    }

    /// Sends a request to any broker. After a failure, the next request goes to the first broker that responds.
    pub(crate) async fn send_any<R: Versioned>(
        &mut self,
        request: &R,
    ) -> Result<R::Response, Failure> {
        if self.any.is_broken() {
            Box::pin(self.reconnect_any()).await?;
        }
        self.any.send(request, self.timeouts.call + GRACE).await
    }

    /// Sends a request to a specific broker, such as a leader.
    pub(crate) async fn send<R: Versioned>(
        &mut self,
        node: i32,
        request: &R,
    ) -> Result<R::Response, Failure> {
        self.send_within(node, request, self.timeouts.call).await
    }

    /// Like [`Kafka::send`], for a request that the broker may hold for this long.
    pub(crate) async fn send_within<R: Versioned>(
        &mut self,
        node: i32,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response, Failure> {
        self.connection(node)
            .await?
            .send(request, wait + GRACE)
            .await
    }

    /// Sends a request to the controller or, if it is unreachable, to another broker, which forwards it.
    pub(crate) async fn send_controller<R: Versioned>(
        &mut self,
        request: &R,
    ) -> Result<R::Response, Failure> {
        let controller = self.controller;
        let mut nodes = self.nodes();
        nodes.sort_by_key(|node| *node != controller);
        for node in nodes {
            if self.connection(node).await.is_ok() {
                return self.send(node, request).await;
            }
        }
        self.send(controller, request).await
    }

    /// Sends each request to its broker, and returns the results in the same order. The brokers are asked in parallel.
    pub(crate) async fn send_each<R: Versioned>(
        &mut self,
        requests: impl IntoIterator<Item = (i32, R)>,
    ) -> Vec<(i32, Result<R::Response, Failure>)> {
        let mut queues: BTreeMap<i32, Queue<R>> = BTreeMap::new();
        for (position, (node, request)) in requests.into_iter().enumerate() {
            let queue = queues.entry(node).or_insert_with(|| Queue {
                node,
                connection: self.connections.remove(&node),
                requests: BTreeMap::new(),
                results: BTreeMap::new(),
            });
            queue.requests.insert(position, request);
        }

        let kafka = &*self;
        join_all(queues.values_mut().map(|queue| kafka.send_queue(queue))).await;

        let mut results = BTreeMap::new();
        for (node, queue) in queues {
            if let Some(connection) = queue.connection {
                self.connections.insert(node, connection);
            }
            for (position, result) in queue.results {
                results.insert(position, (node, result));
            }
        }
        results.into_values().collect()
    }

    /// Once the connection fails, the remaining requests fail with it, so that a silent broker costs only one timeout.
    async fn send_queue<R: Versioned>(&self, queue: &mut Queue<R>) {
        let mut connection = self
            .reuse_or_open(queue.node, queue.connection.take())
            .await;
        for (position, request) in &queue.requests {
            let result = match &mut connection {
                Ok(connection) => connection.send(request, self.timeouts.call + GRACE).await,
                Err(failure) => Err(failure.clone()),
            };
            if let Err(failure) = &result
                && connection.as_ref().is_ok_and(Connection::is_broken)
            {
                connection = Err(failure.clone());
            }
            queue.results.insert(*position, result);
        }
        queue.connection = connection.ok();
    }

    /// Returns the connection to a broker, which it opens if necessary.
    async fn connection(&mut self, node: i32) -> Result<&mut Connection, Failure> {
        let present = self.connections.remove(&node);
        let connection = Box::pin(self.reuse_or_open(node, present)).await?;
        Ok(self.connections.entry(node).or_insert(connection))
    }

    async fn reuse_or_open(
        &self,
        node: i32,
        present: Option<Connection>,
    ) -> Result<Connection, Failure> {
        if let Some(connection) = present
            && !connection.is_broken()
        {
            return Ok(connection);
        }
        let address = self.address(node).ok_or_else(|| {
            let message = format!("broker {node} is not in the cluster's metadata");
            Failure::new(Code::Unreachable, message)
        })?;
        let (connection, _) = Connection::open(
            address,
            &self.cluster_id,
            &self.client_id,
            self.timeouts,
            &self.login,
        )
        .await?;
        Ok(connection)
    }

    /// Tries the bootstrap addresses last. They still lead to a cluster whose brokers have all moved.
    async fn reconnect_any(&mut self) -> Result<(), Failure> {
        let mut addresses = self.addresses();
        addresses.retain(|address| !self.bootstrap.contains(address));
        addresses.extend_from_slice(&self.bootstrap);

        let reconnected = Kafka::connect_to_cluster(
            &addresses,
            &self.cluster_id,
            &self.client_id,
            self.timeouts,
            &self.login,
        )
        .await?;
        self.any = reconnected.any;
        self.admin_address = reconnected.admin_address;
        Ok(())
    }

    pub(crate) fn is_chronik(&self) -> bool {
        self.any.versions().has_feature(FEATURE_NAME)
    }

    /// Whether the broker that responded first offers this request. During an upgrade, another one may not.
    pub(crate) fn offers<R: Versioned>(&self, request: &R) -> bool {
        self.any.versions().choose(request).is_some()
    }

    /// The end of the longest pause that a broker has asked for, unless it is over.
    pub(crate) fn throttled_until(&self) -> Option<Instant> {
        let connections = self.connections.values().chain([&*self.any]);
        let latest = connections.filter_map(Connection::throttled_until).max();
        latest.filter(|until| *until > Instant::now())
    }

    /// The address of the broker that responded first.
    pub(crate) fn connected_address(&self) -> &str {
        self.any.address()
    }

    /// The admin address of the broker that responded first.
    pub(crate) fn admin_address(&self) -> Option<&str> {
        self.admin_address.as_deref()
    }

    /// The advertised address of a broker.
    pub(crate) fn address(&self, node: i32) -> Option<&str> {
        self.addresses.get(&node).map(String::as_str)
    }

    /// The advertised addresses of all brokers in the metadata.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.addresses.values().cloned().collect()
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

fn advertised_admin_address(metadata: &MetadataResponse) -> Option<String> {
    let field = metadata.unknown_tagged_fields.get(&ADMIN_ADDRESS_TAG)?;
    String::from_utf8(field.to_vec()).ok()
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
