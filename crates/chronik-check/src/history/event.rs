//! The events of a history, produced by the recording clients and consumed by the checker.

use crate::contract::Contract;
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// One event. A history is ordered by time; only the recording tool stamps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Nanoseconds since the start of the run, monotonic.
    pub time_ns: u64,
    /// The client task; a crash starts a new one, because order is guaranteed only within a task.
    pub proc: u32,
    pub action: Action,
}

/// What happened. Pairs of invocation and end share their `op`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// First line of a history.
    Run(RunInfo),
    SendInvoke(SendInvoke),
    SendEnd(SendEnd),
    PollInvoke {
        op: u64,
    },
    Poll(Poll),
    PollFailed {
        op: u64,
    },
    /// The consumer assigns itself these partitions, at these positions if it knows them.
    Assign(Positions),
    Seek(Positions),
    /// A consumer group assigned these partitions to the consumer.
    Assigned {
        group: Name,
        generation: i32,
        positions: Positions,
    },
    Revoked {
        group: Name,
        generation: i32,
        partitions: Vec<Name>,
    },
    CommitInvoke(Commit),
    CommitEnd(CommitEnd),
    FetchCommittedInvoke {
        op: u64,
        group: Name,
    },
    FetchCommittedEnd(FetchCommittedEnd),
    ListOffsetsInvoke {
        op: u64,
    },
    ListOffsetsEnd(ListOffsetsEnd),
    TransactionInvoke(Transaction),
    TransactionEnd {
        op: u64,
        outcome: Outcome,
    },
    Transform(Transform),
    /// Another producer has taken over the transactional id, before the commit of this transaction was requested.
    Fenced {
        transaction: u64,
    },
    /// The last stable offset, long after the last transaction has timed out; `end` is where the load left the log.
    LastStable {
        partition: Name,
        offset: u64,
        end: u64,
    },
    /// For each key of the compacted topic, the transaction that wrote its last value, as read after the load.
    CompactedState(Vec<(u64, u64)>),
    RaftStatus(RaftStatus),
    LogDigest(LogDigest),
    /// The end of one partition's final read.
    Final(FinalRead),
    Invariant(Invariant),
    /// A process exited; a client's exit discards its read positions.
    ProcExit {
        node: Option<u32>,
        expected: bool,
    },
    /// Something that no rule checks but that helps a person who reads the history, such as the start of a fault.
    Note {
        kind: String,
        text: String,
    },
}

/// A topic-partition as `topic/partition`, or a group; cheap to clone.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Name(Arc<str>);

/// Positions by partition; `None` where the consumer left it to the broker.
pub type Positions = Vec<(Name, Option<u64>)>;

/// Identifies the writer of a record, independently of the Kafka producer id and sequence. Histories and findings show
/// it as `[producer,incarnation,seq]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u32, u32, u64)", into = "(u32, u32, u64)")]
pub struct Value {
    pub producer: u32,
    pub incarnation: u32,
    pub seq: u64,
}

/// A batch's identity in the Kafka protocol: producer id, epoch, base sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wire {
    pub producer_id: i64,
    pub epoch: i16,
    pub base_sequence: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunInfo {
    pub format: u32,
    pub run: u64,
    pub contract: Contract,
}

/// A batch of `count` records with consecutive sequences is sent to a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendInvoke {
    pub op: u64,
    /// `topic/*` when a third-party partitioner chooses the partition.
    pub partition: Name,
    pub value: Value,
    /// Present exactly for idempotent producers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wire: Option<Wire>,
    pub count: u32,
    pub acks: i16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendEnd {
    pub op: u64,
    /// The outcome as the client saw it; recomputed from the attempts where they are recorded.
    pub outcome: Outcome,
    /// The partition that a third-party partitioner chose.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_epoch: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<Attempt>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Ok,
    Fail,
    Info,
}

/// One request of a send; there are no hidden retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    pub result: AttemptResult,
    /// Set only if a retry was sent under a different identity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wire: Option<Wire>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "&'static str")]
