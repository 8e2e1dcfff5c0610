//! Follows each record that was not acknowledged, to find `abandoned` and `reordered`.
//!
//! Records carry no id. A retry has the key and the value of the first attempt, but some libraries give it a new timestamp.
//! Two different records can also be equal. Such *twins* never lead to a finding.
//!
//! Transactional records are not followed. The broker deduplicates them, a transaction with a failed record cannot commit,
//! and after an abort the application may rightly send them again or not at all.

use std::collections::{HashMap, HashSet, VecDeque};
use std::rc::Rc;

use chronik_proxy::{ErrorCode, ProducedBatch, RecordHash, Stored};

use super::cases::{Cases, Origin, add_timestamp, describe_failure, name_partition};
use crate::proxy::finding::Kind;

pub(super) const UNACKNOWLEDGED_MAX: usize = 100_000;
const RECENT_RECORDS_MAX: usize = 200_000;
/// How many of the latest batches are searched for twins of a failed record.
const TWIN_BATCHES: usize = 16;
/// How long a run waits for the retry of a record that is stored already, and that the client may therefore give up.
const OPTIONAL_RETRY_US: u64 = 5_000_000;
const RESENT_ELSEWHERE: &str =
    "a refused record came again from another producer or to another partition";

/// What the records of one batch have in common.
struct Batch {
    origin: Origin,
    topic: String,
    /// `TOPIC/PARTITION`.
    partition: Rc<str>,
    /// The id and the epoch of an idempotent producer.
    producer: Option<(i64, i16)>,
    base_sequence: i32,
    stored: Stored,
    error: Option<i16>,
}

/// One attempt to write one record.
#[derive(Clone)]
struct Attempt {
    batch: Rc<Batch>,
    index: usize,
    record: RecordHash,
}

/// A record whose latest attempt was not acknowledged.
struct Unacknowledged {
    first: Attempt,
    latest: Attempt,
    may_be_stored: bool,
    has_twin: bool,
}

/// The unacknowledged records with one key and value, and the later uses of that key and value.
#[derive(Default)]
struct Payload {
    records: HashMap<(Rc<str>, RecordHash), Unacknowledged>,
    last_sent_us: u64,
    is_sent_to_other_topic: bool,
}

/// The records of a batch that have a twin which is equal in everything, or in key and value.
#[derive(Default)]
struct Twins {
    records: HashSet<RecordHash>,
    payloads: HashSet<u64>,
}

struct StoredRecord {
    attempt: Attempt,
    first_sent_us: u64,
}

/// When a refused record counts as given up.
pub(super) enum Deadline {
    /// The application has finished, so no retry will come.
    Passed,
    /// The record failed before this time.
    FailedBefore(u64),
    /// The faults were still active at the end. A client's later writes to the partition must have succeeded this many
    /// microseconds after the failure.
    OvertakenBy(u64),
    /// The application was killed, or it crashed or hangs, which is a finding of its own.
    Never,
}

#[derive(Default)]
pub(super) struct Writes {
    payloads: HashMap<u64, Payload>,
    unacknowledged_count: usize,
    /// The latest stored records, in the order of their observation.
    recent: VecDeque<StoredRecord>,
}

impl Attempt {
    fn offset(&self) -> Option<i64> {
        match self.batch.stored {
            Stored::At(base) if base >= 0 => Some(base.saturating_add(self.index as i64)),
            _ => None,
        }
    }

    fn sent_us(&self) -> u64 {
        self.batch.origin.requested_us
    }

    fn can_be_retry_of(&self, failed: &Attempt) -> bool {
        let this = &self.batch.origin;
        let failed = &failed.batch.origin;
        this.can_follow_failure_of(failed) && this.client == failed.client
    }

    /// The broker keeps the order of an idempotent producer whose retry has the same epoch and sequence number.
    fn shares_sequence_with(&self, other: &Attempt) -> bool {
        self.batch.producer.is_some()
            && self.batch.producer == other.batch.producer
            && self.batch.base_sequence == other.batch.base_sequence
    }

    fn describe_record(&self) -> String {
        let mut text = self.batch.partition.to_string();
        match self.offset() {
            Some(offset) => text.push_str(&format!(" offset {offset}")),
            None => text.push_str(&format!(" record {} of its batch", self.index + 1)),
        }
        add_timestamp(text, self.record.timestamp_ms)
    }

