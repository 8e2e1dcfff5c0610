//! The connections of a capture, one for each broker. The request versions work with Kafka 2.8 and later.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Broker, Connection, LATEST, Metadata, metadata_request, requests};
use chronik_security::credentials::Connector;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::protocol::Request;

use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::output::chain;
use crate::topic::Offsets;

const TIMEOUT: Duration = Duration::from_secs(15);
const METADATA_VERSION: i16 = 8;
const LIST_OFFSETS_VERSION: i16 = 5;
const FETCH_VERSION: i16 = 11;
const FETCH_BYTES: i32 = 64 << 10;

pub(super) struct Brokers {
    client: ClientSettings,
    connector: Connector,
    connections: BTreeMap<String, Connection>,
    metadata: Metadata,
}

impl Brokers {
    pub(super) fn new(client: ClientSettings) -> Result<Self, BenchError> {
        Ok(Self {
            connector: client.connector()?,
            client,
            connections: BTreeMap::new(),
            metadata: Metadata::default(),
        })
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.metadata.brokers.iter().map(Broker::endpoint).collect()
    }

    /// Reads the leaders of these topics, or of all, from the first broker that responds.
    pub(super) fn refresh(&mut self, topics: Option<&[String]>) -> Result<&Metadata, BenchError> {
        let request = metadata_request(topics);
        let mut addresses: Vec<String> = self.connections.keys().cloned().collect();
        for address in self.client.bootstrap().split(',').map(str::trim) {
            // The other commands accept a bare host too, because librdkafka does.
            let default_port = if address.contains(':') { "" } else { ":9092" };
            addresses.push(format!("{address}{default_port}"));
        }

        let mut reason = String::new();
        for address in addresses {
            match self.call(&address, METADATA_VERSION, &request) {
                Ok(response) => {
                    self.metadata = response.into();
                    return Ok(&self.metadata);
                }
                Err(failed) => reason = chain(&failed),
            }
        }
        Err(BenchError::Unreachable {
            bootstrap: self.client.bootstrap().to_owned(),
            timeout: TIMEOUT,
            reason,
        })
    }

    /// Returns the end offsets of the topics of the last refresh, and the reason if some are missing.
    pub(super) fn list_end_offsets(&mut self) -> (Offsets, Option<String>) {
        let mut ends = Offsets::new();
        let mut problem = None;
        if !self.metadata.all_have_leaders() {
            problem = Some("a partition has no leader".to_owned());
        }

        for broker in self.metadata.brokers.clone() {
            let request = self.build_list_offsets(broker.id);
            if request.topics.is_empty() {
                continue;
            }
            let response = match self.call(&broker.endpoint(), LIST_OFFSETS_VERSION, &request) {
                Ok(response) => response,
                Err(failed) => {
                    problem = Some(chain(&failed));
                    continue;
                }
            };

            for topic in response.topics {
                for partition in topic.partitions {
                    if let Err(failed) = check_code("ListOffsets", partition.error_code) {
                        problem = Some(chain(&failed));
                    } else if partition.offset >= 0 {
                        ends.insert(
                            (topic.name.to_string(), partition.partition_index),
                            partition.offset,
                        );
                    }
                }
            }
        }
        (ends, problem)
    }

    fn build_list_offsets(&self, leader: i32) -> ListOffsetsRequest {
        let mut request = ListOffsetsRequest::default();
        for topic in &self.metadata.topics {
            let led = topic
                .partitions
                .iter()
                .filter(|partition| partition.leader == Some(leader))
                .map(|partition| partition.index);
            let of_topic = requests::list_offsets(&topic.name, led, LATEST);
            request.replica_id = of_topic.replica_id;
            request.topics.extend(of_topic.topics);
        }
        request.topics.retain(|topic| !topic.partitions.is_empty());
        request
    }

    /// Returns a few batches from this offset on. A missing permission is a usage error, since no retry can help.
    pub(super) fn fetch(
        &mut self,
        (topic, partition): &(String, i32),
        offset: i64,
    ) -> Result<Vec<u8>, BenchError> {
        let Some(leader) = self
            .metadata
            .leader(topic, *partition)
            .map(Broker::endpoint)
        else {
            return Err(BenchError::CouldNotRun(
                "a partition has no leader".to_owned(),
            ));
        };
        let request =
            requests::fetch(topic, [(*partition, offset)], FETCH_BYTES).with_max_bytes(FETCH_BYTES);
        let response = self.call(&leader, FETCH_VERSION, &request)?;
        check_code("Fetch", response.error_code)?;

        // The response to a throttled fetch is empty.
        let Some(fetched) = response
            .responses
            .first()
            .and_then(|topic| topic.partitions.first())
        else {
            return Ok(Vec::new());
        };
        if fetched.error_code == ResponseError::TopicAuthorizationFailed.code() {
            return Err(BenchError::Usage(format!(
                "this user may not read topic {topic}; grant it Read, or narrow --topics"
            )));
        }
        check_code("Fetch", fetched.error_code)?;
        Ok(fetched.records.as_deref().unwrap_or_default().to_vec())
    }

    /// Sends a request. A connection that fails is closed, and the next request opens a new one.
    pub(super) fn call<R: Request>(
        &mut self,
        address: &str,
        version: i16,
        request: &R,
    ) -> Result<R::Response, BenchError> {
        let describe = |error: chronik_client::ClientError| {
            BenchError::CouldNotRun(format!("{address}: {error}"))
        };
        self.client.refresh_connector(&mut self.connector);
        let mut connection = match self.connections.remove(address) {
            Some(connection) => connection,
            None => {
                Connection::open_with(address, "chronik-bench-capture", TIMEOUT, &self.connector)
                    .map_err(describe)?
            }
        };

        // A long capture outlives its first token.
        connection.replace_connector(self.connector.clone());
        let response = connection
            .call(version, request, TIMEOUT)
            .map_err(describe)?;
        self.connections.insert(address.to_owned(), connection);
        Ok(response)
    }
}

pub(super) fn check_code(api: &str, code: i16) -> Result<(), BenchError> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(error) => Err(BenchError::Rejected {
            action: api.to_owned(),
            code: error.to_string(),
        }),
    }
}
