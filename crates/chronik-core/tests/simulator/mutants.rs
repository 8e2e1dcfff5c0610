//! Bugs that are injected to show that the simulator would detect them.

use chronik_fault::{Fault, Planted};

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
}

impl Mutant {
    /// Returns the fault to inject into the core; none for a disk bug.
    pub(crate) fn planted(self) -> Planted {
        match self {
            Mutant::Core(fault) => Planted::new(fault),
            Mutant::NewestVoteRecycled
            | Mutant::InitialLeaderTwice
            | Mutant::UnsyncedFrameTrusted => Planted::NOTHING,
        }
    }
}

pub(crate) const ALL: [Mutant; 11] = [
    Mutant::Core(Fault::AckBeforeSync),
    Mutant::Core(Fault::VoteNotPersisted),
    Mutant::Core(Fault::TruncationSkipped),
    Mutant::Core(Fault::StaleTailKept),
    Mutant::NewestVoteRecycled,
    Mutant::InitialLeaderTwice,
    Mutant::UnsyncedFrameTrusted,
    Mutant::Core(Fault::StaleTermAccepted),
    Mutant::Core(Fault::DedupWindowLost),
    Mutant::Core(Fault::FailoverNotScheduled),
    Mutant::Core(Fault::CampaignNotRetried),
];
