//! Runs one load: creates the worker threads, starts them together, monitors and drains them, and returns the
//! measurement.

mod delivery;
mod end_offsets;
mod in_flight;
mod measurement;
mod monitor;
mod operations;
mod pauses;
mod read_back;
mod reader;
mod round_trip;
mod sampled_records;
mod sender;
mod shared;
mod start_barrier;
mod transaction;
mod verifier;
mod workers;

use std::collections::BTreeMap;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) use measurement::{EndReason, Measurement};
pub(crate) use read_back::{Outcome, ReadBack};
pub(crate) use sampled_records::{SampledRecords, sample_records};
pub(crate) use shared::Shared;
pub(crate) use start_barrier::StartBarrier;
pub(crate) use verifier::{RunVerifications, Verification, VerifierEvent};

use crate::cli::{Mode, Verify};
use crate::collect::{Interval, Row};
use crate::error::BenchError;
use crate::output::chain;
use crate::plan::Plan;
use crate::sampling::{HostRow, Subjects};
use crate::signals::Signals;
use crate::topic::{Cluster, Offsets, TopicLayout};
use monitor::{Monitor, Receivers};
use workers::{Senders, Workers};

/// Channel capacities; while a channel is full, its writers keep their counts a little longer.
const SNAPSHOTS_MAX: usize = 4_096;
const STATISTICS_MAX: usize = 256;
const VERIFIER_EVENTS_MAX: usize = 1_024;
const HOST_ROWS_MAX: usize = 256;
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(30);
const MARKERS_TIMEOUT: Duration = Duration::from_secs(10);
const MARKERS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Displays or stores the progress of a running load.
pub(crate) trait Sink {
    fn phase(&mut self, phase: &str);
    fn interval(&mut self, interval: &Interval, row: &Row);
    fn host(&mut self, row: &HostRow);
    /// Receives the measurement so far, from the first second on, so that it survives if the tool is killed.
    fn checkpoint(&mut self, so_far: &Measurement);
    /// Like a checkpoint, but requested by the user.
    fn snapshot(&mut self, so_far: &Measurement);
}

/// The environment of a load: the cluster, its existing topics, and the signal flags.
pub(crate) struct LoadContext<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) topics: &'a [TopicLayout],
    pub(crate) signals: &'a Signals,
}

/// Runs the plan against the cluster.
pub(crate) fn execute(
    plan: &Plan,
    context: &LoadContext<'_>,
    sink: &mut dyn Sink,
) -> Result<Measurement, BenchError> {
    let brokers = context.cluster.brokers()?;
    let subjects = Subjects::new(plan, &brokers)?;
    let before = Measurement {
        brokers,
        is_co_located: subjects.are_local(),
        has_debug_broker: subjects.include_debug_build(),
        offsets_before: end_offsets(plan, context)?,
        ..Measurement::default()
    };

    let partition_indexes = partition_indexes(context.topics);
    let (snapshots, snapshots_rx) = sync_channel(SNAPSHOTS_MAX);
    let (statistics, statistics_rx) = sync_channel(STATISTICS_MAX);
    let (host_rows, host_rows_rx) = sync_channel(HOST_ROWS_MAX);
    let (verifier, verifier_events) = sync_channel(VERIFIER_EVENTS_MAX);
    let verifier = (plan.verify == Verify::Full).then_some(verifier);
    let senders = Senders {
        snapshots,
        statistics,
        verifier: verifier.clone(),
    };
    let mut workers = Workers::build(plan, context, &partition_indexes, senders)?;
    let receivers = Receivers {
        snapshots: snapshots_rx,
        statistics: statistics_rx,
        host_rows: host_rows_rx,
    };

    thread::scope(|scope| {
        let verifier_thread = scope.spawn(move || verifier::verify_events(&verifier_events));
        let shared = workers.shared();
        monitor::open_fixed_window(&shared.window, plan);
        let clock = workers.start(scope, plan.start_barrier.as_deref());
        let sampler = {
            let subjects = &subjects;
            let shared = workers.shared();
            scope.spawn(move || subjects.watch(&shared, &host_rows))
        };
        let pause_meter = {
            let shared = workers.shared();
            scope.spawn(move || pauses::measure_long_pauses(&shared))
        };
        let mut measurement =
            Monitor::new(plan, &workers, clock, before).run(&receivers, context.signals, sink);
        sampler.join().expect("the sampler does not panic");
        measurement.paused_us = pause_meter.join().expect("the meter does not panic");

        // If the cluster is unreachable by now, there are no offsets to compare with, but the load is still reported.
        match offsets_after(plan, context, &shared.last_written()) {
            Ok(offsets) => measurement.offsets_after = offsets,
            Err(failed) => measurement.offsets_problem = Some(chain(&failed)),
        }

        let mut outcome = Outcome::default();
        if let Some(verifier) = verifier {
            sink.phase("reading back");
            let from = if is_read_live(plan) {
                workers.verifier_stopped_at()
            } else {
                Some(measurement.offsets_before.clone())
            };
            outcome = read_back(
                plan,
                context,
                &measurement,
                from,
                &partition_indexes,
                &verifier,
            );
        }

        let mut report = verifier_thread.join().expect("the verifier does not panic");
        if let Some(problem) = outcome.problem {
            report.was_cut_short(outcome.unread, problem);
        }

        measurement.verification = (plan.verify == Verify::Full).then_some(report);
        if context.signals.is_interrupted() {
            measurement.end = EndReason::Interrupted;
        }
        Ok(measurement)
    })
}

