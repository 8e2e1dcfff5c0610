//! Tests the basic data paths: append, read, reopen, seal, checkpoint, recycle.

use std::time::Instant;

use bytes::Bytes;
use chronik_wal::{
    From, IoMode, Kind, Options, ReadSession, Record, RejectReason, Retention, Task, Trim,
};

use crate::support::{Log, MAX_WAIT, create, entry, tiny_options, trim};

fn bodies(entries: &[chronik_wal::StoredEntry]) -> Vec<String> {
    entries
        .iter()
        .map(|entry| String::from_utf8_lossy(&entry.bytes).into_owned())
        .collect()
}

#[test]
fn entries_are_read_back_and_survive_a_restart() {
    for io in [IoMode::Auto, IoMode::Buffered] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let options = Options {
            io,
            ..tiny_options(dir.path())
        };
        let mut log = Log::open(&options).expect("an empty directory");
        let first = entry(7, 1, 1, 0, "one");
        log.append(vec![
            create(7),
            first,
            Record {
                head: Bytes::from("tw"),
                ..entry(7, 2, 1, 1, "o")
            },
        ]);
        log.append(vec![entry(7, 3, 1, 2, "three")]);
        assert_eq!(bodies(&log.read_all(7)), ["one", "two", "three"]);
        assert_eq!(bodies(&log.read(7, From::Offset(1), 1)), ["two"]);
        log.close();

        let log = Log::open(&options).expect("what was written");
        assert_eq!(bodies(&log.read_all(7)), ["one", "two", "three"]);
        assert_eq!(log.seen.entries.len(), 3);
        let group = &log.groups[&7];
        assert_eq!(
            (group.last_index, group.last_term, group.next_offset),
            (3, 1, 3)
        );
        assert_eq!(group.create, "group 7");
        log.close();
    }
}

#[test]
fn appends_after_a_cached_window_are_readable() {
    for io in [IoMode::Auto, IoMode::Buffered] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let options = Options {
            io,
            ..tiny_options(dir.path())
        };
        let mut log = Log::open(&options).expect("an empty directory");
        log.append(vec![create(7), entry(7, 1, 1, 0, "before")]);
        log.close();

        // The segment stays active after a restart, so the bytes after its end are not final.
        let mut log = Log::open(&options).expect("what was written");
        for index in 2..6 {
            let count = log.read_all(7).len() as u64;
            assert_eq!(count, index - 1);
            log.append(vec![entry(7, index, 1, index - 1, "after")]);
        }

        let read = log.read_all(7);
        assert_eq!(
            bodies(&read),
            ["before", "after", "after", "after", "after"]
        );
        log.close();
    }
}

#[test]
fn a_later_record_supersedes_the_same_index_and_all_above() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![
        create(1),
        entry(1, 1, 1, 0, "a"),
        entry(1, 2, 1, 1, "b"),
        entry(1, 3, 1, 2, "c"),
    ]);
    log.append(vec![entry(1, 2, 2, 1, "B")]);
    assert_eq!(bodies(&log.read_all(1)), ["a", "B"]);

    log.close();
    let log = Log::open(&options).expect("what was written");
    assert_eq!(bodies(&log.read_all(1)), ["a", "B"]);
    assert_eq!(log.groups[&1].last_term, 2);
    log.close();
}

#[test]
fn blobs_of_a_group_are_the_newest_ones() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    let hard = |text: &'static str| Record::new(Kind::HardState, 1, Bytes::from(text));
    log.append(vec![create(1), hard("vote 1"), hard("vote 2")]);
    log.append(vec![Record {
        index: 9,
        ..Record::new(Kind::ConfState, 1, Bytes::from("members"))
    }]);
    log.checkpoint(vec![(1, Bytes::from("state"))]);
    log.append(vec![hard("vote 3")]);
    log.close();

    let log = Log::open(&options).expect("what was written");
    let group = &log.groups[&1];
    assert_eq!(group.hard_state.as_deref(), Some(&b"vote 3"[..]));
    assert_eq!(group.conf_state, Some((9, Bytes::from("members"))));
    assert_eq!(group.state.as_deref(), Some(&b"state"[..]));
    assert_eq!(
        log.seen.checkpointed[0].hard_state.as_deref(),
        Some(&b"vote 2"[..])
    );
    log.close();
}

