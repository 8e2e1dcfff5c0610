//! `heal`: cleans up after a killed run, which its janitor normally does, or ends all faults on a deployed cluster.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_local::wait;

use super::{CommandError, CommandResult, read_inventory};
use crate::agent::protocol::ENDED_AGENT;
use crate::cli::DeployedTarget;
use crate::cluster::{AttachError, Attachment, Inventory, read_context};
use crate::contain::UndoLog;
use crate::contain::enter::{lock_run_dir, remove_temporary_dirs};
use crate::kafka::{AdminClient, error_code};
use crate::output;
use crate::remote::{RemoteNode, in_parallel, list_ids_with_agents};
use crate::safety::{Consent, remove_leftovers};
use crate::workload::TOPIC;

const RUNS: &str = ".chronik/chaos";
/// How long a cluster that was down may take to respond once its faults have ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long an aborted run may take to see the cluster recover and to read its topics back.
const RUN_END_TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_secs(1);

/// A node that may have a fault.
#[derive(Default)]
struct Candidate {
    id: i32,
    cluster_id: Option<String>,
    host: Option<String>,
    /// The address under which the cluster lists it as running.
    address: Option<String>,
}

/// What `heal` has achieved on a deployed cluster.
#[derive(Default)]
struct Outcome {
    has_undone: bool,
    has_aborted_run: bool,
    failures: Vec<String>,
}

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
    let mut outcome = Outcome::default();
    let mut discovered = Attachment::discover(inventory);
    if matches!(discovered, Err(AttachError::Unreachable(_))) {
        heal_hosts(inventory, None, &mut outcome);
        if outcome.has_undone {
            output::line("waiting for the cluster to respond");
            let discover = || Attachment::discover(inventory).ok();
            if let Ok(attachment) = wait::until("a broker", RECOVERY_TIMEOUT, discover) {
                // All hosts are tried again, now that the cluster names them.
                outcome.failures.clear();
                discovered = Ok(attachment);
            }
        }
    }

    match discovered {
        Ok(attachment) => {
            heal_hosts(inventory, Some(&attachment), &mut outcome);
            remove_topics(&attachment, consent, &mut outcome);
        }
        Err(error @ AttachError::Unreachable(_)) => outcome.failures.push(format!(
            "{error}\n  If a node still has a fault, list it in the inventory, as in `node.7 = {{ host = \"...\" }}`."
        )),
        Err(error) => return Err(CommandError::remote(error)),
    }

    if !outcome.failures.is_empty() {
        return Err(CommandError::Remote(format!(
            "not everything was healed; repeat the command once this is resolved:\n  {}",
            outcome.failures.join("\n  ")
        )));
    }
    if !has_transport(inventory) {
        output::line(
            "only the topics were checked; to end faults on the hosts, give --target the run's inventory file",
        );
    } else if !outcome.has_undone {
        output::line("nothing was left behind");
    }
    Ok(0)
}

fn remove_topics(attachment: &Attachment, consent: &Consent, outcome: &mut Outcome) {
    // That run is about to read its topics back, and would report their records as lost.
    if outcome.has_aborted_run {
        output::line("the run now aborts; waiting for it to remove its topics");
        let deadline = Instant::now() + RUN_END_TIMEOUT;
        while !is_run_topic_gone(attachment) {
            if Instant::now() >= deadline {
                outcome
                    .failures
                    .push("the topics: the aborted run has not removed them yet".into());
                return;
            }
            sleep(PAUSE);
        }
    }

    match remove_leftovers(attachment, consent) {
        Ok(done) => {
            outcome.has_undone |= !done.is_empty();
            done.into_iter().for_each(output::line);
        }
        Err(refusal) => outcome
            .failures
            .push(format!("the topics: {}", output::chain(&refusal))),
    }
}

