//! Kafka's rules for idempotent producers, epochs and trimming.

use bytes::Bytes;
use chronik_records::BatchError;
use chronik_records::batch::{self, BatchHeader, HEADER_LEN};
use proptest::prelude::*;

use super::producers::SequenceError;
use super::{Appended, Control, Log, Rejected, Restore, test_leader};
use crate::wire::{Reader, Writer};

fn header(producer: i64, epoch: i16, sequence: i32, count: i32) -> BatchHeader {
    BatchHeader {
        base_offset: 0,
        batch_length: 100,
        leader_epoch: 1,
        crc: 0,
        attributes: 0,
        last_offset_delta: count - 1,
        base_timestamp: 7,
        max_timestamp: 9,
        producer_id: producer,
        producer_epoch: epoch,
        base_sequence: sequence,
        record_count: count,
    }
}

fn append(log: &mut Log, mut batch: BatchHeader) -> Result<Appended, Rejected> {
    let placed = log.place(&batch)?;
    if let Appended::At { base_offset } = placed {
        batch.base_offset = base_offset;
        log.record(&batch);
    }
    Ok(placed)
}

#[test]
fn a_duplicate_batch_gets_its_original_offset() {
    let mut log = Log::default();
    for sequence in 0..7 {
        append(&mut log, header(5, 0, sequence, 1)).unwrap();
    }

    let again = append(&mut log, header(5, 0, 3, 1)).unwrap();
    assert!(matches!(again, Appended::Duplicate(seen) if seen.base_offset == 3));
    let forgotten = append(&mut log, header(5, 0, 1, 1));
    assert_eq!(
        forgotten,
        Err(SequenceError::OutOfOrder { got: 1, last: 6 }.into())
    );
    assert_eq!(log.end_offset(), 7);
}

#[test]
fn sequences_wrap_and_epochs_fence() {
    let mut log = Log::default();
    append(&mut log, header(5, 3, i32::MAX - 1, 2)).unwrap();
    append(&mut log, header(5, 3, 0, 1)).unwrap();
    let old = append(&mut log, header(5, 2, 1, 1));
    assert_eq!(
        old,
        Err(SequenceError::OldEpoch { got: 2, current: 3 }.into())
    );

    let late = append(&mut log, header(5, 4, 1, 1));
    assert_eq!(late, Err(SequenceError::EpochNotAtZero { got: 1 }.into()));
    append(&mut log, header(5, 4, 0, 1)).unwrap();
    append(&mut log, header(6, 0, 77, 1)).expect("an unknown producer may begin anywhere");
}

#[test]
fn epochs_end_where_the_next_begins() {
    let mut log = Log::default();
    for epoch in [1, 1, 4] {
        append(
            &mut log,
            BatchHeader {
                leader_epoch: epoch,
                ..header(-1, -1, -1, 10)
            },
        )
        .unwrap();
    }

    log.entry_appended(3, 30);
    log.committed(3);
    assert_eq!(log.epoch_end(1), Some((1, 20)));
    assert_eq!(log.epoch_end(3), Some((1, 20)));
    assert_eq!(log.epoch_end(4), Some((4, 30)));
    assert_eq!(log.epoch_end(5), None);
    assert_eq!(log.epoch_end(0), Some((0, 0)));

    log.trim(25);
    assert_eq!(log.epoch_at(25), Some(4));
    assert_eq!(log.epoch_end(1), Some((1, 25)));
}

#[test]
fn a_new_replica_applies_a_trim_whose_batches_were_compacted_away() {
    let mut log = Log::default();
    // An entry whose batch compaction erased arrives empty.
    log.entry(2, 1, &[]);
    log.entry(3, 1, &Control::Trim { offset: 7 }.encode());
    log.committed(3);
    assert_eq!((log.start_offset(), log.high_watermark()), (7, 7));
}

