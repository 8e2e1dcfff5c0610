//! Options for opening a log.

use std::path::PathBuf;
use std::time::Duration;

use chronik_fault::Planted;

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

/// The log's location and sizes.
#[derive(Debug, Clone)]
pub struct Options {
    /// The node's data directory; everything of the log is in `dir/wal`.
    pub dir: PathBuf,
    /// Stamped into every segment, so that another node's directory is rejected.
    pub node_uuid: [u8; 16],
    /// Length of new segment files, a multiple of 4 KiB. Existing segments keep theirs, and a
    /// record that is longer gets a segment of its own.
    pub segment_bytes: u64,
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
    /// A bug to inject, so that a test can check that it is detected.
    pub planted: Planted,
}

impl Options {
    /// The defaults for a data directory.
    pub fn new(dir: impl Into<PathBuf>, node_uuid: [u8; 16]) -> Self {
        Self {
            dir: dir.into(),
            node_uuid,
            segment_bytes: 128 << 20,
            preallocated_segments: 2,
            io: IoMode::Auto,
            frame_max: 4 << 20,
            read_bytes: 40 << 20,
            open_files: 256,
            linger_max: Duration::from_micros(100),
            planted: Planted::NOTHING,
        }
    }
}
