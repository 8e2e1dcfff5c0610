//! Starts and ends a node's maintenance, which moves its leadership and no data.
//!
//! Chronik has a mark for it in the catalog. Kafka returns leadership to the first replica of each list by itself, so
//! there the node moves to the end of its lists, and the ledger keeps their original order.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, MaintenanceRequest};

use crate::change::mover::MAX_WAVE;
use crate::change::partitions::{elect, reassign_all};
use crate::change::verify::{Rejections, VERIFY_TIMEOUT, await_writes};
use crate::change::{Change, Plan, Target, Value};
use crate::clock;
use crate::cluster::placement::kafka::{Observed, observe};
use crate::cluster::placement::ledger::{LockedLedger, Reordered};
use crate::cluster::{NodeId, Partition, admin};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::session::Session;

/// The order that a partition's replicas should have.
struct Order<'a> {
    name: &'a str,
    partition: &'a Partition,
    replicas: Vec<NodeId>,
}

/// Sets or clears Chronik's mark, and returns a catalog version that has the change.
pub(crate) async fn mark_on_chronik(
    session: &Session,
    plan: &Plan,
    node: NodeId,
    in_maintenance: bool,
) -> Result<u64, Failure> {
    let (client, _) = admin::view(session).await?;
    let request = MaintenanceRequest {
        node_id: node,
        in_maintenance,
        expect: Some(Expect {
            cluster_id: Some(plan.cluster_id.clone()),
            term: None,
        }),
        dry_run: false,
        request_id: plan.request_id.clone(),
    };
    let set = async |to: &Client| {
        to.with_timeout(to.placement().set_maintenance(request.clone()))
            .await
    };
    Ok(client.send_to_leader(set).await?.catalog_version)
}

/// Reorders the replica lists and elects their first replicas. Repeating it finishes an interrupted attempt.
pub(crate) async fn reorder_on_kafka(
    session: &Session,
    node: NodeId,
    in_maintenance: bool,
) -> Result<(), Failure> {
    let mut kafka = session.verified_kafka().await?;
    let mut locked = LockedLedger::open(session, &kafka.cluster_id).await?;
    locked.ledger.require_idle()?;
    let before = locked.ledger.clone();

    let mut away: BTreeSet<NodeId> = locked.ledger.maintenance.keys().copied().collect();
    if in_maintenance {
        away.insert(node);
        locked
            .ledger
            .maintenance
            .entry(node)
            .or_insert_with(clock::wall_ms);
    } else {
        away.remove(&node);
    }

    let observed = observe(&mut kafka, None).await?;
    let orders = plan_orders(&observed, node, &away, &mut locked.ledger.reordered);
    locked.save()?;
    for (number, wave) in orders.chunks(MAX_WAVE).enumerate() {
        if let Err(failure) = Box::pin(apply_orders(&mut kafka, wave)).await {
            if number == 0 && failure.error.code == Code::PermissionDenied {
                locked.ledger = before;
                locked.save()?;
            }
            return Err(failure);
        }
    }

    if !in_maintenance {
        locked.ledger.maintenance.remove(&node);
        locked
            .ledger
            .reordered
            .retain(|_, kept| kept.original.iter().any(|replica| away.contains(replica)));
    }
    locked.save()
}

/// Returns the order of each of the node's partitions while the nodes in `away` are in maintenance, and records it.
fn plan_orders<'a>(
    observed: &'a Observed,
    node: NodeId,
    away: &BTreeSet<NodeId>,
    reordered: &mut BTreeMap<String, Reordered>,
) -> Vec<Order<'a>> {
    let mut leaderships: BTreeMap<NodeId, usize> = BTreeMap::new();
    for leader in observed
        .partitions
        .values()
        .filter_map(|partition| partition.leader)
    {
        *leaderships.entry(leader).or_default() += 1;
    }

    let mut orders = Vec::new();
    for (name, partition) in &observed.partitions {
        // A new order would replace a reassignment that is running.
        if !partition.replicas.contains(&node) || observed.targets.contains_key(name) {
            continue;
        }

        let mut kept = match reordered.remove(name) {
            Some(kept) if kept.written.contains(&partition.replicas) => kept,
            _ => Reordered {
                original: partition.replicas.clone(),
                written: Vec::new(),
            },
        };
        let mut replicas = kept.original.clone();
        let needs_stand_in = away.contains(&replicas[0])
            || partition
                .leader
                .is_some_and(|leader| away.contains(&leader));
        replicas.sort_by_key(|replica| away.contains(replica));

        // The second replicas of a broker's partitions are often all on the same broker, which would get all its load.
        let candidates = replicas
            .iter()
            .copied()
            .filter(|replica| !away.contains(replica) && partition.in_sync.contains(replica));
        let stand_in = candidates.min_by_key(|replica| {
            (
                partition.leader != Some(*replica),
                leaderships.get(replica).copied(),
            )
        });
        if needs_stand_in && let Some(stand_in) = stand_in {
            replicas.sort_by_key(|replica| *replica != stand_in);
            *leaderships.entry(stand_in).or_default() += 1;
        }

        if replicas != kept.original && !kept.written.contains(&replicas) {
            kept.written.push(replicas.clone());
        }
        if !kept.written.is_empty() {
            reordered.insert(name.clone(), kept);
        }
        orders.push(Order {
            name,
            partition,
            replicas,
        });
    }
    orders
}

