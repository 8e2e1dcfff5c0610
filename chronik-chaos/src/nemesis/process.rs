//! Faults of processes: killed, stopped, restarted, frozen.

use std::time::Duration;

use super::{Active, NemesisError, Proof, World};

/// Timeout for a restarted node to serve again. It must do so before the next one is stopped, or the rolling restart
/// would lose the quorum.
const ROLL_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn kill(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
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
    }
    Ok(None)
}

pub(super) fn restart(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        let node = world.target.node(*number);
        proofs.push(format!("n{number} {}", node.stop()?));
        node.start(world.network.as_ref())?;
        node.await_serving(world.network.as_ref(), ROLL_TIMEOUT)?;
    }

    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn pause(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    if active.with.whole == Some(true) {
        return Err(NemesisError::Needs {
            fault: active.fault,
            what: "the agent of a deployed cluster for `whole`",
        });
    }

    let mut proofs = Vec::new();
    for number in &active.victims.nodes {
        let node = world.target.node(*number);
        proofs.push(format!("n{number} {}", node.pause()?));
    }
    active.proof = Some(Ok(proofs.join(", ")));
    Ok(())
}

pub(super) fn resume(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    for number in &active.victims.nodes {
        world.target.node(*number).resume()?;
    }
    Ok(None)
}
