//! The segment size may change between starts, and reads keep a bounded number of files open.

use std::fs;
use std::path::Path;

use chronik_wal::{Options, Trim};

use crate::support::{Log, create, entry, tiny_options, trim};

fn append(log: &mut Log, count: u64, bytes: usize) -> u64 {
    let last = log.index.extent(1).expect("the group").last_index;
    for index in last + 1..=last + count {
        log.append(vec![entry(
            1,
            index,
            1,
            index - 1,
            vec![index.to_le_bytes()[0]; bytes],
        )]);
    }

    log.expect_alive();
    last + count
}

fn assert_holds(log: &Log, first: u64, last: u64) {
    let entries = log.read_all(1);
    let found = entries
        .iter()
        .map(|entry| (entry.row.index, entry.bytes[0]));
    assert!(found.eq((first..=last).map(|index| (index, index.to_le_bytes()[0]))));
}

#[test]
fn segments_and_spares_of_another_size_are_read_and_never_reused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut first = 1;
    let mut last = 0;
    for kib in [128, 64, 512, 64, 256] {
        let options = Options {
            segment_bytes: kib << 10,
            preallocated_segments: 2,
            ..tiny_options(dir.path())
        };
        let mut log = Log::open(&options).expect("any segment size");
        if last == 0 {
            log.append(vec![create(1)]);
        }

        assert_holds(&log, first, last);
        // All segments of the previous size are recycled, and the pool is used after that.
        let index = append(&mut log, 50, 12_000);
        let trim_point = Trim {
            index,
            term: 1,
            offset: index,
        };
        log.append(vec![trim(1, trim_point)]);
        log.wait(|log| log.writer.stats().segments_unsealed == 1);
        log.checkpoint(vec![]);
        log.wait(|log| log.recycled > 0);
        (first, last) = (index + 1, append(&mut log, 50, 12_000));
        assert_holds(&log, first, last);
        log.close();
    }

    Log::open(&tiny_options(dir.path()))
        .expect("every file has the length that its header says")
        .close();
}

#[test]
fn a_record_longer_than_a_segment_gets_one_of_its_own() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1)]);
    append(&mut log, 2, 200_000);

    let last = append(&mut log, 20, 9_000);
    assert_holds(&log, 1, last);
    log.close();
    let log = Log::open(&options).expect("what was written");
    assert_holds(&log, 1, last);
    log.close();
}

#[test]
fn reading_many_segments_keeps_few_files_open() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        open_files: 4,
        preallocated_segments: 0,
        ..tiny_options(dir.path())
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1)]);

    let last = append(&mut log, 40, 40_000);
    log.wait(|log| log.index.row(1, 39).is_none());
    assert_holds(&log, 1, last);

    // The writer has the active segment open.
    assert_eq!(open_log_files(dir.path()), options.open_files + 1);
    log.close();
}

fn open_log_files(dir: &Path) -> usize {
    let descriptors = fs::read_dir("/proc/self/fd").expect("this process");
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    targets
        .filter(|path| path.starts_with(dir))
        .filter(|path| {
            path.extension()
                .is_some_and(|end| end == "seg" || end == "idx")
        })
        .count()
}
