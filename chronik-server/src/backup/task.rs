//! The task that creates snapshots: on demand, and when the Raft groups have written enough or the newest snapshot is
//! old enough.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

use super::registry::{Row, State};
use super::schedule::Since;
use super::{Order, Settings, Snapshots, Sources, blocking};
use crate::clock;
use crate::coordinator::{self, LoadError, OFFSETS_TOPIC};
use crate::storage::snapshot::format::{FormatError, Header};
use crate::storage::snapshot::{FileInfo, Part, PartialSnapshot, hex, verify};

/// Creates and removes snapshots, one at a time.
pub(crate) struct SnapshotTask {
    settings: Settings,
    sources: Sources,
    snapshots: Snapshots,
    orders: mpsc::Receiver<Order>,
    /// The groups' write counters when the newest snapshot started, and its start time.
    written: (u64, u64),
    began: Instant,
    /// Wall-clock creation time of the newest snapshot of the whole node.
    newest_ms: u64,
}

#[derive(Debug, thiserror::Error)]
enum MakeError {
    #[error("the node belongs to no cluster yet")]
    NoCluster,
    #[error("the node has no replica of the group, or one that knows nothing yet")]
    NotHere,
    #[error("the node has too much to do, or stops")]
    Busy,
    #[error("the offsets of group {group} cannot be read: {source}")]
    Offsets {
        group: GroupUid,
        #[source]
        source: LoadError,
    },
    #[error("the file cannot be written: {0}")]
    Write(#[from] FormatError),
}

/// A snapshot being created.
struct Making<'a> {
    maker: &'a SnapshotTask,
    id: u64,
    partial: Option<PartialSnapshot>,
    /// Groups already requested from the shard.
    tried: BTreeSet<GroupUid>,
    /// Number of groups written to the snapshot.
    done: usize,
    info: FileInfo,
}

/// Interval between checks of whether a snapshot is due.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Delay before a failed automatic snapshot is retried.
const TRY_AGAIN: Duration = Duration::from_secs(60);
/// Retry delay and number of attempts while the shard is too busy to respond.
const SHARD_PAUSE: Duration = Duration::from_millis(50);
const SHARD_ATTEMPTS: usize = 20;
/// Maximum number of rounds if the catalog changes while its groups are read; groups created even later have no records
/// yet.
const ROUNDS: usize = 4;

impl SnapshotTask {
    pub(super) fn new(
        settings: Settings,
        sources: Sources,
        snapshots: Snapshots,
        orders: mpsc::Receiver<Order>,
    ) -> SnapshotTask {
        SnapshotTask {
            written: (0, 0),
            began: Instant::now(),
            newest_ms: clock::wall_ms().unsigned_abs(),
            settings,
            sources,
            snapshots,
            orders,
        }
    }

