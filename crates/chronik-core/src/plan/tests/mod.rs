//! Tests that plans are balanced and reach their goal.

mod growth;
mod handovers;
mod majorities;
mod reassignments;

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;

use super::membership::{self, LeaderView, Progress, Step, Target};
use super::placement;
use crate::catalog::{Catalog, Node};
use crate::election::election_priority;
use crate::ids::{GroupUid, NodeId};
use crate::raft::{Change, Members, Peer};

pub(super) fn cluster(nodes: u64, racks: u64) -> Catalog {
    let mut catalog = Catalog::default();
    for id in 1..=nodes {
        let node = Node {
            id: NodeId(id),
            incarnation: 1,
            peer_address: format!("node-{id}:9192"),
            kafka_host: format!("node-{id}"),
            kafka_port: 9092,
            listeners: Default::default(),
            rack: (racks > 0).then(|| format!("rack-{}", id % racks)),
        };
        catalog.nodes.insert(node.id, Arc::new(node));
    }

    catalog
}

fn all_reachable(_: &NodeId) -> bool {
    false
}

/// Returns how many groups each node leads when the nodes in `dead` are down and the others campaign in priority order.
fn leaders_without(dead: &[NodeId], placed: &[Vec<NodeId>]) -> Vec<usize> {
    let mut leads = BTreeMap::new();
    for (number, replicas) in (0..).zip(placed) {
        let group = GroupUid(GroupUid::FIRST_PARTITION.0 + number);
        let mut order = election_priority(group, replicas).into_iter();
        let next = order.find(|node| !dead.contains(node));
        *leads.entry(next.expect("a survivor")).or_insert(0) += 1;
    }
    leads.into_values().collect()
}

#[test]
fn survivors_share_the_leaderships_of_dead_nodes() {
    let three = placement::place(&cluster(3, 0), all_reachable, 1500, 3).unwrap();
    assert_eq!(leaders_without(&[], &three), [500, 500, 500]);
    for dead in [1, 2, 3].map(NodeId) {
        let leads = leaders_without(&[dead], &three);
        assert!(
            leads.iter().all(|leads| leads.abs_diff(750) <= 5),
            "{leads:?}"
        );
    }

    let five = placement::place(&cluster(5, 0), all_reachable, 1500, 5).unwrap();
    let leads = leaders_without(&[NodeId(1), NodeId(4)], &five);
    assert!(
        leads.iter().all(|leads| leads.abs_diff(500) <= 10),
        "{leads:?}"
    );
}

proptest! {
    #[test]
    fn replicas_and_leaders_are_spread(nodes in 1u64..8, partitions in 1usize..60, factor in 1usize..6) {
        let catalog = cluster(nodes, 0);
        let placed = placement::place(&catalog, all_reachable, partitions, factor);
        prop_assert_eq!(placed.is_some(), factor as u64 <= nodes);
        let mut leads = BTreeMap::new();
        let mut holds = BTreeMap::new();
        for replicas in placed.into_iter().flatten() {
            *leads.entry(replicas[0]).or_insert(0) += 1;
            let mut distinct = replicas.clone();
            distinct.sort_unstable();
            distinct.dedup();
            prop_assert_eq!(distinct.len(), factor);
            replicas.iter().for_each(|node| *holds.entry(*node).or_insert(0) += 1);
        }
        for counts in [leads, holds] {
            let (least, most) = (counts.values().min(), counts.values().max());
            prop_assert!(most.unwrap_or(&0) - least.unwrap_or(&0) <= 2, "{:?}", counts);
        }
    }

    #[test]
    fn drained_nodes_get_nothing(nodes in 2u64..8, drained in 1u64..8, factor in 1usize..6) {
        let mut catalog = cluster(nodes, 2);
        catalog.drained.insert(NodeId(drained));
        let rest = nodes - u64::from(drained <= nodes);
        let placed = placement::place(&catalog, all_reachable, 9, factor);
        prop_assert_eq!(placed.is_some(), factor as u64 <= rest);
        prop_assert!(placed.into_iter().flatten().flatten().all(|node| node != NodeId(drained)));
    }

    #[test]
    fn racks_are_shared_only_if_there_are_too_few(partitions in 1usize..30) {
        let catalog = cluster(6, 3);
        for replicas in placement::place(&catalog, all_reachable, partitions, 3).expect("there are enough nodes") {
            let mut racks: Vec<u64> = replicas.iter().map(|node| node.0 % 3).collect();
            racks.sort_unstable();
            prop_assert_eq!(racks, [0, 1, 2]);
        }
    }

    #[test]
    fn every_membership_plan_reaches_its_target(
        from in prop::collection::btree_set(1u64..9, 1..5),
        wanted in prop::collection::btree_set(1u64..9, 1..5),
    ) {
        let wanted: Vec<u64> = wanted.into_iter().collect();
        let mut members = Members::of_voters(from.into_iter().collect());
        for _ in 0..20 {
            let all = members.voters.iter().chain(&members.learners);
            let peers: Vec<Peer> = all.map(|replica| Peer { replica: *replica, matched: 9, is_active: true }).collect();
            let Some(changes) = next_changes(&members, &wanted, &peers, 9) else { break };
            apply_changes(&mut members, &changes);
            prop_assert!(!members.voters.is_empty());
        }
        members.voters.sort_unstable();
        prop_assert_eq!(members.voters, wanted);
        prop_assert_eq!(members.learners, Vec::<u64>::new());
    }
}

