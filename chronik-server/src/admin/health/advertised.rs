//! Finds advertised Kafka addresses that lead clients to another node, or to their own machine.
//!
//! Nodes never use these addresses among themselves, so the cluster works while its clients fail. Whether an address is
//! reachable cannot be tested from here: it may belong to a proxy, or to a network that only clients see. So this reports
//! only what the addresses of the nodes prove.

use std::net::{IpAddr, SocketAddr};

use chronik_admin::FindingCode;
use chronik_admin::v1::{Health, KafkaListener, NodeRow, Reason};

/// An advertised or a peer address.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Address<'a> {
    host: &'a str,
    port: &'a str,
}

pub(in crate::admin) fn check_advertised(nodes: &[NodeRow], health: &mut Health) {
    // The address of a dead node may rightly have passed to its replacement.
    let nodes: Vec<&NodeRow> = nodes.iter().filter(|row| row.reachable).collect();
    for row in &nodes {
        let has_remote_listener = !row.kafka_listeners.iter().all(is_loopback_listener);
        for listener in &row.kafka_listeners {
            // A listener on loopback beside one for the network is for local tools, or for a mapped port.
            if is_loopback_listener(listener) && has_remote_listener {
                continue;
            }

            if let Some(problem) = find_misdirection(row, listener, &nodes) {
                let reason = build_reason(FindingCode::AdvertisedWrong, row, listener, &problem);
                health.reasons.push(reason);
                health.healthy = false;
            } else if is_loopback_listener(listener) && is_on_a_network(row) {
                let problem = "which only clients on its own machine can reach";
                let reason = build_reason(FindingCode::AdvertisedLoopback, row, listener, problem);
                health.warnings.push(reason);
            }
        }
    }
}

/// Returns why clients that use this listener's address do not arrive at its node, as the end of a sentence.
fn find_misdirection(
    row: &NodeRow,
    listener: &KafkaListener,
    nodes: &[&NodeRow],
) -> Option<String> {
    let address = Address::parse(&listener.address);
    for other in nodes.iter().filter(|other| other.node_id != row.node_id) {
        let node = other.node_id;
        let is_own = is_bound_to(row, address);
        let is_others = is_bound_to(other, address);
        if is_others && !is_own {
            return Some(format!("which is the address of node {node}"));
        }

        // Of two nodes with the same address, the one that listens there is not to blame.
        let is_rightly_own = is_own && !is_others;
        for theirs in &other.kafka_listeners {
            if Address::parse(&theirs.address) == address && !is_rightly_own {
                return Some(format!("and so does node {node}"));
            }
            if address.is_loopback()
                && theirs.name == listener.name
                && is_on_another_machine(row, other, theirs)
            {
                return Some(format!(
                    "which the remote clients of node {node} cannot reach"
                ));
            }
        }
    }

    None
}

/// Whether `other` serves clients on the network with this listener, and does not share its machine with `row`.
fn is_on_another_machine(row: &NodeRow, other: &NodeRow, listener: &KafkaListener) -> bool {
    let host = Address::parse(&row.peer_address).host;
    !is_loopback_listener(listener) && Address::parse(&other.peer_address).host != host
}

/// Whether a Kafka listener of the node is bound to this address, by its IP address or by the node's name among its
/// peers.
fn is_bound_to(row: &NodeRow, address: Address<'_>) -> bool {
    let has_host = Address::parse(&row.peer_address).host == address.host;
    bound_addresses(row).any(|bound| {
        address.port.parse() == Ok(bound.port()) && (has_host || address.ip() == Some(bound.ip()))
    })
}

/// Whether the node's other addresses show that it is meant to be used from other machines.
fn is_on_a_network(row: &NodeRow) -> bool {
    !Address::parse(&row.peer_address).is_loopback()
        || bound_addresses(row).any(|bound| !bound.ip().is_loopback())
}

fn bound_addresses(row: &NodeRow) -> impl Iterator<Item = SocketAddr> {
    let addresses = row
        .status
        .iter()
        .flat_map(|status| &status.kafka_bound_addresses);
    addresses.filter_map(|address| address.parse().ok())
}

fn is_loopback_listener(listener: &KafkaListener) -> bool {
    Address::parse(&listener.address).is_loopback()
}

fn build_reason(
    code: FindingCode,
    row: &NodeRow,
    listener: &KafkaListener,
    problem: &str,
) -> Reason {
    let node = row.node_id;
    let KafkaListener { name, address, .. } = listener;
    Reason {
        code: code.name().to_owned(),
        count: 1,
        message: format!("node {node} advertises {address} on the listener `{name}`, {problem}"),
        hint: code.advice().to_owned(),
        items: vec![node.to_string()],
    }
}

impl Address<'_> {
    fn parse(text: &str) -> Address<'_> {
        let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
        let host = match host.trim_matches(['[', ']']) {
            "localhost" => "127.0.0.1",
            host => host,
        };
        Address { host, port }
    }

    fn ip(self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    fn is_loopback(self) -> bool {
        self.ip().is_some_and(|ip| ip.is_loopback())
    }
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::NodeStatus;

    use super::*;

    /// Returns the findings for nodes on `host-1`, `host-2` and so on, which listen on port 9092 of all interfaces. A
    /// space separates the advertised addresses of one node's listeners.
    fn check(advertised: &[&str]) -> Vec<String> {
        let mut nodes = Vec::new();
        for (node_id, addresses) in (1..).zip(advertised) {
            let listeners = addresses.split(' ').zip(["default", "host"]);
            let listeners = listeners.map(|(address, name)| KafkaListener {
                name: name.to_owned(),
                address: address.to_owned(),
                ..KafkaListener::default()
            });
            nodes.push(NodeRow {
                node_id,
                reachable: true,
                peer_address: format!("host-{node_id}:9192"),
                kafka_listeners: listeners.collect(),
                status: Some(NodeStatus {
                    kafka_bound_addresses: vec!["0.0.0.0:9092".to_owned()],
                    ..NodeStatus::default()
                }),
                ..NodeRow::default()
            });
        }

        let mut health = Health::default();
        check_advertised(&nodes, &mut health);
        let findings = health.reasons.iter().chain(&health.warnings);
        findings
            .map(|reason| format!("{} {}", reason.code, reason.items[0]))
            .collect()
    }

    #[test]
    fn proxies_and_mapped_ports_are_no_finding() {
        for advertised in [
            ["host-1:9092", "host-2:9092"],
            ["proxy:9001", "proxy:9002"],
            ["host-1:9092", "host-1:9093"],
            ["host-1:9092 127.0.0.1:9092", "host-2:9092 127.0.0.1:9093"],
        ] {
            assert_eq!(check(&advertised), [""; 0], "{advertised:?}");
        }
    }

    #[test]
    fn the_address_of_another_node_is_wrong() {
        let both = ["ADVERTISED_WRONG 1", "ADVERTISED_WRONG 2"];
        assert_eq!(
            check(&["host-1:9092", "host-1:9092"]),
            ["ADVERTISED_WRONG 2"]
        );
        assert_eq!(check(&["host-2:9092", "host-1:9092"]), both);
        assert_eq!(check(&["proxy:9092", "proxy:9092"]), both);
        assert_eq!(check(&["localhost:9092", "127.0.0.1:9092"]), both);
    }

    #[test]
    fn loopback_is_wrong_among_remote_addresses_and_otherwise_a_warning() {
        assert_eq!(
            check(&["host-1:9092", "localhost:9092"]),
            ["ADVERTISED_WRONG 2"]
        );
        assert_eq!(check(&["localhost:9092"]), ["ADVERTISED_LOOPBACK 1"]);
    }
}
