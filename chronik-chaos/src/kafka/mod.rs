//! The Kafka requests of the workload and the faults, sent once each with `chronik-client`.
//!
//! Except for transactions, every request uses its last version without tagged fields, which Chronik and Apache Kafka
//! both support.

mod connection;
mod groups;
mod partitions;
mod transactions;
mod users;

use std::time::Duration;

use chronik_client::{ClientError, Metadata, millis, topic_name};
use chronik_local::wait;
use kafka_protocol::messages::DeleteTopicsRequest;

pub(crate) use connection::{Connection, EXPIRED, Endpoint, User};
pub(crate) use groups::{
    CoordinatorKey, Joined, commit_offsets, committed_offsets, decode_assignment,
    encode_assignment, find_coordinator, heartbeat, join_group, leave_group, sync_group,
};
pub(crate) use partitions::{
    EARLIEST, Fetched, LATEST, Produced, Sequence, encode_batch, fetch, fetch_all, fetch_committed,
    init_producer_id, list_offsets, produce, produce_all,
};
pub(crate) use transactions::{Answer, Dialect, Session, stable_offset};
pub(crate) use users::{Grant, create_user, delete_user};

/// Timeout of one attempt of [`call_any`].
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of all attempts; the cluster may still have to form.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

/// Error codes that the clients act on; all others are only recorded.
pub(crate) mod error_code {
    pub(crate) const NONE: i16 = 0;
    pub(crate) const OFFSET_OUT_OF_RANGE: i16 = 1;
    pub(crate) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
    pub(crate) const BROKER_NOT_AVAILABLE: i16 = 8;
    pub(crate) const ILLEGAL_GENERATION: i16 = 22;
    pub(crate) const UNKNOWN_MEMBER_ID: i16 = 25;
    pub(crate) const REBALANCE_IN_PROGRESS: i16 = 27;
    pub(crate) const TOPIC_ALREADY_EXISTS: i16 = 36;
    pub(crate) const OUT_OF_ORDER_SEQUENCE: i16 = 45;
    pub(crate) const CONCURRENT_TRANSACTIONS: i16 = 51;
    pub(crate) const MEMBER_ID_REQUIRED: i16 = 79;
    pub(crate) const UNSTABLE_OFFSET_COMMIT: i16 = 88;
    pub(crate) const RESOURCE_NOT_FOUND: i16 = 91;
    /// For a topic, a group, the cluster and a transactional id.
    pub(crate) const AUTHORIZATION_FAILED: [i16; 4] = [29, 30, 31, 53];
}

/// Retries a request on each node in turn until it succeeds; `done` is the error code meaning that an earlier attempt
/// succeeded.
pub(crate) fn call_any(
    nodes: &[Endpoint],
    done: i16,
    call: impl Fn(&mut Connection) -> Result<i16, ClientError>,
) -> Result<(), String> {
    let mut nodes = nodes.iter().cycle();
    let mut last_error = String::new();
    let accepted = wait::until("a node to accept the request", RETRY_TIMEOUT, || {
        let connected = nodes.next()?.connect(CALL_TIMEOUT);
        last_error = match connected.and_then(|mut connection| call(&mut connection)) {
            Ok(code) if code == error_code::NONE || code == done => return Some(()),
            Ok(code) => format!("error {code}"),
            Err(failed) => failed.to_string(),
        };
        None
    });
    accepted.map_err(|late| format!("{late}: {last_error}"))
}

/// Requests the metadata of one topic.
pub(crate) fn metadata(
    connection: &mut Connection,
    topic: &str,
    timeout: Duration,
) -> Result<Metadata, ClientError> {
    let view =
        connection.exchange(|client| chronik_client::metadata(client, Some(&[topic]), timeout))?;
    for topic in &view.topics {
        connection.observe(topic.error);
    }
    Ok(view)
}

/// Requests the metadata of all topics that the user may see.
pub(crate) fn all_metadata(
    connection: &mut Connection,
    timeout: Duration,
) -> Result<Metadata, ClientError> {
    connection.exchange(|client| chronik_client::metadata(client, None, timeout))
}

/// Creates a topic and returns the error code.
pub(crate) fn create_topic(
    connection: &mut Connection,
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, String)],
    timeout: Duration,
) -> Result<i16, ClientError> {
    let code = connection.exchange(|client| {
        chronik_client::create_topic(client, name, partitions, replicas, configs, timeout)
    })?;
    Ok(connection.observe(code))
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
    Ok(connection.observe(first(response.responses)?.error_code))
}

/// The entry for the single topic or partition of a request.
fn first<T>(entries: Vec<T>) -> Result<T, ClientError> {
    let entry = entries.into_iter().next();
    entry.ok_or_else(|| ClientError::invalid_response("the topic or partition is missing"))
}