#[test]
fn sealed_segments_are_read_through_their_index_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1), create(2)]);

    for index in 1..=100 {
        let ts = i64::try_from(index).expect("small");
        let with_ts = |group| Record {
            max_ts: ts * 10,
            ..entry(group, index, 1, index - 1, vec![group as u8; 700])
        };
        log.append(vec![with_ts(1), with_ts(2)]);
    }

    log.wait(|log| log.writer.stats().segments_sealed >= 5);
    log.checkpoint(vec![]);
    assert_eq!(log.read_all(2).len(), 100);
    assert_eq!(log.read(2, From::Offset(3), 1500)[0].row.base_offset, 3);
    assert_eq!(log.read(2, From::Offset(3), 1500).len(), 2);
    assert_eq!(log.read(1, From::Index(17), 1)[0].row.index, 17);
    assert_eq!(log.index.bytes(1), 70_000);

    let found = log
        .index
        .first_at_or_after_timestamp(1, 0, 95)
        .expect("there are newer ones");
    assert_eq!(log.reader.read(&found).expect("readable")[0].row.index, 10);

    let newest = log.index.max_timestamp(1, 0).expect("there are entries");
    assert_eq!(
        log.reader.read(&newest).expect("readable")[0].row.index,
        100
    );

    log.close();
    let log = Log::open(&options).expect("what was written");
    assert_eq!(log.read_all(1).len(), 100);
    assert_eq!(log.read_all(2).len(), 100);

    // Only entries newer than the checkpoint are replayed.
    assert_eq!(log.seen.entries.len(), 0);
    log.close();
}

#[test]
fn a_session_keeps_its_groups_close_from_the_first_request() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        read_bytes: 32 << 10,
        ..tiny_options(dir.path())
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1), create(2)]);
    for index in 1..=100 {
        let next = |group| entry(group, index, 1, index - 1, vec![0; 700]);
        log.append(vec![next(1), next(2)]);
    }

    let mut read_session = ReadSession::default();
    let mut got = [0; 2];
    while got != [100; 2] {
        let plans = [1, 2].map(|group| {
            let from = From::Offset(got[group as usize - 1]);
            log.index.plan(group, from, usize::MAX)
        });
        let read = log
            .reader
            .read_together(&plans, usize::MAX, &mut read_session);
        for (got, entries) in got.iter_mut().zip(read) {
            *got += entries.expect("durable entries can be read").len() as u64;
        }
        // Each pair takes a block of 4 KiB.
        assert!(got[0].abs_diff(got[1]) <= 8, "{got:?}");
    }

    log.close();
}

#[test]
fn sequential_and_random_reads_return_the_requested_entries() {
    const ENTRIES: u64 = 2400;

    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 8 << 20,
        frame_max: 1 << 20,
        ..tiny_options(dir.path())
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1), create(2)]);

    // Runs of small and of large entries: the mean size says little, and some entries span two windows.
    let len_of = |offset: u64| [30, 5_000, 8_000][offset as usize / 200 % 3];
    let body = |offset: u64| vec![offset as u8; len_of(offset)];
    for first in (0..ENTRIES).step_by(10) {
        log.append(
            (first..first + 10)
                .flat_map(|offset| {
                    [1, 2].map(|group| entry(group, offset + 1, 1, offset, body(offset)))
                })
                .collect(),
        );
    }

    log.wait(|log| log.writer.stats().segments_sealed >= 2);
    log.checkpoint(vec![]);
    let mut read_session = ReadSession::default();
    let mut offset = 0;
    let mut prefetches = 0;
    let jumps = [0, 0, 1, 0, ENTRIES - 3, 0, 137].into_iter().cycle();
    let mixed = jumps.zip([1, 2_000, 100_000, 1 << 20].repeat(100));
    for (jump, max_bytes) in [(0, 1 << 20); 6].into_iter().chain(mixed) {
        offset = (offset + jump) % ENTRIES;
        let plan = log.index.plan(1, From::Offset(offset), max_bytes);
        let read = log
            .reader
            .read_together(&[plan], usize::MAX, &mut read_session)
            .remove(0);
        let entries = read.expect("durable entries can be read");
        for entry in &entries {
            assert_eq!(entry.row.base_offset, offset);
            assert!(entry.bytes == body(offset));
            offset += 1;
        }

        let bytes: usize = entries.iter().map(|entry| entry.bytes.len()).sum();
        assert!(bytes <= max_bytes || entries.len() == 1);
        assert!(bytes + len_of(offset) > max_bytes || offset == ENTRIES);
        if let Some(prefetch) = read_session.take_prefetch() {
            prefetch.run();
            prefetches += 1;
        }
    }

    assert!(prefetches > 0);
    log.close();
}

#[test]
fn the_pool_is_filled_again_when_frames_are_small_again() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        segment_bytes: 4 << 20,
        frame_max: 1 << 20,
        preallocated_segments: 2,
        ..tiny_options(dir.path())
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1)]);

    let next = |index, len| vec![entry(1, index, 1, index - 1, vec![1; len])];
    for index in 1..=130 {
        log.append(next(index, 300 << 10));
    }

    // There is no event for a new spare, so poll.
    let deadline = Instant::now() + MAX_WAIT;
    let mut until_deadline = (131..).take_while(|_| Instant::now() < deadline);
    assert!(until_deadline.any(|index| {
        log.append(next(index, 100));
        log.writer.stats().pool == 2
    }));
    log.close();
}

