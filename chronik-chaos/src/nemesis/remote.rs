//! Faults on a deployed cluster: turns victims into actions for their agents, and collects the proofs.
//!
//! A failure here is a missing proof and never an error, so that the run still heals the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use super::disk::OPERATIONS_PER_SECOND;
use super::link::{DELAY, PERCENT, PROBED_FROM};
use super::operator::join_proofs;
use super::{Active, FaultState, Proof, Victims, World, combine_proofs};
use crate::agent::protocol::{Action, Traffic};
use crate::cluster::Node;
use crate::net::prove_delay;
use crate::remote::{RemoteFault, in_parallel};
use crate::scenario::{CLIENTS, Fault};
use crate::span::Span;

/// The addresses and ports of one broker.
#[derive(Debug, Default)]
struct Sockets {
    addresses: BTreeSet<IpAddr>,
    ports: BTreeSet<u16>,
}

pub(super) fn inject(world: &mut World, active: &mut Active, lasts: Duration) {
    active.state = FaultState::Remote(BTreeMap::new());
    let mut actions = match plan_actions(world, active) {
        Ok(actions) => actions,
        Err(reason) => {
            active.proof = Some(Err(reason));
            return;
        }
    };

    let nodes = world.target.nodes.iter_mut();
    let work = nodes.filter_map(|node| Some((actions.remove(&node.number)?, node)));
    let results = in_parallel(work, |(action, node)| {
        (node.number, node.remote_mut().inject(action, lasts))
    });

    let mut injected = BTreeMap::new();
    for (number, result) in results {
        let node = world.target.node(number);
        let observed = match result {
            Ok(fault) => {
                injected.insert(number, fault);
                if keeps_node_down(active.fault) {
                    node.hold();
                }
                observe_as_client(node, active, lasts)
            }
            Err(reason) => Some(Err(reason)),
        };
        let observed = observed.map(|proof| name_node(node, proof));
        active.proof = combine_proofs(active.proof.take(), observed);
    }

    if active.fault == Fault::Restart {
        let restarted = heal(world, Fault::Restart, &injected);
        active.proof = combine_proofs(active.proof.take(), restarted);
    } else {
        active.state = FaultState::Remote(injected);
    }
}

/// The nodes heal at the same time, because a Kafka broker cannot finish its start without a quorum.
pub(super) fn heal(
    world: &mut World,
    fault: Fault,
    injected: &BTreeMap<u32, RemoteFault>,
) -> Option<Proof> {
    if injected.is_empty() {
        return None;
    }

    let nodes = world.target.nodes.iter_mut();
    let work = nodes.filter_map(|node| Some((injected.get(&node.number)?, node)));
    let proofs = in_parallel(work, |(held, node)| {
        let proof = node.remote_mut().heal(held);
        if keeps_node_down(fault) {
            node.release();
        }
        name_node(node, proof)
    });
    Some(join_proofs(proofs))
}

fn keeps_node_down(fault: Fault) -> bool {
    matches!(fault, Fault::Kill | Fault::Stop)
}

fn name_node(node: &Node, proof: Proof) -> Proof {
    match proof {
        Ok(text) => Ok(format!("n{}: {text}", node.id)),
        Err(text) => Err(format!("n{}: {text}", node.id)),
    }
}

/// Checks the effects that a client can see. They show that the agent has hit the broker that the tool talks to.
fn observe_as_client(node: &Node, active: &Active, lasts: Duration) -> Option<Proof> {
    if lasts < PROBED_FROM {
        return None;
    }

    let affects_responses = active.victims.links.contains(&(node.number, CLIENTS));
    if active.fault == Fault::Pause || (active.fault == Fault::Partition && affects_responses) {
        if node.endpoint.is_serving() {
            return Some(Err("it still answers requests".into()));
        }
        return Some(Ok("a request got no answer".into()));
    }

    if active.fault == Fault::Delay && affects_responses {
        let address = *resolve_advertised(node).first()?;
        // A load balancer completes a connection without the broker, so a fast one disproves nothing.
        return prove_delay(address, active.with.delay.map_or(DELAY, |delay| delay.0))
            .filter(Result::is_ok);
    }
    None
}

