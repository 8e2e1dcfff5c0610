//! Recovers a startable log from the files of a stopped process.
//!
//! A segment holds *frames*, each one group commit with a log sequence number (LSN). A frame holds *records* of many Raft
//! groups: entries, hard states, trims and so on. A full segment is *sealed*: it gets an index file with one *row* for
//! each entry, which tells its position. The *checkpoint* has the state of every group as of one LSN.
//!
//! [`open`] loads the checkpoint, finds the entries that it covers, and replays the records after it, passing their
//! entries to the owner's [`Visitor`]. At the end every group must have all of its entries, or placeholders for those that
//! are lost. [`Recovered::start`] then starts the threads.
//!
//! | module | responsibility |
//! |---|---|
//! | `files`, `header` | lists the segments, and restores a damaged segment header |
//! | `replay` | loads one segment after the other, and decides what an invalid frame means |
//! | `scan` | reads the frames of one segment |
//! | `lost` | placeholders for entries whose bytes are gone |
//! | `salvage`, `read_only` | a replay that changes nothing and goes on after damage, for the offline tools |
//! | `start` | starts the threads |
//! | `rebuild` | rebuilds an index file that is found to be damaged while the log runs |

mod files;
mod fuzz;
mod header;
mod lost;
mod read_only;
mod rebuild;
mod replay;
mod salvage;
mod scan;
mod start;

use std::io;
use std::path::Path;

use bytes::Bytes;

use crate::error::OpenError;
use crate::format::checkpoint_copies;
use crate::format::segment::Layout;
use crate::io::{probe_direct, sync_directory};
use crate::limits::{BLOCK_BYTES, SEGMENT_MAX_BYTES, SEGMENT_MIN_BYTES};
use crate::maintenance::pool::Pool;
use crate::options::{IoMode, Options};
use crate::read::index::Index;
use crate::record::{GroupUid, Row, Trim};
use crate::write::manifest::{GroupState, LogManifest};

use self::files::list_segments;
use self::replay::Replay;
use self::start::Parts;

pub use self::fuzz::{fuzz_script, fuzz_segment};
pub use self::lost::LostEntries;
pub use self::read_only::{ReadOnlyLog, open_read_only};
pub(crate) use self::rebuild::rebuild_index_file;

/// Callbacks through which the owner of the records takes part in recovery.
pub trait Visitor {
    /// Called for each group in the checkpoint, before any entry.
    fn checkpointed(&mut self, group: &RecoveredGroup) {
        let _ = group;
    }

    /// The term of an entry as of the checkpoint. Without it, a start fails if the entry is lost.
    fn term(&self, group: GroupUid, index: u64) -> Option<u64> {
        let _ = (group, index);
        None
    }

    /// Called for a snapshot that was installed after the checkpoint: it discards the group's entries seen so far.
    fn installed(&mut self, group: GroupUid, trim: Trim, stored: &[u8]) {
        let _ = (group, trim, stored);
    }

    /// Called for a group that was destroyed after the checkpoint: everything reported for it so far is void. It may be
    /// created again, as another replica.
    fn destroyed(&mut self, group: GroupUid) {
        let _ = group;
    }

    /// Called for each entry after the checkpoint, in write order; a later one of the same index replaces it and all
    /// above it. A rejection becomes an error with the entry's position. Of a run of erased entries, only the first and
    /// the last are reported.
    fn entry(&mut self, group: GroupUid, row: &Row, stored: &[u8]) -> Result<(), String>;
}

/// A group as recovery found it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredGroup {
    pub uid: GroupUid,
    /// Body of its `GroupCreate`.
    pub create: Bytes,
    pub hard_state: Option<Bytes>,
    /// Applied index and body of its newest `ConfState`.
    pub conf_state: Option<(u64, Bytes)>,
    /// Body of the newest `SnapshotInstall`, until a checkpoint carries a newer state.
    pub snapshot: Option<Bytes>,
    pub trim: Trim,
    pub last_index: u64,
    pub last_term: u64,
    pub next_offset: u64,
    /// The caller's blob, exactly as of the checkpoint.
    pub state: Option<Bytes>,
}

impl RecoveredGroup {
    fn of(uid: GroupUid, state: &GroupState) -> Self {
        let state = state.clone();
        Self {
            uid,
            create: state.create,
            hard_state: state.hard_state,
            conf_state: state.conf_state,
            snapshot: state.snapshot,
            trim: state.trim,
            last_index: state.last_index,
            last_term: state.last_term,
            next_offset: state.next_offset,
            state: state.state.map(|parts| match &*parts {
                [whole] => whole.clone(),
                parts => parts.concat().into(),
            }),
        }
    }
}

/// A log that has been recovered but not yet started.
#[derive(Debug)]
pub struct Recovered {
    /// All groups, by uid.
    pub groups: Vec<RecoveredGroup>,
    /// The log sequence number of the checkpoint, 0 if there was none.
    pub checkpoint_lsn: u64,
    /// The last frame that is on disk.
    pub durable_lsn: u64,
    /// Bytes of a torn last frame that were truncated.
    pub torn_bytes: u64,
    /// Damage that cost no entry, because another file made up for it.
    pub healed: Vec<OpenError>,
    /// Entries that the checkpoint covers and that are lost; reading them fails.
    pub lost: Vec<LostEntries>,
    /// Whether frames will bypass the page cache.
    pub direct_io: bool,
    index: Index,
    parts: Parts,
}