#[test]
fn a_batch_is_checked_before_it_is_stored() {
    let mut bytes = vec![0; HEADER_LEN + 10];
    bytes[8..12].copy_from_slice(&(HEADER_LEN as i32 + 10 - 12).to_be_bytes());
    bytes[16] = 2;
    bytes[57..61].copy_from_slice(&1i32.to_be_bytes());
    batch::set_log_append_time(&mut bytes, 1234);
    assert_eq!(BatchHeader::check(&bytes).unwrap().max_timestamp, 1234);

    batch::assign_offset(&mut bytes, 99, 7);
    assert_eq!(BatchHeader::check(&bytes).unwrap().base_offset, 99);
    bytes[70] ^= 1;
    assert!(matches!(
        BatchHeader::check(&bytes),
        Err(BatchError::Checksum { .. })
    ));
    assert_eq!(BatchHeader::check(&bytes[..60]), Err(BatchError::Short(60)));
    bytes[16] = 1;
    assert_eq!(BatchHeader::check(&bytes), Err(BatchError::Magic(1)));
}

/// An entry of batches, each with a producer and its number of records, placed at the end of `log`.
fn entry(log: &Log, epoch: i32, batches: &[(i64, i32)]) -> Vec<u8> {
    let mut next_offset = log.end_offset();
    let mut bytes = Vec::new();
    for (producer, count) in batches {
        let mut batch = vec![0; HEADER_LEN];
        batch[8..12].copy_from_slice(&(HEADER_LEN as i32 - 12).to_be_bytes());
        batch[16] = 2;
        batch[23..27].copy_from_slice(&(count - 1).to_be_bytes());
        batch[43..51].copy_from_slice(&producer.to_be_bytes());
        batch[53..57].copy_from_slice(&(next_offset as i32).to_be_bytes());
        batch[57..61].copy_from_slice(&count.to_be_bytes());
        batch::assign_offset(&mut batch, next_offset, epoch);
        next_offset += i64::from(*count);
        bytes.extend(batch);
    }

    bytes
}

fn append_entry(log: &mut Log, index: u64, epoch: i32, batches: &[(i64, i32)]) {
    let bytes = entry(log, epoch, batches);
    log.entry(index, epoch, &bytes);
}

#[test]
fn a_replaced_entry_leaves_nothing_behind() {
    let mut log = Log::default();
    append_entry(&mut log, 2, 2, &[(7, 3)]);
    log.committed(2);
    let before = log.clone();
    append_entry(&mut log, 3, 2, &[(7, 2), (8, 1)]);
    append_entry(&mut log, 4, 3, &[]);
    append_entry(&mut log, 5, 3, &[(-1, 4)]);
    log.truncate(3);
    assert_eq!(log, before);

    append_entry(&mut log, 3, 4, &[(8, 2)]);
    assert_eq!(log.epoch_at(3), Some(4));
    assert_eq!(log.end_offset(), 5);
}

#[test]
fn a_snapshot_knows_producers_of_entries_that_follow_it() {
    let mut leader = Log::default();
    for index in 2..8 {
        append_entry(&mut leader, index, 2, &[(7, 1), (8, 1)]);
    }

    leader.committed(6);
    leader.trim_entries(4);
    let mut joined = Log::installed(&leader.snapshot(6)).unwrap();
    assert_eq!((joined.start_offset(), joined.end_offset()), (4, 4));

    for index in 4..8 {
        append_entry(&mut joined, index, 2, &[(7, 1), (8, 1)]);
    }
    joined.committed(6);
    assert_eq!(joined.producers(), leader.producers());
    assert_eq!(joined.high_watermark(), leader.high_watermark());
    assert_eq!(joined.epoch_at(5), Some(2));
}

