//! Publishes how full the pools of the group coordinator are.

use chronik_core::consumer_group::{Coordinator, Request};
use chronik_core::ids::GroupUid;

use crate::broker::Broker;
use crate::coordinator::runtime::{Call, Driver};
use crate::telemetry::metrics::Pool;

pub(super) struct GroupDriver {
    broker: Broker,
}

impl GroupDriver {
    pub(super) fn new(broker: Broker) -> Self {
        GroupDriver { broker }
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

        let usage = &self.broker.metrics().pool.usage;
        usage.at(Pool::GroupMembers).set_fullest(members);
        usage.at(Pool::GroupOffsets).set_fullest(offsets);
    }
}
