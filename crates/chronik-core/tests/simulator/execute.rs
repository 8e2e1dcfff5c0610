//! Executes the replicas' actions in order, and checks every guarantee at the moment it is given.

use chronik_core::election::GroupEvent;
use chronik_core::ids::{NodeId, ReplicaId};
use chronik_core::partition::{Action, Log, Outcome};
use chronik_core::raft::eraftpb::{Message, MessageType};
use chronik_core::raft::{Leadership, Persist, RaftAction, is_vote_request};

use crate::clients::Ticket;
use crate::elections;

use crate::disk::{Completion, Payload, Record};
use crate::machine::{Machine, STATE_GROUP};
use crate::nemesis::{self, OPERATOR};
use crate::world::{Event, World, node_of};

/// How long the server waits for a proposal to carry the commit index.
const ANNOUNCE_AFTER_US: u64 = 5_000;

impl World {
    /// Executes all actions that result from a replica's inputs.
    pub(crate) fn settle(&mut self, node: usize, group: usize) {
        let Some(hosted) = self.nodes[node].hosted.get_mut(&group) else {
            return;
        };
        let mut actions = Vec::new();
        hosted.replica.drain(&mut actions);
        self.coverage.catch_ups_throttled +=
            u64::from(hosted.replica.group().has_throttled_messages());
        self.execute(node, group, actions);
        self.evict(node, group);
        self.schedule_commit_announcement(node, group);
    }

    /// Schedules sending the commit index to followers, in case no proposal carries it in time.
    fn schedule_commit_announcement(&mut self, node: usize, group: usize) {
        let boot = self.nodes[node].boot;
        let Some(hosted) = self.nodes[node].hosted.get_mut(&group) else {
            return;
        };

        if !hosted.is_announce_scheduled
            && let Some(index) = hosted.replica.group().unannounced_commit()
        {
            hosted.is_announce_scheduled = true;
            let event = Event::AnnounceCommit {
                node,
                boot,
                group,
                index,
            };
            self.after(ANNOUNCE_AFTER_US, event);
        }
    }

    pub(crate) fn announce_commit(&mut self, node: usize, boot: u64, group: usize, index: u64) {
        if self.nodes[node].boot == boot
            && let Some(hosted) = self.nodes[node].hosted.get_mut(&group)
        {
            hosted.is_announce_scheduled = false;
        }
        self.with(node, boot, group, |replica| {
            replica.group_mut().announce_commit(index)
        });
    }

    pub(crate) fn on_completion(&mut self, node: usize, completion: Completion) {
        let (group, id) = match completion {
            Completion::Ready { group, replica, .. }
            | Completion::Trimmed { group, replica, .. } => (group, replica),
        };
        let hosted = self.nodes[node].hosted.get_mut(&group);
        let Some(hosted) = hosted.filter(|hosted| hosted.id == id) else {
            return;
        };

        let mut actions = Vec::new();
        match completion {
            Completion::Ready { number, .. } => hosted.replica.persisted(number, &mut actions),
            Completion::Trimmed { trim, offset, .. } => {
                if trim.index > hosted.replica.group().trim().index {
                    self.coverage.trims += 1;
                    hosted.replica.trimmed(trim, offset);
                }
            }
        }

        self.execute(node, group, actions);
        self.settle(node, group);
    }

    fn execute(&mut self, node: usize, group: usize, actions: Vec<Action<Ticket>>) {
        let mut answers = Vec::new();
        for action in actions {
            match action {
                Action::Raft(action) => self.execute_group(node, group, action),
                Action::Respond(ticket, answer) => answers.push((ticket, answer)),
                Action::HighWatermark(offset) => self.high_watermark(node, group, offset),
                Action::LogStart(_) => self.coverage.log_starts_advanced += 1,
                Action::Erase(_) | Action::Enlist(..) => {}
            }
        }

        self.check_commit(node, group);
        for (ticket, answer) in answers {
            self.answer(node, group, ticket, answer);
        }
    }

