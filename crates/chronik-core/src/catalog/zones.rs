//! Zones in the catalog: their configs, each partition's observers and election order, and the promotion of a zone.
//!
//! A node's zone is its rack. The cluster's value of `observer.zones` says which zones take observers instead of voters;
//! a topic's value can only change how many. A node is never both an observer and a replica of one partition.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogError, Partition, PartitionRecovery, Topic, TopicOutcome};
use crate::ids::{NodeId, ReplicaId, TopicId};

pub const LEADER_ZONES: &str = "leader.zones";
pub const OBSERVER_ZONES: &str = "observer.zones";
pub const OBSERVER_MAX_LAG: &str = "observer.max.lag.ms";
/// The topic configs that Kafka does not have.
pub const ZONE_KEYS: [&str; 3] = [LEADER_ZONES, OBSERVER_ZONES, OBSERVER_MAX_LAG];

/// The observers and the election order that one partition is to have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zoning {
    pub partition: u32,
    /// The partition's replicas, in any order. If it has others by now, nothing changes.
    pub replicas: Vec<NodeId>,
    pub is_ranked: bool,
    pub observers: Vec<NodeId>,
}

/// Parses `ZONE:COUNT,...`; none if it is malformed or names a zone twice.
pub(super) fn parse_observers(value: &str) -> Option<BTreeMap<&str, u8>> {
    let mut zones = BTreeMap::new();
    for item in items(value) {
        let (zone, count) = item.rsplit_once(':')?;
        let zone = zone.trim();
        let count = count.trim().parse().ok()?;
        if zone.is_empty() || zones.insert(zone, count).is_some() {
            return None;
        }
    }
    Some(zones)
}

/// Parses a value of `leader.zones`: the most preferred zone first.
pub fn parse_leader_zones(value: &str) -> Vec<&str> {
    items(value).collect()
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    let items = list.split(',').map(str::trim);
    items.filter(|item| !item.is_empty())
}

