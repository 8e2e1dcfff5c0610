//! What a replica backfills, which replica can supply a lost object, and from which objects a recovery continues.

use proptest::prelude::*;

use super::tests::{log_with, object, offsets};
use super::*;
use crate::partition::manifest::{Change, Object};
use crate::partition::{Control, LocalStart, Log};

/// Three objects of 10 bytes, whose newest records have the timestamps 10, 20 and 30. No record is local.
fn trimmed_log() -> Log {
    let objects = [10, 20, 30].map(|end| Object {
        max_ts: end,
        ..object(end - 10, end)
    });
    let mut log = log_with(&objects, 30);
    log.trim_entries(30);
    log
}

fn start_at(offset: i64) -> LocalStart {
    let index = offset as u64 + 2;
    LocalStart { index, offset }
}

/// For a replica with 5 local bytes, at the time 100.
fn missing_bytes(log: &Log, config: TierConfig) -> u64 {
    let backfill = Backfill::plan(log, start_at(30), 5, &config, 100);
    backfill.map_or(0, |backfill| backfill.missing_bytes)
}

#[test]
fn a_replica_backfills_up_to_its_local_retention_or_else_everything() {
    let log = trimmed_log();
    for (ms, bytes, expected) in [
        (None, None, 30),
        (Some(80), None, 20),
        (Some(69), None, 0),
        (Some(80), Some(12), 7),
        (None, Some(5), 0),
    ] {
        let mut config = TierConfig {
            uploads: true,
            local_retention: Limits { ms, bytes },
            ..TierConfig::default()
        };
        assert_eq!(missing_bytes(&log, config), expected, "{config:?}");

        config.is_compacted = true;
        assert_eq!(missing_bytes(&log, config), 30);
    }
}

#[test]
fn nothing_is_backfilled_until_the_leader_has_decided_what_a_switch_off_keeps() {
    let config = TierConfig {
        drops_remote: true,
        ..TierConfig::default()
    };
    let mut log = trimmed_log();
    for (index, start_offset, is_tiered, expected) in [(40, 0, true, 0), (41, 10, false, 20)] {
        let change = Box::new(Change::Tiered(is_tiered));
        log.entry(
            index,
            1,
            &Control::Manifest {
                start_offset,
                change,
            }
            .encode(),
        );
        log.committed(index);
        assert_eq!(missing_bytes(&log, config), expected);
    }
}

#[test]
fn a_replica_has_all_that_there_is_only_if_no_peer_may_have_more() {
    let config = TierConfig::default();
    let backfill = Backfill::plan(&trimmed_log(), start_at(20), 0, &config, 100).unwrap();
    for (peer_offset, is_complete, is_any_silent, expected) in [
        (19, false, false, PeerRecords::Older),
        (0, true, true, PeerRecords::Older),
        (20, false, false, PeerRecords::NothingOlder),
        (30, false, true, PeerRecords::Unknown),
        (20, true, true, PeerRecords::NothingOlder),
    ] {
        let start = start_at(peer_offset);
        let reports = [Holding { start, is_complete }];
        let found = backfill.compare_with_peers(&reports, is_any_silent);
        assert_eq!(found, expected, "{reports:?}");
    }

    let alone = backfill.compare_with_peers(&[], false);
    assert_eq!(alone, PeerRecords::NothingOlder);
}

#[test]
fn a_log_that_local_retention_may_have_left_does_not_wait_for_a_dead_peer() {
    for (ms, own_offset, peer_offset, expected) in [
        (Some(75), 25, 25, PeerRecords::NothingOlder),
        (Some(75), 25, 24, PeerRecords::Older),
        // These replicas certainly lack a record that they should hold.
        (Some(75), 30, 30, PeerRecords::Unknown),
        (Some(80), 25, 25, PeerRecords::Unknown),
        (None, 25, 25, PeerRecords::Unknown),
    ] {
        let config = TierConfig {
            uploads: true,
            local_retention: Limits { ms, bytes: None },
            ..TierConfig::default()
        };
        let own_start = start_at(own_offset);
        let backfill = Backfill::plan(&trimmed_log(), own_start, 5, &config, 100).unwrap();

        let reports = [Holding {
            start: start_at(peer_offset),
            is_complete: false,
        }];
        let found = backfill.compare_with_peers(&reports, true);
        assert_eq!(found, expected, "{ms:?}, {own_offset}, {peer_offset}");
    }
}

#[test]
fn a_replica_can_supply_an_object_if_it_has_all_records_that_are_not_deleted() {
    let entry = object(10, 20);
    let reupload = Reupload {
        entry,
        damaged: [entry.name].into(),
        start_offset: 15,
    };
    for (local_start, expected) in [(0, Some(10)), (15, Some(15)), (16, None)] {
        let span = reupload.plan_span(&entry, start_at(local_start));
        assert_eq!(span.map(|span| span.first_offset), expected);
    }
}

#[test]
fn the_newest_run_passes_over_orphans_old_backups_and_a_history_that_was_given_up() {
    let listed = [(0, 5), (10, 20), (10, 25), (20, 30), (30, 50)];
    let mut objects = listed.map(|(first, next)| object(first, next)).to_vec();
    assert_eq!(
        offsets(&find_newest_run(objects.clone())),
        [(10, 20), (20, 30), (30, 50)]
    );

    // One object of 10 bytes is more compacted than two.
    objects.push(object(10, 30));
    objects.push(Object {
        last_term: 1001,
        ..object(30, 40)
    });
    assert_eq!(offsets(&find_newest_run(objects)), [(10, 30), (30, 40)]);
}

#[test]
fn a_survivor_keeps_its_log_if_the_bucket_lacks_records_that_are_not_known_to_be_deleted() {
    let chosen = ChosenReplica {
        log: trimmed_log(),
        committed: 31,
        ..ChosenReplica::default()
    };
    let recover = |offset| {
        let mut reader = RunReader::new(&chosen);
        reader.add_object(object(20, 50), &[]);
        reader.add_entry(40, &Control::Trim { offset }.encode());
        reader.finish()
    };
    assert_eq!(recover(19).unwrap_err(), UnusableRun::Incomplete);

    let log = Log::installed(&recover(25).unwrap().state).unwrap();
    assert_eq!(log.start_offset()..log.end_offset(), 25..50);
    assert!(log.starts_in_bucket());
}

proptest! {
    #[test]
    fn a_run_has_no_gap_and_reaches_the_highest_offset(
        ranges in prop::collection::vec((0..20_i64, 1..5_i64), 0..30),
    ) {
        let objects = ranges.iter().map(|(first, count)| object(*first, first + count));
        let highest = objects.clone().map(|object| object.next_offset).max();
        let run = find_newest_run(objects.collect());
        prop_assert!(run.is_sorted_by(Object::adjoins));
        prop_assert_eq!(run.last().map(|last| last.next_offset), highest);
    }
}
