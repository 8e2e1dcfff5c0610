//! Replays the files of a log in write order.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use chronik_fault::Fault;

use super::files::{Flaw, SegmentFile};
use super::header;
use super::lost::{Gap, Losses, LostEntries, NO_SEGMENT, Next};
use super::salvage::{MAX_GAP_ENTRIES, Salvage, fill_gap};
use super::scan::{Scan, ScanEnd, ScanError};
use super::start::Unsealed;
use super::{RecoveredGroup, Visitor, corrupt, io_error};
use crate::cold::ColdFile;
use crate::error::{FileId, OpenError};
use crate::format::checkpoint::Checkpoint;
use crate::format::frame::{RecordHeader, RecordView};
use crate::format::index_file::{Directory, RowRange, SealEvent, SealedRows};
use crate::format::segment::{Segment, SegmentHeader};
use crate::io::{drop_cache, open_read, open_write, replace_file};
use crate::maintenance::jobs::{JobReceiver, Jobs};
use crate::mover::held::ColdContext;
use crate::options::Options;
use crate::read::index::Index;
use crate::read::open_files::OpenFiles;
use crate::record::{GroupUid, Kind, Row, Trim};
use crate::write::manifest::LogManifest;

/// The state of a recovery.
pub(super) struct Replay<'a> {
    pub(super) visitor: &'a mut dyn Visitor,
    pub(super) direct: bool,
    pub(super) checkpoint_lsn: u64,
    pub(super) manifest: LogManifest,
    pub(super) index: Index,
    /// Trim points of the checkpoint are applied once all older frames are indexed.
    pub(super) bounds_applied: bool,
    pub(super) next_lsn: u64,
    pub(super) next_number: u32,
    pub(super) torn_bytes: u64,
    pub(super) unsealed: Vec<Unsealed>,
    /// Where the newest segment that was read frame by frame ends.
    end: Option<(PathBuf, u64)>,
    /// Index files to write once the whole log is known to be good.
    rebuilt_index_files: Vec<(Arc<Segment>, Vec<u8>)>,
    rebuilt_headers: Vec<(PathBuf, SegmentHeader)>,
    /// The segment that is being scanned, and what its index file will reflect.
    scanned: u32,
    events: Vec<(GroupUid, SealEvent)>,
    losses: Losses,
    pub(super) lost: Vec<LostEntries>,
    pub(super) context: Arc<ColdContext>,
    /// The cold files of the checkpoint.
    pub(super) known_cold: Vec<(GroupUid, ColdFile)>,
    pub(super) salvage: Salvage,
    pub(super) files: Arc<OpenFiles>,
    pub(super) jobs: Jobs,
    pub(super) job_receiver: JobReceiver,
}

