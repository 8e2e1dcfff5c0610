//! The cluster as the load finds it: brokers, topics (created where missing), leaders, end offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_executor::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::{ClientContext, DefaultClientContext};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use crate::client::ClientSettings;
use crate::error::BenchError;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the first broker to accept a connection, unless the user sets [`CONNECT_TIMEOUT_PROPERTY`].
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT_PROPERTY: &str = "socket.connection.setup.timeout.ms";
/// A metadata request for a topic that does not exist returns only the brokers.
const NO_TOPIC: &str = "__chronik_bench_none";
const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A client for metadata and admin requests; clones share it.
#[derive(Clone)]
pub(crate) struct Cluster {
    bootstrap: String,
    admin: Arc<AdminClient<DefaultClientContext>>,
    /// Queries metadata and offsets. A consumer, because a producer's metadata request auto-creates the topic.
    metadata_client: Arc<BaseConsumer<FirstError>>,
}

/// Keeps librdkafka's reason for the first failed connection, which a failed request does not return.
#[derive(Default)]
struct FirstError(OnceLock<String>);

impl ClientContext for FirstError {
    fn error(&self, _: KafkaError, reason: &str) {
        self.0.get_or_init(|| reason.to_owned());
    }
}

impl ConsumerContext for FirstError {}

/// The actual layout of a topic, whether or not this tool created it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicLayout {
    pub(crate) name: String,
    pub(crate) partitions: u32,
    pub(crate) replication_factor: u32,
    /// The leader of each partition.
    pub(crate) leaders: Vec<i32>,
    pub(crate) was_created: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerAddress {
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl BrokerAddress {
    /// Returns `HOST:PORT`.
    pub(crate) fn endpoint(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }
}

/// End offsets by topic and partition.
pub(crate) type Offsets = BTreeMap<(String, i32), i64>;

pub(crate) fn default_replication_factor(brokers: usize) -> u32 {
    brokers.clamp(1, 3) as u32
}

impl Cluster {
    /// Connects to a broker, and fails within seconds if there is none at the address.
    pub(crate) fn connect(bootstrap: &str, client: &ClientSettings) -> Result<Self, BenchError> {
        let cluster = Self::new(bootstrap, client)?;
        let timeout = client
            .admin()
            .get(CONNECT_TIMEOUT_PROPERTY)
            .and_then(|ms| ms.parse().ok())
            .map_or(CONNECT_TIMEOUT, Duration::from_millis);
        let consumer = &cluster.metadata_client;
        let failed = consumer.fetch_metadata(Some(NO_TOPIC), timeout).err();

        // Any other error comes from a broker that is connected and may only be slow: later requests wait longer.
        let code = failed.and_then(|failed| failed.rdkafka_error_code());
        if code != Some(RDKafkaErrorCode::BrokerTransportFailure) {
            return Ok(cluster);
        }

        // Passes the first queued error to the context.
        let _ = consumer.poll(POLL_INTERVAL);
        let reason = consumer.client().context().0.get().cloned();
        Err(BenchError::Unreachable {
            bootstrap: bootstrap.to_owned(),
            timeout,
            reason: reason.unwrap_or_else(|| "the connection timed out".to_owned()),
        })
    }

    /// Creates a client that connects at its first request.
    pub(crate) fn new(bootstrap: &str, client: &ClientSettings) -> Result<Self, BenchError> {
        let config = client.admin();
        Ok(Self {
            bootstrap: bootstrap.to_owned(),
            admin: client.create(&config, DefaultClientContext)?,
            metadata_client: client.create(&config, FirstError::default())?,
        })
    }

    pub(crate) fn brokers(&self) -> Result<Vec<BrokerAddress>, BenchError> {
        let metadata = self
            .metadata_client
            .client()
            .fetch_metadata(Some(NO_TOPIC), REQUEST_TIMEOUT)
            .map_err(BenchError::cluster(
                "fetching broker metadata",
                &self.bootstrap,
            ))?;

        let brokers = metadata.brokers().iter().map(|broker| BrokerAddress {
            id: broker.id(),
            host: broker.host().to_owned(),
            port: u16::try_from(broker.port()).unwrap_or(0),
        });
        Ok(brokers.collect())
    }

    pub(crate) fn id(&self) -> Option<String> {
        self.metadata_client
            .client()
            .fetch_cluster_id(REQUEST_TIMEOUT)
    }

    pub(crate) fn list_topics(&self) -> Result<BTreeSet<String>, BenchError> {
        let metadata = self
            .metadata_client
            .fetch_metadata(None, REQUEST_TIMEOUT)
            .map_err(BenchError::cluster("listing topics", &self.bootstrap))?;
        Ok(metadata
            .topics()
            .iter()
            .map(|topic| topic.name().to_owned())
            .collect())
    }

    /// The layout of a topic, or `None` if the cluster does not know it.
    pub(crate) fn layout(&self, name: &str) -> Result<Option<TopicLayout>, BenchError> {
        let metadata = self
            .metadata_client
            .client()
            .fetch_metadata(Some(name), REQUEST_TIMEOUT)
            .map_err(BenchError::cluster(
                "fetching topic metadata",
                &self.bootstrap,
            ))?;

        let Some(topic) = metadata.topics().iter().find(|topic| topic.name() == name) else {
            return Ok(None);
        };
        if topic.error().is_some() || topic.partitions().is_empty() {
            return Ok(None);
        }

        let mut partitions: Vec<_> = topic.partitions().iter().collect();
        partitions.sort_by_key(|partition| partition.id());
        Ok(Some(TopicLayout {
            name: name.to_owned(),
            partitions: partitions.len() as u32,
            replication_factor: partitions[0].replicas().len() as u32,
            leaders: partitions.iter().map(|found| found.leader()).collect(),
            was_created: false,
        }))
    }

    /// Returns the layout of a topic; an error if it does not exist.
    pub(crate) fn existing_topic(&self, name: &str) -> Result<TopicLayout, BenchError> {
        self.layout(name)?.ok_or_else(|| BenchError::NoTopic {
            topic: name.to_owned(),
        })
    }

    /// Returns the layout of a topic, creating it if it is missing: auto-creation would give one partition with one
    /// replica.
    pub(crate) fn ensure_topic(
        &self,
        name: &str,
        partitions: u32,
        replication_factor: Option<u32>,
        configs: &[(String, String)],
        creates: bool,
    ) -> Result<TopicLayout, BenchError> {
        if !creates {
            return self.existing_topic(name);
        }
        if let Some(layout) = self.layout(name)? {
            return Ok(layout);
        }

        let brokers = self.brokers()?.len();
        let replicas = replication_factor.unwrap_or(default_replication_factor(brokers));
        let was_created = self.create_topic(name, partitions, replicas, configs)?;
        let expected = if was_created { Some(partitions) } else { None };
        Ok(TopicLayout {
            was_created,
            ..self.await_topic(name, expected)?
        })
    }

    /// Waits until all partitions of a new topic have leaders.
    pub(crate) fn await_topic(
        &self,
        name: &str,
        partitions: Option<u32>,
    ) -> Result<TopicLayout, BenchError> {
        let begin = Instant::now();
        loop {
            let layout = self.layout(name)?;
            if let Some(layout) = layout
                && partitions.is_none_or(|count| count == layout.partitions)
                && layout.leaders.iter().all(|leader| *leader >= 0)
            {
                return Ok(layout);
            }

            if begin.elapsed() > REQUEST_TIMEOUT {
                return Err(BenchError::CouldNotRun(format!(
                    "topic {name} was created but has no leaders after {REQUEST_TIMEOUT:?}"
                )));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns `false` if the topic exists already.
    pub(crate) fn create_topic(
        &self,
        name: &str,
        partitions: u32,
        replicas: u32,
        configs: &[(String, String)],
    ) -> Result<bool, BenchError> {
        let mut topic = NewTopic::new(
            name,
            i32::try_from(partitions).unwrap_or(i32::MAX),
            TopicReplication::Fixed(i32::try_from(replicas).unwrap_or(i32::MAX)),
        );
        if replicas >= 3 && configs.iter().all(|(key, _)| key != MIN_INSYNC_REPLICAS) {
            topic = topic.set(MIN_INSYNC_REPLICAS, "2");
        }
        for (key, value) in configs {
            topic = topic.set(key, value);
        }

        let results = block_on(self.admin.create_topics([&topic], &options()))
            .map_err(BenchError::cluster("creating a topic", &self.bootstrap))?;
        let was_created = results.iter().all(Result::is_ok);
        accepted(
            results,
            &format!("creating topic {name}"),
            RDKafkaErrorCode::TopicAlreadyExists,
        )?;
        Ok(was_created)
    }

    /// Returns `None` if the topic's configuration cannot be read.
    pub(crate) fn is_compacted(&self, name: &str) -> Option<bool> {
        let topic = ResourceSpecifier::Topic(name);
        let mut results = block_on(self.admin.describe_configs([&topic], &options())).ok()?;
        let configs = results.pop()?.ok()?;
        let policy = configs.get("cleanup.policy")?.value.as_ref()?;
        Some(policy.contains("compact"))
    }

    pub(crate) fn delete_topic(&self, name: &str) -> Result<(), BenchError> {
        let results = block_on(self.admin.delete_topics(&[name], &options()))
            .map_err(BenchError::cluster("deleting a topic", &self.bootstrap))?;
        accepted(
            results,
            &format!("deleting topic {name}"),
            RDKafkaErrorCode::UnknownTopicOrPartition,
        )
    }

    /// Returns the start and end offset of an existing partition, with retries: librdkafka learns of a leader change
    /// from this request but does not retry it, and a broker may not know a new topic yet.
    pub(crate) fn watermarks(&self, topic: &str, partition: i32) -> Result<(i64, i64), BenchError> {
        let begin = Instant::now();
        let client = self.metadata_client.client();
        loop {
            let failed = match client.fetch_watermarks(topic, partition, REQUEST_TIMEOUT) {
                Ok(watermarks) => return Ok(watermarks),
                Err(failed) => failed,
            };
            let is_retriable = failed.rdkafka_error_code().is_some_and(|code| {
                matches!(
                    code,
                    RDKafkaErrorCode::NotLeaderForPartition
                        | RDKafkaErrorCode::LeaderNotAvailable
                        | RDKafkaErrorCode::OffsetNotAvailable
                        | RDKafkaErrorCode::UnknownTopicOrPartition
                )
            });

            if !is_retriable || begin.elapsed() > REQUEST_TIMEOUT {
                return Err(BenchError::cluster("listing offsets", &self.bootstrap)(
                    failed,
                ));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub(crate) fn end_offsets(&self, topics: &[TopicLayout]) -> Result<Offsets, BenchError> {
        self.offsets(topics, |(_, end)| end)
    }

    pub(crate) fn start_offsets(&self, topics: &[TopicLayout]) -> Result<Offsets, BenchError> {
        self.offsets(topics, |(start, _)| start)
    }

    fn offsets(
        &self,
        topics: &[TopicLayout],
        pick: impl Fn((i64, i64)) -> i64,
    ) -> Result<Offsets, BenchError> {
        let mut offsets = Offsets::new();
        for topic in topics {
            for partition in 0..topic.partitions as i32 {
                let watermarks = self.watermarks(&topic.name, partition)?;
                offsets.insert((topic.name.clone(), partition), pick(watermarks));
            }
        }
        Ok(offsets)
    }
}

fn options() -> AdminOptions {
    AdminOptions::new()
        .request_timeout(Some(REQUEST_TIMEOUT))
        .operation_timeout(Some(REQUEST_TIMEOUT))
}

fn accepted(
    results: Vec<Result<String, (String, RDKafkaErrorCode)>>,
    action: &str,
    as_good: RDKafkaErrorCode,
) -> Result<(), BenchError> {
    for result in results {
        if let Err((_, code)) = result
            && code != as_good
        {
            return Err(BenchError::Rejected {
                action: action.to_owned(),
                code: code.to_string(),
            });
        }
    }
    Ok(())
}