proptest! {
    #[test]
    fn truncation_undoes_every_effect(
        steps in prop::collection::vec((0i32..2, prop::collection::vec((-1i64..3, 1i32..4), 0..3)), 1..30),
        kept in 0usize..30,
        committed in 0usize..30,
    ) {
        let build = |count: usize| {
            let mut log = Log::default();
            let mut epoch = 1;
            for (at, (epochs, batches)) in steps.iter().take(count).enumerate() {
                epoch += epochs;
                append_entry(&mut log, at as u64 + 2, epoch, batches);
                if at < committed.min(kept) {
                    log.committed(at as u64 + 2);
                }
            }
            log
        };
        let mut log = build(steps.len());
        let mut out = Writer::new();
        log.encode(&mut out);
        let mut restored = Log::decode(&mut Reader::new(&out.finish())).unwrap();
        for log in [&mut log, &mut restored] {
            log.truncate(kept as u64 + 2);
        }
        prop_assert_eq!(&log, &build(kept));
        prop_assert_eq!(restored, log);
    }

    #[test]
    fn a_log_round_trips_through_its_encoding(steps in prop::collection::vec((0i64..4, 1i32..4), 0..40)) {
        let mut log = Log::default();
        let mut next = [0; 4];
        for (index, (producer, count)) in steps.into_iter().enumerate() {
            append(&mut log, header(producer, 0, next[producer as usize], count)).unwrap();
            next[producer as usize] += count;
            log.entry_appended(index as u64 + 1, log.end_offset());
            log.committed(index as u64 / 2);
        }
        let mut out = Writer::new();
        log.encode(&mut out);
        let bytes = out.finish();
        prop_assert_eq!(Log::decode(&mut Reader::new(&bytes)).unwrap(), log);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = BatchHeader::check(&bytes);
        let _ = batch::each(&bytes).count();
        let _ = Log::decode(&mut Reader::new(&bytes));
    }
}

#[test]
fn a_log_without_records_continues_at_their_end_offset() {
    let mut log = Log::without_records(40, Some(6), Some(Bytes::from_static(b"groups")));
    let installed = Log::installed(&log.snapshot(9)).unwrap();
    assert_eq!(
        (installed.start_offset(), installed.high_watermark()),
        (40, 40)
    );
    assert_eq!(installed.kept(), log.kept());
    assert_eq!(installed.epoch_end(6), Some((6, 40)));

    // A previously acknowledged batch is gone, so resending it appends it as new.
    let mut batch = header(5, 0, 17, 1);
    batch.leader_epoch = 7;
    let again = append(&mut log, batch).unwrap();
    assert_eq!(again, Appended::At { base_offset: 40 });
}

const EXPIRATION_MS: i64 = 1_000;

/// The entry that a leader with this log proposes at `now_ms`.
fn expiry_entry(log: &Log, now_ms: i64) -> Option<Bytes> {
    let expiry = log
        .producers()
        .plan_expiry(log.high_watermark(), now_ms, EXPIRATION_MS)?;
    Some(Control::ExpireProducers(expiry).encode())
}

/// Commits that entry as `index`, and returns the producers that are left.
fn expire_at(log: &mut Log, index: u64, now_ms: i64) -> Vec<i64> {
    log.committed(index - 1);
    let entry = expiry_entry(log, now_ms).expect("an entry is due");
    log.entry(index, 1, &entry);
    log.committed(index);
    log.producers().iter().map(|(id, _)| id).collect()
}

#[test]
fn idle_producers_expire_and_may_return_with_any_sequence() {
    let mut log = Log::default();
    assert_eq!(expiry_entry(&log, 5_000), None);
    append_entry(&mut log, 2, 1, &[(7, 1), (8, 1)]);
    assert_eq!(expire_at(&mut log, 3, 5_000), [7, 8]);
    assert_eq!(expiry_entry(&log, 5_999), None);

    append_entry(&mut log, 4, 1, &[(8, 1)]);
    assert!(log.place(&header(7, 0, 40, 1)).is_err());
    assert_eq!(expire_at(&mut log, 5, 6_000), [8]);
    assert!(log.place(&header(7, 0, 40, 1)).is_ok());
    assert_eq!(expire_at(&mut log, 6, 7_000), [0; 0]);
    assert_eq!(expiry_entry(&log, 99_000), None);
    assert_eq!((log.start_offset(), log.end_offset()), (0, 3));
}