/// Reads the log of `options.dir`, creating it if there is none.
pub fn open(options: Options, visitor: &mut dyn Visitor) -> Result<Recovered, OpenError> {
    check_options(&options)?;
    let layout = Layout::of(&options.dir);
    create_directories(&options, &layout)?;
    let direct = decide_direct_io(&options, &layout)?;

    let loaded = checkpoint_copies::load(&layout.checkpoint())?;
    let (pool, spares) = Pool::open(
        &layout.pool,
        options.segment_bytes,
        options.preallocated_segments,
    )
    .map_err(|source| io_error("read", &layout.pool, source))?;

    let mut replay = Replay::begin(direct, &options, loaded.checkpoint, visitor);
    replay.salvage.healed.extend(loaded.damage);
    let files = list_segments(&layout, &options, &mut replay.salvage, |range| {
        range.last_lsn <= replay.checkpoint_lsn && replay.manifest.is_range_dead(range)
    })?;

    // Cold files without a segment mean that the log's directory was lost. Starting with an empty log would delete them,
    // because its checkpoint would not list them.
    let cold_groups = std::fs::read_dir(replay.context.directory.root());
    let has_cold_files = cold_groups.is_ok_and(|mut groups| groups.next().is_some());
    if files.is_empty() && has_cold_files {
        return Err(corrupt(
            &layout.log,
            0,
            "it has no segment, although there are cold files",
        ));
    }

    replay.replay_segments(files)?;

    // The checkpoint is stored twice. The replay has confirmed the loaded copy, so it may now overwrite the other.
    if let Some(outdated) = loaded.outdated {
        checkpoint_copies::heal(outdated)?;
    }

    let parts = Parts {
        options,
        layout,
        pool,
        spares,
        manifest: replay.manifest,
        unsealed: replay.unsealed,
        next_number: replay.next_number,
        context: replay.context,
        known_cold: replay.known_cold,
        files: replay.files,
        jobs: replay.jobs,
        job_receiver: replay.job_receiver,
    };

    Ok(Recovered {
        groups: groups_of(&parts.manifest),
        checkpoint_lsn: replay.checkpoint_lsn,
        durable_lsn: replay.next_lsn - 1,
        torn_bytes: replay.torn_bytes,
        healed: replay.salvage.healed,
        lost: replay.lost,
        direct_io: direct,
        index: replay.index,
        parts,
    })
}

fn create_directories(options: &Options, layout: &Layout) -> Result<(), OpenError> {
    for directory in [&options.dir, &layout.log, &layout.pool] {
        std::fs::create_dir_all(directory)
            .map_err(|source| io_error("create", directory, source))?;
    }
    for directory in [&options.dir, &layout.log] {
        sync_directory(directory).map_err(|source| io_error("sync", directory, source))?;
    }
    Ok(())
}

/// Returns whether frames will bypass the page cache.
fn decide_direct_io(options: &Options, layout: &Layout) -> Result<bool, OpenError> {
    match options.io {
        IoMode::Buffered => Ok(false),
        IoMode::Auto => Ok(probe_direct(&layout.log)),
        IoMode::Direct if probe_direct(&layout.log) => Ok(true),
        IoMode::Direct => Err(OpenError::DirectUnsupported {
            path: layout.log.clone(),
        }),
    }
}

fn groups_of(manifest: &LogManifest) -> Vec<RecoveredGroup> {
    let mut groups: Vec<_> = manifest
        .states()
        .map(|(uid, state)| RecoveredGroup::of(uid, state))
        .collect();
    groups.sort_by_key(|group| group.uid);
    groups
}

fn check_options(options: &Options) -> Result<(), OpenError> {
    let reject = |option, reason: &str| {
        Err(OpenError::Option {
            option,
            reason: reason.to_owned(),
        })
    };

    let block = BLOCK_BYTES as u64;
    if !options.segment_bytes.is_multiple_of(block)
        || !(SEGMENT_MIN_BYTES..=SEGMENT_MAX_BYTES).contains(&options.segment_bytes)
    {
        return reject(
            "segment_bytes",
            "it must be a multiple of 4096 between 64 KiB and 2 GiB",
        );
    }

    if !options.frame_max.is_multiple_of(BLOCK_BYTES)
        || options.frame_max < BLOCK_BYTES
        || options.frame_max as u64 > options.segment_bytes - block
    {
        return reject(
            "frame_max",
            "it must be a multiple of 4096, and 4096 bytes below segment_bytes at most",
        );
    }

    Ok(())
}

fn io_error(operation: &'static str, path: &Path, source: io::Error) -> OpenError {
    OpenError::Io {
        operation,
        path: path.to_owned(),
        source,
    }
}

fn corrupt(path: &Path, position: u64, reason: &str) -> OpenError {
    OpenError::Corrupt {
        path: path.to_owned(),
        position,
        reason: reason.to_owned(),
    }
}
