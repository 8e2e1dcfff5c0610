//! Schedules the repairs of damaged replicas, one at a time for the whole node.
//!
//! The repair itself reads from other nodes and rewrites files, so it runs on the repair thread (`crate::repair`).
//! Twice a second the shard picks the damaged replica that has been due the longest, and sends that thread a
//! [`RepairJob`] with everything that it must know of the replica. The thread's [`RepairReport`] comes back as an
//! event. A replica that is still damaged is tried again with exponential backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::raft::Trim;
use chronik_core::repair::{CompactedReplica, LocalLog, Method, Peer, RepairState, SkipConsent};
use chronik_core::tier::Holding;
use chronik_wal::{FileId, From, Index};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::damage::DamagedReplicas;
use super::event::{DamagedFile, RepairJob, RepairReport, StoredLog};
use super::log_io::LogIo;
use super::replica::{Replica, ReplicaTable};

pub(crate) struct RepairQueue {
    jobs: mpsc::Sender<RepairJob>,
    /// Has one permit for all shards. A job is built only with the permit, because one that had to wait in a queue for the
    /// repair thread would be out of date.
    permit: Arc<Semaphore>,
    running: Option<Running>,
    /// When each replica is tried again. A damaged replica that is not listed is due now.
    retries: BTreeMap<GroupUid, Retry>,
    /// The offsets of each replica whose loss an operator has accepted.
    consents: BTreeMap<GroupUid, SkipConsent>,
    checkpoint_waiter: Option<CheckpointWaiter>,
}

/// The repair thread, waiting until everything that the WAL has accepted so far is in a checkpoint.
struct CheckpointWaiter {
    /// How many checkpoints must still complete.
    remaining: u8,
    reply: oneshot::Sender<()>,
}

struct Running {
    _permit: OwnedSemaphorePermit,
    group: GroupUid,
    consent: Option<SkipConsent>,
}

#[derive(Clone, Copy)]
struct Retry {
    at: Instant,
    delay: Duration,
}

const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(60);
/// Lost entries come back only if a file is restored or a read error was transient.
const LOST_RETRY: Duration = Duration::from_secs(600);

impl RepairQueue {
    pub(crate) fn new(jobs: mpsc::Sender<RepairJob>, permit: Arc<Semaphore>) -> RepairQueue {
        RepairQueue {
            jobs,
            permit,
            running: None,
            retries: BTreeMap::new(),
            consents: BTreeMap::new(),
            checkpoint_waiter: None,
        }
    }

    pub(crate) fn running(&self) -> Option<GroupUid> {
        self.running.as_ref().map(|running| running.group)
    }

    /// Ends the backoff of a replica, because a new attempt may have another result.
    pub(crate) fn make_due(&mut self, group: GroupUid) {
        self.retries.remove(&group);
    }

    /// Ends every backoff, because a node that may have the missing entries has come back.
    pub(crate) fn make_all_due(&mut self) {
        self.retries.clear();
    }

    pub(crate) fn add_consent(&mut self, group: GroupUid, consent: SkipConsent) {
        self.consents.insert(group, consent);
        self.make_due(group);
    }

    pub(crate) fn await_checkpoint(&mut self, reply: oneshot::Sender<()>) {
        // The next checkpoint to complete may have begun before this request, so only the one after it is certain to do.
        self.checkpoint_waiter = Some(CheckpointWaiter {
            remaining: 2,
            reply,
        });
    }

    /// Counts a completed checkpoint. Returns whether the repair thread waits for another one.
    pub(crate) fn on_checkpoint(&mut self) -> bool {
        let Some(mut waiter) = self.checkpoint_waiter.take() else {
            return false;
        };

        waiter.remaining -= 1;
        if waiter.remaining == 0 {
            _ = waiter.reply.send(());
            return false;
        }
        self.checkpoint_waiter = Some(waiter);
        true
    }

