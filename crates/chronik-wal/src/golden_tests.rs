//! Golden bytes of everything that the WAL writes to the disk and to the bucket.

use std::fs;
use std::sync::Arc;

use bytes::Bytes;
use chronik_golden::Golden;

use crate::cold::{ColdDirectory, ColdFile, ColdWriter};
use crate::format::checkpoint::{Checkpoint, ColdList};
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader, RecordHeader, write_record};
use crate::format::index_file::{SealEvent, SealedRows};
use crate::format::segment::SegmentHeader;
use crate::limits::BLOCK_BYTES;
use crate::read::open_files::OpenFiles;
use crate::record::{Kind, Record, Row, Trim};
use crate::write::manifest::GroupState;
use crate::write::manifest::deletions::{Period, StoredDeletions};

const GROUP: u64 = 0x51;
pub(crate) const SALT: u32 = 0x5a17_5a17;
pub(crate) const ENTRY: &[u8] = b"an entry";

pub(crate) fn new_golden(name: &str) -> Golden {
    Golden::new(env!("CARGO_MANIFEST_DIR"), name)
}

/// Adds each sector as a sample of its own, without the zeros that pad it.
pub(crate) fn add_sectors(golden: &mut Golden, name: &str, bytes: &[u8]) {
    for (number, sector) in bytes.chunks(BLOCK_BYTES).enumerate() {
        let padding = sector.iter().rev().take_while(|byte| **byte == 0).count();
        let name = format!("{name}, sector {number} of {} bytes", sector.len());
        golden.add(&name, &sector[..sector.len() - padding]);
    }
}

pub(crate) fn sample_row(index: u64) -> Row {
    Row {
        index,
        base_offset: 10 * index,
        max_ts: 1_800_000_000_000 + index.cast_signed(),
        term: 3,
        segment: 5,
        position: 4096,
        len: u32::try_from(ENTRY.len()).unwrap(),
        record_count: 10,
        flags: 0,
        version: 1,
    }
}

#[test]
fn a_segment_has_its_golden_bytes() {
    let mut golden = new_golden("segment");

    let mut page = vec![0; BLOCK_BYTES];
    let header = SegmentHeader {
        node_uuid: [7; 16],
        number: 5,
        salt: SALT,
        first_lsn: 9,
        segment_bytes: 1 << 20,
    };
    header.write(&mut page);
    add_sectors(&mut golden, "header", &page);

    for kind in (0..=u8::MAX).filter_map(Kind::from_byte) {
        add_sectors(
            &mut golden,
            &format!("frame of {kind:?}"),
            &encode_frame(kind),
        );
    }

    let mut events = [7, 8].map(|index| (GROUP, SealEvent::Entry(sample_row(index))));
    let rows = SealedRows::from_events(12, &mut events);
    golden.add("index file", rows.encode(5, SALT, 9, 12));
    golden.check();
}

fn encode_frame(kind: Kind) -> Vec<u8> {
    let lsn = 9;
    let record = Record {
        flags: 1,
        version: 2,
        term: 3,
        index: 7,
        base_offset: 70,
        max_ts: 1_800_000_000_000,
        record_count: 10,
        ..Record::new(kind, GROUP, Bytes::from_static(ENTRY))
    };

    let mut frame = vec![0; BLOCK_BYTES];
    let body = &mut frame[FRAME_HEADER_BYTES..];
    let body_bytes = write_record(
        &RecordHeader::of(&record, lsn),
        SALT,
        &record.head,
        &record.body,
        body,
    );
    let header = FrameHeader {
        lsn,
        records: 1,
        body_bytes: u32::try_from(body_bytes).unwrap(),
    };
    header.write(SALT, &mut frame);
    frame
}

#[test]
fn a_cold_file_and_its_checkpoint_have_their_golden_bytes() {
    let mut golden = new_golden("cold_file_and_checkpoint");
    let directory = tempfile::tempdir().unwrap();
    let open_files = Arc::new(OpenFiles::new(4));
    let store = Arc::new(ColdDirectory::new(directory.path(), open_files, false));

    let mut writer = ColdWriter::create(&store, &Arc::default(), GROUP, 7, 1).unwrap();
    writer.set_salt(SALT);
    for index in [7, 8] {
        writer
            .push(&sample_row(index), &Bytes::from_static(ENTRY))
            .unwrap();
    }
    let file = writer.finish(true).unwrap();
    let file_bytes = fs::read(store.path(GROUP, &file)).unwrap();
    add_sectors(&mut golden, "cold file", &file_bytes);

    let path = directory.path().join("checkpoint");
    sample_checkpoint(file).save(&path).unwrap();
    add_sectors(&mut golden, "checkpoint", &fs::read(path).unwrap());
    golden.check();
}

#[test]
fn the_deletions_in_a_checkpoint_have_their_golden_bytes() {
    let period = Period {
        began_ms: 1_800_000_000_000,
        last_segment: 3,
        offsets: [(GROUP, 75)].into(),
    };
    let checkpoint = Checkpoint {
        deletions: Some(StoredDeletions {
            saved_at_ms: 1_800_000_005_000,
            periods: vec![period],
        }),
        ..Checkpoint::default()
    };

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("checkpoint");
    checkpoint.save(&path).unwrap();
    let mut golden = new_golden("deletions");
    golden.add("checkpoint", fs::read(path).unwrap());
    golden.check();
}

fn sample_checkpoint(file: ColdFile) -> Checkpoint {
    let state = GroupState {
        create: Bytes::from_static(b"create"),
        hard_state: Some(Bytes::from_static(b"hard state")),
        conf_state: Some((4, Bytes::from_static(b"members"))),
        snapshot: None,
        install_lsn: 2,
        trim: Trim {
            index: 6,
            term: 1,
            offset: 70,
        },
        last_index: 8,
        last_term: 3,
        next_offset: 90,
        state: Some([Bytes::from_static(b"state")].into()),
    };
    let list = ColdList {
        group: GROUP,
        clean_offset: 80,
        files: vec![file],
    };

    Checkpoint {
        lsn: 12,
        groups: vec![(GROUP, state)],
        cold: vec![list],
        deletions: None,
    }
}
