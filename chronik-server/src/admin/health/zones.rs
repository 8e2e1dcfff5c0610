//! Warns of voters that are badly placed in zones, of observers that are missing or serve no readers, and of preferred
//! zones that do not exist.

use std::collections::BTreeSet;

use chronik_admin::FindingCode;
use chronik_admin::v1::Reason;
use chronik_core::catalog::Catalog;
use chronik_core::catalog::zones::LEADER_ZONES;
use chronik_core::ids::NodeId;
use chronik_core::plan::zones::find_critical_zone;

use super::EXAMPLES;
use crate::admin::names::{META, plural};
use crate::broker::View;

/// The code, problem and hint of each warning.
const WARNINGS: [(FindingCode, &str, &str); 4] = [
    (
        FindingCode::ZoneLossNotTolerated,
        "half or more of the voters are in one of several zones, whose loss stops writes and can lose records",
        "spread the voters over three zones, or keep them in one and use observers: docs/zones.md",
    ),
    (
        FindingCode::VotersInObserverZone,
        "a voter is in an observer zone, so commits may wait for that zone",
        "reassign these replicas, or take the zone out of `observer.zones`: docs/zones.md",
    ),
    (
        FindingCode::ObserversMissing,
        "there are fewer observers than `observer.zones` asks for",
        "chronikctl node list",
    ),
    (
        FindingCode::ObserversLagging,
        "an observer is unreachable, or further behind than `observer.max.lag.ms`",
        "chronikctl raft status --all",
    ),
];

pub(in crate::admin) fn check_zones(view: &View) -> Vec<Reason> {
    let catalog = &view.catalog;
    let mut reasons = WARNINGS.map(|(code, problem, hint)| Reason {
        code: code.name().to_owned(),
        message: problem.to_owned(),
        hint: hint.to_owned(),
        ..Reason::default()
    });

    let mut remote = Vec::from_iter(catalog.nodes.keys().copied());
    remote.retain(|node| catalog.is_in_observer_zone(*node));
    let mut check = |name: &dyn Fn() -> String, voters: &[NodeId], is_missing, is_lagging| {
        let is_critical = find_critical_zone(catalog, voters).is_some();
        let is_remote = voters.iter().any(|node| remote.contains(node));
        let found = [is_critical, is_remote, is_missing, is_lagging];
        for (reason, _) in reasons.iter_mut().zip(found).filter(|(_, found)| *found) {
            reason.count += 1;
            if reason.items.len() < EXAMPLES {
                reason.items.push(name());
            }
        }
    };
    check(&|| META.to_owned(), &catalog.meta_voters, false, false);

    for topic in catalog.topics.values() {
        let wanted = catalog.wanted_observers(topic);
        let wanted: usize = wanted.into_values().map(usize::from).sum();
        for (number, partition) in topic.partitions.iter().enumerate() {
            let name = || format!("{}/{number}", topic.name);
            let is_missing = partition.observers.len() < wanted;
            let is_lagging = view.serving_observers(partition).count() < partition.observers.len();
            check(&name, &partition.replicas, is_missing, is_lagging);
        }
    }

    let found = reasons.into_iter().filter(|reason| reason.count > 0);
    let describe = |reason: Reason| Reason {
        message: format!(
            "in {}, {}",
            plural(reason.count as usize, "Raft group"),
            reason.message
        ),
        ..reason
    };
    let mut warnings: Vec<Reason> = found.map(describe).collect();
    warnings.extend(find_unknown_zones(catalog));
    warnings
}

/// Finds zones in `leader.zones` that are no node's rack. The config accepts them, because their nodes may join later,
/// but a misspelled zone would silently leave the leaders elsewhere.
fn find_unknown_zones(catalog: &Catalog) -> Option<Reason> {
    let racks = catalog
        .nodes
        .values()
        .filter_map(|node| node.rack.as_deref());
    let known: BTreeSet<&str> = racks.collect();

    let mut preferred = BTreeSet::from_iter(catalog.leader_zones(None));
    let mut topics = Vec::new();
    for topic in catalog.topics.values() {
        let zones = catalog.leader_zones(topic.config(LEADER_ZONES));
        if zones.iter().any(|zone| !known.contains(zone)) {
            topics.push(&topic.name);
        }
        preferred.extend(zones);
    }

    let unknown: Vec<&str> = preferred.difference(&known).copied().collect();
    if unknown.is_empty() {
        return None;
    }

    let existing = if known.is_empty() {
        "no node has a `node.rack`".to_owned()
    } else {
        format!("the nodes are in {}", Vec::from_iter(known).join(", "))
    };
    Some(Reason {
        code: FindingCode::UnknownZone.name().to_owned(),
        count: unknown.len() as u64,
        message: format!(
            "`leader.zones` names {}, where no node is; {existing}",
            unknown.join(", ")
        ),
        hint: FindingCode::UnknownZone.advice().to_owned(),
        items: topics
            .iter()
            .take(EXAMPLES)
            .map(ToString::to_string)
            .collect(),
    })
}
