//! The durable state of one transactional id.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ids::GroupUid;
use crate::pool::Tenant;
use crate::transaction::{Outcome, ProducerEpoch, Serial};

/// Estimates of the memory that an entry and a participant take, with their indexes.
const ENTRY_BYTES: usize = 448;
const PARTICIPANT_BYTES: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The tenant that created the id, and is charged for it.
    pub owner: Tenant,
    /// While markers are written, the pair that they carry; see [`Entry::current`].
    pub producer: ProducerEpoch,
    /// Replaces a producer id whose epochs are used up, once its last markers are written.
    pub next_producer_id: Option<i64>,
    /// The pair with which the same producer may still ask for the current one.
    pub previous: Option<ProducerEpoch>,
    pub timeout_ms: i32,
    pub phase: Phase,
    /// Of the newest transaction.
    pub serial: Serial,
    pub started_ms: Option<u64>,
    pub updated_ms: u64,
    pub participants: Arc<BTreeMap<GroupUid, Participant>>,
    pub decision: Option<Decision>,
}

/// The state of an id's newest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Empty,
    Ongoing,
    /// Decided; not all markers are confirmed.
    Prepare(Outcome),
    Complete(Outcome),
}

/// A partition of a transaction. Markers go by `group`; the name is for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Participant {
    pub group: GroupUid,
    pub topic: Arc<str>,
    pub partition: i32,
}

/// The last EndTxn that took effect, so that a repeat gets the same response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    pub producer: ProducerEpoch,
    pub outcome: Outcome,
    /// The pair in the response. The current one may belong to a newer producer.
    pub next: ProducerEpoch,
}

impl Entry {
    /// The pair that requests must carry.
    pub fn current(&self) -> ProducerEpoch {
        let next = self.next_producer_id;
        next.map_or(self.producer, |id| ProducerEpoch { id, epoch: 0 })
    }

    /// Returns the entry as it is once all markers are confirmed.
    pub(super) fn complete(&self) -> Entry {
        let Phase::Prepare(outcome) = self.phase else {
            return self.clone();
        };
        Entry {
            owner: self.owner.clone(),
            producer: self.current(),
            next_producer_id: None,
            phase: Phase::Complete(outcome),
            participants: Arc::default(),
            ..*self
        }
    }

    /// When an ongoing transaction times out.
    pub(super) fn deadline_ms(&self) -> u64 {
        let timeout_ms = u64::try_from(self.timeout_ms).unwrap_or(0);
        self.started_ms.unwrap_or(0).saturating_add(timeout_ms)
    }

    pub(super) fn memory_bytes(&self, id: &str) -> usize {
        self.id_bytes(id) + self.participant_bytes()
    }

    pub(super) fn id_bytes(&self, id: &str) -> usize {
        ENTRY_BYTES + id.len() + self.owner.as_str().len()
    }

    pub(super) fn participant_bytes(&self) -> usize {
        self.participants.len() * PARTICIPANT_BYTES
    }
}

impl Phase {
    /// In the order of Kafka's numbers for them.
    pub const ALL: [Phase; 6] = [
        Phase::Empty,
        Phase::Ongoing,
        Phase::Prepare(Outcome::Commit),
        Phase::Prepare(Outcome::Abort),
        Phase::Complete(Outcome::Commit),
        Phase::Complete(Outcome::Abort),
    ];

    /// Kafka's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Empty => "Empty",
            Phase::Ongoing => "Ongoing",
            Phase::Prepare(Outcome::Commit) => "PrepareCommit",
            Phase::Prepare(Outcome::Abort) => "PrepareAbort",
            Phase::Complete(Outcome::Commit) => "CompleteCommit",
            Phase::Complete(Outcome::Abort) => "CompleteAbort",
        }
    }

    /// Whether the transaction may be open in a partition.
    pub fn is_unfinished(self) -> bool {
        matches!(self, Phase::Ongoing | Phase::Prepare(_))
    }

    /// Whether the coordinator may write a record with the phase `next` for a transaction in this phase.
    pub(super) fn may_become(self, next: Phase) -> bool {
        match self {
            Phase::Ongoing => matches!(next, Phase::Ongoing | Phase::Prepare(_)),
            // A decision is final.
            Phase::Prepare(outcome) => next == Phase::Complete(outcome),
            // A transaction without partitions needs no markers, so its abort is complete at once.
            Phase::Empty | Phase::Complete(_) => {
                next == self
                    || matches!(
                        next,
                        Phase::Empty | Phase::Ongoing | Phase::Complete(Outcome::Abort)
                    )
            }
        }
    }

    pub fn outcome(self) -> Option<Outcome> {
        match self {
            Phase::Empty | Phase::Ongoing => None,
            Phase::Prepare(outcome) | Phase::Complete(outcome) => Some(outcome),
        }
    }
}
