//! Tests objects: building, merging, reading, damage, and their return to a log.

use bytes::Bytes;
use chronik_wal::{
    Footer, From, ObjectBuilder, ObjectError, ObjectSummary, Record, Rewritten, SearchTarget,
    StoredEntry, TermStart, Trim,
};
use tempfile::TempDir;

use crate::support::{Log, assert_filled, entry, fill, filled_body, open_cold, tiny_options, trim};

const GROUP: u64 = 1;

type Object = (Bytes, ObjectSummary);

/// A log of `entries`, the first half of them in cold files.
fn filled_log(entries: u64) -> (TempDir, Log) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&tiny_options(dir.path()), &[GROUP]);
    fill(&mut log, &[GROUP], entries / 2);
    log.move_to_cold(GROUP, entries / 2);
    fill(&mut log, &[GROUP], entries - entries / 2);
    (dir, log)
}

fn builder(first_index: u64, max_bytes: u64, compresses: bool) -> ObjectBuilder {
    let first_offset = first_index - 1;
    if compresses {
        ObjectBuilder::new(GROUP, first_index, first_offset, max_bytes, |_, _| true)
    } else {
        ObjectBuilder::new(GROUP, first_index, first_offset, max_bytes, |_, _| false)
    }
    .expect("there are random numbers")
}

fn build(log: &Log, mut builder: ObjectBuilder, through_index: u64) -> Object {
    let plan = log.index.plan(GROUP, From::Index(0), usize::MAX);
    let added = builder.add_plan(&log.reader, &plan, through_index);
    added.expect("the log is intact");
    builder.finish().expect("it has entries")
}

fn footer_of((bytes, summary): &Object) -> Footer {
    let tail = &bytes[summary.footer_position as usize..];
    let footer = Footer::parse(tail, summary.len).expect("it is intact");
    assert_eq!(footer.summary(), summary);
    footer
}

/// Reads each block from its own range, as a ranged download does.
fn read(object: &Object, from: From) -> Vec<StoredEntry> {
    let footer = footer_of(object);
    let mut entries = Vec::new();
    for number in footer.blocks_from(from) {
        let range = footer.byte_range(number..number + 1);
        let bytes = &object.0[range.start as usize..range.end as usize];
        let block = footer.decode(number, bytes, range.start);
        entries.extend(block.expect("it is intact").entries(from));
    }
    entries
}

/// Returns the indexes of entries of [`fill`].
fn indexes_of(entries: &[StoredEntry]) -> Vec<u64> {
    let index_of = |entry: &StoredEntry| {
        assert_eq!(entry.bytes, filled_body(GROUP, entry.row.index));
        assert_eq!(entry.row.next_offset(), entry.row.index);
        entry.row.index
    };
    entries.iter().map(index_of).collect()
}

#[test]
fn an_object_is_read_by_index_offset_and_timestamp_with_and_without_compression() {
    let (_dir, log) = filled_log(200);
    for compresses in [false, true] {
        let object = build(&log, builder(11, u64::MAX, compresses), 190);
        let summary = object.1;
        assert_eq!((summary.first_index, summary.last_index), (11, 190));
        assert_eq!((summary.first_offset, summary.next_offset), (10, 190));
        assert_eq!((summary.max_ts, summary.bytes), (190, 180 * 3840));

        if compresses {
            assert!(summary.len < summary.bytes / 4, "{summary:?}");
        } else {
            assert!(summary.len < summary.bytes / 100 * 101, "{summary:?}");
        }

        let from = |from| indexes_of(&read(&object, from));
        assert_eq!(from(From::Index(0)), Vec::from_iter(11..=190));
        assert_eq!(from(From::Index(150)), Vec::from_iter(150..=190));
        assert_eq!(from(From::Offset(150)), Vec::from_iter(151..=190));

        let footer = footer_of(&object);
        let find = |offset, target| {
            let mut search = footer.search(offset, target);
            while let Some(number) = search.next_block() {
                search.add_block(&footer.decode(number, &object.0, 0).expect("it is intact"));
            }
            search.finish().map(|entry| entry.row.index)
        };
        assert_eq!(find(0, SearchTarget::AtOrAfter(100)), Some(100));
        assert_eq!(find(160, SearchTarget::AtOrAfter(100)), Some(161));
        assert_eq!(find(0, SearchTarget::AtOrAfter(191)), None);
        assert_eq!(find(0, SearchTarget::Newest), Some(190));
    }
}

#[test]
fn objects_end_at_their_limit_and_merge_into_one() {
    let (_dir, log) = filled_log(100);
    let mut merged = builder(1, u64::MAX, true);
    while merged.next_index() <= 100 {
        let object = build(&log, builder(merged.next_index(), 50_000, false), 100);
        assert!(object.1.len <= 50_000 && object.1.len == object.0.len() as u64);
        let added = merged.add_object(&footer_of(&object), &object.0);
        added.expect("they are consecutive");
    }

    let merged = merged.finish().expect("it has entries");
    let entries = read(&merged, From::Index(0));
    assert_eq!(indexes_of(&entries), Vec::from_iter(1..=100));

    // The first entry always fits.
    assert_eq!(build(&log, builder(7, 1, false), 100).1.last_index, 7);
}

