//! Transactions on a leader that is the only voter, and on the logs that follow, restore or replay its entries.

use chronik_records::BatchBuilder;
use proptest::prelude::*;
use raft::eraftpb::Entry;

use super::*;
use crate::partition::enlistments::{MAX_WAITING_BATCHES, MAX_WAITING_PRODUCERS};
use crate::partition::test_leader::{Leader, SETTINGS, grant};
use crate::partition::transactions::MAX_OPEN;
use crate::partition::{Log, Restore, TransactionScan};
use crate::transaction::Outcome::{Abort, Commit};
use crate::wire::{Reader, Writer};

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
    let first_offsets = restored
        .aborted()
        .iter()
        .map(|aborted| aborted.first_offset);
    assert!(first_offsets.eq([1]) && !restored.has_open());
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

/// Applies one step of three producers and of a coordinator whose messages are late, repeated and reordered.
fn run_step(leader: &mut Leader, serial: &mut i64, (kind, id, choice): (u8, i64, u8)) {
    let known = leader.log().producers().get(id);
    let current = known.as_ref().map_or(0, |producer| producer.epoch);
    let last = known.and_then(|producer| producer.batches.last().copied());
    let sequence = last.map_or(0, |batch| batch.last_sequence + 1);
    let open = leader.log().transactions().open_of(id);
    let open_serial = open.map_or(*serial, |transaction| transaction.open.serial.0);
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
