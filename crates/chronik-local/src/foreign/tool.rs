//! Runs tools that must be on the machine, and installs things exactly once.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::error::LocalError;
use crate::paths::cache_dir;

/// Fails with the command that installs `tool` when it cannot be run.
pub fn require(tool: &'static str, next_step: &'static str) -> Result<(), LocalError> {
    let is_present = Command::new(tool)
        .arg(if tool == "java" {
            "-version"
        } else {
            "--version"
        })
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok();
    if is_present {
        Ok(())
    } else {
        Err(LocalError::MissingTool { tool, next_step })
    }
}

/// Long enough for any installation.
const RUN_LIMIT: Duration = Duration::from_mins(30);

/// Runs a command to completion; on failure the error carries all its output.
pub fn run(what: &str, command: &mut Command) -> Result<String, LocalError> {
    run_within(what, command, RUN_LIMIT)
}

/// Like [`run`], and kills the command if it has not ended within `limit`.
pub fn run_within(
    what: &str,
    command: &mut Command,
    limit: Duration,
) -> Result<String, LocalError> {
    let program = command.get_program().to_owned();
    let spawn_error = |source| LocalError::Spawn {
        program: program.clone().into(),
        source,
    };
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(spawn_error)?;
    let pid = Pid::from_child(&child);
    let (finished, watch) = mpsc::sync_channel::<()>(0);
    let watchdog = thread::spawn(move || {
        let is_late = watch.recv_timeout(limit) == Err(RecvTimeoutError::Timeout);
        is_late && kill_process(pid, Signal::KILL).is_ok()
    });
    let output = child.wait_with_output();
    drop(finished);

    let output = output.map_err(spawn_error)?;
    let what = match watchdog.join() {
        Ok(true) => &format!("{what} did not end within {limit:?} and"),
        _ => what,
    };
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }

    Err(LocalError::Command {
        what: what.to_owned(),
        status: output.status,
        output: stdout + &String::from_utf8_lossy(&output.stderr),
    })
}

/// Returns the directory in the user's cache for the third-party software called `name`.
pub fn install_dir(name: &str) -> Result<PathBuf, LocalError> {
    Ok(cache_dir()?.join("foreign").join(name))
}

/// Calls `install` unless `dir` already holds what `recipe` describes.
///
/// The recipe is written last, so an interrupted installation is repeated; a file lock makes processes and threads
/// that want the same thing wait for the first of them.
pub fn install_once(
    dir: &Path,
    recipe: &str,
    install: impl FnOnce() -> Result<(), LocalError>,
) -> Result<(), LocalError> {
    let parent = dir
        .parent()
        .expect("an installation has a parent directory");
    fs::create_dir_all(parent).map_err(LocalError::file("create", parent))?;

    let lock_path = dir.with_extension("lock");
    let lock = File::create(&lock_path).map_err(LocalError::file("create", &lock_path))?;
    lock.lock().map_err(LocalError::file("lock", &lock_path))?;
    let recipe_path = dir.join("recipe");
    if fs::read_to_string(&recipe_path).is_ok_and(|installed| installed == recipe) {
        return Ok(());
    }

    if dir.exists() {
        fs::remove_dir_all(dir).map_err(LocalError::file("remove", dir))?;
    }
    fs::create_dir_all(dir).map_err(LocalError::file("create", dir))?;
    install()?;
    fs::write(&recipe_path, recipe).map_err(LocalError::file("write", &recipe_path))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn installs_once_per_recipe_and_again_after_a_failure() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("thing");
        let installs = Cell::new(0);
        let install = || {
            installs.set(installs.get() + 1);
            Ok(())
        };
        install_once(&dir, "one", install).unwrap();
        install_once(&dir, "one", install).unwrap();
        assert_eq!(installs.get(), 1);

        let failed = install_once(&dir, "two", || require("no-such-tool", "make it"));
        assert!(failed.unwrap_err().to_string().contains("make it"));
        install_once(&dir, "two", install).unwrap();
        assert_eq!(installs.get(), 2);
    }

    #[test]
    fn a_command_that_does_not_end_is_killed() {
        let limit = Duration::from_millis(10);
        let killed = run_within("sleep", Command::new("sleep").arg("1000"), limit);
        let message = killed.unwrap_err().to_string();
        assert!(message.contains("did not end within 10ms"), "{message}");
    }

    #[test]
    fn a_failed_command_reports_its_output() {
        let failed = run(
            "the shell",
            Command::new("sh").args(["-c", "echo why; exit 3"]),
        );
        assert!(failed.unwrap_err().to_string().contains("why"));
    }
}
