//! An operator finds the transaction that stops `read_committed` consumers and aborts it, through any node.

use chronik_local::wait;

use super::{ALL, CHANGE_BOUND, Three};
use crate::support::partitions::try_produce;
use crate::support::transactional_producer::Producer;
use crate::support::wire::Wire;

const ID: &str = "payments-1";

#[test]
fn an_open_transaction_is_listed_described_and_aborted() {
    let three = Three::with_topic("orders");
    let leader = three.cluster.await_leader(1, "orders", 0, &ALL).unwrap();
    let address = three.cluster.node(leader).kafka_address();
    let mut producer = Producer::start(&ALL.map(|id| three.cluster.node(id)), ID, "orders");
    producer.send("committed");
    producer.commit();
    producer.send("aborted");
    assert_eq!(
        try_produce(&mut Wire::connect_to(address), "orders", 0, "plain"),
        0
    );
    let consume = |isolation| three.run(&["consume", "orders", "--isolation", isolation]);
    let stopped = consume("read-committed");
    assert_records_eq!(stopped.stdout, "committed\n");
    assert!(stopped.stderr.contains("stops at offset 2"), "{stopped:?}");

    // The coordinator's topic is new, so its leaders may still move.
    let data = |node: usize, line: &str| {
        let arguments: Vec<&str> = line.split(' ').chain(["-o", "json"]).collect();
        let succeeded = || Some(three.run_on(&[node], &arguments)).filter(|ended| ended.code == 0);
        wait::until("a coordinator", CHANGE_BOUND, succeeded)
            .unwrap()
            .data()
    };
    for node in ALL {
        let list = data(node, "txn list --topic orders");
        assert_eq!(list["transactions"][0]["transactional_id"], ID, "{list}");
        let described = data(node, "txn describe payments-1");
        assert_eq!(
            described["partitions"][0]["last_stable_offset"], 2,
            "{described}"
        );
    }
    assert!(data(1, "txn list --older-than 1h")["transactions"][0].is_null());

    // A marker in one partition would tear a transaction that its coordinator still knows.
    let refused = three.run(&[
        "txn",
        "abort",
        "--hanging",
        "orders/0",
        "--checks",
        "warn",
        "--yes",
    ]);
    assert!(
        refused.stderr.contains("coordinator") && refused.code != 0,
        "{refused:?}"
    );

    assert_eq!(three.run(&["txn", "abort", ID, "--yes"]).code, 0);
    assert_eq!(three.run(&["txn", "abort", ID, "--yes"]).code, 11);
    assert!(producer.end(producer.pair, true, 5).is_err());
    assert_records_eq!(
        three.run(&["consume", "orders"]).stdout,
        "committed\nplain\n"
    );
    assert_records_eq!(
        consume("read-uncommitted").stdout,
        "committed\naborted\nplain\n"
    );
    three.finish();
}
