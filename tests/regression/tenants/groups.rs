//! Large consumer groups, and much state in the coordinators' topics.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use chronik_client::{requests, text};
use chronik_local::wait;
use kafka_protocol::messages::TransactionalId;

use crate::support::Broker;
use crate::support::attacks::{
    bulky_commit, init_request, join_with_protocols, member_heartbeat, member_join,
};
use crate::support::transactional_producer::call_any;
use crate::support::wire::Wire;

const BOUND: Duration = Duration::from_secs(60);
const INVALID_REQUEST: i16 = 42;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

#[test]
fn a_join_with_thousands_of_protocols_is_refused() {
    let (broker, mut wire) = start_broker();

    let refused = wire.call(3, &join_with_protocols("greedy", 30_000));
    assert_eq!(refused.error_code, INVALID_REQUEST);
    let accepted = wire.call(3, &join_with_protocols("modest", 32));
    assert_eq!(accepted.error_code, 0);
    broker.finish();
}

/// The unit tests of the coordinator count the members that a join visits. A client sees the computed assignments as
/// epochs.
#[test]
fn six_hundred_joins_share_one_assignment() {
    const MEMBERS: usize = 600;
    let (broker, mut wire) = start_broker();
    let topics: Vec<String> = (0..100).map(|number| format!("topic-{number}")).collect();
    let new_topics = topics
        .iter()
        .map(|topic| requests::new_topic(topic, 1, 1, &[]));
    let created = wire.call(5, &requests::create_topics(new_topics, BOUND));
    assert!(created.topics.iter().all(|topic| topic.error_code == 0));

    for member in 0..MEMBERS {
        let joined = wire.call(1, &member_join("large", member, &topics));
        assert_eq!((joined.error_code, joined.member_epoch), (0, 1));
    }

    // The first member had all partitions. It keeps one, and the others go to one member each.
    let mut assigned = BTreeSet::new();
    for member in 0..MEMBERS {
        let response = wait::until("the next assignment", BOUND, || {
            let response = wire.call(1, &member_heartbeat("large", member, 1));
            (response.member_epoch != 1).then_some(response)
        })
        .unwrap();
        assert_eq!(
            (response.error_code, response.member_epoch),
            (0, MEMBERS as i32)
        );

        let own = response.assignment.unwrap().topic_partitions;
        assert!(own.len() <= 1, "{own:?}");
        assigned.extend(own.iter().map(|topic| topic.topic_id));
    }
    assert_eq!(assigned.len(), topics.len());
    broker.finish();
}

#[test]
fn offsets_of_more_than_half_a_segment_are_trimmed_and_survive_a_restart() {
    const TOPIC: &str = "__consumer_offsets";
    const PARTITIONS: i32 = 100;
    let (mut broker, mut wire) = start_broker();
    wire.create_topic(requests::new_topic("work", PARTITIONS, 1, &[]), BOUND);
    let commit = |wire: &mut Wire, group: &str| {
        let response = wire.call(7, &bulky_commit(group, "work", PARTITIONS, 7));
        assert_eq!(response.topics[0].partitions[0].error_code, 0);
    };

    // These groups hold 5 MiB, and never commit again.
    let idle: Vec<String> = (0..13).map(|number| format!("idle-{number}")).collect();
    for group in &idle {
        commit(&mut wire, group);
    }
    let idle_end = list_offset(&mut wire, TOPIC, LATEST);

    // A snapshot is due after four times the size of the previous one.
    for _ in 0..4 * idle.len() {
        commit(&mut wire, "busy");
    }
    await_trim(&mut wire, TOPIC, idle_end);

    broker.kill_and_restart();
    for group in &idle {
        let request = requests::offset_fetch(group, "work", &[PARTITIONS - 1]);
        let fetched = call_any(&[broker.kafka_address()], 7, &request, |response| {
            response.error_code
        });
        assert_eq!(fetched.unwrap().topics[0].partitions[0].committed_offset, 7);
    }

    let log = fs::read_to_string(broker.log()).unwrap();
    assert!(
        !log.contains("coordinator's snapshot") && !log.contains("cannot decode"),
        "{log}"
    );
    broker.finish();
}

#[test]
fn transactional_ids_of_more_than_half_a_segment_are_trimmed_and_survive_a_restart() {
    const TOPIC: &str = "__transaction_state";
    const IDS: usize = 150;
    let (mut broker, mut wire) = start_broker();
    let found = wire.call(3, &requests::find_transaction_coordinator("any"));
    assert_eq!(found.error_code, 0);
    let init = |number: usize| init_request(&TransactionalId(text(&format!("{number:x>32000}"))));

    for number in 0..IDS {
        assert_eq!(wire.call(4, &init(number)).error_code, 0);
    }
    let idle_end = list_offset(&mut wire, TOPIC, LATEST);

    // A snapshot is due after twice the memory of the ids.
    for _ in 0..4 * IDS {
        assert_eq!(wire.call(4, &init(IDS)).error_code, 0);
    }
    await_trim(&mut wire, TOPIC, idle_end);

    broker.kill_and_restart();
    let known = call_any(&[broker.kafka_address()], 4, &init(0), |response| {
        response.error_code
    });
    assert_eq!(known.unwrap().producer_epoch, 1);
    broker.finish();
}

/// Each coordinator has one partition, and half a segment is 4 MiB.
fn start_broker() -> (Broker, Wire) {
    let broker = Broker::start_with(&[
        ("wal.segment_size", "8MiB"),
        ("group.offsets_partitions", "1"),
        ("group.consumer_session_timeout", "30m"),
        ("transaction.state_partitions", "1"),
    ]);
    let mut wire = Wire::connect(&broker);
    let found = wire.call(3, &requests::find_group_coordinator("any"));
    assert_eq!(found.error_code, 0);
    (broker, wire)
}

fn await_trim(wire: &mut Wire, topic: &str, below: i64) {
    wait::until("the log to be trimmed", BOUND, || {
        (list_offset(wire, topic, EARLIEST) >= below).then_some(())
    })
    .unwrap();
}

fn list_offset(wire: &mut Wire, topic: &str, timestamp: i64) -> i64 {
    let response = wire.call(4, &requests::list_offsets(topic, [0], timestamp));
    let partition = &response.topics[0].partitions[0];
    assert_eq!(partition.error_code, 0);
    partition.offset
}
