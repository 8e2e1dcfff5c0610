//! Uploads the tails of the logs that this node has frozen for a backup.
//!
//! No manifest names these objects. The backup pins them like its others, and a sweep finds them once it is gone.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_core::tier::Span;
use chronik_wal::{ObjectBuilder, ObjectSummary, Reader};
use futures_util::FutureExt;
use futures_util::future::{join_all, pending};
use tracing::warn;

use super::TierService;
use super::worker::{JobError, is_uncompressed};
use crate::broker::LocalCut;
use crate::bucket::random;
use crate::shard::event::{PlannedEntries, Tail};
use crate::shard::{Location, describe_object};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What a blocking thread needs to build the next object of a tail.
struct ObjectSource {
    reader: Reader,
    group: GroupUid,
    span: Span,
    entries: Vec<PlannedEntries>,
    max_bytes: u64,
}

/// Works for each cut that this node joins, until it leaves that cut.
pub(super) async fn serve_cuts(service: &TierService) {
    let mut cuts = service.broker.cuts().subscribe();
    loop {
        let current = cuts.borrow_and_update().clone();
        tokio::select! {
            () = serve_cut(service, current).boxed() => {}
            _ = cuts.changed() => {}
        }
    }
}

async fn serve_cut(service: &TierService, cut: Option<Arc<LocalCut>>) {
    let Some(cut) = cut else {
        return pending().await;
    };

    let mut uploaders = Vec::new();
    for _ in 0..service.options.threads.max(1) {
        uploaders.push(upload_queued_tails(service, &cut));
    }
    tokio::select! {
        () = service.broker.cuts().follow(&cut) => {}
        _ = join_all(uploaders) => {}
    }
}

async fn upload_queued_tails(service: &TierService, cut: &LocalCut) {
    loop {
        let tail = cut.await_tail().await;
        let group = tail.group;
        let location = tail.location.clone();
        match upload_tail(service, cut, tail).boxed().await {
            Ok(()) => {}
            Err(JobError::TopicDeleted) => cut.on_log_lost(group),
            Err(error) => {
                warn!(prefix = location.prefix(), %error, "cannot read the end of a log for a backup; the backup takes another cut");
                cut.on_log_lost(group);
            }
        }
    }
}

/// Retries the errors of the bucket. After any other error, the same plans would fail again.
async fn upload_tail(service: &TierService, cut: &LocalCut, tail: Tail) -> Result<(), JobError> {
    let Tail {
        group,
        location,
        durable,
        later,
    } = tail;
    let mut entries = vec![durable];
    if let Some(later) = later {
        entries.push(later.await.map_err(|_| JobError::NoEntries)?);
    }

    loop {
        let Some(log) = cut.log_of(group) else {
            return Ok(());
        };
        let Some(span) = log.tail() else {
            return Ok(());
        };

        let source = ObjectSource {
            reader: service.reader.clone(),
            group,
            span,
            entries: entries.clone(),
            max_bytes: service.options.settings.object_bytes,
        };
        match upload_object(service, &location, log.term(), source)
            .boxed()
            .await
        {
            Ok(object) => cut.on_object_stored(group, object),
            Err(JobError::Bucket(error)) => {
                service.broker.metrics().tier.failures.increment();
                cut.on_upload_failed(group, error.to_string());
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn upload_object(
    service: &TierService,
    location: &Location,
    term: u64,
    source: ObjectSource,
) -> Result<Object, JobError> {
    service.check_bucket().await?;
    let built = tokio::task::spawn_blocking(move || source.build()).await;
    let (bytes, summary) = built.map_err(|_| JobError::ShardUnavailable)??;

    let name = ObjectName {
        first_offset: summary.first_offset as i64,
        term,
        random: random(),
        is_page: false,
    };
    let key = location.key(name);
    let stored = service.bucket.put(&key, bytes).await;

    // The prefix of a deleted topic may have been emptied already, and no sweep would ever find this object.
    let view = service.broker.view();
    if view.catalog.topic_by_id(location.topic).is_none() {
        _ = service.bucket.delete(&key).await;
        return Err(JobError::TopicDeleted);
    }
    stored?;

    let object = describe_object(name, &summary);
    let metrics = &service.broker.metrics().tier;
    metrics.uploads.increment();
    metrics.uploaded.add(object.len);
    Ok(object)
}

impl ObjectSource {
    /// Takes as much of the span as fits into one object.
    fn build(self) -> Result<(Bytes, ObjectSummary), JobError> {
        let mut builder = ObjectBuilder::new(
            self.group.0,
            self.span.first_index,
            self.span.first_offset as u64,
            self.max_bytes,
            is_uncompressed,
        )?;
        for mut entries in self.entries {
            entries.plan.skip_to(builder.next_index());
            builder.add_plan(&self.reader, &entries.plan, entries.last_index)?;
        }
        builder.finish().ok_or(JobError::NoEntries)
    }
}
