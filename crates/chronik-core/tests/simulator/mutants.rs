//! Bugs that are injected to show that the simulator would detect them.

use chronik_fault::{Fault, FaultGuard};

/// One injected bug, in the core or in the disk that it relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    Core(Fault),
    /// A segment is recycled although it holds the newest vote of an idle group.
    NewestVoteRecycled,
    /// A replica whose creation was not durable assumes initial leadership again without an election.
    InitialLeaderTwice,
    /// A frame that was written and never synced is trusted after a restart.
    UnsyncedFrameTrusted,
    /// The leader of a partition plans its membership changes without the failure detector.
    DeadReplicasCount,
    /// The same for the leader of the metadata log.
    DeadMetadataReplicasCount,
    /// A leader measures the lag of a replica only in entries.
    LagBytesIgnored,
}

impl Mutant {
    /// Injects a bug of the core on this thread. The simulator implements the other bugs itself.
    pub(crate) fn inject(self) -> Option<FaultGuard> {
        match self {
            Mutant::Core(fault) => Some(chronik_fault::inject(fault)),
            Mutant::NewestVoteRecycled
            | Mutant::InitialLeaderTwice
            | Mutant::UnsyncedFrameTrusted
            | Mutant::DeadReplicasCount
            | Mutant::DeadMetadataReplicasCount
            | Mutant::LagBytesIgnored => None,
        }
    }
}

pub(crate) const ALL: [Mutant; 14] = [
    Mutant::Core(Fault::AckBeforeSync),
    Mutant::Core(Fault::VoteNotPersisted),
    Mutant::Core(Fault::TruncationSkipped),
    Mutant::Core(Fault::StaleTailKept),
    Mutant::NewestVoteRecycled,
    Mutant::InitialLeaderTwice,
    Mutant::UnsyncedFrameTrusted,
    Mutant::DeadReplicasCount,
    Mutant::DeadMetadataReplicasCount,
    Mutant::LagBytesIgnored,
    Mutant::Core(Fault::StaleTermAccepted),
    Mutant::Core(Fault::DedupWindowLost),
    Mutant::Core(Fault::FailoverNotScheduled),
    Mutant::Core(Fault::CampaignNotRetried),
];
