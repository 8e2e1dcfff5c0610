//! The raw measurements of a load, before any verdict.

use std::collections::BTreeMap;

use super::verifier::Verification;
use crate::collect::Row;
use crate::pacer::Profile;
use crate::recorder::{Counters, Tracks};
use crate::sampling::HostRow;
use crate::statistics::ClientStatistics;
use crate::topic::{BrokerAddress, Offsets};

/// Why the window ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EndReason {
    /// The fixed end of the window.
    #[default]
    Duration,
    /// The last completion of a counted load.
    Messages,
    /// The end of the topic.
    EndOfData,
    /// Consumers stopped receiving records before the end of the topic.
    Silence,
    /// The mean rate is known precisely enough.
    Steady,
    Interrupted,
    /// It has not ended: these are the numbers so far.
    Running,
}

/// The number of outstanding messages, as sampled by the main thread.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Gauge {
    pub(crate) samples: u64,
    pub(crate) mean: f64,
    /// Standard error of the mean, computed from batches because consecutive samples are correlated.
    pub(crate) standard_error: f64,
    /// Time from the first sample to the last.
    pub(crate) seconds: f64,
}

/// Everything that was counted and timed.
#[derive(Debug, Default)]
pub(crate) struct Measurement {
    pub(crate) started: Option<std::time::SystemTime>,
    pub(crate) window_start_ns: u64,
    pub(crate) window_end_ns: u64,
    pub(crate) drained_ns: u64,
    pub(crate) end: EndReason,
    /// The window was open long enough to give a result.
    pub(crate) has_window: bool,
    pub(crate) totals: Counters,
    pub(crate) window: Tracks,
    pub(crate) errors: BTreeMap<String, u64>,
    pub(crate) rows: Vec<Row>,
    pub(crate) host_rows: Vec<HostRow>,
    pub(crate) gauge: Gauge,
    pub(crate) statistics: ClientStatistics,
    pub(crate) offsets_before: Offsets,
    pub(crate) offsets_after: Offsets,
    /// Why the growth of the logs is unknown.
    pub(crate) offsets_problem: Option<String>,
    pub(crate) verification: Option<Verification>,
    /// Acknowledged messages that consumers had not received when the drain timed out.
    pub(crate) unread: u64,
    /// Messages without a delivery report, even after they were purged.
    pub(crate) undecided_at_end: u64,
    pub(crate) brokers: Vec<BrokerAddress>,
    pub(crate) is_co_located: bool,
    /// A broker is known to be a debug build.
    pub(crate) has_debug_broker: bool,
    /// Time within the window that the generator has lost in long pauses.
    pub(crate) paused_us: u64,
    pub(crate) drift_us: f64,
    /// Share of the window's CPU time taken by other guests of the host (steal time).
    pub(crate) processors_taken: Option<f64>,
}

impl Measurement {
    /// The divisor of every rate.
    pub(crate) fn window_s(&self) -> f64 {
        self.window_end_ns.saturating_sub(self.window_start_ns) as f64 / 1e9
    }

    /// Returns the number of messages due within the window.
    pub(crate) fn due_messages(&self, profile: &Profile) -> f64 {
        profile.messages_within(self.window_end_ns as f64 / 1e9)
            - profile.messages_within(self.window_start_ns as f64 / 1e9)
    }

    /// Rows that lie completely inside the window.
    pub(crate) fn window_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| {
            row.second * 1_000_000_000 >= self.window_start_ns
                && (row.second + 1) * 1_000_000_000 <= self.window_end_ns
        })
    }
}
