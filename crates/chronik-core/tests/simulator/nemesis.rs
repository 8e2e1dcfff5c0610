//! Everything a seed determines: the cluster's configuration, the injected faults, and concurrent operator actions.

use chronik_core::election::{self, GroupEvent};
use chronik_core::ids::ReplicaId;
use chronik_core::partition::{Acks, Control};
use chronik_core::raft::{Change, Members, RaftGroup};

use crate::clients::Ticket;

use crate::disk::Crash;
use crate::elections::{self, MAX_STALL};
use crate::machine::STATE_GROUP;
use crate::network::NetworkProfile;
use crate::reassignments;
use crate::rng::Rng;
use crate::world::{Event, World, node_id, node_of};

/// Ticket for operator commands, whose responses are ignored.
pub(crate) const OPERATOR: Ticket = 0;

/// The fixed parameters of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) voters: usize,
    pub(crate) groups: usize,
    pub(crate) tick_us: u64,
    pub(crate) sync_us: (u64, u64),
    pub(crate) profile: NetworkProfile,
    pub(crate) frames_per_segment: usize,
    /// Entries behind the commit index that stay in memory.
    pub(crate) cached_entries: u64,
    pub(crate) client_us: (u64, u64),
    pub(crate) client_loss: u64,
    /// Number of replicas that must hold a batch before it is acknowledged.
    pub(crate) min_replicas: usize,
    pub(crate) nemesis_us: (u64, u64),
    /// Enables fault injection and operator actions.
    pub(crate) has_faults: bool,
    /// Operators also throttle learners.
    pub(crate) has_throttling: bool,
    /// Operators choose target members, and the production planner makes the changes. Otherwise they propose arbitrary
    /// changes themselves, which may stop a group but must never make it unsafe.
    pub(crate) has_reassignments: bool,
    /// Groups start with an initial leader, without an election.
    pub(crate) has_initial_leaders: bool,
    /// Without the election scheduler only Raft's own timeouts, its fallback, start elections.
    pub(crate) has_scheduler: bool,
    /// A node that is silent or stalled for this long is suspected. With a long timeout an isolated leader keeps
    /// appending entries that are later replaced.
    pub(crate) failure_timeout_us: u64,
}

impl Plan {
    /// Every seed gives a different cluster under different network conditions.
    pub(crate) fn random(seed: u64) -> Plan {
        let mut rng = Rng::new(seed.wrapping_mul(0x517c_c1b7_2722_0a95));
        let profiles = [
            (0, 0, 0, 300, 2_000),
            (10, 5, 5, 300, 4_000),
            (50, 20, 20, 500, 8_000),
            (5, 50, 100, 200, 20_000),
        ];
        let (lost, duplicated, reordered, min_delay_us, max_delay_us) =
            *rng.pick(&profiles).expect("not empty");

        Plan {
            seed,
            nodes: 5,
            voters: *rng.pick(&[1, 3, 3, 3, 3, 5]).expect("not empty"),
            groups: 3,
            tick_us: 10_000,
            sync_us: *rng
                .pick(&[(100, 500), (500, 5_000), (3_000, 20_000)])
                .expect("not empty"),
            profile: NetworkProfile {
                lost,
                duplicated,
                reordered,
                min_delay_us,
                max_delay_us,
            },
            frames_per_segment: rng.within(1, 12) as usize,
            cached_entries: *rng.pick(&[0, 2, 10, 1000]).expect("not empty"),
            client_us: *rng
                .pick(&[(3_000, 20_000), (10_000, 60_000)])
                .expect("not empty"),
            client_loss: *rng.pick(&[0, 20, 100]).expect("not empty"),
            min_replicas: 1 + (seed % 3) as usize,
            nemesis_us: *rng
                .pick(&[(20_000, 200_000), (100_000, 600_000)])
                .expect("not empty"),
            has_faults: true,
            has_throttling: seed % 2 == 1,
            has_reassignments: seed % 5 < 2,
            has_initial_leaders: seed % 4 == 1,
            has_scheduler: true,
            failure_timeout_us: *rng.pick(&[40_000, 1_000_000]).expect("not empty"),
        }
    }

