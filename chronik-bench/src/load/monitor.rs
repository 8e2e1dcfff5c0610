//! The main thread of a load: monitors it and decides when the window opens and closes and when the load is over.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use chronik_local::cpu_steal::CpuTimes;

use super::Sink;
use super::measurement::{EndReason, Gauge, Measurement};
use super::shared::Shared;
use super::workers::Workers;
use crate::cli::Mode;
use crate::clock::Clock;
use crate::collect::{Collector, Row};
use crate::measurement_window::Window;
use crate::plan::{CHECKPOINT, Plan, Warmup};
use crate::recorder::{Snapshot, Tag};
use crate::sampling::HostRow;
use crate::signals::{GRACE, Signals};
use crate::stats;

/// How often the gauge of outstanding messages is read.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Purged messages are reported at once; this timeout guards against a client that fails to do so.
const PURGE_TIMEOUT_NS: u64 = 5_000_000_000;
/// Threads check for the end of the load every 20 ms.
const FINISH_TIMEOUT_NS: u64 = 10_000_000_000;
/// If consumers receive nothing for this long, no more records are expected: a leader failover is faster than this.
const IDLE_TIMEOUT_NS: u64 = 30_000_000_000;
const WARMUP_MAX_NS: u64 = Warmup::Auto.longest().as_nanos() as u64;
/// The rate is steady when this many consecutive seconds vary by less than the limit below.
const STEADY_SECONDS: usize = 5;
const STEADY_VARIATION: f64 = 0.05;
/// The mean rate is known when its confidence interval is this narrow, after the minimum number of seconds below.
const KNOWN_TO: f64 = 0.02;
const KNOWN_SECONDS_MIN: usize = 10;
const Z_95: f64 = 1.96;
const WINDOW: &str = "window";
/// The window opens slightly after the decision, so that no message is classified inconsistently.
const OPENING_LEAD_NS: u64 = 20_000_000;
const GAUGE_BATCH: usize = 100;

/// Channels from the worker threads.
pub(crate) struct Receivers {
    pub(crate) snapshots: Receiver<Snapshot>,
    pub(crate) statistics: Receiver<Vec<u8>>,
    pub(crate) host_rows: Receiver<HostRow>,
}

/// Phase of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoadPhase {
    Loading,
    Draining { since_ns: u64 },
    Purging { since_ns: u64 },
    Finishing { since_ns: u64 },
}

/// The state of the watching thread.
pub(crate) struct Monitor<'a> {
    plan: &'a Plan,
    workers: &'a Workers,
    shared: Arc<Shared>,
    clock: Clock,
    collector: Collector,
    stage: LoadPhase,
    end: EndReason,
    gauge: GaugeSamples,
    progress: Progress,
    /// CPU counters at the time the window opened.
    processors: Option<CpuTimes>,
    next_checkpoint_ns: u64,
    measurement: Measurement,
}

/// A count that should grow.
#[derive(Debug, Default)]
struct Progress {
    count: u64,
    since_ns: u64,
}

/// Batch means, which give a valid standard error although consecutive samples are correlated.
///
/// Samples are weighted by the time between them: a starved machine samples less often exactly when most is
/// outstanding.
#[derive(Debug, Default)]
struct GaugeSamples {
    latest: Option<(u64, f64)>,
    batch_area: f64,
    batch_ns: f64,
    batch_len: usize,
    batches: Vec<(f64, f64)>,
}

impl<'a> Monitor<'a> {
    /// The measurement starts out with what is known about the cluster before the load.
    pub(crate) fn new(
        plan: &'a Plan,
        workers: &'a Workers,
        clock: Clock,
        before: Measurement,
    ) -> Self {
        Self {
            plan,
            workers,
            shared: workers.shared(),
            clock,
            collector: Collector::new(workers.sources()),
            stage: LoadPhase::Loading,
            end: EndReason::Duration,
            gauge: GaugeSamples::default(),
            progress: Progress::default(),
            processors: None,
            next_checkpoint_ns: 0,
            measurement: Measurement {
                started: Some(clock.wall_origin()),
                ..before
            },
        }
    }

