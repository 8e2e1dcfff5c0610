//! Reads records that only the bucket holds: resolves the entries of a manifest to objects, and reports damaged ones.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use chronik_core::ids::GroupUid;
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_wal::{SearchTarget, StoredEntry};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use tokio::sync::Notify;

use super::ReadError;
use crate::bucket::Bucket;
use crate::remote::{Progress, READ_AHEAD_OBJECTS, RemoteError, RemoteObject, RemoteReader};
use crate::shard::event::ControlEvent;
use crate::shard::{RemoteLog, ShardRouter, TierEvent};

/// The download of a manifest page, which all its readers share and which outlives them.
type Page = Shared<BoxFuture<'static, Result<Arc<[Object]>, RemoteError>>>;

/// The objects of all cached pages: about 50 MB.
const CACHED_OBJECTS: u64 = 1 << 19;

#[derive(Clone)]
pub(crate) struct RemoteReads {
    bucket: Bucket,
    reader: RemoteReader,
    pages: Arc<Mutex<PageCache>>,
    shard: ShardRouter,
}

/// What one attempt of a fetch waits for.
#[derive(Default)]
pub(super) struct Downloads {
    blocks: Arc<Notify>,
    /// One of the pages that it lacks. The others load meanwhile.
    page: Option<Page>,
}

#[derive(Default)]
struct PageCache {
    pages: HashMap<ObjectName, Page>,
    /// Oldest first, with the number of objects of each.
    order: VecDeque<(ObjectName, u64)>,
    objects: u64,
}

impl RemoteReads {
    pub(crate) fn new(bucket: Bucket, reader: RemoteReader, shard: ShardRouter) -> Self {
        RemoteReads {
            bucket,
            reader,
            pages: Arc::default(),
            shard,
        }
    }

    pub(super) fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// Returns what is downloaded from `offset` on, and starts the next downloads. It never waits.
    pub(super) fn read(
        &self,
        log: &RemoteLog,
        offset: i64,
        max_bytes: usize,
        downloads: &mut Downloads,
    ) -> Result<Progress, ReadError> {
        let objects = self.find_objects(log, offset, downloads)?;
        let Some(first) = objects.first() else {
            return Ok(Progress::Pending);
        };

        let located: Vec<RemoteObject> = objects.iter().map(|object| locate(log, object)).collect();
        let offset = offset.max(first.first_offset()) as u64;
        let wake = &downloads.blocks;
        let read = self
            .reader
            .read(log.group.0, &located, offset, max_bytes, wake);

        read.map_err(|error| {
            let mut both = objects.iter().zip(&located);
            let named = both.find(|(_, object)| error.to_string().contains(&*object.key));
            self.report(log.group, named.map_or(first, |(object, _)| object), &error)
        })
    }

    /// Among the entries that end after `from`, returns the first with a record at or after `min_ts`; for
    /// [`SearchTarget::Newest`], the first with the newest such record.
    pub(super) async fn search(
        &self,
        log: &RemoteLog,
        from: i64,
        target: SearchTarget,
        mut min_ts: i64,
    ) -> Result<Option<StoredEntry>, ReadError> {
        let wants_newest = matches!(target, SearchTarget::Newest);
        // The newest record of an object that begins before `from` may be deleted.
        let newest_of = |entries: &[Object]| {
            let whole = entries.iter().filter(|entry| entry.first_offset() >= from);
            let newest = whole.map(|entry| entry.max_ts).max();
            match newest {
                Some(timestamp) if wants_newest => timestamp,
                _ => i64::MIN,
            }
        };
        let mut found = None;
        min_ts = min_ts.max(newest_of(&log.entries));

        for entry in &log.entries {
            if entry.max_ts < min_ts {
                continue;
            }

            let objects = self.expand(log, entry).await?;
            min_ts = min_ts.max(newest_of(&objects));
            for object in objects.iter() {
                if object.next_offset <= from || object.max_ts < min_ts {
                    continue;
                }
                let located = locate(log, object);
                let entry = self.reader.search(&located, from as u64, target).await;
                let entry = entry.map_err(|error| self.report(log.group, object, &error))?;
                if let Some(entry) = entry.filter(|entry| entry.row.max_ts >= min_ts) {
                    if !wants_newest {
                        return Ok(Some(entry));
                    }
                    min_ts = entry.row.max_ts.saturating_add(1);
                    found = Some(entry);
                }
            }
        }

        Ok(found)
    }

