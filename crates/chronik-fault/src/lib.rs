//! Bugs that tests inject to prove that they would detect them.
//!
//! The code marks the place of each bug with [`injected!`]. Without the feature `plant`, that is the constant `false`,
//! and the compiler removes the bug. With the feature, a test selects a fault for its own thread with `inject`, or for
//! a whole process with `inject_in_process`.

#[cfg(feature = "plant")]
mod selection;

#[cfg(feature = "plant")]
pub use selection::{FaultGuard, inject, inject_in_process, is_injected, without_faults};

macro_rules! faults {
    ($($variant:ident $name:literal $description:literal),+ $(,)?) => {
        /// A bug that a replicated log must never have.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault {
            $(#[doc = $description] $variant),+
        }

        impl Fault {
            pub const ALL: &'static [Fault] = &[$(Fault::$variant),+];

            /// Returns its name on command lines and in results.
            pub fn name(self) -> &'static str {
                match self {
                    $(Fault::$variant => $name),+
                }
            }

            /// Returns a short phrase that describes what a server with this fault does.
            pub fn description(self) -> &'static str {
                match self {
                    $(Fault::$variant => $description),+
                }
            }
        }
    };
}

faults! {
    AckBeforeQuorum "ack-before-quorum" "a record is acknowledged once it is durable on its leader alone",
    SyncSkipped "sync-skipped" "the log is written and never fsynced",
    VoteNotPersisted "vote-not-persisted" "a vote is granted without being persisted",
    NoDedup "no-dedup" "a retried batch is appended again",
    DedupLostOnFailover "dedup-lost-on-failover" "a new leader loses the producer state",
    ServeAboveCommit "serve-above-commit" "consumers see uncommitted records",
    ReadNotConfirmed "read-not-confirmed" "a leader that was stalled serves reads without confirming its leadership",
    ElectionsUnbounded "elections-unbounded" "all groups that lost their leader campaign at once, and never back off",
    ReplacedRecordsKept "replaced-records-kept" "truncated entries are still served from the cache",
    NoopTakesOffset "noop-takes-offset" "the entry that begins a term takes an offset",
    CommitAckedEarly "commit-acked-early" "a group's offsets are acknowledged before they are in the log",
    NoGenerationFencing "no-generation-fencing" "a member that was removed from its consumer group may still commit offsets",
    PendingOffsetsVisible "pending-offsets-visible" "the offsets of a transaction count before it has committed",
    PendingOffsetsNotKept "pending-offsets-not-kept" "a group coordinator's snapshot omits the offsets of open transactions",
    BatchSkippedAtRoll "batch-skipped-at-roll" "a read that continues in the next segment skips a batch",
    BlockSkippedAtFileEnd "block-skipped-at-file-end" "a fetch skips the last block of a cold file",
    ChecksumNotChecked "checksum-not-checked" "a block of a cold file is served without checking its checksum",
    ColdRecordedBeforeSync "cold-recorded-before-sync" "cold files replace segments without being fsynced",
    RecycledBeforeRecorded "recycled-before-recorded" "segments are recycled before a checkpoint lists the cold files that replace them",
    UncommittedMoved "uncommitted-moved" "uncommitted entries are moved to cold files",
    ColdSurvivesInstall "cold-survives-install" "a replica keeps its cold files when it installs a snapshot",
    ManifestBeforePut "manifest-before-put" "an object enters the manifest although its upload failed",
    OutageIsOutOfRange "outage-is-out-of-range" "a fetch that cannot read the bucket gets OFFSET_OUT_OF_RANGE",
    AbortedLeftOut "aborted-left-out" "a fetch from the bucket lacks the aborted transactions",
    FullDiskAcked "full-disk-acked" "writes are acknowledged although the disk is full",
    SyncErrorIgnored "sync-error-ignored" "disk errors are ignored",
    NotLeaderAfterPropose "not-leader-after-propose" "a leader that steps down rejects batches that the next leader may still commit",
    CatchUpDropsBatch "catch-up-drops-batch" "catch-up reads for a lagging follower omit their last batch",
    GroupOnTwoLanes "group-on-two-lanes" "the appends of one Raft group travel on different connections and overtake each other",
    DedupLostOnRestart "dedup-lost-on-restart" "a restart loses the producer state, so a retried batch is appended again",
    NoPreVote "no-pre-vote" "a node that was partitioned starts an unnecessary election",
    TimersByWallClock "timers-by-wall-clock" "election and heartbeat timers use the wall clock",
    CoordinatorForgets "coordinator-forgets" "a consumer group's new coordinator does not load its state",
    ListenAfterElection "listen-after-election" "a node opens its listeners only after the election, so a stopped cluster never starts again",
    ShardWaitsForDisk "shard-waits-for-disk" "the shard's event loop waits for each fsync",
    CreationNotResent "creation-not-resent" "a topic creation that is lost with the metadata leader is not sent to the next one",
    RepairTakesUncommitted "repair-takes-uncommitted" "a repair takes entries that the peer does not know to be committed",
    RepairTakesOtherTerm "repair-takes-other-term" "a repair takes entries of another term than the damaged ones",
    TrimBeforeManifest "trim-before-manifest" "local retention removes records that the manifest does not cover",
    UploadAboveCommit "upload-above-commit" "uncommitted entries are uploaded",
    ManifestGapAccepted "manifest-gap-accepted" "a manifest takes an object that does not continue it",
    SweepBeforeOwnCommit "sweep-before-own-commit" "a new leader looks for orphans before it has committed in its term",
    AckBeforeSync "ack-before-sync" "votes and append responses are sent before the fsync",
    StaleTermAccepted "stale-term-accepted" "messages of an older term are accepted as current",
    TruncationSkipped "truncation-skipped" "truncating the log does not roll back the producer state",
    StaleTailKept "stale-tail-kept" "entries that an installed snapshot invalidated reappear after a restart",
    DedupWindowLost "dedup-window-lost" "installing a snapshot loses the producer state",
    LsoOffByOne "lso-off-by-one" "the last stable offset includes the first record of an open transaction",
    AbortedLostInSnapshot "aborted-lost-in-snapshot" "installing a snapshot loses the list of aborted transactions",
    OpenKeptAfterTruncation "open-kept-after-truncation" "a transaction stays open although the entry that opened it is truncated",
    OpenEvicted "open-evicted" "the expiry of producers forgets open transactions",
    EnlistmentSkipped "enlistment-skipped" "a transactional batch is appended without asking the coordinator",
    LateGrantAccepted "late-grant-accepted" "an enlistment that arrives after the marker opens the transaction again",
    RepeatedMarkerEndsNext "repeated-marker-ends-next" "a repeated marker request ends the producer's next transaction",
    AbortedSurveyed "aborted-surveyed" "compaction lets an aborted record supersede a committed one",
    MarkerErasedEarly "marker-erased-early" "compaction erases markers while replicas may still hold aborted records",
    MarkerBeforeDecision "marker-before-decision" "markers are sent before the transaction's decision is committed",
    EndAnsweredEarly "end-answered-early" "EndTxn is acknowledged before its decision is committed",
    MarkersNotResent "markers-not-resent" "a new transaction coordinator does not send the markers of decided transactions",
    NoEpochRaiseOnTimeout "no-epoch-raise-on-timeout" "the producer of a transaction that timed out is not fenced",
    StaleCoordinatorAppends "stale-coordinator-appends" "a coordinator appends from the state that it loaded in an earlier term",
    FailoverNotScheduled "failover-not-scheduled" "no campaign is scheduled when the leader's node is suspected",
    CampaignNotRetried "campaign-not-retried" "a campaign that gets no votes is not retried",
    ObserverCountsForQuorum "observer-counts-for-quorum" "an entry commits once the leader and an observer have it",
    ObserverServesUncommitted "observer-serves-uncommitted" "an observer serves entries that it does not know to be committed",
    ObserverCampaigns "observer-campaigns" "an observer that has lost its leader asks for votes",
    HibernatesThroughSuspicion "hibernates-through-suspicion" "a Raft group goes on hibernating although one of its nodes is suspected",
    HibernatesWhileBehind "hibernates-while-behind" "a leader hibernates although a live follower lacks entries",
    DigestIgnoresTerm "digest-ignores-term" "the digests of leaders that nodes compare leave out the term",
    SessionWakeUpLost "session-wake-up-lost" "a fetch session misses a change that happens while it reads other partitions",
    CheckpointByFastestShard "checkpoint-by-fastest-shard" "a checkpoint is taken once the first shard has contributed its states",
    DestroyBeforeCatalog "destroy-before-catalog" "a shard destroys a replica before the catalog entry that causes it is in the WAL",
    SessionNotRotated "session-not-rotated" "a partition that returned records keeps its turn in its fetch session",
    DamagedTailTruncated "damaged-tail-truncated" "a start cuts the log at a damaged frame although newer ones follow",
    AssignedBeforeRevoked "assigned-before-revoked" "a consumer gets a partition that another member has not revoked",
    EpochAnsweredEarly "epoch-answered-early" "a consumer learns its epoch and assignment before they are in the log",
    OldEpochCommits "old-epoch-commits" "an old member epoch may commit partitions that the member has not held since",
    LostResponseFences "lost-response-fences" "a consumer that has lost a heartbeat response is fenced",
    AuthorizationSkipped "authorization-skipped" "DeleteRecords is served without checking the ACLs",
}

