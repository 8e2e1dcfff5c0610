//! The requests that create, extend, trim and delete topics.

use std::collections::BTreeMap;

use chronik_admin::Code;
use chronik_client::requests;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::verify::Rejections;
use crate::cluster::kafka::configs::TOPICS_PER_REQUEST;
use crate::cluster::kafka::lookup::{find, leaders, name_of};
use crate::exit::Failure;
use crate::kafka::{Kafka, check, outcome, rejection, text, topic_name};
use crate::output::{plural, readable_value};

/// The consequence of adding partitions.
pub(crate) const KEYS_WILL_MOVE: &str =
    "records with the same key may go to another partition from then on, and this cannot be undone";

/// A topic to create. A count that is absent is the cluster's default.
#[derive(Clone, Debug)]
pub(crate) struct NewTopic {
    pub(crate) name: String,
    pub(crate) partitions: Option<i32>,
    pub(crate) replicas: Option<i16>,
    pub(crate) configs: Vec<(String, String)>,
}

/// The topic that the cluster has created, or would create.
pub(crate) struct Created {
    pub(crate) name: String,
    pub(crate) outcome: Result<(), Failure>,
    /// The cluster's own words: why it refuses the topic, or how the topic differs from the request. May be empty.
    pub(crate) message: String,
    pub(crate) replicas: i16,
    /// All settings in effect, including the defaults.
    pub(crate) configs: Vec<(String, String)>,
    pub(crate) error_code: i16,
}

/// The topics that a plan describes. Requests name their topics, and while the operator reads the plan, a name may pass
/// to a new topic.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub(crate) struct PlannedTopics {
    ids: BTreeMap<String, String>,
}

impl PlannedTopics {
    /// Leaves out the topics for which the broker tells no id.
    pub(crate) async fn read(
        kafka: &mut Kafka,
        names: &[String],
    ) -> Result<PlannedTopics, Failure> {
        let mut ids = BTreeMap::new();
        for names in names.chunks(TOPICS_PER_REQUEST) {
            for topic in kafka.metadata(Some(names)).await?.topics {
                if !topic.topic_id.is_nil() {
                    ids.insert(name_of(&topic), topic.topic_id.to_string());
                }
            }
        }
        Ok(PlannedTopics { ids })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(crate) fn id(&self, name: &str) -> Option<&str> {
        self.ids.get(name).map(String::as_str)
    }

    /// Returns a name that belongs to another topic in `present`.
    pub(crate) fn find_recreated(&self, present: &PlannedTopics) -> Option<&str> {
        let (name, _) = self
            .ids
            .iter()
            .find(|(name, id)| present.id(name).is_some_and(|now| now != id.as_str()))?;
        Some(name.as_str())
    }

    pub(crate) async fn check_not_recreated(&self, kafka: &mut Kafka) -> Result<(), Failure> {
        let names: Vec<String> = self.ids.keys().cloned().collect();
        let present = PlannedTopics::read(kafka, &names).await?;
        if let Some(name) = self.find_recreated(&present) {
            let message = format!(
                "nothing was changed: topic {name} has been recreated since the plan was made"
            );
            return Err(Failure::new(Code::Stale, message).hint("repeat with --dry-run"));
        }
        Ok(())
    }

    /// Deletes some of these topics. Where the broker allows it, the request has their ids, so that it cannot hit a topic
    /// that has just taken over a name, or one that a broker with stale metadata does not know of yet.
    pub(super) async fn delete(
        &self,
        kafka: &mut Kafka,
        names: &[String],
    ) -> Result<Rejections, Failure> {
        let request = match self.build_deletion_by_id(names) {
            Some(request) if kafka.offers(&request) => request.with_timeout_ms(kafka.timeout_ms()),
            _ => requests::delete_topics(names, kafka.timeout()),
        };
        let response = kafka.send_controller(&request).await?;

        // The response for an unknown id has no name.
        let names_by_id: BTreeMap<String, &String> = self
            .ids
            .iter()
            .map(|(name, id)| (id.clone(), name))
            .collect();
        let mut rejections = Rejections::new();
        for topic in response.responses {
            let name = match names_by_id.get(&topic.topic_id.to_string()) {
                Some(name) => (*name).clone(),
                None => topic.name.map(|name| name.to_string()).unwrap_or_default(),
            };
            if let Err(failure) = outcome(topic.error_code, "topic", &name, None) {
                rejections.insert(name, failure);
            }
        }
        Ok(rejections)
    }

    fn build_deletion_by_id(&self, names: &[String]) -> Option<DeleteTopicsRequest> {
        let mut request = DeleteTopicsRequest::default();
        for name in names {
            let id = Uuid::parse_str(self.id(name)?).ok()?;
            request.topics.push(
                DeleteTopicState::default()
                    .with_name(None)
                    .with_topic_id(id),
            );
        }
        Some(request)
    }
}

impl NewTopic {
    /// `12 partitions, 3 replicas, retention.ms=7d`.
    pub(crate) fn describe_layout(&self) -> String {
        let count = |count: Option<i32>, noun: &str| match count {
            Some(count) => plural(count.unsigned_abs().into(), noun),
            None => format!("the default number of {noun}s"),
        };
        let partitions = count(self.partitions, "partition");
        let replicas = count(self.replicas.map(i32::from), "replica");
        let settings = self.configs.iter();
        let settings =
            settings.map(|(name, value)| format!(", {name}={}", readable_value(name, value)));
        format!("{partitions}, {replicas}{}", settings.collect::<String>())
    }
}

impl Created {
    pub(crate) fn has_invalid_config(&self) -> bool {
        self.error_code == ResponseError::InvalidConfig.code()
    }

