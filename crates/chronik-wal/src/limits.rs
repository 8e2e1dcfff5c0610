//! All limits of the log, each with its unit in the name.

use std::time::Duration;

/// Frames, headers and segments start and end on multiples of this, because a sector that
/// was acknowledged must never be written again.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// How many submits and checkpoints may wait for the WAL thread.
pub(crate) const QUEUE_COMMANDS: usize = 1024;

/// How many jobs may be queued for the maintenance thread before the WAL thread keeps them in its own backlog.
pub(crate) const QUEUE_JOBS: usize = 256;

/// How many reports of the maintenance thread may wait for the WAL thread.
pub(crate) const QUEUE_REPORTS: usize = 256;

/// Maximum bytes of tasks that the WAL thread takes from its queue before it writes.
pub(crate) const PENDING_BYTES: usize = 16 << 20;

/// Frames below this size are tiny: it pays to wait briefly for more tasks to share the fsync.
pub(crate) const TINY_FRAME_BYTES: usize = 16 << 10;

/// After a wait that gained no tasks, this many frames are written without waiting.
pub(crate) const LINGER_PAUSE_FRAMES: u32 = 15;

/// Retry interval while the disk is full.
pub(crate) const DISK_FULL_RETRY_MS: u64 = 200;

/// The maintenance thread's maximum write size, and its rate limits. Preallocation runs faster while the log itself
/// grows faster.
pub(crate) const MAINTENANCE_STEP_BYTES: usize = 2 << 20;
pub(crate) const PREALLOCATION_BYTES_PER_S: u64 = 64 << 20;

/// The pace of unlinking cold files, and what a small one counts as. A full disk is not paced.
pub(crate) const UNLINK_BYTES_PER_S: u64 = 1 << 30;
pub(crate) const UNLINK_MIN_BYTES: u64 = 256 << 10;

/// A checkpoint is due when the log has grown by this many times its length.
pub(crate) const LOG_BYTES_PER_CHECKPOINT_BYTE: u64 = 32;

/// The checkpoints that replacements cause stay below this rate.
pub(crate) const CHECKPOINT_BYTES_PER_S: u64 = 2 << 20;

/// The memory that a span takes in the manifest and in the owner's index together, as measured.
pub(crate) const SPAN_MEMORY_BYTES: u64 = 146;

/// Below this size, reading one group's entries from segments costs more than 1.5 bytes per byte, because a disk reads
/// whole sectors.
pub(crate) const SMALL_ENTRY_BYTES: u64 = 8 << 10;

/// What a round costs for each group besides its entries: padding to a sector, and at first a directory.
pub(crate) const GROUP_COST_BYTES: u64 = BLOCK_BYTES as u64;

/// The most that one round moves.
pub(crate) const ROUND_MAX_BYTES: u64 = 4 << 30;

/// The budget for the buffers of all groups in a round.
pub(crate) const MOVE_BUFFER_BYTES: usize = 64 << 20;

/// The mover's pace while the log is idle.
pub(crate) const MOVE_IDLE_BYTES_PER_S: u64 = 4 << 20;

/// The same for a round that other work waits for.
pub(crate) const MOVE_BYTES_PER_S: u64 = 64 << 20;

/// How many writes of a round may be in flight.
pub(crate) const MOVE_WRITES_IN_FLIGHT: usize = 8;

/// Writes of cold files are followed by an fsync every this many bytes.
pub(crate) const MOVE_SYNC_BYTES: u64 = 8 << 20;

/// What the fsyncs of one group count as in the mover's pace.
pub(crate) const MOVE_SYNC_COST_BYTES: u64 = 16 << 10;

/// Pause after a round that failed or had no space.
pub(crate) const MOVE_RETRY: Duration = Duration::from_secs(1);

/// This many attempts in a row that find no space count as a failed round. A few are normal on a full disk, until the
/// segments of the previous round are deleted.
pub(crate) const MOVE_ATTEMPTS_WITHOUT_SPACE: u64 = 10;

/// Deletions share a period for this fraction of the erasure deadline. The checkpoint lists at most so many periods.
pub(crate) const DELETION_PERIODS_PER_DEADLINE: i64 = 16;
pub(crate) const DELETION_PERIODS_MAX: usize = 64;

/// An erasure that cannot go on is retried this often within its deadline, with a pause between these bounds.
pub(crate) const ERASURE_RETRIES_PER_DEADLINE: i64 = 100;
pub(crate) const ERASURE_RETRY_MIN_MS: i64 = 1000;
pub(crate) const ERASURE_RETRY_MAX_MS: i64 = 600_000;

/// Producers are never slowed to less than this.
pub(crate) const RATE_LIMIT_MIN_BYTES_PER_S: u64 = 1 << 20;

/// The shortest time without a roll after which a log gives up its extra spare segments.
pub(crate) const IDLE_AFTER: Duration = Duration::from_secs(5);

