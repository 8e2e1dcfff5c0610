//! Tests that after any bit flips in any file, a read returns the correct data or an error, and damage is reported.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use chronik_wal::{From, GroupUid, IoMode, Options, Record};
use proptest::prelude::*;
use proptest::sample::Index;

use crate::support::{Log, Seen, create, entry, files_below, tiny_options};

const GROUPS: [GroupUid; 2] = [1, 2];
const ENTRIES: u64 = 60;
const ROW_BYTES: u64 = 44;

fn options(dir: &Path) -> Options {
    Options {
        preallocated_segments: 0,
        io: IoMode::Buffered,
        // Without the block cache every read sees the file as it is now.
        read_bytes: 0,
        ..tiny_options(dir)
    }
}

fn body(group: GroupUid, index: u64) -> Vec<u8> {
    format!("{group}:{index:04} ").repeat(180).into_bytes()
}

/// A log with sealed segments, a cold file, an active one and a checkpoint.
fn filled_log(dir: &Path) -> Log {
    let mut log = Log::open(&options(dir)).expect("an empty directory");
    log.append(GROUPS.map(create).into());
    for first in (1..=ENTRIES).step_by(3) {
        let entries = (first..first + 3).flat_map(|index| {
            GROUPS.map(|group| Record {
                max_ts: index.cast_signed(),
                ..entry(group, index, 1, index - 1, body(group, index))
            })
        });
        log.append(entries.collect());
    }

    log.wait(|log| log.writer.stats().segments_unsealed == 1);
    log.takes_due_checkpoints = true;
    log.move_to_cold(2, ENTRIES / 3);
    log.checkpoint(vec![]);
    log
}

/// The last entry of group 1 in the first segment.
fn last_in_first_segment(log: &Log) -> u64 {
    let entries = log.read_all(1).into_iter();
    entries.take_while(|entry| entry.row.segment == 1).count() as u64
}

/// Segments, index files, cold files and the checkpoint.
fn files_of(dir: &Path) -> Vec<PathBuf> {
    let paths = files_below(dir)
        .into_iter()
        .filter(|path| !path.ends_with("ballast"));
    let is_final = |path: &PathBuf| {
        path.extension()
            .is_none_or(|end| end == "seg" || end == "idx")
    };
    let mut files: Vec<_> = paths
        .filter(|path| path.is_file() && is_final(path))
        .collect();
    files.sort();
    files
}

fn flip(path: &Path, bit: u64) {
    let file = fs::File::options().read(true).write(true).open(path);
    let file = file.expect("a file of the log");
    let mut byte = [0];
    file.read_exact_at(&mut byte, bit / 8).expect("a byte");
    byte[0] ^= 1 << (bit % 8);
    file.write_all_at(&byte, bit / 8).expect("a byte");
}

/// Reads from every offset, index and timestamp. Returns the indexes at which a read by offset fails.
fn unreadable_entries(log: &Log, group: GroupUid) -> Vec<u64> {
    let reports = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&reports);
    let reader = log.reader.clone();
    let reader = reader.on_damage(move |group, _| sink.lock().expect("no panic").push(group));
    let mut unreadable = Vec::new();
    for first in 1..=ENTRIES {
        let by_time = log
            .index
            .first_at_or_after_timestamp(group, 0, first.cast_signed());
        let plans = [
            log.index.plan(group, From::Offset(first - 1), 6000),
            log.index.plan(group, From::Index(first), 6000),
            by_time.expect("an entry has this timestamp"),
        ];
        let results = plans.map(|plan| {
            reports.lock().expect("no panic").clear();
            let read = reader.read(&plan);
            assert!(read.is_ok() || reports.lock().expect("no panic").contains(&group));
            read
        });

        for entries in results.iter().flatten() {
            assert!(!entries.is_empty(), "entry {first} was skipped");
            for (index, entry) in (first..).zip(entries) {
                let row = entry.row;
                let columns = (
                    row.index,
                    row.base_offset,
                    row.record_count,
                    row.term,
                    row.max_ts,
                );
                assert_eq!(columns, (index, index - 1, 1, 1, index.cast_signed()));
                assert!(entry.bytes == body(group, index), "entry {index} is wrong");
            }
        }

        unreadable.extend(results[0].is_err().then_some(first));
    }

    unreadable
}

#[test]
fn a_flipped_bit_in_an_index_row_that_cannot_be_rebuilt_costs_that_entry_only() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let log = filled_log(dir.path());
    let path = dir.path().join("wal/0000000001.idx");
    // The header of the first frame, which no read of an entry needs.
    flip(&path.with_extension("seg"), 4096 * 8);

    // The rows of group 1 follow the header and two row ranges.
    let rows_start = 64 + 2 * 72;
    let rows = last_in_first_segment(&log);
    for row in 0..rows {
        for byte in (row % 4..ROW_BYTES).step_by(4) {
            let bit = (rows_start + row * ROW_BYTES + byte) * 8 + row % 8;
            flip(&path, bit);
            assert_eq!(unreadable_entries(&log, 1), [row + 1], "byte {byte}");
            flip(&path, bit);
        }
    }

    log.close();
}

