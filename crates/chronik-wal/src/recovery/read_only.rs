//! Reads the log of a stopped process without changing a file, as far as its damage allows.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use super::files::list_segments;
use super::replay::{Replay, invalid_frame, scan_error};
use super::salvage::Salvage;
use super::scan::Scan;
use super::{RecoveredGroup, Visitor, corrupt, groups_of, io_error};
use crate::cold::{ColdDirectory, ColdError, ColdFile, Verification};
use crate::error::{OpenError, ReadError};
use crate::format::checkpoint::Checkpoint;
use crate::format::checkpoint_copies;
use crate::format::segment::{Layout, SegmentHeader};
use crate::io::open_read;
use crate::options::Options;
use crate::read::index::{From, Index};
use crate::read::reader::{Reader, StoredEntry};
use crate::record::GroupUid;

/// Bytes of entries that are read at once.
const READ_BYTES: usize = 1 << 20;

/// A log that was replayed for reading only.
#[derive(Debug)]
pub struct ReadOnlyLog {
    /// All groups, by uid.
    pub groups: Vec<RecoveredGroup>,
    /// The damage that the replay passed over.
    pub problems: Vec<OpenError>,
    /// Groups with entries that follow a lost frame and were not replayed, and the offset after the last of them.
    pub unreplayed: BTreeMap<GroupUid, u64>,
    /// Bytes of a torn last frame, which a start would truncate.
    pub torn_bytes: u64,
    unscanned: Vec<UnscannedSegment>,
    cold_directory: Arc<ColdDirectory>,
    cold_files: Vec<(GroupUid, ColdFile)>,
    index: Index,
    reader: Reader,
}

/// A segment that the replay loaded from its index file, so that damage in its frames went unnoticed.
#[derive(Debug)]
struct UnscannedSegment {
    path: PathBuf,
    header: SegmentHeader,
    last_lsn: u64,
}

/// Replays the log of `options.dir` as [`crate::open`] does. The caller keeps writers out of the directory.
pub fn open_read_only(
    options: &Options,
    visitor: &mut dyn Visitor,
) -> Result<ReadOnlyLog, OpenError> {
    let layout = Layout::of(&options.dir);
    let mut salvage = Salvage::read_only();
    let checkpoint = match checkpoint_copies::load(&layout.checkpoint()) {
        Ok(loaded) => {
            salvage.healed.extend(loaded.damage);
            loaded.checkpoint
        }
        // A log that still has its first segment can be replayed without one.
        Err(error) => {
            salvage.fail_unless_read_only(error)?;
            Checkpoint::default()
        }
    };
    salvage.start_after(checkpoint.lsn);

    let files = list_segments(&layout, options, &mut salvage, |_| false)?;
    let mut unscanned = Vec::new();
    for file in &files {
        if let Some(directory) = &file.index_file
            && directory.last_lsn <= checkpoint.lsn
        {
            unscanned.push(UnscannedSegment {
                path: file.path.clone(),
                header: file.header,
                last_lsn: directory.last_lsn,
            });
        }
    }

    let mut replay = Replay::begin(false, options, checkpoint, visitor);
    replay.salvage = salvage;
    replay.replay_segments(files)?;

    // Nothing was written, so what a start would heal is still a problem.
    replay.salvage.problems.append(&mut replay.salvage.healed);

    // A problem that no single file is to blame for names the directory.
    for problem in &mut replay.salvage.problems {
        if let OpenError::Corrupt { path, .. } = problem
            && path.as_os_str().is_empty()
        {
            path.clone_from(&layout.log);
        }
    }

    // Records after the checkpoint may have trimmed cold files that it lists.
    replay.known_cold.retain(|(group, file)| {
        let mut live_files = replay.index.cold_files(*group);
        live_files.any(|live| live.last_index == file.last_index)
    });

    Ok(ReadOnlyLog {
        cold_directory: Arc::clone(&replay.context.directory),
        cold_files: replay.known_cold,
        groups: groups_of(&replay.manifest),
        problems: replay.salvage.problems,
        unreplayed: replay.salvage.unreplayed,
        torn_bytes: replay.torn_bytes,
        unscanned,
        index: replay.index,
        reader: Reader::new(false, options),
    })
}

impl ReadOnlyLog {
    /// Stored bytes of the group's live entries; an estimate once a sealed segment is partly trimmed.
    pub fn bytes(&self, group: GroupUid) -> u64 {
        self.index.bytes(group)
    }

    /// Reads a group's entries in order, and goes on after a damaged one.
    ///
    /// Where frames are lost, indexes are left out or have a row of term 0, and an entry that a lost one replaced is
    /// returned: the owner recognizes both by the term.
    pub fn entries(
        &self,
        group: GroupUid,
    ) -> impl Iterator<Item = Result<StoredEntry, ReadError>> + '_ {
        let mut next_index = Some(0);
        let mut max_bytes = READ_BYTES;
        let chunks = std::iter::from_fn(move || {
            let index = next_index?;
            let read = self
                .reader
                .read(&self.index.plan(group, From::Index(index), max_bytes));
            next_index = match &read {
                Ok(entries) => entries.last().map(|entry| entry.row.index + 1),
                Err(ReadError::Damaged(damage)) => Some(damage.last_index.max(index) + 1),
                Err(ReadError::Io { .. }) => None,
            };
            // Damage tends to be contiguous: do not read a whole chunk for each of its entries.
            max_bytes = if read.is_ok() { READ_BYTES } else { 0 };
            Some(read)
        });

        chunks.flat_map(|read| match read {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    /// Checks the frames of the segments that the replay did not scan, a segment per step.
    pub fn check_sealed(&self) -> impl ExactSizeIterator<Item = Result<(), OpenError>> + '_ {
        self.unscanned.iter().map(check_frames)
    }

    /// Checks what [`Self::entries`] does not notice of the cold files, a file per step: their footers.
    pub fn check_cold(&self) -> impl ExactSizeIterator<Item = Result<(), OpenError>> + '_ {
        self.cold_files.iter().map(|(group, file)| {
            let reader = self.cold_directory.reader(*group, *file);
            let verified = reader.verify(&mut Verification::default(), &mut |_| {
                ControlFlow::Continue(())
            });
            let damage = match verified {
                Ok(ranges) => ranges
                    .into_iter()
                    .flatten()
                    .find(|range| range.indexes.is_empty()),
                Err(ColdError::Damaged(range)) => Some(range),
                Err(ColdError::Io { path, source }) => return Err(io_error("read", &path, source)),
            };
            match damage {
                Some(range) => Err(corrupt(&range.path, range.position, &range.reason)),
                None => Ok(()),
            }
        })
    }
}

fn check_frames(segment: &UnscannedSegment) -> Result<(), OpenError> {
    let UnscannedSegment { path, header, .. } = segment;
    let file = open_read(path, false).map_err(|source| io_error("read", path, source))?;
    let mut read = |position: u64, out: &mut [u8]| file.read_exact_at(out, position);
    let mut scan = Scan::new(&mut read, header.salt, header.segment_bytes);

    let end = scan
        .read_frames(header.first_lsn, &mut |_, _| Ok(()))
        .map_err(|error| scan_error(path, error))?;
    if end.next_lsn <= segment.last_lsn {
        return Err(invalid_frame(path, &end));
    }
    Ok(())
}
