//! The machines of a simulated cluster, and one step of time for all of them.

use std::time::Duration;

use chronik_core::catalog::Command;
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::membership::fencing::{self, Decision, Fenced, MemberStatus, RollbackVerdict};
use chronik_core::plan::membership::without_majority;
use chronik_core::raft::RaftGroup;

use super::disk::{Directory, Log};
use super::history::History;
use super::network::Network;
use super::process::{Io, Process};
use super::{Bug, Situation, TICK, all_nodes};
use crate::rng::Rng;

const STEPS_PER_TICK: u64 = 4;

pub(super) struct World {
    pub(super) now: Duration,
    pub(super) rng: Rng,
    pub(super) machines: Vec<Machine>,
    pub(super) network: Network,
    pub(super) history: History,
    pub(super) situations: Vec<Situation>,
    pub(super) bug: Option<Bug>,
    /// What happened, for the report of a failure.
    pub(super) events: Vec<String>,
    steps: u64,
    /// Numbers processes and data directories.
    next_number: u64,
}

pub(super) struct Machine {
    /// The operator has added it to the cluster, and has not switched it off for good.
    pub(super) is_in_use: bool,
    pub(super) directory: Directory,
    /// `None` while the node is down, waits to be admitted, or waits for the consent to give up its directory.
    pub(super) process: Option<Process>,
    pub(super) down_until: Duration,
    pub(super) paused_until: Duration,
    pub(super) disk_stalled_until: Duration,
}

impl World {
    pub(super) fn new(seed: u64, founders: usize, bug: Option<Bug>) -> World {
        let founders = all_nodes().take(founders);
        let founders = Vec::from_iter(founders.map(|node| ReplicaId::new(node, 1)));
        let machines = all_nodes().map(|node| {
            let mut directory = Directory::empty(node.0);
            let is_founder = founders.contains(&ReplicaId::new(node, 1));
            if is_founder {
                directory.incarnation = 1;
                directory.founders.clone_from(&founders);
            }
            Machine {
                is_in_use: is_founder,
                directory,
                process: None,
                down_until: Duration::ZERO,
                paused_until: Duration::ZERO,
                disk_stalled_until: Duration::ZERO,
            }
        });

        let mut history = History::default();
        history.tolerates_lost_voter = bug.is_some();
        World {
            now: Duration::ZERO,
            rng: Rng::new(seed),
            machines: machines.collect(),
            network: Network::default(),
            history,
            situations: Vec::new(),
            bug,
            events: Vec::new(),
            steps: 0,
            next_number: 100,
        }
    }

    pub(super) fn note(&mut self, event: String) {
        self.events.push(format!("{:7.2?} {event}", self.now));
    }

    pub(super) fn machine(&self, node: NodeId) -> &Machine {
        &self.machines[node.0 as usize - 1]
    }

    pub(super) fn machine_mut(&mut self, node: NodeId) -> &mut Machine {
        &mut self.machines[node.0 as usize - 1]
    }

    pub(super) fn nodes_in_use(&self) -> Vec<NodeId> {
        let nodes = all_nodes();
        nodes.filter(|node| self.machine(*node).is_in_use).collect()
    }

    /// The process of a node, unless it is paused.
    pub(super) fn running(&self, node: NodeId) -> Option<&Process> {
        let machine = self.machine(node);
        if self.now < machine.paused_until {
            return None;
        }
        machine.process.as_ref()
    }

    /// The process of `to`, if it responds to `from` at once.
    pub(super) fn reach(&self, from: NodeId, to: NodeId) -> Option<&Process> {
        if from != to && !self.network.connects(from, to, self.now) {
            return None;
        }
        self.running(to)
    }

    /// The running leader of a group with the highest term.
    pub(super) fn leader(&self, group: GroupUid) -> Option<&RaftGroup> {
        let replicas = all_nodes().filter_map(|node| self.running(node)?.replicas.get(&group));
        let rafts = replicas.map(|replica| &replica.raft);
        rafts
            .filter(|raft| raft.is_serving())
            .max_by_key(|raft| raft.term())
    }

