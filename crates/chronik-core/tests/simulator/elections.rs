//! Runs the production election scheduler on every node, fed by a model of the failure detector.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_core::election::{
    self, Cause, Command, GroupEvent, Host, LocalReplica, Scheduler, Settings, is_better_disk,
};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};

use crate::disk::Crash;
use crate::nemesis;
use crate::world::{Event, HostedReplica, World, group_index, group_uid, node_id};

/// The simulated tick and heartbeat are about this much shorter than the server's. The scheduler's clock runs faster by
/// the same factor, so that it keeps its production settings.
const TIME_SCALE: u64 = 10;
/// Time until connections to a dead process are found to be refused. On a fast network its last messages arrive sooner.
const REFUSED_AFTER_US: u64 = 2_000;
/// A node that is shutting down exits after this long, even if it still leads.
const SHUTDOWN_TIMEOUT_US: u64 = 150_000;
const RETRY_TRANSFERS_TICKS: u64 = 5;
const BALANCE_TICKS: u64 = 20;
/// An event loop that is this late makes its leaders confirm their leadership.
pub(crate) const MAX_STALL: Duration = Duration::from_secs(1);
/// The write latency that a stalled disk reports.
const STALLED_LATENCY: Duration = Duration::from_secs(60);

/// The election state of one process.
pub(crate) struct Elections {
    scheduler: Scheduler<Duration>,
    /// The time of the earliest pending timer event.
    timer_at: Option<u64>,
    peers: BTreeMap<usize, PeerState>,
    ticks: u64,
    shutdown_deadline: Option<u64>,
}

/// What the failure detector knows of another node.
struct PeerState {
    observed: Status,
    observed_since: u64,
    reported: Option<Status>,
    reported_eligible: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Alive { boot: u64 },
    Stalled,
    Silent,
    Refused,
}

struct NodeHost<'a> {
    hosted: &'a BTreeMap<usize, HostedReplica>,
    assignments: &'a [Vec<NodeId>],
    maintenance: &'a [NodeId],
    incomplete: &'a [NodeId],
    node: NodeId,
    is_disk_full: bool,
}

impl Elections {
    pub(crate) fn new(node: usize) -> Elections {
        Elections {
            scheduler: Scheduler::new(Settings::new(node_id(node), MAX_STALL)),
            timer_at: None,
            peers: BTreeMap::new(),
            ticks: 0,
            shutdown_deadline: None,
        }
    }

    /// The number of groups that wait to campaign, and that of elections in flight.
    pub(crate) fn counts(&self) -> (usize, usize) {
        self.scheduler.election_counts()
    }

    /// Whether the production scheduler takes a node for alive.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.scheduler.liveness().is_alive(node)
    }

    /// Whether the last report of the modelled failure detector said that a node is alive.
    pub(crate) fn was_reported_alive(&self, node: usize) -> bool {
        let reported = self.peers.get(&node).and_then(|peer| peer.reported);
        matches!(reported, Some(Status::Alive { .. }))
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.scheduler.is_shutting_down()
    }
}

impl Host for NodeHost<'_> {
    fn replica(&self, group: GroupUid) -> Option<LocalReplica<'_>> {
        let group = group_index(group);
        Some(LocalReplica {
            is_ranked: false,
            raft: self.hosted.get(&group)?.replica.group(),
            assignment: &self.assignments[group],
            incomplete: self.incomplete,
        })
    }

    fn groups(&self) -> impl Iterator<Item = GroupUid> {
        self.hosted.keys().copied().map(group_uid)
    }

    fn is_current_incarnation(&self, _: ReplicaId) -> bool {
        true
    }

    fn is_damaged_on(&self, _: NodeId, _: GroupUid) -> bool {
        false
    }

    fn incomplete_groups(&self) -> impl Iterator<Item = GroupUid> {
        let mut groups = Vec::new();
        if self.incomplete.contains(&self.node) {
            groups.extend(self.groups());
        }
        groups.into_iter()
    }

    fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    fn nodes_in_maintenance(&self) -> impl Iterator<Item = NodeId> {
        self.maintenance.iter().copied()
    }
}

