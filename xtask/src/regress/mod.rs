//! Runs a regression tier: a table of steps that start the existing tools, with one report.

mod history;
mod json_lines;
mod report;
mod runner;
mod state;
mod steps;
#[cfg(test)]
mod tests;

use std::hash::{DefaultHasher, Hasher};
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;
use std::{env, fs, thread};

use chronik_report::format_duration;
use clap::Args;
use xtask::{XtaskError, output, step, target_dir, workspace_dir};

use self::runner::Runner;
use self::state::{Plan, State};
use self::steps::{STEPS, Tier};
use crate::{Outcome, setup};

#[derive(Args)]
#[command(after_help = "Examples:
  cargo xtask regress --tier nightly --list
  cargo xtask regress --tier nightly --only chaos-pr
  cargo xtask regress --tier weekly
  cargo xtask regress --tier soak --scale 0.05
  cargo xtask regress --resume .chronik/regress/20261226T020000Z-nightly")]
pub(crate) struct Options {
    /// The tier to run [default: pr]
    #[arg(long)]
    tier: Option<Tier>,
    /// Continue an interrupted run; finished steps are not repeated
    #[arg(long, value_name = "DIR", conflicts_with = "list")]
    resume: Option<PathBuf>,
    /// Run only these steps, and the builds that they need
    #[arg(long, value_name = "STEP,..")]
    only: Option<String>,
    /// Multiply the duration of fuzzing, simulation and the soak by this factor; below 1, also run only this share of
    /// the chaos scenarios and mutants [default: 1]
    #[arg(long, value_name = "F", value_parser = parse_scale)]
    scale: Option<f64>,
    /// A chronik-server to test instead of this checkout's release build
    #[arg(long, value_name = "PATH", conflicts_with = "resume")]
    server: Option<PathBuf>,
    /// A shell command to run unless every step passed; $REGRESS_DIR names the result directory
    #[arg(long, value_name = "COMMAND")]
    notify: Option<String>,
    /// Print the steps with their time limits and commands, and run nothing
    #[arg(long)]
    list: bool,
}

pub(crate) fn run(options: &Options) -> Outcome {
    if options.list {
        let plan = create_plan(options)?;
        for step in steps::select(STEPS, plan.tier, plan.only.as_deref())? {
            let limit = format_duration(step.time_limit(plan.scale));
            let command = step.command_line(&plan, &target_dir(), Path::new("OUT"));
            output::line(&format!("{:<22} {limit:<12} {command}", step.name));
        }
        return Ok(());
    }

    let root = workspace_dir().join(".chronik/regress");
    let state = match &options.resume {
        Some(dir) => {
            let dir = path::absolute(dir).map_err(XtaskError::file("find", dir))?;
            let state = State::resume(&dir, &describe_checkout()?)?;
            check_same_options(options, state.plan())?;
            state
        }
        None => {
            let plan = create_plan(options)?;
            State::create(&root.join(&plan.id), plan)?
        }
    };

    // Here and not in a step, which has no terminal for the password of sudo.
    setup::install_missing(&setup::for_all_tests())?;
    if matches!(state.plan().tier, Tier::Nightly | Tier::Weekly) && state.plan().only.is_none() {
        setup::install_missing(setup::TO_RUN_CLIENT_SUITES)?;
        setup::install_missing(setup::TO_MEASURE_COVERAGE)?;
        setup::install_missing(setup::TO_PACKAGE)?;
        setup::install_missing(setup::TO_VERIFY)?;
    }

    let runner = Runner {
        table: STEPS,
        target_dir: target_dir(),
        history: root.join("history.jsonl"),
        notify: options.notify.clone(),
        debugger: "gdb -batch -nx -ex 'thread apply all bt' -p",
    };
    runner.run(state)
}

/// Checks the options, so that a mistake leaves no result directory behind.
fn create_plan(options: &Options) -> Result<Plan, XtaskError> {
    let tier = options.tier.unwrap_or(Tier::Pr);
    steps::select(STEPS, tier, options.only.as_deref())?;
    Ok(Plan {
        id: format!("{}-{tier}", timestamp()),
        tier,
        only: options.only.clone(),
        scale: options.scale.unwrap_or(1.0),
        server: options
            .server
            .as_ref()
            .map(|path| fs::canonicalize(path).map_err(XtaskError::file("find", path)))
            .transpose()?,
        checkout: describe_checkout()?,
        machine: describe_machine(),
    })
}

fn parse_scale(text: &str) -> Result<f64, &'static str> {
    let scale = text.parse().ok();
    scale
        .filter(|scale| (0.001..=100.0).contains(scale))
        .ok_or("expected a number from 0.001 to 100")
}

fn check_same_options(options: &Options, plan: &Plan) -> Outcome {
    if options.tier.is_none_or(|tier| tier == plan.tier)
        && options.scale.is_none_or(|scale| scale == plan.scale)
        && (options.only.is_none() || options.only == plan.only)
    {
        return Ok(());
    }
    Err(XtaskError::Refused(format!(
        "{} was started with other options; resume it without --tier, --only and --scale",
        plan.id
    )))
}

/// The commit, and a digest of uncommitted changes: the steps that call cargo compile the checkout as it is.
fn describe_checkout() -> Result<String, XtaskError> {
    let git = |arguments: &[&str]| {
        let mut git = Command::new("git");
        step::capture("git", git.current_dir(workspace_dir()).args(arguments))
    };
    if !workspace_dir().join(".git").exists() {
        return Ok("no-commit".to_owned());
    }

    let commit = git(&["rev-parse", "--short=10", "HEAD"])?;
    // Editing a document does not prevent resuming.
    let changes = git(&["diff", "HEAD", "--", "*.rs", "*.toml", "*.lock", "*.proto"])?;
    Ok(match changes.as_str() {
        "" => commit.trim().to_owned(),
        _ => format!("{}+{}", commit.trim(), digest(changes.as_bytes())),
    })
}

fn describe_machine() -> String {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let cpu_info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu_info
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(": "))
        .map_or(env::consts::ARCH, |(_, model)| model);
    format!("{cores} cores of {model}")
}

#[expect(clippy::disallowed_methods, reason = "wall time enters the run here")]
fn timestamp() -> String {
    let time = humantime::format_rfc3339_seconds(SystemTime::now());
    time.to_string().replace(['-', ':'], "")
}

/// Stable for one compiler version, which is enough: another compiler builds other binaries.
fn digest(bytes: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    format!("{:016x}", hasher.finish())
}
