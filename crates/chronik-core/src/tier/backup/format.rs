//! The bytes of a backup: its root, its sections, and the writer that packs sections into parts.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::contents::{PartitionBackup, TopicBackup, Totals};
use super::coverage::Coverage;
use crate::catalog::Catalog;
use crate::ids::TopicId;
use crate::partition::manifest::checksum;
use crate::wire::{ANY_SIZE, Reader, WireError, Writer, encoded_len};

const VERSION: u8 = 1;
/// Further values follow those of the first version. Such a root is written only from feature level 2 on.
const EXTENDED_VERSION: u8 = 2;
/// A leader reads the section of its partition before it deletes objects, so sections are small.
const PARTITION_SECTION_BYTES: usize = 32 << 10;
const PART_BYTES: usize = 4 << 20;

/// The root of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub id: u64,
    /// The backup has everything that was committed at this time.
    pub created_ms: u64,
    /// It was created because of `backup.every`, and not by a command.
    pub is_scheduled: bool,
    pub cluster_id: String,
    pub topic_count: u64,
    pub group_count: u64,
    pub totals: Totals,
    pub catalog: Section,
    /// A list of [`TopicBackup`].
    pub topics: Section,
    /// A list of [`GroupOffsets`](super::GroupOffsets) for each partition of `__consumer_offsets` that has any.
    pub offsets: Vec<Section>,
    /// In the order of topic ids and partition numbers.
    pub partitions: Vec<PartitionSection>,
    /// A root of the first version has none, and its backup leaves nothing out.
    #[serde(skip)]
    pub coverage: Coverage,
}

/// A range of bytes in one of the backup's parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Section {
    pub part: u64,
    pub position: u64,
    pub len: u64,
    pub checksum: u32,
}

/// A section with a list of [`PartitionBackup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSection {
    pub first_topic: TopicId,
    pub first_partition: u32,
    pub section: Section,
}

