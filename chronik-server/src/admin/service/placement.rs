//! The `Placement` service: plans, starts and controls partition reassignments, and balances leaders.
//!
//! The catalog stores reassignments, so they continue without a client watching. Those submitted together are an
//! operation, whose id is the catalog version that added them.

mod plan;
mod progress;
mod revert;

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::placement::{Survey, parse_goal};
use chronik_admin::v1::{self, *};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{Catalog, Command, Destination, DrainMark, ReassignmentPlan};
use chronik_core::ids::NodeId;
use chronik_core::plan::rebalance::Goal;
use chronik_core::throttle::MIN_REASSIGNMENT_RATE;
use tracing::info;

use crate::admin::errors::{
    PROPOSE_TIMEOUT, blocked, catalog_error, check_cluster, propose_error, validate,
};
use crate::admin::fanout::{Fanout, reports_of};
use crate::admin::names;
use crate::broker::{Broker, ProposeError};
use crate::clock;
use crate::config::AutoRebalance;

pub(super) use plan::measure_layout;

/// Default timeout for the leadership transfers of `BalanceLeaders`.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Upper limit on that timeout, because admin connections have a limited lifetime.
const MAX_BALANCE_TIMEOUT: Duration = Duration::from_secs(50);

pub(in crate::admin) struct PlacementService {
    fanout: Arc<Fanout>,
    broker: Broker,
    auto_rebalance: AutoRebalance,
}

