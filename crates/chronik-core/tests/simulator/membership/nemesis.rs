//! The faults: crashes, pauses, broken links, and disks that are wiped, lose their log or go back to an earlier state.
//!
//! A disk loses data only where replication promises to survive that: one at a time, and while every Raft group that has
//! a replica on it has three voters. An older copy is started only if a node that it reaches can know that it is one.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::raft::{Members, changes_members};

use super::disk::Directory;
use super::operator::Operator;
use super::world::World;
use super::{Bug, Situation, all_nodes};

/// Long enough for a starting node to hear from the peers that it reaches.
const FIRST_CONTACT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Nemesis {
    pub(super) has_disk_faults: bool,
    /// The volume snapshots of each node.
    snapshots: BTreeMap<NodeId, Vec<Directory>>,
    quiet_until: Duration,
}

impl Nemesis {
    pub(super) fn act(&mut self, world: &mut World, operator: &mut Operator) {
        if world.now < self.quiet_until {
            return;
        }
        let Some(node) = choose_node(world) else {
            return;
        };

        match world.rng.below(20) {
            0..=2 => {
                let downtime = duration_up_to(world, 4000);
                world.note(format!("node {node} crashes for {downtime:?}"));
                world.kill(node, downtime);
            }
            3 => cut_all_power(world),
            4..=7 => pause(world, node),
            8..=9 => disturb_links(world, node),
            10 => {
                let stall = duration_up_to(world, 1500);
                world.note(format!("the disk of node {node} stalls for {stall:?}"));
                world.machine_mut(node).disk_stalled_until = world.now + stall;
            }
            _ if !self.has_disk_faults || !may_lose_disk(world, operator, node) => {}
            11..=12 => lose_disk(world, node),
            13..=15 => lose_log(world, node),
            // This bug also silences the witnesses, and an older copy would be found in its place.
            _ if world.bug == Some(Bug::EmptyLogVotes) => lose_log(world, node),
            _ => self.roll_back(world, node),
        }
    }

    pub(super) fn take_snapshots(&mut self, world: &World) {
        for node in world.nodes_in_use() {
            let machine = world.machine(node);
            if machine.process.is_some() {
                let snapshots = self.snapshots.entry(node).or_default();
                snapshots.retain(|snapshot| snapshot.id == machine.directory.id);
                snapshots.push(machine.directory.clone());
            }
        }
    }

    fn roll_back(&mut self, world: &mut World, node: NodeId) {
        let snapshots = self.snapshots.entry(node).or_default();
        // The snapshots from before the cluster or a partition grew are few, and the most dangerous.
        let mut candidates = Vec::from_iter(snapshots.iter());
        candidates.retain(|snapshot| !sole_voter_logs(snapshot).is_empty());
        if candidates.is_empty() || world.rng.per_mille(200) {
            candidates = Vec::from_iter(snapshots.iter());
        }
        let Some(snapshot) = world.rng.pick(&candidates).copied().cloned() else {
            return;
        };
        // A log without a write counts as lost, which is another fault.
        if snapshot.id != world.machine(node).directory.id || snapshot.lsn() == 0 {
            return;
        }

        // Peers that restart too remember only what they have stored, and the file with that may be damaged.
        if world.rng.per_mille(400) {
            let loses_memory = world.rng.per_mille(500);
            world.note(format!("all nodes restart; positions lost: {loses_memory}"));
            for other in world.nodes_in_use() {
                world.kill(other, Duration::ZERO);
                if loses_memory {
                    world.machine_mut(other).directory.memory = Default::default();
                }
                world.try_start(other);
            }
        }

        let mut peers = all_nodes().filter(|peer| *peer != node);
        if !peers.any(|peer| can_recognize(world, peer, node, &snapshot)) {
            return;
        }

        world.note(format!("node {node} goes back to LSN {}", snapshot.lsn()));
        world.situations.push(Situation::Rollback);
        if !sole_voter_logs(&snapshot).is_empty() {
            world.situations.push(Situation::RollbackToSoleVoter);
        }
        world.history.on_directory_lost(node, snapshot.incarnation);
        world.kill(node, Duration::ZERO);
        world.machine_mut(node).directory = snapshot;
        self.quiet_until = world.now + FIRST_CONTACT;
    }
}

/// Whether a lost disk has not been replaced in every Raft group yet, or a member has not stored that.
pub(super) fn is_degraded(world: &World) -> bool {
    let history = &world.history;
    let counts_on_lost_disk = |members: &Members| {
        let mut voters = members.voters.iter().chain(&members.voters_outgoing);
        voters.any(|voter| history.is_lost(*voter))
    };

    for node in world.nodes_in_use() {
        if history.is_lost(history.catalog.replica_on(node).0) {
            return true;
        }
    }

    history.live_groups().any(|group| {
        let Some(members) = history.members(group) else {
            return false;
        };
        let logs = world
            .machines
            .iter()
            .flat_map(|machine| &machine.directory.log);
        let mut replicas = logs.filter_map(|log| log.replicas.get(&group));
        counts_on_lost_disk(members)
            || replicas.any(|replica| {
                members.is_voter(replica.id.0) && counts_on_lost_disk(&replica.stored.members)
            })
    })
}

fn has_three_voters(members: &Members) -> bool {
    members.voters.len() >= 3 && (!members.is_joint() || members.voters_outgoing.len() >= 3)
}

