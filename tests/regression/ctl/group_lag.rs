//! The lag of consumer groups and the verdict on it, from the admin API and from the Kafka protocol.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{requests, text, topic_name};
use chronik_local::{probe, wait};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, JoinGroupRequest, SyncGroupRequest,
};
use serde_json::{Value, json};

use super::{Ended, command, run};
use crate::support::home::Home;
use crate::support::transactional_producer::Producer;
use crate::support::wire::Wire;
use crate::support::{Broker, test_dir};

const BOUND: Duration = Duration::from_secs(60);
const NO_REBALANCE_DELAY: (&str, &str) = ("group.initial_rebalance_delay", "0ms");
const NO: i32 = 10;
const BLOCKED: i32 = 11;
/// Version 0 of a consumer's assignment, with partition 0 of `orders` and no user data.
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\0\0\0\0\0";
/// Version 0 of a consumer's subscription: the topic `orders`, and no user data.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\0";

#[test]
fn assigned_partitions_without_a_commit_count_as_lag() {
    let broker = start_with_three_records(&[]);
    let mut wire = Wire::connect(&broker);
    let found = wire.call(3, &requests::find_group_coordinator("classic"));
    assert_eq!(found.error_code, 0);
    join_classic(&mut wire, "classic");
    join_with_consumer_protocol(&mut wire, "modern");

    for (row, group) in ["classic", "modern"].into_iter().enumerate() {
        for list in query_both_sources(&broker, "group list") {
            assert_eq!(list["groups"][row]["lag"], 3, "{list}");
            let status = &list["groups"][row]["status"];
            assert!(status == "WATCHING" || status == "IDLE", "{list}");
        }
        for described in query_both_sources(&broker, &format!("group describe {group}")) {
            assert_eq!(described["total_lag"], 3, "{described}");
            assert!(described["partitions"][0]["committed"].is_null());
            assert!(described["partitions"][0]["lag_ms"].is_u64(), "{described}");
            assert_eq!(described["verdict"]["partition"], "orders/0");
            assert_eq!(
                described["verdict"]["member"],
                described["members"][0]["member_id"]
            );
        }

        await_series(
            &broker,
            &format!(r#"chronik_consumer_lag_records{{group="{group}",topic="orders"}} 3"#),
        );
        await_series(
            &broker,
            &format!(r#"chronik_consumer_status{{group="{group}",status="#),
        );
    }

    // A second member starts a rebalance, which waits for the first one to rejoin.
    let mut second = Wire::connect(&broker);
    let _waiting = second.send(3, &join_request("classic"));
    wait::until("the rebalance", BOUND, || {
        let described = query(&broker, "group describe classic");
        (described["state"] == "PreparingRebalance").then_some(())
    })
    .unwrap();
    let [from_admin, from_kafka] = query_both_sources(&broker, "group describe classic");
    assert_eq!(from_admin["total_lag"], 3, "{from_admin}");
    assert!(from_kafka["total_lag"].is_null(), "{from_kafka}");
    assert_eq!(from_kafka["verdict"]["status"], "WATCHING");

    drop(second);
    broker.finish();
}

#[test]
fn transaction_markers_at_the_end_are_not_lag() {
    let broker = start_with_three_records(&[]);
    let mut first = Producer::start(&[&*broker], "first", "orders");
    let mut second = Producer::start(&[&*broker], "second", "orders");
    first.send("four");
    second.send("five");
    first.commit();
    second.commit();

    query(&broker, "group seek billing --topic orders --to 4 --yes");
    await_series(
        &broker,
        r#"chronik_consumer_lag_records{group="billing",topic="orders"} 3"#,
    );
    for described in query_both_sources(&broker, "group describe billing") {
        assert_eq!(described["total_lag"], 3, "{described}");
    }

    query(&broker, "group seek billing --to 5 --yes");
    for lags in query_both_sources(&broker, "group list") {
        assert_eq!(lags["groups"][0]["lag"], 0, "{lags}");
    }
    for explanation in query_both_sources(&broker, "explain group billing") {
        assert_eq!(explanation["causes"], json!([]));
    }
    broker.finish();
}

#[test]
fn an_aborted_transaction_at_the_end_raises_no_alarm() {
    let broker = start_with_three_records(&[NO_REBALANCE_DELAY]);
    assert_exit(&broker, "consume orders --group billing -n 3", 0, "three");
    let mut producer = Producer::start(&[&*broker], "writer", "orders");
    producer.send("four");
    producer.abort();
    producer.await_markers();

    let [from_admin, from_kafka] = query_both_sources(&broker, "group list");
    assert_eq!(from_admin["groups"][0]["status"], "IDLE", "{from_admin}");
    assert_eq!(from_kafka["groups"][0]["status"], "OK", "{from_kafka}");
    assert_eq!(from_kafka["groups"][0]["lag"], 0, "{from_kafka}");

    producer.send("five");
    producer.commit();
    producer.await_markers();
    for list in query_both_sources(&broker, "group list") {
        assert_eq!(list["groups"][0]["status"], "STOPPED", "{list}");
    }
    broker.finish();
}

#[test]
fn the_exit_codes_of_check_and_explain_follow_the_verdict() {
    let broker = start_with_three_records(&[NO_REBALANCE_DELAY]);
    let assert_exits = |check: i32, explain: i32, text: &str| {
        for source in ["", " --admin none"] {
            assert_exit(&broker, &format!("check groups{source}"), check, text);
            assert_exit(
                &broker,
                &format!("explain group billing{source}"),
                explain,
                "billing",
            );
        }
    };

    assert_exit(&broker, "consume orders --group billing -n 3", 0, "three");
    assert_exits(0, 0, "no consumer group has lag");

    query(&broker, "group seek billing --to start --yes");
    assert_exits(1, NO, "billing is STOPPED");
    assert_exit(&broker, "check groups --crit 3", 2, "3 records");

    query(&broker, "topic trim orders --before 2 --yes");
    assert_exits(2, NO, "billing is DATA_LOST");
    broker.finish();
}

/// The topic is empty, so the application commits the same offset every time, as Flink does.
#[test]
fn a_group_that_commits_without_members_is_in_use_until_it_stops() {
    let broker = start_with_three_records(&[]);
    query(&broker, "topic create quiet -p 1 -r 1 --yes");
    query(&broker, "group seek flink --topic orders --to end --yes");
    let commits = &AtomicUsize::new(0);
    let address = broker.kafka_address();

    thread::scope(|scope| {
        // The application runs until the sender is dropped, which it also is if an assertion fails.
        let (_running, stopped) = mpsc::sync_channel::<()>(1);
        scope.spawn(move || {
            let mut wire = Wire::connect_to(address);
            while stopped.recv_timeout(Duration::from_millis(300)) == Err(RecvTimeoutError::Timeout)
            {
                commit(&mut wire, "flink", "quiet", 0, "");
                commits.fetch_add(1, Ordering::Relaxed);
            }
        });
        wait::until("a few checkpoints", BOUND, || {
            (commits.load(Ordering::Relaxed) > 4).then_some(())
        })
        .unwrap();

        assert_exit(
            &broker,
            "topic delete quiet --yes",
            BLOCKED,
            "consumed by group flink",
        );
        assert_exit(
            &broker,
            "group seek flink --to start --yes",
            BLOCKED,
            "keeps committing",
        );
        query(&broker, "group delete flink --topic orders --yes");
    });

    query(&broker, "topic delete quiet --yes");
    broker.finish();
}

#[test]
fn offsets_are_deleted_by_topic_and_an_undo_restores_their_metadata() {
    let broker = start_with_three_records(&[NO_REBALANCE_DELAY]);
    let home = Home::new();
    home.succeed(&format!("context add local -b {}", broker.bootstrap()));
    home.succeed("topic create legacy -p 1 -r 1 --yes");
    home.succeed("group seek billing --topic orders --to start --yes");
    let mut wire = Wire::connect(&broker);
    commit(&mut wire, "billing", "orders", 2, "stream-time");
    commit(&mut wire, "billing", "legacy", 0, "old");

    for change in [
        "group delete billing --yes",
        "group seek billing --to end --yes",
    ] {
        home.succeed(change);
        home.succeed("journal undo --yes");
        assert_eq!(read_commit(&mut wire, "billing", "orders"), "2 stream-time");
        assert_eq!(read_commit(&mut wire, "billing", "legacy"), "0 old");
    }

    // The member reads only `orders`.
    join_classic(&mut wire, "billing");
    home.fail(
        "group delete billing --topic orders --yes",
        BLOCKED,
        "is active",
    );
    home.succeed("group delete billing --topic legacy --yes");
    home.fail(
        "group delete billing --topic legacy --yes",
        1,
        "no committed offsets",
    );
    assert_eq!(read_commit(&mut wire, "billing", "legacy"), "-1 ");
    assert_eq!(read_commit(&mut wire, "billing", "orders"), "2 stream-time");
    broker.finish();
}

#[test]
fn histories_and_status_series_stay_within_their_limits_and_problems_come_first() {
    // A group with one partition counts as two.
    let limits = [
        ("metrics.max_lag_histories", "4"),
        ("metrics.max_consumer_lags", "1"),
    ];
    let broker = start_with_three_records(&limits);
    for (group, offset) in [("a", 3), ("b", 3), ("c", 3), ("late", 0)] {
        query(
            &broker,
            &format!("group seek {group} --topic orders --to {offset} --yes"),
        );
    }
    query(&broker, "topic trim orders --before 2 --yes");

    await_series(
        &broker,
        r#"chronik_consumer_status{group="late",status="DATA_LOST"} 1"#,
    );
    await_series(
        &broker,
        r#"chronik_metrics_omitted{kind="consumer_status"} 3"#,
    );
    await_series(&broker, "chronik_consumer_unwatched_groups 2");
    for line in ["explain group late", "--admin none explain group late"] {
        let explained = run_line(&broker, line);
        assert!(
            explained.stdout.contains("OFFSET_OUT_OF_RANGE"),
            "{explained:?}"
        );
    }

    query(&broker, "group delete a --yes");
    query(&broker, "group delete b --yes");
    await_series(&broker, "chronik_consumer_unwatched_groups 0");
    wait::until("a history", BOUND, || {
        let described = query(&broker, "group describe late");
        (described["verdict"]["observed_ms"].as_u64()? > 0).then_some(())
    })
    .unwrap();
    broker.finish();
}

fn start_with_three_records(settings: &[(&str, &str)]) -> Broker {
    let mut settings = settings.to_vec();
    settings.push(("metrics.consumer_lag_interval", "100ms"));
    let broker = Broker::start_with(&settings);

    let lines = broker.dir().join("lines");
    fs::write(&lines, "one\ntwo\nthree\n").unwrap();
    query(&broker, "topic create orders -p 1 -r 1 --yes");
    query(
        &broker,
        &format!("produce orders --file {}", lines.display()),
    );
    broker
}

fn run_line(broker: &Broker, line: &str) -> Ended {
    let dir = test_dir();
    let mut tool = command(&dir);
    tool.args(["-b", &broker.bootstrap()]);
    run(tool.args(line.split(' ')), &dir)
}

fn query(broker: &Broker, line: &str) -> Value {
    run_line(broker, &format!("{line} -o json")).data()
}

#[track_caller]
fn assert_exit(broker: &Broker, line: &str, code: i32, text: &str) {
    let ended = run_line(broker, line);
    let has_text = ended.stdout.contains(text) || ended.stderr.contains(text);
    assert!(ended.code == code && has_text, "{line}: {ended:?}");
}

/// Commits in partition 0, without joining the group.
fn commit(wire: &mut Wire, group: &str, topic: &str, offset: i64, metadata: &str) {
    let mut request = requests::offset_commit(group, topic, [(0, offset)]);
    request.topics[0].partitions[0].committed_metadata = Some(text(metadata));
    assert_eq!(wire.call(7, &request).topics[0].partitions[0].error_code, 0);
}

/// Returns the commit in partition 0, as `OFFSET METADATA`.
fn read_commit(wire: &mut Wire, group: &str, topic: &str) -> String {
    let response = wire.call(7, &requests::offset_fetch(group, topic, &[0]));
    let partition = &response.topics[0].partitions[0];
    let metadata = partition.metadata.as_deref().unwrap_or_default();
    format!("{} {metadata}", partition.committed_offset)
}

/// Returns the data of a command with the admin API, and then without.
fn query_both_sources(broker: &Broker, line: &str) -> [Value; 2] {
    [
        query(broker, line),
        query(broker, &format!("--admin none {line}")),
    ]
}

fn await_series(broker: &Broker, series: &str) {
    let admin = broker.admin_address().unwrap();
    let found = wait::until("a series", BOUND, || {
        probe::http_ok(admin, "/metrics")?.find(series)
    });
    assert!(found.is_ok(), "the metrics lack {series}");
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
