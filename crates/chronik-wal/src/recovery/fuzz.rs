//! Entry points for fuzzers.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::Visitor;
use super::files::SegmentFile;
use super::replay::Replay;
use super::scan::Scan;
use crate::format::checkpoint::Checkpoint;
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader, RecordHeader, write_record};
use crate::format::segment::SegmentHeader;
use crate::limits::BLOCK_BYTES;
use crate::options::Options;
use crate::record::{GroupUid, Kind, Record, Row};

/// This many records of a script always fit into a block, whatever their contents.
const RECORDS_PER_FRAME: usize = 4;

/// Recovers one segment from arbitrary bytes, as a fuzz target: it must neither panic nor
/// take memory that the bytes do not justify. Returns how many entries it accepted.
#[doc(hidden)]
pub fn fuzz_segment(bytes: &[u8]) -> usize {
    struct Everything(usize);
    impl Visitor for Everything {
        fn entry(&mut self, _: GroupUid, _: &Row, _: &[u8]) -> Result<(), String> {
            self.0 += 1;
            Ok(())
        }
    }

    let Ok(header) = SegmentHeader::read(bytes, Path::new("fuzz.seg")) else {
        return 0;
    };

    let whole = bytes.len() / BLOCK_BYTES * BLOCK_BYTES;
    let mut visitor = Everything(0);
    let options = Options::new("fuzz", [0; 16]);
    let mut replay = Replay::begin(false, &options, Checkpoint::default(), &mut visitor);
    let mut read = |position: u64, out: &mut [u8]| {
        let start = usize::try_from(position).map_err(io::Error::other)?;
        let from = bytes
            .get(start..start + out.len())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(from);
        Ok(())
    };
    let mut scan = Scan::new(&mut read, header.salt, whole as u64);
    let found = SegmentFile {
        path: PathBuf::from("fuzz.seg"),
        header,
        index_file: None,
        flaw: None,
    };
    replay.register_unsealed_segment(&found);
    if let Ok(end) = replay.replay_frames(&mut scan, header.number, header.first_lsn) {
        // Only checks that it returns.
        let _ = scan.find_frame_after(end.position, end.next_lsn);
        let _ = scan.resume_after_covered_damage(&end, end.next_lsn, &mut |_, _| Ok(()));
    }

    visitor.0
}

/// The same, but gets past the checksums, which no fuzzer guesses: writes a valid segment as the script describes, then
/// damages it. The first three bytes say where and how, and every eight after them are a record.
#[doc(hidden)]
pub fn fuzz_script(script: &[u8]) -> usize {
    let Some((&[high, low, flipped], script)) = script.split_first_chunk() else {
        return 0;
    };

    let frames: Vec<Vec<Record>> = script
        .as_chunks()
        .0
        .chunks(RECORDS_PER_FRAME)
        .map(|frame| frame.iter().filter_map(record_of).collect())
        .collect();
    let mut bytes = segment_of(1, &frames);
    let position = usize::from(u16::from_be_bytes([high, low])) % bytes.len();
    bytes[position] ^= flipped;
    fuzz_segment(&bytes)
}

fn record_of(&[kind, group, term, index, offset, count, flags, len]: &[u8; 8]) -> Option<Record> {
    // Numbers lie at both ends of their range.
    let number = |byte: u8| i64::from(byte.cast_signed()).cast_unsigned();
    let body = Bytes::from(vec![len; len.into()]);
    Some(Record {
        term: number(term),
        index: number(index),
        base_offset: number(offset),
        record_count: count.into(),
        flags,
        ..Record::new(Kind::from_byte(kind)?, group.into(), body)
    })
}

/// Builds a valid segment with one frame in each block.
pub(super) fn segment_of(first_lsn: u64, frames: &[Vec<Record>]) -> Vec<u8> {
    let header = SegmentHeader {
        node_uuid: [0; 16],
        number: 1,
        salt: 7,
        first_lsn,
        segment_bytes: 0,
    };

    let mut bytes = vec![0; BLOCK_BYTES * (frames.len() + 1)];
    header.write(&mut bytes);
    let pages = bytes[BLOCK_BYTES..].chunks_mut(BLOCK_BYTES);
    for ((lsn, records), page) in (first_lsn..).zip(frames).zip(pages) {
        let mut filled = FRAME_HEADER_BYTES;
        for record in records {
            let header = RecordHeader::of(record, lsn);
            filled += write_record(&header, 7, &[], &record.body, &mut page[filled..]);
        }
        let body = filled - FRAME_HEADER_BYTES;
        FrameHeader {
            lsn,
            records: records.len() as u32,
            body_bytes: body as u32,
        }
        .write(7, page);
    }

    bytes
}

#[cfg(test)]
mod tests {
    //! Tests valid frames with arbitrary columns: checksums catch random damage, but not a misbehaving writer.

    use proptest::prelude::*;

    use super::*;

    fn record() -> impl Strategy<Value = Record> {
        let number = || prop_oneof![4 => 0..5_u64, 1 => any::<u64>()];
        let columns = (
            1..8_u8,
            0..3_u64,
            number(),
            number(),
            number(),
            any::<u32>(),
        );

        columns.prop_map(
            |(kind, group, term, index, base_offset, record_count)| Record {
                term,
                index,
                base_offset,
                record_count,
                ..Record::new(
                    Kind::from_byte(kind).expect("kinds are 1 to 7"),
                    group,
                    Bytes::from_static(b"some"),
                )
            },
        )
    }

    #[test]
    fn a_script_yields_entries_unless_they_are_damaged() {
        let create = [Kind::GroupCreate as u8, 1, 0, 0, 0, 0, 0, 0];
        let entry = [Kind::Entry as u8, 1, 1, 1, 0, 1, 0, 255];
        let script = |flipped| [&[17, 0, flipped][..], &create, &entry].concat();
        assert_eq!(fuzz_script(&script(0)), 1);
        assert_eq!(fuzz_script(&script(1)), 0);
    }

    proptest! {
        #[test]
        fn arbitrary_columns_do_not_panic(
            frames in proptest::collection::vec(proptest::collection::vec(record(), 1..6), 1..20),
            first_lsn in prop_oneof![Just(1_u64), any::<u64>()],
        ) {
            // Only checks that it returns.
            fuzz_segment(&segment_of(first_lsn, &frames));
        }
    }
}
