//! Replica reassignment, and the removal of nodes.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::zones::Zoning;
use chronik_core::catalog::{
    CatalogError, Command, Destination, DrainMark, Outcome, PartitionRecovery, Reassignment,
    ReassignmentPlan, Topic, TopicOutcome,
};
use chronik_core::ids::{NodeId, TopicId};
use chronik_core::plan::membership::plan_voters_without;
use tokio::time::Instant;

use super::{MetadataWatch, Proposals, ProposeError, View};
use crate::clock;
use crate::peer::{Peers, SuspectReason};
use crate::shard::ShardRouter;

/// Changes which nodes host replicas.
#[derive(Clone)]
pub struct Reassignments {
    node: NodeId,
    shard: ShardRouter,
    metadata: MetadataWatch,
    proposals: Proposals,
    peers: Peers,
}

impl Reassignments {
    pub(super) fn new(
        node: NodeId,
        shard: ShardRouter,
        metadata: MetadataWatch,
        proposals: Proposals,
        peers: Peers,
    ) -> Self {
        Reassignments {
            node,
            shard,
            metadata,
            proposals,
            peers,
        }
    }

    /// Reassigns these partitions; each has its own result. Success means that the reassignment has started, and
    /// carries the updated topic.
    pub async fn start(
        &self,
        moves: Vec<Reassignment>,
        timeout: Duration,
    ) -> Result<Vec<Result<Arc<Topic>, CatalogError>>, ProposeError> {
        if moves.is_empty() {
            return Ok(Vec::new());
        }

        let count = moves.len();
        let plan = ReassignmentPlan {
            moves,
            ..ReassignmentPlan::default()
        };
        match self.propose_plan(plan, timeout).await? {
            Ok(outcomes) => Ok(outcomes.into_iter().map(result).collect()),
            // The reassignments were one plan, so all are rejected.
            Err(error) => Ok(vec![Err(error); count]),
        }
    }

    /// Starts all reassignments of a plan, or none.
    pub async fn start_plan(
        &self,
        plan: ReassignmentPlan,
        timeout: Duration,
    ) -> Result<Result<Vec<Arc<Topic>>, CatalogError>, ProposeError> {
        let outcomes = self.propose_plan(plan, timeout).await?;
        Ok(outcomes.and_then(|outcomes| outcomes.into_iter().map(result).collect()))
    }

    /// Sets the bytes per second that each node may send to replicas being reassigned, or removes the limit.
    pub async fn set_throttle(
        &self,
        limit: Option<u64>,
        expected: Option<Option<u64>>,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let command = Command::SetThrottle { limit, expected };
        self.proposals.propose_plain(command, timeout).await
    }

    /// Pauses or resumes the reassignments of an operation.
    pub async fn set_paused(
        &self,
        operation: u64,
        is_paused: bool,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let command = Command::PauseReassignments {
            operation,
            is_paused,
        };
        self.proposals.propose_plain(command, timeout).await
    }

    /// Starts a node's maintenance at this time, or ends it.
    pub async fn set_maintenance(
        &self,
        node: NodeId,
        since_ms: Option<i64>,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let command = Command::SetMaintenance { node, since_ms };
        self.proposals.propose_plain(command, timeout).await
    }

    async fn propose_plan(
        &self,
        plan: ReassignmentPlan,
        timeout: Duration,
    ) -> Result<Result<Vec<TopicOutcome>, CatalogError>, ProposeError> {
        if let Err(error) = check_volumes(&self.metadata.view(), &plan.moves) {
            return Ok(Err(error));
        }

        match self
            .proposals
            .propose(Command::Reassign(plan), timeout)
            .await?
        {
            Outcome::Topics(outcomes) => Ok(Ok(outcomes)),
            Outcome::Rejected(error) => Ok(Err(error)),
            other => unreachable!("unexpected result for moves: {other:?}"),
        }
    }

    /// Sets the observers and the election order of a topic's partitions. A rejection means that the topic is gone.
    pub async fn set_zoning(
        &self,
        topic: TopicId,
        changes: Vec<Zoning>,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        let command = Command::SetZoning { topic, changes };
        self.proposals.propose(command, timeout).await.map(drop)
    }