    fn execute_group(&mut self, node: usize, group: usize, action: RaftAction) {
        match action {
            RaftAction::Leadership(leadership) => self.leadership(node, group, leadership),
            RaftAction::Send(messages) => {
                for message in messages {
                    self.check_message_is_durable(node, group, &message);
                    if is_vote_request(message.get_msg_type()) {
                        self.histories[group].campaigns(message.from);
                    }
                    self.send(node, group, message);
                }
            }
            RaftAction::Persist(persist) => self.persist(node, group, persist),
            RaftAction::Members { as_of, members } => {
                self.trace
                    .step("members", [node as u64, group as u64, as_of, 0]);
                self.trace
                    .output(|| describe_members(node, as_of, &members));
                self.coverage.member_changes += 1;
                self.coverage.joint_states += u64::from(members.is_joint());
                self.histories[group].members_changed(as_of, &members);
                self.update_assignment(group);

                let hosted = self.nodes[node].hosted.get_mut(&group);
                let hosted = hosted.expect("only hosted replicas emit actions");
                let before = std::mem::replace(&mut hosted.members, members.clone());
                hosted.members_before.push(before);

                let replica = hosted.id;
                let payload = Payload::Members(as_of, members);
                self.write(
                    node,
                    [Record {
                        group,
                        replica,
                        payload,
                    }],
                    None,
                );
            }
            RaftAction::Fetch(fetch) => {
                self.coverage.fetches += 1;
                let boot = self.nodes[node].boot;
                let delay = self.rng.within(100, 4000);
                self.after(
                    delay,
                    Event::Fetched {
                        node,
                        boot,
                        group,
                        fetch,
                    },
                );
            }
            RaftAction::ReadConfirmed { round, index } => {
                self.read_confirmed(node, group, round, index)
            }
            RaftAction::Committed { .. } | RaftAction::Apply(_) | RaftAction::SnapshotWanted => {
                unreachable!("the replica keeps these for itself")
            }
        }
    }

    /// Makes the assignment follow the committed voters; those that remain keep their order.
    fn update_assignment(&mut self, group: usize) {
        let voters = self.histories[group].members.1.voters.iter();
        let mut nodes: Vec<NodeId> = voters.map(|voter| ReplicaId(*voter).node()).collect();
        let previous = &self.assignments[group];
        nodes.sort_by_key(|node| {
            previous
                .iter()
                .position(|other| other == node)
                .unwrap_or(usize::MAX)
        });
        self.assignments[group] = nodes;
        for node in 0..self.nodes.len() {
            elections::step_group_election(self, node, group, GroupEvent::Assigned);
        }
    }

    fn leadership(&mut self, node: usize, group: usize, leadership: Leadership) {
        let Leadership { term, leader } = leadership;
        self.trace
            .step("leadership", [node as u64, group as u64, term, leader]);
        let hosted = self.nodes[node].hosted.get_mut(&group);
        let hosted = hosted.expect("only hosted replicas emit actions");
        let is_new_term = std::mem::replace(&mut hosted.term, term) < term;
        let is_local = leader == hosted.id;
        let event = match leader {
            0 => GroupEvent::LeaderUnknown { is_new_term },
            _ => GroupEvent::LeaderElected(ReplicaId(leader).node()),
        };
        elections::step_group_election(self, node, group, event);
        if !is_local {
            return;
        }

        self.coverage.elections += 1;
        self.trace
            .output(|| format!("{} leads in term {term}", node + 1));
        let rows = &self.nodes[node].disk.rows[&group];
        let last_index = rows.last_index();
        self.histories[group].leads(term, leader, last_index, |index| rows.term(index));
    }

