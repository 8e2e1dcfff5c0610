//! Turns arbitrary bytes into peer messages for one replica, shared by a fuzz target and a property test.
//!
//! Terms, indexes and offsets are drawn near the replica's own, so that most messages get past the first check.

use bytes::Bytes;
use chronik_records::{BatchHeader, Marker, batch};
use protobuf::ProtobufEnum;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::control::{Eviction, Expiry};
use super::{Acks, Action, Control, Log, Open, Replica, Restore};
use crate::ids::GroupUid;
use crate::pool::Tenant;
use crate::raft::{Install, Lag, Members, RaftAction, Settings, Trim};
use crate::transaction::{ProducerEpoch, Serial};

const SETTINGS: Settings = Settings {
    uid: GroupUid::FIRST_PARTITION,
    replica: 1,
    boot: 1,
    election_ticks: 4,
    heartbeat_ticks: 1,
    applies_entries: false,
    lag: Lag {
        max_ticks: 8,
        rejoin_ticks: 2,
    },
};

/// No sequence of messages may panic a replica, at once or after a restart.
pub fn step_peer_messages(bytes: &[u8]) {
    let mut input = Input(bytes.iter());
    let restore = match input.below(4) {
        0 => Restore::joining(),
        _ => Restore::new_group(vec![1, 2, 3]),
    };
    let mut replica: Replica<()> = restore.into_replica(&SETTINGS);
    while input.0.len() > 0 {
        match input.below(16) {
            0 => replica.group_mut().tick(),
            1 => win_election(&mut replica),
            2 => _ = replica.group_mut().read_index(),
            3 => {
                let bytes = batch_bytes(0, 0, -1);
                let header = BatchHeader::read(&bytes).expect("a whole batch");
                replica.produce((), header, bytes[..].into(), Acks::Leader, None);
            }
            4 => {
                persist(&mut replica);
                let restore = Restore::decode(&replica.encode()).expect("its own checkpoint");
                replica = restore.into_replica(&SETTINGS);
            }
            5..=7 => persist(&mut replica),
            _ => _ = replica.step(input.message(&replica)),
        }
    }

    persist(&mut replica);
}

fn win_election(replica: &mut Replica<()>) {
    persist(replica);
    replica.group_mut().campaign();
    let term = replica.group().term() + 1;
    for msg_type in [
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgRequestVoteResponse,
    ] {
        _ = replica.step(Message {
            msg_type,
            from: 2,
            to: 1,
            term,
            ..Message::default()
        });
    }
}

/// Drains the replica with a disk that has no latency.
fn persist(replica: &mut Replica<()>) {
    const MAX_WRITES: usize = 1000;

    for _ in 0..MAX_WRITES {
        let mut actions = Vec::new();
        replica.drain(&mut actions);
        let newest = actions.iter().rev().find_map(|order| match order {
            Action::Raft(RaftAction::Persist(persist)) => Some(persist.number),
            _ => None,
        });
        match newest {
            Some(number) => replica.persisted(number, &mut actions),
            None => return,
        }
    }
    panic!("the replica keeps writing without any input");
}

fn batch_bytes(base_offset: i64, leader_epoch: i32, producer_id: i64) -> Vec<u8> {
    let header = BatchHeader {
        base_offset,
        batch_length: 0,
        leader_epoch,
        crc: 0,
        attributes: 0,
        last_offset_delta: 0,
        base_timestamp: 0,
        max_timestamp: 0,
        producer_id,
        producer_epoch: 0,
        base_sequence: 0,
        record_count: 1,
    };
    batch::assemble(&header, &[])
}

struct Input<'bytes>(std::slice::Iter<'bytes, u8>);

