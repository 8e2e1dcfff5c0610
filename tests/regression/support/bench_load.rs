//! A run of the tool, with its results in a test directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use chronik_local::foreign::run;
use chronik_local::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::support::bench;
use crate::support::records::{VIOLATION, assert_no_violation};

const EXIT_TIMEOUT: Duration = Duration::from_secs(180);
const ROW_TIMEOUT: Duration = Duration::from_secs(60);
/// Exit code for an invalid measurement.
const INVALID: i32 = 6;
/// Audit failures that a busy machine, or one that adjusts its clock, can cause in the generator and its measurements. No
/// others may invalidate a run here.
const TOLERATED_AUDITS: [&str; 5] = [
    "audit: generator pauses",
    "audit: clock drift",
    "audit: send lateness",
    "audit: target rate",
    "audit: little's law",
];

/// The tool, running or ended.
pub(crate) struct Load {
    child: Child,
    out: PathBuf,
}

impl Load {
    /// `arguments` are as on a command line; results go to a folder below `dir`. The disk guard is off, so that no
    /// test depends on how full the machine's disk is.
    pub(crate) fn start(dir: &Path, bootstrap: &str, arguments: &str) -> Self {
        let out = tempfile::tempdir_in(dir).expect("a folder").keep();
        let line = format!(
            "--bootstrap-servers {bootstrap} --min-free-disk 0 --out {} {arguments}",
            out.display()
        );
        Self::spawn(out, &line)
    }

    /// Like [`Self::start`], with a leading subcommand.
    pub(crate) fn subcommand(dir: &Path, line: &str) -> Self {
        let out = tempfile::tempdir_in(dir).expect("a folder").keep();
        let line = format!("{line} --out {}", out.display());
        Self::spawn(out, &line)
    }

    /// Like [`Self::subcommand`], with the contexts that chronikctl has saved in this home directory.
    pub(crate) fn with_home(home: &Path, line: &str) -> Self {
        let out = tempfile::tempdir_in(home).expect("a folder").keep();
        let line = format!("{line} --out {}", out.display());
        let mut command = Command::new(bench());
        command.env("XDG_CONFIG_HOME", home.join(".config"));
        Self::spawn_command(command, out, &line)
    }

    fn spawn(out: PathBuf, line: &str) -> Self {
        Self::spawn_command(Command::new(bench()), out, line)
    }

    fn spawn_command(mut command: Command, out: PathBuf, line: &str) -> Self {
        let log = fs::File::create(out.join("output.log")).expect("a log");
        let child = command
            .args(line.split_whitespace())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn()
            .expect("chronik-bench starts");
        Self { child, out }
    }

    /// Waits until one second of the measurement window is on disk.
    pub(crate) fn await_window(&self) {
        self.await_rows(1);
    }

    pub(crate) fn await_rows(&self, count: usize) {
        wait::until("rows of the window", ROW_TIMEOUT, || {
            let rows = fs::read_to_string(self.dir()?.join("intervals.ndjson")).ok()?;
            let of_window = rows.matches("\"phase\":\"window\"").count();
            (of_window >= count).then_some(())
        })
        .unwrap_or_else(|late| panic!("{late}; {}", self.log()));
    }

    /// Waits until the signal handlers are installed; before that, a signal just kills the process.
    pub(crate) fn await_handlers(&self) {
        const SIGINT_BIT: u64 = 1 << 1;
        wait::until("a handler of SIGINT", ROW_TIMEOUT, || {
            let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
            let caught = status
                .lines()
                .find_map(|line| line.strip_prefix("SigCgt:"))?;
            let caught = u64::from_str_radix(caught.trim(), 16).ok()?;
            (caught & SIGINT_BIT != 0).then_some(())
        })
        .unwrap_or_else(|late| panic!("{late}; {}", self.log()));
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a pid"), signal).expect("the signal arrives");
    }

