//! The entry point for fuzzing the parsers of cold files.

use bytes::Bytes;
use chronik_fault::Planted;

use crate::cold::block::{Block, BlockInfo, HEADER_BYTES, Item};
use crate::cold::block_index::{BlockIndex, trailer_of};
use crate::cold::descriptor::ColdFile;

const GROUP: u64 = 7;

/// Parses the bytes as a descriptor, as a file, and, with valid checksums around them, as a footer and as the body of a
/// block. Returns the number of entries and gaps that were accepted.
pub fn fuzz_cold_file(bytes: &[u8]) -> usize {
    let _ = ColdFile::decode(bytes);
    let [entries, offsets, rest @ ..] = bytes else {
        return 0;
    };
    let info = BlockInfo {
        position: 0,
        first_index: 1,
        last_index: 1 + u64::from(*entries),
        first_offset: 0,
        next_offset: u64::from(*offsets),
        max_ts: 0,
        len: u32::try_from(HEADER_BYTES + rest.len()).unwrap_or(u32::MAX),
    };
    let as_footer = [rest, &trailer_of(rest, 0)].concat();
    let as_body = [&info.header(GROUP, 0, rest), rest].concat();
    let files = [rest.to_vec(), as_footer, as_body].map(Bytes::from);
    files
        .iter()
        .map(|file| count_items(file, info.last_index))
        .sum()
}

fn count_items(bytes: &Bytes, last_index: u64) -> usize {
    let file = ColdFile {
        last_index,
        len: bytes.len() as u64,
        is_closed: true,
        ..ColdFile::empty(1, 0, 0)
    };
    let footer = BlockIndex::read_footer(bytes, &file).expect("memory is readable");
    let mut index = footer.unwrap_or_default();
    index
        .extend(bytes, GROUP, &file)
        .expect("memory is readable");
    let (mut next_index, mut count) = (file.first_index, 0);
    for info in index.blocks(&file) {
        assert_eq!(info.first_index, next_index, "an index has no gap");
        if let Ok(block) = Block::read(bytes, GROUP, &file, *info, Planted::NOTHING) {
            for item in block.items(|_| false) {
                next_index += match item {
                    Item::Entry(_) => 1,
                    Item::Gap(gap) => gap.entries,
                };
                count += 1;
            }
            assert_eq!(
                next_index,
                info.last_index + 1,
                "a block has all its entries"
            );
        }
        next_index = info.last_index + 1;
    }
    assert_eq!(next_index, last_index + 1, "an index covers its file");
    count
}