impl Catalog {
    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node)?.rack.as_deref()
    }

    /// The zones that take no voters, each with the number of observers of a topic that does not set its own.
    pub fn observer_zones(&self) -> BTreeMap<&str, u8> {
        let value = self.topic_defaults.get(OBSERVER_ZONES);
        let zones = value.and_then(|value| parse_observers(value));
        zones.unwrap_or_default()
    }

    pub fn is_in_observer_zone(&self, node: NodeId) -> bool {
        let zone = self.zone_of(node);
        zone.is_some_and(|zone| self.observer_zones().contains_key(zone))
    }

    /// Whether any partition has, or may have to get, observers or an election order. It reads no partition.
    pub(crate) fn uses_zones(&self) -> bool {
        let mut own = self.topics.values().map(|topic| &topic.configs);
        self.totals.zoned_partitions > 0
            || self.topic_defaults.contains_key(OBSERVER_ZONES)
            || self.topic_defaults.contains_key(LEADER_ZONES)
            || own.any(|configs| configs.contains_key(LEADER_ZONES))
    }

    /// Whether planners may give the node a voter.
    pub fn takes_voters(&self, node: NodeId) -> bool {
        !self.drained.contains(&node) && !self.is_in_observer_zone(node)
    }

    /// How many observers each partition of a topic should have in each observer zone. An internal topic has at least one:
    /// the records of a promoted zone are of little use without the consumers' offsets.
    pub fn wanted_observers(&self, topic: &Topic) -> BTreeMap<&str, u8> {
        let own = topic.configs.get(OBSERVER_ZONES);
        let own = own.and_then(|value| parse_observers(value));
        let mut zones = self.observer_zones();
        for (zone, count) in &mut zones {
            if let Some(own) = &own {
                *count = own.get(zone).copied().unwrap_or(0);
            }
            *count = (*count).max(u8::from(topic.internal));
        }
        zones
    }

    /// The zones that lead a topic, given its own value of `leader.zones`. Internal topics inherit this default too.
    pub fn leader_zones<'a>(&'a self, own: Option<&'a str>) -> Vec<&'a str> {
        let default = || self.topic_defaults.get(LEADER_ZONES).map(|value| &**value);
        parse_leader_zones(own.or_else(default).unwrap_or_default())
    }

    /// The position of a node's zone in `zones`; all other zones follow with the same rank.
    pub fn zone_rank(&self, zones: &[&str], node: NodeId) -> usize {
        let position = zones.iter().position(|it| Some(*it) == self.zone_of(node));
        position.unwrap_or(zones.len())
    }

    /// Checks a change of a topic's config: only the cluster can make a zone an observer zone.
    pub(super) fn check_topic_zones(
        &self,
        (key, value): (&str, Option<&str>),
    ) -> Result<(), CatalogError> {
        let named = value.filter(|_| key == OBSERVER_ZONES);
        let mut named = named.and_then(parse_observers).into_iter().flatten();
        match named.find(|(zone, _)| !self.observer_zones().contains_key(zone)) {
            Some((zone, _)) => Err(CatalogError::NoObserverZone(zone.into())),
            None => Ok(()),
        }
    }

    /// Applies the changes that still fit their partitions; the planner makes new ones for the others.
    pub(super) fn set_zoning(&mut self, id: TopicId, changes: Vec<Zoning>) -> TopicOutcome {
        let Some(topic) = self.topic_by_id(id) else {
            return TopicOutcome::Rejected(CatalogError::UnknownTopic);
        };

        let mut topic = Topic::clone(topic);
        for change in changes {
            let partition = topic.partitions.get_mut(change.partition as usize);
            let Some(partition) = partition.filter(|it| self.is_valid_zoning(it, &change)) else {
                continue;
            };
            // An observer does not vote, so it need not leave the Raft group before it is destroyed.
            for node in std::mem::take(&mut partition.observers) {
                if !change.observers.contains(&node) {
                    partition.count_removal(node);
                }
            }
            partition.replicas = change.replicas;
            partition.is_ranked = change.is_ranked;
            partition.observers = change.observers;
        }

        TopicOutcome::Reassigned(self.put(topic))
    }

    fn is_valid_zoning(&self, partition: &Partition, change: &Zoning) -> bool {
        let is_valid_observer = |(at, node): (usize, &NodeId)| {
            self.nodes.contains_key(node)
                && partition.may_observe(*node)
                && !change.observers[..at].contains(node)
        };
        change.replicas.len() == partition.replicas.len()
            && partition
                .replicas
                .iter()
                .all(|node| change.replicas.contains(node))
            && change.observers.iter().enumerate().all(is_valid_observer)
    }

    /// After the recovery of the cluster, makes an observer zone a zone of voters: the `survivors` that take voters replace
    /// the lost nodes in the metadata group and in the `recovered` partitions. The lost nodes are drained, so that
    /// they get nothing if they return empty.
    pub(crate) fn promote_zone(
        &mut self,
        zone: &str,
        survivors: &[NodeId],
        recovered: &[PartitionRecovery],
    ) {
        let others = self.observer_zones().into_iter();
        let others = others.filter(|(other, _)| *other != zone);
        let others = Vec::from_iter(others.map(|(zone, count)| format!("{zone}:{count}")));
        let mut defaults = self.topic_defaults.clone();
        if others.is_empty() {
            defaults.remove(OBSERVER_ZONES);
        } else {
            defaults.insert(OBSERVER_ZONES.into(), others.join(",").into());
        };
        self.replace_topic_defaults(defaults);
        let lost = self.nodes.keys().filter(|node| !survivors.contains(node));
        self.drained.extend(Vec::from_iter(lost.copied()));

        let mut nodes = survivors.to_vec();
        nodes.retain(|node| self.takes_voters(*node));
        self.meta_voters = Vec::from_iter(nodes.iter().copied().take(self.meta_voters.len()));
        for (rotation, recovery) in recovered.iter().enumerate() {
            let Some(topic) = self.topic_by_id(recovery.topic) else {
                continue;
            };
            let name = topic.name.clone();
            let number = recovery.partition as usize;
            let mut partition = topic.partitions[number].clone();
            let leader = recovery.replica.node();
            let others = nodes.iter().cycle().skip(rotation % nodes.len().max(1));
            let others = others.take(nodes.len()).filter(|node| **node != leader);
            let replicas = [leader].into_iter().chain(others.copied());
            // The recovery has discarded every replica but the leader's, so no reassignment has to remove one.
            partition.replicas = replicas.take(partition.replicas.len()).collect();
            partition.original_replicas.clear();
            partition.stable_replicas.clear();
            self.put_partition(&name, number, partition);
        }
        self.clear_finished_pauses();
    }
}

impl Partition {
    pub(super) fn is_zoned(&self) -> bool {
        self.is_ranked || !self.observers.is_empty()
    }

    /// Whether the node has no other replica of this partition, and a replica id is left for after the observer's removal.
    pub(crate) fn may_observe(&self, node: NodeId) -> bool {
        !self.replicas.contains(&node)
            && !self.original_replicas.contains(&node)
            && self.removal_count(node) < ReplicaId::MAX_REMOVAL_COUNT
    }
}

impl Topic {
    /// How far an observer may be behind and still get readers.
    pub fn observer_max_lag_ms(&self) -> u64 {
        let default = super::topic_config::definition(OBSERVER_MAX_LAG).map(|key| key.default);
        let value = self.config(OBSERVER_MAX_LAG).or(default.ok());
        value.and_then(|it| it.trim().parse().ok()).unwrap_or(0)
    }
}
