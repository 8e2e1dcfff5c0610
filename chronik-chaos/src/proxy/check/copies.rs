//! Compares the records that the brokers have stored, to find `written-twice` and `resent`.
//!
//! Two records of a topic with the same key and value are a duplicate if a fault gave the application a *motive* to send
//! the first one again. But an application may also repeat records by design, as it does with heartbeats. The writes
//! without a motive show whether it does. If so, the application is blamed only if headers or timestamps tell its records
//! apart, or if writes with a motive are repeated so much more often that chance is no explanation.
//!
//! The records of a transaction count once it has committed.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem;

use chronik_proxy::{Event, ProducedBatch, RecordHash, Stored};

use super::cases::{Cases, Origin, add_timestamp, describe_failure, name_partition};
use crate::proxy::finding::Kind;

/// The writes are judged and forgotten when they reach this number of records.
const RECORDS_MAX: usize = 1_000_000;
/// As how many records a write counts in addition to its own.
const WRITE_RECORDS: usize = 10;
/// The accepted probability that an application's own repetitions are taken for retries.
const CHANCE_MAX: f64 = 0.0001;
/// An application is not assumed to give up waiting for an acknowledgement sooner than this.
const TIMEOUT_MS_MIN: u64 = 100;
const SLOW_RECORDS_PER_RETRY_MAX: usize = 4;
/// A record that is repeated this often without a motive is a heartbeat, if the topic has many other records.
const HEARTBEAT_REPEATS_MIN: usize = 3;
const RECORDS_PER_HEARTBEAT_MIN: usize = 10;

/// A batch at one offset, however often an idempotent producer has sent it.
struct Write {
    /// The first request that stored the batch, or the commit of its transaction if that was not acknowledged.
    origin: Origin,
    batch: ProducedBatch,
    base_offset: i64,
    acknowledged_us: Option<u64>,
    is_visible: bool,
    /// Its transaction carried offsets.
    has_offsets: bool,
    /// When the application asked where to resume reading while no committed offset covered this transaction.
    input_replayed_us: Option<u64>,
    /// How often the application had been restarted before.
    restarts: usize,
}

#[derive(PartialEq, Eq, Hash)]
struct Position {
    partition: String,
    base_offset: i64,
    producer_id: i64,
    base_sequence: i32,
}

/// The writes of one transactional producer, as indexes.
#[derive(Default)]
struct Producer {
    open: Vec<usize>,
    /// The writes whose commit is stored but not acknowledged.
    in_doubt: Vec<usize>,
}

#[derive(Default)]
pub(super) struct Copies {
    writes: Vec<Write>,
    records: usize,
    idempotent_writes: HashMap<Position, usize>,
    /// The acknowledged batches that the broker took for the retry of other records.
    swallowed: Vec<Write>,
    producers: HashMap<i64, Producer>,
    /// The transactional ids whose open transaction carries offsets.
    carrying_offsets: HashSet<String>,
    /// The writes of the transactions without offsets that have committed since the latest offset commit.
    uncovered: Vec<usize>,
    has_fetched: bool,
    has_offsets_inside: bool,
    has_offsets_outside: bool,
    restarts_us: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Motive {
    Unacknowledged,
    /// The copy was created while a fault held back the acknowledgement.
    LateAcknowledgement,
    ReplayedInput,
}

/// What has to be equal in two records.
#[derive(Clone, Copy)]
enum Identity {
    KeyAndValue,
    WithHeaders,
    WithTimestamp,
}

#[derive(Clone, Copy)]
struct Record<'a> {
    write: &'a Write,
    index: usize,
}

/// A record, and the next one that is equal to it.
struct Repeat<'a> {
    original: Record<'a>,
    copy: Record<'a>,
    motive: Option<Motive>,
}

