//! Snapshot files: their format, how they are written atomically, and their verification.

mod files;
pub mod format;
mod part;
mod restored;
#[cfg(test)]
pub(crate) mod tests;
mod verify;

pub(crate) use files::{PartialSnapshot, SnapshotDir};
pub use part::Part;
pub(crate) use restored::{Restored, RestoredError};
pub use verify::is_valid;
pub(crate) use verify::{
    Check, Content, FileInfo, GroupSummary, Verified, inspect, read_parts, verify,
};

/// Formats bytes as `sha256sum` does.
pub(crate) fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string cannot fail.
        _ = write!(text, "{byte:02x}");
        text
    })
}
