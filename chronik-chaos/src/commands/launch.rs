//! Starts one run, in its own Linux namespaces or on a deployed cluster,
//! waits for it and checks it; shared by `run`, `replay`, `fuzz`, `shrink` and `compare`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use chronik_local::{find_server, kafka, wait};

use super::CommandError;
use crate::cli::{DeployedTarget, RunOptions, TargetName};
use crate::cluster::{ATTACHED, Attachment, TargetKind};
use crate::contain::enter::{Janitor, start_stage};
use crate::report;
use crate::run::{Plan, run};
use crate::safety::{self, Admission, Refusal, SafetyOptions};
use crate::scenario::{Fault, NodeIds, Scenario};
use crate::schedule::Injection;
use crate::verdict::{Outcome, Status, Verdict, compute_verdict, name_contract};
use crate::{output, seed};

/// Exceeds the sum of a run's own timeouts for recovery, the final reads and graceful shutdown.
const TEARDOWN_MAX: Duration = Duration::from_secs(12 * 60);
/// The time of an operator's commands and checks comes on top of a scenario's duration.
const OPERATOR_STEP_MAX: Duration = Duration::from_secs(60);
const CANNOT_SECURE: &str = "cannot run secured: chronik-chaos secures only nodes that it starts; give a deployed cluster's credentials with -c or --client-config";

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
        safety: SafetyOptions::default(),
    };
    apply_options(plan, options)
}

