//! Tests that deleted records leave all files by the deadline, and that live ones are not moved without need.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use chronik_wal::{From, GroupUid, Kind, MoveRule, Options, Record, Trim};

use crate::support::{
    Log, assert_filled, create, files_below, fill, filled_body, open_cold, tiny_options, trim,
};

const DAY: Duration = Duration::from_hours(24);
/// The first day on which a deletion of day 0 is past half of the default deadline.
const DUE_DAY: u32 = 11;

/// Opens the log with a wall clock that shows this day. All entries that it has are committed.
fn open_on_day(dir: &Path, day: u32, groups: &[GroupUid]) -> Log {
    let options = Options {
        opened_at_ms: (DAY * day).as_millis() as i64,
        ..tiny_options(dir)
    };
    let mut log = open_cold(&options, groups);
    for group in groups {
        let extent = log.index.extent(*group).expect("it was created");
        log.commit(*group, extent.last_index);
    }
    log
}

fn checkpoint_and_close(mut log: Log) {
    log.checkpoint(vec![]);
    log.close();
}

fn await_erasure(log: &mut Log) {
    log.tick_until(|log| log.writer.stats().oldest_deletion_age.is_none());
}

fn destroy(group: GroupUid) -> Record {
    Record::new(Kind::GroupDestroy, group, Bytes::new())
}

fn through(index: u64) -> Trim {
    Trim {
        index,
        term: 1,
        offset: index,
    }
}

/// Whether any file has a part of one of the group's entries up to `last_index`.
fn is_on_disk(dir: &Path, group: GroupUid, last_index: u64) -> bool {
    // A body repeats its first 16 bytes, and these sort by group and index.
    let first = &filled_body(group, 1)[..16];
    let last = &filled_body(group, last_index)[..16];
    files_below(dir).iter().any(|path| {
        let bytes = std::fs::read(path).unwrap_or_default();
        let mut parts = bytes.windows(16);
        parts.any(|part| part[4] == b':' && part[15] == b' ' && first <= part && part <= last)
    })
}

#[test]
fn a_log_that_is_reopened_daily_erases_a_destroyed_group_after_half_of_the_deadline() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let live = [1, 3, 4];
    let mut log = open_on_day(dir.path(), 0, &[1, 2, 3, 4]);
    fill(&mut log, &[1, 2, 3, 4], 12);
    log.append(vec![destroy(2)]);
    checkpoint_and_close(log);

    for day in 1..DUE_DAY {
        let log = open_on_day(dir.path(), day, &live);
        let age = log.writer.stats().oldest_deletion_age;
        assert!(age > Some(DAY * (day - 1)), "{age:?} on day {day}");
        checkpoint_and_close(log);
    }
    assert!(is_on_disk(dir.path(), 2, 12));

    let mut log = open_on_day(dir.path(), DUE_DAY, &live);
    await_erasure(&mut log);
    assert!(!is_on_disk(dir.path(), 2, 12));
    assert!(log.writer.stats().moved_for(MoveRule::Erasure) > 0);
    assert_filled(&log, 1, 1..=12);
    checkpoint_and_close(log);

    let log = open_on_day(dir.path(), DUE_DAY + 1, &live);
    assert_eq!(log.writer.stats().oldest_deletion_age, None);
    assert_filled(&log, 1, 1..=12);
    log.close();
}

#[test]
fn an_erasure_ends_only_after_the_cold_files_that_an_earlier_process_has_left() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_on_day(dir.path(), 0, &[1, 2]);
    fill(&mut log, &[2], 1);
    log.append(vec![destroy(2)]);
    checkpoint_and_close(log);

    // The process stopped after its checkpoint, and before it had unlinked these. At the usual pace that takes a second.
    let leftovers = dir.path().join(format!("cold/{:016x}", 2));
    std::fs::create_dir_all(&leftovers).expect("the directory is writable");
    for index in 1..=4000 {
        let path = leftovers.join(format!("{index:020}-1"));
        std::fs::write(path, "deleted").expect("the directory is writable");
    }

    let mut log = open_on_day(dir.path(), DUE_DAY, &[1]);
    await_erasure(&mut log);
    assert_eq!(files_below(&leftovers).len(), 0);
    log.close();
}

