//! Builds the programs and the test binaries, and learns from Cargo where they are.
//!
//! Every build selects the whole workspace: a part of it would enable other features in the dependencies, and Cargo
//! would compile them again.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use xtask::{CACHE_VARIABLE, XtaskError, output, step, target_dir};

use super::SIMULATOR;
use crate::Outcome;

/// Cargo's message about a target that it has built.
#[derive(Deserialize)]
pub(super) struct TestBinary {
    manifest_path: PathBuf,
    executable: PathBuf,
    target: Target,
    profile: Profile,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

impl TestBinary {
    /// Returns the name of the package's directory.
    pub(super) fn package(&self) -> &str {
        let name = self.package_dir().file_name();
        name.and_then(|name| name.to_str()).unwrap_or_default()
    }

    pub(super) fn title(&self) -> String {
        format!("tests of {} ({})", self.package(), self.target.name)
    }

    pub(super) fn is_integration_suite(&self) -> bool {
        self.target.name == "regression"
    }

    pub(super) fn is_simulator(&self) -> bool {
        self.target.name == "simulator"
    }

    /// Runs the binary in the directory of its package, as Cargo would.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&self.executable);
        command
            .current_dir(self.package_dir())
            .env("PATH", step::search_path())
            .env(CACHE_VARIABLE, target_dir())
            .env("CARGO_MANIFEST_DIR", self.package_dir());
        command
    }

    fn package_dir(&self) -> &Path {
        self.manifest_path
            .parent()
            .expect("a manifest is in a directory")
    }
}

pub(super) fn programs_and_tests() -> Result<Vec<TestBinary>, XtaskError> {
    build("build the programs and the tests", &["--bins", "--tests"])
}

/// A build of its own, because its feature would enable injected bugs in the server of all other tests.
pub(super) fn simulator() -> Result<Vec<TestBinary>, XtaskError> {
    build(
        "build the simulator",
        &["--test", "simulator", "--features", SIMULATOR],
    )
}

/// The server with fault injection, which only long tests use.
pub(super) fn chaos_server() -> Outcome {
    let selection = [
        "--example",
        "chronik-server-chaos",
        "--features",
        "chronik-server/chaos",
    ];
    build("build the chaos server", &selection).map(drop)
}

fn build(title: &str, selection: &[&str]) -> Result<Vec<TestBinary>, XtaskError> {
    output::heading(title);
    let mut cargo = step::cargo(&["build", "--workspace", "--locked"]);
    cargo
        .args(selection)
        .arg("--message-format=json-render-diagnostics");
    let messages = step::capture(title, &mut cargo)?;

    let binaries = find_test_binaries(&messages);
    let expects_tests = selection.iter().any(|flag| flag.starts_with("--test"));
    if expects_tests && binaries.is_empty() {
        // Passing without having run a test would be worse than failing.
        return Err(XtaskError::Refused(format!(
            "{title}: Cargo reported no test binary"
        )));
    }
    Ok(binaries)
}

/// Most of Cargo's messages are about libraries and build scripts, and name no executable.
fn find_test_binaries(messages: &str) -> Vec<TestBinary> {
    let mut binaries: Vec<TestBinary> = messages
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    binaries.retain(|binary| binary.profile.test);
    binaries.sort_by_key(TestBinary::title);
    binaries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_test_executables_are_run() {
        let messages = r#"{"reason":"build-script-executed"}
{"manifest_path":"/w/wal/Cargo.toml","target":{"name":"library"},"profile":{"test":false},"executable":null}
{"manifest_path":"/w/wal/Cargo.toml","target":{"name":"program"},"profile":{"test":false},"executable":"/t/a"}
{"manifest_path":"/w/wal/Cargo.toml","target":{"name":"model"},"profile":{"test":true},"executable":"/t/b"}"#;
        let titles: Vec<String> = find_test_binaries(messages)
            .iter()
            .map(TestBinary::title)
            .collect();
        assert_eq!(titles, ["tests of wal (model)"]);
    }
}
