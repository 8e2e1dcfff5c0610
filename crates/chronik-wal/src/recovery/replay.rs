//! Rebuilds the WAL's state in memory from the segment files, oldest segment first.
//!
//! That state has two parts. The [`LogManifest`] has the state of each Raft group, and knows which segments still hold
//! live entries. The [`Index`] tells readers where each entry is. A sealed segment also has an *index file* on disk, with
//! one row for each of its entries. A segment without live entries is *recycled*: its file is used again under a new
//! number and with a new *salt*, a random number in every checksum, so that the old frames in it are no longer valid.
//!
//! The checkpoint has the state of every group as of one LSN, but not the locations of their entries. A frame up to that
//! LSN is *covered*: only the locations of its entries are needed. A newer frame is replayed in full. So there are three
//! ways to load a segment:
//!
//! | segment | how it is loaded |
//! |---|---|
//! | covered, with an index file | from the index file, without reading a frame |
//! | covered, without one | its frames are scanned to rebuild the index file |
//! | with newer frames | its frames are scanned, and each record is replayed |
//!
//! What an invalid frame means depends on where it is:
//!
//! - At the very end of the log it is a torn write. It was never acknowledged, and the next frame overwrites it.
//! - If it is covered, only the bytes of its entries are lost. They get placeholders (see `lost`).
//! - Anywhere else the start fails. The frame may have held a vote or an acknowledged entry of any group.
//!
//! The offline tools run the same code as a *read-only* replay, to inspect or rescue a log with which a node cannot
//! start. It writes nothing, and where a start would fail, it notes the damage and goes on (see `salvage`).
//!
//! This file handles whole segments, and `records` what is in them.

mod records;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_fault::injected;

use super::files::{Flaw, SegmentFile, UNKNOWN_LSN};
use super::header;
use super::lost::{FilePosition, Losses, LostEntries};
use super::salvage::Salvage;
use super::scan::{Scan, ScanEnd, ScanError};
use super::start::Unsealed;
use super::{RecoveredGroup, Visitor, corrupt, io_error};
use crate::cold::ColdFile;
use crate::error::{FileId, OpenError};
use crate::format::checkpoint::Checkpoint;
use crate::format::frame::{RecordHeader, RecordView};
use crate::format::index_file::{Directory, SealEvent, SealedRows};
use crate::format::segment::{Segment, SegmentHeader};
use crate::io::{drop_cache, open_read, open_write, replace_file, zero_from};
use crate::maintenance::jobs::{JobReceiver, Jobs};
use crate::mover::held::ColdContext;
use crate::options::Options;
use crate::read::index::Index;
use crate::read::open_files::OpenFiles;
use crate::record::{GroupUid, Kind, Row, Trim};
use crate::write::manifest::deletions::Deletions;
use crate::write::manifest::{LogManifest, NO_SEGMENT};

/// The state of a recovery. The caller reads the results from the fields that it can see.
pub(super) struct Replay<'a> {
    /// The owner of the records, which rebuilds its own state from them and knows the terms of checkpointed entries.
    visitor: &'a mut dyn Visitor,
    /// Whether segments are read with direct I/O.
    direct: bool,
    /// Whether this is a read-only replay, and the damage that it has found.
    pub(super) salvage: Salvage,
    /// The last frame that the checkpoint covers.
    pub(super) checkpoint_lsn: u64,
    /// The cold files that the checkpoint lists.
    pub(super) known_cold: Vec<(GroupUid, ColdFile)>,

    pub(super) manifest: LogManifest,
    pub(super) index: Index,
    /// The LSN after the last frame that was loaded.
    pub(super) next_lsn: u64,
    /// The number after that of the last segment that was loaded.
    pub(super) next_number: u32,
    /// The length of a torn frame at the end of the log.
    pub(super) torn_bytes: u64,
    /// The segments that were replayed frame by frame.
    pub(super) unsealed: Vec<Unsealed>,
    pub(super) lost: Vec<LostEntries>,

    /// Whether each group's log has been cut to the first and last index that the checkpoint gives for it. That happens
    /// once, between the last covered frame and the first newer one.
    has_applied_checkpoint_bounds: bool,
    /// Where the valid frames end in the last segment that was scanned. Errors point there.
    last_scan_end: Option<FilePosition>,
    /// The segment whose records are being replayed.
    scanned_segment: u32,
    /// What the index file of that segment will be made from.
    seal_events: Vec<(GroupUid, SealEvent)>,
    losses: Losses,

    // Repairs are written only when the whole log has proved consistent, so that a failed start leaves the evidence.
    rebuilt_index_files: Vec<(Arc<Segment>, Vec<u8>)>,
    rebuilt_headers: Vec<(PathBuf, SegmentHeader)>,
    /// Where the frames end in segments whose seal was interrupted. Deleted records of an earlier use may follow.
    stale_tails: Vec<FilePosition>,

    // Segments and cold files keep handles to these, so they are created here and passed on to the running log.
    pub(super) context: Arc<ColdContext>,
    pub(super) files: Arc<OpenFiles>,
    pub(super) jobs: Jobs,
    pub(super) job_receiver: JobReceiver,
}

