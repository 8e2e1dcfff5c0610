//! Replica reassignment and node removal, each as one proposal.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::zones::Zoning;
use chronik_core::catalog::{
    CatalogError, Command, Outcome, PartitionRecovery, Reassignment, ReassignmentPlan, Topic,
    TopicOutcome,
};
use chronik_core::ids::{NodeId, TopicId};

use super::{Proposals, ProposeError};
use crate::clock;

/// Changes which nodes host replicas.
#[derive(Clone)]
pub struct Reassignments {
    proposals: Proposals,
}

impl Reassignments {
    pub(super) fn new(proposals: Proposals) -> Self {
        Reassignments { proposals }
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

    async fn propose_plan(
        &self,
        plan: ReassignmentPlan,
        timeout: Duration,
    ) -> Result<Result<Vec<TopicOutcome>, CatalogError>, ProposeError> {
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

    /// Permanently removes a node that no longer hosts any replica.
    pub async fn remove_node(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        self.proposals
            .propose_plain(Command::RemoveNode(node), timeout)
            .await
    }
}

fn result(outcome: TopicOutcome) -> Result<Arc<Topic>, CatalogError> {
    match outcome {
        TopicOutcome::Reassigned(topic) => Ok(topic),
        TopicOutcome::Rejected(error) => Err(error),
        other => unreachable!("unexpected result for move: {other:?}"),
    }
}
