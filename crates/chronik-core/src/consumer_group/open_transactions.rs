//! Shares the open transactions of a partition of `__consumer_offsets` among the tenants.
//!
//! Every partition has a limit on open transactions, and all tenants commit their offsets to this one.

use std::collections::BTreeMap;

use crate::partition::MAX_OPEN;
use crate::pool::{Ledger, PoolUsage, Tenant};

#[derive(Debug, Default)]
pub(super) struct OpenTransactions {
    by_producer: BTreeMap<i64, Holder>,
    ledger: Ledger,
}

#[derive(Debug)]
struct Holder {
    tenant: Tenant,
    /// Whether the log has a record of the transaction, so that only a marker ends it.
    is_written: bool,
}

impl OpenTransactions {
    pub(super) fn usage(&self) -> PoolUsage {
        self.ledger.usage(MAX_OPEN)
    }

    pub(super) fn admits(&self, producer_id: i64, tenant: &Tenant) -> bool {
        self.by_producer.contains_key(&producer_id) || self.ledger.room_for(tenant, MAX_OPEN) > 0
    }

    pub(super) fn start_append(&mut self, producer_id: i64, tenant: &Tenant) {
        if self.by_producer.contains_key(&producer_id) {
            return;
        }

        self.ledger.charge(tenant, 1);
        let holder = Holder {
            tenant: tenant.clone(),
            is_written: false,
        };
        self.by_producer.insert(producer_id, holder);
    }

    pub(super) fn finish_append(&mut self, producer_id: i64, is_written: bool) {
        let Some(holder) = self.by_producer.get_mut(&producer_id) else {
            return;
        };

        holder.is_written |= is_written;
        if !holder.is_written {
            self.end(producer_id);
        }
    }

    pub(super) fn end(&mut self, producer_id: i64) {
        if let Some(holder) = self.by_producer.remove(&producer_id) {
            self.ledger.release(&holder.tenant, 1);
        }
    }
}
