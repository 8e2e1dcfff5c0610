//! Runs the user's application so that none of its processes outlives the run.
//!
//! A supervisor process stands between this program and the application. It adopts the application's orphans, and it stops
//! all its descendants when its standard input closes. The kernel closes that pipe even if this program gets SIGKILL.
//! A byte on the pipe asks for SIGKILL instead of SIGTERM.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt, parent_id};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, set_child_subreaper, wait};

use super::check::sanitize;
use crate::span::Span;
use crate::{output, sys};

/// The internal subcommand that runs the supervisor.
pub(crate) const SUPERVISOR: &str = "inside-supervisor";
pub(crate) const LOG: &str = "application.log";
const TAIL_BYTES_MAX: u64 = 16 * 1024;
const TAIL_LINES_MAX: usize = 10;
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// Once the proxy is gone, the application has no broker to flush its records to.
const ORPHAN_STOP_MAX: Duration = Duration::from_secs(2);

pub(super) struct Application {
    supervisor: Child,
    /// The one line that the supervisor prints: the application's raw wait status, or why it could not be started.
    exit_line: Arc<OnceLock<String>>,
}

impl Application {
    pub(super) fn start(
        command: &[String],
        bootstrap: &str,
        processed: &Path,
        stop_max: Span,
        run_dir: &Path,
    ) -> io::Result<Application> {
        let mut supervisor = Command::new(std::env::current_exe()?)
            .args([SUPERVISOR, &stop_max.to_string(), "--"])
            .args(
                command
                    .iter()
                    .map(|word| word.replace("{bootstrap}", bootstrap))
                    .map(|word| word.replace("{processed}", &processed.to_string_lossy())),
            )
            .env("KAFKA_BOOTSTRAP_SERVERS", bootstrap)
            .env("KAFKA_PROCESSED_FILE", processed)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(
                File::options()
                    .create(true)
                    .append(true)
                    .open(run_dir.join(LOG))?,
            )
            // Ctrl-C must reach only this program, or the application would seem to have crashed.
            .process_group(0)
            .spawn()?;
        let pipe = supervisor.stdout.take().expect("standard output is piped");
        let application = Application {
            supervisor,
            exit_line: Arc::default(),
        };

        let exit_line = Arc::clone(&application.exit_line);
        thread::Builder::new()
            .name("application".into())
            .spawn(move || {
                let line = BufReader::new(pipe).lines().next().and_then(Result::ok);
                _ = exit_line
                    .set(line.unwrap_or_else(|| "the application's supervisor has died".into()));
            })?;
        Ok(application)
    }

    /// Sends SIGKILL to all processes of the application, and returns when they are gone.
    pub(super) fn kill(mut self) {
        if let Some(pipe) = &mut self.supervisor.stdin {
            // The supervisor is gone if the application has just exited.
            _ = pipe.write_all(b"k");
        }
    }

    /// Returns `None` while the application's main process runs.
    pub(super) fn exit_status(&self) -> Result<Option<ExitStatus>, String> {
        let Some(line) = self.exit_line.get() else {
            return Ok(None);
        };
        match line.parse() {
            Ok(raw) => Ok(Some(ExitStatus::from_raw(raw))),
            Err(_) => Err(line.clone()),
        }
    }
}

impl Drop for Application {
    /// Stops the application, and returns when all its processes are gone.
    fn drop(&mut self) {
        drop(self.supervisor.stdin.take());
        _ = self.supervisor.wait();
    }
}

/// Quotes the last lines of the application's log, which usually say why it has failed.
pub(super) fn describe_output(run_dir: &Path) -> String {
    let log = run_dir.join(LOG);
    match read_last_lines(&log) {
        Ok(lines) if lines.is_empty() => "it printed nothing".to_owned(),
        Ok(lines) => format!(
            "its output ends with:\n  | {}\n  All of it is in {}",
            lines.join("\n  | "),
            log.display()
        ),
        Err(error) => format!("cannot read {}: {error}", log.display()),
    }
}

