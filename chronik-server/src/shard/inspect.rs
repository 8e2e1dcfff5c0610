//! Serves the admin API: describes this shard's Raft groups, and validates an operator's request to transfer a
//! leadership.
//!
//! Both run on the shard's thread between two events, so they see a consistent state. The types are in `event`.

use std::time::Instant;

use chronik_core::ids::{NodeId, ReplicaId};
use chronik_core::membership::witness::Committed;
use chronik_core::plan::handover::HandoverWait;
use chronik_core::plan::recovery::ReplicaLog;
use chronik_core::raft::RaftGroup;
use chronik_wal::Index;

use super::catch_up::CatchUpThrottle;
use super::damage::DamagedReplicas;
use super::event::{
    BackfillState, CatchUp, DamagedFile, GroupView, LogEnd, Progress, Role, Transfer,
    TransferError, Transferring,
};
use super::incomplete::IncompleteReplicas;
use super::replica::{Replica, ReplicaTable};

/// A target that lags by more entries would have to receive them first, and the group accepts no writes meanwhile.
const MAX_TRANSFER_LAG: u64 = 1000;

const MAX_LISTED_FILES: usize = 64;

/// Describes all groups of the shard, sorted by id. It visits every replica, so it runs only on request.
///
/// `has_free_slot` says whether the shard may start to copy one more partition to a new replica.
pub(crate) fn describe_groups(
    replicas: &ReplicaTable,
    index: &Index,
    damaged: &DamagedReplicas,
    throttle: &CatchUpThrottle,
    handover_wait: impl Fn(&Replica) -> Option<HandoverWait>,
    backfill_state: impl Fn(&Replica) -> BackfillState,
    has_free_slot: bool,
) -> Vec<GroupView> {
    let now = Instant::now();
    let mut views = Vec::new();
    for replica in replicas.iter() {
        let mut view = describe_replica(replica, now);
        view.log_bytes = index.bytes(replica.uid().0);
        view.backfill = backfill_state(replica);
        view.damage = list_damage(replica, damaged);

        let group = replica.group();
        if group.is_leader() && replica.assignment().reassignment().is_some() {
            let learners = group.members().learners;
            view.catch_up = Some(CatchUp {
                log_bytes: view.log_bytes,
                bytes_per_second: throttle.bytes_per_second(group.uid(), now),
                held_back: held_back_nodes(group, &learners),
                waits_for_slot: !has_free_slot && learners.is_empty(),
                handover_wait: handover_wait(replica),
            });
        }
        views.push(view);
    }

    views.sort_unstable_by_key(|view| view.group);
    views
}

/// Returns the nodes of the learners whose next message waits for the throttle.
fn held_back_nodes(group: &RaftGroup, learners: &[u64]) -> Vec<NodeId> {
    learners
        .iter()
        .filter(|learner| group.has_throttled_message_for(**learner))
        .map(|learner| ReplicaId(*learner).node())
        .collect()
}

/// Returns the name of a damaged replica and its first damaged files, or `None` if it is intact.
fn list_damage(replica: &Replica, damaged: &DamagedReplicas) -> Option<(String, Vec<DamagedFile>)> {
    damaged.local(replica.uid())?;
    let mut files: Vec<&DamagedFile> = damaged.files(replica.uid()).collect();
    files.sort_unstable_by_key(|file| file.damage.index);
    let listed = files.into_iter().take(MAX_LISTED_FILES).cloned();
    Some((replica.name().to_string(), listed.collect()))
}

