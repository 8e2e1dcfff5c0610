//! A connection storm: many connections that open, send nothing and close with a reset.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use super::{Active, FaultState, NemesisError, Proof, World};
use crate::workload::spawn;

const CONNECTIONS: u32 = 200;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(20);

/// The threads that make a storm.
#[derive(Debug)]
pub(super) struct Storm {
    should_stop: Arc<AtomicBool>,
    opened: Arc<AtomicU64>,
    threads: Vec<JoinHandle<()>>,
}

pub(super) fn start(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let mut storm = Storm {
        should_stop: Arc::default(),
        opened: Arc::default(),
        threads: Vec::new(),
    };
    let count = active.with.count.unwrap_or(CONNECTIONS) as usize;
    for number in &active.victims.nodes {
        // The address that a pod had at the start of the run may belong to another program by now.
        let resolved = world
            .target
            .node(*number)
            .endpoint
            .address
            .to_socket_addrs();
        let Some(address) = resolved.into_iter().flatten().next() else {
            continue;
        };

        let should_stop = Arc::clone(&storm.should_stop);
        let opened = Arc::clone(&storm.opened);
        let work = move || open_and_reset(address, count, &should_stop, &opened);
        let thread = spawn("storm", world.network.as_ref(), work);
        storm
            .threads
            .push(thread.map_err(Active::node_error("start the connection storm", *number))?);
    }

    active.state = FaultState::Storm(storm);
    Ok(())
}

pub(super) fn end(active: Active) -> Result<Option<Proof>, NemesisError> {
    let FaultState::Storm(storm) = active.state else {
        return Ok(None);
    };

    storm.should_stop.store(true, Ordering::Relaxed);
    for thread in storm.threads {
        if let Err(panic) = thread.join() {
            std::panic::resume_unwind(panic);
        }
    }

    let opened = storm.opened.load(Ordering::Relaxed);
    Ok(Some(match opened {
        0 => Err("no connection was opened".into()),
        opened => Ok(format!("{opened} connections opened and reset")),
    }))
}

fn open_and_reset(address: SocketAddr, count: usize, should_stop: &AtomicBool, opened: &AtomicU64) {
    while !should_stop.load(Ordering::Relaxed) {
        let mut connections = Vec::with_capacity(count);
        while connections.len() < count && !should_stop.load(Ordering::Relaxed) {
            let Ok(stream) = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) else {
                break;
            };
            opened.fetch_add(1, Ordering::Relaxed);
            connections.push(stream);
        }
        for stream in &connections {
            // With a zero linger time, the kernel sends a reset on close.
            let _ = rustix::net::sockopt::set_socket_linger(stream, Some(Duration::ZERO));
        }
        drop(connections);
        sleep(PAUSE);
    }
}
