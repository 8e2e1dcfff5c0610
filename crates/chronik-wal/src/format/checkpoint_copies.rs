//! The checkpoint is stored twice, and either copy is enough.
//!
//! A checkpoint counts as saved only when no copy is older, so nothing that a loadable copy needs is ever freed. The
//! second copy is named `.part`, because a program that writes only the first deletes such files when it starts: it
//! cannot leave a stale copy behind.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::error::OpenError;
use crate::format::checkpoint::Checkpoint;
use crate::io::{is_disk_full, replace_file, sync_directory};
use crate::maintenance::remove_if_exists;

pub(crate) const COPY_NAME: &str = "checkpoint-copy.part";

/// Both copies of the checkpoint at `path`, in the order in which they are written.
pub(crate) fn paths(path: &Path) -> [PathBuf; 2] {
    [path.to_owned(), path.with_file_name(COPY_NAME)]
}

pub(crate) fn save(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_file(path, bytes)?;
    replace_or_remove(&path.with_file_name(COPY_NAME), bytes)
}

/// A full disk must get by with one copy, because only a checkpoint frees space.
fn replace_or_remove(path: &Path, bytes: &[u8]) -> io::Result<()> {
    match replace_file(path, bytes) {
        Err(error) if is_disk_full(&error) => {
            remove_if_exists(path)?;
            sync_directory(path.parent().expect("files of the log are in a directory"))
        }
        written => written,
    }
}

/// The newest intact copy; a log without any copy starts empty.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub(crate) checkpoint: Checkpoint,
    /// Why the other copy cannot be read.
    pub(crate) damage: Option<OpenError>,
    /// The other copy and the bytes that it should have, if it differs.
    pub(crate) outdated: Option<OutdatedCopy>,
}

/// A copy of the checkpoint that is missing, damaged or older than the other one.
#[derive(Debug)]
pub(crate) struct OutdatedCopy {
    path: PathBuf,
    /// What the file should contain.
    bytes: Bytes,
}

pub(crate) fn load(path: &Path) -> Result<Loaded, OpenError> {
    let [first_path, second_path] = paths(path);
    let (chosen, other, other_path) = match (read(&first_path), read(&second_path)) {
        // The first copy is the older one only if the disk has lost a write.
        (Ok(Some(first)), Ok(Some(second))) if first.0.lsn < second.0.lsn => {
            (second, Ok(Some(first)), first_path)
        }
        (Ok(Some(first)), second) => (first, second, second_path),
        (first, Ok(Some(second))) => (second, first, first_path),
        (Err(error), _) | (_, Err(error)) => return Err(error),
        (Ok(None), Ok(None)) => return Ok(Loaded::default()),
    };
    let (checkpoint, bytes) = chosen;
    let is_same = matches!(&other, Ok(Some((_, found))) if *found == bytes);

    Ok(Loaded {
        checkpoint,
        damage: other.err(),
        outdated: if is_same {
            None
        } else {
            Some(OutdatedCopy {
                path: other_path,
                bytes,
            })
        },
    })
}

/// Brings the other copy up to date. Call it before anything is freed that only an older checkpoint needs.
pub(crate) fn heal(outdated: OutdatedCopy) -> Result<(), OpenError> {
    let OutdatedCopy { path, bytes } = outdated;
    replace_or_remove(&path, &bytes).map_err(|source| OpenError::Io {
        operation: "write",
        path,
        source,
    })
}

fn read(path: &Path) -> Result<Option<(Checkpoint, Bytes)>, OpenError> {
    match std::fs::read(path).map(Bytes::from) {
        Ok(bytes) => Ok(Some((Checkpoint::decode(&bytes, path)?, bytes))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(OpenError::Io {
            operation: "read",
            path: path.to_owned(),
            source,
        }),
    }
}
