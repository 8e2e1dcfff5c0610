//! How the WAL thread gets disk space back, without ever waiting for another thread.
//!
//! A segment can be reused when none of its entries is live. Retention kills most entries, and the mover copies the rest to
//! cold files. One *round* of the mover goes through these steps, and the next begins only after the last:
//!
//! 1. `start_round` marks old or mostly dead segments, and sends their live entries to the mover.
//! 2. `on_moved` adds the synced cold files to the manifest, and asks the owner for a checkpoint.
//! 3. `take_checkpoint` sends the manifest to the maintenance thread, which writes it.
//! 4. `on_checkpointed` retires the segments. A crash before this step finds the entries in them again.
//!
//! Compaction and repair *replace* cold files. They take a lease on the old files, and then follow steps 2 to 4.
//!
//! A round needs space before it frees any. For a full disk the log keeps a *ballast* file, which the mover deletes to make
//! room.

use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;
use std::time::Instant;

use bytes::Bytes;
use chronik_fault::injected;

use super::Appender;
use super::checkpoints::AcceptedReplacement;
use crate::error::{ReplaceError, WalError};
use crate::event::{SegmentChange, WalEvent};
use crate::format::checkpoint::Checkpoint;
use crate::io::{free_bytes, usize_of};
use crate::limits::{
    BALLAST_MAX_SEGMENTS, BLOCK_BYTES, IDLE_AFTER, MOVE_BYTES_PER_S, MOVE_RETRY,
    RATE_LIMIT_MIN_BYTES_PER_S,
};
use crate::maintenance::pool::SURPLUS;
use crate::maintenance::{CheckpointJob, Job, Report};
use crate::mover::store::{LeaseRequest, Request, Wanted};
use crate::mover::{Moved, Round};
use crate::options::Stage;
use crate::record::{GroupUid, MovePolicy};
use crate::stats::Counters;
use crate::write::manifest::rounds::{self, Space, Window};

/// The WAL thread's knowledge of the mover.
#[derive(Debug)]
pub(crate) struct Moves {
    /// `None` once the log is closing.
    pub(super) rounds: Option<SyncSender<Round>>,
    pub(super) thread: JoinHandle<()>,
    /// The size of the window: how much of the log stays in segments.
    keep_bytes: u64,
    /// The mover has removed the cold files that the checkpoint does not list. No file is created before that.
    is_swept: bool,
    /// The space that the running round may take; 0 if there is none.
    pub(super) running_bytes: u64,
    /// The space that the last round was allowed to take, until its segments are released.
    unreleased_bytes: u64,
    /// The speed of the last large round.
    bytes_per_s: u64,
    /// Whether the WAL has reached its bound, so that it needs the segments of a round again.
    has_filled_window: bool,
    /// The segment that was rolled for a move. One round takes it together with the older ones, once it is sealed.
    pub(super) awaited_seal: Option<u32>,
    pub(super) retry_at: Option<Instant>,
    /// When the log will count as idle unless it rolls before then; `None` if it is idle already.
    pub(super) idle_at: Option<Instant>,
    /// Replacements that wait for a lease on their cold files.
    waiting: Vec<LeaseRequest>,
}

impl Moves {
    pub(crate) fn new(rounds: SyncSender<Round>, thread: JoinHandle<()>, keep_bytes: u64) -> Self {
        Self {
            rounds: Some(rounds),
            thread,
            keep_bytes,
            is_swept: false,
            running_bytes: 0,
            unreleased_bytes: 0,
            bytes_per_s: MOVE_BYTES_PER_S,
            has_filled_window: false,
            awaited_seal: None,
            retry_at: None,
            idle_at: None,
            waiting: Vec::new(),
        }
    }
}