    /// Sets the voters of the metadata group, provided that the current voters are `present`.
    pub async fn set_meta_voters(
        &self,
        present: Vec<NodeId>,
        wanted: Vec<NodeId>,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let command = Command::SetMetaVoters { present, wanted };
        self.proposals.propose_plain(command, timeout).await
    }

    /// Continues each of these partitions from one replica, and discards the others.
    pub async fn recover(
        &self,
        partitions: Vec<PartitionRecovery>,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let at_ms = clock::wall_ms();
        let command = Command::RecoverPartitions { at_ms, partitions };
        Ok(match self.proposals.propose(command, timeout).await? {
            Outcome::Rejected(error) => Err(error),
            _ => Ok(()),
        })
    }

    /// Checks that [`Reassignments::remove_node`] would begin now, and returns the metadata voters that it would leave.
    pub async fn check_removal(&self, node: NodeId) -> Result<Vec<NodeId>, CatalogError> {
        let view = self.metadata.view();
        self.plan_voters_for_removal(&view, node).await
    }

    async fn plan_voters_for_removal(
        &self,
        view: &View,
        node: NodeId,
    ) -> Result<Vec<NodeId>, CatalogError> {
        let inspection = self.shard.inspect().await;
        let is_own_disk_working =
            inspection.is_some_and(|own| !own.is_disk_stalled && !own.is_disk_full);

        // A node with a stalled disk is reachable, but acknowledges no entry.
        let is_live = |other: NodeId| {
            if other == self.node {
                return is_own_disk_working;
            }
            !view.unreachable.contains_key(&other)
                && self.peers.suspicion(other) != Some(SuspectReason::Stalled)
        };
        plan_voters_without(&view.catalog, node, is_live)
    }

    /// Permanently removes a node that no longer hosts any replica.
    ///
    /// A voter of the metadata log loses its vote first, and the metadata leader accepts the removal only when Raft has
    /// completed that change. After a timeout the node is still a member, and calling this again continues its removal.
    pub async fn remove_node(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let deadline = Instant::now() + timeout;
        let view = self.metadata.view();
        let wanted = match self.plan_voters_for_removal(&view, node).await {
            Ok(wanted) => wanted,
            Err(error) => return Ok(Err(error)),
        };

        let present = view.catalog.meta_voters.clone();
        if wanted != present {
            // Automatic growth would give the vote back to a node that is not drained.
            let drain = ReassignmentPlan {
                mark: Some(DrainMark {
                    node,
                    is_drained: true,
                }),
                ..ReassignmentPlan::default()
            };
            if let Err(error) = self.propose_plan(drain, time_until(deadline)).await? {
                return Ok(Err(error));
            }
            if let Err(error) = self
                .set_meta_voters(present, wanted, time_until(deadline))
                .await?
            {
                return Ok(Err(error));
            }
        }

        self.proposals
            .propose_plain(Command::RemoveNode(node), time_until(deadline))
            .await
    }
}

/// Refuses to add a replica to a node that runs without its volume.
fn check_volumes(view: &View, moves: &[Reassignment]) -> Result<(), CatalogError> {
    let missing = view.nodes_missing_their_volume();
    for reassignment in moves {
        let Destination::Nodes(targets) = &reassignment.to else {
            continue;
        };
        let Some(topic) = view.catalog.topic_by_id(reassignment.topic) else {
            continue;
        };
        let Some(partition) = topic.partitions.get(reassignment.partition as usize) else {
            continue;
        };

        for node in targets {
            if missing.contains(node) && !partition.replicas.contains(node) {
                return Err(CatalogError::VolumeMissing(*node));
            }
        }
    }
    Ok(())
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn result(outcome: TopicOutcome) -> Result<Arc<Topic>, CatalogError> {
    match outcome {
        TopicOutcome::Reassigned(topic) => Ok(topic),
        TopicOutcome::Rejected(error) => Err(error),
        other => unreachable!("unexpected result for move: {other:?}"),
    }
}
