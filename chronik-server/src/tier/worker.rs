//! Runs one job of a partition with blocking calls: an upload, a merge, a manifest page, deletions or a sweep.

use std::collections::HashSet;

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::{DamagedPage, Object, ObjectName, PendingDeletion};
use chronik_core::tier::{Done, Job, PageEdit, Span, Sweep, Work};
use chronik_fault::Fault;
use chronik_records::BatchHeader;
use chronik_records::batch::Compression;
use chronik_wal::{ObjectBuilder, ObjectError, Row};
use tokio::runtime::Handle;
use tracing::debug;

use super::{CONCURRENT_DELETIONS, TierService, random};
use crate::bucket::BucketError;
use crate::remote::{RemoteError, download_object};
use crate::shard::event::ControlEvent;
use crate::shard::{Location, TierEvent, TierJob, describe_object};
use crate::telemetry::metrics::Counter;

/// A plan keeps the files that it covers from being deleted, so an object is read in several.
const PLAN_BYTES: usize = 16 << 20;
/// Missing objects that one sweep reports.
const MAX_MISSING: usize = 64;

pub(super) struct Worker<'a> {
    service: &'a TierService,
    runtime: &'a Handle,
    group: GroupUid,
    location: &'a Location,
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
    #[error("the leadership or the log of the partition changed during the upload")]
    Interrupted,
    #[error("a cluster of several nodes needs a bucket that all can read; set `object_store.url`")]
    PrivateBucket,
}

