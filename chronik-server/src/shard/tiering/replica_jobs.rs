//! Schedules the work on the bucket that any replica does, and not only a leader.
//!
//! - A replica that lacks older records *backfills* them, one object per job (`chronik_core::tier::Backfill`). If the
//!   bucket fails, the job copies them from another replica.
//! - A follower tells its leader about the missing or damaged objects that it has come across.
//! - The replica that a recovery has chosen searches the bucket for later records before it leads.
//! - A leader asks how far the others have backfilled, before a reassignment drops a replica.
//!
//! These jobs have `tier.threads` of their own, so that a new node's downloads do not hold up uploads.

use std::collections::VecDeque;
use std::task::Poll;
use std::time::{Duration, Instant};

use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::GroupUid;
use chronik_core::partition::LocalStart;
use chronik_core::partition::manifest::Object;
use chronik_core::plan::handover::{Handover, HandoverWait};
use chronik_core::tier::{Backfill, ChosenReplica, Limits, PeerRecords, RecoveredLog, TierConfig};
use chronik_wal::Index;
use rustc_hash::FxHashMap;
use tokio::sync::mpsc;
use tracing::warn;

use crate::rpc::MAX_REPORTED_OBJECTS;
use crate::shard::event::{
    BackfillState, BackfillTask, Location, ReplicaJob, ReplicaOutcome, ReplicaWork,
};
use crate::shard::log_io::LogIo;
use crate::shard::replica::{Replica, ReplicaKey, ReplicaTable};

pub(super) struct ReplicaJobs {
    sender: mpsc::Sender<ReplicaJob>,
    max_running: usize,
    running: usize,
    states: FxHashMap<GroupUid, JobState>,
    /// The replicas that may have a next job. It holds each at most once.
    queue: VecDeque<GroupUid>,
    /// The disk space that downloads may take.
    room_bytes: u64,
    search_failed_at: Option<Instant>,
    /// Why the node's probes cannot read the bucket.
    bucket_error: Option<String>,
}

#[derive(Default)]
struct JobState {
    is_queued: bool,
    is_running: bool,
    /// As of the replica's last turn.
    missing_bytes: u64,
    complete: Option<Complete>,
    /// The bucket has failed to supply the records before this local start, and no other replica had any of them.
    exhausted_at: Option<LocalStart>,
    unreported: Vec<Object>,
    search: Option<Search>,
    handover: Option<Box<HandoverCheck>>,
    failure: Option<Failure>,
}

/// Under these limits, no entry before this one is wanted. The manifest alone cannot tell that if the local log begins
/// inside an object or a page, and the replica would download what local retention has just trimmed.
#[derive(Clone, Copy)]
struct Complete {
    limits: Limits,
    first_index: u64,
}

/// The search of a recovery. Its result holds only while the replica's log stays the same.
struct Search {
    last_index: u64,
    result: Poll<Option<RecoveredLog>>,
}

/// The comparison of disks that the next step of a reassignment waits for. It is repeated until it passes.
struct HandoverCheck {
    reassignment: Option<u64>,
    handover: Handover,
    is_due: bool,
    had_last_turn: bool,
    wait: Option<HandoverWait>,
    passed_at: Option<Instant>,
}

struct Failure {
    reason: String,
    pause: Duration,
    retry_at: Instant,
}

const FIRST_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// Downloads leave this part of the node's disk space to producers.
const RESERVE_PERCENT: u64 = 10;
/// A leader acts on a passed handover check for this long.
const HANDOVER_VALIDITY: Duration = Duration::from_secs(3);
/// After a search has failed, the bucket counts as unavailable for this long.
const SEARCH_OUTAGE: Duration = Duration::from_secs(10);

/// Whether the recovery of a partition of this topic looks into the bucket. During a restore the bucket has only some
/// of the objects, and the new leader goes on copying instead.
pub(crate) fn recovers_from_bucket(topic: &Topic, catalog: &Catalog) -> bool {
    !topic.internal && !topic.is_restoring() && catalog.bucket.marker().is_some()
}

impl ReplicaJobs {
    pub(super) fn new(sender: mpsc::Sender<ReplicaJob>, max_running: usize) -> ReplicaJobs {
        ReplicaJobs {
            sender,
            max_running,
            running: 0,
            states: FxHashMap::default(),
            queue: VecDeque::new(),
            room_bytes: 0,
            search_failed_at: None,
            bucket_error: None,
        }
    }

