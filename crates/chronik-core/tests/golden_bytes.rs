//! Golden bytes of the hand-written formats: the state of a Raft group, a partition's entries and state, the records
//! of the group coordinator, and the keys in the bucket.

use std::collections::BTreeSet;

use bytes::Bytes;
use chronik_core::consumer_group::message::Protocol;
use chronik_core::consumer_group::records::modern::{
    ClassicInfo, Current, GroupEpoch, Matches, MemberInfo, ModernRecord, Progress,
};
use chronik_core::consumer_group::records::{
    GroupMetadata, MemberMetadata, OffsetKey, OffsetValue,
};
use chronik_core::consumer_group::{Image, Record};
use chronik_core::ids::TopicId;
use chronik_core::partition::control::{Eviction, Expiry};
use chronik_core::partition::manifest::ObjectName;
use chronik_core::partition::{Control, Log, Open};
use chronik_core::pool::Tenant;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{HardState, Install, Members, Stored, TermStart, Trim};
use chronik_core::tier::backup::layout;
use chronik_core::transaction::{ProducerEpoch, Serial};
use chronik_core::wire::Writer;
use chronik_golden::Golden;
use chronik_records::{BatchBuilder, Marker};

const NOW_MS: i64 = 1_800_000_000_000;

fn new_golden(name: &str) -> Golden {
    Golden::new(env!("CARGO_MANIFEST_DIR"), name)
}

#[test]
fn the_state_of_a_raft_group_has_its_golden_bytes() {
    let members = Members {
        voters: vec![1, 2],
        learners: vec![3],
        voters_outgoing: vec![4],
        learners_next: vec![5],
        auto_leave: true,
    };
    let trim = Trim { index: 6, term: 2 };
    let install = Install {
        trim,
        members: members.clone(),
        members_as_of: 4,
        state: Bytes::from_static(b"state"),
    };
    let entry = Entry {
        index: 9,
        term: 3,
        data: Bytes::from_static(b"entry"),
        ..Entry::default()
    };

    let mut stored = Stored::empty();
    stored.hard_state = HardState {
        term: 3,
        vote: 2,
        commit: 8,
    };
    stored.members = members;
    stored.members_as_of = 4;
    stored.trim = trim;
    stored.last_index = 9;
    stored.terms = vec![TermStart { index: 7, term: 3 }];
    stored.applied = 8;
    stored.tail = vec![entry.clone()];
    stored.changes = vec![entry];
    let mut encoded = Writer::new();
    stored.encode(&mut encoded);

    let mut golden = new_golden("raft");
    golden.add("hard state", stored.hard_state.encode());
    golden.add("install", install.encode());
    golden.add("stored", encoded.finish());
    golden.check();
}

fn open_transaction(producer_id: i64, first_offset: i64) -> Control {
    Control::Open(Open {
        producer: ProducerEpoch {
            id: producer_id,
            epoch: 2,
        },
        serial: Serial(40 + producer_id),
        coordinator: 3,
        first_offset,
    })
}

/// Gives a batch the offset and the leader epoch that a leader would assign. The checksum covers neither.
fn place_batch(mut batch: Vec<u8>, offset: i64) -> Bytes {
    batch[..8].copy_from_slice(&offset.to_be_bytes());
    batch[12..16].copy_from_slice(&1_i32.to_be_bytes());
    batch.into()
}

fn build_batch(mut builder: BatchBuilder, offset: i64) -> Bytes {
    builder.push(NOW_MS, Some(b"key"), Some(b"value"), &[]);
    place_batch(builder.build(), offset)
}

/// The manifest and its control entries have golden bytes of their own.
#[test]
fn a_partition_has_its_golden_bytes() {
    let abort = Marker {
        is_commit: false,
        coordinator_epoch: 4,
    };
    let keep = Control::Keep {
        offset: 0,
        state: Bytes::from_static(b"kept"),
    };
    let expire = Control::ExpireProducers(Expiry {
        high_watermark: 3,
        now_ms: NOW_MS,
        cutoff_ms: 1,
    });
    let entries = [
        (
            "idempotent batch",
            build_batch(BatchBuilder::idempotent(5, 1, 0), 0),
        ),
        ("first open", open_transaction(6, 1).encode()),
        (
            "transactional batch",
            build_batch(BatchBuilder::transactional(6, 2, 0), 1),
        ),
        ("marker", place_batch(abort.build(6, 2, NOW_MS), 2)),
        ("keep", keep.encode()),
        ("expire producers", expire.encode()),
        ("second open", open_transaction(7, 3).encode()),
        (
            "uncommitted batch",
            build_batch(BatchBuilder::transactional(7, 2, 0), 3),
        ),
        ("trim", Control::Trim { offset: 1 }.encode()),
        ("settled", Control::Settled { below: 1 }.encode()),
    ];

    let mut golden = new_golden("partition");
    let mut log = Log::default();
    golden.add("snapshot of an empty log", log.snapshot(0));
    for (index, (name, entry)) in (1..).zip(entries) {
        golden.add(&format!("entry: {name}"), &entry);
        log.entry(index, 1, &entry);
    }
    log.committed(7);

    let mut state = Writer::new();
    log.encode(&mut state);
    golden.add("state", state.finish());
    golden.add("snapshot", log.snapshot(7));
    golden.check();
}

