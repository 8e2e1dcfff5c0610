//! The server's part in the WAL's erasure of deleted records: what remains of an entry, and which files are exempt.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use chronik_core::compaction::{Retained, cut_records, without_records};
use chronik_records::{BatchHeader, batch, compress, decompress_records};
use chronik_wal::{Rewritten, Row};

use super::data_dir::DataDir;
use super::discarded;
use crate::limits::LARGE_BATCH_BYTES;

/// Removes the records below an offset from the batch of an entry. The batch keeps its header and its codec.
pub(crate) fn cut_entry(_row: &Row, stored: &[u8], start_offset: u64) -> Rewritten {
    // A corrupt batch must not get a new checksum: readers must be able to detect the corruption.
    let header = match BatchHeader::read(stored) {
        Ok(header) if header.len() == stored.len() && header.crc == batch::checksum(stored) => {
            header
        }
        _ => return Rewritten::Unchanged,
    };

    let retained = cut_records(&header, start_offset.cast_signed(), || {
        decompress_records(stored, LARGE_BATCH_BYTES).ok()
    });
    match retained {
        Retained::Unchanged => Rewritten::Unchanged,
        Retained::Nothing => assemble_entry(&without_records(&header), &[]),
        Retained::Records(header, records) => assemble_compressed(&header, &records),
    }
}

/// Builds the entry that replaces a batch from its remaining records, which are not compressed yet.
pub(crate) fn assemble_compressed(header: &BatchHeader, records: &[u8]) -> Rewritten {
    match header.compression() {
        Ok(codec) => assemble_entry(header, &compress(codec, records)),
        // The records were decompressed before, so their codec is known.
        Err(_) => Rewritten::Unchanged,
    }
}

/// Builds the entry that replaces a batch.
pub(crate) fn assemble_entry(header: &BatchHeader, records: &[u8]) -> Rewritten {
    Rewritten::Replaced {
        bytes: Bytes::from(batch::assemble(header, records)),
        max_ts: header.max_timestamp,
    }
}

/// The directories with records that were set aside. Only an operator deletes them.
pub(crate) fn list_exempt_directories(data_dir: &Path) -> Vec<PathBuf> {
    let mut directories = DataDir::list_set_aside(data_dir);
    if !discarded::list_files(data_dir, 1).is_empty() {
        directories.push(data_dir.join(discarded::DIRECTORY));
    }

    directories.sort();
    directories
}