impl<T, S: FnMut(WalEvent<T>)> Appender<T, S> {
    /// Starts a round, if there is work and the last one has released its segments.
    pub(super) fn start_round(&mut self) {
        let is_idle = self.moves.is_swept && self.moves.running_bytes == 0;
        if !is_idle || self.state.checkpoints.has_unrecorded_round() {
            return;
        }

        self.moves.unreleased_bytes = 0;
        if self.moves.retry_at.is_some() || self.moves.awaited_seal.is_some() {
            return;
        }

        let covered_lsn = self.state.checkpoints.lsn();
        match rounds::mark_oldest(&mut self.manifest, self.moves.keep_bytes, covered_lsn) {
            Window::WithinBound => {}
            Window::Marked => self.moves.has_filled_window = true,
            Window::NeedsCheckpoint => return self.request_checkpoint(),
        }

        rounds::mark_sparse(
            &mut self.manifest,
            covered_lsn,
            self.counters.is_disk_full(),
        );

        let mut free = 0;
        let plan = rounds::plan(&mut self.manifest, || {
            free = free_bytes(&self.layout.log);
            let ballast = std::fs::metadata(self.layout.ballast()).map_or(0, |file| file.len());
            let reserve = free.saturating_add(ballast);
            Space {
                // The log grows meanwhile.
                usual_bytes: free / 3,
                // The checkpoint that frees the segments needs space too.
                reserve_bytes: reserve
                    .saturating_sub(checkpoint_space(self.state.checkpoints.file_bytes())),
            }
        });
        Counters::set(&self.counters.pinned_by, plan.pinned_by.unwrap_or(0));
        Counters::set(&self.counters.pinned_segments, plan.pinned_segments);
        if plan.awaits_commit {
            self.counters.set_wants_checkpoint(true);
        }
        if plan.lacks_space {
            self.moves.retry_at = Some(Instant::now() + MOVE_RETRY);
        }

        if let (Some(mut round), Some(mover)) = (plan.round, &self.moves.rounds) {
            round.ballast = if round.disk_bytes > free / 2 {
                Some(self.layout.ballast())
            } else {
                None
            };

            let bytes = round.disk_bytes;
            if mover.try_send(round).is_ok() {
                self.moves.running_bytes = bytes;
                self.moves.unreleased_bytes = bytes;
            }
        }
    }

    fn on_swept(&mut self) -> Result<(), WalError> {
        self.moves.is_swept = true;
        self.grant_leases()?;
        self.start_round();
        Ok(())
    }

    /// Adds the files of a finished round to the manifest.
    fn on_moved(&mut self, moved: Moved) -> Result<(), WalError> {
        let planned_bytes = std::mem::take(&mut self.moves.running_bytes);
        if self.counters.is_closing() {
            return Ok(());
        }

        if let Some(error) = moved.error {
            Counters::add(&self.counters.failed_rounds, 1);
            self.moves.retry_at = Some(Instant::now() + MOVE_RETRY);
            (self.sink)(WalEvent::MoveFailed(error));
        } else if planned_bytes >= rounds::round_bytes(self.moves.keep_bytes) / 2 {
            self.moves.bytes_per_s = moved.bytes_per_s;
        }

        let mut changed = Vec::new();
        let mut damaged = Vec::new();
        for result in moved.groups {
            let group = result.group;
            let install_lsn = result.install_lsn;
            let bytes = result.written.as_ref().map_or(0, |files| files.bytes());
            Counters::add(&self.counters.moved_bytes, bytes);
            if self
                .manifest
                .accept_moved(group, install_lsn, result.written)
            {
                changed.push(group);
            }
            if let Some(damage) = result.damage
                && self.manifest.set_damage(group, install_lsn, &damage)
            {
                damaged.push(WalEvent::Damaged { group, damage });
            }
        }

        if !changed.is_empty() {
            Counters::add(&self.counters.rounds, 1);
            self.state.checkpoints.note_round();
            self.on_accepted(changed);
            self.request_checkpoint();
        }

        for event in damaged {
            (self.sink)(event);
        }
        self.grant_leases()?;
        self.start_round();
        self.count_segments();
        Ok(())
    }

    fn on_accepted(&mut self, groups: Vec<GroupUid>) {
        self.announce_cold(groups);
        if injected!(RecycledBeforeRecorded) {
            let dead = self.manifest.dead_segments(u64::MAX);
            for segment in dead {
                self.retire_segment(segment);
            }
        }
        self.options.on_stage.reach(Stage::Accepted);
    }

