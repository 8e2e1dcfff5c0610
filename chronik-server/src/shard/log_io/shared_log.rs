//! What the shards of a node share besides the WAL itself, above all the checkpoint that they put together.
//!
//! A checkpoint must hold the state of every replica exactly as of one position in the WAL, but each shard can encode
//! only its own replicas. So the first shard begins a *round*, and each shard *contributes* its changed states once it
//! has submitted all its records. From then on that shard submits nothing. The last shard to contribute queues the
//! checkpoint, which releases them all. If a shard takes too long, the round is abandoned and tried again later.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use chronik_core::shard::{CheckpointBarrier, Round};
use chronik_wal::{MovePolicy, StateParts, Writer};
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
    /// What the followers of all shards have accepted, and do not know to be durable yet.
    pub(super) follower_bytes: AtomicU64,
    checkpoint: Mutex<NextCheckpoint>,
    /// A shard other than the first has replicas that changed since the last checkpoint.
    has_changes: AtomicBool,
    is_closed: AtomicBool,
}

/// The contributions so far, by group id. They stay here until the WAL accepts a checkpoint, even if a round is
/// abandoned: a state is valid for as long as its replica does not change, and a replica that changes contributes
/// again.
struct NextCheckpoint {
    barrier: CheckpointBarrier<Instant>,
    states: FxHashMap<u64, StateParts>,
    /// Which entries of each group the WAL may move to cold files.
    policies: FxHashMap<u64, MovePolicy>,
    /// A shard has stopped with records that it could not submit, so no final checkpoint can be taken.
    is_incomplete: bool,
}

impl SharedLog {
    pub(crate) fn new(
        shards: usize,
        sync_watch: Arc<SyncWatch>,
        state_log: Arc<StateLog>,
    ) -> SharedLog {
        SharedLog {
            sync_watch,
            state_log,
            claims: Arc::default(),
            follower_bytes: AtomicU64::new(0),
            checkpoint: Mutex::new(NextCheckpoint {
                barrier: CheckpointBarrier::new(shards),
                states: FxHashMap::default(),
                policies: FxHashMap::default(),
                is_incomplete: false,
            }),
            has_changes: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Begins a round. Returns `None` while a shard has yet to contribute to the previous one.
    pub(crate) fn begin_checkpoint(&self, now: Instant) -> Option<Round> {
        let round = self.lock().barrier.begin(now)?;
        self.has_changes.store(false, Ordering::Relaxed);
        Some(round)
    }

    pub(crate) fn has_checkpoint_failed(&self) -> bool {
        self.lock().barrier.has_failed()
    }

    /// Tells the first shard, which decides when a checkpoint is due, that another shard has changed replicas.
    pub(crate) fn note_changes(&self) {
        self.has_changes.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.has_changes.load(Ordering::Relaxed)
    }

    /// Adds a shard's part to the current round. The last contribution queues the checkpoint. It does so under the
    /// lock, which the other shards take before they submit again, so none of their records can overtake it.
    pub(super) fn contribute(
        &self,
        states: Vec<(u64, StateParts)>,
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
        let policies = next
            .policies
            .iter()
            .map(|(group, policy)| (*group, *policy));
        match writer.checkpoint(states, policies.collect()) {
            Ok(()) => next.policies = FxHashMap::default(),
            Err(rejected) => {
                next.states.extend(rejected.returned);
                next.barrier.on_rejected();
            }
        }
    }

    /// Whether a shard that has contributed to this round must still hold back its records.
    pub(super) fn is_waiting_for_others(&self, round: Round) -> bool {
        self.lock().barrier.holds(round, Instant::now())
    }

    /// Adds the part of a shard that is stopping. If it has records that it could not submit, its states are ahead of
    /// the WAL. They are left out then, because a round that is still open would put them into its checkpoint.
    pub(super) fn contribute_final(&self, states: Vec<(u64, StateParts)>, has_unsubmitted: bool) {
        let mut next = self.lock();
        if has_unsubmitted {
            next.is_incomplete = true;
        } else {
            next.states.extend(states)
        }
    }

    /// Takes a final checkpoint, so that the next start has nothing to replay, and closes the WAL.
    pub(super) fn close(&self, writer: Writer<Token>) {
        let mut next = self.lock();
        let is_complete = !next.is_incomplete;
        let states = next.states.drain().collect();
        drop(next);

        if !is_complete || writer.checkpoint(states, Vec::new()).is_err() {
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