impl Copies {
    pub(super) fn observe(&mut self, origin: &Origin, event: &Event, cases: &mut Cases) {
        match event {
            Event::Produce(batch) => self.observe_batch(origin, batch, cases),
            Event::EndTxn {
                transactional_id,
                producer_id,
                producer_epoch,
                commit,
                is_stored: true,
                error,
            } => {
                let has_offsets = self.carrying_offsets.remove(transactional_id);
                let writes = self.close_transaction(origin, *producer_id, *producer_epoch);
                if *commit {
                    self.commit(origin, *producer_id, &writes, *error, cases);
                    for &index in &writes {
                        self.writes[index].has_offsets = has_offsets;
                    }
                    if !has_offsets && self.has_fetched {
                        self.uncovered.extend(writes);
                    }
                }
            }
            Event::Commit {
                transactional_id,
                is_stored: true,
                ..
            } => {
                self.uncovered.clear();
                self.has_offsets_inside |= transactional_id.is_some();
                self.has_offsets_outside |= transactional_id.is_none();
                if let Some(id) = transactional_id
                    && self.carrying_offsets.insert(id.clone())
                {
                    self.records += WRITE_RECORDS;
                }
            }
            Event::Fetch { .. } => self.has_fetched = true,
            Event::OffsetFetch { .. } => {
                for index in self.uncovered.drain(..) {
                    self.writes[index].input_replayed_us = Some(origin.requested_us);
                }
            }
            _ => {}
        }

        if self.records >= RECORDS_MAX {
            self.finish(cases);
            cases.add_gap(
                Kind::WrittenTwice,
                "there were too many records to compare them all; lower the rate",
            );
            *self = Copies {
                restarts_us: mem::take(&mut self.restarts_us),
                ..Copies::default()
            };
        }
    }

    pub(super) fn observe_restart(&mut self, at_us: u64) {
        self.restarts_us.push(at_us);
    }

    fn observe_batch(&mut self, origin: &Origin, batch: &ProducedBatch, cases: &mut Cases) {
        let Stored::At(base_offset @ 0..) = batch.stored else {
            if batch.stored == Stored::Unknown && batch.producer_id < 0 {
                for kind in [Kind::WrittenTwice, Kind::Abandoned] {
                    cases.add_gap(
                        kind,
                        "the broker did not say whether it stored some writes, as with acks=0",
                    );
                }
            }
            return;
        };

        let mut write = Write {
            origin: origin.clone(),
            batch: batch.clone(),
            base_offset,
            acknowledged_us: None,
            is_visible: batch.transactional_id.is_none(),
            has_offsets: false,
            input_replayed_us: None,
            restarts: self
                .restarts_us
                .partition_point(|at_us| *at_us < origin.requested_us),
        };
        if batch.error == Some(0) {
            write.acknowledged_us = Some(origin.answered_us);
        } else if origin.rule.is_some() {
            mark_exercised(cases);
        }
        self.records += WRITE_RECORDS + batch.records.len();

        let index = self.writes.len();
        if batch.producer_id >= 0 {
            let position = Position {
                partition: name_partition(&batch.topic, batch.partition),
                base_offset,
                producer_id: batch.producer_id,
                base_sequence: batch.base_sequence,
            };
            let first = *self.idempotent_writes.entry(position).or_insert(index);
            if first != index {
                return self.observe_deduplicated(first, write);
            }
        }
        if !write.is_visible {
            self.producers
                .entry(batch.producer_id)
                .or_default()
                .open
                .push(index);
        }
        self.writes.push(write);
    }

    /// The broker recognizes a retry by its sequence number alone, even if the library has given that number to other records.
    fn observe_deduplicated(&mut self, first: usize, retry: Write) {
        let first = &mut self.writes[first];
        if first.payloads().eq(retry.payloads()) {
            first.acknowledged_us = first.acknowledged_us.or(retry.acknowledged_us);
        } else if retry.acknowledged_us.is_some() && retry.is_visible {
            let origin = Origin {
                rule: first.origin.rule,
                ..retry.origin
            };
            self.swallowed.push(Write { origin, ..retry });
        }
    }

    /// Returns the writes of the transaction that this request ends. A new epoch has aborted the writes of older epochs.
    fn close_transaction(&mut self, end: &Origin, producer_id: i64, epoch: i16) -> Vec<usize> {
        let Some(producer) = self.producers.get_mut(&producer_id) else {
            return Vec::new();
        };
        let writes = &self.writes;
        producer
            .open
            .extract_if(.., |index| {
                writes[*index].origin.requested_us < end.requested_us
            })
            .filter(|index| writes[*index].batch.producer_epoch == epoch)
            .collect()
    }

