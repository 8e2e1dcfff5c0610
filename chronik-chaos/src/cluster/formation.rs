//! The settings with which Chronik nodes find each other by host name, to form a cluster or to join one.

use super::Node;
use crate::net::{PEER_SERVICE, host_name};
use crate::scenario::Formation;

const PEERS: &str = "CHRONIK_CLUSTER_PEERS";
const JOIN: &str = "CHRONIK_CLUSTER_JOIN";
const EXPECTED_NODES: &str = "CHRONIK_CLUSTER_EXPECTED_NODES";

/// Configures a node for the first start of a cluster that nodes 1 to `founders` form.
pub(super) fn configure_first_start(node: &mut Node, formation: Formation, founders: u32) {
    let advertised = peer_address(node, node.number);
    node.set_variable("CHRONIK_PEER_ADVERTISED", Some(&advertised));
    if formation == Formation::Dns {
        node.set_variable("CHRONIK_CLUSTER_ID", Some("chaos"));
    }

    // A single node names no other node. A spare is configured when it is added.
    if founders == 1 || node.number > founders {
        return;
    }

    match formation {
        Formation::Peers => {
            let peers: Vec<String> = (1..=founders)
                .map(|peer| format!("{peer}@{}", peer_address(node, peer)))
                .collect();
            node.set_variable(PEERS, Some(&peers.join(",")));
        }
        Formation::Join if node.number == 1 => {}
        Formation::Join => configure_join(node, formation, &[1]),
        Formation::Dns => {
            configure_join(node, formation, &[]);
            node.set_variable(EXPECTED_NODES, Some(&founders.to_string()));
        }
    }
}

/// Configures a node so that, with an empty data directory, it joins these members and never forms a cluster.
pub(crate) fn configure_join(node: &mut Node, formation: Formation, members: &[u32]) {
    if formation == Formation::Dns {
        node.set_variable("CHRONIK_CLUSTER_DISCOVERY", Some("dns"));
        node.set_variable("CHRONIK_CLUSTER_DNS_SERVICE", Some(PEER_SERVICE));
        node.set_variable(EXPECTED_NODES, None);
        return;
    }

    let addresses: Vec<String> = members
        .iter()
        .filter(|member| **member != node.number)
        .map(|member| peer_address(node, *member))
        .collect();
    node.set_variable(PEERS, None);
    node.set_variable(JOIN, Some(&addresses.join(",")));
}

/// All nodes have hosts of their own, so they use the same port as `node`.
fn peer_address(node: &Node, peer: u32) -> String {
    format!("{}:{}", host_name(peer), node.peer.port())
}
