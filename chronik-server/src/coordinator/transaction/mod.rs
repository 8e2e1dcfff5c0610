//! The transaction coordinator, with its state in `__transaction_state`.

mod driver;
mod handle;

use chronik_core::catalog::name;
use chronik_core::ids::GroupUid;
use chronik_core::tier::backup::Commit;
use chronik_core::transaction_coordinator::{Config, Coordinator};

use super::runtime::{self, CoordinatorRuntime, InternalTopic, LoadError, RuntimeOptions};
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

/// Reads from the local replica of a partition which committed transactions may still lack markers.
pub(crate) async fn list_commits(
    broker: &Broker,
    group: GroupUid,
) -> Result<Vec<Commit>, LoadError> {
    let image = runtime::read_local_image::<Coordinator>(broker, TRANSACTIONS_TOPIC, group, None);
    Ok(image.await?.list_commits())
}