#[test]
fn the_owners_and_the_eviction_of_producers_have_their_golden_bytes() {
    let owner = |name| Control::ProducerOwner(Tenant::named(name)).encode();
    let evict = Control::EvictProducers(Eviction {
        owners: BTreeSet::from([Tenant::default(), Tenant::named("User:b")]),
        idle_below: 2,
        finished_below: 3,
    });
    let entries = [
        owner("User:a"),
        build_batch(BatchBuilder::idempotent(5, 1, 0), 0),
        owner("User:b"),
        build_batch(BatchBuilder::idempotent(6, 1, 0), 1),
        evict.encode(),
        owner("User:c"),
        owner("User:a"),
    ];

    let mut log = Log::default();
    for (index, entry) in (1..).zip(&entries) {
        log.entry(index, 1, entry);
    }
    log.committed(2);
    let mut state = Writer::new();
    log.encode(&mut state);

    let mut golden = new_golden("producer_owners");
    golden.add("entry: producer owner", owner("User:a"));
    golden.add("entry: evict producers", evict.encode());
    golden.add("state", state.finish());
    golden.add("snapshot", log.snapshot(2));
    golden.check();
}

#[test]
fn a_deletion_has_its_golden_bytes() {
    let mut golden = new_golden("deletion");
    golden.add("entry: delete", Control::Delete { offset: 1 }.encode());
    golden.check();
}

fn offset_record(partition: i32, expires_at_ms: Option<i64>) -> Record {
    let key = OffsetKey {
        group: "billing".to_owned(),
        topic: "orders".to_owned(),
        partition,
    };
    let value = OffsetValue {
        offset: 500,
        leader_epoch: 3,
        metadata: "note".to_owned(),
        committed_at_ms: NOW_MS,
        expires_at_ms,
        topic_id: TopicId([7; 16]),
    };
    Record::Offset {
        key,
        value: Some(value),
    }
}

fn classic_group_record() -> Record {
    let member = MemberMetadata {
        member_id: "member".to_owned(),
        instance_id: Some("instance".to_owned()),
        client_id: "client".to_owned(),
        client_host: "host".to_owned(),
        rebalance_timeout_ms: 300_000,
        session_timeout_ms: 45_000,
        subscription: Bytes::from_static(b"subscription"),
        assignment: Bytes::from_static(b"assignment"),
    };
    let group = GroupMetadata {
        protocol_type: "consumer".to_owned(),
        generation: 4,
        protocol_name: Some("range".to_owned()),
        leader: Some("member".to_owned()),
        state_since_ms: NOW_MS,
        members: vec![member],
    };
    Record::Group {
        group: "billing".to_owned(),
        value: Some(group),
    }
}

fn modern_records() -> [(&'static str, ModernRecord); 6] {
    let topic = TopicId([7; 16]);
    let topics = BTreeSet::from(["orders".to_owned()]);
    let protocol = Protocol {
        name: "range".to_owned(),
        metadata: Bytes::from_static(b"subscription"),
    };
    let epoch = GroupEpoch {
        epoch: 4,
        topics_hash: -7,
        changed_at_ms: NOW_MS,
    };
    let member = MemberInfo {
        instance_id: Some("instance".to_owned()),
        rack_id: Some("rack".to_owned()),
        client_id: "client".to_owned(),
        client_host: "host".to_owned(),
        topics: topics.clone(),
        pattern: Some("o.*".to_owned()),
        rebalance_timeout_ms: 300_000,
        assignor: Some("uniform".to_owned()),
        classic: Some(ClassicInfo {
            session_timeout_ms: 45_000,
            protocols: vec![protocol],
        }),
    };
    let current = Current {
        epoch: 4,
        previous_epoch: 3,
        progress: Progress::Unrevoked,
        assigned: [((topic, 0), 2)].into(),
        revoking: [((topic, 1), 3)].into(),
    };
    let matches = Matches {
        topics,
        catalog_version: 9,
        resolved_at_ms: NOW_MS,
    };

    [
        ("epoch", ModernRecord::Epoch(Some(epoch))),
        (
            "member",
            ModernRecord::Member("member".to_owned(), Some(member)),
        ),
        ("target epoch", ModernRecord::TargetEpoch(Some(4))),
        (
            "target",
            ModernRecord::Target("member".to_owned(), Some([(topic, 0)].into())),
        ),
        (
            "current",
            ModernRecord::Current("member".to_owned(), Some(current)),
        ),
        (
            "pattern",
            ModernRecord::Pattern("o.*".to_owned(), Some(matches)),
        ),
    ]
}

#[test]
fn the_group_coordinator_has_its_golden_bytes() {
    let owner = Record::Owner {
        group: "shipping".to_owned(),
        value: Some(Tenant::named("User:alice")),
    };
    let mut records = vec![
        ("offset", offset_record(0, None)),
        ("expiring offset", offset_record(1, Some(NOW_MS + 1))),
        ("classic group", classic_group_record()),
        ("owner", owner),
    ];
    for (name, record) in modern_records() {
        let group = "shipping".to_owned();
        records.push((name, Record::Modern { group, record }));
    }

    let mut golden = new_golden("group_coordinator");
    let mut image = Image::default();
    for (name, record) in records {
        let raw = record.encode();
        golden.add(&format!("{name}: key"), raw.key);
        golden.add(&format!("{name}: value"), raw.value.unwrap_or_default());
        image.apply(record);
    }

    image.apply_transactional(6, offset_record(2, None));
    golden.add("snapshot", image.snapshot());
    golden.check();
}

#[test]
fn the_keys_in_the_bucket_have_their_golden_bytes() {
    let object = ObjectName {
        first_offset: 10,
        term: 11,
        random: 12,
        is_page: false,
    };
    let page = ObjectName {
        is_page: true,
        ..object
    };

    let mut golden = new_golden("bucket_keys");
    golden.add("object", object.to_string());
    golden.add("page", page.to_string());
    golden.add("backup", layout::root_key(13));
    golden.add("started backup", layout::intent_key(13));
    golden.add("damaged backup", layout::flag_key(13));
    golden.add("part of a backup", layout::part_key(13, 14));
    golden.add("damage note", layout::damage_note_key("object"));
    golden.check();
}
