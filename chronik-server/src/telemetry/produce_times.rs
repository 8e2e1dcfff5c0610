//! Splits the time of a produce request into phases that add up to it.
//!
//! The leader's fsync and the replication to its followers run at the same time. The time until the local fsync has
//! completed counts as `fsync`, and only what remains after it counts as `followers`. A request is timed by its first
//! batch, since the batches of one request normally share a write to the log.

use std::sync::OnceLock;
use std::time::Instant;

use super::metrics::{Metrics, ProducePhase};

/// When a request has reached each stage. The request's task shares it with the shard.
#[derive(Debug)]
pub(crate) struct ProduceTimes {
    submitted_at: Instant,
    dequeued_at: OnceLock<Instant>,
    synced_at: OnceLock<Instant>,
}

impl ProduceTimes {
    pub(crate) fn submitted_now() -> ProduceTimes {
        ProduceTimes {
            submitted_at: Instant::now(),
            dequeued_at: OnceLock::new(),
            synced_at: OnceLock::new(),
        }
    }

    pub(crate) fn note_dequeue(&self) {
        _ = self.dequeued_at.set(Instant::now());
    }

    pub(crate) fn note_fsync(&self) {
        _ = self.synced_at.set(Instant::now());
    }

    /// Records a request that ends now. A phase that has not ended, as after a timeout, gets all the remaining time.
    pub(crate) fn record_phases(&self, arrived_at: Instant, metrics: &Metrics) {
        let now = Instant::now();
        let latency = &metrics.produce.latency;

        let mut start = arrived_at;
        for (phase, end) in [
            (ProducePhase::Check, Some(&self.submitted_at)),
            (ProducePhase::Queue, self.dequeued_at.get()),
            (ProducePhase::Fsync, self.synced_at.get()),
            (ProducePhase::Followers, None),
        ] {
            let end = end.map_or(now, |end| now.min(*end));
            latency
                .at(phase)
                .observe(end.saturating_duration_since(start));
            start = end;
        }
        latency
            .at(ProducePhase::Total)
            .observe(now.saturating_duration_since(arrived_at));
    }
}
