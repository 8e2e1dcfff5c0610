//! Groups with the consumer protocol of KIP-848: librdkafka's consumers, a crash of the coordinator, errors and configs.

use std::time::Duration;

use chronik_client::{requests, text, topic_name};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::*;

use crate::support::wire::Wire;
use crate::support::{Broker, ctl, drive, python, test_dir};

const GROUP: &str = "workers";
const GROUP_RESOURCE: i8 = 32;
const HEARTBEAT_INTERVAL: &str = "consumer.heartbeat.interval.ms";

#[test]
fn librdkafka_consumes_and_migrates() {
    // Each of the script's rebalances takes one heartbeat interval.
    let broker = Broker::start_with(&[
        ("group.initial_rebalance_delay", "0ms"),
        ("group.consumer_heartbeat_interval", "500ms"),
    ]);
    drive(
        "librdkafka",
        python("consumer_protocol.py").arg(broker.bootstrap()),
    );
    broker.finish();
}

#[test]
fn a_crash_keeps_epochs_assignments_and_configs() {
    let mut broker = Broker::start();
    let mut wire = prepared(&broker);
    assert_eq!(set_config(&mut wire, HEARTBEAT_INTERVAL, "1"), 40);
    assert_eq!(set_config(&mut wire, "no.such.key", "1"), 40);
    assert_eq!(set_config(&mut wire, HEARTBEAT_INTERVAL, "7000"), 0);
    let joined = wire.call(1, &join("a"));
    assert_eq!(partitions(&joined), [0, 1]);
    broker.kill_and_restart();
    let mut wire = connect(&broker);
    let renewed = wire.call(1, &heartbeat("a", joined.member_epoch));
    assert_eq!(
        (renewed.error_code, renewed.member_epoch),
        (0, joined.member_epoch)
    );
    assert_eq!(
        (renewed.heartbeat_interval_ms, renewed.assignment),
        (7000, None)
    );
    let resource = DescribeConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(GROUP))
        .with_configuration_keys(Some(vec![text(HEARTBEAT_INTERVAL)]));
    let configs = wire.call(
        4,
        &DescribeConfigsRequest::default().with_resources(vec![resource]),
    );
    assert_eq!(configs.results[0].configs[0].value, Some(text("7000")));

    let dir = test_dir();
    let mut describe = ctl::command(&dir);
    describe.args(["--server", &broker.bootstrap(), "group", "describe", GROUP]);
    let shown = ctl::run(&mut describe, &dir);
    for expected in ["Stable, 1 members", "consumer protocol", "work/0 work/1"] {
        assert!(shown.stdout.contains(expected), "{shown:?}");
    }
    broker.finish();
}

#[test]
fn wrong_requests_get_the_errors_of_kafka() {
    let broker = Broker::start();
    let mut wire = prepared(&broker);
    let fixed = |member| join(member).with_instance_id(Some(text("fixed")));
    assert_eq!(wire.call(1, &heartbeat("a", 1)).error_code, 69);

    let epoch = wire.call(1, &fixed("a")).member_epoch;
    for (request, error) in [
        (join(""), 42),
        (join("b").with_rebalance_timeout_ms(-1), 42),
        (heartbeat("b", epoch), 25),
        (heartbeat("a", epoch + 1), 110),
        (fixed("b"), 111),
        (join("b").with_server_assignor(Some(text("best"))), 112),
        (join("b").with_subscribed_topic_regex(Some(text("["))), 128),
        (heartbeat("a", -2).with_instance_id(Some(text("fixed"))), 0),
    ] {
        assert_eq!(wire.call(1, &request).error_code, error, "{request:?}");
    }

    let successor = wire.call(1, &fixed("b"));
    assert_eq!(successor.heartbeat_interval_ms, 5_000);
    assert_eq!(
        (successor.member_epoch, partitions(&successor)),
        (epoch, vec![0, 1])
    );

    let groups = vec![GroupId(text(GROUP))];
    let classic = wire.call(
        6,
        &DescribeGroupsRequest::default().with_groups(groups.clone()),
    );
    assert_eq!(classic.groups[0].error_code, 69);

    let deleted = wire.call(2, &DeleteGroupsRequest::default().with_groups_names(groups));
    assert_eq!(deleted.results[0].error_code, 68);
    broker.finish();
}

fn prepared(broker: &Broker) -> Wire {
    let mut wire = connect(broker);
    let topic = requests::new_topic("work", 2, -1, &[]);
    wire.create_topic(topic, Duration::from_secs(10));
    wire
}

fn connect(broker: &Broker) -> Wire {
    let mut wire = Wire::connect(broker);
    let found = wire.call(3, &requests::find_group_coordinator(GROUP));
    assert_eq!(found.error_code, 0);
    wire
}

fn heartbeat(member: &str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(GROUP)))
        .with_member_id(text(member))
        .with_member_epoch(epoch)
}

fn join(member: &str) -> ConsumerGroupHeartbeatRequest {
    heartbeat(member, 0)
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name("work")]))
        .with_topic_partitions(Some(Vec::new()))
}

fn partitions(response: &ConsumerGroupHeartbeatResponse) -> Vec<i32> {
    let topics = response
        .assignment
        .iter()
        .flat_map(|it| &it.topic_partitions);
    topics.flat_map(|topic| topic.partitions.clone()).collect()
}

fn set_config(wire: &mut Wire, name: &str, value: &str) -> i16 {
    let config = AlterableConfig::default()
        .with_name(text(name))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(GROUP))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    wire.call(1, &request).responses[0].error_code
}
