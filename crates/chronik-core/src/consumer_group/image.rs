//! The durable half of a coordinator: the state of every group, rebuilt from log records alone.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::accounts::{TOPIC_BYTES, metadata_bytes, offset_bytes};
use super::modern::ModernState;
use super::pending::PendingOffsets;
use super::records::{GroupMetadata, OffsetKey, OffsetValue, Record, RecordError};
use crate::ids::TopicId;
use crate::pool::Tenant;
use crate::tier::backup::{CommittedOffset, GroupOffsets, TopicOffsets};
use crate::transaction::Outcome;
use crate::wire::{Reader, WireError, Writer};

/// All groups of one partition of `__consumer_offsets`, as of the records applied so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    groups: BTreeMap<String, GroupImage>,
    /// Each of their groups has an entry in `groups`.
    pub(super) pending: PendingOffsets,
    /// By group. An owner alone does not make a group exist.
    pub(super) owners: BTreeMap<String, Tenant>,
}

/// One group as stored in the log. A group that only commits offsets has no metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupImage {
    pub metadata: Option<GroupMetadata>,
    pub modern: ModernState,
    pub offsets: Offsets,
    /// The sizes of `metadata` and `offsets`, so that charging a group need not visit them.
    metadata_bytes: usize,
    offsets_bytes: usize,
}

/// Committed offsets by topic and partition.
pub type Offsets = BTreeMap<String, BTreeMap<i32, OffsetValue>>;

