//! Control of started reassignment operations: throttle, pause, resume, cancel, roll back and verify.

use chronik_admin::v1::{
    self, Limit, Operation, OperationRequest, Reassignment, ReassignmentCheck,
    ReassignmentProgress, Throttle, ThrottleRequest, Verification, VerifyRequest,
};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{
    self, Catalog, Command, Destination, DrainMark, Expected, Order, Outcome, Partition, Refused,
};
use chronik_core::ids::NodeId;
use tracing::info;

use super::desk::Desk;
use super::names::listed;
use super::operations::forgotten;
use super::placement::{ORDER_TIMEOUT, limit, locate, not_ordered, numbers, refused};

impl Desk {
    /// Sets the maximum bytes per second that each node sends to replicas under reassignment.
    pub(super) async fn throttle(&self, request: ThrottleRequest) -> Result<Throttle, AdminError> {
        let broker = &self.services()?.broker;
        let view = broker.view();
        self.check_cluster(request.expect.as_ref())?;
        let wanted = limit(Limit {
            bytes_per_second: request.bytes_per_second,
        })?;
        let expected = request.expected.map(|limit| limit.bytes_per_second);
        let told = Throttle {
            previous_bytes_per_second: view.catalog.throttle,
            bytes_per_second: wanted,
            dry_run: request.dry_run,
            catalog_version: view.catalog.version,
        };
        if request.dry_run {
            let mut trial = view.catalog.clone();
            let limit = wanted;
            return match trial.apply(Command::SetThrottle { limit, expected }) {
                Outcome::Refused(why) => Err(refused(why)),
                _ => Ok(told),
            };
        }
        let set = broker.throttle_moves(wanted, expected, ORDER_TIMEOUT).await;
        set.map_err(not_ordered)?.map_err(refused)?;
        info!(
            request = request.request_id,
            ?wanted,
            "an operator throttles moves"
        );
        Ok(Throttle {
            catalog_version: broker.view().catalog.version,
            ..told
        })
    }

    /// Pauses the reassignments of an operation.
    pub(super) async fn pause(&self, request: OperationRequest) -> Result<Operation, AdminError> {
        self.set_paused(request, true).await
    }

    /// Resumes them where they were paused.
    pub(super) async fn resume(&self, request: OperationRequest) -> Result<Operation, AdminError> {
        self.set_paused(request, false).await
    }

    async fn set_paused(
        &self,
        request: OperationRequest,
        is_paused: bool,
    ) -> Result<Operation, AdminError> {
        let broker = &self.services()?.broker;
        let id = request.operation_id;
        self.check_cluster(request.expect.as_ref())?;
        let present = self.under_way(id).await?;
        if request.dry_run {
            return Ok(present);
        }
        let set = broker.pause_moves(id, is_paused, ORDER_TIMEOUT).await;
        set.map_err(not_ordered)?.map_err(refused)?;
        info!(
            request = request.request_id,
            operation = id,
            is_paused,
            "an operator pauses moves or lets them go on"
        );
        self.operation(id).await
    }

    /// Reverts the unfinished reassignments of an operation.
    pub(super) async fn cancel(&self, request: OperationRequest) -> Result<Operation, AdminError> {
        let view = self.services()?.broker.view();
        self.check_cluster(request.expect.as_ref())?;
        let present = self.under_way(request.operation_id).await?;
        if request.dry_run {
            return Ok(present);
        }
        let groups = present.reassignments.iter().map(|one| one.group.as_str());
        let order = Order {
            moves: headed(
                &view.catalog,
                request.operation_id,
                groups,
                &Destination::Back,
            )?,
            ..Order::default()
        };
        let operation = self.order(order).await?;
        info!(
            request = request.request_id,
            cancelled = request.operation_id,
            operation,
            "an operator brings partitions back"
        );
        self.operation(operation).await
    }

    /// Reverts all reassignments of an operation, finished or not. A node that gets a replica back is no longer
    /// drained.
    pub(super) async fn roll_back(
        &self,
        request: OperationRequest,
    ) -> Result<Operation, AdminError> {
        let view = self.services()?.broker.view();
        let catalog = &view.catalog;
        self.check_cluster(request.expect.as_ref())?;
        let ways = ways_back(catalog, request.operation_id)?;
        let mark = undrained(catalog, &ways)?;
        let groups = ways.iter().map(|way| way.group.as_str());
        let order = Order {
            moves: headed(catalog, request.operation_id, groups, &Destination::Home)?,
            mark,
            ..Order::default()
        };
        let mut trial = catalog.clone();
        if let Outcome::Refused(why) = trial.apply(Command::MoveReplicas(order.clone())) {
            return Err(refused(why));
        }
        let mark = mark.map(|mark| v1::DrainMark {
            node_id: mark.node.0,
            drained: mark.is_drained,
        });
        if request.dry_run {
            return Ok(Operation {
                partitions: ways.len() as u64,
                reassignments: ways,
                mark,
                ..Operation::default()
            });
        }
        let operation = self.order(order).await?;
        info!(
            request = request.request_id,
            rolled_back = request.operation_id,
            operation,
            ?mark,
            "an operator takes an operation back"
        );
        Ok(Operation {
            mark,
            ..self.operation(operation).await?
        })
    }

    /// Reports where the partitions of a plan are now.
    pub(super) async fn verify(&self, request: VerifyRequest) -> Result<Verification, AdminError> {
        let view = self.services()?.broker.view();
        let checks = request
            .reassignments
            .iter()
            .map(|one| check(&view.catalog, one));
        Ok(Verification {
            cluster_id: view.catalog.cluster_id.to_string(),
            catalog_version: view.catalog.version,
            reassignments: checks.collect::<Result<_, AdminError>>()?,
        })
    }

