//! Mass events in a cluster of three nodes with a thousand Raft groups, and a leader that was absent.

use chronik_core::election::{self, GroupEvent, Settings};
use chronik_core::raft::ProposeRejected;
use chronik_fault::Fault;

use crate::disk::Crash;
use crate::elections::{self, MAX_STALL};
use crate::mutants::Mutant;
use crate::nemesis::Plan;
use crate::run::catch_panic;
use crate::trace::Trace;
use crate::world::{World, node_id};

const GROUPS: usize = 1000;
const MILLISECOND: u64 = 1000;

fn start(groups: usize, mutant: Option<Mutant>) -> World {
    let plan = Plan {
        groups,
        has_scheduler: true,
        has_initial_leaders: true,
        frames_per_segment: usize::MAX,
        ..Plan::quiet(3, 3)
    };
    let mut world = World::new(plan, Trace::default(), mutant);
    run_until(&mut world, 20, "every group has a leader", has_all_leaders);
    world
}

fn settings() -> Settings {
    Settings::new(node_id(0), MAX_STALL)
}

fn has_all_leaders(world: &World) -> bool {
    (0..world.plan.groups).all(|group| world.leader(group).is_some())
}

fn led_by(world: &World, node: usize) -> usize {
    let groups = 0..world.plan.groups;
    groups
        .filter(|group| world.leader(*group) == Some(node))
        .count()
}

/// Every election that gets past its pre-vote begins a term, whether it is won or not.
fn sum_of_terms(world: &World) -> u64 {
    let term = |group| {
        let hosted = world
            .nodes
            .iter()
            .filter_map(|node| node.hosted.get(&group));
        hosted
            .map(|hosted| hosted.replica.group().term())
            .max()
            .unwrap_or(0)
    };
    (0..world.plan.groups).map(term).sum()
}

/// Runs for a millisecond, and checks the bound on elections.
fn advance(world: &mut World) {
    world.run_until(world.now + MILLISECOND);
    for node in &world.nodes {
        let (_, in_flight) = node.elections.counts();
        // Only groups for which clients wait may exceed it.
        assert!(
            in_flight <= settings().max_elections + 1,
            "elections in flight are bounded: {in_flight}"
        );
    }
}

fn run_until(world: &mut World, max_ms: u64, what: &str, is_done: impl Fn(&World) -> bool) {
    let deadline = world.now + max_ms * MILLISECOND;
    while !is_done(world) {
        assert!(world.now < deadline, "{what}");
        advance(world);
    }
}

/// Kills node 1 while it leads every group, and the catalog prefers the nodes in the given order.
fn fail_over(assignment: &[usize], mutant: Option<Mutant>) -> World {
    let mut world = start(GROUPS, mutant);
    for group in 0..GROUPS {
        world.assignments[group] = assignment.iter().copied().map(node_id).collect();
        let leader = world.leader(group).expect("it has a leader");
        elections::step_group_election(
            &mut world,
            leader,
            group,
            GroupEvent::LeaderRequested(node_id(0)),
        );
    }

    run_until(&mut world, 60, "queued transfers complete", |world| {
        led_by(world, 0) == GROUPS
    });
    world.run_until(world.now + 10 * MILLISECOND);

    // Slow enough for the elections to outlast both the second candidate's delay and Raft's own timeouts.
    world.plan.sync_us = (30 * MILLISECOND, 30 * MILLISECOND);
    world.crash(0, Crash::Kill);
    world
}

fn check_elections_per_lost_leader(assignment: &[usize], mutant: Option<Mutant>) {
    let mut world = fail_over(assignment, mutant);
    let before = sum_of_terms(&world);
    run_until(&mut world, 600, "every leader is replaced", has_all_leaders);
    let elections = sum_of_terms(&world) - before;
    assert!(
        elections * 10 <= GROUPS as u64 * 12,
        "{elections} elections"
    );
}

#[test]
fn a_lost_leader_costs_about_one_election() {
    check_elections_per_lost_leader(&[0, 1, 2], None);
}

#[test]
fn a_second_candidate_does_not_disturb_a_first_one_with_a_backlog() {
    check_elections_per_lost_leader(&[1, 0, 2], None);
}

#[test]
fn unbounded_elections_are_detected() {
    let mutant = Some(Mutant::Core(Fault::ElectionsUnbounded));
    let failure = catch_panic(|| check_elections_per_lost_leader(&[1, 0, 2], mutant));
    assert!(failure.is_err_and(|reason| reason.contains("elections in flight are bounded")));
}

#[test]
fn a_group_with_a_waiting_client_is_elected_first() {
    let mut world = fail_over(&[1, 0, 2], None);
    let is_queued = |world: &World| world.nodes[1].elections.counts().1 > 0;
    run_until(&mut world, 20, "the failure is detected", is_queued);
    let last = GROUPS - 1;
    elections::step_group_election(&mut world, 1, last, GroupEvent::Wanted);
    run_until(&mut world, 600, "it is elected", |world| {
        world.leader(last).is_some()
    });
    assert!(world.leader(last - 1).is_none());
}

