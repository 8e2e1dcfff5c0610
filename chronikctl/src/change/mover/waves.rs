//! Decides the next step of an operation on Kafka from what the cluster reports. This module does no I/O.

use std::collections::BTreeMap;

use crate::cluster::placement::kafka::Observed;
use crate::cluster::placement::ledger::{LocalOperation, Move, MoveState, without};
use crate::cluster::{NodeId, Partition};
use crate::output::listed;

/// The replicas that one broker receives in a wave, and the partitions that it sends.
const MAX_COPIES_PER_NODE: usize = 10;
/// The partitions in one request, including those that only get a new order.
pub(crate) const MAX_WAVE: usize = 1_000;
/// How long a broker's metadata may lag behind the controller, and how long an election is repeated.
const SETTLE_MS: u64 = 30_000;

/// What to send, as positions in the operation's moves.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) cancel: Vec<usize>,
    pub(super) submit: Vec<usize>,
    pub(super) elect: Vec<usize>,
    /// These have just been completed.
    pub(super) arrived: Vec<usize>,
}

/// Which moves a revert takes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Revert {
    Unfinished,
    All,
}

/// Returns the topics that [`next_step`] needs to have observed.
pub(super) fn topics_to_observe(operation: &LocalOperation) -> Vec<String> {
    let mut topics: Vec<String> = operation
        .current_wave()
        .map(|planned| planned.topic.clone())
        .collect();
    if topics.is_empty() {
        topics.extend(
            operation
                .unfinished_moves()
                .map(|planned| planned.topic.clone()),
        );
    }
    topics.sort_unstable();
    topics.dedup();
    topics
}

/// Follows the current wave, or begins the next one if there is none.
pub(super) fn next_step(operation: &mut LocalOperation, observed: &Observed, now_ms: u64) -> Step {
    if operation.current_wave().next().is_none() && !operation.is_paused {
        choose_wave(operation, observed);
    }

    let mut step = Step::default();
    for (position, planned) in operation.moves.iter_mut().enumerate() {
        if planned.is_in_flight() {
            planned.state = follow_move(planned, position, observed, now_ms, &mut step);

            // An operator who cancels a wave with another tool does not want the next one to begin.
            let is_skipped = matches!(planned.state, MoveState::Skipped { .. });
            operation.is_paused |= is_skipped && find_partition(planned, observed).is_some();
        }
    }
    step
}

fn choose_wave(operation: &mut LocalOperation, observed: &Observed) {
    let mut received: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut sent: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    let mut size = 0;
    for planned in &mut operation.moves {
        if planned.state != MoveState::Queued || size == MAX_WAVE {
            continue;
        }
        if let Some(reason) = find_conflict(planned, observed) {
            planned.state = MoveState::Skipped { reason };
            continue;
        }

        let adding = planned.adding();
        if !adding.is_empty() {
            let sending = sent
                .entry(observed.partitions[&planned.name()].leader)
                .or_default();
            let can_receive = adding.iter().all(|node| {
                observed.live_nodes.contains(node)
                    && received
                        .get(node)
                        .is_none_or(|count| *count < MAX_COPIES_PER_NODE)
            });
            if !can_receive || *sending == MAX_COPIES_PER_NODE {
                continue;
            }

            *sending += 1;
            for node in adding {
                *received.entry(node).or_default() += 1;
            }
        }
        planned.state = MoveState::Submitting;
        size += 1;
    }
}

/// Returns nothing if the topic was deleted, even if another one has its name now.
fn find_partition<'a>(planned: &Move, observed: &'a Observed) -> Option<&'a Partition> {
    if *observed.topic_ids.get(&planned.topic)? != planned.topic_id {
        return None;
    }
    observed.partitions.get(&planned.name())
}

