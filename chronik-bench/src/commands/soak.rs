//! `soak`: runs a fixed load for hours, accounts for every record and tracks the growth of memory, handles and disk;
//! can resume after being killed.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_report::format_duration;
use clap::Parser;
use rdkafka::producer::{BaseProducer, Producer};
use serde::{Deserialize, Serialize};

use crate::cli::{Action, Cli, LoadArguments, Mode, OutputArguments, SoakArguments, Verify};
use crate::clock::{unix_s, utc, utc_compact, wall_now};
use crate::collect::Row;
use crate::commands::run::run_plan;
use crate::commands::verify::TopicVerification;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::leak::{self, LeakLimits};
use crate::load::transactional_id;
use crate::merge::Sum;
use crate::model::BenchResult;
use crate::output;
use crate::plan::Plan;
use crate::report::{self, RunData};
use crate::sampling::{GENERATOR, HostRow};
use crate::secrets;
use crate::signals::Signals;
use crate::store::{self, read_json, write_json, write_lines};
use crate::units::grouped;

const STATE: &str = "soak.json";
/// Maximum time without a record while the records of a killed incarnation are read back.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(30);
const ABORT_TIMEOUT: Duration = Duration::from_secs(30);

/// State needed to resume a soak.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct State {
    argv: Vec<String>,
    total_s: f64,
    incarnations: Vec<Incarnation>,
}

/// One incarnation of the tool.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Incarnation {
    started_utc: String,
    started_unix_s: f64,
    number: u32,
    /// Set if the incarnation was killed before it could verify its own records.
    read_back: Option<ReadBack>,
}

/// What the next incarnation found when it read back the records of a killed one.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReadBack {
    read: u64,
    duplicated: u64,
    reordered: u64,
    corrupt: u64,
    /// Records missing between a producer's first and last record: lost, or never sent.
    missing: u64,
    /// Records before the first one: deleted by retention.
    retired: u64,
    problem: Option<String>,
}

pub(crate) fn run(arguments: &SoakArguments, signals: &Signals) -> Result<Exit, BenchError> {
    let Some(dir) = &arguments.resume else {
        let started = utc_compact(wall_now());
        let folder = format!("{started}-{}-soak", arguments.output.name);
        let dir = arguments.output.out.join(folder);
        fs::create_dir_all(&dir).map_err(BenchError::file("create the directory", &dir))?;
        let state = State {
            argv: crate::cli::argv(),
            total_s: arguments.load.duration.as_secs_f64(),
            incarnations: Vec::new(),
        };
        return run_incarnation(&dir, state, arguments, signals);
    };

    let state: State = read_json(&dir.join(STATE))?;
    let cli =
        Cli::try_parse_from(&state.argv).map_err(|wrong| BenchError::Usage(wrong.to_string()))?;
    match cli.action {
        Some(Action::Soak(original)) => run_incarnation(dir, state, &original, signals),
        _ => Err(BenchError::Usage(
            "the stored command is not a soak".to_owned(),
        )),
    }
}

/// Runs the remaining time, then reports over all incarnations.
fn run_incarnation(
    dir: &Path,
    mut state: State,
    arguments: &SoakArguments,
    signals: &Signals,
) -> Result<Exit, BenchError> {
    let mut plan = Plan::of(&load(arguments)?)?;
    read_back_killed(dir, &mut state, &plan, signals)?;
    let left_s = state.total_s - measured_s(dir, &state);
    if left_s >= 1.0 {
        plan.duration = Duration::from_secs_f64(left_s);
        plan.incarnation = state.incarnations.len() as u32;
        plan.checkpoint = arguments.checkpoint;
        let started = wall_now();
        state.incarnations.push(Incarnation {
            started_utc: utc(started),
            started_unix_s: unix_s(started),
            number: plan.incarnation,
            read_back: None,
        });
        write_json(&dir.join(STATE), &state)?;

        let output = OutputArguments {
            name: format!("incarnation-{}", plan.incarnation),
            out: dir.to_path_buf(),
            ..arguments.output.clone()
        };
        output::note(&format!(
            "soak in {}: {} remaining, incarnation {}",
            dir.display(),
            format_duration(plan.duration),
            plan.incarnation + 1
        ));
        run_plan(&plan, &output, None, signals)?;
    }

    write_report(dir, &state, arguments)
}

