//! Starts one run in its own Linux namespaces, waits for it and checks it; shared by `run`, `replay`, `fuzz`,
//! `shrink` and `compare`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use chronik_local::{find_server, kafka, wait};

use super::CommandError;
use crate::cli::{RunOptions, TargetName};
use crate::cluster::{AttachError, Attachment, TargetKind};
use crate::contain::enter::{Janitor, start_stage};
use crate::report;
use crate::run::Plan;
use crate::scenario::{Fault, Scenario};
use crate::schedule::Injection;
use crate::verdict::{Outcome, Status, Verdict, compute_verdict};
use crate::{output, seed};

/// Exceeds the sum of a run's own timeouts for recovery, the final reads and graceful shutdown.
const TEARDOWN_MAX: Duration = Duration::from_secs(12 * 60);
/// The time of an operator's commands and checks comes on top of a scenario's duration.
const OPERATOR_STEP_MAX: Duration = Duration::from_secs(60);

/// Builds the plan for running a scenario against one target with one seed.
pub(crate) fn plan(
    scenario: &Scenario,
    seed: Option<u64>,
    schedule: Option<Vec<Injection>>,
    options: &RunOptions,
) -> Result<Plan, CommandError> {
    let seed = match seed.unwrap_or(scenario.seed) {
        0 => seed::fresh(),
        seed => seed,
    };
    let libraries = scenario.workload.black_box.iter();
    let plan = Plan {
        scenario: Scenario {
            seed,
            ..scenario.clone()
        },
        seed,
        target: target(options)?,
        chronikctl: None,
        schedule,
        net: options.net,
        mutant: options.mutant,
        black_box_commands: libraries
            .map(|library| library.install())
            .collect::<Result<_, _>>()?,
        holds: false,
        keep_going: false,
        is_quiet: options.quiet,
    };

    if matches!(plan.target, TargetKind::Attached(_))
        && plan.scenario.workload.transactions.is_some()
    {
        return Err(CommandError::Usage(format!(
            "{} would leave topics and transactional ids in an attached cluster; use --target chronik or kafka",
            plan.scenario.name
        )));
    }

    apply_options(plan, options)
}

/// Sets the number of shards, finds the operator's `chronikctl`, and secures the cluster if the options, the scenario
/// or one of its faults asks for that, or says why it cannot be.
pub(super) fn apply_options(mut plan: Plan, options: &RunOptions) -> Result<Plan, CommandError> {
    // A replay gets here too, with the context of the stored run.
    if let TargetKind::Attached(attachment) = &plan.target
        && let Some(name) = &attachment.context
    {
        chronik_context::Target::confirm_change(name, options.confirm.as_deref())
            .map_err(|error| CommandError::Usage(error.to_string()))?;
    }

    let scenario = &mut plan.scenario;
    if let (Some(shards), TargetKind::Chronik { .. }) = (&options.shards, &plan.target) {
        scenario
            .cluster
            .settings
            .insert("node.shards".to_owned(), shards.clone());
    }

    let is_needed = scenario.faults().any(Fault::needs_security);
    scenario.cluster.secure |= options.secure || is_needed;

    if scenario.cluster.secure && matches!(plan.target, TargetKind::Attached(_)) {
        return Err(CommandError::Usage(format!(
            "{} cannot run secured: chronik-chaos secures only nodes that it starts; give an attached cluster's credentials with --client-config",
            scenario.name
        )));
    }

    if scenario.formation().is_some() && !plan.target.is_chronik() {
        return Err(CommandError::Usage(format!(
            "{} needs Chronik nodes that chronik-chaos starts; use --target chronik",
            scenario.name
        )));
    }
    if let TargetKind::Chronik { server } = &plan.target
        && scenario.has_operator()
        && (plan.chronikctl.is_none() || options.chronikctl.is_some())
    {
        plan.chronikctl = Some(find_chronikctl(server, options)?);
    }
    Ok(plan)
}