/// Why a snapshot could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("the snapshot is corrupt")]
    Wire(#[from] WireError),
    #[error("the snapshot contains a corrupt record")]
    Record(#[from] RecordError),
}

const SNAPSHOT_VERSION: u8 = 2;
/// Minimum size of a key plus the presence flag of its value.
const SNAPSHOT_RECORD_BYTES_MIN: usize = 5;

impl Image {
    /// Applies the next record of the log, tombstones included.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        self.apply(Record::decode(key, value)?);
        Ok(())
    }

    pub fn apply(&mut self, record: Record) {
        if let Record::Offset { key, .. } = &record {
            self.pending.supersede(key);
        }
        match record {
            Record::Offset {
                key,
                value: Some(value),
            } => self.set_offset(key, value),
            Record::Offset { key, value: None } => self.clear_offset(&key),
            Record::Group {
                group,
                value: Some(value),
            } => {
                let image = self.groups.entry(group).or_default();
                image.metadata_bytes = metadata_bytes(&value);
                image.metadata = Some(value);
            }
            Record::Group { group, value: None } => {
                if let Some(image) = self.groups.get_mut(&group) {
                    image.metadata = None;
                    image.metadata_bytes = 0;
                }
                self.drop_if_blank(&group);
            }
            Record::Owner {
                group,
                value: Some(owner),
            } => {
                self.owners.insert(group, owner);
            }
            Record::Owner { group, value: None } => {
                self.owners.remove(&group);
            }
            Record::Modern { group, record } => {
                let image = self.groups.entry(group.clone()).or_default();
                image.modern.apply(record);
                self.drop_if_blank(&group);
            }
        }
    }

    /// Applies a record of a producer's transaction, which can only be an offset.
    pub fn apply_transactional(&mut self, producer_id: i64, record: Record) {
        if let Record::Offset {
            key,
            value: Some(value),
        } = record
        {
            self.groups.entry(key.group.clone()).or_default();
            self.pending.insert(producer_id, key, value);
        }
    }

    /// Applies a transaction's marker, and returns the groups for which it had offsets.
    pub fn apply_marker(&mut self, producer_id: i64, outcome: Outcome) -> BTreeSet<String> {
        let mut groups = BTreeSet::new();
        for (key, committed) in self.pending.end(producer_id, outcome) {
            groups.insert(key.group.clone());
            if let Some(value) = committed {
                self.set_offset(key, value);
            }
        }
        groups.iter().for_each(|group| self.drop_if_blank(group));
        groups
    }

    /// Drops the offsets of all open transactions.
    pub fn drop_pending(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        pending
            .iter()
            .for_each(|(_, key, _)| self.drop_if_blank(&key.group));
    }

    pub fn group(&self, group: &str) -> Option<&GroupImage> {
        self.groups.get(group)
    }

    pub(super) fn metadata_bytes(&self, group: &str) -> usize {
        self.group(group).map_or(0, |image| image.metadata_bytes)
    }

    /// Returns the charge for a group's committed and pending offsets.
    pub(super) fn offsets_bytes(&self, group: &str) -> usize {
        let Some(image) = self.group(group) else {
            return 0;
        };
        image.offsets_bytes + image.offsets.len() * TOPIC_BYTES + self.pending.bytes_of(group)
    }

    pub fn groups(&self) -> impl Iterator<Item = (&str, &GroupImage)> {
        self.groups.iter().map(|(id, image)| (id.as_str(), image))
    }

    /// Returns what a backup holds of the groups: no members, and no offsets of open transactions.
    pub fn collect_committed_offsets(&self) -> Vec<GroupOffsets> {
        let mut groups = Vec::new();
        for (group, image) in &self.groups {
            let mut by_topic: BTreeMap<TopicId, Vec<CommittedOffset>> = BTreeMap::new();
            for (_, partition, value) in image.offsets() {
                by_topic
                    .entry(value.topic_id)
                    .or_default()
                    .push(CommittedOffset {
                        partition,
                        offset: value.offset,
                        leader_epoch: value.leader_epoch,
                        metadata: value.metadata.clone(),
                    });
            }
            if by_topic.is_empty() {
                continue;
            }

            let topics = by_topic
                .into_iter()
                .map(|(topic, partitions)| TopicOffsets { topic, partitions });
            groups.push(GroupOffsets {
                group: group.clone(),
                owner: self.owners.get(group).cloned().unwrap_or_default(),
                topics: topics.collect(),
            });
        }
        groups
    }

    /// The whole image as bytes: a version, records in the format of the log, and the pending offsets.
    pub fn snapshot(&self) -> Bytes {
        let records: Vec<Record> = self.records().collect();
        let mut out = Writer::new();
        out.u8(SNAPSHOT_VERSION).count(records.len());

        for raw in records.iter().map(Record::encode) {
            out.blob(&raw.key);
            match raw.value {
                Some(value) => out.u8(1).blob(&value),
                None => out.u8(0),
            };
        }

        out.count(self.pending.iter().count());
        for (producer_id, key, value) in self.pending.iter() {
            let key = key.clone();
            let value = Some(value.clone());
            let raw = Record::Offset { key, value }.encode();
            out.i64(producer_id)
                .blob(&raw.key)
                .blob(&raw.value.unwrap_or_default());
        }

        out.finish()
    }

    pub fn restore(bytes: &[u8]) -> Result<Image, RestoreError> {
        let mut input = Reader::new(bytes);
        let version = input.u8()?;
        if version != SNAPSHOT_VERSION {
            return Err(input.unknown("snapshot version", version.into()).into());
        }

        let mut image = Image::default();
        for _ in 0..input.count(SNAPSHOT_RECORD_BYTES_MIN)? {
            let key = input.blob()?;
            let value = if input.u8()? == 0 {
                None
            } else {
                Some(input.blob()?)
            };
            image.replay(key, value)?;
        }

        for _ in 0..input.count(SNAPSHOT_RECORD_BYTES_MIN)? {
            let producer_id = input.i64()?;
            let key = input.blob()?;
            let value = input.blob()?;
            image.apply_transactional(producer_id, Record::decode(key, Some(value))?);
        }

        input.end()?;
        Ok(image)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        let owners = self.owners.iter().map(|(group, owner)| Record::Owner {
            group: group.clone(),
            value: Some(owner.clone()),
        });
        let groups = self.groups.iter().flat_map(|(group, image)| {
            let metadata = image.metadata.clone().map(|value| Record::Group {
                group: group.clone(),
                value: Some(value),
            });
            let modern = ModernState::default().records_to(&image.modern, group);
            metadata
                .into_iter()
                .chain(modern)
                .chain(image.keys_and_values(group))
        });
        owners.chain(groups)
    }

    fn set_offset(&mut self, key: OffsetKey, value: OffsetValue) {
        let key_bytes = offset_bytes(&key.group, &key.topic, "");
        let image = self.groups.entry(key.group).or_default();
        image.offsets_bytes += key_bytes + value.metadata.len();

        let partitions = image.offsets.entry(key.topic).or_default();
        if let Some(old) = partitions.insert(key.partition, value) {
            image.offsets_bytes -= key_bytes + old.metadata.len();
        }
    }

    fn clear_offset(&mut self, key: &OffsetKey) {
        let Some(image) = self.groups.get_mut(&key.group) else {
            return;
        };
        if let Some(partitions) = image.offsets.get_mut(&key.topic) {
            if let Some(old) = partitions.remove(&key.partition) {
                image.offsets_bytes -= offset_bytes(&key.group, &key.topic, &old.metadata);
            }
            if partitions.is_empty() {
                image.offsets.remove(&key.topic);
            }
        }
        self.drop_if_blank(&key.group);
    }

    fn drop_if_blank(&mut self, group: &str) {
        if self.groups.get(group).is_some_and(|image| {
            image.metadata.is_none() && image.modern.is_blank() && image.offsets.is_empty()
        }) && self.pending.keys_of(group).next().is_none()
        {
            self.groups.remove(group);
        }
    }
}

impl GroupImage {
    pub fn offset(&self, topic: &str, partition: i32) -> Option<&OffsetValue> {
        self.offsets.get(topic)?.get(&partition)
    }

    /// Every committed offset as (topic, partition, value).
    pub fn offsets(&self) -> impl Iterator<Item = (&str, i32, &OffsetValue)> {
        self.offsets.iter().flat_map(|(topic, partitions)| {
            partitions
                .iter()
                .map(move |(partition, value)| (topic.as_str(), *partition, value))
        })
    }

    fn keys_and_values(&self, group: &str) -> impl Iterator<Item = Record> {
        self.offsets()
            .map(move |(topic, partition, value)| Record::Offset {
                key: OffsetKey {
                    group: group.to_owned(),
                    topic: topic.to_owned(),
                    partition,
                },
                value: Some(value.clone()),
            })
    }
}
