//! The wall clock, read only for timestamps and retention. No timer depends on it.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::chaos::clock_offset_ms;

/// Milliseconds since the Unix epoch, as in Kafka timestamps.
pub fn wall_ms() -> i64 {
    wall_us().div_euclid(1000)
}

/// Microseconds since the Unix epoch.
#[expect(
    clippy::disallowed_methods,
    reason = "this is the one reader of the wall clock"
)]
pub fn wall_us() -> i64 {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let us = i64::try_from(since_epoch.as_micros()).unwrap_or(i64::MAX);
    us.saturating_add(clock_offset_ms().saturating_mul(1000))
}