    fn report(&self, kind: Kind, detail: String, cases: &mut Cases) {
        cases.add(
            kind,
            &self.batch.origin,
            Some(self.describe_record()),
            detail,
        );
    }
}

impl Unacknowledged {
    /// Whether the record is lost unless the client sends it again.
    fn needs_retry(&self) -> bool {
        let batch = &self.latest.batch;
        let is_retriable = match batch.error {
            Some(code) => ErrorCode(code).is_retriable(),
            None => batch.origin.rule.is_some(),
        };
        is_retriable && !self.may_be_stored
    }
}

impl Writes {
    pub(super) fn observe(&mut self, origin: &Origin, produced: &ProducedBatch, cases: &mut Cases) {
        if produced.transactional_id.is_some() {
            return;
        }

        let attempts = list_attempts(origin, produced);
        let has_failed = !is_successful(produced);
        let mut twins = Twins::default();
        if has_failed
            || attempts
                .iter()
                .any(|attempt| self.payloads.contains_key(&attempt.record.payload))
        {
            twins = self.find_twins(&attempts);
        }

        let mut stored = Vec::new();
        let mut stored_late = Vec::new();
        let mut failed = Vec::new();
        for attempt in attempts {
            let mut state = self.take_state(&attempt);
            state.has_twin |= twins.records.contains(&attempt.record);
            if state.first.record != attempt.record {
                state.has_twin |= twins.payloads.contains(&attempt.record.payload);
            }

            if attempt.offset().is_some() {
                let first_sent_us = state.first.sent_us();
                if first_sent_us < attempt.sent_us() && !state.may_be_stored && !state.has_twin {
                    stored_late.push((state.first.clone(), attempt.clone()));
                }
                if state.first.batch.origin.client != origin.client {
                    cases.add_gap(Kind::Reordered, RESENT_ELSEWHERE);
                }
                stored.push(StoredRecord {
                    attempt: attempt.clone(),
                    first_sent_us,
                });
            }
            if has_failed {
                state.may_be_stored |= produced.stored != Stored::No;
                state.latest = attempt;
                if state.needs_retry() {
                    cases.mark_exercised(Kind::Abandoned);
                }
                failed.push(state);
            }
        }

        self.check_order(&stored_late, cases);
        if has_failed {
            self.follow(origin, failed, cases);
        }
        self.recent.extend(stored);
        self.recent
            .drain(..self.recent.len().saturating_sub(RECENT_RECORDS_MAX));
    }

    /// Returns the records that occur twice in this batch, or that were acknowledged shortly before it.
    fn find_twins(&self, attempts: &[Attempt]) -> Twins {
        let mut twins = Twins::default();
        let Some(first) = attempts.first() else {
            return twins;
        };

        let mut records = HashSet::new();
        let mut payloads = HashSet::new();
        for attempt in attempts {
            if !records.insert(attempt.record) {
                twins.records.insert(attempt.record);
            }
            if !payloads.insert(attempt.record.payload) {
                twins.payloads.insert(attempt.record.payload);
            }
        }

        let mut batches = 0;
        for StoredRecord { attempt, .. } in self.recent.iter().rev() {
            if attempt.batch.error == Some(0)
                && attempt.sent_us() < first.sent_us()
                && payloads.contains(&attempt.record.payload)
            {
                twins.records.insert(attempt.record);
                twins.payloads.insert(attempt.record.payload);
            }
            batches += usize::from(attempt.index == 0);
            if batches == TWIN_BATCHES {
                break;
            }
        }
        twins
    }

    /// Removes and returns the record that this attempt retries, or returns the state of a new record.
    fn take_state(&mut self, attempt: &Attempt) -> Unacknowledged {
        let mut state = Unacknowledged {
            first: attempt.clone(),
            latest: attempt.clone(),
            may_be_stored: false,
            has_twin: false,
        };
        let Some(payload) = self.payloads.get_mut(&attempt.record.payload) else {
            return state;
        };

        payload.last_sent_us = payload.last_sent_us.max(attempt.sent_us());
        if let Some(state) = payload.records.values().next() {
            payload.is_sent_to_other_topic |= state.latest.batch.topic != attempt.batch.topic;
        }

        let mut key = (Rc::clone(&attempt.batch.partition), attempt.record);
        // A retry with a new timestamp or new headers is recognized if only one record can be its original.
        if payload.records.len() == 1
            && let Some((only_key, only)) = payload.records.iter().next()
            && only.latest.batch.partition == attempt.batch.partition
            && attempt.can_be_retry_of(&only.latest)
        {
            key = only_key.clone();
        }
        if let Some(known) = payload.records.remove(&key) {
            self.unacknowledged_count -= 1;
            state = known;
            state.has_twin |= !attempt.can_be_retry_of(&state.latest);
        }
        if payload.records.is_empty() {
            self.payloads.remove(&attempt.record.payload);
        }
        state
    }

