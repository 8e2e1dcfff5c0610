//! How the WAL thread gets disk space back, without ever waiting for another thread.
//!
//! A segment can be reused when none of its entries is live. Retention kills most entries, and the mover copies the rest to
//! cold files. One *round* of the mover goes through these steps, and the next begins only after the last:
//!
//! 1. `start_round` sends the entries that the rules marked at the last checkpoint to the mover.
//! 2. `on_moved` adds the synced cold files to the manifest, and asks the owner for a checkpoint.
//! 3. `take_checkpoint` sends the manifest to the maintenance thread, which writes it.
//! 4. `on_checkpointed` retires the segments. A crash before this step finds the entries in them again.
//!
//! Compaction and repair *replace* cold files. They take a lease on the old files, and then follow steps 2 to 4.
//!
//! The *erasure* of deleted records uses both. `erasure` decides its steps, and `advance_erasure` takes them.
//!
//! A round needs space before it frees any. For a full disk the log keeps a *ballast* file, which the mover deletes to make
//! room.

use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use chronik_fault::injected;

use super::checkpoints::AcceptedReplacement;
use super::erasure::{self, Erasure, Situation, Step};
use super::spares::SpareDemand;
use super::throttle::Throttle;
use super::{Appender, Spare, take_expired};
use crate::error::{FileId, ReplaceError, WalError};
use crate::event::{SegmentChange, WalEvent};
use crate::format::checkpoint::Checkpoint;
use crate::io::free_bytes;
use crate::limits::{
    BLOCK_BYTES, MOVE_ATTEMPTS_WITHOUT_SPACE, MOVE_RETRY, SHORT_FREE_PERCENT, SPARES_FREE_PERCENT,
};
use crate::maintenance::pool::SURPLUS;
use crate::maintenance::{CheckpointJob, Job, Report};
use crate::mover::store::{LeaseRequest, Request, Wanted};
use crate::mover::{Moved, MoverJob};
use crate::options::{Options, Stage};
use crate::record::{GroupUid, MovePolicy, StateParts};
use crate::stats::{BytesByRule, Counters, MoveRule};
use crate::write::manifest::reserve::ballast_bytes;
use crate::write::manifest::rounds::{self, Space};
use crate::write::manifest::rules::Rules;

/// The WAL thread's knowledge of the mover.
#[derive(Debug)]
pub(crate) struct Moves {
    /// `None` once the log is closing.
    pub(super) jobs: Option<SyncSender<MoverJob>>,
    pub(super) thread: JoinHandle<()>,
    rules: Rules,
    throttle: Throttle,
    pub(super) spare_demand: SpareDemand,
    /// The mover has removed the cold files that the checkpoint does not list. No file is created before that.
    is_swept: bool,
    /// The space that the running round may take; 0 if there is none.
    pub(super) running_bytes: u64,
    running_by_rule: BytesByRule,
    /// The waste has been far beyond its bound, and is not back within it yet.
    is_freeing_space: bool,
    /// The segment that was rolled for a move. One round takes it together with the older ones, once it is sealed.
    pub(super) awaited_seal: Option<u32>,
    pub(super) retry_at: Option<Instant>,
    attempts_without_space: u64,
    /// Replacements that wait for a lease on their cold files.
    waiting: Vec<LeaseRequest>,
    erasure: Erasure,
    /// The mover is cutting deleted records out of cold files.
    is_cutting: bool,
    /// When to look for the next step of the erasure.
    pub(super) review_erasure_at: Option<Instant>,
}

impl Moves {
    pub(crate) fn new(
        jobs: SyncSender<MoverJob>,
        thread: JoinHandle<()>,
        options: &Options,
        spares: usize,
    ) -> Self {
        let rules = Rules::new(options);
        Self {
            jobs: Some(jobs),
            thread,
            rules,
            throttle: Throttle::new(rules.keep_bytes(), options.segment_bytes),
            spare_demand: SpareDemand::new(options.spare_period, spares, Instant::now()),
            is_swept: false,
            running_bytes: 0,
            running_by_rule: BytesByRule::default(),
            is_freeing_space: false,
            awaited_seal: None,
            retry_at: None,
            attempts_without_space: 0,
            waiting: Vec::new(),
            erasure: Erasure::default(),
            is_cutting: false,
            review_erasure_at: Some(Instant::now()),
        }
    }

    fn is_idle(&self) -> bool {
        self.is_swept && self.running_bytes == 0 && !self.is_cutting
    }

    /// Returns whether the mover has taken the job.
    fn send_job(&self, job: MoverJob) -> bool {
        let mover = self.jobs.as_ref();
        mover.is_some_and(|mover| mover.try_send(job).is_ok())
    }
}