    fn announce_cold(&mut self, groups: Vec<GroupUid>) {
        let changes = groups.into_iter();
        let changes = changes.filter_map(|group| self.manifest.cold_change(group));
        let changes = changes.collect();
        (self.sink)(WalEvent::Cold(changes));
    }

    /// Asks the mover to move each group's committed entries up to an index now. If some are in the active segment, it
    /// is rolled once for all groups.
    pub(super) fn move_to_cold(&mut self, groups: Vec<(GroupUid, u64)>) -> Result<(), WalError> {
        let active = self.active.segment.short_number();
        let mut needs_roll = false;
        for (group, index) in groups {
            needs_roll |= self.manifest.want_moved(group, index) == Some(active);
        }
        if needs_roll && !self.counters.is_disk_full() && self.roll_segment()? {
            self.moves.awaited_seal.get_or_insert(active);
        }

        self.start_round();
        Ok(())
    }

    /// A reply fails only if the caller has stopped waiting.
    fn handle_request(&mut self, request: Request) -> Result<(), WalError> {
        match request {
            _ if self.counters.is_closing() => {}
            Request::Lease(request) => {
                self.moves.waiting.push(request);
                self.grant_leases()?;
            }
            Request::Replace {
                lease,
                files,
                clean_offset,
                reply,
            } => {
                let accepted = self.manifest.accept_replaced(&lease, files, clean_offset);
                let group = lease.group;
                let install_lsn = lease.install_lsn;
                let prepend = lease.prepend;
                drop(lease);
                if let Some(clean_offset) = accepted {
                    self.state
                        .checkpoints
                        .note_replacement(AcceptedReplacement {
                            group,
                            install_lsn,
                            clean_offset,
                        });
                    if prepend.is_some()
                        && let Some(mut change) = self.manifest.cold_change(group)
                    {
                        change.prepend = prepend;
                        (self.sink)(WalEvent::Cold(vec![change]));
                    }
                    self.on_accepted(vec![group]);
                    // The group may have been waiting for this repair.
                    self.start_round();
                    self.count_segments();
                }
                let _ = reply.try_send(accepted.map(drop).ok_or(ReplaceError::Gone));
            }
            Request::List(reply) => _ = reply.try_send(self.manifest.list_files()),
            Request::Hold(file, reply) => _ = reply.try_send(self.manifest.hold(file)),
            Request::Drain(segment) => {
                rounds::mark(&mut self.manifest, vec![segment]);
                self.start_round();
            }
        }
        Ok(())
    }

    /// Answers the waiting replacements, except repairs that the mover has yet to reach.
    fn grant_leases(&mut self) -> Result<(), WalError> {
        if !self.moves.is_swept {
            return Ok(());
        }

        let mut unreached = Vec::new();
        for request in std::mem::take(&mut self.moves.waiting) {
            let lease = if Instant::now() < request.deadline {
                self.manifest.lease(request.group, &request.wanted)
            } else {
                Err(ReplaceError::Busy)
            };
            if let Some(lease) = lease.transpose() {
                let _ = request.reply.try_send(lease);
            } else if let Wanted::Repair(index) = request.wanted {
                unreached.push((request.group, index));
                self.moves.waiting.push(request);
            }
        }

        if unreached.is_empty() {
            Ok(())
        } else {
            self.move_to_cold(unreached)
        }
    }

    /// The ballast must hold a round of one full segment and its checkpoint, so that a full disk can always be emptied.
    fn size_ballast(&self, groups: usize) {
        let segment_bytes = self.options.segment_bytes;
        let padding = segment_bytes.min((groups * 2 * BLOCK_BYTES) as u64);
        let extra = padding + checkpoint_space(self.state.checkpoints.file_bytes());
        // Rounded, so that the file is rarely made anew.
        let bytes = segment_bytes + extra.next_power_of_two();
        let bytes = bytes.min(BALLAST_MAX_SEGMENTS * segment_bytes);
        Counters::set(&self.counters.ballast_bytes, bytes);
    }

