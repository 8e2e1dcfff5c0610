//! The format of backups, their listing and their schedule.

use std::collections::BTreeMap;

use chronik_golden::Golden;
use proptest::prelude::*;

use super::layout::{
    damage_note_key, intent_key, parse_damage_note_key, parse_part_key, part_key, root_key,
};
use super::*;
use crate::catalog::Catalog;
use crate::ids::TopicId;
use crate::partition::manifest::{Object, Position};
use crate::partition::{EpochStart, Transactions};
use crate::pool::Tenant;

const TOPIC: TopicId = TopicId([7; 16]);

fn partition(number: u32) -> PartitionBackup {
    PartitionBackup {
        topic: TOPIC,
        partition: number,
        start_offset: 1,
        end: Position {
            index: 9,
            term: 2,
            offset: 20,
        },
        leader_term: 3,
        epochs: vec![EpochStart {
            epoch: 2,
            offset: 1,
        }],
        transactions: Transactions::default(),
        objects: vec![Object {
            next_offset: 20,
            ..Object::default()
        }],
    }
}

fn root(id: u64, is_scheduled: bool) -> Backup {
    let section = Part::new(3).add_section(b"section");
    Backup {
        id,
        created_ms: id,
        is_scheduled,
        cluster_id: "prod".to_owned(),
        topic_count: 1,
        group_count: 2,
        totals: partition(0).totals(),
        catalog: section,
        topics: Section::default(),
        offsets: vec![section],
        partitions: vec![PartitionSection {
            first_topic: TOPIC,
            first_partition: 6,
            section,
        }],
        coverage: Coverage::default(),
    }
}

fn partial_root() -> Backup {
    let missing = MissingPartitions {
        topic_name: "orders".to_owned(),
        numbers: [1, 5].into(),
    };
    let coverage = Coverage {
        selection: TopicSelection {
            topics: vec!["o*".to_owned()],
            exclude: vec!["old".to_owned()],
        },
        missing: [(TOPIC, missing)].into(),
        unselected: [TopicId([9; 16])].into(),
    };
    Backup {
        coverage,
        ..root(1000, true)
    }
}

#[test]
fn the_formats_match_their_golden_bytes() {
    let topic = TopicBackup {
        id: TOPIC,
        name: "orders".to_owned(),
        end_offsets: vec![20],
        totals: partition(0).totals(),
    };
    let committed = CommittedOffset {
        partition: 1,
        offset: 2,
        leader_epoch: 3,
        metadata: "note".to_owned(),
    };
    let group = GroupOffsets {
        group: "billing".to_owned(),
        owner: Tenant::default(),
        topics: vec![TopicOffsets {
            topic: TOPIC,
            partitions: vec![committed],
        }],
    };

    let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "backup");
    golden.add("root", root(1000, true).encode());
    golden.add("partial root", partial_root().encode());
    golden.add("partitions", encode_value(&vec![partition(6)]));
    golden.add("topics", encode_value(&vec![topic]));
    golden.add("offsets", encode_value(&vec![group]));
    golden.check();
}

#[test]
fn one_of_100_000_partitions_is_found_with_one_small_read() {
    let mut writer = BackupWriter::new(1, 1, false);
    let mut parts = Vec::new();
    for number in 0..100_000 {
        parts.extend(writer.add_partition(partition(number)));
    }
    let (last, root) = writer.finish(&Catalog::default(), &Catalog::default());
    parts.push(last);
    assert!(parts.len() > 1);
    assert!(root.encode().len() < 16 << 10);

    let boundary = root.partitions[1].first_partition;
    for number in [0, boundary - 1, boundary, 99_999] {
        let section = root.find_section(TOPIC, number).unwrap();
        let part = &parts[section.part as usize].bytes;
        let bytes = &part[section.position as usize..][..section.len as usize];
        assert!(bytes.len() < 64 << 10);
        section.verify(bytes).unwrap();
        assert!(
            decode_partitions(bytes)
                .unwrap()
                .contains(&partition(number))
        );
    }
    assert_eq!(root.find_section(TopicId::ZERO, 0), None);
}

