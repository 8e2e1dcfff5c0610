//! A running node. It carries messages and performs I/O as the server does, and leaves every decision to the core.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use chronik_core::catalog::{Catalog, Command, Ending, Listeners, Node, Origin, Outcome, Proposal};
use chronik_core::deletion::{CatalogState, Timing};
use chronik_core::feature::FeatureLevel;
use chronik_core::ids::{GroupUid, HistoryId, NodeId, ReplicaId};
use chronik_core::membership::fencing::LostEntries;
use chronik_core::membership::hosting::{self, DeletedGroups, NewReplica};
use chronik_core::membership::witness::{Committed, Exchange, Position, Witness};
use chronik_core::membership::{
    self, Assignment, Completion, CompletionReport, Confirmation, Leader,
};
use chronik_core::plan::growth;
use chronik_core::plan::membership::Step;
use chronik_core::raft::{Lag, RaftAction, RaftGroup, Settings, eraftpb};
use chronik_core::security::Founding;

use super::disk::{Directory, Log, Ready, Record, Write};
use super::history::History;
use super::network::{Message, Network};
use super::{Bug, TICK, all_nodes};

/// How long a starting node waits for its peers.
const PEER_WAIT: Duration = Duration::from_secs(2);
const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);
const TICKS_PER_RECONCILIATION: u64 = 3;

/// What a process can reach outside itself.
pub(super) struct Io<'a> {
    pub(super) now: Duration,
    pub(super) network: &'a mut Network,
    pub(super) history: &'a mut History,
    pub(super) bug: Option<Bug>,
}

pub(super) struct Process {
    pub(super) me: ReplicaId,
    boot: u64,
    founders: Vec<ReplicaId>,
    pub(super) replicas: BTreeMap<GroupUid, Replica>,
    pub(super) catalog: Catalog,
    applied: u64,
    confirmation: Confirmation<Duration>,
    pub(super) witness: Witness<Duration>,
    /// The position that each peer was told last.
    told: BTreeMap<NodeId, u64>,
    /// When each peer last responded to a heartbeat.
    seen_at: BTreeMap<NodeId, Duration>,
    /// The latest term in which each group is known to have had a leader.
    known_terms: BTreeMap<GroupUid, u64>,
    pub(super) lost_entries: Option<LostEntries>,
    /// When it started or woke up.
    pub(super) returned_at: Duration,
    /// The log with all writes, durable or not.
    pub(super) written: Log,
    pub(super) unsynced: Vec<Write>,
    touched: BTreeSet<GroupUid>,
    ticks: u64,
}

pub(super) struct Replica {
    pub(super) raft: RaftGroup,
    pub(super) assignment: Assignment,
    completion: Completion,
    leader_since: Duration,
    /// The entries up to here have been compared with the history.
    checked: u64,
}

impl Process {
    /// Starts from a directory that has been admitted and has a log.
    pub(super) fn start(
        node: NodeId,
        directory: &Directory,
        boot: u64,
        io: &mut Io<'_>,
    ) -> Process {
        let log = directory.log.clone().expect("the directory has a log");
        let start = Position {
            incarnation: directory.incarnation,
            lsn: log.lsn,
        };
        let wait = if log.lsn == 0 { None } else { Some(PEER_WAIT) };

        let mut process = Process {
            me: ReplicaId::new(node, directory.incarnation),
            boot,
            founders: directory.founders.clone(),
            replicas: BTreeMap::new(),
            catalog: Catalog::default(),
            applied: 0,
            confirmation: Confirmation::default(),
            witness: Witness::new(start, directory.memory.clone(), wait, io.now),
            told: BTreeMap::new(),
            seen_at: BTreeMap::new(),
            known_terms: BTreeMap::new(),
            lost_entries: None,
            returned_at: io.now,
            written: log,
            unsynced: Vec::new(),
            touched: BTreeSet::new(),
            ticks: 0,
        };

        for group in Vec::from_iter(process.written.replicas.keys().copied()) {
            process.load_replica(group, io);
        }
        if !process.replicas.contains_key(&GroupUid::META) {
            let new = NewReplica {
                id: process.me,
                voters: directory.founders.clone(),
            };
            process.create_replica(GroupUid::META, new, io);
        }

        process.flush(io);
        process.match_catalog(io);
        process.flush(io);
        process
    }