pub enum AttemptResult {
    Ok,
    /// No byte was written to a socket.
    NotSent,
    Timeout,
    Disconnected,
    Error(KafkaError),
}

/// Broker errors whose meaning for a send is known; any other is `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KafkaError {
    MessageTooLarge,
    InvalidTopic,
    UnknownTopicOrPartition,
    TopicAuthorizationFailed,
    ClusterAuthorizationFailed,
    TransactionalIdAuthorizationFailed,
    InvalidRecord,
    UnsupportedVersion,
    UnsupportedForMessageFormat,
    UnsupportedCompressionType,
    InvalidProducerEpoch,
    ProducerFenced,
    OutOfOrderSequence,
    NotEnoughReplicas,
    NotEnoughReplicasAfterAppend,
    NotLeaderOrFollower,
    RequestTimedOut,
    DuplicateSequence,
    UnknownServerError,
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    pub op: u64,
    pub mode: PollMode,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<i32>,
    #[serde(default)]
    pub isolation: Isolation,
    /// The transaction inside which these records were consumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction: Option<u64>,
    pub records: Vec<(Name, Vec<Record>)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub high_watermarks: Vec<(Name, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PollMode {
    Assign,
    Group,
    /// Like `assign`, but after the cluster heals, to determine which records are lost.
    Final,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Isolation {
    #[default]
    Uncommitted,
    Committed,
}

/// `count` records at consecutive offsets with consecutive sequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub offset: u64,
    pub content: Content,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader_epoch: Option<i32>,
    pub count: u32,
}

/// The classification of a payload; only the first variant is a record of this run and partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    Value(Value),
    Corrupt,
    Misrouted,
    Foreign,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    pub op: u64,
    pub group: Name,
    pub generation: i32,
    pub offsets: Vec<(Name, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitEnd {
    pub op: u64,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchCommittedEnd {
    pub op: u64,
    /// Empty unless it succeeded; `None` where nothing was committed.
    pub offsets: Positions,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListOffsetsEnd {
    pub op: u64,
    /// Empty unless it succeeded.
    pub latest: Vec<(Name, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    pub op: u64,
    pub transaction: u64,
    pub commit: bool,
}

/// A transaction begins that consumes the offsets `start..end` of its input, commits `end`, and writes a key of the
/// compacted topic. An input has one such transaction at a time, and shares no key with another input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transform {
    pub transaction: u64,
    pub input: Name,
    pub start: u64,
    pub end: u64,
    pub key: u64,
}

/// One node's view of the leaders of its Raft groups. A group without a leader is left out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftStatus {
    pub node: u32,
    pub groups: Vec<(Name, LeaderView)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderView {
    pub term: u64,
    pub leader: u32,
}

/// One replica's chained digests at some offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogDigest {
    pub node: u32,
    pub partition: Name,
    /// The replica considers the offsets below this one committed.
    pub commit: u64,
    pub digests: Vec<(u64, u64)>,
}

/// How far the final read of a partition got, and the log start and end offsets that the broker reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalRead {
    pub partition: Name,
    pub start: u64,
    pub end: u64,
    /// Every offset below it was delivered or passed.
    pub reached: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invariant {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u32>,
    /// `panic`, `assertion`, `core`.
    pub kind: String,
    pub text: String,
}

impl Name {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Name {
        Name(text.into())
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{},{},{}]", self.producer, self.incarnation, self.seq)
    }
}

impl From<(u32, u32, u64)> for Value {
    fn from((producer, incarnation, seq): (u32, u32, u64)) -> Value {
        Value {
            producer,
            incarnation,
            seq,
        }
    }
}

impl From<Value> for (u32, u32, u64) {
    fn from(value: Value) -> Self {
        (value.producer, value.incarnation, value.seq)
    }
}

impl Value {
    /// The value `steps` sequences later.
    pub fn plus(self, steps: u64) -> Value {
        Value {
            seq: self.seq + steps,
            ..self
        }
    }
}

impl AttemptResult {
    /// Returns the name of this result in a history line.
    pub fn name(self) -> &'static str {
        match self {
            AttemptResult::Ok => "OK",
            AttemptResult::NotSent => "NOT_SENT",
            AttemptResult::Timeout => "TIMEOUT",
            AttemptResult::Disconnected => "DISCONNECTED",
            AttemptResult::Error(error) => error.name(),
        }
    }

    /// Parses a result name; an unknown name becomes an error with an indeterminate outcome.
    pub fn from_name(name: &str) -> AttemptResult {
        match name {
            "OK" => AttemptResult::Ok,
            "NOT_SENT" => AttemptResult::NotSent,
            "TIMEOUT" => AttemptResult::Timeout,
            "DISCONNECTED" => AttemptResult::Disconnected,
            other => AttemptResult::Error(KafkaError::from_name(other)),
        }
    }
}

impl From<String> for AttemptResult {
    fn from(name: String) -> AttemptResult {
        AttemptResult::from_name(&name)
    }
}

impl From<AttemptResult> for &'static str {
    fn from(result: AttemptResult) -> Self {
        result.name()
    }
}

