//! Tests at scale: many groups are recovered in little memory, and a long log is read from the disk only once.

use bytes::Bytes;
use chronik_wal::{From, Kind, Options, Record};

use crate::support::{Log, bytes_below, create, entry, open_cold, recover, tiny_options};

const GROUPS: u64 = 10_000;

#[test]
fn ten_thousand_groups_are_recovered() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 8 << 20,
        frame_max: 4 << 20,
        preallocated_segments: 0,
        ..tiny_options(dir.path())
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append((1..=GROUPS).map(create).collect());
    for index in 1..=3 {
        let votes = |group| Record::new(Kind::HardState, group, Bytes::from_static(b"a vote"));
        let both = |group| {
            [
                votes(group),
                entry(group, index, 1, index - 1, vec![7; 200]),
            ]
        };
        log.append((1..=GROUPS).flat_map(both).collect());
    }
    let states = (1..=GROUPS).map(|group| (group, Bytes::from(vec![1; 40])));
    log.checkpoint(states.collect());
    log.append(
        (1..=GROUPS)
            .map(|group| entry(group, 4, 1, 3, "newer"))
            .collect(),
    );
    log.close();

    let before = resident_bytes();
    let (recovered, seen) = recover(&options).expect("nothing is damaged");
    let taken = resident_bytes().saturating_sub(before);
    assert_eq!(recovered.groups.len() as u64, GROUPS);
    assert_eq!(seen.entries.len() as u64, GROUPS);
    assert_eq!(seen.checkpointed.len() as u64, GROUPS);
    // The visitor of this test keeps everything it sees, which is most of it.
    assert!(taken < 64 << 20, "{taken} bytes for {GROUPS} groups");
    drop(recovered);
    let log = Log::open(&options).expect("nothing is damaged");
    for group in [1, GROUPS / 2, GROUPS] {
        assert_eq!(log.read_all(group).len(), 4);
    }
    log.close();
}

#[test]
fn a_group_that_fills_its_segments_is_read_once() {
    const ENTRIES: u64 = 8_000;
    const ENTRY_BYTES: usize = 4_000;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 32 << 20,
        frame_max: 4 << 20,
        preallocated_segments: 0,
        ..tiny_options(dir.path())
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1)]);
    let batch = |index| entry(1, index, 1, index - 1, vec![7; ENTRY_BYTES]);
    log.append((1..=ENTRIES).map(batch).collect());
    log.append((ENTRIES + 1..=ENTRIES + 500).map(batch).collect());
    log.wait(|log| log.index.row(1, 1).is_none());

    let before = read_bytes();
    let mut offset = 0;
    while offset < ENTRIES {
        offset += log.read(1, From::Offset(offset), 1 << 20).len() as u64;
    }
    let read = read_bytes() - before;
    let wanted = offset * ENTRY_BYTES as u64;
    assert!(read < wanted + wanted / 10, "{read} bytes for {wanted}");
    log.close();
}

#[test]
fn a_window_of_many_groups_writes_little() {
    fill_window(125, 8 << 20, 8);
}

#[test]
#[ignore = "full: it writes 4 GiB"]
fn a_window_of_4000_groups_writes_little() {
    fill_window(4000, 256 << 20, 8);
}

/// Stores several windows' worth of batches that are just small enough to move, with the proportions of 4,000 groups in a window of 256 MiB.
fn fill_window(groups: u64, keep_bytes: u64, windows: u64) {
    const BATCH_BYTES: u64 = 8000;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let segment_bytes = keep_bytes / 32;
    let options = Options {
        segment_bytes,
        keep_bytes,
        frame_max: 128 << 10,
        ..tiny_options(dir.path())
    };
    let uids = Vec::from_iter(1..=groups);
    let mut log = open_cold(&options, &uids);
    log.checkpoint(
        uids.iter()
            .map(|uid| (*uid, Bytes::from(vec![1; 340])))
            .collect(),
    );
    let body = Bytes::from(vec![7; BATCH_BYTES as usize]);
    let entries = windows * keep_bytes / groups / BATCH_BYTES;
    for index in 1..=entries {
        for some in uids.chunks(63) {
            log.append(
                some.iter()
                    .map(|uid| entry(*uid, index, 1, index - 1, body.clone()))
                    .collect(),
            );
            some.iter().for_each(|uid| log.commit(*uid, index));
            log.tick_until(|log| log.writer.rate_limit().is_none());
        }
    }
    log.tick_until(|log| log.writer.stats().segments_unsealed == 1);
    log.checkpoint(vec![]);
    log.tick_until(|log| log.writer.stats().wal_bytes <= keep_bytes);
    let stats = log.writer.stats();
    let stored = entries * groups * BATCH_BYTES;

    // Every entry is written once to a segment, and at most once to a cold file. How many are still in the window at
    // the end depends on when the mover's last round began, so each part has a bound of its own.
    assert!(stats.frame_bytes * 100 <= stored * 106, "{stats:#?}");
    assert!(stats.moved_bytes * 100 <= stored * 106, "{stats:#?}");
    assert!(stats.checkpoint_bytes * 100 <= stored * 5, "{stats:#?}");
    assert!(stats.cold_files <= groups && stats.spans <= keep_bytes / BATCH_BYTES);
    assert!(bytes_below(&dir.path().join("cold")) * 10 <= stored * 12);
    log.close();

    let log = Log::open(&options).expect("nothing is damaged");
    let before = read_bytes();
    let mut offset = 0;
    while offset < log.index.cold_index(1) {
        offset += log.read(1, From::Offset(offset), 64 << 10).len() as u64;
    }
    let read = read_bytes() - before;
    let served = offset * BATCH_BYTES;
    assert!(
        served > 0 && read * 10 <= served * 15,
        "{read} for {served}"
    );
    log.close();
}

/// Bytes that this thread has read from files.
fn read_bytes() -> u64 {
    let io = std::fs::read_to_string("/proc/thread-self/io").expect("procfs is mounted");
    let count = io.lines().find_map(|line| line.strip_prefix("rchar: "));
    count.expect("it is counted").parse().expect("a number")
}

fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("procfs is mounted");
    let pages = statm.split(' ').nth(1).expect("it has seven numbers");
    pages.parse::<u64>().expect("a number") * 4096
}