#[test]
fn an_intent_without_a_root_is_an_unfinished_backup() {
    let foreign = "backups/09.backup".to_owned();
    let keys = [root_key(5), intent_key(5), intent_key(7), foreign];
    let listing = Listing::from_keys(keys.iter().map(String::as_str));
    assert!(listing.complete.iter().eq(&[5]));
    assert!(listing.unfinished.iter().eq(&[7]));
    assert_eq!(listing.next_id(3), 8);
    assert_eq!(listing.next_id(30), 30);
    assert_eq!(parse_part_key(&part_key(7, 1)), Some(7));
}

#[test]
fn a_note_names_its_partition_and_object() {
    let partition = partition(3);
    let object = partition.objects[0];
    let key = damage_note_key(&partition.object_key(&object));
    let parsed = parse_damage_note_key(&key);
    assert_eq!(parsed, Some((partition.prefix().as_str(), object.name)));
    assert_eq!(parse_damage_note_key("damaged/other"), None);
}

#[test]
fn the_root_knows_the_size_of_each_part() {
    let mut writer = BackupWriter::new(1, 1, false);
    assert!(
        writer
            .add_partition(PartitionBackup::empty(TOPIC, 0))
            .is_none()
    );
    let (part, root) = writer.finish(&Catalog::default(), &Catalog::default());
    let expected = BTreeMap::from([(0, part.bytes.len() as u64)]);
    assert_eq!(root.measure_parts(), expected);
    assert!(PartitionBackup::empty(TOPIC, 0).is_valid());
}

#[test]
fn commands_neither_postpone_nor_expire_scheduled_backups() {
    let schedule = Schedule {
        every_ms: Some(100),
        keep: 2,
    };
    let backups = [
        &root(10, true),
        &root(20, false),
        &root(30, false),
        &root(40, false),
    ];
    assert_eq!(schedule.find_expired(&backups, &backups), [20]);
    assert!(schedule.find_expired(&backups, &backups[..2]).is_empty());
    assert!(!schedule.is_due(&backups, 109));
    assert!(schedule.is_due(&backups, 110));
    assert!(!schedule.is_overdue(&backups, true, 240));
    assert!(schedule.is_overdue(&backups, false, 241));

    let from_a_wrong_clock = [&root(1 << 40, true)];
    assert!(schedule.is_due(&from_a_wrong_clock, 110));
}

proptest! {
    #[test]
    fn a_changed_root_is_rejected(at: prop::sample::Index, flip in 1..=255u8) {
        let mut bytes = root(1000, true).encode().to_vec();
        prop_assert_eq!(Backup::decode(&bytes), Ok(root(1000, true)));

        let at = at.index(bytes.len());
        prop_assert!(Backup::decode(&bytes[..at]).is_err());
        bytes[at] ^= flip;
        prop_assert!(Backup::decode(&bytes).is_err());
    }

    #[test]
    fn a_changed_coverage_is_rejected(at: prop::sample::Index, flip in 1..=255u8) {
        let mut bytes = partial_root().encode().to_vec();
        prop_assert_eq!(Backup::decode(&bytes), Ok(partial_root()));

        let at = at.index(bytes.len());
        prop_assert!(Backup::decode(&bytes[..at]).is_err());
        bytes[at] ^= flip;
        prop_assert!(Backup::decode(&bytes).is_err());
    }

    #[test]
    fn a_forged_coverage_is_rejected_or_usable(at: prop::sample::Index, byte: u8) {
        let mut bytes = encode_value(&partial_root().coverage).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;

        if let Ok(coverage) = decode_value::<Coverage>(&bytes) {
            _ = coverage.selection.selects("orders");
            prop_assert!(coverage.name_missing().len() < bytes.len());
        }
    }

    #[test]
    fn a_forged_section_is_rejected_or_consistent(at: prop::sample::Index, byte: u8) {
        let mut bytes = encode_value(&vec![partition(0), partition(1)]).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;

        for decoded in decode_partitions(&bytes).unwrap_or_default() {
            prop_assert!((0..=decoded.end.offset).contains(&decoded.start_offset));
            prop_assert!(!decoded.objects.iter().any(Object::is_page));
        }
        _ = decode_value::<Vec<GroupOffsets>>(&bytes);
        _ = decode_value::<Vec<TopicBackup>>(&bytes);
    }
}
