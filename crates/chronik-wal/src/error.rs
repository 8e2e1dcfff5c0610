//! Error types, each with the file and position where the error occurred.

use std::fmt;
use std::io;
use std::path::PathBuf;

use crate::record::{GroupUid, Row};

/// Why a log could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    #[error("invalid option {option}: {reason}")]
    Option {
        option: &'static str,
        reason: String,
    },
    #[error("cannot {operation} {}", path.display())]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is damaged at byte {position}: {reason}", path.display())]
    Corrupt {
        path: PathBuf,
        position: u64,
        reason: String,
    },
    #[error("{} has format version {found}, this program knows up to {known}: start the newer program", path.display())]
    NewerFormat {
        path: PathBuf,
        found: u32,
        known: u32,
    },
    #[error("{} has format version {found}, this program reads only {known}: start the program that wrote it", path.display())]
    OlderFormat {
        path: PathBuf,
        found: u32,
        known: u32,
    },
    #[error("{} belongs to another node", path.display())]
    ForeignNode { path: PathBuf },
    #[error(
        "entries {first}..={last} of Raft group {group:#x} are missing: a segment file is missing or damaged"
    )]
    MissingEntries {
        group: GroupUid,
        first: u64,
        last: u64,
    },
    #[error("{} does not support direct I/O; set the I/O mode to auto or buffered", path.display())]
    DirectUnsupported { path: PathBuf },
}

impl OpenError {
    /// Whether the files are damaged, so that another attempt will fail too.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::MissingEntries { .. } => true,
            Self::Io {
                operation, source, ..
            } => *operation == "read" && crate::io::is_unreadable(source),
            _ => false,
        }
    }
}

/// Why a move failed, or why a running log stopped. A stopped log acknowledges nothing more.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalError {
    #[error("cannot {operation} {} at byte {position} (errno {})", path.display(), source.raw_os_error().unwrap_or(0))]
    Io {
        operation: &'static str,
        path: PathBuf,
        position: u64,
        #[source]
        source: io::Error,
    },
    #[error(
        "the disk has too little free space for a move; free some, or shorten the retention of the oldest records"
    )]
    NoSpaceToMove,
    #[error("record of unknown Raft group {group:#x}: it was never created or already destroyed")]
    UnknownGroup { group: GroupUid },
    #[error("Raft group {group:#x}: index {index} or its offset is beyond 2^62")]
    OutOfRange { group: GroupUid, index: u64 },
    #[error(
        "Raft group {group:#x}: index {index} does not follow {last_index} (trimmed or moved through {trim_index})"
    )]
    Gap {
        group: GroupUid,
        index: u64,
        last_index: u64,
        trim_index: u64,
    },
}

/// Why a plan could not be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The process is out of file descriptors or memory. The data may be intact.
    #[error("cannot read {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Damaged(Damage),
}

impl ReadError {
    pub(crate) fn into_damage(self) -> Result<Damage, Self> {
        match self {
            Self::Damaged(damage) => Ok(damage),
            Self::Io { .. } => Err(self),
        }
    }
}

/// A file that holds entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileId {
    /// A segment together with its index file.
    Segment(u32),
    Cold {
        group: GroupUid,
        first_index: u64,
        generation: u64,
    },
}

/// Consecutive entries that cannot be read: a checksum does not match, or the file is short, missing or unreadable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged at byte {position}: {reason}", path.display())]
pub struct Damage {
    /// Log index of the first entry.
    pub index: u64,
    pub last_index: u64,
    /// Bounds of their offsets; 0 and `u64::MAX` where those are unknown.
    pub first_offset: u64,
    pub next_offset: u64,
    pub file: FileId,
    pub path: PathBuf,
    pub position: u64,
    pub reason: String,
}

impl Damage {
    /// Adds the offsets of an entry whose row is intact.
    pub(crate) fn of_row(self, row: &Row) -> Self {
        Self {
            first_offset: row.base_offset,
            next_offset: row.next_offset(),
            ..self
        }
    }
}

/// Why cold files could not be replaced.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    #[error(transparent)]
    Damaged(Damage),
    #[error(transparent)]
    Io(#[from] WalError),
    #[error("{0}")]
    Invalid(&'static str),
    #[error("the entries are no longer part of the log")]
    Gone,
    #[error("another replacement is running, or the entries have not been moved to cold files yet")]
    Busy,
    #[error("{} MiB of older records are moving to cold files first", .bytes >> 20)]
    Moving { bytes: u64 },
    #[error("the entries are not known to be committed")]
    Uncommitted,
    #[error("the WAL has stopped")]
    Stopped,
}

/// Why an object could not be built or read.
#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    /// The given bytes are not those of an intact object. Another download may be.
    #[error("the object is damaged: {0}")]
    Damaged(&'static str),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the entries continue at index {found} instead of {expected}")]
    NotConsecutive { expected: u64, found: u64 },
}

/// Why tasks were rejected; they are returned unchanged.
#[derive(thiserror::Error)]
#[error("the WAL rejected the tasks: {reason}")]
pub struct Rejected<V> {
    pub reason: RejectReason,
    pub returned: V,
}

impl<V> fmt::Debug for Rejected<V> {
    /// Omits the returned value, which may be megabytes of user data.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Rejected")
            .field("reason", &self.reason)
            .finish_non_exhaustive()
    }
}

/// See [`Rejected`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RejectReason {
    #[error("its queue is full")]
    Full,
    #[error("a record does not fit into the largest possible segment")]
    TooLarge,
    #[error("it has stopped")]
    Stopped,
}