    fn commit(
        &mut self,
        origin: &Origin,
        producer_id: i64,
        writes: &[usize],
        error: Option<i16>,
        cases: &mut Cases,
    ) {
        let Some(producer) = self.producers.get_mut(&producer_id) else {
            return;
        };
        if !writes.is_empty() {
            producer.in_doubt.clear();
        } else if error == Some(0) {
            // This is the retry of a commit.
            for index in producer.in_doubt.drain(..) {
                self.writes[index].acknowledged_us = Some(origin.answered_us);
            }
        }

        for &index in writes {
            let write = &mut self.writes[index];
            write.is_visible = true;
            if error != Some(0) {
                mark_exercised(cases);
                write.origin = origin.clone();
                write.batch.error = error;
                write.acknowledged_us = None;
                producer.in_doubt.push(index);
            }
        }
    }

    pub(super) fn finish(&mut self, cases: &mut Cases) {
        // If all offsets are in transactions, a transaction without offsets need not stem from any input.
        if self.has_offsets_inside && !self.has_offsets_outside {
            for write in &mut self.writes {
                write.input_replayed_us = None;
            }
        }

        let mut topics: BTreeMap<&str, Vec<&Write>> = BTreeMap::new();
        for write in self.writes.iter().filter(|write| write.is_visible) {
            topics.entry(&write.batch.topic).or_default().push(write);
        }
        for writes in topics.values_mut() {
            writes.sort_by_key(|write| write.origin.requested_us);
            judge_topic(writes, cases);
        }

        if !self.swallowed.is_empty() {
            self.report_swallowed(cases);
        }
    }

    fn report_swallowed(&self, cases: &mut Cases) {
        let stored = self.writes.iter().flat_map(|write| &write.batch.records);
        let keys: HashSet<Option<u64>> = stored.map(|record| record.key).collect();
        cases.add_gap(
            Kind::Abandoned,
            "the broker dropped records that came with the sequence number of other records",
        );

        // A record whose key is stored may be a retry for which the application has built the value again.
        for record in self.swallowed.iter().flat_map(Write::records) {
            if !keys.contains(&record.hash().key) {
                let detail = "the library reused the sequence number of a failed batch, so the broker acknowledged this record without storing it";
                cases.add(
                    Kind::Abandoned,
                    &record.write.origin,
                    Some(record.describe()),
                    detail.to_owned(),
                );
            }
        }
    }
}

fn mark_exercised(cases: &mut Cases) {
    cases.mark_exercised(Kind::WrittenTwice);
    cases.mark_exercised(Kind::Resent);
}

/// Takes the writes of one topic in the order in which they were sent.
fn judge_topic(writes: &[&Write], cases: &mut Cases) {
    let all_repeats = find_repeats(writes, Identity::KeyAndValue);
    if all_repeats.is_empty() {
        return;
    }

    for identity in [
        Identity::KeyAndValue,
        Identity::WithHeaders,
        Identity::WithTimestamp,
    ] {
        let repeats = drop_heartbeats(writes, find_repeats(writes, identity));
        if are_caused_by_faults(writes, &repeats) {
            for repeat in &repeats {
                repeat.report(Kind::WrittenTwice, cases);
            }
            return;
        }
    }

    warn_of_repeats_at_restarts(&all_repeats, cases);
    for repeat in &all_repeats {
        if repeat.motive == Some(Motive::Unacknowledged) {
            repeat.report(Kind::Resent, cases);
        }
    }
    for kind in [Kind::Abandoned, Kind::WrittenTwice, Kind::Reordered] {
        cases.add_gap(
            kind,
            "equal records are stored, which the application may have repeated on purpose",
        );
    }
}

