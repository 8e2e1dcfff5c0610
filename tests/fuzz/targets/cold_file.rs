//! A cold file or an object, with descriptor, footer and blocks, as a read finds them after an error of a disk or a bucket.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let _ = chronik_wal::fuzz_cold_file(bytes);
});
