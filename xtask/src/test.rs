//! The checks and tests that every change must pass, cheapest first, and with `--full` the long ones.

use std::path::Path;

use clap::Args;
use xtask::{XtaskError, output, step};

use crate::audit::{self, Advisories};
use crate::{Outcome, fuzz, setup};

/// Lines of each panic message that are repeated at the end of a failed run.
const PANIC_LINES: u32 = 10;
const FUZZ_SECONDS: u32 = 15;
/// The simulator target only exists with this feature.
pub(crate) const SIMULATOR: &str = "chronik-core/plant";

#[derive(Args)]
#[command(after_help = "Examples:
  cargo xtask test                 what every change must pass
  cargo xtask test --full          also the long tests, fuzzing and the dependency audit
  cargo xtask test ctl::raft       only the tests whose name contains this, long ones included")]
pub(crate) struct Options {
    /// Run only the tests whose name contains this text, and no lints
    #[arg(conflicts_with = "full")]
    pub(crate) pattern: Option<String>,
    /// Also run the long integration tests, the fuzz targets and cargo-deny
    #[arg(long)]
    pub(crate) full: bool,
}

/// Sums of the `test result:` lines.
#[derive(Default)]
struct Tally {
    passed: u64,
    failed: u64,
    ignored: u64,
}

pub(crate) fn run(options: &Options) -> Outcome {
    setup::install_missing(setup::TO_TEST)?;
    if options.pattern.is_none() {
        lint()?;
    }

    let tally = run_tests(options)?;
    if options.full {
        fuzz::run(&fuzz::Options {
            seconds: FUZZ_SECONDS,
            targets: Vec::new(),
        })?;
        audit::run(Advisories::IfReachable)?;
    }

    if !Path::new("/dev/net/tun").exists() {
        output::line(NO_NETWORKS);
    }
    if !Path::new("/dev/loop-control").exists() || !rustix::process::getuid().is_root() {
        output::line(NO_DISKS);
    }

    output::line(&tally.summary());
    Ok(())
}

fn lint() -> Outcome {
    check_format()?;
    check_fuzz_lock()?;
    let mut clippy = step::cargo(&["clippy", "--workspace", "--all-targets", "--locked"]);
    clippy.args(["--features", SIMULATOR, "--", "-D", "warnings"]);
    step::run("clippy", &mut clippy)
}

/// Always selects the whole workspace: a part of it would enable other features in the dependencies and recompile them.
fn run_tests(options: &Options) -> Result<Tally, XtaskError> {
    let mut tally = Tally::default();
    let mut simulator = step::cargo(&["test", "--workspace", "--locked", "--test", "simulator"]);
    simulator
        .args(["--features", SIMULATOR])
        .args(&options.pattern);
    step::run_watched("simulator", &mut simulator, |line| tally.add(line))?;

    let mut tests = step::cargo(&["test", "--workspace", "--locked", "--no-fail-fast"]);
    tests.args(&options.pattern);
    // The long tests are marked `#[ignore = "full: <reason>"]`.
    if options.full || options.pattern.is_some() {
        tests.args(["--", "--include-ignored"]);
    }
    if options.full {
        // They are a step of their own in the nightly tier.
        tests.args(["--skip", "applications::"]);
    }
    let title = "unit, property and integration tests";
    let mut panics = Vec::new();
    let mut wanted = 0;
    let outcome = step::run_watched(title, &mut tests, |line| {
        tally.add(line);
        if line.starts_with("thread '") && line.contains(" panicked at ") {
            wanted = PANIC_LINES;
        }
        if wanted > 0 {
            wanted -= 1;
            panics.push(line.to_owned());
        }
    });
    if outcome.is_err() {
        // A CI system often keeps only the end of the output.
        output::heading("how the tests failed");
        output::line(&panics.join("\n"));
    }
    outcome?;
    match &options.pattern {
        Some(pattern) if tally.passed == 0 => Err(XtaskError::Refused(format!(
            "no test name contains `{pattern}`; list them with: cargo test --workspace -- --list"
        ))),
        _ => Ok(tally),
    }
}

const NO_NETWORKS: &str = "\n\
    !! This machine has no /dev/net/tun: network faults were NOT tested.\n";
const NO_DISKS: &str = "\n\
    !! Without root and loop devices power cuts were NOT tested, nor that a killed chronik-chaos leaves no mount.\n";

fn check_format() -> Outcome {
    let mut workspace = step::cargo(&["fmt", "--all", "--check"]);
    step::run("format", &mut workspace)?;
    let mut fuzz_targets = step::cargo(&["fmt", "--check", "--manifest-path"]);
    step::run(
        "format of the fuzz targets",
        fuzz_targets.arg("tests/fuzz/Cargo.toml"),
    )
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

impl Tally {
    fn add(&mut self, line: &str) {
        let Some(counts) = line.trim().strip_prefix("test result: ") else {
            return;
        };

        let count = |word: &str| -> u64 {
            counts
                .split([';', '.'])
                .find_map(|part| part.trim().strip_suffix(word)?.trim().parse().ok())
                .unwrap_or(0)
        };
        self.passed += count("passed");
        self.failed += count("failed");
        self.ignored += count("ignored");
    }

    /// Formats the totals as cargo does, so that tools that count tests find them.
    fn summary(&self) -> String {
        format!(
            "test result: ok. {} passed; {} failed; {} ignored",
            self.passed, self.failed, self.ignored
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_all_binaries_are_summed() {
        let mut tally = Tally::default();
        tally.add("test result: ok. 18 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.02s");
        tally.add("test a::b ... ok");
        tally.add("test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1s");
        assert_eq!(
            tally.summary(),
            "test result: ok. 20 passed; 0 failed; 1 ignored"
        );
    }
}
