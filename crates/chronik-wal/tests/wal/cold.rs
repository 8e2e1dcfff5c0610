//! Tests when entries move to cold files, how those are read and deleted, and what may happen during a round.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use bytes::Bytes;
use chronik_wal::{
    From, Kind, MovePolicy, Options, Plan, Record, Retention, Rewritten, Stage, StageHook, Trim,
};

use crate::support::{
    Log, MAX_WAIT, assert_filled, bytes_below, create, entry, files_below, fill, open_cold,
    tiny_options, trim,
};

const KEEP_BYTES: u64 = 512 << 10;

fn options(dir: &Path) -> Options {
    Options {
        keep_bytes: KEEP_BYTES,
        ..tiny_options(dir)
    }
}

fn through(index: u64) -> Trim {
    Trim {
        index,
        term: 1,
        offset: index,
    }
}

fn cold_files(dir: &Path) -> usize {
    files_below(&dir.join("cold")).len()
}

/// Stops the mover once, when one of its rounds has synced its files.
struct Gate {
    reached: Receiver<()>,
    _open_on_drop: SyncSender<()>,
}

impl Gate {
    fn in_round(number: usize, options: &mut Options) -> Self {
        let (arrive, reached) = sync_channel(1);
        let (_open_on_drop, opened) = sync_channel(0);
        let state = Mutex::new((0, opened));
        options.on_stage = StageHook::new(move |stage| {
            if stage == Stage::Synced {
                let (rounds, opened) = &mut *state.lock().expect("no panic");
                *rounds += 1;
                if *rounds == number && arrive.send(()).is_ok() {
                    let _ = opened.recv_timeout(MAX_WAIT);
                }
            }
        });
        Self {
            reached,
            _open_on_drop,
        }
    }

    fn wait(&self, log: &mut Log) {
        log.tick_until(|_| self.reached.try_recv().is_ok());
    }
}

#[test]
fn retention_unlinks_whole_files_and_lookups_respect_a_trim_inside_one() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1]);
    let policy = MovePolicy {
        file_span_ms: Some(9),
        ..MovePolicy::default()
    };
    log.policies.insert(1, policy);
    fill(&mut log, &[1], 40);
    log.checkpoint(vec![]);
    log.move_to_cold(1, 40);
    fill(&mut log, &[1], 2);
    let ends = Vec::from_iter(log.index.cold_files(1).map(|file| file.last_index));
    assert_eq!(
        (ends, log.index.bytes(1)),
        (vec![10, 20, 30, 40], 42 * 3840)
    );
    let retention = Retention {
        oldest_ts: Some(25),
        limit_index: 42,
        ..Retention::default()
    };
    assert_eq!(log.index.offset_to_keep(1, retention), Some(through(20)));

    let slow_reader = log.index.plan_first(1, From::Index(1));
    log.append(vec![trim(1, through(25))]);
    log.tick_until(|_| cold_files(dir.path()) == 3);
    assert_eq!(log.reader.read(&slow_reader).expect("it is held").len(), 1);
    drop(slow_reader);
    log.tick_until(|_| cold_files(dir.path()) == 2);

    for _ in 0..2 {
        assert_filled(&log, 1, 26..=42);
        assert_eq!(log.index.bytes(1), 17 * 3840);
        let index_of =
            |plan: Option<Plan>| Some(log.reader.read(&plan?).expect("intact").first()?.row.index);
        for (ts, index) in [(0, Some(26)), (33, Some(33)), (41, Some(41)), (43, None)] {
            assert_eq!(
                index_of(log.index.first_at_or_after_timestamp(1, 0, ts)),
                index
            );
        }

        assert_eq!(index_of(log.index.max_timestamp(1, 0)), Some(42));
        assert_eq!(
            log.index.plan_first(1, From::Offset(0)).first_timestamp(),
            Some(26)
        );

        let mut visited = 0;
        let plan = log.index.plan(1, From::Index(0), usize::MAX);
        let read = log.reader.each(&plan, &mut |_| {
            visited += 1;
            ControlFlow::Continue(())
        });
        assert!(read.is_ok() && visited == 17);
        log.close();
        log = open_cold(&options(dir.path()), &[]);
    }
    log.move_to_cold(1, 42);
    log.append(vec![entry(1, 43, 1, 42, "older")]);
    let newest = log.index.max_timestamp(1, 0).expect("there are entries");
    let newest = log.reader.read(&newest).expect("intact");
    assert_eq!(
        Vec::from_iter(newest.iter().map(|entry| entry.row.index)),
        [42]
    );
    log.close();
}

#[test]
fn timestamps_that_race_ahead_do_not_get_a_file_for_each_entry() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&tiny_options(dir.path()), &[1]);
    let policy = MovePolicy {
        file_span_ms: Some(0),
        ..MovePolicy::default()
    };
    log.policies.insert(1, policy);
    log.checkpoint(vec![]);
    fill(&mut log, &[1], 50);
    log.move_to_cold(1, 50);
    assert_eq!(log.index.cold_files(1).count(), 9);
    assert_filled(&log, 1, 1..=50);
    log.close();
}

