//! Many Raft groups on the slow clock of a cluster of 100,000 partitions, with digests.
//!
//! There is no election scheduler here, so a group recovers only if the clock wakes it. Writes are durable at once, and
//! messages arrive within their tick or never.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use chronik_core::hibernation::{Claim, Clock, Comparison, Digests, slowdown};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::raft::eraftpb::Message;
use chronik_core::raft::{Lag, PeerHealth, RaftAction, RaftGroup, Settings, Stored};
use chronik_core::shard::slot_of;
use chronik_fault::Fault;

use crate::rng::Rng;

// The server's defaults.
const TICKS_PER_SECOND: usize = 4;
const HEARTBEAT_TICKS: usize = 2;
const ELECTION_TICKS: usize = 8;
const LAG_TICKS: usize = 40;
const DIGEST_TICKS: usize = 10;

const PARTITIONS: usize = 100_000;
/// Two exchanges of digests and a few election timeouts: half of one slow heartbeat interval.
const RECOVERY_TICKS: usize = 64;
const SEEDS: u64 = 4;

type Outcome = Result<(), String>;

/// A node's id is also the id of its replicas.
struct Node {
    id: u64,
    groups: BTreeMap<GroupUid, RaftGroup>,
    clock: Clock,
    /// The leader and epoch of each partition, as this node would report them to clients.
    leaders: BTreeMap<GroupUid, (u64, i32)>,
    digests: Digests,
    comparison: Comparison,
    visits: usize,
    sent: usize,
}

struct Cluster {
    nodes: BTreeMap<u64, Node>,
    groups: Vec<GroupUid>,
    now: usize,
    in_flight: VecDeque<(GroupUid, Message)>,
    /// This node loses its messages.
    cut: Option<u64>,
    /// Since when the failure detectors know that.
    suspected_at: Option<usize>,
    loses_updates: bool,
}

impl Node {
    fn set_leader(&mut self, group: GroupUid, leader: u64, epoch: i32) {
        let before = self.leaders.insert(group, (leader, epoch));
        for (leader, epoch) in before.into_iter().chain([(leader, epoch)]) {
            self.digests.toggle(Claim {
                group,
                leader: NodeId(leader),
                epoch,
                lagging: &[],
            });
        }
    }
}

impl Cluster {
    fn new(nodes: u64, groups: u64) -> Cluster {
        let node = |id| Node {
            id,
            groups: BTreeMap::new(),
            clock: Clock::default(),
            leaders: BTreeMap::new(),
            digests: Digests::default(),
            comparison: Comparison::default(),
            visits: 0,
            sent: 0,
        };

        let mut cluster = Cluster {
            nodes: (1..=nodes).map(|id| (id, node(id))).collect(),
            groups: (1024..1024 + groups).map(GroupUid).collect(),
            now: 0,
            in_flight: VecDeque::new(),
            cut: None,
            suspected_at: None,
            loses_updates: false,
        };

        for uid in cluster.groups.clone() {
            let voters: Vec<u64> = (0..3).map(|rank| (uid.0 + rank) % nodes + 1).collect();
            for (rank, id) in voters.iter().enumerate() {
                let settings = Settings {
                    uid,
                    replica: *id,
                    boot: 1,
                    election_ticks: ELECTION_TICKS + 2 * rank,
                    heartbeat_ticks: HEARTBEAT_TICKS,
                    applies_entries: false,
                    lag: Lag {
                        max_ticks: LAG_TICKS as u64,
                        rejoin_ticks: 8,
                    },
                };

                let node = cluster.node(*id);
                let raft = RaftGroup::new(&settings, Stored::new(voters.clone()));
                node.groups.insert(uid, raft);
                node.clock.add(uid);
            }

            cluster.call(voters[0], uid, RaftGroup::assume_initial_leadership);
        }

        cluster.run(2 * ELECTION_TICKS);
        cluster
    }

    fn period() -> usize {
        slowdown(PARTITIONS) * HEARTBEAT_TICKS
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node")
    }

    fn is_cut(&self, one: u64, other: u64) -> bool {
        one != other && (self.cut == Some(one) || self.cut == Some(other))
    }

    fn health_seen_by(&self, id: u64) -> impl Fn(u64) -> PeerHealth + use<> {
        let cut = self.cut;
        let since = self.suspected_at.map(|at| self.now - at);
        move |peer| match since {
            _ if cut != Some(id) && cut != Some(peer) => PeerHealth::Alive,
            None => PeerHealth::Alive,
            Some(ticks) if ticks < LAG_TICKS => PeerHealth::Down,
            Some(_) => PeerHealth::Lost,
        }
    }

    fn set_suspected(&mut self, cut: Option<u64>) {
        (self.cut, self.suspected_at) = (cut, cut.map(|_| self.now));
        for node in self.nodes.values_mut() {
            node.clock.wake_all();
        }
    }

