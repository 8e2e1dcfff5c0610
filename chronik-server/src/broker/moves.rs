//! Replica reassignment and node removal, each as one proposal.

use std::sync::Arc;
use std::time::Duration;

use chronik_core::catalog::{
    CatalogError, Command, Outcome, Reassignment, ReassignmentPlan, Topic, TopicOutcome,
};
use chronik_core::ids::NodeId;

use super::{Broker, ProposeError};

impl Broker {
    /// Reassigns these partitions; each has its own result. Success means that the reassignment has started, and
    /// carries the updated topic.
    pub async fn move_replicas(
        &self,
        moves: Vec<Reassignment>,
        timeout: Duration,
    ) -> Result<Vec<Result<Arc<Topic>, CatalogError>>, ProposeError> {
        if moves.is_empty() {
            return Ok(Vec::new());
        }
        let count = moves.len();
        let order = ReassignmentPlan {
            moves,
            ..ReassignmentPlan::default()
        };
        match self.order(order, timeout).await? {
            Ok(outcomes) => Ok(outcomes.into_iter().map(result).collect()),
            // The reassignments were one plan, so all are rejected.
            Err(refused) => Ok(vec![Err(refused); count]),
        }
    }

    /// Starts all reassignments of a plan, or none.
    pub async fn carry_out(
        &self,
        order: ReassignmentPlan,
        timeout: Duration,
    ) -> Result<Result<Vec<Arc<Topic>>, CatalogError>, ProposeError> {
        let ordered = self.order(order, timeout).await?;
        Ok(ordered.and_then(|outcomes| outcomes.into_iter().map(result).collect()))
    }

    /// Sets the bytes per second that each node may send to replicas being reassigned, or removes the limit.
    pub async fn throttle_moves(
        &self,
        limit: Option<u64>,
        expected: Option<Option<u64>>,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let command = Command::SetThrottle { limit, expected };
        self.propose_plain(command, timeout).await
    }

    /// Pauses or resumes the reassignments of an operation.
    pub async fn pause_moves(
        &self,
        operation: u64,
        is_paused: bool,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let command = Command::PauseReassignments {
            operation,
            is_paused,
        };
        self.propose_plain(command, timeout).await
    }

    async fn order(
        &self,
        order: ReassignmentPlan,
        timeout: Duration,
    ) -> Result<Result<Vec<TopicOutcome>, CatalogError>, ProposeError> {
        match self.propose(Command::Reassign(order), timeout).await? {
            Outcome::Topics(outcomes) => Ok(Ok(outcomes)),
            Outcome::Rejected(refused) => Ok(Err(refused)),
            other => unreachable!("moves were proposed, not {other:?}"),
        }
    }

    /// Sets the voters of the metadata group, provided that the current voters are `present`.
    pub async fn set_meta_voters(
        &self,
        present: Vec<NodeId>,
        wanted: Vec<NodeId>,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        let command = Command::SetMetaVoters { present, wanted };
        self.propose_plain(command, timeout).await
    }

    /// Permanently removes a node that no longer hosts any replica.
    pub async fn remove_node(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Result<(), CatalogError>, ProposeError> {
        self.propose_plain(Command::RemoveNode(node), timeout).await
    }
}

fn result(outcome: TopicOutcome) -> Result<Arc<Topic>, CatalogError> {
    match outcome {
        TopicOutcome::Reassigned(topic) => Ok(topic),
        TopicOutcome::Rejected(refused) => Err(refused),
        other => unreachable!("a move was proposed, not {other:?}"),
    }
}
