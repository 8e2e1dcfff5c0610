//! A Kafka client without retries, for the tools and the tests: each request is sent once, and its outcome is reported.
//!
//! Requests and responses are the types of `kafka-protocol`, in the version that the caller names. [`Connection`]
//! blocks and [`AsyncConnection`] runs on tokio; they share framing, correlation and decoding. [`BrokerVersions`]
//! chooses a version for a caller that must work with every broker from Kafka 2.8 on.
//!
//! [`requests`] builds the common requests for either connection. The blocking operations, such as [`produce`], [`fetch`]
//! and [`join_group`], also send the request and read its response. They use the last version without tagged fields,
//! which Chronik and Apache Kafka both support.
//!
//! A tool keeps a [`Link`] to one broker, or [`Brokers`] for a whole cluster. The [`Cleaner`] deletes what a tool has
//! created, and is the only part of this crate that retries.

mod aborted;
mod batches;
mod brokers;
mod call;
mod cleaner;
mod codec;
mod connection;
mod decode;
mod error;
mod groups;
mod link;
mod login;
mod partitioner;
mod partitions;
mod records;
pub mod requests;
mod topics;
mod versions;

use std::time::Duration;

use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

pub use aborted::AbortedBatches;
pub use batches::{complete_batches, verified_batches};
pub use brokers::{Brokers, EndOffsets, read_topic_config};
pub use call::{Call, first_entry};
pub use cleaner::{Cleaner, FoundGroup, FoundTopic, Ownership};
pub use codec::InFlight;
pub use connection::{AsyncConnection, Connection};
pub use decode::{Decoded, decode, decode_prefix};
pub use error::{BrokerError, ClientError, check_code};
pub use groups::{
    Committed, CoordinatorKey, Joined, commit_offsets, committed_offsets, decode_assignment,
    encode_assignment, find_coordinator, heartbeat, join_group, leave_group, sync_group,
};
pub use link::{Identity, Link};
pub use login::Login;
pub use partitioner::partition_for_key;
pub use partitions::{
    Fetched, Produced, Sequence, UncompressedRecord, encode_batch, fetch, fetch_all,
    fetch_committed, init_producer_id, list_offsets, produce, produce_all,
};
pub use records::{FetchedRecord, RecordRef, decode_records, visit_records};
pub use requests::{EARLIEST, LATEST};
pub use topics::{
    Broker, Metadata, Partition, Topic, create_topic, delete_topic, metadata, metadata_request,
};
pub use versions::{BrokerVersions, Versioned};

/// Converts a string for use in a request.
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Converts a topic name for use in a request.
pub fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

/// Converts a timeout for use in a request, saturating.
pub fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
