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
use super::schedule::SinceLastSnapshot;
use super::upload::Uploader;
use super::{Command, Settings, Snapshots, Sources, blocking};
use crate::coordinator::{self, LoadError, OFFSETS_TOPIC};
use crate::storage::snapshot::format::{FormatError, Header};
use crate::storage::snapshot::{FileInfo, Part, PartialSnapshot, hex, verify};

/// Creates and removes snapshots, one at a time.
pub(crate) struct SnapshotTask {
    settings: Settings,
    sources: Sources,
    snapshots: Snapshots,
    commands: mpsc::Receiver<Command>,
    /// The groups' write counters when the newest snapshot started, and its start time.
    written: (u64, u64),
    last_started: Instant,
    /// Wall-clock creation time of the newest snapshot of the whole node.
    newest_ms: u64,
}

#[derive(Debug, thiserror::Error)]
enum CreateError {
    #[error("the node belongs to no cluster yet")]
    NoCluster,
    #[error("the node has no replica of the Raft group, or its replica is still empty")]
    NoReplica,
    #[error("the node is overloaded or shutting down")]
    Busy,
    #[error("cannot read the consumer offsets in Raft group {group}: {source}")]
    Offsets {
        group: GroupUid,
        #[source]
        source: LoadError,
    },
    #[error("cannot write the snapshot file: {0}")]
    Write(#[from] FormatError),
}

/// A snapshot being created.
struct SnapshotBuilder<'a> {
    task: &'a SnapshotTask,
    id: u64,
    partial: Option<PartialSnapshot>,
    /// Groups already requested from the shard.
    tried: BTreeSet<GroupUid>,
    /// Number of groups written to the snapshot.
    done: usize,
    info: FileInfo,
}

/// Interval between checks of whether a snapshot is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a failed automatic snapshot is retried.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Retry delay and number of attempts while the shard is too busy to respond.
const SHARD_RETRY_DELAY: Duration = Duration::from_millis(50);
const SHARD_ATTEMPTS: usize = 20;
/// Maximum number of rounds if the catalog changes while its groups are read; groups created even later have no records
/// yet.
const ROUNDS: usize = 4;

impl SnapshotTask {
    pub(super) fn new(
        settings: Settings,
        sources: Sources,
        snapshots: Snapshots,
        commands: mpsc::Receiver<Command>,
    ) -> SnapshotTask {
        SnapshotTask {
            written: (0, 0),
            last_started: Instant::now(),
            newest_ms: sources.broker.deletion_guard().cluster_time_ms(),
            settings,
            sources,
            snapshots,
            commands,
        }
    }