/// The view of the first voter as the leader. All nodes are alive, and the voters that are not among `peers` have
/// every entry.
fn view_of(members: &Members, peers: &[Peer], committed: u64) -> LeaderView {
    let voters = members.voters.iter().map(|voter| Peer {
        replica: *voter,
        matched: committed,
        is_active: true,
    });
    let unlisted = voters.filter(|voter| peers.iter().all(|peer| peer.replica != voter.replica));
    let progress = unlisted.chain(peers.iter().copied()).map(|peer| Progress {
        replica: peer.replica,
        is_available: true,
        is_active: peer.is_active,
        matched: peer.matched,
        lag_bytes: 0,
        is_throttled: false,
    });

    LeaderView {
        leader: members.voters[0],
        members: members.clone(),
        committed,
        progress: progress.collect(),
    }
}

fn next_changes(
    members: &Members,
    wanted: &[u64],
    peers: &[Peer],
    committed: u64,
) -> Option<Vec<Change>> {
    let target = Target {
        voters: wanted.to_vec(),
        ..Target::default()
    };
    changes_towards(view_of(members, peers, committed), &target)
}

/// Returns the next changes, which the leader's successor proposes if the leader has to leave.
fn changes_towards(mut view: LeaderView, target: &Target) -> Option<Vec<Change>> {
    match membership::next_step(&view, target)? {
        Step::Propose(changes) => Some(changes),
        Step::TransferLeadership => {
            view.leader = target.voters[0];
            changes_towards(view, target)
        }
    }
}

/// Applies all changes at once, skipping the joint configuration.
fn apply_changes(members: &mut Members, changes: &[Change]) {
    for change in changes {
        let (Change::Voter(replica) | Change::Learner(replica) | Change::Remove(replica)) = *change;
        members.voters.retain(|other| *other != replica);
        members.learners.retain(|other| *other != replica);
        match change {
            Change::Voter(_) => members.voters.push(replica),
            Change::Learner(_) => members.learners.push(replica),
            Change::Remove(_) => {}
        }
    }
}

#[test]
fn a_paused_reassignment_keeps_its_members_and_replaces_a_wiped_one() {
    let mut members = Members::of_voters(vec![1, 2, 3]);
    members.learners = vec![4];
    assert_eq!(
        membership::current_targets(&members, |replica| replica),
        (vec![1, 2, 3], vec![4])
    );

    // Node 2 was wiped, and its new replica is already a learner.
    members.learners.push(102);
    let present = |replica| if replica == 2 { 102 } else { replica };
    let wanted = (vec![1, 102, 3], vec![4]);
    assert_eq!(membership::current_targets(&members, present), wanted);

    let target = Target {
        voters: wanted.0,
        learners: wanted.1,
        grows_from_one: false,
    };
    let peers = [4, 102].map(|replica| Peer {
        replica,
        matched: 9,
        is_active: true,
    });
    assert_eq!(
        membership::next_step(&view_of(&members, &peers, 9), &target),
        Some(Step::Propose(vec![Change::Voter(102), Change::Remove(2)]))
    );
}

#[test]
fn an_absent_node_gets_replicas_only_if_there_are_too_few_others() {
    let mut founded = cluster(2, 0);
    founded.meta_voters = vec![NodeId(1), NodeId(2), NodeId(3)];
    let is_dead = |node: &NodeId| *node == NodeId(3);
    let place = |partitions, factor| {
        let placed = placement::place(&founded, all_reachable, partitions, factor);
        let without = placement::place(&cluster(3, 0), is_dead, partitions, factor);
        assert_eq!(placed, without, "never seen and dead are the same");
        placed
    };

    for replicas in place(4, 3).expect("three voters are configured") {
        assert_ne!(replicas[0], NodeId(3));
        assert_eq!(replicas[2], NodeId(3));
    }

    for replicas in place(4, 2).expect("two nodes are registered") {
        assert!(!replicas.contains(&NodeId(3)));
    }
    assert_eq!(place(1, 4), None);
}