    /// A cluster without faults or background activity, in which only time advances.
    pub(crate) fn quiet(nodes: usize, voters: usize) -> Plan {
        Plan {
            seed: 0,
            nodes,
            voters,
            groups: 1,
            tick_us: 10_000,
            sync_us: (500, 500),
            profile: NetworkProfile {
                min_delay_us: 1000,
                max_delay_us: 1000,
                ..NetworkProfile::default()
            },
            frames_per_segment: 4,
            cached_entries: 2,
            client_us: (10_000, 10_000),
            client_loss: 0,
            min_replicas: 1,
            nemesis_us: (1, 1),
            has_faults: false,
            has_throttling: false,
            has_reassignments: false,
            has_initial_leaders: false,
            has_scheduler: false,
            failure_timeout_us: 40_000,
        }
    }

    /// Returns a group's initial replicas.
    pub(crate) fn initial_voters(&self) -> Vec<u64> {
        (1..=self.voters as u64).collect()
    }

    /// Returns the initial leader of a new group.
    pub(crate) fn initial_leader(&self, group: usize) -> usize {
        group % self.voters
    }
}

pub(crate) fn start_clients(world: &mut World) {
    if !world.plan.has_faults {
        return;
    }

    let all = Acks::All {
        min_replicas: world.plan.min_replicas,
    };
    for in_flight in [5, 3, 1] {
        world.clients.add(0, true, in_flight, all);
    }

    world.clients.add(0, false, 1, all);
    world.clients.add(0, false, 1, Acks::Leader);
    for group in 1..world.plan.groups {
        // Nearly idle: its newest vote grows old on disk.
        world.clients.add(group, group != STATE_GROUP, 1, all);
    }

    for client in 0..world.clients.all.len() {
        let first = world.rng.within(1000, 100_000);
        world.after(first, Event::Client(client));
    }
}

/// The initial leader may lose power before it has written anything, while the followers continue with what it
/// sent.
pub(crate) fn schedule_initial_leader_crash(world: &mut World) {
    let mut rng = Rng::new(world.plan.seed);
    let initial_leader = world.plan.initial_leader(0);
    let crash = rng.within(1_000, 60_000);
    if rng.within(0, 1) == 0 {
        world.nodes[initial_leader].disk.stalled_until = crash + 1;
    }
    world.at(crash, Event::Crash(initial_leader, Crash::PowerCut));
}

/// Injects a random fault.
pub(crate) fn inject_fault(world: &mut World) {
    if !world.plan.has_faults {
        return;
    }

    let (low, high) = world.plan.nemesis_us;
    let pause = world.rng.within(low, high);
    world.after(pause, Event::Nemesis);
    let nodes = world.nodes.len();
    let victim = choose_victim(world);
    let kind = world.rng.below(16);
    world
        .trace
        .step("nemesis", [kind, victim as u64, world.now, 0]);

    match kind {
        0 | 1 => crash_temporarily(world, victim, Crash::Kill),
        2 | 3 => crash_temporarily(world, victim, Crash::PowerCut),
        4 => partition_network(world),
        5 => {
            let other = (victim + world.rng.within(1, nodes as u64 - 1) as usize) % nodes;
            world.coverage.one_way_cuts += 1;
            world.network.cut(victim, other);
        }
        6 => {
            world.coverage.cuts += 1;
            for other in (0..nodes).filter(|other| *other != victim) {
                world.network.cut(victim, other);
                world.network.cut(other, victim);
            }
        }
        7..=9 => {
            world.network.heal();
            world.network.profile = world.plan.profile;
        }
        10 => {
            world.coverage.disk_stalls += 1;
            let until = world.now + world.rng.within(10_000, 600_000);
            world.nodes[victim].disk.stalled_until = until;
        }
        11 => {
            world.coverage.disks_full += 1;
            let until = world.now + world.rng.within(10_000, 300_000);
            world.nodes[victim].disk.full_until = until;
        }
        12 => {
            world.coverage.clock_drifts += 1;
            world.nodes[victim].tick_us = world.rng.within(6_000, 16_000);
        }
        13 => {
            world.network.profile.lost = 300;
            world.network.profile.duplicated = 100;
        }
        14 => elections::shut_down(world, victim),
        _ => {
            // All at once, as in a data center power failure.
            for node in 0..nodes {
                if world.rng.below(3) > 0 {
                    crash_temporarily(world, node, Crash::PowerCut);
                }
            }
        }
    }
}

/// May schedule a crash while a snapshot replaces a log, which is a critical moment.
pub(crate) fn maybe_crash_soon(world: &mut World, node: usize) {
    if world.plan.has_faults && world.rng.below(6) == 0 {
        let how = match world.rng.below(2) {
            0 => Crash::Kill,
            _ => Crash::PowerCut,
        };
        let delay = world.rng.within(0, 30_000);
        world.after(delay, Event::Crash(node, how));
    }
}

