//! Creates, configures and deletes topics.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::requests::{self, new_topic};
use chronik_client::text;
use chronik_local::{Node, wait};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};

use crate::support::partitions::fetch_records;
use crate::support::wire::Wire;

const PARTITIONS: usize = 3;
const TOPIC_RESOURCE: i8 = 2;
const BOUND: Duration = Duration::from_secs(60);

/// Returns the Kafka error code; 0 is success.
pub(crate) fn try_create(wire: &mut Wire, topic: &str, replicas: usize) -> i16 {
    let topic = requests::new_topic(
        topic,
        i32::try_from(PARTITIONS).unwrap(),
        i16::try_from(replicas).unwrap(),
        &[],
    );
    let request = requests::create_topics([topic], Duration::from_secs(30));
    wire.call(5, &request).topics[0].error_code
}

pub(crate) fn create(wire: &mut Wire, topic: CreatableTopic) -> CreatableTopicResult {
    wire.create_topic(topic, Duration::from_secs(30))
}

/// One partition with one replica. Kafka responds before its broker hosts the partition, so this waits for that.
pub(crate) fn create_topic(wire: &mut Wire, name: &str, configs: &[(&str, &str)]) {
    create(wire, new_topic(name, 1, 1, configs));
    wait::until("the new partition", BOUND, || {
        fetch_records(wire, name, 0, 0)
    })
    .unwrap();
}

/// Sets keys, or deletes those without a value; returns the error code.
pub(crate) fn alter_configs(wire: &mut Wire, topic: &str, changes: &[(&str, Option<&str>)]) -> i16 {
    let config = |(key, value): &(&str, Option<&str>)| {
        AlterableConfig::default()
            .with_name(text(key))
            .with_config_operation(value.is_none().into())
            .with_value(value.map(text))
    };

    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic))
        .with_configs(changes.iter().map(config).collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    wire.call(1, &request).responses[0].error_code
}

/// Empty if the topic does not exist.
pub(crate) fn describe_configs(wire: &mut Wire, topic: &str) -> BTreeMap<String, String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic))
        .with_configuration_keys(None);
    let answer = wire.call(
        4,
        &DescribeConfigsRequest::default().with_resources(vec![resource]),
    );
    let configs = answer.results[0].configs.iter();

    configs
        .map(|config| {
            (
                config.name.to_string(),
                config.value.as_deref().unwrap_or_default().to_owned(),
            )
        })
        .collect()
}

pub(crate) fn delete_topic(node: &Node, topic: &str) {
    let request = requests::delete_topics(&[topic], Duration::from_secs(30));
    let response = Wire::connect_to(node.kafka_address()).call(4, &request);
    assert_eq!(response.responses[0].error_code, 0);
}
