//! Measures the line coverage of the default tests, including the servers that they start and kill.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use clap::Args;
use xtask::{CACHE_VARIABLE, XtaskError, output, step, target_dir, workspace_dir};

use crate::test::SIMULATOR;
use crate::{Outcome, setup};

const TARGET_PERCENT: f64 = 95.0;

/// Name, path prefixes, and the percentage below which the command fails. A file counts for its first match. Raise a
/// minimum when tests raise the figure; it lies a little below, because races decide which error paths a run takes.
const AREAS: &[(&str, &[&str], f64)] = &[
    ("chronik-core", &["crates/chronik-core/"], 97.0),
    ("chronik-wal", &["crates/chronik-wal/"], 95.0),
    ("server: protocol", &["chronik-server/src/kafka/"], 92.0),
    ("server: shard", &["chronik-server/src/shard/"], 93.0),
    (
        "server: peer",
        &["chronik-server/src/peer/", "chronik-server/src/rpc/"],
        96.0,
    ),
    ("server: other", &["chronik-server/"], 91.0),
    ("chronikctl", &["chronikctl/"], 92.0),
];

#[derive(Args)]
pub(crate) struct Options {
    /// Directory for the annotated sources, lcov.info and figures.json [default: target/coverage/report]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Lines {
    covered: u32,
    total: u32,
}

pub(crate) fn run(options: &Options) -> Outcome {
    setup::install_missing(&setup::for_all_tests())?;
    setup::install_missing(setup::TO_MEASURE_COVERAGE)?;
    let program = install_llvm_cov()?;
    let build_dir = prepare_build_dir()?;
    let out = options.out.clone().unwrap_or(build_dir.join("report"));
    fs::create_dir_all(&out).map_err(XtaskError::file("create", &out))?;
    let llvm_cov = |arguments: &[&str]| create_command(&program, &build_dir, arguments);

    step::run(
        "remove old profiles",
        &mut llvm_cov(&["clean", "--workspace"]),
    )?;
    let test = ["--no-report", "--workspace", "--locked", "--no-fail-fast"];
    let simulator = ["--test", "simulator", "--features", SIMULATOR];
    let simulated = step::run("instrumented simulator", llvm_cov(&test).args(simulator));
    let tested = step::run("instrumented tests", &mut llvm_cov(&test));
    let lcov = out.join("lcov.info");
    step::run(
        "lcov.info",
        llvm_cov(&["report", "--lcov", "--output-path"]).arg(&lcov),
    )?;
    step::run(
        "annotated sources",
        llvm_cov(&["report", "--html", "--output-dir"]).arg(&out),
    )?;

    let lcov = fs::read_to_string(&lcov).map_err(XtaskError::file("read", &lcov))?;
    let files = count_lines(&lcov, |path| fs::read_to_string(path).unwrap_or_default());
    simulated.and(tested).and(report(&files, &out))
}

fn create_command(program: &Path, build_dir: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(workspace_dir())
        .env("PATH", step::search_path())
        .env("CARGO_TARGET_DIR", build_dir)
        .env(CACHE_VARIABLE, build_dir)
        .env("CARGO_LLVM_COV_TARGET_DIR", build_dir)
        .env("CARGO_LLVM_COV_BUILD_DIR", build_dir)
        .env("CARGO_INCREMENTAL", "0")
        .env("LLVM_COV", setup::LLVM_COV)
        .env("LLVM_PROFDATA", setup::LLVM_COV.replace("cov", "profdata"))
        // Continuous mode (`%c`) maps the counters to the file, so a server that is killed still counts.
        .env("LLVM_PROFILE_FILE_NAME", "chronik-%4m%c.profraw")
        .env("RUSTFLAGS", "-Cllvm-args=-runtime-counter-relocation")
        .arg("llvm-cov")
        .args(arguments);
    command
}

/// A build directory of its own, which shares the third-party software that tests have installed.
fn prepare_build_dir() -> Result<PathBuf, XtaskError> {
    let dir = step::work_dir("coverage")?;
    let foreign = step::work_dir("foreign")?;

    // The mark of a build directory, which cargo writes only into a directory that it creates.
    let tag = dir.join("CACHEDIR.TAG");
    fs::write(&tag, "Signature: 8a477f597d28d172789f06886806bc55\n")
        .map_err(XtaskError::file("write", tag))?;

    let link = dir.join("foreign");
    if !link.is_symlink() {
        symlink(foreign, &link).map_err(XtaskError::file("create", link))?;
    }
    Ok(dir)
}