    fn node(&self) -> NodeId {
        self.me.node()
    }

    pub(super) fn metadata(&self) -> &RaftGroup {
        &self.replicas[&GroupUid::META].raft
    }

    fn raft_mut(&mut self, group: GroupUid) -> Option<&mut RaftGroup> {
        let replica = self.replicas.get_mut(&group)?;
        self.touched.insert(group);
        Some(&mut replica.raft)
    }

    fn catalog_state(&self) -> CatalogState<Duration> {
        self.confirmation
            .state(self.metadata(), &self.catalog, self.applied)
    }

    /// Whether this node dials a peer, and so takes its messages. A cluster of one node looks for no others.
    fn knows(&self, peer: NodeId) -> bool {
        let catalog = &self.catalog;
        if catalog.ending(peer, catalog.incarnation(peer)) == Some(Ending::Removed) {
            return false;
        }
        !self.metadata().is_sole_voter()
            || catalog.meta_learners().any(|node| node == peer)
            || catalog.meta_voters.contains(&peer)
    }

    pub(super) fn is_alive(&self, node: NodeId, now: Duration) -> bool {
        let seen_at = self.seen_at.get(&node);
        node == self.node() || seen_at.is_some_and(|at| now < *at + FAILURE_TIMEOUT)
    }

    fn send(&self, to: NodeId, message: Message, io: &mut Io<'_>) {
        if self.knows(to) {
            io.network.link(self.node(), to).send(message, io.now);
        }
    }

    fn write(&mut self, group: GroupUid, record: Record) {
        let write = Write { group, record };
        self.written.apply(&write);
        self.unsynced.push(write);
    }

    /// Makes all writes durable.
    pub(super) fn sync(&mut self, log: &mut Log, io: &mut Io<'_>) {
        for write in std::mem::take(&mut self.unsynced) {
            log.apply(&write);
            if let Record::Ready(ready) = &write.record
                && let Some(raft) = self.raft_mut(write.group)
                && raft.replica() == ready.replica.0
            {
                let mut actions = Vec::new();
                raft.persisted(ready.number, &mut actions);
                self.execute(write.group, actions, io);
            }
        }
    }

    pub(super) fn receive(&mut self, from: NodeId, message: Message, lsn: u64, io: &mut Io<'_>) {
        if !self.knows(from) {
            if let Message::PositionsRequest(exchange) = message {
                let exchange = censor(exchange, io.bug);
                self.witness
                    .receive_from_unknown(from, &exchange, &self.catalog);
            }
            return;
        }

        match message {
            Message::Raft(group, message) => self.step(from, group, *message),
            Message::Propose(command) => self.accept_proposal(*command),
            Message::Completed(report) => self.finish_reassignment(report, io),
            Message::PositionsRequest(exchange) => {
                self.receive_positions(from, exchange, io);
                let response = self.witness.compose(from, lsn);
                self.send(from, Message::PositionsResponse(response), io);
            }
            Message::PositionsResponse(exchange) => {
                self.receive_positions(from, exchange, io);
                if self.witness.needs_comparison(from) {
                    let groups = self.replicas.keys().copied();
                    let sole = groups.filter(|group| self.sole_last_index(*group).is_some());
                    self.send(from, Message::CommitsRequest(sole.collect()), io);
                }
            }
            Message::CommitsRequest(groups) => {
                let commits = groups.into_iter().filter_map(|group| self.commit_of(group));
                self.send(from, Message::CommitsResponse(commits.collect()), io);
            }
            Message::CommitsResponse(mut commits) => {
                if matches!(
                    io.bug,
                    Some(Bug::OlderCopyVotes | Bug::SoleVoterUnquestioned)
                ) {
                    commits.clear();
                }
                let groups = self.replicas.keys();
                let last_indexes = BTreeMap::from_iter(
                    groups.filter_map(|group| Some((*group, self.sole_last_index(*group)?))),
                );
                self.witness
                    .compare(from, &commits, &self.catalog, |group| {
                        last_indexes.get(&group).copied()
                    });
            }
        }
    }

    fn receive_positions(&mut self, from: NodeId, exchange: Exchange, io: &Io<'_>) {
        self.witness
            .receive(from, &censor(exchange, io.bug), self.has_recovered());
    }

