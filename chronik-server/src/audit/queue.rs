//! The events that wait to be written: a pool in which each principal has a share. No event is ever evicted from it.

use std::mem;

use chronik_core::pool::{Ledger, PoolUsage, Tenant};

use super::repeats::Repeats;
use super::{AuditFull, Record};

/// The changes that may wait or be in progress. Beyond it, an account is admitted only below an equal share of this.
pub(super) const CAPACITY: usize = 8192;

#[derive(Default)]
pub(super) struct Queue {
    records: Vec<Record>,
    /// The places of each account: its requests in `in_progress`, and its records that were not folded. Folded records
    /// need no place, because their number in an interval is bounded, and only the writer ends an interval.
    places: Ledger,
    /// The requests that are making changes.
    in_progress: Ledger,
    user_repeats: Repeats,
    /// Clients that have not logged in have a table of their own, because one of them may have many addresses.
    stranger_repeats: Repeats,
    is_closed: bool,
}

impl Queue {
    /// Returns whether the record was queued; if not, it was counted as a repeat.
    pub(super) fn push(&mut self, record: Record) -> Result<bool, AuditFull> {
        if !record.is_folded() {
            self.check_share(&record.account())?;
        }
        Ok(self.enqueue(record))
    }

    pub(super) fn reserve(&mut self, account: &Tenant) -> Result<(), AuditFull> {
        if self.is_closed {
            return Err(AuditFull);
        }
        self.check_share(account)?;

        self.places.charge(account, 1);
        self.in_progress.charge(account, 1);
        Ok(())
    }

    /// The size of a request bounds how far its records exceed the account's share. The account begins no further
    /// change until they are taken.
    pub(super) fn push_reserved(&mut self, account: &Tenant, records: Vec<Record>) {
        self.places.release(account, 1);
        self.in_progress.release(account, 1);
        for record in records {
            self.enqueue(record);
        }
    }

    /// Refuses further changes.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Whether it is closed and no change is still being made.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closed && self.in_progress.total() == 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn usage(&self) -> PoolUsage {
        self.places.usage(CAPACITY)
    }

    pub(super) fn take_records(&mut self) -> Vec<Record> {
        self.places = self.in_progress.clone();
        mem::take(&mut self.records)
    }

    /// Ends an interval: returns one record for each event that was repeated in it.
    pub(super) fn take_repeats(&mut self, at_ms: i64) -> impl Iterator<Item = Record> + use<> {
        let of_users = mem::take(&mut self.user_repeats).into_records(at_ms);
        let of_strangers = mem::take(&mut self.stranger_repeats).into_records(at_ms);
        of_users.chain(of_strangers)
    }

    /// Unlike in other pools, a share does not depend on what the others leave: one request with many changes can
    /// exceed the whole capacity, and that must not refuse the changes of other accounts.
    fn check_share(&self, account: &Tenant) -> Result<(), AuditFull> {
        if self.places.total() < CAPACITY {
            return Ok(());
        }

        let equal_share = CAPACITY / (self.places.tenant_count() + 1);
        if self.places.held_by(account) < equal_share {
            Ok(())
        } else {
            Err(AuditFull)
        }
    }

    fn enqueue(&mut self, record: Record) -> bool {
        if !record.is_folded() {
            self.places.charge(&record.account(), 1);
            self.records.push(record);
            return true;
        }

        let repeats = if record.is_authenticated() {
            &mut self.user_repeats
        } else {
            &mut self.stranger_repeats
        };
        let Some(first) = repeats.fold(record) else {
            return false;
        };
        self.records.push(first);
        true
    }
}
