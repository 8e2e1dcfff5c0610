//! What a backup holds of partitions, topics and consumer groups.

use serde::{Deserialize, Serialize};

use crate::ids::TopicId;
use crate::partition::manifest::{Object, Position, is_valid_list, total_bytes};
use crate::partition::{EpochStart, Log, Transactions};
use crate::pool::Tenant;
use crate::raft::{MAX_POSITION, MAX_TERM, RaftGroup};

/// All that a restore needs to continue a partition's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionBackup {
    pub topic: TopicId,
    pub partition: u32,
    pub start_offset: i64,
    /// The last Raft entry in the objects. A transaction without a marker before it is committed, unless it is open in
    /// `transactions`.
    pub end: Position,
    /// No client had seen a higher leader epoch.
    pub leader_term: u64,
    pub epochs: Vec<EpochStart>,
    /// As of the end. The open ones are marked to be aborted by a restore.
    #[serde(with = "as_blob")]
    pub transactions: Transactions,
    /// In log order. A stored backup lists the contents of manifest pages, and never a page itself.
    pub objects: Vec<Object>,
}

/// The size of a topic in a backup, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicBackup {
    pub id: TopicId,
    pub name: String,
    pub totals: Totals,
    /// By partition number.
    pub end_offsets: Vec<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub partitions: u64,
    /// At least the number of records: transaction markers and compacted records have offsets too.
    pub offsets: u64,
    pub objects: u64,
    /// The size in the bucket.
    pub bytes: u64,
    /// The size on the disk of one replica.
    pub log_bytes: u64,
}

/// The committed offsets of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffsets {
    pub group: String,
    pub owner: Tenant,
    pub topics: Vec<TopicOffsets>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOffsets {
    /// The backup lacks this topic if it was deleted while the backup was created.
    pub topic: TopicId,
    pub partitions: Vec<CommittedOffset>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    pub partition: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
}

impl PartitionBackup {
    /// Describes the uploaded part of a leader's log. The caller replaces the pages among the objects with their contents.
    pub fn capture(topic: TopicId, partition: u32, group: &RaftGroup, log: &Log) -> Self {
        let start_offset = log.start_offset();
        let objects = log.manifest().entries_from(start_offset).to_vec();
        let end = if objects.is_empty() {
            Position {
                index: group.trimmable().max(1),
                term: group.term(),
                offset: start_offset,
            }
        } else {
            log.manifest().end()
        };

        let mut epochs = log.epochs().to_vec();
        epochs.retain(|epoch| epoch.offset < end.offset);

        PartitionBackup {
            topic,
            partition,
            start_offset,
            end,
            leader_term: group.term(),
            epochs,
            transactions: log.transactions().copy_below(end.offset),
            objects,
        }
    }

    /// Stands in for a partition that was unavailable, so that the other partitions of its topic can be restored.
    pub fn empty(topic: TopicId, partition: u32) -> Self {
        PartitionBackup {
            topic,
            partition,
            start_offset: 0,
            end: Position {
                index: 1,
                term: 1,
                offset: 0,
            },
            leader_term: 1,
            epochs: Vec::new(),
            transactions: Transactions::default(),
            objects: Vec::new(),
        }
    }

    /// Where its objects are, below the backup's address.
    pub fn prefix(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }

    pub fn object_key(&self, object: &Object) -> String {
        format!("{}/{}", self.prefix(), object.name)
    }

    pub fn totals(&self) -> Totals {
        let lengths = self.objects.iter().map(|object| object.len);
        Totals {
            partitions: 1,
            offsets: self.end.offset.abs_diff(self.start_offset),
            objects: self.objects.len() as u64,
            bytes: lengths.fold(0, u64::saturating_add),
            log_bytes: total_bytes(&self.objects),
        }
    }

    /// Whether a log can be built from it. Anything may have written to a bucket, so a checksum does not prove that.
    pub(super) fn is_valid(&self) -> bool {
        let end = self.end;
        let has_valid_bounds = (0..=end.offset).contains(&self.start_offset)
            && end.offset.unsigned_abs() <= MAX_POSITION
            && end.index <= MAX_POSITION
            && end.term <= self.leader_term
            && self.leader_term <= MAX_TERM;

        let has_valid_objects = is_valid_list(&self.objects)
            && self
                .objects
                .iter()
                .all(|object| !object.is_page() && object.next_offset <= end.offset);

        let has_valid_epochs = self
            .epochs
            .is_sorted_by(|start, next| start.epoch < next.epoch && start.offset <= next.offset)
            && self.epochs.iter().all(|start| {
                let is_known =
                    u64::try_from(start.epoch).is_ok_and(|term| term <= self.leader_term);
                is_known && start.offset < end.offset
            });

        has_valid_bounds && has_valid_objects && has_valid_epochs
    }
}

impl Totals {
    pub fn include(&mut self, other: Totals) {
        self.partitions = self.partitions.saturating_add(other.partitions);
        self.offsets = self.offsets.saturating_add(other.offsets);
        self.objects = self.objects.saturating_add(other.objects);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.log_bytes = self.log_bytes.saturating_add(other.log_bytes);
    }
}

/// Embeds transactions in their own packed encoding.
mod as_blob {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::partition::Transactions;
    use crate::wire::{Reader, Writer};

    pub(super) fn serialize<S: Serializer>(
        transactions: &Transactions,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut out = Writer::new();
        transactions.encode(&mut out);
        serializer.serialize_bytes(&out.finish())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Transactions, D::Error> {
        let bytes = Vec::<u8>::deserialize(deserializer)?;
        Transactions::decode(&mut Reader::new(&bytes)).map_err(D::Error::custom)
    }
}
