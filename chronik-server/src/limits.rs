//! Fixed limits, with compile-time assertions that they are consistent. Configurable limits are in `config`.

use std::time::Duration;

/// Decompressed size up to which a batch counts as small. No client's default settings make larger ones.
pub const SMALL_BATCH_BYTES: usize = 2 << 20;
/// Decompressed size beyond which a batch is rejected.
pub const LARGE_BATCH_BYTES: usize = 128 << 20;

/// Segment and index files that stay open for reads, however many the process may open.
pub const OPEN_LOG_FILES_MAX: u64 = 4096;

/// The largest request that carries no records; group members and topic lists are far smaller.
pub const CONTROL_FRAME_BYTES: usize = 16 << 20;
/// The longest string in a request, as in Kafka.
pub const STRING_BYTES: usize = i16::MAX as usize;
/// Maximum size of a fetch response regardless of what the client requests; at least one batch is always returned.
pub const FETCH_RESPONSE_BYTES: usize = 55 << 20;
/// A request that is longer than this, or is charged more working memory, is heavy: it does not run on an I/O thread.
pub const LIGHT_REQUEST_BYTES: usize = 2 << 20;
/// A request is refused if its arrays and strings would take more working memory. It suffices for 100,000 partitions.
pub const REQUEST_WORKING_BYTES: usize = 192 << 20;
/// Partitions that one request looks up or trims at once. A shard handles them in one cycle, and with one fsync.
pub const CONCURRENT_PARTITIONS: usize = 256;
/// How long a request may wait for request memory or for working memory. By default, its client has given up by then.
pub const MEMORY_WAIT: Duration = Duration::from_secs(30);
/// How long a long poll or an unread response may hold working memory that other requests wait for.
pub const WORKING_MEMORY_HOLD: Duration = Duration::from_secs(5);
/// The largest message of a client that has not logged in.
pub const LOGIN_FRAME_BYTES: usize = 64 << 10;
/// Memory for all such messages, other than those that fit the reserve of their own connection.
pub const LOGIN_BUDGET_BYTES: u64 = 16 << 20;
/// Time allowed for a SASL login, or a re-authentication.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of requests of one connection that were read and not yet responded to.
pub const CONNECTION_REQUESTS: usize = 128;
/// Bytes of responses queued for a slow reader before its connection is no longer read.
pub const CONNECTION_OUTBOX_BYTES: usize = 1 << 20;
/// Idle time after which a connection is closed; Kafka's clients expect ten minutes.
pub const CONNECTION_IDLE: Duration = Duration::from_secs(600);
/// How long a client may go without accepting any byte of a response.
pub const CONNECTION_WRITE: Duration = Duration::from_secs(30);
/// Time allowed for each step of a request to arrive, on top of its transfer time at the slowest rate.
pub const REQUEST_ARRIVAL: Duration = Duration::from_secs(30);
/// A client that sends its request at least this fast is never disconnected for its speed.
pub const SLOWEST_BYTES_PER_S: u64 = 16 << 10;
/// How far a sender may fall behind that rate while other requests wait for its memory.
pub const SENDER_PAUSE: Duration = Duration::from_secs(2);
/// The longest pause that a sender can earn by staying ahead of that rate.
pub const SENDER_PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long requests in progress may take once the node stops.
pub const CONNECTION_DRAIN: Duration = Duration::from_secs(5);

/// Connections that may wait to be accepted. Beyond it the kernel drops attempts, and clients retry after a second.
pub const LISTEN_BACKLOG: i32 = 4096;

