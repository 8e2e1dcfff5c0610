//! Writes the partitions that have records in the bucket into the log of a new cluster's first node. The records of a
//! tiered topic stay where they are; all others are downloaded into cold files, from which the other nodes copy them.
//! Objects that are newer than the snapshot are read in any case, to find the transactions that were aborted since.

use bytes::Bytes;
use chronik_core::catalog::Catalog;
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::Object;
use chronik_core::partition::{Control, Restore, TransactionScan};
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{HardState, Install, Stored, Trim};
use chronik_records::batch::{self, BatchHeader};
use chronik_wal::{Footer, From, GroupImport, Import, MovePolicy, ObjectError, Rewritten, Row};

use super::RestoreRejected;
use super::from_bucket::Records;
use crate::bucket::Bucket;
use crate::remote::{RemoteError, download_object};
use crate::shard::CHANGES_MEMBERS;
use crate::shard::offline::encode_replica;
use crate::storage::snapshot::Part;

/// A partition's log while it is written.
struct PartitionImport {
    log: GroupImport,
    stored: Stored,
    /// The offset after the newest batch, which is where a follower's copy will end.
    batches_end: u64,
}

/// Writes each partition of the new `catalog` for which `take` has records and the part of an empty partition.
pub(super) fn write_log(
    options: chronik_wal::Options,
    bucket: &Bucket,
    catalog: &Catalog,
    mut take: impl FnMut(GroupUid) -> Option<(Records, Part)>,
    print: &mut dyn FnMut(&str),
) -> Result<(), RestoreRejected> {
    let mut import = Import::begin(options)?;
    for topic in catalog.topics.values() {
        for (number, partition) in topic.partitions.iter().enumerate() {
            let Some((records, part)) = take(partition.group) else {
                continue;
            };
            if !records.stays_in_bucket {
                print(&format!("downloading {}/{number}", topic.name));
            }
            let (log, restore) = write_partition(&import, bucket, records, &part)?;
            let hard_state = restore.stored().hard_state.encode();
            let (create, state) = encode_replica(topic, number, restore);
            import.add(log, create, hard_state, state)?;
        }
    }

    import.commit()?;
    Ok(())
}

fn write_partition(
    import: &Import,
    bucket: &Bucket,
    mut records: Records,
    part: &Part,
) -> Result<(GroupImport, Restore), RestoreRejected> {
    let end = records.plan.end;
    let first = records.objects[0].0;
    let (index, term, offset) = if records.stays_in_bucket {
        (end.index, end.term, end.offset)
    } else {
        // The term of that entry is unknown. No replica of the new cluster has it, so any lower bound will do.
        (first.first_index.saturating_sub(1), 1, first.first_offset())
    };

    let mut stored = Stored::empty();
    stored.install(&Install {
        trim: Trim { index, term },
        members: part.install.members.clone(),
        members_as_of: end.index,
        state: Bytes::new(),
    });

    let start = chronik_wal::Trim {
        index,
        term,
        offset: offset as u64,
    };
    let mut partition = PartitionImport {
        log: import.group(part.group.0, start, MovePolicy::default()),
        stored,
        batches_end: start.offset,
    };

    // Later epochs have no restored records.
    let mut epochs = part.epochs.clone();
    epochs.retain(|start| i64::from(start.epoch) <= end.term as i64);
    for (object, key) in &records.objects {
        let is_scanned = records.transactions.needs(object.last_index);
        let mut downloaded = None;
        if let Some(key) = key.as_deref()
            && (is_scanned || !records.stays_in_bucket)
        {
            let (footer, bytes) = download(bucket, object, key)?;
            if is_scanned {
                let scanned = scan_transactions(&mut records.transactions, &footer, &bytes);
                scanned.map_err(|_| RestoreRejected::DamagedObject(key.to_owned()))?;
            }
            downloaded = Some((footer, bytes));
        }

        if !records.stays_in_bucket {
            partition.add_object(object, downloaded)?;
        }
    }

    let mut log = if records.stays_in_bucket {
        records.plan.into_log(end, &epochs, None)
    } else {
        records.plan.into_local_log(end, &epochs, None)
    };
    log.restore_transactions(records.transactions);

    // Offsets that are known to have been used are not given again.
    let next_offset = part.high_watermark.max(end.offset + 1) as u64;
    let filler = if partition.batches_end < part.high_watermark as u64 {
        Some(partition.put_empty_batch(end.index + 1, end.term, next_offset)?)
    } else {
        None
    };
    let mut restore = Restore::from_parts(partition.stored, log);
    if let Some(filler) = &filler {
        restore.entry(filler);
    }

    restore.hard_state(HardState {
        term: part.term.max(end.term),
        vote: 0,
        commit: partition.log.end().index,
    });
    Ok((partition.log, restore))
}