async fn apply_orders(kafka: &mut Kafka, orders: &[Order<'_>]) -> Result<(), Failure> {
    let mut reassignments = Vec::new();
    let mut elections = Vec::new();
    let mut replica_writes = Vec::new();
    let mut leader_writes = Vec::new();
    for Order {
        name,
        partition,
        replicas,
    } in orders
    {
        let (topic, _) = name.rsplit_once('/').unwrap_or_default();
        if *replicas != partition.replicas {
            reassignments.push((topic, partition.index, Some(replicas.as_slice())));
            replica_writes.push(Change::new(
                Target::Replicas {
                    partition: (*name).to_owned(),
                },
                Value::Absent,
                replicas.as_slice(),
            ));
        }
        if partition.leader != Some(replicas[0]) && partition.in_sync.contains(&replicas[0]) {
            elections.push((topic, partition.index));
            leader_writes.push(Change::new(
                Target::Leader {
                    partition: (*name).to_owned(),
                },
                Value::Absent,
                replicas[0],
            ));
        }
    }

    if !reassignments.is_empty() {
        let rejections = reassign_all(kafka, reassignments).await?;
        verify_writes(kafka, rejections, &replica_writes).await?;
    }
    if !elections.is_empty() {
        let rejections = elect(kafka, elections).await?;
        verify_writes(kafka, rejections, &leader_writes).await?;
    }
    Ok(())
}

async fn verify_writes(
    kafka: &mut Kafka,
    mut rejections: Rejections,
    writes: &[Change],
) -> Result<(), Failure> {
    let hint = "repeat the command; it continues where it stopped";
    if let Some((_, failure)) = rejections.pop_first() {
        return Err(failure.hint(hint));
    }
    match await_writes(kafka, writes, VERIFY_TIMEOUT)
        .await?
        .pending
        .pop_first()
    {
        Some((name, why)) => Err(Failure::new(
            Code::Deadline,
            format!("the change of {name} is not verified: {why}"),
        )
        .hint(hint)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plans and applies the orders, and returns all replica lists.
    fn reorder(
        observed: &mut Observed,
        node: NodeId,
        away: &[NodeId],
        reordered: &mut BTreeMap<String, Reordered>,
    ) -> Vec<Vec<NodeId>> {
        let before = observed.clone();
        for order in plan_orders(&before, node, &away.iter().copied().collect(), reordered) {
            let partition = observed.partitions.get_mut(order.name).unwrap();
            partition.leader = Some(order.replicas[0]);
            partition.replicas = order.replicas;
        }
        observed
            .partitions
            .values()
            .map(|partition| partition.replicas.clone())
            .collect()
    }

    #[test]
    fn leaders_are_spread_and_only_our_own_orders_are_restored() {
        let mut observed = Observed::default();
        for index in 0..4 {
            let partition = Partition {
                leader: Some(1),
                replicas: vec![1, 2, 3],
                in_sync: vec![1, 2, 3],
                ..Partition::default()
            };
            observed.partitions.insert(format!("t/{index}"), partition);
        }
        observed.targets.insert("t/3".to_owned(), vec![1, 2]);
        let mut reordered = BTreeMap::new();

        for _ in 0..2 {
            assert_eq!(
                reorder(&mut observed, 1, &[1], &mut reordered),
                [[2, 3, 1], [3, 2, 1], [2, 3, 1], [1, 2, 3]]
            );
        }

        // Two nodes come back in the order in which they left, and another operator moves a partition meanwhile.
        assert_eq!(
            reorder(&mut observed, 2, &[1, 2], &mut reordered)[0],
            [3, 1, 2]
        );
        observed.partitions.get_mut("t/2").unwrap().replicas = vec![4, 3, 1];
        reorder(&mut observed, 1, &[2], &mut reordered);
        assert_eq!(
            reorder(&mut observed, 2, &[], &mut reordered),
            [[1, 2, 3], [1, 2, 3], [4, 3, 1], [1, 2, 3]]
        );
    }
}
