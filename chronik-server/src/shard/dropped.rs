//! Counts and logs invalid Raft messages, and remembers those which suggest that this node has lost entries.

use std::time::{Duration, Instant};

use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::raft::InvalidMessage;
use tracing::warn;

use crate::rpc::LostEntries;
use crate::telemetry::metrics::Metrics;

#[derive(Default)]
pub(super) struct DroppedMessages {
    logged_at: Option<Instant>,
    lost_entries: Option<(LostEntries, Instant)>,
}

const LOG_EVERY: Duration = Duration::from_secs(10);
/// A leader repeats a true report with every heartbeat.
const REPORT_EXPIRES_AFTER: Duration = Duration::from_secs(5);

impl DroppedMessages {
    pub(super) fn record(
        &mut self,
        from: NodeId,
        group: GroupUid,
        reason: InvalidMessage,
        metrics: &Metrics,
    ) {
        let now = Instant::now();
        metrics.raft.invalid_messages.increment();
        if self.logged_at.is_none_or(|at| now - at >= LOG_EVERY) {
            self.logged_at = Some(now);
            warn!(%from, %group, "dropped an invalid Raft message: {reason}");
        }
        if matches!(reason, InvalidMessage::CommitBeyondLog { .. }) {
            let leader = from;
            self.lost_entries = Some((LostEntries { group, leader }, now));
        }
    }

    pub(super) fn lost_entries(&self) -> Option<LostEntries> {
        let (lost, reported_at) = self.lost_entries?;
        (reported_at.elapsed() < REPORT_EXPIRES_AFTER).then_some(lost)
    }
}