fn find_chronikctl(server: &Path, options: &RunOptions) -> Result<PathBuf, CommandError> {
    let candidates = match &options.chronikctl {
        Some(given) => vec![given.clone()],
        None => {
            let this_program = std::env::current_exe().map_err(CommandError::Processes)?;
            vec![
                server.with_file_name("chronikctl"),
                this_program.with_file_name("chronikctl"),
            ]
        }
    };

    let found = candidates
        .iter()
        .find_map(|path| fs::canonicalize(path).ok());
    found.ok_or_else(|| {
        CommandError::Usage(format!(
            "{} not found; pass the path of chronikctl with --chronikctl",
            candidates[0].display()
        ))
    })
}

/// Runs a plan in a new directory and checks its output.
pub(crate) fn launch(plan: &Plan, out: &Path) -> Result<(Verdict, PathBuf), CommandError> {
    if plan.scenario.soak.is_some() {
        let usage = "a soak runs alone and once: `chronik-chaos run soak`";
        return Err(CommandError::Usage(usage.into()));
    }
    let run_dir = create_run_dir(out, &format!("{}-{}", plan.scenario.name, plan.seed))?;
    execute(plan, &run_dir)?;
    let (verdict, timeline) =
        compute_verdict(&run_dir, plan.target.contract(), &plan.scenario.expect)?;
    report::write_all(&run_dir, plan, &verdict, &timeline)?;
    Ok((verdict, run_dir))
}

/// Runs a plan in an empty directory, and cleans up after it.
pub(super) fn execute(plan: &Plan, run_dir: &Path) -> Result<(), CommandError> {
    let scenario = run_dir.join("scenario.toml");
    fs::write(&scenario, plan.scenario.to_toml())
        .map_err(CommandError::file("write", &scenario))?;
    plan.write(run_dir)?;

    // The janitor process cleans up after the run; the stage process creates the namespaces and starts the worker.
    let janitor = Janitor::start(run_dir).map_err(CommandError::Processes)?;
    let stdin = if plan.holds {
        Stdio::inherit()
    } else {
        Stdio::null()
    };
    let status = start_stage(run_dir, stdin).and_then(|stage| await_exit(stage, plan));
    let cleaned = janitor.finish().map_err(CommandError::Processes)?;
    let status = status.map_err(CommandError::Processes)?;
    if !status.success() || !cleaned.success() {
        return Err(CommandError::NoResult(run_dir.to_owned()));
    }
    Ok(())
}

/// Waits for the run to end. Every phase has its own timeout; this one catches unforeseen hangs.
fn await_exit(mut stage: Child, plan: &Plan) -> io::Result<ExitStatus> {
    if plan.holds {
        return stage.wait();
    }

    let mut timeout = plan.scenario.duration.0 + plan.scenario.expect.final_max.0 + TEARDOWN_MAX;
    if plan.scenario.has_operator() {
        timeout += OPERATOR_STEP_MAX * plan.scenario.step.len() as u32;
    }
    let ended = wait::until("the end of the run", timeout, || {
        stage.try_wait().transpose()
    });
    ended.unwrap_or_else(|timed_out| {
        output::stderr_line(timed_out.to_string());
        stage.kill()?;
        stage.wait()
    })
}

/// Prints a one-line verdict and its evidence.
pub(crate) fn show(verdict: &Verdict, run_dir: &Path) {
    output::line(format!(
        "{:<13} {} on {}{}, seed {}: {} batches acknowledged, {} records read at the end, {} faults, longest gap {} ms, longest election {} ms, recovery {} ms",
        verdict.outcome.name().to_uppercase(),
        verdict.scenario,
        if verdict.secure { "secured " } else { "" },
        verdict.target,
        verdict.seed,
        verdict.acked_batches,
        verdict.final_records,
        verdict.injections.len(),
        verdict.gap_ms,
        verdict
            .election_ms
            .map_or("-".to_owned(), |ms| ms.to_string()),
        verdict
            .recovery_ms
            .map_or("?".to_owned(), |ms| ms.to_string()),
    ));

    if verdict.skipped_faults > 0 {
        output::line(format!(
            "  stopped at the first violation; {} faults were skipped",
            verdict.skipped_faults
        ));
    }

    show_anomalies(verdict);
    for missed in &verdict.liveness_failures {
        output::line(format!("  too slow: {missed}"));
    }
    for no_effect in &verdict.inconclusive_reasons {
        output::line(format!("  inconclusive: {no_effect}"));
    }

    if verdict.outcome == Outcome::Inconclusive {
        output::line(
            "  no violation was found, but this run proves nothing; repeat it on an idle machine or with a longer --duration",
        );
    }

    let count = |status: Status| {
        verdict
            .checks
            .iter()
            .filter(|check| check.status == status)
            .count()
    };

    if !verdict.checks.is_empty() {
        output::line(format!(
            "  checks: {} held, {} violated, {} with warnings, {} not checked in this run; the report lists them",
            count(Status::Held),
            count(Status::Violated),
            count(Status::Warning),
            count(Status::NotChecked)
        ));
    }

    output::line(format!("  {}", run_dir.join("report.html").display()));
}

