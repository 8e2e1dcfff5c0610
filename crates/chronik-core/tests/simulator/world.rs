//! The simulated world: nodes, network, clients and time, in one event loop determined by a seed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use chronik_core::election::{self, GroupEvent};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::partition::{Acks, Log, Outcome};
use chronik_core::plan::membership::Target;
use chronik_core::raft::eraftpb::Message;
use chronik_core::raft::{
    Fetch, Lag, Members, RaftGroup, Settings, is_vote_request, payload_bytes,
};
use chronik_core::throttle::Throttle;
use chronik_fault::FaultGuard;

use crate::clients::{Clients, Sent, Ticket};
use crate::coverage::Coverage;
use crate::disk::{Completion, Crash, Disk, Payload, Record};
use crate::elections::{self, Elections};
use crate::history::History;
use crate::machine::{Machine, Recovering, STATE_GROUP};
use crate::mutants::Mutant;
use crate::nemesis::{self, Plan};
use crate::network::Network;
use crate::rng::Rng;
use crate::trace::Trace;

pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) rng: Rng,
    /// Microseconds.
    pub(crate) now: u64,
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
    scheduled: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) clients: Clients,
    pub(crate) histories: Vec<History>,
    /// The nodes assigned to each group, preferred leader first, as the catalog would record them.
    pub(crate) assignments: Vec<Vec<NodeId>>,
    /// The nodes that the catalog has in maintenance.
    pub(crate) maintenance: Vec<NodeId>,
    /// The nodes that have reported all their replicas as incomplete.
    pub(crate) incomplete: Vec<NodeId>,
    /// The members that an operator wants a group to have.
    pub(crate) targets: BTreeMap<usize, Target>,
    pub(crate) trace: Trace,
    pub(crate) coverage: Coverage,
    pub(crate) mutant: Option<Mutant>,
    /// Keeps a bug of the core injected on this thread for as long as the world exists.
    _fault_guard: Option<FaultGuard>,
}

pub(crate) struct Node {
    pub(crate) is_up: bool,
    pub(crate) crashed_at: u64,
    /// Incarnation of the process, incremented on restart.
    pub(crate) boot: u64,
    pub(crate) tick_us: u64,
    pub(crate) disk: Disk,
    pub(crate) elections: Elections,
    /// Limits catch-up traffic from this node to throttled learners.
    pub(crate) throttle: Throttle,
    pub(crate) hosted: BTreeMap<usize, HostedReplica>,
    /// Number of replicas ever created on this node, used to number the next incarnation.
    pub(crate) incarnations: u64,
    /// Groups whose replicas were destroyed on this node, as the catalog would record.
    left: BTreeSet<usize>,
}

/// A replica in a running process.
pub(crate) struct HostedReplica {
    pub(crate) id: u64,
    pub(crate) replica: Machine,
    /// The term of the last leadership change.
    pub(crate) term: u64,
    /// Its commits have been checked against the shared history up to this index.
    pub(crate) seen_commit: u64,
    pub(crate) high_watermark: i64,
    pub(crate) members: Members,
    /// The memberships that were in effect until the last event.
    pub(crate) members_before: Vec<Members>,
    /// Pending read rounds, each with the lowest index that it may be answered with.
    pub(crate) reads: VecDeque<(u64, u64)>,
    /// A commit notification to its followers is scheduled.
    pub(crate) is_announce_scheduled: bool,
}

pub(crate) enum Event {
    Tick(usize),
    ElectionTimer(usize),
    Deliver(usize, Message),
    Synced {
        node: usize,
        boot: u64,
    },
    Fetched {
        node: usize,
        boot: u64,
        group: usize,
        fetch: Fetch,
    },
    SnapshotSent {
        node: usize,
        boot: u64,
        group: usize,
        peer: u64,
        has_arrived: bool,
    },
    Unreachable {
        node: usize,
        boot: u64,
        group: usize,
        peer: u64,
    },
    AnnounceCommit {
        node: usize,
        boot: u64,
        group: usize,
        index: u64,
    },
    Client(usize),
    Produce(Box<Sent>),
    Reply(Ticket, Outcome, Option<usize>),
    Crash(usize, Crash),
    Restart(usize),
    Nemesis,
    Operator,
}