    fn has_recovered(&self) -> bool {
        let mut replicas = self.replicas.values();
        self.catalog.meta_voters.len() > 1
            && replicas
                .all(|replica| replica.raft.is_caught_up() && replica.raft.leadership().leader != 0)
    }

    fn sole_last_index(&self, group: GroupUid) -> Option<u64> {
        let raft = &self.replicas.get(&group)?.raft;
        raft.is_sole_voter().then(|| raft.last_index())
    }

    fn commit_of(&self, group: GroupUid) -> Option<Committed> {
        let raft = &self.replicas.get(&group)?.raft;
        Some(Committed {
            group,
            replica: ReplicaId(raft.replica()),
            index: raft.committed(),
        })
    }

    fn step(&mut self, from: NodeId, group: GroupUid, message: eraftpb::Message) {
        let Some(replica) = self.replicas.get_mut(&group) else {
            return;
        };
        let sender = ReplicaId(message.from);
        if sender.node() != from
            || !self.witness.accepts_messages_from(from)
            || hosting::is_excluded(sender, &replica.raft, &replica.assignment, &self.catalog)
        {
            return;
        }

        self.touched.insert(group);
        if let Err(reason) = replica.raft.step(message)
            && let Some(lost) = LostEntries::of(group, from, reason)
        {
            self.lost_entries = Some(lost);
        }
    }

    /// Sends a command to the metadata leader, once.
    pub(super) fn propose(&mut self, command: Command, io: &mut Io<'_>) {
        let leader = self.metadata().leadership().leader;
        if leader == self.me.0 {
            self.accept_proposal(command);
        } else if leader != 0 {
            let message = Message::Propose(Box::new(command));
            self.send(ReplicaId(leader).node(), message, io);
        }
    }

    pub(super) fn accept_proposal(&mut self, command: Command) {
        if let Command::RemoveNode(node) = command
            && !membership::may_remove_node(self.metadata(), &self.catalog, self.applied, node)
        {
            return;
        }

        let origin = Origin {
            boot: self.boot,
            number: 0,
        };
        let entry = Proposal { origin, command }.encode();
        let raft = self.raft_mut(GroupUid::META);
        _ = raft
            .expect("a node has the metadata group")
            .propose([entry]);
    }

    fn finish_reassignment(&mut self, report: CompletionReport, io: &Io<'_>) {
        if !self.metadata().is_serving() {
            return;
        }

        let known_term = |group| match io.bug {
            Some(Bug::ReportWithoutProof) => 0,
            _ => self.known_terms.get(&group).copied().unwrap_or(0),
        };
        for command in membership::finish_reassignments(&self.catalog, &[report], known_term) {
            self.accept_proposal(command);
        }
    }

    /// Has each partition that this node leads append a record.
    pub(super) fn produce(&mut self, now: Duration) {
        let timing = Timing::new(TICK, FAILURE_TIMEOUT);
        let is_settled = timing.is_return_settled(self.catalog_state(), self.returned_at, now);
        let record = Bytes::from(format!("{} {now:?}", self.boot));
        for (group, replica) in self.replicas.range_mut(GroupUid::FIRST_PARTITION..) {
            if (is_settled || !replica.raft.is_sole_voter())
                && replica.raft.propose([record.clone()]).is_ok()
            {
                self.touched.insert(*group);
            }
        }
    }

    /// `reachable` has the peers that respond to this node's heartbeats now.
    pub(super) fn tick(&mut self, reachable: &[NodeId], lsn: u64, io: &mut Io<'_>) {
        self.ticks += 1;
        self.tell_positions(reachable, lsn, io);

        for (group, replica) in &mut self.replicas {
            if self.witness.may_lead_alone() || !replica.raft.is_sole_voter() {
                replica.raft.tick();
                self.touched.insert(*group);
            }
        }
        let metadata = self.replicas.get_mut(&GroupUid::META);
        let metadata = metadata.expect("a node has the metadata group");
        self.confirmation.request(&mut metadata.raft, io.now);
        self.flush(io);

        if self.ticks.is_multiple_of(TICKS_PER_RECONCILIATION) {
            self.keep_registered(io);
            for group in Vec::from_iter(self.replicas.keys().copied()) {
                self.reconcile_members(group, io);
            }
        }
    }

