//! The requests between transaction coordinators and the leaders of partitions.

use std::sync::Arc;

use chronik_core::ids::GroupUid;
use chronik_core::transaction::{End, Enlist, EnlistError, Grant, Inquiry, Standing};
use serde::{Deserialize, Serialize};

/// Maximum number of requests in one call. Even with the longest transactional ids they fit into it.
pub(crate) const MAX_TRANSACTION_REQUESTS: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
