//! The Kafka requests of the workload and the faults, sent once each with `chronik-client`.
//!
//! Every request uses its last version without tagged fields, which Chronik and Apache Kafka both support.

mod groups;
mod partitions;

use std::net::SocketAddr;
use std::time::Duration;

use chronik_client::{ClientError, Connection, Metadata, millis, topic_name};
use kafka_protocol::messages::DeleteTopicsRequest;

pub(crate) use groups::{
    Joined, commit_offsets, committed_offsets, decode_assignment, encode_assignment,
    find_coordinator, heartbeat, join_group, leave_group, sync_group,
};
pub(crate) use partitions::{
    EARLIEST, Fetched, LATEST, Produced, Sequence, encode_batch, fetch, fetch_all,
    init_producer_id, list_offsets, produce, produce_all,
};

/// Error codes that the clients act on; all others are only recorded.
pub(crate) mod error_code {
    pub(crate) const NONE: i16 = 0;
    pub(crate) const OFFSET_OUT_OF_RANGE: i16 = 1;
    pub(crate) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    pub(crate) const ILLEGAL_GENERATION: i16 = 22;
    pub(crate) const UNKNOWN_MEMBER_ID: i16 = 25;
    pub(crate) const REBALANCE_IN_PROGRESS: i16 = 27;
    pub(crate) const TOPIC_ALREADY_EXISTS: i16 = 36;
    pub(crate) const KAFKA_STORAGE_ERROR: i16 = 56;
    pub(crate) const MEMBER_ID_REQUIRED: i16 = 79;
}

/// Connects from the calling thread's network namespace.
pub(crate) fn connect(address: SocketAddr, timeout: Duration) -> Result<Connection, ClientError> {
    Connection::open(address, "chronik-chaos", timeout)
}

/// Requests the metadata of one topic.
pub(crate) fn metadata(
    connection: &mut Connection,
    topic: &str,
    timeout: Duration,
) -> Result<Metadata, ClientError> {
    chronik_client::metadata(connection, Some(&[topic]), timeout)
}

/// Deletes a topic and returns the error code.
pub(crate) fn delete_topic(
    connection: &mut Connection,
    name: &str,
    timeout: Duration,
) -> Result<i16, ClientError> {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name(name)])
        .with_timeout_ms(millis(timeout));
    let response = connection.call(3, &request, timeout)?;
    Ok(first(response.responses)?.error_code)
}

/// The entry for the single topic or partition of a request.
fn first<T>(entries: Vec<T>) -> Result<T, ClientError> {
    let entry = entries.into_iter().next();
    entry.ok_or_else(|| ClientError::invalid_response("the topic or partition is missing"))
}
