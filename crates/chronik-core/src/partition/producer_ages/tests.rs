//! Which producers a leader evicts and when, and that every replica follows it.

use std::collections::BTreeSet;

use bytes::BytesMut;
use chronik_records::{BatchBuilder, BatchHeader, batch};
use proptest::prelude::*;

use super::{FINISHED_MS, IDLE_MS};
use crate::partition::control::Eviction;
use crate::partition::test_leader::Leader;
use crate::partition::{Acks, Control, Log, Outcome, ProducedBatch};
use crate::pool::Tenant;
use crate::transaction;
use crate::wire::{Reader, Writer};

const DAY_MS: u64 = 86_400_000;
/// Stands for an anonymous client.
const NO_OWNER: &str = "";

fn build_batch(producer: i64, sequence: i32) -> Vec<u8> {
    let mut builder = BatchBuilder::idempotent(producer, 0, sequence);
    builder.push(5, None, Some(b"value"), &[]);
    builder.build()
}

fn produce(leader: &mut Leader, user: &str, producer: i64, sequence: i32) -> Vec<Outcome> {
    let bytes = BytesMut::from(&build_batch(producer, sequence)[..]);
    let batch = ProducedBatch {
        header: BatchHeader::check(&bytes).unwrap(),
        bytes,
        acks: Acks::All { min_replicas: 1 },
        expected_epoch: None,
        admission: None,
        user: Some(Tenant::named(user)).filter(Tenant::is_known),
    };
    leader.replica.submit((), batch);
    leader.settle(Vec::new())
}

/// Evicts all that may go at this time, and returns the producers that are left.
fn evict(leader: &mut Leader, owner: &str, now_ms: u64) -> Vec<i64> {
    let owners = BTreeSet::from([Tenant::named(owner)]);
    loop {
        let before = leader.log().producers().len();
        let evicted = leader
            .replica
            .evict_producers((), owners.clone(), now_ms, DAY_MS);
        leader.settle(Vec::new());
        assert_eq!(leader.log().producers().len(), before - evicted);
        if evicted == 0 {
            return leader.log().producers().iter().map(|(id, _)| id).collect();
        }
    }
}

/// Appends a batch to a follower's log, with the index of its entry as its offset.
fn append_batch(log: &mut Log, index: u64, producer: i64) {
    let mut bytes = build_batch(producer, 0);
    batch::assign_offset(&mut bytes, index as i64, 1);
    log.entry(index, 1, &bytes);
}

fn append_owner(log: &mut Log, index: u64, owner: &str) {
    log.entry(
        index,
        1,
        &Control::ProducerOwner(Tenant::named(owner)).encode(),
    );
}

#[test]
fn only_producers_that_no_longer_retry_are_evicted() {
    const PLAIN: i64 = 1;
    const FINISHED: i64 = 2;
    const OPEN: i64 = 3;
    const OPEN_AGAIN: i64 = 4;

    let cases: [(u64, &[i64]); 4] = [
        (FINISHED_MS - 1, &[PLAIN, FINISHED, OPEN, OPEN_AGAIN]),
        (FINISHED_MS, &[PLAIN, OPEN, OPEN_AGAIN]),
        (IDLE_MS - 1, &[PLAIN, OPEN, OPEN_AGAIN]),
        (IDLE_MS, &[OPEN, OPEN_AGAIN]),
    ];
    for (idle_ms, expected) in cases {
        let mut leader = Leader::new();
        produce(&mut leader, NO_OWNER, PLAIN, 0);
        for producer in [FINISHED, OPEN_AGAIN] {
            leader.begin(producer, 0, 0, 1);
            leader.end(producer, 0, 1, transaction::Outcome::Commit);
        }
        leader.begin(OPEN, 0, 0, 1);
        leader.begin(OPEN_AGAIN, 0, 1, 2);

        assert_eq!(evict(&mut leader, NO_OWNER, 0).len(), 4);
        assert_eq!(
            evict(&mut leader, NO_OWNER, idle_ms),
            expected,
            "after {idle_ms} ms"
        );
    }
}

#[test]
fn an_owner_loses_its_own_oldest_producers_which_may_return_with_any_sequence() {
    let mut leader = Leader::new();
    produce(&mut leader, "User:modest", 0, 0);
    produce(&mut leader, NO_OWNER, 1, 0);
    for producer in 10..18 {
        produce(&mut leader, "User:greedy", producer, 0);
    }
    let entries = leader.entries.iter();
    assert_eq!(entries.filter(|entry| Control::is(&entry.data)).count(), 3);

    evict(&mut leader, "User:greedy", 0);
    produce(&mut leader, "User:greedy", 10, 1);
    let owners = BTreeSet::from([Tenant::named("User:greedy")]);
    assert_eq!(
        leader.replica.evict_producers((), owners, IDLE_MS, DAY_MS),
        2
    );
    leader.settle(Vec::new());
    assert!(!leader.log().producers().contains(12) && leader.log().producers().contains(13));

    assert_eq!(evict(&mut leader, "User:greedy", IDLE_MS), [0, 1, 10]);
    let returned = produce(&mut leader, "User:greedy", 11, 40);
    assert_eq!(returned, [Outcome::Appended { base_offset: 11 }]);
}

