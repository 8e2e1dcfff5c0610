//! Checkpoints of the replicas' state, which bound the replay at startup and allow the metadata log to be trimmed.

use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::raft::Trim;
use tracing::warn;

use crate::shard::log_io::LogIo;
use crate::shard::replica::{MetadataReplica, Replica, ReplicaTable};
use crate::telemetry::metrics::Metrics;

pub(crate) struct Checkpointer {
    last_attempt: Instant,
    /// A checkpoint is needed at the next tick, even if no replica has changed.
    is_requested: bool,
    is_running: bool,
    /// The applied index of the catalog in the latest checkpoint.
    catalog_index: u64,
    /// The metadata log is trimmed once a checkpoint covers this many of its entries.
    snapshot_log_entries: u64,
}

const INTERVAL: Duration = Duration::from_secs(5);

impl Checkpointer {
    pub(crate) fn new(snapshot_log_entries: u64) -> Checkpointer {
        Checkpointer {
            last_attempt: Instant::now(),
            is_requested: false,
            is_running: false,
            catalog_index: 0,
            snapshot_log_entries,
        }
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        match self.is_requested {
            true => self.last_attempt,
            false => self.last_attempt + INTERVAL,
        }
    }

    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Starts a checkpoint, if one is needed and possible.
    pub(crate) fn run(&mut self, now: Instant, replicas: &mut ReplicaTable, log: &LogIo) {
        self.last_attempt = now;
        let is_needed = self.is_requested
            || log.writer().wants_checkpoint()
            || replicas.iter().any(Replica::is_dirty);
        // The states reflect all tasks so far, so a task not yet submitted would be missing from the log.
        if !is_needed || self.is_running || log.has_unsubmitted() {
            return;
        }
        match log.writer().checkpoint(take_dirty_states(replicas)) {
            Ok(()) => {
                self.is_requested = false;
                self.is_running = true;
                self.catalog_index = replicas.metadata().map_or(0, MetadataReplica::applied);
            }
            Err(rejected) => {
                for (group, _) in rejected.returned {
                    replicas
                        .get_mut(GroupUid(group))
                        .expect("it was just encoded")
                        .mark_dirty();
                }
            }
        }
    }

    /// Takes a final checkpoint, so that the next start has nothing to replay.
    pub(crate) fn run_final(self, replicas: &mut ReplicaTable, log: &LogIo) {
        if let Err(rejected) = log.writer().checkpoint(take_dirty_states(replicas)) {
            warn!(reason = %rejected, "cannot take a final checkpoint; the next start replays the end of the WAL");
        }
    }

    /// The checkpoint is durable: trims the metadata entries that its catalog covers, once there are enough of them.
    pub(crate) fn on_complete(
        &mut self,
        replicas: &ReplicaTable,
        log: &mut LogIo,
        metrics: &Metrics,
    ) {
        self.is_running = false;
        let index = self.catalog_index;
        if let Some(replica) = replicas.get(GroupUid::META)
            && index >= replica.group().trim().index + self.snapshot_log_entries
        {
            let term = replica
                .group()
                .term_of(index)
                .expect("an untrimmed entry has a term");
            metrics.raft.record_snapshot(replica.encode().len());
            log.write_trim(replica, Trim { index, term }, 0);
        }
    }
}

fn take_dirty_states(replicas: &mut ReplicaTable) -> Vec<(u64, Bytes)> {
    let state = |replica: &mut Replica| Some((replica.uid().0, replica.take_dirty_state()?));
    replicas.iter_mut().filter_map(state).collect()
}
