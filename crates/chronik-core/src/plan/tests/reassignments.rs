//! Tests whole reassignments under any sequence of commands: the catalog's target, the leaders' steps toward it, and
//! the outcome.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{apply_changes, changes_towards, cluster, view_of};
use crate::catalog::{
    Catalog, Command, Destination, NewTopic, Outcome, Partition, Precondition, Reassignment,
    ReassignmentPlan,
};
use crate::ids::{NodeId, TopicId};
use crate::plan::membership::{self, Target};
use crate::raft::{Members, Peer};

const TOPIC: TopicId = TopicId([7; 16]);
const NODES: u64 = 5;
const PARTITIONS: usize = 3;
/// Number of entries in every log; logs do not grow.
const ENTRIES: u64 = 1000;
/// Maximum lag of a learner when it is promoted to voter.
const MAX_PROMOTION_LAG: u64 = 64;

/// An operator command, or a step that the cluster takes by itself.
#[derive(Clone, Debug)]
enum Step {
    /// Reassigns the partition to these nodes, unless it is already being reassigned.
    Move(usize, Vec<u64>),
    Pause(usize, bool),
    Cancel(usize),
    RollBack(usize),
    /// The leader takes one reconciliation step, if allowed.
    Reconcile(usize),
    /// The learners of a group receive this many entries, if allowed.
    Copy(usize, u64),
    /// Completes the reassignments that have reached their target.
    Finish,
}

/// A partition's Raft group, with node ids as replica ids.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RaftGroup {
    members: Members,
    /// Number of entries that each node has; a non-member has none.
    has: BTreeMap<u64, u64>,
}

struct World {
    catalog: Catalog,
    groups: Vec<RaftGroup>,
    /// Each partition's past settled assignments, oldest first.
    stood: Vec<Vec<Vec<NodeId>>>,
    /// The groups as they were when their reassignments were paused.
    frozen: BTreeMap<usize, RaftGroup>,
}

impl World {
    fn new() -> World {
        let mut catalog = cluster(NODES, 0);
        let replicas = [1, 2, 3].map(NodeId).to_vec();
        catalog.apply(Command::CreateTopics {
            owner: Default::default(),
            topics: vec![NewTopic {
                name: "moved".to_owned(),
                id: TOPIC,
                internal: false,
                partitions: vec![replicas.clone(); PARTITIONS],
                configs: Vec::new(),
            }],
            max_partitions: u32::MAX,
        });

        let group = RaftGroup {
            members: Members::of_voters(vec![1, 2, 3]),
            has: [1, 2, 3].map(|node| (node, ENTRIES)).into(),
        };
        World {
            catalog,
            groups: vec![group; PARTITIONS],
            stood: vec![vec![replicas]; PARTITIONS],
            frozen: BTreeMap::new(),
        }
    }

    fn partition(&self, at: usize) -> &Partition {
        &self
            .catalog
            .topic_by_id(TOPIC)
            .expect("it is there")
            .partitions[at]
    }

    fn operation(&self, at: usize) -> u64 {
        self.partition(at).reassigned_at
    }

