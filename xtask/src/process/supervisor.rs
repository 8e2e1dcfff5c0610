//! The parent of a test or of a step, which outlives the runner in order to end every process that the command started.
//!
//! Killing a process group is not enough: `chronikctl cluster up`, tmux and `chronik-chaos` start processes in groups
//! and sessions of their own. The supervisor is a subreaper, so those processes stay its descendants when their parents
//! exit. The protocol is two pipes. The supervisor prints one line when the command has started, and another with the
//! command's wait status. It cleans up when its standard input ends. The kernel closes that pipe however the runner exits,
//! so the runner needs no signal handler.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use xtask::{XtaskError, output};

use super::proc_fs::{self, Process};
use crate::Outcome;

/// When `chronik-chaos` is killed, a process outside its group undoes its faults, such as mounts and loop devices.
const UNDO_TIME: Duration = Duration::from_secs(10);
/// A process that is blocked on a dead disk does not exit, and must not stop the run.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// A process may fork between the moment at which it is listed and its signal, so the signals are repeated.
const KILL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
pub(crate) struct Options {
    program: OsString,
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

pub(crate) fn run(options: &Options) -> Outcome {
    let command = spawn(options).map_err(|source| XtaskError::Spawn {
        program: options.program.to_string_lossy().into_owned(),
        source,
    })?;

    output::line("started");

    let (is_reaping, has_reaped_all) = mpsc::sync_channel::<()>(0);
    thread::spawn(move || {
        reap_children(command);
        drop(is_reaping);
    });
    _ = io::copy(&mut io::stdin(), &mut io::sink());

    let started = Instant::now();
    let mut interval = Duration::from_millis(1);
    while has_reaped_all.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let survivors = proc_fs::list_descendants(getpid());
        if started.elapsed() >= CLEANUP_TIMEOUT {
            return Err(describe_survivors(&survivors));
        }

        for process in survivors {
            if process.group == command || started.elapsed() >= UNDO_TIME {
                _ = kill_process(process.pid, Signal::KILL);
            }
        }
        interval = KILL_INTERVAL;
    }
    Ok(())
}

/// Starts the command in a new process group, with all its output on this process's standard error.
fn spawn(options: &Options) -> io::Result<Pid> {
    // A CI system or `pkill xtask` signals the runner and its supervisors together. These handlers do nothing, so that
    // the supervisor survives to see its input end. The command does not inherit them.
    for signal in [SIGTERM, SIGINT, SIGHUP] {
        signal_hook::flag::register(signal, Arc::default())?;
    }

    set_child_subreaper(Some(getpid()))?;
    let child = Command::new(&options.program)
        .args(&options.arguments)
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .process_group(0)
        .spawn()?;
    Ok(Pid::from_child(&child))
}

/// Returns when this process has no descendants.
fn reap_children(command: Pid) {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == command => output::line(&status.as_raw().to_string()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => return,
        }
    }
}

fn describe_survivors(survivors: &[Process]) -> XtaskError {
    let pids: Vec<String> = survivors
        .iter()
        .map(|process| process.pid.to_string())
        .collect();
    XtaskError::Refused(format!(
        "these processes survived SIGKILL: {}",
        pids.join(", ")
    ))
}
