//! Builds the programs and the test binaries, and lists their tests.
//!
//! Every build selects the whole workspace: a part of it would enable other features in the dependencies, and Cargo
//! would compile them again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Deserialize;
use xtask::{CACHE_VARIABLE, XtaskError, output, step, target_dir};

use super::SIMULATOR;
use crate::Outcome;
use crate::process::ProcessTree;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Unit,
    Simulator,
    Integration,
}

/// One test function.
#[derive(Clone, Debug)]
pub(super) struct Test {
    binary: TestBinary,
    name: String,
    is_long: bool,
}

#[derive(Clone, Debug)]
pub(super) struct TestBinary {
    pub(super) package_dir: PathBuf,
    /// The name of Cargo's target.
    pub(super) target: String,
    pub(super) executable: PathBuf,
}

/// Cargo's message about a target that it has built.
#[derive(Deserialize)]
struct Artifact {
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

/// Builds all targets with the same features.
pub(super) struct Builder {
    pub(super) uses_jemalloc: bool,
}

impl Test {
    pub(super) fn new(binary: &TestBinary, name: &str, is_long: bool) -> Self {
        Self {
            binary: binary.clone(),
            name: name.to_owned(),
            is_long,
        }
    }

    /// The path of the function within its binary.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The package and the name, which together are unique.
    pub(super) fn id(&self) -> String {
        let package = self
            .package_dir()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        let target = &self.binary.target;
        if target.replace('_', "-") == package {
            format!("{package} {}", self.name)
        } else {
            format!("{package}/{target} {}", self.name)
        }
    }

    pub(super) fn package_dir(&self) -> &Path {
        &self.binary.package_dir
    }

    pub(super) fn kind(&self) -> Kind {
        match self.binary.target.as_str() {
            "regression" => Kind::Integration,
            "simulator" => Kind::Simulator,
            _ => Kind::Unit,
        }
    }

    /// Whether it is marked `#[ignore = "full: <reason>"]`.
    pub(super) fn is_long(&self) -> bool {
        self.is_long
    }

    /// Runs only this test, in the directory of its package, as Cargo would.
    pub(super) fn command(&self) -> Command {
        let mut command = ProcessTree::command(&self.binary.executable);
        // Captured output would be lost if the test hangs.
        command
            .args([&self.name, "--exact", "--include-ignored", "--nocapture"])
            .current_dir(self.package_dir())
            .env(CACHE_VARIABLE, target_dir())
            .env("CARGO_MANIFEST_DIR", self.package_dir());
        command
    }
}

impl TestBinary {
    fn list_tests(&self) -> Result<Vec<Test>, XtaskError> {
        let long = self.list_names(&["--ignored"])?;
        let all = self.list_names(&[])?;
        Ok(all
            .iter()
            .map(|name| Test::new(self, name, long.contains(name)))
            .collect())
    }

    fn list_names(&self, filter: &[&str]) -> Result<BTreeSet<String>, XtaskError> {
        let mut command = Command::new(&self.executable);
        command.args(["--list", "--format=terse"]).args(filter);
        let listed = step::capture(&format!("list the tests of {}", self.target), &mut command)?;

        let names = listed
            .lines()
            .filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }
}

impl Builder {
    pub(super) fn build_programs_and_tests(&self) -> Result<Vec<Test>, XtaskError> {
        self.build_tests("build the programs and the tests", &["--bins", "--tests"])
    }

    /// A build of its own, because its feature would enable injected bugs in the server of all other tests.
    pub(super) fn build_simulator(&self) -> Result<Vec<Test>, XtaskError> {
        self.build_tests(
            "build the simulator",
            &["--test", "simulator", "--features", SIMULATOR],
        )
    }

    /// The server with fault injection, which only long tests use.
    pub(super) fn build_chaos_server(&self) -> Outcome {
        let selection = [
            "--example",
            "chronik-server-chaos",
            "--features",
            "chronik-server/chaos",
        ];
        self.build("build the chaos server", &selection).map(drop)
    }

    fn build_tests(&self, title: &str, selection: &[&str]) -> Result<Vec<Test>, XtaskError> {
        let mut tests = Vec::new();
        for binary in find_test_binaries(&self.build(title, selection)?) {
            tests.extend(binary.list_tests()?);
        }

        if tests.is_empty() {
            // Passing without having run a test would be worse than failing.
            return Err(XtaskError::Refused(format!(
                "{title}: there is no test in what Cargo has built"
            )));
        }
        Ok(tests)
    }

    /// Returns Cargo's messages.
    fn build(&self, title: &str, selection: &[&str]) -> Result<String, XtaskError> {
        output::heading(title);
        let mut cargo = step::cargo(&["build", "--workspace", "--locked"]);
        cargo
            .args(selection)
            .arg("--message-format=json-render-diagnostics");
        if !self.uses_jemalloc {
            cargo.arg(step::WITHOUT_JEMALLOC);
        }
        step::capture(title, &mut cargo)
    }
}

/// Most of Cargo's messages are about libraries and build scripts, and name no executable.
fn find_test_binaries(messages: &str) -> Vec<TestBinary> {
    let artifacts = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Artifact>(line).ok());

    let mut binaries = Vec::new();
    for artifact in artifacts.filter(|artifact| artifact.profile.test) {
        let package_dir = artifact
            .manifest_path
            .parent()
            .expect("a manifest is in a directory");
        binaries.push(TestBinary {
            package_dir: package_dir.to_owned(),
            target: artifact.target.name,
            executable: artifact.executable,
        });
    }
    binaries.sort_by(|left, right| left.executable.cmp(&right.executable));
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
        let ids: Vec<String> = find_test_binaries(messages)
            .iter()
            .map(|binary| Test::new(binary, "replays", false).id())
            .collect();
        assert_eq!(ids, ["wal/model replays"]);
    }
}