    /// Hurries the mover, and then slows producers, as the WAL outgrows its bound. Pinned segments do not count: slowing
    /// producers would not free them.
    fn publish_backlog(&self) {
        let keep_bytes = self.moves.keep_bytes;
        let moving_bytes = self.moves.unreleased_bytes;
        let backlog = match moving_bytes {
            0 => 0,
            _ => moving_bytes + rounds::window_bytes(&self.manifest),
        };
        self.counters.set_behind(backlog > keep_bytes / 2 * 3);
        let limit = rate_limit(backlog, keep_bytes, self.moves.bytes_per_s);
        Counters::set(&self.counters.rate_limit, limit.unwrap_or(0));
    }

    /// A round frees many segments at once. They stay as spares, or their successors would have to be written with zeros
    /// first; but not beyond the bound of an idle log, or if the next round needs their space.
    fn limit_spares(&mut self, wal_bytes: u64) {
        let mut limit = self.options.preallocated_segments + SURPLUS;
        let round_bytes = rounds::round_bytes(self.moves.keep_bytes);
        if free_bytes(&self.layout.log) / 3 >= round_bytes {
            if !self.moves.has_filled_window {
                // Spares that an earlier process left behind stay until they are used.
                return;
            }
            let growth = if self.moves.idle_at.is_some() {
                2 * round_bytes
            } else {
                0
            };
            let bytes = (self.moves.keep_bytes + growth).saturating_sub(wal_bytes);
            limit = limit.max(usize_of(
                bytes.min(2 * round_bytes) / self.options.segment_bytes,
            ));
        }

        Counters::set(&self.counters.spare_limit, limit as u64);
        while self.spares.len() > limit {
            let spare = self.spares.pop_back().expect("there are too many");
            self.state.backlog.push_back(Job::RemoveSpare(spare));
        }
    }

    pub(super) fn note_roll(&mut self) {
        if self.moves.has_filled_window {
            self.moves.idle_at = Some(Instant::now() + IDLE_AFTER);
        }
    }

    /// Takes a checkpoint and passes it to the maintenance thread. Everything before it in the queue is durable now, and
    /// nothing after it has been touched, so the manifest is exactly the state as of the last frame.
    pub(super) fn take_checkpoint(
        &mut self,
        states: Vec<(GroupUid, Bytes)>,
        policies: Vec<(GroupUid, MovePolicy)>,
    ) {
        for (uid, state) in states {
            self.manifest.set_state(uid, state);
        }
        for (uid, policy) in policies {
            self.manifest.set_policy(uid, policy);
        }

        self.counters.set_wants_checkpoint(false);
        let lsn = self.next_lsn - 1;
        let states = self.manifest.states();
        let checkpoint = Checkpoint {
            lsn,
            groups: states.map(|(uid, state)| (uid, state.clone())).collect(),
            cold: self.manifest.cold_lists(),
        };

        let file_bytes = checkpoint.file_bytes() as u64;
        let dropped_files = self.manifest.take_dropped();
        let number = self.state.checkpoints.begin(lsn, file_bytes, dropped_files);
        self.size_ballast(checkpoint.groups.len());

        let job = CheckpointJob {
            checkpoint,
            number,
            dead: self.manifest.dead_segments(lsn),
        };
        self.state.backlog.push_back(Job::Checkpoint(job));
        self.dispatch_jobs();
        self.start_round();
    }

