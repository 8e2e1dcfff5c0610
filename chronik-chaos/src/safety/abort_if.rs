//! Runs the user's `--abort-if` command again and again, without holding up the run.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

const PAUSE: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(30);
/// A shell exits with this code or a higher one if it could not run a command, or if a signal ended the command.
const SHELL_FAILURE: i32 = 126;

/// A command that hangs or cannot run protects nothing, so it aborts the run too. Errors are the reason for the abort.
#[derive(Debug)]
pub(super) struct AbortIf {
    command: String,
    child: Option<Child>,
    /// When the running command started, or when the next one is due.
    start: Instant,
}

impl AbortIf {
    pub(super) fn new(command: &str) -> AbortIf {
        AbortIf {
            command: command.to_owned(),
            child: None,
            start: Instant::now(),
        }
    }

    /// Checks the syntax and waits for one answer. A syntax error has the same exit code as many an ordinary "no".
    pub(super) fn check_once(mut self) -> Result<(), String> {
        let parsed = Command::new("sh")
            .args(["-n", "-c", &self.command])
            .status();
        if !parsed.is_ok_and(|status| status.success()) {
            return Err("--abort-if is not a valid shell command".into());
        }

        self.poll()?;
        while self.child.is_some() {
            sleep(Duration::from_millis(10));
            self.poll()?;
        }
        Ok(())
    }

    /// The reasons do not quote the command: they are stored with the run, and it may contain a token.
    pub(super) fn poll(&mut self) -> Result<(), String> {
        let cannot_run =
            |error: std::io::Error| format!("the --abort-if command cannot run: {error}");
        let Some(child) = &mut self.child else {
            if Instant::now() >= self.start {
                let mut shell = Command::new("sh");
                shell.args(["-c", &self.command]).process_group(0);
                shell.stdin(Stdio::null()).stdout(Stdio::null());
                self.child = Some(shell.spawn().map_err(cannot_run)?);
                self.start = Instant::now();
            }
            return Ok(());
        };

        let Some(status) = child.try_wait().map_err(cannot_run)? else {
            if self.start.elapsed() > TIMEOUT {
                return Err(format!(
                    "the --abort-if command did not end within {TIMEOUT:?}"
                ));
            }
            return Ok(());
        };

        self.child = None;
        self.start += PAUSE;
        match status.code() {
            Some(0) => Err("the --abort-if command succeeded".into()),
            Some(code) if code < SHELL_FAILURE => Ok(()),
            _ => Err(format!("the --abort-if command cannot run: {status}")),
        }
    }
}

impl Drop for AbortIf {
    fn drop(&mut self) {
        // The shell has not been reaped, so its process group cannot belong to another program.
        if let Some(child) = &mut self.child {
            _ = kill_process_group(Pid::from_child(child), Signal::KILL);
            _ = child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_runs_and_fails_lets_the_run_go_on() {
        assert_eq!(AbortIf::new("false").check_once(), Ok(()));
        for command in ["true", "/no/such/program", "kill -9 $$", "test 'unclosed"] {
            assert!(AbortIf::new(command).check_once().is_err(), "{command}");
        }
    }
}