/// Says why a move that has not begun no longer fits the cluster.
pub(super) fn find_conflict(planned: &Move, observed: &Observed) -> Option<String> {
    let name = planned.name();
    let Some(partition) = find_partition(planned, observed) else {
        return Some("it no longer exists".to_owned());
    };
    if let Some(target) = observed.targets.get(&name) {
        return Some(format!(
            "another reassignment is moving it to {}",
            listed(target)
        ));
    }
    if partition.replicas != planned.from {
        return Some(format!(
            "it is on {}, not on {}",
            listed(&partition.replicas),
            listed(&planned.from)
        ));
    }
    None
}

/// Returns the new state of a move in the current wave, and adds what it needs to the step.
fn follow_move(
    planned: &Move,
    position: usize,
    observed: &Observed,
    now_ms: u64,
    step: &mut Step,
) -> MoveState {
    let name = planned.name();
    let skip = || MoveState::Skipped {
        reason: find_conflict(planned, observed)
            .unwrap_or_else(|| "another tool has cancelled it".to_owned()),
    };
    let Some(partition) = find_partition(planned, observed) else {
        return skip();
    };

    match observed.targets.get(&name) {
        Some(target) if *target == planned.to => return MoveState::Running,
        Some(target) if *target == planned.from && planned.state == MoveState::Reverting => {
            step.cancel.push(position);
            return MoveState::Reverting;
        }
        Some(_) => return skip(),
        None => {}
    }

    let since_ms = match planned.state {
        MoveState::Settling { since_ms } => since_ms,
        MoveState::Running => now_ms,
        // Sending a move twice does no harm. After a cancellation it restores the order of the replicas, which Kafka does
        // not, and the metadata may still show both the old and the new ones.
        _ if without(&without(&partition.replicas, &planned.from), &planned.to).is_empty() => {
            step.submit.push(position);
            return MoveState::Submitting;
        }
        _ => return skip(),
    };

    let is_overdue = now_ms.abs_diff(since_ms) > SETTLE_MS;
    if partition.replicas != planned.to {
        return if is_overdue {
            skip()
        } else {
            MoveState::Settling { since_ms }
        };
    }

    let needs_election = planned.to.first().is_some_and(|preferred| {
        partition.leader != Some(*preferred) && partition.in_sync.contains(preferred)
    });
    if needs_election && !is_overdue {
        step.elect.push(position);
        return MoveState::Settling { since_ms };
    }
    step.arrived.push(position);
    MoveState::Done
}

/// Notes the moves that Kafka has completed while no command followed the wave, so that a cancellation keeps them.
pub(super) fn finish_arrived(operation: &mut LocalOperation, observed: &Observed) {
    for planned in &mut operation.moves {
        let has_arrived = !observed.targets.contains_key(&planned.name())
            && find_partition(planned, observed)
                .is_some_and(|partition| partition.replicas == planned.to);
        if planned.is_in_flight() && has_arrived {
            planned.state = MoveState::Done;
        }
    }
}

