//! Kills the tool during each fault and checks that the run leaves nothing behind on the machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use chronik_local::wait;

use crate::cli::RunOptions;
use crate::commands::CommandError;
use crate::contain::Footprint;
use crate::output;
use crate::scenario::{ClusterSpec, Expect, Fault, Parameters, Scenario, Step, Workload};
use crate::span::Span;

/// Maximum time for three nodes to start and the fault to be injected; a node on a slow disk starts slowly.
const INJECTED_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for the janitor to lift limits, kill processes and wait for them.
const CLEAN_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether nothing was left behind after any of these faults; `all` selects every one.
pub(super) fn leave_nothing(wanted: &[String], options: &RunOptions) -> Result<bool, CommandError> {
    let mut is_good = true;
    for fault in chosen(wanted)? {
        let found = kill_during(fault, options)?;
        let mark = if found.is_ok() { "ok " } else { "BAD" };
        let description = match &found {
            Ok(()) => "nothing was left behind".to_owned(),
            Err(left) => left.join("; "),
        };
        output::line(format!("{mark} killed during {fault:<16} {description}"));
        is_good &= found.is_ok();
    }

    Ok(is_good)
}

fn chosen(wanted: &[String]) -> Result<Vec<Fault>, CommandError> {
    if wanted.iter().any(|name| name == "all") {
        return Ok(Fault::ALL.to_vec());
    }
    let find = |name: &String| {
        let known = Fault::ALL.iter().find(|fault| fault.name() == name);
        known.copied().ok_or_else(|| {
            CommandError::Usage(format!("unknown fault `{name}`; see `chronik-chaos list`"))
        })
    };
    wanted.iter().map(find).collect()
}

/// `Err` lists what was left behind, or says why the fault was never injected.
fn kill_during(
    fault: Fault,
    options: &RunOptions,
) -> Result<Result<(), Vec<String>>, CommandError> {
    let dir = options.out.join(format!("killed-{fault}"));
    // The directory of an earlier attempt would be mistaken for this one's.
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).map_err(CommandError::file("create", &dir))?;

    let dir = fs::canonicalize(&dir).map_err(CommandError::file("find", &dir))?;
    let file = dir.join("scenario.toml");
    fs::write(&file, scenario(fault).to_toml()).map_err(CommandError::file("write", &file))?;
    let mut parent_process = start(&file, &dir, options)?;
    let Some(run_dir) = await_injection(&mut parent_process, &dir) else {
        let ended = parent_process.kill().and_then(|()| parent_process.wait());
        return Ok(Err(vec![format!(
            "the fault was never injected: {ended:?}"
        )]));
    };

    let footprint = Footprint::of(&run_dir);
    parent_process.kill().map_err(CommandError::Processes)?;
    parent_process.wait().map_err(CommandError::Processes)?;
    let mut left = vec!["the run had no namespaces of its own".to_owned()];
    let cleaned = wait::until("the cleanup", CLEAN_TIMEOUT, || {
        left = footprint.left();
        left.is_empty().then_some(())
    });
    if cleaned.is_ok() && footprint.is_contained() {
        let _ = fs::remove_dir_all(&dir);
        return Ok(Ok(()));
    }
    Ok(Err(left))
}

fn start(scenario: &Path, dir: &Path, options: &RunOptions) -> Result<Child, CommandError> {
    let program = std::env::current_exe().map_err(CommandError::Processes)?;
    let mut command = Command::new(program);
    command.arg("run").arg(scenario).arg("--quiet");
    command.arg("--out").arg(dir.join("runs"));
    if options.secure {
        command.arg("--secure");
    }
    if let Some(server) = &options.server {
        command.arg("--server").arg(server);
    }
    let command = command.stdin(Stdio::null()).stdout(Stdio::null());
    command.spawn().map_err(CommandError::Processes)
}

/// Returns the run's directory once its fault is active; nothing if the run ended first.
fn await_injection(parent_process: &mut Child, dir: &Path) -> Option<PathBuf> {
    let injected = || {
        let runs = fs::read_dir(dir.join("runs")).ok()?.flatten();
        let mut runs = runs.map(|run| run.path());
        runs.find(|run| run.join("schedule.jsonl").is_file())
    };
    let found = wait::until("the fault", INJECTED_TIMEOUT, || {
        let has_ended = parent_process.try_wait().ok().flatten().is_some();
        match injected() {
            None if !has_ended => None,
            found => Some(found),
        }
    });
    found.ok().flatten()
}

/// A one-node scenario with a single fault that is injected at once and never healed.
fn scenario(fault: Fault) -> Scenario {
    let target = if fault.is_between_hosts() {
        "clients(n1)"
    } else {
        "n1"
    };
    Scenario {
        name: format!("killed-{fault}"),
        summary: String::new(),
        tags: Vec::new(),
        soak: None,
        seed: 0,
        duration: Span::from_ms(600_000),
        cluster: ClusterSpec {
            nodes: 1,
            partitions: 2,
            rf: 1,
            min_isr: 1,
            ..ClusterSpec::default()
        },
        workload: Workload::default(),
        step: vec![Step {
            id: None,
            at: Some(Span::from_ms(500)),
            after: None,
            fault,
            target: target.to_owned(),
            lasts: None,
            repeat: None,
            every: None,
            with: Parameters::default(),
        }],
        random: Vec::new(),
        expect: Expect::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_has_a_scenario_that_can_be_read() {
        for fault in Fault::ALL {
            let text = scenario(*fault).to_toml();
            assert_eq!(Scenario::parse("killed", &text).unwrap(), scenario(*fault));
        }
        assert!(chosen(&["nothing".to_owned()]).is_err());
    }
}
