//! The domain layer between the Kafka listener and the Raft shell: partitions, topics and the operations on them.
//!
//! Nothing here knows a Kafka version or error code, and only `raft/` touches a Raft group. A [`Broker`] is a cheap
//! handle; clone it freely.

mod append;
mod elect;
mod fetch;
mod incarnations;
mod moves;
mod offsets;
mod proposals;
mod quorum;
mod topics;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use chronik_core::catalog::Topic;
use chronik_core::ids::{NodeId, TopicId};
use tokio::sync::watch;

pub use crate::metadata::{Leader, View};
pub use crate::shard::event::{
    AppendError, Appended, Bounds, Description, GroupError, Hint, KeptState, OffsetQuery,
    ProposeError, ReadError, ReadPartition, Source, TrimError,
};
pub use append::{Appends, PendingAppend, all_replicas, check_batch_size};
pub use chronik_core::partition::Acks;
pub use chronik_wal::ReadSession;
pub use fetch::{FetchLimits, Fetched};
pub use offsets::{BatchFound, EpochEnd};
pub use topics::{AddPartitionsError, CreateTopicError, MIN_INSYNC_REPLICAS, TopicSpec};

use crate::peer::Peers;
use crate::shard::ShardRouter;
use crate::telemetry::metrics::Metrics;

/// Broker settings, fixed at startup.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    /// The address advertised to clients.
    pub kafka_address: (String, u16),
    /// Differs on every start of the process.
    pub boot: u64,
    /// The other nodes that the configuration names.
    pub peers: Vec<NodeId>,
    pub auto_create_topics: bool,
    pub default_partitions: u32,
    pub default_replication_factor: u32,
    pub raise_replication_factor: bool,
    pub min_insync_replicas: u32,
    pub offsets_partitions: u32,
    pub max_partitions: u32,
}

#[derive(Clone)]
pub struct Broker {
    settings: Arc<Settings>,
    shard: ShardRouter,
    peers: Peers,
    /// The number of the next proposal.
    proposals: Arc<AtomicU64>,
    view: watch::Receiver<Arc<View>>,
    leader_changes: watch::Receiver<u64>,
    reader: chronik_wal::Reader,
    metrics: Arc<Metrics>,
}

impl Broker {
    pub(crate) fn new(
        settings: Settings,
        shard: ShardRouter,
        peers: Peers,
        view: watch::Receiver<Arc<View>>,
        leader_changes: watch::Receiver<u64>,
        reader: chronik_wal::Reader,
        metrics: Arc<Metrics>,
    ) -> Broker {
        Broker {
            settings: Arc::new(settings),
            shard,
            peers,
            // Proposal 0 bootstraps the cluster.
            proposals: Arc::new(AtomicU64::new(1)),
            view,
            leader_changes,
            reader,
            metrics,
        }
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The state of the cluster as this node knows it now.
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Returns a receiver that is notified when a group on this node changes leader.
    pub fn leader_changes(&self) -> watch::Receiver<u64> {
        self.leader_changes.clone()
    }

    /// Returns a receiver that is notified when the catalog or the set of groups changes.
    pub fn view_changes(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.view.borrow().catalog.topic(name).cloned()
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<Arc<Topic>> {
        self.view.borrow().catalog.topic_by_id(id).cloned()
    }
}
