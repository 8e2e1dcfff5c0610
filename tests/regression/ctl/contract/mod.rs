//! Every command against a fake cluster: its output, its output formats, and its exit code.
//!
//! `golden/<command>.txt` holds command lines, each with its result; `CHRONIK_BLESS=1` regenerates them so that the
//! diff can be reviewed. The list of commands comes from the tool itself, and each command's contract follows from its
//! own description: see [`rules`]. A command fails if it has no golden file or violates its contract.

mod admin;
mod backup;
mod cluster;
mod environment;
mod kafka;
mod placement;
mod restores;
mod rules;
mod security;
mod snapshots;
mod storage;
mod text;
mod transactions;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use serde_json::Value;

use environment::TestEnv;

/// Number of test environments that run command lines concurrently.
const WORKERS: usize = 3;
/// Prefix of a golden file whose command is tested elsewhere, because it needs real processes.
const ELSEWHERE: &str = "# See ";

#[test]
fn every_command_matches_its_golden_file_and_its_contract() {
    crate::support::allow_time(std::time::Duration::from_mins(15));
    let env = TestEnv::open();
    let document = env.run("chronikctl help-json");
    let document: Value = serde_json::from_str(&document.stdout).expect("help-json prints JSON");
    let commands = document["commands"].as_array().expect("commands");
    let mut wrong = orphaned_goldens(commands);
    let next = AtomicUsize::new(0);
    let found = Mutex::new(Vec::new());
    let work = || {
        while let Some(command) = commands.get(next.fetch_add(1, Ordering::Relaxed)) {
            let failures = examine(command);
            found.lock().expect("no worker panics").extend(failures);
        }
    };

    thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            worker.join().expect("no worker panics");
        }
    });
    wrong.extend(found.into_inner().expect("no worker panics"));
    wrong.sort();
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// Returns the failures of one command.
fn examine(command: &Value) -> Vec<String> {
    let path = command["path"].as_str().expect("a path");
    let file = golden(path);
    let Ok(expected) = fs::read_to_string(&file) else {
        return vec![format!("{path}: {} is missing", file.display())];
    };
    if let Some(elsewhere) = expected.strip_prefix(ELSEWHERE) {
        return shown_elsewhere(path, elsewhere);
    }

    let env = TestEnv::open();
    let mut failures = Vec::new();
    let mut present = String::new();
    for line in text::preparations(&expected) {
        let prepared = env.run(line);
        // A bundle of a degraded cluster has gaps.
        if !matches!(prepared.code, 0 | 1) {
            failures.push(format!("{path}: {prepared:?}"));
        }
        present.push_str(&format!("{}{line}\n", text::FIRST));
    }

    let lines = text::typed(&expected);
    let invocations: Vec<_> = lines.iter().map(|line| env.run(line)).collect();
    present.extend(
        invocations
            .iter()
            .map(|invocation| env.format_golden(invocation)),
    );
    if is_blessed() {
        fs::write(&file, &present).expect("a golden file");
    } else if let Some(difference) = text::difference(&expected, &present) {
        failures.push(format!("{path}: {difference}"));
    }

    failures.extend(rules::violations(&env, command, &invocations));
    failures
}

/// Checks that the referenced test exists and runs the command.
fn shown_elsewhere(path: &str, elsewhere: &str) -> Vec<String> {
    let place = elsewhere
        .lines()
        .next()
        .unwrap_or_default()
        .trim_end_matches('.');
    let file = xtask::workspace_dir().join("tests/regression").join(place);
    let text = fs::read_to_string(&file).unwrap_or_default();
    let words: Vec<String> = path.split(' ').map(|word| format!("\"{word}\"")).collect();
    if text.contains(&words.join(", ")) {
        Vec::new()
    } else {
        vec![format!("{path}: {} does not run it", file.display())]
    }
}

/// Finds golden files for commands that do not exist.
fn orphaned_goldens(commands: &[Value]) -> Vec<String> {
    let paths = commands.iter().map(|command| command["path"].as_str());
    let known: BTreeSet<PathBuf> = paths.map(|path| golden(path.expect("a path"))).collect();
    let folder = golden("").with_file_name("");
    let files = fs::read_dir(folder).expect("the folder of golden files");
    let files = files.map(|file| file.expect("a readable entry").path());
    files
        .filter(|file| !known.contains(file))
        .map(|file| format!("{} belongs to no command", file.display()))
        .collect()
}

fn golden(path: &str) -> PathBuf {
    let name = format!("{}.txt", path.replace(' ', "-"));
    let folder = "tests/regression/ctl/contract/golden";
    xtask::workspace_dir().join(folder).join(name)
}

fn is_blessed() -> bool {
    #[expect(
        clippy::disallowed_methods,
        reason = "a test binary has no other way to be given a choice"
    )]
    let blessed = std::env::var_os("CHRONIK_BLESS");
    blessed.is_some()
}
