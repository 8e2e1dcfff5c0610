//! A partition leader for tests. It is the only voter, and the test plays its producers and their coordinator.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use chronik_records::{BatchBuilder, BatchHeader, Marker};
use raft::eraftpb::Entry;

use super::control::Expiry;
use super::{
    Acks, Action, Admission, Control, Log, Outcome, Overdue, ProducedBatch, Question, Replica,
    Restore,
};
use crate::ids::GroupUid;
use crate::raft::{Lag, RaftAction, Settings};
use crate::transaction::{self, End, Enlist, EnlistError, Grant, ProducerEpoch, Serial};

pub(crate) const SETTINGS: Settings = Settings {
    uid: GroupUid::FIRST_PARTITION,
    replica: 1,
    boot: 1,
    election_ticks: 10,
    heartbeat_ticks: 1,
    applies_entries: false,
    lag: Lag {
        max_ticks: 40,
        rejoin_ticks: 8,
    },
};
const ACKS: Acks = Acks::All { min_replicas: 1 };

pub(crate) struct Leader {
    pub(crate) replica: Replica<()>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) questions: Vec<Question>,
    /// The offsets of all [`Action::Erase`] so far.
    pub(crate) erasures: Vec<i64>,
    /// While this is set, nothing becomes durable, and so nothing is committed.
    pub(crate) is_stalled: bool,
    unsynced: Vec<u64>,
}

impl Leader {
    pub(crate) fn new() -> Leader {
        Leader::start(Restore::new_group(vec![1]), Vec::new())
    }

    pub(crate) fn start(restore: Restore, entries: Vec<Entry>) -> Leader {
        let mut leader = Leader {
            replica: restore.into_replica(&SETTINGS),
            entries,
            questions: Vec::new(),
            erasures: Vec::new(),
            is_stalled: false,
            unsynced: Vec::new(),
        };
        leader.replica.group_mut().campaign();
        leader.settle(Vec::new());
        leader
    }

    pub(crate) fn log(&self) -> &Log {
        self.replica.log()
    }

    pub(crate) fn settle(&mut self, mut actions: Vec<Action<()>>) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for _ in 0..5 {
            self.replica.drain(&mut actions);
            for action in std::mem::take(&mut actions) {
                match action {
                    Action::Respond((), outcome) => outcomes.push(outcome),
                    Action::Enlist(question, _) => self.questions.push(question),
                    Action::Erase(offset) => self.erasures.push(offset),
                    Action::Raft(RaftAction::Persist(persist)) => {
                        self.entries.extend(persist.entries.iter().cloned());
                        self.unsynced.push(persist.number);
                    }
                    _ => {}
                }
            }
            for number in self.unsynced.extract_if(.., |_| !self.is_stalled) {
                self.replica.persisted(number, &mut actions);
            }
        }

