//! The WAL thread's work besides frames: segment rolls, jobs for the maintenance thread, and its reports.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Active, Appender, Work};
use crate::error::WalError;
use crate::event::{SegmentChange, WalEvent};
use crate::format::segment::{Layout, Segment, SegmentHeader, bytes_to_hold};
use crate::io::{
    AlignedBuffer, create_reserved, free_bytes, is_disk_full, open_write, random_salt,
    sync_directory,
};
use crate::limits::BLOCK_BYTES;
use crate::maintenance::{Job, Report, SealJob, failed, remove_if_exists};
use crate::options::{Options, Stage};
use crate::stats::Counters;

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
            .add_segment(Arc::clone(&segment), u64::MAX, false, segment_bytes);
        self.counters.rolled();
        self.note_roll();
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
        match report {
            Report::Sealed { segment, ranges } => {
                self.manifest.set_sealed(segment, &ranges);
                self.moves
                    .awaited_seal
                    .take_if(|awaited| *awaited == segment);
                self.start_round();
                self.check_reclaimable();
                self.count_segments();
                let segment = u64::from(segment);
                (self.sink)(WalEvent::Segment(SegmentChange::Sealed { segment, ranges }));
                self.count_sealed_bytes(self.options.segment_bytes);
            }
            Report::Checkpointed { lsn, number, dead } => self.on_checkpointed(lsn, number, dead),
            Report::SpareReady { path } => {
                self.spares.push_back(path);
                self.count_segments();
            }
            Report::Healed(path) => (self.sink)(WalEvent::Healed(path)),
            Report::Recycled => {
                Counters::add(&self.counters.recycled, 1);
                self.publish_free_space();
                if self.counters.rounds.load(Ordering::Relaxed) > 0 {
                    self.options.on_stage.reach(Stage::Recycled);
                }
            }
            Report::Unlinked => self.publish_free_space(),
            Report::Swept => self.on_swept()?,
            Report::Moved(moved) => self.on_moved(moved)?,
            Report::Request(request) => self.handle_request(request)?,
            Report::Failed(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn retire(&mut self, number: u32) {
        if let Some(segment) = self.manifest.remove_segment(number) {
            segment.retire();
            (self.sink)(WalEvent::Segment(SegmentChange::Recycled {
                segment: u64::from(number),
            }));
        }
    }

    pub(crate) fn count_segments(&mut self) {
        let mut unsealed = 0;
        let mut sealed = 0;
        let mut bytes = 0;
        let mut spans = 0;
        for used in self.manifest.segments() {
            bytes += used.file_bytes;
            spans += used.live_spans;
            if used.sealed {
                sealed += 1;
            } else {
                unsealed += 1;
            }
        }

        self.limit_spares(bytes);
        self.publish_backlog();
        let (cold_files, cold_bytes) = self.manifest.cold_totals();
        Counters::set(&self.counters.cold_files, cold_files);
        Counters::set(&self.counters.cold_bytes, cold_bytes);
        Counters::set(&self.counters.wal_bytes, bytes);
        Counters::set(&self.counters.spans, spans);
        Counters::set(&self.counters.segments_unsealed, unsealed);
        Counters::set(&self.counters.segments_sealed, sealed);
        Counters::set(&self.counters.pool, self.spares.len() as u64);
        self.publish_free_space();
    }

    /// Publishes how much more the log can write before only half a segment is left, besides the space of
    /// a running round.
    pub(super) fn publish_free_space(&self) {
        let segment_bytes = self.options.segment_bytes;
        let free = free_bytes(&self.layout.log).saturating_sub(self.moves.running_bytes);
        let segments = self.spares.len() as u64 + free / segment_bytes;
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
