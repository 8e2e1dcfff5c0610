//! The requests between transaction coordinators and the leaders of partitions. They need `Feature::Transactions`.

use std::sync::Arc;

use chronik_core::ids::GroupUid;
use chronik_core::transaction::{End, Enlist, EnlistError, Grant, Inquiry, Standing};
use chronik_core::wire::{Reader, WireError, Writer};

/// Maximum number of requests in one call. Even with the longest transactional ids they fit into it.
pub(crate) const MAX_TRANSACTION_REQUESTS: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransactionRequest {
    /// For a coordinator, which also keeps the partition's name.
    Enlist {
        enlist: Enlist,
        topic: Arc<str>,
        partition: i32,
    },
    /// For a coordinator. With `aborts`, an operator wants the transaction aborted.
    Inquire { inquiry: Inquiry, aborts: bool },
    /// For the leader of a partition.
    End { group: GroupUid, end: End },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionReply {
    Enlisted(Result<Grant, EnlistError>),
    Standing(Standing),
    /// The partition needs no further marker. `is_appended` is false if it did not need this one.
    Marked {
        is_appended: bool,
    },
    /// The request may or may not have been executed.
    Failed,
}

impl TransactionRequest {
    pub(super) fn write(&self, out: &mut Writer) {
        match self {
            TransactionRequest::Enlist {
                enlist,
                topic,
                partition,
            } => enlist.write(out.u8(1)).text(topic).i32(*partition),
            TransactionRequest::Inquire { inquiry, aborts } => {
                inquiry.write(out.u8(2)).u8((*aborts).into())
            }
            TransactionRequest::End { group, end } => end.write(out.u8(3).u64(group.0)),
        };
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<TransactionRequest, WireError> {
        Ok(match input.u8()? {
            1 => TransactionRequest::Enlist {
                enlist: Enlist::read(input)?,
                topic: input.text()?.into(),
                partition: input.i32()?,
            },
            2 => TransactionRequest::Inquire {
                inquiry: Inquiry::read(input)?,
                aborts: input.u8()? != 0,
            },
            3 => TransactionRequest::End {
                group: GroupUid(input.u64()?),
                end: End::read(input)?,
            },
            other => return Err(input.unknown("transaction request", other.into())),
        })
    }
}

impl TransactionReply {
    pub(super) fn write(self, out: &mut Writer) {
        match self {
            TransactionReply::Failed => out.u8(0),
            TransactionReply::Enlisted(answer) => Enlist::write_answer(answer, out.u8(1)),
            TransactionReply::Standing(standing) => standing.write(out.u8(2)),
            TransactionReply::Marked { is_appended } => out.u8(3).u8(is_appended.into()),
        };
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Result<TransactionReply, WireError> {
        Ok(match input.u8()? {
            0 => TransactionReply::Failed,
            1 => TransactionReply::Enlisted(Enlist::read_answer(input)?),
            2 => TransactionReply::Standing(Standing::read(input)?),
            3 => TransactionReply::Marked {
                is_appended: input.u8()? != 0,
            },
            other => return Err(input.unknown("transaction reply", other.into())),
        })
    }
}

/// Reads the requests or the replies of one call.
pub(super) fn read_all<T>(
    input: &mut Reader<'_>,
    read: fn(&mut Reader<'_>) -> Result<T, WireError>,
) -> Result<Vec<T>, WireError> {
    match input.count(1)? {
        count @ ..=MAX_TRANSACTION_REQUESTS => (0..count).map(|_| read(input)).collect(),
        count => Err(input.unknown("number of transaction requests", count as u64)),
    }
}