/// Passes an event to a node's scheduler and executes its actions.
pub(crate) fn step_scheduler(world: &mut World, node: usize, event: election::Event) {
    let state = &mut world.nodes[node];
    if !world.plan.has_scheduler || !state.is_up {
        return;
    }

    let host = NodeHost {
        hosted: &state.hosted,
        assignments: &world.assignments,
        maintenance: &world.maintenance,
        incomplete: &world.incomplete,
        node: node_id(node),
        is_disk_full: state.disk.full_until > world.now,
    };
    let now = Duration::from_micros(world.now * TIME_SCALE);
    for action in state.elections.scheduler.step(now, event, &host) {
        let group = group_index(action.group);
        record_action(world, node, action);
        world.with_raft(node, group, |raft| action.command.apply(raft));
    }

    arm_timer(world, node);
}

pub(crate) fn step_group_election(world: &mut World, node: usize, group: usize, event: GroupEvent) {
    step_scheduler(world, node, election::Event::Group(group_uid(group), event));
}

pub(crate) fn on_election_timer(world: &mut World, node: usize) {
    let timer_at = &mut world.nodes[node].elections.timer_at;
    if timer_at.take_if(|at| *at <= world.now).is_some() {
        step_scheduler(world, node, election::Event::Timer);
    }
}

/// Raises the events that the server's maintenance timer raises.
pub(crate) fn tick_elections(world: &mut World, node: usize) {
    let latencies: Vec<(NodeId, Duration)> = (0..world.nodes.len())
        .map(|other| (node_id(other), disk_latency(world, other)))
        .collect();
    let now = Duration::from_micros(world.now * TIME_SCALE);
    world.nodes[node]
        .elections
        .scheduler
        .update_disks(now, latencies);

    detect_failures(world, node);
    let state = &mut world.nodes[node];
    state.elections.ticks += 1;
    let ticks = state.elections.ticks;
    let shutdown_deadline = state.elections.shutdown_deadline;
    if ticks.is_multiple_of(RETRY_TRANSFERS_TICKS) {
        if state.disk.full_until > world.now {
            step_scheduler(world, node, election::Event::StorageUnwritable);
        } else if is_late_with_fsync(world, node) {
            step_scheduler(world, node, election::Event::DiskBehind);
        }
        if shutdown_deadline.is_some() {
            step_scheduler(world, node, election::Event::ShuttingDown);
        }
    }

    if ticks.is_multiple_of(BALANCE_TICKS) {
        step_scheduler(world, node, election::Event::BalanceLeaders);
    }
    if shutdown_deadline.is_some_and(|at| at <= world.now || has_handed_off(world, node)) {
        world.trace.output(|| format!("{} exits", node + 1));
        if world.plan.has_faults {
            nemesis::crash_temporarily(world, node, Crash::Kill)
        } else {
            world.crash(node, Crash::Kill)
        }
    }
}

/// Starts a graceful shutdown: the process exits once it has transferred its leadership.
pub(crate) fn shut_down(world: &mut World, node: usize) {
    let deadline = &mut world.nodes[node].elections.shutdown_deadline;
    deadline.get_or_insert(world.now + SHUTDOWN_TIMEOUT_US);
    step_scheduler(world, node, election::Event::ShuttingDown);
}

/// Reports a node as failed whatever its state; the next tick corrects the mistake.
pub(crate) fn suspect_falsely(world: &mut World, node: usize, other: usize) {
    if let Some(peer) = world.nodes[node].elections.peers.get_mut(&other) {
        peer.reported = Some(Status::Silent);
        step_scheduler(world, node, liveness_event(other, Status::Silent));
    }
}

/// Reports the changes in the other nodes' liveness and eligibility to a node's scheduler.
pub(crate) fn detect_failures(world: &mut World, node: usize) {
    let now = world.now;
    for other in (0..world.nodes.len()).filter(|other| *other != node) {
        let status = observe_status(world, node, other);
        let remote = &world.nodes[other];
        let is_eligible = remote.disk.full_until <= now && !remote.elections.is_shutting_down();
        let peers = &mut world.nodes[node].elections.peers;
        let peer = peers.entry(other).or_insert(PeerState {
            observed: status,
            observed_since: now,
            reported: None,
            reported_eligible: None,
        });

        if peer.observed != status {
            (peer.observed, peer.observed_since) = (status, now);
        }
        let is_certain = matches!(status, Status::Alive { .. } | Status::Refused)
            || now >= peer.observed_since + world.plan.failure_timeout_us;
        let has_changed = is_certain && peer.reported.replace(status) != Some(status);
        let sends_eligibility = matches!(status, Status::Alive { .. })
            && (peer.reported_eligible.replace(is_eligible) != Some(is_eligible) || has_changed);
        if has_changed {
            step_scheduler(world, node, liveness_event(other, status));
        }

        if sends_eligibility {
            let event = election::Event::NodeEligibility {
                node: node_id(other),
                is_eligible,
            };
            step_scheduler(world, node, event);
        }
    }
}