#[test]
fn the_producer_of_an_empty_transaction_belongs_to_the_user_of_its_first_batch() {
    const PRODUCER: i64 = 2;
    // The user of the batch, whether the pool must admit the producer, and what the topic and each user then hold.
    let cases: [(&str, bool, &[usize]); 3] = [
        (NO_OWNER, false, &[1, 1]),
        ("User:modest", true, &[0, 2]),
        ("User:greedy", true, &[0, 1, 1]),
    ];
    for (user, needs_admission, expected) in cases {
        let mut leader = Leader::new();
        produce(&mut leader, "User:modest", 1, 0);
        leader.end(PRODUCER, 0, 1, transaction::Outcome::Commit);

        let tenant = Some(Tenant::named(user)).filter(Tenant::is_known);
        let producers = leader.log().producers();
        assert_eq!(
            producers.needs_admission(PRODUCER, tenant.as_ref()),
            needs_admission
        );

        produce(&mut leader, user, PRODUCER, 0);
        let producers = leader.log().producers();
        let holdings = producers.count_by_owner(&Tenant::of_topic("t"));
        let amounts: Vec<usize> = holdings.iter().map(|holding| holding.amount).collect();
        assert_eq!(amounts, expected, "after a batch of {user:?}");
        assert!(!producers.needs_admission(PRODUCER, tenant.as_ref()));
    }
}

#[test]
fn the_time_before_an_election_or_a_refusal_is_not_idle_time() {
    let interruptions: [fn(&mut Leader); 2] = [Leader::force_leadership, |leader| {
        let refused = produce_to_too_few_replicas(leader, 1, 1);
        assert_eq!(refused, [Outcome::NotEnoughReplicas]);
    }];
    for interrupt in interruptions {
        let mut leader = Leader::new();
        produce(&mut leader, NO_OWNER, 1, 0);
        evict(&mut leader, NO_OWNER, 0);

        interrupt(&mut leader);
        assert_eq!(evict(&mut leader, NO_OWNER, IDLE_MS), [1]);
        assert!(evict(&mut leader, NO_OWNER, 2 * IDLE_MS).is_empty());
    }
}

fn produce_to_too_few_replicas(leader: &mut Leader, producer: i64, sequence: i32) -> Vec<Outcome> {
    let bytes = BytesMut::from(&build_batch(producer, sequence)[..]);
    let header = BatchHeader::check(&bytes).unwrap();
    leader
        .replica
        .produce((), header, bytes, Acks::All { min_replicas: 2 }, None);
    leader.settle(Vec::new())
}

#[test]
fn a_batch_behind_a_refused_one_is_told_to_retry_too() {
    let mut leader = Leader::new();
    // The producer is new in the first round, and known in the second.
    for first in [0, 2] {
        let refused = produce_to_too_few_replicas(&mut leader, 1, first);
        assert_eq!(refused, [Outcome::NotEnoughReplicas]);
        let overtaking = produce(&mut leader, NO_OWNER, 1, first + 1);
        assert_eq!(overtaking, [Outcome::NotEnoughReplicas]);

        for sequence in [first, first + 1] {
            let base_offset = i64::from(sequence);
            let retried = produce(&mut leader, NO_OWNER, 1, sequence);
            assert_eq!(retried, [Outcome::Appended { base_offset }]);
        }
    }
}

#[test]
fn the_retry_of_a_stored_batch_is_never_told_that_it_was_not_stored() {
    let mut leader = Leader::new();
    produce(&mut leader, NO_OWNER, 1, 0);
    let retried = produce_to_too_few_replicas(&mut leader, 1, 0);
    assert_eq!(retried, [Outcome::Unknown]);
}

#[test]
fn a_partition_with_too_many_producers_forgets_those_of_its_largest_owner() {
    let mut log = Log::default();
    append_owner(&mut log, 1, "User:modest");
    append_batch(&mut log, 2, 2);
    append_owner(&mut log, 3, "User:greedy");
    for index in 4..17_000 {
        append_batch(&mut log, index, index as i64);
        log.committed(index);
    }

    assert!(log.producers().contains(2));
    assert!(!log.producers().contains(4));
}

proptest! {
    #[test]
    fn owners_and_evictions_survive_restarts_and_snapshots_and_are_rolled_back(
        steps in prop::collection::vec((0..4_u8, 0..5_usize), 1..40),
        kept in 0..40_usize,
    ) {
        let build = |count: usize| {
            let mut log = Log::default();
            for (index, (kind, number)) in (1_u64..).zip(steps.iter().take(count)) {
                let owner = [NO_OWNER, "a", "b", "c", "d"][*number];
                match kind {
                    0 => append_owner(&mut log, index, owner),
                    1 => {
                        let eviction = Eviction {
                            owners: BTreeSet::from([Tenant::named(owner)]),
                            idle_below: log.end_offset(),
                            finished_below: 0,
                        };
                        log.entry(index, 1, &Control::EvictProducers(eviction).encode());
                    }
                    _ => append_batch(&mut log, index, *number as i64),
                }
            }
            log
        };
        let log = build(steps.len());
        let expected = build(kept);

        let installed = Log::installed(&log.snapshot(kept as u64)).unwrap();
        prop_assert_eq!(installed.producers(), expected.producers());

        let mut out = Writer::new();
        log.encode(&mut out);
        let mut restarted = Log::decode(&mut Reader::new(&out.finish())).unwrap();
        prop_assert_eq!(&restarted, &log);
        restarted.truncate(kept as u64 + 1);
        prop_assert_eq!(restarted.producers(), expected.producers());
    }
}
