//! What the shards of a node share besides the WAL itself: the checkpoint that they are putting together.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use chronik_core::shard::{CheckpointBarrier, Round};
use chronik_fault::Planted;
use chronik_wal::{MovePolicy, Writer};
use rustc_hash::FxHashMap;
use tracing::warn;

use super::SyncWatch;
use super::record_budget::Claims;
use crate::shard::event::Token;
use crate::shard::snapshot_source::StateLog;

pub(crate) struct SharedLog {
    pub(super) sync_watch: Arc<SyncWatch>,
    pub(super) state_log: Arc<StateLog>,
    pub(super) claims: Arc<Claims>,
    checkpoint: Mutex<NextCheckpoint>,
    /// A shard other than the first has replicas that changed since the last checkpoint.
    has_changes: AtomicBool,
    is_closed: AtomicBool,
}

/// A contribution stays here until a checkpoint is accepted: it holds for as long as its replica does not change, and
/// one that changes contributes again.
struct NextCheckpoint {
    barrier: CheckpointBarrier<Instant>,
    states: FxHashMap<u64, Bytes>,
    policies: FxHashMap<u64, MovePolicy>,
    /// A shard has stopped with records that it could not submit.
    is_incomplete: bool,
}

impl SharedLog {
    pub(crate) fn new(
        shards: usize,
        sync_watch: Arc<SyncWatch>,
        state_log: Arc<StateLog>,
        planted: Planted,
    ) -> SharedLog {
        SharedLog {
            sync_watch,
            state_log,
            claims: Arc::default(),
            checkpoint: Mutex::new(NextCheckpoint {
                barrier: CheckpointBarrier::new(shards, planted),
                states: FxHashMap::default(),
                policies: FxHashMap::default(),
                is_incomplete: false,
            }),
            has_changes: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Returns `None` while a shard has yet to contribute to the last round.
    pub(crate) fn begin_checkpoint(&self, now: Instant) -> Option<Round> {
        let round = self.lock().barrier.begin(now)?;
        self.has_changes.store(false, Ordering::Relaxed);
        Some(round)
    }

    pub(crate) fn has_checkpoint_failed(&self) -> bool {
        self.lock().barrier.has_failed()
    }

    pub(crate) fn note_changes(&self) {
        self.has_changes.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.has_changes.load(Ordering::Relaxed)
    }

    /// Adds a shard's part. The last one queues the checkpoint, under the lock, so that no shard's records overtake it.
    pub(super) fn contribute(
        &self,
        states: Vec<(u64, Bytes)>,
        policies: Vec<(u64, MovePolicy)>,
        writer: &Writer<Token>,
    ) {
        let mut next = self.lock();
        next.states.extend(states);
        next.policies.extend(policies);
        if !next.barrier.arrive() {
            return;
        }

        let states = std::mem::take(&mut next.states).into_iter().collect();
        let policies = next.policies.iter().map(|(group, it)| (*group, *it));
        match writer.checkpoint(states, policies.collect()) {
            Ok(()) => next.policies = FxHashMap::default(),
            Err(rejected) => {
                next.states.extend(rejected.returned);
                next.barrier.on_rejected();
            }
        }
    }

    pub(super) fn holds(&self, round: Round) -> bool {
        self.lock().barrier.holds(round, Instant::now())
    }

    /// Adds the part of a shard that submits nothing any more. States that are ahead of the WAL are left out, because a round
    /// that is still open would take them.
    pub(super) fn contribute_final(&self, states: Vec<(u64, Bytes)>, has_unsubmitted: bool) {
        let mut next = self.lock();
        if has_unsubmitted {
            next.is_incomplete = true;
        } else {
            next.states.extend(states)
        }
    }

    /// Takes a final checkpoint, so that the next start has nothing to replay, and closes the WAL.
    pub(super) fn close(&self, writer: Writer<Token>) {
        let states = {
            let mut next = self.lock();
            (!next.is_incomplete).then(|| next.states.drain().collect())
        };
        if states.is_none_or(|states| writer.checkpoint(states, Vec::new()).is_err()) {
            warn!("cannot take a final checkpoint; the next start replays the end of the WAL");
        }
        writer.close();
        self.is_closed.store(true, Ordering::Release);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, NextCheckpoint> {
        self.checkpoint
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