    /// What all replicas have yet to download.
    pub(super) fn missing_bytes(&self) -> u64 {
        let sizes = self.states.values().map(|state| state.missing_bytes);
        sizes.fold(0, u64::saturating_add)
    }

    /// Why one of the replicas does not get on.
    pub(super) fn error(&self) -> Option<String> {
        let mut states = self.states.values();
        let failure = states.find_map(|state| state.failure.as_ref())?;
        Some(failure.reason.clone())
    }

    pub(super) fn error_of(&self, group: GroupUid) -> Option<String> {
        let failure = self.states.get(&group)?.failure.as_ref()?;
        Some(failure.reason.clone())
    }

    pub(super) fn remove_group(&mut self, group: GroupUid) {
        self.states.remove(&group);
    }

    pub(super) fn set_bucket_error(&mut self, error: Option<String>) {
        self.bucket_error = error;
    }

    pub(super) fn measure_room(&mut self, wal: &LogIo) {
        let stats = wal.writer().stats();
        let free_bytes = wal.writer().writable_bytes();
        let all_bytes = free_bytes.saturating_add(stats.wal_bytes + stats.cold_bytes);
        self.room_bytes = free_bytes.saturating_sub(all_bytes / 100 * RESERVE_PERCENT);
    }

    /// Gives a replica its turn, if it may have something to do.
    pub(super) fn check(&mut self, group: GroupUid, backfill: BackfillState) {
        if backfill.missing_bytes > 0 || self.states.contains_key(&group) {
            self.states.entry(group).or_default().missing_bytes = backfill.missing_bytes;
            self.enqueue(group);
        }
    }

    /// Whether the log begins in the bucket, and later than local retention has left it. This reads no config, so it is
    /// cheap enough for every review of a replica.
    pub(super) fn may_lack_records(&self, replica: &Replica) -> bool {
        let Some(partition) = replica.partition() else {
            return false;
        };
        if !partition.log().starts_in_bucket() {
            return false;
        }

        let state = self.states.get(&replica.uid());
        let complete = state.and_then(|state| state.complete);
        complete.is_none_or(|complete| complete.first_index < replica.local_start().index)
    }

