//! Checks this process's access to a data directory, and removes that of group and others. New files get none, by the umask.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{Access, access};
use rustix::io::Errno;
use tracing::warn;

use super::{
    COLD_DIR, DataDirError, LOG_DIR, RESTORED_FILE, SCRUB_FILE, SNAPSHOTS_DIR, identity, lock,
};

const GROUP_AND_OTHERS: u32 = 0o077;
/// Marks a directory that is shared on purpose, like `/tmp`.
const STICKY: u32 = 0o1000;

/// Fails if permissions keep this process from writing in the directory, or from creating it. Changes nothing.
pub fn check_writable(directory: &Path) -> Result<(), DataDirError> {
    let nearest = directory.ancestors().find(|path| path.exists());
    let needs = [
        (
            nearest.unwrap_or(Path::new(".")).to_owned(),
            Access::EXEC_OK,
        ),
        (directory.join(lock::FILE), Access::READ_OK),
        (directory.join(LOG_DIR), Access::EXEC_OK),
    ];

    for (path, also) in needs {
        if access(&path, Access::WRITE_OK | also) == Err(Errno::ACCESS)
            && let Ok(metadata) = fs::metadata(&path)
        {
            return Err(DataDirError::NotWritable {
                path: directory.to_owned(),
                denied: path,
                owner: metadata.uid(),
                mode: metadata.mode() & 0o777,
                user: rustix::process::geteuid().as_raw(),
            });
        }
    }

    Ok(())
}

/// Restricts the directory and what the server keeps in it. Other files in it, and files of other users, are left
/// alone.
pub(super) fn restrict(directory: &Path) {
    let own_entries = [
        identity::FILE,
        identity::COPY,
        lock::FILE,
        RESTORED_FILE,
        SCRUB_FILE,
        LOG_DIR,
        SNAPSHOTS_DIR,
    ];
    let mut entries = Vec::from(own_entries.map(|name| directory.join(name)));

    // A start must not visit every cold file, and a private directory hides them all.
    let cold = directory.join(COLD_DIR);
    if fs::metadata(&cold).is_ok_and(|cold| cold.mode() & GROUP_AND_OTHERS != 0) {
        entries.push(cold);
    }

    let mut existing = entries.iter().filter(|path| path.exists());
    let restricted =
        restrict_one(directory).and_then(|()| existing.try_for_each(|path| restrict_tree(path)));
    if let Err(error) = restricted {
        warn!(directory = %directory.display(), %error, "cannot restrict the permissions of the data directory; other users may be able to read it");
    }
}

fn restrict_tree(path: &Path) -> io::Result<()> {
    restrict_one(path)?;
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if !entry.file_type()?.is_symlink() {
                restrict_tree(&entry.path())?;
            }
        }
    }
    Ok(())
}

fn restrict_one(path: &Path) -> io::Result<()> {
    let metadata = fs::metadata(path)?;
    let mode = metadata.mode();
    let is_own = metadata.uid() == rustix::process::geteuid().as_raw();
    if is_own && mode & GROUP_AND_OTHERS != 0 && mode & STICKY == 0 {
        fs::set_permissions(path, fs::Permissions::from_mode(mode & !GROUP_AND_OTHERS))?;
    }
    Ok(())
}
