//! Builds the targets of `tests/fuzz` with coverage instrumentation, on stable, and runs each for a while.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::thread::{self, ScopedJoinHandle};

use clap::Args;
use xtask::{XtaskError, output, step, target_dir, workspace_dir};

use crate::Outcome;

/// What `cargo fuzz` passes to a nightly compiler, spelt so that stable takes it.
const INSTRUMENTATION: [&str; 8] = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cllvm-args=-simplifycfg-branch-fold-threshold=0",
    "-Ccodegen-units=1",
];
const RESIDENT_MIB_MAX: u32 = 2048;
/// Maximum time that a target may spend on one input.
const INPUT_SECONDS_MAX: u32 = 10;

#[derive(Args)]
pub(crate) struct Options {
    /// How long each target runs
    #[arg(long, default_value_t = 60)]
    pub(crate) seconds: u32,
    /// The targets to run; all of them if none is given
    pub(crate) targets: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let triple = host_triple()?;
    build(&triple)?;
    let mut targets = targets()?;
    targets.retain(|target| options.targets.is_empty() || options.targets.contains(target));
    // Each keeps one core busy.
    let cores = thread::available_parallelism().map_or(1, usize::from);
    for together in targets.chunks(cores) {
        fuzz(&triple, together, options.seconds)?;
    }
    Ok(())
}

fn fuzz_dir() -> PathBuf {
    workspace_dir().join("tests/fuzz")
}

fn build_dir() -> PathBuf {
    target_dir().join("fuzz")
}

/// Naming the target keeps the instrumentation out of build scripts and procedural macros.
fn build(triple: &str) -> Outcome {
    let mut build = step::create_build_command("cargo");
    build
        .current_dir(fuzz_dir())
        .env("CARGO_ENCODED_RUSTFLAGS", INSTRUMENTATION.join("\x1f"))
        .env("CARGO_TARGET_DIR", build_dir())
        .args([
            "build",
            "--release",
            "--locked",
            "--bins",
            "--target",
            triple,
        ]);
    step::run("build the fuzz targets", &mut build)
}

/// Runs targets concurrently, and reports on each when all have finished.
fn fuzz(triple: &str, targets: &[String], seconds: u32) -> Outcome {
    output::heading(&format!("fuzz {} for {seconds} s", targets.join(" and ")));
    let results: Vec<_> = thread::scope(|scope| {
        let running = targets.iter().map(|target| {
            let run = move || run_target(triple, target, seconds);
            scope.spawn(run)
        });
        // Start all of them before waiting for the first.
        let running: Vec<_> = running.collect();
        let result = running.into_iter().map(ScopedJoinHandle::join);
        result.map(|result| result.expect("no panic")).collect()
    });

    for (target, result) in targets.iter().zip(results) {
        report(target, &result?)?;
    }
    Ok(())
}

fn run_target(triple: &str, target: &str, seconds: u32) -> Result<Output, XtaskError> {
    let corpus = create_dir(build_dir().join("corpus").join(target))?;
    let artifacts = artifacts(target)?;
    let mut command = Command::new(build_dir().join(triple).join("release").join(target));
    command
        .current_dir(&artifacts)
        .arg(format!("-max_total_time={seconds}"))
        .arg(format!("-rss_limit_mb={RESIDENT_MIB_MAX}"))
        .arg(format!("-timeout={INPUT_SECONDS_MAX}"))
        .arg(format!("-artifact_prefix={}/", artifacts.display()))
        .args(["-print_final_stats=1", "-verbosity=0"])
        .arg(corpus);

    let seeds = fuzz_dir().join("seeds").join(target);
    if seeds.is_dir() {
        command.arg(seeds);
    }

    command
        .stdin(Stdio::null())
        .output()
        .map_err(|source| XtaskError::Spawn {
            program: target.to_owned(),
            source,
        })
}

fn report(target: &str, result: &Output) -> Outcome {
    let stderr = String::from_utf8_lossy(&result.stderr);
    if !result.status.success() {
        output::line(&String::from_utf8_lossy(&result.stdout));
        output::line(&stderr);
        let artifacts = artifacts(target)?;
        output::line(&format!("the failing input is in {}", artifacts.display()));
        return Err(XtaskError::Step {
            step: format!("fuzz {target}"),
            status: result.status,
        });
    }

    output::line(&format!("{target}:"));
    for line in stderr.lines().filter(|line| line.starts_with("stat::")) {
        output::line(line);
    }
    Ok(())
}

/// Where a target leaves the input that it fails on.
fn artifacts(target: &str) -> Result<PathBuf, XtaskError> {
    create_dir(build_dir().join("artifacts").join(target))
}

fn targets() -> Result<Vec<String>, XtaskError> {
    let dir = fuzz_dir().join("targets");
    let mut names = Vec::new();
    for entry in fs::read_dir(&dir).map_err(XtaskError::file("list", &dir))? {
        let path = entry.map_err(XtaskError::file("list", &dir))?.path();
        let is_source = path.extension().is_some_and(|extension| extension == "rs");
        if let (true, Some(name)) = (is_source, path.file_stem()) {
            names.push(name.to_string_lossy().into_owned());
        }
    }

    names.sort();
    Ok(names)
}

fn create_dir(path: PathBuf) -> Result<PathBuf, XtaskError> {
    fs::create_dir_all(&path).map_err(XtaskError::file("create", &path))?;
    Ok(path)
}

fn host_triple() -> Result<String, XtaskError> {
    let text = step::capture("rustc -vV", Command::new("rustc").arg("-vV"))?;
    text.lines()
        .find_map(|line| line.strip_prefix("host: "))
        .map(str::to_owned)
        .ok_or(XtaskError::Unreadable {
            tool: "rustc -vV",
            text,
        })
}