impl<T, S: FnMut(WalEvent<T>)> Appender<T, S> {
    /// Starts a round, if there is work and the last one has released its segments.
    pub(super) fn start_round(&mut self) {
        if !self.moves.is_idle() || self.state.checkpoints.has_unrecorded_round() {
            return;
        }

        if self.moves.retry_at.is_some() || self.moves.awaited_seal.is_some() {
            return;
        }

        let mut free = 0;
        let plan = rounds::plan(&mut self.manifest, || {
            free = free_bytes(&self.layout.log);
            let ballast = std::fs::metadata(self.layout.ballast()).map_or(0, |file| file.len());
            let reserve = free.saturating_add(ballast);
            Space {
                is_disk_full: self.counters.is_disk_full(),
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
            self.postpone_round();
            return;
        }

        self.moves.attempts_without_space = 0;
        if plan.round.is_none() {
            self.moves.throttle.note_idle();
        }

        if let Some(mut round) = plan.round {
            round.ballast = if round.disk_bytes > free / 2 {
                Some(self.layout.ballast())
            } else {
                None
            };

            let bytes = round.disk_bytes;
            let by_rule = rounds::count_by_rule(&self.manifest, &round);
            let deletions = self.manifest.deletions();
            let is_erasing = deletions.due_segment(self.counters.now_ms()).is_some();
            round.is_awaited =
                self.moves.is_freeing_space || is_erasing || self.manifest.has_requested_moves();
            if self.moves.send_job(MoverJob::Round(round)) {
                self.moves.running_bytes = bytes;
                self.moves.running_by_rule = by_rule;

                // Requested moves are no part of the backlog, and say nothing about its trend.
                if by_rule.iter().sum::<u64>() > by_rule[MoveRule::Requested as usize] {
                    self.moves.throttle.note_round(bytes);
                }
            }
        }
        self.publish_backlog();
    }

    /// Schedules another attempt at a round, and tells the owner if the mover is stuck.
    fn postpone_round(&mut self) {
        self.moves.retry_at = Some(Instant::now() + MOVE_RETRY);
        self.moves.attempts_without_space += 1;
        if self.moves.attempts_without_space == MOVE_ATTEMPTS_WITHOUT_SPACE {
            self.moves.attempts_without_space = 0;
            Counters::add(&self.counters.failed_rounds, 1);
            (self.sink)(WalEvent::MoveFailed(WalError::NoSpaceToMove));
        }
        self.publish_backlog();
    }

    /// Marks what is due to move.
    fn apply_rules(&mut self) {
        let is_disk_short = self.is_disk_short();
        let now_ms = self.counters.now_ms();
        let marked = self
            .moves
            .rules
            .mark_due(&mut self.manifest, is_disk_short, now_ms);
        self.moves.throttle.set_backlog(marked.bytes);
        self.moves.is_freeing_space =
            marked.has_waste && (marked.is_waste_urgent || self.moves.is_freeing_space);
    }

    fn is_disk_short(&self) -> bool {
        self.has_less_free_than(SHORT_FREE_PERCENT)
    }

    /// The share is of the space that the log can use, so other files on a shared disk do not count.
    fn has_less_free_than(&self, percent: u64) -> bool {
        let free = free_bytes(&self.layout.log);
        let used = self.counters.wal_bytes.load(Ordering::Relaxed)
            + self.manifest.cold_totals().bytes
            + self.spares.len() as u64 * self.options.segment_bytes;
        self.counters.is_disk_full() || free < free.saturating_add(used) / 100 * percent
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
        } else {
            for (counter, bytes) in self
                .counters
                .moved_by_rule
                .iter()
                .zip(self.moves.running_by_rule)
            {
                Counters::add(counter, bytes);
            }
            // The time of a small round is mostly that of its syncs.
            if planned_bytes >= self.options.segment_bytes / 2 {
                self.moves.throttle.set_mover_rate(moved.bytes_per_s);
            }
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
                self.manifest.drain_segment(segment);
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

                // A long move would keep the caller from other repairs. It goes on, and the caller tries again later.
                let bytes = self.manifest.span_bytes_before(request.group, index);
                if bytes > self.moves.rules.round_bytes() {
                    let _ = request.reply.try_send(Err(ReplaceError::Moving { bytes }));
                } else {
                    self.moves.waiting.push(request);
                }
            }
        }

        if !unreached.is_empty() {
            self.move_to_cold(unreached)?;
        }
        Ok(())
    }

