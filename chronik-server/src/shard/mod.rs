//! The I/O shell around `chronik_core::raft`: one thread owns all Raft groups, executes their actions and responds to
//! waiting callers.
//!
//! The path of an append: [`router`] puts it into the shard's bounded inbox; [`shard`] passes it to its partition,
//! which assigns an offset and proposes it with the rest of the cycle's batches; [`effects`] sends messages to other
//! nodes and entries to the log's writer; after the fsync the log reports back, a majority commits, and [`records`]
//! responds. The channel is private to this module.

pub(crate) mod event;

mod catch_up;
mod commit_notifier;
mod compaction;
mod damage;
mod dropped;
mod effects;
mod elections;
mod health;
pub(crate) mod history;
pub(crate) mod inspect;
mod leader_updates;
mod maintenance;
mod membership;
mod meta;
mod peers;
mod read_index;
mod readiness;
mod reads;
mod record_budget;
mod records;
mod recovery;
mod replica;
mod restored_state;
mod router;
mod shard;
mod snapshot_source;
#[cfg(test)]
mod tests;

use std::time::Instant;

use chronik_core::ids::GroupUid;
use chronik_core::raft::Trim;

pub(crate) use health::{Health, SyncWatch};
pub(crate) use leader_updates::NodeUpdate;
pub(crate) use recovery::{Membership, MetaBootstrap, Start, Started, start};
pub(crate) use router::ShardRouter;
pub(crate) use snapshot_source::StateLog;

/// The purpose of a log task, handed back when the task is durable.
#[derive(Debug)]
pub(crate) enum Token {
    /// A replica's Raft ready with this number, and the snapshot that it installs, if any.
    Ready {
        of: ReplicaKey,
        number: u64,
        installed: Option<Installed>,
    },
    /// The log start offset advanced.
    Trimmed {
        of: ReplicaKey,
        trim: Trim,
        offset: i64,
    },
    /// No action is needed on completion.
    Noted,
}

/// Identifies the replica that wrote records. While they are in flight, it may be destroyed and another replica of the
/// same group created, which must not mistake them for its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaKey {
    group: GroupUid,
    replica: u64,
}

/// A snapshot from another node that is being written to the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Installed {
    /// The new start of the group's log.
    trim: chronik_wal::Trim,
    begun: Instant,
}