/// Returns the action for each node's agent.
fn plan_actions(world: &mut World, active: &Active) -> Result<BTreeMap<u32, Action>, String> {
    let with = &active.with;
    let mut links_of = BTreeMap::new();
    let mut sockets = BTreeMap::new();
    if active.fault.is_between_hosts() {
        links_of = assign_links(active.fault, &active.victims);
        sockets.extend(in_parallel(&mut world.target.nodes, |node| {
            (node.number, find_sockets(node))
        }));
    } else {
        links_of.extend(
            active
                .victims
                .nodes
                .iter()
                .map(|number| (*number, Vec::new())),
        );
    }
    if links_of.is_empty() {
        return Err("an agent cannot delay the packets that clients send".into());
    }

    let nodes = world.target.nodes.len() as u32;
    let mut actions = BTreeMap::new();
    for (number, links) in links_of {
        let node = world.target.node(number);
        if let Some(reason) = node.refusal(active.fault, with) {
            return Err(format!("n{}: {reason}", node.id));
        }
        if node.is_held() {
            return Err(format!(
                "n{}: another fault keeps it down; let this step begin before that one, or after its end",
                node.id
            ));
        }

        let mut traffic = select_traffic(number, &links, &sockets)
            .map_err(|reason| format!("n{}: {reason}", node.id))?;
        let probe = choose_probe(&traffic);
        if active.victims.isolates(number, nodes) {
            add_controllers(node, &mut traffic)?;
        }

        let action = match active.fault {
            Fault::Kill => Action::Kill,
            Fault::Stop | Fault::Restart => Action::Stop,
            Fault::Pause => Action::Pause {
                whole: with.whole == Some(true),
            },
            Fault::Partition => Action::Partition(traffic),
            Fault::Loss => Action::Loss {
                traffic,
                ppm: (with.percent.unwrap_or(PERCENT) * 1e4) as u32,
            },
            Fault::Delay => Action::Delay {
                probe,
                traffic,
                delay: with.delay.unwrap_or(Span(DELAY)),
                jitter: with.jitter.unwrap_or_default(),
            },
            Fault::DiskFull => Action::DiskFull,
            Fault::SlowDisk => Action::SlowDisk {
                operations_per_second: with.operations_per_second.unwrap_or(OPERATIONS_PER_SECOND),
            },
            other => unreachable!("every node refuses {other}"),
        };
        actions.insert(number, action);
    }
    Ok(actions)
}

/// Decides which end of each link applies the fault. Where possible, only the hosts of victims are touched.
fn assign_links(fault: Fault, victims: &Victims) -> BTreeMap<u32, Vec<(u32, u32)>> {
    let mut links_of: BTreeMap<u32, Vec<(u32, u32)>> = BTreeMap::new();
    for &(from, to) in &victims.links {
        let mut host = from;
        if fault == Fault::Delay {
            // Only the sender can hold a packet back. If the victim delays its responses, the round trip is slow already.
            if !victims.nodes.contains(&from) && victims.links.contains(&(to, from)) {
                continue;
            }
        } else if victims.nodes.contains(&to) {
            host = to;
        }

        if host != CLIENTS {
            links_of.entry(host).or_default().push((from, to));
        }
    }
    links_of
}

