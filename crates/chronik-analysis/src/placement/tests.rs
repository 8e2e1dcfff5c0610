//! Tests that plans are valid, reach their goal and copy no more than they must.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::{
    Assignment, Change, DiskSpace, Goal, Layout, NodeId, PlanError, Share, count_visits,
    find_too_hot, is_traffic_uneven, plan,
};

fn nodes(count: u64, racks: u64) -> BTreeMap<NodeId, Option<String>> {
    let rack = |id: u64| (racks > 0).then(|| format!("rack-{}", id % racks));
    (1..=count).map(|id| (id, rack(id))).collect()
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
                id: 1024 + number as u64,
                topic,
                replicas: order.into_iter().take(factor).collect(),
                ..Assignment::default()
            });
            Layout {
                nodes: nodes(used + more, racks),
                partitions: placed.collect(),
                ..Layout::default()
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
        let before: Vec<usize> = layout.shares().values().map(|share| share.replicas).collect();
        let total: usize = before.iter().sum();
        let (least, most) = (total / before.len(), total.div_ceil(before.len()));
        let shares = layout.after(&changes).shares();
        for share in shares.values() {
            prop_assert!((least..=most).contains(&share.replicas), "{shares:?}");
        }
        let above: usize = before.iter().map(|holds| holds.saturating_sub(most)).sum();
        let below: usize = before.iter().map(|holds| least.saturating_sub(*holds)).sum();
        // No plan can copy less: surplus replicas must be removed and missing ones added.
        prop_assert_eq!(copies(&changes), above.max(below));
        prop_assert_eq!(plan(&layout.after(&changes), Goal::Balance).unwrap(), vec![]);
    }

    #[test]
    fn no_plan_puts_replicas_into_fewer_racks(layout in layouts(), node in 1u64..4) {
        for goal in [Goal::Balance, Goal::Fill(1), Goal::Leaders] {
            let changes = plan(&layout, goal).unwrap();
            check_valid(&layout, &changes);
            for change in &changes {
                prop_assert!(domains(&layout, &change.to) >= domains(&layout, &change.from));
            }
            prop_assert_eq!(&changes, &plan(&layout, goal).unwrap());
        }
        match plan(&layout, Goal::Drain(node)) {
            Ok(changes) => {
                check_valid(&layout, &changes);
                let held = layout.shares()[&node].replicas;
                prop_assert_eq!(copies(&changes), held);
                prop_assert_eq!(layout.after(&changes).shares()[&node].replicas, 0);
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
            prop_assert_ne!(change.id, layout.partitions[0].id);
        }
        // A swap may make room for a move between racks, so one plan is not always the last.
        for _ in 0..8 {
            layout = layout.after(&plan(&layout, Goal::Balance).unwrap());
        }
        prop_assert_eq!(plan(&layout, Goal::Balance).unwrap(), vec![]);
    }

    #[test]
    fn balancing_traffic_makes_nothing_worse(
        mut layout in layouts(),
        rates in prop::collection::vec(0u64..1 << 24, 40),
        keeps_leader_counts in any::<bool>(),
    ) {
        for (placed, traffic) in layout.partitions.iter_mut().zip(rates) {
            placed.traffic = traffic;
        }
        layout.partitions[0].is_fixed = true;
        layout.keeps_leader_counts = keeps_leader_counts;
        layout.zone_ranks = layout.nodes.keys().map(|node| ((0, *node), *node as usize % 2)).collect();

        let changes = plan(&layout, Goal::Traffic).unwrap();
        check_valid(&layout, &changes);
        let after = layout.after(&changes);
        prop_assert_eq!(&after.partitions[0], &layout.partitions[0]);
        for (old, new) in layout.partitions.iter().zip(&after.partitions) {
            prop_assert!(domains(&layout, &new.replicas) >= domains(&layout, &old.replicas));
            let rank = |placed: &Assignment| layout.zone_ranks.get(&(placed.topic, placed.replicas[0])).copied();
            prop_assert!(rank(new) <= rank(old));
        }

        let is_no_wider = |measure: fn(&Share) -> u64| gap(&after, measure) <= gap(&layout, measure);
        prop_assert!(is_no_wider(|share| share.traffic));
        prop_assert!(is_no_wider(|share| share.replicas as u64));
        prop_assert!(!keeps_leader_counts || is_no_wider(|share| share.leaders as u64));
        prop_assert!(is_traffic_uneven(&layout) || copies(&changes) == 0);
    }

    #[test]
    fn no_balancing_plan_fills_a_disk(
        mut layout in layouts(),
        sizes in prop::collection::vec(0u64..1 << 34, 40),
        usages in prop::collection::vec(50u64..100, 9),
    ) {
        for (placed, bytes) in layout.partitions.iter_mut().zip(sizes) {
            placed.bytes = bytes;
            placed.traffic = bytes >> 10;
        }
        layout.disks = layout.nodes.keys().copied().zip(usages.into_iter().map(disk_of_100_gib)).collect();

        for goal in [Goal::Balance, Goal::Traffic, Goal::Fill(1)] {
            let mut used: BTreeMap<NodeId, u64> = BTreeMap::new();
            for change in plan(&layout, goal).unwrap() {
                for target in change.targets() {
                    *used.entry(target).or_insert(layout.disks[&target].used_percent << 30) += change.bytes;
                }
            }
            prop_assert!(used.values().all(|bytes| *bytes < 85 << 30), "{goal:?}: {used:?}");
        }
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
            ..Layout::default()
        };
        let changes = plan(&layout, Goal::Leaders).unwrap();
        prop_assert_eq!(copies(&changes), 0);
        let shares = layout.after(&changes).shares();
        let leads = shares.values().map(|share| share.leaders);
        prop_assert!(leads.clone().max().unwrap() - leads.min().unwrap() <= 1, "{shares:?}");
    }
}