    fn persist(&mut self, node: usize, group: usize, persist: Persist) {
        let replica = self.nodes[node].hosted[&group].id;
        let Persist {
            number,
            install,
            hard_state,
            entries,
        } = persist;

        let first = entries.first().map_or(0, |entry| entry.index);
        self.trace.step(
            "persist",
            [node as u64, number, first, entries.len() as u64],
        );

        let mut records = Vec::with_capacity(entries.len() + 2);
        let mut record = |payload| {
            records.push(Record {
                group,
                replica,
                payload,
            })
        };

        if let Some(install) = install {
            nemesis::maybe_crash_soon(self, node);
            self.coverage.snapshots_installed += 1;
            self.coverage.states_installed += u64::from(group == STATE_GROUP);
            let trim = install.trim;
            let hosted = self.nodes[node].hosted.get_mut(&group);
            let hosted = hosted.expect("only hosted replicas emit actions");
            let own = hosted.replica.snapshot();
            assert!(
                own.is_none(),
                "no snapshot is taken while one is being installed"
            );
            hosted.members = install.members.clone();
            self.trace
                .output(|| format!("{} installs a snapshot at {}", node + 1, trim.index));
            record(Payload::Install(install));
        }

        let last = self.nodes[node].disk.rows[&group].last_index();
        if first != 0 && first <= last {
            self.coverage.truncations += 1;
            self.trace
                .output(|| format!("{} replaces its entries from {first} on", node + 1));
        }

        if let Some(hard_state) = hard_state {
            record(Payload::HardState(hard_state));
        }
        for entry in entries {
            record(Payload::Entry(entry));
        }

        self.check_appended(node, group, &records);
        let completion = Completion::Ready {
            group,
            replica,
            number,
        };
        self.write(node, records, Some(completion));
    }

    fn check_appended(&mut self, node: usize, group: usize, records: &[Record]) {
        let rows = &self.nodes[node].disk.rows[&group];
        let mut previous = None;
        for record in records {
            match &record.payload {
                Payload::Install(install) => previous = Some(install.trim.term),
                Payload::Entry(entry) => {
                    let term = previous.or_else(|| rows.term(entry.index - 1));
                    self.histories[group].appended(entry, term.expect("a log has no gap"));
                    previous = Some(entry.term);
                }
                _ => {}
            }
        }
    }

    /// Checks that what an outgoing message claims is already durable.
    fn check_message_is_durable(&mut self, node: usize, group: usize, message: &Message) {
        let disk = &self.nodes[node].disk;
        let rows = &disk.rows[&group];
        let term = self.nodes[node].hosted[&group].replica.group().term();
        match message.get_msg_type() {
            // A response from an earlier term may refer to entries that have since been replaced.
            MessageType::MsgAppendResponse if !message.reject && message.term == term => {
                assert!(
                    disk.is_durable_to(group, message.index),
                    "acknowledged is durable: {} acknowledges entry {} too early",
                    message.from,
                    message.index
                );
            }
            MessageType::MsgRequestVoteResponse if !message.reject => {
                let stored_vote = (rows.hard_state.term, rows.hard_state.vote);
                assert!(
                    stored_vote == (message.term, message.to) || stored_vote.0 > message.term,
                    "a vote is durable: {} votes for {} in term {}",
                    message.from,
                    message.to,
                    message.term
                );
                self.histories[group].voted(message.from, message.term, message.to);
            }
            MessageType::MsgRequestVote => {
                let stored_vote = (rows.hard_state.term, rows.hard_state.vote);
                assert!(
                    stored_vote == (message.term, message.from) || stored_vote.0 > message.term,
                    "a vote is durable: {} campaigns in term {}",
                    message.from,
                    message.term
                );
                self.histories[group].voted(message.from, message.term, message.from);
            }
            _ => {}
        }
    }

