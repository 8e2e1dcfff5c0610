//! The bugs that are planted, and the scenarios expected to detect them.

use chronik_fault::Fault;

use crate::cluster::Mutant;
use crate::verdict::{Outcome, Verdict};

/// A planted bug and the scenarios expected to detect it, the most likely first.
#[derive(Debug)]
pub(crate) struct MutantCase {
    /// Its number in the documentation.
    pub(crate) number: &'static str,
    pub(crate) mutant: Mutant,
    pub(crate) scenarios: &'static [&'static str],
    /// The anomaly class that should reveal it; for a liveness failure, a part of its text.
    pub(crate) predicted: &'static str,
}

/// The finding for a server that violates no guarantee but whose leadership keeps changing.
const TOO_MANY_LEADERS: &str = "too many leaders";

impl MutantCase {
    /// Whether a run detected the bug. Slowness alone may have other causes.
    pub(super) fn is_detected(&self, verdict: &Verdict) -> bool {
        match verdict.outcome {
            Outcome::Safety => true,
            Outcome::Liveness if self.predicted == TOO_MANY_LEADERS => verdict.has_leader_churn(),
            Outcome::Liveness => {
                let mut failures = verdict.liveness_failures.iter();
                failures.any(|failure| failure.contains(self.predicted))
            }
            Outcome::Inconclusive | Outcome::Pass => false,
        }
    }
}

macro_rules! mutant_cases {
    ($($number:literal $mutant:expr, by [$($scenario:literal),+] as $predicted:literal);+ $(;)?) => {
        pub(crate) const MUTANT_CASES: &[MutantCase] = &[
            $(MutantCase {
                number: $number,
                mutant: $mutant,
                scenarios: &[$($scenario),+],
                predicted: $predicted,
            }),+
        ];
    };
}

use Fault::*;
use Mutant::{FlushLies, Inside};

mutant_cases! {
    "M1" Inside(AckBeforeQuorum), by ["isolate-leader"] as "final-lost";
    "M2" Inside(SyncSkipped), by ["power-loss-all"] as "final-lost";
    "M3" Inside(VoteNotPersisted), by ["lost-vote"] as "split-brain-ack";
    "M4" Inside(NoDedup), by ["reset-storm"] as "duplicate";
    "M5" Inside(DedupLostOnFailover), by ["lost-responses"] as "duplicate";
    "M6" Inside(ServeAboveCommit), by ["one-way-cut"] as "dirty-then-lost";
    "M7" Inside(ReadNotConfirmed), by ["pause-leader"] as "stale-tail";
    "M8" Inside(ReplacedRecordsKept), by ["isolate-leader"] as "inconsistent-offset";
    "M9" Inside(NoopTakesOffset), by ["healthy"] as "offset-hole";
    "M10" Inside(CommitAckedEarly), by ["isolate-coordinator"] as "commit-regress";
    "M11" Inside(NoGenerationFencing), by ["zombie-member"] as "zombie-commit";
    "M12" Inside(BatchSkippedAtRoll), by ["healthy"] as "poll-skip";
    "M13" Inside(FullDiskAcked), by ["disk-full-leader"] as "lost-write";
    "M14" Inside(SyncErrorIgnored), by ["dead-disk"] as "final-lost";
    "M15" Inside(NotLeaderAfterPropose), by ["one-way-cut"] as "aborted-read";
    "M16" Inside(CatchUpDropsBatch), by ["lagging-follower"] as "replica-divergence";
    "M17" Inside(DedupLostOnRestart), by ["lost-responses"] as "duplicate";
    "M18" Inside(NoPreVote), by ["isolate-follower"] as "too many leaders";
    "M19" Inside(TimersByWallClock), by ["clock-jumps"] as "too many leaders";
    "M20" Inside(CoordinatorForgets), by ["kill-coordinator"] as "commit-regress";
    "M21" Inside(ListenAfterElection), by ["cold-start"] as "did not open its listeners";
    "M22" Inside(ShardWaitsForDisk), by ["hung-disk-requests"] as "answered no ListOffsets request";
    "M23" Inside(CreationNotResent), by ["topic-creation"] as "completed no topic creation";
    "M24" Inside(ColdRecordedBeforeSync), by ["cold-power-loss-all"] as "invariant-log";
    "M25" Inside(RecycledBeforeRecorded), by ["cold-kill-one"] as "invariant-log";
    "M26" Inside(BlockSkippedAtFileEnd), by ["cold-files"] as "poll-skip";
    "M27" Inside(ChecksumNotChecked), by ["cold-files"] as "invariant-log";
    "M28" Inside(LsoOffByOne), by ["transactions"] as "precommitted-read";
    "M29" Inside(EnlistmentSkipped), by ["transactions"] as "precommitted-read";
    "M30" Inside(AbortedSurveyed), by ["transactions"] as "compacted-state-wrong";
    "M31" Inside(NoEpochRaiseOnTimeout), by ["transactions"] as "torn-txn";
    "M32" Inside(MarkersNotResent), by ["txn-kill-all"] as "final-lost";
    "M33" Inside(PendingOffsetsVisible), by ["transactions"] as "offsets-torn";
    "-" FlushLies, by ["single-missing-fsync"] as "final-lost";
}
