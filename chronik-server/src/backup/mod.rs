//! Snapshots of a node's in-memory state: the catalog, the start and end of each log, its producers, and the offsets of
//! consumer groups. They do not contain the records, which come from other nodes.
//!
//! Only the [`SnapshotTask`] writes and removes files, one at a time. It asks the shard for a few groups at a time and
//! passes the result to a blocking thread, so that neither the shard's latency nor memory use depends on the total
//! size. [`Snapshots`] is the handle through which other components request and list snapshots; [`restore`] builds a
//! data directory from snapshot files. `upload` copies them to the bucket, and [`stored`] fetches them from there.

mod registry;
pub mod restore;
mod schedule;
pub mod stored;
mod task;
mod upload;

use std::path::Path;
use std::sync::Arc;

use chronik_core::ids::{GroupUid, NodeId};
use tokio::sync::{mpsc, oneshot, watch};

use crate::broker::Broker;
use crate::bucket::Bucket;
use crate::config::{Config, SnapshotCompression};
use crate::deletion::DeletionGuard;
use crate::shard::{ShardRouter, StateLog};
use crate::storage::snapshot::SnapshotDir;
use crate::storage::snapshot::format::Cause;
use crate::telemetry::metrics::Metrics;

pub(crate) use registry::{Row, SnapshotRegistry, State};
pub(crate) use task::SnapshotTask;
pub(crate) use upload::UploadStatus;

/// The snapshot settings of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) node: NodeId,
    thresholds: schedule::Thresholds,
    keep: usize,
    codec: SnapshotCompression,
}

/// The node's components that the snapshot task needs.
pub(crate) struct Sources {
    pub(crate) broker: Broker,
    pub(crate) shard: ShardRouter,
    pub(crate) state_log: Arc<StateLog>,
    pub(crate) bucket: Bucket,
    pub(crate) metrics: Arc<Metrics>,
}

/// A handle to request, list and read this node's snapshots.
#[derive(Clone)]
pub(crate) struct Snapshots {
    dir: SnapshotDir,
    registry: watch::Sender<SnapshotRegistry>,
    uploads: watch::Sender<UploadStatus>,
    commands: mpsc::Sender<Command>,
    deletion_guard: Arc<DeletionGuard>,
}

/// A request to the snapshot task.
enum Command {
    Create {
        id: u64,
    },
    Remove {
        id: u64,
        reply: oneshot::Sender<std::io::Result<u64>>,
    },
}

/// The snapshot task's queue is full.
#[derive(Debug)]
pub(crate) struct Busy;

/// Capacity of the snapshot task's queue.
const QUEUE_CAPACITY: usize = 8;

/// Returns the handle and the snapshot task. No snapshot is created until [`SnapshotTask::run`] runs.
pub(crate) fn new(config: &Config, sources: Sources) -> (Snapshots, SnapshotTask) {
    let settings = Settings {
        node: NodeId(config.node.id.into()),
        thresholds: schedule::Thresholds {
            log_bytes: config.raft.snapshot_log_size.bytes(),
            log_entries: config.raft.snapshot_log_entries,
            interval: config.raft.snapshot_interval,
        },
        keep: config.raft.snapshot_keep as usize,
        codec: config.raft.snapshot_compression,
    };

    let (commands, inbox) = mpsc::channel(QUEUE_CAPACITY);
    let snapshots = Snapshots {
        dir: SnapshotDir::of(&config.node.data_dir),
        registry: watch::Sender::new(SnapshotRegistry::default()),
        uploads: watch::Sender::new(UploadStatus {
            url: config.object_store.url.clone(),
            ..UploadStatus::default()
        }),
        commands,
        deletion_guard: sources.broker.deletion_guard().clone(),
    };
    let task = SnapshotTask::new(settings, sources, snapshots.clone(), inbox);
    (snapshots, task)
}

impl Snapshots {
    /// Returns the existing snapshots and those being created.
    pub(crate) fn registry(&self) -> SnapshotRegistry {
        self.registry.borrow().clone()
    }

    /// Follows what is stored in the bucket. Each complete snapshot of the whole node gets there, or a newer one.
    pub(crate) fn uploads(&self) -> watch::Receiver<UploadStatus> {
        self.uploads.subscribe()
    }

    /// Starts a snapshot of the node, or of one of its groups, and returns its id.
    pub(crate) fn create(
        &self,
        group: Option<(GroupUid, String)>,
        cause: Cause,
    ) -> Result<u64, Busy> {
        let permit = self.commands.try_reserve().map_err(|_| Busy)?;
        let id = self.reserve(group, cause);
        permit.send(Command::Create { id });
        Ok(id)
    }

    /// Deletes a snapshot permanently and returns the bytes freed; `None` if the node is stopping or overloaded.
    pub(crate) async fn remove(&self, id: u64) -> Option<std::io::Result<u64>> {
        let (reply, removed) = oneshot::channel();
        self.commands.try_send(Command::Remove { id, reply }).ok()?;
        removed.await.ok()
    }

    /// Runs `read` on a snapshot's file, to inspect or verify it.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        id: u64,
        read: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> T {
        let file = self.dir.file(id);
        blocking(move || read(&file)).await
    }

    /// Reads `max_bytes` bytes of a snapshot from an offset, or fewer at its end.
    pub(crate) async fn chunk(
        &self,
        id: u64,
        offset: u64,
        max_bytes: usize,
    ) -> std::io::Result<Vec<u8>> {
        let dir = self.dir.clone();
        blocking(move || dir.chunk(id, offset, max_bytes)).await
    }

    /// Updates the recorded state of a snapshot.
    pub(crate) fn set_state(&self, id: u64, state: State) {
        self.registry
            .send_modify(|registry| registry.set_state(id, state));
    }

    fn reserve(&self, group: Option<(GroupUid, String)>, cause: Cause) -> u64 {
        // An id is a time, and later ids are higher. One from a clock that is ahead would stop the schedule until then.
        let now_ms = self.deletion_guard.cluster_time_ms();
        let row = Row {
            group,
            cause,
            state: State::Creating { done: 0, total: 0 },
        };
        let mut id = 0;
        self.registry
            .send_modify(|registry| id = registry.reserve(now_ms, row));
        id
    }
}

/// Runs file I/O on a thread that may block.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.expect("reading and writing files does not panic")
}
