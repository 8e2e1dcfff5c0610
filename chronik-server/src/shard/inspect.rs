//! The operator's view of this node's Raft groups, and their only operator command: leadership transfer.

use std::time::{Duration, Instant};

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::plan::recovery::ReplicaLog;
use chronik_core::raft::RaftGroup;
use chronik_wal::Index;
use tokio::sync::oneshot;

use super::catch_up::CatchUpThrottle;
use super::damage::{DamagedFile, DamagedReplicas};
use super::history::Change;
use super::replica::{Replica, ReplicaTable};

/// Everything this node knows of its groups; those of one shard as of one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inspection {
    pub(crate) groups: Vec<GroupView>,
    pub(crate) liveness: Vec<NodeLiveness>,
    pub(crate) wal: chronik_wal::Stats,
    pub(crate) has_cold_files_enabled: bool,
    /// Partitions that are due for compaction and wait for a thread.
    pub(crate) compaction_backlog: u64,
    pub(crate) tier: TierStatus,
}

impl Inspection {
    /// Adds the groups of another shard.
    pub(super) fn merge(mut self, other: Inspection) -> Inspection {
        self.groups.extend(other.groups);
        self.groups.sort_by_key(|view| view.group);
        let tier = &mut self.tier;
        let more = other.tier;
        tier.remote_bytes += more.remote_bytes;
        tier.objects += more.objects;
        tier.backlog_bytes += more.backlog_bytes;
        tier.growth_bytes_per_second += more.growth_bytes_per_second;
        tier.lost_objects.extend(more.lost_objects);

        let failures = tier.failure.take().into_iter().chain(more.failure);
        tier.failure = failures.max_by_key(|(_, lasted)| *lasted);
        self
    }
}

/// What the partitions that this node leads have in the bucket, and what they have yet to upload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TierStatus {
    pub(crate) remote_bytes: u64,
    pub(crate) objects: u64,
    pub(crate) backlog_bytes: u64,
    /// Why work on the bucket fails, and for how long it has.
    pub(crate) failure: Option<(String, Duration)>,
    /// The growth of the backlog of all local replicas since then.
    pub(crate) growth_bytes_per_second: u64,
    pub(crate) lost_objects: Vec<String>,
}

/// The liveness of another node, as this node sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeLiveness {
    pub(crate) node: NodeId,
    pub(crate) is_alive: bool,
    pub(crate) since: Duration,
}

/// One group as its local replica sees it.
#[derive(Clone, Debug)]
pub(crate) struct GroupView {
    pub(crate) group: GroupUid,
    pub(crate) role: Role,
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeId>,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) persisted: u64,
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) log_bytes: u64,
    /// How long this term and leader have been known.
    pub(crate) since: Duration,
    pub(crate) voters: Vec<ReplicaId>,
    pub(crate) learners: Vec<ReplicaId>,
    pub(crate) outgoing: Vec<ReplicaId>,
    /// Empty unless this replica is the leader.
    pub(crate) progress: Vec<Progress>,
    /// `None` unless this replica is the leader and a reassignment is in progress.
    pub(crate) catch_up: Option<CatchUp>,
    pub(crate) last_election: Option<Change>,
    /// The partition's name and its first damaged files, if it has any.
    pub(crate) damage: Option<(String, Vec<DamagedFile>)>,
    /// Only while the replica knows no leader.
    pub(crate) log: Option<ReplicaLog>,
}

/// A leader's view of the catch-up of replicas being reassigned.
#[derive(Clone, Debug)]
pub(crate) struct CatchUp {
    pub(crate) log_bytes: u64,
    pub(crate) bytes_per_second: u64,
    /// Nodes whose messages are held back until the throttle opens.
    pub(crate) held_back: Vec<NodeId>,
    /// This node is at its limit of groups that it copies concurrently.
    pub(crate) waits_for_slot: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
    /// The replica is no longer a member.
    Absent,
}

/// A member's replication progress, as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) replica: ReplicaId,
    pub(crate) matched: u64,
    pub(crate) lag_entries: u64,
    pub(crate) lag: Duration,
    pub(crate) is_active: bool,
    pub(crate) is_in_sync: bool,
}

/// An operator's request to transfer the leadership of a group.
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) group: GroupUid,
    /// The target; if none is given, the member with the longest log.
    pub(crate) to: Option<NodeId>,
    /// The request is rejected in any other term.
    pub(crate) expected_term: Option<u64>,
    /// Only reports what would be done.
    pub(crate) is_dry_run: bool,
    pub(crate) reply: oneshot::Sender<Result<Transferring, TransferError>>,
}

