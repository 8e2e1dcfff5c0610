//! What the proxy saw. Keys and values appear only as hashes, and logins not at all.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{Api, RuleId};

/// One event on a connection. An event about a request is emitted when its outcome is known: just before the response
/// goes to the client, or after the connection was closed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// Microseconds since the proxy started.
    pub at_us: u64,
    /// When the request arrived. No two requests have the same value.
    pub requested_us: u64,
    pub connection: u64,
    /// `None` on the bootstrap port, which stands for any broker.
    pub broker: Option<i32>,
    /// The `client.id` of the request.
    pub client: String,
    /// The rule that affected this request, or that closed its connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<RuleId>,
    pub event: Event,
}

/// In every event, `error` is the code that the client received, with 0 for success. Where it is optional, `None`
/// means that the client received no response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The first request of a connection arrived. `software` is the library and version from ApiVersions.
    Connected { software: Option<String> },
    /// A rule was applied to a request, or to a whole connection if `api` is `None`.
    Injected { api: Option<Api> },
    /// Something that the user should know, such as a refused login, an unreachable broker or an invalid request.
    Problem { message: String },
    /// One partition of a Produce request.
    Produce(ProducedBatch),
    /// A Fetch response reached the client. It lists the partitions of the request and of the response. An incremental
    /// fetch omits those that did not change, so the list can be empty.
    Fetch { partitions: Vec<FetchedPartition> },
    /// A ShareFetch response without an error reached the client.
    ShareFetch { group: String },
    /// The offsets that ListOffsets returned to the client.
    ListOffsets { offsets: Vec<PartitionOffset> },
    /// The committed offsets that OffsetFetch returned to the client.
    OffsetFetch {
        group: String,
        offsets: Vec<PartitionOffset>,
    },
    /// One partition of an OffsetCommit or, with a transactional id, of a TxnOffsetCommit.
    Commit {
        group: String,
        transactional_id: Option<String>,
        /// False for a commit from outside the group, such as an administrator's or that of a consumer with `assign`.
        is_member: bool,
        topic: String,
        partition: i32,
        offset: i64,
        /// The broker confirmed the commit to the proxy.
        is_stored: bool,
        error: Option<i16>,
    },
    EndTxn {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        /// False for an abort.
        commit: bool,
        /// The broker confirmed the outcome to the proxy.
        is_stored: bool,
        error: Option<i16>,
    },
    /// A consumer asked to join a group, in either group protocol. This is emitted when the request arrives, because the
    /// coordinator can take minutes to answer.
    Joining { group: String },
    /// A member received an assignment, in either group protocol.
    Assigned { group: String, generation: i32 },
    /// A member asked to leave its group.
    Left { group: String },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProducedBatch {
    pub topic: String,
    pub partition: i32,
    /// -1 for `all`.
    pub acks: i16,
    pub transactional_id: Option<String>,
    /// -1 without idempotence.
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    /// In offset order. Empty if the batch could not be read, which is also reported as a problem.
    pub records: Vec<RecordHash>,
    pub stored: Stored,
    /// What became of the copy that the `duplicate` fault sent. The same offset means that the broker recognized it.
    pub duplicate: Option<Stored>,
    /// The code that the client received; `None` without a response, which includes `acks=0`.
    pub error: Option<i16>,
}

/// What the broker did with a batch, whatever the client was told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stored {
    /// The offset of its first record.
    At(i64),
    /// The batch was not forwarded, or the broker refused it.
    No,
    Unknown,
}

/// Identifies a record. The hashes are keyed with a secret of the run, so a guessed value cannot be confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecordHash {
    pub key: Option<u64>,
    /// Covers the key and the value. Headers are left out, because tracing changes them when a record is sent again.
    pub payload: u64,
    /// Covers the key, the value and the headers.
    pub content: u64,
    pub timestamp_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FetchedPartition {
    pub topic: String,
    pub partition: i32,
    /// The offset that the client asked for; `None` if an incremental fetch did not repeat it.
    pub fetch_offset: Option<i64>,
    /// The offset after the last complete batch that was delivered, including transaction markers.
    pub next_offset: Option<i64>,
    /// -1 if the response does not tell.
    pub high_watermark: i64,
    /// -1 if the response does not tell.
    pub log_start_offset: i64,
    pub error: i16,
    /// The request had the isolation level `read_committed`.
    #[serde(default)]
    pub reads_committed: bool,
    /// In offset order. The first range can begin before the offset that the client asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delivered: Vec<Delivered>,
}

/// Consecutive batches of a Fetch response with the same kind of content.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivered {
    pub offsets: Range<i64>,
    pub content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// Every offset holds a record that is committed, or that belongs to no transaction.
    Records,
    /// Compaction has removed the records at some of the offsets.
    Compacted,
    /// Records of a transaction, fetched with `read_uncommitted`. The producer's next marker tells their outcome.
    Uncommitted {
        producer_id: i64,
    },
    /// Records that the response lists as aborted. The client's library must drop them.
    Aborted,
    Marker {
        producer_id: i64,
        is_commit: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionOffset {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
}
