//! Starts and controls the operations that move replicas.
//!
//! Chronik runs an operation itself, and it outlives this program. On Kafka this program runs it.

mod checks;
mod kafka;
mod throttle;
mod waves;

use chronik_admin::client::Client;
use chronik_admin::v1::{
    ApplyRequest, DrainMark, Expect, Limit, Operation, OperationRequest, PlacementPlan,
    Reassignment, Throttle, ThrottleRequest,
};

use crate::change::{Plan, availability, propagation};
use crate::cluster::placement::ledger::{Ledger, MoveState};
use crate::cluster::{self, Cluster, Part, Want, admin, placement};
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Warning, plural};
use crate::session::Session;

pub(crate) use checks::find_targets;
pub(crate) use kafka::KafkaMover;
pub(crate) use waves::{MAX_WAVE, Revert};

/// A lower throttle would be a pause. Chronik has the same limit.
const MIN_BYTES_PER_SECOND: u64 = 1 << 10;

/// Changes that are submitted together. Chronik applies them atomically.
pub(crate) struct Request {
    pub(crate) wanted: PlacementPlan,
    /// Whether a node is to be marked as drained from then on. Kafka has no such mark.
    pub(crate) mark: Option<DrainMark>,
    /// The new reassignment throttle, if it is to change.
    pub(crate) throttle: Option<Limit>,
}

pub(crate) struct Mover<'a> {
    /// The nodes with their disks when the command began. On Kafka, also the topics.
    pub(crate) cluster: Box<Cluster>,
    backend: Backend<'a>,
}

enum Backend<'a> {
    Chronik(Box<Client>),
    Kafka(Box<KafkaMover<'a>>),
}

impl<'a> Mover<'a> {
    pub(crate) async fn connect(session: &'a Session) -> Result<Mover<'a>, Failure> {
        if placement::is_client_side(session).await? {
            let want = Want::of(&[Part::Topics, Part::Nodes, Part::Configs, Part::Sizes]);
            return Ok(Mover {
                cluster: Box::new(cluster::load(session, &want).await?),
                backend: Backend::Kafka(Box::new(KafkaMover::connect(session).await?)),
            });
        }

        let (client, view) = admin::view(session).await?;
        let mut cluster = Box::new(Cluster {
            id: view.cluster_id.clone(),
            is_chronik: true,
            ..Cluster::default()
        });
        admin::apply_view(&mut cluster, view);
        Ok(Mover {
            cluster,
            backend: Backend::Chronik(Box::new(client)),
        })
    }

    /// Returns what has to advance an operation, unless the cluster does that itself.
    pub(crate) fn driver(&mut self) -> Option<&mut KafkaMover<'a>> {
        match &mut self.backend {
            Backend::Chronik(_) => None,
            Backend::Kafka(mover) => Some(mover.as_mut()),
        }
    }

    /// Adds the checks of the nodes and partitions that these reassignments concern.
    pub(crate) async fn check_moves(
        &mut self,
        session: &Session,
        moves: &[Reassignment],
        plan: &mut Plan,
    ) -> Result<(), Failure> {
        if self.cluster.is_chronik && !find_targets(moves).is_empty() {
            // The admin API gives the sizes of partitions together with their offsets.
            let want = Want::of(&[Part::Topics, Part::Nodes, Part::Offsets]);
            self.cluster.topics = Box::pin(cluster::load(session, &want)).await?.topics;
        }
        checks::check_all(plan, &self.cluster, moves);
        Box::pin(availability::check_reassignments(session, plan, moves)).await
    }

    /// Rejects a stale or invalid request without changing anything, and completes the plan.
    pub(crate) async fn check(
        &mut self,
        request: &Request,
        plan: &mut Plan,
    ) -> Result<(), Failure> {
        match &mut self.backend {
            Backend::Chronik(client) => apply(client, request, plan, true).await.map(drop),
            Backend::Kafka(mover) => {
                check_throttle(request.throttle.and_then(|limit| limit.bytes_per_second))?;
                Box::pin(mover.check(&self.cluster, request, plan)).await
            }
        }
    }

    pub(crate) async fn start(
        &mut self,
        request: &Request,
        plan: &Plan,
    ) -> Result<Operation, Failure> {
        match &mut self.backend {
            Backend::Chronik(client) => apply(client, request, plan, false).await,
            Backend::Kafka(mover) => Box::pin(mover.start(&self.cluster, request)).await,
        }
    }

