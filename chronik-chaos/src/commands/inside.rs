//! The child processes that a run starts from this same binary: janitor, stage and worker.

use std::ffi::OsString;
use std::path::Path;

use super::{CommandError, CommandResult};
use crate::cluster::exec_mutant;
use crate::contain::enter;
use crate::run::{Plan, run};

pub(crate) fn janitor(run_dir: &Path) -> CommandResult {
    enter::run_janitor(run_dir).map_err(CommandError::Cleanup)?;
    Ok(0)
}

pub(crate) fn stage(run_dir: &Path, parent_process: &str) -> CommandResult {
    let sharing = Plan::read(run_dir)?.sharing();
    let status =
        enter::run_stage(run_dir, parent_process, sharing).map_err(CommandError::Processes)?;
    Ok(status
        .code()
        .and_then(|code| u8::try_from(code).ok())
        .unwrap_or(3))
}

pub(crate) fn worker(run_dir: &Path) -> CommandResult {
    let plan = Plan::read(run_dir)?;
    enter::init_worker(plan.sharing()).map_err(CommandError::Processes)?;
    run(&plan, run_dir, None)?;
    Ok(0)
}

pub(crate) fn mutant(command: &[OsString]) -> CommandResult {
    Err(CommandError::Processes(exec_mutant(command)))
}
