//! Builds the programs and runs the tests: those of the default run, those that concern a change, or all of them.
//!
//! Cargo only builds here. Each test then runs in a process of its own, so that it can have a time limit.

mod areas;
mod attempt;
mod build;
mod results;
mod runner;
mod selection;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::{env, fs, thread};

use clap::Args;
use xtask::{XtaskError, output, step, target_dir, test_log};

use self::build::{Builder, Kind, Test};
use self::results::{FlakyTests, TestResult};
use self::runner::{Runner, SHORT_TEST_LIMIT};
use self::selection::{DefaultTests, Selection};
use crate::audit::{self, Advisories};
use crate::phases::Phases;
use crate::times::Times;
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
/// The seed of the property tests and of all other random choices of a test, except with `--strict`.
const FIXED_SEED: u64 = 1;

#[derive(Args)]
#[command(after_help = "Examples:
  cargo xtask test                   the unit tests, the simulator, and one integration test of each capability
  cargo xtask test --changed         the tests that concern your uncommitted changes
  cargo xtask test --changed=main    the tests that concern the changes of your branch
  cargo xtask test ctl::raft         the tests whose name contains this, long ones included
  cargo xtask test --full            all tests, fuzzing and the dependency audit")]
pub(crate) struct Options {
    /// Run the tests whose name contains one of these texts
    #[arg(conflicts_with_all = ["full", "changed"], value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Run the unit tests of the changed packages and their dependents, and the short integration tests of the changed areas
    #[arg(long, value_name = "SINCE", conflicts_with = "full")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// Run all tests, then the fuzz targets and cargo-deny; implies --strict
    #[arg(long)]
    full: bool,
    /// Draw a new seed, and fail if a test is flaky
    #[arg(long)]
    strict: bool,
    /// Print the names of the chosen tests instead of running them
    #[arg(long)]
    list: bool,
    /// Number of integration tests that run at once; by default two per core, and at most 16
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    threads: Option<u16>,
}

impl Options {
    fn is_strict(&self) -> bool {
        self.strict || self.full
    }
}

/// What a run has found out so far. It is printed also if a later phase fails.
#[derive(Default)]
struct Progress {
    phases: Phases,
    results: Vec<TestResult>,
    not_chosen: usize,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let selection = select(options)?;
    let mut progress = Progress::default();
    let outcome = run_phases(options, &selection, &mut progress);
    let has_failed_before_any_test = outcome.is_err() && progress.results.is_empty();
    if options.list || has_failed_before_any_test {
        return outcome;
    }

    // A CI system often keeps only the end of the output, so the summaries come last, also after a failure.
    results::print_slowest(&progress.results);
    progress.phases.print();
    results::print_skipped(&progress.results);
    results::print_failures(&progress.results);
    outcome.and(record_times(&progress))?;

    let flaky_tests = if options.is_strict() {
        FlakyTests::Refused
    } else {
        FlakyTests::Tolerated
    };
    let conclusion = results::conclude(&progress.results, progress.not_chosen, flaky_tests);
    if conclusion.is_err() {
        // A disk that has filled up in the meantime is the better explanation.
        check_disk_space()?;
    }
    conclusion
}

fn select(options: &Options) -> Result<Selection, XtaskError> {
    if options.full {
        return Ok(Selection::Full);
    }
    if !options.patterns.is_empty() {
        return Ok(Selection::Matching(options.patterns.clone()));
    }
    let Some(revision) = &options.changed else {
        return Ok(Selection::Default);
    };

    let files = areas::list_changed_files(revision)?;
    if files.is_empty() {
        return Err(XtaskError::Refused(format!(
            "no file has changed since {revision}; name an earlier commit, as in --changed={revision}~1"
        )));
    }
    Ok(Selection::Changed(files))
}