    /// Gives the deletions that the manifest has noted the current time.
    pub(crate) fn date_deletions(&mut self) {
        let now_ms = self.counters.now_ms();
        let active = self.active.segment.short_number();
        if self.manifest.deletions_mut().assign_period(now_ms, active) {
            // Until a checkpoint has the time, a restart would begin the deadline anew.
            self.counters.set_wants_checkpoint(true);
            self.moves.review_erasure_at = Some(Instant::now());
        }
        self.publish_oldest_deletion();
    }

    fn publish_oldest_deletion(&self) {
        let oldest = self.manifest.deletions().oldest();
        self.counters
            .set_oldest_deletion(oldest.map(|period| period.began_ms));
    }

    /// Takes the steps of the erasure that are possible now, if a thread has reported or its time has come.
    pub(super) fn advance_erasure(&mut self) -> Result<(), WalError> {
        if !take_expired(&mut self.moves.review_erasure_at) || self.counters.is_closing() {
            return Ok(());
        }

        let now_ms = self.counters.now_ms();
        loop {
            let situation = self.erasure_situation(now_ms);
            let Some(step) = self.moves.erasure.next_step(&mut self.manifest, situation) else {
                break;
            };
            if !self.take_erasure_step(step)? {
                break;
            }
        }

        let review_ms = erasure::next_review_ms(&self.manifest, now_ms);
        self.moves.review_erasure_at = review_ms.and_then(|review_ms| {
            Instant::now().checked_add(Duration::from_millis(review_ms.abs_diff(now_ms)))
        });
        Ok(())
    }

    fn erasure_situation(&self, now_ms: i64) -> Situation {
        let spares = self.spares.iter();
        Situation {
            now_ms,
            active_segment: self.active.segment.short_number(),
            active_previous_segment: self.active.previous_segment,
            spare_previous_segment: spares.filter_map(|spare| spare.previous_segment).min(),
            is_disk_full: self.counters.is_disk_full(),
            is_mover_idle: self.moves.is_idle(),
            awaits_checkpoint: self.state.checkpoints.is_pending(),
        }
    }

    /// Returns `false` if the step is not possible now.
    fn take_erasure_step(&mut self, step: Step) -> Result<bool, WalError> {
        match step {
            Step::Roll => return self.roll_segment(),
            Step::Checkpoint => self.request_checkpoint(),
            Step::Cut(cut) => {
                self.moves.is_cutting = self.moves.send_job(MoverJob::Cut(cut));
                return Ok(self.moves.is_cutting);
            }
            Step::RemoveSpares { last_segment } => {
                for spare in std::mem::take(&mut self.spares) {
                    if erasure::is_at_most(spare.previous_segment, last_segment) {
                        self.state.backlog.push_back(Job::RemoveSpare(spare.path));
                    } else {
                        self.spares.push_back(spare);
                    }
                }
                self.count_segments();
            }
            Step::SyncPool => self.state.backlog.push_back(Job::SyncPool),
        }
        Ok(true)
    }

    /// A cut that has failed is attempted again after those of the other groups.
    fn on_cut(&mut self, group: GroupUid, result: Result<(), ReplaceError>) {
        self.moves.is_cutting = false;
        match result {
            Ok(()) => self.manifest.deletions_mut().finish_group(group),
            Err(ReplaceError::Damaged(damage)) => (self.sink)(WalEvent::Damaged { group, damage }),
            Err(ReplaceError::Io(error)) => {
                Counters::add(&self.counters.failed_rounds, 1);
                (self.sink)(WalEvent::MoveFailed(error));
            }
            // A trim, a compaction or a repair has come in between.
            Err(_) => {}
        }
        self.start_round();
    }

    /// No file has bytes of the oldest period of deletions any more.
    fn on_erased(&mut self) {
        self.moves.erasure.finish_period(&mut self.manifest);
        self.counters.set_wants_checkpoint(true);
        self.publish_oldest_deletion();
    }

    /// Tells the maintenance thread how long the ballast must be.
    fn size_ballast(&self) {
        let checkpoint_bytes = checkpoint_space(self.state.checkpoints.file_bytes());
        let bytes = ballast_bytes(&self.manifest, self.options.segment_bytes, checkpoint_bytes);
        Counters::set(&self.counters.ballast_bytes, bytes);
    }

    /// Tells the mover whether to hurry, and the owner whether to slow producers.
    fn publish_backlog(&self) {
        let throttle = &self.moves.throttle;
        let is_disk_short = self.is_disk_short();
        self.counters
            .set_behind(is_disk_short || throttle.is_mover_behind());

        let limit = throttle.rate_limit(is_disk_short);
        Counters::set(&self.counters.rate_limit, limit.unwrap_or(0));
        Counters::set(&self.counters.backlog_bytes, throttle.backlog_bytes());
    }

