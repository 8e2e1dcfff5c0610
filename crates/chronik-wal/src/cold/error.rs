//! Why a cold file could not be read.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

/// Why a read of a cold file ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ColdError {
    /// The process is out of file descriptors or memory. The data may be intact.
    #[error("cannot read {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Damaged(DamagedRange),
}

/// Entries that cannot be read. Both ranges are empty if only the footer is damaged, which loses no entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged at byte {position}: {reason}", path.display())]
pub(crate) struct DamagedRange {
    pub(crate) indexes: Range<u64>,
    pub(crate) offsets: Range<u64>,
    pub(crate) path: PathBuf,
    pub(crate) position: u64,
    pub(crate) reason: String,
}