        outcomes
    }

    pub(crate) fn send_as(
        &mut self,
        mut builder: BatchBuilder,
        admission: Option<Admission>,
    ) -> Vec<Outcome> {
        builder.push(5, Some(b"key"), Some(b"value"), &[]);
        let bytes = BytesMut::from(&builder.build()[..]);
        let header = BatchHeader::check(&bytes).unwrap();
        let batch = ProducedBatch {
            header,
            bytes,
            acks: ACKS,
            expected_epoch: None,
            admission: admission.map(Box::new),
            user: None,
        };
        self.replica.submit((), batch);
        self.settle(Vec::new())
    }

    pub(crate) fn send_in(
        &mut self,
        adds_partition: bool,
        id: i64,
        epoch: i16,
        seq: i32,
    ) -> Vec<Outcome> {
        let enlist = Enlist {
            transactional_id: "t".to_owned(),
            producer: ProducerEpoch { id, epoch },
            partition: SETTINGS.uid,
            adds_partition,
        };
        let builder = BatchBuilder::transactional(id, epoch, seq);
        self.send_as(builder, Some(Admission::Ask(enlist)))
    }

    pub(crate) fn send(&mut self, id: i64, epoch: i16, sequence: i32) -> Vec<Outcome> {
        self.send_in(false, id, epoch, sequence)
    }

    pub(crate) fn send_plain(&mut self) -> Vec<Outcome> {
        self.send_as(BatchBuilder::default(), None)
    }

    /// Answers the oldest question.
    pub(crate) fn answer(&mut self, answer: Result<Grant, EnlistError>) -> Vec<Outcome> {
        let mut actions = Vec::new();
        let question = self.questions.remove(0);
        self.replica.enlisted(question, answer, 7, &mut actions);
        self.settle(actions)
    }

    pub(crate) fn begin(
        &mut self,
        id: i64,
        epoch: i16,
        sequence: i32,
        serial: i64,
    ) -> Vec<Outcome> {
        assert_eq!(self.send(id, epoch, sequence), []);
        self.answer(Ok(grant(serial)))
    }

    pub(crate) fn end(
        &mut self,
        id: i64,
        epoch: i16,
        serial: i64,
        outcome: transaction::Outcome,
    ) -> Vec<Outcome> {
        let end = End {
            producer: ProducerEpoch { id, epoch },
            serial: Serial(serial),
            outcome,
            coordinator: 3,
            coordinator_epoch: 9,
        };
        self.replica.end_transaction((), end, 7, None);
        self.settle(Vec::new())
    }

    pub(crate) fn control(&mut self, control: Control) {
        self.replica.propose_control((), control, None);
        self.settle(Vec::new());
    }

    pub(crate) fn expire_all(&mut self) {
        self.control(Control::ExpireProducers(Expiry {
            high_watermark: self.log().high_watermark(),
            now_ms: 1,
            cutoff_ms: 1,
        }));
    }

    pub(crate) fn aborted(&self) -> Vec<(i64, i64, i64)> {
        self.log()
            .transactions()
            .aborted()
            .iter()
            .map(|aborted| {
                (
                    aborted.producer_id,
                    aborted.first_offset,
                    aborted.marker_offset,
                )
            })
            .collect()
    }

    pub(crate) fn force_leadership(&mut self) {
        let mut actions = Vec::new();
        self.replica.force_leadership(&SETTINGS, 100, &mut actions);
        self.settle(actions);
    }

    pub(crate) fn abort_abandoned(&mut self) {
        for overdue in self.replica.check_open(0, 1000) {
            let Overdue::Abort(end) = overdue else {
                panic!("{overdue:?}")
            };
            self.replica.end_transaction((), end, 7, None);
        }
        self.settle(Vec::new());
    }

    pub(crate) fn batches(&self) -> impl Iterator<Item = (BatchHeader, &[u8])> {
        let data = self.entries.iter().map(|entry| &entry.data[..]);
        data.filter(|data| !data.is_empty() && !Control::is(data))
            .map(|data| (BatchHeader::read(data).unwrap(), data))
    }

    /// The offsets that a client shows of one response, by its aborted list.
    pub(crate) fn read_committed(&self, from: i64, to: i64) -> Vec<i64> {
        let mut aborted = self.log().transactions().aborted().overlapping(from, to);
        let mut dropping = BTreeSet::new();
        let mut shown = Vec::new();
        for (header, bytes) in self
            .batches()
            .filter(|(header, _)| (from..to).contains(&header.base_offset))
        {
            let begun =
                aborted.extract_if(.., |aborted| aborted.first_offset <= header.base_offset);
            dropping.extend(begun.map(|aborted| aborted.producer_id));
            match Marker::read(&header, bytes) {
                Some(marker) if marker.is_commit => {}
                Some(_) => _ = dropping.remove(&header.producer_id),
                None if header.is_transactional() && dropping.contains(&header.producer_id) => {}
                None => shown.push(header.base_offset),
            }
        }

        shown
    }

    /// The committed and the undecided offsets, by the next marker of each batch's producer.
    pub(crate) fn decided_by_markers(&self) -> (BTreeSet<i64>, BTreeSet<i64>) {
        let mut pending: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        let mut committed = BTreeSet::new();
        for (header, bytes) in self.batches() {
            let offsets = pending.entry(header.producer_id).or_default();
            match Marker::read(&header, bytes) {
                Some(marker) if marker.is_commit => committed.extend(offsets.drain(..)),
                Some(_) => offsets.clear(),
                None if header.is_transactional() => offsets.push(header.base_offset),
                None => _ = committed.insert(header.base_offset),
            }
        }

        (committed, pending.into_values().flatten().collect())
    }
}

pub(crate) fn grant(serial: i64) -> Grant {
    Grant {
        serial: Serial(serial),
        coordinator: 3,
    }
}
