//! The requests of a capture, which go to the leaders that its last refresh has found.

use std::time::Duration;

use chronik_client::{Broker, BrokerError, Metadata, Versioned, check_code, requests};
use kafka_protocol::ResponseError;

use crate::client::ClientSettings;
use crate::error::BenchError;
use crate::safety::User;
use crate::topic::Offsets;

const TIMEOUT: Duration = Duration::from_secs(15);
const FETCH_BYTES: i32 = 64 << 10;

pub(super) struct Brokers {
    client: ClientSettings,
    links: chronik_client::Brokers<User>,
    metadata: Metadata,
}

impl Brokers {
    pub(super) fn new(client: ClientSettings) -> Result<Self, BenchError> {
        let user = User::new(&client, client.pinned_cluster_id())?;
        Ok(Self {
            client,
            links: user.brokers("chronik-bench-capture", &[], TIMEOUT),
            metadata: Metadata::default(),
        })
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.metadata.brokers.iter().map(Broker::endpoint).collect()
    }

    /// Reads the leaders of these topics, or of all, from the first broker that responds.
    pub(super) fn refresh(&mut self, topics: Option<&[String]>) -> Result<&Metadata, BenchError> {
        self.metadata = self
            .links
            .fetch_metadata(topics)
            .map_err(|failed| match failed {
                BrokerError::Unreachable(reason) => BenchError::Unreachable {
                    bootstrap: self.client.bootstrap().to_owned(),
                    timeout: TIMEOUT,
                    reason,
                },
                other => other.into(),
            })?;
        Ok(&self.metadata)
    }

    /// Returns the end offsets of the topics of the last refresh, and the reason if some are missing.
    pub(super) fn list_end_offsets(&mut self) -> (Offsets, Option<String>) {
        let (ends, problem) = self.links.list_end_offsets(&self.metadata);
        (ends, problem.map(|failed| failed.to_string()))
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
            return Err(BrokerError::NoLeader.into());
        };
        let request =
            requests::fetch(topic, [(*partition, offset)], FETCH_BYTES).with_max_bytes(FETCH_BYTES);
        let response = self.call(&leader, &request)?;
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

    pub(super) fn call<R: Versioned>(
        &mut self,
        address: &str,
        request: &R,
    ) -> Result<R::Response, BrokerError> {
        self.links.send(address, request)
    }
}
