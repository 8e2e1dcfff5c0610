//! Expiration of unused offsets, and of groups that have nothing else left.

use super::append::Purpose;
use super::coordinator::Context;
use super::group::{ConsumerGroup, Phase};
use super::groups::Groups;
use super::records::{OffsetValue, Record};

pub(super) fn expire(groups: &mut Groups, context: &mut Context<'_>) {
    for group in groups.iter_mut() {
        let records = group.expired(context);
        if !records.is_empty() {
            let purpose = Purpose::Tombstones {
                group: group.id.clone(),
            };
            group.store(context, records, purpose);
        }
    }
}

impl ConsumerGroup {
    fn expired(&self, context: &Context<'_>) -> Vec<Record> {
        let Some(image) = context.image.group(&self.id) else {
            return Vec::new();
        };
        if self.appends_in_flight > 0 || !self.pending_members.is_empty() {
            // The group is in use; leave it to the next check.
            return Vec::new();
        }

        let may_expire = self.expirable_topics();
        let mut records = Vec::new();
        let pending = &context.image.pending;
        let mut is_left = pending.keys_of(&self.id).next().is_some();
        for (topic, partition, value) in image.offsets() {
            if may_expire(topic)
                && self.is_offset_expired(context, value)
                && !pending.contains(&self.id, topic, partition)
            {
                records.push(self.offset_tombstone(topic, partition));
            } else {
                is_left = true;
            }
        }

        if matches!(self.phase, Phase::Empty) && !is_left {
            records.extend(self.modern_tombstones(context));
            records.extend(image.metadata.as_ref().map(|_| Record::Group {
                group: self.id.clone(),
                value: None,
            }));
        }

        records
    }

    /// Returns a predicate for the topics whose offsets may expire: all for an empty group, otherwise those that no
    /// member subscribes to.
    fn expirable_topics(&self) -> impl Fn(&str) -> bool + use<> {
        let is_empty = matches!(self.phase, Phase::Empty);
        let read = if matches!(self.phase, Phase::Stable | Phase::Modern(_)) {
            self.subscribed_topics()
        } else {
            None
        };
        move |topic: &str| is_empty || read.as_ref().is_some_and(|read| !read.contains(topic))
    }

    /// An offset's retention starts at the last commit, or when the group became empty if that was later.
    fn is_offset_expired(&self, context: &Context<'_>, value: &OffsetValue) -> bool {
        if let Some(expires_at_ms) = value
            .expires_at_ms
            .and_then(|at_ms| u64::try_from(at_ms).ok())
        {
            return context.now_ms >= expires_at_ms;
        }

        let committed_at_ms = u64::try_from(value.committed_at_ms).unwrap_or(0);
        let was_in_use = self.protocol_type.is_some() && matches!(self.phase, Phase::Empty);
        let since_ms = if was_in_use {
            committed_at_ms.max(self.phase_since_ms)
        } else {
            committed_at_ms
        };
        context.now_ms >= since_ms.saturating_add(context.config.offsets_retention_ms)
    }
}