    /// Sends all partitions whose latest reassignment is `operation` to the given destination.
    fn send(&mut self, operation: u64, to: &Destination) -> Outcome {
        let part = |at: &usize| self.operation(*at) == operation;
        let is_cancel = *to == Destination::Cancel;
        let wanted = (0..PARTITIONS).filter(part);
        let wanted = wanted.filter(|at| !is_cancel || self.partition(*at).is_reassigning());
        let moves = wanted.map(|at| Reassignment {
            topic: TOPIC,
            partition: at as u32,
            to: to.clone(),
            expected: Precondition::Reassigning { since: operation },
        });

        let order = ReassignmentPlan {
            moves: moves.collect(),
            ..ReassignmentPlan::default()
        };
        self.catalog.apply(Command::Reassign(order))
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Move(at, nodes) => {
                let from = self.partition(at).replicas.clone();
                let moves = vec![Reassignment {
                    topic: TOPIC,
                    partition: at as u32,
                    to: Destination::Nodes(nodes.into_iter().map(NodeId).collect()),
                    expected: Precondition::At(from),
                }];
                let order = ReassignmentPlan {
                    moves,
                    ..ReassignmentPlan::default()
                };
                self.catalog.apply(Command::Reassign(order));
            }
            Step::Pause(at, is_paused) => {
                let operation = self.operation(at);
                self.catalog.apply(Command::PauseReassignments {
                    operation,
                    is_paused,
                });
            }
            Step::Cancel(at) => _ = self.send(self.operation(at), &Destination::Cancel),
            Step::RollBack(at) => self.roll_back(self.operation(at)),
            Step::Reconcile(at) => self.reconcile(at),
            Step::Copy(at, entries) => self.copy(at, entries),
            Step::Finish => (0..PARTITIONS).for_each(|at| self.finish(at)),
        }
        self.check_paused();
    }

    /// Rolls every partition of an operation back to its previous assignment, whether in progress or complete.
    fn roll_back(&mut self, operation: u64) {
        if operation == 0 {
            return;
        }

        let wanted: Vec<(usize, Vec<NodeId>)> = (0..PARTITIONS)
            .filter(|at| self.operation(*at) == operation)
            .map(|at| {
                let stood = &self.stood[at];
                let back = if self.partition(at).is_reassigning() {
                    stood.len() - 1
                } else {
                    stood.len() - 2
                };
                (at, stood[back].clone())
            })
            .collect();

        let outcome = self.send(operation, &Destination::Rollback);
        assert!(matches!(outcome, Outcome::Topics(_)), "{outcome:?}");
        for (at, place) in wanted {
            assert_eq!(self.partition(at).replicas, place);
            assert!(!self.catalog.is_paused(self.partition(at)));
        }
    }

    fn reconcile(&mut self, at: usize) {
        let partition = self.partition(at).clone();
        let RaftGroup { members, has } = &mut self.groups[at];
        let (voters, learners) = if self.catalog.is_paused(&partition) {
            membership::current_targets(members, |node| node)
        } else {
            (
                partition.replicas.iter().map(|node| node.0).collect(),
                Vec::new(),
            )
        };

        let peers: Vec<Peer> = has
            .iter()
            .map(|(node, has)| Peer {
                replica: *node,
                matched: *has,
                is_active: true,
            })
            .collect();
        let target = Target {
            voters,
            learners,
            grows_from_one: false,
        };
        let step = changes_towards(view_of(members, &peers, ENTRIES), &target);
        apply_changes(members, &step.unwrap_or_default());
        members
            .learners
            .iter()
            .for_each(|node| _ = has.entry(*node).or_insert(0));
        has.retain(|node, _| members.contains(*node));

        for voter in &members.voters {
            assert!(
                has[voter] + MAX_PROMOTION_LAG >= ENTRIES,
                "{voter} votes too early"
            );
        }
        assert!(members.voters.len() >= 2, "too few vote");
    }

    fn copy(&mut self, at: usize, entries: u64) {
        if self.catalog.is_paused(self.partition(at)) {
            return;
        }
        let RaftGroup { members, has } = &mut self.groups[at];
        for node in members.voters.iter().chain(&members.learners) {
            let has = has.get_mut(node).expect("a member has a log");
            *has = (*has + entries).min(ENTRIES);
        }
    }

    fn is_complete(&self, at: usize) -> bool {
        let mut voters = self.groups[at].members.voters.clone();
        let wanted = self.partition(at).replicas.iter();
        let mut wanted: Vec<u64> = wanted.map(|node| node.0).collect();
        voters.sort_unstable();
        wanted.sort_unstable();
        voters == wanted && self.groups[at].members.learners.is_empty()
    }

    fn finish(&mut self, at: usize) {
        if !self.partition(at).is_reassigning() || !self.is_complete(at) {
            return;
        }
        self.catalog.apply(Command::FinishReassignment {
            topic: TOPIC,
            partition: at as u32,
            reassigned_at: self.operation(at),
        });
        let place = self.partition(at).replicas.clone();
        self.stood[at].push(place);
    }

    /// Checks that a paused group has not changed since it was paused.
    fn check_paused(&mut self) {
        for at in 0..PARTITIONS {
            if self.catalog.is_paused(self.partition(at)) {
                let group = &self.groups[at];
                let before = self.frozen.entry(at).or_insert_with(|| group.clone());
                assert_eq!(before, group, "a paused reassignment made progress");
            } else {
                _ = self.frozen.remove(&at);
            }
        }
    }

    /// Resumes everything and runs until no reassignment is left.
    fn settle(&mut self) {
        for _ in 0..200 {
            for at in 0..PARTITIONS {
                self.take(Step::Pause(at, false));
                self.take(Step::Copy(at, 300));
                self.take(Step::Reconcile(at));
            }
            self.take(Step::Finish);
        }

        assert_eq!(
            self.catalog.reassigning().count(),
            0,
            "a reassignment never completes"
        );
        assert!(self.catalog.paused.is_empty());
        assert!((0..PARTITIONS).all(|at| self.is_complete(at)));
    }
}

