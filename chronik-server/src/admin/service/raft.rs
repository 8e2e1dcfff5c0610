//! The `Raft` service: the status and history of Raft groups, leadership transfers, membership changes and recovery.

mod membership;
mod recovery;

use std::sync::Arc;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, CheckCode, Code};
use chronik_core::catalog::{Destination, Precondition, Reassignment, ReassignmentPlan};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::plan::growth;
use tracing::{info, warn};

use super::placement::submit_reassignments;
use crate::admin::errors::{
    PROPOSE_TIMEOUT, blocked, catalog_error, check_cluster, overloaded, propose_error, unknown_node,
};
use crate::admin::fanout::{Fanout, reports_of};
use crate::admin::{health, history, names};
use crate::broker::Broker;
use crate::clock;
use crate::shard::ShardRouter;
use crate::shard::event::TransferError;

/// Maximum number of leader changes in one response; the request may set a lower limit.
const MAX_CHANGES: usize = 1000;

pub(in crate::admin) struct RaftService {
    fanout: Arc<Fanout>,
    broker: Broker,
    shard: ShardRouter,
}

/// Parameters shared by step-down and leadership transfer.
struct TransferParams<'a> {
    group: &'a str,
    /// `None` lets the leader choose.
    to: Option<NodeId>,
    expect: Option<&'a Expect>,
    dry_run: bool,
    request_id: &'a str,
}