#[test]
fn deleted_bytes_leave_spares_and_reused_segments_whose_entries_stay() {
    const DELETED: GroupUid = 20;
    const MOVED: GroupUid = 9;
    let live = Vec::from_iter(1..=MOVED);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_on_day(dir.path(), 0, &[&live[..], &[DELETED]].concat());
    fill(&mut log, &[DELETED], 60);
    log.append(vec![destroy(DELETED)]);
    log.tick_until(|log| log.writer.stats().recycled >= 4);

    // Each move ends a segment early, so that the rest of its file is not overwritten.
    for index in 1..=3 {
        fill(&mut log, &live, 1);
        log.move_to_cold(MOVED, index);
    }
    checkpoint_and_close(log);

    let mut log = open_on_day(dir.path(), DUE_DAY, &live);
    await_erasure(&mut log);
    assert!(!is_on_disk(dir.path(), DELETED, 60));
    assert_eq!(log.index.cold_index(1), 1);
    for group in live {
        assert_filled(&log, group, 1..=3);
    }
    log.close();
}

#[test]
fn deleted_records_are_cut_out_of_a_segment_and_of_a_partly_trimmed_cold_file() {
    for is_cold in [false, true] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut log = open_on_day(dir.path(), 0, &[1, 2]);
        fill(&mut log, &[1, 2], 12);
        if is_cold {
            log.move_to_cold(1, 12);
        }
        log.append(vec![trim(1, through(3)), Record::erasure(1, 5)]);
        checkpoint_and_close(log);

        let mut log = open_on_day(dir.path(), DUE_DAY, &[1, 2]);
        await_erasure(&mut log);
        assert!(!is_on_disk(dir.path(), 1, 5));

        let entries = log.read(1, From::Offset(5), usize::MAX);
        let bodies = Vec::from_iter(entries.iter().map(|entry| entry.bytes.to_vec()));
        assert!(bodies == Vec::from_iter((6..=12).map(|index| filled_body(1, index))));
        assert_filled(&log, 2, 1..=12);
        log.close();
    }
}

#[test]
fn a_deleted_offset_does_not_apply_to_the_next_log_of_its_group() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_on_day(dir.path(), 0, &[1]);
    log.takes_due_checkpoints = false;
    fill(&mut log, &[1], 8);
    log.append(vec![Record::erasure(1, 5)]);
    log.append(vec![destroy(1)]);
    log.append(vec![create(1)]);
    fill(&mut log, &[1], 8);

    // Without a checkpoint, the next start replays the deletions, and the deadline begins there.
    log.close();
    checkpoint_and_close(open_on_day(dir.path(), 0, &[1]));

    let mut log = open_on_day(dir.path(), DUE_DAY, &[1]);
    await_erasure(&mut log);
    assert!(log.index.cold_index(1) > 0);
    assert_filled(&log, 1, 1..=8);
    log.close();
}

#[test]
fn with_a_retention_of_a_week_daily_deletions_cause_no_second_write() {
    const DAILY_ENTRIES: u64 = 30;
    let dir = tempfile::tempdir().expect("a temporary directory");
    // With so many groups, the padding in these tiny segments is not worth a round for waste.
    let groups = Vec::from_iter(1..=32);
    for day in 0..25_u32 {
        let mut log = open_on_day(dir.path(), day, &groups);
        fill(&mut log, &[1], DAILY_ENTRIES);
        fill(&mut log, &[2], 1);
        log.append(vec![destroy(2)]);
        if let Some(expired_days) = day.checked_sub(6) {
            let expired = u64::from(expired_days) * DAILY_ENTRIES;
            log.append(vec![trim(1, through(expired))]);
        }

        // The statistics of one checkpoint are complete when the next one is.
        log.checkpoint(vec![]);
        log.checkpoint(vec![]);
        let stats = log.writer.stats();
        let second_writes = stats.backlog_bytes + stats.moved_bytes + stats.replaced_bytes;
        assert_eq!(second_writes, 0, "day {day}");
        log.close();
    }
}

#[test]
fn a_trim_and_the_destruction_of_an_empty_group_start_no_deadline() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_on_day(dir.path(), 0, &[1, 2]);
    fill(&mut log, &[1], 8);
    log.append(vec![trim(1, through(3)), destroy(2)]);
    assert_eq!(log.writer.stats().oldest_deletion_age, None);
    log.close();
}
