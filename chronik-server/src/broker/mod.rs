//! The domain layer between the Kafka listener and the shards: partitions, topics and the operations on them.
//!
//! Nothing here knows a Kafka version or error code, and only `shard/` touches a Raft group. A [`Broker`] is a cheap
//! handle to its parts, each of which owns the handles that it needs.

mod append;
mod cuts;
mod fetch;
mod incarnations;
mod leadership;
mod metadata_watch;
mod offsets;
mod ownership;
mod peer_probes;
mod positions;
mod proposals;
mod reassignments;
mod remote_reads;
mod repair_source;
mod security;
mod tier;
mod topics;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::Topic;
use chronik_core::ids::NodeId;
use tokio::sync::watch;

pub use crate::metadata::{Leader, View};
pub(crate) use crate::shard::SessionMarks;
pub use crate::shard::event::{
    Description, KeptState, OffsetQuery, ProducerState, ProposeError, ReadError, Source,
};
pub use crate::shard::request::{
    AppendError, Appended, Bounds, GroupError, Hint, NO_MARKER, ReadPartition, TrimError,
};
pub use crate::shard::{ProducerLimit, UploadState};
pub use append::{Appends, PendingAppend, check_batch_size};
pub use chronik_core::partition::Acks;
pub use chronik_wal::ReadSession;
pub(crate) use cuts::{Collected, CutLease, Cuts, LocalCut};
pub(crate) use fetch::FetchAttempt;
pub use fetch::{FetchLimits, Fetched, Fetcher};
pub use incarnations::Incarnations;
pub use leadership::Leadership;
use metadata_watch::MetadataWatch;
pub use offsets::{BatchFound, EpochEnd, Offsets};
pub(crate) use ownership::Ownership;
pub use proposals::Proposals;
pub use reassignments::Reassignments;
pub(crate) use remote_reads::RemoteReads;
pub(crate) use repair_source::{RepairSource, VERIFY_BYTES};
pub use security::{SecurityChangeError, SecurityChanges, new_salt_key};
pub use tier::Tier;
pub use topics::{AddPartitionsError, CreateTopicError, TopicSpec, Topics};
pub(crate) use topics::{is_avoided, new_topic_id};
pub use transactions::TransactionCalls;
pub(crate) use transactions::{TransactionCall, TransactionQueue};

use crate::deletion::DeletionGuard;
use crate::peer::Peers;
use crate::shard::ShardRouter;

use crate::telemetry::metrics::Metrics;

/// Broker settings, fixed at startup.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    /// Differs on every start of the process.
    pub boot: u64,
    pub auto_create_topics: bool,
    pub default_partitions: u32,
    /// None follows the number of nodes; see [`Topics::default_replication_factor`].
    pub default_replication_factor: Option<u32>,
    /// The limit to which the metadata log and the internal topics grow.
    pub metadata_replicas: usize,
    pub raise_replication_factor: bool,
    /// For topics without `min.insync.replicas`. None means a majority of each partition's replicas.
    pub min_insync_replicas: Option<u32>,
    pub offsets_partitions: u32,
    /// The defaults of the group configs.
    pub consumer_session_timeout: Duration,
    pub consumer_heartbeat_interval: Duration,
    pub max_partitions: u32,
    /// The bucket is in this node's data directory.
    pub has_private_bucket: bool,
    /// The node finds its cluster through `cluster.join` or DNS.
    pub uses_seeds: bool,
    /// The advertised address of this node's admin API.
    pub admin_address: String,
}

#[derive(Clone)]
pub struct Broker {
    settings: Arc<Settings>,
    shard: ShardRouter,
    metadata: MetadataWatch,
    deletion_guard: Arc<DeletionGuard>,
    metrics: Arc<Metrics>,
    fetcher: Fetcher,
    offsets: Offsets,
    topics: Topics,
    proposals: Proposals,
    reassignments: Reassignments,
    leadership: Leadership,
    incarnations: Incarnations,
    repair_source: RepairSource,
    tier: Tier,
    cuts: Cuts,
    ownership: Ownership,
    transactions: TransactionCalls,
}