/// An exactly-once pipeline that repeats its output only across restarts probably commits offsets that are too low.
fn warn_of_repeats_at_restarts(repeats: &[Repeat<'_>], cases: &mut Cases) {
    if !repeats.iter().all(|Repeat { original, copy, .. }| {
        original.write.has_offsets && original.write.restarts != copy.write.restarts
    }) {
        return;
    }

    for Repeat { original, copy, .. } in repeats {
        let detail = format!(
            "after a restart, an equal record was committed at offset {}; a transaction must carry the last offset plus one",
            copy.offset()
        );
        cases.add(
            Kind::Resent,
            &original.write.origin,
            Some(original.describe()),
            detail,
        );
    }
}

/// An application that retries after a timeout does so for every record that waits that long, apart from its last attempts.
fn drop_implausible_timeouts(writes: &[&Write], repeats: &mut [Repeat<'_>]) {
    let late: Vec<_> = repeats
        .iter_mut()
        .filter(|repeat| repeat.motive == Some(Motive::LateAcknowledgement))
        .collect();
    let Some(shortest_ms) = late
        .iter()
        .map(|repeat| repeat.original.write.waited_ms())
        .min()
    else {
        return;
    };

    let slow_writes = writes
        .iter()
        .filter(|write| write.waited_ms() >= shortest_ms / 2);
    let slow_records: usize = slow_writes.map(|write| write.batch.records.len()).sum();
    if slow_records > SLOW_RECORDS_PER_RETRY_MAX * late.len() {
        for repeat in late {
            repeat.motive = None;
        }
    }
}

fn find_repeats<'a>(writes: &[&'a Write], identity: Identity) -> Vec<Repeat<'a>> {
    let mut latest = HashMap::new();
    let mut repeats = Vec::new();
    for copy in writes.iter().copied().flat_map(Write::records) {
        let hash = copy.hash();
        let key = match identity {
            Identity::KeyAndValue => (hash.payload, None),
            Identity::WithHeaders => (hash.content, None),
            Identity::WithTimestamp => (hash.content, Some(hash.timestamp_ms)),
        };
        if let Some(original) = latest.insert(key, copy) {
            repeats.push(Repeat {
                original,
                copy,
                motive: original.find_motive(copy),
            });
        }
    }

    drop_implausible_timeouts(writes, &mut repeats);
    repeats
}

/// A few records that recur all the time say nothing about the many others.
fn drop_heartbeats<'a>(writes: &[&Write], mut repeats: Vec<Repeat<'a>>) -> Vec<Repeat<'a>> {
    let mut heartbeats: HashMap<u64, usize> = HashMap::new();
    for repeat in repeats.iter().filter(|repeat| repeat.motive.is_none()) {
        *heartbeats.entry(repeat.copy.hash().payload).or_default() += 1;
    }
    heartbeats.retain(|_, count| *count >= HEARTBEAT_REPEATS_MIN);

    let distinct = count_records(writes) - repeats.len();
    if heartbeats.len() * RECORDS_PER_HEARTBEAT_MIN <= distinct {
        repeats.retain(|repeat| !heartbeats.contains_key(&repeat.copy.hash().payload));
    }
    repeats
}

fn count_records(writes: &[&Write]) -> usize {
    writes.iter().map(|write| write.batch.records.len()).sum()
}

