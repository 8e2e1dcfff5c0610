//! A slow resolver: the run's name server holds back its answers to some nodes.

use std::net::ToSocketAddrs;
use std::time::{Duration, Instant};

use super::{Active, NemesisError, Proof, World};
use crate::net::host_name;

/// Longer than a node's connect timeout, and shorter than the five seconds that the C library waits for an answer.
const DELAY: Duration = Duration::from_secs(3);

pub(super) fn slow_down(world: &World, active: &mut Active) -> Result<(), NemesisError> {
    let (Some(network), Some(name_server)) = (&world.network, &world.name_server) else {
        return Err(NemesisError::Needs {
            fault: active.fault,
            what: "a network namespace for each node",
        });
    };

    let delay = active.with.delay.map_or(DELAY, |delay| delay.0);
    for node in &active.victims.nodes {
        name_server.set_delay(*node, delay);
    }

    let node = active.victims.nodes[0];
    let begun = Instant::now();
    // Only the duration matters: with a long delay the lookup fails.
    let _ = network.hosts[node as usize].enter(|| (host_name(node), 0).to_socket_addrs());
    let took = begun.elapsed();

    let text = format!("a lookup on n{node} takes {} ms", took.as_millis());
    active.proof = Some(if took >= delay.min(DELAY) {
        Ok(text)
    } else {
        Err(text)
    });
    Ok(())
}

pub(super) fn restore(world: &World, active: &Active) -> Option<Proof> {
    let name_server = world.name_server.as_ref()?;
    for node in &active.victims.nodes {
        name_server.set_delay(*node, Duration::ZERO);
    }
    None
}
