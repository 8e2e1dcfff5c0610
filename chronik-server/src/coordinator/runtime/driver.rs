//! The hook for a state machine that needs more than appends and responses.

use std::pin::Pin;

use chronik_core::coordinator::StateMachine;
use chronik_core::ids::GroupUid;

/// Work that ends within a bound. Its result goes to the partition as a request, whose response is dropped.
pub(crate) type Call<Request> = Pin<Box<dyn Future<Output = Request> + Send>>;

pub(crate) trait Driver<M: StateMachine>: Send {
    /// Starts what a state machine has asked for. Runs after every event, with the partition's leader epoch.
    fn drive(&self, group: GroupUid, epoch: i32, machine: &mut M) -> Vec<Call<M::Request>>;

    /// Publishes metrics about all state machines of this node, at least once a second.
    fn report(&self, now_ms: u64, machines: &[&M]);
}