fn load(arguments: &SoakArguments) -> Result<LoadArguments, BenchError> {
    let mut load = arguments.load.clone();
    if load.rate.is_none() && load.rate_profile.is_none() {
        return Err(BenchError::Usage("soak needs a fixed --rate".to_owned()));
    }
    if load.mode == Mode::Produce {
        // Consuming while producing bounds both the memory of the verifier and the retention that is needed.
        load.mode = Mode::E2e;
    }
    load.verify = Verify::Full;
    Ok(load)
}

/// A killed incarnation loses its verifier, but its records identify their writer.
fn read_back_killed(
    dir: &Path,
    state: &mut State,
    plan: &Plan,
    signals: &Signals,
) -> Result<(), BenchError> {
    for at in 0..state.incarnations.len() {
        let Some(incarnation_dir) = incarnation_dir(dir, &state.incarnations[at]) else {
            continue;
        };
        let result = store::read_result(&incarnation_dir)?;
        if result.time.window_end != "running" || state.incarnations[at].read_back.is_some() {
            continue;
        }

        output::note(&format!(
            "verifying the records of the killed incarnation {}",
            at + 1
        ));

        let read_back = ReadBack::of(plan, &result, signals);
        if signals.is_interrupted() {
            // The next incarnation repeats the read-back.
            return Err(BenchError::Interrupted);
        }
        state.incarnations[at].read_back = Some(read_back);
        write_json(&dir.join(STATE), state)?;
    }
    Ok(())
}

impl ReadBack {
    fn of(plan: &Plan, killed: &BenchResult, signals: &Signals) -> Self {
        let run = u64::from_str_radix(&killed.run, 16).ok();
        if let (Some(run), Some(_)) = (run, plan.transaction_messages) {
            // The records behind an open transaction cannot be read.
            end_transactions(plan, run);
        }

        let reading = TopicVerification {
            bootstrap: &plan.bootstrap,
            client: &plan.client,
            topics: &plan.topics,
            run,
            max_wait: READ_BACK_TIMEOUT,
            signals,
        };

        let (verifications, problem) = match reading.run() {
            Ok((outcome, verifications)) => (verifications, outcome.problem),
            Err(failed) => (Default::default(), Some(output::chain(&failed))),
        };
        let reports = || verifications.runs.values();

        Self {
            read: reports().map(|report| report.read).sum(),
            duplicated: reports().map(|report| report.duplicated.count).sum(),
            reordered: reports().map(|report| report.reordered.count).sum(),
            corrupt: verifications.corrupt.count,
            missing: reports().map(|report| report.lost.count).sum(),
            retired: verifications.before_first,
            problem,
        }
    }

    /// Adds the read-back findings to the result of the killed incarnation. Records that may be absent explain gaps.
    fn apply_to(&self, result: &mut BenchResult, absent: u64, acked: u64) {
        let integrity = &mut result.integrity;
        let is_idempotent = result
            .workload
            .client_config
            .get("producer.enable.idempotence")
            .is_some_and(|value| value == "true");

        // Acknowledged but not found, or a gap that no failed send explains.
        let lost = self
            .missing
            .saturating_sub(absent)
            .max(acked.saturating_sub(self.read + self.retired));
        integrity.acked = acked;
        integrity.read = Some(self.read);
        integrity.lost = Some(lost);
        integrity.duplicated = Some(self.duplicated);
        integrity.reordered = Some(self.reordered);
        integrity.corrupt = Some(self.corrupt);

        if let Some(problem) = &self.problem {
            integrity.lost = None;
            integrity.unverified = Some(lost);
            integrity.gaps.push(format!(
                "{lost} acknowledged records of a killed incarnation were not verified: {problem}"
            ));
        }

        let mut judge = |count: u64, what: &str, is_guaranteed: bool| {
            let message = format!("{count} records {what} in a killed incarnation");
            match (count, is_guaranteed) {
                (0, _) => {}
                (_, true) => integrity.violations.push(message),
                (_, false) => integrity.allowed.push(message),
            }
        };
        judge(integrity.lost.unwrap_or(0), "lost", true);
        judge(self.corrupt, "corrupt", true);
        judge(self.duplicated, "duplicated", is_idempotent);
        judge(self.reordered, "reordered", is_idempotent);
    }
}

