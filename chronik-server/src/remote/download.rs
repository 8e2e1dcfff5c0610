//! Downloads that are verified before they are used, and repeated after flipped bits or a cut body.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_wal::{Footer, OBJECT_TAIL_BYTES, ObjectBlock, ObjectError};
use tokio::sync::Semaphore;

use super::cache::Content;
use super::readers::Download;
use super::{RemoteError, RemoteObject};
use crate::bucket::{Bucket, BucketError};
use crate::telemetry::metrics::Metrics;

const MAX_ATTEMPTS: u32 = 3;
/// A request that took this long to fail is not repeated: the caller should learn of the outage.
const QUICK_FAILURE: Duration = Duration::from_secs(5);

/// Downloads parts of objects for asynchronous code.
pub(super) struct Downloader {
    bucket: Bucket,
    decoding: Semaphore,
    metrics: Arc<Metrics>,
}

impl Downloader {
    pub(super) fn new(bucket: Bucket, blocking_threads: usize, metrics: Arc<Metrics>) -> Self {
        Self {
            bucket,
            // Decoding shares the blocking threads with local reads, and must leave them some.
            decoding: Semaphore::new(blocking_threads / 2),
            metrics,
        }
    }

    /// Returns the footer, or one result for each block. Only damaged blocks are downloaded again.
    pub(super) async fn run(&self, download: &Download) -> Vec<Result<Content, RemoteError>> {
        let Some((footer, blocks)) = &download.blocks else {
            return vec![self.get_footer(&download.object).await.map(Content::Footer)];
        };

        let key = &download.object.key;
        let range = footer.byte_range(blocks.clone());
        let shared = Arc::clone(footer);
        let numbers = blocks.clone();
        let position = range.start;
        let decode_all = move |bytes: &[u8]| {
            Ok(Vec::from_iter(
                numbers
                    .clone()
                    .map(|number| shared.decode(number, bytes, position).ok()),
            ))
        };

        let decoded = match self.get_verified(key, range, decode_all).await {
            Ok(decoded) => decoded,
            Err(error) => return blocks.clone().map(|_| Err(error.clone())).collect(),
        };
        let mut results = Vec::with_capacity(decoded.len());
        for (number, block) in blocks.clone().zip(decoded) {
            let block = match block {
                Some(block) => Ok(block),
                None => {
                    self.metrics.remote.damaged_downloads.increment();
                    self.get_block(key, footer, number).await
                }
            };
            results.push(block.map(Content::Block));
        }

        results
    }

    pub(super) async fn get_footer(
        &self,
        object: &RemoteObject,
    ) -> Result<Arc<Footer>, RemoteError> {
        let len = object.len;
        let checksum = object.footer_checksum;
        let parse = move |bytes: &[u8]| {
            let footer = Footer::parse(bytes, len)?;
            if footer.summary().footer_checksum == checksum {
                Ok(Arc::new(footer))
            } else {
                Err(ObjectError::Damaged("it is not the one in the manifest"))
            }
        };
        self.get_verified(&object.key, object.footer_position..len, parse)
            .await
    }

    pub(super) async fn get_block(
        &self,
        key: &str,
        footer: &Arc<Footer>,
        number: usize,
    ) -> Result<ObjectBlock, RemoteError> {
        let (footer, range) = (Arc::clone(footer), footer.byte_range(number..number + 1));
        let position = range.start;
        let decode = move |bytes: &[u8]| footer.decode(number, bytes, position);
        self.get_verified(key, range, decode).await
    }

    async fn get_verified<T: Send + 'static>(
        &self,
        key: &str,
        range: Range<u64>,
        verify: impl Fn(&[u8]) -> Result<T, ObjectError> + Clone + Send + 'static,
    ) -> Result<T, RemoteError> {
        let mut attempts = Attempts::new();
        loop {
            match self.get_once(key, range.clone(), verify.clone()).await {
                Ok(verified) => return Ok(verified),
                Err(error) => attempts.note_failure(error)?,
            }
        }
    }

    async fn get_once<T: Send + 'static>(
        &self,
        key: &str,
        range: Range<u64>,
        verify: impl Fn(&[u8]) -> Result<T, ObjectError> + Send + 'static,
    ) -> Result<T, RemoteError> {
        let metrics = &self.metrics.remote;
        let bytes = self.bucket.get(key, range).await?;
        metrics.downloaded_bytes.add(bytes.len() as u64);
        let _turn = self.decoding.acquire().await;
        let verified = tokio::task::spawn_blocking(move || verify(&bytes)).await;
        let verified = verified.unwrap_or(Err(ObjectError::Damaged("decoding did not finish")));
        verified.map_err(|error| {
            metrics.damaged_downloads.increment();
            damage_of(key, &error)
        })
    }
}

/// Downloads a whole object of `len` bytes, and verifies its footer and all blocks. It blocks.
pub fn download_object(
    bucket: &Bucket,
    key: &str,
    len: u64,
) -> Result<(Footer, Bytes), RemoteError> {
    repeat_blocking(|| {
        let object = bucket.get(key, 0..len).wait()?;
        let footer = Footer::parse(&object, len).map_err(|error| damage_of(key, &error))?;
        footer
            .verify(&object)
            .map_err(|error| damage_of(key, &error))?;
        Ok((footer, object))
    })
}

/// Downloads the footer of an object of which only the length is known. It blocks.
pub fn download_footer(bucket: &Bucket, key: &str, len: u64) -> Result<Footer, RemoteError> {
    let get_tail = |bytes: u64| bucket.get(key, len.saturating_sub(bytes)..len).wait();
    repeat_blocking(|| {
        let mut tail = get_tail(OBJECT_TAIL_BYTES)?;
        let needed = Footer::len_from_tail(&tail).map_err(|error| damage_of(key, &error))?;
        if needed > OBJECT_TAIL_BYTES {
            tail = get_tail(needed)?;
        }
        Footer::parse(&tail, len).map_err(|error| damage_of(key, &error))
    })
}

pub(super) fn repeat_blocking<T>(
    mut download: impl FnMut() -> Result<T, RemoteError>,
) -> Result<T, RemoteError> {
    let mut attempts = Attempts::new();
    loop {
        match download() {
            Ok(verified) => return Ok(verified),
            Err(error) => attempts.note_failure(error)?,
        }
    }
}

/// Decides whether a download is repeated.
struct Attempts {
    started_at: Instant,
    failures: u32,
}

impl Attempts {
    fn new() -> Self {
        Self {
            started_at: Instant::now(),
            failures: 0,
        }
    }

    /// Returns the error if it is final.
    fn note_failure(&mut self, error: RemoteError) -> Result<(), RemoteError> {
        self.failures += 1;
        let may_pass = match &error {
            RemoteError::Damaged { .. } => true,
            // A cut body is among these.
            RemoteError::Bucket(BucketError::Unavailable(_)) => {
                self.started_at.elapsed() < QUICK_FAILURE
            }
            RemoteError::Bucket(_) => false,
        };

        if may_pass && self.failures < MAX_ATTEMPTS {
            Ok(())
        } else {
            Err(error)
        }
    }
}

fn damage_of(key: &str, error: &ObjectError) -> RemoteError {
    let reason = match error {
        ObjectError::Damaged(reason) => *reason,
        _ => "it cannot be decoded",
    };
    RemoteError::Damaged {
        key: key.into(),
        reason,
    }
}