/// Reads what the live verifying consumers had not reached by the end, or everything if there were none.
fn read_back(
    plan: &Plan,
    context: &LoadContext<'_>,
    measurement: &Measurement,
    from: Option<Offsets>,
    partition_indexes: &BTreeMap<String, u32>,
    verifier: &SyncSender<VerifierEvent>,
) -> Outcome {
    if let Some(problem) = &measurement.offsets_problem {
        return Outcome::unknown(problem.clone());
    }
    let Some(from) = from else {
        return Outcome::unknown("a consumer did not stop".to_owned());
    };

    let read_back = ReadBack {
        client: &plan.client,
        from: &from,
        to: &measurement.offsets_after,
        run: Some(plan.run),
        partition_indexes,
        max_wait: READ_BACK_TIMEOUT,
        signals: context.signals,
    };
    let outcome = read_back.run(verifier);
    outcome.unwrap_or_else(|failed| Outcome::unknown(chain(&failed)))
}

fn is_read_live(plan: &Plan) -> bool {
    matches!(plan.mode, Mode::E2e | Mode::Fanout)
}

fn end_offsets(plan: &Plan, context: &LoadContext<'_>) -> Result<Offsets, BenchError> {
    let writes = plan.has_producers() || plan.mode == Mode::RoundTrip;
    if plan.verify == Verify::Off || !writes {
        return Ok(Offsets::new());
    }
    let cluster = context.cluster.clone();
    let topics = context.topics.to_vec();
    let list_offsets = move || cluster.end_offsets(&topics);
    context.signals.run_interruptible(list_offsets)
}

/// Waits for transaction markers: brokers write them after acknowledging the commit, and until then the last stable
/// offset stays at the start of the transaction.
fn offsets_after(
    plan: &Plan,
    context: &LoadContext<'_>,
    last_written: &Offsets,
) -> Result<Offsets, BenchError> {
    let begun = Instant::now();
    loop {
        let after = end_offsets(plan, context)?;
        if last_written
            .iter()
            .all(|(partition_key, last)| after.get(partition_key).is_none_or(|end| end > last))
            || begun.elapsed() > MARKERS_TIMEOUT
        {
            return Ok(after);
        }
        thread::sleep(MARKERS_POLL_INTERVAL);
    }
}

/// Numbers all partitions of all topics consecutively for the verifier.
pub(crate) fn partition_indexes(topics: &[TopicLayout]) -> BTreeMap<String, u32> {
    let mut next = 0;
    topics
        .iter()
        .map(|topic| {
            let first = next;
            next += topic.partitions;
            (topic.name.clone(), first)
        })
        .collect()
}

#[cfg(test)]
mod tests;
