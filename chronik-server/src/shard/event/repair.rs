//! What a shard exchanges with the repair thread, and with nodes that repair their replicas from this one.

use chronik_core::ids::{GroupUid, ReplicaId};
use chronik_core::repair::{LocalLog, Method, Peer, RepairState, SkipConsent};
use chronik_core::tier::Holding;
use chronik_wal::{Damage, FileId, Plan};
use tokio::sync::oneshot;

use crate::shard::replica::GroupName;

/// A file with damaged entries of one local replica.
#[derive(Clone, Debug)]
pub(crate) struct DamagedFile {
    /// The known damage with the highest index. A repair finds the rest.
    pub(crate) damage: Damage,
    pub(crate) state: RepairState,
}

/// One attempt to repair a replica.
#[derive(Debug)]
pub(crate) struct RepairJob {
    pub(crate) group: GroupUid,
    pub(crate) replica: ReplicaId,
    pub(crate) name: GroupName,
    pub(crate) method: Method,
    pub(crate) log: LocalLog,
    pub(crate) peers: Vec<Peer>,
    /// The damaged files, in the order of the log.
    pub(crate) files: Vec<DamagedFile>,
    /// The offsets whose loss an operator has accepted, if no replica has them any more.
    pub(crate) consent: Option<SkipConsent>,
}

/// The result of a [`RepairJob`].
#[derive(Debug, Default)]
pub(crate) struct RepairReport {
    /// A file was replaced. A segment may have further damage, so the next attempt starts without a backoff.
    pub(crate) has_progress: bool,
    /// The files that are still damaged.
    pub(crate) states: Vec<(FileId, RepairState)>,
    /// The damaged entries are not needed any more, and can be trimmed instead of repaired. The values are the last
    /// index to remove, and the offset at which the log then starts.
    pub(crate) obsolete: Option<(u64, i64)>,
}

#[derive(Debug)]
pub(crate) enum RepairEvent {
    Finished(GroupUid, RepairReport),
    /// Responds once everything that the log has accepted so far is in a checkpoint on disk.
    AwaitCheckpoint(oneshot::Sender<()>),
    /// An operator accepts the loss of these offsets.
    Skip {
        group: GroupUid,
        consent: SkipConsent,
        reply: oneshot::Sender<()>,
    },
}

/// The local log of a group from some index on, for a damaged replica on another node.
#[derive(Debug)]
pub(crate) struct StoredLog {
    pub(crate) holding: Holding,
    /// Above the requested index if that is trimmed.
    pub(crate) first_index: u64,
    pub(crate) last_index: u64,
    pub(crate) committed: u64,
    pub(crate) is_leader: bool,
    pub(crate) plan: Plan,
}