impl RaftService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, shard: ShardRouter) -> Self {
        RaftService {
            fanout,
            broker,
            shard,
        }
    }

    pub(in crate::admin) async fn status(
        &self,
        request: RaftStatusRequest,
    ) -> Result<RaftStatus, AdminError> {
        let view = self.broker.view();
        let only = names::find_optional_group(&view.catalog, &request.group)?;
        let responses = self.fanout.collect_reports().await?;
        let reports = reports_of(&responses);
        let mut groups = health::assess_groups(&names::assignments(&view.catalog), &reports, None);
        let min_isr = self.broker.settings().min_insync_replicas;
        health::apply_min_insync_replicas(&mut groups, &view.catalog, min_isr);
        let is_shown = |group: &RaftGroup| match only {
            Some(only) => group.group_id == only.0,
            None => request.all || !group.problems.is_empty(),
        };

        Ok(RaftStatus {
            cluster_id: view.catalog.cluster_id.to_string(),
            queried_node: self.fanout.local_id().0,
            ..health::raft_status(groups, &reports, is_shown)
        })
    }

    pub(in crate::admin) async fn history(
        &self,
        request: RaftHistoryRequest,
    ) -> Result<RaftHistory, AdminError> {
        let view = self.broker.view();
        let only = names::find_optional_group(&view.catalog, &request.group)?;
        let since = match request.within_ms {
            0 => 0,
            within => clock::wall_ms().unsigned_abs().saturating_sub(within),
        };
        let limit = match request.limit {
            0 => MAX_CHANGES,
            limit => MAX_CHANGES.min(limit as usize),
        };
        let mut changes = self.history_local().await?.changes;
        let mut unreachable_nodes = Vec::new();

        for (node, response) in self.fanout.broadcast(request).await? {
            match response.result {
                Ok(history) => changes.extend(history.changes),
                Err(_) => unreachable_nodes.push(node.0),
            }
        }

        changes.retain(|change| {
            change.at_ms >= since && only.is_none_or(|group| change.group_id == group.0)
        });
        let mut changes = history::merge(changes);
        changes.drain(..changes.len().saturating_sub(limit));

        let assignments = names::assignments(&view.catalog);
        for change in &mut changes {
            change.group = match assignments.get(&GroupUid(change.group_id)) {
                Some(assignment) => assignment.name.clone(),
                // The partition has been deleted.
                None => change.group_id.to_string(),
            };
        }

        Ok(RaftHistory {
            cluster_id: view.catalog.cluster_id.to_string(),
            queried_node: self.fanout.local_id().0,
            unreachable_nodes,
            changes,
        })
    }

    pub(super) async fn history_local(&self) -> Result<RaftHistory, AdminError> {
        let changes = self.shard.history().await.ok_or_else(overloaded)?;
        Ok(RaftHistory {
            changes: changes
                .iter()
                .map(|change| history::to_proto(self.fanout.local_id(), change))
                .collect(),
            ..RaftHistory::default()
        })
    }

    pub(in crate::admin) async fn step_down(
        &self,
        request: StepDownRequest,
    ) -> Result<Transfer, AdminError> {
        let local = || self.step_down_local(&request);
        self.fanout
            .run_on_leader(&request.group, &request, local)
            .await
    }

    pub(super) async fn step_down_local(
        &self,
        request: &StepDownRequest,
    ) -> Result<Transfer, AdminError> {
        let params = TransferParams {
            group: &request.group,
            to: None,
            expect: request.expect.as_ref(),
            dry_run: request.dry_run,
            request_id: &request.request_id,
        };
        self.transfer_leadership(params).await
    }

    pub(in crate::admin) async fn transfer(
        &self,
        request: TransferRequest,
    ) -> Result<Transfer, AdminError> {
        let local = || self.transfer_local(&request);
        self.fanout
            .run_on_leader(&request.group, &request, local)
            .await
    }

    pub(super) async fn transfer_local(
        &self,
        request: &TransferRequest,
    ) -> Result<Transfer, AdminError> {
        let params = TransferParams {
            group: &request.group,
            to: Some(NodeId(request.to)),
            expect: request.expect.as_ref(),
            dry_run: request.dry_run,
            request_id: &request.request_id,
        };
        self.transfer_leadership(params).await
    }

    pub(super) fn hold_local(&self, request: &LeaderHoldRequest) -> LeaderHold {
        self.shard.pin_leader(GroupUid(request.group_id));
        LeaderHold {}
    }

    pub(in crate::admin) async fn change_member(
        &self,
        request: ChangeMemberRequest,
    ) -> Result<MemberChange, AdminError> {
        let view = self.broker.view();
        let catalog = &view.catalog;
        check_cluster(catalog, request.expect.as_ref())?;
        let node = NodeId(request.node_id);
        let change = membership::parse_change(&request.change)?;
        if !catalog.nodes.contains_key(&node) {
            return Err(unknown_node(node));
        }

        let group = names::find_group(catalog, &request.group)?;
        let members = membership::current_members(catalog, group, &request.group)?;
        let voters = membership::voters_after(&members, node, change)?;
        if group == GroupUid::META {
            let target = growth::target_replicas(catalog, self.broker.settings().metadata_replicas);
            membership::check_metadata_voters(change, voters.len(), target)?;
        }

        let liveness = self.fanout.liveness().await?;
        let is_alive = |node| {
            !liveness
                .iter()
                .any(|peer| peer.node == node && !peer.is_alive)
        };
        let before = membership::quorum(&members.voters, is_alive);
        let after = membership::quorum(&voters, is_alive);
        membership::check_quorum(&members.name, &after)?;

        let mut operation_id = None;
        if !request.dry_run {
            if group == GroupUid::META {
                let result = self.broker.reassignments().set_meta_voters(
                    members.voters,
                    voters,
                    PROPOSE_TIMEOUT,
                );
                result
                    .await
                    .map_err(propose_error)?
                    .map_err(catalog_error)?;
            } else {
                operation_id = Some(self.set_replicas(&members.name, voters).await?);
            }
            info!(request = request.request_id, partition = members.name, %node, change = request.change, "membership change started by an operator");
        }

        Ok(MemberChange {
            group_id: group.0,
            group: members.name,
            node_id: node.0,
            change: request.change,
            before: Some(before),
            after: Some(after),
            operation_id,
            dry_run: request.dry_run,
        })
    }

    pub(in crate::admin) async fn recover(
        &self,
        request: RecoverRequest,
    ) -> Result<Recovery, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;

        let responses = self.fanout.collect_reports().await?;
        let plans = recovery::plan(&view, &reports_of(&responses), &request.partitions)?;
        let partitions: Vec<_> = plans.iter().map(recovery::to_proto).collect();
        if !request.dry_run && partitions != request.accepted {
            let message = "the replicas are not in the state whose losses were accepted";
            let hint = "chronikctl partition recover --all --dry-run";
            return Err(AdminError::new(Code::Stale, message).hint(hint));
        }

        if !request.dry_run && !plans.is_empty() {
            let recoveries = plans.iter().map(|plan| plan.recovery).collect();
            let reassignments = self.broker.reassignments();
            let result = reassignments.recover(recoveries, PROPOSE_TIMEOUT).await;
            result.map_err(propose_error)?.map_err(catalog_error)?;
            warn!(
                request = request.request_id,
                partitions = plans.len(),
                "an operator recovered partitions that had lost their majority; records may be lost"
            );
        }

        Ok(Recovery {
            partitions,
            dry_run: request.dry_run,
        })
    }

    async fn set_replicas(&self, name: &str, replicas: Vec<NodeId>) -> Result<u64, AdminError> {
        let view = self.broker.view();
        let (topic, partition, current) = names::find_partition(&view.catalog, name)?;
        let order = ReassignmentPlan {
            moves: vec![Reassignment {
                topic: topic.id,
                partition,
                to: Destination::Nodes(replicas),
                expected: Precondition::At(current.replicas.clone()),
            }],
            ..ReassignmentPlan::default()
        };
        submit_reassignments(&self.broker, order).await
    }

    async fn transfer_leadership(
        &self,
        params: TransferParams<'_>,
    ) -> Result<Transfer, AdminError> {
        let view = self.broker.view();
        let group = names::find_group(&view.catalog, params.group)?;
        let name = names::group_name(&view.catalog, group);
        check_cluster(&view.catalog, params.expect)?;

        let term = params.expect.and_then(|expect| expect.term);
        let planned = self.shard.transfer_leadership(group, params.to, term, true);
        let planned = planned.await.ok_or_else(overloaded)?;
        let mut plan = planned.map_err(|error| self.transfer_error(&name, &error))?;
        if view.catalog.is_in_maintenance(plan.to) {
            let message = format!(
                "node {} is in maintenance, and would hand the leadership back",
                plan.to
            );
            return Err(blocked("MAINTENANCE", message)
                .hint(format!("chronikctl node maintenance stop {}", plan.to)));
        }

        if !params.dry_run {
            // Without a hold, the preferred leader would get leadership back at once. If the request fails, that is the
            // only consequence.
            let hold = LeaderHoldRequest { group_id: group.0 };
            _ = self.fanout.forward(plan.to, hold).await;
            let started = self
                .shard
                .transfer_leadership(group, Some(plan.to), term, false);
            let started = started.await.ok_or_else(overloaded)?;
            plan = started.map_err(|error| self.transfer_error(&name, &error))?;
            info!(request = params.request_id, partition = %name, to = %plan.to, "leadership transfer started by an operator");
        }

        Ok(Transfer {
            group_id: group.0,
            group: name,
            from: self.fanout.local_id().0,
            to: plan.to.0,
            term: plan.term,
            lag_entries: plan.lag_entries,
            voters: plan.voters as u64,
            voters_alive: plan.voters_alive as u64,
            dry_run: params.dry_run,
        })
    }

    fn transfer_error(&self, name: &str, error: &TransferError) -> AdminError {
        let status = format!("chronikctl raft status {name}");
        let blocked = |check| blocked(check, error);
        let not_leader = |leader| {
            let message = format!(
                "node {} is not the leader of {name}",
                self.fanout.local_id()
            );
            self.fanout.not_leader(name, leader, message)
        };

        match error {
            // A node without a replica returns the same error as a follower.
            TransferError::Unknown => not_leader(None),
            TransferError::NotLeader(leader) => not_leader(*leader),
            TransferError::Stale { .. } => {
                AdminError::new(Code::Stale, error.to_string()).hint(status)
            }
            TransferError::AlreadyLeader(_) => blocked("ALREADY_LEADER").hint(status),
            TransferError::NotAVoter(_) => blocked("NOT_A_VOTER").hint(status),
            TransferError::Unreachable(_) => {
                blocked("TARGET_UNREACHABLE").hint("chronikctl node list")
            }
            TransferError::Lagging { .. } => blocked("TARGET_LAGGING")
                .hint("wait until it has caught up, or choose another node"),
            TransferError::Damaged(_) => blocked("TARGET_DAMAGED").hint("chronikctl doctor"),
            TransferError::Incomplete(_) => {
                blocked("TARGET_INCOMPLETE").hint("chronikctl wait caught-up")
            }
            TransferError::NoOtherVoter => {
                blocked(CheckCode::WouldLoseQuorum.name()).hint("chronikctl node list")
            }
            TransferError::InProgress => blocked("OPERATION_RUNNING").hint(status),
        }
    }
}