#[test]
fn a_lagging_learner_is_not_promoted() {
    let mut members = Members::of_voters(vec![1, 2, 3]);
    members.learners = vec![4];
    let lagging = Peer {
        replica: 4,
        matched: 10,
        is_active: true,
    };
    assert_eq!(next_changes(&members, &[1, 2, 4], &[lagging], 1000), None);

    let caught_up = Peer {
        matched: 1000,
        ..lagging
    };
    assert_eq!(
        next_changes(&members, &[1, 2, 4], &[caught_up], 1000),
        Some(vec![Change::Voter(4), Change::Remove(3)])
    );
}

#[test]
fn a_learner_that_never_responded_is_not_promoted_however_short_the_log_is() {
    let mut members = Members::of_voters(vec![1, 2, 3]);
    members.learners = vec![4];
    let silent = Peer {
        replica: 4,
        matched: 0,
        is_active: true,
    };
    let wanted = [1, 2, 4];
    let next = |peer: Peer| next_changes(&members, &wanted, &[peer], 5);
    assert_eq!(next(silent), None);

    let answers = Peer {
        matched: 1,
        ..silent
    };
    let swap = vec![Change::Voter(4), Change::Remove(3)];
    assert_eq!(next(answers), Some(swap));
}

mod rebalance {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use crate::ids::{GroupUid, NodeId};
    use crate::plan::rebalance::{Assignment, Change, Goal, Layout, PlanError, count_visits, plan};

    fn nodes(count: u64, racks: u64) -> BTreeMap<NodeId, Option<String>> {
        let rack = |id: u64| (racks > 0).then(|| format!("rack-{}", id % racks));
        (1..=count).map(|id| (NodeId(id), rack(id))).collect()
    }

    /// Any layout on the first nodes; the others are empty.
    fn layouts() -> impl Strategy<Value = Layout> {
        let sizes = (3u64..7, 0u64..3, 0u64..4);
        sizes.prop_flat_map(|(used, more, racks)| {
            let order: Vec<u64> = (1..=used).collect();
            let placed = (0usize..3, Just(order).prop_shuffle(), 1usize..4);
            let partitions = prop::collection::vec(placed, 1..40);
            partitions.prop_map(move |partitions| {
                let numbered = partitions.into_iter().enumerate();
                let placed = numbered.map(|(number, (topic, order, factor))| Assignment {
                    group: GroupUid(1024 + number as u64),
                    topic,
                    replicas: order.into_iter().take(factor).map(NodeId).collect(),
                    is_reassigning: false,
                    is_fixed: false,
                    bytes: 0,
                });
                Layout {
                    nodes: nodes(used + more, racks),
                    partitions: placed.collect(),
                    zone_ranks: BTreeMap::new(),
                }
            })
        })
    }

    fn check_valid(layout: &Layout, changes: &[Change]) {
        let after = layout.after(changes);
        for (before, after) in layout.partitions.iter().zip(&after.partitions) {
            let distinct: BTreeSet<&NodeId> = after.replicas.iter().collect();
            assert_eq!(distinct.len(), before.replicas.len(), "{after:?}");
            assert!(
                after
                    .replicas
                    .iter()
                    .all(|node| layout.nodes.contains_key(node))
            );
        }

        assert!(changes.iter().all(|change| change.from != change.to));
    }

    fn domains(layout: &Layout, replicas: &[NodeId]) -> usize {
        replicas
            .iter()
            .map(|node| match &layout.nodes[node] {
                Some(rack) => rack.clone(),
                None => node.to_string(),
            })
            .collect::<BTreeSet<_>>()
            .len()
    }

    fn copies(changes: &[Change]) -> usize {
        changes.iter().map(Change::copies).sum()
    }

