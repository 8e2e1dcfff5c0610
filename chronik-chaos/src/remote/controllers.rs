//! Finds the links of a Kafka broker to its KRaft controllers or to ZooKeeper, which an isolation has to cut too.
//!
//! A broker that loses only the other brokers is never fenced. It stays the leader of its partitions and cannot replicate
//! them, so they take no write until the fault ends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use chronik_client::text;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

use crate::agent::protocol::Resolved;
use crate::kafka::{AdminClient, Endpoint, check_code};

const BROKER_RESOURCE: i8 = 4;
const ZOOKEEPER_PORT: u16 = 2181;

/// The servers that decide whether one broker is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Controllers {
    /// `HOST:PORT`, to be resolved on the broker's host.
    pub(crate) addresses: Vec<String>,
    role: Role,
}

/// What the broker is to its controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    ZooKeeperClient,
    Observer,
    Voter,
}

/// The connections between a broker and its controllers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ControllerLinks {
    /// The listeners that the broker connects to.
    pub(crate) listeners: BTreeSet<SocketAddr>,
    /// The controllers that connect to the broker, because it is a voter too.
    pub(crate) peers: BTreeSet<IpAddr>,
}

impl Controllers {
    /// Asks the broker with this id. `voters` is empty for a cluster without a metadata quorum.
    pub(crate) fn read(
        endpoint: &Endpoint,
        id: i32,
        voters: &BTreeSet<i32>,
    ) -> Result<Controllers, String> {
        let mut client = AdminClient::connect(endpoint)?;
        if voters.is_empty() {
            return Ok(Controllers {
                addresses: parse_zookeeper_connect(&read_broker_config(
                    &mut client,
                    id,
                    "zookeeper.connect",
                )?),
                role: Role::ZooKeeperClient,
            });
        }

        // A dynamic quorum is not in the config, and Kafka before 3.9 does not describe the listeners of its quorum.
        let mut known = client.list_quorum_addresses();
        if let Ok(configured) = read_broker_config(&mut client, id, "controller.quorum.voters") {
            known.extend(parse_voters(&configured));
        }

        let mut addresses = Vec::new();
        for voter in voters.iter().filter(|voter| **voter != id) {
            let Some(address) = known.remove(voter) else {
                return Err(format!(
                    "the broker does not tell the address of controller {voter}"
                ));
            };
            addresses.push(address);
        }
        let role = if voters.contains(&id) {
            Role::Voter
        } else {
            Role::Observer
        };
        Ok(Controllers { addresses, role })
    }

    /// Fails unless a firewall can cut the broker with the `own` addresses, and nothing else, off from all controllers.
    pub(super) fn select_links(
        &self,
        own: &BTreeSet<IpAddr>,
        resolved: Resolved,
    ) -> Result<ControllerLinks, String> {
        if resolved.listeners.is_empty() {
            return Err("the broker names neither controllers nor ZooKeeper servers".into());
        }

        // KRaft controllers reach each other on the listener that brokers use. ZooKeeper has separate ports for that.
        let carries_quorum = match self.role {
            Role::ZooKeeperClient => false,
            Role::Observer => self.addresses.len() > 1,
            Role::Voter => true,
        };
        for listener in &resolved.listeners {
            let address = listener.ip();
            if address.is_loopback()
                || address.is_unspecified()
                || (carries_quorum && own.contains(&address))
            {
                return Err(format!(
                    "{listener} is on the broker's own host, so their packets cannot be told apart"
                ));
            }
        }

        let mut peers = BTreeSet::new();
        if self.role == Role::Voter {
            peers.extend(resolved.listeners.iter().map(SocketAddr::ip));
        } else if !resolved.is_connected {
            return Err(format!(
                "the broker has no connection to {}, so it must be using another address",
                self.addresses.join(" or ")
            ));
        }
        Ok(ControllerLinks {
            listeners: resolved.listeners,
            peers,
        })
    }
}

/// Returns a config of the connected broker, whose id this must be. The text is empty if the config is not set.
fn read_broker_config(client: &mut AdminClient, id: i32, key: &str) -> Result<String, String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER_RESOURCE)
        .with_resource_name(text(&id.to_string()))
        .with_configuration_keys(Some(vec![text(key)]));
    let response =
        client.send(&DescribeConfigsRequest::default().with_resources(vec![resource]))?;
    let result = response
        .results
        .first()
        .ok_or("the response lacks the broker")?;
    check_code(result.error_code).map_err(|error| format!("cannot read {key}: {error}"))?;

    let entry = result
        .configs
        .iter()
        .find(|entry| entry.name.as_str() == key);
    Ok(entry
        .and_then(|entry| entry.value.as_deref())
        .unwrap_or_default()
        .to_owned())
}

/// Reads `ID@HOST:PORT,...`.
fn parse_voters(text: &str) -> BTreeMap<i32, String> {
    text.split(',')
        .filter_map(|voter| {
            let (id, address) = voter.trim().split_once('@')?;
            Some((id.parse().ok()?, address.to_owned()))
        })
        .collect()
}

/// Reads `HOST[:PORT],...[/CHROOT]`.
fn parse_zookeeper_connect(text: &str) -> Vec<String> {
    let servers = text.split('/').next().unwrap_or_default();
    let mut addresses = Vec::new();
    for server in servers.split(',').map(str::trim) {
        if server.contains(':') && !server.ends_with(']') {
            addresses.push(server.to_owned());
        } else if !server.is_empty() {
            addresses.push(format!("{server}:{ZOOKEEPER_PORT}"));
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_cut_must_hit_the_broker_and_spare_the_quorum() {
        // The role of the broker at 10.0.0.1, its controllers, whether it is connected to one, and whether a cut works.
        let rows = [
            (Role::Observer, "10.0.0.8:1 10.0.0.9:1", true, true),
            (Role::Observer, "10.0.0.8:1 10.0.0.9:1", false, false),
            (Role::Observer, "10.0.0.1:1 10.0.0.9:1", true, false),
            (Role::Observer, "10.0.0.1:1", true, true),
            (Role::Voter, "10.0.0.9:1", false, true),
            (Role::Voter, "10.0.0.1:1", true, false),
            (Role::ZooKeeperClient, "10.0.0.1:1 10.0.0.2:1", true, true),
            (Role::ZooKeeperClient, "127.0.0.1:1", true, false),
            (Role::ZooKeeperClient, "", false, false),
        ];

        let own = BTreeSet::from([IpAddr::from([10u8, 0, 0, 1])]);
        for (role, text, is_connected, expected) in rows {
            let addresses: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
            let listeners = addresses
                .iter()
                .map(|address| address.parse().unwrap())
                .collect();
            let links = Controllers { addresses, role }.select_links(
                &own,
                Resolved {
                    listeners,
                    is_connected,
                },
            );
            assert_eq!(links.is_ok(), expected, "{role:?} {text}: {links:?}");
        }
    }

    proptest! {
        #[test]
        fn the_addresses_are_found_before_any_text(host in r"[a-z.]{1,9}|\[::1\]", rest in ".*") {
            let servers = parse_zookeeper_connect(&format!("{host}:7, {host}/{rest}"));
            prop_assert_eq!(servers, vec![format!("{host}:7"), format!("{host}:2181")]);

            let mut voters = parse_voters(&format!("1@a:1, 90210@{host}:7,{rest}"));
            prop_assert_eq!(voters.remove(&90210), Some(format!("{host}:7")));
        }
    }
}
