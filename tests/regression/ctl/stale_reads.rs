//! `chronikctl consume --node N --stale` reads what one replica knows to be committed, with or without a quorum.

use std::time::Duration;

use chronik_client::requests;
use chronik_local::wait;

use super::{ALL, CHANGE_BOUND, Ended, Three};
use crate::support::batches::batch;
use crate::support::kcat::kcat_produce;
use crate::support::wire::Wire;

const RECORDS: &str = "one\ntwo\nthree\n";

#[test]
fn the_last_replica_serves_its_committed_records_and_no_others() {
    let mut three = Three::with_topic("orders");
    kcat_produce(&three.cluster.bootstrap(), "orders", "none", RECORDS);
    for node in ALL {
        let has_all = || (read_stale(&three, node, &[]).stdout == RECORDS).then_some(());
        wait::until("a replica to learn of the commit", CHANGE_BOUND, has_all).unwrap();
    }
    for refused in [&["-f"][..], &["--group", "billing"]] {
        assert_eq!(read_stale(&three, 1, refused).code, 2);
    }
    assert_eq!(three.run(&["consume", "orders", "--node", "1"]).code, 2);
    let absent = read_stale(&three, 9, &[]);
    assert!(
        absent.stderr.contains("node 9 has no replica"),
        "{absent:?}"
    );

    // The leader appends a record that its frozen followers never acknowledge.
    let survivor = three.cluster.await_leader(1, "orders", 0, &ALL).unwrap();
    let others: Vec<usize> = ALL.into_iter().filter(|id| *id != survivor).collect();
    for id in &others {
        three.cluster.node(*id).pause().unwrap();
    }
    let mut wire = Wire::connect_to(three.cluster.node(survivor).kafka_address());
    let request = requests::produce(
        "orders",
        [(0, batch(b"uncommitted").into())],
        Duration::from_millis(200),
    );
    assert_ne!(
        wire.call(9, &request).responses[0].partition_responses[0].error_code,
        0
    );
    for id in others {
        three.cluster.node_mut(id).kill().unwrap();
    }

    let fetch = requests::fetch("orders", [(0, 0)], 1 << 20);
    let is_refused = || (wire.fetch(11, &fetch).error_code != 0).then_some(());
    wait::until("the leader to step down", CHANGE_BOUND, is_refused).unwrap();

    let read = read_stale(&three, survivor, &["--from", "1h"]);
    assert_records_eq!((read.code, read.stdout.as_str()), (0, RECORDS), "{read:?}");
    assert!(
        read.stderr.contains("orders/0 ends at offset 3"),
        "{read:?}"
    );
    assert!(
        read.stderr.contains("warning: this is only what"),
        "{read:?}"
    );
    assert_records_eq!(
        read_stale(&three, survivor, &["--last", "1"]).stdout,
        "three\n"
    );

    let node = three.cluster.node_mut(survivor);
    node.stop().unwrap();
    node.spawn().unwrap();
    let has_all = || (read_stale(&three, survivor, &[]).stdout == RECORDS).then_some(());
    wait::until("the restarted node to serve", CHANGE_BOUND, has_all).unwrap();
}

fn read_stale(three: &Three, node: usize, flags: &[&str]) -> Ended {
    let node = node.to_string();
    let line = [
        "consume",
        "orders",
        "--node",
        &node,
        "--stale",
        "--timeout",
        "30s",
    ];
    three.run(&[&line[..], flags].concat())
}