fn three_of_each(partitions: u64, initial_nodes: u64) -> Layout {
    let placed = |number: u64| Assignment {
        id: 1024 + number,
        topic: 0,
        replicas: (0..3).map(|place| (number + place) % 3 + 1).collect(),
        ..Assignment::default()
    };
    Layout {
        nodes: nodes(initial_nodes, 0),
        partitions: (0..partitions).map(placed).collect(),
        ..Layout::default()
    }
}

#[test]
fn a_fourth_node_gets_its_share_and_nothing_else_is_copied() {
    let layout = three_of_each(12, 4);
    for goal in [Goal::Balance, Goal::Fill(4)] {
        let changes = plan(&layout, goal).unwrap();
        assert_eq!(copies(&changes), 9);
        let shares = layout.after(&changes).shares();
        assert!(
            shares
                .values()
                .all(|share| share.replicas == 9 && share.leaders == 3),
            "{shares:?}"
        );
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
            assignment.traffic = 1_000 + number as u64;
            // Node 1 leads everything.
            assignment.replicas.sort_unstable();
        }

        for goal in [
            Goal::Fill(4),
            Goal::Balance,
            Goal::Leaders,
            Goal::Drain(1),
            Goal::ReplicationFactor(5),
        ] {
            let visits = count_visits(&layout, goal);
            let expected = PARTITIONS..=PARTITIONS * MAX_VISITS_PER_PARTITION;
            assert!(
                expected.contains(&visits),
                "{goal:?} with {topics} topics: {visits} visits"
            );
        }

        layout.nodes = nodes(3, racks);
        assert!(count_visits(&layout, Goal::Traffic) <= PARTITIONS * MAX_VISITS_PER_PARTITION);
    }
}

#[test]
fn equal_counts_with_unequal_bytes_are_balanced_by_swaps() {
    let layout = |large: u64| {
        let placed = |number: u64| Assignment {
            id: 1024 + number,
            topic: 0,
            replicas: vec![number / 4 + 1],
            bytes: if number < 4 { large } else { 1 << 20 },
            ..Assignment::default()
        };
        Layout {
            nodes: nodes(2, 0),
            partitions: (0..8).map(placed).collect(),
            ..Layout::default()
        }
    };
    assert_eq!(plan(&layout(2 << 20), Goal::Balance).unwrap(), vec![]);

    let skewed = layout(1 << 30);
    let changes = plan(&skewed, Goal::Balance).unwrap();
    assert_eq!(copies(&changes), 4);
    let shares = skewed.after(&changes).shares();
    assert_eq!(shares[&1], shares[&2]);
}

