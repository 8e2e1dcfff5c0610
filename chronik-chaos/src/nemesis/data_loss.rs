//! Nodes without their data: the disk is gone for good, or another cluster's is mounted in its place.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use chronik_local::foreign::run_within;

use super::operator::{
    TIMEOUT, copy_directory, empty_directory, join_proofs, start_and_await_ready,
};
use super::{Active, NemesisError, Proof, World};
use crate::cluster::admin::is_ready;
use crate::cluster::{NodeFeatures, NodePlacement, Target, TargetKind};
use crate::scenario::ClusterSpec;

/// Kills the nodes, empties their data directories and keeps them down.
pub(super) fn lose_disk(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        let node = world.target.node(number);
        node.hold();
        node.kill()?;
        let removed = empty_directory(&node.data_dir())
            .map_err(Active::node_error("wipe the data directory", number))?;
        proofs.push(Ok(format!(
            "n{number} lost {removed} files and directories"
        )));
    }

    active.proof = Some(join_proofs(proofs));
    Ok(())
}

/// Starts the nodes without data, after recovering the cluster if only a minority has any.
pub(super) fn start_empty(
    world: &mut World,
    active: &Active,
) -> Result<Option<Proof>, NemesisError> {
    let numbers: Vec<u32> = world.target.nodes.iter().map(|node| node.number).collect();
    let (survivors, lost): (Vec<u32>, Vec<u32>) = numbers
        .into_iter()
        .partition(|number| read_cluster_id(&world.target.node(*number).data_dir()).is_some());
    let mut proofs = Vec::new();
    if !survivors.is_empty() && survivors.len() <= lost.len() {
        proofs.push(recover_cluster(world, &survivors, &lost)?);
    }

    for number in &active.victims.nodes {
        if world.target.node(*number).release() {
            let ready = start_and_await_ready(world, *number)?;
            proofs.push(ready.map(|()| format!("n{number} is ready")));
        }
    }
    Ok(Some(join_proofs(proofs)))
}

/// Follows docs/runbooks/lost-majority.md until the survivors are ready.
fn recover_cluster(
    world: &mut World,
    survivors: &[u32],
    lost: &[u32],
) -> Result<Proof, NemesisError> {
    let TargetKind::Chronik { server } = world.target.kind.clone() else {
        unreachable!("the fault needs Chronik");
    };

    for node in &mut world.target.nodes {
        node.stop()?;
    }
    let plan = world.target.node(survivors[0]).data_dir();
    let plan = plan.with_file_name("heal.plan");

    // An earlier recovery may have left it.
    let _ = fs::remove_file(&plan);
    let lost: Vec<String> = lost.iter().map(u32::to_string).collect();
    let consent = ["--accept-data-loss", "--lost-nodes", &lost.join(",")];
    let mut run_on_survivors = |verb: &str, flags: &[&str]| {
        survivors.iter().try_for_each(|number| {
            let mut command = Command::new(&server);
            command.envs(world.target.node(*number).environment());
            command.args(["recover", verb]).arg(&plan).args(flags);
            run_within("chronik-server recover", &mut command, TIMEOUT).map(drop)
        })
    };

    // It is refused if the operator of a drill has recovered the cluster already.
    let recovered =
        run_on_survivors("plan", &[]).and_then(|()| run_on_survivors("apply", &consent));
    for number in survivors {
        world.target.node(*number).start(world.network.as_ref())?;
    }

    let mut proofs = vec![Ok(match recovered {
        Ok(()) => "the cluster was recovered".to_owned(),
        Err(refused) => refused.to_string(),
    })];
    for number in survivors {
        let ready = start_and_await_ready(world, *number)?;
        proofs.push(ready.map(|()| format!("n{number} is ready")));
    }

    Ok(join_proofs(proofs))
}

/// Restarts each node with the data directory of the node that has its id in another cluster.
pub(super) fn swap_disk(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in active.victims.nodes.clone() {
        let data = world.target.node(number).data_dir();
        let own = own_copy_of(&data);
        let other = data.with_file_name("other-cluster");
        for leftover in [&own, &other] {
            let _ = fs::remove_dir_all(leftover);
        }

        let foreign = form_other_cluster(&world.target, &other)?
            .node(number)
            .data_dir();
        let node = world.target.node(number);
        node.stop()?;
        copy_directory(&data, &own)
            .and_then(|()| replace_directory(&data, &foreign))
            .map_err(Active::node_error("replace the data directory", number))?;
        node.start(world.network.as_ref())?;
        let id = read_cluster_id(&data).ok_or("the other cluster has no id".to_owned());
        proofs.push(id.map(|id| format!("n{number} has the data of cluster {id}")));
    }

    active.proof = Some(join_proofs(proofs));
    Ok(())
}

/// Gives each node its own data back, unless the operator of a drill has removed the other cluster's.
pub(super) fn restore_disk(
    world: &mut World,
    active: &Active,
) -> Result<Option<Proof>, NemesisError> {
    for number in &active.victims.nodes {
        let node = world.target.node(*number);
        let data = node.data_dir();
        let own = own_copy_of(&data);
        if read_cluster_id(&data).is_some_and(|id| Some(id) != read_cluster_id(&own)) {
            node.stop()?;
            replace_directory(&data, &own)
                .map_err(Active::node_error("restore the data directory", *number))?;
        }
        node.start(world.network.as_ref())?;
    }
    Ok(None)
}

/// Starts and stops a second cluster of the same size, on ports of its own.
fn form_other_cluster(like: &Target, dir: &Path) -> Result<Target, NemesisError> {
    let spec = ClusterSpec {
        nodes: u32::try_from(like.nodes.len()).expect("a cluster has few nodes"),
        rf: 1,
        min_isr: 1,
        ..ClusterSpec::default()
    };

    let features = NodeFeatures {
        disk_bytes: None,
        has_clocks: false,
        has_stages: false,
        mutant: None,
    };

    let mut other = Target::prepare(
        like.kind.clone(),
        &spec,
        dir,
        NodePlacement::Outside,
        features,
    )?;

    for node in &mut other.nodes {
        node.start(None)?;
    }
    for node in &mut other.nodes {
        let admin = node.admin.clone();
        let data = node.data_dir();
        let is_member = || is_ready(&admin) && read_cluster_id(&data).is_some();
        node.await_condition(None, "the other cluster to form", TIMEOUT, is_member)?;
    }

    for node in &mut other.nodes {
        node.kill()?;
    }
    Ok(other)
}

/// The cluster that a data directory belongs to; `None` until its node has joined one.
fn read_cluster_id(data: &Path) -> Option<String> {
    let text = fs::read_to_string(data.join("meta.toml")).ok()?;
    let identity: toml::Table = text.parse().ok()?;
    let id = identity.get("cluster_id")?.as_str()?;
    if id.is_empty() {
        return None;
    }
    Some(id.to_owned())
}

fn own_copy_of(data: &Path) -> PathBuf {
    data.with_file_name("data-own")
}

fn replace_directory(directory: &Path, with: &Path) -> io::Result<()> {
    empty_directory(directory)?;
    copy_directory(with, directory)
}