    /// The checkpoint `number` is on disk, so a start no longer needs the `dead` segments or the files that it omits.
    fn on_checkpointed(&mut self, lsn: u64, number: u64, dead: Vec<u32>) {
        debug_assert!(
            lsn < self.next_lsn,
            "a checkpoint covers only written frames"
        );
        self.counters.checkpointed(lsn);

        for changes in self.state.checkpoints.finish(number) {
            if changes.has_round || !changes.replacements.is_empty() {
                self.options.on_stage.reach(Stage::Checkpointed);
            }
            for held in changes.dropped_files {
                held.set_listed(false);
            }
            for replacement in changes.replacements {
                let AcceptedReplacement {
                    group,
                    install_lsn,
                    clean_offset,
                } = replacement;
                self.manifest
                    .set_recorded_clean_offset(group, install_lsn, clean_offset);
                self.announce_cold(vec![group]);
                (self.sink)(WalEvent::Replaced { group });
            }
        }

        self.start_round();
        (self.sink)(WalEvent::Checkpointed { lsn });
        for segment in dead {
            self.retire_segment(segment);
        }
        self.count_segments();
    }

    /// Asks for a checkpoint if one would free space. That can wait for the owner's next one, unless the disk is full.
    pub(super) fn check_reclaimable(&mut self) {
        let is_disk_full = self.counters.is_disk_full();
        let has_asked = if is_disk_full {
            self.state.checkpoints.is_requested()
        } else {
            self.counters.wants_checkpoint()
        };

        if !has_asked && self.manifest.has_reclaimable(is_disk_full) {
            self.counters.set_wants_checkpoint(true);
            if is_disk_full {
                self.request_checkpoint();
            }
        }
    }

    /// Asks the owner for a checkpoint at once. The WAL cannot take one by itself, because it includes the owner's state.
    pub(super) fn request_checkpoint(&mut self) {
        self.counters.set_wants_checkpoint(true);
        if self.state.checkpoints.note_request() {
            (self.sink)(WalEvent::CheckpointDue);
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
                if self.moves.awaited_seal == Some(segment) {
                    self.moves.awaited_seal = None;
                }
                self.start_round();
                self.check_reclaimable();
                self.count_segments();
                let segment = u64::from(segment);
                (self.sink)(WalEvent::Segment(SegmentChange::Sealed { segment, ranges }));

                let sealed_bytes = self.options.segment_bytes;
                if self.state.checkpoints.note_sealed_segment(sealed_bytes) {
                    self.request_checkpoint();
                }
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

    /// Removes a segment from the log. Its file is recycled once no read plan holds it.
    fn retire_segment(&mut self, number: u32) {
        if let Some(segment) = self.manifest.remove_segment(number) {
            segment.retire();
            (self.sink)(WalEvent::Segment(SegmentChange::Recycled {
                segment: u64::from(number),
            }));
        }
    }

    /// Updates everything that follows from the set of segments: the number of spares, the rate limit, and the statistics.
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
        let cold = self.manifest.cold_totals();
        Counters::set(&self.counters.cold_files, cold.files);
        Counters::set(&self.counters.cold_bytes, cold.bytes);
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
            .saturating_add(self.active.space_left() as u64);
        Counters::set(
            &self.counters.free_space_bytes,
            space.saturating_sub(segment_bytes / 2),
        );
    }
}

/// The space for writing a checkpoint, which may have grown by the files of a round.
fn checkpoint_space(file_bytes: u64) -> u64 {
    2 * (file_bytes + BLOCK_BYTES as u64)
}

/// The rate for producers once the backlog is twice the bound. It halves with every further half of the bound, because
/// the mover's rate is that of its last round, or a guess after a start, and the disk may be much slower now.
fn rate_limit(backlog: u64, keep_bytes: u64, moved_bytes_per_s: u64) -> Option<u64> {
    let excess = backlog.checked_sub(2 * keep_bytes + 1)?;
    let halvings = (excess / (keep_bytes / 2).max(1)).min(63);
    Some(((moved_bytes_per_s / 5 * 4) >> halvings).max(RATE_LIMIT_MIN_BYTES_PER_S))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limit_tightens_while_the_backlog_grows() {
        let limit = |backlog| rate_limit(backlog, 100, 100 << 20);
        assert_eq!(limit(200), None);
        assert_eq!(limit(201), Some(80 << 20));
        assert_eq!(limit(301), Some(20 << 20));
        assert_eq!(limit(u64::MAX), Some(RATE_LIMIT_MIN_BYTES_PER_S));
    }
}