fn download(
    bucket: &Bucket,
    object: &Object,
    key: &str,
) -> Result<(Footer, Bytes), RestoreRejected> {
    match download_object(bucket, key, object.len) {
        Ok((footer, bytes)) if footer.summary().footer_checksum == object.checksum => {
            Ok((footer, bytes))
        }
        Err(RemoteError::Bucket(error)) => Err(error.into()),
        Ok(_) | Err(RemoteError::Damaged { .. }) => {
            Err(RestoreRejected::DamagedObject(key.to_owned()))
        }
    }
}

fn scan_transactions(
    scan: &mut TransactionScan,
    footer: &Footer,
    object: &Bytes,
) -> Result<(), ObjectError> {
    for number in footer.blocks_from(From::Index(0)) {
        let block = footer.decode(number, object, 0)?;
        for entry in block.entries(From::Index(0)) {
            if entry.row.flags & CHANGES_MEMBERS == 0 {
                scan.entry(entry.row.index, &entry.bytes);
            }
        }
    }
    Ok(())
}

impl PartitionImport {
    /// Appends the entries of an object; a missing one becomes a gap.
    fn add_object(
        &mut self,
        object: &Object,
        downloaded: Option<(Footer, Bytes)>,
    ) -> Result<(), RestoreRejected> {
        self.erase_through(object.first_index.saturating_sub(1))?;
        let Some((footer, bytes)) = downloaded else {
            self.erase_through(object.last_index.saturating_sub(1))?;
            let index = object.last_index;
            let term = object.last_term;
            if self.log.end().offset < object.next_offset as u64 {
                _ = self.put_empty_batch(index, term, object.next_offset as u64)?;
            } else {
                self.log.erase_through(index, term)?;
            }
            self.note_entry(index, term);
            return Ok(());
        };

        let next_index = self.log.end().index + 1;
        // Membership changes and control entries belong to the old cluster; the snapshot has their effects.
        let mut keep_batches = |row: &Row, stored: &[u8]| {
            if stored.is_empty() || row.flags & CHANGES_MEMBERS != 0 || Control::is(stored) {
                return Rewritten::Erased;
            }
            self.batches_end = row.next_offset();
            Rewritten::Unchanged
        };
        self.log.add_object(&footer, &bytes, &mut keep_batches)?;
        for start in footer.terms() {
            self.note_entry(start.index.max(next_index), start.term);
        }

        self.note_entry(object.last_index, object.last_term);
        Ok(())
    }

    fn erase_through(&mut self, index: u64) -> Result<(), RestoreRejected> {
        let end = self.log.end();
        if index > end.index {
            self.log.erase_through(index, end.term)?;
            self.note_entry(index, end.term);
        }
        Ok(())
    }

    fn note_entry(&mut self, index: u64, term: u64) {
        self.stored.entry(&Entry {
            index,
            term,
            ..Entry::default()
        });
    }

    /// Ends a gap with a batch without records, so that consumers and followers get past it.
    fn put_empty_batch(
        &mut self,
        index: u64,
        term: u64,
        next_offset: u64,
    ) -> Result<Entry, RestoreRejected> {
        let epoch = i32::try_from(term).unwrap_or(i32::MAX);
        let header = BatchHeader::without_records(next_offset as i64 - 1, epoch);
        let data = Bytes::from(batch::assemble(&header, &[]));
        let row = Row {
            index,
            base_offset: next_offset - 1,
            max_ts: header.max_timestamp,
            term,
            segment: 0,
            position: 0,
            len: data.len() as u32,
            record_count: 1,
            flags: 0,
            version: 0,
        };
        self.log.put(&row, &data)?;
        self.batches_end = next_offset;

        Ok(Entry {
            index,
            term,
            data,
            ..Entry::default()
        })
    }
}
