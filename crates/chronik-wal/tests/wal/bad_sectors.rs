//! Tests that one bad sector in any file costs at most the entries in it, and that nothing after the checkpoint is cut.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use chronik_wal::{From, GroupUid, IoMode, Kind, OpenError, Options, Record, Row, Visitor};

use crate::support::{Log, Seen, create, entry, tiny_options};

const BLOCK: usize = 4096;
const GROUPS: [GroupUid; 2] = [1, 2];
const ENTRIES: u64 = 40;
/// The checkpoint covers the entries up to this one.
const COVERED: u64 = 36;
/// Each of these begins a term, and replaces an entry of the term before.
const REPLACED: [u64; 2] = [10, 34];

fn options(dir: &Path) -> Options {
    Options {
        preallocated_segments: 0,
        io: IoMode::Buffered,
        read_bytes: 0,
        ..tiny_options(dir)
    }
}

fn term_of(index: u64) -> u64 {
    1 + REPLACED.iter().filter(|first| index >= **first).count() as u64
}

fn body(group: GroupUid, index: u64, term: u64) -> Vec<u8> {
    format!("{group}:{index:03}:{term} ")
        .repeat(300)
        .into_bytes()
}

/// An owner that knows its terms.
struct Terms;

impl Visitor for Terms {
    fn term(&self, _: GroupUid, index: u64) -> Option<u64> {
        (1..=COVERED).contains(&index).then(|| term_of(index))
    }

