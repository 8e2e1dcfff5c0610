//! Tests that a deletion frees a full disk although every segment still has live entries.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use chronik_wal::{Kind, Options, Record};

use crate::support::{Log, assert_filled, bytes_below, create, entry, fill, tiny_options};

const DIRECTORY: &str = "CHRONIK_WAL_TEST_SMALL_DISK";
const DISK_BYTES: u64 = 8 << 20;

/// It runs itself again in a mount namespace, in which the directory is a small file system.
#[test]
#[ignore = "full: it needs user namespaces"]
#[expect(
    clippy::disallowed_methods,
    reason = "a test process has no configuration"
)]
fn a_deletion_empties_a_full_disk() {
    if let Ok(dir) = std::env::var(DIRECTORY) {
        // A sixth of the entries is within the usual bound on waste.
        for groups in [3, 6] {
            let dir = Path::new(&dir).join("data");
            fill_and_delete(&dir, &Vec::from_iter(1..=groups));
            std::fs::remove_dir_all(dir).expect("the log is closed");
        }
        for scenario in [
            delete_after_reducing_segments,
            delete_behind_dense_segments,
            report_a_move_without_space,
        ] {
            let dir = Path::new(&dir).join("data");
            scenario(&dir);
            std::fs::remove_dir_all(dir).expect("the log is closed");
        }
        return start_among_spares(Path::new(&dir));
    }

    let dir = tempfile::tempdir().expect("a temporary directory");
    let script =
        format!(r#"mount -t tmpfs -o size={DISK_BYTES} tmpfs "${DIRECTORY}" && exec "$@""#);
    let status = Command::new("unshare")
        .args(["--map-root-user", "--mount", "sh", "-c", &script, "sh"])
        .arg(std::env::current_exe().expect("a test has a program"))
        .args([
            "--ignored",
            "--exact",
            "full_disk::a_deletion_empties_a_full_disk",
        ])
        .env(DIRECTORY, dir.path())
        .status();
    assert!(status.expect("unshare is installed").success());
}

/// Without checkpoints nothing moves, so the whole disk fills with segments, and only the ballast has space for a round.
fn fill_and_delete(dir: &Path, groups: &[u64]) {
    let options = Options {
        segment_bytes: 256 << 10,
        ..tiny_options(dir)
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append(groups.iter().copied().map(create).collect());

    let entries = fill_disk(&mut log, groups);
    let group_bytes = entries * 3840;
    assert!(
        group_bytes * groups.len() as u64 > DISK_BYTES / 2,
        "{entries} entries"
    );
    log.takes_due_checkpoints = true;
    log.append(vec![Record::new(Kind::GroupDestroy, 1, Bytes::new())]);
    log.tick_until(|log| log.writer.writable_bytes() > group_bytes / 3);
    assert_filled(&log, 2, 1..=entries);
    log.close();
}

/// Returns how many entries each group has got.
fn fill_disk(log: &mut Log, groups: &[u64]) -> u64 {
    let mut entries = 0;
    while !log.writer.is_disk_full() {
        log.tick_until(|log| log.writer.is_disk_full() || log.writer.writable_bytes() > 0);
        if log.writer.writable_bytes() > 0 {
            fill(log, groups, 1);
            entries += 1;
        }
    }
    entries
}

/// The oldest segments hold much more than a new one.
fn delete_after_reducing_segments(dir: &Path) {
    let groups = [1, 2, 3];
    let large = Options {
        segment_bytes: 1 << 20,
        ..tiny_options(dir)
    };
    let mut log = Log::open(&large).expect("an empty directory");
    log.append(groups.map(create).to_vec());
    fill(&mut log, &groups, 200);
    log.close();

    let mut log = Log::open(&tiny_options(dir)).expect("nothing is damaged");
    let entries = 200 + fill_disk(&mut log, &groups);
    log.takes_due_checkpoints = true;
    log.append(vec![Record::new(Kind::GroupDestroy, 1, Bytes::new())]);
    log.tick_until(|log| log.writer.writable_bytes() > DISK_BYTES / 16);
    assert_filled(&log, 2, 1..=entries);
    log.close();
}

/// Group 1 has filled the disk only recently, and moving the older segments takes more space than it frees.
fn delete_behind_dense_segments(dir: &Path) {
    const OLD_ENTRIES: u64 = 15;
    let options = Options {
        segment_bytes: 256 << 10,
        frame_max: 252 << 10,
        ..tiny_options(dir)
    };
    let mut log = Log::open(&options).expect("an empty directory");
    log.append((1..=30).map(create).collect());

    // Each frame fills a segment, and each entry is a little longer than two sectors.
    for index in 1..=OLD_ENTRIES {
        let entries = (2..=30).map(|group| entry(group, index, 1, index - 1, vec![7; 8400]));
        log.append(entries.collect());
    }

    // A few bytes of every old group keep each new segment alive.
    let mut index = OLD_ENTRIES;
    while !log.writer.is_disk_full() {
        log.tick_until(|log| log.writer.is_disk_full() || log.writer.writable_bytes() > 0);
        if log.writer.writable_bytes() > 0 {
            fill(&mut log, &[1], 8);
            index += 1;
            let entries = (2..=30).map(|group| entry(group, index, 1, index - 1, vec![7]));
            log.append(entries.collect());
        }
    }
    for group in 2..=30 {
        log.commit(group, index);
    }

    log.takes_due_checkpoints = true;
    log.append(vec![Record::new(Kind::GroupDestroy, 1, Bytes::new())]);
    log.tick_until(|log| {
        log.writer.writable_bytes() > DISK_BYTES / 16 && log.index.cold_index(2) > OLD_ENTRIES
    });
    assert_eq!(log.read_all(2).len() as u64, index);
    log.close();
}

/// The ballast is not spent on a move that frees nothing.
fn report_a_move_without_space(dir: &Path) {
    let mut log = Log::open(&tiny_options(dir)).expect("an empty directory");
    log.append(vec![create(1)]);
    fill(&mut log, &[1], 30);
    log.tick_until(|log| log.writer.stats().segments_unsealed == 1);

    let other_file = dir.join("other");
    std::fs::write(&other_file, vec![0; 16 << 20]).expect_err("the disk is smaller");
    log.writer
        .move_to_cold(vec![(1, 10)])
        .expect("the queue is not full");
    log.tick_until(|log| log.writer.stats().failed_rounds > 0);

    std::fs::remove_file(other_file).expect("it was created");
    log.tick_until(|log| log.index.cold_index(1) >= 10);
    log.close();
}

/// An earlier process kept the segments of its rounds as spares, and has spent its ballast.
fn start_among_spares(dir: &Path) {
    let options = tiny_options(dir);
    Log::open(&options).expect("an empty directory").close();
    let pool = dir.join("wal/pool");
    let _ = std::fs::remove_file(pool.join("ballast"));
    let zeros = vec![0; 64 << 10];
    for name in 100.. {
        if std::fs::write(pool.join(format!("{name:010}.spare")), &zeros).is_err() {
            break;
        }
    }

    let mut log = Log::open(&options).expect("nothing is damaged");
    log.tick_until(|log| !log.writer.is_disk_full() && bytes_below(dir) < DISK_BYTES / 2);
    log.close();
}