/// Performs a random action of an operator, retention or the node's own monitoring.
pub(crate) fn step_operator(world: &mut World) {
    if !world.plan.has_faults {
        return;
    }

    let pause = world.rng.within(2_000, 40_000);
    world.after(pause, Event::Operator);
    let group = match world.rng.below(4) {
        0 => world.rng.below(world.plan.groups as u64) as usize,
        _ => 0,
    };
    let node = world.rng.below(world.nodes.len() as u64) as usize;
    let kind = world.rng.below(18);
    world
        .trace
        .step("operator", [kind, node as u64, world.now, 0]);
    if !world.nodes[node].is_up {
        return;
    }

    match kind {
        0..=2 => apply_retention(world, node, group),
        3..=4 => world.checkpoint(node),
        5..=8 => world.read(node, group),
        9 => disturb_elections(world, node, group),
        10 => {
            // Safety must not depend on the policy.
            world.with_raft(node, group, RaftGroup::campaign);
        }
        11 => request_transfer(world, group),
        12..=14 if world.plan.has_reassignments => reassignments::choose_target(world),
        12..=14 => change_members(world, group),
        15 | 16 => trim_records(world, group),
        _ => destroy_removed_replicas(world, group),
    }

    if world.plan.has_reassignments {
        reassignments::reconcile_members(world);
    }
    if world.plan.has_throttling && world.rng.below(4) == 0 {
        throttle_learners(world, group);
    }
}

/// Changes the reassignment throttle, pauses catch-up, or lifts either.
fn throttle_learners(world: &mut World, group: usize) {
    let limits = [None, Some(0), Some(200), Some(20_000)];
    let limit = *world.rng.pick(&limits).expect("not empty");
    let all_nodes = world
        .nodes
        .iter()
        .filter_map(|node| node.hosted.get(&group));
    let all_nodes: Vec<u64> = all_nodes.map(|hosted| hosted.id).collect();
    let throttled: &[u64] = match limit {
        Some(_) => &all_nodes,
        None => &[],
    };
    for node in 0..world.nodes.len() {
        let now_ms = world.now / 1000;
        world.nodes[node].throttle.limit(now_ms, limit);
        world.with_raft(node, group, |raft| raft.throttle_learners(throttled));
    }
}

/// Trims the log, as retention does, or as a component does whose state replaces old records.
fn trim_records(world: &mut World, group: usize) {
    let Some(leader) = world.leader(group) else {
        return;
    };
    let Some(log) = world.nodes[leader].hosted[&group].replica.log() else {
        return;
    };

    let start = log.start_offset();
    let end = log.high_watermark();
    let offset = world.rng.within(start as u64, end as u64) as i64;
    let control = match world.rng.below(2) {
        0 => Control::Trim { offset },
        _ => Control::Keep {
            offset,
            state: offset.to_be_bytes().to_vec().into(),
        },
    };
    world.with_now(leader, group, |replica| {
        replica.propose_control(OPERATOR, control)
    });
}

/// Picks a node to fail; more often than not a leader.
fn choose_victim(world: &mut World) -> usize {
    let any = world.rng.below(world.nodes.len() as u64) as usize;
    match world.rng.below(2) {
        0 => world.leader(0).unwrap_or(any),
        _ => any,
    }
}

pub(crate) fn crash_temporarily(world: &mut World, node: usize, how: Crash) {
    if !world.nodes[node].is_up {
        // Power fails while the process is down: the page cache is lost.
        if how == Crash::PowerCut {
            world.crash(node, how);
        }
        return;
    }
    world.crash(node, how);
    let pause = world.rng.within(1_000, 500_000);
    world.after(pause, Event::Restart(node));
}

fn partition_network(world: &mut World) {
    world.coverage.cuts += 1;
    let sides = world.rng.next();
    let nodes = world.nodes.len();
    for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
        if (sides >> from) & 1 != (sides >> to) & 1 {
            world.network.cut(from, to);
        }
    }
}

fn apply_retention(world: &mut World, node: usize, group: usize) {
    let Some(hosted) = world.nodes[node].hosted.get(&group) else {
        return;
    };
    let newest = hosted.replica.group().trimmable();
    let kept = *world.rng.pick(&[0, 3, 30]).expect("not empty");
    world.trim(node, group, newest.saturating_sub(kept));
}