    pub(crate) fn has_invalid_replicas(&self) -> bool {
        self.error_code == ResponseError::InvalidReplicationFactor.code()
    }
}

pub(crate) async fn create(
    kafka: &mut Kafka,
    topics: &[NewTopic],
    is_dry_run: bool,
) -> Result<Vec<Created>, Failure> {
    let topics = topics.iter().map(|topic| {
        let configs = topic.configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
        });
        CreatableTopic::default()
            .with_name(topic_name(&topic.name))
            .with_num_partitions(topic.partitions.unwrap_or(-1))
            .with_replication_factor(topic.replicas.unwrap_or(-1))
            .with_configs(configs.collect())
    });
    let request = CreateTopicsRequest::default()
        .with_topics(topics.collect())
        .with_timeout_ms(kafka.timeout_ms())
        .with_validate_only(is_dry_run);
    let response = kafka.send_controller(&request).await?;

    let created = response.topics.iter().map(|topic| {
        let configs = topic.configs.iter().flatten().map(|config| {
            let value = config.value.as_deref().unwrap_or_default();
            (config.name.to_string(), value.to_owned())
        });
        Created {
            name: topic.name.to_string(),
            outcome: outcome(
                topic.error_code,
                "topic",
                &topic.name,
                topic.error_message.as_ref(),
            ),
            message: topic
                .error_message
                .as_deref()
                .unwrap_or_default()
                .to_owned(),
            replicas: topic.replication_factor,
            configs: configs.collect(),
            error_code: topic.error_code,
        }
    });
    Ok(created.collect())
}

/// Returns a line for each topic that differs from the request, for example in its replication factor.
pub(crate) fn list_notices(created: &[Created]) -> Vec<String> {
    created
        .iter()
        .filter(|topic| topic.outcome.is_ok() && !topic.message.is_empty())
        .map(|topic| format!("topic {}: {}", topic.name, topic.message))
        .collect()
}

pub(crate) fn list_rejections(created: Vec<Created>) -> Rejections {
    created
        .into_iter()
        .filter_map(|topic| Some((topic.name, topic.outcome.err()?)))
        .collect()
}

pub(crate) async fn add_partitions(
    kafka: &mut Kafka,
    name: &str,
    total: i32,
    is_dry_run: bool,
) -> Result<(), Failure> {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(name))
        .with_count(total)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(kafka.timeout_ms())
        .with_validate_only(is_dry_run);
    let response = kafka.send_controller(&request).await?;
    let mut results = response.results.iter();
    results.try_for_each(|result| {
        let message = result.error_message.as_ref();
        outcome(result.error_code, "topic", name, message)
    })
}

/// Sends DeleteRecords to move a partition's log start offset here.
pub(crate) async fn trim(
    kafka: &mut Kafka,
    topic: &str,
    partition: i32,
    at: i64,
) -> Result<(), Failure> {
    let found = find(kafka, topic).await?;
    let what = format!("{topic}/{partition}");
    let leader = leaders(&found).get(&partition).copied();
    let leader = leader.ok_or_else(|| rejection(5, &what, None))?;
    let wanted = DeleteRecordsPartition::default()
        .with_partition_index(partition)
        .with_offset(at);
    let wanted = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![wanted]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![wanted])
        .with_timeout_ms(kafka.timeout_ms());
    let response = kafka.send(leader, &request).await?;
    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    let result = results.next();
    let result = result.ok_or_else(|| rejection(-1, &what, None))?;
    check(result.error_code, &what, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka::Versioned;

    #[test]
    fn a_topic_with_an_id_is_not_deleted_by_name() {
        let id = Uuid::from_u128(7);
        let planned = PlannedTopics {
            ids: BTreeMap::from([("orders".to_owned(), id.to_string())]),
        };

        let request = planned
            .build_deletion_by_id(&["orders".to_owned()])
            .unwrap();
        assert_eq!(request.versions(), 6..=6);
        assert_eq!(request.topics[0].topic_id, id);
        assert_eq!(request.topics[0].name, None);
        assert!(planned.build_deletion_by_id(&["old".to_owned()]).is_none());
    }
}
