//! Selects a broker's packets with an nftables table of our own, and drops them or marks them for the delay line.
//!
//! Every rule matches a port of a broker or controller, so that ssh and the kubelet are never cut off. It also matches the
//! set of the broker's own addresses, whose elements have a timeout, so that the kernel ends the fault if we cannot.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::broker::Broker;
use super::delay::{DEVICE, DIVERTED_MARK, RESENT_MARK};
use super::host::{NetworkNamespace, require_root, run};
use super::protocol::{FarEnds, FaultId, Location, Traffic};

pub(super) fn check(broker: &Broker) -> Result<(), String> {
    let own = &broker.location.addresses;
    if own.is_empty() {
        return Err(
            "the broker has only a loopback address, so its packets cannot be told from others"
                .into(),
        );
    }
    if broker
        .list_neighbors()
        .iter()
        .any(|other| !other.location.addresses.is_disjoint(own))
    {
        return Err(
            "another broker has the same address, so their packets cannot be told apart".into(),
        );
    }

    require_root()?;
    NetworkNamespace::of(broker.pid())?
        .enter(list_tables)
        .map_err(|error| format!("{error}; the host needs the package nftables"))?;
    Ok(())
}

/// What happens to the selected packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Drop,
    DropSome { ppm: u32 },
    Divert,
}

/// The content of one table.
pub(super) struct Rules<'a> {
    pub(super) own: &'a Location,
    pub(super) advertised_port: u16,
    pub(super) traffic: &'a Traffic,
    pub(super) treatment: Treatment,
    pub(super) timeout: Duration,
}

/// The words of nftables for one direction.
struct Direction {
    own_address: &'static str,
    own_port: &'static str,
    far_address: &'static str,
    far_port: &'static str,
}

const INCOMING: Direction = Direction {
    own_address: "daddr",
    own_port: "dport",
    far_address: "saddr",
    far_port: "sport",
};
const OUTGOING: Direction = Direction {
    own_address: "saddr",
    own_port: "sport",
    far_address: "daddr",
    far_port: "dport",
};

/// The words of nftables for one version of IP.
struct Family {
    name: &'static str,
    address_type: &'static str,
    is_v4: bool,
}

const FAMILIES: [Family; 2] = [
    Family {
        name: "ip",
        address_type: "ipv4_addr",
        is_v4: true,
    },
    Family {
        name: "ip6",
        address_type: "ipv6_addr",
        is_v4: false,
    },
];

impl Family {
    /// Returns the addresses of this version as a set, unless there are none.
    fn select(&self, addresses: &BTreeSet<IpAddr>) -> Option<String> {
        format_set(
            addresses
                .iter()
                .filter(|address| address.is_ipv4() == self.is_v4),
        )
    }
}

impl Rules<'_> {
    fn render(&self, table: &str) -> String {
        let mut lines = vec![
            format!("table inet {table} {{"),
            "counter hits { packets 0 bytes 0; }".to_owned(),
        ];
        let seconds = self.timeout.as_secs() + 1;
        for family in &FAMILIES {
            if let Some(addresses) = family.select(&self.own.addresses) {
                lines.push(format!(
                    "set own_{} {{ type {}; flags timeout; timeout {seconds}s; elements = {addresses}; }}",
                    family.name, family.address_type
                ));
            }
        }

        lines.push("chain incoming { type filter hook input priority -300;".to_owned());
        lines.extend(self.render_direction(&INCOMING, &self.traffic.incoming));
        lines.push("}".to_owned());

        // A delayed packet passes these hooks twice, and each table must see it once.
        if self.treatment == Treatment::Divert {
            lines.push("chain outgoing { type route hook output priority -300;".to_owned());
            lines.push(format!("meta mark {RESENT_MARK} accept"));
        } else {
            lines.push("chain outgoing { type filter hook postrouting priority -300;".to_owned());
            lines.push(format!("oifname \"{DEVICE}\" accept"));
        }
        lines.extend(self.render_direction(&OUTGOING, &self.traffic.outgoing));
        lines.push("}\n}".to_owned());
        lines.join("\n")
    }

    fn render_direction(&self, direction: &Direction, ends: &FarEnds) -> Vec<String> {
        let Direction {
            own_address,
            own_port,
            far_address,
            far_port,
        } = direction;
        let effect = match self.treatment {
            Treatment::Drop => "counter name hits drop".to_owned(),
            Treatment::DropSome { ppm } => {
                format!("numgen random mod 1000000 < {ppm} counter name hits drop")
            }
            Treatment::Divert => format!("meta mark set {DIVERTED_MARK}"),
        };
        let ports = format_set(self.own.ports.union(&self.traffic.peer_ports));
        let members = &self.traffic.members | &self.own.addresses;

        let mut rules = Vec::new();
        for family in &FAMILIES {
            if family.select(&self.own.addresses).is_none() {
                continue;
            }
            let ip = family.name;
            let start = format!("{ip} {own_address} @own_{ip} {ip} {far_address}");

            // Either side may have opened the connection.
            if let Some(peers) = family.select(&ends.peers)
                && let Some(ports) = &ports
            {
                rules.push(format!("{start} {peers} tcp sport {ports} {effect}"));
                rules.push(format!("{start} {peers} tcp dport {ports} {effect}"));
            }
            for controller in &ends.controllers {
                if controller.is_ipv4() == family.is_v4 {
                    rules.push(format!(
                        "{start} {} tcp {far_port} {} {effect}",
                        controller.ip(),
                        controller.port()
                    ));
                }
            }
            if ends.clients
                && let Some(members) = family.select(&members)
            {
                let port = self.advertised_port;
                rules.push(format!(
                    "{start} != {members} tcp {own_port} {port} {effect}"
                ));
            }
        }
        rules
    }
}