    /// Runs until the node stops. A snapshot that is unfinished then leaves no file.
    pub(crate) async fn run(mut self, mut stopping: watch::Receiver<bool>) {
        let uploader = Uploader::new(self.settings, &self.sources, self.snapshots.clone());
        tokio::select! {
            () = self.work() => {}
            () = uploader.run() => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    async fn work(&mut self) {
        self.load_existing().await;
        let mut ticks = tokio::time::interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(Command::Create { id }) => self.create(id).await,
                    Some(Command::Remove { id, reply }) => {
                        // The caller may have stopped waiting.
                        _ = reply.send(self.remove(id).await);
                    }
                    None => return,
                },
                _ = ticks.tick() => self.create_if_scheduled().await,
            }
        }
    }

    /// Loads the snapshots left by the previous process.
    async fn load_existing(&mut self) {
        let dir = self.snapshots.dir.clone();
        let found = blocking(move || {
            let ids = dir.list()?;
            Ok::<_, std::io::Error>(
                ids.into_iter()
                    .map(|id| (id, verify(&dir.file(id))))
                    .collect::<Vec<_>>(),
            )
        });

        match found.await {
            Ok(found) => self.snapshots.registry.send_modify(|registry| {
                for (id, verified) in found {
                    let valid = verified.into_result();
                    registry.add_existing(id, valid.map(|valid| (valid.header, valid.info)));
                }
            }),
            Err(error) => warn!(%error, "cannot read the snapshot directory"),
        }

        let newest = self.snapshots.registry.borrow().newest_ms();
        // A node that has never created a snapshot also waits for the full interval.
        self.newest_ms = newest.unwrap_or(self.newest_ms);
        self.update_metrics();
    }

    async fn create_if_scheduled(&mut self) {
        let (entries, bytes) = self.sources.state_log.written();
        let now_ms = self.sources.broker.deletion_guard().cluster_time_ms();
        // The node may have started with a clock that was ahead.
        self.newest_ms = self.newest_ms.min(now_ms);
        let age = Duration::from_millis(now_ms.saturating_sub(self.newest_ms));
        let since = SinceLastSnapshot {
            log_entries: entries - self.written.0,
            log_bytes: bytes - self.written.1,
            elapsed: age,
        };
        let is_early =
            self.last_started.elapsed() < RETRY_DELAY.min(self.settings.thresholds.interval);

        // The remaining space on a full disk is reserved for trimming.
        let is_full = self.sources.metrics.wal.disk_full.get() != 0;
        if is_early || is_full || self.catalog_version() == 0 {
            return;
        }

        if let Some(cause) = self.settings.thresholds.reached(since) {
            let id = self.snapshots.reserve(None, cause);
            self.create(id).await;
        }
    }

    async fn create(&mut self, id: u64) {
        let row = self.snapshots.registry.borrow().rows.get(&id).cloned();
        let Some(row) = row else {
            return;
        };

        let started = Instant::now();
        if row.group.is_none() {
            self.last_started = started;
            self.written = self.sources.state_log.written();
        }

        let metrics = self.sources.metrics.clone();
        let state = match self.write_snapshot(id, &row).await {
            Ok(info) => {
                if row.group.is_none() {
                    self.newest_ms = id;
                    metrics.snapshot.newest.set((id / 1000) as i64);
                }
                metrics.snapshot.create_time.observe(started.elapsed());
                info!(
                    snapshot = id,
                    cause = row.cause.as_str(),
                    groups = info.groups,
                    bytes = info.bytes,
                    "snapshot created"
                );
                State::Complete(info)
            }
            Err(error) => {
                metrics.snapshot.failures.increment();
                warn!(snapshot = id, cause = row.cause.as_str(), %error, "cannot create a snapshot");
                State::Failed(error.to_string())
            }
        };
        self.snapshots.set_state(id, state);

        self.remove_surplus().await;
        self.update_metrics();
    }

    /// Removes the snapshots that newer ones replace. While deletions are paused, they stay until a later snapshot.
    async fn remove_surplus(&self) {
        let surplus = self.snapshots.registry.borrow().surplus(self.settings.keep);
        let guard = self.sources.broker.deletion_guard();
        if surplus.is_empty() || guard.await_permit().await.is_err() {
            return;
        }

        for id in surplus {
            if let Err(error) = self.remove(id).await {
                warn!(snapshot = id, %error, "cannot delete an expired snapshot");
            }
        }
    }

    async fn write_snapshot(&self, id: u64, row: &Row) -> Result<FileInfo, CreateError> {
        let view = self.sources.broker.view();
        if view.catalog.cluster_id.is_empty() {
            return Err(CreateError::NoCluster);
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

        let dir = self.snapshots.dir.clone();
        let codec = self.settings.codec;
        let partial = blocking(move || dir.begin(id, codec, &header)).await?;
        let mut builder = SnapshotBuilder {
            task: self,
            id,
            partial: Some(partial),
            tried: BTreeSet::new(),
            done: 0,
            info: FileInfo::default(),
        };

        match &row.group {
            None => builder.add_everything().await?,
            Some((GroupUid::META, _)) => {
                let meta = builder.meta().await?;
                builder.write(vec![meta]).await?;
            }
            Some((group, _)) => builder.add(vec![*group]).await?,
        }

        builder.end().await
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
            self.update_metrics();
        }

        removed
    }

    fn update_metrics(&self) {
        let (files, bytes) = self.snapshots.registry.borrow().totals();
        let metrics = &self.sources.metrics.snapshot;
        metrics.files.set_len(files);
        metrics.bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    fn catalog_version(&self) -> u64 {
        self.sources.broker.view().catalog.version
    }

    /// Captures the first few of these groups, and returns how many were processed.
    async fn capture(&self, groups: &[GroupUid]) -> Result<(usize, Vec<Part>), CreateError> {
        for _ in 0..SHARD_ATTEMPTS {
            if let Some(captured) = self.sources.shard.capture(groups).await {
                return Ok((captured.processed, captured.parts));
            }
            tokio::time::sleep(SHARD_RETRY_DELAY).await;
        }
        Err(CreateError::Busy)
    }
}

