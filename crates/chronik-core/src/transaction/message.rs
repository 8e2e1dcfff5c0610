//! The requests and responses between a transaction coordinator and the leader of a partition, and their encoding.

use crate::ids::GroupUid;
use crate::wire::{Reader, WireError, Writer};

/// A producer id with one of its epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerEpoch {
    pub id: i64,
    pub epoch: i16,
}

/// The number that the coordinator gives a transaction when it begins. It rises with each transaction of a producer id,
/// also where the epoch does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Serial(pub i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    Abort,
    Commit,
}

/// Asks the coordinator whether a partition may take records of a producer's current transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enlist {
    pub transactional_id: String,
    pub producer: ProducerEpoch,
    pub partition: GroupUid,
    /// The coordinator adds the partition (KIP-890). Otherwise it checks that the client has added it.
    pub adds_partition: bool,
}

/// The partition is a participant of this transaction in the coordinator's committed log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub serial: Serial,
    /// The partition of `__transaction_state`.
    pub coordinator: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inquiry {
    pub producer: ProducerEpoch,
    pub serial: Serial,
    pub coordinator: u32,
}

/// The response to an [`Inquiry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

impl Enlist {
    pub fn write<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.producer.write(out.text(&self.transactional_id));
        out.u64(self.partition.0).u8(self.adds_partition.into())
    }

    pub fn read(input: &mut Reader<'_>) -> Result<Enlist, WireError> {
        Ok(Enlist {
            transactional_id: input.text()?,
            producer: ProducerEpoch::read(input)?,
            partition: GroupUid(input.u64()?),
            adds_partition: input.u8()? != 0,
        })
    }

    pub fn write_answer(answer: Result<Grant, EnlistError>, out: &mut Writer) -> &mut Writer {
        match answer {
            Ok(grant) => out.u8(0).i64(grant.serial.0).u32(grant.coordinator),
            Err(EnlistError::Fenced) => out.u8(1),
            Err(EnlistError::WrongProducerId) => out.u8(2),
            Err(EnlistError::NotEnlisted) => out.u8(3),
            Err(EnlistError::Unavailable) => out.u8(4),
        }
    }

    pub fn read_answer(input: &mut Reader<'_>) -> Result<Result<Grant, EnlistError>, WireError> {
        Ok(match input.u8()? {
            0 => Ok(Grant {
                serial: Serial(input.i64()?),
                coordinator: input.u32()?,
            }),
            1 => Err(EnlistError::Fenced),
            2 => Err(EnlistError::WrongProducerId),
            3 => Err(EnlistError::NotEnlisted),
            4 => Err(EnlistError::Unavailable),
            other => return Err(input.unknown("enlistment answer", other.into())),
        })
    }
}

impl End {
    pub fn write(self, out: &mut Writer) -> &mut Writer {
        self.producer.write(out).i64(self.serial.0);
        out.u8((self.outcome == Outcome::Commit).into());
        out.u32(self.coordinator).i32(self.coordinator_epoch)
    }

    pub fn read(input: &mut Reader<'_>) -> Result<End, WireError> {
        Ok(End {
            producer: ProducerEpoch::read(input)?,
            serial: Serial(input.i64()?),
            outcome: match input.u8()? {
                0 => Outcome::Abort,
                1 => Outcome::Commit,
                other => return Err(input.unknown("transaction outcome", other.into())),
            },
            coordinator: input.u32()?,
            coordinator_epoch: input.i32()?,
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

    pub fn write(self, out: &mut Writer) -> &mut Writer {
        self.producer.write(out);
        out.i64(self.serial.0).u32(self.coordinator)
    }

    pub fn read(input: &mut Reader<'_>) -> Result<Inquiry, WireError> {
        Ok(Inquiry {
            producer: ProducerEpoch::read(input)?,
            serial: Serial(input.i64()?),
            coordinator: input.u32()?,
        })
    }
}

impl Standing {
    pub fn write(self, out: &mut Writer) -> &mut Writer {
        out.u8(self as u8)
    }

    pub fn read(input: &mut Reader<'_>) -> Result<Standing, WireError> {
        match input.u8()? {
            0 => Ok(Standing::Ongoing),
            1 => Ok(Standing::Finished),
            2 => Ok(Standing::Unknown),
            other => Err(input.unknown("standing of a transaction", other.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    macro_rules! assert_round_trip {
        ($bytes:expr, $read:path, $write:expr) => {
            if let Ok(message) = $read(&mut Reader::new($bytes)) {
                let mut out = Writer::new();
                $write(&message, &mut out);
                prop_assert_eq!($read(&mut Reader::new(&out.finish())), Ok(message));
            }
        };
    }

    proptest! {
        #[test]
        fn whatever_is_read_is_written_the_same(bytes in prop::collection::vec(prop_oneof![4 => Just(0), 2 => 0..5u8, 1 => any::<u8>()], 0..48)) {
            assert_round_trip!(&bytes, Enlist::read, |it: &Enlist, out| _ = it.write(out));
            assert_round_trip!(&bytes, Enlist::read_answer, |it: &Result<_, _>, out| _ = Enlist::write_answer(*it, out));
            assert_round_trip!(&bytes, End::read, |it: &End, out| _ = it.write(out));
            assert_round_trip!(&bytes, Inquiry::read, |it: &Inquiry, out| _ = it.write(out));
            assert_round_trip!(&bytes, Standing::read, |it: &Standing, out| _ = it.write(out));
        }
    }
}