#[test]
fn a_truncated_segment_serves_its_remaining_entries() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let log = filled_log(dir.path());
    let last = last_in_first_segment(&log);
    let row = log.read(1, From::Index(last), 1)[0].row;
    let path = dir.path().join(format!("wal/{:010}.seg", row.segment));
    let file = fs::File::options().write(true).open(path);
    file.and_then(|file| file.set_len(row.position.into()))
        .expect("a shorter file");
    assert_eq!(unreadable_entries(&log, 1), [last]);
    log.close();
}

/// Returns the indexes that a read-only replay finds for each group, all with the right bytes, and whether it met damage.
fn read_only(dir: &Path) -> ([Vec<u64>; 2], bool) {
    let contents = || {
        let files = files_of(dir).into_iter();
        Vec::from_iter(files.map(|path| (fs::read(&path).expect("a file of the log"), path)))
    };
    let before = contents();
    let Ok(log) = chronik_wal::open_read_only(&options(dir), &mut Seen::default()) else {
        // The checkpoint's checksum does not cover its version.
        return (Default::default(), true);
    };

    let mut is_damaged = !log.problems.is_empty() || log.check_sealed().any(|one| one.is_err());
    let indexes = GROUPS.map(|group| {
        let entries = log
            .entries(group)
            .inspect(|entry| is_damaged |= entry.is_err());
        let entries = entries.flatten().filter(|entry| entry.row.term > 0);
        let indexes = entries.map(|entry| {
            assert!(
                entry.bytes == body(group, entry.row.index),
                "{:?}",
                entry.row
            );
            entry.row.index
        });
        let indexes = Vec::from_iter(indexes);
        assert!(indexes.is_sorted_by(|left, right| left < right));
        indexes
    });
    assert!(contents() == before, "a file has changed");
    (indexes, is_damaged)
}

#[test]
fn a_read_only_replay_rebuilds_an_index_file_in_memory() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    filled_log(dir.path()).close();
    let all = GROUPS.map(|_| Vec::from_iter(1..=ENTRIES));
    assert_eq!(read_only(dir.path()), (all.clone(), false));
    let path = dir.path().join("wal/0000000001.idx");
    flip(&path, 0);
    assert_eq!(read_only(dir.path()), (all.clone(), true));
    fs::remove_file(&path).expect("it is there");
    assert_eq!(read_only(dir.path()), (all, false));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_read_only_replay_returns_only_right_data_and_reports_every_loss(
        damages in prop::collection::vec((any::<(Index, Index)>(), 0..8), 1..4),
    ) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        filled_log(dir.path()).close();
        let files = files_of(dir.path());
        for ((file, at), kind) in &damages {
            let path = file.get(&files);
            let mut bytes = fs::read(path).expect("a file of the log");
            if bytes.is_empty() {
                continue;
            }
            let at = at.index(bytes.len());
            match kind {
                0 => bytes.truncate(at),
                1 => bytes[at..].iter_mut().take(8192).for_each(|byte| *byte = 0),
                2 => bytes[at % 64..].iter_mut().take(1).for_each(|byte| *byte ^= 1),
                _ => bytes[at] ^= 1 << kind,
            }
            fs::write(path, bytes).expect("a file of the log");
        }
        let (indexes, is_damaged) = read_only(dir.path());
        prop_assert!(is_damaged || indexes.iter().all(|found| found.len() as u64 == ENTRIES));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn flipped_bits_give_the_right_data_or_an_error(
        flips in prop::collection::vec(any::<(Index, Index)>(), 1..5),
    ) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        filled_log(dir.path()).close();
        let mut log = Log::open(&options(dir.path())).expect("an intact log");
        let files = files_of(dir.path());
        for (file, bit) in &flips {
            let path = file.get(&files);
            let bits = fs::metadata(path).expect("a file of the log").len() * 8;
            flip(path, bit.index(usize::try_from(bits).expect("a small file")) as u64);
        }
        let unreadable = GROUPS.map(|group| unreadable_entries(&log, group));
        // Half of the cases keep a damaged checkpoint, which a round would replace.
        if flips.len() % 2 == 0 {
            log.writer.move_to_cold(vec![(1, ENTRIES), (2, ENTRIES)]).expect("the queue is not full");
            log.wait(|log| GROUPS.iter().all(|group| log.index.cold_index(*group) == ENTRIES || log.damaged.iter().any(|(damaged, _)| damaged == group)));
            prop_assert_eq!(GROUPS.map(|group| unreadable_entries(&log, group)), unreadable);
        }
        log.expect_alive();
        log.close();
        if let Ok(log) = Log::open(&options(dir.path())) {
            for group in GROUPS {
                unreadable_entries(&log, group);
            }
            log.close();
        }
    }
}