/// How long a repair waits for the mover to reach the damage. The move goes on afterwards, and the repair is retried.
pub(crate) const LEASE_WAIT: Duration = Duration::from_secs(30);

/// The mover and the scrubber read this much of a segment at once, and this many rows of each group. They skip all
/// dead bytes if the segment is larger than the wanted entries by this ratio.
pub(crate) const LIVE_READ_BYTES: usize = 1 << 20;
pub(crate) const LIVE_CHUNK_ROWS: u64 = 128;
pub(crate) const LIVE_SPARSE_RATIO: u64 = 8;

/// Such a read ends before dead bytes if they, or the live bytes before them, are at least this long.
pub(crate) const LIVE_RUN_BYTES: u64 = 64 << 10;

/// Entries that are this close in one segment are read together: a disk reads whole sectors anyway.
pub(crate) const READ_GAP_BYTES: u64 = BLOCK_BYTES as u64;

/// Maximum length of one read, unless a single record is longer. The clients' default fetch size per partition, 1 MiB,
/// takes one read.
pub(crate) const READ_MAX_BYTES: u64 = (WINDOW_BYTES - 2 * BLOCK_BYTES) as u64;

/// The dead bytes that segments may hold, as a share of all live bytes; the same while the disk is short; and the share from
/// which the mover hurries.
pub(crate) const WASTE_PERCENT: u64 = 30;
pub(crate) const WASTE_PERCENT_WHEN_SHORT: u64 = 2;
pub(crate) const WASTE_PERCENT_URGENT: u64 = 40;

/// The disk is short when less than this share of the space that the log can use is free. Spares are given up earlier.
pub(crate) const SHORT_FREE_PERCENT: u64 = 10;
pub(crate) const SPARES_FREE_PERCENT: u64 = 20;

/// Smallest segment: a header and a few frames.
pub(crate) const SEGMENT_MIN_BYTES: u64 = 16 * BLOCK_BYTES as u64;

/// Positions in a segment are 32 bits wide.
pub(crate) const SEGMENT_MAX_BYTES: u64 = 1 << 31;

/// Size of a block cache window, within which adjacent entries are read together: one huge page.
pub(crate) const WINDOW_BYTES: usize = 2 << 20;

/// Maximum length of a block of a cold file, unless it has a single entry.
pub(crate) const COLD_BLOCK_BYTES: usize = 256 << 10;

/// A cold file of this length is full.
pub(crate) const COLD_FILE_BYTES: u64 = 64 << 20;

/// So is one with this many blocks. An open file has no footer, and its first reader has to visit every block header.
pub(crate) const COLD_FILE_MAX_BLOCKS: u16 = 2048;

/// A group's policy cannot end a cold file that holds less than this for its size.
pub(crate) const COLD_FILE_MIN_BYTES: u64 = 64 << 10;

/// A round or replacement ends at most this many files of a group for their timestamps: twice what a retention spans.
/// Producers choose timestamps, and could otherwise cause a file for each entry.
pub(crate) const COLD_FILES_BY_TIME: usize = 8;

/// A longer footer of a cold file is taken for damage.
pub(crate) const COLD_FOOTER_MAX_BYTES: usize = 4 << 20;

/// Maximum length of an object, unless it has a single entry. One request stores it, so none is ever half uploaded.
pub const OBJECT_MAX_BYTES: u64 = 64 << 20;

/// This much of the end of an object holds the footer of 500 blocks.
pub const OBJECT_TAIL_BYTES: u64 = 32 << 10;

/// A longer body of a block is not compressed, so no block decompresses to more.
pub(crate) const ZSTD_BODY_MAX_BYTES: usize = 16 << 20;

/// After a block that did not shrink, this many are stored without trying.
pub(crate) const ZSTD_PAUSE_BLOCKS: u32 = 15;

/// Memory for the block indexes of cold files: those of a thousand full ones.
pub(crate) const COLD_INDEX_CACHE_BYTES: usize = 16 << 20;

/// Memory for the blocks of cold files in which a read has stopped.
pub(crate) const COLD_BLOCK_CACHE_BYTES: usize = 16 << 20;

const _: () = assert!(READ_MAX_BYTES > READ_GAP_BYTES);
// The longest read fits a window, wherever in its blocks it starts and ends.
const _: () = assert!(WINDOW_BYTES >= READ_MAX_BYTES as usize + 2 * BLOCK_BYTES);
const _: () = assert!(MAINTENANCE_STEP_BYTES.is_multiple_of(BLOCK_BYTES));

/// The most erased entries that one record stands for.
pub(crate) const RUN_MAX_ENTRIES: u32 = 1 << 20;

/// A segment whose runs stand for this many entries is full, because rows are numbered with 32 bits.
pub(crate) const SEGMENT_MAX_ERASED_ENTRIES: u64 = 1 << 30;
