//! The requests of the transaction coordinator, its responses, and what it asks its driver to do.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::entry::{Entry, Participant, Phase};
use crate::ids::GroupUid;
use crate::pool::Tenant;
use crate::transaction::{Outcome, ProducerEpoch, Serial};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// InitProducerId. The response is [`Reply::Producer`].
    Init {
        id: String,
        /// Becomes the owner of a new id.
        tenant: Tenant,
        timeout_ms: i32,
        expected: Option<ProducerEpoch>,
        /// An unused id, after [`TransactionError::NeedsProducerId`].
        new_producer_id: Option<i64>,
    },
    /// Adds partitions, and begins a transaction if none is ongoing. The response is [`Reply::Enlisted`].
    Add {
        id: String,
        producer: ProducerEpoch,
        participants: Vec<Participant>,
        /// `None` if a partition's leader asks on behalf of the client (KIP-890).
        connection: Option<Connection>,
    },
    /// Checks that the client has added a partition. The response is [`Reply::Enlisted`].
    Verify {
        id: String,
        producer: ProducerEpoch,
        group: GroupUid,
    },
    /// EndTxn. The response is [`Reply::Producer`].
    End {
        id: String,
        producer: ProducerEpoch,
        outcome: Outcome,
        /// From version 5 on.
        raises_epoch: bool,
        connection: Connection,
        new_producer_id: Option<i64>,
    },
    /// Asks about a transaction that is open in a partition. The response is [`Reply::Running`] or [`Reply::Finished`].
    Query {
        producer_id: i64,
        serial: Serial,
        /// An operator wants it aborted.
        aborts: bool,
    },
    /// Ends one [`Effect::Markers`], with the partitions that have confirmed their marker.
    Marked {
        id: String,
        serial: Serial,
        groups: Vec<GroupUid>,
    },
    /// An operator aborts the ongoing transaction.
    Abort {
        id: String,
    },
    Describe {
        id: String,
    },
    List(Filter),
}

/// The connection on which a request came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// Higher for a connection that was opened later.
    pub order: u64,
    pub age_ms: u64,
}

/// Selects ids as ListTransactions does; the default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub phases: Option<Vec<Phase>>,
    pub producer_ids: BTreeSet<i64>,
    /// Leaves out the ids whose newest transaction began within this time.
    pub open_longer_than_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Producer(ProducerEpoch),
    Enlisted(Serial),
    /// A marker is still to come.
    Running,
    /// No marker will come.
    Finished,
    Done,
    Described(Description),
    /// Without participants.
    Listed(Vec<Description>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub id: String,
    pub producer: ProducerEpoch,
    pub phase: Phase,
    pub timeout_ms: i32,
    pub started_ms: Option<u64>,
    /// After the decision, those whose marker is not confirmed.
    pub participants: Vec<Participant>,
}

/// After the first four the outcome of the request is unknown, and the client retries. After the others it had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    #[error("this node does not coordinate the transactional id")]
    NotCoordinator,
    #[error("the transaction coordinator is loading its state")]
    Loading,
    #[error("the transaction coordinator is not available")]
    Unavailable,
    #[error("the markers of the previous transaction are still being written")]
    Concurrent,
    #[error("the transactional id is empty or too long")]
    InvalidId,
    #[error("the transaction timeout is not positive, or above `transaction.max_timeout`")]
    InvalidTimeout,
    #[error("the producer id does not belong to the transactional id")]
    UnknownProducer,
    #[error("the producer is fenced by a newer epoch")]
    Fenced,
    #[error("no transaction is ongoing")]
    InvalidState,
    #[error("the partition is not part of an ongoing transaction")]
    NotEnlisted,
    #[error("the transactional id does not exist")]
    NotFound,
    /// The connection must be closed (KAFKA-17754).
    #[error("the request may be a delayed one that was meant for an earlier transaction")]
    StaleConnection,
    /// The caller repeats the request with `new_producer_id`.
    #[error("the request needs a new producer id")]
    NeedsProducerId,
}

/// What ended a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Client,
    Timeout,
    /// InitProducerId.
    Fenced,
    Operator,
}

/// Work for the driver, other than appends and responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send these markers once, and report with [`Request::Marked`].
    Markers {
        id: Arc<str>,
        producer: ProducerEpoch,
        serial: Serial,
        outcome: Outcome,
        groups: Vec<GroupUid>,
    },
    /// A decision is committed; `took_ms` counts from its request.
    Decided {
        id: Arc<str>,
        outcome: Outcome,
        cause: Cause,
        took_ms: u64,
    },
    /// All markers are confirmed; `took_ms` counts from the request of the decision.
    Completed { took_ms: u64 },
    /// A request was refused because of `Config::state_bytes_max`.
    Full,
    /// An idle id was removed to make room for a new one.
    Evicted,
}

impl Filter {
    pub(super) fn matches(&self, entry: &Entry, now_ms: u64) -> bool {
        self.phases
            .as_ref()
            .is_none_or(|phases| phases.contains(&entry.phase))
            && (self.producer_ids.is_empty() || self.producer_ids.contains(&entry.producer.id))
            && self.open_longer_than_ms.is_none_or(|bound| {
                entry
                    .started_ms
                    .is_none_or(|at| now_ms.saturating_sub(at) > bound)
            })
    }
}

impl Description {
    pub(super) fn new(id: &str, entry: &Entry, participants: Vec<Participant>) -> Description {
        Description {
            id: id.to_owned(),
            producer: entry.producer,
            phase: entry.phase,
            timeout_ms: entry.timeout_ms,
            started_ms: entry.started_ms,
            participants,
        }
    }
}