impl PlacementService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, auto_rebalance: AutoRebalance) -> Self {
        PlacementService {
            fanout,
            broker,
            auto_rebalance,
        }
    }

    pub(in crate::admin) async fn plan(
        &self,
        request: PlanRequest,
    ) -> Result<PlacementPlan, AdminError> {
        let goal = parse_goal(&request)?;
        let topic = request.topic.clone();
        let plan = self
            .run_planner(goal, move |catalog, survey| {
                plan::compute(catalog, survey, goal, topic.as_deref())
            })
            .await?;

        Ok(PlacementPlan {
            goal: request.goal,
            node_id: request.node_id,
            replication_factor: request.replication_factor,
            topic: request.topic,
            ..plan
        })
    }

    pub(in crate::admin) async fn plan_traffic(
        &self,
        request: TrafficPlanRequest,
    ) -> Result<PlacementPlan, AdminError> {
        self.run_planner(Goal::Traffic, move |_, survey| {
            survey.plan_traffic(&request)
        })
        .await
    }

    async fn run_planner(
        &self,
        goal: Goal,
        compute: impl FnOnce(&Catalog, Survey) -> Result<PlacementPlan, AdminError> + Send + 'static,
    ) -> Result<PlacementPlan, AdminError> {
        let view = self.broker.view();
        let liveness = self.fanout.liveness().await?;
        let local = self.fanout.local_id();
        let missing = view.nodes_missing_their_volume();
        let is_alive = move |node: NodeId| {
            let is_running = node == local
                || liveness
                    .iter()
                    .any(|peer| peer.node == node && peer.is_alive);
            is_running && !missing.contains(&node)
        };

        let mut survey = plan::survey(&view.catalog, goal, is_alive);
        survey.unknown_sizes = measure_layout(&self.fanout, &mut survey.layout).await?;
        survey.layout.keeps_leader_counts = self.auto_rebalance != AutoRebalance::Off;

        // Several plans at once must not keep the admin API from answering.
        let computed = tokio::task::spawn_blocking(move || {
            compute(&view.catalog, survey).map(|plan| PlacementPlan {
                cluster_id: view.catalog.cluster_id.to_string(),
                catalog_version: view.catalog.version,
                throttle_bytes_per_second: view.catalog.throttle,
                ..plan
            })
        });
        computed
            .await
            .map_err(|error| AdminError::new(Code::Internal, error.to_string()))?
    }

    pub(in crate::admin) async fn apply(
        &self,
        request: ApplyRequest,
    ) -> Result<Operation, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        plan::check_current(&view.catalog, &request.reassignments)?;
        let throttle = request.throttle.map(|limit| limit.bytes_per_second);
        check_throttle(throttle.flatten())?;
        if request.reassignments.is_empty() && request.mark.is_none() {
            let message = "the request contains no reassignments";
            return Err(AdminError::new(Code::InvalidArgument, message));
        }

        let mark = request.mark.map(|mark| DrainMark {
            node: NodeId(mark.node_id),
            is_drained: mark.drained,
        });
        let order = ReassignmentPlan {
            moves: plan::to_catalog(&view.catalog, &request.reassignments)?,
            mark,
            throttle,
        };

        let partitions = request.reassignments.len() as u64;
        if request.dry_run {
            validate(&view.catalog, Command::Reassign(order))?;
            return Ok(Operation {
                partitions,
                ..Operation::default()
            });
        }

        let operation = submit_reassignments(&self.broker, order).await?;
        info!(
            request = request.request_id,
            operation,
            partitions,
            ?mark,
            ?throttle,
            "reassignment started by an operator"
        );
        match operation {
            0 => Ok(Operation::default()),
            operation => self.find_operation(operation).await,
        }
    }

    pub(in crate::admin) async fn operations(
        &self,
        request: OperationsRequest,
    ) -> Result<OperationList, AdminError> {
        let responses = self.fanout.collect_reports().await?;
        let reports = reports_of(&responses);
        let view = self.broker.view();
        let catalog = &view.catalog;
        let operations = progress::operations(catalog, request.operation_id, &reports);
        if let (Some(id), true) = (request.operation_id, operations.is_empty()) {
            return Err(unknown_operation(id));
        }

        Ok(OperationList {
            cluster_id: catalog.cluster_id.to_string(),
            catalog_version: catalog.version,
            operations,
            throttle_bytes_per_second: catalog.throttle,
            senders: progress::senders(&reports),
        })
    }

    pub(in crate::admin) async fn throttle(
        &self,
        request: ThrottleRequest,
    ) -> Result<Throttle, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        let limit = request.bytes_per_second;
        check_throttle(limit)?;

        let expected = request.expected.map(|limit| limit.bytes_per_second);
        let mut catalog_version = view.catalog.version;
        if request.dry_run {
            validate(&view.catalog, Command::SetThrottle { limit, expected })?;
        } else {
            let result = self
                .broker
                .reassignments()
                .set_throttle(limit, expected, PROPOSE_TIMEOUT)
                .await;
            result.map_err(propose_error)?.map_err(catalog_error)?;
            info!(
                request = request.request_id,
                bytes_per_second = limit,
                "reassignment throttle changed by an operator"
            );
            catalog_version = self.broker.view().catalog.version;
        }

        Ok(Throttle {
            previous_bytes_per_second: view.catalog.throttle,
            bytes_per_second: limit,
            dry_run: request.dry_run,
            catalog_version,
        })
    }

    pub(in crate::admin) async fn pause(
        &self,
        request: OperationRequest,
    ) -> Result<Operation, AdminError> {
        self.set_paused(request, true).await
    }

    pub(in crate::admin) async fn resume(
        &self,
        request: OperationRequest,
    ) -> Result<Operation, AdminError> {
        self.set_paused(request, false).await
    }

    /// Reverts the unfinished reassignments of an operation.
    pub(in crate::admin) async fn cancel(
        &self,
        request: OperationRequest,
    ) -> Result<Operation, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        let id = request.operation_id;
        let running = self.find_running_operation(id).await?;
        if request.dry_run {
            return Ok(running);
        }

        let order = ReassignmentPlan {
            moves: revert::redirect(
                &view.catalog,
                id,
                &running.reassignments,
                &Destination::Cancel,
            )?,
            ..ReassignmentPlan::default()
        };
        let operation = submit_reassignments(&self.broker, order).await?;
        info!(
            request = request.request_id,
            cancelled = id,
            operation,
            "reassignment cancelled by an operator"
        );
        self.find_operation(operation).await
    }

    /// Reverts all reassignments of an operation, finished or not. A node that gets a replica back is no longer
    /// drained.
    pub(in crate::admin) async fn rollback(
        &self,
        request: OperationRequest,
    ) -> Result<Operation, AdminError> {
        let view = self.broker.view();
        let catalog = &view.catalog;
        check_cluster(catalog, request.expect.as_ref())?;
        let id = request.operation_id;
        let reassignments = revert::plan_rollback(catalog, id)?;
        let mark = revert::node_to_undrain(catalog, &reassignments)?;
        let order = ReassignmentPlan {
            moves: revert::redirect(catalog, id, &reassignments, &Destination::Rollback)?,
            mark,
            ..ReassignmentPlan::default()
        };
        validate(catalog, Command::Reassign(order.clone()))?;

        let mark = mark.map(|mark| v1::DrainMark {
            node_id: mark.node.0,
            drained: mark.is_drained,
        });
        if request.dry_run {
            return Ok(Operation {
                partitions: reassignments.len() as u64,
                reassignments,
                mark,
                ..Operation::default()
            });
        }

        let operation = submit_reassignments(&self.broker, order).await?;
        info!(
            request = request.request_id,
            rolled_back = id,
            operation,
            ?mark,
            "reassignment rolled back by an operator"
        );
        Ok(Operation {
            mark,
            ..self.find_operation(operation).await?
        })
    }

    pub(in crate::admin) async fn verify(
        &self,
        request: VerifyRequest,
    ) -> Result<Verification, AdminError> {
        let view = self.broker.view();
        let checks = request.reassignments.iter();
        let checks = checks.map(|planned| plan::verify(&view.catalog, planned));
        Ok(Verification {
            cluster_id: view.catalog.cluster_id.to_string(),
            catalog_version: view.catalog.version,
            reassignments: checks.collect::<Result<_, AdminError>>()?,
        })
    }

    pub(in crate::admin) async fn set_maintenance(
        &self,
        request: MaintenanceRequest,
    ) -> Result<MaintenanceChanged, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        let node = NodeId(request.node_id);
        let since_ms = if request.in_maintenance {
            Some(clock::wall_ms())
        } else {
            None
        };

        if request.dry_run {
            validate(&view.catalog, Command::SetMaintenance { node, since_ms })?;
        } else {
            let result = self
                .broker
                .reassignments()
                .set_maintenance(node, since_ms, PROPOSE_TIMEOUT)
                .await;
            result.map_err(propose_error)?.map_err(catalog_error)?;

            let action = if request.in_maintenance {
                "started"
            } else {
                "ended"
            };
            info!(request = request.request_id, %node, "maintenance {action} by an operator");
        }

        Ok(MaintenanceChanged {
            node_id: node.0,
            in_maintenance: request.in_maintenance,
            dry_run: request.dry_run,
            catalog_version: self.broker.view().catalog.version,
        })
    }

    pub(in crate::admin) async fn remove_node(
        &self,
        request: RemoveNodeRequest,
    ) -> Result<NodeRemoved, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        let node = NodeId(request.node_id);
        let reassignments = self.broker.reassignments();
        let mut planned_voters = Vec::new();
        if request.dry_run {
            let voters = reassignments.check_removal(node).await;
            planned_voters = names::raw_ids(&voters.map_err(catalog_error)?);
        } else {
            match reassignments.remove_node(node, PROPOSE_TIMEOUT).await {
                Ok(outcome) => outcome.map_err(catalog_error)?,
                Err(ProposeError::TimedOut) => return Err(unfinished_removal(node)),
                Err(error) => return Err(propose_error(error)),
            }
            info!(request = request.request_id, %node, "node removed from the cluster by an operator");
        }

        Ok(NodeRemoved {
            node_id: node.0,
            dry_run: request.dry_run,
            planned_voters,
        })
    }

    pub(in crate::admin) async fn balance_leaders(
        &self,
        request: BalanceLeadersRequest,
    ) -> Result<LeadersBalanced, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        let mut transfers = Vec::new();
        let mut eligible = Vec::new();
        for (name, partition) in names::partitions(&view.catalog) {
            let leader = view.leader(partition.group).node;
            let preferred = partition.replicas.first().copied();
            let Some(preferred) = preferred.filter(|preferred| leader != Some(*preferred)) else {
                continue;
            };

            let mut transfer = LeaderTransfer {
                group: name,
                from: leader.map(|leader| leader.0),
                to: preferred.0,
                reason: String::new(),
            };

            if view.catalog.is_in_maintenance(preferred) {
                transfer.reason = "the preferred leader is in maintenance".to_owned();
            } else if view.is_in_sync(partition.group, preferred) {
                eligible.push((partition.group, preferred));
            } else {
                transfer.reason = "the preferred leader is not in sync".to_owned();
            }
            transfers.push((partition.group, transfer));
        }

        if !request.dry_run {
            let timeout = match request.within_ms {
                0 => BALANCE_TIMEOUT,
                ms => Duration::from_millis(ms).min(MAX_BALANCE_TIMEOUT),
            };
            info!(
                request = request.request_id,
                partitions = eligible.len(),
                "preferred leader election started by an operator"
            );
            let timed_out = self.broker.leadership().transfer(eligible, timeout).await;
            for (group, transfer) in &mut transfers {
                if timed_out.contains(group) {
                    transfer.reason = "the leadership transfer timed out".to_owned();
                }
            }
        }

        let transfers = transfers.into_iter().map(|(_, transfer)| transfer);
        let (transferred, not_transferred) =
            transfers.partition(|transfer| transfer.reason.is_empty());
        Ok(LeadersBalanced {
            transferred,
            not_transferred,
            dry_run: request.dry_run,
        })
    }

    async fn set_paused(
        &self,
        request: OperationRequest,
        is_paused: bool,
    ) -> Result<Operation, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        let id = request.operation_id;
        let running = self.find_running_operation(id).await?;
        if request.dry_run {
            return Ok(running);
        }

        let result = self
            .broker
            .reassignments()
            .set_paused(id, is_paused, PROPOSE_TIMEOUT)
            .await;
        result.map_err(propose_error)?.map_err(catalog_error)?;

        let action = if is_paused { "paused" } else { "resumed" };
        info!(
            request = request.request_id,
            operation = id,
            "reassignment {action} by an operator"
        );
        self.find_operation(id).await
    }

    async fn find_operation(&self, id: u64) -> Result<Operation, AdminError> {
        let request = OperationsRequest {
            operation_id: Some(id),
        };
        let mut operations = self.operations(request).await?.operations;
        operations.pop().ok_or_else(|| unknown_operation(id))
    }

    /// Returns the operation if it has unfinished reassignments.
    async fn find_running_operation(&self, id: u64) -> Result<Operation, AdminError> {
        let operation = self.find_operation(id).await?;
        if operation.reassignments.is_empty() {
            let message = format!("operation {id} has already completed");
            return Err(blocked("OPERATION_COMPLETE", message)
                .hint(format!("chronikctl rebalance status {id}")));
        }
        Ok(operation)
    }
}

