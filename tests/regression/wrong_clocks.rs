//! A node whose clock disagrees with its peers deletes nothing, and coordinators follow a clock that was corrected.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_client::{requests, text, topic_name};
use chronik_local::{ChronikOptions, Node, wait};
use chronik_records::BatchBuilder;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{DescribeTransactionsRequest, GroupId, OffsetCommitRequest};

use crate::support::batches::now_ms;
use crate::support::ctl::{Three, create_on};
use crate::support::partitions::{fetch_records, try_append};
use crate::support::recovery::await_output;
use crate::support::topics::{alter_configs, create_topic};
use crate::support::transactional_producer::{GROUP_KEY, Producer, TRANSACTION_KEY};
use crate::support::wire::Wire;
use crate::support::{TestDir, chaos_server, test_dir};

const BOUND: Duration = Duration::from_secs(60);
const DAY_MS: i64 = 24 * 3_600_000;
const MONTH_MS: i64 = 30 * DAY_MS;
const RECORDS: usize = 10;

#[test]
#[ignore = "full: needs the server with fault injection"]
fn a_node_that_is_a_month_ahead_deletes_no_record_and_no_snapshot() {
    let dir = test_dir();
    let mut cluster = options(&dir)
        .with("retention.check_interval", "100ms")
        .with("compaction.check_interval", "100ms")
        .with("raft.snapshot_keep", "1")
        .cluster(3)
        .unwrap();
    let clock = Clock::attach(cluster.node_mut(1), &dir, 0);
    let three = Three::of(cluster, dir);
    let node = three.cluster.node(1);

    let day = DAY_MS.to_string();
    let compaction = [
        ("cleanup.policy", Some("compact")),
        ("min.compaction.lag.ms", Some(day.as_str())),
        ("max.compaction.lag.ms", Some(day.as_str())),
    ];
    let topics = ["expiring", "compacted"];
    for topic in topics {
        create_on(&three, topic, &[1, 2, 3]);
        three.cluster.await_preferred_leaders(&[1], topic).unwrap();
    }
    assert_eq!(alter_configs(&mut connect(node), topics[1], &compaction), 0);
    for topic in topics {
        write_records_of_one_key(node, topic);
    }
    create_snapshot(&three);

    clock.set_offset(MONTH_MS);
    let assert_nothing_is_deleted = || {
        for topic in topics {
            let records = fetch_records(&mut connect(node), topic, 0, 0);
            assert_records_eq!(records.map(|all| all.len()), Some(RECORDS), "{topic}");
        }
    };
    let health = wait::until("the report of the pause", BOUND, || {
        assert_nothing_is_deleted();
        let health = three.run_on(&[2], &["health"]).stdout;
        health.contains("DELETIONS_PAUSED").then_some(health)
    });
    let health = health.unwrap();
    assert!(
        health.contains("on node 1, because its clock is 2592000 s ahead"),
        "{health}"
    );

    // The task that creates snapshots has dealt with the surplus of one by the time it completes the next.
    create_snapshot(&three);
    create_snapshot(&three);
    let ids = snapshot_ids(node);
    assert_eq!(ids.len(), 3);
    assert!(ids.iter().all(|id| is_today(*id)), "{ids:?}");

    clock.set_offset(0);
    wait::until("the end of the pause", BOUND, || {
        let health = three.run_on(&[2], &["health"]).stdout;
        (!health.contains("DELETIONS_PAUSED")).then_some(())
    })
    .unwrap();
    assert_nothing_is_deleted();

    create_snapshot(&three);
    wait::until("the removal of the older snapshots", BOUND, || {
        (snapshot_ids(node).len() == 1).then_some(())
    })
    .unwrap();
    three.finish();
}

#[test]
#[ignore = "full: needs the server with fault injection"]
fn a_node_whose_clock_is_wrong_stamps_records_by_the_clocks_of_its_peers() {
    let dir = test_dir();
    let mut cluster = options(&dir).cluster(3).unwrap();
    let clock = Clock::attach(cluster.node_mut(1), &dir, 0);
    let three = Three::of(cluster, dir);
    let node = three.cluster.node(1);
    create_on(&three, "orders", &[1]);
    let stamped = [("message.timestamp.type", Some("LogAppendTime"))];
    assert_eq!(alter_configs(&mut connect(node), "orders", &stamped), 0);

    clock.set_offset(-MONTH_MS);
    await_output(&three, &["health"], "DELETIONS_PAUSED");
    let mut batch = BatchBuilder::default();
    batch.push(now_ms() as i64, None, Some(b"value"), &[]);
    let code = try_append(&mut connect(node), "orders", 0, batch.build().into());
    assert_eq!(code, 0);

    let records = fetch_records(&mut connect(node), "orders", 0, 0).unwrap();
    assert!(is_today(records[0].timestamp), "{records:?}");
}

#[test]
#[ignore = "full: needs the server with fault injection"]
fn a_transaction_that_began_by_a_clock_that_was_ahead_times_out_after_the_correction() {
    let dir = test_dir();
    let mut cluster = options(&dir).cluster(1).unwrap();
    let clock = Clock::attach(cluster.node_mut(1), &dir, MONTH_MS);
    cluster.start().unwrap();
    create_topic(&mut connect(cluster.node(1)), "orders", &[]);

    let producer = Producer::new(&[cluster.node(1)], "billing", "orders");
    producer.find_coordinator(TRANSACTION_KEY, "billing");
    let pair = producer.init(10_000, None, 4).unwrap();
    assert_eq!(producer.add(pair, "orders", &[0], 3), [0]);

    // The restart stands for any other coordinator that takes over.
    clock.set_offset(0);
    cluster.node_mut(1).stop().unwrap();
    cluster.start().unwrap();

    let describe =
        DescribeTransactionsRequest::default().with_transactional_ids(vec![producer.name.clone()]);
    wait::until("the abort", BOUND, || {
        let described = producer.call(0, &describe, |all| all.transaction_states[0].error_code);
        let state = &described.unwrap().transaction_states[0].transaction_state;
        (&**state == "CompleteAbort").then_some(())
    })
    .unwrap();
}

