//! The WAL thread's work besides frames: segment rolls, jobs for the maintenance thread, and its reports.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use super::{Active, Appender, Work};
use crate::error::WalError;
use crate::event::{SegmentChange, WalEvent};
use crate::format::checkpoint::Checkpoint;
use crate::format::index_file::RowRange;
use crate::format::segment::{Layout, Segment, SegmentHeader, bytes_to_hold};
use crate::io::{
    AlignedBuffer, create_reserved, free_bytes, is_disk_full, open_write, random_salt,
    sync_directory,
};
use crate::limits::{
    BLOCK_BYTES, COPY_OVERHEAD_BYTES, DEFRAG_SOURCES, SORTED_BIT, SPARSE_PERCENT,
    SPARSE_PERCENT_WHEN_FULL,
};
use crate::maintenance::defrag::DefragJob;
use crate::maintenance::rewrite::Rewrite;
use crate::maintenance::{Job, Report, SealJob, failed, remove_if_exists};
use crate::options::Options;
use crate::record::GroupUid;
use crate::stats::Counters;
use crate::write::manifest::{CopyLimit, Span};

impl<T, S: FnMut(WalEvent<T>)> Appender<T, S> {
    /// Makes a spare segment the active one; returns `false` if none is available.
    pub(super) fn roll(&mut self) -> Result<bool, WalError> {
        let number = self.active.segment.short_number() + 1;
        let segment_bytes = self.next_segment_bytes();
        let Some((salt, file)) = self.take_segment(number)? else {
            return Ok(false);
        };
        let segment = Arc::new(Segment::new(
            number,
            salt,
            self.layout.segment(number),
            Arc::clone(&self.files),
            self.jobs.clone(),
        ));
        let next = Active {
            segment: Arc::clone(&segment),
            file,
            position: BLOCK_BYTES as u64,
            segment_bytes,
            first_lsn: self.next_lsn,
            events: Vec::new(),
        };
        let full = std::mem::replace(&mut self.active, next);
        self.seal(full);
        self.manifest
            .add_segment(Arc::clone(&segment), u64::MAX, false, 0);
        self.counters.rolled();
        self.count_segments();
        (self.sink)(WalEvent::Segment(SegmentChange::Opened(segment)));
        Ok(true)
    }

    /// The configured size, unless the next record needs more: a leader with larger segments may have accepted it.
    fn next_segment_bytes(&self) -> u64 {
        let next_record = match self.state.work.front() {
            Some(Work::Task(pending)) => pending.records.as_slice().first(),
            _ => None,
        };
        let needed = next_record.map_or(0, |record| bytes_to_hold(record.stored_len()));
        needed.max(self.options.segment_bytes)
    }

    /// Takes a spare segment or creates a new one. The last spare is a reserve that leaves space for trimming once the
    /// disk is full, so it is taken only then.
    fn take_segment(&mut self, number: u32) -> Result<Option<(u32, File)>, WalError> {
        let activated = if self.spares.len() > 1 {
            self.activate_spare(number)
        } else {
            let fresh = self.activate(number, None);
            match fresh {
                Err(error) if is_disk_full(&error) => self.activate_spare(number),
                fresh => fresh,
            }
        };
        match activated {
            Ok(activated) => Ok(Some(activated)),
            Err(error) if is_disk_full(&error) => Ok(None),
            Err(source) => Err(failed("create", &self.layout.segment(number), source)),
        }
    }

    fn activate_spare(&mut self, number: u32) -> io::Result<(u32, File)> {
        if self.next_segment_bytes() > self.options.segment_bytes {
            // Spares are too short.
            return self.activate(number, None);
        }
        let spare = self.spares.front().ok_or(io::ErrorKind::StorageFull)?;
        let activated = self.activate(number, Some(spare))?;
        self.spares.pop_front();
        self.state.backlog.push_back(Job::SpareTaken);
        Ok(activated)
    }

