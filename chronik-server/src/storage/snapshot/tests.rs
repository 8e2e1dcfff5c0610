//! Snapshots round-trip, and any other input is rejected without harming the reader.

use bytes::Bytes;
use chronik_core::catalog::{Catalog, Command, NewTopic};
use chronik_core::ids::{GroupUid, HistoryId, NodeId, TopicId};
use chronik_core::partition::{EpochStart, Log};
use chronik_core::raft::{Install, Members, Trim};
use proptest::prelude::*;

use super::format::{Cause, FormatError, Header, SnapshotReader, SnapshotWriter, VERSION};
use super::*;
use crate::config::SnapshotCompression;

const CODECS: [SnapshotCompression; 3] = [
    SnapshotCompression::Zstd,
    SnapshotCompression::Gzip,
    SnapshotCompression::None,
];

pub(crate) fn header() -> Header {
    Header {
        cluster_id: "green".to_owned(),
        node: NodeId(2),
        incarnation: 3,
        version: "0.1.0".to_owned(),
        created_ms: 1_795_000_000_123,
        cause: Cause::Count,
        group: None,
    }
}

/// A group whose records reach up to `high_watermark`.
pub(crate) fn part(group: u64, committed: u64, high_watermark: i64) -> Part {
    Part {
        group: GroupUid(group),
        term: 6,
        committed,
        committed_term: 5,
        start_offset: 0,
        high_watermark,
        epochs: vec![EpochStart {
            epoch: 5,
            offset: 0,
        }],
        install: Install {
            trim: Trim { index: 1, term: 1 },
            members: Members::of_voters(vec![1 << 32 | 1, 1 << 32 | 2]),
            members_as_of: 1,
            state: Log::default().snapshot(committed),
        },
        consumer_groups: None,
    }
}

/// The metadata group of a cluster with one topic of two partitions.
pub(crate) fn meta() -> Part {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        feature_level: chronik_core::feature::FeatureLevel::V1,
        cluster_id: "green".to_owned(),
        history_id: HistoryId([7; 16]),
        voters: vec![NodeId(1), NodeId(2), NodeId(3)],
        seen: Vec::new(),
        security: Default::default(),
    });
    catalog.apply(Command::CreateTopics {
        owner: Default::default(),
        topics: vec![NewTopic {
            name: "orders".to_owned(),
            id: TopicId([7; 16]),
            internal: false,
            partitions: vec![
                vec![NodeId(1), NodeId(2), NodeId(3)],
                vec![NodeId(2), NodeId(3)],
            ],
            configs: Vec::new(),
        }],
        max_partitions: u32::MAX,
    });

    let mut meta = part(GroupUid::META.0, 12, 0);
    meta.epochs.clear();
    meta.install.trim = Trim { index: 12, term: 5 };
    meta.install.state = catalog.encode();
    meta
}

fn written(codec: SnapshotCompression, sections: &[Vec<Part>]) -> Vec<u8> {
    let mut writer = SnapshotWriter::begin(Vec::new(), codec, &header()).unwrap();
    for section in sections {
        writer.section(section).unwrap();
    }
    writer.end().unwrap().0
}

/// The file is uncompressed, because the output of a compressor may change with its version.
#[test]
fn a_snapshot_file_has_its_golden_bytes() {
    let sections = [vec![part(1024, 40, 33)], vec![meta()]];
    let mut golden = chronik_golden::Golden::new(env!("CARGO_MANIFEST_DIR"), "snapshot_file");
    golden.add("file", written(SnapshotCompression::None, &sections));
    golden.check();
}

fn valid() -> Vec<u8> {
    let sections = [vec![part(1024, 40, 33), part(1025, 9, 7)], vec![meta()]];
    written(SnapshotCompression::Zstd, &sections)
}

fn read(bytes: &[u8]) -> Result<(Header, Vec<Part>), FormatError> {
    let mut reader = SnapshotReader::open(bytes)?;
    let mut parts = Vec::new();
    while let Some(section) = reader.section()? {
        parts.extend(section);
    }
    Ok((reader.header().clone(), parts))
}

#[test]
fn a_flipped_byte_is_found_wherever_it_is() {
    let bytes = valid();
    assert!(is_valid(&bytes));
    for at in 0..bytes.len() {
        for bit in [0x01, 0x80] {
            let mut damaged = bytes.clone();
            damaged[at] ^= bit;
            assert!(read(&damaged).is_err(), "byte {at}");
        }
    }
}

