//! `read_committed` consumers see exactly the committed records: on leaders and followers, and after a restart, a
//! failover, a reassignment, compaction, tiering and a restore.

use std::time::Duration;

use chronik_client::{requests, topic_name};
use chronik_local::{ChronikOptions, Node, probe, wait};
use kafka_protocol::messages::*;
use kafka_protocol::records::{Record, RecordBatchDecoder};

use crate::support::cluster::finish;
use crate::support::cold_files::{create_unreplicated_topic, small_window};
use crate::support::ctl::{run_ctl, run_json};
use crate::support::kcat::kcat;
use crate::support::partitions::delete_records;
use crate::support::reassignment::{await_settled, reassign_of};
use crate::support::topics::delete_topic;
use crate::support::transactional_producer::{Producer, call_any};
use crate::support::wire::Wire;
use crate::support::{Broker, TestDir, chaos_server, counter, test_dir, tolerant_options};

const TOPIC: &str = "orders";
const ALL: [usize; 3] = [1, 2, 3];
const BOUND: Duration = Duration::from_secs(60);
const COMMITTED: i8 = 1;
const UNCOMMITTED: i8 = 0;
const LATEST: i64 = -1;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

#[test]
fn an_open_transaction_holds_consumers_back_until_its_marker() {
    let dir = test_dir();
    let mut broker = Broker::of(tolerant_options(&dir).start().unwrap(), dir);
    create_unreplicated_topic(&broker, TOPIC, 1);
    let [mut a, mut b] = ["a", "b"].map(|id| start_producer(&[&broker], id));
    assert_eq!([a.send("aborted"), b.send("first")], [0, 1]);
    b.commit();
    await_metric(&broker, "chronik_partition_lso_lag_max_records", 3);

    broker.kill_and_restart();
    let held = fetch(&broker, 0, COMMITTED);
    assert_eq!((held.last_stable_offset, held.high_watermark), (0, 3));
    assert_records_eq!(values(&held), [""; 0]);
    let all = values(&fetch(&broker, 0, UNCOMMITTED));
    assert_records_eq!(all, ["aborted", "first", "marker"]);
    for (timestamp, offsets) in [(LATEST, [3, 0]), (0, [0, -1])] {
        let found = [UNCOMMITTED, COMMITTED].map(|level| list_offset(&broker, timestamp, level));
        assert_eq!(found, offsets);
    }
    assert_eq!(describe_producers(&broker), [(a.pair.0, 0), (b.pair.0, -1)]);

    // Only the marker can end this wait in time.
    let mut wire = Wire::connect(&broker);
    let request = fetch_request(0, COMMITTED).with_min_bytes(1);
    let waiting = wire.send(12, &request.with_max_wait_ms(300_000));
    await_metric(&broker, "chronik_fetch_waiting", 1);
    a.abort();
    let woken = &wire.receive(waiting).responses[0].partitions[0];
    assert_eq!(woken.last_stable_offset, 4);
    assert_eq!(aborted(woken), [(a.pair.0, 0)]);

    assert_eq!(a.send("second"), 4);
    a.commit();
    await_stable(&broker, 6);
    assert_eq!(aborted(&fetch(&broker, 3, COMMITTED)), [(a.pair.0, 0)]);
    assert_eq!(aborted(&fetch(&broker, 4, COMMITTED)), []);
    assert_records_eq!(consume(&broker), ["first", "second"]);

    // A transaction stays open when its first records are deleted.
    assert_eq!([a.send("deleted"), a.send("aborted")], [6, 7]);
    delete_records(&broker, TOPIC, 7);
    assert_eq!(list_offset(&broker, LATEST, COMMITTED), 7);
    a.abort();
    await_stable(&broker, 9);
    assert_records_eq!(consume(&broker), [""; 0]);

    // A deleted partition counts as marked; otherwise the next instance would never start.
    a.send("deleted");
    delete_topic(&broker, TOPIC);
    a.commit();
    assert_eq!(start_producer(&[&broker], "a").pair.0, a.pair.0);
    broker.finish();
}