    /// Watches until every thread has ended.
    pub(crate) fn run(
        mut self,
        receivers: &Receivers,
        signals: &Signals,
        sink: &mut dyn Sink,
    ) -> Measurement {
        sink.phase("warming up");
        let mut was_open = false;
        while !self.collector.is_complete() {
            self.receive(receivers, sink);
            let now_ns = self.clock.now_ns();
            if self.shared.window.contains(now_ns) {
                self.gauge.add(now_ns, self.workers.outstanding() as f64);
                if !was_open {
                    sink.phase("measuring");
                    self.processors = CpuTimes::now();
                    was_open = true;
                }
            }

            if signals.take_interrupt() {
                self.interrupt(now_ns, sink);
            }
            if signals.take_snapshot() {
                self.fill(EndReason::Running);
                sink.snapshot(&self.measurement);
            }

            if now_ns >= self.next_checkpoint_ns {
                self.next_checkpoint_ns = now_ns + CHECKPOINT.as_nanos() as u64;
                self.fill(EndReason::Running);
                sink.checkpoint(&self.measurement);
            }

            self.advance(now_ns, sink);
            if let LoadPhase::Finishing { since_ns } = self.stage
                && now_ns > since_ns + FINISH_TIMEOUT_NS
            {
                break;
            }
        }

        self.finish(receivers, sink)
    }

    fn receive(&mut self, receivers: &Receivers, sink: &mut dyn Sink) {
        match receivers.snapshots.recv_timeout(POLL_INTERVAL) {
            Ok(snapshot) => self.collector.add(snapshot),
            Err(RecvTimeoutError::Timeout) => {}
            // Every thread has exited without a final snapshot: only a panic does that, and the scope reports it.
            Err(RecvTimeoutError::Disconnected) => std::thread::sleep(POLL_INTERVAL),
        }

        while let Ok(json) = receivers.statistics.try_recv() {
            self.measurement
                .statistics
                .add(&json, self.clock.now_ns(), &self.shared.window);
        }
        while let Ok(row) = receivers.host_rows.try_recv() {
            sink.host(&row);
            self.measurement.host_rows.push(row.without_page());
        }

        let now_s = self.clock.now_ns() / 1_000_000_000;
        while let Some(interval) = self.collector.next_closed(now_s) {
            let row = interval.row(self.phase_of(interval.second), self.workers.outstanding());
            sink.interval(&interval, &row);
            self.measurement.rows.push(row);
        }
    }

    /// Advances the state machine; each arm checks only the exit condition of its stage.
    fn advance(&mut self, now_ns: u64, sink: &mut dyn Sink) {
        match self.stage {
            LoadPhase::Loading => {
                self.open_window_if_steady(now_ns);
                if self.is_load_over(now_ns) {
                    self.shared.stop();
                    self.update_steal_time();
                    self.stage = LoadPhase::Draining { since_ns: now_ns };
                    sink.phase("draining");
                }
            }
            LoadPhase::Draining { since_ns } => {
                let is_within_timeout = now_ns - since_ns < self.drain_timeout_ns();
                let is_sent = self.workers.are_drivers_done() && self.workers.outstanding() == 0;
                if is_sent && self.unread() == 0 || !is_within_timeout {
                    self.record_unread(now_ns - since_ns);
                    self.measurement.drained_ns = now_ns;
                    self.shared.purge();
                    self.stage = LoadPhase::Purging { since_ns: now_ns };
                }
            }
            LoadPhase::Purging { since_ns } => {
                let is_quiet = self.workers.are_drivers_done() && self.workers.outstanding() == 0;
                if is_quiet || now_ns > since_ns + PURGE_TIMEOUT_NS {
                    self.measurement.undecided_at_end = self.workers.outstanding();
                    self.shared.finish();
                    self.stage = LoadPhase::Finishing { since_ns: now_ns };
                }
            }
            LoadPhase::Finishing { .. } => {}
        }
    }

    fn is_load_over(&mut self, now_ns: u64) -> bool {
        let window = &self.shared.window;
        if now_ns >= window.end_ns() {
            return true;
        }
        if self.plan.until_steady && self.knows_rate() {
            window.close(now_ns);
            self.end = EndReason::Steady;
            return true;
        }
        if self.plan.until_drained && self.workers.are_readers_at_end() {
            window.close(now_ns);
            self.end = EndReason::EndOfData;
            return true;
        }

        if self.plan.mode == Mode::Consume {
            let is_counted = self
                .plan
                .messages
                .is_some_and(|limit| self.workers.consumed() >= limit);
            let consumed = self.workers.consumed();
            self.end = if is_counted {
                EndReason::Messages
            } else if self.workers.are_readers_at_end() {
                EndReason::EndOfData
            } else if self.progress.has_ended(now_ns, consumed) {
                EndReason::Silence
            } else {
                return false;
            };
            return true;
        }

        if self.workers.are_drivers_done() {
            self.end = match self.plan.messages {
                Some(_) => EndReason::Messages,
                None => self.end,
            };
            return true;
        }

        false
    }

