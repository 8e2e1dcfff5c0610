//! Transactions on a leader that is the only voter, and on the logs that follow, restore or replay its entries.

use std::collections::{BTreeMap, BTreeSet};

use chronik_fault::Planted;
use chronik_records::BatchBuilder;
use proptest::prelude::*;
use raft::eraftpb::Entry;

use super::*;
use crate::catalog::BucketState;
use crate::compaction::{OffsetMap, Pass, Retained, without_records};
use crate::ids::GroupUid;
use crate::partition::control::Expiry;
use crate::partition::enlistments::{MAX_WAITING_BATCHES, MAX_WAITING_PRODUCERS};
use crate::partition::transactions::MAX_OPEN;
use crate::partition::{Log, Restore, TransactionScan};
use crate::raft::{Lag, RaftAction, Settings};
use crate::tier;
use crate::transaction::Outcome::{Abort, Commit};
use crate::wire::{Reader, Writer};

const SETTINGS: Settings = Settings {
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
    planted: Planted::NOTHING,
};
const ACKS: Acks = Acks::All { min_replicas: 1 };

struct Leader {
    replica: Replica<()>,
    entries: Vec<Entry>,
    questions: Vec<Question>,
    /// While this is set, nothing becomes durable, and so nothing is committed.
    is_stalled: bool,
    unsynced: Vec<u64>,
}

impl Leader {
    fn new() -> Leader {
        Leader::start(Restore::new_group(vec![1]), Vec::new())
    }

    fn start(restore: Restore, entries: Vec<Entry>) -> Leader {
        let mut leader = Leader {
            replica: restore.into_replica(&SETTINGS),
            entries,
            questions: Vec::new(),
            is_stalled: false,
            unsynced: Vec::new(),
        };
        leader.replica.group_mut().campaign();
        leader.settle(Vec::new());
        leader
    }

    fn log(&self) -> &Log {
        self.replica.log()
    }