/// Whether a test has injected the named [`Fault`], as in `if injected!(SyncSkipped) { .. }`.
#[macro_export]
macro_rules! injected {
    ($name:ident) => {
        $crate::is_injected($crate::Fault::$name)
    };
}

/// This build cannot inject faults.
#[cfg(not(feature = "plant"))]
#[inline(always)]
pub const fn is_injected(_: Fault) -> bool {
    false
}

/// Runs `work`. This build cannot inject faults, so there are none to suspend.
#[cfg(not(feature = "plant"))]
#[inline(always)]
pub fn without_faults<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// Changes to a process's feature levels, for the tests of upgrades. They hold for the whole process, because its
/// decoders consult them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeatureFaults {
    /// The highest level that the process supports. With 1 it stands in for version 0.1.0, and with 3 for a later version.
    pub max_level: Option<u16>,
    /// Removes one feature gate: the node proposes the command of level 3 at every level.
    pub skips_version_gate: bool,
}

#[cfg(feature = "plant")]
static FEATURE_FAULTS: std::sync::OnceLock<FeatureFaults> = std::sync::OnceLock::new();

impl FeatureFaults {
    /// Only the first call has an effect.
    #[cfg(feature = "plant")]
    pub fn install(self) {
        FEATURE_FAULTS.get_or_init(|| self);
    }

    #[inline]
    pub fn installed() -> FeatureFaults {
        #[cfg(feature = "plant")]
        if let Some(faults) = FEATURE_FAULTS.get() {
            return *faults;
        }
        FeatureFaults::default()
    }
}

/// No fault has this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownFault(pub String);

impl std::str::FromStr for Fault {
    type Err = UnknownFault;

    fn from_str(name: &str) -> Result<Fault, UnknownFault> {
        let known = Fault::ALL.iter().copied();
        let mut known = known.filter(|fault| fault.name() == name);
        known.next().ok_or_else(|| UnknownFault(name.to_owned()))
    }
}

impl std::fmt::Display for UnknownFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "unknown fault `{}`", self.0)
    }
}

impl std::error::Error for UnknownFault {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_to_their_faults() {
        for fault in Fault::ALL {
            assert_eq!(fault.name().parse(), Ok(*fault));
        }
        assert!("ack".parse::<Fault>().is_err());
    }

    #[test]
    fn nothing_is_injected_by_default() {
        assert!(Fault::ALL.iter().all(|fault| !is_injected(*fault)));
    }
}
