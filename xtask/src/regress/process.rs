//! Runs a shell command in a process group of its own, which ends with the command and with the runner.

use std::fmt::Write;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use xtask::{XtaskError, step, workspace_dir};

use super::state::Exit;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const DEBUGGER_TIMEOUT: Duration = Duration::from_secs(30);
const DEBUGGED_PROCESSES_MAX: usize = 20;
const BUNDLE_TIMEOUT: Duration = Duration::from_secs(60);
const BUNDLES_MAX: usize = 6;

/// A running command; dropping it kills its process group.
pub(super) struct Group {
    /// Leads the group and kills it when its input ends. The kernel closes that pipe however the runner exits, so
    /// Ctrl-C and SIGKILL need no handler.
    watchdog: Child,
    child: Child,
}

impl Group {
    /// Standard output and standard error are appended to `log`.
    pub(super) fn spawn(
        script: &str,
        environment: &[(&str, &Path)],
        log: &Path,
    ) -> Result<Self, XtaskError> {
        let log = File::options()
            .append(true)
            .create(true)
            .open(log)
            .map_err(XtaskError::file("open", log))?;
        let spawn = || {
            // The kernel sends SIGHUP to an orphaned group that has a stopped member, such as a paused node.
            let watchdog = Command::new("sh")
                .args(["-c", "trap '' HUP INT TERM; read line; kill -s KILL 0"])
                .stdin(Stdio::piped())
                .process_group(0)
                .spawn()?;
            let child = step::create_build_command("sh")
                .args(["-c", script])
                .current_dir(workspace_dir())
                .env("PATH", step::search_path())
                .envs(environment.iter().copied())
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .process_group(watchdog.id().cast_signed())
                .spawn()?;
            Ok(Self { watchdog, child })
        };
        spawn().map_err(shell_error)
    }

    /// On `Exit::Timeout` the command is still running.
    pub(super) fn wait(&mut self, timeout: Duration) -> Result<Exit, XtaskError> {
        let started = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().map_err(shell_error)? {
                let signal = Exit::Signal(status.signal().unwrap_or(0));
                return Ok(status.code().map_or(signal, Exit::Code));
            }
            if started.elapsed() >= timeout {
                return Ok(Exit::Timeout);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Asks the nodes of the group for support bundles. Each is asked, because a hung one may not answer.
    pub(super) fn write_bundles(&self, target_dir: &Path, out: &Path) -> Result<(), XtaskError> {
        let programs = ["dist", "debug"].map(|profile| target_dir.join(profile).join("chronikctl"));
        let Some(chronikctl) = programs.iter().find(|program| program.is_file()) else {
            return Ok(());
        };

        let nodes = self.list_members().into_iter().filter_map(|pid| {
            let command = read_proc(&format!("{pid}/cmdline"));
            let mut rest = command
                .split('\0')
                .skip_while(|word| *word != "--admin-listen");
            Some((pid, rest.nth(1)?.to_owned()))
        });

        let network = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).ok();
        for (pid, address) in nodes.take(BUNDLES_MAX) {
            // `chronik-chaos` gives each node a network namespace.
            let enter = if network(&pid.to_string()) == network("self") {
                String::new()
            } else {
                format!("nsenter --target {pid} --net")
            };
            let script = format!(
                r#"{enter} "$CTL" --admin "$ADDRESS" bundle create --to "$OUT/bundle-{pid}.tar.gz""#
            );
            let environment = [
                ("CTL", chronikctl.as_path()),
                ("ADDRESS", Path::new(&address)),
                ("OUT", out),
            ];
            Self::spawn(&script, &environment, &out.join("bundles.log"))?.wait(BUNDLE_TIMEOUT)?;
        }

        Ok(())
    }

    /// Writes the state of every thread of the group, then the output of `debugger PID` for each process.
    pub(super) fn write_stacks(&self, debugger: &str, path: &Path) -> Result<(), XtaskError> {
        let members = self.list_members();
        let mut text = String::new();
        for pid in &members {
            let command = read_proc(&format!("{pid}/cmdline")).replace('\0', " ");
            _ = writeln!(text, "process {pid}: {command}");
            for thread in list_ids(&format!("/proc/{pid}/task")) {
                let read = |file| read_proc(&format!("{pid}/task/{thread}/{file}"));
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

        fs::write(path, text).map_err(XtaskError::file("write", path))?;
        for pid in members.iter().take(DEBUGGED_PROCESSES_MAX) {
            let script = format!("echo; echo stacks of process {pid}:; {debugger} {pid}");
            Self::spawn(&script, &[], path)?.wait(DEBUGGER_TIMEOUT)?;
        }
        Ok(())
    }

    fn list_members(&self) -> Vec<u32> {
        let leader = self.watchdog.id();
        let mut pids = list_ids("/proc");
        pids.retain(|&pid| {
            // The name in parentheses is followed by the state, the parent and the process group.
            let stat = read_proc(&format!("{pid}/stat"));
            let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
            pid != leader && fields.split(' ').nth(2) == Some(&leader.to_string())
        });
        pids
    }
}

impl Drop for Group {
    /// `chronik-chaos` undoes its faults after SIGKILL too, from a process outside the group.
    fn drop(&mut self) {
        _ = kill_process_group(Pid::from_child(&self.watchdog), Signal::KILL);
        _ = self.watchdog.wait();
        // A process that is blocked on a dead disk does not exit, and must not stop the run.
        _ = self.wait(Duration::from_secs(20));
    }
}

/// Empty if the process has exited or the file needs root.
fn read_proc(file: &str) -> String {
    fs::read_to_string(format!("/proc/{file}")).unwrap_or_default()
}

fn list_ids(dir: &str) -> Vec<u32> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

fn shell_error(source: io::Error) -> XtaskError {
    XtaskError::Spawn {
        program: "sh".to_owned(),
        source,
    }
}
