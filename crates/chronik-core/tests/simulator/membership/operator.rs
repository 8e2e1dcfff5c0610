//! An operator who changes the cluster at random moments, without waiting for the last change or looking at its health.
//!
//! The one thing that the operator avoids is to shrink a partition below three replicas while a lost disk has not been
//! replaced. No system survives that.

use std::collections::BTreeSet;

use chronik_core::catalog::{
    Command, Destination, DrainMark, NewTopic, Owner, Partition, Precondition, Reassignment,
    ReassignmentPlan,
};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId, TopicId};
use chronik_core::plan::membership::plan_voters_without;

use super::world::World;
use super::{Situation, all_nodes};

const TOPICS: [&str; 2] = ["orders", "payments"];

#[derive(Default)]
pub(super) struct Operator {
    /// Whether partitions may have one or two replicas although there are more nodes.
    pub(super) uses_few_replicas: bool,
    /// The partitions that have had a target of fewer than three replicas since they were last at rest.
    pub(super) shrinking: BTreeSet<GroupUid>,
    /// The node that is being drained and decommissioned.
    pub(super) leaving: Option<NodeId>,
    topics_created: u64,
}

impl Operator {
    /// `is_degraded` says that a lost disk has not been replaced yet.
    pub(super) fn act(&mut self, world: &mut World, is_degraded: bool) {
        if world.history.catalog.nodes.is_empty() {
            return;
        }
        if world.history.catalog.topics.is_empty() {
            return self.create_topic(world, is_degraded);
        }

        match world.rng.below(20) {
            0..=1 => self.create_topic(world, is_degraded),
            2 if world.rng.per_mille(400) => delete_topic(world),
            2..=4 => add_node(world),
            5..=10 => self.reassign(world, is_degraded),
            11..=12 => self.raise_replication_factor(world),
            13..=16 => self.cancel(world, is_degraded),
            17 => pause_or_resume(world),
            _ if is_degraded => {}
            _ => self.continue_decommission(world),
        }
    }

    fn create_topic(&mut self, world: &mut World, is_degraded: bool) {
        let Some(replicas) = self.choose_replicas(world, is_degraded) else {
            return;
        };

        self.topics_created += 1;
        let topic = NewTopic {
            name: TOPICS[world.rng.below(2) as usize].to_owned(),
            id: TopicId(u128::from(self.topics_created).to_le_bytes()),
            internal: false,
            partitions: vec![replicas],
            configs: Vec::new(),
        };
        let event = format!("create {} on {:?}", topic.name, topic.partitions[0]);
        let command = Command::CreateTopics {
            owner: Owner::default(),
            topics: vec![topic],
            max_partitions: 100,
        };
        submit(world, event, command);
    }

    /// Returns random nodes in a random order.
    fn choose_replicas(&self, world: &mut World, is_degraded: bool) -> Option<Vec<NodeId>> {
        let mut free = eligible_nodes(world);
        let wanted = if self.uses_few_replicas && !is_degraded {
            world.rng.within(1, 3) as usize
        } else {
            3
        };
        if free.is_empty() || (is_degraded && free.len() < wanted) {
            return None;
        }

        let mut replicas = Vec::new();
        while replicas.len() < wanted && !free.is_empty() {
            replicas.push(free.swap_remove(world.rng.below(free.len() as u64) as usize));
        }
        Some(replicas)
    }

    fn reassign(&mut self, world: &mut World, is_degraded: bool) {
        if let Some((topic, partition)) = choose_partition(world)
            && let Some(replicas) = self.choose_replicas(world, is_degraded)
        {
            self.move_partition(world, topic, &partition, replicas);
        }
    }

    fn raise_replication_factor(&mut self, world: &mut World) {
        let Some((topic, partition)) = choose_partition(world) else {
            return;
        };

        let mut replicas = partition.replicas.clone();
        for node in eligible_nodes(world) {
            if replicas.len() < 3 && !replicas.contains(&node) {
                replicas.push(node);
            }
        }
        if replicas.len() == 3 && replicas != partition.replicas {
            self.move_partition(world, topic, &partition, replicas);
        }
    }

    fn move_partition(
        &mut self,
        world: &mut World,
        topic: TopicId,
        partition: &Partition,
        replicas: Vec<NodeId>,
    ) {
        if replicas.len() < 3 {
            self.shrinking.insert(partition.group);
        }
        let event = format!("reassign group {} to {replicas:?}", partition.group);
        let command = reassignment(topic, Destination::Nodes(replicas), Precondition::Anything);
        submit(world, event, command);
    }

    fn cancel(&mut self, world: &mut World, is_degraded: bool) {
        let Some((topic, partition)) = choose_partition(world) else {
            return;
        };
        let shrinks = partition.rollback_replicas().len() < 3;
        if !partition.is_reassigning() || (shrinks && is_degraded) {
            return;
        }

        if shrinks {
            self.shrinking.insert(partition.group);
        }
        world.situations.push(Situation::Cancellation);
        let since = partition.reassigned_at;
        let command = reassignment(
            topic,
            Destination::Cancel,
            Precondition::Reassigning { since },
        );
        submit(world, format!("cancel group {}", partition.group), command);
    }

