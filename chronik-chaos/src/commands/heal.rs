//! `heal`: cleans up after a killed run, which its janitor normally does, or ends all faults on a deployed cluster.

use std::fs;
use std::path::{Path, PathBuf};

use super::{CommandError, CommandResult, read_inventory};
use crate::cli::DeployedTarget;
use crate::cluster::{AttachError, Attachment, Inventory, Member};
use crate::contain::UndoLog;
use crate::contain::enter::{lock_run_dir, remove_temporary_dirs};
use crate::output;
use crate::remote::{RemoteNode, in_parallel};
use crate::safety::{Consent, remove_leftovers};

const RUNS: &str = ".chronik/chaos";

pub(crate) fn heal(
    run: Option<&Path>,
    target: &DeployedTarget,
    consent: &Consent,
) -> CommandResult {
    if target.target.is_none() && target.context.is_none() {
        return clean_up_runs(run);
    }
    heal_cluster(&read_inventory(target)?, consent)
}

/// The hosts come first and need no consent, because a fault may be the reason why the cluster does not respond.
fn heal_cluster(inventory: &Inventory, consent: &Consent) -> CommandResult {
    let mut failures = Vec::new();
    let attachment = match Attachment::discover(inventory) {
        Ok(attachment) => Some(attachment),
        Err(error @ AttachError::Unreachable(_)) => {
            failures.push(format!(
                "{error}\n  Only the nodes that the inventory lists, as in `node.7 = {{ host = \"...\" }}`, were tried."
            ));
            None
        }
        Err(error) => return Err(CommandError::remote(error)),
    };
    let mut members: Vec<Member> = match &attachment {
        Some(attachment) => attachment.brokers.clone(),
        None => inventory
            .listed_ids()
            .map(|id| Member {
                id,
                host: None,
                address: None,
            })
            .collect(),
    };
    members.retain(|member| !inventory.is_protected(member.id));

    let mut undone = 0;
    for result in in_parallel(&members, |member| {
        heal_member(inventory, attachment.as_ref(), member)
    }) {
        match result {
            Ok(count) => undone += count,
            Err(failure) => failures.push(failure),
        }
    }

    if let Some(attachment) = &attachment {
        match remove_leftovers(attachment, consent) {
            Ok(done) => {
                undone += done.len();
                done.into_iter().for_each(output::line);
            }
            Err(refusal) => failures.push(format!("the topics: {}", output::chain(&refusal))),
        }
    }

    if !failures.is_empty() {
        return Err(CommandError::Remote(format!(
            "not everything was healed; repeat the command once this is resolved:\n  {}",
            failures.join("\n  ")
        )));
    }
    if undone == 0 {
        output::line("nothing was left behind");
    }
    Ok(0)
}

/// Prints what it has undone, and returns the number of lines.
fn heal_member(
    inventory: &Inventory,
    attachment: Option<&Attachment>,
    member: &Member,
) -> Result<usize, String> {
    let cluster_id = attachment.map(|attachment| attachment.cluster_id.as_str());
    let heal_at = |host: Option<&str>| -> Result<usize, String> {
        let mut node = RemoteNode::new(inventory, member.id, host, None);
        let name = node.describe();
        let done = node
            .heal_host(cluster_id)
            .map_err(|error| format!("{name}: {error}"))?;
        for line in &done {
            output::line(format!("{name}: {line}"));
        }
        Ok(done.len())
    };

    // A broker that is down advertises no host. The right one is recognised by having something to undo for it.
    let is_host_unknown = inventory
        .settings_of(member.id, member.host.as_deref())
        .host
        .is_none();
    if is_host_unknown
        && inventory.ssh.is_some()
        && let Some(attachment) = attachment
    {
        for host in list_unclaimed_hosts(attachment) {
            if let Ok(count @ 1..) = heal_at(Some(host.as_str())) {
                return Ok(count);
            }
        }
    }
    heal_at(member.host.as_deref())
}

/// The hosts of the bootstrap addresses that no running broker advertises.
fn list_unclaimed_hosts(attachment: &Attachment) -> Vec<String> {
    let bootstrap = attachment
        .context()
        .map(|context| context.bootstrap)
        .unwrap_or_default();
    bootstrap
        .iter()
        .filter_map(|address| address.rsplit_once(':'))
        .map(|(host, _)| host.trim_matches(['[', ']']).to_owned())
        .filter(|host| {
            attachment
                .brokers
                .iter()
                .all(|member| member.host.as_ref() != Some(host))
        })
        .collect()
}

fn clean_up_runs(run: Option<&Path>) -> CommandResult {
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