    fn entry(&mut self, _: GroupUid, _: &Row, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// Four sealed segments, and an active one with frames before and after the checkpoint. Each frame has two blocks and
/// an entry of each group. The last frame is a vote.
fn write_log(dir: &Path) -> Files {
    let options = Options {
        segment_bytes: 19 * BLOCK as u64,
        ..options(dir)
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(GROUPS.map(create).into());

    for index in 1..=ENTRIES {
        let stale = REPLACED.contains(&index).then(|| term_of(index) - 1);
        for term in stale.into_iter().chain([term_of(index)]) {
            log.append(
                GROUPS
                    .map(|group| entry(group, index, term, index - 1, body(group, index, term)))
                    .into(),
            );
        }
        if index == COVERED {
            log.wait(|log| log.writer.stats().segments_sealed == 4);
            log.checkpoint(vec![]);
        }
    }

    log.append(vec![Record::new(Kind::HardState, 1, Bytes::from("vote"))]);
    log.close();
    files_of(dir)
}

fn files_of(dir: &Path) -> Files {
    let entries = fs::read_dir(dir.join("wal")).expect("the log's directory");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let files = paths.filter_map(|path| Some((path.clone(), fs::read(path).ok()?)));
    files.collect()
}

fn restore(dir: &Path, files: &Files) {
    fs::remove_dir_all(dir.join("wal")).expect("the log's directory");
    fs::create_dir(dir.join("wal")).expect("the log's directory");
    for (path, bytes) in files {
        fs::write(path, bytes).expect("a file of the log");
    }
}

/// Starts the log, and returns the entries that cannot be read and those that the start reported. All others are right.
fn start(dir: &Path) -> Result<[Vec<(GroupUid, u64)>; 2], OpenError> {
    let recovered = chronik_wal::open(options(dir), &mut Terms)?;
    assert_eq!(recovered.groups[0].hard_state, Some(Bytes::from("vote")));
    let lost = recovered.lost.iter();
    let reported = lost.flat_map(|lost| {
        (lost.damage.index..=lost.damage.last_index).map(|index| (lost.group, index))
    });
    let mut reported: Vec<_> = reported.collect();
    reported.sort_unstable();

    let (writer, reader, index) = recovered.start::<(), _>(|_| ())?;
    let mut unreadable = Vec::new();
    for group in GROUPS {
        for at in 1..=ENTRIES {
            let read = |from| {
                let entries = reader.read(&index.plan_first(group, from)).ok()?;
                Some(entries[0].bytes.to_vec())
            };
            let found = read(From::Index(at));
            assert!(found == read(From::Offset(at - 1)), "offset {at}");
            match found {
                Some(bytes) => assert!(bytes == body(group, at, term_of(at)), "entry {at}"),
                None => unreadable.push((group, at)),
            }
        }
    }

    writer.close();
    Ok([unreadable, reported])
}

#[derive(Debug, Clone, Copy)]
enum Bad {
    Flipped,
    Zeroed,
    /// It has the block at the same position of another file.
    Misplaced,
}

fn damage(path: &Path, block: usize, bad: Bad, other: &[u8]) {
    let mut bytes = fs::read(path).expect("a file of the log");
    let sector = bytes.chunks_mut(BLOCK).nth(block).expect("a block");
    match bad {
        Bad::Flipped => sector[40] ^= 4,
        Bad::Zeroed => sector.fill(0),
        Bad::Misplaced => sector.copy_from_slice(&other[block * BLOCK..][..sector.len()]),
    }
    fs::write(path, bytes).expect("a file of the log");
}

fn segment(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("wal/{number:010}.seg"))
}

#[test]
fn a_bad_sector_in_any_file_costs_at_most_its_entries() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let files = write_log(dir);
    let sealed = segment(dir, 2);
    let active = segment(dir, 5);
    let other = &files[&segment(dir, 1)];
    let healed = [
        dir.join("wal/checkpoint"),
        dir.join("wal/checkpoint-copy.part"),
        sealed.with_extension("idx"),
        sealed.clone(),
        active.clone(),
    ];

    for bad in [Bad::Flipped, Bad::Zeroed, Bad::Misplaced] {
        for path in &healed {
            restore(dir, &files);
            damage(path, 0, bad, other);
            assert_eq!(start(dir).expect("it starts"), [[], []], "{bad:?} {path:?}");
            assert!(files_of(dir) == files, "{bad:?} {path:?} is not healed");
        }

        // The active segment has entries 34 to 40, the vote, and unused blocks.
        let covered = (1..=6).map(|block| (&active, block));
        for (path, block) in
            covered.chain([(&sealed, 1), (&sealed, 4), (&sealed, 18), (&active, 18)])
        {
            for has_index in [true, false] {
                restore(dir, &files);
                damage(path, block, bad, other);
                if !has_index {
                    fs::remove_file(sealed.with_extension("idx")).expect("it is there");
                }
                let what = format!("{bad:?} {path:?} block {block}");
                let [unreadable, reported] = start(dir).expect(&what);
                assert!(unreadable.len() <= 2, "{what}: {unreadable:?}");
                if path == &active || !has_index {
                    assert_eq!(unreadable, reported, "{what}");
                }
                assert_eq!(start(dir).expect(&what)[0], unreadable, "{what}");
            }
        }

        for block in 7..=14 {
            restore(dir, &files);
            damage(&active, block, bad, other);
            let before = files_of(dir);
            let error = start(dir).expect_err("a frame after the checkpoint");
            assert!(error.is_damage() && files_of(dir) == before, "{error}");
        }
    }
}

#[test]
fn placeholders_survive_the_sealing_of_their_segment() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    write_log(dir);

    // The frame that replaced entry 34.
    damage(&segment(dir, 5), 1, Bad::Zeroed, &[]);
    let [unreadable, _] = start(dir).expect("it starts");
    assert_eq!(unreadable, [(1, 34), (2, 34)]);

    let mut log = Log::open_with(&options(dir), &mut Terms).expect("it starts");
    log.append(vec![entry(1, ENTRIES + 1, 3, ENTRIES, vec![0; 15_000])]);
    log.wait(|log| log.index.row(1, ENTRIES).is_none());
    log.checkpoint(vec![]);
    log.close();
    assert_eq!(start(dir).expect("it starts"), [unreadable, vec![]]);
}

