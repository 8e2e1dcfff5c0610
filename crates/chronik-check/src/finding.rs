//! The checker's findings: anomaly classes, severities, and the history lines that are the evidence.

use crate::history::{Name, Value};
use rustc_hash::FxHashSet;
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;

/// Findings kept in full for each class; more are counted.
const MAX_FINDINGS_PER_ANOMALY: u64 = 200;

/// Maximum number of sequences remembered as already reported by a stronger finding; beyond it a value may be reported
/// twice.
const MAX_REPORTED_RECORDS: usize = 1 << 20;

macro_rules! anomalies {
    ($($variant:ident $name:literal),+ $(,)?) => {
        /// The classes of the anomaly table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Anomaly {
            $($variant),+
        }

        impl Anomaly {
            pub const ALL: &'static [Anomaly] = &[$(Anomaly::$variant),+];

            /// The name as in reports and file names.
            pub fn name(self) -> &'static str {
                match self {
                    $(Anomaly::$variant => $name),+
                }
            }
        }
    };
}

anomalies! {
    InconsistentOffset "inconsistent-offset",
    Duplicate "duplicate",
    LostWrite "lost-write",
    FinalLost "final-lost",
    Unseen "unseen",
    AbortedRead "aborted-read",
    DirtyThenLost "dirty-then-lost",
    Phantom "phantom",
    Corrupt "corrupt",
    Misrouted "misrouted",
    AckOffsetImplausible "ack-offset-implausible",
    RealtimeOrder "realtime-order",
    NonmonotonicSend "nonmonotonic-send",
    IdempotentGap "idempotent-gap",
    PollSkip "poll-skip",
    NonmonotonicPoll "nonmonotonic-poll",
    OffsetHole "offset-hole",
    PrecommittedRead "precommitted-read",
    TornTxn "torn-txn",
    CircularFlow "g1c",
    StuckLso "stuck-lso",
    ZombieWrite "zombie-write",
    OffsetsTorn "offsets-torn",
    NotExactlyOnce "not-exactly-once",
    CompactedStateWrong "compacted-state-wrong",
    EpochRegress "epoch-regress",
    SplitBrainAck "split-brain-ack",
    StaleTail "stale-tail",
    CommitRegress "commit-regress",
    ZombieCommit "zombie-commit",
    DoubleOwner "double-owner",
    GroupHole "group-hole",
    GroupRedelivery "group-redelivery",
    ReplicaDivergence "replica-divergence",
    InvariantLog "invariant-log",
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Anomaly {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Worth investigating, but not a violation of this system's guarantees.
    Warning,
    /// A guarantee is violated.
    Error,
}

/// One violation with its evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub anomaly: Anomaly,
    pub severity: Severity,
    /// The topic-partition or the group it happened in.
    pub place: Option<Name>,
    pub offset: Option<u64>,
    pub value: Option<Value>,
    /// Line numbers of the history, ascending: the evidence.
    pub lines: Vec<u64>,
    pub detail: String,
}

impl Finding {
    pub(crate) fn new(anomaly: Anomaly, detail: String) -> Finding {
        Finding {
            anomaly,
            severity: Severity::Error,
            place: None,
            offset: None,
            value: None,
            lines: Vec::new(),
            detail,
        }
    }

    pub(crate) fn warning(mut self) -> Finding {
        self.severity = Severity::Warning;
        self
    }

    pub(crate) fn place(mut self, place: &Name) -> Finding {
        self.place = Some(place.clone());
        self
    }

    pub(crate) fn offset(mut self, offset: u64) -> Finding {
        self.offset = Some(offset);
        self
    }

    pub(crate) fn value(mut self, value: Value) -> Finding {
        self.value = Some(value);
        self
    }

    /// Adds history lines as evidence; 0 means an unknown line.
    pub(crate) fn lines(mut self, lines: impl IntoIterator<Item = u64>) -> Finding {
        self.lines
            .extend(lines.into_iter().filter(|line| *line != 0));
        self.lines.sort_unstable();
        self.lines.dedup();
        self
    }
}

/// Collects findings, and remembers the records already reported so that one fault is not reported under two names.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    list: Vec<Finding>,
    totals: BTreeMap<Anomaly, u64>,
    counted: BTreeMap<Anomaly, u64>,
    reported_records: FxHashSet<(u32, u64)>,
}

impl Findings {
    pub(crate) fn report(&mut self, finding: Finding) {
        let total = self.totals.entry(finding.anomaly).or_default();
        *total += 1;
        if *total <= MAX_FINDINGS_PER_ANOMALY {
            self.list.push(finding);
        }
    }

    /// Reports a finding about one record of a writer, unless that record was already reported.
    pub(crate) fn report_once(&mut self, writer: u32, seq: u64, finding: impl FnOnce() -> Finding) {
        if self.reported_records.len() < MAX_REPORTED_RECORDS
            && !self.reported_records.insert((writer, seq))
        {
            return;
        }
        self.report(finding());
    }

    pub(crate) fn is_reported(&self, writer: u32, seq: u64) -> bool {
        !self.reported_records.is_empty() && self.reported_records.contains(&(writer, seq))
    }

    /// Marks a record so that the consequences of one fault are not reported as further faults.
    pub(crate) fn suppress(&mut self, writer: u32, seq: u64) {
        if self.reported_records.len() < MAX_REPORTED_RECORDS {
            self.reported_records.insert((writer, seq));
        }
    }

    /// Counts an anomaly that is permitted but worth reporting.
    pub(crate) fn count(&mut self, anomaly: Anomaly, times: u64) {
        *self.counted.entry(anomaly).or_default() += times;
    }

    pub(crate) fn list(&self) -> &[Finding] {
        &self.list
    }

    pub(crate) fn has_error(&self) -> bool {
        self.list
            .iter()
            .any(|finding| finding.severity == Severity::Error)
    }

    pub(crate) fn into_parts(
        self,
    ) -> (Vec<Finding>, BTreeMap<Anomaly, u64>, BTreeMap<Anomaly, u64>) {
        (self.list, self.totals, self.counted)
    }
}
