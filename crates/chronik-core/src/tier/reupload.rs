//! The missing or damaged objects of a partition, which its leader uploads again from the disk of any replica.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::job::Span;
use crate::partition::manifest::{Object, ObjectName};
use crate::partition::{LocalStart, Log};

/// The repair of one manifest entry. The new objects get new names.
#[derive(Clone, Debug)]
pub struct Reupload {
    /// An inline object, or a page. If the page itself cannot be read, all its records are uploaded again.
    pub entry: Object,
    /// The entry itself, or objects that it lists.
    pub damaged: BTreeSet<ObjectName>,
    /// The log start offset. Earlier records are not needed.
    pub start_offset: i64,
}

/// The reports that a leader has yet to act on.
#[derive(Debug, Default)]
pub(super) struct DamagedObjects {
    names: BTreeSet<ObjectName>,
    /// Those that the running job repairs.
    in_repair: BTreeSet<ObjectName>,
}

/// Further reports are dropped. A later read, sweep or backup repeats them.
const MAX_DAMAGED_OBJECTS: usize = 4096;

/// A merged object is searched among this many that begin at or before a lost one.
const MAX_EARLIER_SOURCES: usize = 32;

impl Reupload {
    /// Returns, in log order, the listed objects that may have records of a lost one. After a rollback that is the result
    /// of a later merge. If a merged object is lost, a backup may have kept its sources.
    pub fn choose_sources(lost: &Object, mut listed: Vec<ObjectName>) -> Vec<ObjectName> {
        listed.retain(|name| {
            !name.is_page && *name != lost.name && name.first_offset < lost.next_offset
        });
        listed.sort_by_key(|name| name.first_offset);

        let earlier = listed.partition_point(|name| name.first_offset <= lost.first_offset());
        listed.split_off(earlier.saturating_sub(MAX_EARLIER_SOURCES))
    }

    /// Whether an object that was rebuilt from other objects has the entries of the lost one. Their checksums are salted
    /// and cannot be compared. The size and the timestamp tell it from what another state of the cluster has written.
    pub fn is_equivalent(lost: &Object, rebuilt: &Object) -> bool {
        rebuilt.last_index == lost.last_index
            && rebuilt.last_term == lost.last_term
            && rebuilt.next_offset == lost.next_offset
            && rebuilt.max_ts == lost.max_ts
            && rebuilt.bytes == lost.bytes
    }

    /// Returns what to copy from a replica whose disk begins at `source`, or `None` if that lacks a needed record.
    pub fn plan_span(&self, object: &Object, source: LocalStart) -> Option<Span> {
        let first_needed = object.first_offset().max(self.start_offset);
        if source.offset > first_needed || source.index > object.last_index {
            return None;
        }

        Some(Span {
            first_index: object.first_index.max(source.index),
            last_index: object.last_index,
            first_offset: object.first_offset().max(source.offset),
        })
    }

    /// Returns the manifest entry and the bytes of the page that replaces [`Reupload::entry`].
    pub fn write_page(name: ObjectName, objects: &[Object]) -> Option<(Object, Bytes)> {
        Object::write_page(name, objects)
    }
}

impl DamagedObjects {
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns whether the report is new.
    pub(super) fn insert(&mut self, name: ObjectName) -> bool {
        self.names.len() < MAX_DAMAGED_OBJECTS && self.names.insert(name)
    }

    /// Forgets the objects that have been replaced or have expired.
    pub(super) fn forget_outdated(&mut self, log: &Log) {
        self.names
            .retain(|name| log.manifest().find_entry(*name).is_some());
    }

    /// Begins the repair of the oldest entry with damage.
    pub(super) fn begin_repair(&mut self, log: &Log) -> Option<Reupload> {
        let manifest = log.manifest();
        let entry = manifest.find_entry(*self.names.first()?)?;
        self.in_repair = self
            .names
            .iter()
            .copied()
            .filter(|name| manifest.find_entry(*name) == Some(entry))
            .collect();

        Some(Reupload {
            entry: *entry,
            damaged: self.in_repair.clone(),
            start_offset: log.start_offset(),
        })
    }

    /// The job has replaced the objects, or has found that no replica can supply them.
    pub(super) fn end_repair(&mut self) {
        for name in std::mem::take(&mut self.in_repair) {
            self.names.remove(&name);
        }
    }
}