#[test]
fn an_uncommitted_entry_pins_its_segment_until_it_is_committed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1, 2]);
    log.append(vec![entry(2, 1, 1, 0, "a"), entry(2, 2, 1, 1, "b")]);
    log.commit(2, 1);
    fill(&mut log, &[1], 200);
    log.tick_until(|log| log.writer.stats().wal_bytes <= KEEP_BYTES + (64 << 10));

    let stats = log.writer.stats();
    assert_eq!((stats.pinned_segments, stats.pinned_by), (1, Some(2)));
    assert_eq!(log.index.cold_index(2), 1);
    log.commit(2, 2);
    log.tick_until(|log| log.index.cold_index(2) == 2 && log.writer.stats().pinned_segments == 0);
    log.checkpoint(vec![]);
    log.append(vec![entry(
        2,
        2,
        2,
        1,
        "a committed entry is never replaced",
    )]);
    assert!(log.failed.is_some());
    log.close();
}

#[test]
fn a_deletion_frees_its_space_on_an_idle_log_within_its_window() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&tiny_options(dir.path()), &[1, 2, 3]);
    fill(&mut log, &[1, 2, 3], 100);
    log.checkpoint(vec![]);
    assert_eq!(log.writer.stats().rounds, 0);

    let destroy = |group| Record::new(Kind::GroupDestroy, group, Bytes::new());
    log.append(vec![destroy(1), destroy(2)]);

    // What remains is the active segment, three spares, and the ballast of up to two segments. A fourth spare may have
    // been half written when the recycled ones made it unnecessary.
    log.tick_until(|_| bytes_below(dir.path()) < 100 * 3840 * 13 / 10 + 7 * (64 << 10));
    assert_filled(&log, 3, 1..=100);
    log.append(vec![destroy(3)]);
    log.tick_until(|_| cold_files(dir.path()) == 0);
    log.close();
}

#[test]
fn a_round_leaves_nothing_to_a_log_that_begins_meanwhile() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut options = tiny_options(dir.path());
    let gate = Gate::in_round(2, &mut options);
    let groups = [1, 2, 3, 4, 5];
    let mut log = open_cold(&options, &groups);
    for index in [5, 10] {
        fill(&mut log, &groups, 5);
        let all = groups.map(|group| (group, index));
        log.writer.move_to_cold(all.into()).expect("not full");
        log.wait(|log| log.index.cold_index(1) >= 5);
    }

    gate.wait(&mut log);
    let install = Record {
        kind: Kind::SnapshotInstall,
        ..trim(1, through(2))
    };
    log.append(vec![
        install,
        Record::new(Kind::GroupDestroy, 2, Bytes::new()),
    ]);

    // One trim removes the file that grows, the other ends inside it.
    log.append(vec![create(2), trim(3, through(7)), trim(4, through(3))]);
    for (group, first) in [(1, 3), (2, 1)] {
        log.append(
            (first..=12)
                .map(|index| entry(group, index, 2, index - 1, "new"))
                .collect(),
        );
    }

    // A replacement neither waits for the round nor fails because of it.
    let mut replacement = log.writer.cold_store().replace(5, 0..=5).expect("a file");
    drop(gate);
    log.wait(|log| (3..=5).all(|group| log.index.cold_index(group) == 10));

    let copied = replacement.copy_through(5, &mut |_, _| Rewritten::Unchanged);
    copied
        .and_then(|()| replacement.commit(Some(5)))
        .expect("its file has not grown");
    log.wait(|log| log.replaced == 1);
    log.tick_until(|_| cold_files(dir.path()) == 4);

    for _ in 0..2 {
        for (group, entries) in [(1, 10), (2, 12)] {
            let found = log.read_all(group);
            assert!(found.len() == entries && found.iter().all(|entry| entry.bytes == "new"));
        }
        for (group, first) in [(3, 8), (4, 4), (5, 1)] {
            assert_filled(&log, group, first..=10);
        }
        assert_eq!(log.index.clean_offset(5), 5);
        log.close();
        log = open_cold(&options, &[]);
    }

    let merged = log.writer.cold_store().replace(5, 0..=10);
    merged
        .and_then(|files| files.commit(None))
        .expect("two files");
    log.wait(|log| log.replaced == 1);
    assert_eq!(
        (log.index.cold_files(5).count(), log.index.clean_offset(5)),
        (1, 5)
    );
    log.close();
}

#[test]
fn producers_are_slowed_while_the_backlog_grows() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut options = options(dir.path());
    let gate = Gate::in_round(1, &mut options);
    let mut log = open_cold(&options, &[1]);
    fill(&mut log, &[1], 160);
    gate.wait(&mut log);
    assert_eq!(log.writer.rate_limit(), None);

    fill(&mut log, &[1], 200);
    log.tick_until(|log| log.writer.rate_limit().is_some());
    drop(gate);
    log.tick_until(|log| log.writer.rate_limit().is_none());
    log.close();
}

#[test]
fn a_start_discards_unknown_files_and_unrecorded_bytes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1]);
    fill(&mut log, &[1], 5);
    log.move_to_cold(1, 5);
    log.checkpoint(vec![]);
    log.close();

    let cold = dir.path().join("cold");
    let file = files_below(&cold).remove(0);
    let bytes = fs::read(&file).expect("the file");
    fs::write(&file, bytes.repeat(2)).expect("a longer file");
    fs::write(file.with_file_name(format!("{:020}-2", 6)), "unknown").expect("a file");

    let mut log = open_cold(&options(dir.path()), &[]);
    log.tick_until(|_| bytes_below(&cold) == bytes.len() as u64);
    assert_filled(&log, 1, 1..=5);
    log.close();
}