/// The segment that was loaded before the current one.
#[derive(Clone, Copy)]
struct PreviousSegment {
    number: u32,
    first_lsn: u64,
    /// The LSN after its last valid frame.
    next_lsn: u64,
}

/// An index file that was made from the frames of its segment.
struct RebuiltIndex {
    directory: Directory,
    bytes: Vec<u8>,
    are_all_frames_intact: bool,
    /// Where the frames end.
    end_position: u64,
}

impl<'a> Replay<'a> {
    /// Loads the groups and the cold files of the checkpoint.
    pub(super) fn begin(
        direct: bool,
        options: &Options,
        checkpoint: Checkpoint,
        visitor: &'a mut dyn Visitor,
    ) -> Self {
        let mut manifest = LogManifest::default();
        let mut index = Index::default();
        for (uid, state) in checkpoint.groups {
            visitor.checkpointed(&RecoveredGroup::of(uid, &state));
            // Segments may still hold entries that are trimmed. `apply_checkpoint_bounds` removes them later.
            index.reset(uid, Trim::default());
            manifest.add_group(uid, state);
        }

        // Version 0.1.0 kept no track of deletions, so any of its segments may hold deleted records.
        let has_unknown_deletions = checkpoint.deletions.is_none() && checkpoint.lsn > 0;
        let deletions = manifest.deletions_mut();
        *deletions = Deletions::load(checkpoint.deletions.unwrap_or_default(), options);
        if has_unknown_deletions {
            deletions.note_deletion();
        }

        let (jobs, job_receiver) = Jobs::new();
        let files = Arc::new(OpenFiles::new(options.open_files));
        let context = Arc::new(ColdContext::new(
            options,
            direct,
            Arc::clone(&files),
            jobs.clone(),
        ));

        let mut known_cold = Vec::new();
        for list in checkpoint.cold {
            manifest.load_cold(&context, &list);
            known_cold.extend(list.files.into_iter().map(|file| (list.group, file)));
        }

        Self {
            visitor,
            direct,
            salvage: Salvage::default(),
            checkpoint_lsn: checkpoint.lsn,
            known_cold,
            manifest,
            index,
            next_lsn: 1,
            next_number: 1,
            torn_bytes: 0,
            unsealed: Vec::new(),
            lost: Vec::new(),
            has_applied_checkpoint_bounds: false,
            last_scan_end: None,
            scanned_segment: NO_SEGMENT,
            seal_events: Vec::new(),
            losses: Losses::default(),
            rebuilt_index_files: Vec::new(),
            rebuilt_headers: Vec::new(),
            stale_tails: Vec::new(),
            context,
            files,
            jobs,
            job_receiver,
        }
    }

    /// Loads all segments, which are in the order of their numbers, and checks that the log is complete.
    pub(super) fn replay_segments(&mut self, files: Vec<SegmentFile>) -> Result<(), OpenError> {
        if let Some(first) = files.first() {
            let name = format!("{NO_SEGMENT:010}.seg");
            self.register_placeholder_segment(first.path.with_file_name(name));
        }

        let mut previous: Option<PreviousSegment> = None;
        let mut files = files.into_iter().peekable();
        while let Some(mut file) = files.next() {
            let next = files.peek().map(|next| next.header);

            if let Err(error) = self.check_file(&mut file, previous, next.is_none()) {
                self.salvage.fail_unless_read_only(error)?;

                // Only a read-only replay gets here. Without the header it lacks the salt, and can verify no frame.
                if file.header.first_lsn == UNKNOWN_LSN {
                    continue;
                }
            }
            if let Err(error) = self.check_continuity(&file, previous) {
                self.salvage.fail_unless_read_only(error)?;
            }
            if let Err(error) = self.load_segment(&file, next) {
                self.salvage.fail_unless_read_only(error)?;
            }

            self.next_number = file.header.number + 1;
            previous = Some(PreviousSegment {
                number: file.header.number,
                first_lsn: file.header.first_lsn,
                next_lsn: self.next_lsn,
            });
        }

        // This has happened already, unless the log has no frame after the checkpoint.
        self.apply_checkpoint_bounds();
        self.check_completeness()?;
        if !self.salvage.is_read_only() {
            self.write_repairs()?;
        }
        Ok(())
    }