#[test]
fn a_batch_beyond_the_limit_joins_the_control_entries_before_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&tiny_options(dir.path()), &[GROUP]);
    let control = Record {
        record_count: 0,
        ..entry(GROUP, 1, 1, 0, "control")
    };
    let batch = |index| entry(GROUP, index, 1, index - 2, filled_body(GROUP, index));
    log.append(vec![control, batch(2), batch(3)]);
    let (_, summary) = build(&log, builder(1, 1000, false), 3);
    assert_eq!((summary.last_index, summary.next_offset), (2, 1));
}

#[test]
fn entries_that_were_trimmed_meanwhile_are_not_left_out() {
    let (_dir, mut log) = filled_log(10);
    let through = Trim {
        index: 3,
        term: 1,
        offset: 3,
    };
    log.append(vec![trim(GROUP, through)]);

    let plan = log.index.plan(GROUP, From::Index(2), usize::MAX);
    let added = builder(2, u64::MAX, false).add_plan(&log.reader, &plan, 10);
    let is_rejected = matches!(added, Err(ObjectError::NotConsecutive { found: 4, .. }));
    assert!(is_rejected, "{added:?}");
}

#[test]
fn every_flipped_bit_and_every_cut_is_noticed() {
    let (_dir, log) = filled_log(2);
    for compresses in [false, true] {
        let (bytes, summary) = build(&log, builder(1, u64::MAX, compresses), 1);
        let is_accepted = |bytes: &[u8]| {
            Footer::parse(bytes, summary.len).is_ok_and(|footer| {
                footer.verify(bytes).is_ok() || footer.decode(0, bytes, 0).is_ok()
            })
        };
        assert!(is_accepted(&bytes));
        for at in 0..bytes.len() {
            let mut flipped = bytes.to_vec();
            flipped[at] ^= 1 << (at % 8);
            assert!(!is_accepted(&flipped), "byte {at}");
            assert!(!is_accepted(&bytes[..at]), "{at} bytes");
        }
    }
}

#[test]
fn the_objects_of_a_compacted_log_keep_its_gaps_and_terms() {
    let (_source, mut log) = filled_log(40);
    let mut replacement = log
        .writer
        .cold_store()
        .replace(GROUP, 0..=20)
        .expect("it has files");
    let erased = replacement.copy_through(20, &mut |row, _| match row.index {
        5..=15 => Rewritten::Erased,
        _ => Rewritten::Unchanged,
    });
    erased.expect("it is intact");
    replacement.commit(None).expect("nothing else changed");
    log.wait(|log| log.replaced == 1);
    log.append(vec![Record {
        max_ts: 41,
        ..entry(GROUP, 41, 3, 40, filled_body(GROUP, 41))
    }]);
    // The first ends inside the gap; the second comes from a replica that uploaded through index 10 before it compacted.
    let first = build(&log, builder(1, u64::MAX, true), 10);
    let second = build(&log, builder(11, u64::MAX, true), 41);
    assert_eq!((first.1.last_index, first.1.next_offset), (10, 4));
    let start = |term, index, offset| TermStart {
        term,
        index,
        offset,
    };
    let terms = [start(1, 11, 10), start(3, 41, 40)];
    assert_eq!(footer_of(&second).terms(), terms);

    let mut entries = read(&first, From::Offset(0));
    entries.extend(read(&second, From::Offset(0)));
    assert_eq!(indexes_of(&entries), Vec::from_iter((1..=4).chain(16..=41)));
}

#[test]
fn objects_extend_a_trimmed_log_at_its_front() {
    // The log begins inside a cold file, or inside a segment.
    for trimmed in [15, 30] {
        let (dir, mut log) = filled_log(40);
        let older = build(&log, builder(1, u64::MAX, true), 10);
        let newer = build(&log, builder(11, u64::MAX, true), 35);
        let point = Trim {
            index: trimmed,
            term: 1,
            offset: trimmed,
        };
        log.append(vec![trim(GROUP, point)]);

        let store = log.writer.cold_store();
        let prepend = |first_index, first_offset, object: &Object| {
            store.prepend(
                GROUP,
                first_index,
                first_offset,
                &footer_of(object),
                &object.0,
            )
        };
        assert!(prepend(11, 10, &older).is_err(), "the log begins elsewhere");
        assert!(
            prepend(trimmed + 1, trimmed + 1, &newer).is_err(),
            "a record would be missing"
        );
        prepend(trimmed + 1, trimmed, &newer).expect("it overlaps the log");
        prepend(11, 10, &older).expect("it adjoins the log");

        log.checkpoint(Vec::new());
        log.move_to_cold(GROUP, 40);
        assert_filled(&log, GROUP, 1..=40);
        log.close();

        let log = Log::open(&tiny_options(dir.path())).expect("nothing is damaged");
        assert_filled(&log, GROUP, 1..=40);
    }
}
