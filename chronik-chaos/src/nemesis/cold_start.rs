//! A cold start: all nodes are down, and each must open its listeners without waiting for the ones that start later.

use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use chronik_local::probe;

use super::{Active, NemesisError, World};
use crate::cluster::admin::AdminEndpoint;
use crate::kafka::Endpoint;
use crate::span::Span;

/// Longer than the election timeout, so that the first node has failed to win an election when it is checked.
const DEFAULT_DELAY: Span = Span::from_ms(5_000);
const DEFAULT_TIMEOUT: Span = Span::from_ms(20_000);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn restart_all(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let delay = active.with.delay.unwrap_or(DEFAULT_DELAY);
    let timeout = active.with.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let mut order = active.victims.nodes.clone();
    world.rng.shuffle(&mut order);
    for number in &order {
        world.target.node(*number).kill()?;
    }

    let mut proof = Ok(format!(
        "nodes {order:?} were killed and started {delay} apart, and each listened before the next one started"
    ));
    for (position, number) in order.iter().enumerate() {
        world.target.node(*number).start(world.network.as_ref())?;
        // After a failure the others start at once, which shows whether the cluster forms at all.
        if proof.is_err() {
            continue;
        }
        sleep(delay.0);
        if let Err(failure) = await_listeners(world, *number, timeout) {
            let down = &order[position + 1..];
            let text = format!("cold start with nodes {down:?} still down: n{number} {failure}");
            proof = Err(world.report_liveness_failure(&text));
        }
    }

    active.proof = Some(proof);
    Ok(())
}

fn await_listeners(world: &mut World, number: u32, timeout: Span) -> Result<(), String> {
    let node = world.target.node(number);
    let kafka = node.endpoint.clone();
    let peer = node.peer;
    let admin = node.admin.clone();
    let find_closed = || closed_listeners(&kafka, peer, &admin);
    let are_open = || find_closed().is_empty();
    let awaited =
        node.await_condition(world.network.as_ref(), "its listeners", timeout.0, are_open);
    awaited.map_err(|error| {
        let closed = world.on_client_host(|_| find_closed()).join(", ");
        format!("did not open its listeners ({closed}): {error}")
    })
}

fn closed_listeners(
    kafka: &Endpoint,
    peer: SocketAddr,
    admin: &AdminEndpoint,
) -> Vec<&'static str> {
    let listeners = [
        ("Kafka", kafka.is_serving()),
        (
            "peer",
            TcpStream::connect_timeout(&peer, CONNECT_TIMEOUT).is_ok(),
        ),
        ("admin", probe::http_ok(admin, "/healthz").is_some()),
    ];
    let closed = listeners.into_iter().filter(|(_, is_open)| !is_open);
    closed.map(|(name, _)| name).collect()
}
