//! The transaction coordinator, with its state in `__transaction_state`.

mod driver;
mod handle;

use chronik_core::catalog::name;
use chronik_core::transaction_coordinator::{Config, Coordinator};

use super::runtime::{CoordinatorRuntime, InternalTopic, RuntimeOptions};
use crate::broker::Broker;
use driver::TransactionDriver;
pub use handle::TransactionHandle;

pub const TRANSACTIONS_TOPIC: &str = name::TRANSACTION_STATE;

/// Creates the handle and the runtime. No request is served until [`CoordinatorRuntime::run`] runs.
pub fn new_transactions(
    broker: Broker,
    config: Config,
    partitions: u32,
) -> (TransactionHandle, CoordinatorRuntime<Coordinator>) {
    let topic = InternalTopic {
        name: TRANSACTIONS_TOPIC,
        partitions,
        report_key_count: |metrics, ids| metrics.transaction.ids.set_len(ids),
    };
    let options = RuntimeOptions::default();
    let (handle, runtime) = CoordinatorRuntime::new(broker.clone(), topic, config, options);
    let runtime = runtime.with_driver(TransactionDriver::new(broker.clone()));
    (TransactionHandle::new(broker, handle), runtime)
}
