//! Captures the current state of Raft groups for a snapshot file.
//!
//! The snapshot task (`crate::backup`) sends one request after the other, and each response covers only a few groups,
//! so that the event loop is never held up for long. [`StateLog`] tells that task how much has changed since its last
//! snapshot.

use std::sync::atomic::{AtomicU64, Ordering};

use chronik_core::ids::GroupUid;
use chronik_core::partition::Log;
use chronik_core::raft::eraftpb::Entry;

use super::event::Captured;
use super::replica::{MetadataReplica, PartitionReplica, ReplicaTable, State};
use crate::storage::snapshot::Part;

/// Counts the entries and bytes that the metadata log and the internal topics have written since the process started.
#[derive(Debug, Default)]
pub(crate) struct StateLog {
    entries: AtomicU64,
    bytes: AtomicU64,
}

/// Limits on what one loop iteration captures. A larger state is captured alone.
const MAX_BYTES: usize = 256 << 10;
const MAX_GROUPS: usize = 64;

/// Captures the first few of these groups.
///
/// The groups from `queued_from` on are still in the creation queue. The capture stops before them instead of skipping
/// them, because a snapshot cannot be restored if its catalog lists a partition that it lacks.
pub(crate) fn capture(
    groups: &[GroupUid],
    queued_from: Option<GroupUid>,
    replicas: &ReplicaTable,
) -> Captured {
    let mut captured = Captured {
        processed: 0,
        parts: Vec::new(),
    };
    let mut bytes = 0;
    for group in groups.iter().take(MAX_GROUPS) {
        if bytes >= MAX_BYTES || queued_from.is_some_and(|first| *group >= first) {
            break;
        }
        captured.processed += 1;
        // A replica that has just joined its group has no state yet, and yields no part.
        let part = replicas
            .get(*group)
            .and_then(|replica| match replica.state() {
                State::Metadata(metadata) => metadata_part(metadata),
                State::Partition(partition) => partition_part(partition),
            });
        if let Some(part) = part {
            bytes += part.weight_bytes();
            captured.parts.push(part);
        }
    }

    captured
}

impl StateLog {
    pub(crate) fn record(&self, entries: &[Entry]) {
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        self.entries
            .fetch_add(entries.len() as u64, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the number of entries and the number of bytes.
    pub(crate) fn written(&self) -> (u64, u64) {
        (
            self.entries.load(Ordering::Relaxed),
            self.bytes.load(Ordering::Relaxed),
        )
    }
}

fn metadata_part(metadata: &MetadataReplica) -> Option<Part> {
    let group = metadata.group();
    let committed = metadata.applied();
    Some(Part {
        group: group.uid(),
        term: group.term(),
        committed,
        committed_term: group.term_of(committed)?,
        start_offset: 0,
        high_watermark: 0,
        epochs: Vec::new(),
        install: group.snapshot(committed, metadata.catalog().encode())?,
        consumer_groups: None,
    })
}

fn partition_part(partition: &PartitionReplica) -> Option<Part> {
    let group = partition.core().group();
    let log: &Log = partition.log();
    let committed = group.committed();
    Some(Part {
        group: group.uid(),
        term: group.term(),
        committed,
        committed_term: group.term_of(committed)?,
        start_offset: log.start_offset(),
        high_watermark: log.high_watermark(),
        epochs: log.epochs().to_vec(),
        install: partition.core().snapshot()?,
        consumer_groups: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_whose_creation_is_queued_is_not_skipped() {
        let groups = [20, 21, 22].map(GroupUid);
        let replicas = ReplicaTable::default();
        assert_eq!(capture(&groups, Some(groups[1]), &replicas).processed, 1);
        assert_eq!(capture(&groups, None, &replicas).processed, 3);
    }
}
