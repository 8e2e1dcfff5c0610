//! Damaged replicas repair each other, and an operator skips what none of them has.

use super::*;
use crate::support::reassignment::await_settled;
use crate::support::records::await_expected_records;

/// Each record fills a block of a cold file, so that a flipped bit costs one record.
const RECORD_BYTES: usize = 200_000;
const REPAIRS: &str = "chronik_repair_completed_total";
const UNREPAIRABLE: &str = "chronik_repair_unrepairable_ranges";

#[test]
fn replicas_with_damage_in_different_places_repair_each_other() {
    let dir = test_dir();
    let mut cluster = with_cold_records(&dir, "delete");
    // No replica is intact, and each peer has only a part of what another lacks.
    restart_with_flips(&mut cluster, [&[2, 3], &[3, 4], &[2, 4]]);
    for id in ALL {
        await_numbers(cluster.node(id), &all_but(&[]));
    }
    await_healthy(cluster.node(1), &dir);
    assert_records_eq!(consume(&cluster.bootstrap()), all_but(&[]));
    for node in ALL.map(|id| cluster.node(id)) {
        assert_eq!(counter(node, REPAIRS), 1);
        let fetched = counter(node, "chronik_repair_fetched_bytes_total") as usize;
        assert!((2 * RECORD_BYTES..3 * RECORD_BYTES).contains(&fetched));
    }

    restart_with(cluster.node_mut(2), |node| {
        let cold = node.data_dir().join("cold");
        let file = cold_files_with(node, 0).remove(0);
        assert!(file.starts_with(&cold));
        fs::remove_dir_all(cold).unwrap();
    });
    await_numbers(cluster.node(2), &all_but(&[]));
    await_healthy(cluster.node(2), &dir);
    assert!(!cold_files_with(cluster.node(2), 0).is_empty());
    cluster.stop().unwrap();
}

#[test]
#[ignore = "full: the same repair as that of cold files, after a move"]
fn a_replica_with_a_damaged_segment_is_repaired_and_leads_again() {
    let dir = test_dir();
    let (mut cluster, damaged) = three_replicas(small_segments(&dir));
    restart_with(cluster.node_mut(damaged), flip_payload);
    let expected = Vec::from_iter((0..RECORDS).map(value));
    let await_records = |node: &Node| {
        await_expected_records("all records", BOUND, || {
            Some(fetch(node, 0).ok()? == expected)
        });
    };
    await_records(cluster.node(damaged));
    lead_on(&cluster, &dir, damaged);
    assert_eq!(counter(cluster.node(damaged), REPAIRS), 1);

    restart_with(cluster.node_mut(damaged), |_| ());
    await_records(cluster.node(damaged));
    let found = counter(cluster.node(damaged), "chronik_wal_damage_found_total");
    assert_eq!(found, 0);
    cluster.stop().unwrap();
}

#[test]
#[ignore = "full: restarts three nodes three times"]
fn records_that_are_damaged_everywhere_are_named_and_skipped() {
    let dir = test_dir();
    let mut cluster = with_cold_records(&dir, "delete");
    cluster.stop().unwrap();
    flip_cold(cluster.node(1), &[4, 6]);
    flip_cold(cluster.node(2), &[4, 6]);
    flip_cold(cluster.node(3), &[4]);
    cluster.spawn(&[1, 2]).unwrap();
    cluster.await_listening(&[1, 2]).unwrap();
    let await_summary = |node: &Node, summary: &'static str| {
        wait::until(summary, BOUND, || {
            assert_ne!(read_numbers(node), Some(all_but(&[])));
            let doctor = chronikctl(node, &dir, &["doctor"]);
            doctor.stdout.contains(summary).then_some(())
        })
        .unwrap();
    };
    let waiting = "waiting for node 3, which may have offsets 4 to 4, 6 to 6";
    await_summary(cluster.node(1), waiting);
    let refused = skip(cluster.node(1), &dir, TOPIC);
    assert!(refused.stderr.contains("COPY_MAY_EXIST"), "{refused:?}");

    cluster.node_mut(3).start().unwrap();
    await_summary(cluster.node(1), "offsets 4 to 4 are lost");
    ALL.into_iter().for_each(|id| await_lost(cluster.node(id)));
    let skipped = skip(cluster.node(2), &dir, TOPIC);
    assert_eq!(skipped.stdout.trim(), "skipped offsets 4 to 4 of stored/0");
    await_healthy(cluster.node(1), &dir);
    assert_records_eq!(consume(&cluster.bootstrap()), all_but(&[4]));

    for id in ALL {
        cluster.node_mut(id).kill().unwrap();
    }
    cluster.node_mut(3).wipe().unwrap();
    cluster.start().unwrap();
    for id in ALL {
        await_numbers(cluster.node(id), &all_but(&[4]));
    }
    let refused = skip(cluster.node(1), &dir, TOPIC);
    assert!(refused.stderr.contains("NOTHING_LOST"), "{refused:?}");
    cluster.stop().unwrap();
}