    pub(crate) async fn set_paused(
        &mut self,
        request: OperationRequest,
        is_paused: bool,
    ) -> Result<Operation, Failure> {
        let client = match &mut self.backend {
            Backend::Chronik(client) => client,
            Backend::Kafka(mover) => {
                return Box::pin(mover.set_paused(request.operation_id, is_paused)).await;
            }
        };

        let set = async |to: &Client| {
            if is_paused {
                to.with_timeout(to.placement().pause(request.clone())).await
            } else {
                to.with_timeout(to.placement().resume(request.clone()))
                    .await
            }
        };
        Ok(client.send_to_leader(set).await?)
    }

    /// Returns the new operation that takes the reassignments back.
    pub(crate) async fn revert(
        &mut self,
        request: OperationRequest,
        scope: Revert,
    ) -> Result<Operation, Failure> {
        let client = match &mut self.backend {
            Backend::Chronik(client) => client,
            Backend::Kafka(mover) => {
                return Box::pin(mover.revert(request.operation_id, scope, request.dry_run)).await;
            }
        };

        let revert = async |to: &Client| match scope {
            Revert::Unfinished => {
                to.with_timeout(to.placement().cancel(request.clone()))
                    .await
            }
            Revert::All => {
                to.with_timeout(to.placement().rollback(request.clone()))
                    .await
            }
        };
        Ok(client.send_to_leader(revert).await?)
    }

    pub(crate) async fn set_throttle(
        &mut self,
        request: ThrottleRequest,
    ) -> Result<Throttle, Failure> {
        match &mut self.backend {
            Backend::Chronik(client) => {
                let throttle = async |to: &Client| {
                    to.with_timeout(to.placement().throttle(request.clone()))
                        .await
                };
                Ok(client.send_to_leader(throttle).await?)
            }
            Backend::Kafka(mover) => {
                check_throttle(request.bytes_per_second)?;
                if !request.dry_run {
                    Box::pin(mover.set_throttle(request.bytes_per_second)).await?;
                }
                Ok(Throttle {
                    previous_bytes_per_second: request
                        .expected
                        .and_then(|limit| limit.bytes_per_second),
                    bytes_per_second: request.bytes_per_second,
                    dry_run: request.dry_run,
                    catalog_version: 0,
                })
            }
        }
    }
}

/// Completes the report of a change. On Chronik it says which nodes know of the change. On Kafka, where each step was
/// verified, it says what the operation has left undone.
pub(crate) async fn confirm(
    session: &Session,
    operation: &Operation,
    mut report: Report,
) -> Result<Report, Failure> {
    if !placement::is_client_side(session).await? {
        return Box::pin(propagation::await_catalog_version(
            session,
            operation.catalog_version,
            report,
        ))
        .await;
    }

    let id = operation.operation_id;
    let ledger = Ledger::read(session, &report.cluster_id)?;
    let Ok(local) = ledger.operation(id) else {
        return Ok(report);
    };

    let mut skipped = Vec::new();
    for planned in &local.moves {
        if let MoveState::Skipped { reason } = &planned.state {
            skipped.push(format!("{}: {reason}", planned.name()));
        }
    }
    if let Some(first) = skipped.first() {
        report.verdict = Verdict::No;
        report.warnings.push(Warning {
            code: "NOT_REASSIGNED".to_owned(),
            message: format!(
                "operation {id} has skipped {}, such as {first}",
                plural(skipped.len() as u64, "partition")
            ),
        });
    }

    if ledger.unfinished_operation().is_none()
        && let Some(left) = ledger.replaced_settings.first()
    {
        report.warnings.push(Warning {
            code: "LEFTOVER_THROTTLE".to_owned(),
            message: format!("{} is down and still has the throttle; when it is back, run chronikctl rebalance resume {id}", left.resource),
        });
    }
    Ok(report)
}

async fn apply(
    client: &Client,
    change: &Request,
    plan: &Plan,
    dry_run: bool,
) -> Result<Operation, Failure> {
    let request = ApplyRequest {
        reassignments: change.wanted.reassignments.clone(),
        expect: Some(Expect {
            cluster_id: Some(change.wanted.cluster_id.clone()),
            term: None,
        }),
        dry_run,
        request_id: plan.request_id.clone(),
        mark: change.mark,
        throttle: change.throttle,
    };
    let apply = async |to: &Client| to.with_timeout(to.placement().apply(request.clone())).await;
    Ok(client.send_to_leader(apply).await?)
}

fn check_throttle(bytes_per_second: Option<u64>) -> Result<(), Failure> {
    match bytes_per_second {
        Some(rate) if rate < MIN_BYTES_PER_SECOND => {
            let message = format!(
                "a throttle of {rate} bytes per second is below the minimum of {MIN_BYTES_PER_SECOND}"
            );
            Err(Failure::usage(message).hint("chronikctl rebalance pause"))
        }
        _ => Ok(()),
    }
}
