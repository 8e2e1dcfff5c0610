//! Tests that a deletion frees a full disk although every segment still has live entries.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use chronik_wal::{Kind, Options, Record};

use crate::support::{Log, assert_filled, bytes_below, create, fill, tiny_options};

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

    let mut entries = 0;
    while !log.writer.is_disk_full() {
        log.tick_until(|log| log.writer.is_disk_full() || log.writer.writable_bytes() > 0);
        if log.writer.writable_bytes() > 0 {
            fill(&mut log, groups, 1);
            entries += 1;
        }
    }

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
