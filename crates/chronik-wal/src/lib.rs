//! One shared, segmented write-ahead log for all Raft groups of a node. It is both the Raft log and the Kafka log, so a
//! record is written exactly once; to the log itself, records are opaque bytes with a few columns.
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
//! | `write` | the WAL thread, the only one that appends: frames, fsyncs, rolls; the manifest of live entries |
//! | `read` | the owner's index, read plans, blocking reads, the block cache with prefetching, read sessions |
//! | `maintenance` | the low-priority thread: preallocation, sealing, checkpoints, recycling, defragmentation, rewrites |
//! | `cold` | files that hold the old entries of one group each: their format, writer, reader and caches |
//! | `recovery` | rebuilding the manifest and the index from files; torn writes and damage |
//!
//! # What the owner must guarantee
//!
//! - A group starts with a [`Kind::GroupCreate`] record. Its uid may be reused after a [`Kind::GroupDestroy`], and then
//!   has none of the earlier data.
//! - An entry's index is at most one above the group's last; a later record of an index replaces it and everything
//!   above it.
//! - [`Index::reset`], [`Index::trim`] and [`Index::remove`] are called once the corresponding records are durable;
//!   rows and segment changes are applied in the order of the events.
//! - After [`WalEvent::Failed`] the process stops. The kernel may report a lost write only once, so a retry could
//!   acknowledge lost data.
//! - Retriable writes stay within [`Writer::writable_bytes`]: the rest of the space is for trimming, without which
//!   nothing is ever freed.
//! - A checkpoint is requested promptly while [`Writer::wants_checkpoint`], even if no group changed.
//!
//! # Files
//!
//! `wal/<number>.seg` and `.idx`, `wal/checkpoint` and its copy, `wal/sorted/` for defragmented segments, `wal/pool/` for spare
//! ones. Every file in `wal/` has a valid first page: a spare gets its header and an fsync before it is renamed into
//! place.

mod cold;
mod error;
mod event;
mod format;
mod io;
mod limits;
mod maintenance;
mod options;
mod read;
mod record;
mod recovery;
mod stats;
mod write;

#[doc(hidden)]
pub use cold::fuzz_cold_file;
pub use error::{Damage, OpenError, ReadError, RejectReason, Rejected, WalError};
pub use event::{SegmentChange, WalEvent};
pub use format::index_file::RowRange;
pub use format::segment::Segment;
pub use io::is_unreadable;
pub use maintenance::rewrite::{Rewrite, RewriteRequest, Rewritten};
pub use options::{IoMode, Options};
pub use read::block_cache::Prefetch;
pub use read::index::{Extent, From, Index, Retention, SealedPiece};
pub use read::plan::Plan;
pub use read::reader::{Reader, StoredEntry};
pub use read::session::ReadSession;
pub use record::{Durable, GroupUid, Kind, Record, Row, Task, Trim, flags};
pub use recovery::{
    LostEntries, ReadOnlyLog, Recovered, RecoveredGroup, Visitor, open, open_read_only,
};
#[doc(hidden)]
pub use recovery::{fuzz_script, fuzz_segment};
pub use stats::Stats;
pub use write::writer::Writer;