    fn activate(&self, number: u32, spare: Option<&Path>) -> io::Result<(u32, File)> {
        activate_segment(
            &self.layout,
            &self.options,
            self.direct,
            number,
            self.next_lsn,
            self.next_segment_bytes(),
            spare,
        )
    }

    fn seal(&mut self, full: Active) {
        let last_lsn = self.next_lsn - 1;
        full.segment.set_written(u64::MAX);
        if let Some(used) = self.manifest.segment_mut(full.segment.short_number()) {
            used.last_lsn = last_lsn;
            used.written_bytes = full.position;
        }
        let request = SealJob {
            segment: full.segment,
            first_lsn: full.first_lsn,
            last_lsn,
            events: full.events,
        };
        self.state.backlog.push_back(Job::Seal(request));
        self.dispatch_jobs();
    }

    /// Takes a checkpoint. Everything before it in the queue is durable now, and nothing after it has been touched.
    pub(super) fn checkpoint(&mut self) {
        let Some(Work::Checkpoint(states)) = self.state.work.pop_front() else {
            return;
        };
        for (uid, state) in states {
            self.manifest.set_state(uid, state);
        }
        self.counters.set_wants_checkpoint(false);
        let lsn = self.next_lsn - 1;
        let groups = self
            .manifest
            .states()
            .map(|(uid, state)| (uid, state.clone()))
            .collect();
        let dead = self.manifest.dead_segments(lsn);
        let checkpoint = Checkpoint { lsn, groups };
        let checkpoint_bytes = checkpoint.file_bytes() as u64;
        self.state
            .backlog
            .push_back(Job::Checkpoint { checkpoint, dead });
        // One copy runs at a time. On a full disk, the one that is sure to free space goes first.
        if self.counters.is_disk_full() {
            self.defragment(checkpoint_bytes);
            self.rewrite(lsn);
        } else {
            self.rewrite(lsn);
            self.defragment(checkpoint_bytes);
        }
        self.dispatch_jobs();
    }

    /// Starts a rewrite that the owner requested, limited to what this checkpoint covers. The sources of such a copy
    /// are not scanned again after a restart, so the two stay separate.
    fn rewrite(&mut self, lsn: u64) {
        while !self.state.copy_running
            && let Some(request) = self.state.rewrites.pop_front()
        {
            let range = (request.first_index, request.last_index);
            let capacity = self.options.segment_bytes;
            let spans = self
                .manifest
                .checkpointed_spans(request.group, range, lsn, capacity);
            if spans.is_empty() {
                self.report_rewritten(request.group, None);
                continue;
            }
            let segments: Vec<u32> = spans.iter().map(|span| span.segment).collect();
            let live = spans
                .into_iter()
                .map(|span| (request.group, span))
                .collect();
            self.state.rewriting = Some(request.group);
            self.copy(&segments, live, Some(request.rewrite));
        }
    }

    fn report_rewritten(&mut self, group: GroupUid, last_index: Option<u64>) {
        (self.sink)(WalEvent::Rewritten { group, last_index });
    }

    fn defragment(&mut self, checkpoint_bytes: u64) {
        if self.state.copy_running {
            return;
        }
        let is_readable = |segment: u32| !self.state.unreadable.contains(&segment);
        let live_percent = match self.counters.is_disk_full() {
            true => SPARSE_PERCENT_WHEN_FULL,
            false => SPARSE_PERCENT,
        };
        // The ballast's space must also hold the checkpoint that frees the sources.
        let ballast_bytes = self.options.segment_bytes;
        let limit = CopyLimit {
            sources: DEFRAG_SOURCES,
            live_bytes: ballast_bytes * SPARSE_PERCENT_WHEN_FULL / 100,
            disk_bytes: ballast_bytes.saturating_sub(checkpoint_bytes + COPY_OVERHEAD_BYTES),
        };
        let mut sparse = self
            .manifest
            .sparse_segments(live_percent, limit, is_readable);
        if sparse.is_empty() && !self.counters.is_disk_full() {
            // The ballast may be too small: for a segment from before the size was reduced, or for a large checkpoint.
            // Such a copy is made only if twice its length is free; otherwise the maintenance thread would consider the disk full.
            let limit = CopyLimit {
                sources: 1,
                live_bytes: u64::MAX,
                disk_bytes: (free_bytes(&self.layout.log) / 2).saturating_sub(COPY_OVERHEAD_BYTES),
            };
            sparse = self
                .manifest
                .sparse_segments(live_percent, limit, is_readable);
        }
        if sparse.is_empty() {
            return;
        }
        let live = self.manifest.live_spans(&sparse);
        self.copy(&sparse, live, None);
    }