impl Worker<'_> {
    pub(super) fn run(
        service: &TierService,
        runtime: &Handle,
        job: TierJob,
    ) -> Result<Done, JobError> {
        if service.options.is_private && service.broker.view().catalog.nodes.len() > 1 {
            return Err(JobError::PrivateBucket);
        }

        runtime.block_on(service.check_bucket())?;
        let worker = Worker {
            service,
            runtime,
            group: job.replica.group,
            location: &job.location,
            job: &job.job,
        };

        let metrics = &service.broker.metrics().tier;
        let written = |objects: Vec<Object>, count: &Counter, bytes: &Counter| {
            count.add(objects.len() as u64);
            bytes.add(objects.iter().map(|object| object.len).sum());
            Done::Written(objects)
        };
        let uploaded = |objects| written(objects, &metrics.uploads, &metrics.uploaded);
        let done = match &job.job.work {
            Work::Upload(span) => uploaded(vec![worker.upload(*span)?]),
            Work::Rewrite(span) => {
                let objects = worker.rewrite(*span)?;
                debug!(partition = %job.name, first_offset = span.first_offset, objects = objects.len(), "uploaded a part of the log again");
                metrics.reuploads.increment();
                uploaded(objects)
            }
            Work::Merge(small) => written(worker.merge(small)?, &metrics.merges, &metrics.merged),
            Work::Page(edit) => Done::Written(worker.edit_page(edit)?),
            Work::Delete(pending) => {
                worker.delete(pending)?;
                Done::Deleted
            }
            Work::Sweep(sweep) => {
                let sweep = worker.sweep(sweep.clone(), job.entries.clone())?;
                metrics.sweeps.increment();
                Done::Swept(sweep)
            }
        };

        // A directory may have been unmounted during the job.
        runtime.block_on(service.check_bucket())?;
        Ok(done)
    }

    /// Uploads the start of a span as one object.
    fn upload(&self, span: Span) -> Result<Object, JobError> {
        let mut builder = self.builder(span.first_index, span.first_offset)?;
        while !builder.is_full() && builder.next_index() <= span.last_index {
            let index = builder.next_index();
            let shard = &self.service.shard;
            let log = self
                .runtime
                .block_on(shard.stored_log(self.group, index, PLAN_BYTES));
            let log = log.flatten().filter(|log| log.is_leader);
            let plan = log.ok_or(JobError::Interrupted)?.plan;
            builder.add_plan(&self.service.reader, &plan, span.last_index)?;
            // The newest committed entries may not be on this disk yet.
            if builder.next_index() == index {
                break;
            }
        }

        self.put_object(builder)
    }

    fn rewrite(&self, mut span: Span) -> Result<Vec<Object>, JobError> {
        let mut objects = Vec::new();
        while span.first_index <= span.last_index {
            let object = self.upload(span)?;
            (span.first_index, span.first_offset) = (object.last_index + 1, object.next_offset);
            objects.push(object);
        }
        Ok(objects)
    }

    fn merge(&self, small: &[Object]) -> Result<Vec<Object>, JobError> {
        let first = small.first().ok_or(JobError::Interrupted)?;
        let mut builder = self.builder(first.first_index, first.first_offset())?;
        let mut merged = Vec::new();
        for object in small {
            let key = self.location.key(object.name);
            let downloaded = download_object(&self.service.bucket, &key, object.len);
            let downloaded = downloaded.and_then(|(footer, bytes)| {
                if footer.summary().footer_checksum == object.checksum {
                    Ok((footer, bytes))
                } else {
                    Err(RemoteError::Damaged {
                        key: key.into(),
                        reason: "it is not the object that the manifest names",
                    })
                }
            });
            let (footer, bytes) = downloaded.inspect_err(|error| self.report(object, error))?;
            builder.add_object(&footer, &bytes)?;

            while builder.next_index() <= object.last_index {
                let full = self.put_object(builder)?;
                builder = self.builder(full.last_index + 1, full.next_offset)?;
                builder.add_object(&footer, &bytes)?;
                merged.push(full);
            }
        }

        merged.push(self.put_object(builder)?);
        Ok(merged)
    }

    fn edit_page(&self, edit: &PageEdit) -> Result<Vec<Object>, JobError> {
        let source = edit.source().map(|page| self.get_page(page)).transpose()?;
        let paged = edit.apply(self.job, &source.unwrap_or_default(), random())?;
        if let Some((name, bytes)) = paged.put {
            self.put(name, bytes)?;
        }
        Ok(paged.entries)
    }

    fn delete(&self, pending: &[PendingDeletion]) -> Result<(), JobError> {
        for page in pending.iter().filter(|it| it.with_contents) {
            // The objects of a page that cannot be read are left to the next sweep.
            match self.get_page(&page.object) {
                Ok(bytes) => {
                    let objects = page.object.read_page(&bytes).unwrap_or_default();
                    self.delete_all(objects.iter().map(|object| object.name).collect())?;
                }
                Err(BucketError::NotFound(_) | BucketError::OutOfRange(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.delete_all(pending.iter().map(|it| it.object.name).collect())
    }

    fn delete_all(&self, names: Vec<ObjectName>) -> Result<(), JobError> {
        let delete = |name: &ObjectName| self.service.bucket.delete(&self.location.key(*name));
        for names in names.chunks(CONCURRENT_DELETIONS) {
            let requests: Vec<_> = names.iter().map(delete).collect();
            for request in requests {
                request.wait()?;
                self.service.broker.metrics().tier.deleted.increment();
            }
        }
        Ok(())
    }

    /// Also reports the objects among `named`, and in its pages, that the bucket lacks.
    fn sweep(&self, mut sweep: Sweep, mut named: Vec<Object>) -> Result<Sweep, JobError> {
        let bucket = &self.service.bucket;
        let origins = sweep.origins();
        for page in sweep.pages() {
            let bytes = self.get_page(&page)?;
            sweep.add_page(&page, &bytes)?;
            named.extend(page.read_page(&bytes)?);
        }

        let mut listed = HashSet::new();
        for origin in &origins {
            let prefix = self.location.prefix(*origin);
            for object in bucket.list(prefix).wait()? {
                let name = object.key.strip_prefix(prefix).unwrap_or_default();
                if let Some(name) = ObjectName::parse(*origin, name.trim_start_matches('/')) {
                    sweep.add_listed(name);
                    listed.insert((name, object.size));
                }
            }
        }

        named
            .retain(|it| origins.contains(&it.name.origin) && !listed.contains(&(it.name, it.len)));
        for object in named.iter().take(MAX_MISSING) {
            // A listing may be stale.
            let key = self.location.key(object.name);
            let len = object.len;
            if let Err(error) = bucket.get(&key, len.saturating_sub(1)..len).wait() {
                self.report(object, &error.into());
            }
        }

        Ok(sweep)
    }

    fn builder(&self, first_index: u64, first_offset: i64) -> std::io::Result<ObjectBuilder> {
        let group = self.group.0;
        let max_bytes = self.service.options.settings.object_bytes;
        let first_offset = first_offset as u64;
        ObjectBuilder::new(group, first_index, first_offset, max_bytes, is_uncompressed)
    }

    fn put_object(&self, builder: ObjectBuilder) -> Result<Object, JobError> {
        let (bytes, summary) = builder.finish().ok_or(JobError::Interrupted)?;
        let name = self.job.name(summary.first_offset as i64, random());
        self.put(name, bytes)?;
        Ok(describe_object(name, &summary))
    }

    fn put(&self, name: ObjectName, bytes: Bytes) -> Result<(), JobError> {
        let TierService { bucket, broker, .. } = self.service;
        let key = self.location.key(name);
        let stored = bucket.put(&key, bytes).wait();

        // The prefix of a topic that was deleted meanwhile may have been emptied already, and no sweep will come.
        if broker
            .view()
            .catalog
            .topic_by_id(self.location.topic)
            .is_none()
        {
            bucket.delete(&key).wait()?;
            return Err(JobError::Interrupted);
        }

        if broker.settings().planted.is(Fault::ManifestBeforePut) {
            Ok(())
        } else {
            Ok(stored?)
        }
    }

    fn get_page(&self, page: &Object) -> Result<Bytes, BucketError> {
        let key = self.location.key(page.name);
        self.service.bucket.get(&key, 0..page.len).wait()
    }

    fn report(&self, object: &Object, error: &RemoteError) {
        if error.is_damage() {
            let group = self.group;
            let object = Box::new(*object);
            let damaged = TierEvent::DamagedObject { group, object };
            self.service
                .shard
                .send_blocking(ControlEvent::Tier(damaged));
        }
    }
}

fn is_uncompressed(row: &Row, stored: &[u8]) -> bool {
    let codec = BatchHeader::read(stored).map(|header| header.compression());
    row.record_count > 0 && matches!(codec, Ok(Ok(Compression::None)))
}
