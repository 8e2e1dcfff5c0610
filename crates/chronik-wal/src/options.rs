//! Options for opening a log.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::io::disk_bytes;
use crate::mover::replacement::Rewritten;
use crate::record::Row;

/// By default a disk holds about this many segments, within these bounds for their size.
const SEGMENTS_PER_DISK: u64 = 4096;
const DEFAULT_SEGMENT_MIN_BYTES: u64 = 128 << 20;
const DEFAULT_SEGMENT_MAX_BYTES: u64 = 1 << 30;

/// How segments are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IoMode {
    /// Direct where an aligned probe write succeeds, buffered elsewhere.
    #[default]
    Auto,
    /// `O_DIRECT`; opening fails if it is not supported.
    Direct,
    /// Through the page cache.
    Buffered,
}

/// Returns what remains of an entry without its records below an offset. Only the owner knows what an entry holds.
pub type CutEntry = fn(&Row, &[u8], u64) -> Rewritten;

/// The log's location and sizes.
#[derive(Debug, Clone)]
pub struct Options {
    /// The node's data directory; the log is in `dir/wal` and `dir/cold`.
    pub dir: PathBuf,
    /// Stamped into every segment, so that another node's directory is rejected.
    pub node_uuid: [u8; 16],
    /// Length of new segment files, a multiple of 4 KiB. Existing segments keep theirs, and a
    /// record that is longer gets a segment of its own.
    pub segment_bytes: u64,
    /// The window: groups with small entries move to cold files once they are this far behind the head of the log.
    pub keep_bytes: u64,
    /// The memory for the index of sealed segments. Entries move to cold files to keep within it; all of them if it is 0.
    pub index_bytes: u64,
    /// Freed segments are kept for reuse, as many as the log has used within this time.
    pub spare_period: Duration,
    /// Number of preallocated segments that the maintenance thread keeps ready.
    pub preallocated_segments: usize,
    /// How segments are written.
    pub io: IoMode,
    /// Longest frame that is made of more than one record, a multiple of 4 KiB.
    pub frame_max: usize,
    /// Size of the block cache, which serves adjacent entries from one disk read.
    pub read_bytes: usize,
    /// Maximum number of files that stay open for reads.
    pub open_files: usize,
    /// Maximum time to wait for more tasks while recent frames were tiny.
    pub linger_max: Duration,
    /// The bytes of deleted records leave the files within this time. Moves for that begin after half of it.
    pub erase_within: Duration,
    /// The wall clock as the log is opened, which tells for how long it was closed.
    pub opened_at_ms: i64,
    /// By default, an entry is erased if all of its records are deleted.
    pub cut_entry: CutEntry,
    /// Lets a test stop the process in the middle of a round.
    pub on_stage: StageHook,
}

impl Options {
    /// The defaults for a data directory.
    pub fn new(dir: impl Into<PathBuf>, node_uuid: [u8; 16]) -> Self {
        Self {
            dir: dir.into(),
            node_uuid,
            segment_bytes: DEFAULT_SEGMENT_MIN_BYTES,
            keep_bytes: 64 << 30,
            index_bytes: 512 << 20,
            spare_period: Duration::from_secs(10),
            preallocated_segments: 2,
            io: IoMode::Auto,
            frame_max: 4 << 20,
            read_bytes: 40 << 20,
            open_files: 256,
            linger_max: Duration::from_micros(100),
            erase_within: Duration::from_hours(21 * 24),
            opened_at_ms: 0,
            cut_entry: erase_whole_entry,
            on_stage: StageHook::default(),
        }
    }
}

fn erase_whole_entry(row: &Row, _stored: &[u8], offset: u64) -> Rewritten {
    if row.next_offset() <= offset {
        Rewritten::Erased
    } else {
        Rewritten::Unchanged
    }
}

/// The size of segments that suits the disk of a directory. The index grows with their number, so a large disk gets large
/// ones.
pub fn segment_bytes_for_disk(dir: &Path) -> u64 {
    disk_bytes(dir).map_or(DEFAULT_SEGMENT_MIN_BYTES, segment_bytes_for)
}

/// A power of two, because some file systems report a size that varies, and spares of another size are discarded.
fn segment_bytes_for(disk_bytes: u64) -> u64 {
    let bytes = (disk_bytes / SEGMENTS_PER_DISK).next_power_of_two();
    bytes.clamp(DEFAULT_SEGMENT_MIN_BYTES, DEFAULT_SEGMENT_MAX_BYTES)
}

/// A point in a round of the mover, or in a replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// All files of a round are written, and none is synced.
    Written,
    Synced,
    /// The manifest lists the files of a round or a replacement, and no checkpoint does.
    Accepted,
    /// A checkpoint lists them, and nothing is recycled or unlinked yet.
    Checkpointed,
    /// A segment was recycled after a round.
    Recycled,
    ReplacementWritten,
    ReplacementSynced,
}

impl Stage {
    pub const ALL: [Stage; 7] = [
        Self::Written,
        Self::Synced,
        Self::Accepted,
        Self::Checkpointed,
        Self::Recycled,
        Self::ReplacementWritten,
        Self::ReplacementSynced,
    ];

    /// Returns its name on command lines.
    pub fn name(self) -> &'static str {
        match self {
            Self::Written => "written",
            Self::Synced => "synced",
            Self::Accepted => "accepted",
            Self::Checkpointed => "checkpointed",
            Self::Recycled => "recycled",
            Self::ReplacementWritten => "replacement-written",
            Self::ReplacementSynced => "replacement-synced",
        }
    }
}

/// A function that is called at every [`Stage`], on the thread that reached it. The default does nothing.
#[derive(Clone, Default)]
pub struct StageHook(Option<Arc<dyn Fn(Stage) + Send + Sync>>);

impl StageHook {
    pub fn new(hook: impl Fn(Stage) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(hook)))
    }

    pub(crate) fn reach(&self, stage: Stage) {
        if let Some(hook) = &self.0 {
            hook(stage);
        }
    }
}

impl fmt::Debug for StageHook {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("StageHook").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_grow_with_the_disk() {
        let mib =
            [0, 500, 1000, 4000, 50_000].map(|gb| segment_bytes_for(gb * 1_000_000_000) >> 20);
        assert_eq!(mib, [128, 128, 256, 1024, 1024]);
    }
}