    /// Asks the maintenance thread to copy the live entries of these segments.
    fn copy(
        &mut self,
        segments: &[u32],
        live: Vec<(GroupUid, Span)>,
        rewrite: Option<Arc<dyn Rewrite>>,
    ) {
        let sources: Vec<_> = self
            .manifest
            .segments()
            .filter(|used| segments.contains(&used.segment.short_number()))
            .collect();
        let request = DefragJob {
            layout: self.layout.clone(),
            node_uuid: self.options.node_uuid,
            target: self.next_sorted | SORTED_BIT,
            capacity: live.iter().map(|(_, span)| span.bytes).sum::<u64>() + 2 * BLOCK_BYTES as u64,
            last_lsn: sources.iter().map(|used| used.last_lsn).max().unwrap_or(0),
            sources: sources
                .iter()
                .map(|used| Arc::clone(&used.segment))
                .collect(),
            live,
            files: Arc::clone(&self.files),
            maintenance: self.jobs.clone(),
            rewrite,
        };
        self.next_sorted += 1;
        self.state.copy_running = true;
        self.state.backlog.push_back(Job::Defrag(request));
    }

    pub(super) fn dispatch_jobs(&mut self) {
        while let Some(job) = self.state.backlog.pop_front() {
            // The maintenance thread's next report wakes this thread to retry.
            if let Some(job) = self.jobs.try_send(job) {
                return self.state.backlog.push_front(job);
            }
        }
    }

    pub(super) fn handle_reports(&mut self) -> Result<(), WalError> {
        while let Ok(report) = self.reports.try_recv() {
            self.handle_report(report)?;
        }
        Ok(())
    }

    pub(super) fn handle_report(&mut self, report: Report) -> Result<(), WalError> {
        // Only a checkpoint releases dead segments and starts the next copy.
        if matches!(
            report,
            Report::Sealed { .. } | Report::Moved { .. } | Report::DefragAbandoned { .. }
        ) {
            self.counters.set_wants_checkpoint(true);
        }
        match report {
            Report::Sealed { segment, ranges } => {
                if let Some(used) = self.manifest.segment_mut(segment) {
                    used.sealed = true;
                }
                self.count_segments();
                let change = SegmentChange::Sealed {
                    segment: u64::from(segment),
                    ranges,
                };
                (self.sink)(WalEvent::Segment(change));
            }
            Report::Checkpointed { lsn, dead } => {
                self.counters.checkpointed(lsn);
                (self.sink)(WalEvent::Checkpointed { lsn });
                dead.into_iter().for_each(|number| self.retire(number));
                self.count_segments();
            }
            Report::SpareReady { path } => {
                self.spares.push_back(path);
                self.count_segments();
            }
            Report::Recycled => Counters::add(&self.counters.recycled, 1),
            Report::Moved {
                target,
                sources,
                last_lsn,
                bytes,
                is_rewrite,
                ranges,
            } => {
                self.state.copy_running = false;
                Counters::add(&self.counters.defragmented_bytes, bytes);
                self.manifest
                    .add_segment(Arc::clone(&target), last_lsn, true, bytes);
                self.manifest
                    .move_ranges(target.short_number(), &sources, &ranges);
                self.count_segments();
                let sources = sources.into_iter().map(u64::from).collect();
                let last_index = ranges.last().map(RowRange::last_index);
                (self.sink)(WalEvent::Segment(SegmentChange::Moved {
                    target,
                    sources,
                    ranges,
                }));
                if is_rewrite && let Some(group) = self.state.rewriting.take() {
                    self.report_rewritten(group, last_index);
                }
            }
            Report::DefragAbandoned { damaged } => {
                self.state.copy_running = false;
                if let Some((group, damage)) = damaged {
                    self.state.unreadable.insert(damage.segment);
                    (self.sink)(WalEvent::Damaged { group, damage });
                }
                if let Some(group) = self.state.rewriting.take() {
                    self.report_rewritten(group, None);
                }
            }
            Report::Failed(error) => return Err(error),
        }
        Ok(())
    }