    fn settle(&mut self, mut actions: Vec<Action<()>>) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for _ in 0..5 {
            self.replica.drain(&mut actions);
            for action in std::mem::take(&mut actions) {
                match action {
                    Action::Respond((), outcome) => outcomes.push(outcome),
                    Action::Enlist(question, _) => self.questions.push(question),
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

    fn send_as(&mut self, mut builder: BatchBuilder, admission: Option<Admission>) -> Vec<Outcome> {
        builder.push(5, Some(b"key"), Some(b"value"), &[]);
        let bytes = BytesMut::from(&builder.build()[..]);
        let header = BatchHeader::check(&bytes).unwrap();
        match admission {
            Some(it) => self
                .replica
                .produce_transactional((), (header, bytes), ACKS, None, it),
            None => self.replica.produce((), header, bytes, ACKS, None),
        }
        self.settle(Vec::new())
    }

    fn send_in(&mut self, adds_partition: bool, id: i64, epoch: i16, seq: i32) -> Vec<Outcome> {
        let enlist = Enlist {
            transactional_id: "t".to_owned(),
            producer: ProducerEpoch { id, epoch },
            partition: SETTINGS.uid,
            adds_partition,
        };
        let builder = BatchBuilder::transactional(id, epoch, seq);
        self.send_as(builder, Some(Admission::Ask(enlist)))
    }

    fn send(&mut self, id: i64, epoch: i16, sequence: i32) -> Vec<Outcome> {
        self.send_in(false, id, epoch, sequence)
    }

    fn send_plain(&mut self) -> Vec<Outcome> {
        self.send_as(BatchBuilder::default(), None)
    }

    /// Answers the oldest question.
    fn answer(&mut self, answer: Result<Grant, EnlistError>) -> Vec<Outcome> {
        let mut actions = Vec::new();
        let question = self.questions.remove(0);
        self.replica.enlisted(question, answer, 7, &mut actions);
        self.settle(actions)
    }

    fn begin(&mut self, id: i64, epoch: i16, sequence: i32, serial: i64) -> Vec<Outcome> {
        assert_eq!(self.send(id, epoch, sequence), []);
        self.answer(Ok(grant(serial)))
    }

    fn end(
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

    fn control(&mut self, control: Control) {
        self.replica.propose_control((), control, None);
        self.settle(Vec::new());
    }

    fn expire_all(&mut self) {
        self.control(Control::ExpireProducers(Expiry {
            high_watermark: self.log().high_watermark(),
            now_ms: 1,
            cutoff_ms: 1,
        }));
    }

    fn aborted(&self) -> Vec<(i64, i64, i64)> {
        self.log()
            .transactions()
            .aborted()
            .iter()
            .map(|it| (it.producer_id, it.first_offset, it.marker_offset))
            .collect()
    }

    fn force_leadership(&mut self) {
        let mut actions = Vec::new();
        self.replica.force_leadership(&SETTINGS, 100, &mut actions);
        self.settle(actions);
    }

    fn abort_abandoned(&mut self) {
        for overdue in self.replica.check_open(0, 1000) {
            let Overdue::Abort(end) = overdue else {
                panic!("{overdue:?}")
            };
            self.replica.end_transaction((), end, 7, None);
        }
        self.settle(Vec::new());
    }

    fn batches(&self) -> impl Iterator<Item = (BatchHeader, &[u8])> {
        let data = self.entries.iter().map(|entry| &entry.data[..]);
        data.filter(|data| !data.is_empty() && !Control::is(data))
            .map(|data| (BatchHeader::read(data).unwrap(), data))
    }

    /// The offsets that a client shows of one response, by its aborted list.
    fn read_committed(&self, from: i64, to: i64) -> Vec<i64> {
        let mut aborted = self.log().transactions().aborted().overlapping(from, to);
        let mut dropping = BTreeSet::new();
        let mut shown = Vec::new();
        for (header, bytes) in self
            .batches()
            .filter(|it| (from..to).contains(&it.0.base_offset))
        {
            let begun = aborted.extract_if(.., |it| it.first_offset <= header.base_offset);
            dropping.extend(begun.map(|it| it.producer_id));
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
    fn decided_by_markers(&self) -> (BTreeSet<i64>, BTreeSet<i64>) {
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

fn grant(serial: i64) -> Grant {
    Grant {
        serial: Serial(serial),
        coordinator: 3,
    }
}

fn at(base_offset: i64) -> Outcome {
    Outcome::Appended { base_offset }
}

fn rejected(error: impl Into<Rejected>) -> Outcome {
    Outcome::Rejected(error.into())
}

fn refused(error: EnlistError) -> Outcome {
    rejected(enlist_error(error))
}

fn follow(log: &mut Log, entries: &[Entry]) {
    for entry in entries {
        log.entry(entry.index, epoch(entry.term), &entry.data);
    }
}

#[test]
fn a_batch_waits_for_its_grant_and_only_those_of_its_producer_wait_behind_it() {
    let mut leader = Leader::new();
    assert_eq!(leader.send(1, 0, 0), []);
    assert_eq!(leader.send(1, 0, 1), []);
    assert_eq!(leader.send_plain(), [at(0)]);
    assert_eq!(leader.questions.len(), 1);

    leader.questions.push(leader.questions[0]);
    assert_eq!(leader.answer(Ok(grant(10))), [at(1), at(2)]);
    assert_eq!(leader.answer(Ok(grant(11))), []);
    assert_eq!(leader.send(1, 0, 2), [at(3)]);
    assert_eq!(leader.send(1, 0, 1), [at(2)]);
    assert_eq!(leader.log().last_stable_offset(), 1);
    let plain = leader.send_as(BatchBuilder::idempotent(1, 0, 3), None);
    assert_eq!(plain, [rejected(TransactionError::PlainBatch)]);
}

#[test]
fn the_last_stable_offset_and_a_repeated_request_wait_for_the_commit_of_the_marker() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.is_stalled = true;
    assert_eq!(leader.end(1, 0, 10, Abort), []);
    assert_eq!(leader.end(1, 0, 10, Abort), []);
    assert_eq!(leader.log().last_stable_offset(), 0);
    leader.is_stalled = false;
    assert_eq!(leader.settle(Vec::new()), [at(1), Outcome::Done]);
    assert_eq!(leader.log().last_stable_offset(), 2);
    assert_eq!(leader.aborted(), [(1, 0, 1)]);
}

#[test]
fn in_the_old_dialect_sequences_continue_and_serials_tell_transactions_apart() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    assert_eq!(leader.end(1, 0, 10, Commit), [at(1)]);
    assert_eq!(leader.send(1, 0, 0), [at(0)]);
    assert_eq!(
        leader.begin(1, 0, 1, 10),
        [refused(EnlistError::NotEnlisted)]
    );
    assert_eq!(leader.begin(1, 0, 1, 12), [at(2)]);
    assert_eq!(leader.end(1, 0, 10, Commit), [Outcome::Done]);
    assert_eq!(leader.log().last_stable_offset(), 2);
}

#[test]
fn in_the_new_dialect_the_marker_fences_the_epoch_and_sequences_begin_at_zero() {
    let mut leader = Leader::new();
    let not_at_zero = rejected(SequenceError::EpochNotAtZero { got: 1 });
    assert_eq!(leader.send_in(true, 1, 0, 1), [not_at_zero]);
    leader.send_in(true, 1, 0, 0);
    leader.answer(Ok(grant(10)));

    // The client learns its next epoch at the decision, before the marker is here.
    assert_eq!(leader.send_in(true, 1, 1, 0), []);
    assert_eq!(leader.end(1, 1, 10, Commit), [at(1)]);
    assert_eq!(leader.answer(Ok(grant(12))), [at(2)]);

    leader.end(1, 2, 12, Commit);
    let old = rejected(SequenceError::OldEpoch { got: 1, current: 2 });
    assert_eq!(leader.send_in(true, 1, 1, 1), [old]);
    let skipped = rejected(SequenceError::OutOfOrder { got: 1, last: -1 });
    assert_eq!(leader.send_in(true, 1, 2, 1), [skipped]);
    assert_eq!(leader.aborted(), []);
}

#[test]
fn a_marker_that_overtakes_a_grant_fences_it() {
    let mut leader = Leader::new();
    leader.send(1, 0, 0);
    assert_eq!(leader.end(1, 0, 10, Abort), [at(0)]);
    assert_eq!(
        leader.answer(Ok(grant(10))),
        [refused(EnlistError::NotEnlisted)]
    );
    assert_eq!(
        (leader.log().last_stable_offset(), leader.aborted()),
        (1, vec![])
    );
}

#[test]
fn an_entry_that_was_opened_for_a_lost_marker_admits_no_batch() {
    let mut old = Leader::new();
    let mut restore = Restore::decode(&old.replica.encode()).unwrap();
    old.end(1, 1, 10, Commit);
    restore.entry(&old.entries[old.entries.len() - 2]);
    let mut leader = Leader::start(restore, Vec::new());
    assert!(leader.log().transactions().has_open());
    assert_eq!(leader.send_in(true, 1, 1, 0), []);
    assert_eq!(leader.end(1, 1, 10, Commit), [at(0)]);
    assert_eq!(leader.answer(Ok(grant(12))), [at(1)]);
}

#[test]
fn a_newer_serial_aborts_the_transaction_that_is_still_open() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    assert_eq!(leader.begin(1, 1, 0, 12), [at(2)]);
    assert_eq!(leader.end(1, 1, 14, Commit), [at(4)]);
    assert_eq!(leader.aborted(), [(1, 0, 1), (1, 2, 3)]);
}

#[test]
fn a_later_batch_does_not_overtake_the_retry_of_a_first_one() {
    let mut leader = Leader::new();
    leader.send(1, 0, 4);
    leader.send(1, 0, 5);
    let unavailable = refused(EnlistError::Unavailable);
    assert_eq!(
        leader.answer(Err(EnlistError::Unavailable)),
        [unavailable; 2]
    );

    let early = rejected(SequenceError::OutOfOrder { got: 5, last: 3 });
    assert_eq!(leader.send(1, 0, 5), [early]);
    assert_eq!(leader.begin(1, 0, 4, 10), [at(0)]);
}

#[test]
fn only_the_broker_writes_batches_without_a_sequence() {
    let mut leader = Leader::new();
    assert_eq!(leader.send(1, 0, -1), [rejected(SequenceError::Incomplete)]);
    let write = |leader: &mut Leader| {
        let granted = Admission::Granted {
            grant: grant(10),
            now_ms: 7,
        };
        leader.send_as(BatchBuilder::transactional(1, 0, -1), Some(granted))
    };
    assert_eq!([write(&mut leader), write(&mut leader)], [[at(0)], [at(1)]]);
    leader.end(1, 0, 10, Commit);
    assert_eq!(write(&mut leader), [refused(EnlistError::NotEnlisted)]);
}

#[test]
fn a_change_of_leadership_ends_the_wait_and_voids_the_grant() {
    let mut leader = Leader::new();
    leader.send(1, 0, 0);
    let mut actions = Vec::new();
    leader
        .replica
        .force_leadership(&SETTINGS, 100, &mut actions);
    assert!(matches!(
        leader.settle(actions)[..],
        [Outcome::NotLeader(_)]
    ));

    leader.send(1, 0, 0);
    assert_eq!(leader.answer(Ok(grant(10))), []);
    assert_eq!(leader.answer(Ok(grant(10))), [at(0)]);
}

#[test]
fn waiting_batches_and_open_transactions_are_bounded() {
    let busy = [rejected(TransactionError::Busy)];
    let mut leader = Leader::new();
    for sequence in 0..MAX_WAITING_BATCHES as i32 {
        assert_eq!(leader.send(0, 0, sequence), []);
    }
    assert_eq!(leader.send(0, 0, MAX_WAITING_BATCHES as i32), busy);
    for id in 1..MAX_WAITING_PRODUCERS as i64 {
        assert_eq!(leader.send(id, 0, 0), []);
    }
    assert_eq!(leader.send(i64::MAX, 0, 0), busy);

    let mut leader = Leader::new();
    for id in 0..MAX_OPEN as i64 {
        assert_eq!(leader.begin(id, 0, 0, id), [at(id)]);
    }
    assert_eq!(leader.begin(i64::MAX, 0, 0, 9000), busy);
    // More producers than a partition remembers evict others, but none with an open transaction.
    for id in 10_000..23_000 {
        leader.send_as(BatchBuilder::idempotent(id, 0, 0), None);
    }
    let producers = leader.log().producers();
    assert!(producers.get(10_000).is_none() && producers.get(0).is_some());
    leader.expire_all();
    assert_eq!(leader.log().producers().len(), MAX_OPEN);
}

#[test]
fn retention_passes_an_open_transaction_and_ends_aborted_ones_at_their_marker() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.send(1, 0, 1);
    leader.control(Control::Trim { offset: 1 });
    assert_eq!(leader.log().last_stable_offset(), 1);
    leader.end(1, 0, 10, Abort);
    leader.control(Control::Trim { offset: 2 });
    assert_eq!(leader.aborted(), [(1, 0, 2)]);
    leader.control(Control::Trim { offset: 3 });
    assert_eq!(leader.aborted(), []);
}

#[test]
fn the_leader_asks_about_a_transaction_that_stays_open() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    let asked = [100, 109, 110, 119, 120].map(|now_ms| leader.replica.check_open(now_ms, 10));
    assert_eq!(asked.each_ref().map(Vec::len), [0, 0, 1, 0, 1]);
    assert_eq!(leader.replica.oldest_open_since_ms(), Some(100));

    let Overdue::Ask(inquiry) = asked[2][0] else {
        panic!("it is not abandoned")
    };

    leader.replica.end_transaction((), inquiry.abort(), 7, None);
    assert_eq!(leader.settle(Vec::new()), [at(1)]);
    leader.begin(1, 0, 1, 12);
    assert_eq!(leader.replica.oldest_open_since_ms(), None);
    assert_eq!(leader.replica.check_open(130, 10), []);
}

#[test]
fn after_a_forced_recovery_an_open_transaction_can_only_be_aborted() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.begin(2, 0, 0, 11);
    leader.force_leadership();
    assert_eq!(
        leader.begin(1, 0, 1, 10),
        [refused(EnlistError::NotEnlisted)]
    );
    assert_eq!(leader.end(1, 0, 10, Commit), [Outcome::Done]);

    leader.abort_abandoned();
    assert_eq!(leader.aborted(), [(1, 0, 2), (2, 1, 3)]);
    assert_eq!(leader.log().last_stable_offset(), 4);
}

#[test]
fn a_restore_finds_the_aborts_after_its_snapshot_and_aborts_what_lacks_its_marker() {
    let mut old = Leader::new();
    old.begin(1, 0, 0, 10);
    let early = old.replica.snapshot().unwrap().state;
    old.end(1, 0, 10, Abort);
    old.begin(2, 0, 0, 11);

    let uploaded = old.entries.len();
    old.end(2, 0, 11, Abort);
    old.begin(3, 0, 0, 12);
    let late = old.replica.snapshot().unwrap().state;
    for snapshot in [early, late] {
        let mut scan = TransactionScan::new(&Log::installed(&snapshot).unwrap());
        for entry in &old.entries[..uploaded] {
            scan.entry(entry.index, &entry.data);
        }

        let mut log = Log::default();
        log.entry(
            0,
            0,
            &batch::assemble(&BatchHeader::without_records(2, 0), &[]),
        );
        log.committed(0);
        log.restore_transactions(scan);

        let stored = crate::raft::Stored::new(vec![1]);
        let mut leader = Leader::start(Restore::from_parts(stored, log), Vec::new());
        assert_eq!(leader.log().last_stable_offset(), 2);
        leader.abort_abandoned();
        assert_eq!(leader.aborted(), [(1, 0, 1), (2, 2, 3)]);
        assert_eq!(leader.log().last_stable_offset(), 4);
    }
}

#[test]
fn a_restore_finds_an_abort_whose_opening_entry_is_deleted() {
    let mut old = Leader::new();
    old.begin(1, 0, 0, 10);
    let deleted = old.entries.len();
    old.send(1, 0, 1);
    old.end(1, 0, 10, Abort);

    let mut scan = TransactionScan::new(&Log::default());
    scan.infer_openings();
    for entry in &old.entries[deleted..] {
        scan.entry(entry.index, &entry.data);
    }

    let restored = scan.finish(1, 3);
    let first_offsets = restored.aborted().iter().map(|it| it.first_offset);
    assert!(first_offsets.eq([1]) && !restored.has_open());
}

#[test]
fn an_old_snapshot_learns_from_a_compacted_log_that_its_transactions_have_ended() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.begin(2, 0, 0, 11);
    leader.begin(3, 0, 0, 12);
    leader.end(3, 0, 12, Abort);
    let snapshot = leader.replica.snapshot().unwrap().state;
    leader.end(1, 0, 10, Commit);
    leader.end(2, 0, 11, Commit);
    let erased = leader.entries.len();
    leader.begin(1, 0, 1, 13);
    leader.end(1, 0, 13, Abort);
    let settled = leader.log().plan_settled(6).unwrap();
    leader.control(settled.clone());
    let mut scan = TransactionScan::new(&Log::installed(&snapshot).unwrap());
    for entry in &leader.entries[erased..] {
        scan.entry(entry.index, &entry.data);
    }
    assert_eq!(&scan.finish(0, 8), leader.log().transactions());

    let pass = Pass {
        keys: OffsetMap::new((0, 0), 10, 1 << 10),
        now_ms: 0,
        delete_retention_ms: 0,
        tombstones_below: 100,
        transactions: leader.replica.transaction_view(100),
    };
    assert!(pass.is_spent(&Control::Settled { below: 5 }, 8) && !pass.is_spent(&settled, 8));
}

#[test]
fn nothing_is_settled_beyond_an_open_transaction_whose_first_records_are_deleted() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.begin(2, 0, 0, 11);
    leader.end(1, 0, 10, Commit);
    leader.control(Control::Trim { offset: 3 });
    let settled = leader.log().plan_settled(3);
    assert_eq!(settled, Some(Control::Settled { below: 1 }));
}