/// An object with sections, which must be stored before the root.
#[derive(Debug, Default)]
pub struct Part {
    pub number: u64,
    pub bytes: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DamagedBackup {
    #[error("its checksum is wrong")]
    Checksum,
    #[error("it describes an impossible partition")]
    Partition,
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// Builds a backup. The caller takes and stores each part when it is full, so memory does not grow with the cluster.
#[derive(Debug)]
pub struct BackupWriter {
    root: Backup,
    part: Part,
    /// The partitions of the next section, and their encoded size.
    partitions: Vec<PartitionBackup>,
    partition_bytes: usize,
    totals: BTreeMap<TopicId, Totals>,
    end_offsets: BTreeMap<TopicId, Vec<i64>>,
}

impl Backup {
    pub fn encode(&self) -> Bytes {
        let mut version = VERSION;
        let mut body = Writer::new();
        body.value(self);
        if !self.coverage.is_whole() {
            version = EXTENDED_VERSION;
            self.encode_coverage(&mut body);
        }

        let body = body.finish();
        let mut out = Writer::new();
        out.u8(version).u32(checksum(&body)).raw(&body);
        out.finish()
    }

    pub fn decode(bytes: &[u8]) -> Result<Backup, DamagedBackup> {
        let mut input = Reader::new(bytes);
        let version = input.u8()?;
        if version != VERSION && version != EXTENDED_VERSION {
            return Err(input.unknown("backup version", version.into()).into());
        }

        let expected = input.u32()?;
        let body = &bytes[input.position()..];
        if checksum(body) != expected {
            return Err(DamagedBackup::Checksum);
        }

        let mut root: Backup = input.value(ANY_SIZE)?;
        if version == EXTENDED_VERSION {
            root.decode_coverage(&mut input)?;
        }
        input.end()?;
        Ok(root)
    }

    /// Whether it stands for the whole cluster: it is scheduled, or selects all topics.
    pub fn is_regular(&self) -> bool {
        self.is_scheduled || self.coverage.selection.is_all()
    }

    /// Returns the only section that may describe this partition.
    pub fn find_section(&self, topic: TopicId, partition: u32) -> Option<&Section> {
        let after = self.partitions.partition_point(|entry| {
            (entry.first_topic, entry.first_partition) <= (topic, partition)
        });
        Some(&self.partitions[after.checked_sub(1)?].section)
    }

    /// Returns the size that each of its parts must have, by part number.
    pub fn measure_parts(&self) -> BTreeMap<u64, u64> {
        let mut sections = vec![self.catalog, self.topics];
        sections.extend_from_slice(&self.offsets);
        sections.extend(self.partitions.iter().map(|entry| entry.section));

        let mut sizes: BTreeMap<u64, u64> = BTreeMap::new();
        for section in sections {
            let size = sizes.entry(section.part).or_default();
            *size = section.range().end.max(*size);
        }
        sizes
    }

    fn encode_coverage(&self, out: &mut Writer) {
        out.value(&self.coverage);
    }

    fn decode_coverage(&mut self, input: &mut Reader<'_>) -> Result<(), WireError> {
        self.coverage = input.value(ANY_SIZE)?;
        Ok(())
    }
}

impl Section {
    pub fn range(&self) -> Range<u64> {
        self.position..self.position.saturating_add(self.len)
    }

    pub fn verify(&self, bytes: &[u8]) -> Result<(), DamagedBackup> {
        if checksum(bytes) != self.checksum {
            return Err(DamagedBackup::Checksum);
        }
        Ok(())
    }
}

impl Part {
    pub fn new(number: u64) -> Part {
        Part {
            number,
            bytes: Vec::new(),
        }
    }

    pub fn add_section(&mut self, bytes: &[u8]) -> Section {
        let section = Section {
            part: self.number,
            position: self.bytes.len() as u64,
            len: bytes.len() as u64,
            checksum: checksum(bytes),
        };
        self.bytes.extend_from_slice(bytes);
        section
    }
}

impl BackupWriter {
    pub fn new(id: u64, created_ms: u64, is_scheduled: bool) -> BackupWriter {
        BackupWriter {
            root: Backup {
                id,
                created_ms,
                is_scheduled,
                ..Backup::default()
            },
            part: Part::new(0),
            partitions: Vec::new(),
            partition_bytes: 0,
            totals: BTreeMap::new(),
            end_offsets: BTreeMap::new(),
        }
    }

    /// Gives the parts numbers that no earlier attempt at this backup has used. A write of that one may still arrive.
    pub fn set_attempt(&mut self, attempt: u32) {
        self.part.number = u64::from(attempt) << 32;
    }

    /// Adds consumer offsets, which their coordinator has stored in a part of their own.
    pub fn add_offsets(&mut self, section: Section, groups: u64) {
        self.root.offsets.push(section);
        self.root.group_count = self.root.group_count.saturating_add(groups);
    }

    /// What the backup leaves out. The caller still adds each missing partition of a selected topic, as an empty one.
    pub fn coverage_mut(&mut self) -> &mut Coverage {
        &mut self.root.coverage
    }

    /// Adds the next partition in the order of topic ids and partition numbers. Returns a part if one is full.
    pub fn add_partition(&mut self, partition: PartitionBackup) -> Option<Part> {
        let totals = self.totals.entry(partition.topic).or_default();
        totals.include(partition.totals());
        let end_offsets = self.end_offsets.entry(partition.topic).or_default();
        end_offsets.push(partition.end.offset);

        self.partition_bytes += encoded_len(&partition);
        self.partitions.push(partition);
        if self.partition_bytes >= PARTITION_SECTION_BYTES {
            self.end_partition_section();
        }

        if self.part.bytes.len() < PART_BYTES {
            return None;
        }
        let next = Part::new(self.part.number + 1);
        Some(std::mem::replace(&mut self.part, next))
    }

    /// Returns the last part and the root.
    ///
    /// `catalog` is the one whose partitions were added, and `latest` is at least as new as their records. A topic that
    /// lacks a partition is left out: it is not selected, was deleted meanwhile, or is being restored.
    pub fn finish(mut self, catalog: &Catalog, latest: &Catalog) -> (Part, Backup) {
        self.end_partition_section();

        let mut topics = Vec::new();
        let mut deleted = Vec::new();
        for topic in catalog.topics.values().filter(|topic| !topic.internal) {
            let totals = self.totals.get(&topic.id).copied().unwrap_or_default();
            if totals.partitions < topic.partitions.len() as u64 {
                if !topic.is_restoring() {
                    self.root.coverage.missing.remove(&topic.id);
                }
                if !self.root.coverage.selection.selects(&topic.name) {
                    self.root.coverage.unselected.insert(topic.id);
                }
                deleted.push(topic.id);
                continue;
            }

            self.root.totals.include(totals);
            topics.push(TopicBackup {
                id: topic.id,
                name: topic.name.to_string(),
                totals,
                end_offsets: self.end_offsets.remove(&topic.id).unwrap_or_default(),
            });
        }

        let catalog = catalog.copy_for_backup(&deleted, latest);
        self.root.cluster_id = catalog.cluster_id.to_string();
        self.root.topic_count = topics.len() as u64;
        self.root.topics = self.part.add_section(&encode_value(&topics));
        self.root.catalog = self.part.add_section(&catalog.encode());
        (self.part, self.root)
    }

    fn end_partition_section(&mut self) {
        let partitions = std::mem::take(&mut self.partitions);
        self.partition_bytes = 0;
        if let Some(first) = partitions.first() {
            self.root.partitions.push(PartitionSection {
                first_topic: first.topic,
                first_partition: first.partition,
                section: self.part.add_section(&encode_value(&partitions)),
            });
        }
    }
}

pub fn encode_value<T: Serialize>(value: &T) -> Bytes {
    let mut out = Writer::new();
    out.value(value);
    out.finish()
}

/// The caller has bounded the input: it is one response of the bucket or of a peer.
pub fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DamagedBackup> {
    let mut input = Reader::new(bytes);
    let value = input.value(ANY_SIZE)?;
    input.end()?;
    Ok(value)
}

pub fn decode_partitions(bytes: &[u8]) -> Result<Vec<PartitionBackup>, DamagedBackup> {
    let partitions: Vec<PartitionBackup> = decode_value(bytes)?;
    if !partitions.iter().all(PartitionBackup::is_valid) {
        return Err(DamagedBackup::Partition);
    }
    Ok(partitions)
}
