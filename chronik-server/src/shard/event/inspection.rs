//! What a shard tells operators about its Raft groups, and their request to transfer a leadership.

use std::time::Duration;

use chronik_core::deletion::Pause;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::witness::Committed;
use chronik_core::plan::handover::HandoverWait;
use chronik_core::plan::recovery::ReplicaLog;
use tokio::sync::oneshot;

use super::{BackfillState, DamagedFile};
use crate::shard::history::Change;
use crate::storage::snapshot::Part;

/// Everything that this node knows of its Raft groups. The groups of one shard are captured at the same moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inspection {
    pub(crate) groups: Vec<GroupView>,
    pub(crate) liveness: Vec<NodeLiveness>,
    pub(crate) wal: chronik_wal::Stats,
    /// The WAL rejects writes for lack of space.
    pub(crate) is_disk_full: bool,
    /// A write has waited too long for its fsync, although the disk has space.
    pub(crate) is_disk_stalled: bool,
    /// Partitions that are due for compaction and wait for a thread.
    pub(crate) compaction_backlog: u64,
    pub(crate) tier: TierStatus,
    pub(crate) deletion_pause: Option<Pause>,
}

impl Inspection {
    /// Adds the groups of another shard.
    pub(crate) fn merge(mut self, other: Inspection) -> Inspection {
        self.groups.extend(other.groups);
        self.groups.sort_by_key(|view| view.group);
        let tier = &mut self.tier;
        let more = other.tier;
        tier.remote_bytes += more.remote_bytes;
        tier.objects += more.objects;
        tier.backfill_bytes += more.backfill_bytes;
        tier.backfill_error = tier.backfill_error.take().or(more.backfill_error);
        tier.backlog_bytes += more.backlog_bytes;
        tier.growth_bytes_per_second += more.growth_bytes_per_second;
        tier.lost_objects.extend(more.lost_objects);
        tier.held_partitions.extend(more.held_partitions);
        tier.read_error = tier.read_error.take().or(more.read_error);

        let failures = tier.failure.take().into_iter().chain(more.failure);
        tier.failure = failures.max_by_key(|failure| failure.duration);
        self
    }
}

/// What the partitions that this node leads have in the bucket, and what they have yet to upload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TierStatus {
    pub(crate) remote_bytes: u64,
    pub(crate) objects: u64,
    pub(crate) backlog_bytes: u64,
    /// What all local replicas have yet to download, and why one of them cannot.
    pub(crate) backfill_bytes: u64,
    pub(crate) backfill_error: Option<String>,
    pub(crate) failure: Option<TierFailure>,
    /// The growth of the backlog of all local replicas since the failure began.
    pub(crate) growth_bytes_per_second: u64,
    pub(crate) lost_objects: Vec<String>,
    /// Why the bucket cannot be read, while it has records that the local replicas lack.
    pub(crate) read_error: Option<String>,
    /// The first partitions that delete no objects, each with the offset below which the bucket lacks some.
    pub(crate) held_partitions: Vec<(String, i64)>,
}

/// Why work on the bucket fails, and for how long it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TierFailure {
    pub(crate) reason: String,
    pub(crate) duration: Duration,
}

/// Where the log of a local replica ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEnd {
    pub(crate) committed: Committed,
    pub(crate) last_index: u64,
    pub(crate) is_sole_voter: bool,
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
    /// The commit index. This field and the next four are Raft log indexes, not Kafka offsets.
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    pub(crate) persisted: u64,
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// On the leader, the index of its first entry in this term.
    pub(crate) term_start: Option<u64>,
    pub(crate) log_bytes: u64,
    pub(crate) backfill: BackfillState,
    /// How long this term and leader have been known.
    pub(crate) since: Duration,
    pub(crate) voters: Vec<ReplicaId>,
    pub(crate) learners: Vec<ReplicaId>,
    /// The voters of the old configuration, while the group is in joint consensus.
    pub(crate) outgoing: Vec<ReplicaId>,
    /// Empty unless this replica is the leader.
    pub(crate) progress: Vec<Progress>,
    /// `None` unless this replica is the leader and a reassignment is in progress.
    pub(crate) catch_up: Option<CatchUp>,
    pub(crate) last_election: Option<Change>,
    /// The partition's name and its first damaged files, if it has any.
    pub(crate) damage: Option<(String, Vec<DamagedFile>)>,
    /// How far the local log reaches, for a recovery from a lost majority. It is set only while the replica knows no
    /// leader.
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
    pub(crate) handover_wait: Option<HandoverWait>,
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
    #[error("the replica on node {0} still lacks older records")]
    Incomplete(NodeId),
    #[error("no other voter is available")]
    NoOtherVoter,
    #[error("a leadership transfer is already in progress")]
    InProgress,
}

/// The result of a capture request.
#[derive(Debug)]
pub(crate) struct Captured {
    /// Number of requested groups that were processed; the caller requests the rest again.
    pub(crate) processed: usize,
    /// The captured groups: those that this node hosts and that have state.
    pub(crate) parts: Vec<Part>,
}
