//! Client certificates, their subjects, and principal mapping rules.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    chronik_security::fuzz::principal(bytes);
});