    pub(crate) fn send(&mut self, node: usize, group: usize, message: Message) {
        let link = (node, node_of(message.to));
        let rng = &mut self.rng;
        let coverage = &mut self.coverage;
        let arrivals = self.network.send(self.now, link, &message, rng, coverage);
        let boot = self.nodes[node].boot;
        let peer = message.to;
        if message.get_msg_type() == MessageType::MsgSnapshot {
            self.coverage.snapshots_sent += 1;
            let has_arrived = !arrivals.is_empty();
            let delay = self.rng.within(2000, 20_000);
            let report = Event::SnapshotSent {
                node,
                boot,
                group,
                peer,
                has_arrived,
            };
            self.after(delay, report);
        } else if arrivals.is_empty() && self.rng.per_mille(200) {
            self.after(
                1000,
                Event::Unreachable {
                    node,
                    boot,
                    group,
                    peer,
                },
            );
        }

        let Some((last, others)) = arrivals.split_last() else {
            return;
        };

        for at in others {
            self.at(*at, Event::Deliver(group, message.clone()));
        }
        self.at(*last, Event::Deliver(group, message));
    }

    fn high_watermark(&mut self, node: usize, group: usize, offset: i64) {
        let hosted = self.nodes[node].hosted.get_mut(&group);
        let hosted = hosted.expect("only hosted replicas emit actions");
        assert!(
            offset >= hosted.high_watermark,
            "the high watermark never decreases"
        );
        hosted.high_watermark = offset;
    }

    fn check_commit(&mut self, node: usize, group: usize) {
        let node_state = &mut self.nodes[node];
        let Some(hosted) = node_state.hosted.get_mut(&group) else {
            return;
        };

        let rows = &node_state.disk.rows[&group];
        assert_eq!(
            rows.last_index(),
            hosted.replica.group().stored_last_index(),
            "what Raft accepted was written"
        );

        let committed = hosted.replica.group().committed();
        if committed == hosted.seen_commit {
            return;
        }

        let history = &mut self.histories[group];
        let term = hosted.replica.group().term();
        let mut new = Vec::new();
        for index in hosted.seen_commit + 1..=committed {
            let Some(entry) = rows.entry(index) else {
                assert!(
                    index <= rows.trim.index && index <= history.committed(),
                    "replica {} knows entry {index} to be committed and does not have it",
                    hosted.id
                );
                continue;
            };
            if history.commits(entry, term) {
                new.push((index, entry.term));
            }
        }

        hosted.seen_commit = committed;
        if let Machine::State(state) = &mut hosted.replica {
            let newly_applied = std::mem::take(&mut state.newly_applied);
            newly_applied
                .into_iter()
                .for_each(|(index, state)| history.applied(index, state));
        }

        assert_eq!(
            hosted.replica.log().map_or(0, Log::high_watermark),
            history.end_offset(committed),
            "offsets are the same everywhere: replica {} at entry {committed}",
            hosted.id
        );

        self.trace
            .output(|| format!("{} commits {committed}", node + 1));
        self.check_durable(node, group, &new);
    }

    /// Checks against the disks themselves that newly committed entries are durable on a majority.
    fn check_durable(&mut self, node: usize, group: usize, new: &[(u64, u64)]) {
        for &(index, term) in new {
            self.coverage.commits += 1;
            self.trace.step("commit", [group as u64, index, term, 0]);
            let holds = |replica: u64| {
                let disk = &self.nodes[node_of(replica)].disk;
                disk.holds(group, replica, index, term)
            };
            // A membership change committed in the same step applies to the entries after it.
            let hosted = &self.nodes[node].hosted[&group];
            let mut members = hosted.members_before.iter().chain([&hosted.members]);
            assert!(
                members.any(|members| members.is_majority(holds)),
                "acknowledged is durable: entry {index} is not on the disks of a majority"
            );
        }

        let hosted = self.nodes[node].hosted.get_mut(&group);
        hosted
            .expect("only hosted replicas commit")
            .members_before
            .clear();
    }