impl Input<'_> {
    fn below(&mut self, bound: u8) -> u8 {
        self.0.next().map_or(0, |byte| byte % bound)
    }

    /// Usually `likely`, sometimes a neighbour or an extreme.
    fn near(&mut self, likely: u64) -> u64 {
        match self.below(32) {
            0..=22 => likely,
            23..=25 => likely.wrapping_add(1),
            26 | 27 => likely.wrapping_sub(1),
            28 => u64::from(self.below(u8::MAX)),
            29 => 0,
            30 => i32::MAX as u64,
            _ => u64::MAX >> self.below(3),
        }
    }

    fn bytes(&mut self) -> Bytes {
        let len = self.below(24);
        self.0.by_ref().take(len.into()).copied().collect()
    }

    fn message(&mut self, replica: &Replica<()>) -> Message {
        let group = replica.group();
        let msg_type = match self.below(28) {
            26 | 27 => MessageType::MsgSnapshot,
            other => MessageType::from_i32(other.into()).unwrap_or(MessageType::MsgAppend),
        };
        let index = self.near(group.last_index());
        let mut message = Message {
            msg_type,
            to: 1,
            from: self.near(2),
            term: self.near(group.term()),
            index,
            log_term: self.near(group.term_of(index).unwrap_or(1)),
            commit: self.near(index),
            commit_term: self.near(group.term()),
            reject: self.below(4) == 1,
            reject_hint: self.near(index),
            request_snapshot: self.near(0),
            ..Message::default()
        };

        for position in 1..=u64::from(self.below(3)) {
            let offset = replica.log().end_offset() as u64 + position - 1;
            let entry = self.entry(index.wrapping_add(position), message.term, offset);
            message.entries.push(entry);
        }

        if msg_type == MessageType::MsgSnapshot {
            let install = self.install(index, message.term);
            message.set_snapshot(install.to_raft());
        }
        message
    }

    fn entry(&mut self, index: u64, term: u64, offset: u64) -> Entry {
        let mut entry = Entry {
            index: self.near(index),
            term: self.near(term),
            ..Entry::default()
        };
        let offset = self.near(offset) as i64;
        entry.data = match self.below(11) {
            0 => Bytes::new(),
            1 => self.bytes(),
            2 if self.below(2) == 0 => Control::Trim { offset }.encode(),
            2 => {
                let expiry = Expiry {
                    high_watermark: offset,
                    now_ms: self.near(9) as i64,
                    cutoff_ms: self.near(9) as i64,
                };
                Control::ExpireProducers(expiry).encode()
            }
            3 => {
                entry.entry_type = EntryType::EntryConfChangeV2;
                // Protobuf for a transition and one change of one replica, then anything.
                let change = [8, self.below(3), 18, 4, 8, self.below(3), 16, self.below(5)];
                let rest = self.bytes();
                let rest = if rest.len() > 18 { &rest[..] } else { &[] };
                [&change, rest].concat().into()
            }
            8 => match self.below(3) {
                0 => Control::Settled { below: offset }.encode(),
                1 => Control::ProducerOwner(self.owner()).encode(),
                _ => {
                    let eviction = Eviction {
                        owners: [self.owner()].into(),
                        idle_below: self.near(2) as i64,
                        finished_below: offset,
                    };
                    Control::EvictProducers(eviction).encode()
                }
            },
            9 => {
                let open = Open {
                    producer: ProducerEpoch {
                        id: self.near(1) as i64,
                        epoch: self.near(0) as i16,
                    },
                    serial: Serial(self.near(5) as i64),
                    coordinator: 0,
                    first_offset: offset,
                };
                Control::Open(open).encode()
            }
            10 => {
                let marker = Marker {
                    is_commit: self.below(2) == 0,
                    coordinator_epoch: 0,
                };
                let mut bytes = marker.build(self.near(1) as i64, self.near(0) as i16, 0);
                batch::assign_offset(&mut bytes, offset, self.near(entry.term) as i32);
                bytes.into()
            }
            producer => {
                let epoch = self.near(entry.term) as i32;
                batch_bytes(offset, epoch, i64::from(producer) - 5).into()
            }
        };
        entry
    }

    fn owner(&mut self) -> Tenant {
        Tenant::named(["", "a", "b"][usize::from(self.below(3))])
    }

    fn install(&mut self, index: u64, term: u64) -> Install {
        let mut replicas = |likely: &[u64]| match self.below(4) {
            1 => (0..self.below(4)).map(|_| self.below(5).into()).collect(),
            _ => likely.to_vec(),
        };
        let mut members = Members {
            voters: replicas(&[1, 2, 3]),
            learners: replicas(&[]),
            voters_outgoing: replicas(&[]),
            learners_next: replicas(&[]),
            auto_leave: false,
        };
        members.auto_leave = self.below(8) == 1;

        let log = Log::without_records(self.near(5) as i64, Some(self.near(term) as i32), None);
        let state = match self.below(8) {
            1 => self.bytes(),
            _ => log.snapshot(self.near(index)),
        };
        let index = index.wrapping_add(self.below(4).into());
        let term = self.near(term);

        Install {
            trim: Trim { index, term },
            members,
            members_as_of: self.near(index),
            state,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(ProptestConfig::default().cases * 16))]
        #[test]
        fn no_peer_message_panics_a_replica(bytes in prop::collection::vec(any::<u8>(), 0..1000)) {
            super::step_peer_messages(&bytes);
        }
    }
}
