//! What the workload and the faults add to `chronik-client`: connections that notice refused users, users and their
//! ACLs, transactions in both dialects, and retries for the requests that prepare a run.

mod admin;
mod connection;
mod transactions;
mod users;

use std::time::Duration;

use chronik_client::{ClientError, Metadata};
use chronik_local::wait;

pub(crate) use admin::{AdminClient, NEEDS_ACLS, check_code, explain_error, name_of};
pub(crate) use chronik_client::{
    CoordinatorKey, EARLIEST, Fetched, Joined, LATEST, Produced, Sequence, commit_offsets,
    committed_offsets, create_topic, decode_assignment, delete_topic, encode_assignment,
    encode_batch, fetch, fetch_all, fetch_committed, find_coordinator, heartbeat, init_producer_id,
    join_group, leave_group, list_offsets, produce, produce_all, sync_group,
};
pub(crate) use connection::{Connection, EXPIRED, Endpoint, User};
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
    pub(crate) const NOT_ENOUGH_REPLICAS: i16 = 19;
    pub(crate) const ILLEGAL_GENERATION: i16 = 22;
    pub(crate) const UNKNOWN_MEMBER_ID: i16 = 25;
    pub(crate) const REBALANCE_IN_PROGRESS: i16 = 27;
    pub(crate) const TOPIC_ALREADY_EXISTS: i16 = 36;
    pub(crate) const OUT_OF_ORDER_SEQUENCE: i16 = 45;
    pub(crate) const CONCURRENT_TRANSACTIONS: i16 = 51;
    pub(crate) const GROUP_ID_NOT_FOUND: i16 = 69;
    pub(crate) const OFFSET_NOT_AVAILABLE: i16 = 78;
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
    chronik_client::metadata(connection, Some(&[topic]), timeout)
}

/// Requests the metadata of all topics that the user may see.
pub(crate) fn all_metadata(
    connection: &mut Connection,
    timeout: Duration,
) -> Result<Metadata, ClientError> {
    chronik_client::metadata(connection, None, timeout)
}
