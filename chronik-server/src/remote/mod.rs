//! Reads records from the objects in the bucket, through a bounded cache and without ever waiting for a download.
//!
//! | module | responsibility |
//! |---|---|
//! | `readers` | pure: what a read gets, what is downloaded ahead of it, and whose turn it is when memory is short |
//! | `cache` | pure: footers and blocks in memory, and which of them may be evicted |
//! | `backups` | lists the backups at an address, and reads their roots and sections |
//! | `backup_damage` | flags the backups that name a missing or damaged object |
//! | `download` | downloads that are verified, and repeated if they arrive damaged |
//! | `inventory` | compares the objects that are named with those that the bucket has |

pub mod backup_damage;
pub mod backups;
mod cache;
mod download;
pub mod inventory;
mod readers;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex};
use std::time::Instant;

use chronik_wal::{GroupUid, SearchTarget, StoredEntry};
use tokio::sync::{Notify, Semaphore};
use tracing::warn;

use crate::bucket::{Bucket, BucketError};
use crate::config::{Config, ThreadCounts};
use crate::telemetry::metrics::Metrics;

use self::download::Downloader;
pub use self::download::{download_footer, download_object};
use self::readers::{Download, Effects, Read, Readers};

/// A reader is read ahead into at most this many objects.
pub const READ_AHEAD_OBJECTS: usize = 16;

/// Concurrent lookups by timestamp. Each holds a footer and a block outside the cache.
const MAX_SEARCHES: usize = 16;

/// An object as its partition's manifest describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteObject {
    pub key: Arc<str>,
    pub len: u64,
    pub footer_position: u64,
    pub footer_checksum: u32,
    pub first_offset: u64,
    pub next_offset: u64,
}

/// Why an object could not be read. None of these says that the records are gone, so a client must retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("object {key} was damaged in every download: {reason}")]
    Damaged { key: Arc<str>, reason: &'static str },
}

impl RemoteError {
    /// Whether the object is missing or damaged, as opposed to unreachable.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            RemoteError::Damaged { .. }
                | RemoteError::Bucket(BucketError::NotFound(_) | BucketError::OutOfRange(_))
        )
    }
}

/// What a read gets at once.
#[derive(Debug)]
pub enum Progress {
    /// Entries with records. If there are none, the given objects have no further record.
    Ready {
        entries: Vec<StoredEntry>,
        next_offset: u64,
    },
    Pending,
}

/// The node's reader of objects. Clone it freely.
#[derive(Clone)]
pub struct RemoteReader(Arc<Shared>);

struct Shared {
    readers: Mutex<Readers>,
    downloader: Downloader,
    searches: Semaphore,
    metrics: Arc<Metrics>,
}

impl RemoteReader {
    pub fn new(bucket: Bucket, config: &Config, metrics: Arc<Metrics>) -> Self {
        let readers = Readers::new(config.object_store.cache_size.0);
        Self(Arc::new(Shared {
            readers: Mutex::new(readers),
            downloader: Downloader::new(
                bucket,
                ThreadCounts::of(config).blocking,
                Arc::clone(&metrics),
            ),
            searches: Semaphore::new(MAX_SEARCHES),
            metrics,
        }))
    }

    /// Returns the entries after `offset` that are in memory, within `max_bytes` but at least one, and starts the downloads
    /// for the following ones. `objects` are in order, and begin with the first that ends after `offset`.
    ///
    /// After [`Progress::Pending`], `wake` is notified once another read may get more. Entries that were returned count as
    /// read and may be evicted, so the caller sends them. With `max_bytes` 0 it only starts downloads.
    pub fn read(
        &self,
        group: GroupUid,
        objects: &[RemoteObject],
        offset: u64,
        max_bytes: usize,
        wake: &Arc<Notify>,
    ) -> Result<Progress, RemoteError> {
        let read = Read {
            group,
            objects,
            offset,
            max_bytes,
            wake,
        };
        let progress = self.decide(|readers, now, effects| readers.read(&read, now, effects));
        let metrics = &self.0.metrics.remote;

        match &progress {
            Ok(Progress::Ready { entries, .. }) => {
                let bytes = entries.iter().map(|entry| entry.bytes.len() as u64);
                metrics.served_bytes.add(bytes.sum());
                metrics.hits.increment();
            }
            Ok(Progress::Pending) if max_bytes > 0 => metrics.misses.increment(),
            Ok(Progress::Pending) | Err(_) => {}
        }

        progress
    }

    /// Finds an entry by timestamp among those of one object that end after `offset`. It bypasses the cache.
    pub async fn search(
        &self,
        object: &RemoteObject,
        offset: u64,
        target: SearchTarget,
    ) -> Result<Option<StoredEntry>, RemoteError> {
        let _turn = self.0.searches.acquire().await;
        let downloader = &self.0.downloader;
        let footer = downloader.get_footer(object).await?;
        let mut search = footer.search(offset, target);
        while let Some(number) = search.next_block() {
            search.add_block(&downloader.get_block(&object.key, &footer, number).await?);
        }
        Ok(search.finish().filter(|entry| entry.row.record_count > 0))
    }

    /// Makes one decision under the lock, and then carries out its effects.
    fn decide<T>(&self, decide: impl FnOnce(&mut Readers, Instant, &mut Effects) -> T) -> T {
        let metrics = &self.0.metrics.remote;
        let mut effects = Effects::default();
        let readers = self.0.readers.lock();
        let mut readers = readers.expect("nothing panics while it holds the lock");
        let decided = decide(&mut readers, Instant::now(), &mut effects);
        metrics.cache_bytes.set_unsigned(readers.cached_bytes());
        drop(readers);
        metrics.queued.add(effects.queued);
        effects.woken.iter().for_each(|wake| wake.notify_one());
        for download in effects.downloads {
            self.spawn_download(download);
        }

        decided
    }

    /// The task belongs to no request, so a fetch that times out wastes nothing.
    fn spawn_download(&self, download: Download) {
        let this = self.clone();
        tokio::spawn(async move {
            let downloaded = this.0.downloader.run(&download).await;
            if let Some(error) = downloaded.iter().find_map(|part| part.as_ref().err()) {
                this.report_failure(error);
            }
            this.decide(|readers, now, effects| {
                readers.finish_download(&download, downloaded, now, effects);
            });
        });
    }

    fn report_failure(&self, error: &RemoteError) {
        self.0.metrics.remote.failed_downloads.increment();
        // The bucket logs its own outages.
        if error.is_damage() {
            warn!(%error, "cannot read an object; consumers that need it get a retriable error");
        }
    }
}
