//! The codes of everything that the health check and the diagnostic commands can find, with severity and advice.
//!
//! Programs decide by these codes, never by the text of a message, so that messages can be reworded freely. The
//! protobuf messages carry a code as its name, which lets an older tool print the code of a newer node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How urgent a finding is; the most urgent sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something is broken, or an invariant is violated.
    Critical,
    /// Something will break unless an operator acts.
    Warning,
    /// Informational.
    Note,
}

macro_rules! finding_codes {
    ($($variant:ident = $name:literal, $severity:ident $(, $advice:literal)?;)+) => {
        /// The kind of a problem in a cluster.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum FindingCode {
            $(#[serde(rename = $name)] $variant,)+
            /// A code that only a newer version knows.
            #[serde(other, rename = "UNKNOWN")]
            Unknown,
        }

        impl FindingCode {
            pub fn from_name(name: &str) -> FindingCode {
                match name {
                    $($name => FindingCode::$variant,)+
                    _ => FindingCode::Unknown,
                }
            }

            pub const fn name(self) -> &'static str {
                match self {
                    $(FindingCode::$variant => $name,)+
                    FindingCode::Unknown => "UNKNOWN",
                }
            }

            pub fn severity(self) -> Severity {
                match self {
                    $(FindingCode::$variant => Severity::$severity,)+
                    FindingCode::Unknown => Severity::Warning,
                }
            }

            /// What an operator should do. Empty if that depends on the node or partition, in which case the finding
            /// brings its own advice.
            pub fn advice(self) -> &'static str {
                match self {
                    $(FindingCode::$variant => concat!($($advice)?),)+
                    FindingCode::Unknown => "",
                }
            }
        }
    };
}