    fn retire(&mut self, number: u32) {
        if let Some(segment) = self.manifest.remove_segment(number) {
            segment.retire();
            (self.sink)(WalEvent::Segment(SegmentChange::Recycled {
                segment: u64::from(number),
            }));
        }
    }

    pub(crate) fn count_segments(&self) {
        let (mut unsealed, mut sealed, mut sorted) = (0, 0, 0);
        for used in self.manifest.segments() {
            match (used.segment.short_number() & SORTED_BIT != 0, used.sealed) {
                (true, _) => sorted += 1,
                (false, true) => sealed += 1,
                (false, false) => unsealed += 1,
            }
        }
        Counters::set(&self.counters.segments_unsealed, unsealed);
        Counters::set(&self.counters.segments_sealed, sealed);
        Counters::set(&self.counters.segments_sorted, sorted);
        Counters::set(&self.counters.pool, self.spares.len() as u64);
        self.publish_free_space();
    }

    /// Publishes how much more the log can write before only half a segment is left.
    pub(super) fn publish_free_space(&self) {
        let segment_bytes = self.options.segment_bytes;
        let segments = self.spares.len() as u64 + free_bytes(&self.layout.log) / segment_bytes;
        let space = segments
            .saturating_mul(segment_bytes)
            .saturating_add(self.segment_space_left() as u64);
        Counters::set(
            &self.counters.free_space_bytes,
            space.saturating_sub(segment_bytes / 2),
        );
    }
}

/// Turns a spare file, or a new one, into segment `number`: writes the header, fsyncs, then renames, so that every file
/// in the log's directory has a valid header.
pub(crate) fn activate_segment(
    layout: &Layout,
    options: &Options,
    direct: bool,
    number: u32,
    first_lsn: u64,
    segment_bytes: u64,
    spare: Option<&Path>,
) -> io::Result<(u32, File)> {
    let path = match spare {
        Some(spare) => spare.to_owned(),
        None => {
            let path = layout.pool.join("next.part");
            if let Err(error) = create_reserved(&path, segment_bytes) {
                remove_if_exists(&path)?;
                return Err(error);
            }
            path
        }
    };
    let salt = random_salt()?;
    let mut page = AlignedBuffer::new(BLOCK_BYTES);
    let header = SegmentHeader {
        node_uuid: options.node_uuid,
        number,
        salt,
        first_lsn,
        segment_bytes,
    };
    header.write(page.bytes_mut());
    let written = open_write(&path, direct).and_then(|file| {
        file.write_all_at(page.bytes(), 0)?;
        file.sync_all().map(|()| file)
    });
    let file = match written {
        // Nothing was acknowledged in a spare, so a bad one is replaced by a new file.
        Err(error) if spare.is_some() && !is_disk_full(&error) => {
            remove_if_exists(&path)?;
            return activate_segment(
                layout,
                options,
                direct,
                number,
                first_lsn,
                segment_bytes,
                None,
            );
        }
        written => written?,
    };
    std::fs::rename(&path, layout.segment(number))?;
    sync_directory(&layout.log)?;
    sync_directory(&layout.pool)?;
    Ok((salt, file))
}
