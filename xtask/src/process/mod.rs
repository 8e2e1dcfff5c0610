//! Runs a test or a step under a supervisor, so that all its processes end with it and with the runner.

mod proc_fs;
pub(crate) mod supervisor;

use std::ffi::OsStr;
use std::fmt::Write;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, getpid};
use xtask::{XtaskError, step, target_dir, workspace_dir};

const DEBUGGER_TIMEOUT: Duration = Duration::from_secs(30);
const DEBUGGED_PROCESSES_MAX: usize = 20;
const BUNDLE_TIMEOUT: Duration = Duration::from_secs(60);
const BUNDLES_MAX: usize = 6;

/// A running command and all its descendants; dropping it kills them.
pub(crate) struct ProcessTree {
    supervisor: Child,
    /// The supervisor prints the command's wait status here.
    report: BufReader<ChildStdout>,
}

impl ProcessTree {
    /// Returns a command for [`Self::spawn`], to which the caller adds the program's arguments and environment.
    pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
        let mut command = step::create_build_command(find_xtask());
        command
            .args(["supervise", "--"])
            .arg(program)
            .env("PATH", step::search_path());
        command
    }

    /// Returns when the command has started. Its standard output and standard error are appended to `log`.
    pub(crate) fn spawn(command: &mut Command, log: &Path) -> Result<Self, XtaskError> {
        let log = File::options()
            .append(true)
            .create(true)
            .open(log)
            .map_err(XtaskError::file("open", log))?;

        // In a process group of its own, the supervisor does not get the runner's Ctrl-C.
        let mut supervisor = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(supervisor_error)?;
        let pipe = supervisor.stdout.take().expect("the pipe was asked for");
        // A larger buffer could take the second line out of the pipe together with the first, and `poll` would miss it.
        let mut report = BufReader::with_capacity(1, pipe);
        report.skip_until(b'\n').map_err(supervisor_error)?;
        Ok(Self { supervisor, report })
    }

    /// Runs a shell command in the root of the checkout.
    pub(crate) fn spawn_script(
        script: &str,
        environment: &[(&str, &Path)],
        log: &Path,
    ) -> Result<Self, XtaskError> {
        let mut command = Self::command("sh");
        command
            .args(["-c", script])
            .current_dir(workspace_dir())
            .envs(environment.iter().copied());
        Self::spawn(&mut command, log)
    }

    /// Returns `None` if the command is still running after `timeout`.
    pub(crate) fn wait(&mut self, timeout: Duration) -> Result<Option<ExitStatus>, XtaskError> {
        let Some(line) = self.read_report(timeout).map_err(supervisor_error)? else {
            return Ok(None);
        };
        match line.trim().parse() {
            Ok(status) => Ok(Some(ExitStatus::from_raw(status))),
            // The supervisor could not start the command, and has written the reason to the log.
            Err(_) => self.supervisor.wait().map(Some).map_err(supervisor_error),
        }
    }

    /// Returns the supervisor's next line, which is empty if the supervisor has exited.
    fn read_report(&mut self, timeout: Duration) -> io::Result<Option<String>> {
        let timeout = Timespec::try_from(timeout).ok();
        let mut pipe = [PollFd::new(self.report.get_ref(), PollFlags::IN)];
        if retry_on_intr(|| poll(&mut pipe, timeout.as_ref()))? == 0 {
            return Ok(None);
        }

        let mut line = String::new();
        self.report.read_line(&mut line)?;
        Ok(Some(line))
    }

    /// Asks the nodes of the tree for support bundles. Each is asked, because a hung one may not answer.
    pub(crate) fn write_bundles(&self, target_dir: &Path, out: &Path) -> Result<(), XtaskError> {
        let programs = ["dist", "debug"].map(|profile| target_dir.join(profile).join("chronikctl"));
        let Some(chronikctl) = programs.iter().find(|program| program.is_file()) else {
            return Ok(());
        };

        let nodes = self.list_members().into_iter().filter_map(|pid| {
            let command = proc_fs::read(pid, "cmdline");
            let mut rest = command
                .split('\0')
                .skip_while(|word| *word != "--admin-listen");
            Some((pid, rest.nth(1)?.to_owned()))
        });

        let network = |pid: Pid| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        for (pid, address) in nodes.take(BUNDLES_MAX) {
            // `chronik-chaos` gives each node a network namespace.
            let enter = if network(pid) == network(getpid()) {
                String::new()
            } else {
                format!("nsenter --target {pid} --net")
            };
            let script = format!(
                r#"{enter} "$CTL" --admin "$ADDRESS" bundle create --save "$OUT/bundle-{pid}.tar.gz""#
            );
            let environment = [
                ("CTL", chronikctl.as_path()),
                ("ADDRESS", Path::new(&address)),
                ("OUT", out),
            ];
            Self::spawn_script(&script, &environment, &out.join("bundles.log"))?
                .wait(BUNDLE_TIMEOUT)?;
        }

        Ok(())
    }

    /// Lists every process of the tree, and says where in the kernel each of its threads waits.
    pub(crate) fn describe_threads(&self) -> String {
        let mut text = String::new();
        for pid in self.list_members() {
            let command = proc_fs::read(pid, "cmdline").replace('\0', " ");
            _ = writeln!(text, "process {pid}: {command}");
            for thread in proc_fs::list_threads(pid) {
                let read = |file| proc_fs::read(pid, &format!("task/{thread}/{file}"));
                let name = read("comm");
                let wait = read("wchan");
                let stack = read("stack");
                _ = writeln!(
                    text,
                    "thread {thread} ({}) waits in {wait}\n{stack}",
                    name.trim()
                );
            }
        }
        text
    }

    /// Writes the state of every thread of the tree, then the output of `debugger PID` for each process.
    pub(crate) fn write_stacks(&self, debugger: &str, path: &Path) -> Result<(), XtaskError> {
        fs::write(path, self.describe_threads()).map_err(XtaskError::file("write", path))?;
        for pid in self.list_members().iter().take(DEBUGGED_PROCESSES_MAX) {
            let script = format!("echo; echo stacks of process {pid}:; {debugger} {pid}");
            Self::spawn_script(&script, &[], path)?.wait(DEBUGGER_TIMEOUT)?;
        }
        Ok(())
    }

    fn list_members(&self) -> Vec<Pid> {
        let members = proc_fs::list_descendants(Pid::from_child(&self.supervisor));
        members.iter().map(|process| process.pid).collect()
    }
}

impl Drop for ProcessTree {
    fn drop(&mut self) {
        // Waiting closes the supervisor's standard input. It then cleans up, within a time limit of its own.
        _ = self.supervisor.wait();
    }
}

fn find_xtask() -> PathBuf {
    if cfg!(test) {
        // Cargo builds this program before the unit tests run, because the package has an integration test.
        return target_dir().join("debug/xtask");
    }
    // This also works after Cargo has replaced the file of the running program.
    PathBuf::from("/proc/self/exe")
}

fn supervisor_error(source: io::Error) -> XtaskError {
    XtaskError::Spawn {
        program: "xtask supervise".to_owned(),
        source,
    }
}
