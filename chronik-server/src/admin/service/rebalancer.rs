//! Starts the operations that need no operator: growth of the metadata log and the internal topics, and rebalancing.
//!
//! The task runs on every node and acts only on the metadata leader. It proposes what an operator would, with the same
//! preconditions, so a deposed leader's plan is either still valid or rejected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::AdminError;
use chronik_admin::v1::HealthRequest;
use chronik_core::catalog::{Catalog, Destination, Precondition, Reassignment, ReassignmentPlan};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::plan::growth;
use chronik_core::plan::hold::Holds;
use chronik_core::plan::rebalance::{self, Change, Goal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{debug, info};

use super::AdminServices;
use super::placement::{measure_layout, submit_reassignments};
use super::zones::follow_zone_configs;
use crate::admin::errors::{PROPOSE_TIMEOUT, catalog_error, propose_error};
use crate::admin::names::replica_list;
use crate::broker::Broker;
use crate::config::{self, AutoRebalance};
use crate::telemetry::metrics::Metrics;

/// Minimum time between two passes, each of which reads all topics.
const PASS_DELAY: Duration = Duration::from_millis(250);
/// Bounds the size of one proposal; the next operation continues.
const MAX_PARTITIONS: usize = 1000;

pub(crate) struct Rebalancer {
    settings: config::Rebalance,
    admin: Arc<AdminServices>,
    broker: Broker,
    metrics: Arc<Metrics>,
    /// None until this node is ready: before that, its catalog replays changes that are long past.
    holds: Option<Holds>,
    /// The state of the holds when the leaders were last found balanced; nothing else affects that.
    balanced_at: Option<(u64, u64, GroupUid)>,
    /// Whether this task set the cluster's throttle, and has to remove it when the operation is over.
    has_set_throttle: bool,
}

impl Rebalancer {
    pub(crate) fn new(
        settings: config::Rebalance,
        admin: Arc<AdminServices>,
        broker: Broker,
        metrics: Arc<Metrics>,
    ) -> Self {
        Rebalancer {
            settings,
            admin,
            broker,
            metrics,
            holds: None,
            balanced_at: None,
            has_set_throttle: false,
        }
    }

    pub(crate) async fn run(mut self, mut stopping: watch::Receiver<bool>) {
        let zones = follow_zone_configs(self.broker.clone());
        tokio::select! {
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = zones => {}
            () = self.follow_catalog() => {}
        }
    }

    async fn follow_catalog(&mut self) {
        let started = Instant::now();
        let mut next_check = started + self.settings.interval;
        let mut views = self.broker.view_changes();
        loop {
            let view = views.borrow_and_update().clone();
            let catalog = &view.catalog;
            if self.holds.is_none() && self.admin.local.readiness().ready {
                self.holds = Some(Holds::new(self.settings.hold, catalog));
            }
            if let Some(holds) = &mut self.holds {
                holds.observe(started.elapsed(), catalog);
            }

            let is_due = Instant::now() >= next_check;
            let must_grow = growth::is_needed(catalog, self.broker.settings().metadata_replicas);
            let is_leader = view.leader(GroupUid::META).node == Some(self.broker.settings().node);
            if let Err(error) = self
                .act(catalog, is_leader && must_grow, is_leader && is_due)
                .await
            {
                debug!(
                    error = error.message,
                    "an automatic operation was not started; it will be planned again"
                );
            }

            if is_due {
                next_check = Instant::now() + self.settings.interval;
            }
            sleep(PASS_DELAY.min(self.settings.interval)).await;

            // Readiness, liveness and leadership can change without a new view.
            let is_waiting = must_grow || self.holds.is_none();
            if !is_waiting && let Ok(Err(_)) = timeout_at(next_check, views.changed()).await {
                return;
            }
        }
    }

    async fn act(
        &mut self,
        catalog: &Catalog,
        should_grow: bool,
        should_balance: bool,
    ) -> Result<(), AdminError> {
        self.remove_throttle(catalog).await?;
        if should_grow {
            self.grow(catalog).await?;
        }
        if should_balance {
            self.balance(catalog).await?;
        }
        Ok(())
    }

    async fn grow(&self, catalog: &Catalog) -> Result<(), AdminError> {
        let settings = self.broker.settings();
        let liveness = self.admin.fanout.liveness().await?;
        let is_alive = |node: NodeId| {
            node == settings.node
                || liveness
                    .iter()
                    .any(|peer| peer.node == node && peer.is_alive)
        };

        if let Some(wanted) = growth::plan_voters(catalog, settings.metadata_replicas, is_alive) {
            let voters = replica_list(&wanted);
            let reassignments = self.broker.reassignments();
            let result = reassignments
                .set_meta_voters(catalog.meta_voters.clone(), wanted, PROPOSE_TIMEOUT)
                .await;
            result.map_err(propose_error)?.map_err(catalog_error)?;
            self.metrics.rebalance.growths.increment();
            info!(
                voters,
                "nodes have joined; adding voters to the metadata log"
            );
        }

        let changes = growth::plan_internal_topics(catalog, settings.metadata_replicas, is_alive);
        if !changes.is_empty() {
            let operation = submit_reassignments(&self.broker, to_plan(catalog, &changes)).await?;
            self.metrics.rebalance.growths.increment();
            info!(
                operation,
                partitions = changes.len(),
                "nodes have joined; adding replicas to the internal topics"
            );
        }

        Ok(())
    }

    async fn balance(&mut self, catalog: &Catalog) -> Result<(), AdminError> {
        if self.settings.auto == AutoRebalance::Off || catalog.nodes.len() < 2 {
            return Ok(());
        }

        self.metrics.rebalance.checks.increment();
        // A node in maintenance may be stopped at any moment, which would stall the operation.
        if catalog.reassigning().next().is_some() || !catalog.maintenance.is_empty() {
            self.metrics.rebalance.postponed.increment();
            return Ok(());
        }
        let state = self.holds.as_ref().map(Holds::state);
        if self.settings.auto != AutoRebalance::Replicas && self.balanced_at == state {
            return Ok(());
        }

        let mut changes = self.plan(catalog).await?;
        if changes.is_empty() {
            self.balanced_at = state;
            return Ok(());
        }

        let health = self.admin.cluster.health(HealthRequest::default()).await?;
        let current = self.broker.view();
        let is_current = current.catalog.throttle == catalog.throttle
            && current.catalog.reassigning().next().is_none();
        if !health.healthy || !is_current {
            self.metrics.rebalance.postponed.increment();
            return Ok(());
        }

        changes.truncate(MAX_PARTITIONS);
        let copies: usize = changes.iter().map(Change::copies).sum();
        let sets_throttle = copies > 0 && catalog.throttle.is_none();
        let plan = ReassignmentPlan {
            throttle: if sets_throttle {
                Some(Some(self.settings.throttle.bytes()))
            } else {
                None
            },
            ..to_plan(catalog, &changes)
        };

        // A proposal that times out may still be committed.
        self.has_set_throttle |= sets_throttle;
        let operation = submit_reassignments(&self.broker, plan).await?;
        self.metrics.rebalance.operations.increment();
        self.metrics.rebalance.partitions.add(changes.len() as u64);
        info!(
            operation,
            partitions = changes.len(),
            copies,
            "the nodes are unevenly loaded; rebalancing (`rebalance.auto`)"
        );
        Ok(())
    }

    /// Assumes that all nodes are reachable; otherwise the cluster is unhealthy and the plan is dropped.
    async fn plan(&self, catalog: &Catalog) -> Result<Vec<Change>, AdminError> {
        let Some(holds) = self
            .holds
            .as_ref()
            .filter(|holds| !holds.has_cancellation(catalog))
        else {
            return Ok(Vec::new());
        };

        let mut layout = rebalance::build_layout(catalog, |node| !catalog.drained.contains(&node));
        rebalance::restrict_layout(&mut layout, catalog, |_, partition| {
            !holds.is_held(partition)
        });
        let mut goal = Goal::Leaders;
        if self.settings.auto == AutoRebalance::Replicas {
            measure_layout(&self.admin.fanout, &mut layout).await?;
            goal = Goal::Balance;
        }

        let planned =
            tokio::task::spawn_blocking(move || rebalance::plan(&layout, goal).unwrap_or_default());
        Ok(planned.await.unwrap_or_default())
    }

    async fn remove_throttle(&mut self, catalog: &Catalog) -> Result<(), AdminError> {
        if self.has_set_throttle && catalog.reassigning().next().is_none() {
            let expected = Some(Some(self.settings.throttle.bytes()));
            let reassignments = self.broker.reassignments();
            let result = reassignments
                .set_throttle(None, expected, PROPOSE_TIMEOUT)
                .await;
            // A rejection means that an operator has set another limit, which stays.
            _ = result.map_err(propose_error)?;
            self.has_set_throttle = false;
        }
        Ok(())
    }
}

fn to_plan(catalog: &Catalog, changes: &[Change]) -> ReassignmentPlan {
    let changes: BTreeMap<GroupUid, &Change> = changes
        .iter()
        .map(|change| (GroupUid(change.id), change))
        .collect();
    let mut plan = ReassignmentPlan::default();
    for topic in catalog.topics.values() {
        for (number, partition) in (0..).zip(&topic.partitions) {
            plan.moves
                .extend(changes.get(&partition.group).map(|change| Reassignment {
                    topic: topic.id,
                    partition: number,
                    to: Destination::Nodes(change.to.iter().copied().map(NodeId).collect()),
                    expected: Precondition::At(change.from.iter().copied().map(NodeId).collect()),
                }));
        }
    }

    plan
}