#[test]
fn trimmed_segments_are_recycled() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1)]);
    for index in 1..=60 {
        log.append(vec![entry(1, index, 1, index - 1, vec![1; 4000])]);
    }

    let retention = Retention {
        bytes: Some(20_000),
        limit_index: 60,
        ..Retention::default()
    };
    let point = log
        .index
        .offset_to_keep(1, retention)
        .expect("too much is kept");
    assert!(point.index >= 40 && point.index <= 55, "{point:?}");

    log.wait(|log| log.writer.stats().segments_unsealed == 1);
    log.append(vec![trim(1, point)]);
    log.checkpoint(vec![]);
    log.wait(|log| log.recycled >= 3);
    assert_eq!(log.read_all(1).len() as u64, 60 - point.index);

    for index in 61..=120 {
        log.append(vec![entry(1, index, 1, index - 1, vec![2; 4000])]);
    }
    assert_eq!(log.read_all(1).len() as u64, 120 - point.index);

    log.close();
    let log = Log::open(&options).expect("what was written");
    assert_eq!(log.groups[&1].trim, point);
    let entries = log.read_all(1);
    assert_eq!(entries.len() as u64, 120 - point.index);
    assert_eq!(entries[0].row.index, point.index + 1);
    log.close();
}

#[test]
fn a_segment_stays_while_a_plan_holds_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1)]);
    for index in 1..=20 {
        log.append(vec![entry(1, index, 1, index - 1, vec![index as u8; 8000])]);
    }

    let plan = log.index.plan(1, From::Index(1), 1);
    log.append(vec![trim(
        1,
        Trim {
            index: 19,
            term: 1,
            offset: 19,
        },
    )]);
    log.wait(|log| log.writer.stats().segments_unsealed == 1);
    log.checkpoint(vec![]);
    log.wait(|log| log.recycled >= 2);
    for index in 21..=80 {
        log.append(vec![entry(1, index, 1, index - 1, vec![0; 8000])]);
    }

    assert_eq!(
        log.reader.read(&plan).expect("the plan holds it")[0].bytes,
        vec![1; 8000]
    );
    log.close();
}

#[test]
fn long_tasks_are_split_and_long_records_are_not() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    let mut records = vec![create(1)];
    records.extend((1..=10).map(|index| entry(1, index, 1, index - 1, vec![1; 5000])));
    records.push(entry(1, 11, 1, 10, vec![2; 40_000]));
    log.append(records);
    assert_eq!(log.read_all(1).len(), 11);

    let rejected = log.writer.submit(vec![Task {
        records: vec![entry(1, 12, 1, 11, vec![0; 2 << 30])],
        token: 0,
    }]);
    assert_eq!(
        rejected.expect_err("it fits into no segment").reason,
        RejectReason::TooLarge
    );

    log.close();
    let log = Log::open(&options).expect("what was written");
    assert_eq!(log.read_all(1).len(), 11);
    log.close();
}

#[test]
fn out_of_sequence_records_stop_the_log() {
    let wrong = [
        vec![entry(9, 1, 1, 0, "no such group")],
        vec![create(1), entry(1, 2, 1, 0, "a gap")],
        vec![
            create(1),
            trim(
                1,
                Trim {
                    index: 5,
                    term: 1,
                    offset: 5,
                },
            ),
        ],
    ];
    for records in wrong {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut log = Log::open(&tiny_options(dir.path())).expect("an empty directory");
        log.append(records);
        assert!(log.failed.is_some());
        let rejected = log.writer.submit(vec![Task {
            records: vec![create(3)],
            token: 0,
        }]);
        // The thread may still be exiting, but it accepts nothing any more.
        if let Err(rejected) = rejected {
            assert_eq!(rejected.reason, RejectReason::Stopped);
        }
        log.close();
    }
}

#[test]
fn an_installed_snapshot_discards_earlier_entries() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    let old = (1..=9).map(|index| entry(1, index, 1, index - 1, vec![1; 6000]));
    log.append(std::iter::once(create(1)).chain(old).collect());

    let install = Record {
        index: 5,
        term: 3,
        base_offset: 5,
        ..Record::new(Kind::SnapshotInstall, 1, Bytes::from("s"))
    };
    log.append(vec![install]);
    log.append(vec![entry(1, 6, 3, 5, "after")]);
    assert_eq!(bodies(&log.read_all(1)), ["after"]);

    for with_checkpoint in [false, true] {
        if with_checkpoint {
            log.checkpoint(vec![]);
        }
        log.close();
        log = Log::open(&options).expect("what was written");
        assert_eq!(bodies(&log.read_all(1)), ["after"]);
        assert_eq!(log.groups[&1].snapshot.as_deref(), Some(&b"s"[..]));
        assert_eq!(
            log.groups[&1].trim,
            Trim {
                index: 5,
                term: 3,
                offset: 5
            }
        );
    }

    log.close();
}