/// Submits reassignments as one proposal. Returns the operation id, or zero if there are none.
pub(super) async fn submit_reassignments(
    broker: &Broker,
    order: ReassignmentPlan,
) -> Result<u64, AdminError> {
    let last = order.moves.last().map(|last| last.partition as usize);
    let result = broker
        .reassignments()
        .start_plan(order, PROPOSE_TIMEOUT)
        .await;
    let topics = result.map_err(propose_error)?.map_err(catalog_error)?;
    let (Some(topic), Some(number)) = (topics.last(), last) else {
        return Ok(0);
    };
    Ok(topic.partitions[number].reassigned_at)
}

/// A rate near zero is rejected, since that would be a pause.
fn check_throttle(bytes_per_second: Option<u64>) -> Result<(), AdminError> {
    match bytes_per_second {
        Some(rate) if rate < MIN_REASSIGNMENT_RATE => {
            let message = format!(
                "a throttle of {rate} bytes per second is below the minimum of {MIN_REASSIGNMENT_RATE}"
            );
            Err(AdminError::new(Code::InvalidArgument, message).hint("chronikctl rebalance pause"))
        }
        _ => Ok(()),
    }
}

fn unfinished_removal(node: NodeId) -> AdminError {
    let message = format!(
        "node {node} is not removed yet, and the metadata log may still need its vote; it may also still lose that vote later. Do not stop it if it runs, and bring back the voters that are down or stalled. Then repeat the command, or keep the node with `chronikctl node undrain {node}`"
    );
    AdminError::new(Code::Deadline, message).hint("chronikctl raft status meta")
}

fn unknown_operation(id: u64) -> AdminError {
    let message = format!(
        "there is no operation {id}, or all its partitions have been reassigned again since"
    );
    AdminError::new(Code::NotFound, message).hint("chronikctl rebalance status")
}