#[test]
fn followers_and_new_replicas_know_the_open_and_the_aborted_transactions() {
    let dir = test_dir();
    let mut cluster = tolerant_options(&dir).cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    let created = probe::create_topic(cluster.node(1).kafka_address(), TOPIC, 1, 3);
    assert_eq!(created.unwrap(), 0);
    let nodes = ALL.map(|id| cluster.node(id));
    let [mut a, mut b] = ["a", "b"].map(|id| start_producer(&nodes, id));
    a.send("aborted");
    a.abort();
    assert_eq!(a.send("first"), 2);
    let producer_id = a.pair.0;
    let assert_is_held = |node: &Node| {
        await_stable(node, 2);
        let fetched = fetch(node, 0, COMMITTED);
        assert_records_eq!(values(&fetched), ["aborted", "marker"]);
        assert_eq!(aborted(&fetched), [(producer_id, 0)]);
    };
    nodes.into_iter().for_each(assert_is_held);

    let leader = cluster.await_leader(1, TOPIC, 0, &ALL).unwrap();
    cluster.node_mut(leader).kill().unwrap();
    assert_eq!([a.send("second"), b.send("aborted")], [3, 4]);
    cluster.node_mut(leader).start().unwrap();
    // The second replica is a new one.
    for only in [leader % ALL.len() + 1, leader] {
        reassign_of(&cluster, TOPIC, only, &[0], &[only]);
        await_settled(&cluster, only);
        cluster.await_leader(only, TOPIC, 0, &[only]).unwrap();
        assert_is_held(cluster.node(only));
    }
    a.commit();
    b.abort();
    await_stable(cluster.node(leader), 7);
    assert_records_eq!(consume(cluster.node(leader)), ["first", "second"]);
    finish(cluster, &[]);
}

#[test]
fn compaction_stops_at_an_open_transaction_and_removes_aborted_records_and_markers() {
    let dir = test_dir();
    let options = small_window(&dir).with("compaction.check_interval", "100ms");
    let mut broker = Broker::of(options.start().unwrap(), dir);
    create_unreplicated_topic(&broker, TOPIC, 1);
    set_config(&broker, "cleanup.policy=compact");
    set_config(&broker, "max.compaction.lag.ms=100");
    set_config(&broker, "delete.retention.ms=100");
    let [mut a, mut b] = ["a", "b"].map(|id| start_producer(&[&broker], id));
    for value in ["old", "new"] {
        a.send(value);
        a.commit();
    }
    a.send("aborted");
    a.abort();
    await_stable(&broker, 6);
    // The last data batch stays although it is aborted, and so does the marker of a transaction that has a record.
    await_values(&broker, &["new", "marker", "aborted", "marker"]);
    assert_records_eq!(consume(&broker), ["new"]);

    a.send("newest");
    a.commit();
    await_stable(&broker, 8);
    b.send("open");
    await_values(&broker, &["newest", "marker", "open"]);

    broker.kill_and_restart();
    assert_eq!(aborted(&fetch(&broker, 0, COMMITTED)), []);
    assert_records_eq!(consume(&broker), ["newest"]);
    b.commit();
    await_values(&broker, &["open", "marker"]);
    assert_records_eq!(consume(&broker), ["open"]);
    broker.finish();
}

#[test]
fn a_partition_takes_more_aborts_than_it_lists_and_hides_them_all() {
    let dir = test_dir();
    let options = small_window(&dir)
        .with("transaction.max_listed_aborts", "4")
        .with("compaction.check_interval", "100ms");
    let mut broker = Broker::of(options.start().unwrap(), dir);
    create_unreplicated_topic(&broker, TOPIC, 1);
    let committed = exceed_listed_aborts(&[&broker]);
    assert_shows_only(&broker, &committed);

    broker.stop().unwrap();
    broker.start().unwrap();
    assert_shows_only(&broker, &committed);

    // All records have one key, and unlisted aborted ones follow the last committed one.
    set_config(&broker, "cleanup.policy=compact");
    set_config(&broker, "max.compaction.lag.ms=100");
    wait::until("a compacted log", BOUND, || {
        (!values(&fetch(&broker, 0, UNCOMMITTED)).contains(&committed[0])).then_some(())
    })
    .unwrap();
    assert_shows_only(&broker, &committed[committed.len() - 1..]);
    broker.finish();
}

#[test]
fn gaps_hide_no_committed_record_after_compaction_is_switched_off() {
    let dir = test_dir();
    let options = small_window(&dir)
        .with("transaction.max_listed_aborts", "4")
        .with("compaction.check_interval", "100ms");
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    let created = probe::create_topic(cluster.node(1).kafka_address(), TOPIC, 1, 3);
    assert_eq!(created.unwrap(), 0);
    let nodes = ALL.map(|id| cluster.node(id));
    let committed = exceed_listed_aborts(&nodes);

    // While a replica is down, no entry in the log says that the others have compacted it.
    cluster.node_mut(3).stop().unwrap();
    let leader = cluster.await_leader(1, TOPIC, 0, &[1, 2]).unwrap();
    let leader = cluster.node(leader);
    set_config(leader, "cleanup.policy=compact");
    set_config(leader, "max.compaction.lag.ms=100");
    wait::until("a compacted log", BOUND, || {
        (!values(&fetch(leader, 0, UNCOMMITTED)).contains(&committed[0])).then_some(())
    })
    .unwrap();

    set_config(leader, "cleanup.policy=delete");
    assert_shows_only(leader, &committed[committed.len() - 1..]);
    finish(cluster, &[]);
}

