//! Schedules the repairs of damaged replicas, one at a time, and gives the repair thread what it must know of each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::feature::Feature;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::raft::Trim;
use chronik_core::repair::{CompactedReplica, LocalLog, Method, Peer, RepairState, SkipConsent};
use chronik_wal::{FileId, From, Index};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::damage::DamagedReplicas;
use super::event::{DamagedFile, RepairJob, RepairReport, StoredLog};
use super::log_io::LogIo;
use super::replica::{Replica, ReplicaTable};

pub(crate) struct RepairQueue {
    jobs: mpsc::Sender<RepairJob>,
    /// One permit for all shards: a job that waited for the repair thread would be out of date.
    turn: Arc<Semaphore>,
    running: Option<Running>,
    /// A damaged replica that is not listed is due.
    retries: BTreeMap<GroupUid, Retry>,
    consents: BTreeMap<GroupUid, SkipConsent>,
    /// How many checkpoints must still complete. The first may have begun before the request.
    checkpoint_waiter: Option<(u8, oneshot::Sender<()>)>,
}

struct Running {
    _turn: OwnedSemaphorePermit,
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
    pub(crate) fn new(jobs: mpsc::Sender<RepairJob>, turn: Arc<Semaphore>) -> RepairQueue {
        RepairQueue {
            jobs,
            turn,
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

    /// A node that may have the missing entries has come back.
    pub(crate) fn make_all_due(&mut self) {
        self.retries.clear();
    }

    pub(crate) fn add_consent(&mut self, group: GroupUid, consent: SkipConsent) {
        self.consents.insert(group, consent);
        self.make_due(group);
    }

    pub(crate) fn await_checkpoint(&mut self, reply: oneshot::Sender<()>) {
        self.checkpoint_waiter = Some((2, reply));
    }

    /// Returns whether another checkpoint is needed.
    pub(crate) fn on_checkpoint(&mut self) -> bool {
        match self.checkpoint_waiter.take() {
            Some((1, reply)) => _ = reply.send(()),
            other => self.checkpoint_waiter = other.map(|(left, reply)| (left - 1, reply)),
        }
        self.checkpoint_waiter.is_some()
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
        let groups = damaged.local_groups().into_iter();
        let groups = groups.filter(|group| replicas.contains(*group));
        let next = groups.map(|group| (self.retries.get(&group).map(|it| it.at), group));
        let next = next.min().filter(|(at, _)| at.is_none_or(|at| at <= now));
        let Some(replica) = next.and_then(|(_, group)| replicas.get(group)) else {
            return;
        };
        let Ok(_turn) = self.turn.clone().try_acquire_owned() else {
            return;
        };

        let group = replica.uid();
        let delay = self.retries.get(&group).map(|retry| retry.delay * 2);
        let delay = delay.map_or(FIRST_RETRY, |delay| delay.min(MAX_RETRY));
        let at = now + delay;
        self.retries.insert(group, Retry { at, delay });

        let consent = self.consents.get(&group).cloned();
        let job = RepairJob {
            consent: consent.clone(),
            ..plan_job(replica, replicas, log, damaged, is_alive)
        };
        if job.method == Method::Copy
            && job
                .files
                .iter()
                .any(|file| matches!(file.damage.file, FileId::Segment(_)))
        {
            // Only a cold file can be replaced. If this is rejected, so is the repair, and both are retried.
            _ = log
                .writer()
                .move_to_cold(vec![(group.0, job.log.committed)]);
        }

        if self.jobs.try_send(job).is_ok() {
            self.running = Some(Running {
                _turn,
                group,
                consent,
            });
        }
    }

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
        if !was_interrupted && self.consents.get(&group) == consent.as_ref() {
            self.consents.remove(&group);
        }

        if report.has_progress {
            self.make_due(group);
        } else if let Some(retry) = self.retries.get_mut(&group) {
            let is_final = is_lost && !was_interrupted;
            retry.at = Instant::now() + if is_final { LOST_RETRY } else { retry.delay };
        }

        if let Some((replica, (index, offset))) = replicas.get(group).zip(report.obsolete) {
            trim_through(replica, index, offset, log);
        }
        for (file, state) in report.states {
            damaged.set_state((group, file), state, replicas);
        }
    }
}

pub(crate) fn stored_log(
    replica: &Replica,
    first_index: u64,
    max_bytes: usize,
    index: &Index,
) -> StoredLog {
    let raft = replica.group();
    let first_index = first_index.max(raft.trim().index + 1);
    StoredLog {
        first_index,
        last_index: raft.persisted_index(),
        committed: known_committed(replica, index),
        is_leader: raft.is_serving(),
        plan: index.plan(replica.uid().0, From::Index(first_index), max_bytes),
    }
}

/// Only committed entries are in cold files, which a replica may know better than Raft does after a restart.
fn known_committed(replica: &Replica, index: &Index) -> u64 {
    let cold_index = index.cold_index(replica.uid().0);
    replica.group().trimmable().max(cold_index)
}

fn trim_through(replica: &Replica, index: u64, offset: i64, log: &mut LogIo) {
    let raft = replica.group();
    let high_watermark = replica.partition().map(|it| it.log().high_watermark());
    if (raft.trim().index + 1..=raft.trimmable()).contains(&index)
        && offset <= high_watermark.unwrap_or(0)
        && let Some(term) = raft.term_of(index)
    {
        log.write_trim(replica, Trim { index, term }, offset);
    }
}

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
    let topic = name.topic_partition().zip(catalog);
    let topic = topic.and_then(|((topic, _), catalog)| catalog.topic(topic));
    let is_compacted =
        topic.is_some_and(|topic| !topic.internal && LogConfig::of(topic, 1).compaction.is_some());
    let is_enabled = log.writer().has_cold_files_enabled()
        && catalog.is_some_and(|catalog| catalog.require(Feature::Repair).is_ok());
    let peers = find_peers(replica, damaged, is_alive);
    let method = match topic {
        _ if group == GroupUid::META => Method::Trim,
        _ if !is_enabled => Method::Wait(RepairState::Disabled),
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
            planted: raft.planted(),
        },
        name,
        peers,
        files,
        consent: None,
    }
}

/// The other nodes of a group, those without known damage first.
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