    /// The stored records that were observed after this time, from the newest to the oldest.
    fn stored_since(&self, time_us: u64) -> impl Iterator<Item = &StoredRecord> {
        self.recent
            .iter()
            .rev()
            .take_while(move |stored| stored.attempt.batch.origin.answered_us >= time_us)
    }

    /// Takes the first and the successful attempt of records that one batch has stored for the first time.
    fn check_order(&self, retries: &[(Attempt, Attempt)], cases: &mut Cases) {
        let Some((oldest, retry)) = retries.iter().min_by_key(|(first, _)| first.sent_us()) else {
            return;
        };

        // Several producers may share a client id, and they promise no order among them. A connection has only one.
        let connections = [
            oldest.batch.origin.connection,
            retry.batch.origin.connection,
        ];
        let mut newest_by_key: HashMap<u64, &StoredRecord> = HashMap::new();
        for stored in self.stored_since(oldest.sent_us()) {
            let other = &stored.attempt;
            if let Some(key) = other.record.key
                && other.batch.partition == retry.batch.partition
                && connections.contains(&other.batch.origin.connection)
            {
                let newest = newest_by_key.entry(key).or_insert(stored);
                if stored.first_sent_us > newest.first_sent_us {
                    *newest = stored;
                }
            }
        }

        for (first, retry) in retries {
            let Some(key) = retry.record.key else {
                continue;
            };
            cases.mark_exercised(Kind::Reordered);
            let Some(later) = newest_by_key.get(&key) else {
                continue;
            };
            if later.first_sent_us > first.sent_us()
                && later.attempt.record.payload != retry.record.payload
                && later.attempt.offset() < retry.offset()
                && !retry.shares_sequence_with(first)
                && let Some(offset) = later.attempt.offset()
            {
                let detail = format!(
                    "{}, and before its retry a later record with the same key was stored at offset {offset}",
                    describe_failure(first.batch.error)
                );
                cases.add(
                    Kind::Reordered,
                    &first.batch.origin,
                    Some(retry.describe_record()),
                    detail,
                );
            }
        }
    }

    /// Keeps the records of a failed request until they are sent again.
    fn follow(&mut self, origin: &Origin, failed: Vec<Unacknowledged>, cases: &mut Cases) {
        // A client that times out retries on a new connection, possibly before the proxy sees the old one end.
        let mut early_retries = HashMap::new();
        for StoredRecord { attempt, .. } in self.stored_since(origin.requested_us) {
            if attempt.sent_us() > origin.requested_us {
                early_retries.insert(attempt.record.payload, attempt.clone());
            }
        }

        let superseded = self.stored_through_newer_connections(origin, &failed);
        for mut state in failed {
            state.may_be_stored |= superseded.contains(&state.latest.record.payload);
            let latest = &state.latest;
            let early_retry = early_retries.get(&latest.record.payload);
            if let Some(retry) = early_retry
                && retry.record == latest.record
                && retry.batch.partition == latest.batch.partition
                && retry.can_be_retry_of(latest)
            {
                continue;
            }

            if self.unacknowledged_count >= UNACKNOWLEDGED_MAX {
                for kind in [Kind::Abandoned, Kind::Reordered] {
                    cases.add_doubt(kind, "too many records were unacknowledged to follow them all; lower the rate or shorten the faults");
                }
                return;
            }

            let payload = self.payloads.entry(latest.record.payload).or_default();
            if let Some(retry) = early_retry {
                payload.last_sent_us = payload.last_sent_us.max(retry.sent_us());
                payload.is_sent_to_other_topic |= latest.batch.topic != retry.batch.topic;
            }
            let key = (Rc::clone(&latest.batch.partition), latest.record);
            if payload.records.insert(key, state).is_none() {
                self.unacknowledged_count += 1;
            }
        }
    }

