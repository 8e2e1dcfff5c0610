//! Tests that the scrubber and the mover find damage, and that a replacement repairs or skips exactly that.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use chronik_wal::{
    Damage, FileId, From, GroupUid, Options, ReplaceError, Replacement, Rewritten, Row, Trim,
};

use crate::support::{
    Log, assert_filled, files_below, fill, filled_body, open_cold, tiny_options, trim,
};

fn options(dir: &Path) -> Options {
    Options {
        read_bytes: 0,
        ..tiny_options(dir)
    }
}

fn overwrite(path: &Path, position: u64) {
    let file = fs::File::options().write(true).open(path);
    file.and_then(|file| file.write_all_at(b"rot", position))
        .expect("a file of the log");
}

/// Returns the damaged entries in all files, and the files with other damage.
fn scrub(log: &Log) -> (Vec<(GroupUid, Damage)>, Vec<FileId>) {
    let store = log.writer.cold_store();
    let mut damage = Vec::new();
    let mut files = Vec::new();
    for (file, _) in store.list_files().expect("it runs") {
        let mut held = store.scrub(file).expect("it runs");
        while let Some(step) = held
            .as_mut()
            .and_then(|scrub| scrub.step().expect("resources"))
        {
            damage.extend(step.damage);
            files.extend(step.file_damage.map(|damage| damage.file));
        }
    }

    (damage, files)
}

/// Supplies the entries that a peer would have, or skips them. Returns the damaged offsets.
fn complete(mut replacement: Replacement, group: GroupUid, has_peer: bool) -> Vec<(u64, u64)> {
    let mut offsets = Vec::new();
    while let Err(error) = replacement.copy_through(u64::MAX, &mut |_, _| Rewritten::Unchanged) {
        let ReplaceError::Damaged(damage) = error else {
            panic!("{error}");
        };

        offsets.push((damage.first_offset, damage.next_offset));
        let row = |index| Row {
            index,
            base_offset: index - 1,
            max_ts: index.cast_signed(),
            term: 1,
            segment: 0,
            position: 0,
            len: 0,
            record_count: 1,
            flags: 0,
            version: 0,
        };

        assert!(
            replacement
                .put(&row(damage.index + 1), b"out of order")
                .is_err()
        );

        let mut indexes = damage.index..=damage.last_index;
        let written = if has_peer {
            indexes.try_for_each(|index| replacement.put(&row(index), &filled_body(group, index)))
        } else {
            replacement.erase_through(damage.last_index, 1, damage.next_offset)
        };
        written.expect("they are in order");
    }

    replacement.commit(None).expect("the group is unchanged");
    offsets
}

#[test]
fn a_damaged_block_and_a_missing_directory_are_repaired() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1]);
    fill(&mut log, &[1], 400);
    log.move_to_cold(1, 400);
    log.checkpoint(vec![]);
    assert_eq!(scrub(&log), (vec![], vec![]));
    let path = files_below(&dir.path().join("cold")).remove(0);
    overwrite(&path, 1_200_000);
    let (group, damage) = scrub(&log).0.remove(0);
    assert!(damage.index > 200 && damage.last_index < 400, "{damage:?}");
    assert_eq!(log.index.locate(group, &damage).as_ref(), Some(&damage));
    let store = log.writer.cold_store();
    let replacement = store.repair(1, damage.index).expect("a file");
    assert!(matches!(store.repair(1, 1), Err(ReplaceError::Busy)));
    assert_eq!(
        complete(replacement, 1, true),
        [(damage.index - 1, damage.last_index)]
    );
    log.tick_until(|_| !path.exists());
    assert_eq!(log.index.locate(group, &damage), None);
    assert_filled(&log, 1, 1..=400);
    log.close();

    fs::remove_dir_all(dir.path().join("cold")).expect("it is there");
    let mut log = open_cold(&options(dir.path()), &[]);
    let replacement = log.writer.cold_store().replace(1, 0..=u64::MAX);
    assert_eq!(complete(replacement.expect("a file"), 1, true), [(0, 400)]);
    log.wait(|log| log.replaced == 1);
    assert_filled(&log, 1, 1..=400);
    log.close();
}

#[test]
fn damage_in_the_wal_holds_back_only_its_group_until_it_is_repaired_or_skipped() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1, 2]);
    fill(&mut log, &[1, 2], 30);
    let rows = Vec::from_iter(log.read_all(1).iter().map(|entry| entry.row));
    for row in [rows[9], rows[10], rows[12], rows[29]] {
        let path = dir.path().join(format!("wal/{:010}.seg", row.segment));
        overwrite(&path, u64::from(row.position) + 100);
    }
    log.wait(|log| log.writer.stats().segments_unsealed == 1);
    let found = scrub(&log).0;
    log.writer
        .move_to_cold(vec![(1, 29), (2, 30)])
        .expect("not full");
    log.wait(|log| log.index.cold_index(2) == 30 && !log.damaged.is_empty());
    assert_eq!(log.damaged, found);
    assert_eq!(log.index.cold_index(1), 9);
    assert_filled(&log, 2, 1..=30);

    let store = log.writer.cold_store();
    let repair = |log: &mut Log, index, has_peer| {
        let store = store.clone();
        let thread = std::thread::spawn(move || {
            complete(store.repair(1, index).expect("damage"), 1, has_peer)
        });
        log.tick_until(|_| thread.is_finished());
        thread.join().expect("no panic")
    };
    assert_eq!(repair(&mut log, 13, true), [(9, 11)]);
    assert_eq!(repair(&mut log, 13, false), [(12, 13)]);
    log.writer.move_to_cold(vec![(1, 30)]).expect("not full");
    log.append(vec![]);
    assert_eq!(repair(&mut log, 30, true), [(29, 30)]);
    log.wait(|log| log.replaced == 3);
    assert_eq!(log.index.locate(1, &found[0].1), None);
    log.close();
    let log = open_cold(&options(dir.path()), &[]);
    assert_eq!(log.read_all(1).len(), 30);
    let served = log.read(1, From::Offset(0), usize::MAX);
    assert!(
        served
            .iter()
            .map(|entry| entry.row.index)
            .eq((1..=30).filter(|index| *index != 13))
    );
    assert_eq!(scrub(&log), (vec![], vec![]));
    log.close();
}

#[test]
fn a_segment_with_a_damaged_header_is_drained_and_uncommitted_entries_are_not_repaired() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1]);
    fill(&mut log, &[1], 20);
    let begun = log.writer.cold_store().repair(1, 20);
    assert!(matches!(begun, Err(ReplaceError::Uncommitted)));

    log.wait(|log| log.writer.stats().segments_sealed == 1);
    let path = dir.path().join("wal/0000000001.seg");
    overwrite(&path, 20);
    assert_eq!(scrub(&log), (vec![], vec![FileId::Segment(1)]));

    log.tick_until(|_| !path.exists());
    assert_filled(&log, 1, 1..=20);
    log.close();
}

#[test]
fn a_scrub_ignores_damage_in_the_trimmed_part_of_a_cold_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut log = open_cold(&options(dir.path()), &[1]);
    fill(&mut log, &[1], 200);
    log.move_to_cold(1, 200);
    log.checkpoint(vec![]);
    overwrite(&files_below(&dir.path().join("cold"))[0], 10_000);

    let (_, damage) = scrub(&log).0.remove(0);
    let index = damage.last_index;
    let term = 1;
    let offset = index;
    log.append(vec![trim(
        1,
        Trim {
            index,
            term,
            offset,
        },
    )]);
    assert_eq!(scrub(&log), (vec![], vec![]));
    assert_filled(&log, 1, index + 1..=200);
    log.close();
}