/// A new producer with the same transactional id makes the cluster abort the old one's open transaction. If that fails,
/// the read-back reports what is missing.
fn end_transactions(plan: &Plan, run: u64) {
    for index in 0..plan.producers {
        let id = transactional_id(run, index);
        let producer: Result<BaseProducer, _> = plan.client.producer(index, Some(id)).create();
        let ended = producer.and_then(|producer| producer.init_transactions(ABORT_TIMEOUT));
        if let Err(failed) = ended {
            let failed = secrets::redact_error(failed);
            output::note(&format!("a transaction may be open: {failed}"));
        }
    }
}

/// Returns the newest folder of an incarnation; none if it ended before its load began.
fn incarnation_dir(dir: &Path, incarnation: &Incarnation) -> Option<PathBuf> {
    let mark = format!("-incarnation-{}-", incarnation.number);
    let entries = fs::read_dir(dir).ok()?;
    let dirs = entries.filter_map(|entry| Some(entry.ok()?.path()));
    dirs.filter(|path| store::has_result(path) && path.to_string_lossy().contains(&mark))
        .max()
}

/// Whole seconds of the window that are stored on disk, over all incarnations.
fn measured_s(dir: &Path, state: &State) -> f64 {
    let dirs = state
        .incarnations
        .iter()
        .filter_map(|incarnation| incarnation_dir(dir, incarnation));
    dirs.map(|dir| {
        let rows: Vec<Row> = store::read_rows(&dir, "intervals.ndjson").unwrap_or_default();
        rows.iter().filter(|row| row.phase == "window").count() as f64
    })
    .sum()
}

/// Writes one report over all incarnations: rows and samples are concatenated, histograms are merged.
fn write_report(dir: &Path, state: &State, arguments: &SoakArguments) -> Result<Exit, BenchError> {
    let mut whole = merge(dir, state)?;
    let limits = LeakLimits {
        bytes_per_minute: arguments.leak_mb_per_minute * 1e6,
        handles_per_minute: arguments.leak_handles_per_minute,
    };
    let total = Duration::from_secs_f64(state.total_s);
    whole.result.leaks = leak::find(&whole.hosts, total, &limits);
    judge(&mut whole.result, state);
    store::write_result(&dir.join("result.json"), &whole.result)?;
    write_lines(&dir.join("intervals.ndjson"), &whole.rows)?;
    write_lines(&dir.join("hosts.ndjson"), &whole.hosts)?;
    report::write(dir, &[])?;
    output::print_summary(&whole.result);
    output::line(&format!(
        "one report over {} messages: {}",
        grouped(whole.result.throughput.acked as f64),
        dir.join("report.html").display()
    ));
    Ok(whole.result.verdict.exit.unwrap_or(Exit::Pass))
}