    proptest! {
        #[test]
        fn balance_is_reached_with_the_fewest_copies(layout in layouts()) {
            let layout = Layout { nodes: nodes(layout.nodes.len() as u64, 0), ..layout };
            let changes = plan(&layout, Goal::Balance).unwrap();
            check_valid(&layout, &changes);
            let before: Vec<usize> = layout.shares().values().map(|share| share.0).collect();
            let total: usize = before.iter().sum();
            let (least, most) = (total / before.len(), total.div_ceil(before.len()));
            let shares = layout.after(&changes).shares();
            for (holds, _) in shares.values() {
                prop_assert!((least..=most).contains(holds), "{shares:?}");
            }
            let above: usize = before.iter().map(|holds| holds.saturating_sub(most)).sum();
            let below: usize = before.iter().map(|holds| least.saturating_sub(*holds)).sum();
            // No plan can copy less: surplus replicas must be removed and missing ones added.
            prop_assert_eq!(copies(&changes), above.max(below));
            prop_assert_eq!(plan(&layout.after(&changes), Goal::Balance).unwrap(), vec![]);
        }

        #[test]
        fn no_plan_puts_replicas_into_fewer_racks(layout in layouts(), leaves in 1u64..4) {
            for goal in [Goal::Balance, Goal::Fill(NodeId(1)), Goal::Leaders] {
                let changes = plan(&layout, goal).unwrap();
                check_valid(&layout, &changes);
                for change in &changes {
                    prop_assert!(domains(&layout, &change.to) >= domains(&layout, &change.from));
                }
                prop_assert_eq!(&changes, &plan(&layout, goal).unwrap());
            }
            let node = NodeId(leaves);
            match plan(&layout, Goal::Drain(node)) {
                Ok(changes) => {
                    check_valid(&layout, &changes);
                    let held = layout.shares()[&node].0;
                    prop_assert_eq!(copies(&changes), held);
                    prop_assert_eq!(layout.after(&changes).shares()[&node].0, 0);
                }
                Err(error) => {
                    let is_full = matches!(error, PlanError::NoEligibleNode { .. });
                    prop_assert!(is_full, "{error}");
                }
            }
        }

        #[test]
        fn a_replication_factor_is_reached_with_the_fewest_copies(mut layout in layouts(), factor in 1usize..6) {
            layout.partitions[0].is_fixed = true;
            let Ok(changes) = plan(&layout, Goal::ReplicationFactor(factor)) else {
                prop_assert!(factor > layout.nodes.len());
                return Ok(());
            };
            let after = layout.after(&changes);
            prop_assert_eq!(&after.partitions[0], &layout.partitions[0]);
            for placed in &after.partitions[1..] {
                let distinct: BTreeSet<&NodeId> = placed.replicas.iter().collect();
                prop_assert_eq!((distinct.len(), placed.replicas.len()), (factor, factor));
            }
            let missing = layout.partitions[1..].iter().map(|placed| factor.saturating_sub(placed.replicas.len()));
            prop_assert_eq!(copies(&changes), missing.sum::<usize>());
            prop_assert!(changes.iter().all(|change| change.from.len() != factor));
        }

        #[test]
        fn balancing_bytes_converges(mut layout in layouts(), sizes in prop::collection::vec(0u64..1 << 34, 40)) {
            for (placed, bytes) in layout.partitions.iter_mut().zip(sizes) {
                placed.bytes = bytes;
            }
            layout.partitions[0].is_fixed = true;
            let changes = plan(&layout, Goal::Balance).unwrap();
            check_valid(&layout, &changes);
            for change in &changes {
                prop_assert!(domains(&layout, &change.to) >= domains(&layout, &change.from));
                prop_assert_ne!(change.group, layout.partitions[0].group);
            }
            // A swap may make room for a move between racks, so one plan is not always the last.
            for _ in 0..8 {
                layout = layout.after(&plan(&layout, Goal::Balance).unwrap());
            }
            prop_assert_eq!(plan(&layout, Goal::Balance).unwrap(), vec![]);
        }

        #[test]
        fn leaders_are_balanced_without_copying(layout in layouts()) {
            let layout = Layout {
                partitions: layout.partitions.into_iter().map(|mut placed| {
                    // Every node may lead every partition, so nothing prevents an even share.
                    let missing = layout.nodes.keys().filter(|node| !placed.replicas.contains(node));
                    let missing: Vec<NodeId> = missing.copied().collect();
                    placed.replicas.extend(missing);
                    placed
                }).collect(),
                nodes: layout.nodes,
                zone_ranks: layout.zone_ranks,
            };
            let changes = plan(&layout, Goal::Leaders).unwrap();
            prop_assert_eq!(copies(&changes), 0);
            let shares = layout.after(&changes).shares();
            let leads = shares.values().map(|share| share.1);
            prop_assert!(leads.clone().max().unwrap() - leads.min().unwrap() <= 1, "{shares:?}");
        }
    }