#[test]
fn many_submits_share_a_sync() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1)]);

    let tokens: Vec<_> = (1..=500)
        .map(|index| log.submit(vec![entry(1, index, 1, index - 1, "x")]))
        .collect();
    let last = *tokens.last().expect("there are 500");
    log.wait(|log| log.is_done(last));

    let stats = log.writer.stats();
    assert_eq!(stats.records, 501);
    assert!(stats.frames < 501, "{} frames", stats.frames);
    assert_eq!(log.read_all(1).len(), 500);
    log.close();
}

#[test]
fn an_installed_snapshot_discards_sealed_entries_above_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1), create(2)]);
    for index in 1..=20 {
        log.append(vec![entry(1, index, 1, index - 1, vec![1; 9000])]);
    }

    // A reader keeps the dead segments from being recycled at the checkpoint.
    let reader = log.index.plan(1, From::Index(1), usize::MAX);
    let install = Record {
        index: 5,
        term: 3,
        base_offset: 5,
        ..Record::new(Kind::SnapshotInstall, 1, Bytes::from("s"))
    };
    log.append(vec![install]);
    for index in 1..=10 {
        log.append(vec![entry(2, index, 1, index - 1, vec![2; 9000])]);
    }

    log.wait(|log| log.writer.stats().segments_unsealed == 1);
    log.checkpoint(vec![]);
    log.close();
    drop(reader);

    let log = Log::open(&options).expect("what was written");
    assert_eq!(log.groups[&1].last_index, 5);
    assert_eq!(bodies(&log.read_all(1)).len(), 0);
    assert_eq!(log.read_all(2).len(), 10);
    log.close();
}

#[test]
fn a_destroyed_group_leaves_nothing_to_its_successor() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(vec![create(1), entry(1, 1, 1, 0, "old")]);
    log.checkpoint(vec![(1, Bytes::from("the old one's state"))]);
    log.append(vec![Record::new(Kind::GroupDestroy, 1, Bytes::new())]);
    log.append(vec![create(1)]);
    log.close();

    let log = Log::open(&options).expect("what was written");
    // The owner was given the old state, so it must be notified that this state is void.
    assert_eq!(log.seen.checkpointed.len(), 1);
    assert_eq!(log.seen.destroyed, [1]);
    assert_eq!(
        (log.groups[&1].last_index, &log.groups[&1].state),
        (0, &None)
    );
    log.close();
}

#[test]
fn superseding_entries_may_be_recycled_before_the_superseded_ones() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = tiny_options(dir.path());
    let mut log = Log::open(&options).expect("an empty directory");
    log.append((1..=3).map(create).collect());

    // Group 2 keeps the first segment, group 3 only fills them.
    for index in 1..=3 {
        log.append(vec![entry(2, index, 1, index - 1, vec![2; 12_000])]);
    }

    log.append(
        (1..=20)
            .map(|index| entry(1, index, 1, index - 1, "old"))
            .collect(),
    );

    let mut filled = 0;
    let mut fill_until = |log: &mut Log, segment: u64| {
        while log
            .index
            .row(3, filled)
            .is_none_or(|row| row.segment < segment)
        {
            filled += 1;
            log.append(vec![entry(3, filled, 1, filled - 1, vec![3; 6000])]);
        }
        filled
    };
    fill_until(&mut log, 2);
    log.append(
        (15..=16)
            .map(|index| entry(1, index, 2, index - 1, "new"))
            .collect(),
    );

    let filled = fill_until(&mut log, 3);
    let whole = |group, index, term| {
        let offset = index;
        trim(
            group,
            Trim {
                index,
                term,
                offset,
            },
        )
    };
    log.append(vec![whole(1, 16, 2), whole(3, filled, 1)]);
    log.wait(|log| log.writer.stats().segments_unsealed == 1);
    log.checkpoint(vec![]);
    log.wait(|log| log.recycled == 1);
    log.close();

    // The first segment still says that there are entries up to 20.
    let log = Log::open(&options).expect("nothing is missing");
    assert_eq!(log.groups[&1].last_index, 16);
    let extent = log.index.extent(1).expect("it is there");
    assert_eq!((extent.first_index, extent.last_index), (17, 16));
    assert_eq!(log.read_all(2).len(), 3);
    log.close();
}