    /// Lets a running process act, and then drains it.
    pub(super) fn with_process(
        &mut self,
        node: NodeId,
        act: impl FnOnce(&mut Process, &mut Log, &mut Io<'_>),
    ) {
        let machine = &mut self.machines[node.0 as usize - 1];
        if self.now < machine.paused_until {
            return;
        }
        let Some(process) = &mut machine.process else {
            return;
        };

        let mut io = Io {
            now: self.now,
            network: &mut self.network,
            history: &mut self.history,
            bug: self.bug,
        };
        let log = machine.directory.log.as_mut();
        act(process, log.expect("a process has a log"), &mut io);
        process.flush(&mut io);
    }

    pub(super) fn step(&mut self) {
        self.steps += 1;
        self.now += TICK / STEPS_PER_TICK as u32;

        for node in all_nodes() {
            let is_tick = (self.steps + node.0).is_multiple_of(STEPS_PER_TICK);
            if self.running(node).is_some() {
                self.run_process(node, is_tick);
            } else if is_tick && self.machine(node).process.is_none() {
                self.try_start(node);
            }
        }
    }

    fn run_process(&mut self, node: NodeId, is_tick: bool) {
        let syncs = self.now >= self.machine(node).disk_stalled_until && self.rng.per_mille(700);
        let produces = is_tick && self.rng.per_mille(300);
        let mut reachable = Vec::new();
        if is_tick {
            reachable.extend(all_nodes().filter(|peer| self.reach(node, *peer).is_some()));
        }

        self.with_process(node, |process, log, io| {
            if syncs {
                process.sync(log, io);
            }
            for from in all_nodes() {
                while let Some(message) = io.network.link(from, node).receive(io.now) {
                    process.receive(from, message, log.lsn, io);
                }
            }
            if produces {
                process.produce(io.now);
            }
            if is_tick {
                process.flush(io);
                process.tick(&reachable, log.lsn, io);
            }
        });

        if is_tick {
            self.store_positions(node);
            self.fence(node);
        }
    }

    fn store_positions(&mut self, node: NodeId) {
        let now = self.now;
        let machine = self.machine_mut(node);
        if let Some(process) = &mut machine.process
            && let Some(memory) = process.witness.take_due_memory(now)
        {
            machine.directory.memory = memory;
            process.witness.on_stored();
        }
    }

    /// Stops a process that may no longer act as its node.
    fn fence(&mut self, node: NodeId) {
        let process = self.machine_mut(node).process.as_mut();
        let process = process.expect("it has just run");
        let lost = process.lost_entries.take();
        let evidence = process.witness.evidence();
        let me = process.me;
        let status = MemberStatus::of(&process.catalog, node, me.incarnation());

        let decision = if evidence.is_some() {
            Decision::Stop(Fenced::Outdated)
        } else if status.needs_verdict(lost) {
            fencing::decide(status, lost, self.request_verdict(node))
        } else {
            fencing::decide(status, lost, None)
        };

        let Decision::Stop(fenced @ (Fenced::Outdated | Fenced::RolledBack)) = decision else {
            // A decommissioned node keeps running until the operator stops it.
            return;
        };
        assert!(
            self.history.is_lost(me.0) || self.bug.is_some(),
            "an intact directory is never given up: node {node} has {evidence:?} and {lost:?}"
        );
        self.note(format!("node {node} is fenced: {evidence:?} {lost:?}"));
        self.situations.push(Situation::OlderCopyRecognized);
        self.kill(node, Duration::ZERO);
        if fenced == Fenced::RolledBack {
            self.wipe(node);
        } else {
            self.machine_mut(node).directory.is_outdated = true;
        }
    }

    /// Asks the metadata leader whether every Raft group can do without the data of a node.
    fn request_verdict(&self, node: NodeId) -> Option<RollbackVerdict> {
        let leader = ReplicaId(self.leader(GroupUid::META)?.replica()).node();
        let catalog = &self.reach(node, leader)?.catalog;
        let is_in_sync = |group, other| {
            let Some(process) = self.reach(leader, other) else {
                return false;
            };
            let Some(replica) = process.replicas.get(&group) else {
                return false;
            };
            let id = replica.raft.replica();
            self.leader(group)
                .is_some_and(|raft| raft.members().is_voter(id) && raft.is_in_sync(id))
        };

        let voter_sets = |group| {
            let members = self.leader(group)?.members();
            Some([members.voters, members.voters_outgoing].map(|voters| {
                let nodes = voters.into_iter().map(|voter| ReplicaId(voter).node());
                nodes.collect()
            }))
        };

        Some(
            match without_majority(catalog, node, voter_sets, is_in_sync) {
                None => RollbackVerdict::Rejoin,
                Some(group) => RollbackVerdict::NoMajority(group),
            },
        )
    }

    /// Starts the process of a node, or takes the next step that it needs before that.
    pub(super) fn try_start(&mut self, node: NodeId) {
        let machine = self.machine(node);
        if !machine.is_in_use || self.now < machine.down_until {
            return;
        }

        let directory = &machine.directory;
        let has_lost_its_log = self.bug != Some(Bug::EmptyLogVotes)
            && fencing::has_lost_its_log(
                directory.incarnation,
                directory.log.is_some(),
                directory.is_new,
            );
        if directory.is_outdated || has_lost_its_log {
            if self.request_verdict(node) == Some(RollbackVerdict::Rejoin) {
                self.note(format!("node {node} sets its directory aside"));
                self.situations.push(Situation::DirectorySetAside);
                self.wipe(node);
            }
        } else if directory.incarnation == 0 {
            self.request_admission(node);
        } else {
            self.start(node);
        }
    }

    fn request_admission(&mut self, node: NodeId) {
        let directory = self.machine(node).directory.id;
        if let Some(&incarnation) = self.history.admissions.get(&directory) {
            self.machine_mut(node).directory.incarnation = incarnation;
            return;
        }

        let member = NodeId(self.rng.within(1, self.machines.len() as u64));
        let process = self.reach(node, member);
        if process.is_some_and(|process| !process.catalog.cluster_id.is_empty()) {
            self.with_process(member, |process, _, io| {
                process.propose(Command::Admit { node, directory }, io)
            });
        }
    }

    fn start(&mut self, node: NodeId) {
        self.next_number += 1;
        let machine = &mut self.machines[node.0 as usize - 1];
        machine.directory.log.get_or_insert_default();
        machine.directory.is_new = false;

        let mut io = Io {
            now: self.now,
            network: &mut self.network,
            history: &mut self.history,
            bug: self.bug,
        };
        let process = Process::start(node, &machine.directory, self.next_number, &mut io);
        machine.process = Some(process);

        for peer in all_nodes() {
            self.network.link(peer, node).disconnect();
            if let Some(process) = &mut self.machine_mut(peer).process {
                process.on_peer_restart(node);
            }
        }
    }

    /// Cuts a node's power. Some of the writes that were not synced reach the disk all the same.
    pub(super) fn kill(&mut self, node: NodeId, downtime: Duration) {
        let machine = &mut self.machines[node.0 as usize - 1];
        machine.down_until = self.now + downtime;
        machine.paused_until = Duration::ZERO;
        let Some(process) = machine.process.take() else {
            return;
        };

        let kept = self.rng.below(process.unsynced.len() as u64 + 1) as usize;
        let log = machine.directory.log.as_mut().expect("a process has a log");
        for write in &process.unsynced[..kept] {
            log.apply(write);
        }
    }

    /// Gives a stopped node an empty directory.
    pub(super) fn wipe(&mut self, node: NodeId) {
        self.next_number += 1;
        self.machine_mut(node).directory = Directory::empty(self.next_number);
    }

    pub(super) fn describe(&self) -> String {
        let catalog = &self.history.catalog;
        let mut text = format!("metadata voters {:?}", catalog.meta_voters);
        for partition in self.history.partitions() {
            text += &format!(
                "\ngroup {}: on {:?}, before on {:?}",
                partition.group, partition.replicas, partition.original_replicas
            );
        }

        for node in self.nodes_in_use() {
            let machine = self.machine(node);
            let directory = &machine.directory;
            text += &format!(
                "\nnode {node}.{}: running {}, outdated {}, has a log {}",
                directory.incarnation,
                machine.process.is_some(),
                directory.is_outdated,
                directory.log.is_some()
            );
            for (group, replica) in machine.process.iter().flat_map(|process| &process.replicas) {
                let raft = &replica.raft;
                let members = raft.members();
                text += &format!(
                    "\n  group {group} as {:x}: term {}, leader {:x}, commit {}, last {}, voters {:x?} {:x?}, learners {:x?}",
                    raft.replica(),
                    raft.term(),
                    raft.leadership().leader,
                    raft.committed(),
                    raft.last_index(),
                    members.voters,
                    members.voters_outgoing,
                    members.learners
                );
            }
        }
        text
    }
}
