//! Tests the rules that move entries to cold files, and that nothing else does.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use chronik_wal::{GroupUid, Kind, MoveRule, Options, Record, ReplaceError, Trim};

use crate::support::{Log, entry, open_cold, tiny_options, trim};

const SEGMENT_BYTES: u64 = 256 << 10;
const KEEP_BYTES: u64 = 4 * SEGMENT_BYTES;
/// An entry of this size fills a frame, and 15 of those fill a segment.
const LARGE: usize = 16_000;
const SMALL: usize = 3900;

fn options(dir: &Path) -> Options {
    Options {
        segment_bytes: SEGMENT_BYTES,
        keep_bytes: KEEP_BYTES,
        ..tiny_options(dir)
    }
}

/// Appends committed entries of these sizes to the groups in turn, and lets the mover finish.
fn write(log: &mut Log, sizes: &[(GroupUid, usize)], turns: u64) {
    for _ in 0..turns {
        for &(group, bytes) in sizes {
            let index = log.index.extent(group).expect("it was created").last_index + 1;
            log.append(vec![entry(group, index, 1, index - 1, vec![7; bytes])]);
            log.commit(group, index);
        }
    }
    settle(log);
}

fn settle(log: &mut Log) {
    log.tick_until(|log| log.writer.stats().segments_unsealed == 1);
    log.checkpoint(vec![]);
    log.tick_until(|log| log.writer.stats().backlog_bytes == 0);

    // The statistics of one checkpoint are complete when the next one is.
    log.checkpoint(vec![]);
    log.checkpoint(vec![]);
}

#[test]
fn large_entries_stay_until_retention_frees_their_segments_for_reuse() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        spare_period: Duration::from_hours(1),
        ..options(dir.path())
    };
    let mut log = open_cold(&options, &[1, 2]);
    write(&mut log, &[(1, LARGE), (2, LARGE)], 150);
    assert!(log.writer.stats().wal_bytes > 4 * KEEP_BYTES);

    let point = Trim {
        index: 90,
        term: 1,
        offset: 90,
    };
    log.append(vec![trim(1, point), trim(2, point)]);
    log.tick_until(|log| log.writer.stats().pool >= 11);
    assert_eq!(log.writer.stats().moved_bytes, 0);
    log.close();
}

#[test]
fn waste_moves_the_oldest_segments_until_it_is_within_its_bound() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let groups = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10];
    let mut log = open_cold(&options(dir.path()), &groups);
    write(&mut log, &groups.map(|group| (group, LARGE)), 40);
    let destroy = |group| Record::new(Kind::GroupDestroy, group, Bytes::new());
    log.append(vec![destroy(10)]);
    settle(&mut log);
    assert_eq!(log.writer.stats().moved_bytes, 0);

    // The deletion alone leads to the move.
    log.append((7..=9).map(destroy).collect());
    log.tick_until(|log| log.writer.stats().moved_for(MoveRule::Waste) > 0);
    settle(&mut log);

    let stats = log.writer.stats();
    let live_bytes = 6 * 40 * LARGE as u64;
    assert!(stats.dead_bytes <= live_bytes / 100 * 31, "{stats:#?}");
    assert!((15..32).contains(&log.index.cold_index(1)), "{stats:#?}");
    assert_eq!(log.read_all(1).len(), 40);
    log.close();
}

#[test]
fn recent_waste_is_freed_without_moving_the_old_segments_of_other_groups() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1, 2, 3]);
    write(&mut log, &[(1, LARGE)], 45);
    write(&mut log, &[(2, LARGE)], 15);
    write(
        &mut log,
        &[(2, LARGE), (3, LARGE), (3, LARGE), (3, LARGE)],
        40,
    );

    log.append(vec![Record::new(Kind::GroupDestroy, 3, Bytes::new())]);
    log.tick_until(|log| log.index.cold_index(2) > 15);
    settle(&mut log);
    assert_eq!(log.index.cold_index(1), 0);
    log.close();
}

#[test]
fn only_a_group_whose_entries_are_small_on_average_moves_behind_the_window() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1, 2, 3]);
    let sizes = [(1, SMALL), (2, LARGE), (2, LARGE), (3, LARGE), (3, SMALL)];
    write(&mut log, &sizes, 12);
    assert_eq!(log.writer.stats().moved_bytes, 0);

    write(&mut log, &sizes, 40);
    assert!(log.writer.stats().moved_for(MoveRule::SmallBatches) > 0);
    assert!((30..52).contains(&log.index.cold_index(1)));
    assert_eq!([2, 3].map(|group| log.index.cold_index(group)), [0, 0]);
    log.close();
}

#[test]
fn the_index_keeps_to_its_budget_by_moving_the_smallest_spans() {
    const BUDGET_BYTES: u64 = 4 << 10;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        index_bytes: BUDGET_BYTES,
        ..options(dir.path())
    };
    let mut log = open_cold(&options, &[1, 2]);
    let mut sizes = vec![(1, LARGE); 14];
    sizes.push((2, LARGE));

    // One segment at a time, because only the spans of sealed segments can move. If sealing fell behind the writes, the
    // few small spans among those would not suffice, and a large one would rightly move too.
    for _ in 0..16 {
        write(&mut log, &sizes, 1);
    }
    assert!(log.writer.stats().moved_for(MoveRule::Memory) > 0);
    assert!(log.index.cold_index(2) > 0);
    assert_eq!(log.index.cold_index(1), 0);

    for _ in 0..3 {
        write(&mut log, &sizes, 6);
        assert!(log.writer.stats().index_bytes <= BUDGET_BYTES);
    }
    log.close();

    let log = open_cold(&options, &[]);
    assert!(log.writer.stats().index_bytes <= BUDGET_BYTES);
    assert_eq!([1, 2].map(|group| log.read_all(group).len()), [34 * 14, 34]);
    log.close();
}

#[test]
fn a_repair_does_not_wait_for_a_long_move_which_goes_on_without_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1]);
    write(&mut log, &[(1, LARGE)], 120);

    let store = log.writer.cold_store();
    assert!(matches!(
        store.repair(1, 100),
        Err(ReplaceError::Moving { .. })
    ));
    log.wait(|log| log.index.cold_index(1) >= 100);
    assert!(store.repair(1, 100).is_ok());
    assert!(log.writer.stats().moved_for(MoveRule::Requested) > 0);
    log.close();
}