    /// Sends SIGKILL, so that the tool writes nothing more.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("SIGKILL arrives");
        self.child.wait().expect("an end");
    }

    /// The exit code.
    pub(crate) fn end(&mut self) -> i32 {
        let ended = wait::until("the end of chronik-bench", EXIT_TIMEOUT, || {
            self.child.try_wait().expect("a child")
        });
        let status = ended.unwrap_or_else(|late| panic!("{late}; {}", self.log()));
        status
            .code()
            .unwrap_or_else(|| panic!("{status}; {}", self.log()))
    }

    /// The exit code of a run whose integrity checks must not fail.
    pub(crate) fn end_without_violation(&mut self) -> i32 {
        let code = self.end();
        assert_no_violation(Some(code), &self.log());
        code
    }

    /// Returns the result of a run that exited with this code, or that reports being invalidated by a busy machine.
    pub(crate) fn end_with(&mut self, expected: i32) -> Value {
        let code = if expected == VIOLATION {
            self.end()
        } else {
            self.end_without_violation()
        };
        let result = self.result();
        assert_valid(&result);
        if code == INVALID && expected < INVALID {
            assert_tolerated(&result);
            return result;
        }
        assert_eq!(code, expected, "{}", self.log());
        result
    }

    pub(crate) fn result(&self) -> Value {
        serde_json::from_str(&self.read("result.json")).expect("a JSON document")
    }

    pub(crate) fn read(&self, name: &str) -> String {
        let path = self.dir().expect("a result").join(name);
        fs::read_to_string(&path).unwrap_or_else(|_| panic!("{}; {}", path.display(), self.log()))
    }

    /// The directory with all results of the command.
    pub(crate) fn out(&self) -> &Path {
        &self.out
    }

    /// The first result directory.
    pub(crate) fn dir(&self) -> Option<PathBuf> {
        self.dirs().into_iter().next()
    }

    pub(crate) fn dirs(&self) -> Vec<PathBuf> {
        folders(&self.out)
    }

    /// The tool's output.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.out.join("output.log")).unwrap_or_default()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // It has ended unless the test failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the subdirectories, sorted by name.
pub(crate) fn folders(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten();
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    let mut dirs: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    dirs.sort();
    dirs
}

pub(crate) fn schema() -> &'static str {
    static SCHEMA: OnceLock<String> = OnceLock::new();
    SCHEMA.get_or_init(|| {
        let mut program = Command::new(bench());
        run("chronik-bench schema", program.arg("schema")).expect("a schema")
    })
}

/// Asserts that the result conforms to the published schema.
pub(crate) fn assert_valid(result: &Value) {
    let schema: Value = serde_json::from_str(schema()).expect("a JSON document");
    let validator = jsonschema::validator_for(&schema).expect("a valid schema");
    let faults: Vec<String> = validator
        .iter_errors(result)
        .map(|fault| format!("{}: {fault}", fault.instance_path()))
        .collect();
    assert!(faults.is_empty(), "{faults:?}");
}

fn assert_tolerated(result: &Value) {
    let reasons = result["verdict"]["reasons"].as_array().expect("reasons");
    let audits = reasons
        .iter()
        .filter_map(Value::as_str)
        .filter(|reason| reason.starts_with("audit: "));
    for reason in audits {
        let is_tolerated = TOLERATED_AUDITS
            .iter()
            .any(|tolerated| reason.starts_with(tolerated));
        assert!(is_tolerated, "{reason}");
    }
}

pub(crate) fn number(result: &Value, pointer: &str) -> f64 {
    let found = result.pointer(pointer).and_then(Value::as_f64);
    found.unwrap_or_else(|| panic!("{pointer} in {result:#}"))
}

pub(crate) fn count(result: &Value, pointer: &str) -> u64 {
    let found = result.pointer(pointer).and_then(Value::as_u64);
    found.unwrap_or_else(|| panic!("{pointer} in {result:#}"))
}

/// Returns a subcommand's output, asserting that it exits with this code.
pub(crate) fn run_expecting(arguments: &[&str], code: i32) -> String {
    let output = Command::new(bench())
        .args(arguments)
        .output()
        .expect("it starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    if code != VIOLATION {
        assert_no_violation(output.status.code(), &text);
    }
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
    text
}