fn run_phases(options: &Options, selection: &Selection, progress: &mut Progress) -> Outcome {
    // Before the build, so that a password prompt or a refusal comes while the user is still watching.
    let is_full_run = options.full && !options.list;
    progress.phases.time("install packages", || {
        if is_full_run {
            setup::install_missing(&setup::for_all_tests())
        } else {
            setup::install_missing(&[setup::TO_BUILD, setup::TO_TEST].concat())
        }
    })?;
    check_disk_space()?;

    let builder = Builder {
        uses_jemalloc: is_full_run,
    };
    let phases = &mut progress.phases;
    let mut tests = phases.time("build programs and tests", || {
        builder.build_programs_and_tests()
    })?;
    tests.extend(phases.time("build simulator", || builder.build_simulator())?);
    if is_full_run {
        phases.time("build chaos server", || builder.build_chaos_server())?;
    }

    let default = DefaultTests::read(&tests)?;
    let chosen = selection.choose(&tests, &default)?;
    progress.not_chosen = tests.len() - chosen.len();
    if options.list {
        for test in chosen {
            output::line(&test.id());
        }
        return Ok(());
    }

    let beyond_default = chosen.iter().filter(|test| !default.contains(test));
    let requirements = setup::for_tests(beyond_default.map(|test| test.name()));
    if let Err(error) = phases.time("install packages", || setup::install_missing(&requirements)) {
        // Few of the tests need these programs, and such a test fails with the name of the one that it misses.
        output::line(&format!(
            "
warning: some of the chosen tests may fail: {error}"
        ));
    }
    remove_abandoned_test_dirs();
    run_tests(
        options,
        &create_runner(options, selection)?,
        &chosen,
        progress,
    )?;

    if options.full {
        let fuzzing = fuzz::Options {
            seconds: FUZZ_SECONDS,
            targets: Vec::new(),
        };
        progress.phases.time("fuzz", || fuzz::run(&fuzzing))?;
        progress
            .phases
            .time("dependency audit", || audit::run(Advisories::IfReachable))?;
    }
    Ok(())
}

fn create_runner(options: &Options, selection: &Selection) -> Result<Runner, XtaskError> {
    let is_full = matches!(selection, Selection::Full);
    let seed = choose_seed(options.is_strict())?;
    output::line(&format!("\nThe tests run with CHRONIK_TEST_SEED={seed}."));

    // Without this variable, the tests call Cargo to make sure that the programs are up to date.
    let prebuilt = if is_full {
        "programs,chaos-server"
    } else {
        "programs"
    };
    let mut environment: Vec<(&str, OsString)> = vec![
        ("CHRONIK_TEST_PREBUILT", prebuilt.into()),
        ("CHRONIK_TEST_SEED", seed.to_string().into()),
        ("PROPTEST_RNG_SEED", seed.to_string().into()),
    ];
    if matches!(selection, Selection::Default) {
        environment.push(("PATH", setup::hide_programs_of_other_tests()?));
    }

    Ok(Runner {
        log_dir: step::work_dir("test-logs")?,
        short_test_limit: SHORT_TEST_LIMIT,
        environment,
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "xtask has no configuration module"
)]
fn choose_seed(is_strict: bool) -> Result<u64, XtaskError> {
    if let Ok(given) = env::var("CHRONIK_TEST_SEED") {
        return given.parse().map_err(|_| {
            XtaskError::Refused(format!(
                "CHRONIK_TEST_SEED is `{given}`, but must be a whole number"
            ))
        });
    }
    if is_strict {
        return Ok(RandomState::new().hash_one(()) >> 32);
    }
    Ok(FIXED_SEED)
}

fn run_tests(
    options: &Options,
    runner: &Runner,
    chosen: &[&Test],
    progress: &mut Progress,
) -> Outcome {
    let times = Times::read();
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let integration_threads = match options.threads {
        Some(threads) => threads.into(),
        None => (cores * INTEGRATION_TESTS_PER_CORE).min(INTEGRATION_THREADS_MAX),
    };

    for (kind, phase, threads) in [
        (Kind::Unit, "unit and property tests", cores),
        (Kind::Simulator, "simulator", cores),
        (Kind::Integration, "integration tests", integration_threads),
    ] {
        let mut tests = chosen.to_vec();
        tests.retain(|test| test.kind() == kind);
        if tests.is_empty() {
            continue;
        }

        // If the slowest test started last, the other cores would wait for it.
        tests.sort_by_cached_key(|test| Reverse(times.get(&test.id())));
        output::heading(phase);
        let results = progress
            .phases
            .time(phase, || runner.run_all(&tests, threads))?;
        progress.results.extend(results);
    }

    if progress.results.iter().any(TestResult::allows_rerun) {
        progress.phases.time("reruns", || {
            runner.rerun_failed(chosen, &mut progress.results)
        })?;
    }
    Ok(())
}

fn record_times(progress: &Progress) -> Outcome {
    let mut times = Times::read();
    for result in &progress.results {
        times.set(result.id().to_owned(), result.elapsed());
    }
    times.write()?;
    progress.phases.record()?;

    output::line(&format!(
        "\nThe times are kept in {}, and the output of each test in {}.",
        Times::path().display(),
        target_dir().join("test-logs").display()
    ));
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

/// A test that is killed cannot remove its directories, and a node's directory takes hundreds of megabytes.
fn remove_abandoned_test_dirs() {
    for entry in fs::read_dir(target_dir().join("tmp"))
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(test_log::DIR_PREFIX) else {
            continue;
        };
        let (pid, _) = rest.split_once('-').unwrap_or_default();
        if !Path::new("/proc").join(pid).exists() {
            _ = fs::remove_dir_all(entry.path());
        }
    }
}