/// Prints what each kind of anomaly means, with its first cases; violations come before warnings.
fn show_anomalies(verdict: &Verdict) {
    const CASES_MAX: usize = 3;

    let mut checks: Vec<_> = verdict
        .checks
        .iter()
        .filter(|check| verdict.totals.contains_key(&check.name))
        .collect();
    checks.sort_by_key(|check| check.status);

    for check in checks {
        output::line(format!("  {}", check.describe()));
        let mut cases: Vec<_> = verdict
            .violations
            .iter()
            .filter(|case| case.anomaly == check.name)
            .collect();
        cases.sort_by_key(|case| case.severity != "error");

        for case in cases.into_iter().take(CASES_MAX) {
            let place = case
                .partition
                .as_ref()
                .map_or_else(String::new, |partition| format!("{partition}: "));
            output::line(format!(
                "    {place}{} (history.jsonl, lines {:?})",
                case.detail, case.lines
            ));
        }
    }
}

/// The worst of several outcomes, as an exit code.
pub(crate) fn worst(outcomes: impl IntoIterator<Item = Outcome>) -> u8 {
    outcomes
        .into_iter()
        .max()
        .unwrap_or(Outcome::Pass)
        .exit_code()
}

pub(super) fn target(options: &RunOptions) -> Result<TargetKind, CommandError> {
    match &options.target {
        TargetName::Attach(text) => {
            let usage = |fault: AttachError| CommandError::Usage(output::chain(&fault));
            let mut found = Attachment::find(text).map_err(usage)?;
            if let Some(path) = options.client_config.clone().or(found.client_config.take()) {
                // `heal` and `replay` may run in another directory.
                found.client_config = Some(std::path::absolute(&path).map_err(CommandError::file("find", &path))?);
            }
            if let Some(name) = &options.context
                && *found.context.get_or_insert_with(|| name.clone()) != *name
            {
                return Err(CommandError::Usage(format!("{text} is for another context than {name}")));
            }

            // A mistake in the credentials is reported now, and not from inside the run.
            found.endpoint().map_err(usage)?;
            Ok(TargetKind::Attached(found))
        }
        _ if options.context.is_some() => Err(CommandError::Usage(
            "-c names an existing cluster; omit --target, or use `--target attach:FILE`".into(),
        )),
        _ if options.client_config.is_some() => Err(CommandError::Usage(
            "--client-config needs `--target attach:...`; use --secure for nodes that chronik-chaos starts".into(),
        )),
        TargetName::Kafka => Ok(TargetKind::Kafka {
            class_path: kafka::class_path()?,
        }),
        TargetName::Chronik => {
            let server = match &options.server {
                Some(server) => server.clone(),
                None => find_server().map_err(|error| CommandError::Usage(error.to_string()))?,
            };
            let server = fs::canonicalize(&server).map_err(|_| {
                CommandError::Usage(format!("{} not found; pass the path of chronik-server with --server", server.display()))
            })?;
            Ok(TargetKind::Chronik { server })
        }
    }
}

pub(super) fn create_run_dir(out: &Path, name: &str) -> Result<PathBuf, CommandError> {
    fs::create_dir_all(out).map_err(CommandError::file("create", out))?;
    let out = fs::canonicalize(out).map_err(CommandError::file("find", out))?;
    for number in 1.. {
        let name = if number == 1 {
            name.to_owned()
        } else {
            format!("{name}-{number}")
        };
        let path = out.join(name);
        match fs::create_dir(&path) {
            Ok(()) => return Ok(path),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(source) => return Err(CommandError::file("create", path)(source)),
        }
    }

    unreachable!("the loop returns at the first unused directory name")
}