fn install_llvm_cov() -> Result<PathBuf, XtaskError> {
    let cache = env::home_dir().map_or_else(target_dir, |home| home.join(".cache/chronik"));
    let prefix = cache.join("cargo-llvm-cov");
    let program = setup::find("cargo-llvm-cov").unwrap_or(prefix.join("bin/cargo-llvm-cov"));
    if !program.is_file() {
        let micromamba = setup::find("micromamba").ok_or(XtaskError::Refused(
            "cargo-llvm-cov is missing; install it with: cargo install cargo-llvm-cov --locked"
                .into(),
        ))?;
        let mut install = Command::new(micromamba);
        install.args([
            "create",
            "--yes",
            "--channel",
            "conda-forge",
            "cargo-llvm-cov=0.8",
            "--prefix",
        ]);
        step::run("install cargo-llvm-cov", install.arg(prefix))?;
    }

    Ok(program)
}

/// Counts the lines of each file in an lcov report, without the unit tests at the end of the file.
fn count_lines(lcov: &str, read_source: impl Fn(&str) -> String) -> Vec<(String, Lines)> {
    let mut files = Vec::new();
    let mut tests_start = usize::MAX;
    for line in lcov.lines() {
        if let Some(path) = line.strip_prefix("SF:") {
            let position = read_source(path)
                .lines()
                .position(|line| line == "mod tests {");
            tests_start = position.unwrap_or(usize::MAX);
            files.push((path.to_owned(), Lines::default()));
        } else if let Some((number, count)) = line
            .strip_prefix("DA:")
            .and_then(|data| data.split_once(','))
            && number
                .parse()
                .is_ok_and(|number: usize| number < tests_start)
            && let Some((_, lines)) = files.last_mut()
        {
            lines.total += 1;
            lines.covered += u32::from(count != "0");
        }
    }

    files
}

fn report(files: &[(String, Lines)], out: &Path) -> Outcome {
    let root = format!("{}/", workspace_dir().display());
    let mut sums = vec![Lines::default(); AREAS.len()];
    for (path, lines) in files {
        let path = path.strip_prefix(&root).unwrap_or(path);
        let contains = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        if let Some(index) = AREAS.iter().position(|(_, prefixes, _)| contains(prefixes)) {
            sums[index].covered += lines.covered;
            sums[index].total += lines.total;
        }
    }

    output::heading(&format!("line coverage; the target is {TARGET_PERCENT} %"));
    let mut figures = BTreeMap::new();
    let mut fallen = Vec::new();
    for (&(name, _, minimum), Lines { covered, total }) in AREAS.iter().zip(sums) {
        let percent = f64::from(covered) * 100.0 / f64::from(total.max(1));
        output::line(&format!(
            "{name:<18} {percent:>5.1} % of {total:>6} lines (minimum {minimum} %)"
        ));
        figures.insert(format!("{name}, % of lines"), percent);
        if percent < minimum {
            fallen.push(name);
        }
    }

    let path = out.join("figures.json");
    let json = serde_json::json!(figures);
    fs::write(&path, json.to_string()).map_err(XtaskError::file("write", path))?;
    output::line(&format!(
        "Annotated sources: {}",
        out.join("html/index.html").display()
    ));

    match fallen.as_slice() {
        [] => Ok(()),
        _ => Err(XtaskError::Refused(format!(
            "coverage fell below its minimum in: {}",
            fallen.join(", ")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_tests_do_not_count_as_covered_lines() {
        let lcov = "SF:a.rs\nDA:1,7\nDA:2,0\nDA:5,1\nDA:x\nend_of_record\n";
        let source = "fn a() {\n}\n#[cfg(test)]\nmod tests {\n    fn b() {}\n}\n";
        let lines = Lines {
            covered: 1,
            total: 2,
        };
        assert_eq!(
            count_lines(lcov, |_| source.to_owned()),
            [("a.rs".to_owned(), lines)]
        );
    }
}