fn merge(dir: &Path, state: &State) -> Result<RunData, BenchError> {
    let origin_s = state
        .incarnations
        .first()
        .map_or(0.0, |incarnation| incarnation.started_unix_s);
    let mut sum = Sum::default();
    let mut rows = Vec::new();
    let mut hosts = Vec::new();
    let mut window_s = 0.0;
    let mut repeats = Vec::new();

    for (number, incarnation) in state.incarnations.iter().enumerate() {
        let Some(incarnation_dir) = incarnation_dir(dir, incarnation) else {
            continue;
        };

        let RunData {
            mut result,
            rows: incarnation_rows,
            hosts: incarnation_hosts,
        } = RunData::read(&incarnation_dir)?;
        let all = |of: fn(&Row) -> u64| incarnation_rows.iter().map(of).sum::<u64>();
        let counted = || incarnation_rows.iter().filter(|row| row.phase == "window");

        // A killed incarnation kept counting after it last wrote its result.
        result.throughput.acked = counted().map(|row| row.acked).sum();
        result.throughput.consumed = counted().map(|row| row.consumed).sum();
        result.errors.failed = all(|row| row.failed);

        if let Some(read_back) = &incarnation.read_back {
            // Records still queued in the tool when it was killed were never sent, and uncommitted ones are not
            // visible.
            let queued = incarnation_rows.last().map_or(0, |row| row.outstanding);
            let owed = all(|row| row.owed);
            // A commit may be on disk before the acknowledgements that it covers.
            let uncommitted = all(|row| row.acked).saturating_sub(owed);
            let absent = all(|row| row.failed) + queued + uncommitted;
            read_back.apply_to(&mut result, absent, owed);
        }

        window_s += counted().count() as f64;
        sum.add(result, &incarnation_dir);
        let shift_s = incarnation.started_unix_s - origin_s;
        rows.extend(incarnation_rows.into_iter().map(|row| Row {
            second: row.second + shift_s.round() as u64,
            ..row
        }));
        hosts.extend(incarnation_hosts.into_iter().map(|row| HostRow {
            at_s: row.at_s + shift_s,
            subject: subject(row.subject, number),
            ..row
        }));

        repeats.extend(
            incarnation_dir
                .file_name()
                .map(|name| name.to_string_lossy().into_owned()),
        );
    }

    let mut result = sum
        .finish("incarnation")
        .ok_or_else(|| BenchError::NoResults(dir.to_path_buf()))?;
    result.name = "soak".to_owned();
    result.repeats = repeats;

    let per_second = |count: u64| count as f64 / window_s.max(1.0);
    let throughput = &mut result.throughput;
    throughput.msgs_per_second = per_second(throughput.acked);
    throughput.consumed_msgs_per_second = per_second(throughput.consumed);
    throughput.headline_per_second = throughput.msgs_per_second;

    let megabytes_per_message = result.workload.message_bytes_mean / 1e6;
    throughput.payload_mb_per_second = throughput.msgs_per_second * megabytes_per_message;
    throughput.consumed_mb_per_second = throughput.consumed_msgs_per_second * megabytes_per_message;
    result.time.window_s = window_s;
    result.complete = window_s + 1.0 >= state.total_s;

    Ok(RunData {
        result,
        rows,
        hosts,
    })
}

/// Each incarnation is a new process of the tool; the brokers keep their identity.
fn subject(name: String, incarnation: usize) -> String {
    if name == GENERATOR && incarnation > 0 {
        format!("{GENERATOR} of incarnation {}", incarnation + 1)
    } else {
        name
    }
}

fn judge(result: &mut BenchResult, state: &State) {
    let (mut exit, mut reasons) = result.problems();
    if state.incarnations.len() > 1 {
        reasons.push(format!(
            "{} incarnations of chronik-bench: the gaps between them are not caused by the cluster",
            state.incarnations.len()
        ));
    }

    for leak in result.leaks.iter().filter(|leak| leak.is_over) {
        exit = exit.worst(Exit::Fail);
        reasons.push(leak.describe());
    }

    if !result.complete {
        exit = exit.worst(Exit::Interrupted);
        reasons.push("the soak is incomplete; continue it with --resume".to_owned());
    }

    result.verdict.exit = Some(exit);
    result.verdict.code = exit.code();
    result.verdict.reasons = reasons;
}
