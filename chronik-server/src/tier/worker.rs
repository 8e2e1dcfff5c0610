//! Runs one job of a partition with blocking calls: an upload, a merge, a manifest page, deletions or a sweep.
//!
//! A worker changes only the bucket. Its result goes back to the shard, where the partition's uploader records it in the
//! manifest. A job may therefore fail or be abandoned at any point: what it has written is an orphan for a later sweep.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::partition::manifest::{DamagedPage, Object, ObjectName, PendingDeletion};
use chronik_core::tier::backup::layout::damage_note_key;
use chronik_core::tier::{Done, Job, PageEdit, Span, Sweep, Work};
use chronik_fault::injected;
use chronik_records::BatchHeader;
use chronik_records::batch::Compression;
use chronik_wal::{ObjectBuilder, ObjectError, ReplaceError, Row};
use tokio::runtime::Handle;
use tracing::debug;

use super::objects::PartitionObjects;
use super::pins::{Pins, find_pins};
use super::replica_logs::ReplicaLogs;
use super::reupload::Reuploader;
use super::{CONCURRENT_DELETIONS, TierService, random};
use crate::bucket::BucketError;
use crate::remote::RemoteError;
use crate::remote::backup_damage::{Suspects, UnflaggedBackups};
use crate::remote::backups::{Survey, list_backups};
use crate::shard::{Location, TierJob, describe_object};

/// The shard describes where entries are on disk in a *read plan*, which keeps those files from being deleted. To hold
/// few files at a time, an object is read in plans of this size.
const PLAN_BYTES: usize = 16 << 20;
/// The most missing objects that one sweep reports.
const MAX_MISSING: usize = 64;

pub(super) struct Worker<'a> {
    service: &'a TierService,
    runtime: &'a Handle,
    group: GroupUid,
    location: &'a Location,
    objects: PartitionObjects<'a>,
    job: &'a Job,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum JobError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Page(#[from] DamagedPage),
    #[error(transparent)]
    Replace(Box<ReplaceError>),
    #[error(
        "the disk has no room for older records; add disk space, or lower the topic's retention"
    )]
    DiskShort,
    #[error("node {0} cannot supply the records")]
    ReplicaLacks(NodeId),
    #[error(
        "switching tiering off waits for node {0}, which may have older records than the others"
    )]
    SwitchOffWaits(NodeId),
    #[error("the node is overloaded or shutting down")]
    ShardUnavailable,
    #[error("this node no longer leads the partition")]
    NotLeader,
    #[error("the entries to upload have not reached this disk yet, or have left it")]
    NoEntries,
    #[error("retention has deleted the entries to upload")]
    Trimmed,
    #[error("the topic was deleted during the upload")]
    TopicDeleted,
    #[error("a cluster of several nodes needs a bucket that all can read; set `object_store.url`")]
    PrivateBucket,
}

