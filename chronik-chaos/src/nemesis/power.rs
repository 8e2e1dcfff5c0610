//! Power loss on one node or all at once: writes that the drive has not acknowledged are lost.

use super::disk::remove_ballast;
use super::{Active, NemesisError, Proof, World};

pub(super) fn cut(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let nodes = active.victims.nodes.clone();
    // Pause first: a machine without power does nothing, and cannot react to an I/O error.
    for number in &nodes {
        let node = world.target.node(*number);
        node.hold();
        node.pause()?;
    }

    for number in &nodes {
        let disk = world
            .target
            .node(*number)
            .disk
            .as_ref()
            .ok_or(NemesisError::Needs {
                fault: active.fault,
                what: "a dedicated file system for each node",
            })?;
        disk.overwrite_canary()
            .map_err(Active::node_error("overwrite the canary", *number))?;
    }

    for number in &nodes {
        if let Some(disk) = &world.target.node(*number).disk {
            disk.cut_power()
                .map_err(Active::node_error("cut the power", *number))?;
        }
    }

    for number in &nodes {
        world.target.node(*number).kill()?;
    }
    Ok(())
}

pub(super) fn restore(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        let node = world.target.node(*number);
        if let Some(disk) = &mut node.disk {
            disk.restore_power().map_err(Active::node_error(
                "remount the disk after the power cut",
                *number,
            ))?;
            remove_ballast(disk);
            let verdict = disk.verify_canary();
            proofs.push(match verdict {
                Ok(proof) => Ok(format!("n{number}: {proof}")),
                Err(no_effect) => Err(format!("n{number}: {no_effect}")),
            });
            disk.write_canary()
                .map_err(Active::node_error("write the canary", *number))?;
        }
    }

    for number in &active.victims.nodes {
        let node = world.target.node(*number);
        if node.release() {
            node.start(world.network.as_ref())?;
        }
    }

    let proofs: Result<Vec<String>, String> = proofs.into_iter().collect();
    Ok(Some(proofs.map(|proofs| proofs.join("; "))))
}
