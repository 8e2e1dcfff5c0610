//! Tests that an index file matches what a scan of the segment would find.

use std::collections::BTreeMap;
use std::io::Write;

use proptest::prelude::*;

use super::*;
use crate::format::segment::Segment;
use crate::maintenance::jobs::Jobs;
use crate::read::open_files::OpenFiles;

fn row(index: u64, term: u64) -> Row {
    Row {
        index,
        base_offset: index * 2,
        max_ts: i64::try_from(index).expect("small") - 3,
        term,
        segment: 5,
        position: 4096,
        len: 10,
        record_count: 2,
        flags: 1,
        version: 2,
    }
}

/// A group's entries either continue consecutively or go back to an earlier index.
fn events() -> impl Strategy<Value = Vec<(GroupUid, SealEvent)>> {
    proptest::collection::vec((0..3_u64, 0..6_u64, 0..12_u8), 0..120).prop_map(|choices| {
        let mut next: BTreeMap<u64, u64> = BTreeMap::new();
        let mut events = Vec::new();
        for (term, (group, back, kind)) in (1..).zip(choices) {
            let next = next.entry(group).or_insert(10);
            if kind == 0 {
                *next += back;
                events.push((group, SealEvent::Install));
                continue;
            }
            let index = if kind < 3 {
                (*next - back.min(*next - 1)).max(1)
            } else {
                *next
            };
            *next = index + 1;
            events.push((group, SealEvent::Entry(row(index, term))));
        }

        events
    })
}

proptest! {
    #[test]
    fn the_last_write_of_an_index_wins(events in events()) {
        let mut expected: BTreeMap<u64, Vec<Row>> = BTreeMap::new();
        for (group, event) in &events {
            let rows = expected.entry(*group).or_default();
            match event {
                SealEvent::Install => rows.clear(),
                SealEvent::Entry(row) => {
                    rows.retain(|kept| kept.index < row.index);
                    rows.push(*row);
                }
            }
        }
        expected.retain(|_, rows| !rows.is_empty());
        let sealed = SealedRows::from_events(77, &mut events.clone());

        let dir = tempfile::tempdir().expect("a temporary directory");
        let files = OpenFiles::new(1).into();
        let segment = Segment::new(5, 9, dir.path().join("5.seg"), files, Jobs::new().0);
        std::fs::write(segment.rows_path(), sealed.encode(5, 9, 70, 77)).expect("it can be written");
        let file = File::open(segment.rows_path()).expect("it was written");
 let directory = Directory::read(&file).ok().flatten().expect("it is whole");
        prop_assert_eq!((directory.number, directory.salt), (5, 9));
        prop_assert_eq!((directory.first_lsn, directory.last_lsn), (70, 77));
        prop_assert_eq!(directory.ranges.len(), expected.len());
        for (range, (group, rows)) in directory.ranges.iter().zip(&expected) {
            prop_assert_eq!((range.group, range.last_lsn), (*group, 77));
            let count = rows.len();
            let read = segment.read_rows(u64::from(range.first_row), range.first_index, count);
            let read: Result<Vec<Row>, _> = read.expect("it can be read").collect();
            prop_assert_eq!(&read.expect("it is intact"), rows);
            prop_assert_eq!(range.next_offset, rows[count - 1].next_offset());
        }
    }

    #[test]
    fn a_truncated_or_corrupt_directory_is_not_used(cut in 0..400_usize, position in 0..208_usize) {
        let mut events = vec![(1, SealEvent::Entry(row(1, 1))), (2, SealEvent::Entry(row(4, 1)))];
        let whole = SealedRows::from_events(1, &mut events).encode(5, 9, 1, 1);
        let is_used = |bytes: &[u8]| {
            let mut file = tempfile::tempfile().expect("a temporary file");
            file.write_all(bytes).expect("it can be written");
            Directory::read(&file).expect("it can be read").is_some()
        };
        prop_assert!(is_used(&whole));
        prop_assert!(!is_used(&whole[..cut.min(whole.len() - 1)]));
        let mut changed = whole.clone();
        changed[position] ^= 4;
        prop_assert!(!is_used(&changed));
    }
}
