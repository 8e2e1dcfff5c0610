//! A cold file, its descriptor, its footer and its blocks, as a read finds them after a disk error.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let _ = chronik_wal::fuzz_cold_file(bytes);
});
