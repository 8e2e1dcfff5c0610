//! The core reads no clock: the owner of the I/O passes in the current time, as a type of its own choice.

use std::ops::{Add, Sub};
use std::time::Duration;

/// A point in monotonic time: an `Instant` in the server, the time since the start in tests.
pub trait Time: Copy + Ord + Add<Duration, Output = Self> + Sub<Output = Duration> {}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> Time for T {}
