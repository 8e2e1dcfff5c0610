//! What the shard exchanges with the tier threads and with readers of the bucket.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId, TopicId};
use chronik_core::partition::Control;
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_core::partition::{LocalStart, Open};
use chronik_core::plan::handover::{Handover, HandoverWait};
use chronik_core::tier::backup::{FrozenLog, PartitionBackup};
use chronik_core::tier::{
    self, Backfill, ChosenReplica, Done, Job, Limits, PeerRecords, RecoveredLog,
};
use chronik_wal::{ObjectSummary, Plan};
use tokio::sync::oneshot;

use crate::shard::replica::{GroupName, Replica, ReplicaKey, ReplicaTable};

/// The node's `tier.*` settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TierOptions {
    pub(crate) settings: tier::Settings,
    pub(crate) check_interval: Duration,
    pub(crate) threads: usize,
    /// The bucket is a directory of this node, which holds no snapshots and which other nodes cannot read.
    pub(crate) is_private: bool,
}

/// Work on the bucket for one partition. Each is answered with [`TierEvent::Finished`].
#[derive(Debug)]
pub(crate) struct TierJob {
    pub(crate) replica: ReplicaKey,
    pub(crate) name: GroupName,
    pub(crate) location: Location,
    /// The manifest at the start of the job.
    pub(crate) entries: Vec<Object>,
    pub(crate) job: Job,
}

/// Work that any replica may have. Each is answered with [`TierEvent::ReplicaJobFinished`].
#[derive(Debug)]
pub(crate) struct ReplicaJob {
    pub(crate) replica: ReplicaKey,
    pub(crate) name: GroupName,
    pub(crate) location: Location,
    pub(crate) work: ReplicaWork,
}

#[derive(Debug)]
pub(crate) enum ReplicaWork {
    Backfill(Box<BackfillTask>),
    ReportDamage {
        leader: NodeId,
        objects: Vec<Object>,
    },
    /// Ask the replicas what they hold, before a reassignment drops one.
    CheckHandover(Handover),
    /// Look for records that the replica of a recovery lacks.
    Search(Box<ChosenReplica>),
}

/// Put one object in front of the local log, or else about as many entries of another replica.
#[derive(Debug)]
pub(crate) struct BackfillTask {
    pub(crate) backfill: Backfill,
    pub(crate) limits: Limits,
    /// The disk space that it may take.
    pub(crate) room_bytes: u64,
    /// Why the node's probes cannot read the bucket. If this is set, the job does not wait for the bucket to fail again.
    pub(crate) bucket_error: Option<String>,
}

/// What a local replica lacks of the records that it should hold.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackfillState {
    pub(crate) missing_bytes: u64,
    /// It cannot stand in for another replica. One that lacks records still can if the bucket has failed to supply them,
    /// and no other replica has them.
    pub(crate) is_incomplete: bool,
}

#[derive(Debug)]
pub(crate) enum ReplicaOutcome {
    Backfilled,
    /// Neither the bucket nor a peer has supplied the records before `local_start`.
    BackfillFailed {
        reason: String,
        local_start: LocalStart,
        peers: PeerRecords,
    },
    /// The records before this entry are beyond these limits.
    Complete {
        limits: Limits,
        first_index: u64,
    },
    /// The start of the local log changed during the download.
    Interrupted,
    Reported,
    HandoverChecked {
        handover: Handover,
        wait: Option<HandoverWait>,
    },
    Searched(Option<RecoveredLog>),
}

#[derive(Debug)]
pub(crate) enum TierEvent {
    /// Describes the local replicas of these partitions, which come from a backup.
    DescribeRestores {
        groups: Vec<GroupUid>,
        reply: oneshot::Sender<Vec<ReplicaRestore>>,
    },
    /// A restore has copied the objects that this entry names.
    Restored {
        group: GroupUid,
        control: Box<Control>,
    },
    Finished {
        replica: ReplicaKey,
        result: Box<Result<Done, String>>,
    },
    ReplicaJobFinished {
        replica: ReplicaKey,
        result: Box<Result<ReplicaOutcome, String>>,
    },
    /// A missing or damaged object was uploaded again, or is lost because no reachable replica has its records.
    ReuploadEnded {
        group: GroupUid,
        object: Box<Object>,
        is_lost: bool,
    },
    /// A download found that an object or a manifest page is missing or damaged.
    DamagedObject {
        group: GroupUid,
        object: Box<Object>,
    },
    /// The result of the node's periodic probe.
    BucketProbed {
        condition: BucketCondition,
        reply: oneshot::Sender<()>,
    },
    /// Has partitions upload for a backup. The response describes those that are led here.
    Capture {
        targets: Vec<CaptureTarget>,
        reply: oneshot::Sender<Vec<PartitionCapture>>,
    },
    /// Freezes partitions for the cut of a backup. The response lacks those that have never had a transaction.
    Freeze {
        groups: Vec<GroupUid>,
        /// The topics that the backup leaves out.
        excluded: Arc<BTreeSet<TopicId>>,
        reply: oneshot::Sender<Vec<FrozenPartition>>,
    },
    /// Describes how far each partition that is led here is uploaded.
    Uploads(oneshot::Sender<Vec<UploadState>>),
}