/// Offsets expire by the time of their commit, so one that is a month too early expires at the next check.
#[test]
#[ignore = "full: needs the server with fault injection"]
fn a_coordinator_stamps_offsets_by_the_corrected_clock() {
    let dir = test_dir();
    let mut cluster = options(&dir).cluster(1).unwrap();
    let clock = Clock::attach(cluster.node_mut(1), &dir, -MONTH_MS);
    cluster.start().unwrap();
    create_topic(&mut connect(cluster.node(1)), "orders", &[]);
    assert!(!is_today(commit_offset(&[cluster.node(1)])));

    clock.set_offset(0);
    wait::until("a commit with today's date", BOUND, || {
        is_today(commit_offset(&[cluster.node(1)])).then_some(())
    })
    .unwrap();
}

#[test]
#[ignore = "full: needs the server with fault injection"]
fn a_coordinator_whose_clock_is_wrong_stamps_offsets_by_the_clocks_of_its_peers() {
    let dir = test_dir();
    let mut cluster = options(&dir).cluster(3).unwrap();
    cluster.start().unwrap();
    create_topic(&mut connect(cluster.node(1)), "orders", &[]);
    commit_offset(&[cluster.node(1), cluster.node(2), cluster.node(3)]);

    let metadata = cluster.metadata(1, Some(&["__consumer_offsets"])).unwrap();
    let preferred = metadata.partitions("__consumer_offsets")[0].replicas[0] as usize;
    cluster.node_mut(preferred).stop().unwrap();
    Clock::attach(cluster.node_mut(preferred), &dir, -MONTH_MS);
    cluster.node_mut(preferred).start().unwrap();

    assert!(is_today(commit_offset(&[cluster.node(preferred)])));
}

/// The offset of one node's wall clock.
struct Clock {
    file: PathBuf,
}

impl Clock {
    /// Takes effect with the node's next start.
    fn attach(node: &mut Node, dir: &TestDir, offset_ms: i64) -> Clock {
        let clock = Clock {
            file: dir.path().join("clock-offset"),
        };
        clock.set_offset(offset_ms);
        let variable = ("CHRONIK_CLOCK_OFFSET_FILE", clock.file.to_str().unwrap());
        node.set_program(chaos_server(), &[variable]);
        clock
    }

    fn set_offset(&self, offset_ms: i64) {
        let next = self.file.with_extension("next");
        fs::write(&next, offset_ms.to_string()).unwrap();
        fs::rename(&next, &self.file).unwrap();
    }
}

fn options(dir: &TestDir) -> ChronikOptions {
    ChronikOptions::new(chaos_server(), dir.path())
        .with("peer.failure_timeout", "5s")
        .with("raft.election_ticks", "20")
        .with("group.offsets_partitions", "1")
}

fn connect(node: &Node) -> Wire {
    Wire::connect_to(node.kafka_address())
}

fn is_today(time_ms: i64) -> bool {
    (time_ms - now_ms() as i64).abs() < DAY_MS
}

fn write_records_of_one_key(node: &Node, topic: &str) {
    let mut wire = connect(node);
    for _ in 0..RECORDS {
        let mut batch = BatchBuilder::default();
        batch.push(now_ms() as i64, Some(b"key"), Some(b"value"), &[]);
        assert_eq!(try_append(&mut wire, topic, 0, batch.build().into()), 0);
    }
}

fn create_snapshot(three: &Three) {
    let created = three.run_on(&[1], &["snapshot", "create", "--node", "1", "--yes"]);
    assert_eq!(created.code, 0, "{created:?}");
}

fn snapshot_ids(node: &Node) -> Vec<i64> {
    let id_of = |path: &Path| {
        path.file_name()?
            .to_str()?
            .strip_suffix(".snap")?
            .parse()
            .ok()
    };
    let files = fs::read_dir(node.data_dir().join("snapshots")).unwrap();
    files.filter_map(|file| id_of(&file.ok()?.path())).collect()
}

/// Commits an offset once one of these nodes coordinates its group, and returns the timestamp of its record.
fn commit_offset(nodes: &[&Node]) -> i64 {
    let client = Producer::new(nodes, "unused", "orders");
    client.find_coordinator(GROUP_KEY, "billing");

    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("orders"))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text("billing")))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let committed = client.call(7, &request, |all| all.topics[0].partitions[0].error_code);
    committed.unwrap();

    let newest = requests::list_offsets("__consumer_offsets", [0], -1);
    let end = client.call(7, &newest, |all| all.topics[0].partitions[0].error_code);
    let last_offset = end.unwrap().topics[0].partitions[0].offset - 1;
    let records = wait::until("the record of the commit", BOUND, || {
        let fetch =
            |node: &&Node| fetch_records(&mut connect(node), "__consumer_offsets", 0, last_offset);
        nodes.iter().find_map(fetch)
    });
    records.unwrap().last().unwrap().timestamp
}
