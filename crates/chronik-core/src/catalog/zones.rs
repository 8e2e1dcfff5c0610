//! Zones in the catalog: their configs, each partition's observers and election order, and the promotion of a zone.
//!
//! A node's zone is its rack. The cluster's value of `observer.zones` says which zones take observers instead of voters;
//! a topic's value can only change how many. A node is never both an observer and a replica of one partition.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::capacity::check_reserve;
use super::configs::replace_topic_defaults;
use super::reassignment::forget_finished_operations;
use super::{Catalog, CatalogError, Partition, PartitionRecovery, Topic, TopicOutcome};
use crate::ids::{NodeId, TopicId};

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

/// Checks a new value of a topic's config: only the cluster can make a zone an observer zone.
pub(super) fn check_observer_zones(
    catalog: &Catalog,
    key: &str,
    value: &str,
) -> Result<(), CatalogError> {
    if key != OBSERVER_ZONES {
        return Ok(());
    }

    let of_cluster = catalog.observer_zones();
    for zone in parse_observers(value).unwrap_or_default().into_keys() {
        if !of_cluster.contains_key(zone) {
            return Err(CatalogError::NoObserverZone(zone.into()));
        }
    }
    Ok(())
}

/// Applies the changes that still fit their partitions; the planner makes new ones for the others.
pub(super) fn set_zoning(
    catalog: &mut Catalog,
    id: TopicId,
    changes: Vec<Zoning>,
) -> Result<TopicOutcome, CatalogError> {
    let topic = catalog.topic_by_id(id).ok_or(CatalogError::UnknownTopic)?;

    let bytes_before = topic.charged_bytes();
    let mut topic = Topic::clone(topic);
    for change in changes {
        let Some(partition) = topic.partitions.get_mut(change.partition as usize) else {
            continue;
        };
        if !is_valid_zoning(catalog, partition, &change) {
            continue;
        }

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

    check_reserve(catalog, bytes_before, topic.charged_bytes())?;
    Ok(TopicOutcome::Reassigned(catalog.topics.replace(topic)))
}

/// Whether the change only reorders the replicas, and its observers are distinct nodes that may observe the partition.
fn is_valid_zoning(catalog: &Catalog, partition: &Partition, change: &Zoning) -> bool {
    let has_same_replicas = change.replicas.len() == partition.replicas.len()
        && partition
            .replicas
            .iter()
            .all(|node| change.replicas.contains(node));

    has_same_replicas
        && change.observers.iter().enumerate().all(|(position, node)| {
            catalog.nodes.contains_key(node)
                && partition.may_observe(*node)
                && !change.observers[..position].contains(node)
        })
}

pub(super) fn promote_zone(
    catalog: &mut Catalog,
    zone: &str,
    survivors: &[NodeId],
    recovered: &[PartitionRecovery],
) {
    remove_observer_zone(catalog, zone);
    for node in catalog.nodes.keys() {
        if !survivors.contains(node) {
            catalog.drained.insert(*node);
        }
    }

    let mut voters = survivors.to_vec();
    voters.retain(|node| catalog.takes_voters(*node));
    catalog.meta_voters = voters
        .iter()
        .copied()
        .take(catalog.meta_voters.len())
        .collect();

    for (rotation, recovery) in recovered.iter().enumerate() {
        let Ok((topic, partition)) = catalog
            .topics
            .find_partition(recovery.topic, recovery.partition)
        else {
            continue;
        };
        let name = topic.name.clone();
        let mut partition = partition.clone();

        // The recovered replica stays first. The others start at a different node for each partition, to spread the load.
        let leader = recovery.replica.node();
        let mut replicas = voters.clone();
        replicas.rotate_left(rotation % voters.len().max(1));
        replicas.retain(|node| *node != leader);
        replicas.insert(0, leader);
        replicas.truncate(partition.replicas.len());

        // The recovery has discarded every replica but the leader's, so no reassignment has to remove one.
        partition.replicas = replicas;
        partition.original_replicas.clear();
        partition.stable_replicas.clear();
        catalog
            .topics
            .replace_partition(&name, recovery.partition, partition);
    }

    forget_finished_operations(catalog);
}

/// Takes a zone out of the cluster's value of `observer.zones`, so that its nodes take voters.
fn remove_observer_zone(catalog: &mut Catalog, zone: &str) {
    let mut zones = catalog.observer_zones();
    zones.remove(zone);
    let items: Vec<String> = zones
        .iter()
        .map(|(zone, count)| format!("{zone}:{count}"))
        .collect();

    let mut defaults = catalog.topic_defaults.clone();
    if items.is_empty() {
        defaults.remove(OBSERVER_ZONES);
    } else {
        defaults.insert(OBSERVER_ZONES.into(), items.join(",").into());
    }
    replace_topic_defaults(catalog, defaults);
}
