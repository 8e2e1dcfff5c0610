//! Computes the progress of reassignment operations from the catalog and the nodes' reports.

use std::collections::BTreeMap;

use chronik_admin::WaitCode;
use chronik_admin::v1::{CatchUp, NodeReplica, Operation, RaftView, ReassignmentProgress, Sender};
use chronik_core::catalog::{Catalog, Partition};
use chronik_core::ids::NodeId;

use crate::admin::health::Reports;
use crate::admin::names::raw_ids;

/// The replicas that the nodes have reported, by Raft group id and node.
type ReplicasByGroup<'a> = BTreeMap<u64, BTreeMap<NodeId, &'a NodeReplica>>;

/// Returns one operation, finished or not, or all that are in progress.
pub(super) fn operations(
    catalog: &Catalog,
    only: Option<u64>,
    reports: &Reports<'_>,
) -> Vec<Operation> {
    let mut reported = index_replicas(reports);
    let mut operations: BTreeMap<u64, Operation> = BTreeMap::new();
    for topic in catalog.topics.values() {
        for (number, partition) in topic.partitions.iter().enumerate() {
            let id = partition.reassigned_at;
            if id == 0 || only.is_some_and(|only| only != id) {
                continue;
            }

            let operation = operations.entry(id).or_default();
            operation.operation_id = id;
            operation.partitions += 1;
            if partition.is_reassigning() {
                let name = format!("{}/{number}", topic.name);
                let replicas = reported.remove(&partition.group.0).unwrap_or_default();
                let leader = find_leader(&replicas);
                let rate = leader.and_then(|leader| leader.catch_up.as_ref());
                operation.bytes_per_second += rate.map_or(0, |catch_up| catch_up.bytes_per_second);
                operation.paused = catalog.is_paused(partition);
                let mut state = progress_of(name, partition, &replicas, reports);
                if operation.paused {
                    set_wait(
                        &mut state,
                        WaitCode::Paused,
                        None,
                        format!("operation {id} is paused"),
                    );
                }
                add_progress(operation, state);
            } else {
                operation.done += 1;
            }
        }
    }

    let operations = operations
        .into_values()
        .filter(|operation| only.is_some() || !operation.reassignments.is_empty());
    let completed = operations.map(|operation| Operation {
        remaining_ms: estimate_remaining_ms(&operation),
        catalog_version: catalog.version,
        ..operation
    });
    completed.collect()
}

fn index_replicas<'a>(reports: &Reports<'a>) -> ReplicasByGroup<'a> {
    let mut reported = ReplicasByGroup::new();
    for (node, report) in reports {
        let Ok(report) = *report else {
            continue;
        };
        for replica in &report.replicas {
            reported
                .entry(replica.group_id)
                .or_default()
                .insert(*node, replica);
        }
    }
    reported
}

fn add_progress(operation: &mut Operation, state: ReassignmentProgress) {
    operation.entries_total += state.entries_total.unwrap_or(0);
    operation.entries_done += state.entries_done.unwrap_or(0);
    operation.bytes_total += state.bytes_total.unwrap_or(0);
    operation.bytes_done += state.bytes_done.unwrap_or(0);
    operation.reassignments.push(state);
}

/// Estimates the remaining time at the current rate.
fn estimate_remaining_ms(operation: &Operation) -> Option<u64> {
    let remaining = operation.bytes_total.saturating_sub(operation.bytes_done);
    if operation.paused || remaining == 0 {
        return None;
    }

    remaining
        .saturating_mul(1000)
        .checked_div(operation.bytes_per_second)
}

/// Returns the nodes that are sending data to replicas under reassignment.
pub(super) fn senders(reports: &Reports<'_>) -> Vec<Sender> {
    let senders = reports.iter().filter_map(|(node, report)| {
        let replicas = report.as_ref().ok()?.replicas.iter();
        let sends: Vec<&CatchUp> = replicas
            .filter_map(|replica| replica.catch_up.as_ref())
            .collect();
        if sends.is_empty() {
            return None;
        }

        Some(Sender {
            node_id: node.0,
            bytes_per_second: sends.iter().map(|catch_up| catch_up.bytes_per_second).sum(),
        })
    });
    senders.collect()
}

