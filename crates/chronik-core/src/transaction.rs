//! The messages between a transaction coordinator and the leader of a partition.
//!
//! A partition takes a transactional batch only after the coordinator has durably enlisted it ([`Enlist`]), and every
//! enlisted partition gets a marker ([`End`]), so no transaction can hang. As a second defence, a leader asks about
//! transactions that stay open ([`Inquiry`]). The two sides are [`crate::partition`] and
//! [`crate::transaction_coordinator`].

use serde::{Deserialize, Serialize};

use crate::ids::GroupUid;
use crate::wire::{Reader, WireError, Writer};

/// A producer id with one of its epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProducerEpoch {
    pub id: i64,
    pub epoch: i16,
}

/// The number that the coordinator gives a transaction when it begins. It rises with each transaction of a producer id,
/// also where the epoch does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Serial(pub i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Outcome {
    Abort,
    Commit,
}

/// Asks the coordinator whether a partition may take records of a producer's current transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enlist {
    pub transactional_id: String,
    pub producer: ProducerEpoch,
    pub partition: GroupUid,
    /// The coordinator adds the partition (KIP-890). Otherwise it checks that the client has added it.
    pub adds_partition: bool,
}

/// The partition is a participant of this transaction in the coordinator's committed log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub serial: Serial,
    /// The partition of `__transaction_state`.
    pub coordinator: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum EnlistError {
    #[error("the producer is fenced by a newer epoch")]
    Fenced,
    #[error("the producer id does not belong to the transactional id")]
    WrongProducerId,
    #[error("the partition is not part of an ongoing transaction")]
    NotEnlisted,
    /// The client retries.
    #[error("the transaction coordinator is unavailable or busy")]
    Unavailable,
}

/// Asks a partition for the marker of a decided transaction. It may be repeated and delayed without limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// With the epoch that the marker carries, which is the raised one if the decision raised it.
    pub producer: ProducerEpoch,
    pub serial: Serial,
    pub outcome: Outcome,
    pub coordinator: u32,
    /// The coordinator's Raft term.
    pub coordinator_epoch: i32,
}

/// Asks the coordinator about a transaction that has been open in a partition for long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inquiry {
    pub producer: ProducerEpoch,
    pub serial: Serial,
    pub coordinator: u32,
}

/// The response to an [`Inquiry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It is undecided, or some of its markers are not confirmed.
    Ongoing,
    /// The coordinator has confirmed its leadership, and no marker will be sent: the leader aborts it.
    Finished,
    /// The coordinator is unavailable: the leader asks again.
    Unknown,
}

impl ProducerEpoch {
    pub fn write(self, out: &mut Writer) -> &mut Writer {
        out.i64(self.id).i16(self.epoch)
    }

    pub fn read(input: &mut Reader<'_>) -> Result<ProducerEpoch, WireError> {
        Ok(ProducerEpoch {
            id: input.i64()?,
            epoch: input.i16()?,
        })
    }
}

impl Inquiry {
    /// Returns the marker request with which the partition's leader aborts the transaction itself.
    pub fn abort(self) -> End {
        End {
            producer: self.producer,
            serial: self.serial,
            outcome: Outcome::Abort,
            coordinator: self.coordinator,
            coordinator_epoch: 0,
        }
    }
}
