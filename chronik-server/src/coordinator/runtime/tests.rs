//! Batches survive a round trip, groups find the partition that Kafka would give them, and a stale image is not used.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_core::catalog::Topic;
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::consumer_group::message::{
    CommitRequest, CommittedPartition, CommittedTopic, MemberRef,
};
use chronik_core::consumer_group::{Config, Coordinator, GroupError, Image, Reply, Request};
use chronik_core::coordinator::RawRecord;
use chronik_core::ids::{GroupUid, TopicId};
use chronik_core::pool::Tenant;
use chronik_records::BatchHeader;
use proptest::prelude::*;
use tokio::sync::oneshot;

use super::load::Loaded;
use super::partition::{Partition, PendingRequest, StaleImage, TRIM_DELAY_MS};
use super::{RuntimeError, batch, topic};
use crate::broker::{AppendError, Appended, Appends};

fn blob() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from)
}

fn record() -> impl Strategy<Value = RawRecord> {
    (blob(), prop::option::of(blob())).prop_map(|(key, value)| RawRecord { key, value })
}

fn encode(records: &[RawRecord], now_ms: i64) -> BytesMut {
    let timed = records.iter().map(|record| (now_ms, record.clone()));
    batch::encode(&timed.collect::<Vec<_>>(), None)
}

proptest! {
    #[test]
    fn a_batch_survives_the_round_trip(records in prop::collection::vec(record(), 1..30), now_ms in 0..i64::MAX) {
        let encoded = encode(&records, now_ms);
        let header = BatchHeader::check(&encoded).unwrap();
        prop_assert_eq!(header.max_timestamp, now_ms);
        let decoded = batch::decode(&header, &encoded).unwrap();
        let expected: Vec<_> = records.iter().map(|record| (&record.key[..], record.value.as_deref())).collect();
        prop_assert_eq!(decoded, expected);
    }

    #[test]
    fn damaged_records_do_not_panic(records in prop::collection::vec(record(), 1..5), at in any::<prop::sample::Index>(), with in any::<u8>()) {
        let mut encoded = encode(&records, 0);
        let at = 57 + at.index(encoded.len() - 57);
        encoded[at] = with;
        let header = BatchHeader::read(&encoded).unwrap();
        _ = batch::decode(&header, &encoded);
    }
}

/// Computed with Java's `Math.abs(group.hashCode()) % 50`.
#[test]
fn a_group_has_the_partition_that_kafka_gives_it() {
    assert_eq!(topic::partition_index("", 50), 0);
    assert_eq!(topic::partition_index("a", 50), 97 % 50);
    assert_eq!(
        topic::partition_index("my-group", 50),
        java_hash("my-group") % 50
    );
}

fn java_hash(text: &str) -> usize {
    let hash = text.bytes().fold(0_i64, |hash, byte| {
        (hash * 31 + i64::from(byte)) & 0xffff_ffff
    });
    (hash & 0x7fff_ffff) as usize
}

const EPOCH: i32 = 7;

/// A loaded partition that has written one offset commit as batch 1, and the client's end of that commit.
fn committing() -> (
    Partition<Coordinator>,
    Appends,
    oneshot::Receiver<Result<Reply, RuntimeError>>,
) {
    let topic = Topic {
        id: TopicId::ZERO,
        name: "__consumer_offsets".into(),
        internal: true,
        partitions: Vec::new(),
        configs: Default::default(),
        defaults: Default::default(),
        owners: Default::default(),
        restore: None,
        was_ever_compacted: false,
    };

    let loaded = Loaded {
        image: Image::default(),
        next_offset: 0,
        snapshot_bytes: 0,
        bytes_since_snapshot: 0,
        lacks_records: false,
    };

    let group = GroupUid::FIRST_PARTITION;
    let mut partition = Partition::loading(group, EPOCH);
    partition.activate(
        0,
        Config::default(),
        LogConfig::of(&topic),
        &Default::default(),
        loaded,
    );
    let (appends, response) = commit(&mut partition, "billing");
    (partition, appends, response)
}

fn commit(
    partition: &mut Partition<Coordinator>,
    group: &str,
) -> (Appends, oneshot::Receiver<Result<Reply, RuntimeError>>) {
    let offset = CommittedPartition {
        partition: 0,
        offset: 5,
        leader_epoch: -1,
        metadata: String::new(),
    };

    let request = Request::CommitOffsets(CommitRequest {
        group: group.to_owned(),
        tenant: Tenant::default(),
        member: MemberRef::default(),
        generation: -1,
        retention_ms: None,
        topics: vec![CommittedTopic {
            topic: "orders".to_owned(),
            partitions: vec![offset],
        }],
    });

    let (reply, response) = oneshot::channel();
    partition.submit(
        0,
        PendingRequest {
            request,
            reply,
            _memory: None,
        },
    );
    let mut appends = Appends::default();
    let serving = partition.serving().unwrap();
    serving.flush(0, u64::MAX, &mut appends, &mut Vec::new());
    (appends, response)
}

#[test]
fn appends_carry_the_epoch_in_which_the_image_was_loaded() {
    let (_, appends, _) = committing();
    let epochs: Vec<_> = appends
        .into_batches()
        .iter()
        .map(|append| append.expected_epoch)
        .collect();
    assert_eq!(epochs, [Some(EPOCH)]);
}