    /// Calls a replica, if the node has one, and delivers all messages that follow.
    fn call(&mut self, id: u64, group: GroupUid, call: impl FnOnce(&mut RaftGroup)) {
        if let Some(raft) = self.node(id).groups.get_mut(&group) {
            call(raft);
            self.drain(id, group);
        }
        while let Some((group, message)) = self.in_flight.pop_front() {
            let to = message.to;
            if !self.is_cut(message.from, to) {
                let node = self.node(to);
                node.visits += 1;
                let raft = node.groups.get_mut(&group).expect("a member");
                raft.step(message).expect("a valid message");
                self.drain(to, group);
            }
        }
    }

    fn drain(&mut self, id: u64, group: GroupUid) {
        let health = self.health_seen_by(id);
        let node = self.nodes.get_mut(&id).expect("a node");
        let raft = node.groups.get_mut(&group).expect("a replica");
        let before = raft.leadership();
        let mut actions = Vec::new();
        raft.drain(&mut actions);

        while !actions.is_empty() {
            for action in std::mem::take(&mut actions) {
                match action {
                    RaftAction::Persist(persist) => raft.persisted(persist.number, &mut actions),
                    RaftAction::Send(messages) => {
                        node.sent += messages.len();
                        let messages = messages.into_iter().map(|message| (group, message));
                        self.in_flight.extend(messages);
                    }
                    _ => {}
                }
            }
            raft.drain(&mut actions);
        }

        node.clock.observe(raft, health);
        let known = raft.leadership();
        if known != before {
            node.set_leader(group, known.leader, known.term as i32);
            if !self.loses_updates {
                self.broadcast(id, group);
            }
        }
    }

    /// Sends the other nodes what the server does: that this node leads a partition, or that it knows no leader.
    fn broadcast(&mut self, from: u64, group: GroupUid) {
        let (leader, epoch) = self.nodes[&from].leaders[&group];
        for id in 1..=self.nodes.len() as u64 {
            if id == from || self.is_cut(from, id) {
                continue;
            }
            let node = self.node(id);
            let (known, known_epoch) = node.leaders.get(&group).copied().unwrap_or_default();
            let has_stepped_down = leader == 0 && known == from;
            match node.groups.get_mut(&group) {
                _ if epoch < known_epoch => {}
                Some(raft) if has_stepped_down => {
                    raft.forget_leader(from);
                    self.drain(id, group);
                }
                None if has_stepped_down || leader == from => node.set_leader(group, leader, epoch),
                _ => {}
            }
        }
    }

    fn send_digest(&mut self, from: u64, to: u64) {
        let received = self.nodes[&from].digests.led_by(NodeId(to));
        let node = self.node(to);
        let own = node.digests.led_by(NodeId(to));
        let slots = BTreeSet::from_iter(node.comparison.compare(NodeId(from), &received, &own));
        let mut groups: Vec<GroupUid> = node.groups.keys().copied().collect();
        groups.retain(|group| slots.contains(&slot_of(*group)));
        for group in groups {
            self.broadcast(to, group);
            self.call(to, group, RaftGroup::announce_leadership);
        }
    }

    fn tick(&mut self) {
        self.now += 1;
        let ids = 1..=self.nodes.len() as u64;
        for id in ids.clone() {
            let health = self.health_seen_by(id);
            for due in self.node(id).clock.advance(Cluster::period()) {
                let node = self.node(id);
                node.visits += 1;
                let raft = node.groups.get_mut(&due.group).expect("a replica");
                if node.clock.tick(due, raft, &health).has_output {
                    self.call(id, due.group, |_| {});
                }
            }
            for to in ids.clone() {
                if self.now.is_multiple_of(DIGEST_TICKS) && to != id && !self.is_cut(id, to) {
                    self.send_digest(id, to);
                }
            }
        }
    }

    fn run(&mut self, ticks: usize) {
        (0..ticks).for_each(|_| self.tick());
    }

    /// The replicas on the nodes that are not cut off.
    fn replicas(&self, group: GroupUid) -> impl Iterator<Item = &RaftGroup> {
        let nodes = self.nodes.values().filter(|node| self.cut != Some(node.id));
        nodes.filter_map(move |node| node.groups.get(&group))
    }

    fn leader(&self, group: GroupUid) -> Result<&RaftGroup, String> {
        let leader = self.replicas(group).find(|raft| raft.is_serving());
        leader.ok_or_else(|| format!("{group} has no leader"))
    }

    /// Every partition has a leader that all reachable nodes know, and its replicas have committed the same entries.
    fn check(&self) -> Outcome {
        for group in self.groups.iter().copied() {
            let leader = self.leader(group)?;
            if self
                .replicas(group)
                .any(|raft| raft.committed() != leader.last_index())
            {
                return Err(format!("a replica of {group} stays behind"));
            }
            let current = (leader.replica(), leader.term() as i32);
            let mut nodes = self.nodes.values().filter(|node| self.cut != Some(node.id));
            if let Some(node) = nodes.find(|node| node.leaders.get(&group) != Some(&current)) {
                return Err(format!("node {} has a stale epoch of {group}", node.id));
            }
        }
        Ok(())
    }

