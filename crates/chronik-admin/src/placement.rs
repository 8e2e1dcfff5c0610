//! Applies the planner to the API's messages. The server plans for Chronik with it, and `chronikctl` for other brokers.

use std::collections::BTreeMap;

use chronik_analysis::placement::{self, Change, Goal, Layout, PlanError};

use crate::v1::{NodeAssignment, PlacementPlan, PlanRequest, Reassignment, TrafficPlanRequest};
use crate::{AdminError, Code};

/// The name of the goal that has a request of its own.
pub const TRAFFIC: &str = "traffic";

/// The same limit as for `cluster.default_replication_factor`.
const MAX_REPLICATION_FACTOR: u32 = 15;
/// No partition takes more bytes per second. The bound keeps the planner's sums from overflowing.
const MAX_TRAFFIC: u64 = 1 << 36;

/// A cluster as it was found, from which a plan is computed.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub layout: Layout,
    /// `TOPIC/PARTITION` for the id of each partition of the layout.
    pub names: BTreeMap<u64, String>,
    /// All nodes with their racks and states. The plan fills in their figures.
    pub nodes: Vec<NodeAssignment>,
    /// The number of partitions whose size is unknown.
    pub unknown_sizes: u64,
}

impl Survey {
    /// Returns the reassignments that reach a goal.
    pub fn plan(&self, goal: Goal) -> Result<PlacementPlan, AdminError> {
        let changes = placement::plan(&self.layout, goal).map_err(plan_error)?;
        Ok(self.describe(goal, &changes))
    }

    /// Returns the reassignments that even out this traffic. A partition whose traffic is unknown stays where it is.
    pub fn plan_traffic(
        mut self,
        request: &TrafficPlanRequest,
    ) -> Result<PlacementPlan, AdminError> {
        let topics = BTreeMap::from_iter(
            request
                .topics
                .iter()
                .map(|topic| (topic.topic.as_str(), topic)),
        );
        let mut unknown_traffic = 0;
        for assignment in &mut self.layout.partitions {
            if let Some((name, number)) = self.names[&assignment.id].rsplit_once('/')
                && let Some(topic) = topics.get(name)
                && let Ok(number) = number.parse::<usize>()
                && let Some(rate) = topic.bytes_per_second.get(number)
            {
                if *rate < 0 {
                    assignment.is_fixed = true;
                    unknown_traffic += 1;
                } else {
                    assignment.traffic = rate.unsigned_abs().min(MAX_TRAFFIC);
                }
            }
        }

        let too_hot = placement::find_too_hot(&self.layout).into_iter();
        Ok(PlacementPlan {
            goal: TRAFFIC.to_owned(),
            traffic_over_ms: Some(request.over_ms),
            too_hot: too_hot
                .map(|hot| (self.names[&hot.id].clone(), hot.traffic))
                .collect(),
            unknown_traffic,
            ..self.plan(Goal::Traffic)?
        })
    }

    /// Returns the plan that consists of these changes.
    pub fn describe(&self, goal: Goal, changes: &[Change]) -> PlacementPlan {
        let after = self.layout.after(changes);
        let reassignments = changes.iter().map(|change| Reassignment {
            group: self.names[&change.id].clone(),
            from: change.from.clone(),
            to: change.to.clone(),
        });
        let reorders = changes
            .iter()
            .filter(|change| change.copies() == 0 && change.to.len() == change.from.len());
        let in_progress = self
            .layout
            .partitions
            .iter()
            .filter(|partition| partition.is_reassigning);

        PlacementPlan {
            reassignments: reassignments.collect(),
            copies: changes.iter().map(|change| change.copies() as u64).sum(),
            reorders: reorders.count() as u64,
            nodes: self.describe_nodes(goal, changes, &after),
            in_progress: in_progress.count() as u64,
            unknown_sizes: self.unknown_sizes,
            traffic_stays_uneven: placement::is_traffic_uneven(&after),
            ..PlacementPlan::default()
        }
    }

    fn describe_nodes(
        &self,
        goal: Goal,
        changes: &[Change],
        after: &Layout,
    ) -> Vec<NodeAssignment> {
        let mut received: BTreeMap<u64, u64> = BTreeMap::new();
        let mut sent: BTreeMap<u64, u64> = BTreeMap::new();
        for change in changes {
            for target in change.targets() {
                *received.entry(target).or_default() += change.bytes;
                if let Some(leader) = change.from.first() {
                    *sent.entry(*leader).or_default() += change.bytes;
                }
            }
        }

        let old_shares = self.layout.shares();
        let new_shares = after.shares();
        let has_sizes = self.unknown_sizes == 0 || self.unknown_sizes < self.names.len() as u64;
        let mut nodes = self.nodes.clone();
        for node in &mut nodes {
            let id = node.node_id;
            let old = old_shares.get(&id).copied().unwrap_or_default();
            let new = new_shares.get(&id).copied().unwrap_or_default();
            node.replicas_before = old.replicas as u64;
            node.replicas_after = new.replicas as u64;
            node.preferred_before = old.leaders as u64;
            node.preferred_after = new.leaders as u64;

            if has_sizes {
                let incoming = received.get(&id).copied().unwrap_or(0);
                node.bytes_before = Some(old.bytes);
                node.bytes_after = Some(new.bytes);
                node.bytes_to_receive = Some(incoming);
                node.bytes_to_send = Some(sent.get(&id).copied().unwrap_or(0));
                node.peak_disk_percent = self
                    .layout
                    .disks
                    .get(&id)
                    .map(|disk| disk.percent_with(incoming));
            }
            if goal == Goal::Traffic {
                node.traffic_before = Some(old.traffic);
                node.traffic_after = Some(new.traffic);
            }
        }
        nodes
    }
}

pub fn parse_goal(request: &PlanRequest) -> Result<Goal, AdminError> {
    let invalid = |message: String| Err(AdminError::new(Code::InvalidArgument, message));
    match (request.goal.as_str(), request.node_id, request.replication_factor, &request.topic) {
        ("balance", None, None, None) => Ok(Goal::Balance),
        ("leaders", None, None, None) => Ok(Goal::Leaders),
        ("drain", Some(node), None, None) => Ok(Goal::Drain(node)),
        ("fill", Some(node), None, None) => Ok(Goal::Fill(node)),
        ("replication-factor", None, Some(factor @ 1..=MAX_REPLICATION_FACTOR), _) => Ok(Goal::ReplicationFactor(factor as usize)),
        ("replication-factor", None, Some(factor), _) => invalid(format!(
            "the replication factor must be between 1 and {MAX_REPLICATION_FACTOR}, not {factor}"
        )),
        (other, ..) => invalid(format!("invalid goal {other:?}")).map_err(|error| {
            error.hint("use balance or leaders alone, drain or fill with a node_id, or replication-factor with a replication_factor")
        }),
    }
}

fn plan_error(error: PlanError) -> AdminError {
    let blocked = |check: &str| AdminError::new(Code::Blocked, format!("{check}: {error}"));
    match error {
        PlanError::UnknownNode(_) => {
            AdminError::new(Code::NotFound, error.to_string()).hint("chronikctl node list")
        }
        PlanError::NoEligibleNode { .. } => blocked("NOT_ENOUGH_NODES").hint("add a node first"),
        PlanError::TooFewNodes { .. } => blocked("NOT_ENOUGH_NODES").hint("chronikctl node list"),
        PlanError::Reassigning { .. } | PlanError::Resizing(_) => {
            blocked("OPERATION_RUNNING").hint("chronikctl rebalance status")
        }
    }
}
