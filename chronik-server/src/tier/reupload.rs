//! Uploads missing or damaged objects again, from the first replica that has their records, or else from other objects.

use chronik_core::ids::NodeId;
use chronik_core::partition::Control;
use chronik_core::partition::manifest::Object;
use chronik_core::repair::OfferedEntry;
use chronik_core::tier::Reupload;
use chronik_records::batch::{self, BatchHeader, NO_TIMESTAMP};
use chronik_wal::{Row, StoredEntry, flags};

use super::objects::PartitionObjects;
use super::replica_logs::ReplicaLogs;
use super::worker::{JobError, Worker};
use crate::shard::{CHANGES_MEMBERS, describe_object};

pub(super) struct Reuploader<'a> {
    pub(super) worker: &'a Worker<'a>,
    pub(super) objects: &'a PartitionObjects<'a>,
    pub(super) replicas: &'a ReplicaLogs<'a>,
    /// The nodes to copy from, in this order.
    pub(super) nodes: Vec<NodeId>,
    pub(super) reupload: &'a Reupload,
}

impl Reuploader<'_> {
    /// Returns the entries that replace the damaged one in the manifest, or none if nothing was uploaded.
    pub(super) fn run(&self) -> Result<Vec<Object>, JobError> {
        let entry = &self.reupload.entry;
        if !entry.is_page() {
            return self.replace_object(entry);
        }

        let objects = match self.objects.expand(entry) {
            Ok(listed) => self.replace_in_page(listed)?,
            Err(error) if error.is_damage() => self.replace_object(entry)?,
            Err(error) => return Err(error.into()),
        };

        let name = self.worker.draw_name(entry.first_offset());
        let Some((page, bytes)) = Reupload::write_page(name, &objects) else {
            return Ok(Vec::new());
        };
        self.worker.put_bytes(page.name, bytes)?;
        Ok(vec![page])
    }

    /// Returns what the page lists from now on, or nothing if it stays as it is.
    fn replace_in_page(&self, listed: Vec<Object>) -> Result<Vec<Object>, JobError> {
        let mut objects = Vec::new();
        let mut has_changed = false;
        for object in listed {
            let mut copies = Vec::new();
            if self.reupload.damaged.contains(&object.name) {
                copies = self.replace_object(&object)?;
            }

            if copies.is_empty() {
                objects.push(object);
            } else {
                objects.extend(copies);
                has_changed = true;
            }
        }

        if has_changed {
            Ok(objects)
        } else {
            Ok(Vec::new())
        }
    }

    /// Returns new objects with the same records. If nothing has them, it reports the loss and returns none.
    fn replace_object(&self, object: &Object) -> Result<Vec<Object>, JobError> {
        let mut copies = Vec::new();
        for node in &self.nodes {
            match self.copy_from(*node, object) {
                Err(JobError::ReplicaLacks(_)) => {}
                result => {
                    copies = result?;
                    break;
                }
            }
        }

        if copies.is_empty() && !object.is_page() {
            copies.extend(self.rebuild_from_bucket(object)?);
        }

        self.objects.report_reupload(object, copies.is_empty());
        Ok(copies)
    }

    fn rebuild_from_bucket(&self, lost: &Object) -> Result<Option<Object>, JobError> {
        let sizes = self.objects.list()?;
        let mut builder = self
            .worker
            .begin_object(lost.first_index, lost.first_offset())?;
        for name in Reupload::choose_sources(lost, sizes.keys().copied().collect()) {
            let next_index = builder.next_index();
            if next_index > lost.last_index || builder.is_full() {
                break;
            }

            match self
                .objects
                .download_if_it_has(name, sizes[&name], next_index)
            {
                // If its entries do not continue the log, those of a later source may.
                Ok(Some((footer, bytes))) => {
                    _ = builder.add_object_through(&footer, &bytes, lost.last_index)
                }
                Err(error) if !error.is_damage() => return Err(error.into()),
                Ok(None) | Err(_) => {}
            }
        }

        let Some((bytes, summary)) = builder.finish() else {
            return Ok(None);
        };
        let name = self.worker.draw_name(lost.first_offset());
        let rebuilt = Object {
            clean_offset: lost.first_offset(),
            ..describe_object(name, &summary)
        };
        if !Reupload::is_equivalent(lost, &rebuilt) {
            return Ok(None);
        }

        self.worker.put_bytes(name, bytes)?;
        Ok(Some(rebuilt))
    }

    fn copy_from(&self, node: NodeId, object: &Object) -> Result<Vec<Object>, JobError> {
        let span = self
            .replicas
            .ask_local_start(node)?
            .and_then(|holding| self.reupload.plan_span(object, holding.start))
            .ok_or(JobError::ReplicaLacks(node))?;

        let worker = self.worker;
        let mut copies = Vec::new();
        let mut builder = worker.begin_object(span.first_index, span.first_offset)?;
        while builder.next_index() <= span.last_index {
            let next_index = builder.next_index();
            for offered in self
                .replicas
                .read_entries(node, next_index, span.last_index)?
            {
                let entry = to_stored_entry(offered, object).ok_or(JobError::ReplicaLacks(node))?;
                builder.add_entry(entry.clone())?;
                if builder.is_full() {
                    let full = worker.put_object(builder)?;
                    builder = worker.begin_object(full.last_index + 1, full.next_offset)?;
                    builder.add_entry(entry)?;
                    copies.push(full);
                }
            }
        }
        copies.push(worker.put_object(builder)?);

        // A manifest cannot list an object without offsets. How far that replica has compacted its log is unknown.
        copies.retain(|copy| copy.first_offset() < copy.next_offset);
        for copy in &mut copies {
            copy.clean_offset = copy.first_offset();
        }

        if copies.last().map(|copy| copy.next_offset) != Some(object.next_offset) {
            return Err(JobError::ReplicaLacks(node));
        }
        Ok(copies)
    }
}

/// Gives an entry its row. Returns `None` for a batch that is invalid, or does not belong into the object.
fn to_stored_entry(entry: OfferedEntry, object: &Object) -> Option<StoredEntry> {
    // The builder puts an entry without records at the end of the previous one. The last entry must reach the object's
    // end, though, also if compaction has erased the batches that led up to there.
    let base_offset = if entry.index == object.last_index {
        object.next_offset as u64
    } else {
        0
    };
    let mut row = Row {
        index: entry.index,
        term: entry.term,
        base_offset,
        record_count: 0,
        max_ts: NO_TIMESTAMP,
        flags: 0,
        version: 0,
        len: entry.data.len() as u32,
        segment: 0,
        position: 0,
    };

    if entry.changes_members {
        row.flags = CHANGES_MEMBERS;
    } else if entry.data.is_empty() {
        row.flags = flags::ERASED;
    } else if !Control::is(&entry.data) {
        let header = BatchHeader::read(&entry.data).ok()?;
        let is_valid = header.len() == entry.data.len()
            && header.crc == batch::checksum(&entry.data)
            && (object.first_offset()..object.next_offset).contains(&header.base_offset);
        if !is_valid {
            return None;
        }

        row.base_offset = header.base_offset as u64;
        row.record_count = header.offset_span();
        row.max_ts = header.max_timestamp;
    }

    let bytes = entry.data;
    Some(StoredEntry { row, bytes })
}