#[test]
fn unlisted_aborts_stay_hidden_in_the_bucket_and_after_a_restore() {
    let dir = test_dir();
    let bucket = test_dir();
    let url = format!("file://{}", bucket.path().display());
    let options = tiering(&dir, &url).with("transaction.max_listed_aborts", "4");
    let broker = Broker::of(options.start().unwrap(), dir);
    create_tiered_topic(&broker);
    let committed = exceed_listed_aborts(&[&broker]);

    await_local_start(&broker, list_offset(&broker, LATEST, UNCOMMITTED));
    assert_shows_only(&broker, &committed);
    let backup = run_json(&broker, &["backup", "create", "--yes"]).data();
    broker.finish();

    let dir = test_dir();
    let restored = Broker::of(tiering(&dir, &url).start().unwrap(), dir);
    let address = backup["address"].as_str().unwrap();
    run_ctl(&restored, &["backup", "restore", address, "--yes"]);
    assert_shows_only(&restored, &committed);
    restored.finish();
}

#[test]
fn aborted_records_stay_hidden_in_the_bucket_and_after_a_restore() {
    let dir = test_dir();
    let bucket = test_dir();
    let url = format!("file://{}", bucket.path().display());
    let mut broker = Broker::of(tiering(&dir, &url).start().unwrap(), dir);
    create_tiered_topic(&broker);
    let [mut a, mut b] = ["a", "b"].map(|id| start_producer(&[&broker], id));
    a.send("aborted");
    a.abort();
    a.send("first");
    a.commit();
    await_stable(&broker, 4);

    a.send("aborted too");
    a.abort();
    // Uploads stop at the open transaction, so the bucket lacks the marker of the one before it.
    assert_eq!([a.send("without its marker"), b.send("open")], [6, 7]);
    a.abort();
    await_local_start(&broker, 7);
    assert_eq!(list_offset(&broker, LATEST_TIERED, UNCOMMITTED), 6);
    assert_records_eq!(consume(&broker), ["first"]);

    b.abort();
    let backup = run_json(&broker, &["backup", "create", "--yes"]).data();
    broker.kill().unwrap();

    let dir = test_dir();
    let restored = Broker::of(tiering(&dir, &url).start().unwrap(), dir);
    let address = backup["address"].as_str().unwrap();
    run_ctl(&restored, &["backup", "restore", address, "--yes"]);
    let mut again = start_producer(&[&restored], "a");
    assert!(again.pair.0 != a.pair.0 && again.pair.1 == 0);
    let offset = again.send("second");
    again.commit();
    wait::until("the restored transactions to end", BOUND, || {
        (list_offset(&restored, LATEST, COMMITTED) > offset).then_some(())
    })
    .unwrap();
    assert_records_eq!(consume(&restored), ["first", "second"]);
    restored.finish();
}

#[test]
#[ignore = "full: needs the server with fault injection"]
fn the_mutant_that_leaves_out_aborted_transactions_is_caught() {
    let dir = test_dir();
    let options = ChronikOptions::new(chaos_server(), dir.path())
        .with("chaos.mutant", "aborted-left-out")
        .with("tier.check_interval", "100ms")
        .with("tier.upload_after", "100ms");
    let broker = Broker::of(options.start().unwrap(), dir);
    create_tiered_topic(&broker);

    let mut producer = start_producer(&[&broker], "a");
    producer.send("aborted");
    producer.abort();
    await_local_start(&broker, 2);
    assert_eq!(consume(&broker), ["aborted"]);
}

fn start_producer(nodes: &[&Node], name: &str) -> Producer {
    Producer::start(nodes, name, TOPIC)
}

fn fetch_request(offset: i64, isolation_level: i8) -> FetchRequest {
    requests::fetch(TOPIC, [(0, offset)], 1 << 20).with_isolation_level(isolation_level)
}

fn fetch(node: &Node, offset: i64, isolation_level: i8) -> fetch_response::PartitionData {
    let request = fetch_request(offset, isolation_level);
    let error = |it: &FetchResponse| it.responses[0].partitions[0].error_code;
    call_any(&[node.kafka_address()], 12, &request, error)
        .unwrap()
        .responses[0]
        .partitions[0]
        .clone()
}

fn values(fetched: &fetch_response::PartitionData) -> Vec<String> {
    let batches = RecordBatchDecoder::decode_all(&mut fetched.records.clone().unwrap_or_default());
    let records = batches.unwrap().into_iter().flat_map(|batch| batch.records);
    let value = |record: Record| {
        if record.control {
            "marker".to_owned()
        } else {
            String::from_utf8(record.value.unwrap().to_vec()).unwrap()
        }
    };
    records.map(value).collect()
}