fn format_set(elements: impl Iterator<Item = impl Display>) -> Option<String> {
    let elements: Vec<String> = elements.map(|element| element.to_string()).collect();
    if elements.is_empty() {
        return None;
    }
    Some(format!("{{ {} }}", elements.join(", ")))
}

/// The table of one fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Table {
    namespace: NetworkNamespace,
    pub(super) name: String,
}

impl Table {
    pub(super) fn new(namespace: NetworkNamespace, node_id: i32, fault: FaultId) -> Table {
        let name = format!("{}{}_{fault}", format_prefix(node_id), std::process::id());
        Table { namespace, name }
    }

    /// Finds the tables of a node by their names.
    pub(super) fn list(namespace: NetworkNamespace, node_id: i32) -> Result<Vec<Table>, String> {
        let mut names = namespace.enter(list_tables)?;
        names.retain(|name| name.starts_with(&format_prefix(node_id)));
        Ok(names
            .into_iter()
            .map(|name| Table { namespace, name })
            .collect())
    }

    pub(super) fn create(&self, rules: &Rules<'_>) -> Result<(), String> {
        self.run_nft(&rules.render(&self.name)).map(drop)
    }

    /// Returns the proof of a table that drops packets.
    pub(super) fn observe(&self) -> Result<String, String> {
        if !self.namespace.enter(list_tables)?.contains(&self.name) {
            return Err(
                "another program removed the fault's nftables table; was the firewall reloaded?"
                    .into(),
            );
        }

        let listing = self.run_nft(&format!("list counter inet {} hits", self.name))?;
        let mut words = listing
            .split_whitespace()
            .skip_while(|word| *word != "packets");
        match words.nth(1).and_then(|count| count.parse::<u64>().ok()) {
            Some(0) | None => Err("no packet was dropped".into()),
            Some(count) => Ok(format!("{count} packets were dropped")),
        }
    }

    pub(super) fn remove(&self) -> Result<(), String> {
        if !self.namespace.exists() {
            return Ok(());
        }
        // Adding it in the same transaction makes this succeed if the table is gone.
        self.run_nft(&format!(
            "add table inet {0}; delete table inet {0}",
            self.name
        ))
        .map(drop)
    }

    fn run_nft(&self, commands: &str) -> Result<String, String> {
        self.namespace.enter(|| run("nft", &[commands]))
    }
}

fn format_prefix(node_id: i32) -> String {
    format!("chronik_chaos_{node_id}_")
}

fn list_tables() -> Result<Vec<String>, String> {
    let listing = run("nft", &["list tables"])?;
    let names = listing
        .lines()
        .filter_map(|line| line.strip_prefix("table inet "));
    Ok(names.map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::super::protocol::ProcessId;
    use super::*;

    proptest! {
        #[test]
        fn every_rule_expires_and_is_limited_to_the_ports_of_brokers(
            addresses in btree_set(any::<IpAddr>(), 0..3),
            peers in btree_set(any::<IpAddr>(), 0..3),
            ports in btree_set(9092..9095u16, 0..2),
            clients in any::<bool>(),
        ) {
            let own = Location { process: ProcessId { pid: 1, started: 1 }, addresses, ports };
            let controllers: BTreeSet<std::net::SocketAddr> = peers.iter().map(|peer| (*peer, 9093).into()).collect();
            let traffic = Traffic {
                incoming: FarEnds { peers: peers.clone(), controllers: controllers.clone(), clients },
                outgoing: FarEnds { peers, controllers, clients },
                ..Traffic::default()
            };
            let rules = Rules {
                own: &own,
                advertised_port: 9092,
                traffic: &traffic,
                treatment: Treatment::Drop,
                timeout: Duration::ZERO,
            };

            for line in rules.render("test").lines() {
                if line.starts_with("set own_") {
                    // A timeout of zero would mean none.
                    prop_assert!(line.contains("timeout 1s"));
                }
                if line.ends_with("drop") {
                    let has_port = line.contains("port 909") || line.contains("port { 909");
                    prop_assert!(has_port && line.contains("@own_"));
                }
            }
        }
    }
}
