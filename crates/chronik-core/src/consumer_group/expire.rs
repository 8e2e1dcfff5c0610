//! Expiration of unused offsets, and of groups that have nothing else left.

use super::append::Purpose;
use super::coordinator::Context;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::records::{OffsetValue, Record};

/// No offset counts as unused since before `clock_set_at_ms`.
pub(super) fn expire(groups: &mut Groups, context: &mut Context<'_>, clock_set_at_ms: u64) {
    for group in groups.iter_mut() {
        let records = expired_records(group, context, clock_set_at_ms);
        if !records.is_empty() {
            let purpose = Purpose::Tombstones {
                group: group.id.clone(),
            };
            group.store(context, records, purpose);
        }
    }
}

fn expired_records(
    group: &ConsumerGroup,
    context: &Context<'_>,
    clock_set_at_ms: u64,
) -> Vec<Record> {
    let Some(image) = context.image.group(&group.id) else {
        return Vec::new();
    };
    if group.appends_in_flight > 0 || !group.pending_members.is_empty() {
        // The group is in use; leave it to the next check.
        return Vec::new();
    }

    let may_expire = expirable_topics(group);
    let mut records = Vec::new();
    let pending = &context.image.pending;
    let mut is_left = pending.keys_of(&group.id).next().is_some();
    for (topic, partition, value) in image.offsets() {
        if may_expire(topic)
            && is_offset_expired(group, context, value, clock_set_at_ms)
            && !pending.contains(&group.id, topic, partition)
        {
            records.push(group.offset_tombstone(topic, partition));
        } else {
            is_left = true;
        }
    }

    if matches!(group.phase, Phase::Empty) && !is_left {
        records.extend(group.modern_tombstones(context));
        records.extend(image.metadata.as_ref().map(|_| Record::Group {
            group: group.id.clone(),
            value: None,
        }));
    }

    records
}

/// Returns a predicate for the topics whose offsets may expire: all for an empty group, otherwise those that no
/// member subscribes to.
fn expirable_topics(group: &ConsumerGroup) -> impl Fn(&str) -> bool + use<> {
    let is_empty = matches!(group.phase, Phase::Empty);
    let read = if matches!(group.phase, Phase::Stable | Phase::Modern(_)) {
        group.subscribed_topics()
    } else {
        None
    };
    move |topic: &str| is_empty || read.as_ref().is_some_and(|read| !read.contains(topic))
}

/// An offset's retention starts at the last commit, or when the group became empty if that was later.
fn is_offset_expired(
    group: &ConsumerGroup,
    context: &Context<'_>,
    value: &OffsetValue,
    clock_set_at_ms: u64,
) -> bool {
    let committed_at_ms = u64::try_from(value.committed_at_ms).unwrap_or(0);
    if let Some(expires_at_ms) = value
        .expires_at_ms
        .and_then(|at_ms| u64::try_from(at_ms).ok())
    {
        let postponed_ms = clock_set_at_ms.saturating_sub(committed_at_ms);
        return context.now_ms >= expires_at_ms.saturating_add(postponed_ms);
    }

    let was_in_use = group.protocol_type.is_some() && matches!(group.phase, Phase::Empty);
    let since_ms = if was_in_use {
        committed_at_ms.max(group.phase_since_ms)
    } else {
        committed_at_ms
    };
    let since_ms = since_ms.max(clock_set_at_ms);
    context.now_ms >= since_ms.saturating_add(context.config.offsets_retention_ms)
}
