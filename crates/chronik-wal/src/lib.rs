//! One shared, segmented write-ahead log for all Raft groups of a node. It is both the Raft log and the Kafka log, so a
//! record is written once before it is acknowledged; to the log itself, records are opaque bytes with a few columns.
//!
//! # Data flow
//!
//! A shard submits [`Task`]s to the [`Writer`], which queues them and never blocks. The WAL thread makes one frame (a
//! group commit) of everything that is queued, appends it, fsyncs it, and notifies the owner's sink:
//! [`WalEvent::Durable`] with a [`Row`] per entry. The shard inserts the rows into its [`Index`]. To read, the caller
//! gets a [`Plan`] from the index and passes it to a [`Reader`] on a thread that may block. An entry that is not
//! durable has no row, so it cannot be read.
//!
//! A full segment is sealed: its rows go to an index file, and the index keeps one span per group. A checkpoint,
//! requested by the owner, stores every group as of one log sequence number (LSN). A segment that has no live entries
//! as of the checkpoint on disk, and whose last frame the checkpoint covers, is reused once no plan holds it.
//!
//! Most entries stay in their segment until retention deletes them. Only where a [`MoveRule`] says that it pays, the mover
//! copies committed entries to *cold files*, which belong to one group each. So a
//! group's log is cold files and then segments, without a gap. The checkpoint lists those files. The order is always: sync
//! files and directories, change the manifest, checkpoint, and only then recycle or unlink. A [`Replacement`] rewrites
//! cold files for compaction and repair, and a [`Scrub`] verifies a file; both run on the caller's thread.
//!
//! The bytes of a destroyed group, of a log that a snapshot has replaced, and of the records that a [`Record::erasure`]
//! names leave all files within [`Options::erase_within`]. The checkpoint lists the deletions that are not erased yet.
//!
//! An [`ObjectBuilder`] makes a self-describing cold file in memory, for a bucket; a [`Footer`] decodes what is downloaded
//! of it.
//!
//! On restart, [`open`] loads the groups from the checkpoint and entry locations from the index files, scans newer
//! segments frame by frame, and passes every entry after the checkpoint to the owner's [`Visitor`].
//! [`Recovered::start`] then starts the threads. [`open_read_only`] replays the same way, but writes nothing and goes on
//! after damage.
//!
//! Every record and every row of an index file has a checksum, which each read verifies. A read returns the entries
//! before the first [`Damage`], or an error if there are none. A damaged index file, segment header or copy of the
//! checkpoint is rebuilt. Damaged frames that the checkpoint covers become [`LostEntries`]; newer ones fail [`open`].
//!
//! # Modules
//!
//! | module | responsibility |
//! |---|---|
//! | `format` | on-disk formats: frames and records, segment headers, index files, the checkpoint |
//! | `write` | the WAL thread, the only one that appends: frames, fsyncs, rolls; the manifest of live entries, and the planning of rounds and erasures |
//! | `read` | the owner's index, read plans, blocking reads, the block cache with prefetching, read sessions |
//! | `maintenance` | the low-priority thread: preallocation, sealing, checkpoints, recycling, unlinking |
//! | `mover` | the thread that moves entries to cold files; replacements and scrubbing |
//! | `cold` | files that hold the old entries of one group each: their format, writer, reader and caches; objects |
//! | `recovery` | rebuilding the manifest and the index from files; torn writes and damage; imports |
//!
//! # What the owner must guarantee
//!
//! - A group starts with a [`Kind::GroupCreate`] record. Its uid may be reused after a [`Kind::GroupDestroy`], and then
//!   has none of the earlier data.
//! - An entry's index is at most one above the group's last; a later record of an index replaces it and everything
//!   above it. An entry that was reported as committed is never replaced.
//! - [`Index::reset`], [`Index::trim`] and [`Index::remove`] are called once the corresponding records are durable;
//!   rows, segment changes and [`ColdChange`]s are applied in the order of the events.
//! - After [`WalEvent::Failed`] the process stops. The kernel may report a lost write only once, so a retry could
//!   acknowledge lost data.
//! - Retriable writes stay within [`Writer::writable_bytes`]: the rest of the space is for trimming, without which
//!   nothing is ever freed.
//! - A checkpoint is requested at once after [`WalEvent::CheckpointDue`], and within seconds while
//!   [`Writer::wants_checkpoint`], even if no group changed.
//! - Producers are slowed to [`Writer::rate_limit`].
//!
//! # Files
//!
//! `wal/<number>.seg` and `.idx`, `wal/checkpoint` and its copy, `wal/pool/` for spare segments, and
//! `cold/<uid>/<first index>-<generation>`. Every file in `wal/` has a valid first page: a spare gets its header and an
//! fsync before it is renamed into place.

mod cold;
mod error;
mod event;
mod format;
#[cfg(test)]
mod golden_tests;
mod io;
mod limits;
mod maintenance;
mod mover;
mod options;
mod read;
mod record;
mod recovery;
mod stats;
mod write;

#[doc(hidden)]
pub use cold::fuzz_cold_file;
pub use cold::{
    Footer, ObjectBlock, ObjectBuilder, ObjectSummary, Search, SearchTarget, TermStart,
};
pub use error::{
    Damage, FileId, ObjectError, OpenError, ReadError, RejectReason, Rejected, ReplaceError,
    WalError,
};
pub use event::{ColdChange, SegmentChange, WalEvent};
pub use format::index_file::RowRange;
pub use format::segment::Segment;
pub use io::is_unreadable;
pub use limits::{OBJECT_MAX_BYTES, OBJECT_TAIL_BYTES};
pub use mover::replacement::{Replacement, Rewritten};
pub use mover::scrub::{Scrub, ScrubStep};
pub use mover::store::ColdStore;
pub use options::{CutEntry, IoMode, Options, Stage, StageHook, segment_bytes_for_disk};
pub use read::block_cache::Prefetch;
pub use read::index::{ColdPiece, Extent, From, Index, Retention};
pub use read::plan::Plan;
pub use read::reader::{Reader, StoredEntry};
pub use read::session::ReadSession;
pub use record::{Durable, GroupUid, Kind, MovePolicy, Record, Row, StateParts, Task, Trim, flags};
pub use recovery::{
    LostEntries, ReadOnlyLog, Recovered, RecoveredGroup, Visitor, open, open_read_only,
};
#[doc(hidden)]
pub use recovery::{fuzz_script, fuzz_segment};
pub use stats::{MoveRule, Stats};
pub use write::writer::Writer;
