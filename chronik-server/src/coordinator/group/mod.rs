//! The consumer group coordinator, with its state in `__consumer_offsets`.

mod driver;
mod handle;

use chronik_core::catalog::name;
use chronik_core::consumer_group::{Config, Coordinator, Image};
use chronik_core::ids::GroupUid;

use super::runtime::{
    self, CoordinatorRuntime, InternalTopic, LoadError, ReplayEnd, RuntimeOptions,
};
use crate::broker::Broker;
use driver::GroupDriver;
pub use handle::CoordinatorHandle;

pub const OFFSETS_TOPIC: &str = name::CONSUMER_OFFSETS;

/// The group coordinator's configuration, fixed at startup.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub groups: Config,
    pub runtime: RuntimeOptions,
}

/// Creates the handle and the runtime. No request is served until [`CoordinatorRuntime::run`] runs.
pub fn new(
    broker: Broker,
    options: Options,
) -> (CoordinatorHandle, CoordinatorRuntime<Coordinator>) {
    let topic = InternalTopic {
        name: OFFSETS_TOPIC,
        partitions: broker.settings().offsets_partitions,
        report_key_count: |metrics, groups| metrics.catalog.consumer_groups.set_len(groups),
    };
    let (handle, runtime) =
        CoordinatorRuntime::new(broker.clone(), topic, options.groups, options.runtime);
    let runtime = runtime.with_driver(GroupDriver::new(broker.clone()));
    (CoordinatorHandle::new(handle, broker), runtime)
}

/// Reads a partition's consumer groups from the local replica, whether or not it is the leader.
pub(crate) async fn image(broker: &Broker, group: GroupUid) -> Result<Image, LoadError> {
    runtime::read_local_image::<Coordinator>(broker, OFFSETS_TOPIC, group, None).await
}

/// Like [`image`], for an earlier state.
pub(crate) async fn image_until(
    broker: &Broker,
    group: GroupUid,
    end: ReplayEnd,
) -> Result<Image, LoadError> {
    runtime::read_local_image::<Coordinator>(broker, OFFSETS_TOPIC, group, Some(end)).await
}