/// What a probe of the bucket has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BucketCondition {
    Good,
    /// It may lack objects that the manifests name: it shows a newer state than the cluster has, or is being rebuilt.
    Doubtful,
    /// It lacks the marker, so it may have been emptied.
    Unmarked(String),
    Unreadable(String),
}

/// How far a partition is uploaded, as its leader sees it.
#[derive(Clone, Debug)]
pub struct UploadState {
    pub group: GroupUid,
    pub start_offset: i64,
    /// The offsets below the high watermark that are not in the bucket.
    pub backlog: Range<i64>,
    pub backlog_bytes: u64,
    /// Why its last job failed.
    pub error: Option<String>,
}

/// What a backup needs of a partition.
#[derive(Clone, Debug)]
pub(crate) struct CaptureTarget {
    pub(crate) group: GroupUid,
    pub(crate) offset: i64,
    /// The objects that it has reported as missing or damaged.
    pub(crate) missing: Vec<ObjectName>,
    /// The request prepares a cut, so it does not concern a partition that needs none.
    pub(crate) precedes_cut: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct PartitionCapture {
    pub(crate) group: GroupUid,
    pub(crate) target_offset: i64,
    pub(crate) backlog_bytes: u64,
    /// Why its last job failed.
    pub(crate) error: Option<String>,
    pub(crate) is_upload_failing: bool,
    /// See `Log::needs_cut`.
    pub(crate) needs_cut: bool,
    pub(crate) state: CaptureState,
}

#[derive(Debug)]
pub(crate) struct FrozenPartition {
    pub(crate) group: GroupUid,
    /// `None` if its topic is excluded, or if this node does not serve as its leader.
    pub(crate) log: Option<FrozenLog>,
    pub(crate) tail: Option<Tail>,
}

/// Where the entries of [`FrozenLog::tail`] are on this disk. The plans pin those files, so neither compaction nor a
/// deletion changes what they read.
#[derive(Debug)]
pub(crate) struct Tail {
    pub(crate) group: GroupUid,
    pub(crate) location: Location,
    pub(crate) durable: PlannedEntries,
    /// A majority without the leader can commit an entry, so the newest ones may not be on this disk yet.
    pub(crate) later: Option<oneshot::Receiver<PlannedEntries>>,
}

#[derive(Clone, Debug)]
pub(crate) struct PlannedEntries {
    pub(crate) plan: Plan,
    /// The plan may reach further, to entries that were not committed.
    pub(crate) last_index: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum CaptureState {
    Uploading,
    /// This transaction keeps the last stable offset below the target. That happens only to a backup without a cut.
    OpenTransaction(Open),
    /// One of the missing objects cannot be uploaded again.
    Lost(String),
    Uploaded(Box<PartitionBackup>),
}

/// Where the objects of a partition are, below a cluster's address.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub(crate) topic: TopicId,
    pub(crate) partition: u32,
    prefix: String,
}

/// How far a local replica of a restored partition is.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaRestore {
    pub(crate) group: GroupUid,
    pub(crate) is_leader: bool,
    pub(crate) awaits_restore: bool,
    /// What it has yet to download to its disk.
    pub(crate) backfill_bytes: u64,
    pub(crate) backfill_error: Option<String>,
}

/// Entries of a manifest whose records are no longer on this node.
#[derive(Debug)]
pub(crate) struct RemoteLog {
    pub(crate) group: GroupUid,
    pub(crate) location: Location,
    pub(crate) entries: Vec<Object>,
}

impl Location {
    pub(crate) fn new(topic: TopicId, partition: u32) -> Location {
        Location {
            topic,
            partition,
            prefix: format!("{topic}/{partition}"),
        }
    }

    /// Returns `None` while the partition is not in this node's catalog.
    pub(crate) fn of(replica: &Replica, replicas: &ReplicaTable) -> Option<Location> {
        let (topic, number) = replicas.topic_of(replica)?;
        Some(Location::new(topic.id, number as u32))
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(crate) fn key(&self, name: ObjectName) -> String {
        format!("{}/{name}", self.prefix)
    }
}

/// Returns the manifest's entry for an object.
pub(crate) fn describe_object(name: ObjectName, summary: &ObjectSummary) -> Object {
    Object {
        name,
        first_index: summary.first_index,
        last_index: summary.last_index,
        last_term: summary.last_term,
        next_offset: summary.next_offset as i64,
        max_ts: summary.max_ts,
        bytes: summary.bytes,
        len: summary.len,
        footer_position: summary.footer_position,
        checksum: summary.footer_checksum,
        clean_offset: 0,
        objects: 1,
    }
}
