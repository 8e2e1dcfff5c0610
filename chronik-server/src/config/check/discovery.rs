//! Validation of the keys by which a node finds its cluster without a peer list.

use super::Violation;
use crate::config::{Config, DiscoveryMode};

pub(super) fn violations(config: &Config) -> Vec<Violation> {
    let rules = [
        join(config),
        mode(config),
        advertised(config),
        service(config),
        server(config),
    ];
    rules.into_iter().flatten().collect()
}

fn join(config: &Config) -> Option<Violation> {
    let join = &config.cluster.join;
    if let Some(address) = join
        .iter()
        .find(|address| address.is_wildcard() || address.port() == 0)
    {
        let message = format!(
            "`cluster.join` names \"{address}\", an address that cannot be connected to; \
             write the peer address of a running node, like \"node-1.example:9192\""
        );
        return Some(("cluster.join", message));
    }

    let remote = join.iter().find(|address| !address.is_loopback())?;
    let own = config.advertised_peer_address(config.peer.listen.port());
    if !own.is_loopback() {
        return None;
    }

    let message = format!(
        "`cluster.join` names \"{remote}\", but other machines cannot reach this node at \"{own}\"; \
             set `peer.listen` or `peer.advertised` to an address that they can reach"
    );
    Some(("cluster.join", message))
}

fn mode(config: &Config) -> Option<Violation> {
    let cluster = &config.cluster;
    if cluster.discovery == DiscoveryMode::Dns {
        let message = "`cluster.discovery` = \"dns\" needs `cluster.dns_service`, like \"_peer._tcp.chronik.example\"";
        let is_missing = cluster.dns_service.is_none();
        return if is_missing {
            Some(("cluster.discovery", message.to_owned()))
        } else {
            None
        };
    }

    let keys = [
        ("cluster.dns_service", cluster.dns_service.is_some()),
        ("cluster.dns_server", cluster.dns_server.is_some()),
        ("cluster.expected_nodes", cluster.expected_nodes.is_some()),
    ];
    let (key, _) = keys.into_iter().find(|(_, is_set)| *is_set)?;
    Some((key, format!("`{key}` needs `cluster.discovery` = \"dns\"")))
}

/// Such a node would respond to probes and form a cluster whose members cannot connect to it.
fn advertised(config: &Config) -> Option<Violation> {
    let own = config.advertised_peer_address(config.peer.listen.port());
    let is_derived = config.peer_address().is_wildcard();
    if config.cluster.discovery == DiscoveryMode::Dns && is_derived && own.is_loopback() {
        let message = format!(
            "the nodes in DNS cannot reach this node at \"{own}\"; set `peer.advertised` to an address that they can reach"
        );
        Some(("cluster.discovery", message))
    } else {
        None
    }
}

fn service(config: &Config) -> Option<Violation> {
    let service = config.cluster.dns_service.as_ref()?;
    let error = hickory_resolver::proto::rr::Name::from_ascii(service).err()?;
    let message = format!("`cluster.dns_service` = \"{service}\" is not a DNS name: {error}");
    Some(("cluster.dns_service", message))
}

fn server(config: &Config) -> Option<Violation> {
    let server = config.cluster.dns_server.as_ref()?;
    if server.socket_address().is_none() || server.port() == 0 {
        let message = format!(
            "`cluster.dns_server` = \"{server}\" needs an IP address and a port, like \"10.0.0.2:53\""
        );
        Some(("cluster.dns_server", message))
    } else {
        None
    }
}
