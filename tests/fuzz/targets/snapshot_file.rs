//! Snapshot restore: the input as a whole file, and the same bytes as a section with valid checksums.

#![no_main]

use chronik_core::ids::NodeId;
use chronik_server::storage::snapshot::format::{Cause, Header, fuzz_file};
use chronik_server::storage::snapshot::is_valid;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let _ = is_valid(bytes);
    let Some((head, section)) = bytes.split_first_chunk::<4>() else {
        return;
    };
    let header = Header {
        cluster_id: "fuzz".to_owned(),
        node: NodeId(1),
        incarnation: 1,
        version: String::new(),
        created_ms: 0,
        cause: Cause::Operator,
        group: None,
    };
    let [codec, len @ ..] = *head;
    // The section's declared length is either correct or taken from the input.
    let declared_len = u32::from_le_bytes([len[0], len[1], len[2], 0]);
    let plain_len = if declared_len == 0 {
        section.len() as u32
    } else {
        declared_len
    };
    let _ = is_valid(&fuzz_file(&header, codec, plain_len, section));
});
