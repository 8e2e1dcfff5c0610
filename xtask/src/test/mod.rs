//! The checks and tests that every change must pass, cheapest first, and with `--full` the long ones.
//!
//! Cargo only builds here. The test binaries are run directly, because they need different numbers of threads.

mod build;
mod phases;
mod results;

use std::path::Path;
use std::process::Command;
use std::thread;

use clap::Args;
use xtask::{XtaskError, output, step, target_dir};

use self::build::TestBinary;
use self::phases::Phases;
use self::results::Results;
use crate::audit::{self, Advisories};
use crate::{Outcome, fuzz, setup};

/// The simulator target only exists with this feature.
pub(crate) const SIMULATOR: &str = "chronik-core/plant";
const FUZZ_SECONDS: u32 = 15;
/// An integration test mostly waits for the processes that it has started, so several of them share a core.
const INTEGRATION_TESTS_PER_CORE: usize = 2;
/// Each integration test has a cluster, and all of them fsync to one disk.
const INTEGRATION_THREADS_MAX: usize = 16;
/// Above this, a node takes no more replicas. Above 90 %, its cluster is also unhealthy.
const DISK_FULL_PERCENT: u64 = 83;

const NO_NETWORKS: &str = "\n\
    !! This machine has no /dev/net/tun: network faults were NOT tested.\n";
const NO_DISKS: &str = "\n\
    !! Without root and loop devices power cuts were NOT tested, nor that a killed chronik-chaos leaves no mount.\n";

#[derive(Args)]
#[command(after_help = "Examples:
  cargo xtask test                 what every change must pass
  cargo xtask test --full          also the long tests, fuzzing and the dependency audit
  cargo xtask test ctl::raft       only the tests whose name contains this, long ones included")]
pub(crate) struct Options {
    /// Run only the tests whose name contains one of these texts, and no lints
    #[arg(conflicts_with = "full", value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Also run the long integration tests, the fuzz targets and cargo-deny
    #[arg(long)]
    full: bool,
    /// Number of integration tests that run at once; by default two per core, and at most 16
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    threads: Option<u16>,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let mut phases = Phases::default();
    let mut results = Results::default();
    let outcome = run_phases(options, &mut phases, &mut results);

    // A CI system often keeps only the end of the output, so the summaries come last, also after a failure.
    results.print_slowest();
    phases.print();
    results.print_failures();
    outcome?;

    if !Path::new("/dev/net/tun").exists() {
        output::line(NO_NETWORKS);
    }
    if !Path::new("/dev/loop-control").exists() || !rustix::process::getuid().is_root() {
        output::line(NO_DISKS);
    }
    output::line(&results.summary());
    Ok(())
}

fn run_phases(options: &Options, phases: &mut Phases, results: &mut Results) -> Outcome {
    phases.time("install packages", || {
        setup::install_missing(setup::TO_TEST)
    })?;
    if options.patterns.is_empty() {
        phases.time("format", check_format)?;
        phases.time("fuzz lock file", check_fuzz_lock)?;
        phases.time("clippy", run_clippy)?;
    }

    let mut binaries = phases.time("build programs and tests", build::programs_and_tests)?;
    binaries.extend(phases.time("build simulator", build::simulator)?);
    if options.full {
        phases.time("build chaos server", build::chaos_server)?;
    }

    if options.patterns.is_empty() {
        check_disk_space()?;
    }
    if let Err(failure) = run_tests(options, &binaries, phases, results) {
        // A disk that has filled up in the meantime is the better explanation.
        check_disk_space()?;
        return Err(failure);
    }
    if !options.patterns.is_empty() && results.is_empty() {
        return Err(XtaskError::Refused(format!(
            "no test name contains `{}`; list them with: cargo test --workspace -- --list",
            options.patterns.join("` or `")
        )));
    }

    if options.full {
        let fuzzing = fuzz::Options {
            seconds: FUZZ_SECONDS,
            targets: Vec::new(),
        };
        phases.time("fuzz", || fuzz::run(&fuzzing))?;
        phases.time("dependency audit", || audit::run(Advisories::IfReachable))?;
    }
    Ok(())
}