    /// Repairs a flaw of a whole file, or returns an error if the start cannot do without what is lost.
    fn check_file(
        &mut self,
        file: &mut SegmentFile,
        previous: Option<PreviousSegment>,
        is_newest: bool,
    ) -> Result<(), OpenError> {
        // A covered segment with an index file is loaded without reading it. If it is cut short or missing, the node can
        // still start; reads of its entries fail, and they are repaired from other replicas.
        let index_file = file.index_file.as_ref();
        let has_index_file = index_file.is_some();
        let is_covered =
            index_file.is_some_and(|index_file| index_file.last_lsn <= self.checkpoint_lsn);
        let can_repair_later = is_covered && !self.salvage.is_read_only();

        match file.flaw.take() {
            Some(Flaw::Header(error)) => {
                // If there is an index file, `list_segments` has already filled the header from it.
                if !has_index_file && !self.derive_header(file, previous, is_newest) {
                    file.header.first_lsn = UNKNOWN_LSN;
                    return Err(error);
                }
                self.salvage.healed.push(error);
                self.rebuilt_headers.push((file.path.clone(), file.header));
            }
            Some(Flaw::Length) if !can_repair_later => {
                let reason = "the file does not have the length of a segment";
                return Err(corrupt(&file.path, 0, reason));
            }
            Some(Flaw::Missing) if !can_repair_later => {
                return Err(corrupt(&file.path, 0, "the file is missing"));
            }
            // There is no flaw, or one that the node can start with. `add_indexed_entries` looks at it again.
            flaw => file.flaw = flaw,
        }

        // A segment gets its index file only after the next segment exists.
        if is_newest && has_index_file {
            return Err(corrupt(&file.path, 0, "the segment after it is missing"));
        }
        Ok(())
    }

    /// Derives a damaged header from the segment's frames, and returns whether that was possible.
    fn derive_header(
        &self,
        file: &mut SegmentFile,
        previous: Option<PreviousSegment>,
        is_newest: bool,
    ) -> bool {
        // A recycled file also holds frames of its earlier use, and without the salt only their LSNs tell them apart. The
        // segment's own frames are newer than the start of the previous segment. If it is the newest segment, they also
        // reach the checkpoint.
        let mut min_lsn = previous.map_or(0, |previous| previous.first_lsn);
        if is_newest {
            min_lsn = min_lsn.max(self.checkpoint_lsn);
        }

        let first_lsn_if_empty = self.next_lsn.max(self.checkpoint_lsn + 1);
        header::derive_from_frames(file, min_lsn, first_lsn_if_empty)
    }

    /// Checks that no frame is missing before a segment. Only covered frames may be, because their segments are recycled.
    fn check_continuity(
        &self,
        file: &SegmentFile,
        previous: Option<PreviousSegment>,
    ) -> Result<(), OpenError> {
        let first_lsn = file.header.first_lsn;
        let is_adjacent =
            previous.is_some_and(|previous| previous.number + 1 == file.header.number);
        let are_earlier_frames_covered = first_lsn <= self.checkpoint_lsn + 1;
        let is_continuous = match previous {
            Some(previous) if is_adjacent => first_lsn == previous.next_lsn,
            Some(previous) => first_lsn >= previous.next_lsn && are_earlier_frames_covered,
            None => are_earlier_frames_covered,
        };
        if is_continuous {
            return Ok(());
        }

        let lsn = self.next_lsn;
        if is_adjacent && let Some(end) = &self.last_scan_end {
            // The damage is not in this file, but where the previous one ends too early.
            let reason = format!("the frame of lsn {lsn} is invalid, and newer ones follow");
            return Err(corrupt(&end.path, end.position, &reason));
        }
        let reason = format!("it starts with lsn {first_lsn} where {lsn} should follow");
        Err(corrupt(&file.path, 0, &reason))
    }

