//! Faults of processes: killed, stopped, restarted, frozen.

use std::io;
use std::time::Duration;

use super::{Active, NemesisError, Proof, World};
use crate::scenario::Fault;

/// Timeout for a restarted node to serve again. It must do so before the next one is stopped, or the rolling restart
/// would lose the quorum.
const ROLL_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn kill(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        register_undo(world, active.fault, *number)?;
        let node = world.target.node(*number);
        node.hold();
        proofs.push(format!("n{number} {}", node.kill()?));
    }
    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn stop(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        register_undo(world, active.fault, *number)?;
        let node = world.target.node(*number);
        node.hold();
        proofs.push(format!("n{number} {}", node.stop()?));
    }
    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn start_again(
    world: &mut World,
    active: &Active,
) -> Result<Option<Proof>, NemesisError> {
    for number in &active.victims.nodes {
        let node = world.target.node(*number);
        if node.release() {
            node.start(world.network.as_ref())?;
        }
        mark_undone(world, active.fault, *number)?;
    }
    Ok(None)
}

pub(super) fn restart(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        register_undo(world, active.fault, *number)?;
        let node = world.target.node(*number);
        proofs.push(format!("n{number} {}", node.stop()?));
        node.start(world.network.as_ref())?;
        mark_undone(world, active.fault, *number)?;
        let node = world.target.node(*number);
        node.await_serving(world.network.as_ref(), ROLL_TIMEOUT)?;
    }

    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn pause(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        register_undo(world, active.fault, *number)?;
        let node = world.target.node(*number);
        proofs.push(format!("n{number} {}", node.pause()?));
    }
    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn resume(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    for number in &active.victims.nodes {
        world.target.node(*number).resume()?;
        mark_undone(world, active.fault, *number)?;
    }
    Ok(None)
}

/// Records the undo action for the janitor; without it, a fault on an external node would outlive this run.
fn register_undo(world: &mut World, fault: Fault, number: u32) -> Result<(), NemesisError> {
    let undo_action = world.target.node(number).undo_action(fault);
    let registered = undo_action.map_or(Ok(()), |undo_action| world.undo.register(undo_action));
    registered.map_err(undo_log_error(number))
}

fn mark_undone(world: &mut World, fault: Fault, number: u32) -> Result<(), NemesisError> {
    let undo_action = world.target.node(number).undo_action(fault);
    let marked = undo_action.map_or(Ok(()), |undo_action| world.undo.mark_done(undo_action));
    marked.map_err(undo_log_error(number))
}

fn undo_log_error(number: u32) -> impl FnOnce(io::Error) -> NemesisError {
    Active::node_error("write the undo log", number)
}