fn progress_of(
    group: String,
    partition: &Partition,
    replicas: &BTreeMap<NodeId, &NodeReplica>,
    reports: &Reports<'_>,
) -> ReassignmentProgress {
    let leader = find_leader(replicas);
    let adding = partition.adding();
    let removing = partition.removing();
    let mut state = ReassignmentProgress {
        group,
        from: raw_ids(partition.rollback_replicas()),
        to: raw_ids(&partition.replicas),
        adding: raw_ids(&adding),
        removing: raw_ids(&removing),
        ..ReassignmentProgress::default()
    };
    explain_wait(&mut state, partition, leader, reports);

    let view = leader.and_then(|leader| leader.view.as_ref());
    let Some(view) = view else {
        return state;
    };
    let (Some(first), Some(last)) = (view.first, view.last) else {
        return state;
    };

    // Anything older than the first entry is sent as a snapshot, which is small.
    let skipped = first.saturating_sub(1);
    let total = last.saturating_sub(skipped) * adding.len() as u64;
    let copied = adding
        .iter()
        .map(|node| last_index(*node, view, replicas).saturating_sub(skipped));
    let done: u64 = copied.sum();
    let catch_up = leader.and_then(|leader| leader.catch_up.as_ref());
    let bytes_total = catch_up.map(|catch_up| catch_up.log_bytes * adding.len() as u64);
    let share = done as f64 / total.max(1) as f64;

    ReassignmentProgress {
        entries_total: Some(total),
        entries_done: Some(done),
        bytes_total,
        bytes_done: bytes_total.map(|bytes| (bytes as f64 * share) as u64),
        ..state
    }
}

/// Returns the last log index that a node has. Uses two sources: a new leader does not know it yet, and the node itself
/// may be unreachable.
fn last_index(node: NodeId, leader: &RaftView, replicas: &BTreeMap<NodeId, &NodeReplica>) -> u64 {
    let progress = leader.progress.iter().find(|peer| peer.node_id == node.0);
    let matched = progress.map_or(0, |progress| progress.matched);
    let replica = replicas
        .get(&node)
        .and_then(|replica| replica.view.as_ref());
    let persisted = replica.and_then(|view| view.persisted.min(leader.last));
    matched.max(persisted.unwrap_or(0))
}

/// Returns the Raft group's leader replica with the highest term.
fn find_leader<'a>(replicas: &BTreeMap<NodeId, &'a NodeReplica>) -> Option<&'a NodeReplica> {
    replicas
        .values()
        .copied()
        .filter(|replica| {
            replica
                .view
                .as_ref()
                .is_some_and(|view| view.role == "leader")
        })
        .max_by_key(|replica| replica.view.as_ref().and_then(|view| view.term))
}

/// Records why a reassignment makes no progress, if it does not.
fn explain_wait(
    state: &mut ReassignmentProgress,
    partition: &Partition,
    leader: Option<&NodeReplica>,
    reports: &Reports<'_>,
) {
    let Some(leader) = leader else {
        let text = "the partition has no leader".to_owned();
        return set_wait(state, WaitCode::Leaderless, None, text);
    };
    let is_unreachable = |node: &&NodeId| reports.get(node).is_none_or(Result::is_err);
    if let Some(node) = partition.adding().iter().find(is_unreachable) {
        let text = format!("node {node} is unreachable");
        return set_wait(state, WaitCode::NodeUnreachable, Some(node.0), text);
    }

    let unreachable: Vec<&NodeId> = partition.replicas.iter().filter(is_unreachable).collect();
    if let Some(node) = unreachable.first()
        && 2 * unreachable.len() >= partition.replicas.len()
    {
        let text = format!(
            "node {node} is unreachable, and the target replicas have no majority without it"
        );
        return set_wait(state, WaitCode::NodeUnreachable, Some(node.0), text);
    }

    let Some(catch_up) = &leader.catch_up else {
        return;
    };
    let sender = leader.view.as_ref().map_or(0, |view| view.node_id);
    if let Some(node) = catch_up.backfilling_node
        && catch_up.throttled_nodes.is_empty()
    {
        let leaving = catch_up.leaving_node;
        let text = match catch_up.leaving_first_offset {
            Some(offset) => format!(
                "node {node} has yet to download older records; node {leaving} has them from offset {offset}"
            ),
            None => format!(
                "node {node} has yet to download older records; node {leaving} may have them, but does not respond"
            ),
        };
        set_wait(state, WaitCode::Backfilling, Some(node), text);
    } else if catch_up.queued {
        let text = format!("queued behind other reassignments on node {sender}");
        set_wait(state, WaitCode::Queued, Some(sender), text);
    } else if !catch_up.throttled_nodes.is_empty() {
        let text = format!("throttled on node {sender}");
        set_wait(state, WaitCode::Throttled, Some(sender), text);
    }
}