    pub(super) fn backfill_state(
        &self,
        replica: &Replica,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> BackfillState {
        let Some(backfill) = self.plan_backfill(replica, replicas, index) else {
            return BackfillState::default();
        };

        let state = self.states.get(&replica.uid());
        let exhausted_at = state.and_then(|state| state.exhausted_at);
        BackfillState {
            missing_bytes: backfill.missing_bytes,
            is_incomplete: exhausted_at != Some(backfill.local_start),
        }
    }

    /// Local retention wants no entry before `first_index`.
    pub(super) fn mark_complete(&mut self, group: GroupUid, limits: Limits, first_index: u64) {
        self.states.entry(group).or_default().complete = Some(Complete {
            limits,
            first_index,
        });
    }

    /// Has a follower tell its leader about an object, at the next check.
    pub(super) fn report_to_leader(&mut self, group: GroupUid, object: Object) {
        let unreported = &mut self.states.entry(group).or_default().unreported;
        if unreported.len() < MAX_REPORTED_OBJECTS && !unreported.contains(&object) {
            unreported.push(object);
        }
    }

    /// Searches the bucket for the replica that a recovery has chosen. The result is `None` if it keeps its own log.
    pub(super) fn poll_search(&mut self, replica: &Replica) -> Poll<Option<RecoveredLog>> {
        let last_index = replica.group().last_index();
        let state = self.states.entry(replica.uid()).or_default();
        if state.is_running && state.search.is_some() {
            return Poll::Pending;
        }

        if let Some(search) = state.search.take()
            && search.last_index == last_index
            && search.result.is_ready()
        {
            state.failure = None;
            return search.result;
        }

        state.search = Some(Search {
            last_index,
            result: Poll::Pending,
        });
        self.enqueue(replica.uid());
        Poll::Pending
    }

    pub(super) fn poll_handover(
        &mut self,
        replica: &Replica,
        handover: Option<Handover>,
    ) -> Poll<()> {
        let group = replica.uid();
        let Some(handover) = handover else {
            if let Some(state) = self.states.get_mut(&group) {
                state.handover = None;
            }
            return Poll::Ready(());
        };

        let reassignment = replica.assignment().reassignment();
        let state = self.states.entry(group).or_default();
        if let Some(check) = &mut state.handover
            && check.reassignment == reassignment
            && check.handover == handover
        {
            if check
                .passed_at
                .is_some_and(|passed_at| passed_at.elapsed() < HANDOVER_VALIDITY)
            {
                return Poll::Ready(());
            }
            check.is_due = true;
        } else {
            state.handover = Some(Box::new(HandoverCheck {
                reassignment,
                handover,
                is_due: true,
                had_last_turn: false,
                wait: None,
                passed_at: None,
            }));
        }

        self.enqueue(group);
        Poll::Pending
    }

    pub(super) fn handover_wait(&self, replica: &Replica) -> Option<HandoverWait> {
        let check = self.states.get(&replica.uid())?.handover.as_ref()?;
        if check.reassignment != replica.assignment().reassignment() {
            return None;
        }
        check.wait
    }

    fn plan_backfill(
        &self,
        replica: &Replica,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<Backfill> {
        let log = replica.partition()?.log();
        if !log.starts_in_bucket() {
            return None;
        }

        let (topic, _) = replicas.topic_of(replica)?;
        let config = TierConfig::of(topic);
        let local_start = replica.local_start();
        if let Some(state) = self.states.get(&replica.uid())
            && let Some(complete) = state.complete
            && complete.limits == Backfill::limits(&config)
            && local_start.index <= complete.first_index
        {
            return None;
        }

        let local_bytes = index.bytes(replica.uid().0);
        let now_ms = replicas.deletion_guard().cluster_time_ms().cast_signed();
        Backfill::plan(log, local_start, local_bytes, &config, now_ms)
    }

    pub(super) fn start_jobs(&mut self, replicas: &ReplicaTable, index: &Index) {
        while self.running < self.max_running
            && !self.queue.is_empty()
            && replicas.is_catalog_current()
            && let Some(group) = self.queue.pop_front()
        {
            if let Some(job) = self.plan_job(group, replicas, index) {
                self.running += 1;
                // The channel has room for all running jobs, and closes only when the node stops.
                _ = self.sender.try_send(job);
            }
        }
    }

    pub(super) fn on_finished(
        &mut self,
        key: ReplicaKey,
        result: Result<ReplicaOutcome, String>,
        replicas: &ReplicaTable,
    ) {
        self.running -= 1;
        if !replicas.contains_key(key) {
            return;
        }

        let group = key.group;
        let state = self.states.entry(group).or_default();
        state.is_running = false;
        match result {
            Ok(ReplicaOutcome::Backfilled) => state.failure = None,
            Ok(ReplicaOutcome::BackfillFailed {
                reason,
                local_start,
                peers,
            }) => {
                match peers {
                    PeerRecords::Older => state.exhausted_at = None,
                    PeerRecords::NothingOlder => state.exhausted_at = Some(local_start),
                    // A peer that restarts does not undo what it has reported.
                    PeerRecords::Unknown => {}
                }
                state.record_failure(format!("{}: {reason}", replicas.name(group)));
            }
            Ok(ReplicaOutcome::Complete {
                limits,
                first_index,
            }) => self.mark_complete(group, limits, first_index),
            Ok(ReplicaOutcome::Searched(found)) => {
                if let Some(search) = &mut state.search {
                    search.result = Poll::Ready(found);
                }
            }
            Ok(ReplicaOutcome::HandoverChecked { handover, wait }) => {
                if let Some(check) = &mut state.handover
                    && check.handover == handover
                {
                    check.is_due = false;
                    check.wait = wait;
                    if wait.is_none() {
                        check.passed_at = Some(Instant::now());
                    }
                }
            }
            Ok(ReplicaOutcome::Reported) => {}
            // The next check tries again.
            Ok(ReplicaOutcome::Interrupted) => return,
            Err(reason) => {
                let partition = replicas.name(group);
                if state.search.is_some() {
                    self.search_failed_at = Some(Instant::now());
                    state.record_failure(format!(
                        "the recovery of {partition} cannot read the bucket ({reason}); a tiered topic waits for it, unless you set remote.log.copy.disable=true (docs/recovery.md)"
                    ));
                } else {
                    state.record_failure(format!("{partition}: {reason}"));
                }
            }
        }
        self.enqueue(group);
    }

    fn enqueue(&mut self, group: GroupUid) {
        let state = self.states.entry(group).or_default();
        if state.is_running || state.is_queued {
            return;
        }

        state.is_queued = true;
        if state.search.is_some() {
            // The partition has no leader until then.
            self.queue.push_front(group);
        } else {
            self.queue.push_back(group);
        }
    }

    fn plan_job(
        &mut self,
        group: GroupUid,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<ReplicaJob> {
        let state = self.states.get_mut(&group)?;
        state.is_queued = false;
        if state.is_running {
            return None;
        }

        let replica = replicas.get(group)?;
        let location = Location::of(replica, replicas)?;
        let (topic, _) = replicas.topic_of(replica)?;
        let config = TierConfig::of(topic);

        let work = if state.search.is_some() {
            self.plan_search(replica, &config)?
        } else if !state.unreported.is_empty()
            && let Some(leader) = replica.leader()
        {
            let objects = std::mem::take(&mut state.unreported);
            ReplicaWork::ReportDamage { leader, objects }
        } else {
            self.plan_check_or_download(replica, &config, replicas, index)?
        };

        self.states.get_mut(&group)?.is_running = true;
        Some(ReplicaJob {
            replica: replica.key(),
            name: replica.name(),
            location,
            work,
        })
    }

    fn plan_search(&mut self, replica: &Replica, config: &TierConfig) -> Option<ReplicaWork> {
        let state = self.states.get_mut(&replica.uid())?;
        let is_pausing = state.is_pausing();
        let search = state.search.as_mut()?;
        if search.result.is_ready() {
            return None;
        }

        // A topic that does not upload has objects only from backups, which can still be restored later. So it does not
        // stay without a leader for the sake of a bucket that may be lost together with the other nodes.
        let is_bucket_down = self
            .search_failed_at
            .is_some_and(|failed_at| failed_at.elapsed() < SEARCH_OUTAGE);
        if is_bucket_down && !config.uploads {
            warn!(partition = %replica.name(), "the bucket cannot be read, so the partition is recovered without it");
            search.result = Poll::Ready(None);
            return None;
        }
        if is_pausing && config.uploads {
            return None;
        }

        let log = replica.partition()?.log();
        let chosen = ChosenReplica::new(replica.group(), log, config.is_compacted);
        Some(ReplicaWork::Search(Box::new(chosen)))
    }

    /// The two take turns, because the handover may wait for the leader's own downloads.
    fn plan_check_or_download(
        &mut self,
        replica: &Replica,
        config: &TierConfig,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<ReplicaWork> {
        let download = self.plan_download(replica, config, replicas, index);
        let state = self.states.get_mut(&replica.uid())?;
        let Some(check) = &mut state.handover else {
            return download;
        };

        if !check.is_due || (check.had_last_turn && download.is_some()) {
            check.had_last_turn = false;
            return download;
        }

        check.is_due = false;
        check.had_last_turn = true;
        Some(ReplicaWork::CheckHandover(check.handover.clone()))
    }

    fn plan_download(
        &mut self,
        replica: &Replica,
        config: &TierConfig,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<ReplicaWork> {
        let backfill = self.plan_backfill(replica, replicas, index);
        let state = self.states.get_mut(&replica.uid())?;
        state.missing_bytes = backfill.map_or(0, |backfill| backfill.missing_bytes);
        let Some(backfill) = backfill else {
            state.failure = None;
            state.exhausted_at = None;
            return None;
        };

        // A replica first catches up with its leader.
        let uploaded_index = replica.partition()?.log().manifest().end().index;
        if state.is_pausing() || replica.group().committed() < uploaded_index {
            return None;
        }

        // During an outage each attempt on the bucket may take a timeout, so it waits until the peers have failed too.
        let mut bucket_error = None;
        if state.failure.is_none() {
            bucket_error.clone_from(&self.bucket_error);
        }

        Some(ReplicaWork::Backfill(Box::new(BackfillTask {
            backfill,
            limits: Backfill::limits(config),
            room_bytes: self.room_bytes / (self.running as u64 + 1),
            bucket_error,
        })))
    }
}

impl JobState {
    fn is_pausing(&self) -> bool {
        let failure = self.failure.as_ref();
        failure.is_some_and(|failure| Instant::now() < failure.retry_at)
    }

    /// The pause doubles with every failure in a row. Only the first one is logged.
    fn record_failure(&mut self, reason: String) {
        let pause = match &self.failure {
            Some(failure) => (failure.pause * 2).min(MAX_PAUSE),
            None => {
                warn!(
                    reason,
                    "a replica cannot get the records that it lacks; it is retried"
                );
                FIRST_PAUSE
            }
        };

        self.failure = Some(Failure {
            reason,
            pause,
            retry_at: Instant::now() + pause,
        });
    }
}