impl Broker {
    /// Also returns the queue of [`Broker::transactions`].
    pub(crate) fn new(
        settings: Settings,
        shard: ShardRouter,
        peers: Peers,
        view: watch::Receiver<Arc<View>>,
        leader_changes: watch::Receiver<u64>,
        (reader, remote): (chronik_wal::Reader, RemoteReads),
        metrics: Arc<Metrics>,
    ) -> (Broker, TransactionQueue) {
        let node = settings.node;
        let settings = Arc::new(settings);
        let deletion_guard = view.borrow().deletion_guard.clone();
        let metadata = MetadataWatch::new(view, leader_changes);
        let repair_source = RepairSource::new(shard.clone(), reader.clone());
        let fetcher = Fetcher::new(shard.clone(), reader, remote.clone(), metrics.clone());

        let proposals = Proposals::new(
            settings.clone(),
            shard.clone(),
            peers.clone(),
            metadata.clone(),
            metrics.clone(),
        );

        let leadership = Leadership::new(node, shard.clone(), peers.clone(), metadata.clone());
        let (transactions, transaction_queue) = TransactionCalls::new();
        let cuts = Cuts::new(node, shard.clone(), peers.clone());
        let broker = Broker {
            ownership: Ownership::new(remote.bucket().clone(), proposals.clone(), metadata.clone()),
            offsets: Offsets::new(shard.clone(), fetcher.clone(), remote, cuts.clone()),
            tier: Tier::new(shard.clone()),
            cuts,
            topics: Topics::new(
                settings.clone(),
                metadata.clone(),
                proposals.clone(),
                metrics.clone(),
            ),
            reassignments: Reassignments::new(
                node,
                shard.clone(),
                metadata.clone(),
                proposals.clone(),
                peers.clone(),
            ),
            incarnations: Incarnations::new(
                node,
                shard.clone(),
                peers,
                metadata.clone(),
                leadership.clone(),
                proposals.clone(),
            ),
            settings,
            shard,
            metadata,
            deletion_guard,
            metrics,
            fetcher,
            proposals,
            leadership,
            repair_source,
            transactions,
        };
        (broker, transaction_queue)
    }

    /// Submits a request's batches immediately and in order: the order of calls is the order in the log.
    pub fn append(&self, appends: Appends) {
        self.shard.append(appends.into_batches());
    }

    pub(crate) fn shard_count(&self) -> usize {
        self.shard.count()
    }

    /// The rate to which producers must be slowed while moves to cold files cannot keep up.
    pub fn producer_limit(&self) -> ProducerLimit {
        self.shard.producer_limit()
    }

    pub fn fetcher(&self) -> &Fetcher {
        &self.fetcher
    }

    pub fn offsets(&self) -> &Offsets {
        &self.offsets
    }

    pub fn topics(&self) -> &Topics {
        &self.topics
    }

    pub fn proposals(&self) -> &Proposals {
        &self.proposals
    }

    pub fn reassignments(&self) -> &Reassignments {
        &self.reassignments
    }

    /// Returns the operations that change users, ACLs, roles and quotas. Each waits at most `timeout`.
    pub fn security(&self, timeout: Duration) -> SecurityChanges<'_> {
        SecurityChanges::new(&self.proposals, &self.metadata, timeout)
    }

    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    pub fn incarnations(&self) -> &Incarnations {
        &self.incarnations
    }

    pub(crate) fn repair_source(&self) -> &RepairSource {
        &self.repair_source
    }

    pub fn tier(&self) -> &Tier {
        &self.tier
    }

    pub(crate) fn cuts(&self) -> &Cuts {
        &self.cuts
    }

    pub(crate) fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    pub fn transactions(&self) -> &TransactionCalls {
        &self.transactions
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Work that deletes on this node's own authority must get a permit from this first.
    pub(crate) fn deletion_guard(&self) -> &Arc<DeletionGuard> {
        &self.deletion_guard
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The state of the cluster as this node knows it now.
    pub fn view(&self) -> Arc<View> {
        self.metadata.view()
    }

    /// Waits until [`View::is_caught_up`]. Returns false if the node stops first.
    pub async fn await_caught_up(&self) -> bool {
        let mut changes = self.view_changes();
        changes.wait_for(|view| view.is_caught_up).await.is_ok()
    }

    /// Returns a receiver that is notified when a group on this node changes leader.
    pub fn leader_changes(&self) -> watch::Receiver<u64> {
        self.metadata.leader_changes()
    }

    /// Returns a receiver that is notified when the catalog or the set of groups changes.
    pub fn view_changes(&self) -> watch::Receiver<Arc<View>> {
        self.metadata.view_changes()
    }

    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.metadata.topic(name)
    }
}