#[test]
fn a_node_in_maintenance_leads_only_what_no_other_node_should() {
    let mut world = start(30, None);
    let share = led_by(&world, 0);
    assert!(share > 0);

    world.maintenance = vec![node_id(0)];
    run_until(&mut world, 600, "it hands off", |world| {
        has_all_leaders(world) && led_by(world, 0) == 0
    });
    let terms = sum_of_terms(&world);
    world.run_until(world.now + 1500 * MILLISECOND);
    assert_eq!(sum_of_terms(&world), terms, "no leader returns to it");

    world.crash(1, Crash::Kill);
    run_until(&mut world, 600, "every leader is replaced", has_all_leaders);
    assert_eq!(led_by(&world, 0), 0);

    world.maintenance.push(node_id(2));
    let terms = sum_of_terms(&world);
    world.run_until(world.now + 600 * MILLISECOND);
    assert_eq!(
        sum_of_terms(&world),
        terms,
        "two such nodes do not trade leaders"
    );

    world.maintenance.clear();
    run_until(&mut world, 600, "its leaders return", |world| {
        led_by(world, 0) == share
    });
}

#[test]
fn an_incomplete_replica_leads_only_while_no_complete_one_can() {
    let mut world = start(30, None);
    let share = led_by(&world, 0);
    assert!(share > 0);

    world.incomplete = Vec::from_iter((0..3).map(node_id));
    let terms = sum_of_terms(&world);
    world.run_until(world.now + 2000 * MILLISECOND);
    assert_eq!(sum_of_terms(&world), terms, "no replica is better");

    world.incomplete = vec![node_id(0)];
    run_until(&mut world, 600, "it hands off", |world| {
        has_all_leaders(world) && led_by(world, 0) == 0
    });
    let terms = sum_of_terms(&world);
    world.run_until(world.now + 1500 * MILLISECOND);
    assert_eq!(sum_of_terms(&world), terms, "no leader returns to it");

    world.crash(1, Crash::Kill);
    run_until(&mut world, 600, "every leader is replaced", has_all_leaders);
    assert_eq!(led_by(&world, 0), 0);

    world.incomplete.clear();
    run_until(&mut world, 600, "its leaders return", |world| {
        led_by(world, 0) == share
    });
}

#[test]
fn preferred_leaders_return_in_one_round_of_balancing() {
    let mut world = start(GROUPS, None);
    // The preferred leader counts as stable after a second. Few ticks keep the test short.
    world
        .nodes
        .iter_mut()
        .for_each(|node| node.tick_us = 500 * MILLISECOND);
    world.run_until(1100 * MILLISECOND);
    for group in 0..GROUPS {
        world.assignments[group] = [0, 1, 2].map(node_id).to_vec();
        (0..3).for_each(|node| {
            elections::step_group_election(&mut world, node, group, GroupEvent::Assigned)
        });
    }

    (0..3).for_each(|node| {
        elections::step_scheduler(&mut world, node, election::Event::BalanceLeaders)
    });
    assert_eq!(
        world.coverage.transfers_to_preferred,
        2 * settings().max_transfers as u64
    );

    run_until(&mut world, 30, "all leaders return", |world| {
        led_by(world, 0) == GROUPS
    });
}

#[test]
#[ignore = "full: a million steps"]
fn an_overload_ends_by_itself() {
    let mut world = start(GROUPS, None);
    // A node receives about 45 heartbeats and responses per millisecond. It can handle 5, and later 100.
    let max_wait_us = 300 * MILLISECOND;
    world.network.load = Some((200, max_wait_us));

    let before = sum_of_terms(&world);
    (0..700).for_each(|_| advance(&mut world));
    assert!(!has_all_leaders(&world), "the overload costs leaders");
    world.network.load = Some((10, max_wait_us));

    let is_calm = |world: &World| {
        world
            .nodes
            .iter()
            .all(|node| node.elections.counts() == (0, 0))
            && has_all_leaders(world)
    };
    run_until(&mut world, 2000, "the elections end", is_calm);

    let terms = sum_of_terms(&world);
    let campaigns = world.coverage.campaigns;
    println!(
        "{} elections and {campaigns} campaigns by {} ms",
        terms - before,
        world.now / MILLISECOND
    );
    (0..250).for_each(|_| advance(&mut world));
    assert_eq!(
        world.coverage.campaigns, campaigns,
        "they do not begin again"
    );
    assert!(terms - before <= 3 * GROUPS as u64);
}

#[test]
fn an_absent_leader_is_confirmed_or_deposed_before_it_serves() {
    let can_propose = |world: &World| {
        world.nodes[0].hosted[&0]
            .replica
            .group()
            .check_can_propose()
    };
    let mut world = start(1, None);
    elections::step_scheduler(&mut world, 0, election::Event::Stalled(MAX_STALL));
    assert_eq!(can_propose(&world), Err(ProposeRejected::NotReady));
    run_until(&mut world, 5, "it is confirmed", |world| {
        can_propose(world).is_ok()
    });
    assert_eq!(sum_of_terms(&world), 1, "without an election");

    // Its clock stands still while the others replace it.
    world.nodes[0].tick_us = 1000 * MILLISECOND;
    world.run_until(world.now + world.plan.tick_us);
    for other in [1, 2] {
        world.network.cut(0, other);
        world.network.cut(other, 0);
    }
    run_until(&mut world, 100, "it is replaced", |world| {
        world.leader(0).is_some_and(|node| node != 0)
    });
    assert_eq!(can_propose(&world), Ok(()));
    world.network.heal();
    elections::step_scheduler(&mut world, 0, election::Event::Stalled(MAX_STALL));
    run_until(&mut world, 50, "it is deposed", |world| {
        assert!(can_propose(world).is_err());
        can_propose(world) == Err(ProposeRejected::NotLeader)
    });
}
