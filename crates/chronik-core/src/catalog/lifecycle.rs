//! The commands that create, extend and delete topics.

use std::sync::Arc;

use super::membership::check_not_drained;
use super::reassignment::forget_finished_operations;
use super::{Catalog, CatalogError, Configs, NewTopic, Partition, Topic, TopicOutcome};
use crate::ids::{GroupUid, NodeId, TopicId};

pub(super) fn create_topic(
    catalog: &mut Catalog,
    new: NewTopic,
    max_partitions: u32,
) -> Result<TopicOutcome, CatalogError> {
    let name: Arc<str> = new.name.into();
    if catalog.topics.contains_key(&name) {
        return Err(CatalogError::TopicExists(name));
    }
    if let Some(other) = catalog.collision(&name) {
        return Err(CatalogError::NameCollides(other.clone()));
    }
    check_not_drained(catalog, new.partitions.iter().flatten())?;
    catalog.check_partition_cap(new.internal, new.partitions.len(), max_partitions)?;

    let changes = new
        .configs
        .iter()
        .map(|(key, value)| (key.as_str(), Some(value.as_str())));
    let configs = catalog.changed_configs(None, changes)?;
    catalog.bucket.on_topic_configured(&configs);

    let defaults = if new.internal {
        Configs::new()
    } else {
        catalog.topic_defaults.clone()
    };
    let partitions = new
        .partitions
        .into_iter()
        .map(|replicas| create_partition(catalog, replicas))
        .collect();
    let topic = catalog.topics.add(Topic {
        id: new.id,
        name,
        internal: new.internal,
        partitions,
        configs,
        defaults,
    });
    Ok(TopicOutcome::Created(topic))
}

pub(super) fn delete_topic(
    catalog: &mut Catalog,
    id: TopicId,
) -> Result<TopicOutcome, CatalogError> {
    let topic = catalog
        .topics
        .remove(id)
        .ok_or(CatalogError::UnknownTopic)?;

    forget_finished_operations(catalog);
    catalog.bucket.on_topic_deleted(id);
    for partition in &topic.partitions {
        catalog.recoveries.forget_group(partition.group);
    }
    Ok(TopicOutcome::Deleted(topic))
}

/// Grows a topic to `total` partitions. `assignments` has the replicas of the new ones.
pub(super) fn add_partitions(
    catalog: &mut Catalog,
    id: TopicId,
    total: usize,
    assignments: Vec<Vec<NodeId>>,
    max_partitions: u32,
) -> Result<TopicOutcome, CatalogError> {
    let topic = catalog.topic_by_id(id).ok_or(CatalogError::UnknownTopic)?;
    let first = topic.partitions.len();
    if total <= first || total - first != assignments.len() {
        return Err(CatalogError::NotMorePartitions {
            present: first,
            wanted: total,
        });
    }
    check_not_drained(catalog, assignments.iter().flatten())?;
    catalog.check_partition_cap(topic.internal, assignments.len(), max_partitions)?;

    let mut topic = Topic::clone(topic);
    for replicas in assignments {
        topic.partitions.push(create_partition(catalog, replicas));
    }

    let topic = catalog.topics.replace(topic);
    Ok(TopicOutcome::Extended { topic, first })
}

/// Allocates the Raft group of a new partition, and chooses its first voters.
fn create_partition(catalog: &mut Catalog, replicas: Vec<NodeId>) -> Partition {
    let group = GroupUid(catalog.next_uid);
    catalog.next_uid += 1;

    // A replica that a recovery has barred will never vote. Its successor joins the group as a learner.
    let (barred, others): (Vec<_>, Vec<_>) = replicas
        .iter()
        .map(|node| catalog.replica_on(*node))
        .partition(|voter| {
            catalog
                .recoveries
                .is_barred(voter.node(), voter.incarnation())
        });
    let initial_voters = if others.is_empty() { barred } else { others };

    Partition::new(group, replicas, initial_voters)
}
