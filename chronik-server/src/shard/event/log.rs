//! What the threads that work on the disk send back to a shard: the tokens of WAL writes, and compaction results.

use std::path::PathBuf;
use std::time::Instant;

use chronik_core::compaction::PassReport;
use chronik_core::ids::GroupUid;
use chronik_core::raft::Trim;
use chronik_wal::{ReadError, ReplaceError};

use crate::shard::replica::ReplicaKey;

/// Travels with a WAL write and comes back when the write is durable, to tell the shard what to do next.
#[derive(Debug)]
pub(crate) enum Token {
    /// The write holds the Raft ready with this number: one batch of entries and hard state that Raft asked to persist.
    /// `installed` is set if it includes a snapshot.
    Ready {
        replica: ReplicaKey,
        number: u64,
        installed: Option<Installed>,
        /// What the write adds to the followers' part of the write queue; 0 on a leader.
        follower_bytes: u64,
    },
    /// The write moves the start of the replica's log forward.
    Trimmed {
        replica: ReplicaKey,
        trim: Trim,
        offset: i64,
    },
    /// No action is needed on completion.
    Unawaited(GroupUid),
}

impl Token {
    pub(crate) fn group(&self) -> GroupUid {
        match self {
            Token::Ready { replica, .. } | Token::Trimmed { replica, .. } => replica.group,
            Token::Unawaited(group) => *group,
        }
    }
}

/// A snapshot from another node that is being written to the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Installed {
    /// The new start of the group's log.
    pub(crate) start: chronik_wal::Trim,
    pub(crate) since: Instant,
}

/// How far the log of a discarded replica has been copied to its file.
#[derive(Debug)]
pub(crate) enum CopiedChunk {
    More {
        next_index: u64,
    },
    /// The file is complete and durable.
    Last {
        path: PathBuf,
    },
}

/// The result of one compaction pass over a partition.
#[derive(Debug)]
pub(crate) struct FinishedPass {
    pub(crate) group: GroupUid,
    pub(crate) result: Result<PassReport, PassError>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PassError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Replace(#[from] ReplaceError),
}

impl PassError {
    /// The log changed, or the node stops; nothing is wrong.
    pub(crate) fn is_interruption(&self) -> bool {
        use ReplaceError::{Busy, Gone, Stopped};
        matches!(self, PassError::Replace(Busy | Gone | Stopped))
    }
}