    /// A request can wait unread in a muted connection until its client has given that connection up and retried on a
    /// new one. The original then seems to follow its retry. Returns the payloads that may have been stored that way.
    fn stored_through_newer_connections(
        &self,
        origin: &Origin,
        failed: &[Unacknowledged],
    ) -> HashSet<u64> {
        let mut payloads = HashSet::new();
        let Some(state) = failed.first() else {
            return payloads;
        };

        for StoredRecord { attempt, .. } in &self.recent {
            if attempt.batch.origin.connection > origin.connection
                && attempt.batch.partition == state.latest.batch.partition
            {
                payloads.insert(attempt.record.payload);
            }
        }
        payloads
    }

    /// The unacknowledged records whose key and value have not been sent again in any form.
    fn not_sent_again(&self) -> impl Iterator<Item = &Unacknowledged> {
        self.payloads.values().flat_map(|payload| {
            payload
                .records
                .values()
                .filter(move |state| payload.last_sent_us <= state.latest.sent_us())
        })
    }

    pub(super) fn awaits_retry(&self, now_us: u64) -> bool {
        self.not_sent_again().any(|state| {
            let age_us = now_us.saturating_sub(state.latest.batch.origin.answered_us);
            state.needs_retry() || age_us < OPTIONAL_RETRY_US
        })
    }

    /// A killed application cannot retry.
    pub(super) fn observe_restart(&mut self, cases: &mut Cases) {
        self.finish(&Deadline::Never, cases);
        *self = Writes::default();
    }

    /// Names what stays unknown about the refused records that came again, but not as a recognized retry.
    fn report_gaps(&self, cases: &mut Cases) {
        for payload in self.payloads.values() {
            let mut records = payload.records.values();
            if !records
                .any(|state| state.needs_retry() && payload.last_sent_us > state.latest.sent_us())
            {
                continue;
            }

            cases.add_gap(Kind::Reordered, RESENT_ELSEWHERE);
            if payload.is_sent_to_other_topic {
                cases.add_gap(Kind::Abandoned, "a refused record went to another topic, and is lost unless that is a dead-letter topic");
            }
        }
    }

    pub(super) fn finish(&self, deadline: &Deadline, cases: &mut Cases) {
        self.report_gaps(cases);

        let mut last_write_us = HashMap::new();
        for StoredRecord { attempt, .. } in &self.recent {
            last_write_us.insert(
                (&attempt.batch.origin.client, &attempt.batch.partition),
                attempt.sent_us(),
            );
        }

        let mut lost: Vec<&Attempt> = self
            .not_sent_again()
            .filter(|state| state.needs_retry())
            .map(|state| &state.latest)
            .collect();
        lost.sort_by_key(|attempt| (attempt.batch.origin.line, attempt.index));
        for attempt in lost {
            let origin = &attempt.batch.origin;
            let is_given_up = match *deadline {
                Deadline::Passed => true,
                Deadline::FailedBefore(time_us) => origin.requested_us <= time_us,
                Deadline::OvertakenBy(span_us) => last_write_us
                    .get(&(&origin.client, &attempt.batch.partition))
                    .is_some_and(|time_us| time_us.saturating_sub(origin.answered_us) >= span_us),
                Deadline::Never => {
                    cases.add_gap(
                        Kind::Abandoned,
                        "refused records had not been sent again when the application died or stalled",
                    );
                    return;
                }
            };

            if is_given_up {
                let detail = format!(
                    "{}, and the record was neither stored nor sent again",
                    describe_failure(attempt.batch.error)
                );
                attempt.report(Kind::Abandoned, detail, cases);
            } else if origin.rule.is_some() {
                cases.add_doubt(Kind::Abandoned, "refused records had not been sent again when the run ended, but recover_max was not over");
            }
        }
    }
}

/// Whether the client has no reason to send this batch again.
pub(super) fn is_successful(produced: &ProducedBatch) -> bool {
    produced.error == Some(0) || (produced.acks == 0 && produced.stored != Stored::No)
}

fn list_attempts(origin: &Origin, produced: &ProducedBatch) -> Vec<Attempt> {
    let producer = if produced.producer_id >= 0 {
        Some((produced.producer_id, produced.producer_epoch))
    } else {
        None
    };
    let batch = Rc::new(Batch {
        origin: origin.clone(),
        topic: produced.topic.clone(),
        partition: name_partition(&produced.topic, produced.partition).into(),
        producer,
        base_sequence: produced.base_sequence,
        stored: produced.stored,
        error: produced.error,
    });

    let records = produced.records.iter().enumerate();
    records
        .map(|(index, record)| Attempt {
            batch: Rc::clone(&batch),
            index,
            record: *record,
        })
        .collect()
}