finding_codes! {
    // Nodes.
    NodeUnreachable = "NODE_UNREACHABLE", Critical;
    NodeNotReady = "NODE_NOT_READY", Warning, "if it stays so, see docs/runbooks/cold-start.md";
    NodesMissing = "NODES_MISSING", Warning;
    PeerUnreachable = "PEER_UNREACHABLE", Warning;
    UnreachableFromHere = "UNREACHABLE_FROM_HERE", Warning, "if the broker is running, check its advertised listener, and the network and the firewall on the way to it";
    ThreadFrozen = "THREAD_FROZEN", Critical, "restart the node, and report a bug unless its machine was swapping (docs/half-failed-nodes.md)";
    LargePacketsLost = "LARGE_PACKETS_LOST", Critical, "make the MTU of these machines fit the network between them (docs/half-failed-nodes.md)";
    NameNotResolved = "NAME_NOT_RESOLVED", Critical, "check the host name and the name servers in /etc/resolv.conf (docs/half-failed-nodes.md)";
    AdvertisedWrong = "ADVERTISED_WRONG", Critical, "set `kafka.advertised`, or `advertised` of the named listener, to an address that leads clients to this very node, and restart it";
    AdvertisedLoopback = "ADVERTISED_LOOPBACK", Warning, "if clients run on other machines, set `kafka.advertised` to the name by which they reach the node";
    SeparateClusters = "SEPARATE_CLUSTERS", Critical, "if they are meant to be one cluster, see docs/troubleshooting.md before you delete any data; otherwise correct the addresses";
    NoCluster = "NO_CLUSTER", Critical, "see docs/runbooks/cold-start.md";
    OtherCluster = "OTHER_CLUSTER", Critical;
    OnlyCopy = "ONLY_COPY", Critical;
    Drained = "DRAINED", Note;
    Maintenance = "MAINTENANCE", Note;
    MaintenanceForgotten = "MAINTENANCE_FORGOTTEN", Warning, "if the work on this node is done, let it lead again";
    NoJoinAddress = "NO_JOIN_ADDRESS", Warning;
    Alone = "ALONE", Warning;
    ClockSkew = "CLOCK_SKEW", Warning, "check NTP on both machines (docs/runbooks/clock-skew.md)";
    ConfigsDiffer = "CONFIGS_DIFFER", Warning;
    VersionsDiffer = "VERSIONS_DIFFER", Note, "finish the rolling upgrade";
    UpgradeNotFinalized = "UPGRADE_NOT_FINALIZED", Note;

    // Raft groups.
    Leaderless = "LEADERLESS", Critical;
    MajorityLost = "MAJORITY_LOST", Critical;
    UnderReplicated = "UNDER_REPLICATED", Warning;
    UnderMinIsr = "UNDER_MIN_ISR", Critical;
    MinIsrTooHigh = "MIN_ISR_TOO_HIGH", Warning, "lower `min.insync.replicas`, or add replicas";
    OutOfSync = "OUT_OF_SYNC", Warning;
    Lagging = "LAGGING", Warning;
    TwoLeaders = "TWO_LEADERS", Critical;
    CommitBeyondLeader = "COMMIT_BEYOND_LEADER", Critical, "attach a support bundle to a bug report";
    StaleTerm = "STALE_TERM", Warning;
    StaleIncarnation = "STALE_INCARNATION", Warning;
    ElectionStorm = "ELECTION_STORM", Warning;
    SingleReplica = "SINGLE_REPLICA", Critical;
    TwoReplicas = "TWO_REPLICAS", Warning, "add a third replica to each";
    LowReplicationFactor = "LOW_REPLICATION_FACTOR", Note;
    Reassigning = "REASSIGNING", Note;
    ReassignmentStalled = "REASSIGNMENT_STALLED", Warning;
    LeftoverThrottle = "LEFTOVER_THROTTLE", Warning, "remove these settings: they slow down every replica that has to catch up";

    // Zones.
    ZoneLossNotTolerated = "ZONE_LOSS_NOT_TOLERATED", Warning;
    VotersInObserverZone = "VOTERS_IN_OBSERVER_ZONE", Warning;
    UnknownZone = "UNKNOWN_ZONE", Warning, "correct `leader.zones`, or `node.rack` of the nodes in that zone: docs/zones.md";
    ObserversMissing = "OBSERVERS_MISSING", Warning;
    ObserversLagging = "OBSERVERS_LAGGING", Warning;

    // Disks and the bucket.
    DiskFull = "DISK_FULL", Critical, "free space or grow the disk; see docs/runbooks/disk-full.md";
    DiskUsageHigh = "DISK_USAGE_HIGH", Warning, "reduce the retention of large topics, or add disk space";
    DiskStalled = "DISK_STALLED", Critical, "check the disk and the kernel's log on that machine (docs/half-failed-nodes.md)";
    LogDirOffline = "LOG_DIR_OFFLINE", Critical, "check the disk and the broker's log, and restart the broker when the disk works again";
    DiskSlow = "DISK_SLOW", Warning, "check what else uses that disk";
    IoTimeouts = "IO_TIMEOUTS", Warning, "check its disk; see docs/runbooks/high-latency.md";
    Damaged = "DAMAGED", Critical;
    DataLost = "DATA_LOST", Critical;
    ReplicasIncomplete = "REPLICAS_INCOMPLETE", Warning;
    ReplicasDiscarded = "REPLICAS_DISCARDED", Warning;
    ErasureOverdue = "ERASURE_OVERDUE", Warning;
    Restoring = "RESTORING", Warning;
    RetentionPaused = "RETENTION_PAUSED", Warning;
    ObjectsLost = "OBJECTS_LOST", Critical;
    UploadsFailing = "UPLOADS_FAILING", Warning;
    SnapshotUploadFailed = "SNAPSHOT_UPLOAD_FAILED", Warning;
    BackupOverdue = "BACKUP_OVERDUE", Warning;
    BackupPartial = "BACKUP_PARTIAL", Warning;
    BackupUnreadable = "BACKUP_UNREADABLE", Warning;
    BucketNotShared = "BUCKET_NOT_SHARED", Warning;
    BucketUnreadable = "BUCKET_UNREADABLE", Critical;
    ObjectsKept = "OBJECTS_KEPT", Warning;
    DeletionsOnHold = "DELETIONS_ON_HOLD", Warning;
    DeletionsPaused = "DELETIONS_PAUSED", Warning;

    // The latency of requests.
    ProduceSlow = "PRODUCE_SLOW", Warning;
    ClientsThrottled = "CLIENTS_THROTTLED", Note, "raise the quota, or have these clients send or read less";

    // Processes and their logs.
    FilesNearLimit = "FILES_NEAR_LIMIT", Warning, "raise the limit (LimitNOFILE=), and restart the node";
    MemoryLow = "MEMORY_LOW", Warning;
    PoolNearlyFull = "POOL_NEARLY_FULL", Warning;
    LogErrors = "LOG_ERRORS", Critical;
    LogWarnings = "LOG_WARNINGS", Warning;
    PastEvents = "PAST_EVENTS", Note;

    // Consumer groups.
    NoActiveMembers = "NO_ACTIVE_MEMBERS", Note;
    ConsumerStalled = "CONSUMER_STALLED", Warning,
        "look at the consumer's log and threads; it may hang, or fail again and again on the record at the committed offset";
    ConsumerSlow = "CONSUMER_SLOW", Warning, "add consumers, up to one per partition, or make them faster";
    ConsumerSkewed = "CONSUMER_SKEWED", Warning,
        "more consumers will not help; look at that member, and at the keys that are written to its partitions";
    ConsumerRebalancing = "CONSUMER_REBALANCING", Warning,
        "look for a consumer that keeps restarting, or that does not poll within its max.poll.interval.ms";
    ConsumerNoCommits = "CONSUMER_NO_COMMITS", Warning,
        "look at the consumer's log and threads, unless it is meant to commit rarely or keeps its offsets outside Kafka";
    ConsumerBehind = "CONSUMER_BEHIND", Warning, "unless the delay is intended, add consumers or make them faster until the group has caught up";
    ConsumerUndecided = "CONSUMER_UNDECIDED", Note;
    ConsumerAtRisk = "CONSUMER_AT_RISK", Critical, "raise the topic's retention until the group has caught up";
    OffsetOutOfRange = "OFFSET_OUT_OF_RANGE", Critical;

    // Transactions.
    HangingTransaction = "HANGING_TRANSACTION", Critical, "consumers that read only committed records cannot get past it until it is aborted";

    // Security.
    InsecurePort = "INSECURE_PORT", Warning, "secure the cluster as in docs/security.md, then remove `security.insecure`";
    CertificateExpired = "CERTIFICATE_EXPIRED", Critical, "renew it with `chronikctl cert create-node --overwrite` (docs/runbooks/certificates.md)";
    CertificateExpiring = "CERTIFICATE_EXPIRING", Warning, "renew it with `chronikctl cert create-node --overwrite` (docs/runbooks/certificates.md)";
    ReloadFailed = "RELOAD_FAILED", Warning, "correct the files; the previous ones are still in use";
    AclsNotEnforced = "ACLS_NOT_ENFORCED", Warning, "create the ACLs, check the audit log in mode audit, then enforce them";
}

impl crate::v1::RaftGroup {
    pub fn has_problem(&self, code: FindingCode) -> bool {
        self.problems.iter().any(|problem| problem == code.name())
    }
}

/// Why a reassignment makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCode {
    Paused,
    Leaderless,
    NodeUnreachable,
    Queued,
    Throttled,
    Backfilling,
}

impl WaitCode {
    const ALL: [WaitCode; 6] = [
        WaitCode::Paused,
        WaitCode::Leaderless,
        WaitCode::NodeUnreachable,
        WaitCode::Queued,
        WaitCode::Throttled,
        WaitCode::Backfilling,
    ];

    pub fn from_name(name: &str) -> Option<WaitCode> {
        WaitCode::ALL.into_iter().find(|code| code.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            WaitCode::Paused => "PAUSED",
            WaitCode::Leaderless => "LEADERLESS",
            WaitCode::NodeUnreachable => "NODE_UNREACHABLE",
            WaitCode::Queued => "QUEUED",
            WaitCode::Throttled => "THROTTLED",
            WaitCode::Backfilling => "BACKFILLING",
        }
    }
}