    fn interrupt(&mut self, now_ns: u64, sink: &mut dyn Sink) {
        match self.stage {
            LoadPhase::Loading => {
                sink.phase("interrupted, draining");
                self.end = EndReason::Interrupted;
                self.shared.stop();
                self.shared.window.close(now_ns);
                self.update_steal_time();
                self.stage = LoadPhase::Draining { since_ns: now_ns };
            }
            LoadPhase::Draining { .. } | LoadPhase::Purging { .. } => {
                self.end = EndReason::Interrupted;
                self.measurement.drained_ns = now_ns;
                self.shared.purge();
                self.shared.finish();
                self.stage = LoadPhase::Finishing { since_ns: now_ns };
            }
            LoadPhase::Finishing { .. } => {}
        }
    }

    /// Updates the steal time, at the end of the window or for an interim result.
    fn update_steal_time(&mut self) {
        let (Some(opened), Some(now)) = (self.processors, CpuTimes::now()) else {
            return;
        };
        self.measurement.processors_taken = now.steal_since(opened);
    }

    fn open_window_if_steady(&mut self, now_ns: u64) {
        if self.shared.window.start_ns() != u64::MAX {
            return;
        }

        let rates: Vec<f64> = rates(self.measurement.rows.iter())
            .rev()
            .take(STEADY_SECONDS)
            .collect();
        let is_steady =
            rates.len() == STEADY_SECONDS && stats::variation(&rates) < STEADY_VARIATION;
        if is_steady || now_ns > WARMUP_MAX_NS {
            open_window(&self.shared.window, self.plan, now_ns + OPENING_LEAD_NS);
        }
    }

    /// Whether the 95 % interval of the mean rate is narrow.
    fn knows_rate(&self) -> bool {
        let rows = self.measurement.rows.iter();
        let rates: Vec<f64> = rates(rows.filter(|row| row.phase == WINDOW)).collect();
        let error = stats::variation(&rates) / (rates.len() as f64).sqrt();
        rates.len() >= KNOWN_SECONDS_MIN && Z_95 * error < KNOWN_TO
    }

    /// Records the wait so far as the latency of messages that no consumer received: omitting them would make a cluster
    /// that delivers nothing look fast.
    fn record_unread(&mut self, waited_ns: u64) {
        let unread = self.unread();
        if unread > 0 {
            self.measurement.unread = unread;
            let window = &mut self.collector.window;
            window.record_many(Tag::EndToEnd, waited_ns / 1_000, unread);
        }
    }

    fn unread(&self) -> u64 {
        if !matches!(self.plan.mode, Mode::E2e | Mode::Fanout) {
            return 0;
        }
        let acked = self.shared.acked.load(std::sync::atomic::Ordering::Relaxed);
        acked.saturating_sub(self.workers.own_read())
    }

    fn drain_timeout_ns(&self) -> u64 {
        let bound = match self.end {
            EndReason::Interrupted => self.plan.drain.min(GRACE),
            _ => self.plan.drain,
        };
        bound.as_nanos() as u64
    }

    fn phase_of(&self, second: u64) -> &'static str {
        let start_ns = second * 1_000_000_000;
        let window = &self.shared.window;
        if start_ns < window.start_ns() {
            "warmup"
        } else if start_ns < window.end_ns() {
            WINDOW
        } else {
            "drain"
        }
    }

    fn finish(mut self, receivers: &Receivers, sink: &mut dyn Sink) -> Measurement {
        // A load that has only driver threads ends before the finish flag is set.
        self.shared.finish();
        self.receive(receivers, sink);
        if self.measurement.drained_ns == 0 {
            self.measurement.drained_ns = self.clock.now_ns();
        }

        let is_ended_by_data = matches!(
            self.end,
            EndReason::Messages | EndReason::EndOfData | EndReason::Silence
        );
        if is_ended_by_data {
            // The load ended with its last message, not at a deadline.
            let last_ns = self.collector.totals.last_completion_ns;
            self.shared.window.close(last_ns + 1);
        }

        self.fill(self.end);
        self.measurement
    }

    /// Copies the data collected so far into the measurement.
    fn fill(&mut self, end: EndReason) {
        let now_ns = self.clock.now_ns();
        let window = &self.shared.window;
        let measurement = &mut self.measurement;
        measurement.has_window = window.start_ns() < window.end_ns() && window.start_ns() < now_ns;
        measurement.window_start_ns = window.start_ns();
        measurement.window_end_ns = match end {
            EndReason::Running => window.end_ns().min(now_ns),
            _ => window.end_ns(),
        };
        measurement.end = end;
        measurement.totals = self.collector.totals;
        measurement.window = self.collector.window.clone();
        measurement.errors = self.collector.errors.clone();
        measurement.gauge = self.gauge.summary();
        measurement.drift_us = self.clock.drift_us();
    }
}

