//! `drill`: reproduces the failure that a runbook covers and keeps it active until the operator ends it.

use super::launch::{launch, plan, show, target};
use super::{CommandError, CommandResult};
use crate::cli::RunOptions;
use crate::nemesis::manual;
use crate::output;
use crate::run::{NetChoice, Plan};
use crate::scenario::{BUILTIN, Fault, Scenario};

/// Name prefix of drill scenarios.
const PREFIX: &str = "drill-";

pub(crate) fn drill(name: Option<&str>, options: &RunOptions) -> CommandResult {
    let Some(name) = name else {
        return list();
    };
    let known = format!("{PREFIX}{name}");
    if !BUILTIN.iter().any(|builtin| builtin.name == known) {
        return Err(CommandError::Usage(format!(
            "there is no drill `{name}`; `chronik-chaos drill` lists them"
        )));
    }

    let scenario = Scenario::find(&known)?;
    let has_clock_fault = scenario.faults().any(|fault| fault == Fault::Clock);
    if has_clock_fault && !target(options)?.has_fault_injection() {
        return Err(CommandError::Usage(format!(
            "the drill `{name}` shifts a node's clock; build the server with `--features chronik-server/chaos` and pass it with --server"
        )));
    }

    let options = RunOptions {
        net: NetChoice::Outside,
        ..options.clone()
    };
    let plan = Plan {
        holds: true,
        keep_going: true,
        ..plan(&scenario, None, None, &options)?
    };
    output::line(format!("situation: {}", scenario.summary));
    output::line(format!(
        "type {}; close standard input to stop the cluster",
        manual::USAGE
    ));

    let (verdict, run_dir) = launch(&plan, &options.out)?;
    show(&verdict, &run_dir);
    Ok(verdict.outcome.exit_code())
}

fn list() -> CommandResult {
    for builtin in BUILTIN {
        if let Some(name) = builtin.name.strip_prefix(PREFIX) {
            let scenario = Scenario::find(builtin.name)?;
            output::line(format!("{name:<18} {}", scenario.summary));
        }
    }
    Ok(0)
}
