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
//! [`Recovered::start`] then starts the threads.
//!
//! Every record and every row of an index file has a checksum, which each read verifies. A read returns the entries
//! before the first [`Damage`], or an error if there are none.
//!
//! # Modules
//!
//! | module | responsibility |
//! |---|---|
//! | `frame`, `segment`, `sealed`, `checkpoint` | on-disk formats: frames and records, segment headers, index files, group states |
//! | `appender` | the WAL thread: frames, fsyncs, rolls; the only thread that appends |
//! | `helper`, `jobs`, `pool`, `demand`, `defrag`, `rewrite` | the low-priority thread: preallocation, sealing, checkpoints, recycling, and sorted copies, verbatim or filtered by the owner |
//! | `ledger` | every group's latest state, and the live entries of each segment |
//! | `index`, `plan`, `cursor` | the owner's side: rows and spans, and selecting those to read |
//! | `reader`, `window`, `convoy` | blocking reads, the block cache with prefetching, and read sessions that keep a client's groups close enough to share it |
//! | `open_files` | the bounded cache of file descriptors for reads |
//! | `recovery`, `scan` | rebuilding the ledger and the index from files; torn writes and damage |
//!
//! # What the owner must guarantee
//!
//! - A group starts with a [`Kind::GroupCreate`] record. Its uid may be reused after a [`Kind::GroupDestroy`], and then
//!   has none of the earlier data.
//! - An entry's index is at most one above the group's last; a later record of an index replaces it and everything
//!   above it.
//! - [`Index::reset`], [`Index::trim`] and [`Index::remove`] are called once the corresponding records are durable;
//!   rows and segment changes are applied in the order of the notices.
//! - After [`WalEvent::Failed`] the process stops. The kernel may report a lost write only once, so a retry could
//!   acknowledge lost data.
//! - Retriable writes stay within [`Writer::writable_bytes`]: the rest of the space is for trimming, without which
//!   nothing is ever freed.
//! - A checkpoint is requested promptly while [`Writer::wants_checkpoint`], even if no group changed.
//!
//! # Files
//!
//! `wal/<number>.seg` and `.idx`, `wal/checkpoint`, `wal/sorted/` for defragmented segments, `wal/pool/` for spare
//! ones. Every file in `wal/` has a valid first page: a spare gets its header and an fsync before it is renamed into
//! place.

mod appender;
mod block_cache;
mod checkpoint;
mod cursor;
mod defrag;
mod error;
mod event;
mod frame;
mod index;
mod io;
mod jobs;
mod limits;
mod maintenance;
mod manifest;
mod open_files;
mod options;
mod plan;
mod pool;
mod preallocation_rate;
mod read_session;
mod reader;
mod record;
mod recovery;
mod rewrite;
mod scan;
mod sealed;
mod segment;
mod stats;
mod writer;

pub use block_cache::Prefetch;
pub use error::{Damage, OpenError, ReadError, RejectReason, Rejected, WalError};
pub use event::{SegmentChange, WalEvent};
pub use index::{Extent, From, Index, Retention, SealedPiece};
pub use options::{IoMode, Options};
pub use plan::Plan;
pub use read_session::ReadSession;
pub use reader::{Reader, StoredEntry};
pub use record::{Durable, GroupUid, Kind, Record, Row, Task, Trim, flags};
pub use recovery::{Recovered, RecoveredGroup, Visitor, open};
#[doc(hidden)]
pub use recovery::{fuzz_script, fuzz_segment};
pub use rewrite::{Rewrite, RewriteRequest, Rewritten};
pub use sealed::Place;
pub use segment::Segment;
pub use stats::Stats;
pub use writer::Writer;