impl Worker<'_> {
    pub(super) fn run(
        service: &TierService,
        runtime: &Handle,
        request: TierJob,
    ) -> Result<Done, JobError> {
        // A private bucket is a directory of this node, which the other nodes could not read.
        if service.options.is_private && service.broker.view().catalog.nodes.len() > 1 {
            return Err(JobError::PrivateBucket);
        }

        let worker = Worker {
            service,
            runtime,
            group: request.replica.group,
            location: &request.location,
            objects: PartitionObjects::new(service, request.replica.group, &request.location),
            job: &request.job,
        };

        // Make sure that this node sees the cluster's bucket, and not an empty directory or another bucket.
        runtime.block_on(service.check_bucket())?;
        let done = match worker.perform_work(&request) {
            // This is no failure of the bucket. The next job begins at the new start of the log.
            Err(JobError::Trimmed) => Done::Failed,
            result => result?,
        };

        // A bucket that is a directory may have been unmounted during the job.
        runtime.block_on(service.check_bucket())?;
        Ok(done)
    }

    fn perform_work(&self, request: &TierJob) -> Result<Done, JobError> {
        let metrics = &self.service.broker.metrics().tier;
        match &self.job.work {
            Work::Upload(span) => {
                let object = self.upload_object(*span)?;
                metrics.uploads.increment();
                metrics.uploaded.add(object.len);
                Ok(Done::Written(vec![object]))
            }
            Work::Rewrite(span) => {
                let objects = self.upload_whole_span(*span)?;
                debug!(partition = %request.name, first_offset = span.first_offset, objects = objects.len(), "uploaded a part of the log again");
                metrics.reuploads.increment();
                metrics.uploads.add(objects.len() as u64);
                metrics.uploaded.add(total_len(&objects));
                Ok(Done::Written(objects))
            }
            Work::Reupload(reupload) => {
                self.record_damage(&reupload.damaged)?;

                let replicas = ReplicaLogs::new(self.service, self.runtime, self.group);
                let reuploader = Reuploader {
                    worker: self,
                    objects: &self.objects,
                    replicas: &replicas,
                    nodes: replicas.list_nodes(self.location.topic)?,
                    reupload,
                };
                let entries = reuploader.run()?;
                if !entries.is_empty() {
                    metrics.reuploads.increment();
                }
                Ok(Done::Written(entries))
            }
            Work::FindOldestLocal { start_offset } => {
                let replicas = ReplicaLogs::new(self.service, self.runtime, self.group);
                let offset = replicas.find_oldest_local(self.location.topic, *start_offset)?;
                Ok(Done::OldestLocal(offset))
            }
            Work::Merge(sources) => {
                let objects = self.merge_objects(sources)?;
                metrics.merges.add(objects.len() as u64);
                metrics.merged.add(total_len(&objects));
                Ok(Done::Written(objects))
            }
            Work::Page(edit) => Ok(Done::Written(self.edit_page(edit)?)),
            Work::Delete(deletions) => {
                // A backup that is being created may name any object. The job is repeated later.
                let survey = self.survey_backups()?;
                if !survey.listing.unfinished.is_empty() {
                    return Ok(Done::Failed);
                }
                let pins = self.load_pins(&survey)?;

                if let Some(missing) = self.find_missing_object(&request.entries)? {
                    return Ok(Done::Incomplete(missing));
                }

                let ownership = self.service.broker.ownership();
                match self.runtime.block_on(ownership.confirm_deletion()) {
                    // This is no failure of the bucket, and `health` reports it by itself.
                    Err(BucketError::OnHold(_)) => return Ok(Done::Failed),
                    confirmed => confirmed?,
                }

                self.delete_pending(deletions, &pins)?;
                Ok(Done::Deleted)
            }
            Work::Sweep(sweep) => {
                let sweep = self.sweep_prefix(sweep.clone(), &request.entries)?;
                metrics.sweeps.increment();
                Ok(Done::Swept(sweep))
            }
        }
    }

    /// Uploads as much of a span from the local log as fits into one object.
    fn upload_object(&self, span: Span) -> Result<Object, JobError> {
        let mut builder = self.begin_object(span.first_index, span.first_offset)?;
        while !builder.is_full() && builder.next_index() <= span.last_index {
            let index = builder.next_index();
            let query = self.service.shard.stored_log(self.group, index, PLAN_BYTES);
            let Some(response) = self.runtime.block_on(query) else {
                return Err(JobError::ShardUnavailable);
            };
            let Some(log) = response else {
                // The replica was removed from this node.
                return Err(JobError::NotLeader);
            };
            if !log.is_leader {
                return Err(JobError::NotLeader);
            }
            if log.first_index > index {
                return Err(JobError::Trimmed);
            }

            builder.add_plan(&self.service.reader, &log.plan, span.last_index)?;

            // A majority without the leader can commit an entry, so the newest ones may not be on this disk yet.
            if builder.next_index() == index {
                break;
            }
        }

        self.put_object(builder)
    }

    /// Uploads a span in as many objects as it takes. The loop ends, because an object without entries is an error.
    fn upload_whole_span(&self, mut span: Span) -> Result<Vec<Object>, JobError> {
        let mut objects = Vec::new();
        while span.first_index <= span.last_index {
            let object = self.upload_object(span)?;
            span.first_index = object.last_index + 1;
            span.first_offset = object.next_offset;
            objects.push(object);
        }
        Ok(objects)
    }

    /// Downloads neighboring objects, and uploads their entries again in as few objects as possible.
    fn merge_objects(&self, sources: &[Object]) -> Result<Vec<Object>, JobError> {
        let first = sources.first().ok_or(JobError::NoEntries)?;
        let mut builder = self.begin_object(first.first_index, first.first_offset())?;
        let mut merged = Vec::new();
        for source in sources {
            let (footer, bytes) = self
                .objects
                .download_verified(source)
                .inspect_err(|error| self.objects.report_if_damaged(source, error))?;
            builder.add_object(&footer, &bytes)?;

            // The builder stops when it is full. The next one skips the entries of the source that are written already.
            while builder.next_index() <= source.last_index {
                let full = self.put_object(builder)?;
                builder = self.begin_object(full.last_index + 1, full.next_offset)?;
                builder.add_object(&footer, &bytes)?;
                merged.push(full);
            }
        }

        merged.push(self.put_object(builder)?);
        Ok(merged)
    }

    /// Stores the new page, and returns the entries that replace the old ones in the manifest.
    fn edit_page(&self, edit: &PageEdit) -> Result<Vec<Object>, JobError> {
        let old_page = match edit.source() {
            Some(page) => self.objects.get_page(page)?,
            None => Bytes::new(),
        };

        let paged = edit.apply(self.job, &old_page, random())?;

        // There is no new page if the edit has taken the last objects out of the old one.
        if let Some((name, bytes)) = paged.put {
            self.put_bytes(name, bytes)?;
        }
        Ok(paged.entries)
    }

    /// Deletes objects of the manifest's deletion queue, and the objects that the expired pages among them list.
    fn delete_pending(&self, deletions: &[PendingDeletion], pins: &Pins) -> Result<(), JobError> {
        // A page is deleted after the objects that it lists. If the job fails in between, the next attempt can still read
        // the page.
        for pending in deletions {
            if pending.with_contents {
                self.delete_objects_of_page(&pending.object, pins)?;
            }
        }

        let names = deletions.iter().map(|pending| pending.object.name);
        self.delete_objects(names.collect(), pins)
    }

    /// Deletes the objects that a page lists. If the page is missing, truncated or damaged, their names are unknown. They
    /// become orphans then, which the next sweep finds.
    fn delete_objects_of_page(&self, page: &Object, pins: &Pins) -> Result<(), JobError> {
        let bytes = match self.objects.get_page(page) {
            Ok(bytes) => bytes,
            Err(BucketError::NotFound(_) | BucketError::OutOfRange(_)) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let Ok(objects) = page.read_page(&bytes) else {
            return Ok(());
        };

        self.delete_objects(objects.iter().map(|object| object.name).collect(), pins)
    }

    fn survey_backups(&self) -> Result<Survey, BucketError> {
        let service = self.service;
        self.runtime
            .block_on(service.backups.survey(&service.bucket))
    }

    fn load_pins(&self, survey: &Survey) -> Result<Pins, BucketError> {
        let location = self.location;
        self.runtime
            .block_on(find_pins(survey, location.topic, location.partition))
    }

    fn delete_objects(&self, mut names: Vec<ObjectName>, pins: &Pins) -> Result<(), JobError> {
        names.retain(|name| !pins.contains_key(name));
        for chunk in names.chunks(CONCURRENT_DELETIONS) {
            // A request starts when it is created, so those of a chunk run concurrently.
            let requests: Vec<_> = chunk
                .iter()
                .map(|name| self.service.bucket.delete(&self.location.key(*name)))
                .collect();
            for request in requests {
                request.wait()?;
                self.service.broker.metrics().tier.deleted.increment();
            }
        }
        Ok(())
    }

    /// Compares the manifest with the bucket's listing in both directions. An object that is listed but not in the manifest
    /// is an orphan, and is noted in the returned sweep. An object of the manifest that is not listed, or is listed with
    /// another size, may be lost, and is probed.
    fn sweep_prefix(&self, mut sweep: Sweep, entries: &[Object]) -> Result<Sweep, JobError> {
        let mut manifest_objects = entries.to_vec();

        // Without all pages, orphans cannot be told from the objects that those list. So a damaged page fails the sweep,
        // and every retry renews its report.
        for page in sweep.pages() {
            let bytes = self
                .objects
                .get_verified_page(&page)
                .inspect_err(|error| self.objects.report_if_damaged(&page, error))?;
            sweep.add_page(&page, &bytes)?;
            manifest_objects.extend(page.read_page(&bytes)?);
        }

        // Pinned objects would crowd the real orphans out of a sweep. Nothing is lost if the pins are unknown here, because
        // the deletion checks them again.
        let survey = self.survey_backups()?;
        let loaded_pins = self.load_pins(&survey);
        let are_pins_known = loaded_pins.is_ok();
        let pins = loaded_pins.unwrap_or_default();
        let listed = self.objects.list()?;
        for name in listed.keys().filter(|name| !pins.contains_key(*name)) {
            sweep.add_listed(*name);
        }
        self.probe_unlisted(&manifest_objects, &listed)?;

        // Backups also name objects that have left the manifest.
        let are_pins_listed = pins.iter().all(|(name, len)| listed.get(name) == Some(len));
        if !are_pins_known || !are_pins_listed {
            self.flag_backups(&survey, Suspects::Unlisted(&listed))?;
        }
        Ok(sweep)
    }

    /// Tells the backups about damaged objects, before those leave the manifest and are never read again.
    fn record_damage(&self, damaged: &BTreeSet<ObjectName>) -> Result<(), BucketError> {
        let listing = self.runtime.block_on(list_backups(&self.service.bucket))?;
        if listing.complete.is_empty() && listing.unfinished.is_empty() {
            return Ok(());
        }

        // A backup that is being created reads the notes after it has stored its root. So it either finds these, or is
        // in the survey below.
        for name in damaged {
            let key = damage_note_key(&self.location.key(*name));
            let note = Bytes::from_static(b"it is missing or damaged");
            self.service.bucket.put(&key, note).wait()?;
        }
        self.flag_backups(&self.survey_backups()?, Suspects::Named(damaged))
    }

    fn flag_backups(&self, survey: &Survey, suspects: Suspects<'_>) -> Result<(), BucketError> {
        let location = self.location;
        let mut unflagged = UnflaggedBackups::new(&self.service.bucket, survey);
        self.runtime.block_on(unflagged.check_partition(
            location.topic,
            location.partition,
            suspects,
        ))
    }

    /// Returns the newest object or page of the manifest that the bucket lacks.
    fn find_missing_object(&self, entries: &[Object]) -> Result<Option<Object>, JobError> {
        let mut expected = Vec::new();
        for entry in entries {
            match self.objects.expand(entry) {
                Ok(objects) => expected.extend(objects),
                Err(error) if error.is_damage() => {
                    self.objects.report_if_damaged(entry, &error);
                    return Ok(Some(*entry));
                }
                Err(error) => return Err(error.into()),
            }
        }

        self.probe_unlisted(&expected, &self.objects.list()?)
    }

    /// Reports the expected objects that are missing or truncated, and returns the newest of them. A listing alone is no
    /// proof, because it may be stale, so the last byte of each is read.
    fn probe_unlisted(
        &self,
        expected: &[Object],
        listed: &HashMap<ObjectName, u64>,
    ) -> Result<Option<Object>, JobError> {
        let mut missing = Vec::new();
        for object in expected.iter().rev() {
            if listed.get(&object.name) == Some(&object.len) {
                continue;
            }

            let key = self.location.key(object.name);
            let last_byte = object.len.saturating_sub(1)..object.len;
            let Err(error) = self.service.bucket.get(&key, last_byte).wait() else {
                continue;
            };
            let error = RemoteError::from(error);
            if !error.is_damage() {
                return Err(error.into());
            }

            self.objects.report_if_damaged(object, &error);
            missing.push(*object);
            if missing.len() == MAX_MISSING {
                break;
            }
        }
        Ok(missing.into_iter().max_by_key(|object| object.next_offset))
    }

    pub(super) fn begin_object(
        &self,
        first_index: u64,
        first_offset: i64,
    ) -> std::io::Result<ObjectBuilder> {
        let group = self.group.0;
        let max_bytes = self.service.options.settings.object_bytes;
        let first_offset = first_offset as u64;
        ObjectBuilder::new(group, first_index, first_offset, max_bytes, is_uncompressed)
    }

    pub(super) fn draw_name(&self, first_offset: i64) -> ObjectName {
        self.job.name(first_offset, random())
    }

    /// Finishes an object and stores it under a new name. Fails if it has no entry.
    pub(super) fn put_object(&self, builder: ObjectBuilder) -> Result<Object, JobError> {
        let (bytes, summary) = builder.finish().ok_or(JobError::NoEntries)?;
        let name = self.draw_name(summary.first_offset as i64);
        self.put_bytes(name, bytes)?;
        Ok(describe_object(name, &summary))
    }

    pub(super) fn put_bytes(&self, name: ObjectName, bytes: Bytes) -> Result<(), JobError> {
        let TierService { bucket, broker, .. } = self.service;
        let key = self.location.key(name);
        let put_result = bucket.put(&key, bytes).wait();

        // If the topic was deleted during the job, its prefix may have been emptied already, and no sweep will ever find
        // this object. A PUT that reports an error may have succeeded too, so this check comes before that of its result.
        let topic_exists = broker
            .view()
            .catalog
            .topic_by_id(self.location.topic)
            .is_some();
        if !topic_exists {
            bucket.delete(&key).wait()?;
            return Err(JobError::TopicDeleted);
        }

        if injected!(ManifestBeforePut) {
            Ok(())
        } else {
            Ok(put_result?)
        }
    }
}

fn total_len(objects: &[Object]) -> u64 {
    objects.iter().map(|object| object.len).sum()
}

/// Whether an entry is a batch that the producer did not compress. Only such entries are worth compressing in an object.
pub(super) fn is_uncompressed(row: &Row, stored: &[u8]) -> bool {
    let Ok(header) = BatchHeader::read(stored) else {
        return false;
    };
    row.record_count > 0 && matches!(header.compression(), Ok(Compression::None))
}
