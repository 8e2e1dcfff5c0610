//! Reads the committed records of one partition as digests, one fetch at a time.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_client::complete_batches;
use chronik_records::RecordsError;
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use super::compare::{Record, Records};
use crate::cluster::kafka::lookup::{Offsets, find, leaders};
use crate::exit::Failure;
use crate::kafka::{Kafka, RecordRef, check, is_retriable, visit_records};
use crate::output::{PROGRESS_DELAY, Progress};
use crate::records::{Fetch, Fetched, Isolation};

const FETCH_BYTES: i32 = 4 << 20;
/// The first fetch is small, because the check of a group's offset needs only one record.
const FIRST_FETCH_BYTES: i32 = 16 << 10;
/// A compressed fetch can hold many more; those are fetched again.
const MAX_BUFFERED_RECORDS: usize = 1 << 18;
const WAIT: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The progress line, which the logs of both clusters update.
pub(super) struct Meter {
    progress: RefCell<Progress>,
    started: Instant,
    pub(super) stage: String,
}

pub(super) struct Log<'a> {
    kafka: &'a mut Kafka,
    meter: &'a Meter,
    topic: &'a str,
    partition: i32,
    /// Its end is lowered to the last stable offset.
    offsets: Range<i64>,
    has_timestamps: bool,
    leader: Option<i32>,
    next: i64,
    buffered: VecDeque<Record>,
}

impl Meter {
    pub(super) fn new() -> Meter {
        Meter {
            progress: RefCell::new(Progress::new()),
            started: Instant::now(),
            stage: String::new(),
        }
    }

    pub(super) fn show(&self, detail: &str) {
        if self.started.elapsed() >= PROGRESS_DELAY {
            let line = format!("{}: {detail}", self.stage);
            self.progress.borrow_mut().show(&line);
        }
    }
}

impl<'a> Log<'a> {
    /// `has_timestamps` says whether the digests cover them.
    pub(super) fn new(
        kafka: &'a mut Kafka,
        meter: &'a Meter,
        (topic, partition): (&'a str, i32),
        offsets: Range<i64>,
        has_timestamps: bool,
    ) -> Self {
        Log {
            kafka,
            meter,
            topic,
            partition,
            next: offsets.start,
            offsets,
            has_timestamps,
            leader: None,
            buffered: VecDeque::new(),
        }
    }

    /// Lower than the given one if an open transaction was met.
    pub(super) fn end(&self) -> i64 {
        self.offsets.end
    }

    /// Fetches until the position moves or the timeout has passed.
    async fn advance(&mut self) -> Result<(), Failure> {
        let from = self.next;
        let deadline = Instant::now() + self.kafka.timeout();
        let name = format!("{}/{}", self.topic, self.partition);
        let position = format!("{name} at offset {from} of {}", self.offsets.end);
        self.meter.show(&position);

        loop {
            // A single attempt can use up the whole timeout, so always allow another one.
            let is_last = Instant::now() >= deadline;
            match self.fetch().await {
                Ok(Some(data)) if !is_retriable(data.error_code) => {
                    check(data.error_code, &name, None)?;
                    self.buffer(data).map_err(|error| {
                        Failure::new(Code::Internal, format!("{name}: {error}"))
                    })?;
                }
                Err(failure) if is_last || !failure.error.retryable => return Err(failure),
                _ => self.leader = None,
            }

            if self.next > from || self.next >= self.offsets.end {
                return Ok(());
            }
            if is_last {
                let message = format!("no leader returned the records of {position}");
                return Err(Failure::new(Code::Deadline, message));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn fetch(&mut self) -> Result<Option<Fetched>, Failure> {
        if self.leader.is_none() {
            let topic = find(self.kafka, self.topic).await?;
            self.leader = leaders(&topic).remove(&self.partition);
        }

        let Some(leader) = self.leader else {
            return Ok(None);
        };

        let bytes = if self.next == self.offsets.start {
            FIRST_FETCH_BYTES
        } else {
            FETCH_BYTES
        };
        let fetch = Fetch {
            topic: self.topic,
            offsets: Offsets::from([(self.partition, self.next)]),
            wait: WAIT,
            partition_bytes: bytes,
            isolation: Isolation::ReadCommitted,
        };
        Ok(fetch.send(self.kafka, leader).await?.pop())
    }

    fn buffer(&mut self, data: Fetched) -> Result<(), RecordsError> {
        if (0..self.offsets.end).contains(&data.last_stable_offset) {
            self.offsets.end = data.last_stable_offset;
        }
        let mut aborted = data.aborted;
        for batch in complete_batches(&data.batches) {
            let (header, batch) = batch?;
            let is_aborted = aborted.is_aborted(&header, batch);
            visit_records(batch, &mut self.next, |record| {
                if !is_aborted && record.offset < self.offsets.end {
                    self.buffered.push_back(digest(record, self.has_timestamps));
                }
                self.buffered.len() <= MAX_BUFFERED_RECORDS
            })?;
            if self.buffered.len() > MAX_BUFFERED_RECORDS {
                // The position has not passed this one.
                self.buffered.pop_back();
                break;
            }
        }

        Ok(())
    }
}

impl Records for Log<'_> {
    async fn next(&mut self) -> Result<Option<Record>, Failure> {
        while self.buffered.is_empty() && self.next < self.offsets.end {
            Box::pin(self.advance()).await?;
        }
        Ok(self.buffered.pop_front())
    }

    fn rewind(&mut self) {
        self.next = self.offsets.start;
        self.buffered.clear();
    }
}

fn digest(record: &RecordRef<'_>, has_timestamp: bool) -> Record {
    // With its length, so that null differs from empty and no byte can move to the next field.
    let add = |hasher: &mut Sha256, field: Option<&[u8]>| {
        hasher.update(
            field
                .map_or(u64::MAX, |bytes| bytes.len() as u64)
                .to_be_bytes(),
        );
        hasher.update(field.unwrap_or_default());
    };
    let fields = &record.fields;
    let mut hasher = Sha256::new();
    add(&mut hasher, fields.key);

    let key = hasher.clone().finalize();
    add(&mut hasher, fields.value);
    for (name, value) in fields.headers() {
        add(&mut hasher, Some(name));
        add(&mut hasher, value);
    }

    if has_timestamp {
        hasher.update(record.timestamp_ms.to_be_bytes());
    }
    let digest = hasher.finalize();
    Record {
        offset: record.offset,
        timestamp_ms: record.timestamp_ms,
        key: std::array::from_fn(|at| key[at]),
        digest: std::array::from_fn(|at| digest[at]),
        is_tombstone: fields.value.is_none(),
    }
}