fn is_run_topic_gone(attachment: &Attachment) -> bool {
    let Ok(user) = attachment.log_in() else {
        return false;
    };
    let mut is_gone = false;
    for endpoint in attachment.endpoints(&user).values() {
        let listed = AdminClient::connect(endpoint)
            .and_then(|mut client| client.metadata(Some(&[TOPIC.to_owned()])));
        for topic in listed.unwrap_or_default().topics {
            if topic.error_code != error_code::UNKNOWN_TOPIC_OR_PARTITION {
                return false;
            }
            is_gone = true;
        }
    }
    is_gone
}

fn has_transport(inventory: &Inventory) -> bool {
    inventory.ssh.is_some() || inventory.local.is_some() || inventory.kubernetes.is_some()
}

/// Prints what it undoes. There is no attachment if no broker responds.
fn heal_hosts(inventory: &Inventory, attachment: Option<&Attachment>, outcome: &mut Outcome) {
    if !has_transport(inventory) {
        return;
    }

    let candidates = list_candidates(inventory, attachment, outcome);
    for result in in_parallel(&candidates, |candidate| heal_node(inventory, candidate)) {
        match result {
            Ok(done) => {
                outcome.has_undone |= !done.is_empty();
                outcome.has_aborted_run |= done.iter().any(|line| line.starts_with(ENDED_AGENT));
            }
            Err(failure) => outcome.failures.push(failure),
        }
    }
}

/// Returns a line for each thing that was undone.
fn heal_node(inventory: &Inventory, candidate: &Candidate) -> Result<Vec<String>, String> {
    let mut node = RemoteNode::new(inventory, candidate.id, candidate.host.as_deref(), None);
    let name = node.describe();
    let done = node
        .heal_host(candidate.cluster_id.as_deref(), candidate.address.is_some())
        .map_err(|error| format!("{name}: {error}"))?;

    for line in &done {
        output::line(format!("{name}: {line}"));
    }
    Ok(done)
}

fn list_candidates(
    inventory: &Inventory,
    attachment: Option<&Attachment>,
    outcome: &mut Outcome,
) -> Vec<Candidate> {
    let cluster_id = attachment.map(|attachment| attachment.cluster_id.clone());
    let mut nodes: Vec<Candidate> = Vec::new();
    if let Some(attachment) = attachment {
        nodes.extend(attachment.brokers.iter().map(|member| Candidate {
            id: member.id,
            cluster_id: cluster_id.clone(),
            host: member.host.clone(),
            address: member.address.clone(),
        }));
    } else {
        let mut ids: BTreeSet<i32> = inventory.listed_ids().collect();
        if let Some(kubernetes) = &inventory.kubernetes {
            match list_ids_with_agents(kubernetes) {
                Ok(found) => ids.extend(found),
                Err(error) => outcome.failures.push(error),
            }
        }
        nodes.extend(ids.into_iter().map(|id| Candidate {
            id,
            ..Candidate::default()
        }));
    }

    // A broker that is down advertises no host, but it may be behind one of the bootstrap addresses.
    if attachment.is_none() || nodes.iter().any(|node| node.host.is_none()) {
        let mut addresses = read_context(inventory)
            .map(|context| context.bootstrap)
            .unwrap_or_default();
        addresses.retain(|address| {
            nodes
                .iter()
                .all(|node| node.address.as_ref() != Some(address))
        });

        let identified = in_parallel(&addresses, |address| identify_node(inventory, address));
        for found in identified.into_iter().flatten() {
            if cluster_id.is_none() || found.cluster_id == cluster_id {
                nodes.retain(|node| node.id != found.id);
                nodes.push(found);
            }
        }
    }

    nodes.retain(|node| !inventory.is_protected(node.id));
    nodes
}

fn identify_node(inventory: &Inventory, address: &str) -> Option<Candidate> {
    let (host, _) = address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let broker = RemoteNode::identify(inventory, host, address)?;
    Some(Candidate {
        id: broker.node_id,
        cluster_id: Some(broker.cluster_id),
        host: Some(host.to_owned()),
        address: None,
    })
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