fn read_last_lines(log: &Path) -> io::Result<Vec<String>> {
    let mut file = File::open(log)?;
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES_MAX).read_to_end(&mut bytes)?;

    let text = String::from_utf8_lossy(&bytes).replace('\t', "    ");
    let mut lines: Vec<String> = text
        .rsplit(['\n', '\r'])
        .map(sanitize)
        .filter(|line| !line.trim().is_empty())
        .take(TAIL_LINES_MAX)
        .collect();
    lines.reverse();
    Ok(lines)
}

/// The main function of the supervisor. It returns when it has no descendants left.
pub(crate) fn supervise(command: &[String], stop_max: Duration) -> io::Result<()> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let parent = parent_id();
    set_child_subreaper(Some(getpid()))?;

    static MUST_KILL: AtomicBool = AtomicBool::new(false);
    let must_stop = sys::survive_termination_signals();
    thread::Builder::new().spawn(move || {
        if io::stdin().read_exact(&mut [0]).is_ok() {
            MUST_KILL.store(true, Ordering::Relaxed);
        } else {
            must_stop.store(true, Ordering::Relaxed);
        }
    })?;

    let spawned = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .process_group(0)
        .spawn();
    let application = match spawned {
        Ok(child) => Pid::from_child(&child),
        Err(error) => {
            output::line(format!("cannot start {program}: {error}"));
            return Ok(());
        }
    };

    let mut terminated_at: Option<Instant> = None;
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid == application => output::line(status.as_raw()),
            Ok(Some(_)) | Err(Errno::INTR) => {}
            Ok(None) => thread::sleep(POLL_PAUSE),
            Err(Errno::CHILD) => return Ok(()),
            Err(error) => return Err(error.into()),
        }

        if MUST_KILL.load(Ordering::Relaxed) {
            signal_descendants(Signal::KILL)?;
        } else if let Some(terminated_at) = terminated_at {
            let limit = if parent_id() == parent {
                stop_max
            } else {
                ORPHAN_STOP_MAX
            };
            if terminated_at.elapsed() >= limit {
                signal_descendants(Signal::KILL)?;
            }
        } else if must_stop.load(Ordering::Relaxed) {
            signal_descendants(Signal::TERM)?;
            terminated_at = Some(Instant::now());
        }
    }
}

/// Signalling a process group would miss the processes that start one of their own, as `timeout` and daemons do.
fn signal_descendants(signal: Signal) -> io::Result<()> {
    let mut children: HashMap<u32, Vec<u32>> = HashMap::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        if let Ok(pid) = entry.file_name().to_string_lossy().parse()
            && let Some(parent) = read_parent(pid)
        {
            children.entry(parent).or_default().push(pid);
        }
    }

    let mut parents = vec![std::process::id()];
    while let Some(parent) = parents.pop() {
        for pid in children.remove(&parent).unwrap_or_default() {
            // The process may have exited in the meantime.
            _ = sys::send_signal(pid, signal);
            parents.push(pid);
        }
    }
    Ok(())
}

fn read_parent(pid: u32) -> Option<u32> {
    let bytes = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    // The state and the parent follow the program's name, which is in parentheses and may contain anything.
    let (_, fields) = text.rsplit_once(')')?;
    fields.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quoted_output_is_bounded_and_cannot_control_the_terminal() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join(LOG);
        let mut bytes = "early\n".repeat(10_000).into_bytes();
        bytes.extend_from_slice(&[b'x'; 5_000]);
        bytes.extend_from_slice(b"\n\x1b\x07No module\xff\r\n\n");
        fs::write(&log, bytes).unwrap();

        let lines = read_last_lines(&log).unwrap();
        assert_eq!(lines.len(), TAIL_LINES_MAX);
        assert!(lines.concat().len() < 1_000);
        assert_eq!(lines[TAIL_LINES_MAX - 1], "No module\u{fffd}");
    }
}