#[test]
fn truncation_and_trailing_bytes_are_reported() {
    let bytes = valid();
    for len in 0..bytes.len() {
        let error = read(&bytes[..len]).unwrap_err();
        let is_reported = match error {
            FormatError::Foreign => len < 8,
            FormatError::Truncated { at } => at == len as u64,
            _ => false,
        };
        assert!(is_reported, "{len}: {error}");
    }

    let more = [bytes.as_slice(), b"x"].concat();
    let error = read(&more).unwrap_err();
    assert!(matches!(error, FormatError::Trailing { at } if at == bytes.len() as u64));
}

#[test]
fn foreign_files_and_newer_formats_are_distinguished() {
    let error = read(b"PK\x03\x04 and so on, long enough").unwrap_err();
    assert!(matches!(error, FormatError::Foreign));
    let mut later = valid();
    later[8] += 1;
    let error = read(&later).unwrap_err();
    assert!(matches!(error, FormatError::Newer { found } if found == VERSION + 1));
    assert!(
        error
            .to_string()
            .contains(&format!("has format {}", VERSION + 1)),
        "{error}"
    );

    let mut earlier = written(SnapshotCompression::None, &[]);
    earlier[8] -= 1;
    let error = read(&earlier).unwrap_err();
    assert!(matches!(error, FormatError::Older { found } if found == VERSION - 1));
    assert!(
        error.to_string().contains("the version that wrote it"),
        "{error}"
    );

    let nothing = written(SnapshotCompression::None, &[]);
    assert!(read(&nothing).is_ok());
    assert!(!is_valid(&nothing), "a snapshot of nothing");
}

#[test]
fn a_file_is_renamed_once_it_is_complete() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = SnapshotDir::of(scratch.path());
    let mut partial = dir.begin(7, SnapshotCompression::Gzip, &header()).unwrap();
    partial.writer().section(&[meta()]).unwrap();
    assert!(dir.list().unwrap().is_empty());

    drop(partial);
    let mut partial = dir.begin(8, SnapshotCompression::Zstd, &header()).unwrap();
    partial.writer().section(&[meta()]).unwrap();
    let (bytes, sha256) = partial.end().unwrap();
    assert_eq!(dir.list().unwrap(), [8]);

    let verified = verify(&dir.file(8));
    let content = verified.content().expect("it is valid");
    assert_eq!(
        (content.info.bytes, &content.info.sha256),
        (bytes, &hex(&sha256))
    );
    assert_eq!((content.info.index, content.info.groups), (12, 1));
    assert_eq!(dir.chunk(8, bytes - 3, 100).unwrap().len(), 3);
    assert_eq!(dir.remove(8).unwrap(), bytes);
    assert!(dir.list().unwrap().is_empty());
}

fn any_part() -> impl Strategy<Value = Part> {
    let state = proptest::collection::vec(any::<u8>(), 0..2000);
    let groups = proptest::option::of(proptest::collection::vec(any::<u8>(), 0..50));
    let epochs = proptest::collection::vec((any::<i32>(), any::<i64>()), 0..4);
    (any::<[u64; 4]>(), any::<[i64; 2]>(), epochs, state, groups).prop_map(
        |([group, term, committed, committed_term], [start, end], epochs, state, groups)| {
            let epochs = epochs.into_iter();
            Part {
                group: GroupUid(group),
                term,
                committed,
                committed_term,
                start_offset: start,
                high_watermark: end,
                epochs: epochs
                    .map(|(epoch, offset)| EpochStart { epoch, offset })
                    .collect(),
                install: Install {
                    trim: Trim {
                        index: committed,
                        term,
                    },
                    members: Members::of_voters(vec![group, term]),
                    members_as_of: committed,
                    state: state.into(),
                },
                consumer_groups: groups.map(Bytes::from),
            }
        },
    )
}

proptest! {
    #[test]
    fn snapshots_round_trip(
        sections in proptest::collection::vec(proptest::collection::vec(any_part(), 0..4), 0..4),
        codec in 0..3usize,
    ) {
        let bytes = written(CODECS[codec], &sections);
        let (read_header, parts) = read(&bytes).unwrap();
        prop_assert_eq!(read_header, header());
        prop_assert_eq!(parts, sections.concat());
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..300),
        codec in any::<u8>(),
        plain_len in any::<u32>(),
    ) {
        is_valid(&bytes);
        is_valid(&format::fuzz_file(&header(), codec, plain_len, &bytes));
    }
}
