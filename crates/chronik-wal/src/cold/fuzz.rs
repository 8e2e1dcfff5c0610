//! The entry point for fuzzing the parsers of cold files and objects.

use bytes::Bytes;

use crate::cold::block::{Block, BlockInfo, CODEC_AT, CODEC_NONE, CODEC_ZSTD, HEADER_BYTES, Item};
use crate::cold::block_index::{BlockIndex, trailer_of};
use crate::cold::descriptor::ColdFile;
use crate::cold::object::{Footer, TermStart};
use crate::cold::object_builder::ObjectBuilder;
use crate::read::index::From;

const GROUP: u64 = 7;

/// Parses the bytes as a descriptor, as a file, and, with valid checksums around them, as a footer and as the plain or
/// compressed body of a block, in a file and in an object. Returns the number of entries and gaps that were accepted.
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
    let _ = Footer::len_from_tail(rest);
    let _ = Footer::parse(rest, rest.len() as u64);
    let _ = Footer::parse(&as_footer, as_footer.len() as u64 + u64::from(*offsets));
    let as_body = |codec| [&info.header(GROUP, 0, codec, rest), rest].concat();
    for codec in [CODEC_NONE, CODEC_ZSTD] {
        copy_object(as_body(codec), info, rest);
    }

    let files = [
        rest.to_vec(),
        as_footer,
        as_body(CODEC_NONE),
        as_body(CODEC_ZSTD),
    ];
    let files = files.map(Bytes::from);
    files
        .iter()
        .map(|file| count_items(file, info.last_index))
        .sum()
}

/// Makes an object of a block. If that is accepted, so is its compressed copy, with the same entries.
fn copy_object(mut object: Vec<u8>, info: BlockInfo, body: &[u8]) {
    let terms = [TermStart {
        term: 0,
        index: 1,
        offset: 0,
    }];
    let compressed_len = body.first_chunk().copied().map(u32::from_le_bytes);
    let is_compressed = object[CODEC_AT] == CODEC_ZSTD;
    let body_len = match compressed_len {
        Some(len) if is_compressed => len,
        _ => body.len() as u32,
    };
    object.extend(Footer::encode(GROUP, 0, &[info], &[body_len], &terms, 0));
    let Ok(footer) = Footer::parse(&object, object.len() as u64) else {
        return;
    };

    let object = Bytes::from(object);
    let mut builder =
        ObjectBuilder::new(GROUP, 1, 0, u64::MAX, |_, _| true).expect("there are random numbers");
    if builder.add_object(&footer, &object).is_ok() {
        let (copy, summary) = builder.finish().expect("a block has entries");
        assert_eq!(summary.last_index, info.last_index, "nothing is lost");
        let copy_footer = Footer::parse(&copy, summary.len).expect("it was just built");
        assert_eq!(
            entries_of(&copy_footer, &copy),
            entries_of(&footer, &object)
        );
    }
}

fn entries_of(footer: &Footer, object: &[u8]) -> Vec<(u64, Bytes)> {
    let mut entries = Vec::new();
    for number in footer.blocks_from(From::Index(0)) {
        let block = footer.decode(number, object, 0).expect("it is intact");
        let kept = block.entries(From::Index(0));
        let kept = kept.filter(|entry| !entry.row.is_erased());
        entries.extend(kept.map(|entry| (entry.row.index, entry.bytes)));
    }
    entries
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

    let mut next_index = file.first_index;
    let mut count = 0;
    for info in index.blocks(&file) {
        assert_eq!(info.first_index, next_index, "an index has no gap");
        if let Ok(block) = Block::read(bytes, GROUP, &file, *info) {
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