#[test]
fn a_leader_with_a_clock_in_the_future_does_not_stop_expiry() {
    let mut log = Log::default();
    append_entry(&mut log, 2, 1, &[(7, 1)]);
    assert_eq!(expire_at(&mut log, 3, i64::MAX), [7]);
    assert_eq!(expire_at(&mut log, 4, 5_000), [7]);
    assert_eq!(expire_at(&mut log, 5, 6_000), [0; 0]);
}

#[test]
fn expiry_is_the_same_after_late_commits_snapshots_restarts_and_truncation() {
    let mut leader = Log::default();
    append_entry(&mut leader, 2, 1, &[(7, 1), (8, 1)]);
    expire_at(&mut leader, 3, 5_000);
    let before = leader.clone();
    let expiry = expiry_entry(&leader, 6_000).unwrap();
    let returns = entry(&leader, 1, &[(7, 1)]);
    leader.entry(4, 1, &expiry);
    leader.committed(4);
    leader.entry(5, 1, &returns);

    let mut follower = before.clone();
    follower.entry(4, 1, &expiry);
    follower.entry(5, 1, &returns);
    assert_eq!(follower.producers(), leader.producers());
    assert_eq!(
        Log::installed(&follower.snapshot(3)).unwrap().producers(),
        before.producers()
    );

    leader.committed(5);
    leader.trim_entries(2);
    let mut joined = Log::installed(&leader.snapshot(5)).unwrap();
    joined.entry(4, 1, &expiry);
    joined.entry(5, 1, &returns);
    assert_eq!(joined.producers(), leader.producers());

    let mut out = Writer::new();
    follower.encode(&mut out);
    let mut restarted = Log::decode(&mut Reader::new(&out.finish())).unwrap();
    restarted.truncate(4);
    assert_eq!(restarted, before);
}

#[test]
fn a_log_remembers_deletions_by_clients_also_in_checkpoints_and_snapshots() {
    let mut leader = test_leader::Leader::new();
    for _ in 0..3 {
        leader.send_plain();
    }

    for (control, deleted_below) in [
        (Control::Trim { offset: 2 }, 0),
        (Control::Delete { offset: 2 }, 2),
        (Control::Delete { offset: 1 }, 2),
        (Control::Trim { offset: 3 }, 2),
    ] {
        leader.control(control);
        let log = leader.log();

        let mut out = Writer::new();
        log.encode(&mut out);
        let restarted = Log::decode(&mut Reader::new(&out.finish())).unwrap();
        let snapshot = log.snapshot(leader.replica.group().committed());
        let installed = Log::installed(&snapshot).unwrap();
        for copy in [log, &restarted, &installed] {
            assert_eq!(copy.deleted_below(), deleted_below);
            assert_eq!(copy.needs_cut(), deleted_below > 0);
            assert_eq!(copy.begins_with_deleted_records(), deleted_below > 0);
        }
    }

    let mut trimmed = leader.log().clone();
    trimmed.trim_entries(2);
    assert!(!trimmed.begins_with_deleted_records());
}

#[test]
fn only_a_deletion_by_a_client_is_erased_and_a_restart_does_not_lose_it() {
    let mut leader = test_leader::Leader::new();
    for _ in 0..3 {
        leader.send_plain();
    }
    leader.control(Control::Trim { offset: 2 });
    assert!(leader.erasures.is_empty());

    // The log start offset stays, as on a replica that got it with a snapshot.
    leader.control(Control::Delete { offset: 1 });
    leader.control(Control::Delete { offset: 3 });
    assert_eq!(leader.erasures, [1, 3]);
    assert_eq!(leader.log().start_offset(), 3);

    let mut restore = Restore::new_group(vec![1]);
    for entry in &leader.entries {
        restore.entry(entry);
    }
    restore.hard_state(leader.replica.group().hard_state());
    let mut restarted = restore.into_replica::<()>(&test_leader::SETTINGS);
    assert_eq!(restarted.take_replayed_deletion(), Some(3));
}
