//! The data directory of a stopped node, opened without writing to it.

use std::path::{Path, PathBuf};

use super::{DataDirError, DirectoryIdentity, LOG_DIR, Lock, identity};

/// No node can start on the directory as long as this value lives.
#[derive(Debug)]
pub(crate) struct ReadOnlyDir {
    pub(crate) identity: DirectoryIdentity,
    /// The copy of the identity that cannot be read.
    pub(crate) damaged_identity: Option<PathBuf>,
    _lock: Option<Lock>,
}

impl ReadOnlyDir {
    /// Returns `None` if `path` is not the data directory of a node.
    pub(crate) fn open(path: &Path) -> Result<Option<ReadOnlyDir>, DataDirError> {
        if path.is_file() {
            return Ok(None);
        }

        let lock = Lock::share(path)?;
        match DirectoryIdentity::read(path)? {
            Some(identity) => Ok(Some(ReadOnlyDir {
                identity,
                damaged_identity: identity::damaged_file(path),
                _lock: lock,
            })),
            None if path.join(LOG_DIR).join("pool").is_dir() => {
                Err(DataDirError::IdentityMissing {
                    path: path.join(identity::FILE),
                })
            }
            None => Ok(None),
        }
    }
}
