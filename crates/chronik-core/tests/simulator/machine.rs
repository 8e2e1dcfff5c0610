//! The replicas that a node hosts: a partition, or a state machine like the metadata group.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use chronik_core::partition::{Acks, Action, Control, Log, Outcome, Replica, Restore};
use chronik_core::raft::eraftpb::{Entry, Message};
use chronik_core::raft::{
    HardState, Install, Members, ProposeRejected, RaftAction, RaftGroup, Settings, Stored, Trim,
};
use chronik_core::wire::{Reader, Writer};
use chronik_records::batch::{BatchHeader, HEADER_LEN};

use crate::clients::Ticket;

/// The group whose entries are applied; the others hold records.
pub(crate) const STATE_GROUP: usize = 2;

/// A replica of either kind.
pub(crate) enum Machine {
    Records(Box<Replica<Ticket>>),
    State(Box<State>),
}

/// The state machine: a hash of the applied commands.
pub(crate) struct State {
    group: RaftGroup,
    applied: u64,
    hash: u64,
    arrived: Vec<(Ticket, Bytes)>,
    waiting: VecDeque<(u64, Ticket)>,
    /// What was applied since the last check.
    pub(crate) newly_applied: Vec<(u64, u64)>,
}

/// A replica that is being recovered from its disk.
pub(crate) enum Recovering {
    Records(Box<Restore>),
    State {
        stored: Box<Stored>,
        applied: u64,
        hash: u64,
    },
}

impl Machine {
    pub(crate) fn group(&self) -> &RaftGroup {
        match self {
            Machine::Records(replica) => replica.group(),
            Machine::State(state) => &state.group,
        }
    }

    pub(crate) fn group_mut(&mut self) -> &mut RaftGroup {
        match self {
            Machine::Records(replica) => replica.group_mut(),
            Machine::State(state) => &mut state.group,
        }
    }

    pub(crate) fn log(&self) -> Option<&Log> {
        match self {
            Machine::Records(replica) => Some(replica.log()),
            Machine::State(_) => None,
        }
    }

    pub(crate) fn parked(&self) -> usize {
        match self {
            Machine::Records(replica) => replica.parked(),
            Machine::State(state) => state.arrived.len(),
        }
    }

    pub(crate) fn produce(
        &mut self,
        ticket: Ticket,
        header: BatchHeader,
        bytes: BytesMut,
        acks: Acks,
    ) {
        match self {
            Machine::Records(replica) => replica.produce(ticket, header, bytes, acks, None),
            Machine::State(state) => {
                let command = bytes.freeze().slice(HEADER_LEN..);
                state.arrived.push((ticket, command));
            }
        }
    }

    /// Proposes a control command to all replicas; a state machine has none.
    pub(crate) fn propose_control(&mut self, ticket: Ticket, control: Control) {
        if let Machine::Records(replica) = self {
            replica.propose_control(ticket, control, None);
        }
    }

    /// Every message here comes from a correct replica, so validation must accept it.
    pub(crate) fn step(&mut self, message: Message) {
        let stepped = match self {
            Machine::Records(replica) => replica.step(message),
            Machine::State(state) => state.group.step(message),
        };
        assert_eq!(stepped, Ok(()), "a correct replica sent an invalid message");
    }

    /// Takes a snapshot, which an operator may request at any time.
    pub(crate) fn snapshot(&self) -> Option<Install> {
        match self {
            Machine::Records(replica) => replica.snapshot(),
            Machine::State(state) => state.group.snapshot(state.applied, Bytes::new()),
        }
    }

    pub(crate) fn trimmed(&mut self, trim: Trim, offset: i64) {
        match self {
            Machine::Records(replica) => replica.trimmed(trim, offset),
            Machine::State(state) => state.group.trimmed(trim),
        }
    }

    pub(crate) fn persisted(&mut self, number: u64, out: &mut Vec<Action<Ticket>>) {
        match self {
            Machine::Records(replica) => replica.persisted(number, out),
            Machine::State(state) => {
                let mut actions = Vec::new();
                state.group.persisted(number, &mut actions);
                state.execute(actions, out);
            }
        }
    }

    pub(crate) fn drain(&mut self, out: &mut Vec<Action<Ticket>>) {
        match self {
            Machine::Records(replica) => replica.drain(out),
            Machine::State(state) => state.drain(out),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Machine::Records(replica) => replica.encode(),
            Machine::State(state) => {
                let mut out = Writer::new();
                out.u64(state.applied).u64(state.hash);
                state.group.stored().encode(&mut out);
                out.finish()
            }
        }
    }
}

impl State {
    fn drain(&mut self, out: &mut Vec<Action<Ticket>>) {
        self.propose_arrived(out);
        loop {
            let mut actions = Vec::new();
            self.group.drain(&mut actions);
            if actions.is_empty() {
                return;
            }
            self.execute(actions, out);
        }
    }

    fn propose_arrived(&mut self, out: &mut Vec<Action<Ticket>>) {
        if self.arrived.is_empty() {
            return;
        }
        match self.group.check_can_propose() {
            Err(ProposeRejected::Transferring) => {}
            Err(ProposeRejected::NotLeader | ProposeRejected::NotReady) => {
                let rejected = Outcome::NotLeader(self.group.leadership());
                let tickets = self.arrived.drain(..).map(|(ticket, _)| ticket);
                out.extend(tickets.map(|ticket| Action::Respond(ticket, rejected)));
            }
            Ok(()) => {
                let (tickets, commands): (Vec<_>, Vec<_>) = self.arrived.drain(..).unzip();
                let first = self.group.propose(commands).expect("it is ready");
                self.waiting.extend((first..).zip(tickets));
            }
        }
    }