/// Returns the result of a node heartbeat, which needs both directions of the link.
fn observe_status(world: &World, node: usize, other: usize) -> Status {
    let remote = &world.nodes[other];
    let has_better_disk = is_better_disk(
        disk_latency(world, node),
        disk_latency(world, other),
        MAX_STALL,
    );
    if world.network.is_cut(node, other) || world.network.is_cut(other, node) {
        Status::Silent
    } else if !remote.is_up && world.now >= remote.crashed_at + REFUSED_AFTER_US {
        Status::Refused
    } else if is_late_with_fsync(world, other) && has_better_disk {
        Status::Stalled
    } else {
        Status::Alive { boot: remote.boot }
    }
}

/// Returns the write latency that a node reports, by the scheduler's clock.
fn disk_latency(world: &World, node: usize) -> Duration {
    let disk = &world.nodes[node].disk;
    if disk.stalled_until > world.now {
        STALLED_LATENCY
    } else {
        Duration::from_micros(disk.slow_us * TIME_SCALE)
    }
}

fn is_late_with_fsync(world: &World, node: usize) -> bool {
    let disk = &world.nodes[node].disk;
    disk.stalled_until > world.now || (disk.slow_us > 0 && !disk.is_idle())
}

fn has_handed_off(world: &World, node: usize) -> bool {
    let state = &world.nodes[node];
    let host = NodeHost {
        hosted: &state.hosted,
        assignments: &world.assignments,
        maintenance: &world.maintenance,
        incomplete: &world.incomplete,
        node: node_id(node),
        is_disk_full: state.disk.full_until > world.now,
    };
    !state.elections.scheduler.has_transferable_leadership(&host)
}

fn arm_timer(world: &mut World, node: usize) {
    let elections = &mut world.nodes[node].elections;
    let now = Duration::from_micros(world.now * TIME_SCALE);
    let Some(deadline) = elections.scheduler.next_deadline(now) else {
        return;
    };

    let at = (deadline.as_nanos() as u64).div_ceil(1000 * TIME_SCALE);
    let at = at.max(world.now);
    if elections.timer_at.is_none_or(|armed| at < armed) {
        elections.timer_at = Some(at);
        world.at(at, Event::ElectionTimer(node));
    }
}

fn record_action(world: &mut World, node: usize, action: election::Action) {
    let coverage = &mut world.coverage;
    let (name, counter) = match (action.command, action.cause) {
        (Command::Campaign, _) => ("campaigns", &mut coverage.campaigns),
        (Command::AssumeInitialLeadership, _) => {
            ("is the initial leader", &mut coverage.initial_leaders)
        }
        (Command::ForgetLeader(_), _) => ("suspects its leader", &mut coverage.suspicions),
        (Command::StepDown, _) => ("steps down", &mut coverage.step_downs),
        (Command::TransferLeadership(_), Some(Cause::Preferred)) => (
            "transfers to the preferred leader",
            &mut coverage.transfers_to_preferred,
        ),
        (Command::TransferLeadership(_), Some(Cause::Stopping)) => (
            "transfers for its shutdown",
            &mut coverage.transfers_for_shutdown,
        ),
        (Command::TransferLeadership(_), Some(Cause::Storage)) => (
            "transfers because of its storage",
            &mut coverage.transfers_for_storage,
        ),
        (Command::TransferLeadership(_), _) => {
            ("transfers on request", &mut coverage.transfers_requested)
        }
        (
            Command::RequireConfirmation
            | Command::ExtendTransfer
            | Command::PeerDead(_)
            | Command::PeerUnreachable(_)
            | Command::PeerRestarted(_),
            _,
        ) => {
            return;
        }
    };
    *counter += 1;
    world
        .trace
        .step(name, [node as u64, action.group.0, world.now, 0]);
    world.trace.output(|| format!("{} {name}", node + 1));
}

fn liveness_event(node: usize, status: Status) -> election::Event {
    let node = node_id(node);
    match status {
        Status::Alive { boot } => election::Event::NodeAlive { node, boot },
        _ => election::Event::NodeSuspected {
            node,
            is_stalled: status == Status::Stalled,
        },
    }
}