fn set_wait(state: &mut ReassignmentProgress, code: WaitCode, node: Option<u64>, text: String) {
    state.waiting_code = code.name().to_owned();
    state.waiting_node = node;
    state.waiting_for = text;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_admin::v1::{NodeReport, Progress};
    use chronik_core::catalog::{
        Command, Destination, NewTopic, Node, Precondition, Reassignment, ReassignmentPlan,
    };
    use chronik_core::ids::TopicId;

    use super::*;

    const TOPIC: TopicId = TopicId([7; 16]);

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Two partitions on nodes 1 to 3; both are being reassigned from node 1 to node 4.
    fn reassigning_catalog() -> Catalog {
        let mut catalog = Catalog::default();
        for id in nodes(&[1, 2, 3, 4]) {
            let node = Node {
                id,
                incarnation: 1,
                peer_address: String::new(),
                kafka_host: String::new(),
                kafka_port: 9092,
                listeners: Default::default(),
                rack: None,
            };
            catalog.nodes.insert(id, Arc::new(node));
        }

        catalog.apply(Command::CreateTopics {
            owner: Default::default(),
            topics: vec![NewTopic {
                name: "orders".to_owned(),
                id: TOPIC,
                internal: false,
                partitions: vec![nodes(&[1, 2, 3]); 2],
                configs: Vec::new(),
            }],
            max_partitions: u32::MAX,
        });

        let moves = (0..2).map(|partition| Reassignment {
            topic: TOPIC,
            partition,
            to: Destination::Nodes(nodes(&[4, 2, 3])),
            expected: Precondition::Anything,
        });

        catalog.apply(Command::Reassign(ReassignmentPlan {
            moves: moves.collect(),
            ..ReassignmentPlan::default()
        }));
        catalog
    }

    fn leader_report(matched: u64) -> NodeReport {
        let view = RaftView {
            node_id: 2,
            role: "leader".to_owned(),
            first: Some(11),
            last: Some(110),
            progress: vec![Progress {
                node_id: 4,
                matched,
                ..Progress::default()
            }],
            ..RaftView::default()
        };

        let catch_up = CatchUp {
            log_bytes: 2000,
            bytes_per_second: 40,
            throttled_nodes: vec![4],
            ..CatchUp::default()
        };

        NodeReport {
            replicas: vec![NodeReplica {
                group_id: 1024,
                view: Some(view),
                catch_up: Some(catch_up),
                ..NodeReplica::default()
            }],
            ..NodeReport::default()
        }
    }

    #[test]
    fn an_operation_sums_the_progress_of_its_reassignments() {
        let mut catalog = reassigning_catalog();
        let id = catalog.version;
        let one = leader_report(60);
        let other = NodeReport::default();
        let reports = Reports::from([(NodeId(2), Ok(&one)), (NodeId(4), Ok(&other))]);
        let found = operations(&catalog, None, &reports);
        assert_eq!(found.len(), 1);

        let operation = &found[0];
        assert_eq!((operation.operation_id, operation.partitions), (id, 2));
        assert_eq!((operation.entries_total, operation.entries_done), (100, 50));
        assert_eq!((operation.bytes_total, operation.bytes_done), (2000, 1000));
        assert_eq!(operation.bytes_per_second, 40);
        assert_eq!(operation.remaining_ms, Some(25_000));

        let sends = Sender {
            node_id: 2,
            bytes_per_second: 40,
        };
        assert_eq!(senders(&reports), [sends]);
        assert_eq!(
            operation.reassignments[0].waiting_for,
            "throttled on node 2"
        );
        assert_eq!(
            operation.reassignments[1].waiting_for,
            "the partition has no leader"
        );
        assert_eq!(operation.reassignments[1].entries_total, None);

        let unreachable = Reports::from([(NodeId(2), Ok(&one)), (NodeId(4), Err("not connected"))]);
        let found = operations(&catalog, Some(id), &unreachable);
        assert_eq!(
            found[0].reassignments[0].waiting_for,
            "node 4 is unreachable"
        );

        for partition in 0..2 {
            catalog.apply(Command::FinishReassignment {
                topic: TOPIC,
                partition,
                reassigned_at: id,
            });
        }

        assert_eq!(operations(&catalog, None, &reports), vec![]);
        let finished = operations(&catalog, Some(id), &reports);
        assert_eq!((finished[0].partitions, finished[0].done), (2, 2));
        assert_eq!(operations(&catalog, Some(id + 1), &reports), vec![]);
    }
}
