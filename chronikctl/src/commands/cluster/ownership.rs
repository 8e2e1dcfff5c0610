//! Keeps `cluster up`, `down` and `reset` away from files that they have not created or that another process uses.

use std::fs::{self, File, TryLockError};
use std::path::Path;

use chronik_admin::Code;

use crate::exit::Failure;

/// Keeps other commands from changing a cluster until the returned file is dropped. Two of them would overwrite each
/// other's pids in the description, and leave nodes running that no command can find.
pub(super) fn lock_directory(directory: &Path) -> Result<File, Failure> {
    let cannot_lock = |error: std::io::Error| {
        let message = format!("cannot lock {}: {error}", directory.display());
        Failure::new(Code::Internal, message)
    };

    let file = File::open(directory).map_err(cannot_lock)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(error)) => Err(cannot_lock(error)),
        Err(TryLockError::WouldBlock) => {
            let message = format!(
                "another chronikctl is changing the cluster in {}",
                directory.display()
            );
            Err(Failure::new(Code::Blocked, message)
                .hint("repeat this command when that one has ended"))
        }
    }
}

/// Refuses a file that a new cluster would overwrite, or that its reset would delete.
pub(super) fn check_absent(file: &Path) -> Result<(), Failure> {
    if file.exists() {
        return Err(describe_foreign(file));
    }
    Ok(())
}

/// The same for the files in a directory, which need not exist.
pub(super) fn check_empty(directory: &Path) -> Result<(), Failure> {
    if fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(describe_foreign(directory));
    }
    Ok(())
}

fn describe_foreign(path: &Path) -> Failure {
    let message = format!(
        "{} already exists, and is not known to belong to a local cluster",
        path.display()
    );
    Failure::new(Code::AlreadyExists, message)
        .hint("move it away, or choose another directory with --data-dir")
}

/// Fails if a server runs on a data directory, for example one that was started by hand.
pub(super) fn check_no_server(data: &Path) -> Result<(), Failure> {
    let Some(pid) = find_lock_holder(&data.join("lock")) else {
        return Ok(());
    };
    let message = format!("process {pid} still uses {}", data.display());
    Err(Failure::new(Code::Blocked, message).hint("stop that process, and repeat this command"))
}

fn find_lock_holder(lock: &Path) -> Option<u32> {
    let pid: u32 = fs::read_to_string(lock).ok()?.trim().parse().ok()?;

    // An exiting process loses its command line a moment before it releases its locks.
    if fs::read(format!("/proc/{pid}/cmdline")).ok()?.is_empty() {
        return None;
    }

    let file = File::open(lock).ok()?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Some(pid),
        _ => None,
    }
}