#[test]
fn an_append_of_unknown_outcome_forces_a_reload_and_a_rejected_one_does_not() {
    let (mut partition, _, mut response) = committing();
    assert_eq!(
        partition.on_append_result(0, 1, Err(AppendError::Unknown)),
        Err(StaleImage)
    );
    assert!(
        response.try_recv().is_err(),
        "nothing is decided from the stale image"
    );
    partition.unload(RuntimeError::NotCoordinator);
    let failed = |error| Ok(Ok(Reply::CommitOffsets(Err(error))));
    assert_eq!(response.try_recv(), failed(GroupError::NotCoordinator));

    let (mut partition, _, mut response) = committing();
    assert_eq!(
        partition.on_append_result(0, 1, Err(AppendError::Overloaded)),
        Ok(())
    );
    assert_eq!(
        response.try_recv(),
        failed(GroupError::CoordinatorNotAvailable)
    );
}

/// "billing" has committed in batch 1, which makes a snapshot due. The snapshot waits for a commit of "audit" in batch 2,
/// which is rejected. Its own records are returned as batch 3.
fn snapshotting() -> (Partition<Coordinator>, Appends) {
    let (mut partition, _, _) = committing();
    _ = commit(&mut partition, "audit");
    complete(&mut partition, 1);
    assert!(
        flush_with_snapshot(&mut partition)
            .into_batches()
            .is_empty()
    );

    let overloaded = Err(AppendError::Overloaded);
    assert_eq!(partition.on_append_result(0, 2, overloaded), Ok(()));
    let appends = flush_with_snapshot(&mut partition);
    (partition, appends)
}

fn flush_with_snapshot(partition: &mut Partition<Coordinator>) -> Appends {
    let mut appends = Appends::default();
    let serving = partition.serving().unwrap();
    serving.flush(9, 1, &mut appends, &mut Vec::new());
    appends
}

/// Each batch of these tests has one record.
fn complete(partition: &mut Partition<Coordinator>, batch: u64) {
    assert_eq!(complete_at(partition, batch, batch as i64 - 1), Ok(()));
}

fn complete_at(
    partition: &mut Partition<Coordinator>,
    batch: u64,
    base_offset: i64,
) -> Result<(), StaleImage> {
    let appended = Appended {
        base_offset,
        log_start_offset: 0,
    };
    partition.on_append_result(0, batch, Ok(appended))
}

#[test]
fn a_record_that_the_coordinator_did_not_write_forces_a_reload() {
    let (mut partition, _, _) = committing();
    assert!(!partition.is_behind(1), "its own batch may be committed");
    complete(&mut partition, 1);
    assert!(!partition.is_behind(1) && partition.is_behind(2));
    _ = commit(&mut partition, "audit");
    assert_eq!(complete_at(&mut partition, 2, 2), Err(StaleImage));
}

fn trimmed_below(partition: &mut Partition<Coordinator>) -> Option<i64> {
    let serving = partition.serving().unwrap();
    let (_, _, offset, _) = serving.take_snapshot(9 + TRIM_DELAY_MS)?;
    Some(offset)
}

#[test]
fn a_snapshot_appends_the_live_records_again_and_outlasts_the_rejected_writes_of_clients() {
    let (mut partition, appends) = snapshotting();
    let again = appends.into_batches();
    let first = committing().1.into_batches();
    assert_eq!(again.len(), 1);
    assert_eq!(again[0].payload, first[0].payload, "also the timestamp");
    assert_eq!(trimmed_below(&mut partition), None);

    _ = commit(&mut partition, "audit");
    let overloaded = Err(AppendError::Overloaded);
    assert_eq!(partition.on_append_result(0, 4, overloaded), Ok(()));
    assert_eq!(complete_at(&mut partition, 3, 1), Ok(()));
    assert_eq!(trimmed_below(&mut partition), Some(1));
}

#[test]
fn nothing_is_trimmed_if_a_record_that_the_snapshot_relies_on_is_rejected() {
    let (mut partition, _) = snapshotting();
    let overloaded = Err(AppendError::Overloaded);
    assert_eq!(partition.on_append_result(0, 3, overloaded), Ok(()));
    assert_eq!(trimmed_below(&mut partition), None);
}

#[test]
fn a_request_waits_for_a_long_load_only_for_a_while() {
    let mut partition = Partition::<Coordinator>::loading(GroupUid::FIRST_PARTITION, EPOCH);
    let [mut early, mut late] = [1, 2].map(|now_ms| {
        let (reply, response) = oneshot::channel();
        partition.submit(
            now_ms,
            PendingRequest {
                _memory: None,
                request: Request::List,
                reply,
            },
        );
        response
    });
    partition.reject_waiting(2);
    assert_eq!(early.try_recv(), Ok(Err(RuntimeError::Loading)));
    assert_eq!(late.try_recv(), Err(oneshot::error::TryRecvError::Empty));
}

#[test]
fn a_waiting_request_keeps_its_memory_after_its_client_has_left() {
    let mut partition = Partition::<Coordinator>::loading(GroupUid::FIRST_PARTITION, EPOCH);
    let memory = Arc::new(());
    let (reply, response) = oneshot::channel();
    let pending = PendingRequest {
        request: Request::List,
        reply,
        _memory: Some(memory.clone()),
    };
    partition.submit(1, pending);

    drop(response);
    assert_eq!(Arc::strong_count(&memory), 2);

    partition.reject_waiting(2);
    assert_eq!(Arc::strong_count(&memory), 1);
}