fn rates<'a>(
    rows: impl DoubleEndedIterator<Item = &'a Row>,
) -> impl DoubleEndedIterator<Item = f64> {
    rows.map(|row| (row.acked + row.consumed) as f64)
}

/// With a fixed warm-up the window is set before the clock starts, so that it applies from the very first message.
pub(crate) fn open_fixed_window(window: &Window, plan: &Plan) {
    if let Warmup::Fixed(warmup) = plan.warmup {
        open_window(window, plan, warmup.as_nanos() as u64);
    }
}

fn open_window(window: &Window, plan: &Plan, start_ns: u64) {
    let end_ns = match plan.messages {
        // Senders know when they have sent everything; records to read may never come.
        Some(_) if plan.mode != Mode::Consume => u64::MAX,
        _ => start_ns + plan.duration.as_nanos() as u64,
    };
    window.open(start_ns, end_ns);
}

impl Progress {
    fn has_ended(&mut self, now_ns: u64, count: u64) -> bool {
        if count != self.count {
            self.count = count;
            self.since_ns = now_ns;
        }
        now_ns - self.since_ns >= IDLE_TIMEOUT_NS
    }
}

impl GaugeSamples {
    fn add(&mut self, now_ns: u64, value: f64) {
        if let Some((before_ns, before)) = self.latest {
            let passed_ns = (now_ns - before_ns) as f64;
            self.batch_area += f64::midpoint(before, value) * passed_ns;
            self.batch_ns += passed_ns;
            self.batch_len += 1;
        }

        self.latest = Some((now_ns, value));
        if self.batch_len == GAUGE_BATCH {
            self.batches.push((self.batch_area, self.batch_ns));
            self.batch_area = 0.0;
            self.batch_ns = 0.0;
            self.batch_len = 0;
        }
    }

    fn summary(&self) -> Gauge {
        let count = self.batches.len() as f64;
        let whole_ns: f64 = self.batches.iter().map(|(_, ns)| ns).sum();
        if whole_ns == 0.0 {
            return Gauge::default();
        }

        let whole_area: f64 = self.batches.iter().map(|(area, _)| area).sum();
        let means: Vec<f64> = self.batches.iter().map(|(area, ns)| area / ns).collect();
        Gauge {
            samples: self.batches.len() as u64 * GAUGE_BATCH as u64,
            // The last batch is partial, but as valid as the others.
            mean: (whole_area + self.batch_area) / (whole_ns + self.batch_ns),
            standard_error: stats::standard_deviation(&means) / count.sqrt(),
            seconds: (whole_ns + self.batch_ns) / 1e9,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_consumers_time_out() {
        let mut progress = Progress::default();
        let mut has_ended = |second: u64, count| progress.has_ended(second * 1_000_000_000, count);
        assert!(!has_ended(29, 0));
        assert!(!has_ended(31, 5));
        assert!(!has_ended(60, 5));
        assert!(has_ended(61, 5));
    }

    #[test]
    fn the_gauge_weighs_by_time() {
        let mut gauge = GaugeSamples::default();
        // Half of the time nothing is outstanding, but that half is sampled ten times as often.
        for step in 0..1_000 {
            gauge.add(step * 10, 0.0);
        }
        for step in 0..100 {
            gauge.add(10_000 + step * 100, 40.0);
        }

        let found = gauge.summary();
        assert!((found.mean - 20.0).abs() < 0.5, "{found:?}");
        assert_eq!(GaugeSamples::default().summary(), Gauge::default());
    }
}