    /// Takes the next of the steps that remove a node: the drain mark, its replicas, its vote, and the node itself.
    fn continue_decommission(&mut self, world: &mut World) {
        let eligible = eligible_nodes(world);
        if self.leaving.is_none() && eligible.len() > 3 {
            self.leaving = world.rng.pick(&eligible).copied();
        }
        let Some(node) = self.leaving else {
            return;
        };

        let catalog = world.history.catalog.clone();
        if !catalog.nodes.contains_key(&node) {
            return;
        }
        if !catalog.drained.contains(&node) {
            let mark = DrainMark {
                node,
                is_drained: true,
            };
            let plan = ReassignmentPlan {
                mark: Some(mark),
                ..ReassignmentPlan::default()
            };
            submit(world, format!("drain node {node}"), Command::Reassign(plan));
        }

        for topic in catalog.topics.values() {
            let partition = &topic.partitions[0];
            let mut replicas = partition.replicas.clone();
            if let Some(leaving) = replicas.iter().position(|replica| *replica == node)
                && let Some(free) = eligible
                    .iter()
                    .find(|other| !partition.replicas.contains(other))
            {
                replicas[leaving] = *free;
                self.move_partition(world, topic.id, partition, replicas);
            }
        }

        let is_running = |other| world.running(other).is_some();
        let Ok(wanted) = plan_voters_without(&catalog, node, is_running) else {
            return;
        };
        if wanted == catalog.meta_voters {
            submit(
                world,
                format!("remove node {node}"),
                Command::RemoveNode(node),
            );
        } else if wanted.len() >= 3 {
            let event = format!("set the metadata voters to {wanted:?}");
            let present = catalog.meta_voters.clone();
            submit(world, event, Command::SetMetaVoters { present, wanted });
        }
    }

    /// Switches off a node for good as soon as any node reports that it has been removed.
    pub(super) fn switch_off_removed_node(&self, world: &mut World) {
        let Some(node) = self.leaving else {
            return;
        };

        if world.machine(node).is_in_use && !world.history.catalog.nodes.contains_key(&node) {
            world.note(format!("node {node} is switched off"));
            world.situations.push(Situation::Decommission);
            world.kill(node, std::time::Duration::MAX / 2);
            world.machine_mut(node).is_in_use = false;
        }
    }
}

fn add_node(world: &mut World) {
    let is_unused = |node: &NodeId| {
        let machine = world.machine(*node);
        !machine.is_in_use && machine.down_until.is_zero()
    };
    for node in Vec::from_iter(all_nodes().filter(is_unused).take(2)) {
        world.note(format!("node {node} is added"));
        world.machine_mut(node).is_in_use = true;
    }
}

fn delete_topic(world: &mut World) {
    if let Some((topic, partition)) = choose_partition(world) {
        let event = format!("delete group {}", partition.group);
        submit(world, event, Command::DeleteTopics(vec![topic]));
    }
}

fn pause_or_resume(world: &mut World) {
    let Some((_, partition)) = choose_partition(world) else {
        return;
    };

    if partition.is_reassigning() {
        let is_paused = !world.history.catalog.is_paused(&partition);
        let command = Command::PauseReassignments {
            operation: partition.reassigned_at,
            is_paused,
        };
        submit(
            world,
            format!("set group {} paused: {is_paused}", partition.group),
            command,
        );
    }
}

/// Resumes all operations, so that the cluster can come to rest.
pub(super) fn resume_all(world: &mut World) {
    for operation in world.history.catalog.paused.clone() {
        let command = Command::PauseReassignments {
            operation,
            is_paused: false,
        };
        submit(world, format!("resume operation {operation}"), command);
    }
}

fn eligible_nodes(world: &World) -> Vec<NodeId> {
    let catalog = &world.history.catalog;
    let nodes = catalog.nodes.keys().copied();
    nodes.filter(|node| catalog.takes_voters(*node)).collect()
}

fn choose_partition(world: &mut World) -> Option<(TopicId, Partition)> {
    let topics = Vec::from_iter(world.history.catalog.topics.values());
    let topic = world.rng.pick(&topics)?;
    Some((topic.id, topic.partitions[0].clone()))
}

fn reassignment(topic: TopicId, to: Destination, expected: Precondition) -> Command {
    let reassignment = Reassignment {
        topic,
        partition: 0,
        to,
        expected,
    };
    Command::Reassign(ReassignmentPlan {
        moves: vec![reassignment],
        ..ReassignmentPlan::default()
    })
}

/// Hands a command to the metadata leader, if there is one.
fn submit(world: &mut World, event: String, command: Command) {
    let Some(leader) = world.leader(GroupUid::META) else {
        return;
    };

    let leader = ReplicaId(leader.replica()).node();
    world.note(event);
    world.with_process(leader, |process, _, _| process.accept_proposal(command));
}
