//! Divides the process's file descriptors among the listeners and the WAL, and derives the Kafka listener's limits.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::{info, warn};

use crate::config::{Config, ThreadCounts};
use crate::kafka::codec::frame::FrameLimits;
use crate::kafka::connection::ConnectionLimits;
use crate::{kafka, limits};

/// Segment and index files that stay open for reads: at most a quarter of the soft `RLIMIT_NOFILE`.
pub(super) fn open_log_files() -> usize {
    let soft_limit = getrlimit(Resource::Nofile).current;
    (soft_limit.unwrap_or(u64::MAX) / 4).min(limits::OPEN_LOG_FILES_MAX) as usize
}

/// Maximum number of open connections per listener. Together they take at most half of the process's file
/// descriptors, so that the WAL, snapshots and connections to other nodes always find one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionCaps {
    pub(super) kafka: usize,
    pub(super) admin: usize,
    pub(super) peer: usize,
}

impl ConnectionCaps {
    /// Raises the soft limit of open files to the hard limit, and derives and logs the caps.
    pub(super) fn establish(config: &Config) -> ConnectionCaps {
        let maximum = getrlimit(Resource::Nofile).maximum;
        if let Err(error) = setrlimit(
            Resource::Nofile,
            Rlimit {
                current: maximum,
                maximum,
            },
        ) {
            warn!(%error, "cannot raise the soft limit of open files");
        }

        let open_files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let configured = config.limits.connections as usize;
        let bulk_lanes = ThreadCounts::of(config).bulk_lanes;
        let caps = ConnectionCaps::within(open_files, configured, bulk_lanes);
        let ConnectionCaps { kafka, admin, peer } = caps;
        info!(open_files, kafka, admin, peer, "connection limits");

        if kafka < configured / 2 {
            warn!(
                "the limit of {open_files} open files allows {kafka} Kafka connections, but `limits.connections` is \
                 {configured}; raise the hard limit (`ulimit -Hn`, `LimitNOFILE=`)"
            );
        }
        caps
    }

    fn within(open_files: u64, configured: usize, bulk_lanes: usize) -> ConnectionCaps {
        let total = usize::try_from(open_files / 2).unwrap_or(usize::MAX);
        let admin = limits::ADMIN_CONNECTIONS.min(total / 8).max(1);
        let peer = (limits::PEER_CONNECTIONS_PER_LANE * (1 + bulk_lanes))
            .min(total / 8)
            .max(1);
        let kafka = configured.min(total.saturating_sub(admin + peer)).max(1);
        ConnectionCaps { kafka, admin, peer }
    }
}

/// Returns the limits of the Kafka listener, both configured and fixed.
pub(super) fn kafka_limits(config: &Config, caps: ConnectionCaps) -> kafka::Limits {
    let configured = &config.limits;
    let threads = ThreadCounts::of(config);
    kafka::Limits {
        connections: caps.kafka,
        connections_per_address: configured.connections_per_address as usize,
        metadata_changes_per_s: configured.metadata_changes,
        request_bytes: configured.queued_request_bytes.bytes(),
        fetch_session_partitions: configured.fetch_session_partitions as usize,
        decompression_threads: (threads.small_batches, threads.large_batches),
        heavy_request_threads: threads.workers,
        frame: FrameLimits {
            produce_bytes: configured.max_request_bytes.in_memory(),
            other_bytes: limits::CONTROL_FRAME_BYTES.min(configured.max_request_bytes.in_memory()),
            arrival_timeout: limits::REQUEST_ARRIVAL,
            slowest_bytes_per_s: limits::SLOWEST_BYTES_PER_S,
        },
        connection: ConnectionLimits {
            in_flight: limits::CONNECTION_REQUESTS,
            outbox_bytes: limits::CONNECTION_OUTBOX_BYTES,
            idle_timeout: limits::CONNECTION_IDLE,
            write_timeout: limits::CONNECTION_WRITE,
            drain_timeout: limits::CONNECTION_DRAIN,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_take_at_most_half_of_the_descriptors() {
        let caps = |open_files| {
            let ConnectionCaps { kafka, admin, peer } =
                ConnectionCaps::within(open_files, 10_000, 1);
            (kafka, admin, peer)
        };
        assert_eq!(caps(256), (96, 16, 16));
        assert_eq!(caps(1024), (384, 64, 64));
        assert_eq!(caps(u64::MAX), (10_000, 64, 256));
    }
}