/// Validates an operator's transfer and returns its target. `is_alive` must be true for this node.
pub(crate) fn plan_transfer(
    transfer: &Transfer,
    replicas: &ReplicaTable,
    damaged: &DamagedReplicas,
    incomplete: &IncompleteReplicas,
    is_alive: impl Fn(NodeId) -> bool,
) -> Result<(ReplicaId, Transferring), TransferError> {
    let replica = replicas.get(transfer.group).ok_or(TransferError::Unknown)?;
    let me = ReplicaId(replica.group().replica()).node();
    let view = describe_replica(replica, Instant::now());
    if view.role != Role::Leader {
        return Err(TransferError::NotLeader(view.leader));
    }
    if let Some(expected) = transfer.expected_term
        && expected != view.term
    {
        return Err(TransferError::Stale {
            current: view.term,
            expected,
        });
    }

    // Leadership must not move from an intact replica to a damaged one. If both are damaged, the operator decides.
    let is_worse = |node: NodeId| {
        damaged.is_damaged_on(node, transfer.group) && damaged.local(transfer.group).is_none()
    };
    // The same holds for a replica that lacks older records.
    let is_less_complete = |node: NodeId| {
        incomplete.nodes_of(transfer.group).contains(&node) && !incomplete.has_local(transfer.group)
    };
    let mut voters = view.progress.iter().filter(|peer| {
        view.voters.contains(&peer.replica) && replicas.is_current_incarnation(peer.replica)
    });
    let to = match transfer.to {
        Some(node) if node == me => return Err(TransferError::AlreadyLeader(node)),
        Some(node) if is_worse(node) => return Err(TransferError::Damaged(node)),
        Some(node) if is_less_complete(node) => return Err(TransferError::Incomplete(node)),
        Some(node) => voters
            .find(|voter| voter.replica.node() == node)
            .ok_or(TransferError::NotAVoter(node))?,
        None => {
            let may_lead = |node: NodeId| {
                node != me && is_alive(node) && !is_worse(node) && !is_less_complete(node)
            };
            let candidates = voters.filter(|voter| may_lead(voter.replica.node()));
            let is_in_service = |node: NodeId| {
                replicas
                    .catalog()
                    .is_none_or(|catalog| !catalog.is_in_maintenance(node))
            };
            candidates
                .max_by_key(|voter| (is_in_service(voter.replica.node()), voter.matched))
                .ok_or(TransferError::NoOtherVoter)?
        }
    };
    let node = to.replica.node();
    if !is_alive(node) {
        return Err(TransferError::Unreachable(node));
    }

    // The lag of a voter that has not responded yet is only a lower bound, so the match index decides.
    let entries = view.last.saturating_sub(to.matched);
    if entries > MAX_TRANSFER_LAG {
        return Err(TransferError::Lagging { node, entries });
    }
    if !transfer.is_dry_run && replica.group().check_transfer(to.replica.0).is_err() {
        return Err(TransferError::InProgress);
    }

    let plan = Transferring {
        to: node,
        term: view.term,
        lag_entries: to.lag_entries,
        voters: view.voters.len(),
        voters_alive: view
            .voters
            .iter()
            .filter(|voter| is_alive(voter.node()))
            .count(),
    };
    Ok((to.replica, plan))
}

/// Describes what the replica itself knows. The caller fills in its size, its backfill, its damage and its catch-up.
fn describe_replica(replica: &Replica, now: Instant) -> GroupView {
    let group = replica.group();
    let members = group.members();
    let me = group.replica();
    let role = if group.is_leader() {
        Role::Leader
    } else if group.is_candidate() {
        Role::Candidate
    } else if members.is_voter(me) {
        Role::Follower
    } else if members.learners.contains(&me) {
        Role::Learner
    } else {
        Role::Absent
    };

    let last = group.last_index();
    let peers = group.peers().into_iter();
    let progress = peers.map(|peer| {
        let is_self = peer.replica == me;
        let matched = if is_self { last } else { peer.matched };
        let lag = replica.follower_lag(now, &peer);
        Progress {
            replica: ReplicaId(peer.replica),
            matched,
            lag_entries: lag.entries,
            lag: lag.age,
            is_active: peer.is_active,
            is_in_sync: if replica.assignment().observers().contains(&lag.node) {
                replica.status().is_in_sync(lag.node)
            } else {
                group.is_in_sync(peer.replica)
            },
        }
    });

    let log = if replica.leader().is_none() {
        let end_offset = replica
            .partition()
            .map_or(0, |partition| partition.log().end_offset());
        Some(ReplicaLog::of(group, end_offset))
    } else {
        None
    };

    let ids = |replicas: &[u64]| replicas.iter().map(|id| ReplicaId(*id)).collect();
    GroupView {
        group: group.uid(),
        role,
        term: group.term(),
        leader: replica.leader(),
        commit: group.committed(),
        applied: group.trimmable(),
        persisted: group.persisted_index(),
        first: group.trim().index + 1,
        last,
        term_start: group.term_start(),
        since: now - replica.leader_since(),
        progress: progress.collect(),
        voters: ids(&members.voters),
        learners: ids(&members.learners),
        outgoing: ids(&members.voters_outgoing),
        log_bytes: 0,
        backfill: BackfillState::default(),
        catch_up: None,
        damage: None,
        log,
        last_election: replica.last_election().cloned(),
    }
}

pub(crate) fn describe_log_end(replica: &Replica) -> LogEnd {
    let raft = replica.group();
    LogEnd {
        committed: Committed {
            group: raft.uid(),
            replica: ReplicaId(raft.replica()),
            index: raft.committed(),
        },
        last_index: raft.last_index(),
        is_sole_voter: raft.is_sole_voter(),
    }
}
