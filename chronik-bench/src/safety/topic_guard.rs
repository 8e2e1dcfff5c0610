//! Stops a load when a topic that the user has named is deleted. Producers address a topic by its name, so they would
//! go on writing into the next topic of that name, which may be an application's.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;

use super::broker::{Broker, BrokerConnection};
use super::periodic::PeriodicTask;
use crate::error::BenchError;
use crate::output;
use crate::signals::Signals;
use crate::topic::TopicLayout;

/// A response lists every partition, so large topics are checked less often in order not to disturb the measurement.
const PARTITIONS_PER_SECOND: usize = 200;

pub(super) struct TopicGuard {
    /// In the order in which they are tried when the connection fails.
    brokers: Vec<Broker>,
    connection: Option<BrokerConnection>,
    names: Vec<String>,
    partitions: usize,
    ids: BTreeMap<String, u128>,
    /// The topics that were listed on this connection. A broker that lags behind may not know the others yet.
    listed: BTreeSet<String>,
}

impl TopicGuard {
    pub(super) fn new(brokers: Vec<Broker>, topics: &[TopicLayout]) -> Self {
        Self {
            brokers,
            connection: None,
            names: topics.iter().map(|topic| topic.name.clone()).collect(),
            partitions: topics.iter().map(|topic| topic.leaders.len()).sum(),
            ids: BTreeMap::new(),
            listed: BTreeSet::new(),
        }
    }

    pub(super) fn spawn(mut self, signals: Signals) -> PeriodicTask {
        let mut budget = 0;
        PeriodicTask::every_second(move || {
            budget += PARTITIONS_PER_SECOND;
            if budget < self.partitions {
                return;
            }

            budget = 0;
            if let Err(danger) = self.check_topics() {
                signals.abort(output::chain(&danger));
            }
        })
    }

    /// Fails if a topic has vanished or has another id than before. A broker that is down is no such reason.
    pub(super) fn check_topics(&mut self) -> Result<(), BenchError> {
        for topic in self.fetch_topics().unwrap_or_default() {
            let Some(name) = &topic.name else { continue };
            let name = name.to_string();

            let is_deleted = match ResponseError::try_from_code(topic.error_code) {
                None => {
                    self.listed.insert(name.clone());
                    // Kafka before 2.8 has no topic ids, which reads as zero.
                    let id = topic.topic_id.as_u128();
                    id != 0 && *self.ids.entry(name.clone()).or_insert(id) != id
                }
                Some(ResponseError::UnknownTopicOrPartition) => self.listed.contains(&name),
                Some(_) => false,
            };
            if is_deleted {
                return Err(BenchError::CouldNotRun(format!(
                    "topic {name} was deleted; if it has been created again, check it for records of this load"
                )));
            }
        }
        Ok(())
    }

    fn fetch_topics(&mut self) -> Option<Vec<MetadataResponseTopic>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect_to_next_broker()?,
        };
        let topics = connection.describe_topics(&self.names).ok()?;
        self.connection = Some(connection);
        Some(topics)
    }

    fn connect_to_next_broker(&mut self) -> Option<BrokerConnection> {
        let connection = self.brokers.first()?.connect();
        self.brokers.rotate_left(1);
        self.listed.clear();
        connection.ok()
    }
}
