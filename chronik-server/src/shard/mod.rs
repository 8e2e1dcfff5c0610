//! The I/O shell around `chronik_core::raft`: each shard is a thread that owns some of the node's Raft groups,
//! executes their actions and responds to waiting callers. All shards write to one WAL. The first also owns the metadata
//! group, and passes its changes on ([`catalog_publisher`]).
//!
//! The path of an append: [`router`] puts it into the shard's bounded inbox; [`event_loop`] passes it to its
//! [`replica`], which assigns an offset and proposes it with the rest of the cycle's batches; [`peer_io`] sends it to
//! the followers and [`log_io`] to the WAL; after the fsync a majority commits, and [`acks`] responds.
//!
//! Only [`event_loop`] knows all parts. Each of the others owns its state and receives what it needs as arguments.

pub(crate) mod event;
pub(crate) mod history;
pub(crate) mod offline;
pub(crate) mod request;
pub(crate) mod scrubber;
pub(crate) mod waiter;

mod acks;
mod catalog_publisher;
mod catch_up;
mod commit_notifier;
mod creations;
mod damage;
mod elections;
mod event_loop;
mod health;
mod inboxes;
mod inspect;
mod leader_updates;
mod log_io;
mod maintenance;
mod metadata_service;
mod peer_io;
mod read_index;
mod readiness;
mod reads;
mod recovery;
mod repairs;
mod replica;
mod router;
mod session_marks;
mod settings;
mod snapshot_source;
mod stopped_log;
mod tail_cache;
#[cfg(test)]
mod tests;
mod tiering;
mod transactions;
mod wal_records;

pub use event::{Backup, UploadState};
pub(crate) use event::{
    DamagedFile, Location, Membership, MetaBootstrap, NodeUpdate, RemoteLog, RepairEvent,
    RepairJob, RepairReport, TierEvent, TierJob, TierOptions, describe_object,
};
pub(crate) use event_loop::startup::{Start, StartError, Started, start};
pub(crate) use health::Health;
pub(crate) use log_io::{CatchUpOptions, SyncWatch};
pub(crate) use maintenance::CompactorOptions;
pub use maintenance::ProducerLimit;
pub(crate) use reads::limit_response;
pub(crate) use router::ShardRouter;
pub(crate) use session_marks::SessionMarks;
pub(crate) use snapshot_source::StateLog;
pub(crate) use stopped_log::{StoppedLog, StoppedLogError};
pub(crate) use wal_records::CHANGES_MEMBERS;