#[test]
fn an_upload_ends_before_the_oldest_open_transaction() {
    let mut leader = Leader::new();
    leader.send_plain();
    let stable_index = leader.replica.group().last_index();
    leader.begin(1, 0, 0, 10);
    leader.send_plain();
    assert_eq!(leader.log().backlog(), 0..1);

    let mut uploader = tier::Uploader::default();
    uploader.request_backup(leader.log());
    let step = uploader.next_step(&tier::UploadContext {
        group: leader.replica.group(),
        log: leader.log(),
        config: &tier::TierConfig::default(),
        bucket: &BucketState::default(),
        settings: &tier::Settings::default(),
        backlog_bytes: 0,
        clean_offset: 0,
        cold_end: 0,
        snapshot_ms: 0,
        now_ms: 1,
    });

    let Some(tier::Step::Run(tier::Job {
        work: tier::Work::Upload(span),
        ..
    })) = step
    else {
        panic!("{step:?}")
    };
    assert_eq!(span.last_index, stable_index);
}

#[test]
fn compaction_drops_aborted_batches_at_once_and_markers_only_when_they_are_settled() {
    let mut leader = Leader::new();
    leader.begin(1, 0, 0, 10);
    leader.end(1, 0, 10, Commit);
    leader.begin(1, 0, 1, 12);
    leader.end(1, 0, 12, Abort);
    leader.begin(1, 0, 2, 14);
    let pass_at = |leader: &Leader, now_ms, members_clean_below| {
        let transactions = leader.replica.transaction_view(members_clean_below);
        Pass {
            keys: OffsetMap::new((0, 0), 10, 1 << 10),
            now_ms,
            delete_retention_ms: 100,
            tombstones_below: transactions.erasable_below(),
            transactions,
        }
    };
    let batches: Vec<_> = leader
        .batches()
        .map(|(header, bytes)| (header, bytes[batch::HEADER_LEN..].to_vec()))
        .collect();
    let first = pass_at(&leader, 1000, 0);
    let view = &first.transactions;
    let seen = batches
        .iter()
        .map(|(it, _)| (view.hides_keys(it), view.is_unstable(it)));
    let normal = (false, false);
    assert!(seen.eq([normal, normal, (true, false), normal, (false, true)]));
    let clean = |at: usize| first.clean(&batches[at].0, &batches[at].1).retained;
    assert_eq!(
        [clean(0), clean(2)],
        [Retained::Unchanged, Retained::Nothing]
    );
    let Retained::Records(header, records) = clean(3) else {
        panic!("the marker gets a delete horizon")
    };
    assert!(Marker::read(&header, &batch::assemble(&header, &records)).is_some());
    let is_erased = |pass: Pass| pass.clean(&header, &records).retained == Retained::Nothing;
    let controls = leader
        .entries
        .iter()
        .filter_map(|entry| Control::decode(&entry.data).ok());
    let opens: Vec<Control> = controls.collect();

    assert!(!is_erased(pass_at(&leader, 2000, 4)));
    leader.control(leader.log().plan_settled(3).unwrap());
    let pass = pass_at(&leader, 2000, 4);
    assert!(pass.is_spent(&opens[0], 0) && !pass.is_spent(&opens[1], 2) && !is_erased(pass));
    leader.control(leader.log().plan_settled(4).unwrap());
    assert_eq!(
        (leader.aborted(), leader.log().plan_settled(5)),
        (vec![], None)
    );
    assert!(pass_at(&leader, 2000, 4).is_spent(&opens[1], 2));
    assert!(!is_erased(pass_at(&leader, 1099, 4)) && is_erased(pass_at(&leader, 1100, 4)));
    assert!(!without_records(&header).is_control());
}