impl SnapshotBuilder<'_> {
    /// Adds all groups of the node. The catalog comes last, after every group that it assigns to this node.
    async fn add_everything(&mut self) -> Result<(), CreateError> {
        let inspection = self.task.sources.shard.inspect().await;
        let groups = inspection.ok_or(CreateError::Busy)?.groups;
        let groups = groups.iter().map(|view| view.group);
        let mut pending: Vec<GroupUid> = groups.filter(|group| *group != GroupUid::META).collect();
        for _ in 0..ROUNDS {
            self.add(std::mem::take(&mut pending)).await?;
            let meta = self.meta().await?;
            let catalog = Catalog::decode(&meta.install.state).expect("it was encoded just now");
            let hosted = groups_of_node(&catalog, self.task.settings.node);
            pending = hosted.filter(|group| !self.tried.contains(group)).collect();
            if pending.is_empty() {
                return self.write(vec![meta]).await;
            }
        }

        let meta = self.meta().await?;
        self.write(vec![meta]).await
    }

    async fn add(&mut self, mut groups: Vec<GroupUid>) -> Result<(), CreateError> {
        groups.sort_by_key(|group| self.task.sources.shard.shard_of(*group));
        let offsets = self.offsets_partitions();
        let mut rest = groups.as_slice();
        while !rest.is_empty() {
            self.report_progress(rest.len());
            let (looked_at, mut parts) = self.task.capture(rest).await?;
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

    async fn meta(&self) -> Result<Part, CreateError> {
        let (_, mut parts) = self.task.capture(&[GroupUid::META]).await?;
        parts.pop().ok_or(CreateError::NoReplica)
    }

    async fn consumer_groups(&self, group: GroupUid) -> Result<bytes::Bytes, CreateError> {
        let image = coordinator::image(&self.task.sources.broker, group).await;
        let mut image = image.map_err(|source| CreateError::Offsets { group, source })?;
        // A restored cluster aborts every open transaction.
        image.drop_pending();
        Ok(image.snapshot())
    }

    async fn write(&mut self, parts: Vec<Part>) -> Result<(), CreateError> {
        let Some(last) = parts.last() else {
            return Ok(());
        };

        self.done += parts.len();
        (self.info.index, self.info.term) = (last.committed, last.committed_term);
        let mut partial = self
            .partial
            .take()
            .expect("the writer is put back after each write");
        let written = blocking(move || {
            let written = partial.writer().section(&parts);
            (partial, written)
        });
        let (partial, written) = written.await;
        self.partial = Some(partial);
        Ok(written?)
    }

    async fn end(mut self) -> Result<FileInfo, CreateError> {
        let partial = self
            .partial
            .take()
            .expect("the writer is put back after each write");
        if self.done == 0 {
            // Returning drops the unfinished file.
            return Err(CreateError::NoReplica);
        }

        let (bytes, sha256) = blocking(move || partial.end()).await?;
        Ok(FileInfo {
            bytes,
            sha256: hex(&sha256),
            groups: self.done,
            ..self.info
        })
    }

    fn report_progress(&self, left: usize) {
        let state = State::Creating {
            done: self.done,
            // Plus one for the catalog.
            total: self.done + left + 1,
        };
        self.task.snapshots.set_state(self.id, state);
    }

    /// Returns the partitions that store consumer groups.
    fn offsets_partitions(&self) -> BTreeSet<GroupUid> {
        let topic = self.task.sources.broker.topic(OFFSETS_TOPIC);
        let partitions = topic.iter().flat_map(|topic| &topic.partitions);
        partitions.map(|partition| partition.group).collect()
    }
}

/// Returns the groups that a node should hold.
fn groups_of_node(catalog: &Catalog, node: NodeId) -> impl Iterator<Item = GroupUid> {
    let partitions = catalog.topics.values().flat_map(|topic| &topic.partitions);
    let hosted = partitions.filter(move |partition| partition.all_replicas().contains(&node));
    hosted.map(|partition| partition.group)
}
