//! Requests and responses on their way through `chronik-chaos proxy`, under each kind of fault.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    chronik_proxy::fuzz::conversation(bytes);
});