    /// Runs until the node stops. A snapshot that is unfinished then leaves no file.
    pub(crate) async fn run(mut self, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            () = self.work() => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    async fn work(&mut self) {
        self.look_around().await;
        let mut ticks = tokio::time::interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                order = self.orders.recv() => match order {
                    Some(Order::Make { id }) => self.make(id).await,
                    Some(Order::Remove { id, reply }) => {
                        // The caller may have stopped waiting.
                        _ = reply.send(self.remove(id).await);
                    }
                    None => return,
                },
                _ = ticks.tick() => self.make_if_due().await,
            }
        }
    }

    /// Loads the snapshots left by the previous process.
    async fn look_around(&mut self) {
        let dir = self.snapshots.dir.clone();
        let found = blocking(move || {
            let ids = dir.list()?;
            let look = |id| (id, verify(&dir.file(id)));
            Ok::<_, std::io::Error>(ids.into_iter().map(look).collect::<Vec<_>>())
        });
        match found.await {
            Ok(found) => self.snapshots.registry.send_modify(|registry| {
                for (id, verified) in found {
                    let valid = verified.into_result();
                    registry.found(id, valid.map(|valid| (valid.header, valid.info)));
                }
            }),
            Err(error) => warn!(%error, "the folder of snapshots cannot be read"),
        }
        let newest = self.snapshots.registry.borrow().newest_ms();
        // A node that has never created a snapshot also waits for the full interval.
        self.newest_ms = newest.unwrap_or(self.newest_ms);
        self.note_held();
    }

    async fn make_if_due(&mut self) {
        let (entries, bytes) = self.sources.state_log.written();
        let now_ms = clock::wall_ms().unsigned_abs();
        let age = Duration::from_millis(now_ms.saturating_sub(self.newest_ms));
        let since = Since {
            log_entries: entries - self.written.0,
            log_bytes: bytes - self.written.1,
            elapsed: age,
        };
        let is_early = self.began.elapsed() < TRY_AGAIN.min(self.settings.limits.interval);
        // The remaining space on a full disk is reserved for trimming.
        let is_full = self.sources.metrics.wal.disk_full.get() != 0;
        if is_early || is_full || self.catalog_version() == 0 {
            return;
        }
        if let Some(cause) = self.settings.limits.reached(since) {
            let id = self.snapshots.reserve(None, cause);
            self.make(id).await;
        }
    }

    async fn make(&mut self, id: u64) {
        let row = self.snapshots.registry.borrow().rows.get(&id).cloned();
        let Some(row) = row else {
            return;
        };
        let begun = Instant::now();
        if row.group.is_none() {
            self.began = begun;
            self.written = self.sources.state_log.written();
        }
        let metrics = self.sources.metrics.clone();
        let state = match self.fill(id, &row).await {
            Ok(info) => {
                if row.group.is_none() {
                    self.newest_ms = id;
                    metrics.snapshot.newest.set((id / 1000) as i64);
                }
                metrics.snapshot.create_time.observe(begun.elapsed());
                info!(
                    snapshot = id,
                    cause = row.cause.as_str(),
                    groups = info.groups,
                    bytes = info.bytes,
                    "a snapshot was made"
                );
                State::Complete(info)
            }
            Err(error) => {
                metrics.snapshot.failures.increment();
                warn!(snapshot = id, cause = row.cause.as_str(), %error, "a snapshot came to nothing");
                State::Failed(error.to_string())
            }
        };
        self.snapshots.set_state(id, state);
        let surplus = self.snapshots.registry.borrow().surplus(self.settings.keep);
        for id in surplus {
            if let Err(error) = self.remove(id).await {
                warn!(snapshot = id, %error, "a snapshot that is too old cannot be removed");
            }
        }
        self.note_held();
    }

    async fn fill(&self, id: u64, row: &Row) -> Result<FileInfo, MakeError> {
        let view = self.sources.broker.view();
        if view.catalog.cluster_id.is_empty() {
            return Err(MakeError::NoCluster);
        }
        let node = self.settings.node;
        let header = Header {
            cluster_id: view.catalog.cluster_id.to_string(),
            node,
            incarnation: view.catalog.incarnation(node),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            created_ms: id,
            cause: row.cause,
            group: row.group.clone(),
        };
        let (dir, codec) = (self.snapshots.dir.clone(), self.settings.codec);
        let partial = blocking(move || dir.begin(id, codec, &header)).await?;
        let mut making = Making {
            maker: self,
            id,
            partial: Some(partial),
            tried: BTreeSet::new(),
            done: 0,
            info: FileInfo::default(),
        };
        match &row.group {
            None => making.add_everything().await?,
            Some((GroupUid::META, _)) => {
                let meta = making.meta().await?;
                making.write(vec![meta]).await?;
            }
            Some((group, _)) => making.add(vec![*group]).await?,
        }
        making.end().await
    }

    async fn remove(&self, id: u64) -> std::io::Result<u64> {
        let dir = self.snapshots.dir.clone();
        let removed = blocking(move || dir.remove(id)).await;
        let is_gone = match &removed {
            Ok(_) => true,
            Err(error) => error.kind() == std::io::ErrorKind::NotFound,
        };
        if is_gone {
            self.snapshots
                .registry
                .send_modify(|registry| _ = registry.rows.remove(&id));
            self.note_held();
        }
        removed
    }

    fn note_held(&self) {
        let (files, bytes) = self.snapshots.registry.borrow().held();
        let metrics = &self.sources.metrics.snapshot;
        metrics.files.set_len(files);
        metrics.bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    fn catalog_version(&self) -> u64 {
        self.sources.broker.view().catalog.version
    }

    /// Captures the first few of these groups, and returns how many were processed.
    async fn capture(&self, groups: &[GroupUid]) -> Result<(usize, Vec<Part>), MakeError> {
        for _ in 0..SHARD_ATTEMPTS {
            if let Some(captured) = self.sources.shard.capture(groups).await {
                return Ok((captured.processed, captured.parts));
            }
            tokio::time::sleep(SHARD_PAUSE).await;
        }
        Err(MakeError::Busy)
    }
}