/// Interval of a node's heartbeats to its watchdog.
pub const WATCHDOG_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one watchdog poll for a heartbeat.
pub const WATCHDOG_POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a port in use is tried again. The watchdog of a node that was just killed holds its Kafka ports until it
/// has exited too.
pub const BIND_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a notification to systemd.
pub const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of `chronik-server probe`.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Connections from other nodes for each lane: those of 64 nodes, and as many again while they reconnect.
pub const PEER_CONNECTIONS_PER_LANE: usize = 128;
/// Threads for admin requests. With two, one slow request does not keep the node from answering `chronikctl health`.
pub const ADMIN_THREADS: usize = 2;
/// Maximum number of concurrent admin connections.
pub const ADMIN_CONNECTIONS: usize = 64;
/// Header lines of an admin request.
pub const ADMIN_HEADERS: usize = 64;
/// Bytes of an admin request's head.
pub const ADMIN_BUFFER_BYTES: usize = 16 << 10;
/// Bytes of an admin request's body.
pub const ADMIN_BODY_BYTES: usize = 64 << 10;
/// Maximum size of a reassignment plan: about 50 bytes for each of 20,000 partitions.
pub const ADMIN_PLAN_BYTES: usize = 1 << 20;
/// Size of the chunks in which a snapshot is sent, between nodes and to operators.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Number of events retained for operators.
pub const EVENTS: usize = 4096;
/// How often a node checks for new events.
pub const EVENTS_EVERY: Duration = Duration::from_millis(250);
/// Maximum duration of an event stream; the caller then opens a new one.
pub const EVENTS_STREAM_LIFETIME: Duration = Duration::from_secs(45);
/// Requests in progress on one admin connection.
pub const ADMIN_STREAMS: u32 = 16;
/// Number of consumer groups described concurrently in a request for all of them.
pub const ADMIN_GROUPS_AT_ONCE: usize = 64;
/// Time allowed for the head of an admin request to arrive, including the idle time before it.
pub const ADMIN_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum lifetime of an admin connection, regardless of activity.
pub const ADMIN_CONNECTION_LIFETIME: Duration = Duration::from_secs(60);
/// How long a probe waits to learn whether its caller may see details.
pub const ADMIN_PROBE_LOGIN: Duration = Duration::from_millis(500);
/// An idle caller of the admin API may use this many milliseconds of its request rate at once.
pub const ADMIN_BURST_MS: u32 = 5_000;
/// Addresses or principals whose request rate is tracked separately.
pub const ADMIN_RATE_KEYS: usize = 4096;
/// How long admin responses in progress may take once the listener closes.
pub const ADMIN_DRAIN: Duration = Duration::from_secs(1);

// A client that is silent because its request takes long to arrive is not idle.
const _: () = assert!(CONNECTION_IDLE.as_secs() > REQUEST_ARRIVAL.as_secs());
// A slow reader times out before its own request would, so that its responses do not pile up.
const _: () = assert!(CONNECTION_WRITE.as_secs() <= REQUEST_ARRIVAL.as_secs());
// Requests in progress end before the shutdown grace period does: Kubernetes kills after thirty seconds.
const _: () = assert!(CONNECTION_DRAIN.as_secs() + ADMIN_DRAIN.as_secs() < 30);
// Idempotent clients keep five requests in flight; a bound below that would stall every one of them.
const _: () = assert!(CONNECTION_REQUESTS >= 5);
// One late heartbeat must not cause an empty poll.
const _: () =
    assert!(WATCHDOG_POLL_TIMEOUT.as_millis() >= 2 * WATCHDOG_HEARTBEAT_INTERVAL.as_millis());
// An event stream ends before its connection is closed.
const _: () = assert!(EVENTS_STREAM_LIFETIME.as_secs() < ADMIN_CONNECTION_LIFETIME.as_secs());
// All admin connections together hold little memory, since they are served before authentication.
const _: () = assert!(ADMIN_CONNECTIONS * ADMIN_BUFFER_BYTES <= 4 << 20);
// The HTTP library rejects buffers below eight kibibytes.
const _: () = assert!(ADMIN_BUFFER_BYTES >= 8 << 10);
// A connection lives long enough for its first request to arrive.
const _: () = assert!(ADMIN_HEADER_TIMEOUT.as_secs() < ADMIN_CONNECTION_LIFETIME.as_secs());
// These limits also serve as zstd window sizes.
const _: () = assert!(SMALL_BATCH_BYTES.is_power_of_two() && LARGE_BATCH_BYTES.is_power_of_two());