#[test]
fn a_drain_fails_without_a_target_or_during_a_reassignment() {
    let layout = three_of_each(6, 3);
    let error = plan(&layout, Goal::Drain(2)).unwrap_err();
    let node = 2;
    let partitions = 6;
    assert_eq!(error, PlanError::NoEligibleNode { node, partitions });

    let mut layout = three_of_each(6, 4);
    layout.partitions[0].is_reassigning = true;
    let error = plan(&layout, Goal::Drain(node)).unwrap_err();
    let partitions = 1;
    assert_eq!(error, PlanError::Reassigning { node, partitions });

    let changes = plan(&layout, Goal::Balance).unwrap();
    assert!(changes.iter().all(|change| change.id != 1024));
    let unknown = plan(&layout, Goal::Fill(9)).unwrap_err();
    assert_eq!(unknown, PlanError::UnknownNode(9));
}

fn gap(layout: &Layout, measure: fn(&Share) -> u64) -> u64 {
    let values: Vec<u64> = layout.shares().values().map(measure).collect();
    values.iter().max().unwrap() - values.iter().min().unwrap()
}

fn disk_of_100_gib(used_percent: u64) -> DiskSpace {
    DiskSpace {
        used_percent,
        available_bytes: (100 - used_percent) << 30,
    }
}

#[test]
fn replicas_are_copied_for_traffic_only_if_leaders_cannot_even_it_out() {
    for (factor, expected_copies) in [(3, 0), (1, 4)] {
        // Node 1 leads the three busy partitions.
        let mut layout = three_of_each(9, 3);
        layout.keeps_leader_counts = true;
        for assignment in &mut layout.partitions {
            assignment.replicas.truncate(factor);
            if assignment.replicas[0] == 1 {
                assignment.traffic = 1 << 20;
            }
        }

        let changes = plan(&layout, Goal::Traffic).unwrap();
        assert_eq!(copies(&changes), expected_copies);
        let after = layout.after(&changes);
        assert_eq!(gap(&after, |share| share.traffic), 0);
        assert!(find_too_hot(&layout).is_empty());
        assert_eq!(plan(&after, Goal::Balance).unwrap(), vec![]);
        assert_eq!(plan(&after, Goal::Traffic).unwrap(), vec![]);
    }
}

#[test]
fn a_partition_that_is_too_hot_is_named_and_gets_a_node_to_itself() {
    let mut layout = three_of_each(9, 3);
    for assignment in &mut layout.partitions {
        assignment.traffic = 1 << 20;
    }
    layout.partitions[0].traffic = 10 << 20;

    assert_eq!(find_too_hot(&layout), [&layout.partitions[0]]);
    let after = layout.after(&plan(&layout, Goal::Traffic).unwrap());
    assert_eq!(gap(&after, |share| share.traffic), 6 << 20);
    assert!(is_traffic_uneven(&after));
}

#[test]
fn a_drain_passes_over_a_full_disk_and_the_rack_of_a_node_that_is_down() {
    let mut full = three_of_each(1, 5);
    full.partitions[0].bytes = 10 << 30;
    full.disks.insert(4, disk_of_100_gib(80));
    assert_eq!(plan(&full, Goal::Drain(2)).unwrap()[0].to, [1, 5, 3]);

    // Nodes 1 and 4 share a rack.
    let mut racked = three_of_each(1, 5);
    racked.nodes = nodes(5, 3);
    racked.other_racks.extend(racked.nodes.remove_entry(&1));
    assert_eq!(plan(&racked, Goal::Drain(2)).unwrap()[0].to, [1, 5, 3]);
}
