//! `run`: one load, or the same load several times, each with a result of its own.

use std::path::PathBuf;
use std::time::Duration;

use crate::calibration::Calibration;
use crate::cli::{AgentsArguments, LoadArguments, Mode, OutputArguments, RunArguments};
use crate::clock::wall_now;
use crate::collect::{Interval, Row};
use crate::commands::backlog;
use crate::commands::baseline::{self, Promotion};
use crate::comparable::require_one_workload;
use crate::compare::{Gates, RUNS_MIN, compare};
use crate::distributed;
use crate::error::BenchError;
use crate::exit::Exit;
use crate::load::{self, LoadContext, Measurement, Sink};
use crate::model::BenchResult;
use crate::output::{self, Progress};
use crate::plan::{Plan, Warmup};
use crate::report;
use crate::safety::{self, Demand};
use crate::sampling::HostRow;
use crate::signals::Signals;
use crate::slo::Slo;
use crate::store::{self, Store};
use crate::summary::{self, Label};
use crate::topic::{Cluster, TopicLayout};

/// One of the clusters that are loaded in turn, and its runs so far.
struct Side<'a> {
    load: LoadArguments,
    name: String,
    slo: Option<&'a Slo>,
    /// Agents that generate the load, if this host does not.
    agents: &'a AgentsArguments,
    results: Vec<BenchResult>,
    dirs: Vec<PathBuf>,
}

pub(crate) fn run(arguments: &RunArguments, signals: &Signals) -> Result<Exit, BenchError> {
    let slo: Option<Slo> = arguments.slo.as_deref().map(str::parse).transpose()?;
    if is_judged(arguments) && arguments.load.mode == Mode::Backlog {
        return Err(BenchError::Usage(
            "--mode backlog runs several workloads, and --baseline and --interleave compare one; run it without them \
             and pass the results of one part to `chronik-bench compare`"
                .to_owned(),
        ));
    }

    if arguments.load.mode == Mode::Consume && arguments.load.topic.is_none() {
        return Err(BenchError::Usage(
            "--mode consume reads an existing topic; name it with --topic, or use --mode backlog to write one first".to_owned(),
        ));
    }

    let name = arguments.baseline.as_ref();
    let promotion = name
        .map(|name| baseline::load(&arguments.baselines, name))
        .transpose()?;
    let sides = run_sides(arguments, slo.as_ref(), promotion.as_ref(), signals)?;
    let exit = sides[0].exit();
    if is_judged(arguments) && !is_interrupted(&sides) {
        Ok(exit.worst(judge_sides(arguments, sides, promotion, signals)?))
    } else {
        Ok(exit_of(&sides))
    }
}

fn is_judged(arguments: &RunArguments) -> bool {
    arguments.baseline.is_some() || arguments.interleave.is_some()
}

/// Runs the same load the requested number of times; the cluster under test comes first, then the one it is compared
/// with, if any.
fn run_sides<'a>(
    arguments: &'a RunArguments,
    slo: Option<&'a Slo>,
    promotion: Option<&Promotion>,
    signals: &Signals,
) -> Result<Vec<Side<'a>>, BenchError> {
    let name = &arguments.output.name;
    let agents = &arguments.agents;
    let mut sides = vec![Side::new(arguments.load.clone(), name.clone(), slo, agents)];
    if let Some(other) = &arguments.interleave {
        let mut load = LoadArguments {
            bootstrap_servers: other.clone(),
            ..arguments.load.clone()
        };
        // The other cluster shares the credentials of a context, but not its id.
        load.context.resolved.cluster_id = None;
        sides.push(Side::new(load, format!("{name}-base"), None, agents));
    }

    let default = if is_judged(arguments) {
        RUNS_MIN as u32
    } else {
        1
    };
    let rounds = arguments.repeat.unwrap_or(default).max(1);
    let reruns = if is_judged(arguments) {
        arguments.reruns
    } else {
        0
    };
    let runs_max = rounds.saturating_mul(reruns.saturating_add(1));

    for side in alternate(sides.len(), rounds) {
        sides[side].run(&arguments.output, runs_max, signals)?;
        if is_interrupted(&sides) {
            break;
        }
        if is_judged(arguments) {
            check_workloads(&sides, promotion)?;
        }
    }

    for side in &mut sides {
        link_repeats(&mut side.results, &side.dirs)?;
    }
    Ok(sides)
}