    /// Starts the repair that has been due the longest, unless one is running.
    pub(crate) fn start_next(
        &mut self,
        replicas: &ReplicaTable,
        log: &LogIo,
        damaged: &DamagedReplicas,
        is_alive: impl Fn(NodeId) -> bool,
    ) {
        if self.running.is_some() {
            return;
        }

        let is_damaged = |group: &GroupUid| damaged.local(*group).is_some();
        self.retries.retain(|group, _| is_damaged(group));
        self.consents.retain(|group, _| is_damaged(group));

        let now = Instant::now();
        let Some(replica) = self.next_due(now, replicas, damaged) else {
            return;
        };
        let Ok(_permit) = self.permit.clone().try_acquire_owned() else {
            return;
        };

        let group = replica.uid();
        let delay = match self.retries.get(&group) {
            Some(retry) => (retry.delay * 2).min(MAX_RETRY),
            None => FIRST_RETRY,
        };
        let at = now + delay;
        self.retries.insert(group, Retry { at, delay });

        let consent = self.consents.get(&group).cloned();
        let job = RepairJob {
            consent: consent.clone(),
            ..plan_job(replica, replicas, log, damaged, is_alive)
        };
        let last_damaged_in_wal = job
            .files
            .iter()
            .filter(|file| matches!(file.damage.file, FileId::Segment(_)))
            .map(|file| file.damage.last_index)
            .max();
        if job.method == Method::Copy
            && let Some(last_index) = last_damaged_in_wal
        {
            // A WAL segment is shared by all groups and cannot be replaced, so the entries first move to cold files. If the
            // WAL rejects the move, the repair fails too, and both are retried.
            _ = log
                .writer()
                .move_to_cold(vec![(group.0, last_index.min(job.log.committed))]);
        }

        if self.jobs.try_send(job).is_ok() {
            self.running = Some(Running {
                _permit,
                group,
                consent,
            });
        }
    }

    /// Returns the damaged replica that has been due the longest. One that has not been tried yet comes first.
    fn next_due<'a>(
        &self,
        now: Instant,
        replicas: &'a ReplicaTable,
        damaged: &DamagedReplicas,
    ) -> Option<&'a Replica> {
        let retry_at = |group: &GroupUid| self.retries.get(group).map(|retry| retry.at);
        let group = damaged
            .local_groups()
            .into_iter()
            .filter(|group| replicas.contains(*group))
            .min_by_key(retry_at)?;

        if retry_at(&group).is_some_and(|at| at > now) {
            return None;
        }
        replicas.get(group)
    }

    /// Takes the report of the running repair, and decides when its replica is tried again.
    pub(crate) fn on_finished(
        &mut self,
        report: RepairReport,
        replicas: &ReplicaTable,
        log: &mut LogIo,
        damaged: &mut DamagedReplicas,
    ) {
        let Some(Running { group, consent, .. }) = self.running.take() else {
            return;
        };

        let states = || report.states.iter().map(|(_, state)| state);
        let is_lost = !report.states.is_empty() && states().all(RepairState::is_lost);
        let was_interrupted = report.obsolete.is_some()
            || states().any(|state| matches!(state, RepairState::Delayed(_)));

        // A consent is good for one complete attempt. One that the operator gave during this attempt is kept.
        if !was_interrupted && self.consents.get(&group) == consent.as_ref() {
            self.consents.remove(&group);
        }

        if report.has_progress {
            self.make_due(group);
        } else if let Some(retry) = self.retries.get_mut(&group) {
            let is_final = is_lost && !was_interrupted;
            retry.at = Instant::now() + if is_final { LOST_RETRY } else { retry.delay };
        }

        // The peer may not have cut the deleted records out of its copy of the first batch yet.
        if report.has_progress
            && let Some(partition) = replicas.get(group).and_then(Replica::partition)
            && partition.log().begins_with_deleted_records()
        {
            log.write_erasure(group, partition.log().deleted_below());
        }

        if let Some((index, offset)) = report.obsolete
            && let Some(replica) = replicas.get(group)
        {
            trim_through(replica, index, offset, log);
        }
        for (file, state) in report.states {
            damaged.set_state(group, file, state, replicas);
        }
    }
}

/// Plans a read of the local log from `first_index` on, for another node that repairs its replica from this one.
pub(crate) fn plan_stored_log(
    replica: &Replica,
    is_complete: bool,
    first_index: u64,
    max_bytes: usize,
    index: &Index,
) -> StoredLog {
    let raft = replica.group();
    let local_start = replica.local_start();
    let first_index = first_index.max(local_start.index);
    StoredLog {
        holding: Holding {
            start: local_start,
            is_complete,
        },
        first_index,
        last_index: raft.persisted_index(),
        committed: known_committed(replica, index),
        is_leader: raft.is_serving(),
        plan: index.plan(replica.uid().0, From::Index(first_index), max_bytes),
    }
}

