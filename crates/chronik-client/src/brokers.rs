//! A [`Link`] to each broker of a cluster, and the lookups that need more than one broker.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, ListOffsetsRequest};

use crate::{
    BrokerError, Identity, LATEST, Link, Metadata, Versioned, check_code, metadata_request,
    requests, text,
};

/// Allows for a response about 100,000 partitions.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(15);
const TOPIC_RESOURCE: i8 = 2;
const TOPICS_PER_REQUEST: usize = 1_000;

/// By topic and partition.
pub type EndOffsets = BTreeMap<(String, i32), i64>;

/// The bootstrap addresses, and the brokers that Metadata has named since. No request is sent to a broker twice.
#[derive(Debug)]
pub struct Brokers<I> {
    identity: I,
    client_id: &'static str,
    connect_timeout: Duration,
    /// In the order in which they are asked for metadata.
    links: Vec<Link<I>>,
}

impl<I: Identity + Clone> Brokers<I> {
    pub fn new(
        identity: I,
        client_id: &'static str,
        bootstrap: impl IntoIterator<Item = String>,
        connect_timeout: Duration,
    ) -> Self {
        let mut brokers = Self {
            identity,
            client_id,
            connect_timeout,
            links: Vec::new(),
        };
        for address in bootstrap {
            brokers.find_or_add(&address);
        }
        brokers
    }

    pub fn send<R: Versioned>(
        &mut self,
        address: &str,
        request: &R,
    ) -> Result<R::Response, BrokerError> {
        send(self.find_or_add(address), request)
    }

    /// Returns these topics, or all, as the first broker that responds sees them.
    pub fn fetch_metadata(&mut self, topics: Option<&[String]>) -> Result<Metadata, BrokerError> {
        let request = metadata_request(topics);
        let mut reason = "no address is known".to_owned();
        for _ in 0..self.links.len() {
            match send(&mut self.links[0], &request) {
                Ok(response) => {
                    let metadata = Metadata::from(response);
                    for broker in &metadata.brokers {
                        self.find_or_add(&broker.endpoint());
                    }
                    return Ok(metadata);
                }
                Err(error) => reason = error.to_string(),
            }
            self.prefer_next();
        }
        Err(BrokerError::Unreachable(reason))
    }

    /// Asks the leaders for the end offsets of all topics in `metadata`. Also returns the reason if some are missing.
    pub fn list_end_offsets(&mut self, metadata: &Metadata) -> (EndOffsets, Option<BrokerError>) {
        let mut ends = EndOffsets::new();
        let mut problem = None;
        for broker in &metadata.brokers {
            let request = build_list_offsets(metadata, broker.id);
            if request.topics.is_empty() {
                continue;
            }
            let response = match self.send(&broker.endpoint(), &request) {
                Ok(response) => response,
                Err(error) => {
                    problem = Some(error);
                    continue;
                }
            };

            for topic in response.topics {
                for partition in topic.partitions {
                    if let Err(error) = check_code("ListOffsets", partition.error_code) {
                        problem = Some(error);
                    } else if partition.offset >= 0 {
                        ends.insert(
                            (topic.name.to_string(), partition.partition_index),
                            partition.offset,
                        );
                    }
                }
            }
        }

        let partitions: usize = metadata
            .topics
            .iter()
            .map(|topic| topic.partitions.len())
            .sum();
        if problem.is_none() && ends.len() < partitions {
            problem = Some(BrokerError::NoLeader);
        }
        (ends, problem)
    }

    /// Makes another broker the first to be asked for metadata.
    pub(crate) fn prefer_next(&mut self) {
        if !self.links.is_empty() {
            self.links.rotate_left(1);
        }
    }

    pub(crate) fn links(&mut self) -> &mut [Link<I>] {
        &mut self.links
    }

    fn find_or_add(&mut self, address: &str) -> &mut Link<I> {
        let known = self.links.iter().position(|link| link.address() == address);
        let index = known.unwrap_or(self.links.len());
        if known.is_none() {
            let identity = self.identity.clone();
            self.links.push(Link::new(
                identity,
                self.client_id,
                address,
                self.connect_timeout,
            ));
        }
        &mut self.links[index]
    }
}

/// Returns a numeric config of each of these topics that exists.
pub fn read_topic_config(
    link: &mut Link<impl Identity>,
    topics: &[String],
    key: &str,
) -> Result<BTreeMap<String, u32>, BrokerError> {
    let mut values = BTreeMap::new();
    for names in topics.chunks(TOPICS_PER_REQUEST) {
        let resources = names.iter().map(|name| {
            DescribeConfigsResource::default()
                .with_resource_type(TOPIC_RESOURCE)
                .with_resource_name(text(name))
                .with_configuration_keys(Some(vec![text(key)]))
        });
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());

        for result in send(link, &request)?.results {
            if result.error_code == ResponseError::UnknownTopicOrPartition.code() {
                continue;
            }
            let topic = result.resource_name.to_string();
            check_code(&format!("describing topic {topic}"), result.error_code)?;

            let entry = result
                .configs
                .iter()
                .find(|entry| entry.name.as_str() == key);
            let value = entry.and_then(|entry| entry.value.as_ref()?.parse::<u32>().ok());
            let Some(value) = value else {
                return Err(BrokerError::NoConfig {
                    topic,
                    key: key.to_owned(),
                });
            };
            values.insert(topic, value);
        }
    }
    Ok(values)
}

pub(crate) fn send<R: Versioned>(
    link: &mut Link<impl Identity>,
    request: &R,
) -> Result<R::Response, BrokerError> {
    link.send(request, TIMEOUT)
        .map_err(|error| BrokerError::request(link.address(), error))
}

fn build_list_offsets(metadata: &Metadata, leader: i32) -> ListOffsetsRequest {
    let mut request = ListOffsetsRequest::default();
    for topic in &metadata.topics {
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
