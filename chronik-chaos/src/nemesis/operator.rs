//! What operators do to nodes: replace a disk, restore an old copy of one, start a node id twice.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use chronik_local::wait;

use super::{Active, NemesisError, Proof, World};
use crate::cluster::admin::{health_reasons, is_ready, read_metric};

/// A node catches up, or is refused, within this time.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// Where a node keeps the data of the incarnation that was rolled back.
const ROLLED_BACK_PREFIX: &str = "rolled-back-";
/// Part of the error with which a second process is refused.
const ID_IN_USE: &str = "in use";

/// Replaces the disks one after the other, at the pace of an orchestrator: it waits for `/readyz` and nothing else.
pub(super) fn wipe(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        let proof = wipe_node(world, number)?;
        let is_ready = proof.is_ok();
        proofs.push(proof);
        if !is_ready {
            break;
        }
    }

    active.proof = Some(join_proofs(proofs));
    Ok(())
}

/// Kills a node, empties its data directory, starts it and waits until it is ready.
pub(super) fn wipe_node(world: &mut World, number: u32) -> Result<Proof, NemesisError> {
    let node = world.target.node(number);
    node.kill()?;
    let removed = empty_directory(&node.data_dir())
        .map_err(Active::node_error("wipe the data directory", number))?;
    if removed == 0 {
        return Ok(Err(format!("n{number} had no data")));
    }

    let begun = Instant::now();
    Ok(start_and_await_ready(world, number)?.map(|()| {
        let ms = begun.elapsed().as_millis();
        format!("n{number} lost its data directory and was ready after {ms} ms")
    }))
}

/// Stops each node, copies its data directory and starts it again.
pub(super) fn take_copy(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    for number in active.victims.nodes.clone() {
        let node = world.target.node(number);
        node.stop()?;
        let data = node.data_dir();
        copy_directory(&data, &copy_of(&data))
            .map_err(Active::node_error("copy the data directory", number))?;
        if let Err(no_effect) = start_and_await_ready(world, number)? {
            active.proof = Some(Err(no_effect));
        }
    }
    Ok(())
}

/// Puts the copies back, each while all other nodes are in sync.
pub(super) fn roll_back(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        proofs.push(roll_back_node(world, *number)?);
    }
    Ok(Some(join_proofs(proofs)))
}

fn roll_back_node(world: &mut World, number: u32) -> Result<Proof, NemesisError> {
    if let Err(reasons) = await_health(world, <[String]>::is_empty) {
        return Ok(Err(format!(
            "n{number} was not rolled back: the cluster has {reasons}"
        )));
    }

    let admin = world.target.node(number).admin.clone();
    let written = world.on_client_host(|_| read_metric(&admin, "chronik_wal_records_total"));
    let Some(written) = written.filter(|written| *written > 0) else {
        return Ok(Err(format!("n{number} wrote nothing after the copy")));
    };

    let node = world.target.node(number);
    node.stop()?;
    let data = node.data_dir();
    let copy = copy_of(&data);
    let kept_before = count_rolled_back(&copy);
    empty_directory(&data)
        .and_then(|_| copy_directory(&copy, &data))
        .and_then(|()| fs::remove_dir_all(&copy))
        .map_err(Active::node_error("roll back the data directory", number))?;
    node.start(world.network.as_ref())?;

    let has_rejoined = || count_rolled_back(&data) > kept_before && is_ready(&admin);
    let condition = "the node to move its old data aside and become ready";
    let rejoined = node.await_condition(world.network.as_ref(), condition, TIMEOUT, has_rejoined);
    Ok(match rejoined {
        Ok(()) => Ok(format!(
            "n{number} lost {written} log records, kept its old data and rejoined"
        )),
        Err(error) => {
            Err(world.report_liveness_failure(&format!("n{number} after its rollback: {error}")))
        }
    })
}

/// Starts a second process with each node's id, an empty directory and ports of its own. It must be refused.
pub(super) fn duplicate_id(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        proofs.push(start_duplicate(world, number)?);
    }
    active.proof = Some(join_proofs(proofs));
    Ok(())
}

fn start_duplicate(world: &mut World, number: u32) -> Result<Proof, NemesisError> {
    let mut second = world.target.node(number).duplicate()?;
    second.start(world.network.as_ref())?;
    let admin = second.admin.clone();
    let ready = second.await_condition(world.network.as_ref(), "/readyz", TIMEOUT, || {
        is_ready(&admin)
    });
    let end = second.unexpected_exit();
    second.kill()?;

    let log = second.log().and_then(|log| fs::read_to_string(log).ok());
    let names_cause = log.is_some_and(|log| log.contains(ID_IN_USE));
    let second = format!("a second process with the id of n{number}");
    if ready.is_ok() {
        let text = format!("{second} became ready");
        world.report_violation(number, "duplicate-id", text.clone());
        return Ok(Ok(text));
    }
    let Some(status) = end.filter(|status| !status.success() && names_cause) else {
        let missed =
            format!("{second} did not fail with an error saying that the id is {ID_IN_USE}");
        return Ok(Err(world.report_liveness_failure(&missed)));
    };

    // A node that was replaced by a new incarnation stays out of sync.
    Ok(match await_health(world, <[String]>::is_empty) {
        Ok(_) => Ok(format!(
            "{second} exited with {status}, and the cluster is healthy"
        )),
        Err(reasons) => {
            Err(world.report_liveness_failure(&format!("after {second} the cluster has {reasons}")))
        }
    })
}

/// Waits until the reasons of `health` are as wanted. Returns the last ones either way.
pub(super) fn await_health(
    world: &World,
    is_wanted: impl Fn(&[String]) -> bool + Send,
) -> Result<String, String> {
    let admins = world.target.admin_endpoints();
    world.on_client_host(move |_| {
        let mut last = "no response".to_owned();
        let found = wait::until("the cluster's health", TIMEOUT, || {
            let reasons = admins.iter().find_map(health_reasons)?;
            last = reasons.join(", ");
            is_wanted(&reasons).then_some(())
        });
        if found.is_ok() { Ok(last) } else { Err(last) }
    })
}

pub(super) fn join_proofs(proofs: Vec<Proof>) -> Proof {
    let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
    proofs.map(|proofs| proofs.join(", "))
}

pub(super) fn start_and_await_ready(
    world: &mut World,
    number: u32,
) -> Result<Result<(), String>, NemesisError> {
    let node = world.target.node(number);
    node.start(world.network.as_ref())?;
    let admin = node.admin.clone();
    let ready = node.await_condition(world.network.as_ref(), "/readyz", TIMEOUT, || {
        is_ready(&admin)
    });
    Ok(ready.map_err(|error| world.report_liveness_failure(&format!("n{number}: {error}"))))
}

fn copy_of(data: &Path) -> PathBuf {
    data.with_file_name("data-copy")
}

fn count_rolled_back(data: &Path) -> usize {
    let entries = fs::read_dir(data).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name());
    names
        .filter(|name| name.to_string_lossy().starts_with(ROLLED_BACK_PREFIX))
        .count()
}

/// Removes what the node wrote, and counts it. The directory may be a mount point with hidden files of this tool.
pub(crate) fn empty_directory(directory: &Path) -> io::Result<usize> {
    let mut removed = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with('.') {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
        removed += 1;
    }

    Ok(removed)
}

pub(super) fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    let copied = Command::new("cp")
        .arg("-a")
        .arg(from.join("."))
        .arg(to)
        .output()?;
    if !copied.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&copied.stderr)));
    }
    Ok(())
}