#[test]
fn a_missing_or_unreadable_file_costs_at_most_its_entries() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let files = write_log(dir);
    let sealed = segment(dir, 2);
    let index = sealed.with_extension("idx");
    for path in [
        &dir.join("wal/checkpoint"),
        &dir.join("wal/checkpoint-copy.part"),
        &index,
    ] {
        for is_unreadable in [false, true] {
            fs::remove_file(path).expect("it is there");
            if is_unreadable {
                // Reading it fails with EIO.
                std::os::unix::fs::symlink("/proc/self/mem", path).expect("a link");
            }
            assert_eq!(start(dir).expect("it starts"), [[], []]);
            assert!(files_of(dir) == files, "{path:?} is not healed");
        }
    }

    let lost = GROUPS
        .iter()
        .flat_map(|group| (9..=16).map(|index| (*group, index)));
    let lost = Vec::from_iter(lost);
    for path in [&sealed, &index] {
        fs::remove_file(path).expect("it is there");
        assert_eq!(start(dir).expect("it starts"), [lost.clone(), lost.clone()]);
    }

    restore(dir, &files);
    fs::remove_file(segment(dir, 5)).expect("it is there");
    assert!(start(dir).expect_err("it had a vote").is_damage());
}

#[test]
fn a_read_rebuilds_a_damaged_index_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let files = write_log(dir.path());
    let mut log = Log::open(&options(dir.path())).expect("an intact log");
    for bad in [Bad::Zeroed, Bad::Misplaced] {
        let index = segment(dir.path(), 2).with_extension("idx");
        damage(&index, 0, bad, &files[&segment(dir.path(), 1)]);
        assert_eq!(log.read_all(1).len() as u64, ENTRIES);
        assert!(fs::read(&index).expect("the index file") == files[&index]);
    }

    log.wait(|log| log.healed == 2);
    log.close();
}

#[test]
fn the_newer_copy_of_the_checkpoint_replaces_the_older() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let old = write_log(dir.path());
    let mut log = Log::open(&options(dir.path())).expect("an intact log");
    log.checkpoint(vec![]);
    log.close();

    let new = files_of(dir.path());
    for name in ["wal/checkpoint", "wal/checkpoint-copy.part"] {
        let path = dir.path().join(name);
        fs::write(&path, &old[&path]).expect("a copy");
        assert_eq!(start(dir.path()).expect("it starts"), [[], []]);
        assert!(files_of(dir.path()) == new);
    }
}

#[test]
fn an_empty_active_segment_gets_a_new_header() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let files = write_log(dir.path());
    // A recycled file, with the frames of its earlier use.
    let recycled = segment(dir.path(), 6);
    fs::write(&recycled, &files[&segment(dir.path(), 1)]).expect("a segment");
    damage(&recycled, 0, Bad::Zeroed, &[]);
    for _ in 0..2 {
        assert_eq!(start(dir.path()).expect("it starts"), [[], []]);
    }
}

#[test]
fn a_bad_sector_in_a_cold_file_costs_its_block_and_a_check_finds_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    let other = write_log(dir)
        .remove(&segment(dir, 1))
        .expect("a segment")
        .repeat(3);
    let mut log = Log::open(&options(dir)).expect("an intact log");
    log.takes_due_checkpoints = true;
    log.move_to_cold(1, COVERED);
    log.checkpoint(vec![]);
    log.close();

    let only_child = |path: PathBuf| {
        let entry = fs::read_dir(path).expect("a directory").next();
        entry.expect("one entry").expect("an entry").path()
    };
    let file = only_child(only_child(dir.join("cold")));
    let whole = fs::read(&file).expect("a cold file");
    let check = || {
        let log =
            chronik_wal::open_read_only(&options(dir), &mut Seen::default()).expect("it opens");
        assert!(log.problems.is_empty() && log.check_cold().all(|file| file.is_ok()));
        log.entries(1).flatten().count() as u64
    };

    assert_eq!(
        (start(dir).expect("it starts"), check()),
        ([vec![], vec![]], ENTRIES)
    );

    let moved = Vec::from_iter((1..=COVERED).map(|index| (1, index)));
    for bad in [Bad::Flipped, Bad::Zeroed, Bad::Misplaced] {
        for block in [0, 5] {
            damage(&file, block, bad, &other);
            assert_eq!(start(dir).expect("it starts")[0], moved, "{bad:?} {block}");
            assert_eq!(check(), ENTRIES - COVERED);
            fs::write(&file, &whole).expect("a cold file");
        }
    }

    fs::remove_dir_all(dir.join("wal")).expect("the log's directory");
    assert!(
        start(dir)
            .expect_err("only cold files are left")
            .is_damage()
    );
}