    /// Returns the first objects that end after `offset`, as far as their pages are downloaded.
    fn find_objects(
        &self,
        log: &RemoteLog,
        offset: i64,
        downloads: &mut Downloads,
    ) -> Result<Vec<Object>, ReadError> {
        let mut objects = Vec::new();
        for entry in &log.entries {
            let wanted = READ_AHEAD_OBJECTS - objects.len();
            if wanted == 0 {
                break;
            }
            if !entry.is_page() {
                objects.push(*entry);
                continue;
            }

            let page = self.page(log, entry);
            match page.clone().and_then(FutureExt::now_or_never) {
                Some(Ok(listed)) => {
                    let passed = listed.partition_point(|object| object.next_offset <= offset);
                    objects.extend(listed[passed..].iter().take(wanted));
                }
                _ if !objects.is_empty() => break,
                Some(Err(error)) => return Err(self.forget_page(log, entry, &error)),
                None => {
                    downloads.page = downloads.page.take().or(page);
                    break;
                }
            }
        }

        Ok(objects)
    }

    async fn expand(&self, log: &RemoteLog, entry: &Object) -> Result<Arc<[Object]>, ReadError> {
        if !entry.is_page() {
            return Ok(Arc::new([*entry]));
        }
        let page = self.page(log, entry);
        let listed = page.unwrap_or_else(|| self.download_page(log, entry)).await;
        listed.map_err(|error| self.forget_page(log, entry, &error))
    }

    /// Returns `None` while the cache is full of pages that are being downloaded.
    fn page(&self, log: &RemoteLog, entry: &Object) -> Option<Page> {
        let mut cache = self.pages.lock().unwrap_or_else(PoisonError::into_inner);
        cache.get_or_start(entry, || self.download_page(log, entry))
    }

    fn download_page(&self, log: &RemoteLog, entry: &Object) -> Page {
        let key = log.location.key(entry.name);
        let entry = *entry;
        let bucket = self.bucket.clone();
        let mut request = self.bucket.get(&key, 0..entry.len);
        let download = async move {
            // The bytes may also be damaged on their way.
            for is_last in [false, false, true] {
                let bytes = (&mut request).await.map_err(RemoteError::Bucket)?;
                match entry.read_page(&bytes) {
                    Ok(objects) => return Ok(Arc::from(objects)),
                    Err(_) if is_last => {}
                    Err(_) => request = bucket.get(&key, 0..entry.len),
                }
            }
            Err(RemoteError::Damaged {
                key: key.into(),
                reason: "a manifest page does not match its checksum",
            })
        };
        download.boxed().shared()
    }

    /// The next read downloads the page again.
    fn forget_page(&self, log: &RemoteLog, entry: &Object, error: &RemoteError) -> ReadError {
        let mut cache = self.pages.lock().unwrap_or_else(PoisonError::into_inner);
        cache.remove(entry.name);
        drop(cache);
        self.report(log.group, entry, error)
    }

    /// Every failure is retriable: a consumer must not skip records because the bucket is unavailable.
    fn report(&self, group: GroupUid, object: &Object, error: &RemoteError) -> ReadError {
        if error.is_damage() {
            let object = Box::new(*object);
            let damaged = TierEvent::DamagedObject { group, object };
            self.shard.send(ControlEvent::Tier(damaged));
        }
        ReadError::Storage(error.to_string())
    }
}

impl Downloads {
    /// Returns when another attempt may do better.
    pub(super) async fn progress(self) {
        let Some(page) = self.page else {
            return self.blocks.notified().await;
        };
        tokio::select! {
            () = self.blocks.notified() => {}
            _ = page => {}
        }
    }
}

impl PageCache {
    fn get_or_start(&mut self, entry: &Object, start: impl FnOnce() -> Page) -> Option<Page> {
        if let Some(page) = self.pages.get(&entry.name) {
            return Some(page.clone());
        }

        while self.objects >= CACHED_OBJECTS {
            let (oldest, _) = *self.order.front()?;
            _ = self.pages.get(&oldest)?.clone().now_or_never()?;
            self.remove(oldest);
        }

        let page = start();
        self.pages.insert(entry.name, page.clone());
        self.order.push_back((entry.name, entry.objects.into()));
        self.objects += u64::from(entry.objects);
        Some(page)
    }

    fn remove(&mut self, name: ObjectName) {
        self.pages.remove(&name);
        let position = self.order.iter().position(|(other, _)| *other == name);
        if let Some((_, objects)) = position.and_then(|at| self.order.remove(at)) {
            self.objects -= objects;
        }
    }
}

fn locate(log: &RemoteLog, object: &Object) -> RemoteObject {
    RemoteObject {
        key: log.location.key(object.name).into(),
        len: object.len,
        footer_position: object.footer_position,
        footer_checksum: object.checksum,
        first_offset: object.first_offset() as u64,
        next_offset: object.next_offset as u64,
    }
}
