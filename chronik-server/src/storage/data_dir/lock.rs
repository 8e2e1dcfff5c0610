//! The lock of a data directory. The OS releases it when its owner exits, for any reason.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::DataDirError;

/// Held until dropped.
#[derive(Debug)]
pub(super) struct Lock {
    _file: File,
}

impl Lock {
    pub(super) fn take(directory: &Path) -> Result<Self, DataDirError> {
        let path = directory.join(FILE);
        let failed = |action| {
            let path = path.clone();
            move |source: io::Error| DataDirError::Io {
                action,
                path,
                source,
            }
        };

        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(failed("open the lock file"))?;

        lock(
            &mut file,
            directory,
            FlockOperation::NonBlockingLockExclusive,
        )?;

        // The pid is only informational: the OS holds the actual lock.
        match write_pid(&mut file) {
            // A node must start on a full disk to be able to free it.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
                ) => {}
            left => left.map_err(failed("write the process id to"))?,
        }

        Ok(Self { _file: file })
    }

    /// Keeps a node out, but not other readers, and writes nothing. A directory without a lock file is not in use.
    pub(super) fn share(directory: &Path) -> Result<Option<Self>, DataDirError> {
        let path = directory.join(FILE);
        let mut file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                return Err(DataDirError::Io {
                    action: "open the lock file",
                    path,
                    source,
                });
            }
        };
        lock(&mut file, directory, FlockOperation::NonBlockingLockShared)?;
        Ok(Some(Self { _file: file }))
    }
}

fn lock(file: &mut File, directory: &Path, operation: FlockOperation) -> Result<(), DataDirError> {
    flock(&*file, operation).map_err(|errno| match errno {
        Errno::WOULDBLOCK => DataDirError::InUse {
            path: directory.to_owned(),
            pid: pid_in(file),
        },
        errno => DataDirError::Io {
            action: "lock",
            path: directory.join(FILE),
            source: errno.into(),
        },
    })
}

pub(super) const FILE: &str = "lock";

fn pid_in(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.take(32).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

fn write_pid(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())
}