/// Returns the node that hosts a replica.
pub(crate) fn node_of(replica: u64) -> usize {
    ReplicaId(replica).node().0 as usize - 1
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub(crate) fn group_uid(group: usize) -> GroupUid {
    GroupUid(GroupUid::FIRST_PARTITION.0 + group as u64)
}

pub(crate) fn group_index(group: GroupUid) -> usize {
    (group.0 - GroupUid::FIRST_PARTITION.0) as usize
}

impl World {
    pub(crate) fn new(plan: Plan, trace: Trace, mutant: Option<Mutant>) -> World {
        let mut world = World {
            rng: Rng::new(plan.seed),
            now: 0,
            queue: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
            scheduled: 0,
            nodes: Vec::new(),
            network: Network::new(plan.profile),
            clients: Clients::default(),
            histories: Vec::new(),
            assignments: Vec::new(),
            maintenance: Vec::new(),
            incomplete: Vec::new(),
            targets: BTreeMap::new(),
            trace,
            coverage: Coverage::default(),
            mutant,
            _fault_guard: mutant.and_then(Mutant::inject),
            plan,
        };
        world.bootstrap();
        world
    }

    /// Processes one event, running all checks along the way; a failed check panics.
    pub(crate) fn step(&mut self) {
        let Reverse((at, _, place)) = self.queue.pop().expect("clocks never stop");
        self.now = at;
        self.coverage.steps += 1;
        self.free.push(place);

        match self.events[place].take().expect("an event happens once") {
            Event::Tick(node) => self.tick(node),
            Event::ElectionTimer(node) => elections::on_election_timer(self, node),
            Event::Deliver(group, message) => self.deliver(group, message),
            Event::Synced { node, boot } => self.synced(node, boot),
            Event::Fetched {
                node,
                boot,
                group,
                fetch,
            } => self.fetched(node, boot, group, fetch),
            Event::SnapshotSent {
                node,
                boot,
                group,
                peer,
                has_arrived,
            } => {
                self.with(node, boot, group, |replica| {
                    replica.group_mut().snapshot_sent(peer, has_arrived)
                });
            }
            Event::Unreachable {
                node,
                boot,
                group,
                peer,
            } => {
                self.with(node, boot, group, |replica| {
                    replica.group_mut().report_unreachable(peer)
                });
            }
            Event::AnnounceCommit {
                node,
                boot,
                group,
                index,
            } => self.announce_commit(node, boot, group, index),
            Event::Client(client) => self.step_client(client),
            Event::Produce(sent) => self.produce(*sent),
            Event::Reply(ticket, answer, leader) => {
                let nodes = self.nodes.len();
                let rng = &mut self.rng;
                let coverage = &mut self.coverage;
                self.clients
                    .on_response(ticket, answer, leader, nodes, rng, coverage);
            }
            Event::Crash(node, how) => nemesis::crash_temporarily(self, node, how),
            Event::Restart(node) => self.restart(node),
            Event::Nemesis => nemesis::inject_fault(self),
            Event::Operator => nemesis::step_operator(self),
        }
    }

    /// Processes events until the given time.
    pub(crate) fn run_until(&mut self, time: u64) {
        while self
            .queue
            .peek()
            .is_some_and(|Reverse((at, ..))| *at <= time)
        {
            self.step();
        }
        self.now = time;
    }

    pub(crate) fn after(&mut self, delay_us: u64, event: Event) {
        self.at(self.now + delay_us, event);
    }

    pub(crate) fn at(&mut self, time: u64, event: Event) {
        let place = match self.free.pop() {
            Some(place) => {
                self.events[place] = Some(event);
                place
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };
        self.scheduled += 1;
        self.queue.push(Reverse((time, self.scheduled, place)));
    }

    /// Runs `act` on a replica, then executes all resulting actions.
    pub(crate) fn with<T>(
        &mut self,
        node: usize,
        boot: u64,
        group: usize,
        act: impl FnOnce(&mut Machine) -> T,
    ) -> Option<T> {
        if !self.nodes[node].is_up || self.nodes[node].boot != boot {
            return None;
        }

        let hosted = self.nodes[node].hosted.get_mut(&group)?;
        let result = act(&mut hosted.replica);
        self.settle(node, group);
        Some(result)
    }

    /// The same, in the node's current incarnation.
    pub(crate) fn with_now<T>(
        &mut self,
        node: usize,
        group: usize,
        act: impl FnOnce(&mut Machine) -> T,
    ) -> Option<T> {
        self.with(node, self.nodes[node].boot, group, act)
    }

    /// The same, on the replica's Raft group.
    pub(crate) fn with_raft<T>(
        &mut self,
        node: usize,
        group: usize,
        act: impl FnOnce(&mut RaftGroup) -> T,
    ) -> Option<T> {
        self.with_now(node, group, |replica| act(replica.group_mut()))
    }

    pub(crate) fn crash(&mut self, node: usize, how: Crash) {
        let rng = &mut self.rng;
        let coverage = &mut self.coverage;
        match how {
            Crash::Kill => coverage.kills += 1,
            Crash::PowerCut => coverage.power_cuts += 1,
        }

        self.trace
            .step("crash", [node as u64, how as u64, self.now, 0]);
        let node = &mut self.nodes[node];
        node.disk.crash(how, rng, coverage);
        node.hosted.clear();
        if std::mem::take(&mut node.is_up) {
            node.crashed_at = self.now;
        }
    }

    pub(crate) fn restart(&mut self, node: usize) {
        if self.nodes[node].is_up {
            return;
        }

        self.coverage.restarts += 1;
        self.trace.step("restart", [node as u64, self.now, 0, 0]);
        let mutant = self.mutant;
        self.nodes[node].is_up = true;
        self.nodes[node].boot += 1;
        self.nodes[node].elections = Elections::new(node);

        let restored = self.nodes[node].disk.recover(mutant);
        for (group, (id, restore)) in restored {
            let settings = self.settings(node, group, id);
            let replica = restore.into_machine(&settings);
            self.host(node, group, id, replica);
            self.settle(node, group);
        }

        elections::step_scheduler(self, node, election::Event::Started);
        elections::detect_failures(self, node);
        self.recreate_lost_replicas(node);
    }

    /// Recreates initial replicas whose creation did not reach the disk, as the catalog would.
    fn recreate_lost_replicas(&mut self, node: usize) {
        let is_initial_voter = node < self.plan.voters;
        if !is_initial_voter {
            return;
        }

        for group in 0..self.plan.groups {
            let here = &self.nodes[node];
            if here.hosted.contains_key(&group) || here.left.contains(&group) {
                continue;
            }
            self.coverage.creations_lost += 1;
            self.create(node, group, self.plan.initial_voters());
            if self.mutant == Some(Mutant::InitialLeaderTwice) {
                elections::step_group_election(
                    self,
                    node,
                    group,
                    GroupEvent::CreatedAsInitialLeader,
                );
            }
        }
    }

    /// Creates a replica of a group on a node that has none.
    pub(crate) fn create(&mut self, node: usize, group: usize, voters: Vec<u64>) -> u64 {
        let joins = u64::from(voters.is_empty());
        self.coverage.replicas_joined += joins;
        self.nodes[node].incarnations += joins;
        let id = self.nodes[node].incarnations << 32 | node_id(node).0;
        let record = Record {
            group,
            replica: id,
            payload: Payload::Create(voters.clone()),
        };
        let restore = Recovering::created(group, voters);
        self.write(node, [record], None);

        let replica = restore.into_machine(&self.settings(node, group, id));
        self.host(node, group, id, replica);
        elections::step_group_election(self, node, group, GroupEvent::Created);
        id
    }

    pub(crate) fn destroy(&mut self, node: usize, group: usize) {
        let hosted = self.nodes[node].hosted.remove(&group);
        let replica = hosted.expect("only what is hosted is destroyed").id;
        self.nodes[node].left.insert(group);
        elections::step_scheduler(self, node, election::Event::Destroyed(group_uid(group)));
        self.coverage.replicas_destroyed += 1;
        self.trace
            .step("destroy", [node as u64, group as u64, replica, 0]);

        self.write(
            node,
            [Record {
                group,
                replica,
                payload: Payload::Destroy,
            }],
            None,
        );
    }

    pub(crate) fn write(
        &mut self,
        node: usize,
        records: impl IntoIterator<Item = Record>,
        completion: Option<Completion>,
    ) {
        self.nodes[node].disk.submit(records, completion);
        self.start_write(node);
    }

    pub(crate) fn start_write(&mut self, node: usize) {
        let (low, high) = self.plan.sync_us;
        let latency = self.rng.within(low, high);
        let Node { disk, boot, .. } = &mut self.nodes[node];
        let begins = self.now.max(disk.full_until);
        if disk.start() {
            let ends = (begins + latency + disk.slow_us).max(disk.stalled_until);
            let boot = *boot;
            self.at(ends, Event::Synced { node, boot });
        }
    }

    /// Trims a replica's log on its own disk.
    pub(crate) fn trim(&mut self, node: usize, group: usize, index: u64) {
        let Some(hosted) = self.nodes[node].hosted.get(&group) else {
            return;
        };
        let group_state = hosted.replica.group();
        if index <= group_state.trim().index || index > group_state.trimmable() {
            return;
        }

        let covered = self.nodes[node]
            .disk
            .applied_in_checkpoint(group, hosted.id);
        if group == STATE_GROUP && index > covered {
            return;
        }

        let term = group_state.term_of(index).expect("a kept entry has a term");
        let trim = chronik_core::raft::Trim { index, term };
        let replica = hosted.id;
        let offset = self.histories[group].end_offset(index);
        self.trace
            .step("trim", [node as u64, group as u64, index, 0]);

        let completion = Completion::Trimmed {
            group,
            replica,
            trim,
            offset,
        };

        let payload = Payload::Trim(trim, offset);
        self.write(
            node,
            [Record {
                group,
                replica,
                payload,
            }],
            Some(completion),
        );
    }

    pub(crate) fn checkpoint(&mut self, node: usize) {
        if !self.nodes[node].disk.is_cut() {
            return;
        }
        let hosted = self.nodes[node].hosted.iter();
        let states = hosted
            .map(|(group, hosted)| (*group, hosted.id, hosted.replica.encode()))
            .collect();
        self.nodes[node].disk.begin_checkpoint(states);
        self.start_write(node);
    }

    /// Requests a linearizable read: it must see everything that is committed now.
    pub(crate) fn read(&mut self, node: usize, group: usize) {
        let floor = self.histories[group].committed();
        let Some(hosted) = self.nodes[node].hosted.get_mut(&group) else {
            return;
        };
        let round = hosted.replica.group_mut().read_index();
        hosted.reads.push_back((round, floor));
        self.settle(node, group);
    }

    /// Returns the node that considers itself the group's leader.
    pub(crate) fn leader(&self, group: usize) -> Option<usize> {
        let leads = |node: &&Node| {
            let hosted = node.hosted.get(&group);
            hosted.is_some_and(|hosted| hosted.replica.group().check_can_propose().is_ok())
        };
        let newest = self
            .nodes
            .iter()
            .filter(leads)
            .max_by_key(|node| node.hosted[&group].replica.group().term())?;
        self.nodes
            .iter()
            .position(|node| std::ptr::eq(node, newest))
    }

    fn bootstrap(&mut self) {
        for node in 0..self.plan.nodes {
            self.nodes.push(Node {
                is_up: true,
                crashed_at: 0,
                boot: 1,
                tick_us: self.plan.tick_us,
                disk: Disk::new(self.plan.frames_per_segment),
                elections: Elections::new(node),
                throttle: Throttle::default(),
                hosted: BTreeMap::new(),
                incarnations: 0,
                left: BTreeSet::new(),
            });
            let first = self.rng.within(1, self.plan.tick_us);
            self.at(first, Event::Tick(node));
        }

        (0..self.plan.nodes).for_each(|node| elections::detect_failures(self, node));
        if self.plan.has_initial_leaders && self.plan.has_faults {
            nemesis::schedule_initial_leader_crash(self);
        }

        let voters = self.plan.initial_voters();
        for group in 0..self.plan.groups {
            self.histories
                .push(History::new(voters.clone(), group == STATE_GROUP));
            let mut assignment: Vec<NodeId> = (0..self.plan.voters).map(node_id).collect();
            assignment.rotate_left(self.plan.initial_leader(group));
            self.assignments.push(assignment);
            for node in 0..self.plan.voters {
                self.create(node, group, voters.clone());
            }
            if self.plan.has_initial_leaders {
                let node = self.plan.initial_leader(group);
                elections::step_group_election(
                    self,
                    node,
                    group,
                    GroupEvent::CreatedAsInitialLeader,
                );
            }
        }

        nemesis::start_clients(self);
        if self.plan.has_faults {
            self.after(50_000, Event::Nemesis);
            self.after(60_000, Event::Operator);
        }
    }

    fn host(&mut self, node: usize, group: usize, id: u64, mut replica: Machine) {
        if self.plan.has_scheduler {
            replica.group_mut().defer_campaigns();
        }
        let hosted = HostedReplica {
            id,
            term: replica.group().term(),
            seen_commit: replica.group().trim().index,
            members: replica.group().members(),
            members_before: Vec::new(),
            high_watermark: replica.log().map_or(0, Log::high_watermark),
            replica,
            reads: VecDeque::new(),
            is_announce_scheduled: false,
        };
        self.nodes[node].hosted.insert(group, hosted);
    }

    fn settings(&self, node: usize, group: usize, replica: u64) -> Settings {
        let nodes = self.plan.nodes as u64;
        let rank = (node as u64 + self.plan.seed + group as u64) % nodes;
        Settings {
            uid: group_uid(group),
            replica,
            boot: self.nodes[node].boot,
            election_ticks: 10 + 3 * rank as usize,
            heartbeat_ticks: 3,
            applies_entries: group == STATE_GROUP,
            lag: Lag {
                max_ticks: 30,
                rejoin_ticks: 10,
            },
        }
    }

    fn tick(&mut self, node: usize) {
        let period = self.nodes[node].tick_us;
        self.after(period, Event::Tick(node));
        self.trace.step("tick", [node as u64, self.now, 0, 0]);
        if !self.nodes[node].is_up {
            return;
        }

        for group in 0..self.plan.groups {
            self.with_raft(node, group, RaftGroup::tick);
            let hosted = self.nodes[node].hosted.get(&group);
            if hosted.is_some_and(|hosted| hosted.replica.group().is_timed_out()) {
                elections::step_group_election(self, node, group, GroupEvent::TimedOut);
            }
            let now_ms = self.now / 1000;
            while self.nodes[node].throttle.is_open(now_ms) && self.release_throttled(node, group) {
            }
        }

        elections::tick_elections(self, node);
    }

    /// Sends the longest-waiting message to a throttled learner; returns whether there was one.
    pub(crate) fn release_throttled(&mut self, node: usize, group: usize) -> bool {
        let Node {
            hosted, throttle, ..
        } = &mut self.nodes[node];
        let hosted = hosted.get_mut(&group);
        let Some(message) =
            hosted.and_then(|hosted| hosted.replica.group_mut().release_throttled())
        else {
            return false;
        };

        throttle.spend(payload_bytes(&message));
        self.coverage.catch_ups_released += 1;
        self.trace
            .step("release", [node as u64, group as u64, message.to, self.now]);
        self.send(node, group, message);
        true
    }

    fn deliver(&mut self, group: usize, message: Message) {
        let node = node_of(message.to);
        let described = [
            message.get_msg_type() as u64,
            message.from,
            message.to,
            message.index,
        ];
        self.trace.step("deliver", described);

        let addressed = self.nodes[node].hosted.get(&group);
        let Some(hosted) = addressed.filter(|hosted| hosted.id == message.to) else {
            return;
        };

        let is_stale_candidate = hosted.replica.group().is_stale_candidate(&message);
        if is_vote_request(message.get_msg_type()) {
            elections::step_group_election(self, node, group, GroupEvent::VoteRequested);
        }

        self.with_now(node, group, |replica| replica.step(message));
        if is_stale_candidate {
            self.coverage.stale_candidates += 1;
            elections::step_group_election(self, node, group, GroupEvent::StaleCandidate);
        }
    }

    fn synced(&mut self, node: usize, boot: u64) {
        if self.nodes[node].boot != boot || !self.nodes[node].is_up {
            return;
        }
        let stalled_until = self.nodes[node].disk.stalled_until;
        if stalled_until > self.now {
            self.at(stalled_until, Event::Synced { node, boot });
            return;
        }

        self.trace.step("synced", [node as u64, self.now, 0, 0]);
        let completions = self.nodes[node]
            .disk
            .synced(self.mutant, &mut self.coverage);
        for completion in completions {
            self.on_completion(node, completion);
        }

        self.start_write(node);
    }

    fn fetched(&mut self, node: usize, boot: u64, group: usize, fetch: Fetch) {
        let max_entries = self.rng.within(1, 40) as usize;
        let Some(rows) = self.nodes[node].disk.rows.get(&group) else {
            return;
        };
        let entries = rows.read(fetch.low, fetch.high, max_entries);
        self.with(node, boot, group, |replica| {
            replica.group_mut().fetched(fetch.id, entries)
        });
    }

    fn step_client(&mut self, client: usize) {
        let nodes = self.nodes.len();
        let rng = &mut self.rng;
        let coverage = &mut self.coverage;
        let sent = self.clients.act(client, self.now, nodes, rng, coverage);
        for sent in sent {
            self.trace
                .step("send", [sent.ticket, sent.target as u64, self.now, 0]);
            if !self.rng.per_mille(self.plan.client_loss) {
                let delay = self.rng.within(300, 3000);
                self.after(delay, Event::Produce(Box::new(sent)));
            }
        }

        let (low, high) = self.plan.client_us;
        let pause = self.rng.within(low, high);
        self.after(pause, Event::Client(client));
    }

    fn produce(&mut self, sent: Sent) {
        let Sent {
            ticket,
            group,
            target,
            header,
            bytes,
            acks,
        } = sent;

        self.trace
            .step("produce", [ticket, target as u64, self.now, 0]);
        let is_full = self.nodes[target].disk.full_until > self.now;
        if is_full || !self.nodes[target].hosted.contains_key(&group) {
            let nowhere = Outcome::NotLeader(Default::default());
            self.after(1000, Event::Reply(ticket, nowhere, None));
            return;
        }

        let voters = self.nodes[target].hosted[&group].members.voters.len();
        let acks = match acks {
            Acks::Leader => Acks::Leader,
            // Clients never require more replicas than exist.
            Acks::All { min_replicas } => {
                let min_replicas = min_replicas.min(voters);
                self.clients.required_replicas.insert(ticket, min_replicas);
                Acks::All { min_replicas }
            }
        };

        self.with_now(target, group, |replica| {
            replica.produce(ticket, header, bytes, acks)
        });
        if let Some(hosted) = self.nodes[target].hosted.get(&group) {
            self.coverage.batches_parked += hosted.replica.parked() as u64;
        }
    }
}