/// Reports a failure that did not happen: a dead leader, a lost connection, or a stall of the event loop.
fn disturb_elections(world: &mut World, node: usize, group: usize) {
    let Some(leader) = world.leader(group) else {
        return;
    };
    if node == leader {
        if world.rng.below(8) == 0 {
            elections::step_scheduler(world, node, election::Event::Stalled(MAX_STALL));
        }
    } else if world.rng.below(4) == 0 {
        elections::suspect_falsely(world, node, leader);
    } else {
        elections::step_scheduler(
            world,
            leader,
            election::Event::ConnectionLost(node_id(node)),
        );
    }
}

/// Gives the leader one of the reasons to transfer its leadership.
fn request_transfer(world: &mut World, group: usize) {
    let Some(leader) = world.leader(group) else {
        return;
    };
    let raft = world.nodes[leader].hosted[&group].replica.group();
    let Some(to) = world
        .rng
        .pick(&raft.members().voters)
        .copied()
        .map(ReplicaId)
    else {
        return;
    };

    let event = match world.rng.below(8) {
        0 => GroupEvent::Leaving,
        1 => GroupEvent::Damaged {
            index: raft.committed(),
        },
        2 => GroupEvent::LeaderRequested(to.node()),
        _ => GroupEvent::TransferRequested(to),
    };
    elections::step_group_election(world, leader, group, event);
}

/// Makes an arbitrary membership change.
fn change_members(world: &mut World, group: usize) {
    let Some(leader) = world.leader(group) else {
        return;
    };

    let replica = &world.nodes[leader].hosted[&group].replica;
    let members = replica.group().members();
    if members.is_joint() {
        return;
    }

    let committed = replica.group().committed();
    let ready = replica
        .group()
        .peers()
        .iter()
        .find(|peer| members.learners.contains(&peer.replica) && peer.matched + 5 >= committed)
        .copied();

    let voter = world.rng.pick(&members.voters).copied();
    let learner = world.rng.pick(&members.learners).copied();
    let many = members.voters.len() >= 3;
    let changes = match (world.rng.below(8), voter, learner, ready) {
        (0..=1, _, _, Some(ready)) => vec![Change::Voter(ready.replica)],
        (2..=3, Some(voter), _, Some(ready)) => {
            vec![Change::Voter(ready.replica), Change::Remove(voter)]
        }
        (4, Some(voter), _, _) if many => vec![Change::Remove(voter)],
        (5, Some(voter), _, Some(ready)) => {
            vec![Change::Voter(ready.replica), Change::Learner(voter)]
        }
        (6, _, Some(learner), _) => vec![Change::Remove(learner)],
        _ => match create_member(world, group, &members) {
            Some(new_member) => vec![Change::Learner(new_member)],
            None => return,
        },
    };
    world
        .trace
        .step("change", [group as u64, changes.len() as u64, world.now, 0]);
    world.with_raft(leader, group, |raft| raft.change_members(&changes));
}

/// Returns a replica that is not yet a member; if there is none, creates one for next time.
pub(crate) fn create_member(world: &mut World, group: usize, members: &Members) -> Option<u64> {
    for node in 0..world.nodes.len() {
        match world.nodes[node].hosted.get(&group) {
            Some(hosted) => {
                let id = hosted.id;
                let is_new = !members.contains(id) && !world.histories[group].removed.contains(&id);
                // A replica must be durable before it becomes a member.
                if is_new && world.nodes[node].disk.is_idle() {
                    return Some(id);
                }
            }
            None if world.nodes[node].is_up => {
                world.create(node, group, Vec::new());
                return None;
            }
            None => {}
        }
    }
    None
}

/// Destroys removed replicas once the removal is durable on every member.
pub(crate) fn destroy_removed_replicas(world: &mut World, group: usize) {
    let (_, members) = world.histories[group].members.clone();
    let knows = |replica: &u64| {
        let node = &world.nodes[node_of(*replica)];
        let hosted = node
            .hosted
            .get(&group)
            .filter(|hosted| hosted.id == *replica);
        let informed = hosted.is_some_and(|hosted| hosted.replica.group().members() == members);
        node.is_up && informed && node.disk.is_idle()
    };

    if members.is_joint() || !members.voters.iter().chain(&members.learners).all(knows) {
        return;
    }

    for node in 0..world.nodes.len() {
        let hosted = world.nodes[node].hosted.get(&group);
        if hosted.is_some_and(|hosted| world.histories[group].removed.contains(&hosted.id)) {
            world.destroy(node, group);
        }
    }
}