fn select_traffic(
    number: u32,
    links: &[(u32, u32)],
    sockets: &BTreeMap<u32, Sockets>,
) -> Result<Traffic, &'static str> {
    let mut traffic = Traffic::default();
    for member in sockets.values() {
        // The rules would also hit a node that is no victim.
        if member.addresses.is_empty() || !traffic.members.is_disjoint(&member.addresses) {
            return Err("the brokers cannot be told apart by their addresses");
        }
        traffic.members.extend(&member.addresses);
    }

    for &(from, to) in links {
        let other = if from == number { to } else { from };
        let ends = if from == number {
            &mut traffic.outgoing
        } else {
            &mut traffic.incoming
        };
        if other == CLIENTS {
            ends.clients = true;
        } else {
            let peer = sockets.get(&other).ok_or("a link leads to no node")?;
            ends.peers.extend(&peer.addresses);
            traffic.peer_ports.extend(&peer.ports);
        }
    }
    Ok(traffic)
}

/// The controllers are on the side of the other brokers, in each direction that the fault applies to.
fn add_controllers(node: &mut Node, traffic: &mut Traffic) -> Result<(), String> {
    let found = node.remote_mut().find_controller_links();
    let links = found.map_err(|reason| {
        format!(
            "n{} can no longer be cut off from its controllers: {reason}",
            node.id
        )
    })?;

    for ends in [&mut traffic.incoming, &mut traffic.outgoing] {
        if !ends.peers.is_empty() {
            ends.controllers.extend(&links.listeners);
            ends.peers.extend(&links.peers);
        }
    }
    Ok(())
}

fn choose_probe(traffic: &Traffic) -> Option<SocketAddr> {
    Some(SocketAddr::new(
        *traffic.outgoing.peers.first()?,
        *traffic.peer_ports.first()?,
    ))
}

/// Addresses change with each new pod, so they are looked up for every fault.
fn find_sockets(node: &mut Node) -> Sockets {
    let remote = node.remote_mut();
    if remote.has_agent() {
        // A broker that another fault keeps down is expected back where it was.
        let _ = remote.locate();
    }
    if let Some(location) = remote.last_location()
        && !location.addresses.is_empty()
    {
        return Sockets {
            addresses: location.addresses.clone(),
            ports: location.ports.clone(),
        };
    }

    // A protected node has no agent. The rules also match the victim's ports, which are usually the same.
    let advertised = resolve_advertised(node);
    Sockets {
        addresses: advertised.iter().map(SocketAddr::ip).collect(),
        ports: advertised.iter().map(SocketAddr::port).collect(),
    }
}

fn resolve_advertised(node: &Node) -> Vec<SocketAddr> {
    node.endpoint
        .address
        .to_socket_addrs()
        .into_iter()
        .flatten()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_victim_is_touched_unless_another_node_has_to_delay() {
        let isolated = Victims {
            nodes: vec![1],
            links: vec![(0, 1), (1, 0), (1, 2), (2, 1)],
        };
        assert_eq!(
            assign_links(Fault::Partition, &isolated),
            BTreeMap::from([(1, isolated.links.clone())])
        );
        assert_eq!(
            assign_links(Fault::Delay, &isolated),
            BTreeMap::from([(1, vec![(1, 0), (1, 2)])])
        );

        let inbound = Victims {
            nodes: vec![1],
            links: vec![(0, 1), (2, 1)],
        };
        assert_eq!(
            assign_links(Fault::Delay, &inbound),
            BTreeMap::from([(2, vec![(2, 1)])])
        );
    }

    #[test]
    fn brokers_that_share_an_address_are_refused() {
        let mut sockets: BTreeMap<u32, Sockets> = BTreeMap::new();
        for number in 1..=3u8 {
            sockets
                .entry(number.into())
                .or_default()
                .addresses
                .insert(IpAddr::from([10, 0, 0, number]));
        }
        let second = IpAddr::from([10u8, 0, 0, 2]);

        let traffic = select_traffic(1, &[(1, 2), (0, 1)], &sockets).unwrap();
        assert_eq!(traffic.outgoing.peers, BTreeSet::from([second]));
        assert!(traffic.incoming.clients && traffic.incoming.peers.is_empty());

        sockets.entry(3).or_default().addresses.insert(second);
        assert!(select_traffic(1, &[(1, 2)], &sockets).is_err());
    }
}