impl<'a> Replay<'a> {
    pub(super) fn begin(
        direct: bool,
        options: &Options,
        checkpoint: Checkpoint,
        visitor: &'a mut dyn Visitor,
    ) -> Self {
        let (jobs, job_receiver) = Jobs::new();
        let mut manifest = LogManifest::new(options.planted);
        let mut index = Index::default();
        for (uid, state) in checkpoint.groups {
            visitor.checkpointed(&RecoveredGroup::of(uid, &state));
            // Already trimmed entries may be found again; the trim point is applied afterwards.
            index.reset(uid, Trim::default());
            manifest.add_group(uid, state);
        }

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
            checkpoint_lsn: checkpoint.lsn,
            manifest,
            index,
            bounds_applied: false,
            next_lsn: 1,
            next_number: 1,
            torn_bytes: 0,
            unsealed: Vec::new(),
            end: None,
            rebuilt_index_files: Vec::new(),
            rebuilt_headers: Vec::new(),
            scanned: NO_SEGMENT,
            events: Vec::new(),
            losses: Losses::default(),
            lost: Vec::new(),
            context,
            known_cold,
            salvage: Salvage::default(),
            files,
            jobs,
            job_receiver,
        }
    }

    pub(super) fn replay(&mut self, log: Vec<SegmentFile>) -> Result<(), OpenError> {
        if let Some(first) = log.first() {
            self.add_no_segment(first.path.with_file_name("0000000000.seg"));
        }

        let mut previous_first_lsn = 0;
        let mut previous: Option<(u32, u64)> = None;
        let mut log = log.into_iter().peekable();
        while let Some(mut found) = log.next() {
            if let Err(error) =
                self.check_file(&mut found, previous_first_lsn, log.peek().is_none())
            {
                self.salvage.tolerate(error)?;
                // Without a salt nothing in it can be read.
                if found.header.first_lsn == 0 {
                    continue;
                }
            }

            previous_first_lsn = found.header.first_lsn;
            self.check_chain(&found, previous)
                .or_else(|error| self.salvage.tolerate(error))?;
            let number = found.header.number;

            let next_first_lsn = log.peek().map(|next| next.header.first_lsn);
            let is_covered =
                next_first_lsn.is_some_and(|lsn| (1..=self.checkpoint_lsn + 1).contains(&lsn));
            let added = match &found.directory {
                Some(rows) if rows.last_lsn <= self.checkpoint_lsn => {
                    let segment = self.new_segment(&found, rows.last_lsn, true);
                    if !self.salvage.is_read_only() {
                        segment.set_sealed(rows.first_lsn, rows.last_lsn);
                    }
                    self.add_sealed(&found, rows);
                    Ok(())
                }
                _ if is_covered => {
                    let next = log.peek().filter(|next| next.header.number == number + 1);
                    self.add_rebuilt(&found, next.map(|next| next.header.first_lsn))
                }
                // It has frames that are newer than the checkpoint.
                _ => self.scan(&found, log.peek().is_none()),
            };
            added.or_else(|error| self.salvage.tolerate(error))?;
            self.next_number = number + 1;
            previous = Some((number, self.next_lsn));
        }

        self.apply_checkpoint_bounds();
        if self.next_lsn <= self.checkpoint_lsn {
            self.salvage.tolerate(self.lost_frames())?;
        }

        self.lost = self.losses.take_live(&self.index)?;
        if self
            .lost
            .iter()
            .all(|lost| lost.damage.file != FileId::Segment(NO_SEGMENT))
        {
            self.manifest.remove_segment(NO_SEGMENT);
        }

        // Damage that is noted already explains missing entries better.
        if self.salvage.problems.is_empty()
            && let Some((group, first, last)) = self.manifest.missing_entries()
        {
            let missing = OpenError::MissingEntries { group, first, last };
            self.salvage.tolerate(missing)?;
        }

        if self.salvage.is_read_only() {
            Ok(())
        } else {
            self.write_rebuilt_index_files()
        }
    }

    /// Decides what a flaw of a whole file means.
    fn check_file(
        &mut self,
        found: &mut SegmentFile,
        previous_first_lsn: u64,
        is_newest: bool,
    ) -> Result<(), OpenError> {
        let last_lsn = found.directory.as_ref().map(|rows| rows.last_lsn);
        let is_covered = last_lsn.is_some_and(|lsn| lsn <= self.checkpoint_lsn);
        let is_served = is_covered && !self.salvage.is_read_only();
        match found.flaw.take() {
            Some(Flaw::Header(error)) => {
                let min_lsn =
                    previous_first_lsn.max(if is_newest { self.checkpoint_lsn } else { 0 });
                let next_lsn = self.next_lsn.max(self.checkpoint_lsn + 1);
                if last_lsn.is_none() && !header::derive_from_frames(found, min_lsn, next_lsn) {
                    found.header.first_lsn = 0;
                    return Err(error);
                }
                self.salvage.healed.push(error);
                self.rebuilt_headers
                    .push((found.path.clone(), found.header));
            }
            Some(Flaw::Length) if !is_served => {
                return Err(corrupt(
                    &found.path,
                    0,
                    "the file does not have the length of a segment",
                ));
            }
            Some(Flaw::Missing) if !is_served => {
                return Err(corrupt(&found.path, 0, "the file is missing"));
            }
            flaw => found.flaw = flaw,
        }

        // A segment is sealed only after the next one exists.
        if is_newest && last_lsn.is_some() {
            return Err(corrupt(&found.path, 0, "the segment after it is missing"));
        }
        Ok(())
    }

    fn lost_frames(&self) -> OpenError {
        let (path, position) = self.end.clone().unwrap_or_default();
        let reason = format!(
            "the log ends at lsn {}, but its checkpoint covers {}",
            self.next_lsn - 1,
            self.checkpoint_lsn
        );
        corrupt(&path, position, &reason)
    }

    /// Every segment continues the one before it, unless what was between them is recycled.
    fn check_chain(
        &self,
        found: &SegmentFile,
        previous: Option<(u32, u64)>,
    ) -> Result<(), OpenError> {
        let number = found.header.number;
        let first_lsn = found.header.first_lsn;
        let adjacent = previous.is_some_and(|(before, _)| before + 1 == number);
        let follows = match previous {
            Some((_, next_lsn)) if adjacent => first_lsn == next_lsn,
            Some((_, next_lsn)) => (next_lsn..=self.checkpoint_lsn + 1).contains(&first_lsn),
            None => first_lsn <= self.checkpoint_lsn + 1,
        };
        if follows {
            return Ok(());
        }

        let lsn = self.next_lsn;
        match &self.end {
            // The damage is where the segment before it ends too early.
            Some((path, position)) if adjacent => Err(corrupt(
                path,
                *position,
                &format!("the frame of lsn {lsn} is invalid, and newer ones follow"),
            )),
            _ => Err(corrupt(
                &found.path,
                0,
                &format!("it starts with lsn {first_lsn} where {lsn} should follow"),
            )),
        }
    }

    fn write_rebuilt_index_files(&mut self) -> Result<(), OpenError> {
        for (path, header) in self.rebuilt_headers.drain(..) {
            header::rewrite(&path, &header);
        }
        for (segment, rows) in self.rebuilt_index_files.drain(..) {
            // On a full disk the rows stay in memory, and the next start rebuilds them again.
            replace_file(&segment.rows_path(), &rows)
                .or_else(|_| segment.keep_rows_in_memory(&rows))
                .map_err(|source| io_error("write", &segment.rows_path(), source))?;
        }
        Ok(())
    }

    pub(super) fn new_segment(
        &mut self,
        found: &SegmentFile,
        last_lsn: u64,
        sealed: bool,
    ) -> Arc<Segment> {
        let SegmentHeader { number, salt, .. } = found.header;
        let segment = Arc::new(Segment::new(
            number,
            salt,
            found.path.clone(),
            Arc::clone(&self.files),
            self.jobs.clone(),
        ));
        segment.set_written(u64::MAX);
        self.manifest.add_segment(
            Arc::clone(&segment),
            last_lsn,
            sealed,
            found.header.segment_bytes,
        );
        self.index.add_segment(Arc::clone(&segment));
        segment
    }

    fn add_no_segment(&mut self, path: PathBuf) {
        let files = Arc::clone(&self.files);
        let jobs = self.jobs.clone();
        let segment = Arc::new(Segment::new(NO_SEGMENT, 0, path, files, jobs));
        self.manifest.add_segment(Arc::clone(&segment), 0, true, 0);
        self.index.add_segment(segment);
    }

    /// Gives placeholders to the entries before `next` that no file has located.
    fn fill_lost(&mut self, group: GroupUid, next: Next) {
        let Some(wal_start) = self
            .manifest
            .wal_start(group)
            .filter(|_| !self.salvage.is_read_only())
        else {
            return;
        };

        let has_lost_frames = self.losses.frame.is_some();
        let state = self.manifest.state(group);
        let Some(gap) = Gap::before(
            next,
            (group, wal_start, state.map_or(0, |state| state.last_index)),
            &self.index,
            self.visitor,
            has_lost_frames,
        ) else {
            return;
        };

        let segment = if has_lost_frames {
            self.scanned
        } else {
            NO_SEGMENT
        };
        if gap.starts_log {
            self.manifest.truncate_from(group, 0, 0);
            self.index.reset(group, Trim::default());
            self.events
                .extend((segment != NO_SEGMENT).then_some((group, SealEvent::Install)));
        }

        let last_term = self.visitor.term(group, next.index.saturating_sub(1));
        let Some(range) = gap.range(group, last_term.unwrap_or(0)) else {
            return;
        };

        let is_filled = segment == NO_SEGMENT || gap.entries() <= MAX_GAP_ENTRIES;
        if segment == NO_SEGMENT || !is_filled {
            self.insert_range(NO_SEGMENT, &range);
        } else {
            // As rows of the scanned segment, so that its index file will have them.
            for index in gap.first_index..next.index {
                let row = gap.row(segment, index, self.visitor.term(group, index).unwrap_or(0));
                self.manifest.add_entry(group, segment, &row);
                self.index.insert(group, row);
                self.events.push((group, SealEvent::Entry(row)));
            }
        }

        let segment = if is_filled { segment } else { NO_SEGMENT };
        self.note_lost(segment, &range, last_term.is_some() && is_filled);
    }

    fn note_lost(&mut self, segment: u32, range: &RowRange, has_terms: bool) {
        if let Some(used) = self.manifest.segment_mut(segment) {
            let indexes = (range.first_index, range.last_index());
            self.losses.add(
                range.group,
                indexes,
                (segment, used.segment.path()),
                has_terms,
            );
        }
    }

    fn add_sealed(&mut self, found: &SegmentFile, directory: &Directory) {
        let number = found.header.number;
        for range in &directory.ranges {
            self.add_range(number, range);
        }

        if matches!(found.flaw, Some(Flaw::Missing)) {
            for range in &directory.ranges {
                self.note_lost(number, range, true);
            }
        }

        self.next_lsn = directory.last_lsn + 1;
    }

    fn add_rebuilt(
        &mut self,
        found: &SegmentFile,
        next_first_lsn: Option<u64>,
    ) -> Result<(), OpenError> {
        let (directory, rows, is_intact) = self.rebuild_index_file(found, next_first_lsn)?;
        let segment = self.new_segment(found, directory.last_lsn, true);
        if is_intact && !self.salvage.is_read_only() {
            segment.set_sealed(directory.first_lsn, directory.last_lsn);
            // Written only once the whole log is known to be consistent: damage must not be sealed.
            self.rebuilt_index_files.push((segment, rows));
        } else {
            let kept = segment.keep_rows_in_memory(&rows);
            kept.map_err(|source| io_error("rebuild the index of", &found.path, source))?;
        }

        self.add_sealed(found, &directory);
        Ok(())
    }

    fn add_range(&mut self, segment: u32, range: &RowRange) {
        let alive = self
            .manifest
            .state(range.group)
            .is_some_and(|state| range.last_lsn >= state.install_lsn);

        // Entries after the checkpoint count only if they are replayed; their segment is lost.
        let is_unreplayed = self.salvage.is_read_only() && range.last_lsn > self.checkpoint_lsn;
        if alive && !is_unreplayed {
            let next = Next {
                index: range.first_index,
                base_offset: range.first_offset,
                max_ts: range.max_ts,
                term: range.last_term,
            };
            self.fill_lost(range.group, next);
            self.insert_range(segment, range);
        }
    }

    fn insert_range(&mut self, segment: u32, range: &RowRange) {
        self.manifest.add_range(segment, range);
        self.index.insert_range(segment, range);
    }

    /// Rebuilds the index file of a segment that lost it, or never got one before the process stopped. Also returns
    /// whether all of its frames are intact.
    fn rebuild_index_file(
        &mut self,
        found: &SegmentFile,
        next_first_lsn: Option<u64>,
    ) -> Result<(Directory, Vec<u8>, bool), OpenError> {
        let SegmentHeader {
            number,
            salt,
            first_lsn,
            segment_bytes,
            ..
        } = found.header;

        let failed = |error| scan_error(&found.path, error);
        let file = self.open_for_scan(&found.path)?;
        let mut read = |position: u64, out: &mut [u8]| file.read_exact_at(out, position);
        let mut scan = Scan::new(&mut read, salt, segment_bytes);
        let mut events = Vec::new();
        let mut each = |position: u64, view: &RecordView<'_>| {
            events.extend(seal_event(&row_at(&view.header, number, position), view));
            Ok(())
        };
        let first_end = scan.frames(first_lsn, &mut each).map_err(failed)?;
        let covered_lsn = next_first_lsn.map_or(self.checkpoint_lsn, |lsn| lsn - 1);
        let mut end = first_end;

        while let Some(next) = scan
            .frames_after_covered(&end, covered_lsn, &mut each)
            .map_err(failed)?
        {
            end = next;
        }

        let last_lsn = next_first_lsn.unwrap_or(0).max(end.next_lsn) - 1;
        let is_intact = first_end.next_lsn > last_lsn && first_end.torn_bytes == 0;
        if !is_intact && self.salvage.is_read_only() {
            self.salvage
                .tolerate(invalid_frame(&found.path, &first_end))?;
        } else if !is_intact {
            self.losses.frame = Some((found.path.clone(), first_end.position));
            // An entry of another term was replaced, perhaps in a lost frame.
            events.retain(|(group, event)| match event {
                SealEvent::Entry(row) => self.visitor.term(*group, row.index) == Some(row.term),
                SealEvent::Install => true,
            });
        }

        self.end = Some((found.path.clone(), end.position));
        let sealed = SealedRows::from_events(last_lsn, &mut events);
        let rows = sealed.encode(number, salt, first_lsn, last_lsn);
        let directory = Directory {
            number,
            salt,
            first_lsn,
            last_lsn,
            ranges: sealed.ranges,
        };
        Ok((directory, rows, is_intact))
    }

    /// Reads a segment frame by frame, from the disk and not from memory that the stopped
    /// process may have left unsynced.
    fn scan(&mut self, found: &SegmentFile, newest: bool) -> Result<(), OpenError> {
        let SegmentHeader {
            number,
            salt,
            first_lsn,
            segment_bytes,
            ..
        } = found.header;

        let segment = self.new_segment(found, u64::MAX, false);
        let file = self.open_for_scan(&found.path)?;
        let mut read = |position: u64, out: &mut [u8]| file.read_exact_at(out, position);
        let mut scan = Scan::new(&mut read, salt, segment_bytes);
        self.next_lsn = first_lsn;
        self.scanned = number;

        let scanned = self.replay_frames(&mut scan, number, first_lsn);
        let mut end: ScanEnd = scanned.map_err(|error| scan_error(&found.path, error))?;
        if self.salvage.is_read_only() {
            end = self.skip_invalid_frames(&mut scan, found, end)?;
        } else {
            end = self.skip_covered_frames(&mut scan, found, end)?;
        }

        if end.next_lsn > self.checkpoint_lsn {
            self.apply_checkpoint_bounds();
        }
        self.next_lsn = end.next_lsn;
        self.end = Some((found.path.clone(), end.position));

        if newest {
            if !self.context.planted.is(Fault::DamagedTailTruncated) {
                check_nothing_follows(&mut scan, &end, &found.path)?;
            }
            self.torn_bytes = end.torn_bytes;
        }

        if self.salvage.is_read_only() {
            return Ok(());
        }

        let last_lsn = end.next_lsn - 1;
        if !newest && let Some(used) = self.manifest.segment_mut(number) {
            used.last_lsn = last_lsn;
        }

        self.unsealed.push(Unsealed {
            segment,
            first_lsn,
            last_lsn,
            position: end.position,
            segment_bytes,
            events: std::mem::take(&mut self.events),
        });
        Ok(())
    }

    /// Goes on after invalid frames that the checkpoint covers: it has all of their effects but the entries' bytes.
    fn skip_covered_frames(
        &mut self,
        scan: &mut Scan<'_>,
        found: &SegmentFile,
        mut end: ScanEnd,
    ) -> Result<ScanEnd, OpenError> {
        let number = found.header.number;
        let covered_lsn = self.checkpoint_lsn;
        while end.next_lsn <= covered_lsn {
            self.losses.frame = Some((found.path.clone(), end.position));
            let resumed = scan.frames_after_covered(&end, covered_lsn, &mut |position, view| {
                self.scan_record(number, position, view)
            });
            match resumed.map_err(|error| scan_error(&found.path, error))? {
                Some(next_end) => end = next_end,
                None => break,
            }
        }

        Ok(end)
    }

    /// Replays the valid frames after the invalid one at `end`.
    fn skip_invalid_frames(
        &mut self,
        scan: &mut Scan<'_>,
        found: &SegmentFile,
        mut end: ScanEnd,
    ) -> Result<ScanEnd, OpenError> {
        let number = found.header.number;
        loop {
            let resumed = scan.frames_after(&end, &mut |position, view| {
                self.replay_record(number, &row_at(&view.header, number, position), view)
            });
            let Some(next_end) = resumed.map_err(|error| scan_error(&found.path, error))? else {
                return Ok(end);
            };
            self.salvage.tolerate(invalid_frame(&found.path, &end))?;
            end = next_end;
        }
    }

    fn open_for_scan(&self, path: &Path) -> Result<File, OpenError> {
        let opened = if self.salvage.is_read_only() {
            open_read(path, false)
        } else {
            open_synced(path, self.direct)
        };
        opened.map_err(|source| io_error("read", path, source))
    }

    pub(super) fn replay_frames(
        &mut self,
        scan: &mut Scan<'_>,
        number: u32,
        first_lsn: u64,
    ) -> Result<ScanEnd, ScanError> {
        scan.frames(first_lsn, &mut |position, view| {
            self.scan_record(number, position, view)
        })
    }

    fn scan_record(
        &mut self,
        number: u32,
        position: u64,
        view: &RecordView<'_>,
    ) -> Result<(), String> {
        let row = row_at(&view.header, number, position);
        self.replay_record(number, &row, view)?;
        self.events.extend(seal_event(&row, view));
        Ok(())
    }

    fn replay_record(
        &mut self,
        segment: u32,
        row: &Row,
        view: &RecordView<'_>,
    ) -> Result<(), String> {
        if view.header.lsn <= self.checkpoint_lsn {
            self.add_covered(segment, row, view);
            return Ok(());
        }

        self.apply_checkpoint_bounds();
        if self.salvage.skips_record(&view.header) {
            return Ok(());
        }

        let group = view.header.group;
        let stored = || Bytes::copy_from_slice(view.stored);
        let known = self.manifest.contains(group);
        self.manifest
            .apply(&view.header, segment, &stored)
            .map_err(|error| {
                format!("the record is out of sequence in its Raft group: {error:?}")
            })?;

        let trim = Trim {
            index: view.header.index,
            term: view.header.term,
            offset: view.header.base_offset,
        };
        match view.header.kind {
            Kind::Entry => {
                self.insert_row(group, row);
                self.visitor.entry(group, row, view.stored)?;
            }
            Kind::GroupCreate if !known => self.index.reset(group, trim),
            Kind::SnapshotInstall => {
                self.index.reset(group, trim);
                self.visitor.installed(group, trim, view.stored);
            }
            Kind::TrimPrefix => self.index.trim(group, trim),
            Kind::GroupDestroy => {
                self.index.remove(group);
                self.visitor.destroyed(group);
            }
            Kind::GroupCreate | Kind::HardState | Kind::ConfState => {}
        }

        Ok(())
    }

    fn insert_row(&mut self, group: GroupUid, row: &Row) {
        if self.salvage.is_read_only() {
            fill_gap(&mut self.index, group, row);
        }
        self.index.insert(group, *row);
    }

    /// For a frame that the checkpoint covers, only the entries' locations are needed.
    fn add_covered(&mut self, segment: u32, row: &Row, view: &RecordView<'_>) {
        let group = view.header.group;
        if !self.manifest.contains(group) {
            return;
        }

        match view.header.kind {
            Kind::Entry => {
                let next = Next {
                    index: row.index,
                    base_offset: row.base_offset,
                    max_ts: row.max_ts,
                    term: row.term,
                };
                self.fill_lost(group, next);
                self.manifest.add_entry(group, segment, row);
                self.insert_row(group, row);
            }
            Kind::SnapshotInstall | Kind::GroupCreate => {
                self.manifest.truncate_from(group, 0, 0);
                self.index.reset(group, Trim::default());
            }
            _ => {}
        }
    }

    /// Once all frames up to the checkpoint are indexed, applies the checkpoint's start and end of each log. An entry
    /// may still be found although the entry that replaced it is already trimmed and gone.
    fn apply_checkpoint_bounds(&mut self) {
        if std::mem::replace(&mut self.bounds_applied, true) {
            return;
        }

        let ends: Vec<_> = self
            .manifest
            .states()
            .map(|(uid, state)| {
                (
                    uid,
                    state.trim,
                    state.last_index,
                    state.last_term,
                    state.next_offset,
                )
            })
            .collect();

        for (uid, trim, last_index, term, next_offset) in ends {
            // Nothing tells the age of lost entries at the end, so retention by time must keep them.
            let end = Next {
                index: last_index + 1,
                base_offset: next_offset,
                max_ts: i64::MAX,
                term,
            };
            self.fill_lost(uid, end);
            self.manifest
                .truncate_from(uid, last_index + 1, next_offset);

            // Segments that other groups keep alive still hold entries that were moved.
            let wal_start = self.manifest.wal_start(uid).unwrap_or(trim);
            self.manifest.trim_through(uid, wal_start.index);
            if let Some(cold) = self.manifest.cold_change(uid) {
                self.index
                    .apply_checkpoint_bounds(cold, trim, last_index, next_offset);
            }
        }
    }
}

