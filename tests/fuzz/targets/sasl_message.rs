//! The messages of SCRAM, PLAIN and OAUTHBEARER, as the server and as the client reads them.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    chronik_security::fuzz::sasl_message(bytes);
});
