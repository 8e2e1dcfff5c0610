//! The events that wait to be written, and the counts of their repeats. Both are bounded.

use std::collections::HashMap;
use std::mem;

use super::{AuditFull, Event, Outcome, Record};

/// Events that may wait. Half of it is only for changes, so that strangers who fail to log in cannot block them.
pub(super) const CAPACITY: usize = 8192;
/// With this many different events in an interval, further failed logins are counted by address, without the name.
pub(super) const DISTINCT_LOGINS: usize = 256;
/// The same for denials and reads, which lose their resource.
const DISTINCT_EVENTS: usize = 2048;
/// From here on the address and the principal are left out too.
const DISTINCT_CALLERS: usize = 3072;

#[derive(Default)]
pub(super) struct Queue {
    records: Vec<Record>,
    /// Changes that are being made.
    reserved: usize,
    /// How often each event of this interval occurred after the first time.
    repeats: HashMap<(Event, Outcome), u64>,
    is_closed: bool,
}

impl Queue {
    /// Returns whether the record was queued; if not, it was counted as a repeat.
    pub(super) fn push(&mut self, mut record: Record) -> Result<bool, AuditFull> {
        let key = if record.outcome == Outcome::Succeeded {
            None
        } else {
            Some(self.fold_key(&mut record))
        };
        if let Some(count) = key.as_ref().and_then(|key| self.repeats.get_mut(key)) {
            *count += 1;
            return Ok(false);
        }
        if self.records.len().max(self.repeats.len()) >= CAPACITY / 2 {
            return Err(AuditFull);
        }

        self.repeats.extend(key.map(|key| (key, 0)));
        self.records.push(record);
        Ok(true)
    }

    pub(super) fn reserve(&mut self) -> Result<(), AuditFull> {
        if self.is_closed || self.records.len() + self.reserved >= CAPACITY {
            return Err(AuditFull);
        }
        self.reserved += 1;
        Ok(())
    }

    /// The size of a request bounds how far its records exceed the capacity. No change begins until they are taken.
    pub(super) fn push_reserved(&mut self, records: Vec<Record>) {
        self.reserved -= 1;
        self.records.extend(records);
    }

    /// Refuses further changes.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Whether it is closed and no change is still being made.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closed && self.reserved == 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn take_records(&mut self) -> Vec<Record> {
        mem::take(&mut self.records)
    }

    /// Ends an interval: returns one record for each event that was repeated in it.
    pub(super) fn take_repeats(&mut self, at_ms: i64) -> impl Iterator<Item = Record> + use<> {
        let repeats = mem::take(&mut self.repeats).into_iter();
        let repeats = repeats.filter(|(_, count)| *count > 0);
        repeats.map(move |((event, outcome), count)| Record {
            at_ms,
            event,
            outcome,
            count,
        })
    }

    /// What the repeats of a record have in common. Once there are many different events, a new one loses its details: a
    /// client that varies them could otherwise push the history out of the rotated files.
    fn fold_key(&self, record: &mut Record) -> (Event, Outcome) {
        let request_id = mem::take(&mut record.event.request_id);
        let mut key = (record.event.clone(), record.outcome);
        let is_login = record.outcome == Outcome::LoginFailed;
        let exceeds = |key: &(Event, Outcome), limit| {
            self.repeats.len() >= limit && !self.repeats.contains_key(key)
        };
        if exceeds(
            &key,
            if is_login {
                DISTINCT_LOGINS
            } else {
                DISTINCT_EVENTS
            },
        ) {
            (key.0.resource, key.0.detail) = (
                String::new(),
                "too many different events to list".to_owned(),
            );
            if is_login {
                key.0.principal.clear();
            }
            if exceeds(&key, DISTINCT_CALLERS) {
                (key.0.principal, key.0.address) = (String::new(), None);
            }
            record.event = key.0.clone();
        }

        record.event.request_id = request_id;
        key
    }
}