    fn tell_positions(&mut self, reachable: &[NodeId], lsn: u64, io: &mut Io<'_>) {
        let me = self.node();
        let peers = Vec::from_iter(all_nodes().filter(|node| *node != me && self.knows(*node)));
        for &peer in &peers {
            if !reachable.contains(&peer) {
                self.told.remove(&peer);
                self.witness.on_unreachable(peer);
                continue;
            }

            self.seen_at.insert(peer, io.now);
            let told = self.told.get(&peer);
            let is_due = told.is_none()
                || self.witness.needs_comparison(peer)
                || (told != Some(&lsn) && self.ticks.is_multiple_of(TICKS_PER_RECONCILIATION));
            if is_due {
                self.told.insert(peer, lsn);
                let request = self.witness.compose(peer, lsn);
                self.send(peer, Message::PositionsRequest(request), io);
            }
        }
        self.witness.update(&peers, self.has_recovered(), io.now);
        let metadata = self.replicas.get(&GroupUid::META);
        if metadata.is_some_and(|replica| replica.raft.is_caught_up()) {
            self.witness.check_strangers(&self.catalog);
        }
    }

    /// The failure detector reports that a peer has a new process.
    pub(super) fn on_peer_restart(&mut self, peer: NodeId) {
        self.told.remove(&peer);
    }

    /// Bootstraps the cluster, registers this node, and lets the metadata log grow with the cluster.
    fn keep_registered(&mut self, io: &mut Io<'_>) {
        let catalog = &self.catalog;
        let registered = catalog.nodes.get(&self.node());
        let command = if catalog.cluster_id.is_empty() {
            if self.founders.is_empty() {
                return;
            }
            Command::Bootstrap {
                cluster_id: "simulated".to_owned(),
                history_id: HistoryId([1; 16]),
                voters: self.founders.iter().map(|voter| voter.node()).collect(),
                seen: Vec::new(),
                feature_level: FeatureLevel::newest(),
                security: Founding::default(),
            }
        } else if registered.is_none_or(|node| node.incarnation != self.me.incarnation()) {
            if catalog.ending(self.node(), self.me.incarnation()).is_some() {
                return;
            }
            Command::RegisterNode(Node {
                id: self.node(),
                incarnation: self.me.incarnation(),
                peer_address: String::new(),
                kafka_host: String::new(),
                kafka_port: 0,
                listeners: Listeners::default(),
                rack: None,
            })
        } else if self.metadata().is_serving()
            && let Some(wanted) =
                growth::plan_voters(catalog, 3, |node| self.is_alive(node, io.now))
        {
            Command::SetMetaVoters {
                present: catalog.meta_voters.clone(),
                wanted,
            }
        } else {
            return;
        };
        self.propose(command, io);
    }

    /// Takes the next step towards the members in the catalog, if this node leads the group.
    fn reconcile_members(&mut self, group: GroupUid, io: &mut Io<'_>) {
        let replica = &self.replicas[&group];
        let leader = Leader {
            raft: &replica.raft,
            assignment: &replica.assignment,
            catalog: &self.catalog,
        };
        let is_alive = |node| self.is_alive(node, io.now);
        if !replica.raft.is_serving() || !leader.is_unsettled(is_alive) {
            return;
        }

        let report = match io.bug {
            Some(Bug::ReportWithoutProof) => report_without_proof(leader),
            _ => replica.completion.report(leader),
        };
        let has_current_catalog = io.bug == Some(Bug::ReportWithoutProof)
            || membership::may_change_members(self.catalog_state(), replica.leader_since);
        let proof_due = replica.completion.due(leader);
        let planned = leader.plan_step(true, is_alive, |_| 0);
        let successor = self.choose_successor(leader, io.now);

        if let Some(report) = report {
            let me = self.node();
            for node in all_nodes().filter(|node| *node != me) {
                self.send(node, Message::Completed(report), io);
            }
            self.finish_reassignment(report, io);
        }
        if !has_current_catalog {
            return;
        }

        self.touched.insert(group);
        let replica = self.replicas.get_mut(&group).expect("it was there above");
        if let Some(reassignment) = proof_due {
            replica.completion.propose(reassignment, &mut replica.raft);
        }
        match planned.map(|planned| planned.step) {
            Some(Step::Propose(changes)) => _ = replica.raft.change_members(&changes),
            Some(Step::TransferLeadership) => {
                if let Some(successor) = successor {
                    _ = replica.raft.transfer_leadership(successor);
                }
            }
            None => {}
        }
    }