fn step() -> impl Strategy<Value = Step> {
    let at = 0..PARTITIONS;
    let nodes = prop::sample::subsequence((1..=NODES).collect::<Vec<_>>(), 2..4).prop_shuffle();
    prop_oneof![
        3 => (at.clone(), nodes).prop_map(|(at, nodes)| Step::Move(at, nodes)),
        2 => (at.clone(), any::<bool>()).prop_map(|(at, is_paused)| Step::Pause(at, is_paused)),
        1 => at.clone().prop_map(Step::Cancel),
        1 => at.clone().prop_map(Step::RollBack),
        8 => at.clone().prop_map(Step::Reconcile),
        4 => (at, 1u64..800).prop_map(|(at, entries)| Step::Copy(at, entries)),
        2 => Just(Step::Finish),
    ]
}

proptest! {
    #[test]
    fn reassignments_complete_or_roll_back_under_any_commands(steps in prop::collection::vec(step(), 1..120)) {
        let mut world = World::new();
        steps.into_iter().for_each(|step| world.take(step));
        world.settle();
    }
}

#[test]
fn half_an_operation_is_rolled_back_as_a_whole() {
    let mut world = World::new();
    let before: Vec<Vec<NodeId>> = (0..PARTITIONS)
        .map(|at| world.partition(at).replicas.clone())
        .collect();
    let moves = (0..2).map(|at| Reassignment {
        topic: TOPIC,
        partition: at,
        to: Destination::Nodes([4, 5, 3].map(NodeId).to_vec()),
        expected: Precondition::At(before[at as usize].clone()),
    });

    let order = ReassignmentPlan {
        moves: moves.collect(),
        ..ReassignmentPlan::default()
    };
    world.catalog.apply(Command::Reassign(order));

    let operation = world.operation(0);
    // The first partition completes, the second is half-way: one of its two replicas has been replaced.
    for _ in 0..6 {
        world.take(Step::Copy(0, ENTRIES));
        world.take(Step::Reconcile(0));
    }

    world.take(Step::Finish);
    for _ in 0..3 {
        world.take(Step::Copy(1, ENTRIES));
        world.take(Step::Reconcile(1));
    }

    assert!(!world.partition(0).is_reassigning());
    assert_eq!(world.groups[1].members.voters.len(), 3);
    assert!(world.groups[1].members.voters.contains(&4));
    world.take(Step::Pause(1, true));
    world.roll_back(operation);
    world.settle();
    for (at, place) in before.iter().enumerate() {
        assert_eq!(world.partition(at).replicas, *place);
    }

    // Nothing of that operation is left to roll back.
    let again = world.send(operation, &Destination::Rollback);
    assert_eq!(again, Outcome::Topics(Vec::new()));
}
