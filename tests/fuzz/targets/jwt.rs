//! JSON Web Tokens, their claims, and the key sets that they are verified with.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    chronik_security::fuzz::jwt(bytes);
});