#[test]
fn a_single_replica_goes_on_after_its_last_record_is_skipped() {
    let dir = test_dir();
    let mut node = small_segments(&dir).start().unwrap();
    write_records(&node, 1);
    seal_first_segment(&node, &[&node]);
    let last = RECORDS - 1;
    restart_with(&mut node, |node| {
        flip(&first_segment(node, "seg"), value(last).as_bytes(), 50)
    });
    assert_eq!(fetch(&node, last), Err(STORAGE_ERROR));
    await_lost(&node);
    let health = chronikctl(&node, &dir, &["health"]).stdout;
    let doctor = chronikctl(&node, &dir, &["doctor"]).stdout;
    for report in [health, doctor, fs::read_to_string(node.log()).unwrap()] {
        for part in ["offsets 9 to 9 are lost", " storage skip"] {
            assert!(report.contains(part), "{report}");
        }
    }

    let skipped = skip(&node, &dir, TOPIC);
    assert_eq!(skipped.stdout.trim(), "skipped offsets 9 to 9 of stored/0");
    node.kill().unwrap();
    node.start().unwrap();
    // The consumer stops only once its position is the end of the log.
    assert_records_eq!(consume(&node.bootstrap()), all_but(&[last]));
    produce(&node, TOPIC, record_batch(RECORDS));
    assert_eq!(offset_at(&node, timestamp(last)), Ok(RECORDS));
    await_healthy(&node, &dir);
    node.stop().unwrap();
}

#[test]
#[ignore = "full: two reassignments"]
fn a_compacted_replica_is_rebuilt() {
    let dir = test_dir();
    let mut cluster = with_cold_records(&dir, "compact");
    restart_with(cluster.node_mut(2), |node| flip_cold(node, &[4]));
    let node = cluster.node(2);
    await_numbers(node, &all_but(&[]));
    await_settled(&cluster, 2);
    await_healthy(node, &dir);
    assert_eq!(counter(node, "chronik_repair_rebuilds_total"), 1);
    assert_eq!(counter(node, "chronik_repair_fetched_bytes_total"), 0);

    lead_on(&cluster, &dir, 2);
    assert_records_eq!(consume(&cluster.bootstrap()), all_but(&[]));
    cluster.stop().unwrap();
}

#[test]
fn damage_that_the_mover_finds_in_the_metadata_log_is_trimmed() {
    let dir = test_dir();
    let mut node = small_segments(&dir).start().unwrap();
    write_records(&node, 1);
    seal_first_segment(&node, &[&node]);
    node.set("wal.index_bytes", "0B");
    restart_with(&mut node, |node| {
        flip(&first_segment(node, "seg"), b"retention.ms", 0)
    });
    fill(&node, 10);
    await_first_segment_moved(&node);
    assert_eq!(damage_lines(&node).len(), 1);

    await_healthy(&node, &dir);
    restart_with(&mut node, |_| ());
    assert_records_eq!(consume(&node.bootstrap()), all_but(&[]));
    node.stop().unwrap();
}

pub(super) fn await_lost(node: &Node) {
    let is_lost = || (counter(node, UNREPAIRABLE) == 1).then_some(());
    wait::until("damage that cannot be repaired", BOUND, is_lost).unwrap();
}

pub(super) fn skip(node: &Node, dir: &TestDir, topic: &str) -> Ended {
    let partition = format!("{topic}/0");
    chronikctl(node, dir, &["storage", "skip", &partition, "--yes"])
}