/// A transfer that was started, or would be in a dry run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transferring {
    pub(crate) to: NodeId,
    pub(crate) term: u64,
    pub(crate) lag_entries: u64,
    pub(crate) voters: usize,
    pub(crate) voters_alive: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TransferError {
    #[error("this node has no replica of the Raft group")]
    Unknown,
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    #[error("the current term is {current}, not {expected}")]
    Stale { current: u64, expected: u64 },
    #[error("node {0} is already the leader")]
    AlreadyLeader(NodeId),
    #[error("node {0} is not a voter")]
    NotAVoter(NodeId),
    #[error("node {0} is unreachable")]
    Unreachable(NodeId),
    #[error("node {node} is {entries} entries behind; writes would stop until it has caught up")]
    Lagging { node: NodeId, entries: u64 },
    #[error("the replica on node {0} is damaged")]
    Damaged(NodeId),
    #[error("no other voter is available")]
    NoOtherVoter,
    #[error("a leadership transfer is already in progress")]
    InProgress,
}

/// A target that lags by more entries would have to receive them first, and the group accepts no writes meanwhile.
const MAX_TRANSFER_LAG: u64 = 1000;

const MAX_LISTED_FILES: usize = 64;

/// Builds a point-in-time view of all groups, only on request.
pub(crate) fn inspect(
    replicas: &ReplicaTable,
    index: &Index,
    damaged: &DamagedReplicas,
    throttle: &CatchUpThrottle,
    has_free_slot: bool,
) -> Vec<GroupView> {
    let now = Instant::now();
    let catch_up = |group: &RaftGroup| {
        let learners = group.members().learners;
        let held_back = learners
            .iter()
            .filter(|learner| group.has_throttled_message_for(**learner));
        CatchUp {
            log_bytes: index.bytes(group.uid().0),
            bytes_per_second: throttle.bytes_per_second(group.uid(), now),
            held_back: held_back
                .map(|learner| ReplicaId(*learner).node())
                .collect(),
            waits_for_slot: !has_free_slot && learners.is_empty(),
        }
    };

    let views = replicas.iter().map(|replica| {
        let is_reassigning =
            replica.assignment().reassignment().is_some() && replica.group().is_leader();
        GroupView {
            catch_up: is_reassigning.then(|| catch_up(replica.group())),
            log_bytes: index.bytes(replica.uid().0),
            damage: list_damage(replica, damaged),
            ..view(replica, now)
        }
    });
    let mut views: Vec<GroupView> = views.collect();
    views.sort_unstable_by_key(|view| view.group);
    views
}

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
    is_alive: impl Fn(NodeId) -> bool,
) -> Result<(ReplicaId, Transferring), TransferError> {
    let replica = replicas.get(transfer.group).ok_or(TransferError::Unknown)?;
    let me = ReplicaId(replica.group().replica()).node();
    let view = view(replica, Instant::now());
    if view.role != Role::Leader {
        return Err(TransferError::NotLeader(view.leader));
    }
    if let Some(expected) = transfer.expected_term.filter(|term| *term != view.term) {
        return Err(TransferError::Stale {
            current: view.term,
            expected,
        });
    }

    // Between two damaged replicas the operator chooses.
    let is_worse = |node: NodeId| {
        damaged.is_damaged_on(node, transfer.group) && damaged.local(transfer.group).is_none()
    };
    let mut voters = view.progress.iter().filter(|peer| {
        view.voters.contains(&peer.replica) && replicas.is_current_incarnation(peer.replica)
    });
    let to = match transfer.to {
        Some(node) if node == me => return Err(TransferError::AlreadyLeader(node)),
        Some(node) if is_worse(node) => return Err(TransferError::Damaged(node)),
        Some(node) => voters
            .find(|voter| voter.replica.node() == node)
            .ok_or(TransferError::NotAVoter(node))?,
        None => {
            let may_lead = |node: NodeId| node != me && is_alive(node) && !is_worse(node);
            let candidates = voters.filter(|voter| may_lead(voter.replica.node()));
            candidates
                .max_by_key(|voter| voter.matched)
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

fn view(replica: &Replica, now: Instant) -> GroupView {
    let group = replica.group();
    let members = group.members();
    let me = group.replica();
    let role = match () {
        () if group.is_leader() => Role::Leader,
        () if group.is_candidate() => Role::Candidate,
        () if members.is_voter(me) => Role::Follower,
        () if members.learners.contains(&me) => Role::Learner,
        () => Role::Absent,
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
        since: now - replica.leader_since(),
        progress: progress.collect(),
        voters: ids(&members.voters),
        learners: ids(&members.learners),
        outgoing: ids(&members.voters_outgoing),
        log_bytes: 0,
        catch_up: None,
        damage: None,
        log: replica.leader().is_none().then(|| {
            let partition = replica.partition();
            ReplicaLog::of(group, partition.map_or(0, |it| it.log().end_offset()))
        }),
        last_election: replica.last_election().cloned(),
    }
}
