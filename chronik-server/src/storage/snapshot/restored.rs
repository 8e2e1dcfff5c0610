//! The snapshot that a restore leaves in a data directory, from which the node's first start seeds its replicas.

use std::path::{Path, PathBuf};

use super::format::FormatError;
use super::{Part, read_parts};
use crate::storage::data_dir::{DirectoryIdentity, RESTORED_FILE};

/// The snapshot in the data directory of a node that was restored and has not run since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Restored {
    path: PathBuf,
    sha256: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoredError {
    #[error("{}: {source}", path.display())]
    Invalid { path: PathBuf, source: FormatError },
    #[error("{} differs from the file that was restored", path.display())]
    Other { path: PathBuf },
}

impl Restored {
    pub(crate) fn of(data_dir: &Path, identity: &DirectoryIdentity) -> Option<Restored> {
        identity.restored.clone().map(|sha256| Restored {
            path: data_dir.join(RESTORED_FILE),
            sha256,
        })
    }

    pub(crate) fn read(&self) -> Result<Vec<Part>, RestoredError> {
        let path = || self.path.clone();
        let read = read_parts(&self.path);
        let (content, parts) = read.map_err(|source| RestoredError::Invalid {
            path: path(),
            source,
        })?;
        if content.info.sha256 != self.sha256 {
            return Err(RestoredError::Other { path: path() });
        }
        Ok(parts)
    }

    /// Removes the file once the log contains all of its state.
    pub(crate) fn remove(&self) {
        // Either it is already gone, or it stays and does no harm.
        _ = std::fs::remove_file(&self.path);
    }
}