/// The nodes of the tests keep their data in the build directory. If its disk is nearly full, every test that waits for
/// a healthy cluster runs into its timeout.
fn check_disk_space() -> Outcome {
    let dir = target_dir();
    let Ok(disk) = rustix::fs::statvfs(&dir) else {
        return Ok(());
    };

    let used = disk.f_blocks.saturating_sub(disk.f_bfree);
    let used_percent = used * 100 / (used + disk.f_bavail).max(1);
    if used_percent <= DISK_FULL_PERCENT {
        return Ok(());
    }
    Err(XtaskError::Refused(format!(
        "the disk of {} is {used_percent} % full, so the clusters of the tests are unhealthy or move no replicas; \
         free some space, or set CARGO_TARGET_DIR to another disk",
        dir.display()
    )))
}

/// Runs every binary, also after one has failed, and returns the first failure.
fn run_tests(
    options: &Options,
    binaries: &[TestBinary],
    phases: &mut Phases,
    results: &mut Results,
) -> Outcome {
    let mut binaries = Vec::from_iter(binaries);
    binaries.sort_by_key(|binary| binary.is_integration_suite());

    let mut outcome = Ok(());
    for binary in binaries {
        let phase = if binary.is_integration_suite() {
            "integration tests"
        } else if binary.is_simulator() {
            "simulator"
        } else {
            "unit and property tests"
        };
        let mut command = test_command(options, binary);
        let ran = phases.time(phase, || {
            step::run_watched(&binary.title(), &mut command, |line| {
                results.add_line(binary.package(), line);
            })
        });
        outcome = outcome.and(ran);
    }

    if options.patterns.is_empty() {
        let mut command = step::cargo(&["test", "--workspace", "--locked", "--doc"]);
        let ran = phases.time("documentation tests", || {
            step::run_watched("documentation tests", &mut command, |line| {
                results.add_line("documentation", line);
            })
        });
        outcome = outcome.and(ran);
    }
    outcome
}

fn test_command(options: &Options, binary: &TestBinary) -> Command {
    let mut command = binary.command();
    command.args(&options.patterns);

    // The test harness reports times only with an unstable option. The pinned toolchain keeps it from changing.
    command
        .env("RUSTC_BOOTSTRAP", "1")
        .args(["-Zunstable-options", "--report-time"]);

    // The long tests are marked `#[ignore = "full: <reason>"]`.
    if options.full || !options.patterns.is_empty() {
        command.arg("--include-ignored");
    }
    if options.full {
        // They are a step of their own in the nightly tier.
        command.args(["--skip", "applications::"]);
    }

    if binary.is_integration_suite() {
        // Without this variable, the tests call Cargo to make sure that the programs are up to date.
        let prebuilt = if options.full {
            "programs,chaos-server"
        } else {
            "programs"
        };
        command.env("CHRONIK_TEST_PREBUILT", prebuilt);
        command.arg(format!("--test-threads={}", integration_threads(options)));
    }
    command
}

fn integration_threads(options: &Options) -> usize {
    if let Some(threads) = options.threads {
        return threads.into();
    }
    let cores = thread::available_parallelism().map_or(1, usize::from);
    (cores * INTEGRATION_TESTS_PER_CORE).min(INTEGRATION_THREADS_MAX)
}

fn run_clippy() -> Outcome {
    let mut clippy = step::cargo(&["clippy", "--workspace", "--all-targets", "--locked"]);
    clippy.args(["--features", SIMULATOR, "--", "-D", "warnings"]);
    step::run("clippy", &mut clippy)
}

fn check_format() -> Outcome {
    let mut workspace = step::cargo(&["fmt", "--all", "--check"]);
    step::run("format", &mut workspace)?;

    let mut fuzz_targets = step::cargo(&["fmt", "--check"]);
    fuzz_targets.args(["--manifest-path", "tests/fuzz/Cargo.toml"]);
    step::run("format of the fuzz targets", &mut fuzz_targets)
}

/// The fuzz targets are a separate package, with a lock file that nothing else updates: report an outdated one now, not
/// when they are built.
fn check_fuzz_lock() -> Outcome {
    let mut tree = step::cargo(&["tree", "--locked", "--depth", "0", "--manifest-path"]);
    step::run(
        "lock file of the fuzz targets (`cargo metadata` in tests/fuzz updates it)",
        tree.arg("tests/fuzz/Cargo.toml"),
    )
}