impl Making<'_> {
    /// Adds all groups of the node. The catalog comes last, after every group that it assigns to this node.
    async fn add_everything(&mut self) -> Result<(), MakeError> {
        let inspection = self.maker.sources.shard.inspect().await;
        let groups = inspection.ok_or(MakeError::Busy)?.groups;
        let groups = groups.iter().map(|view| view.group);
        let mut pending: Vec<GroupUid> = groups.filter(|group| *group != GroupUid::META).collect();
        for _ in 0..ROUNDS {
            self.add(std::mem::take(&mut pending)).await?;
            let meta = self.meta().await?;
            let catalog = Catalog::decode(&meta.install.state).expect("it was encoded just now");
            let held = held_by(&catalog, self.maker.settings.node);
            pending = held.filter(|group| !self.tried.contains(group)).collect();
            if pending.is_empty() {
                return self.write(vec![meta]).await;
            }
        }
        let meta = self.meta().await?;
        self.write(vec![meta]).await
    }

    async fn add(&mut self, groups: Vec<GroupUid>) -> Result<(), MakeError> {
        let offsets = self.offsets_partitions();
        let mut rest = groups.as_slice();
        while !rest.is_empty() {
            self.note_progress(rest.len());
            let (looked_at, mut parts) = self.maker.capture(rest).await?;
            rest = &rest[looked_at..];
            for part in &mut parts {
                if offsets.contains(&part.group) {
                    part.consumer_groups = Some(self.consumer_groups(part.group).await?);
                }
            }
            self.write(parts).await?;
        }
        self.tried.extend(groups);
        Ok(())
    }

    async fn meta(&self) -> Result<Part, MakeError> {
        let (_, mut parts) = self.maker.capture(&[GroupUid::META]).await?;
        parts.pop().ok_or(MakeError::NotHere)
    }

    async fn consumer_groups(&self, group: GroupUid) -> Result<bytes::Bytes, MakeError> {
        let image = coordinator::image(&self.maker.sources.broker, group).await;
        let image = image.map_err(|source| MakeError::Offsets { group, source })?;
        Ok(image.snapshot())
    }

    async fn write(&mut self, parts: Vec<Part>) -> Result<(), MakeError> {
        let Some(last) = parts.last() else {
            return Ok(());
        };
        self.done += parts.len();
        (self.info.index, self.info.term) = (last.committed, last.committed_term);
        let mut partial = self.partial.take().expect("it is given back");
        let written = blocking(move || {
            let written = partial.writer().section(&parts);
            (partial, written)
        });
        let (partial, written) = written.await;
        self.partial = Some(partial);
        Ok(written?)
    }

    async fn end(mut self) -> Result<FileInfo, MakeError> {
        let partial = self.partial.take().expect("it is given back");
        if self.done == 0 {
            // Returning drops the unfinished file.
            return Err(MakeError::NotHere);
        }
        let (bytes, sha256) = blocking(move || partial.end()).await?;
        Ok(FileInfo {
            bytes,
            sha256: hex(&sha256),
            groups: self.done,
            ..self.info
        })
    }

    fn note_progress(&self, left: usize) {
        let state = State::Creating {
            done: self.done,
            // Plus one for the catalog.
            total: self.done + left + 1,
        };
        self.maker.snapshots.set_state(self.id, state);
    }

    /// Returns the partitions that store consumer groups.
    fn offsets_partitions(&self) -> BTreeSet<GroupUid> {
        let topic = self.maker.sources.broker.topic(OFFSETS_TOPIC);
        let partitions = topic.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.group).collect()
    }
}

/// Returns the groups that a node should hold.
fn held_by(catalog: &Catalog, node: NodeId) -> impl Iterator<Item = GroupUid> {
    let partitions = catalog.topics.values().flat_map(|topic| &topic.partitions);
    let held = partitions.filter(move |partition| partition.holders().contains(&node));
    held.map(|partition| partition.group)
}
