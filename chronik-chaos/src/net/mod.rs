//! A virtual network on this machine: one namespace per host, connected by a switch that applies the faults.

mod host;
mod link;
mod name_server;
mod probe;
mod sockets;
mod switch;

pub(crate) use host::{Host, address_of};
pub(crate) use link::{Counts, Link, Links};
pub(crate) use name_server::{NameServer, PEER_SERVICE, host_name};
pub(crate) use probe::prove_delay;
pub(crate) use sockets::{list_sockets, list_undelivered};
pub(crate) use switch::Switch;

use std::io;
use std::sync::Arc;
use std::time::Duration;

/// All hosts with the switch between them; dropping it ends the switch and with it every device.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) hosts: Vec<Host>,
    pub(crate) links: Arc<Links>,
    _switch: Switch,
}

impl Network {
    /// Host 0 for the clients, hosts 1 to `nodes` for the nodes.
    pub(crate) fn build(nodes: u32, seed: u64) -> io::Result<Network> {
        let hosts = (0..=nodes)
            .map(Host::build)
            .collect::<io::Result<Vec<Host>>>()?;
        let links = Arc::new(Links::new(hosts.len()));
        let switch = Switch::start(&hosts, Arc::clone(&links), seed)?;
        Ok(Network {
            hosts,
            links,
            _switch: switch,
        })
    }

    /// Whether one host can reach another now, tested by connecting to a port that needs no listener.
    pub(crate) fn reaches(&self, from: u32, to: u32, timeout: Duration) -> bool {
        let target = (address_of(to), PROBE_PORT).into();
        self.hosts[from as usize].enter(|| probe::time_round_trip(target, timeout).is_some())
    }

    /// Checks that a round trip between two hosts takes at least `delay`.
    pub(crate) fn prove_delay(
        &self,
        from: u32,
        to: u32,
        delay: Duration,
    ) -> Option<Result<String, String>> {
        let target = (address_of(to), PROBE_PORT).into();
        self.hosts[from as usize].enter(|| prove_delay(target, delay))
    }
}

/// The discard service, which no broker uses.
const PROBE_PORT: u16 = 9;