/// Fails as soon as a run shows that the comparison would be between different workloads.
fn check_workloads(sides: &[Side<'_>], promotion: Option<&Promotion>) -> Result<(), BenchError> {
    let base = promotion.map(|promotion| promotion.results.as_slice());
    let base = base.or(sides.get(1).map(|side| side.results.as_slice()));
    require_one_workload(
        &[
            ("base", base.unwrap_or_default()),
            ("candidate", &sides[0].results),
        ],
        "use the same options and topic layout on both sides, or pass the stored results to `chronik-bench compare --force`",
    )
}

/// Returns the side indexes in run order. Machine performance drifts, so the sides alternate, also in which goes first.
fn alternate(sides: usize, rounds: u32) -> impl Iterator<Item = usize> {
    (0..rounds.max(1)).flat_map(move |round| {
        (0..sides).map(move |turn| match round % 2 {
            0 => turn,
            _ => sides - 1 - turn,
        })
    })
}

impl<'a> Side<'a> {
    fn new(
        load: LoadArguments,
        name: String,
        slo: Option<&'a Slo>,
        agents: &'a AgentsArguments,
    ) -> Self {
        Self {
            load,
            name,
            slo,
            agents,
            results: Vec::new(),
            dirs: Vec::new(),
        }
    }

    /// Runs all parts of the load once, unless interrupted. The command may do that `runs_max` times.
    fn run(
        &mut self,
        output: &OutputArguments,
        runs_max: u32,
        signals: &Signals,
    ) -> Result<(), BenchError> {
        let parts = parts(&self.load)?;
        let demands: Vec<Demand> = parts
            .iter()
            .map(|part| Demand::estimate(&part.plan, runs_max))
            .collect();

        for mut part in parts {
            part.plan.command_demands.clone_from(&demands);
            let output = OutputArguments {
                name: part.name(&self.name),
                ..output.clone()
            };
            let mut done = if self.agents.addresses.is_empty() {
                run_plan(&part.plan, &output, None, signals)?
            } else {
                distributed::run(self.agents, &part.plan, &output, signals)?
            };
            if let Some(slo) = self.slo {
                apply_slo(slo, &mut done)?;
            }

            publish(&done, &output)?;
            self.results.push(done.result);
            self.dirs.push(done.dir);
            if self.is_interrupted() {
                break;
            }
        }
        Ok(())
    }

    fn is_interrupted(&self) -> bool {
        self.results.iter().any(BenchResult::is_interrupted)
    }

    /// Returns the worst verdict of all runs.
    fn exit(&self) -> Exit {
        let verdicts = self.results.iter();
        verdicts
            .filter_map(|result| result.verdict.exit)
            .fold(Exit::Pass, Exit::worst)
    }
}

fn is_interrupted(sides: &[Side<'_>]) -> bool {
    sides.iter().any(Side::is_interrupted)
}

fn exit_of(sides: &[Side<'_>]) -> Exit {
    sides.iter().map(Side::exit).fold(Exit::Pass, Exit::worst)
}

/// Lists all results of the command in each of them.
fn link_repeats(results: &mut [BenchResult], dirs: &[PathBuf]) -> Result<(), BenchError> {
    if results.len() < 2 {
        return Ok(());
    }

    let names = dirs.iter().filter_map(|dir| dir.file_name());
    let names: Vec<String> = names
        .map(|name| name.to_string_lossy().into_owned())
        .collect();
    for (result, dir) in results.iter_mut().zip(dirs) {
        result.repeats.clone_from(&names);
        store::write_result(&dir.join("result.json"), result)?;
    }

    Ok(())
}

/// Compares with a baseline or with the other side, and reruns before reporting a regression.
fn judge_sides(
    arguments: &RunArguments,
    mut sides: Vec<Side<'_>>,
    promotion: Option<Promotion>,
    signals: &Signals,
) -> Result<Exit, BenchError> {
    let mut gates: Gates = arguments.fail_on.parse()?;
    let mut base = results_of_others(&mut sides);
    if let Some(promotion) = promotion {
        gates = gates.below(promotion.maximum_per_second);
        base = promotion.results;
    }

    let results = &sides[0].results;
    let mut comparison = compare(&base, results, None, &gates);
    let reruns = match comparison.exit {
        Exit::Inconclusive => arguments.reruns,
        _ => 0,
    };
    for _ in 0..reruns {
        output::note("over the threshold: measuring again");
        let mut again = run_sides(arguments, None, None, signals)?;
        if is_interrupted(&again) {
            return Ok(exit_of(&again));
        }
        base.append(&mut results_of_others(&mut again));
        comparison = compare(&base, results, Some(&again[0].results), &gates);
        // A single rerun that does not confirm the regression is enough to reject it.
        if comparison.exit != Exit::Fail {
            break;
        }
    }

    super::compare::print(&comparison);
    Ok(comparison.exit)
}

/// Takes the results of the cluster that this one is compared with.
fn results_of_others(sides: &mut Vec<Side<'_>>) -> Vec<BenchResult> {
    sides.drain(1..).flat_map(|side| side.results).collect()
}

/// One of the loads that a mode consists of; most consist of one.
pub(crate) struct Part {
    pub(crate) name: Option<&'static str>,
    pub(crate) plan: Plan,
}

impl Part {
    /// Returns the name of this part's result.
    pub(crate) fn name(&self, whole: &str) -> String {
        match self.name {
            Some(part) => format!("{whole}-{part}"),
            None => whole.to_owned(),
        }
    }
}

/// The loads to run one after the other.
pub(crate) fn parts(load: &LoadArguments) -> Result<Vec<Part>, BenchError> {
    match load.mode {
        Mode::Backlog => backlog::parts(load),
        _ => Ok(vec![Part {
            name: None,
            plan: Plan::of(load)?,
        }]),
    }
}

/// A result and where it is stored.
pub(crate) struct FinishedRun {
    pub(crate) result: BenchResult,
    pub(crate) dir: PathBuf,
}

impl FinishedRun {
    /// Stores the result and its reports again, after a change.
    pub(crate) fn save(&self) -> Result<(), BenchError> {
        store::write_result(&self.dir.join("result.json"), &self.result)?;
        report::write(&self.dir, &[])
    }
}

/// Records a missed goal in the verdict.
fn apply_slo(slo: &Slo, done: &mut FinishedRun) -> Result<(), BenchError> {
    let missed = slo.missed(&done.result);
    if missed.is_empty() {
        return Ok(());
    }

    let verdict = &mut done.result.verdict;
    let exit = verdict.exit.unwrap_or(Exit::Pass).worst(Exit::Fail);
    verdict.exit = Some(exit);
    verdict.code = exit.code();
    verdict
        .reasons
        .extend(missed.into_iter().map(|reason| format!("goal: {reason}")));
    done.save()
}

/// Runs one load and stores its result.
pub(crate) fn run_plan(
    plan: &Plan,
    output: &OutputArguments,
    software: Option<&str>,
    signals: &Signals,
) -> Result<FinishedRun, BenchError> {
    let owned_plan = plan.clone();
    let (cluster, cluster_id) = signals.run_interruptible(move || {
        let cluster = Cluster::connect(&owned_plan.bootstrap, &owned_plan.client)?;
        let id = cluster.id();
        Ok((cluster, id))
    })?;
    let topics = safety::prepare_load(plan, &cluster, signals)?;

    let label = Label {
        name: &output.name,
        software,
        cluster_id,
        calibration: Calibration::find(&output.out, &plan.size),
    };

    let progress = Progress::new(output.progress(), &title(plan), expected(plan), signals)?;
    let mut sink = RunSink {
        plan,
        topics: &topics,
        label: &label,
        store: Store::create(&output.out, &output.name, wall_now())?,
        progress,
    };

    let context = LoadContext {
        cluster: &cluster,
        topics: &topics,
        signals,
    };
    let measurement = load::execute(plan, &context, &mut sink)?;
    sink.progress.finish();

    let mut result = sink.summarize(&measurement);
    if let Some(reason) = signals.abort_reason() {
        result.verdict.reasons.push(format!("stopped: {reason}"));
    }
    sink.store.result(&result)?;
    report::write(sink.store.dir(), &[])?;
    if output.csv {
        report::write_csv(sink.store.dir())?;
    }

    Ok(FinishedRun {
        result,
        dir: sink.store.dir().to_path_buf(),
    })
}

/// Prints or writes a result according to the output arguments, and says where its report is.
pub(crate) fn publish(done: &FinishedRun, output: &OutputArguments) -> Result<(), BenchError> {
    let result = &done.result;
    let wrote = format!("wrote {}", done.dir.join("report.html").display());
    match output.json.as_deref().map(|path| (path, path.to_str())) {
        Some((_, Some("-"))) => {
            let text = serde_json::to_string_pretty(result).expect("a result is plain data");
            output::line(&text);
            // Standard output holds only JSON.
            output::note(&wrote);
            return Ok(());
        }
        Some((path, _)) => store::write_result(path, result)?,
        None => {}
    }

    output::print_summary(result);
    output::line(&wrote);
    Ok(())
}

/// Sends the events of a load to both the result store and the progress display.
struct RunSink<'a> {
    plan: &'a Plan,
    topics: &'a [TopicLayout],
    label: &'a Label<'a>,
    store: Store,
    progress: Progress,
}

impl RunSink<'_> {
    fn summarize(&self, measurement: &Measurement) -> BenchResult {
        summary::summarize(self.plan, self.topics, measurement, self.label)
    }
}

impl Sink for RunSink<'_> {
    fn phase(&mut self, phase: &str) {
        self.progress.phase(phase);
    }

    fn interval(&mut self, interval: &Interval, row: &Row) {
        self.store.interval(interval, row);
        self.progress.row(row);
    }

    fn host(&mut self, row: &HostRow) {
        self.store.host(row);
        self.progress.host(row);
    }

    fn checkpoint(&mut self, so_far: &Measurement) {
        let result = self.summarize(so_far);
        self.store.checkpoint(&result);
    }

    fn snapshot(&mut self, so_far: &Measurement) {
        self.checkpoint(so_far);
        let message = match report::write(self.store.dir(), &[]) {
            Ok(()) => format!("snapshot in {}", self.store.dir().display()),
            Err(failed) => format!("no snapshot: {failed}"),
        };
        self.progress.remark(&message);
    }
}

/// Describes the load for the progress display.
fn title(plan: &Plan) -> String {
    format!(
        "{} at {}",
        summary::workload(plan).load(),
        plan.bootstrap.split(',').next().unwrap_or_default()
    )
}

fn expected(plan: &Plan) -> Option<Duration> {
    match (plan.warmup, plan.messages) {
        (Warmup::Fixed(warmup), None) => Some(warmup + plan.duration),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sides_alternate_their_order() {
        let turns = |sides, rounds| alternate(sides, rounds).collect::<Vec<usize>>();
        assert_eq!(turns(2, 3), [0, 1, 1, 0, 0, 1]);
        assert_eq!(turns(1, 2), [0, 0]);
        assert_eq!(turns(1, 0), [0]);
    }
}
