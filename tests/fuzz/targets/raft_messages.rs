//! Raft messages of a peer: no sequence of them panics a replica, at once or after a restart.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| chronik_core::partition::fuzz::step_peer_messages(bytes));