    fn three_of_each(partitions: u64, initial_nodes: u64) -> Layout {
        let placed = |number: u64| Assignment {
            group: GroupUid(1024 + number),
            topic: 0,
            replicas: (0..3)
                .map(|place| NodeId((number + place) % 3 + 1))
                .collect(),
            is_reassigning: false,
            is_fixed: false,
            bytes: 0,
        };
        Layout {
            nodes: nodes(initial_nodes, 0),
            partitions: (0..partitions).map(placed).collect(),
            zone_ranks: BTreeMap::new(),
        }
    }

    #[test]
    fn a_fourth_node_gets_its_share_and_nothing_else_is_copied() {
        let layout = three_of_each(12, 4);
        for goal in [Goal::Balance, Goal::Fill(NodeId(4))] {
            let changes = plan(&layout, goal).unwrap();
            assert_eq!(copies(&changes), 9);
            let shares = layout.after(&changes).shares();
            assert!(shares.values().all(|share| *share == (9, 3)), "{shares:?}");
        }
    }

    /// A planner that searches all partitions for every step looks at each of them thousands of times here.
    #[test]
    fn the_work_of_planning_is_linear_in_the_partitions() {
        const PARTITIONS: u64 = 6_000;
        const MAX_VISITS_PER_PARTITION: u64 = 40;

        for (topics, racks) in [(1, 0), (60, 3), (6_000, 0)] {
            let mut layout = three_of_each(PARTITIONS, 6);
            layout.nodes = nodes(6, racks);
            for (number, assignment) in layout.partitions.iter_mut().enumerate() {
                assignment.topic = number % topics;
                // Node 1 leads everything.
                assignment.replicas.sort_unstable();
            }

            for goal in [
                Goal::Fill(NodeId(4)),
                Goal::Balance,
                Goal::Leaders,
                Goal::Drain(NodeId(1)),
                Goal::ReplicationFactor(5),
            ] {
                let visits = count_visits(&layout, goal);
                let expected = PARTITIONS..=PARTITIONS * MAX_VISITS_PER_PARTITION;
                assert!(
                    expected.contains(&visits),
                    "{goal:?} with {topics} topics: {visits} visits"
                );
            }
        }
    }

    #[test]
    fn equal_counts_with_unequal_bytes_are_balanced_by_swaps() {
        let layout = |large: u64| {
            let placed = |number: u64| Assignment {
                group: GroupUid(1024 + number),
                topic: 0,
                replicas: vec![NodeId(number / 4 + 1)],
                is_reassigning: false,
                is_fixed: false,
                bytes: if number < 4 { large } else { 1 << 20 },
            };
            Layout {
                nodes: nodes(2, 0),
                partitions: (0..8).map(placed).collect(),
                zone_ranks: BTreeMap::new(),
            }
        };
        assert_eq!(plan(&layout(2 << 20), Goal::Balance).unwrap(), vec![]);

        let skewed = layout(1 << 30);
        let changes = plan(&skewed, Goal::Balance).unwrap();
        assert_eq!(copies(&changes), 4);
        let after = skewed.after(&changes);
        assert_eq!(after.shares(), skewed.shares());
        let bytes = after.bytes_by_node();
        assert_eq!(bytes[&NodeId(1)], bytes[&NodeId(2)]);
    }

    #[test]
    fn a_drain_fails_without_a_target_or_during_a_reassignment() {
        let layout = three_of_each(6, 3);
        let error = plan(&layout, Goal::Drain(NodeId(2))).unwrap_err();
        let node = NodeId(2);
        let partitions = 6;
        assert_eq!(error, PlanError::NoEligibleNode { node, partitions });

        let mut layout = three_of_each(6, 4);
        layout.partitions[0].is_reassigning = true;
        let error = plan(&layout, Goal::Drain(node)).unwrap_err();
        let partitions = 1;
        assert_eq!(error, PlanError::Reassigning { node, partitions });

        let changes = plan(&layout, Goal::Balance).unwrap();
        assert!(changes.iter().all(|change| change.group != GroupUid(1024)));
        let unknown = plan(&layout, Goal::Fill(NodeId(9))).unwrap_err();
        assert_eq!(unknown, PlanError::UnknownNode(NodeId(9)));
    }
}

#[test]
fn the_topics_of_one_request_get_different_leaders() {
    let catalog = cluster(3, 0);
    let mut placer = placement::Placer::new(&catalog);
    let leaders = [(); 3].map(|()| placer.place(all_reachable, 1, 3).unwrap()[0][0]);
    assert!(leaders[0] != leaders[1] && leaders[1] != leaders[2] && leaders[0] != leaders[2]);
}