    /// Loads a segment in one of the three ways. `next` is the header of the next file that exists.
    fn load_segment(
        &mut self,
        file: &SegmentFile,
        next: Option<SegmentHeader>,
    ) -> Result<(), OpenError> {
        if let Some(index_file) = &file.index_file
            && index_file.last_lsn <= self.checkpoint_lsn
        {
            let segment = self.register_sealed_segment(file, index_file.last_lsn);
            if !self.salvage.is_read_only() {
                segment.set_sealed(index_file.first_lsn, index_file.last_lsn);
            }
            self.add_indexed_entries(file, index_file);
            return Ok(());
        }

        // Without an index file, the start of the next segment shows whether this one is covered.
        if let Some(next) = next
            && next.first_lsn != UNKNOWN_LSN
            && next.first_lsn <= self.checkpoint_lsn + 1
        {
            let known_last_lsn = if next.number == file.header.number + 1 {
                Some(next.first_lsn - 1)
            } else {
                None
            };
            return self.load_with_rebuilt_index(file, known_last_lsn);
        }

        self.replay_segment(file, next.is_none())
    }

    /// Checks, after all segments, that the log reaches the checkpoint and that every group has all of its entries.
    fn check_completeness(&mut self) -> Result<(), OpenError> {
        if self.next_lsn <= self.checkpoint_lsn {
            let end = self.last_scan_end.clone().unwrap_or_default();
            let reason = format!(
                "the log ends at lsn {}, but its checkpoint covers {}",
                self.next_lsn - 1,
                self.checkpoint_lsn
            );
            self.salvage
                .fail_unless_read_only(corrupt(&end.path, end.position, &reason))?;
        }

        self.lost = self.losses.take_live(&self.index)?;
        let needs_placeholder_segment = self
            .lost
            .iter()
            .any(|lost| lost.damage.file == FileId::Segment(NO_SEGMENT));
        if !needs_placeholder_segment {
            self.manifest.remove_segment(NO_SEGMENT);
        }

        // If damage has been noted already, it is the cause of any missing entries, and says more.
        if self.salvage.problems.is_empty()
            && let Some((group, first, last)) = self.manifest.missing_entries()
        {
            let missing = OpenError::MissingEntries { group, first, last };
            self.salvage.fail_unless_read_only(missing)?;
        }
        Ok(())
    }

    fn write_repairs(&mut self) -> Result<(), OpenError> {
        debug_assert!(
            self.salvage.problems.is_empty(),
            "a start tolerates no damage that it cannot repair"
        );

        for (path, header) in self.rebuilt_headers.drain(..) {
            header::rewrite_header(&path, &header);
        }
        for tail in self.stale_tails.drain(..) {
            if zero_from(&tail.path, tail.position).is_err() {
                // A later erasure then removes the whole segment.
                self.manifest.deletions_mut().note_deletion();
            }
        }
        for (segment, bytes) in self.rebuilt_index_files.drain(..) {
            let index_path = segment.rows_path();
            if replace_file(&index_path, &bytes).is_err() {
                // The disk may be full. The index file then stays in memory, and the next start rebuilds it again.
                segment
                    .keep_rows_in_memory(&bytes)
                    .map_err(|source| io_error("write", &index_path, source))?;
            }
        }
        Ok(())
    }

    /// Registers a segment whose entries are loaded from an index file, stored or rebuilt.
    fn register_sealed_segment(&mut self, file: &SegmentFile, last_lsn: u64) -> Arc<Segment> {
        let sealed = true;
        self.register_segment(file, last_lsn, sealed)
    }

    /// Registers a segment that is about to be replayed frame by frame. Its last LSN is not known yet.
    pub(super) fn register_unsealed_segment(&mut self, file: &SegmentFile) -> Arc<Segment> {
        let last_lsn = u64::MAX;
        let sealed = false;
        self.register_segment(file, last_lsn, sealed)
    }

    /// Adds a segment, still without entries, to the manifest and the index.
    fn register_segment(
        &mut self,
        file: &SegmentFile,
        last_lsn: u64,
        sealed: bool,
    ) -> Arc<Segment> {
        let segment = Arc::new(Segment::new(
            file.header.number,
            file.header.salt,
            file.path.clone(),
            Arc::clone(&self.files),
            self.jobs.clone(),
        ));

        // Tell readers that all bytes of the file are final. That holds unless the WAL goes on writing to this segment.
        segment.set_written(u64::MAX);

        let file_bytes = file.header.segment_bytes;
        self.manifest
            .add_segment(Arc::clone(&segment), last_lsn, sealed, file_bytes);
        self.index.add_segment(Arc::clone(&segment));
        segment
    }

