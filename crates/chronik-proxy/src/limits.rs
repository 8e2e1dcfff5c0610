//! Every bound on the memory and the time that a client or a broker can make the proxy spend.

use std::time::Duration;

/// Kafka's default for `socket.request.max.bytes`.
pub(crate) const MAX_FRAME_BYTES: usize = 100 << 20;
/// A frame up to this size is read before it takes memory from a budget.
pub(crate) const SMALL_FRAME_BYTES: usize = 32 << 10;
/// Above the largest request that a client sends with its default settings.
pub(crate) const MEDIUM_FRAME_BYTES: usize = 2 << 20;
/// The budgets for small, medium and large frames. Requests and responses each have their own three.
pub(crate) const SMALL_BUDGET_BYTES: usize = 16 << 20;
pub(crate) const MEDIUM_BUDGET_BYTES: usize = 64 << 20;
pub(crate) const LARGE_BUDGET_BYTES: usize = 208 << 20;
/// While other frames wait for its budget, a frame must grow by this many bytes within each `PROGRESS_TIMEOUT`.
pub(crate) const PROGRESS_BYTES: usize = 256 << 10;
pub(crate) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const MIN_PROGRESS_TIMEOUT: Duration = Duration::from_millis(200);
/// The budget for the decoded forms of all requests and responses.
pub(crate) const BUDGET_BYTES: usize = 256 << 20;
/// Enough for a Fetch of 35,000 partitions.
pub(crate) const MAX_REQUEST_FIELDS: usize = 250_000;
/// Enough for the metadata of 140,000 partitions with three replicas.
pub(crate) const MAX_RESPONSE_FIELDS: usize = 2_000_000;
/// What a decoded field is assumed to take.
pub(crate) const FIELD_BYTES: usize = 100;
/// What a partition of a request is assumed to take, with its event and the names in it.
pub(crate) const PARTITION_BYTES: usize = 1024;
/// For one Produce request. Batches beyond either limit are forwarded without being hashed.
pub(crate) const MAX_DECOMPRESSED_BYTES: usize = 64 << 20;
pub(crate) const MAX_HASHED_RECORDS: usize = 200_000;
/// Longer names are cut in observations. No topic has a longer one.
pub(crate) const MAX_NAME_BYTES: usize = 255;
/// For each table of topics, producers, groups or members.
pub(crate) const MAX_TABLE_ENTRIES: usize = 200_000;
pub(crate) const MAX_PROBLEMS: usize = 100;
pub(crate) const MAX_BROKERS: usize = 512;
pub(crate) const MAX_CONNECTIONS: usize = 2048;
/// Requests of one connection that wait for their responses.
pub(crate) const MAX_IN_FLIGHT: usize = 64;

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// For reading or writing the rest of a frame. A peer that stalls must not keep its part of a budget.
pub(crate) const FRAME_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the proxy still reads responses after the client is gone, to learn what the broker stored.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