    /// Stands in for the election scheduler, which has a simulation of its own.
    fn choose_successor(&self, leader: Leader<'_>, now: Duration) -> Option<u64> {
        let raft = leader.raft;
        let members = raft.members();
        let candidates = raft.peers().into_iter().filter(|peer| {
            peer.replica != raft.replica()
                && members.is_voter(peer.replica)
                && leader.is_available(peer.replica, |node| self.is_alive(node, now))
        });
        let best = candidates.max_by_key(|peer| peer.matched)?;
        Some(best.replica)
    }

    /// Drains the replicas that have something to do.
    pub(super) fn flush(&mut self, io: &mut Io<'_>) {
        while let Some(group) = self.touched.pop_first() {
            let Some(replica) = self.replicas.get_mut(&group) else {
                continue;
            };
            let mut actions = Vec::new();
            replica.raft.drain(&mut actions);
            self.execute(group, actions, io);
            self.check_commits(group, io);
        }
    }

    fn check_commits(&mut self, group: GroupUid, io: &mut Io<'_>) {
        let replica = self.replicas.get_mut(&group).expect("it was just drained");
        let committed = replica.raft.committed();
        if committed > replica.checked {
            let stored = &self.written.replicas[&group];
            let entries = stored.read(replica.checked + 1, committed + 1);
            io.history.on_committed(group, stored.id, entries);
            replica.checked = committed;
        }
    }

    fn execute(&mut self, group: GroupUid, actions: Vec<RaftAction>, io: &mut Io<'_>) {
        for action in actions {
            let replica = self.replicas.get_mut(&group);
            let replica = replica.expect("a replica outlives its actions");
            let id = ReplicaId(replica.raft.replica());
            match action {
                RaftAction::Leadership(leadership) => {
                    replica.leader_since = io.now;
                    if leadership.leader != 0 {
                        self.known_terms.insert(group, leadership.term);
                    }
                    if leadership.leader == id.0 {
                        io.history.on_leader(group, leadership.term, id);
                        io.history.check_leader(&replica.raft);
                    }
                }
                RaftAction::Send(messages) => {
                    for message in messages {
                        self.send_raft_message(group, message, io);
                    }
                }
                RaftAction::Persist(persist) => {
                    let snapshot = persist.install.clone();
                    let ready = Ready {
                        replica: id,
                        number: persist.number,
                        install: persist.install,
                        hard_state: persist.hard_state,
                        entries: persist.entries,
                    };
                    self.write(group, Record::Ready(ready));

                    if let Some(install) = snapshot
                        && group == GroupUid::META
                    {
                        self.catalog = Catalog::decode(&install.state).expect("a catalog");
                        self.applied = install.trim.index;
                        self.match_catalog(io);
                    }
                }
                RaftAction::Members { as_of, members } => {
                    io.history.on_members(group, as_of, members.clone());
                    self.write(group, Record::Members { as_of, members });
                }
                RaftAction::Committed { .. } => {}
                RaftAction::Apply(entries) => {
                    for entry in entries {
                        self.apply(&entry, io);
                    }
                }
                RaftAction::Fetch(fetch) => {
                    let entries = self.written.replicas[&group].read(fetch.low, fetch.high);
                    replica.raft.fetched(fetch.id, entries.to_vec());
                    self.touched.insert(group);
                }
                RaftAction::SnapshotWanted => {
                    if group == GroupUid::META {
                        replica
                            .raft
                            .offer_snapshot(self.applied, self.catalog.encode());
                    } else {
                        let index = replica.raft.trim().index;
                        replica.raft.offer_snapshot(index, Bytes::new());
                    }
                    self.touched.insert(group);
                }
                RaftAction::ReadConfirmed { round, .. } => {
                    if group == GroupUid::META {
                        self.confirmation.on_read_confirmed(round);
                    }
                }
            }
        }
    }

    fn send_raft_message(&mut self, group: GroupUid, message: eraftpb::Message, io: &mut Io<'_>) {
        let to = message.to;
        if message.get_msg_type() == eraftpb::MessageType::MsgSnapshot
            && let Some(raft) = self.raft_mut(group)
        {
            raft.snapshot_sent(to, true);
        }
        let message = Message::Raft(group, Box::new(message));
        self.send(ReplicaId(to).node(), message, io);
    }