fn may_lose_disk(world: &World, operator: &mut Operator, node: NodeId) -> bool {
    let history = &world.history;
    if is_degraded(world) || world.running(node).is_none() {
        return false;
    }

    // A command that is not applied yet may still shrink a partition.
    for machine in &world.machines {
        let written = machine.process.as_ref().map(|process| &process.written);
        let log = written.or(machine.directory.log.as_ref());
        let metadata = log.and_then(|log| log.replicas.get(&GroupUid::META));
        let last_index = metadata.map_or(0, |replica| replica.stored.last_index);
        if last_index > history.applied {
            return false;
        }
    }

    operator.shrinking.retain(|group| {
        let mut partitions = history.partitions();
        partitions.any(|partition| partition.group == *group && partition.is_reassigning())
    });
    let groups = history
        .partitions()
        .filter(|partition| partition.all_replicas().contains(&node))
        .map(|partition| partition.group);

    groups.chain([GroupUid::META]).all(|group| {
        let Some(members) = history.members(group) else {
            return false;
        };
        // A voter that has not learned of the last membership change needs a majority of the members before it.
        let others = world
            .nodes_in_use()
            .into_iter()
            .filter(|other| *other != node);
        let logs = others.filter_map(|other| world.machine(other).directory.log.as_ref());
        let mut voters = logs
            .filter_map(|log| log.replicas.get(&group))
            .filter(|replica| members.is_voter(replica.id.0));
        has_three_voters(members)
            && voters.all(|replica| has_three_voters(&replica.stored.members))
            && !operator.shrinking.contains(&group)
    })
}

/// Whether a peer that the node reaches has heard a later position than the snapshot's, or has committed more of a group
/// whose only voter the snapshot is.
fn can_recognize(world: &World, peer: NodeId, node: NodeId, snapshot: &Directory) -> bool {
    let Some(process) = world.reach(node, peer) else {
        return false;
    };
    if !world.history.catalog.nodes.contains_key(&peer) {
        return false;
    }

    let sole_logs = sole_voter_logs(snapshot);
    let heard = process
        .witness
        .final_memory()
        .heard
        .lsn(node, snapshot.incarnation);
    let has_heard_more = heard.is_some_and(|lsn| lsn > snapshot.lsn());
    // A cluster of one node asks no peer.
    let has_committed_more = !sole_logs.contains_key(&GroupUid::META)
        && sole_logs.iter().any(|(group, last_index)| {
            let replica = process.replicas.get(group);
            replica.is_some_and(|replica| replica.raft.committed() > *last_index)
        });
    has_heard_more || has_committed_more
}

/// Returns the last index of each group of which a snapshot has the only voter.
fn sole_voter_logs(snapshot: &Directory) -> BTreeMap<GroupUid, u64> {
    let replicas = snapshot.log.iter().flat_map(|log| &log.replicas);
    let sole = replicas.filter(|(_, replica)| {
        let stored = &replica.stored;
        let later_entries = replica.read(stored.members_as_of + 1, u64::MAX);
        stored.members.voters == [replica.id.0]
            && !stored.members.is_joint()
            && !later_entries.iter().any(changes_members)
    });
    sole.map(|(group, replica)| (*group, replica.stored.last_index))
        .collect()
}

fn lose_disk(world: &mut World, node: NodeId) {
    world.note(format!("node {node} is wiped"));
    world.situations.push(Situation::DiskWiped);
    stop_and_lose(world, node);
    world.wipe(node);
}

fn lose_log(world: &mut World, node: NodeId) {
    world.note(format!("node {node} loses its log"));
    world.situations.push(Situation::LogLost);
    stop_and_lose(world, node);
    world.machine_mut(node).directory.log = None;
}

fn stop_and_lose(world: &mut World, node: NodeId) {
    let downtime = duration_up_to(world, 2000);
    world.kill(node, downtime);
    let incarnation = world.machine(node).directory.incarnation;
    world.history.on_directory_lost(node, incarnation);
}

fn cut_all_power(world: &mut World) {
    world.note("all nodes crash".to_owned());
    for node in world.nodes_in_use() {
        let downtime = duration_up_to(world, 1500);
        world.kill(node, downtime);
    }
}

/// Pauses a machine, whose clock stops too. Afterwards it reaches some peers sooner than others.
fn pause(world: &mut World, node: NodeId) {
    if world.running(node).is_none() {
        return;
    }

    let until = world.now + duration_up_to(world, 8000);
    world.note(format!("node {node} is paused until {until:.2?}"));
    let machine = world.machine_mut(node);
    machine.paused_until = until;
    machine.process.as_mut().expect("it runs").returned_at = until;

    for peer in all_nodes().filter(|peer| *peer != node) {
        if world.rng.per_mille(600) {
            let late = until + duration_up_to(world, 4000);
            world.network.link(peer, node).stalled_until = late;
            world.network.link(node, peer).stalled_until = late;
        }
    }
}

/// Cuts or stalls some links of a node, not always in both directions.
fn disturb_links(world: &mut World, node: NodeId) {
    let until = world.now + duration_up_to(world, 5000);
    let loses_messages = world.rng.per_mille(600);
    world.note(format!("links of node {node} fail until {until:.2?}"));

    for peer in all_nodes().filter(|peer| *peer != node) {
        for (from, to) in [(node, peer), (peer, node)] {
            if !world.rng.per_mille(700) {
                continue;
            }
            let link = world.network.link(from, to);
            if loses_messages {
                link.cut_until = until;
            } else {
                link.stalled_until = until;
            }
        }
    }
}

/// Half of the faults hit the leader of a Raft group.
fn choose_node(world: &mut World) -> Option<NodeId> {
    let groups = Vec::from_iter(world.history.live_groups());
    let group = *world.rng.pick(&groups)?;
    if world.rng.per_mille(500)
        && let Some(leader) = world.leader(group)
    {
        return Some(ReplicaId(leader.replica()).node());
    }

    let nodes = world.nodes_in_use();
    world.rng.pick(&nodes).copied()
}

fn duration_up_to(world: &mut World, max_ms: u64) -> Duration {
    Duration::from_millis(world.rng.within(100, max_ms))
}