/// Ends an operation, and returns the moves that take it back.
pub(super) fn revert(operation: &mut LocalOperation, scope: Revert) -> Vec<Move> {
    let mut back = Vec::new();
    for planned in &mut operation.moves {
        let mut opposite = planned.clone();
        std::mem::swap(&mut opposite.from, &mut opposite.to);
        match planned.state {
            MoveState::Done if scope == Revert::All => back.push(Move {
                state: MoveState::Queued,
                ..opposite
            }),
            MoveState::Done | MoveState::Skipped { .. } => continue,
            MoveState::Queued => {}
            _ => back.push(Move {
                state: MoveState::Reverting,
                ..opposite
            }),
        }
        planned.state = MoveState::Skipped {
            reason: "it was reverted".to_owned(),
        };
    }
    back
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Partitions on nodes 1 and 2 that are to go to nodes 3 and 2.
    fn start(partitions: i32) -> (LocalOperation, Observed) {
        let mut operation = LocalOperation::default();
        let mut observed = Observed {
            topic_ids: [("t".to_owned(), String::new())].into(),
            live_nodes: [1, 2, 3].into(),
            ..Observed::default()
        };
        for partition in 0..partitions {
            operation.moves.push(Move {
                topic: "t".to_owned(),
                partition,
                from: vec![1, 2],
                to: vec![3, 2],
                ..Move::default()
            });
            place(&mut observed, partition, &[1, 2], 1);
        }
        (operation, observed)
    }

    fn place(observed: &mut Observed, index: i32, replicas: &[NodeId], leader: NodeId) {
        let partition = Partition {
            leader: Some(leader),
            replicas: replicas.to_vec(),
            in_sync: replicas.to_vec(),
            ..Partition::default()
        };
        observed.partitions.insert(format!("t/{index}"), partition);
    }

    #[test]
    fn a_wave_is_bounded_is_sent_again_after_a_crash_and_waits_for_its_target() {
        let (mut operation, mut observed) = start(15);
        observed.live_nodes.remove(&3);
        assert_eq!(next_step(&mut operation, &observed, 0), Step::default());

        observed.live_nodes.insert(3);
        for _ in 0..2 {
            assert_eq!(
                next_step(&mut operation, &observed, 0).submit,
                Vec::from_iter(0..10)
            );
        }
    }

    #[test]
    fn partitions_that_another_operator_has_changed_are_left_alone() {
        let (mut operation, mut observed) = start(4);
        observed.targets.insert("t/0".to_owned(), vec![3, 2]);
        place(&mut observed, 1, &[2, 1], 2);
        observed.partitions.remove("t/2");
        assert_eq!(next_step(&mut operation, &observed, 0).submit, [3]);

        operation.moves = revert(&mut operation, Revert::All);
        observed.targets.insert("t/3".to_owned(), vec![4, 5]);
        assert_eq!(next_step(&mut operation, &observed, 0), Step::default());
    }

    #[test]
    fn a_new_topic_with_the_same_name_is_left_alone() {
        let (mut operation, mut observed) = start(2);
        operation.moves[0].state = MoveState::Submitting;
        observed.topic_ids.insert("t".to_owned(), "new".to_owned());
        for _ in 0..2 {
            assert_eq!(next_step(&mut operation, &observed, 0), Step::default());
        }
        assert_eq!(operation.unfinished_moves().count(), 0);
    }

    #[test]
    fn a_cancellation_keeps_what_arrived_after_the_command_was_killed() {
        let (mut operation, mut observed) = start(2);
        assert_eq!(next_step(&mut operation, &observed, 0).submit, [0, 1]);
        place(&mut observed, 0, &[3, 2], 2);
        observed.targets.insert("t/1".to_owned(), vec![3, 2]);

        finish_arrived(&mut operation, &observed);
        let back = revert(&mut operation, Revert::Unfinished);
        assert_eq!(Vec::from_iter(back.iter().map(Move::name)), ["t/1"]);
    }

    #[test]
    fn lagging_metadata_is_awaited_and_a_foreign_cancellation_pauses() {
        let (mut operation, mut observed) = start(3);
        operation.moves[0].state = MoveState::Running;
        operation.moves[1].state = MoveState::Running;
        assert_eq!(next_step(&mut operation, &observed, 0), Step::default());

        place(&mut observed, 0, &[3, 2], 2);
        assert_eq!(next_step(&mut operation, &observed, 1).elect, [0]);
        place(&mut observed, 0, &[3, 2], 3);
        assert_eq!(next_step(&mut operation, &observed, 2).arrived, [0]);

        for _ in 0..2 {
            assert_eq!(
                next_step(&mut operation, &observed, 2 * SETTLE_MS),
                Step::default()
            );
        }
        assert!(operation.is_paused);
    }

    #[test]
    fn a_cancellation_restores_the_order_of_the_replicas() {
        let (mut operation, mut observed) = start(2);
        operation.moves[0].state = MoveState::Running;
        observed.targets.insert("t/0".to_owned(), vec![3, 2]);
        operation.moves = revert(&mut operation, Revert::Unfinished);
        assert_eq!(next_step(&mut operation, &observed, 0).cancel, [0]);

        observed.targets.clear();
        place(&mut observed, 0, &[2, 1], 1);
        assert_eq!(next_step(&mut operation, &observed, 0).submit, [0]);
        assert_eq!(operation.moves[0].to, [1, 2]);
    }
}
