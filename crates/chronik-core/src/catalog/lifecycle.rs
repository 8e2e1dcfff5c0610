//! The commands that create, extend and delete topics.

use std::sync::Arc;

use super::capacity::{Growth, check_growth};
use super::membership::check_not_drained;
use super::reassignment::forget_finished_operations;
use super::{
    Catalog, CatalogError, Configs, NewTopic, Owner, Partition, Topic, TopicOutcome, TopicOwners,
};
use crate::ids::{GroupUid, NodeId, TopicId};

pub(super) fn create_topic(
    catalog: &mut Catalog,
    owner: &Owner,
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
    catalog.check_partition_cap(owner, new.internal, new.partitions.len(), max_partitions)?;

    let changes = new
        .configs
        .iter()
        .map(|(key, value)| (key.as_str(), Some(value.as_str())));
    let configs = catalog.changed_configs(None, changes)?;

    let defaults = if new.internal {
        Configs::new()
    } else {
        catalog.topic_defaults.clone()
    };
    let mut topic = Topic {
        id: new.id,
        name,
        internal: new.internal,
        partitions: plan_partitions(catalog, new.partitions),
        configs,
        owners: TopicOwners::new(owner),
        restore: None,
        was_ever_compacted: false,
        defaults,
    };
    topic.note_cleanup_policy();
    if !topic.internal {
        check_growth(catalog, owner, Growth::by(topic.charged_bytes()))?;
    }

    catalog.next_uid += topic.partitions.len() as u64;
    catalog.bucket.on_topic_configured(&topic.configs);
    Ok(TopicOutcome::Created(catalog.topics.add(topic)))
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
    catalog.bucket.on_topic_deleted(&topic);
    for partition in &topic.partitions {
        catalog.recoveries.forget_group(partition.group);
    }
    Ok(TopicOutcome::Deleted(topic))
}

/// Grows a topic to `total` partitions. `assignments` has the replicas of the new ones.
pub(super) fn add_partitions(
    catalog: &mut Catalog,
    owner: &Owner,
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
    catalog.check_partition_cap(owner, topic.internal, assignments.len(), max_partitions)?;

    let mut extended = Topic::clone(topic);
    extended
        .partitions
        .extend(plan_partitions(catalog, assignments));
    extended.owners.add_partitions(first, owner);
    let growth = Growth::by(extended.charged_bytes() - topic.charged_bytes());
    check_growth(catalog, owner, growth)?;

    catalog.next_uid += (total - first) as u64;
    let topic = catalog.topics.replace(extended);
    Ok(TopicOutcome::Extended { topic, first })
}

/// Returns partitions with the next Raft group ids. A caller that keeps them advances `next_uid`.
fn plan_partitions(catalog: &Catalog, assignments: Vec<Vec<NodeId>>) -> Vec<Partition> {
    assignments
        .into_iter()
        .zip(catalog.next_uid..)
        .map(|(replicas, uid)| plan_partition(catalog, GroupUid(uid), replicas))
        .collect()
}

/// Chooses the first voters of a new partition.
fn plan_partition(catalog: &Catalog, group: GroupUid, replicas: Vec<NodeId>) -> Partition {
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
