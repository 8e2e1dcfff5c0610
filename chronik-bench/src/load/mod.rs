//! Runs one load: creates the worker threads, starts them together, monitors and drains them, and returns the
//! measurement.

mod account;
mod delivery;
mod ends;
mod gate;
mod measurement;
mod operations;
mod read_back;
mod reader;
mod round_trip;
mod sender;
mod shared;
mod start_line;
mod transaction;
mod watch;
mod workers;

use std::collections::BTreeMap;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) use account::{AccountEvent, AccountReport, RunAccounts};
pub(crate) use measurement::{EndReason, Measurement};
pub(crate) use read_back::{Outcome, ReadBack};
pub(crate) use shared::Shared;
pub(crate) use start_line::StartLine;
pub(crate) use transaction::transactional_id;

use crate::cli::{Mode, Verify};
use crate::collect::{Interval, Row};
use crate::error::BenchError;
use crate::output::chain;
use crate::plan::Plan;
use crate::sampling::{HostRow, Subjects};
use crate::signals::Signals;
use crate::topic::{Cluster, Offsets, TopicLayout};
use watch::{Inlets, Watch};
use workers::{Outlets, Workers};

/// Channel capacities; while a channel is full, its writers keep their counts a little longer.
const SNAPSHOTS_MAX: usize = 4_096;
const STATISTICS_MAX: usize = 256;
const ACCOUNT_MAX: usize = 1_024;
const HOST_ROWS_MAX: usize = 256;
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(30);
const MARKERS_WITHIN: Duration = Duration::from_secs(10);
const MARKERS_LOOK_EVERY: Duration = Duration::from_millis(50);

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
pub(crate) struct Stage<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) topics: &'a [TopicLayout],
    pub(crate) signals: &'a Signals,
}

/// Runs the plan against the cluster.
pub(crate) fn execute(
    plan: &Plan,
    stage: &Stage<'_>,
    sink: &mut dyn Sink,
) -> Result<Measurement, BenchError> {
    let brokers = stage.cluster.brokers()?;
    let subjects = Subjects::new(&plan.host_sample, &plan.metrics_urls, &brokers);
    let before = Measurement {
        brokers,
        is_co_located: subjects.are_local(),
        offsets_before: end_offsets(plan, stage)?,
        ..Measurement::default()
    };
    let places = places(stage.topics);
    let (snapshots, snapshots_taken) = sync_channel(SNAPSHOTS_MAX);
    let (statistics, statistics_taken) = sync_channel(STATISTICS_MAX);
    let (host_rows, host_rows_taken) = sync_channel(HOST_ROWS_MAX);
    let (account, account_events) = sync_channel(ACCOUNT_MAX);
    let account = (plan.verify == Verify::Full).then_some(account);
    let outlets = Outlets {
        snapshots,
        statistics,
        account: account.clone(),
    };
    let mut crew = Workers::muster(plan, stage, &places, outlets)?;
    let inlets = Inlets {
        snapshots: snapshots_taken,
        statistics: statistics_taken,
        host_rows: host_rows_taken,
    };
    thread::scope(|scope| {
        let keeper = scope.spawn(move || account::keep(&account_events));
        let shared = crew.shared();
        watch::open_fixed_window(&shared.window, plan);
        let clock = crew.start(scope, plan.start_line.as_deref());
        let watcher = {
            let (subjects, shared) = (&subjects, crew.shared());
            scope.spawn(move || subjects.watch(&shared, &host_rows))
        };
        let mut measurement =
            Watch::new(plan, &crew, clock, before).run(&inlets, stage.signals, sink);
        watcher.join().expect("the sampler does not panic");
        // If the cluster is unreachable by now, there are no offsets to compare with, but the load is still reported.
        match offsets_after(plan, stage, &shared.last_written()) {
            Ok(offsets) => measurement.offsets_after = offsets,
            Err(failed) => measurement.offsets_problem = Some(chain(&failed)),
        }
        let mut outcome = Outcome::default();
        if let Some(account) = account {
            sink.phase("reading back");
            let from = match is_read_live(plan) {
                true => crew.account_stopped_at(),
                false => Some(measurement.offsets_before.clone()),
            };
            outcome = read_back(plan, stage, &measurement, from, &places, &account);
        }
        let mut report = keeper.join().expect("the account does not panic");
        if let Some(problem) = outcome.problem {
            report.was_cut_short(outcome.unread, problem);
        }
        measurement.account = (plan.verify == Verify::Full).then_some(report);
        if stage.signals.is_interrupted() {
            measurement.end = EndReason::Interrupted;
        }
        Ok(measurement)
    })
}

/// Reads what the live verifying consumers had not reached by the end, or everything if there were none.
fn read_back(
    plan: &Plan,
    stage: &Stage<'_>,
    measurement: &Measurement,
    from: Option<Offsets>,
    places: &BTreeMap<String, u32>,
    account: &SyncSender<AccountEvent>,
) -> Outcome {
    if let Some(problem) = &measurement.offsets_problem {
        return Outcome::unknown(problem.clone());
    }
    let Some(from) = from else {
        return Outcome::unknown("a consumer did not end".to_owned());
    };
    let read_back = ReadBack {
        client: &plan.client,
        from: &from,
        to: &measurement.offsets_after,
        run: Some(plan.run),
        places,
        max_wait: READ_BACK_TIMEOUT,
        signals: stage.signals,
    };
    let outcome = read_back.run(account);
    outcome.unwrap_or_else(|failed| Outcome::unknown(chain(&failed)))
}

fn is_read_live(plan: &Plan) -> bool {
    matches!(plan.mode, Mode::E2e | Mode::Fanout)
}

fn end_offsets(plan: &Plan, stage: &Stage<'_>) -> Result<Offsets, BenchError> {
    let writes = plan.has_producers() || plan.mode == Mode::RoundTrip;
    if plan.verify == Verify::Off || !writes {
        return Ok(Offsets::new());
    }
    let (cluster, topics) = (stage.cluster.clone(), stage.topics.to_vec());
    let ask = move || cluster.end_offsets(&topics);
    stage.signals.unless_over(ask)
}

/// Waits for transaction markers: brokers write them after acknowledging the commit, and until then the last stable
/// offset stays at the start of the transaction.
fn offsets_after(
    plan: &Plan,
    stage: &Stage<'_>,
    last_written: &Offsets,
) -> Result<Offsets, BenchError> {
    let begun = Instant::now();
    loop {
        let after = end_offsets(plan, stage)?;
        let has_marker = |(place, last): (&_, &i64)| after.get(place).is_none_or(|end| end > last);
        if last_written.iter().all(has_marker) || begun.elapsed() > MARKERS_WITHIN {
            return Ok(after);
        }
        thread::sleep(MARKERS_LOOK_EVERY);
    }
}

/// Numbers all partitions of all topics consecutively for the ledger.
pub(crate) fn places(topics: &[TopicLayout]) -> BTreeMap<String, u32> {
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
