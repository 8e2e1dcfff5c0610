//! A cluster's feature level is visible to Kafka clients and in the metrics.

use std::time::Duration;

use chronik_local::{kafka, wait};
use kafka_protocol::messages::ApiVersionsRequest;
use kafka_protocol::protocol::StrBytes;

use crate::support::ctl::{Three, upgrade_status};
use crate::support::wire::Wire;
use crate::support::{Broker, counter, ctl, test_dir};

#[test]
fn a_new_cluster_is_at_the_newest_level_also_after_a_restart() {
    let mut broker = Broker::start();
    assert_newest_level(&broker);
    broker.kill_and_restart();
    assert_newest_level(&broker);
    broker.finish();
}

#[test]
fn three_nodes_of_this_version_bootstrap_at_the_newest_level() {
    let three = Three::start();
    assert_eq!(upgrade_status(three.cluster.node(1))["level"], 2);
    three.finish();
}

#[test]
#[ignore = "full: needs Kafka's tools"]
fn kafka_features_describes_the_levels() {
    let broker = Broker::start();
    let dir = test_dir();
    let mut tool = kafka::tool(dir.path(), "org.apache.kafka.tools.FeatureCommand").unwrap();
    tool.args(["--bootstrap-server", &broker.bootstrap(), "describe"]);
    let described = ctl::run(&mut tool, &dir);
    let words: Vec<&str> = described.stdout.split_whitespace().collect();
    let expected = "Feature: chronik.version SupportedMinVersion: 1 SupportedMaxVersion: 2 FinalizedVersionLevel: 2";
    assert!(words.join(" ").contains(expected), "{described:?}");
    broker.finish();
}

fn assert_newest_level(broker: &Broker) {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("test"))
        .with_client_software_version(StrBytes::from_static_str("1"));
    let response = Wire::connect_to(broker.kafka_address()).call(3, &request);
    let supported = &response.supported_features[0];
    assert_eq!(supported.name.as_str(), "chronik.version");
    assert_eq!((supported.min_version, supported.max_version), (1, 2));
    assert_eq!(response.finalized_features[0].max_version_level, 2);

    wait::until("the metric", Duration::from_secs(60), || {
        (counter(broker, "chronik_feature_level") == 2).then_some(())
    })
    .unwrap();
}
