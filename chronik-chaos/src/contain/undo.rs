//! The undo log: cleanup actions, written and fsynced before each fault that no namespace contains.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::cluster::Attachment;
use crate::safety::{Mark, remove_marked};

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
    /// Deletes the topics with the run's mark, and its consumer group, from a deployed cluster.
    RemoveTopics {
        cluster: Box<Attachment>,
        mark: Mark,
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
    /// Runs the action and returns what it did.
    fn execute(&self) -> io::Result<Vec<String>> {
        match self {
            UndoAction::RemoveCgroup(cgroup) => {
                if !cgroup.is_dir() {
                    return Ok(Vec::new());
                }
                super::cgroup::remove(cgroup)?;
                Ok(vec![format!("removed {}", cgroup.display())])
            }
            UndoAction::RemoveTopics { cluster, mark } => {
                remove_marked(cluster, &[*mark]).map_err(io::Error::other)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Inventory;

    /// An empty directory is removed like an empty control group.
    fn register_dir(log: &UndoLog, dir: PathBuf) -> UndoAction {
        fs::create_dir(&dir).unwrap();
        let action = UndoAction::RemoveCgroup(dir);
        log.register(action.clone()).unwrap();
        action
    }

    #[test]
    fn actions_run_once_latest_first() {
        let dir = tempfile::tempdir().unwrap();
        let log = UndoLog::of(dir.path());
        assert!(log.finish().unwrap().is_empty());

        let path = |name: &str| dir.path().join(format!("chronik-chaos-{name}"));
        let [_, healed, _] =
            ["first", "healed", "second"].map(|name| register_dir(&log, path(name)));
        log.mark_done(healed).unwrap();
        let mut file = OpenOptions::new().append(true).open(&log.path).unwrap();
        file.write_all(b"{\"promised\":{\"remove_group\":\"/cut")
            .unwrap();
        assert_eq!(log.cgroups().len(), 2);

        let expected = ["second", "first"].map(|name| format!("removed {}", path(name).display()));
        assert_eq!(log.finish().unwrap(), expected);
        assert!(log.finish().unwrap().is_empty());
        assert!(!dir.path().join(FILE).exists());
    }

    #[test]
    fn a_failed_action_does_not_block_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let log = UndoLog::of(dir.path());
        register_dir(&log, dir.path().join("chronik-chaos-good"));

        let without_address = Attachment {
            inventory: Inventory::default(),
            cluster_id: "id".into(),
            is_chronik: true,
            brokers: Vec::new(),
        };
        let failing = UndoAction::RemoveTopics {
            cluster: Box::new(without_address),
            mark: Mark::fresh(),
        };
        log.register(failing.clone()).unwrap();

        assert!(log.finish().is_err());
        assert_eq!(log.pending().unwrap(), [failing]);
    }
}