fn are_caused_by_faults(writes: &[&Write], repeats: &[Repeat<'_>]) -> bool {
    if repeats.iter().all(|repeat| repeat.motive.is_none()) {
        return false;
    }

    // A failed write is a strong motive. The other two count only beside writes that the application did not repeat.
    let (suspect, ordinary) = count_repeated_requests(writes, repeats);
    let has_failed_write = repeats
        .iter()
        .any(|repeat| repeat.motive == Some(Motive::Unacknowledged));
    if repeats.iter().all(|repeat| repeat.motive.is_some())
        && (has_failed_write || count_records(writes) > 2 * repeats.len())
    {
        return true;
    }

    // This bounds the probability that so many of the suspect requests are repeated at the ordinary rate.
    let rate = f64::from(ordinary.repeated + 1) / f64::from(ordinary.requests + 2);
    let log_chance: f64 = (0..suspect.repeated)
        .map(|index| (rate * f64::from(suspect.requests - index) / f64::from(index + 1)).ln())
        .sum();
    log_chance < CHANCE_MAX.ln()
}

#[derive(Default)]
struct Sample {
    requests: u32,
    /// The requests of which every record came again.
    repeated: u32,
}

/// Returns the samples of the requests with a motive and of the others. The records of one request are not independent.
fn count_repeated_requests(writes: &[&Write], repeats: &[Repeat<'_>]) -> (Sample, Sample) {
    let mut repeats_by_request: HashMap<u64, usize> = HashMap::new();
    for repeat in repeats {
        *repeats_by_request
            .entry(repeat.original.write.origin.requested_us)
            .or_default() += 1;
    }

    let mut suspect = Sample::default();
    let mut ordinary = Sample::default();
    for request in
        writes.chunk_by(|left, right| left.origin.requested_us == right.origin.requested_us)
    {
        let has_motive = request
            .iter()
            .any(|write| write.acknowledged_us.is_none() || write.input_replayed_us.is_some());
        let sample = if has_motive {
            &mut suspect
        } else {
            &mut ordinary
        };
        let repeated = repeats_by_request.get(&request[0].origin.requested_us);
        sample.requests += 1;
        sample.repeated += u32::from(repeated == Some(&count_records(request)));
    }
    (suspect, ordinary)
}

impl Write {
    fn waited_ms(&self) -> u64 {
        self.acknowledged_us
            .unwrap_or(0)
            .saturating_sub(self.origin.requested_us)
            / 1000
    }

    fn records(&self) -> impl Iterator<Item = Record<'_>> {
        (0..self.batch.records.len()).map(move |index| Record { write: self, index })
    }

    fn payloads(&self) -> impl Iterator<Item = u64> {
        self.batch.records.iter().map(|record| record.payload)
    }
}

impl Record<'_> {
    fn hash(self) -> RecordHash {
        self.write.batch.records[self.index]
    }

    fn offset(self) -> i64 {
        self.write.base_offset.saturating_add(self.index as i64)
    }

    fn describe(self) -> String {
        let partition = name_partition(&self.write.batch.topic, self.write.batch.partition);
        add_timestamp(
            format!("{partition} offset {}", self.offset()),
            self.hash().timestamp_ms,
        )
    }

    fn find_motive(self, copy: Record<'_>) -> Option<Motive> {
        let write = self.write;
        if write
            .input_replayed_us
            .is_some_and(|at_us| at_us < copy.write.origin.requested_us)
        {
            return Some(Motive::ReplayedInput);
        }
        // Without transactions, no application can avoid a duplicate when it is killed.
        if write.restarts != copy.write.restarts {
            return None;
        }

        if write.acknowledged_us.is_none() && copy.write.origin.can_follow_failure_of(&write.origin)
        {
            return Some(Motive::Unacknowledged);
        }

        // A library may hold the copy back, so its timestamp tells best when it was created, unless the application set it.
        let sent_after_us = copy
            .write
            .origin
            .requested_us
            .abs_diff(write.origin.requested_us);
        let timeout_ms = match copy.hash().timestamp_ms.abs_diff(self.hash().timestamp_ms) {
            0 => sent_after_us / 1000,
            created_after_ms => created_after_ms,
        };
        if write.origin.rule.is_some()
            && sent_after_us > 0
            && copy.hash().content == self.hash().content
            && (TIMEOUT_MS_MIN..write.waited_ms()).contains(&timeout_ms)
        {
            return Some(Motive::LateAcknowledgement);
        }
        None
    }
}

impl Repeat<'_> {
    fn report(&self, kind: Kind, cases: &mut Cases) {
        let write = self.original.write;
        let mut place = format!("offset {}", self.copy.offset());
        if self.copy.write.batch.partition != write.batch.partition {
            place.push_str(&format!(
                " of partition {}",
                self.copy.write.batch.partition
            ));
        }

        let failure = describe_failure(write.batch.error);
        let detail = match self.motive {
            None => return,
            Some(_) if kind == Kind::Resent => {
                format!("{failure}, and an equal record was stored at {place}")
            }
            Some(Motive::Unacknowledged) => {
                format!("{failure}, and its retry was stored again at {place}")
            }
            Some(Motive::LateAcknowledgement) => format!(
                "the acknowledgement was late, and the application's own retry was stored at {place}"
            ),
            Some(Motive::ReplayedInput) => {
                let detail = format!(
                    "its transaction carried no offsets, so the input was read again and the record was also committed at {place}"
                );
                return cases.add_harm(
                    Kind::OffsetsOutsideTransaction,
                    &write.origin,
                    self.original.describe(),
                    detail,
                );
            }
        };
        cases.add(kind, &write.origin, Some(self.original.describe()), detail);
    }
}