/// Kafka's error names and their protocol codes.
const ERRORS: [(KafkaError, &str, i16); 19] = [
    (KafkaError::UnknownServerError, "UNKNOWN_SERVER_ERROR", -1),
    (
        KafkaError::UnknownTopicOrPartition,
        "UNKNOWN_TOPIC_OR_PARTITION",
        3,
    ),
    (KafkaError::NotLeaderOrFollower, "NOT_LEADER_OR_FOLLOWER", 6),
    (KafkaError::RequestTimedOut, "REQUEST_TIMED_OUT", 7),
    (KafkaError::MessageTooLarge, "MESSAGE_TOO_LARGE", 10),
    (KafkaError::InvalidTopic, "INVALID_TOPIC_EXCEPTION", 17),
    (KafkaError::NotEnoughReplicas, "NOT_ENOUGH_REPLICAS", 19),
    (
        KafkaError::NotEnoughReplicasAfterAppend,
        "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
        20,
    ),
    (
        KafkaError::TopicAuthorizationFailed,
        "TOPIC_AUTHORIZATION_FAILED",
        29,
    ),
    (
        KafkaError::ClusterAuthorizationFailed,
        "CLUSTER_AUTHORIZATION_FAILED",
        31,
    ),
    (KafkaError::UnsupportedVersion, "UNSUPPORTED_VERSION", 35),
    (
        KafkaError::UnsupportedForMessageFormat,
        "UNSUPPORTED_FOR_MESSAGE_FORMAT",
        43,
    ),
    (
        KafkaError::OutOfOrderSequence,
        "OUT_OF_ORDER_SEQUENCE_NUMBER",
        45,
    ),
    (
        KafkaError::DuplicateSequence,
        "DUPLICATE_SEQUENCE_NUMBER",
        46,
    ),
    (
        KafkaError::InvalidProducerEpoch,
        "INVALID_PRODUCER_EPOCH",
        47,
    ),
    (
        KafkaError::TransactionalIdAuthorizationFailed,
        "TRANSACTIONAL_ID_AUTHORIZATION_FAILED",
        53,
    ),
    (
        KafkaError::UnsupportedCompressionType,
        "UNSUPPORTED_COMPRESSION_TYPE",
        76,
    ),
    (KafkaError::InvalidRecord, "INVALID_RECORD", 87),
    (KafkaError::ProducerFenced, "PRODUCER_FENCED", 90),
];

impl KafkaError {
    /// The meaning of an error code of the Kafka protocol.
    pub fn from_code(code: i16) -> KafkaError {
        let known = ERRORS.iter().find(|(_, _, known)| *known == code);
        known.map_or(KafkaError::Other, |(error, _, _)| *error)
    }

    fn from_name(name: &str) -> KafkaError {
        let known = ERRORS.iter().find(|(_, known, _)| *known == name);
        known.map_or(KafkaError::Other, |(error, _, _)| *error)
    }

    fn name(self) -> &'static str {
        let known = ERRORS.iter().find(|(error, _, _)| *error == self);
        known.map_or("OTHER", |(_, name, _)| *name)
    }
}