    fn assert_hibernating(&self) {
        for node in self.nodes.values() {
            let awake = node.clock.awake_count();
            assert_eq!(awake, 0, "groups are awake on node {}", node.id);
        }
    }

    fn lose_appends(&mut self, id: u64) -> Outcome {
        self.cut = Some(id);
        for group in self.groups.clone() {
            if let Ok(leader) = self.leader(group).map(RaftGroup::replica) {
                self.call(leader, group, |raft| {
                    raft.propose([Bytes::from_static(b"record")])
                        .expect("it leads");
                });
            }
        }

        self.cut = None;
        self.run(2 * HEARTBEAT_TICKS);
        self.check()
    }

    fn isolate(&mut self, id: u64) -> Outcome {
        self.set_suspected(Some(id));
        self.run(RECOVERY_TICKS);
        self.check()?;
        self.assert_hibernating();
        self.run(Cluster::period());
        self.check_isr(|voter| voter != id)?;
        self.set_suspected(None);
        self.run(RECOVERY_TICKS);
        self.check_isr(|_| true)?;
        self.check()
    }

    fn check_isr(&self, is_expected: impl Fn(u64) -> bool) -> Outcome {
        for group in &self.groups {
            let leader = self.leader(*group)?;
            let mut voters = leader.members().voters.into_iter();
            if voters.any(|voter| leader.is_in_sync(voter) != is_expected(voter)) {
                return Err(format!("the ISR of {group} is outdated"));
            }
        }
        Ok(())
    }

    /// One leader is replaced and returns, and another steps down; no node hears of it.
    fn lose_updates(&mut self, returning: GroupUid, leaving: GroupUid) -> Outcome {
        self.loses_updates = true;
        let first = self.leader(returning)?.replica();
        let mut others = self.leader(returning)?.members().voters.into_iter();
        let second = others.find(|voter| *voter != first).expect("three voters");
        for (from, to) in [(first, second), (second, first)] {
            self.call(from, returning, |raft| {
                raft.transfer_leadership(to).expect("it leads");
            });
        }

        let leader = self.leader(leaving)?.replica();
        self.call(leader, leaving, RaftGroup::step_down_without_quorum);
        self.loses_updates = false;
        self.run(RECOVERY_TICKS);
        self.check()
    }
}

/// With four nodes, each partition has one that learns its leader only from updates.
fn run(seed: u64) -> Outcome {
    let mut rng = Rng::new(seed);
    let mut cluster = Cluster::new(4, 24);
    for round in 0..6 {
        cluster.run(rng.below(Cluster::period() as u64) as usize);
        let node = rng.within(1, 4);
        let group = rng.within(1024, 1046);
        match (seed + round) % 3 {
            0 => cluster.lose_appends(node)?,
            1 => cluster.isolate(node)?,
            _ => cluster.lose_updates(GroupUid(group), GroupUid(group + 1))?,
        }
        cluster.run(2 * ELECTION_TICKS);
        cluster.assert_hibernating();
    }

    Ok(())
}

#[test]
fn hibernating_groups_recover_without_waiting_for_the_slow_clock() {
    for seed in 1..=SEEDS {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
    }
}

/// The counts are scaled to 100,000 partitions; `CHRONIK_SIM_GROUPS=100000` runs that many.
#[test]
fn idle_groups_stay_within_the_budget_of_visits_and_messages() {
    let groups = crate::setting("CHRONIK_SIM_GROUPS", 300);
    let mut cluster = Cluster::new(3, groups);
    for node in cluster.nodes.values_mut() {
        (node.visits, node.sent) = (0, 0);
    }

    // Longer than the slow election timeout.
    let ticks = ELECTION_TICKS * Cluster::period();
    cluster.run(ticks);
    cluster.check().unwrap();

    let per_second = |count| count * PARTITIONS * TICKS_PER_SECOND / ticks / groups as usize;
    for node in cluster.nodes.values() {
        let visits = per_second(node.visits);
        let sent = per_second(node.sent);
        println!("node {}: {visits} visits and {sent} messages", node.id);
        assert!(visits < 12_000 && sent < 5000);
        assert!(node.groups.values().all(|raft| raft.term() == 1));
    }
}

#[test]
fn the_planted_hibernation_faults_are_detected() {
    for (fault, symptom) in [
        (Fault::HibernatesThroughSuspicion, "has no leader"),
        (Fault::HibernatesWhileBehind, "stays behind"),
        (Fault::DigestIgnoresTerm, "has a stale epoch"),
    ] {
        let _guard = chronik_fault::inject(fault);
        let failure = (1..=SEEDS).find_map(|seed| run(seed).err());
        let failure = failure.unwrap_or_else(|| panic!("{fault:?} survives"));
        assert!(failure.contains(symptom), "{fault:?}: {failure}");
    }
}
