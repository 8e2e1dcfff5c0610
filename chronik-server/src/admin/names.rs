//! Resolves the names that operators use for topics and Raft groups (`meta`, `TOPIC/PARTITION` or an id).

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{Catalog, Partition, Topic};
use chronik_core::ids::{GroupUid, NodeId};

/// The name of the metadata group.
pub(super) const META: &str = "meta";

/// A Raft group in the catalog, and the nodes assigned to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Assignment {
    pub(super) name: String,
    pub(super) nodes: Vec<NodeId>,
    /// The replicas that a reassignment is adding (these are among `nodes`), and those that it is removing.
    pub(super) adding: Vec<NodeId>,
    pub(super) removing: Vec<NodeId>,
    pub(super) observers: Vec<NodeId>,
}

/// Returns every partition with its name.
pub(super) fn partitions(catalog: &Catalog) -> impl Iterator<Item = (String, &Partition)> {
    catalog.topics.values().flat_map(|topic| {
        let numbered = topic.partitions.iter().enumerate();
        numbered.map(|(number, partition)| (format!("{}/{number}", topic.name), partition))
    })
}

/// Returns every Raft group in the catalog, the metadata group first.
pub(super) fn assignments(catalog: &Catalog) -> BTreeMap<GroupUid, Assignment> {
    let meta = Assignment {
        name: META.to_owned(),
        nodes: catalog.meta_voters.clone(),
        adding: Vec::new(),
        removing: Vec::new(),
        observers: Vec::new(),
    };

    let partitions = partitions(catalog).map(|(name, partition)| {
        let assignment = Assignment {
            name,
            nodes: partition.replicas.clone(),
            adding: partition.adding(),
            removing: partition.removing(),
            observers: partition.observers.clone(),
        };
        (partition.group, assignment)
    });
    partitions.chain([(GroupUid::META, meta)]).collect()
}

/// Returns a Raft group's name, or its id if the catalog does not have it.
pub(super) fn group_name(catalog: &Catalog, group: GroupUid) -> String {
    let assignment = assignments(catalog).remove(&group);
    assignment.map_or_else(|| group.to_string(), |assignment| assignment.name)
}

pub(super) fn find_topic<'a>(
    catalog: &'a Catalog,
    name: &str,
) -> Result<&'a Arc<Topic>, AdminError> {
    catalog.topic(name).ok_or_else(|| {
        AdminError::new(Code::NotFound, format!("there is no topic {name:?}"))
            .hint("chronikctl topic list")
    })
}

pub(super) fn find_group(catalog: &Catalog, name: &str) -> Result<GroupUid, AdminError> {
    if name == META {
        return Ok(GroupUid::META);
    }

    let error =
        |code, message: String| AdminError::new(code, message).hint("chronikctl raft status --all");
    let not_found = |message| error(Code::NotFound, message);
    if let Some((topic, number)) = name.rsplit_once('/') {
        let partitions = &catalog
            .topic(topic)
            .ok_or_else(|| not_found(format!("there is no topic {topic:?}")))?
            .partitions;
        let number: usize = number
            .parse()
            .map_err(|_| not_found(format!("{number:?} is not a partition number")))?;
        let group = partitions.get(number).map(|partition| partition.group);
        return group.ok_or_else(|| {
            let count = plural(partitions.len(), "partition");
            not_found(format!("there is no partition {name}: {topic} has {count}"))
        });
    }

    let group = name.parse().map(GroupUid).map_err(|_| {
        let message = format!("{name:?} is not meta, TOPIC/PARTITION or a Raft group id");
        error(Code::InvalidArgument, message)
    })?;
    let mut partitions = catalog.topics.values().flat_map(|topic| &topic.partitions);
    if group == GroupUid::META || partitions.any(|partition| partition.group == group) {
        Ok(group)
    } else {
        Err(not_found(format!("there is no Raft group {group}")))
    }
}

/// Like [`find_group`], for a request field that is empty to mean all Raft groups.
pub(super) fn find_optional_group(
    catalog: &Catalog,
    name: &str,
) -> Result<Option<GroupUid>, AdminError> {
    if name.is_empty() {
        return Ok(None);
    }

    find_group(catalog, name).map(Some)
}

/// Returns a partition with its topic and its number.
pub(super) fn find_partition<'a>(
    catalog: &'a Catalog,
    name: &str,
) -> Result<(&'a Topic, u32, &'a Partition), AdminError> {
    // A plan names thousands of partitions, so only a Raft group id is searched for among all of them.
    if let Some((topic, number)) = name.rsplit_once('/')
        && let Some(topic) = catalog.topic(topic)
        && let Ok(number) = number.parse::<u32>()
        && let Some(partition) = topic.partitions.get(number as usize)
    {
        return Ok((topic, number, partition));
    }

    let group = find_group(catalog, name)?;
    let mut all = catalog.topics.values().flat_map(|topic| {
        let numbered = (0u32..).zip(&topic.partitions);
        numbered.map(move |(number, partition)| (&**topic, number, partition))
    });
    let found = all.find(|(_, _, partition)| partition.group == group);

    found.ok_or_else(|| {
        debug_assert_eq!(group, GroupUid::META);
        let message =
            "the metadata log is not a partition; its replicas follow the cluster's nodes";
        AdminError::new(Code::InvalidArgument, message).hint("chronikctl node decommission")
    })
}

/// Converts node ids to their form in the API.
pub(super) fn raw_ids(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

/// "3,1,2".
pub(super) fn replica_list(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    ids.join(",")
}

/// "node 3", "nodes 2 and 3" or "nodes 1, 2 and 3".
pub(super) fn node_list(nodes: impl IntoIterator<Item = impl Display>) -> String {
    let mut ids: Vec<String> = nodes.into_iter().map(|node| node.to_string()).collect();
    let last = ids.pop().unwrap_or_default();
    if ids.is_empty() {
        format!("node {last}")
    } else {
        format!("nodes {} and {last}", ids.join(", "))
    }
}

/// "1 partition" or "2 partitions".
pub(super) fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The history id as the API shows it: empty until the cluster is bootstrapped.
pub(super) fn history_id(catalog: &Catalog) -> String {
    if catalog.cluster_id.is_empty() {
        String::new()
    } else {
        catalog.history_id.to_string()
    }
}