/// Applies one step of three producers and of a coordinator whose messages are late, repeated and reordered.
fn run_step(leader: &mut Leader, serial: &mut i64, (kind, id, choice): (u8, i64, u8)) {
    let known = leader.log().producers().get(id);
    let current = known.map_or(0, |producer| producer.epoch);
    let last = known.and_then(|producer| producer.batches.back());
    let sequence = last.map_or(0, |batch| batch.last_sequence + 1);
    let open = leader.log().transactions().open_of(id);
    let open_serial = open.map_or(*serial, |it| it.open.serial.0);
    let raised = current + i16::from(choice / 4);
    let outcome = [Abort, Commit][usize::from(choice % 2)];
    let high_watermark = leader.log().high_watermark();
    *serial += 1;

    match kind {
        0..=3 if choice == 0 => _ = leader.send_in(true, id, current + 1, 0),
        0..=3 => _ = leader.send(id, current, sequence - i32::from(choice == 1)),
        4..=7 if leader.questions.is_empty() => {}
        4..=7 if choice == 0 => _ = leader.answer(Err(EnlistError::Unavailable)),
        4..=7 => _ = leader.answer(Ok(grant(*serial - i64::from(choice)))),
        8 | 9 => _ = leader.end(id, raised, open_serial, outcome),
        10 => _ = leader.end(id, raised, *serial - i64::from(choice), outcome),
        11 if choice == 0 => leader.expire_all(),
        11 if choice == 1 => leader.control(Control::Trim {
            offset: high_watermark / 2,
        }),
        _ => _ = leader.send_plain(),
    }
}

