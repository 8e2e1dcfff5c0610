//! Limits of the transport, with compile-time assertions that they are consistent.

use std::time::Duration;

/// Resource limits and timeouts of the transport.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum bytes queued for one peer on one lane; beyond that messages are rejected.
    pub lane_bytes: usize,
    /// Number of bulk lanes to each peer, from 1 to 8.
    pub bulk_lanes: usize,
    /// Maximum size of a received frame: the largest batch or Raft snapshot, plus overhead.
    pub frame_bytes: usize,
    /// Timeout for connecting. At first it includes the handshake.
    pub connect_timeout: Duration,
    /// The most time that a dialing node allows for a slow handshake. An accepting node always allows it.
    pub handshake_timeout: Duration,
    /// Timeout for a simple request. What it has above its default is added to the timeout of every request.
    pub call_timeout: Duration,
    /// Replaces the failure timeout for nodes in other zones.
    pub remote_failure_timeout: Option<Duration>,
    /// Maximum backoff between two attempts to connect.
    pub backoff_max: Duration,
    /// Maximum number of concurrent connections from other nodes.
    pub connections: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            lane_bytes: 64 << 20,
            bulk_lanes: 1,
            frame_bytes: RECEIVED_FRAME_BYTES,
            connect_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(10),
            call_timeout: CALL_TIMEOUT,
            remote_failure_timeout: None,
            backoff_max: Duration::from_secs(1),
            connections: 256,
        }
    }
}

impl Limits {
    /// The time allowed for an attempt to connect, after this many in a row have timed out in the handshake.
    ///
    /// The attempts that decide whether the peer is suspected get `connect_timeout`. Then the time doubles: overloaded
    /// nodes would otherwise never connect, and every handshake that they abandon adds to their load.
    pub(super) fn dial_timeout(&self, slow_handshakes: u32) -> Duration {
        let doublings = slow_handshakes.saturating_sub(FAILED_DIALS - 1);
        let grown = self
            .connect_timeout
            .saturating_mul(2_u32.saturating_pow(doublings));
        grown.min(self.handshake_timeout).max(self.connect_timeout)
    }
}

/// Maximum number of bulk lanes of one peer.
pub(super) const BULK_LANES_MAX: u8 = 8;

/// The default of [`Limits::frame_bytes`].
pub(crate) const RECEIVED_FRAME_BYTES: usize = 128 << 20;
/// Queued messages are split into frames of about this size.
pub(super) const FRAME_BYTES: usize = 256 << 10;
/// A sender flushes its batch once it reaches this size, without waiting for the end of its loop iteration.
pub(super) const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of messages in one frame.
pub(super) const FRAME_MESSAGES: usize = 64 << 10;

/// HTTP/2 flow-control window of one stream.
pub(super) const STREAM_WINDOW_BYTES: u32 = 16 << 20;
/// The same for a connection, which carries one stream.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The largest HTTP/2 frame: fewer headers and fewer loop iterations than with the default of 16 KiB.
pub(super) const HTTP2_FRAME_BYTES: u32 = 1 << 20;

/// Time allowed for a rejection to reach the rejected peer.
pub(super) const REJECTION_FLUSH: Duration = Duration::from_millis(500);
/// Idle time after which an incoming stream is closed; the sending node has abandoned it long before.
pub(super) const STREAM_IDLE: Duration = Duration::from_secs(30);

/// The timeout for a simple request, for which callers have chosen their timeouts.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of outstanding requests to one peer.
pub(super) const CALLS: usize = 1024;
/// Maximum number of requests of one peer that are handled concurrently.
pub(super) const CALLS_SERVED: usize = 1024;
/// Maximum size of a request or response.
pub(crate) const CALL_BYTES: usize = 32 << 20;
/// Maximum number of responses queued for sending.
pub(super) const RESPONSES: usize = 2048;
/// Maximum number of liveness signals queued for the failure detector.
pub(super) const LIVENESS_SIGNALS: usize = 256;

/// Heartbeat interval on the bulk lane, where heartbeats only check that the peer still reads it.
pub(super) const BULK_PING: Duration = Duration::from_secs(1);
/// Time without a response on the bulk lane after which it is reconnected.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(20);
/// Time without a response on the control lane after which all lanes are reconnected, in units of `failure_timeout`. A
/// connection that survived a network partition retransmits with ever longer backoff; a new one does not.
pub(super) const CONTROL_TIMEOUT_FACTOR: u32 = 2;
/// Size of a padding frame: more than a jumbo frame holds, and less than TCP sends in its first round trip.
pub(super) const PADDING_BYTES: usize = 9 << 10;
/// Interval between the padding frames on the control lane. The first one precedes the first heartbeat.
pub(super) const PADDING_INTERVAL: Duration = Duration::from_secs(3);
/// The initial backoff between two attempts to connect.
pub(super) const BACKOFF_FIRST: Duration = Duration::from_millis(50);
/// Consecutive failed attempts after which a node whose connection broke is suspected, and its breaker opens.
pub(super) const FAILED_DIALS: u32 = 2;
/// The longest delay before a peer whose machine refuses connections is dialed again. Such an attempt costs next to nothing,
/// and a node that starts without knowing its peers has to wait for it.
pub(crate) const REDIAL_AFTER_REFUSAL: Duration = Duration::from_millis(200);

/// How long after a node's start its peers may take to dial it, if its machine was off. An attempt from before the start has
/// to time out, and the next one follows after the backoff.
pub(crate) fn redial_time(connect_timeout: Duration) -> Duration {
    2 * connect_timeout + Limits::default().backoff_max
}

// A frame's messages and its header fit within the receive limit.
const _: () = assert!(FRAME_BYTES * 2 < CALL_BYTES);
// A whole frame may be in flight while the next one is built.
const _: () = assert!(STREAM_WINDOW_BYTES as usize >= 2 * FRAME_BYTES);
const _: () = assert!(CONNECTION_WINDOW_BYTES >= STREAM_WINDOW_BYTES);
// The sending node times out first, so that it does not send into a closed stream.
const _: () = assert!(BULK_TIMEOUT.as_secs() < STREAM_IDLE.as_secs());
const _: () = assert!(BULK_PING.as_secs() * 4 < BULK_TIMEOUT.as_secs());

/// The longest host name, a colon and a port.
pub(crate) const ADDRESS_BYTES: usize = 260;