/// An invalid frame that is followed by a valid one is damage, not a torn write.
fn check_nothing_follows(scan: &mut Scan<'_>, end: &ScanEnd, path: &Path) -> Result<(), OpenError> {
    if scan.is_unreadable(end) {
        let reason = format!("the frame of lsn {} cannot be read", end.next_lsn);
        return Err(corrupt(path, end.position, &reason));
    }
    let valid = scan.valid_header_after(end.position, end.next_lsn);
    let Some(valid) = valid.map_err(|error| scan_error(path, error))? else {
        return Ok(());
    };

    let reason = format!(
        "the frame of lsn {} is invalid, and a newer one follows at byte {valid}",
        end.next_lsn
    );
    Err(corrupt(path, end.position, &reason))
}

pub(super) fn invalid_frame(path: &Path, end: &ScanEnd) -> OpenError {
    let reason = format!("the frame of lsn {} is invalid", end.next_lsn);
    corrupt(path, end.position, &reason)
}

pub(super) fn row_at(header: &RecordHeader, number: u32, position: u64) -> Row {
    let position = u32::try_from(position).expect("a segment is below 2 GiB");
    header.row(number, position)
}

pub(super) fn seal_event(row: &Row, view: &RecordView<'_>) -> Option<(GroupUid, SealEvent)> {
    match view.header.kind {
        Kind::Entry => Some((view.header.group, SealEvent::Entry(*row))),
        Kind::SnapshotInstall | Kind::GroupCreate => Some((view.header.group, SealEvent::Install)),
        _ => None,
    }
}

fn open_synced(path: &Path, direct: bool) -> io::Result<File> {
    let cached = open_write(path, false)?;
    // A process that was killed between write and fsync leaves frames in a volatile cache: whatever is read now must
    // survive a power failure after it is acknowledged.
    cached.sync_data()?;
    drop_cache(&cached)?;
    if direct {
        open_read(path, true)
    } else {
        Ok(cached)
    }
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
