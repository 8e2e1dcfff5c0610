//! Finds and deletes the offsets that have outlived their topic.
//!
//! Each offset has the id of its topic. If the catalog has another id under that name, or none, the offset is *stale*: no
//! fetch returns it, and it gets a tombstone. This does not depend on any coordinator having seen the deletion.
//!
//! A new coordinator's catalog may be older than that of its predecessor. So an offset that does not match at the load
//! may also belong to a topic that this node does not know yet. Such a topic is *in doubt* until the catalog is
//! confirmed. Meanwhile its offsets are kept, and a fetch of them gets a retriable error.

use std::collections::BTreeSet;

use super::append::Purpose;
use super::coordinator::Context;
use super::group::ConsumerGroup;
use super::groups::Groups;
use super::image::Image;
use super::records::OffsetValue;
use crate::catalog::Catalog;
use crate::ids::TopicId;

pub(super) fn current_topic_id(catalog: &Catalog, name: &str) -> TopicId {
    catalog.topic(name).map_or(TopicId::ZERO, |topic| topic.id)
}

pub(super) fn is_stale(catalog: &Catalog, topic: &str, value: &OffsetValue) -> bool {
    value.topic_id != current_topic_id(catalog, topic)
}

/// Returns the names of the topics that have a stale offset, whether it is committed or pending.
pub(super) fn find_stale_topics(image: &Image, catalog: &Catalog) -> BTreeSet<String> {
    let mut topics = BTreeSet::new();
    for (topic, partitions) in image.groups().flat_map(|(_, group)| &group.offsets) {
        let id = current_topic_id(catalog, topic);
        if partitions.values().any(|value| value.topic_id != id) {
            topics.insert(topic.clone());
        }
    }

    for (_, key, value) in image.pending.iter() {
        if is_stale(catalog, &key.topic, value) {
            topics.insert(key.topic.clone());
        }
    }
    topics
}

/// Appends tombstones for the offsets under these names, except those of the topic that has the name now.
pub(super) fn delete_offsets(
    groups: &mut Groups,
    context: &mut Context<'_>,
    topics: &BTreeSet<String>,
) {
    let topics = topics - context.topics_in_doubt;
    if topics.is_empty() {
        return;
    }

    for group in groups.iter_mut() {
        let mut records = Vec::new();
        for key in group.known_offsets(context) {
            let (topic, partition) = &key;
            if topics.contains(topic) && !may_be_current(group, context, &key) {
                records.push(group.offset_tombstone(topic, *partition));
            }
        }

        if !records.is_empty() {
            let purpose = Purpose::Tombstones {
                group: group.id.clone(),
            };
            group.store(context, records, purpose);
        }
    }
}

/// Whether a tombstone could remove an offset of the topic that has the name now. If a commit in flight turns out to be
/// stale, the next periodic check deletes it.
fn may_be_current(group: &ConsumerGroup, context: &Context<'_>, key: &(String, i32)) -> bool {
    let (name, partition) = key;
    let Some(topic) = context.catalog.topic(name) else {
        return false;
    };

    let image = context.image.group(&group.id);
    let committed = image.and_then(|image| image.offset(name, *partition));
    let pending = context.image.pending.values(&group.id, name, *partition);

    group.offsets_in_flight.contains_key(key)
        || committed.is_some_and(|value| value.topic_id == topic.id)
        || pending.iter().any(|(_, value)| value.topic_id == topic.id)
}
