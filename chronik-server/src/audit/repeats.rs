//! Counts the repeats of events that change nothing, so that a client cannot cause a line with every request.
//!
//! A client could still vary the names in its requests. Each account therefore gets a limited number of different events
//! in an interval, and its further ones are only counted. That leaves the events of other accounts as they are.

use std::collections::HashMap;
use std::mem;

use chronik_core::pool::Tenant;

use super::{Event, Outcome, Record};

/// The different events of one account and outcome that are listed in an interval, if they were refused or failed.
pub(super) const LISTED_REFUSALS: usize = 256;
/// The same for allowed events, of which an honest client has one for each topic or address.
const LISTED_ALLOWED: usize = 2048;
/// When the table is half full, only accounts with fewer events than this get further ones listed.
const LISTED_WHEN_CROWDED: usize = 16;
/// With this many different events, new ones are counted without their account.
pub(super) const TABLE_ENTRIES: usize = 8192;

/// The events of one interval.
#[derive(Default)]
pub(super) struct Repeats {
    /// How often each event occurred after the first time.
    counts: HashMap<(Event, Outcome), u64>,
    /// How many of those events each account has.
    listed: HashMap<(Tenant, Outcome), usize>,
}

impl Repeats {
    /// Returns the line to write now, or none if the event was counted as a repeat.
    pub(super) fn fold(&mut self, mut record: Record) -> Option<Record> {
        let request_id = mem::take(&mut record.event.request_id);
        if self.count_repeat(&record) {
            return None;
        }

        let account = (record.account(), record.outcome);
        let listed = self.listed.get(&account).copied().unwrap_or(0);
        if listed < self.max_listed(record.outcome) {
            self.listed.insert(account, listed + 1);
        } else {
            record.event = summarize(&record);
            if self.count_repeat(&record) {
                return None;
            }
        }

        if self.counts.len() >= TABLE_ENTRIES {
            record.event = unlisted_event();
            if self.count_repeat(&record) {
                return None;
            }
        }

        self.counts
            .insert((record.event.clone(), record.outcome), 0);
        record.event.request_id = request_id;
        Some(record)
    }

    /// Ends the interval: returns one record for each event that was repeated in it.
    pub(super) fn into_records(self, at_ms: i64) -> impl Iterator<Item = Record> {
        self.counts.into_iter().filter(|(_, count)| *count > 0).map(
            move |((event, outcome), count)| Record {
                at_ms,
                event,
                outcome,
                count,
            },
        )
    }

    /// Returns false if the event is new in this interval.
    fn count_repeat(&mut self, record: &Record) -> bool {
        let Some(count) = self.counts.get_mut(&(record.event.clone(), record.outcome)) else {
            return false;
        };
        *count += 1;
        true
    }

    fn max_listed(&self, outcome: Outcome) -> usize {
        if self.counts.len() >= TABLE_ENTRIES {
            return 0;
        }
        if self.counts.len() >= TABLE_ENTRIES / 2 {
            return LISTED_WHEN_CROWDED;
        }

        match outcome {
            Outcome::Allowed | Outcome::WouldDeny | Outcome::LoginSucceeded => LISTED_ALLOWED,
            _ => LISTED_REFUSALS,
        }
    }
}

/// Returns an event that names only the account. Even the action is left out, because a caller of the admin port can
/// vary it with the path.
fn summarize(record: &Record) -> Event {
    let mut event = unlisted_event();
    if record.is_authenticated() {
        event.principal.clone_from(&record.event.principal);
    } else {
        event.address = record.event.address;
    }
    event
}

fn unlisted_event() -> Event {
    Event::new("(various)", "").detail("too many different events to list")
}