    fn execute(&mut self, actions: Vec<RaftAction>, out: &mut Vec<Action<Ticket>>) {
        for action in actions {
            match action {
                RaftAction::Committed { .. } => {}
                RaftAction::SnapshotWanted => {
                    let mut state = Writer::new();
                    state.u64(self.hash);
                    self.group.offer_snapshot(self.applied, state.finish());
                }
                RaftAction::Apply(entries) => self.apply(&entries, out),
                RaftAction::Leadership(_) => {
                    out.extend(
                        self.waiting
                            .drain(..)
                            .map(|(_, ticket)| Action::Respond(ticket, Outcome::Unknown)),
                    );
                    out.push(Action::Raft(action));
                }
                RaftAction::Persist(persist) => {
                    if let Some(install) = &persist.install {
                        self.applied = install.trim.index;
                        self.hash = state_of(install);
                        self.newly_applied.push((self.applied, self.hash));
                    }
                    out.push(Action::Raft(RaftAction::Persist(persist)));
                }
                action => out.push(Action::Raft(action)),
            }
        }
    }

    fn apply(&mut self, entries: &[Entry], out: &mut Vec<Action<Ticket>>) {
        for entry in entries {
            assert_eq!(
                entry.index,
                self.applied + 1,
                "entries are applied in order"
            );

            self.applied = entry.index;
            for byte in &entry.data {
                self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
            }

            self.newly_applied.push((self.applied, self.hash));
            if let Some((index, ticket)) = self.waiting.pop_front_if(|(at, _)| *at == entry.index) {
                out.push(Action::Respond(
                    ticket,
                    Outcome::Appended {
                        base_offset: index as i64,
                    },
                ));
            }
        }
        self.group.applied(self.applied);
    }
}

impl Recovering {
    pub(crate) fn created(group: usize, voters: Vec<u64>) -> Recovering {
        let joins = voters.is_empty();
        if group == STATE_GROUP {
            let stored = if joins {
                Stored::empty()
            } else {
                Stored::new(voters)
            };
            return Recovering::State {
                applied: stored.applied,
                stored: Box::new(stored),
                hash: 0,
            };
        }

        Recovering::Records(Box::new(if joins {
            Restore::joining()
        } else {
            Restore::new_group(voters)
        }))
    }

    pub(crate) fn decode(group: usize, bytes: &[u8]) -> Recovering {
        if group != STATE_GROUP {
            let restore = Restore::decode(bytes).expect("a checkpoint can be read");
            return Recovering::Records(Box::new(restore));
        }
        let mut input = Reader::new(bytes);
        Recovering::State {
            applied: input.u64().expect("a checkpoint can be read"),
            hash: input.u64().expect("a checkpoint can be read"),
            stored: Box::new(Stored::decode(&mut input).expect("a checkpoint can be read")),
        }
    }

    pub(crate) fn stored(&self) -> &Stored {
        match self {
            Recovering::Records(restore) => restore.stored(),
            Recovering::State { stored, .. } => stored,
        }
    }

    pub(crate) fn hard_state(&mut self, hard_state: HardState) {
        match self {
            Recovering::Records(restore) => restore.hard_state(hard_state),
            Recovering::State { stored, .. } => stored.hard_state = hard_state,
        }
    }

    pub(crate) fn entry(&mut self, entry: &Entry) {
        match self {
            Recovering::Records(restore) => restore.entry(entry),
            Recovering::State { stored, .. } => stored.unapplied_entry(entry),
        }
    }

    pub(crate) fn members(&mut self, as_of: u64, members: Members) {
        match self {
            Recovering::Records(restore) => restore.members(as_of, members),
            Recovering::State { stored, .. } => stored.members(as_of, members),
        }
    }

    pub(crate) fn install(&mut self, install: &Install) {
        match self {
            Recovering::Records(restore) => restore
                .install(install)
                .expect("it was read before it was written"),
            Recovering::State {
                stored,
                applied,
                hash,
            } => {
                stored.install(install);
                (*applied, *hash) = (install.trim.index, state_of(install));
            }
        }
    }

    pub(crate) fn trim(&mut self, trim: Trim, offset: i64) {
        match self {
            Recovering::Records(restore) => restore.trim(trim, offset),
            Recovering::State {
                stored, applied, ..
            } => {
                assert!(
                    trim.index <= *applied,
                    "a checkpoint holds what is trimmed: {trim:?}, applied {applied}, {stored:?}"
                );
                stored.trim(trim);
            }
        }
    }

    pub(crate) fn into_machine(self, settings: &Settings) -> Machine {
        match self {
            Recovering::Records(restore) => {
                Machine::Records(Box::new(restore.into_replica(settings)))
            }
            Recovering::State {
                stored,
                applied,
                hash,
            } => Machine::State(Box::new(State {
                group: RaftGroup::new(settings, *stored),
                applied,
                hash,
                arrived: Vec::new(),
                waiting: VecDeque::new(),
                newly_applied: vec![(applied, hash)],
            })),
        }
    }
}

fn state_of(install: &Install) -> u64 {
    let mut input = Reader::new(&install.state);
    input.u64().expect("a leader wrote it")
}
