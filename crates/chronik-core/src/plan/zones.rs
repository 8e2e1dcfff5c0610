//! Plans each partition's observers and election order from the zone configs, and judges how its voters are spread.

use std::collections::BTreeMap;

use crate::catalog::topic_config::LogConfig;
use crate::catalog::zones::{LEADER_ZONES, Zoning};
use crate::catalog::{Catalog, Partition, Topic};
use crate::election::election_priority;
use crate::ids::{NodeId, TopicId};

#[cfg(test)]
mod tests;

/// The nodes that are unreachable, and for how many milliseconds.
pub type Absences = BTreeMap<NodeId, u64>;

/// What brings the partitions in line with their configs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub changes: Vec<(TopicId, Vec<Zoning>)>,
    /// The time until an unreachable observer has to be removed; the plan is to be made again then.
    pub expires_in_ms: Option<u64>,
}

/// An observer stays where it is, also while its node is unreachable: it may hold the only copy in its zone. New ones go to
/// the reachable nodes of the zone that have the fewest.
pub fn plan(catalog: &Catalog, absences: &Absences) -> Plan {
    if !catalog.uses_zones() {
        return Plan::default();
    }

    let mut planner = Planner {
        catalog,
        absences,
        loads: BTreeMap::new(),
        plan: Plan::default(),
    };

    let partitions = catalog.topics.values().flat_map(|topic| &topic.partitions);
    for node in partitions.flat_map(|partition| &partition.observers) {
        *planner.loads.entry(*node).or_default() += 1;
    }
    for topic in catalog.topics.values() {
        planner.plan_topic(topic);
    }

    planner.plan
}

/// Returns the zone whose loss would leave these voters without a majority, if they are in several zones. Voters in one
/// zone do not claim to survive its loss.
pub fn find_critical_zone<'a>(catalog: &'a Catalog, voters: &[NodeId]) -> Option<&'a str> {
    let zones = || voters.iter().filter_map(|node| catalog.zone_of(*node));
    let first = zones().next()?;
    if zones().all(|zone| zone == first) {
        return None;
    }
    zones().find(|zone| 2 * zones().filter(|other| other == zone).count() >= voters.len())
}

struct Planner<'a> {
    catalog: &'a Catalog,
    absences: &'a Absences,
    /// The number of observers on each node.
    loads: BTreeMap<NodeId, usize>,
    plan: Plan,
}

impl Planner<'_> {
    fn plan_topic(&mut self, topic: &Topic) {
        let catalog = self.catalog;
        let leader_zones = catalog.leader_zones(topic.config(LEADER_ZONES));
        let wanted = catalog.wanted_observers(topic);
        let is_ranked = !leader_zones.is_empty();
        let max_absence = if wanted.is_empty() {
            None
        } else {
            max_absence_ms(topic)
        };
        let mut changes = Vec::new();
        for (number, partition) in (0..).zip(&topic.partitions) {
            let observers = self.choose_observers(partition, &wanted, max_absence);
            let rank = |node: &NodeId| catalog.zone_rank(&leader_zones, *node);
            let is_in_order = partition.is_ranked == is_ranked
                && (!is_ranked || partition.replicas.is_sorted_by_key(rank));
            if is_in_order && observers == partition.observers {
                continue;
            }

            let mut replicas = partition.replicas.clone();
            if !is_in_order && is_ranked {
                // Within a zone, the usual spread decides.
                replicas = election_priority(partition.group, &replicas);
                replicas.sort_by_key(rank);
            }

            changes.push(Zoning {
                partition: number,
                replicas,
                is_ranked,
                observers,
            });
        }

        if !changes.is_empty() {
            self.plan.changes.push((topic.id, changes));
        }
    }

    fn choose_observers(
        &mut self,
        partition: &Partition,
        wanted: &BTreeMap<&str, u8>,
        max_absence_ms: Option<u64>,
    ) -> Vec<NodeId> {
        let catalog = self.catalog;
        let absences = self.absences;
        let mut observers = Vec::new();
        for (zone, count) in wanted {
            let fits = |node: &NodeId| {
                catalog.zone_of(*node) == Some(*zone)
                    && !catalog.drained.contains(node)
                    && !catalog.is_lost(*node)
                    && partition.may_observe(*node)
            };

            let end = observers.len() + usize::from(*count);
            for node in partition.observers.iter().filter(|node| fits(node)) {
                if observers.len() < end && !self.check_expiry(*node, max_absence_ms) {
                    observers.push(*node);
                }
            }

            while observers.len() < end {
                let free = catalog.nodes.keys().filter(|node| {
                    fits(node) && !observers.contains(*node) && !absences.contains_key(*node)
                });
                let Some(&node) = free.min_by_key(|node| self.loads.get(*node).copied()) else {
                    break;
                };
                *self.loads.entry(node).or_default() += 1;
                observers.push(node);
            }
        }

        observers
    }

    /// Returns whether an observer has been away for too long; if it still may be, records when.
    fn check_expiry(&mut self, node: NodeId, max_absence_ms: Option<u64>) -> bool {
        let Some(absent_ms) = self.absences.get(&node) else {
            return false;
        };
        let Some(max_ms) = max_absence_ms else {
            return false;
        };

        let left = max_ms.saturating_sub(*absent_ms);
        if left > 0 {
            let earliest = self
                .plan
                .expires_in_ms
                .map_or(left, |earliest| earliest.min(left));
            self.plan.expires_in_ms = Some(earliest);
        }
        left == 0
    }
}

/// Tombstones stay until every member has compacted up to them, so a compacted topic gives up an observer that has been away
/// for as long as a consumer may be. Nothing else waits for an observer.
fn max_absence_ms(topic: &Topic) -> Option<u64> {
    if topic.internal {
        return None;
    }

    let retention_ms = LogConfig::of(topic).compaction?.delete_retention_ms;
    Some(retention_ms.unsigned_abs().max(topic.observer_max_lag_ms()))
}