    /// Adds the segment that placeholders belong to. No file exists at `path`, so every read of it fails.
    fn register_placeholder_segment(&mut self, path: PathBuf) {
        let files = Arc::clone(&self.files);
        let jobs = self.jobs.clone();
        let segment = Arc::new(Segment::new(NO_SEGMENT, 0, path, files, jobs));

        let last_lsn = 0;
        let sealed = true;
        let file_bytes = 0;
        self.manifest
            .add_segment(Arc::clone(&segment), last_lsn, sealed, file_bytes);
        self.index.add_segment(segment);
    }

    /// Adds the entries that the index file of a covered segment lists. `directory` is that file's table of contents.
    fn add_indexed_entries(&mut self, file: &SegmentFile, directory: &Directory) {
        let number = file.header.number;
        for range in &directory.ranges {
            self.add_indexed_range(number, range);
        }

        if matches!(file.flaw, Some(Flaw::Missing)) {
            // The entries become placeholders. Raft needs their terms, and the index file has those.
            let has_terms = true;
            for range in &directory.ranges {
                self.note_lost_range(number, range, has_terms);
            }
        }

        self.next_lsn = directory.last_lsn + 1;
    }

    /// Loads a covered segment that has lost its index file, or did not get one before the process stopped.
    fn load_with_rebuilt_index(
        &mut self,
        file: &SegmentFile,
        known_last_lsn: Option<u64>,
    ) -> Result<(), OpenError> {
        let rebuilt = self.rebuild_index_file(file, known_last_lsn)?;
        let directory = rebuilt.directory;
        let segment = self.register_sealed_segment(file, directory.last_lsn);

        // An index file that omits lost entries would hide the damage from the next start, so it stays in memory.
        if rebuilt.are_all_frames_intact && !self.salvage.is_read_only() {
            segment.set_sealed(directory.first_lsn, directory.last_lsn);
            self.rebuilt_index_files.push((segment, rebuilt.bytes));

            // Only the next segment proves that no frame follows.
            if known_last_lsn.is_some() && self.manifest.deletions().oldest().is_some() {
                let tail = FilePosition::new(&file.path, rebuilt.end_position);
                self.stale_tails.push(tail);
            }
        } else {
            segment
                .keep_rows_in_memory(&rebuilt.bytes)
                .map_err(|source| io_error("rebuild the index of", &file.path, source))?;
        }

        self.add_indexed_entries(file, &directory);
        Ok(())
    }

    /// Scans a covered segment for the locations of its entries, and goes on after invalid frames. Its last LSN is known
    /// if the segment after it still exists.
    fn rebuild_index_file(
        &mut self,
        file: &SegmentFile,
        known_last_lsn: Option<u64>,
    ) -> Result<RebuiltIndex, OpenError> {
        let SegmentHeader {
            number,
            salt,
            first_lsn,
            segment_bytes,
            ..
        } = file.header;
        let opened = self.open_for_scan(&file.path)?;
        let mut read = |position: u64, out: &mut [u8]| opened.read_exact_at(out, position);
        let mut scan = Scan::new(&mut read, salt, segment_bytes);

        let mut events = Vec::new();
        let mut collect_event = |position: u64, view: &RecordView<'_>| {
            events.extend(seal_event(&row_at(&view.header, number, position), view));
            Ok(())
        };

        // The scan stops at the end of the frames or at the first invalid one, and is then resumed as often as possible.
        let first_stop = scan
            .read_frames(first_lsn, &mut collect_event)
            .map_err(|error| scan_error(&file.path, error))?;

        let covered_lsn = known_last_lsn.unwrap_or(self.checkpoint_lsn);
        let mut end = first_stop;
        while let Some(next_end) = scan
            .resume_after_covered_damage(&end, covered_lsn, &mut collect_event)
            .map_err(|error| scan_error(&file.path, error))?
        {
            end = next_end;
        }

        let last_scanned_lsn = end.next_lsn.saturating_sub(1);
        let last_lsn = last_scanned_lsn.max(known_last_lsn.unwrap_or(0));

