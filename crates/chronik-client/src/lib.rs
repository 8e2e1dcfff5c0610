//! A Kafka client without retries, for the tools and the tests: each request is sent once, and its outcome is reported.
//!
//! Requests and responses are the types of `kafka-protocol`, in the version that the caller names. [`Connection`]
//! blocks and [`AsyncConnection`] runs on tokio; they share framing, correlation and decoding.

mod batches;
mod codec;
mod connection;
mod decode;
mod error;
mod login;
mod topics;

use std::time::Duration;

use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;

pub use batches::{complete_batches, verified_batches};
pub use codec::InFlight;
pub use connection::{AsyncConnection, Connection};
pub use decode::decode;
pub use error::ClientError;
pub use topics::{Broker, Metadata, Partition, Topic, create_topic, metadata, metadata_request};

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
