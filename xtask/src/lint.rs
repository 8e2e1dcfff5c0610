//! Checks the format, the lock file of the fuzz targets and clippy, cheapest first.

use xtask::step;

use crate::phases::Phases;
use crate::test::SIMULATOR;
use crate::{Outcome, setup};

pub(crate) fn run() -> Outcome {
    let mut phases = Phases::default();
    let outcome = run_phases(&mut phases);
    phases.print();
    outcome.and(phases.record())
}

fn run_phases(phases: &mut Phases) -> Outcome {
    // Clippy runs the build script of librdkafka. `cargo xtask test` then reuses that library.
    setup::install_missing(setup::TO_BUILD)?;
    phases.time("format", check_format)?;
    phases.time("fuzz lock file", check_fuzz_lock)?;
    phases.time("clippy", run_clippy)
}

fn run_clippy() -> Outcome {
    let mut clippy = step::cargo(&["clippy", "--workspace", "--all-targets", "--locked"]);
    clippy.arg(step::WITHOUT_JEMALLOC);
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
