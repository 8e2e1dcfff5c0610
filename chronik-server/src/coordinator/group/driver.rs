//! Publishes how full the pools of the group coordinator are, and which groups that holds up.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use chronik_core::consumer_group::{Coordinator, Request};
use chronik_core::ids::GroupUid;

use crate::broker::Broker;
use crate::coordinator::runtime::{Call, Driver};
use crate::telemetry::metrics::Pool;

/// One log line names at most this many groups, each with at most this many characters.
const LOGGED_GROUPS: usize = 10;
const LOGGED_ID_CHARS: usize = 255;

pub(super) struct GroupDriver {
    broker: Broker,
    /// The groups that were stalled at the last report.
    stalled: Mutex<BTreeSet<String>>,
}

impl GroupDriver {
    pub(super) fn new(broker: Broker) -> Self {
        GroupDriver {
            broker,
            stalled: Mutex::default(),
        }
    }

    /// The heartbeats of these groups succeed, so their consumers cannot tell that partitions go unread.
    fn report_stalled_groups(&self, machines: &[&Coordinator]) {
        let mut stalled: BTreeSet<String> = BTreeSet::new();
        for machine in machines {
            for id in machine.stalled_groups() {
                stalled.insert(id.chars().take(LOGGED_ID_CHARS).collect());
            }
        }
        self.broker
            .metrics()
            .pool
            .stalled_groups
            .set_len(stalled.len());

        let mut reported = self.stalled.lock().unwrap_or_else(PoisonError::into_inner);
        let groups: Vec<&String> = stalled.difference(&reported).take(LOGGED_GROUPS).collect();
        if !groups.is_empty() {
            tracing::warn!(
                ?groups,
                "consumer groups get no assignment for new partitions, because their tenant has used up its share of `group.max_members_bytes`; stop its surplus consumers, or raise the limit"
            );
        }
        *reported = stalled;
    }
}

impl Driver<Coordinator> for GroupDriver {
    fn drive(
        &self,
        _group: GroupUid,
        _epoch: i32,
        _machine: &mut Coordinator,
    ) -> Vec<Call<Request>> {
        Vec::new()
    }

    fn report(&self, _now_ms: u64, machines: &[&Coordinator]) {
        let members = machines.iter().map(|machine| machine.members_usage());
        let offsets = machines.iter().map(|machine| machine.offsets_usage());
        let transactions = machines
            .iter()
            .map(|machine| machine.open_transactions_usage());

        let usage = &self.broker.metrics().pool.usage;
        usage.at(Pool::GroupMembers).set_fullest(members);
        usage.at(Pool::GroupOffsets).set_fullest(offsets);
        usage.at(Pool::OpenTransactions).set_fullest(transactions);

        self.report_stalled_groups(machines);
    }
}
