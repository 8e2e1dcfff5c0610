//! The lag of groups whose consumers have an assignment but have never committed.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{requests, text, topic_name};
use chronik_local::{probe, wait};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, JoinGroupRequest, SyncGroupRequest,
};

use super::{command, run};
use crate::support::wire::Wire;
use crate::support::{Broker, test_dir};

/// Version 0 of a consumer's assignment, with partition 0 of `orders` and no user data.
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\0\0\0\0\0";
/// Version 0 of a consumer's subscription: the topic `orders`, and no user data.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\0";

#[test]
fn assigned_partitions_without_a_commit_count_as_lag() {
    let broker = Broker::start();
    let admin = broker.admin_address().unwrap();
    let dir = test_dir();
    let ctl = |arguments: &[&str]| {
        let mut tool = command(&dir);
        tool.args([
            "--server",
            &broker.bootstrap(),
            "--admin",
            &admin.to_string(),
        ]);
        run(tool.args(arguments).args(["-o", "json"]), &dir).data()
    };
    let lines = dir.path().join("lines");
    fs::write(&lines, "one\ntwo\nthree\n").unwrap();
    ctl(&["topic", "create", "orders", "-p", "1", "-r", "1", "--yes"]);
    ctl(&["produce", "orders", "--file", lines.to_str().unwrap()]);

    let mut wire = Wire::connect(&broker);
    let found = wire.call(3, &requests::find_group_coordinator("classic"));
    assert_eq!(found.error_code, 0);
    join_classic(&mut wire, "classic");
    join_with_consumer_protocol(&mut wire, "modern");

    let list = ctl(&["group", "list"]);
    // The dashboard shows this response.
    let dashboard = probe::http_ok(admin, "/v1/groups/lag").unwrap();
    let dashboard: serde_json::Value = serde_json::from_str(&dashboard).unwrap();
    for (row, group) in ["classic", "modern"].into_iter().enumerate() {
        assert_eq!(list["groups"][row]["lag"], 3, "{list}");
        assert_eq!(dashboard["groups"][row]["lag"], 3, "{dashboard}");

        let described = ctl(&["group", "describe", group]);
        assert_eq!(described["total_lag"], 3, "{described}");
        assert!(described["partitions"][0]["committed"].is_null());

        let series = format!(r#"chronik_consumer_lag_records{{group="{group}",topic="orders"}} 3"#);
        wait::until("the lag in the metrics", Duration::from_secs(30), || {
            let metrics = probe::http_ok(admin, "/metrics")?;
            metrics.find(&series)
        })
        .unwrap();
    }

    // A second member starts a rebalance, which waits for the first one to rejoin.
    let mut second = Wire::connect(&broker);
    let _waiting = second.send(3, &join_request("classic"));
    wait::until("the rebalance", Duration::from_secs(30), || {
        let described = ctl(&["group", "describe", "classic"]);
        (described["state"] == "PreparingRebalance").then_some(())
    })
    .unwrap();
    let described = ctl(&["group", "describe", "classic"]);
    assert!(described["total_lag"].is_null(), "{described}");
    let described = probe::http_ok(admin, "/v1/groups/describe?group=classic").unwrap();
    let described: serde_json::Value = serde_json::from_str(&described).unwrap();
    assert_eq!(described["offsets"][0]["lag"], 3, "{described}");

    drop(second);
    broker.finish();
}

fn join_request(group: &str) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(Bytes::from_static(SUBSCRIPTION));
    JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol])
}

fn join_classic(wire: &mut Wire, group: &str) {
    let joined = wire.call(3, &join_request(group));
    assert_eq!(joined.error_code, 0);

    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(Bytes::from_static(ASSIGNMENT));
    let sync = SyncGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id)
        .with_assignments(vec![assignment]);
    assert_eq!(wire.call(3, &sync).error_code, 0);
}

fn join_with_consumer_protocol(wire: &mut Wire, group: &str) {
    let heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name("orders")]))
        .with_topic_partitions(Some(Vec::new()));
    assert_eq!(wire.call(1, &heartbeat).error_code, 0);
}