/// Starts three nodes, each of which has all records in a cold file.
fn with_cold_records(dir: &TestDir, cleanup_policy: &str) -> Cluster {
    let options = small_segments(dir).with("wal.index_bytes", "0B");
    let mut cluster = options.cluster(ALL.len()).unwrap();
    cluster.start().unwrap();
    for topic in [TOPIC, FILLER] {
        create_topic(cluster.node(1), topic, 1, 3);
        cluster.await_preferred_leaders(&ALL, topic).unwrap();
    }

    let policy = format!("cleanup.policy={cleanup_policy}");
    let arguments = ["config", "set", "--topic", TOPIC, &policy, "--yes"];
    let set = chronikctl(cluster.node(1), dir, &arguments);
    assert_eq!(set.code, 0, "{set:?}");

    let lines = (0..RECORDS).map(|number| {
        let padding = ".".repeat(RECORD_BYTES);
        format!("key-{number}:{}{padding}\n", value(number))
    });
    let input = dir.path().join("records");
    fs::write(&input, lines.collect::<String>()).unwrap();

    let mut kcat = Command::new("kcat");
    kcat.args(["-b", &cluster.bootstrap(), "-P", "-t", TOPIC, "-K:"])
        .args([
            "-X",
            "enable.idempotence=true",
            "-X",
            "batch.num.messages=1",
        ]);
    drive("kcat", kcat.arg("-l").arg(input));

    let leader = cluster.await_leader(1, FILLER, 0, &ALL).unwrap();
    fill(cluster.node(leader), 16);
    for id in ALL {
        await_first_segment_moved(cluster.node(id));
    }
    cluster
}

fn await_first_segment_moved(node: &Node) {
    let is_moved = || (!first_segment(node, "seg").exists()).then_some(());
    wait::until("the first segment to leave the WAL", BOUND, is_moved).unwrap();
}

fn restart_with_flips(cluster: &mut Cluster, records: [&[i64]; 3]) {
    cluster.stop().unwrap();
    for (id, numbers) in ALL.into_iter().zip(records) {
        flip_cold(cluster.node(id), numbers);
    }
    cluster.start().unwrap();
}

fn flip_cold(node: &Node, numbers: &[i64]) {
    for number in numbers {
        let files = cold_files_with(node, *number);
        assert!(!files.is_empty(), "no cold file has record {number}");
        for file in files {
            flip(&file, value(*number).as_bytes(), 50);
        }
    }
}

fn cold_files_with(node: &Node, number: i64) -> Vec<PathBuf> {
    let mut files = tree(&node.data_dir().join("cold"));
    files.retain(|path| {
        let bytes = fs::read(path).unwrap_or_default();
        String::from_utf8_lossy(&bytes).contains(&value(number))
    });
    files
}

fn all_but(lost: &[i64]) -> Vec<i64> {
    (0..RECORDS).filter(|it| !lost.contains(it)).collect()
}

/// Also checks that the record is intact.
fn number_of(record: &str) -> i64 {
    let number = record.split(' ').nth(1).unwrap().parse().unwrap();
    assert_records_eq!(record.trim_end_matches('.'), format!("record {number} "));
    number
}

/// Reads one node's replica; `None` if it refuses.
fn read_numbers(node: &Node) -> Option<Vec<i64>> {
    let mut numbers: Vec<i64> = Vec::new();
    while numbers.last() != Some(&(RECORDS - 1)) {
        let records = fetch(node, numbers.last().map_or(0, |last| last + 1));
        let records = records.ok().filter(|records| !records.is_empty())?;
        numbers.extend(records.iter().map(|record| number_of(record)));
    }
    Some(numbers)
}

fn await_numbers(node: &Node, expected: &[i64]) {
    let numbers = wait::until("a replica that serves", BOUND, || read_numbers(node));
    assert_records_eq!(numbers.unwrap(), expected);
}

fn consume(bootstrap: &str) -> Vec<i64> {
    let mut kcat = Command::new("timeout");
    kcat.args(["60", "kcat", "-b", bootstrap, "-C", "-t", TOPIC, "-e", "-q"])
        .args(["-X", "check.crcs=true"]);
    drive("kcat", &mut kcat).lines().map(number_of).collect()
}

fn await_healthy(node: &Node, dir: &TestDir) {
    let health = chronikctl(node, dir, &["wait", "healthy", "--within=1m"]);
    assert_eq!(health.code, 0, "{health:?}");
}