/// Producer ids with first offsets.
fn aborted(fetched: &fetch_response::PartitionData) -> Vec<(i64, i64)> {
    let aborted = fetched.aborted_transactions.iter().flatten();
    aborted
        .map(|it| (it.producer_id.0, it.first_offset))
        .collect()
}

/// What librdkafka reads up to the last stable offset.
fn consume(node: &Node) -> Vec<String> {
    let isolation = "-Xisolation.level=read_committed";
    let output = kcat(node, &["-C", "-t", TOPIC, "-obeginning", "-eq", isolation]);
    output.lines().map(str::to_owned).collect()
}

fn list_offset(node: &Node, timestamp: i64, isolation_level: i8) -> i64 {
    let request =
        requests::list_offsets(TOPIC, [0], timestamp).with_isolation_level(isolation_level);
    let error = |it: &ListOffsetsResponse| it.topics[0].partitions[0].error_code;

    call_any(&[node.kafka_address()], 9, &request, error)
        .unwrap()
        .topics[0]
        .partitions[0]
        .offset
}

/// Producer ids with the first offsets of their open transactions.
fn describe_producers(node: &Node) -> Vec<(i64, i64)> {
    let topic = describe_producers_request::TopicRequest::default()
        .with_name(topic_name(TOPIC))
        .with_partition_indexes(vec![0]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let error = |it: &DescribeProducersResponse| it.topics[0].partitions[0].error_code;
    let response = call_any(&[node.kafka_address()], 0, &request, error).unwrap();
    let producers = response.topics[0].partitions[0].active_producers.iter();
    producers
        .map(|it| (it.producer_id.0, it.current_txn_start_offset))
        .collect()
}

/// Asks at the offset itself, which every replica serves.
fn await_stable(node: &Node, offset: i64) {
    let request = fetch_request(offset, COMMITTED);
    let mut wire = Wire::connect_to(node.kafka_address());
    wait::until("the last stable offset", BOUND, || {
        let fetched = &wire.call(12, &request).responses[0].partitions[0];
        (fetched.last_stable_offset == offset).then_some(())
    })
    .unwrap();
}

fn await_local_start(node: &Node, offset: i64) {
    wait::until("the upload and the local trim", BOUND, || {
        (list_offset(node, EARLIEST_LOCAL, UNCOMMITTED) == offset).then_some(())
    })
    .unwrap();
}

fn await_values(node: &Node, expected: &[&str]) {
    let mut found = Vec::new();
    let waited = wait::until("a compacted log", BOUND, || {
        found = values(&fetch(node, 0, UNCOMMITTED));
        (found == expected).then_some(())
    });
    assert_records!(waited.is_ok(), "the log is {found:?}");
}

fn await_metric(node: &Node, series: &'static str, value: u64) {
    wait::until(series, BOUND, || {
        (counter(node, series) == value).then_some(())
    })
    .unwrap();
}

fn set_config(node: &Node, setting: &str) {
    run_ctl(
        node,
        &[
            "config",
            "set",
            "--topic",
            TOPIC,
            setting,
            "--yes",
            "--accept-data-loss",
        ],
    );
}

fn create_tiered_topic(node: &Node) {
    create_unreplicated_topic(node, TOPIC, 1);
    set_config(node, "remote.storage.enable=true");
    set_config(node, "local.retention.ms=1");
}

fn tiering(dir: &TestDir, url: &str) -> ChronikOptions {
    small_window(dir)
        .with("object_store.url", url)
        .with("tier.check_interval", "100ms")
        .with("tier.upload_after", "100ms")
}

/// Writes overlapping transactions, of which sixteen are aborted. Returns the committed values.
fn exceed_listed_aborts(nodes: &[&Node]) -> Vec<String> {
    let [mut outer, mut inner] = ["a", "b"].map(|id| start_producer(nodes, id));
    let mut committed = Vec::new();
    for round in 0..10 {
        let value = format!("round {round}");
        outer.send(&value);
        inner.send("aborted");
        inner.abort();
        if round < 4 {
            outer.commit();
            committed.push(value);
        } else {
            outer.abort();
        }
        std::mem::swap(&mut outer, &mut inner);
    }

    await_stable(nodes[0], 40);
    assert!(counter(nodes[0], "chronik_partition_aborts_unlisted_total") >= 8);
    committed
}

/// Also consumes with one batch in each response, so that every marker lies beyond the response.
fn assert_shows_only(node: &Node, committed: &[String]) {
    assert_records_eq!(consume(node), committed);
    let single = kcat(
        node,
        &[
            "-C",
            "-e",
            "-q",
            "-t",
            TOPIC,
            "-X",
            "max.partition.fetch.bytes=1",
        ],
    );
    assert_records_eq!(Vec::from_iter(single.lines()), committed);
}
