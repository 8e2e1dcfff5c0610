//! `agent`: the part of a run that works on a broker's host.

use std::path::Path;

use super::{CommandError, CommandResult};

pub(crate) fn agent(timer: Option<&Path>, idle: bool) -> CommandResult {
    if let Some(dir) = timer {
        crate::agent::run_timer(dir).map_err(CommandError::Remote)?;
    } else if idle {
        crate::agent::idle();
    } else {
        crate::agent::serve().map_err(CommandError::Remote)?;
    }
    Ok(0)
}