        // If the scan first stopped before the segment's last frame, it stopped at damage.
        let are_all_frames_intact = first_stop.next_lsn > last_lsn && first_stop.torn_bytes == 0;
        if !are_all_frames_intact {
            if self.salvage.is_read_only() {
                self.salvage
                    .fail_unless_read_only(invalid_frame(&file.path, &first_stop))?;
            } else {
                self.losses.invalid_frame =
                    Some(FilePosition::new(&file.path, first_stop.position));

                // A lost frame may have held entries of a new leader, which overwrote some of those that were found. So
                // keep only the entries whose terms match the checkpoint's.
                events.retain(|(group, event)| match event {
                    SealEvent::Entry(row) => self.visitor.term(*group, row.index) == Some(row.term),
                    SealEvent::Install => true,
                });
            }
        }
        self.last_scan_end = Some(FilePosition::new(&file.path, end.position));

        let sealed = SealedRows::from_events(last_lsn, &mut events);
        Ok(RebuiltIndex {
            bytes: sealed.encode(number, salt, first_lsn, last_lsn),
            directory: Directory {
                number,
                salt,
                first_lsn,
                last_lsn,
                ranges: sealed.ranges,
            },
            are_all_frames_intact,
            end_position: end.position,
        })
    }

    /// Replays a segment that may have frames after the checkpoint, record by record.
    fn replay_segment(&mut self, file: &SegmentFile, is_newest: bool) -> Result<(), OpenError> {
        let SegmentHeader {
            number,
            salt,
            first_lsn,
            segment_bytes,
            ..
        } = file.header;
        let segment = self.register_unsealed_segment(file);
        let opened = self.open_for_scan(&file.path)?;
        let mut read = |position: u64, out: &mut [u8]| opened.read_exact_at(out, position);
        let mut scan = Scan::new(&mut read, salt, segment_bytes);
        self.next_lsn = first_lsn;
        self.scanned_segment = number;

        let first_stop = self
            .replay_frames(&mut scan, number, first_lsn)
            .map_err(|error| scan_error(&file.path, error))?;
        let end = if self.salvage.is_read_only() {
            self.replay_past_any_damage(&mut scan, file, first_stop)?
        } else {
            self.replay_past_covered_damage(&mut scan, file, first_stop)?
        };

        // All covered frames are loaded now. If a newer record followed them, this has happened already.
        if end.next_lsn > self.checkpoint_lsn {
            self.apply_checkpoint_bounds();
        }
        self.next_lsn = end.next_lsn;
        self.last_scan_end = Some(FilePosition::new(&file.path, end.position));

        // If an older segment ends too early, `check_continuity` notices it at the next one.
        if is_newest {
            if !injected!(DamagedTailTruncated) {
                check_is_end_of_log(&mut scan, &end, &file.path)?;
            }
            self.torn_bytes = end.torn_bytes;
        }
        if self.salvage.is_read_only() {
            return Ok(());
        }

        // `Recovered::start` has the replayed segments sealed, except the newest, to which the WAL goes on writing.
        let last_lsn = end.next_lsn - 1;
        if !is_newest && let Some(registered) = self.manifest.segment_mut(number) {
            registered.last_lsn = last_lsn;
        }
        self.unsealed.push(Unsealed {
            segment,
            first_lsn,
            last_lsn,
            position: end.position,
            segment_bytes,
            events: std::mem::take(&mut self.seal_events),
        });
        Ok(())
    }

    /// Replays the frames of a segment up to the first invalid one.
    pub(super) fn replay_frames(
        &mut self,
        scan: &mut Scan<'_>,
        number: u32,
        first_lsn: u64,
    ) -> Result<ScanEnd, ScanError> {
        scan.read_frames(first_lsn, &mut |position, view| {
            self.replay_and_note_record(number, position, view)
        })
    }

    /// Goes on after invalid frames that are covered: the checkpoint has all of their effects but the bytes of entries.
    fn replay_past_covered_damage(
        &mut self,
        scan: &mut Scan<'_>,
        file: &SegmentFile,
        mut end: ScanEnd,
    ) -> Result<ScanEnd, OpenError> {
        let number = file.header.number;
        let covered_lsn = self.checkpoint_lsn;

        // The checkpoint proves that the frames up to its LSN were written, so an earlier end counts as an invalid frame.
        while end.next_lsn <= covered_lsn {
            self.losses.invalid_frame = Some(FilePosition::new(&file.path, end.position));
            let resumed =
                scan.resume_after_covered_damage(&end, covered_lsn, &mut |position, view| {
                    self.replay_and_note_record(number, position, view)
                });
            match resumed.map_err(|error| scan_error(&file.path, error))? {
                Some(next_end) => end = next_end,
                None => break,
            }
        }

        Ok(end)
    }

    /// Goes on after every invalid frame that has a valid one after it, and notes the damage. Only for a read-only replay.
    fn replay_past_any_damage(
        &mut self,
        scan: &mut Scan<'_>,
        file: &SegmentFile,
        mut end: ScanEnd,
    ) -> Result<ScanEnd, OpenError> {
        let number = file.header.number;
        loop {
            let resumed = scan.resume_after_damage(&end, &mut |position, view| {
                self.replay_record(number, &row_at(&view.header, number, position), view)
            });
            let Some(next_end) = resumed.map_err(|error| scan_error(&file.path, error))? else {
                return Ok(end);
            };

            self.salvage
                .fail_unless_read_only(invalid_frame(&file.path, &end))?;
            end = next_end;
        }
    }

    fn open_for_scan(&self, path: &Path) -> Result<File, OpenError> {
        let opened = if self.salvage.is_read_only() {
            let direct = false;
            open_read(path, direct)
        } else {
            open_synced(path, self.direct)
        };
        opened.map_err(|source| io_error("read", path, source))
    }
}

