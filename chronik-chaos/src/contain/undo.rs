//! The undo log: cleanup actions, written and fsynced before each fault that no namespace contains.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use crate::cluster::{connect_to_context, read_client_config};
use crate::workload::{TOPIC, remove_topic};

const FILE: &str = "undo.list";

/// The undo log of one run.
#[derive(Clone, Debug)]
pub(crate) struct UndoLog {
    path: PathBuf,
}

/// An action that undoes a change that would outlive the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UndoAction {
    /// Removes a control group.
    #[serde(rename = "remove_group")]
    RemoveCgroup(PathBuf),
    /// Resumes an external process.
    Resume(u32),
    /// Starts an external node with the command that its operator supplied.
    Run(String),
    /// Deletes the run's topic from the external cluster at these addresses.
    RemoveTopic {
        addresses: Vec<String>,
        client_config: Option<PathBuf>,
        context: Option<String>,
    },
}

/// One line of the undo log.
#[derive(Serialize, Deserialize)]
enum UndoRecord {
    #[serde(rename = "promised")]
    Registered(UndoAction),
    #[serde(rename = "kept")]
    Done(UndoAction),
}

impl UndoLog {
    pub(crate) fn of(run_dir: &Path) -> UndoLog {
        UndoLog {
            path: run_dir.join(FILE),
        }
    }

    /// Returns once the undo action is durable.
    pub(crate) fn register(&self, action: UndoAction) -> io::Result<()> {
        self.append(&UndoRecord::Registered(action))
    }

    /// Marks the action as done, so that cleanup skips it.
    pub(crate) fn mark_done(&self, action: UndoAction) -> io::Result<()> {
        self.append(&UndoRecord::Done(action))
    }

    fn append(&self, line: &UndoRecord) -> io::Result<()> {
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.path)?;
        let text = serde_json::to_string(line).expect("an undo action always serializes");
        // The leading newline keeps an earlier torn write on a line of its own.
        file.write_all(format!("\n{text}\n").as_bytes())?;
        file.sync_data()?;
        File::open(self.path.parent().unwrap_or(Path::new(".")))?.sync_all()
    }

    /// Returns the pending actions in the order in which they were recorded.
    pub(crate) fn pending(&self) -> io::Result<Vec<UndoAction>> {
        let text = match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?,
        };
        let mut open = Vec::new();

        // A line that was cut off was never relied on.
        for line in text.lines().flat_map(serde_json::from_str) {
            match line {
                UndoRecord::Registered(action) => open.push(action),
                UndoRecord::Done(action) => {
                    if let Some(index) = open.iter().position(|known| *known == action) {
                        open.remove(index);
                    }
                }
            }
        }

        Ok(open)
    }

    /// Returns the control groups named by pending actions.
    pub(crate) fn cgroups(&self) -> Vec<PathBuf> {
        let pending = self.pending().unwrap_or_default().into_iter();
        pending
            .filter_map(|action| match action {
                UndoAction::RemoveCgroup(path) => Some(path),
                _ => None,
            })
            .collect()
    }

    /// Runs every pending action, latest first, deletes the log and returns what was undone. Idempotent.
    pub(crate) fn finish(&self) -> io::Result<Vec<String>> {
        let mut undone = Vec::new();
        let mut failed = None;
        for action in self.pending()?.into_iter().rev() {
            match action.execute() {
                Ok(done) => undone.extend(done),
                Err(error) => {
                    failed.get_or_insert(error);
                    continue;
                }
            }
            self.mark_done(action)?;
        }

        if let Some(error) = failed {
            return Err(error);
        }

        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(undone),
        }
    }
}

impl UndoAction {
    /// Runs the action and returns a description, or `None` if there was nothing left to do.
    fn execute(&self) -> io::Result<Option<String>> {
        match self {
            UndoAction::RemoveCgroup(cgroup) => {
                if !cgroup.is_dir() {
                    return Ok(None);
                }
                super::cgroup::remove(cgroup)?;
                Ok(Some(format!("removed {}", cgroup.display())))
            }
            UndoAction::Resume(pid) => {
                let process = i32::try_from(*pid).ok().and_then(Pid::from_raw);
                match process.map(|process| kill_process(process, Signal::CONT)) {
                    Some(Ok(())) => Ok(Some(format!("resumed process {pid}"))),
                    // The process has exited, or its PID has been reused.
                    Some(Err(Errno::SRCH | Errno::PERM)) | None => Ok(None),
                    Some(Err(error)) => Err(error.into()),
                }
            }
            UndoAction::Run(command) => {
                let status = Command::new("sh").args(["-c", command]).status()?;
                if status.success() {
                    Ok(Some(format!("ran `{command}`")))
                } else {
                    Err(io::Error::other(format!(
                        "`{command}` exited with {status}"
                    )))
                }
            }
            UndoAction::RemoveTopic {
                addresses,
                client_config,
                context,
            } => {
                let user = match context {
                    Some(name) => connect_to_context(name).map(|endpoint| endpoint.user),
                    None => read_client_config(client_config.as_deref()),
                };
                let user = user.map_err(io::Error::other)?;
                let nodes: Vec<_> = addresses.iter().map(|address| user.at(address)).collect();
                if remove_topic(&nodes) {
                    Ok(Some(format!("removed the topic `{TOPIC}`")))
                } else {
                    Err(io::Error::other(format!(
                        "the topic `{TOPIC}` could not be removed"
                    )))
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_run_once_latest_first() {
        let dir = tempfile::tempdir().unwrap();
        let log = UndoLog::of(dir.path());
        assert!(log.finish().unwrap().is_empty());
        let cgroup = PathBuf::from("/nowhere/chronik-chaos-x");
        log.register(UndoAction::RemoveCgroup(cgroup.clone()))
            .unwrap();
        assert_eq!(log.cgroups(), [cgroup]);

        let trace = dir.path().join("trace");
        let start = |word: &str| UndoAction::Run(format!("echo {word} >> {}", trace.display()));
        for word in ["first", "healed", "second"] {
            log.register(start(word)).unwrap();
        }

        log.mark_done(start("healed")).unwrap();
        let mut file = OpenOptions::new().append(true).open(&log.path).unwrap();
        file.write_all(b"{\"promised\":{\"run\":\"echo cut")
            .unwrap();
        assert_eq!(log.finish().unwrap().len(), 2);
        assert!(log.finish().unwrap().is_empty());
        assert_eq!(fs::read_to_string(trace).unwrap(), "second\nfirst\n");
        assert!(!dir.path().join(FILE).exists());
    }

    #[test]
    fn a_failed_action_does_not_block_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let log = UndoLog::of(dir.path());
        let trace = dir.path().join("trace");
        let good = format!("echo done >> {}", trace.display());
        log.register(UndoAction::Run(good)).unwrap();
        log.register(UndoAction::Run("exit 3".into())).unwrap();
        for _ in 0..2 {
            assert!(log.finish().is_err());
            assert_eq!(fs::read_to_string(&trace).unwrap(), "done\n");
        }
    }
}
