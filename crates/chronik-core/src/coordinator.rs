//! The interface between a coordinator's state machine and the runtime that keeps its state in an internal topic.

mod fair_queue;

use std::collections::BTreeSet;
use std::error::Error;

use bytes::Bytes;

use crate::catalog::Catalog;
use crate::transaction::{End, Grant, Outcome, ProducerEpoch};
pub use fair_queue::FairQueue;

/// The coordinator of the keys (such as group ids) that hash to one partition of an internal topic.
///
/// `now_ms` is in milliseconds since 1970 and never runs backwards.
pub trait StateMachine: Send + Sized + 'static {
    type Config: Clone + Send;
    /// The durable state, rebuilt from a snapshot and the records after it.
    type Image: Default + PartialEq + Send;
    type Request: Send;
    type Reply: Send;

    /// Decodes what [`Self::snapshot`] returned.
    fn restore(snapshot: &[u8]) -> Result<Self::Image, impl Error + Send + Sync + 'static>;

    /// Applies the next record of the log; one without a value is a tombstone.
    fn replay(image: &mut Self::Image, key: &[u8], value: Option<&[u8]>) -> Result<(), impl Error>;

    /// Like [`Self::replay`] for a record of [`Action::AppendTransactional`].
    fn replay_transactional(
        image: &mut Self::Image,
        _producer_id: i64,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), impl Error> {
        Self::replay(image, key, value)
    }

    /// Applies the marker that ends a producer's transaction.
    fn replay_marker(_image: &mut Self::Image, _producer_id: i64, _outcome: Outcome) {}

    /// Starts serving, once the whole log is replayed.
    fn load(config: Self::Config, image: Self::Image, now_ms: u64) -> Self;

    /// Shows the current catalog: once after loading, and before requests and events about the catalog.
    fn observe_catalog(&mut self, _catalog: &Catalog) {}

    /// Says what may expire: before every [`Event::Tick`].
    fn observe_expiry(&mut self, expiry: Expiry);

    fn step(
        &mut self,
        now_ms: u64,
        event: Event<Self::Request>,
        out: &mut Vec<Action<Self::Reply>>,
    );

    /// When the next [`Event::Tick`] is due.
    fn next_deadline_ms(&self) -> u64;

    /// Encodes the state whose appends have completed.
    fn snapshot(&self) -> Bytes;

    /// The size of the state that [`Self::snapshot`] leaves out, because [`Self::live_records`] are appended again
    /// before the log is trimmed.
    fn omitted_bytes(&self) -> u64 {
        0
    }

    /// Returns the same state as the newest record of each key, with the time at which it was first written.
    fn live_records(&self) -> impl Iterator<Item = (i64, RawRecord)>;

    /// The number of keys with durable state.
    fn key_count(&self) -> usize;

    /// Fails every waiting request, because this node no longer leads the partition.
    fn stop(self, out: &mut Vec<Action<Self::Reply>>);
}

/// Limits the expiry of unused keys, which cannot be undone, to what the node can be sure of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The node may not delete now; see [`crate::deletion`].
    pub is_paused: bool,
    /// When the coordinator's clock was last set; 0 if it never was. Earlier timestamps may come from a wrong clock, so
    /// no key counts as unused since before this time.
    pub clock_set_at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<Request> {
    Request {
        ticket: Ticket,
        request: Request,
    },
    /// Appends complete in the order in which they were requested.
    Appended {
        token: Token,
        result: Result<(), AppendError>,
    },
    /// One event for all topics of a catalog change, because it visits every key.
    TopicsDeleted {
        topics: BTreeSet<String>,
    },
    /// The catalog that was last shown has every change that was committed before the load. It comes once per load.
    CatalogConfirmed,
    /// A timer tick, due at [`StateMachine::next_deadline_ms`].
    Tick,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<Reply> {
    Reply {
        ticket: Ticket,
        reply: Reply,
    },
    /// Append these in one batch and report the outcome.
    Append {
        token: Token,
        records: Vec<RawRecord>,
    },
    /// Append these in a batch of their own, as part of a producer's transaction, and report the outcome.
    AppendTransactional {
        token: Token,
        producer: ProducerEpoch,
        grant: Grant,
        records: Vec<RawRecord>,
    },
    /// Append the marker of a transaction and report the outcome, which is [`AppendError::AlreadyMarked`] for a repeat.
    AppendMarker {
        token: Token,
        end: End,
    },
}

/// Identifies one request until it is answered, exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// Identifies one append until its outcome is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub u64);

/// Why an append failed, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("this node no longer leads the partition")]
    NotLeader,
    #[error("the records do not fit into one batch")]
    TooLarge,
    #[error("the log cannot accept the records now")]
    Unavailable,
    #[error("the transaction has its marker already")]
    AlreadyMarked,
}

/// A record as the log keeps it; without a value it is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawRecord {
    pub key: Bytes,
    pub value: Option<Bytes>,
}