    /// Returns the operation if it has unfinished reassignments.
    async fn under_way(&self, id: u64) -> Result<Operation, AdminError> {
        let present = self.operation(id).await?;
        match present.reassignments.is_empty() {
            false => Ok(present),
            true => Err(nothing_left(
                "OPERATION_COMPLETE",
                id,
                "has arrived already",
            )),
        }
    }
}

fn nothing_left(check: &str, id: u64, why: &str) -> AdminError {
    let message = format!("{check}: operation {id} {why}");
    AdminError::new(Code::Blocked, message).hint(format!("chronikctl rebalance status {id}"))
}

/// Builds the moves that redirect an operation's partitions, on the condition that none has been reassigned again
/// since.
fn headed<'a>(
    catalog: &Catalog,
    since: u64,
    groups: impl Iterator<Item = &'a str>,
    to: &Destination,
) -> Result<Vec<catalog::Move>, AdminError> {
    let wanted = groups.map(|group| {
        let (topic, partition, _) = locate(catalog, group)?;
        Ok(catalog::Move {
            topic: topic.id,
            partition,
            to: to.clone(),
            expected: Expected::Moving { since },
        })
    });
    wanted.collect()
}

/// Returns the source and destination replicas for rolling back each partition of an operation.
fn ways_back(catalog: &Catalog, id: u64) -> Result<Vec<ReassignmentProgress>, AdminError> {
    let topics = catalog.topics.values();
    let partitions = topics.flat_map(|topic| {
        let numbered = topic.partitions.iter().enumerate();
        numbered.map(move |(number, partition)| (format!("{}/{number}", topic.name), partition))
    });
    let own = partitions.filter(|(_, partition)| id > 0 && partition.moved_at == id);
    let own: Vec<(String, &Partition)> = own.collect();
    if own.is_empty() {
        return Err(forgotten(id));
    }
    let mut ways = Vec::new();
    for (group, partition) in own {
        let to = partition.way_back();
        if to.is_empty() {
            let message =
                format!("PREVIOUS_REPLICAS_UNKNOWN: it is not known where {group} was before");
            return Err(AdminError::new(Code::Blocked, message)
                .hint(format!("chronikctl partition reassign {group} --to NODES")));
        }
        let mut gone = to.iter().filter(|node| !catalog.nodes.contains_key(*node));
        if let Some(node) = gone.next().filter(|_| !partition.is_moving()) {
            let message = format!("NODE_REMOVED: {group} was on node {node}, which has left");
            return Err(AdminError::new(Code::Blocked, message).hint("chronikctl rebalance plan"));
        }
        if to != partition.replicas {
            ways.push(ReassignmentProgress {
                group,
                from: numbers(&partition.replicas),
                to: numbers(to),
                ..ReassignmentProgress::default()
            });
        }
    }
    match ways.is_empty() {
        false => Ok(ways),
        true => Err(nothing_left(
            "NOTHING_TO_ROLL_BACK",
            id,
            "went back already",
        )),
    }
}

/// Returns the drained node that gets a replica back; one command can clear the drain mark of only one node.
fn undrained(
    catalog: &Catalog,
    ways: &[ReassignmentProgress],
) -> Result<Option<DrainMark>, AdminError> {
    let comes = |way: &&ReassignmentProgress, node: &NodeId| {
        way.to.contains(&node.0) && !way.from.contains(&node.0)
    };
    let gets = |node: &&NodeId| ways.iter().any(|way| comes(&way, node));
    let mut drained = catalog.drained.iter().filter(gets);
    let first = drained.next().map(|node| DrainMark {
        node: *node,
        is_drained: false,
    });
    match drained.next() {
        None => Ok(first),
        Some(node) => Err(refused(Refused::Drained(*node))),
    }
}

fn check(catalog: &Catalog, wanted: &Reassignment) -> Result<ReassignmentCheck, AdminError> {
    let told = ReassignmentCheck {
        group: wanted.group.clone(),
        from: wanted.from.clone(),
        to: wanted.to.clone(),
        ..ReassignmentCheck::default()
    };
    let (state, partition, message) = match locate(catalog, &wanted.group) {
        Err(error) if error.code == Code::NotFound => {
            ("differs", None, "there is no such partition".to_owned())
        }
        Err(error) => return Err(error),
        Ok((_, _, partition)) => {
            let (state, message) = compare(partition, wanted);
            (state, Some(partition), message)
        }
    };
    let moving = partition.filter(|partition| partition.is_moving());
    Ok(ReassignmentCheck {
        current: partition.map_or_else(Vec::new, |partition| numbers(&partition.replicas)),
        state: state.to_owned(),
        operation_id: moving.map(|partition| partition.moved_at),
        message,
        ..told
    })
}

fn compare(partition: &Partition, wanted: &Reassignment) -> (&'static str, String) {
    let present = numbers(&partition.replicas);
    match (partition.is_moving(), present == wanted.to) {
        (false, true) => ("done", "it is where the plan wants it".to_owned()),
        (true, true) => {
            let message = format!("on its way, by operation {}", partition.moved_at);
            ("pending", message)
        }
        (false, false) if present == wanted.from => ("pending", "not begun".to_owned()),
        (false, false) => (
            "differs",
            format!("it is on {}", listed(&partition.replicas)),
        ),
        (true, false) => {
            let message = format!(
                "operation {} moves it to {}",
                partition.moved_at,
                listed(&partition.replicas)
            );
            ("differs", message)
        }
    }
}
