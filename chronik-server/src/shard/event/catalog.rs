//! What events say about the cluster's metadata: this node's membership, and the catalog changes that the first shard
//! passes on to the others.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use chronik_core::catalog::{Catalog, Listeners, Outcome};
use chronik_core::feature::{FeatureDisabled, FeatureLevel};
use chronik_core::ids::{GroupUid, HistoryId, NodeId, ReplicaId};
use chronik_core::security::Founding;
use chronik_core::shard::Round;
use imbl::OrdMap;
use tokio::sync::oneshot;

use crate::deletion::CatalogState;
use crate::metadata::GroupStatus;
use crate::shard::replica::{Applied, MetadataState};
use crate::storage::DirectoryId;
use crate::telemetry::metrics::{Metrics, TopicPhase};

/// A node's identity in its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Membership {
    pub(crate) replica: ReplicaId,
    /// How the local metadata replica is bootstrapped, unless it already exists.
    pub(crate) meta: MetaBootstrap,
    /// The cluster id to use if this node bootstraps the cluster.
    pub(crate) cluster_id: String,
    /// The history id to use then. Each bootstrap voter has its own, and the first that is committed applies.
    pub(crate) history_id: HistoryId,
    /// The feature level to begin with if this node bootstraps the cluster.
    pub(crate) feature_level: FeatureLevel,
    /// The security state to begin with if this node bootstraps the cluster.
    pub(crate) founding: Founding,
    /// This node's Kafka listeners. It is not ready until the catalog has them.
    pub(crate) listeners: Listeners,
}

/// How a node becomes a member of the metadata group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MetaBootstrap {
    /// The nodes bootstrap a cluster together, each in its first incarnation.
    Founded {
        founders: Vec<NodeId>,
        /// Data directories of other nodes that were empty at the time: those nodes are bootstrap voters even if they
        /// arrive late.
        seen: Vec<(NodeId, DirectoryId)>,
    },
    /// The cluster exists, and its leader sends the current state.
    Joined,
}

/// One step that the first shard has taken with the metadata group. The other shards replay these steps in order.
#[derive(Clone, Debug)]
pub(crate) enum CatalogUpdate {
    /// The node starts from a snapshot with this catalog. The receiver creates its replicas from that snapshot, and
    /// then drops the sender, for which the first shard waits.
    Restore(Arc<CatalogCopy>, Arc<Membership>, SyncSender<()>),
    /// The node has become a member of a cluster, or has restarted as one.
    Joined(Arc<CatalogCopy>, Arc<Membership>),
    /// One metadata entry was applied. The copy is the catalog after that entry.
    Applied(Arc<CatalogCopy>, Arc<Applied>),
    /// A batch of [`CatalogUpdate::Applied`] has ended.
    Changed,
    /// A snapshot has replaced the catalog.
    Replaced(Arc<CatalogCopy>),
    /// A client has created partitions. The receiver holds on to the creation until its own new replicas have leaders.
    AwaitLeaders(Arc<TopicCreation>),
    /// The state of the metadata replica, and how far the catalog of the earlier updates is confirmed.
    State(MetadataState, CatalogState),
    /// The first shard has begun a checkpoint, whose catalog includes all updates before this one. The receiver must
    /// now contribute the states of its replicas.
    Checkpoint(Round),
}

/// The catalog, and the status of each of its groups.
#[derive(Debug)]
pub(crate) struct CatalogCopy {
    pub(crate) catalog: Catalog,
    pub(crate) statuses: OrdMap<GroupUid, Arc<GroupStatus>>,
}

/// A task on this node that waits for the outcome of its metadata proposal.
pub(crate) struct Caller {
    pub(crate) reply: oneshot::Sender<Outcome>,
    pub(crate) since: Instant,
}

/// The delayed response to a proposal that created topics or partitions.
///
/// A client expects to be able to produce to a topic as soon as it is created, so the response waits for the new
/// leaders. Every shard holds an `Arc` of this struct until its own new replicas have one. Dropping the last `Arc`
/// sends the response.
pub(crate) struct TopicCreation {
    pub(crate) groups: Vec<GroupUid>,
    pub(crate) response: Option<(Caller, Outcome)>,
    pub(crate) metrics: Arc<Metrics>,
}

impl TopicCreation {
    pub(crate) fn is_awaited(&self) -> bool {
        self.response
            .as_ref()
            .is_some_and(|(caller, _)| !caller.reply.is_closed())
    }
}

impl Drop for TopicCreation {
    fn drop(&mut self) {
        if let Some((caller, outcome)) = self.response.take()
            && !caller.reply.is_closed()
        {
            let phases = &self.metrics.catalog.topic_creation;
            phases.at(TopicPhase::Total).observe(caller.since.elapsed());
            let _ = caller.reply.send(outcome);
        }
    }
}

impl std::fmt::Debug for TopicCreation {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.groups.fmt(formatter)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("this node does not lead the metadata log")]
    NotLeader(Option<NodeId>),
    #[error("the change was not committed in time")]
    TimedOut,
    #[error("the node is shutting down")]
    Stopping,
    #[error("the disk is full")]
    DiskFull,
    #[error(transparent)]
    FeatureDisabled(#[from] FeatureDisabled),
    /// Why the metadata leader does not raise the feature level.
    #[error("{0}")]
    UpgradeBlocked(String),
}