    fn answer(&mut self, node: usize, group: usize, ticket: Ticket, answer: Outcome) {
        self.trace
            .step("answer", [node as u64, ticket, self.now, 0]);
        if answer == Outcome::Done || ticket == OPERATOR {
            return;
        }

        let leader = match answer {
            Outcome::Appended { base_offset } => {
                let name = self.clients.name(ticket);
                self.histories[group].acknowledged(name, base_offset);
                self.check_replication(group, ticket, base_offset);
                None
            }
            Outcome::NotLeader(leadership) if leadership.leader != 0 => {
                Some(node_of(leadership.leader))
            }
            _ => None,
        };

        self.trace.output(|| {
            format!(
                "{} responds to {ticket}: {}",
                node + 1,
                describe_answer(answer)
            )
        });
        if !self.rng.per_mille(self.plan.client_loss) {
            let delay = self.rng.within(300, 3000);
            self.after(delay, Event::Reply(ticket, answer, leader));
        }
    }

    fn read_confirmed(&mut self, node: usize, group: usize, round: u64, index: u64) {
        let hosted = self.nodes[node].hosted.get_mut(&group);
        let hosted = hosted.expect("only hosted replicas emit actions");
        while let Some((_, floor)) = hosted
            .reads
            .pop_front_if(|(required_replicas, _)| *required_replicas <= round)
        {
            self.coverage.reads_confirmed += 1;
            assert!(index >= floor, "a read sees what was committed before it");
        }

        self.trace
            .output(|| format!("{} may read as of {index}", node + 1));
    }

    /// Checks against the disks that as many replicas hold the batch as the client required.
    fn check_replication(&self, group: usize, ticket: Ticket, base_offset: i64) {
        let Some(least) = self.clients.min_replicas(ticket) else {
            return;
        };
        let history = &self.histories[group];
        let Some((index, term)) = history.place_of(base_offset) else {
            return;
        };

        // A replica that was a member when the batch was written may have been removed since.
        if history.members.0 > index {
            return;
        }

        let holds = |node: &&crate::world::Node| {
            let hosted = node.hosted.get(&group).map_or(0, |hosted| hosted.id);
            node.disk.holds(group, hosted, index, term)
        };
        let known = self
            .nodes
            .iter()
            .filter(|node| node.hosted.contains_key(&group));
        let down = self.nodes.len() - known.clone().count();
        assert!(
            known.filter(holds).count() + down >= least,
            "an acknowledged batch has the required replicas: entry {index}"
        );
    }

    fn evict(&mut self, node: usize, group: usize) {
        if let Some(hosted) = self.nodes[node].hosted.get_mut(&group) {
            let committed = hosted.replica.group().committed();
            hosted
                .replica
                .group_mut()
                .evict(committed.saturating_sub(self.plan.cached_entries));
        }
    }
}

fn describe_members(node: usize, as_of: u64, members: &chronik_core::raft::Members) -> String {
    // The hundreds are the incarnation: 104 is the first replica that joined on node 4.
    let labels = |replicas: &[u64]| -> Vec<u64> {
        let replicas = replicas.iter().copied().map(ReplicaId);
        replicas
            .map(|id| 100 * id.incarnation() + id.node().0)
            .collect()
    };
    let mut line = format!("{} has voters {:?}", node + 1, labels(&members.voters));
    if members.is_joint() {
        line += &format!(" and {:?}", labels(&members.voters_outgoing));
    }
    if !members.learners.is_empty() {
        line += &format!(", learners {:?}", labels(&members.learners));
    }

    line + &format!(" as of {as_of}")
}

fn describe_answer(answer: Outcome) -> String {
    match answer {
        Outcome::Appended { base_offset } => format!("appended at offset {base_offset}"),
        Outcome::Written { base_offset } => format!("written at offset {base_offset}"),
        Outcome::Done => "done".to_owned(),
        Outcome::NotEnoughReplicas => "not enough replicas".to_owned(),
        Outcome::Rejected(rejected) => rejected.to_string(),
        Outcome::NotLeader(Leadership { leader: 0, .. }) => "no leader".to_owned(),
        Outcome::NotLeader(leadership) => {
            format!(
                "{} leads in term {}",
                node_of(leadership.leader) + 1,
                leadership.term
            )
        }
        Outcome::Unknown => "outcome unknown".to_owned(),
    }
}