    /// Keeps as many freed segments as the log is likely to need, while the disk has space for them.
    fn limit_spares(&mut self) {
        let mut limit = self.options.preallocated_segments + SURPLUS;
        if !self.has_less_free_than(SPARES_FREE_PERCENT) {
            limit = limit.max(self.moves.spare_demand.segments());
        }

        Counters::set(&self.counters.spare_limit, limit as u64);
        while self.spares.len() > limit {
            let spare = self.spares.pop_back().expect("there are too many");
            self.state.backlog.push_back(Job::RemoveSpare(spare.path));
        }
    }

    /// Takes a checkpoint and passes it to the maintenance thread. Everything before it in the queue is durable now, and
    /// nothing after it has been touched, so the manifest is exactly the state as of the last frame.
    pub(super) fn take_checkpoint(
        &mut self,
        states: Vec<(GroupUid, StateParts)>,
        policies: Vec<(GroupUid, MovePolicy)>,
    ) {
        for (uid, state) in states {
            self.manifest.set_state(uid, state);
        }
        for (uid, policy) in policies {
            self.manifest.set_policy(uid, policy);
        }

        if self.moves.running_bytes == 0 {
            self.manifest.forget_trimmed_offsets();
        }

        self.counters.set_wants_checkpoint(false);
        let lsn = self.next_lsn - 1;
        let deletions = self.manifest.deletions().to_stored(self.counters.now_ms());
        let states = self.manifest.states();
        let checkpoint = Checkpoint {
            lsn,
            groups: states.map(|(uid, state)| (uid, state.clone())).collect(),
            cold: self.manifest.cold_lists(),
            deletions: Some(deletions),
        };

        let file_bytes = checkpoint.file_bytes() as u64;
        let dropped_files = self.manifest.take_dropped();
        let number = self.state.checkpoints.begin(lsn, file_bytes, dropped_files);
        self.size_ballast();

        let job = CheckpointJob {
            checkpoint,
            number,
            dead: self.manifest.dead_segments(lsn),
        };
        self.state.backlog.push_back(Job::Checkpoint(job));
        self.dispatch_jobs();
        self.apply_rules();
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

        if has_asked {
            return;
        }

        let rules = &self.moves.rules;
        if self.manifest.has_reclaimable()
            || rules.has_unmarked_waste(&self.manifest, self.is_disk_short())
        {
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
        if self.manifest.deletions().oldest().is_some() {
            self.moves.review_erasure_at = Some(Instant::now());
        }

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
                let is_due = self.state.checkpoints.note_sealed_segment(sealed_bytes);
                // The rules are applied at checkpoints, and the index must not outgrow its budget until the next one.
                let is_mover_idle = self.moves.running_bytes == 0;
                if is_due || (is_mover_idle && self.moves.rules.is_index_full(&self.manifest)) {
                    self.request_checkpoint();
                }
            }
            Report::Checkpointed { lsn, number, dead } => self.on_checkpointed(lsn, number, dead),
            Report::SpareReady {
                path,
                previous_segment,
            } => {
                self.spares.push_back(Spare {
                    path,
                    previous_segment,
                });
                self.count_segments();
            }
            Report::Healed(path) => (self.sink)(WalEvent::Healed(path)),
            Report::Recycled { segment } => {
                self.manifest.forget_file(FileId::Segment(segment));
                Counters::add(&self.counters.recycled, 1);
                self.publish_free_space();
                if self.counters.rounds.load(Ordering::Relaxed) > 0 {
                    self.options.on_stage.reach(Stage::Recycled);
                }
            }
            Report::Unlinked(files) => {
                for file in files {
                    self.manifest.forget_file(file);
                }
                self.publish_free_space();
            }
            Report::PoolSynced => self.on_erased(),
            Report::Cut { group, result } => self.on_cut(group, result),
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

    /// Updates everything that follows from the set of segments: the ballast, the spares, the rate limit, and the statistics.
    pub(crate) fn count_segments(&mut self) {
        let mut unsealed = 0;
        let mut sealed = 0;
        let mut bytes = 0;
        let mut dead_bytes = 0;
        let mut spans = 0;
        for used in self.manifest.segments() {
            bytes += used.file_bytes;
            spans += used.live_spans;
            if used.sealed {
                sealed += 1;
                dead_bytes += used.dead_bytes();
            } else {
                unsealed += 1;
            }
        }

        Counters::set(&self.counters.wal_bytes, bytes);
        self.size_ballast();
        self.limit_spares();
        self.publish_backlog();
        let cold = self.manifest.cold_totals();
        Counters::set(&self.counters.cold_files, cold.files);
        Counters::set(&self.counters.cold_bytes, cold.bytes);
        Counters::set(&self.counters.dead_bytes, dead_bytes);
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