fn checkpoint(log: &Log) -> Bytes {
    let mut out = Writer::new();
    log.encode(&mut out);
    out.finish()
}

proptest! {
    /// Each round has steps that a follower appends and the next leader replaces, and then steps that are committed.
    #[test]
    fn every_replica_derives_the_same_state_and_clients_see_only_committed_records(
        rounds in prop::collection::vec(prop::array::uniform2(prop::collection::vec((0..13u8, 0..3i64, 0..8u8), 0..30)), 1..4),
        (damage_at, damage) in (any::<usize>(), any::<u8>()),
    ) {
        let (mut leader, mut follower, mut serial) = (Leader::new(), Log::default(), 0);
        for [lost, kept] in rounds {
            let (state, entries) = (leader.replica.encode(), leader.entries.clone());
            let committed = leader.replica.group().committed();
            lost.into_iter().for_each(|step| run_step(&mut leader, &mut serial, step));
            follower = Log::default();
            follow(&mut follower, &leader.entries);
            follower.committed(committed);
            let restarted = Log::decode(&mut Reader::new(&checkpoint(&follower))).unwrap();
            prop_assert_eq!(&restarted, &follower);
            let mut joined = Log::installed(&follower.snapshot(committed)).unwrap();
            // Its own snapshot must not make the next replica apply the entries twice.
            joined = Log::installed(&joined.snapshot(0)).unwrap();

            let common = entries.len();
            leader = Leader::start(Restore::decode(&state).unwrap(), entries);
            kept.into_iter().for_each(|step| run_step(&mut leader, &mut serial, step));
            follower = restarted;
            follow(&mut follower, &leader.entries[common..]);
            follow(&mut joined, &leader.entries);
            for log in [&mut follower, &mut joined] {
                log.committed(leader.replica.group().committed());
                prop_assert_eq!(log.transactions(), leader.log().transactions());
                prop_assert_eq!(log.producers(), leader.log().producers());
                prop_assert_eq!(log.last_stable_offset(), leader.log().last_stable_offset());
            }
        }
        let (start, stable) = (leader.log().start_offset(), leader.log().last_stable_offset());
        let (committed, undecided) = leader.decided_by_markers();
        prop_assert_eq!(stable, undecided.first().map_or(leader.log().high_watermark(), |first| start.max(*first)));
        for from in start..stable {
            for to in [from + 1, stable] {
                prop_assert_eq!(leader.read_committed(from, to), Vec::from_iter(committed.range(from..to).copied()));
            }
        }
        for bytes in [checkpoint(&follower), follower.snapshot(u64::MAX)] {
            let mut bytes = bytes.to_vec();
            let at = damage_at % bytes.len();
            bytes[at] = damage;
            for log in [Log::decode(&mut Reader::new(&bytes)), Log::installed(&bytes)].iter().flatten() {
                log.transactions().aborted().overlapping(0, log.last_stable_offset());
            }
        }
    }
}