    fn apply(&mut self, entry: &eraftpb::Entry, io: &mut Io<'_>) {
        self.applied = entry.index;
        io.history.applied = io.history.applied.max(entry.index);
        let raft = self.raft_mut(GroupUid::META);
        raft.expect("it applies").applied(entry.index);
        if entry.data.is_empty() {
            return;
        }

        let command = Proposal::decode(&entry.data).expect("a proposal").command;
        let directory = match command {
            Command::Admit { directory, .. } => Some(directory),
            _ => None,
        };
        let outcome = self.catalog.apply(command);
        if let Outcome::Admitted { incarnation } = outcome
            && let Some(directory) = directory
        {
            io.history.admissions.insert(directory, incarnation);
        }
        if self.catalog.version > io.history.catalog.version {
            io.history.catalog = self.catalog.clone();
        }
        self.match_catalog(io);
    }

    /// Creates and destroys local replicas as the catalog demands.
    fn match_catalog(&mut self, io: &mut Io<'_>) {
        let deleted = DeletedGroups::of(&self.catalog);
        for group in Vec::from_iter(self.replicas.keys().copied()) {
            if deleted.contains(group) {
                self.destroy_replica(group, io);
            }
        }

        for topic in self.catalog.topics.clone().values() {
            for (number, partition) in topic.partitions.iter().enumerate() {
                let group = partition.group;
                if let Some(replica) = self.replicas.get(&group)
                    && hosting::is_removed(ReplicaId(replica.raft.replica()), partition)
                {
                    self.destroy_replica(group, io);
                }
                if !self.replicas.contains_key(&group)
                    && let Some(new) = hosting::plan_replica(self.me, partition, false)
                {
                    self.create_replica(group, new, io);
                }
                if let Some(replica) = self.replicas.get_mut(&group) {
                    replica.assignment.update(topic, number);
                }
            }
        }
    }

    fn create_replica(&mut self, group: GroupUid, new: NewReplica, io: &mut Io<'_>) {
        io.history.on_created(group, &new.voters);
        self.write(group, Record::Create(new));
        self.load_replica(group, io);
    }

    fn load_replica(&mut self, group: GroupUid, io: &Io<'_>) {
        let found = &self.written.replicas[&group];
        let settings = Settings {
            uid: group,
            replica: found.id.0,
            boot: self.boot,
            // The order in which the nodes time out differs from group to group.
            election_ticks: 6 + ((self.node().0 + group.0) % 5) as usize,
            heartbeat_ticks: 2,
            applies_entries: group == GroupUid::META,
            lag: Lag {
                max_ticks: 20,
                rejoin_ticks: 4,
            },
        };
        if group == GroupUid::META {
            self.applied = found.stored.trim.index;
            if let Some(state) = &found.state {
                self.catalog = Catalog::decode(state).expect("a catalog");
            }
        }

        let mut raft = RaftGroup::new(&settings, found.stored.clone());
        raft.read_index();
        let replica = Replica {
            raft,
            assignment: Assignment::default(),
            completion: Completion::default(),
            leader_since: io.now,
            checked: found.stored.trim.index,
        };
        self.replicas.insert(group, replica);
        self.touched.insert(group);
    }

    /// The commit index of the metadata log is written first, so that no restart finds an older catalog than the one that
    /// has destroyed the replica.
    fn destroy_replica(&mut self, group: GroupUid, io: &mut Io<'_>) {
        let replica = self.replicas.remove(&group).expect("a local replica");
        io.history
            .on_destroyed(group, ReplicaId(replica.raft.replica()));
        self.write(
            GroupUid::META,
            Record::HardState(self.metadata().hard_state()),
        );
        self.write(group, Record::Destroy);
    }
}

/// The injected bugs that ignore what a peer has heard.
fn censor(exchange: Exchange, bug: Option<Bug>) -> Exchange {
    match bug {
        Some(Bug::OlderCopyVotes | Bug::EmptyLogVotes) => Exchange {
            yours: Vec::new(),
            ..exchange
        },
        _ => exchange,
    }
}

/// The injected bug of a leader that believes what it sees.
fn report_without_proof(leader: Leader<'_>) -> Option<CompletionReport> {
    let reassignment = leader.assignment.reassignment()?;
    leader.has_target_members().then(|| CompletionReport {
        group: leader.raft.uid(),
        term: leader.raft.term(),
        reassignment,
    })
}
