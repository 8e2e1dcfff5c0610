//! Offsets that are committed in a transaction count only once it commits, in both dialects and across restarts.

use std::time::Duration;

use chronik_client::{requests, text};
use chronik_local::wait;
use kafka_protocol::messages::*;

use crate::support::Broker;
use crate::support::topics::try_create;
use crate::support::transactional_producer::{GROUP_KEY, Producer};
use crate::support::wire::Wire;

const GROUP: &str = "billing";
const TOPIC: &str = "orders";
const BOUND: Duration = Duration::from_secs(60);
const ILLEGAL_GENERATION: i16 = 22;
const INVALID_PRODUCER_EPOCH: i16 = 47;
const INVALID_TXN_STATE: i16 = 48;
const UNSTABLE_OFFSET_COMMIT: i16 = 88;

#[test]
fn pending_offsets_are_invisible_until_the_commit_and_survive_a_kill() {
    let mut broker = Broker::start();
    assert_eq!(try_create(&mut Wire::connect(&broker), TOPIC, 1), 0);
    let mut producer = Producer::start(&[&broker], "payments-1", TOPIC);
    producer.find_coordinator(GROUP_KEY, GROUP);

    // The old dialect: the client adds the group's partition itself.
    assert_eq!(commit_offset(&producer, 3, -1, 5), INVALID_TXN_STATE);
    add_offsets(&producer);
    assert_eq!(commit_offset(&producer, 3, 7, 5), ILLEGAL_GENERATION);
    assert_eq!(commit_offset(&producer, 3, -1, 5), 0);
    for _ in 0..2 {
        assert_eq!(fetch(&producer, false), Ok(-1));
        assert_eq!(fetch(&producer, true), Err(UNSTABLE_OFFSET_COMMIT));
        broker.kill_and_restart();
    }
    producer.end(producer.pair, true, 3).unwrap();
    assert_eq!(await_stable(&producer), 5);

    // The new one: the commit adds it, and the end raises the epoch.
    assert_eq!(commit_offset(&producer, 5, -1, 9), 0);
    producer.abort();
    assert_eq!(await_stable(&producer), 5);
    assert_eq!(commit_offset(&producer, 5, -1, 12), 0);
    producer.commit();
    assert_eq!(await_stable(&producer), 12);

    // A successor aborts what is pending, and fences the producer.
    assert_eq!(commit_offset(&producer, 5, -1, 20), 0);
    Producer::start(&[&broker], "payments-1", TOPIC);
    assert_eq!(commit_offset(&producer, 5, -1, 21), INVALID_PRODUCER_EPOCH);
    assert_eq!(await_stable(&producer), 12);
    broker.kill_and_restart();
    assert_eq!(fetch(&producer, true), Ok(12));
    broker.finish();
}

fn add_offsets(producer: &Producer) {
    let request = AddOffsetsToTxnRequest::default()
        .with_transactional_id(producer.name.clone())
        .with_producer_id(ProducerId(producer.pair.0))
        .with_producer_epoch(producer.pair.1)
        .with_group_id(GroupId(text(GROUP)));
    producer.call(3, &request, |it| it.error_code).unwrap();
}

/// Returns the error code.
fn commit_offset(producer: &Producer, version: i16, generation: i32, offset: i64) -> i16 {
    producer.commit_offset(GROUP, TOPIC, version, generation, offset)
}

fn fetch(client: &Producer, require_stable: bool) -> Result<i64, i16> {
    let request = requests::offset_fetch(GROUP, TOPIC, &[0]).with_require_stable(require_stable);
    let response = client.call(7, &request, |it| it.error_code).unwrap();
    match &response.topics[0].partitions[0] {
        partition if partition.error_code == 0 => Ok(partition.committed_offset),
        partition => Err(partition.error_code),
    }
}

/// The markers follow the response to EndTxn.
fn await_stable(client: &Producer) -> i64 {
    wait::until("a stable offset", BOUND, || fetch(client, true).ok()).unwrap()
}