/// Checks that the newest segment really ends at `end`, so that what is there may be treated as a torn write.
///
/// A frame is written only after the previous one is durable. So an invalid frame with a newer one after it was once
/// complete and acknowledged, and is not a torn write. If the disk reports a read error there, the frame may have been
/// acknowledged too. In both cases the start fails.
fn check_is_end_of_log(scan: &mut Scan<'_>, end: &ScanEnd, path: &Path) -> Result<(), OpenError> {
    let lsn = end.next_lsn;
    if scan.has_unreadable_block(end) {
        let reason = format!("the frame of lsn {lsn} cannot be read");
        return Err(corrupt(path, end.position, &reason));
    }

    let newer_frame = scan
        .find_frame_after(end.position, lsn)
        .map_err(|error| scan_error(path, error))?;
    if let Some(position) = newer_frame {
        let reason = format!(
            "the frame of lsn {lsn} is invalid, and a newer one follows at byte {position}"
        );
        return Err(corrupt(path, end.position, &reason));
    }
    Ok(())
}

/// Opens a segment so that reads return what is on the disk.
///
/// A process that was killed between its write and its fsync leaves a frame in the page cache only. The replay would take
/// that frame for durable, and the node would acknowledge its entries. So the file is synced first, and dropped from the
/// cache, which may also hold pages whose write has failed.
fn open_synced(path: &Path, direct: bool) -> io::Result<File> {
    let cached = open_write(path, false)?;
    cached.sync_data()?;
    drop_cache(&cached)?;

    if direct {
        open_read(path, true)
    } else {
        Ok(cached)
    }
}

/// Returns the row of the record at `position` of segment `number`.
pub(super) fn row_at(header: &RecordHeader, number: u32, position: u64) -> Row {
    let position = u32::try_from(position).expect("a segment is below 2 GiB");
    header.row(number, position)
}

/// Returns what the index file of a segment needs to know about a record, if anything. Both a Raft snapshot and the
/// creation of a group begin its log anew, so the index file must omit the group's earlier entries.
pub(super) fn seal_event(row: &Row, view: &RecordView<'_>) -> Option<(GroupUid, SealEvent)> {
    match view.header.kind {
        Kind::Entry => Some((view.header.group, SealEvent::Entry(*row))),
        Kind::SnapshotInstall | Kind::GroupCreate => Some((view.header.group, SealEvent::Install)),
        _ => None,
    }
}

pub(super) fn invalid_frame(path: &Path, end: &ScanEnd) -> OpenError {
    let reason = format!("the frame of lsn {} is invalid", end.next_lsn);
    corrupt(path, end.position, &reason)
}

pub(super) fn scan_error(path: &Path, error: ScanError) -> OpenError {
    match error {
        ScanError::Io(source) => io_error("read", path, source),
        ScanError::Corrupt { position, reason } => OpenError::Corrupt {
            path: path.to_owned(),
            position,
            reason,
        },
    }
}
