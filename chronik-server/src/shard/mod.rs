//! The threads that run this node's Raft groups.
//!
//! Every partition is a Raft group, and so is the metadata log. The decisions of a group are made by state machines in
//! `chronik_core`, which do no I/O. A *shard* is the I/O shell around them: a thread that owns some of the node's
//! groups, feeds them events, executes the actions that they return, and responds to waiting callers. All shards write
//! to one WAL. The *first shard* also owns the metadata group, and passes its changes on to the others
//! ([`catalog_publisher`]).
//!
//! A shard works in *cycles*. In each cycle it takes the queued [`event`]s from its inbox and passes them to the
//! replicas that they concern, which marks those replicas as *touched*. Then it *drains* each touched replica: it
//! collects the messages to send, the entries to write and the responses that are due. The writes of all groups go to
//! the WAL together, so that one fsync serves many partitions.
//!
//! For example, [`router`] puts a produce request into the inbox, and [`event_loop`] passes each batch to its
//! [`replica`], which assigns offsets and proposes it. [`peer_io`] sends the entry to the followers, and [`log_io`]
//! submits it to the WAL. Once a majority has synced it, the entry commits and [`acks`] responds to the producer.
//!
//! Only [`event_loop`] knows all parts. Each of the others owns its state and receives what it needs as arguments.
//! `ARCHITECTURE.md` lists their layers and has a glossary. Code under `injected!(..)` is a bug that tests inject on
//! purpose, and is compiled out of a normal build.

pub(crate) mod event;
pub(crate) mod history;
pub(crate) mod offline;
pub(crate) mod request;
pub(crate) mod scrubber;
pub(crate) mod waiter;

mod acks;
mod backpressure;
mod catalog_publisher;
mod catch_up;
mod commit_notifier;
mod creations;
mod damage;
mod discards;
mod elections;
mod event_loop;
mod full_peers;
mod health;
mod inboxes;
mod incomplete;
mod inspect;
mod lateness;
mod leader_updates;
mod log_io;
mod maintenance;
mod metadata_service;
mod peer_io;
mod producer_accounts;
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

pub use event::UploadState;
pub(crate) use event::{CaptureState, CaptureTarget, PartitionCapture};
pub(crate) use event::{
    DamagedFile, Impaired, Location, Membership, MetaBootstrap, NodeUpdate, RemoteLog, RepairEvent,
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
pub(crate) use wal_records::{CHANGES_MEMBERS, row_of_peer_entry};
