//! `heal`: cleans up after a killed run; normally its janitor has done so already.

use std::fs;
use std::path::{Path, PathBuf};

use super::{CommandError, CommandResult};
use crate::contain::UndoLog;
use crate::contain::enter::{lock_run_dir, remove_temporary_dirs};
use crate::output;

const RUNS: &str = ".chronik/chaos";

pub(crate) fn heal(run: Option<&Path>) -> CommandResult {
    let runs: Vec<PathBuf> = match run {
        Some(run) => vec![run.to_owned()],
        None => all_runs(Path::new(RUNS)),
    };
    let mut undone = 0;
    let mut failed = None;
    for run in runs {
        let lock = lock_run_dir(&run).map_err(CommandError::file("open", &run))?;
        if lock.is_none() {
            let run = run.display();
            output::line(format!(
                "{run} is still running and will clean up after itself"
            ));
            continue;
        }

        match UndoLog::of(&run).finish() {
            Ok(done) => {
                undone += done.len();
                done.into_iter().for_each(output::line);
            }
            // If one run cannot be cleaned up, continue with the others.
            Err(error) => {
                let fault = CommandError::file("undo", &run)(error);
                output::stderr_line(output::chain(&fault));
                failed = Some(fault);
            }
        }

        // Mounts and devices went away with the namespaces; the images are plain files.
        for dir in remove_temporary_dirs(&run).map_err(CommandError::file("clean up", &run))? {
            output::line(format!("removed {}", dir.display()));
            undone += 1;
        }
    }

    if let Some(fault) = failed {
        return Err(fault);
    }

    if undone == 0 {
        output::line("nothing was left behind");
    }
    Ok(0)
}

fn all_runs(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect()
}