/// Sets the number of shards, finds the operator's `chronikctl`, and secures the cluster if the options, the scenario
/// or one of its faults asks for that, or says why it cannot be.
pub(super) fn apply_options(mut plan: Plan, options: &RunOptions) -> Result<Plan, CommandError> {
    plan.safety = options.safety.clone();

    let scenario = &mut plan.scenario;
    if let (Some(shards), TargetKind::Chronik { .. }) = (&options.shards, &plan.target) {
        scenario
            .cluster
            .settings
            .insert("node.shards".to_owned(), shards.clone());
    }

    let is_needed = scenario.faults().any(Fault::needs_security);
    scenario.cluster.secure |= options.secure || is_needed;

    if let Some(attachment) = plan.target.attachment() {
        let ids = attachment.brokers.iter().map(|member| member.id).collect();
        scenario.adapt_builtin_targets(&NodeIds::new(ids));

        if scenario
            .soak
            .as_ref()
            .is_some_and(|soak| soak.aging.is_some())
        {
            let usage = "`[soak.aging]` needs nodes that chronik-chaos starts; remove it and `secure` from the scenario";
            return Err(CommandError::Usage(usage.into()));
        }
        if scenario.cluster.secure {
            return Err(CommandError::Usage(format!(
                "{} {CANNOT_SECURE}",
                scenario.name
            )));
        }
        let throttles_disks = scenario
            .soak
            .as_ref()
            .is_some_and(|soak| soak.disk_bytes_per_second.is_some());
        if throttles_disks || plan.mutant.is_some() {
            let usage = "--mutant and `disk_bytes_per_second` need nodes that chronik-chaos starts";
            return Err(CommandError::Usage(usage.into()));
        }

        // The cluster may be smaller than the scenario assumes.
        let cluster = &mut scenario.cluster;
        cluster.rf = cluster.rf.min(attachment.brokers.len() as u32);
        cluster.min_isr = cluster.min_isr.min(cluster.rf);
    } else if options.safety.dry_run || options.safety.abort_if.is_some() {
        let usage =
            "--dry-run and --abort-if are for a deployed cluster; name it with --target FILE";
        return Err(CommandError::Usage(usage.into()));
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
    let admission = admit(plan)?;
    let run_dir = create_run_dir(out, &format!("{}-{}", plan.scenario.name, plan.seed))?;
    execute(plan, &run_dir, admission)?;
    let (verdict, timeline) =
        compute_verdict(&run_dir, plan.target.contract(), &plan.scenario.expect)?;
    report::write_all(&run_dir, plan, &verdict, &timeline)?;
    Ok((verdict, run_dir))
}

/// Checks a plan against its deployed cluster, if it has one, and changes nothing.
pub(super) fn review(plan: &Plan) -> Result<Option<Admission>, CommandError> {
    let Some(attachment) = plan.target.attachment() else {
        return Ok(None);
    };
    if plan.holds {
        let usage = "the faults of a drill have no end, so it needs nodes that chronik-chaos starts; use `run` instead";
        return Err(CommandError::Usage(usage.into()));
    }

    let admission = safety::review(plan, attachment, plan.schedule_faults()?)?;
    if plan.safety.dry_run {
        output::line(&admission.summary);
    }
    Ok(Some(admission))
}

/// The only way to a run on a deployed cluster: reviews the plan, shows it, and obtains the user's consent.
pub(super) fn admit(plan: &Plan) -> Result<Option<Admission>, CommandError> {
    let admission = review(plan)?;
    if plan.safety.dry_run {
        return Err(CommandError::DryRun);
    }

    if let Some(admission) = &admission
        && let Some(attachment) = plan.target.attachment()
    {
        output::stderr_line(&admission.summary);
        plan.safety.consent.obtain(attachment, "Run this plan?")?;
    }
    Ok(admission)
}

/// Runs a plan in an empty directory, and cleans up after it.
pub(super) fn execute(
    plan: &Plan,
    run_dir: &Path,
    admission: Option<Admission>,
) -> Result<(), CommandError> {
    let scenario = run_dir.join("scenario.toml");
    fs::write(&scenario, plan.scenario.to_toml())
        .map_err(CommandError::file("write", &scenario))?;
    plan.write(run_dir)?;

    // The janitor process cleans up after the run; the stage process creates the namespaces and starts the worker.
    let janitor = Janitor::start(run_dir).map_err(CommandError::Processes)?;
    if admission.is_some() {
        let ran = run(plan, run_dir, admission);
        // A failed cleanup must not cost the verdict. The janitor has printed the cause.
        if !janitor.finish().map_err(CommandError::Cleanup)?.success() {
            output::stderr_line(
                "`chronik-chaos heal --target ...` removes what the run has left in the cluster",
            );
        }
        return Ok(ran?);
    }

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
        "{:<13} {} on {}{}, seed {}: {} acknowledged, {} read at the end, {}, longest gap {} ms, longest election {} ms, recovery {} ms",
        verdict.outcome.name().to_uppercase(),
        verdict.scenario,
        if verdict.secure { "secured " } else { "" },
        verdict.target,
        verdict.seed,
        output::count_noun(verdict.acked_batches, "batch"),
        output::count_noun(verdict.final_records, "record"),
        output::count_noun(verdict.injections.len() as u64, "fault"),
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
            "  stopped early; {} skipped",
            output::count_noun(verdict.skipped_faults as u64, "fault")
        ));
    }

    show_anomalies(verdict);
    for missed in &verdict.liveness_failures {
        output::line(format!("  too slow: {missed}"));
    }
    for no_effect in &verdict.inconclusive_reasons {
        output::line(format!("  inconclusive: {no_effect}"));
    }

    if verdict.outcome == Outcome::Inconclusive && verdict.target != ATTACHED {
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

    if verdict.target == ATTACHED
        && let Some(contract) = verdict.contract
    {
        output::line(format!("  checked against {}", name_contract(contract)));
    }
    if let Some(observed) = &verdict.all_topics {
        output::line(format!("  all topics: {observed}"));
    }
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
        TargetName::Attach(_) if options.secure => Err(CommandError::Usage(format!("this target {CANNOT_SECURE}"))),
        TargetName::Attach(text) => {
            let found = super::read_inventory(&DeployedTarget {
                target: Some(text.clone()),
                context: options.context.clone(),
                client_config: options.client_config.clone(),
                upload: options.upload,
            })?;
            let attachment = Attachment::discover(&found).map_err(Refusal::from)?;
            Ok(TargetKind::Attached(Box::new(attachment)))
        }
        _ if options.context.is_some() => Err(CommandError::Usage(
            "-c names an existing cluster; omit --target, or use `--target FILE`".into(),
        )),
        _ if options.client_config.is_some() => Err(CommandError::Usage(
            "--client-config needs `--target HOST:PORT`; use --secure for nodes that chronik-chaos starts".into(),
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