/// Returns the highest index that is known to be committed. After a restart, Raft's own commit index may be behind, but
/// only committed entries are ever moved to cold files.
fn known_committed(replica: &Replica, index: &Index) -> u64 {
    let cold_index = index.cold_index(replica.uid().0);
    replica.group().trimmable().max(cold_index)
}

/// Gets rid of damaged entries that are no longer needed, by trimming the local log through `index`. It does nothing if
/// the log has changed since the repair was planned, so that the trim would be void or remove uncommitted records.
fn trim_through(replica: &Replica, index: u64, offset: i64, log: &mut LogIo) {
    let raft = replica.group();
    let high_watermark = replica
        .partition()
        .map(|partition| partition.log().high_watermark());
    if (replica.local_start().index..=raft.trimmable()).contains(&index)
        && offset <= high_watermark.unwrap_or(0)
    {
        // The term of a backfilled entry is unknown, and Raft never asks for it.
        let term = raft.term_of(index).unwrap_or(0);
        log.write_trim(replica, Trim { index, term }, offset);
    }
}

/// Collects what the repair thread must know of a replica, and chooses how it is repaired.
fn plan_job(
    replica: &Replica,
    replicas: &ReplicaTable,
    log: &LogIo,
    damaged: &DamagedReplicas,
    is_alive: impl Fn(NodeId) -> bool,
) -> RepairJob {
    let group = replica.uid();
    let raft = replica.group();
    let name = replica.name();
    let me = ReplicaId(raft.replica());
    let catalog = replicas.catalog();
    let topic = name
        .topic_partition()
        .and_then(|(topic, _)| catalog?.topic(topic));
    let is_compacted =
        topic.is_some_and(|topic| !topic.internal && LogConfig::of(topic).compaction.is_some());
    let peers = find_peers(replica, damaged, is_alive);
    let method = match topic {
        _ if group == GroupUid::META => Method::Trim,
        _ if crate::chaos::are_repairs_delayed() => Method::Wait(RepairState::Delayed(
            "a fail point delays all repairs".to_owned(),
        )),
        None => Method::Wait(RepairState::Delayed(
            "the partition is not in the catalog yet".to_owned(),
        )),
        Some(_) if is_compacted => CompactedReplica {
            peers: &peers,
            leader: replica.leader(),
            is_reassigning: replica.assignment().reassignment().is_some(),
            is_leaving: replica.assignment().removing().contains(&me.node()),
        }
        .choose_method(),
        Some(_) => Method::Copy,
    };

    let mut files: Vec<DamagedFile> = damaged.files(group).cloned().collect();
    files.sort_unstable_by_key(|file| file.damage.index);
    let partition = replica.partition().map(|partition| partition.log());
    RepairJob {
        group,
        replica: me,
        method,
        log: LocalLog {
            terms: raft.terms().to_vec(),
            committed: known_committed(replica, log.index()),
            start_offset: partition.map_or(0, |log| log.start_offset()),
            high_watermark: partition.map_or(0, |log| log.high_watermark()),
            end_offset: partition.map_or(0, |log| log.end_offset()),
            is_compacted,
        },
        name,
        peers,
        files,
        consent: None,
    }
}

/// Returns the other nodes that have or should have a replica of the group, those without known damage first.
fn find_peers(
    replica: &Replica,
    damaged: &DamagedReplicas,
    is_alive: impl Fn(NodeId) -> bool,
) -> Vec<Peer> {
    let members = replica.group().members();
    let node_of = |replica: &u64| ReplicaId(*replica).node();
    let voters: BTreeSet<NodeId> = members.voters.iter().map(node_of).collect();
    let mut nodes = voters.clone();
    nodes.extend(members.voters_outgoing.iter().map(node_of));
    nodes.extend(members.learners.iter().map(node_of));
    nodes.extend(replica.assignment().nodes());
    nodes.remove(&node_of(&replica.group().replica()));

    let peer = |node: NodeId| Peer {
        node,
        is_reachable: is_alive(node),
        is_in_sync: voters.contains(&node) && replica.status().is_in_sync(node),
        is_damaged: damaged.is_damaged_on(node, replica.uid()),
        is_observer: replica.assignment().observers().contains(&node),
    };
    let mut peers: Vec<Peer> = nodes.into_iter().map(peer).collect();
    peers.sort_by_key(|peer| peer.is_damaged);
    peers
}
