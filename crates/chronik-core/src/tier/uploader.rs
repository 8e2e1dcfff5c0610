//! Decides what the leader of a partition does next in the bucket.
//!
//! The bucket holds a partition's log as *objects*, each an immutable copy of consecutive Raft entries. The replicated
//! manifest lists them. A *manifest entry* is either one such object, which is then called *inline*, or a *page* that
//! lists many older ones. An object that leaves the manifest waits in the manifest's *deletion queue*, because running
//! fetches may still read it.
//!
//! A partition does one thing at a time, in a cycle of three calls:
//!
//! 1. [`Uploader::next_step`] returns a [`Job`], which the caller runs against the bucket.
//! 2. [`Uploader::on_job_done`] turns the job's result into a [`Proposal`]: the control entry that changes the manifest.
//! 3. [`Uploader::on_proposal_ended`] reports that the entry is applied, or that the leadership has ended.
//!
//! Some steps, such as retention, need no job and begin with the proposal. A job is planned only while nothing else is in
//! flight, so it always sees the results of all earlier jobs in the manifest. [`JobKind`] lists the kinds of jobs.
//!
//! # Compacted topics
//!
//! A compacted topic keeps its whole log on the local disks, and its objects are only a backup. Compaction changes the
//! local log and not the objects, which would keep superseded records for ever. So the leader runs *refreshes*: a refresh
//! picks the local log's clean offset as its target, and rewrites every *stale* object, one whose own clean offset is
//! below that target, from the local log.

use chronik_fault::injected;

use super::config::{Settings, TierConfig};
use super::delay::DeletionDelay;
use super::job::{Done, Job, MAX_ORPHANS, PageEdit, Span, Sweep, Work};
use super::retention::plan_trim_offset;
use super::reupload::DamagedObjects;
use super::upkeep::{
    MAX_INLINE_OBJECTS, count_inline_objects, fill_page, find_mergeable_run, find_stale_run,
    has_stale_object, open_page,
};
use crate::catalog::{BucketState, Hold};
use crate::partition::manifest::{Change, MAX_PENDING_DELETIONS, Object, ObjectName};
use crate::partition::{Control, Log};
use crate::raft::RaftGroup;

/// What an [`Uploader`] needs to know about its replica and the node at the time of a decision.
#[derive(Clone, Copy)]
pub struct UploadContext<'a> {
    pub group: &'a RaftGroup,
    pub log: &'a Log,
    pub config: &'a TierConfig,
    pub bucket: &'a BucketState,
    pub settings: &'a Settings,
    /// The local bytes after the manifest's end, which wait for an upload.
    pub backlog_bytes: u64,
    /// The local log holds no record that is superseded by a newer one below this offset.
    pub clean_offset: i64,
    /// The offset after the replica's last cold file. Compaction reads only cold files, so every record that has caused
    /// the removal of an older one is below this offset.
    pub cold_end: i64,
    pub now_ms: i64,
    /// The time as of which records expire, or `None` while the node may not delete; see [`crate::deletion`]. Uploads
    /// and merges go on then, because they lose nothing.
    pub expire_as_of_ms: Option<i64>,
}

/// What the caller does next for a partition.
#[derive(Clone, Debug)]
pub enum Step {
    Run(Job),
    Propose(Proposal),
}

/// A control entry that must be proposed in this leader epoch or not at all.
#[derive(Clone, Debug)]
pub struct Proposal {
    pub control: Control,
    pub epoch: i32,
}

/// What a replica remembers between decisions. None of it is stored: after a restart, the waits only begin again.
#[derive(Debug, Default)]
pub struct Uploader {
    running: Option<Box<RunningJob>>,
    is_proposing: bool,
    /// When the oldest record that is not in the bucket was first seen; `None` if the bucket has all records.
    waiting_since_ms: Option<i64>,
    /// Records below this offset are uploaded at once, whatever the topic's config says.
    backup_target: i64,
    /// The term in which a backup last asked for an upload.
    backup_term: Option<u64>,
    /// The clean offset that the running refresh brings all objects to; 0 between two refreshes.
    refresh_target: i64,
    /// The earliest time for the next refresh.
    next_refresh_ms: i64,
    pending_rewrite: Option<Box<PendingRewrite>>,
    damaged: DamagedObjects,
    deletion_delay: DeletionDelay,
    /// The object whose absence from the bucket has stopped the last deletion.
    missing: Option<Box<Object>>,
    /// Whether the last decision saw [`Hold::Outdated`].
    was_outdated: bool,
    /// `None` until the first decision.
    next_sweep_ms: Option<i64>,
    /// One for each [`JobKind`], so that work which cannot succeed does not stop the rest.
    backoffs: [Backoff; JOB_KINDS.len()],
    /// The position in [`JOB_KINDS`] at which the next search for work begins. The kinds take turns, because on a busy
    /// partition an upload is always due and would starve the others.
    next_turn: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobKind {
    /// Moves manifest entries into a page, to keep the manifest small.
    FillPage,
    /// Takes the oldest objects out of a page, so that they can expire or be rewritten one by one.
    OpenPage,
    /// Deletes objects from the front of the manifest's deletion queue.
    Delete,
    /// Lists the partition's objects in the bucket, to find those that the manifest does not name.
    Sweep,
    /// Uploads the records after the manifest's end.
    Upload,
    /// Writes stale objects again from the local log.
    Rewrite,
    /// Joins small neighboring objects.
    Merge,
    /// Writes missing or damaged objects again, from any replica.
    Reupload,
    /// Finds out which records remain when tiering is switched off.
    SwitchOff,
}

/// In the order of their declaration, so that a kind's number is its position.
const JOB_KINDS: [JobKind; 9] = [
    JobKind::FillPage,
    JobKind::OpenPage,
    JobKind::Delete,
    JobKind::Sweep,
    JobKind::Upload,
    JobKind::Rewrite,
    JobKind::Merge,
    JobKind::Reupload,
    JobKind::SwitchOff,
];

/// A job that is about to start.
struct PlannedJob {
    work: Work,
    /// The manifest entries that the job's result replaces.
    replaced: Vec<Object>,
    /// For a deletion, the position in the deletion queue after the job's last object. Positions count all objects that
    /// have ever entered the queue. [`Change::Forgotten`] removes those below this one from it.
    forgotten_below: u64,
}

/// What is needed to turn the result of a job into a change of the manifest.
#[derive(Debug)]
struct RunningJob {
    kind: JobKind,
    term: u64,
    started_ms: i64,
    replaced: Vec<Object>,
    /// How clean the records were that the job copies, when it started.
    clean_offset: i64,
    /// For an upload, the last Raft entry that could be uploaded when it started.
    backlog_last_index: Option<u64>,
    /// See [`PlannedJob::forgotten_below`].
    forgotten_below: u64,
}

/// A rewrite whose objects are in the bucket, but which must not enter the manifest yet: see
/// [`Uploader::back_up_superseding_records`].
#[derive(Debug)]
struct PendingRewrite {
    change: Change,
    term: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    failures: u32,
    until_ms: i64,
}

const MAX_DELETIONS_PER_JOB: u64 = 256;
const FIRST_BACKOFF_MS: i64 = 1000;
const MAX_BACKOFF_MS: i64 = 60_000;
/// Enough to reach [`MAX_BACKOFF_MS`]. The limit keeps the shift from overflowing.
const MAX_BACKOFF_DOUBLINGS: u32 = 6;
/// While stale objects wait for their rewrite, the manifest may have this many inline objects.
const MAX_INLINE_OBJECTS_DURING_REFRESH: usize = 4 * MAX_INLINE_OBJECTS;
/// After this many failures in a row, a new page is begun instead of extending the last one.
const MAX_PAGE_EXTENSION_FAILURES: u32 = 3;

impl Uploader {
    /// Returns what the replica does next. A follower does nothing, but its timers run, so that it does not begin every
    /// wait anew when it becomes the leader.
    pub fn next_step(&mut self, context: &UploadContext<'_>) -> Option<Step> {
        self.update_timers(context);
        if context.group.is_leader() {
            self.damaged.forget_outdated(context.log);
        } else {
            self.damaged = DamagedObjects::default();
        }
        self.review_missing_object(context);
        if self.running.is_some() || self.is_proposing {
            return None;
        }

        // A sweep would take the objects that a restore is copying for orphans.
        if context.log.awaits_restore() {
            return None;
        }

        // A leader serves once it has committed an entry of its own term. Until then its log may hold changes of earlier
        // leaders that the manifest does not show yet, and a sweep would take their objects for orphans.
        let group = context.group;
        if !group.is_serving() {
            if group.is_leader() && injected!(SweepBeforeOwnCommit) {
                return self.start_job(JobKind::Sweep, context);
            }
            return None;
        }

        // Retention comes first. It moves the log start offset, which queues the objects below that for deletion.
        if let Some(offset) = plan_trim_offset(context) {
            let proposal = self.begin_proposal(Control::Trim { offset }, context);
            return Some(Step::Propose(proposal));
        }
        if let Some(proposal) = self.propose_tiered(context) {
            return Some(Step::Propose(proposal));
        }
        if let Some(proposal) = self.propose_pending_rewrite(context) {
            return Some(Step::Propose(proposal));
        }

        self.schedule_refresh(context);

        let first_turn = self.next_turn;
        for turn in first_turn..first_turn + JOB_KINDS.len() {
            let kind = JOB_KINDS[turn % JOB_KINDS.len()];
            if let Some(step) = self.start_job(kind, context) {
                return Some(step);
            }
        }
        None
    }

    /// Takes the result of the running job, and returns the control entry that records it, if one is needed now.
    pub fn on_job_done(&mut self, context: &UploadContext<'_>, done: Done) -> Option<Proposal> {
        let job = *self.running.take()?;

        // Another leader may have changed the manifest since. What the job wrote is left to a sweep.
        if !context.group.is_leader() || context.group.term() != job.term {
            return None;
        }

        // `None` means that the job has failed, or that its result cannot be used.
        let change = match (job.kind, done) {
            (_, Done::Failed) => None,
            (_, Done::OldestLocal(offset)) => return self.finish_switch_off(offset, context),
            (JobKind::Reupload, Done::Written(new)) => {
                return self.finish_reupload(&job, new, context);
            }
            (_, Done::Incomplete(object)) => {
                self.missing = Some(Box::new(object));
                None
            }
            (JobKind::Delete, Done::Deleted) => {
                self.missing = None;
                Some(Change::Forgotten {
                    below: job.forgotten_below,
                })
            }
            (JobKind::Sweep, Done::Swept(sweep)) => {
                let orphans = self.finish_sweep(sweep, context);
                if orphans.is_empty() {
                    // The sweep has succeeded, and there is nothing to record.
                    return None;
                }
                Some(Change::Orphaned(orphans))
            }
            // The result belongs to another kind of job.
            (JobKind::Delete | JobKind::Sweep, _) | (_, Done::Deleted | Done::Swept(_)) => None,
            (_, Done::Written(objects)) => self.finish_write(&job, objects, context),
        };
        let Some(change) = change else {
            self.back_off(job.kind, context);
            return None;
        };

        // Compaction may have run while the job read the local log, and dropped records in favor of later ones that are
        // not in the bucket yet. A rewrite would remove the old values from the bucket too, so it waits for that upload.
        let has_read_local_log = matches!(job.kind, JobKind::Upload | JobKind::Rewrite);
        if has_read_local_log && context.config.is_compacted {
            self.back_up_superseding_records(context);
            if job.kind == JobKind::Rewrite && !self.is_backed_up(context.log) {
                debug_assert!(self.pending_rewrite.is_none(), "one rewrite at a time");
                let term = job.term;
                self.pending_rewrite = Some(Box::new(PendingRewrite { change, term }));
                return None;
            }
        }

        self.propose_change(job.kind, change, context)
    }

    /// The proposal is applied, or this replica is no longer the leader of its epoch.
    pub fn on_proposal_ended(&mut self) {
        self.is_proposing = false;
    }

    /// Requests the upload of everything below the last stable offset, whatever the topic's config says.
    pub fn request_backup(&mut self, log: &Log) {
        self.backup_target = self.backup_target.max(log.last_stable_offset());
    }

    /// Has the leader upload at least up to `offset`, and returns whether a backup may take the manifest as it is now.
    ///
    /// The caller repeats this until then. An upload ends at the last stable offset, so it may take several requests.
    pub fn prepare_backup(&mut self, log: &Log, term: u64, offset: i64) -> bool {
        let has_reached_offset = log.backlog().start >= offset;

        // An earlier leader may have uploaded compacted records, and not yet those that superseded the dropped ones.
        let is_new_leader = self.backup_term != Some(term);
        if is_new_leader || (!has_reached_offset && self.is_backed_up(log)) {
            self.backup_term = Some(term);
            self.request_backup(log);
        }
        has_reached_offset && self.is_backed_up(log)
    }

    /// Whether the bucket has all records that a backup was requested for.
    pub fn is_backed_up(&self, log: &Log) -> bool {
        let first_missing_offset = log.backlog().start;
        first_missing_offset >= self.backup_target
    }

    /// Has a missing or damaged object or page written again. Returns whether the report is new.
    pub fn on_damaged_object(&mut self, name: ObjectName) -> bool {
        self.damaged.insert(name)
    }

    pub fn has_damaged_objects(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Returns the object for whose absence from the bucket none of the partition's objects are deleted.
    pub fn missing_object(&self) -> Option<&Object> {
        self.missing.as_deref()
    }

    /// Since when committed records have been missing from the bucket.
    pub fn waiting_since_ms(&self) -> Option<i64> {
        self.waiting_since_ms
    }

    /// The number of uploads that have failed since the last good one.
    pub fn upload_failures(&self) -> u32 {
        self.backoffs[JobKind::Upload as usize].failures
    }

    /// Starts the waits for the next upload, deletion and sweep, unless they are running.
    fn update_timers(&mut self, context: &UploadContext<'_>) {
        // The backlog counts offsets and not Raft entries. Each upload adds a control entry to the log, so an idle
        // partition would otherwise upload the entries of its own uploads for ever.
        if context.log.backlog().is_empty() {
            self.waiting_since_ms = None;
        } else if self.waiting_since_ms.is_none() {
            self.waiting_since_ms = Some(context.now_ms);
        }

        self.advance_deletion_delay(context);

        // The first sweep does not wait a whole interval, or a node that restarts daily would never sweep.
        if self.next_sweep_ms.is_none() {
            let settings = context.settings;
            let wait_ms = settings.delete_after_ms.min(settings.sweep_every_ms);
            self.next_sweep_ms = Some(context.now_ms.saturating_add(wait_ms));
        }

        // The newer state of the cluster may have deleted objects that this manifest names. A sweep finds out while the
        // replicas still have their records.
        let is_outdated = context.bucket.hold() == Some(Hold::Outdated);
        if is_outdated && !self.was_outdated {
            self.next_sweep_ms = Some(context.now_ms);
        }
        self.was_outdated = is_outdated;
    }

    /// Lets deletions be tried again at once when the missing object has been trimmed or replaced. If a page covers its
    /// offsets, only the next attempt can tell.
    fn review_missing_object(&mut self, context: &UploadContext<'_>) {
        let Some(missing) = &self.missing else {
            return;
        };

        let entries = context.log.manifest().entries_from(missing.first_offset());
        let is_in_manifest = entries
            .first()
            .is_some_and(|entry| entry.name == missing.name || entry.is_page());
        let has_expired = missing.next_offset <= context.log.start_offset();
        if !is_in_manifest || has_expired || !context.group.is_leader() {
            self.missing = None;
            self.backoffs[JobKind::Delete as usize] = Backoff::default();
        }
    }

    /// Returns how many objects at the front of the deletion queue have waited long enough to be deleted.
    fn advance_deletion_delay(&mut self, context: &UploadContext<'_>) -> u64 {
        // A wait that began or ended by a wrong clock would be too short.
        if context.expire_as_of_ms.is_none() {
            return 0;
        }

        let manifest = context.log.manifest();
        let total = manifest.total_deletions();
        let delay_ms = context.settings.delete_after_ms;
        let delay = &mut self.deletion_delay;
        let deletable_below = delay.deletable_below(total, delay_ms, context.now_ms);

        // The delay counts all objects that have ever entered the queue, including those that have left it since.
        let already_deleted = manifest.forgotten();
        deletable_below.min(total).saturating_sub(already_deleted)
    }

    /// Proposes the rewrite that was waiting, once the bucket has the records that it waited for.
    fn propose_pending_rewrite(&mut self, context: &UploadContext<'_>) -> Option<Proposal> {
        // Another leader may have swept the new objects in the meantime.
        if self.pending_rewrite.as_ref()?.term != context.group.term() {
            self.pending_rewrite = None;
            return None;
        }
        if !self.is_backed_up(context.log) {
            return None;
        }

        let rewrite = self.pending_rewrite.take()?;
        self.propose_change(JobKind::Rewrite, rewrite.change, context)
    }

    /// Ends the running refresh when no object is stale, and begins the next one when the local log has become cleaner.
    fn schedule_refresh(&mut self, context: &UploadContext<'_>) {
        // Objects can be rewritten only from a replica that has all records on its disk.
        let has_whole_log = !context.log.starts_in_bucket();
        let local_clean_offset = if context.config.is_compacted && has_whole_log {
            context.clean_offset
        } else {
            0
        };

        // This is `i64::MAX` for an empty manifest, which therefore needs no refresh.
        let remote_clean_offset = context.log.manifest().clean_offset_of_entries();

        // A rewrite cannot make an object cleaner than the local log is.
        self.refresh_target = self.refresh_target.min(local_clean_offset);
        if self.refresh_target > 0 && self.refresh_target <= remote_clean_offset {
            let pause_ms = context.settings.upload_after_ms;
            self.refresh_target = 0;
            self.next_refresh_ms = context.now_ms.saturating_add(pause_ms);
        }

        let is_due = self.refresh_target == 0 && context.now_ms >= self.next_refresh_ms;
        if is_due && remote_clean_offset < local_clean_offset {
            self.refresh_target = local_clean_offset;
            self.back_up_superseding_records(context);
        }
    }

    /// Requests the upload of every record that compaction may have used to drop an older one.
    ///
    /// Compaction drops a record when a later one has the same key. The later records must be uploaded before an object
    /// is replaced with its compacted form; otherwise a restore would have no value for that key.
    fn back_up_superseding_records(&mut self, context: &UploadContext<'_>) {
        // A log that has no cold file at the moment has a `cold_end` of 0, although it may have been compacted.
        let compacted_end = context.cold_end.max(context.clean_offset);
        let target = compacted_end.min(context.log.last_stable_offset());
        self.backup_target = self.backup_target.max(target);
    }

    /// Starts a job of this kind, unless there is no such work or the kind is backing off after a failure.
    fn start_job(&mut self, kind: JobKind, context: &UploadContext<'_>) -> Option<Step> {
        debug_assert!(
            self.running.is_none() && !self.is_proposing,
            "a partition has one job or proposal at a time"
        );
        if context.now_ms < self.backoffs[kind as usize].until_ms {
            return None;
        }

        let planned = match kind {
            JobKind::FillPage => self.plan_fill_page(context)?,
            JobKind::OpenPage => self.plan_open_page(context)?,
            JobKind::Delete => self.plan_deletion(context)?,
            JobKind::Sweep => self.plan_sweep(context)?,
            JobKind::Upload => self.plan_upload(context)?,
            JobKind::Rewrite => self.plan_rewrite(context)?,
            JobKind::Merge => self.plan_merge(context)?,
            JobKind::Reupload => self.plan_reupload(context)?,
            JobKind::SwitchOff => plan_switch_off(context)?,
        };

        // A merge copies objects, so its result is as clean as the least clean of them. Other jobs copy the local log.
        let clean_offset = match &planned.work {
            Work::Merge(objects) => {
                let lowest = objects.iter().map(|object| object.clean_offset).min();
                lowest.unwrap_or(context.clean_offset)
            }
            _ => context.clean_offset,
        };
        let backlog_last_index = match &planned.work {
            Work::Upload(span) => Some(span.last_index),
            _ => None,
        };

        let term = context.group.term();
        self.next_turn = kind as usize + 1;
        self.running = Some(Box::new(RunningJob {
            kind,
            term,
            started_ms: context.now_ms,
            replaced: planned.replaced,
            clean_offset,
            backlog_last_index,
            forgotten_below: planned.forgotten_below,
        }));
        Some(Step::Run(Job {
            term,
            work: planned.work,
        }))
    }

    fn plan_fill_page(&self, context: &UploadContext<'_>) -> Option<PlannedJob> {
        let entries = context.log.manifest().entries();

        // Stale objects were taken out of a page to be rewritten, and must not go straight back. If the rewrites keep
        // failing, the size of the manifest matters more.
        if has_stale_object(entries, self.refresh_target)
            && count_inline_objects(entries) <= MAX_INLINE_OBJECTS_DURING_REFRESH
        {
            return None;
        }

        // Extending a page downloads it first, so a damaged page would make every attempt fail.
        let failures = self.backoffs[JobKind::FillPage as usize].failures;
        let may_extend = failures < MAX_PAGE_EXTENSION_FAILURES;
        fill_page(entries, may_extend).map(PlannedJob::edit_page)
    }

    fn plan_open_page(&self, context: &UploadContext<'_>) -> Option<PlannedJob> {
        let entries = context.log.manifest().entries();

        // Retention removes whole entries, so the oldest objects must not be inside a page.
        let oldest = entries.first()?;
        if oldest.is_page() {
            return Some(PlannedJob::edit_page(open_page(*oldest)));
        }

        // A refresh first rewrites the stale objects outside the pages, and then opens the next stale page.
        if has_stale_object(entries, self.refresh_target) {
            return None;
        }
        let stale_page = entries
            .iter()
            .find(|entry| entry.clean_offset < self.refresh_target)?;
        debug_assert!(stale_page.is_page(), "no other entry is stale");
        Some(PlannedJob::edit_page(open_page(*stale_page)))
    }

    /// Plans the deletion of the objects at the front of the deletion queue that have waited long enough.
    fn plan_deletion(&mut self, context: &UploadContext<'_>) -> Option<PlannedJob> {
        let deletable = self.advance_deletion_delay(context);
        let count = deletable.min(MAX_DELETIONS_PER_JOB);
        let are_deletions_on_hold = context.bucket.hold().is_some();
        if count == 0 || are_deletions_on_hold {
            return None;
        }

        let manifest = context.log.manifest();
        let deletions = manifest.pending_deletion()[..count as usize].to_vec();
        Some(PlannedJob {
            work: Work::Delete(deletions),
            replaced: Vec::new(),
            forgotten_below: manifest.forgotten() + count,
        })
    }

    fn plan_sweep(&self, context: &UploadContext<'_>) -> Option<PlannedJob> {
        let manifest = context.log.manifest();
        let is_due = self.next_sweep_ms? <= context.now_ms;

        // The tail of a frozen log is in no manifest, and may be all that the partition has ever uploaded.
        let may_have_tails = context.log.needs_cut() && context.bucket.has_begun_backup();
        let uses_bucket = context.config.uploads || !manifest.is_unused() || may_have_tails;
        let may_delete = context.expire_as_of_ms.is_some();
        if !is_due || !uses_bucket || !may_delete {
            return None;
        }

        // The objects of a pending rewrite are not in the manifest yet, and would be taken for orphans.
        if self.pending_rewrite.is_some() {
            return None;
        }

        // The deletion queue must have room for all orphans that the sweep may find.
        if manifest.pending_deletion().len() + MAX_ORPHANS > MAX_PENDING_DELETIONS {
            return None;
        }

        let sweep = Sweep::new(manifest, context.group.term());
        Some(PlannedJob::new(Work::Sweep(sweep), Vec::new()))
    }

    fn plan_upload(&self, context: &UploadContext<'_>) -> Option<PlannedJob> {
        let waited_ms = context.now_ms.saturating_sub(self.waiting_since_ms?);
        let is_due = context.backlog_bytes >= context.settings.object_bytes
            || waited_ms >= context.settings.upload_after_ms;
        let is_wanted = (context.config.uploads && is_due) || !self.is_backed_up(context.log);
        if !is_wanted {
            return None;
        }

        // An object never changes, so it holds only committed entries, and none of a transaction that is still open.
        // `trimmable` is Raft's applied index.
        let group = context.group;
        let last_index = if injected!(UploadAboveCommit) {
            group.last_index()
        } else {
            group.trimmable().min(context.log.last_stable_index())
        };

        // Retention may have trimmed the local log beyond the manifest's end.
        let uploaded = context.log.manifest().end();
        let local_start = context.log.first_entry_offset();
        let span = Span {
            first_index: uploaded.index.max(group.trim().index) + 1,
            last_index,
            first_offset: uploaded.offset.max(local_start),
        };
        if span.first_index > span.last_index {
            return None;
        }
        Some(PlannedJob::new(Work::Upload(span), Vec::new()))
    }

    /// Plans to write the next stale objects again.
    fn plan_rewrite(&self, context: &UploadContext<'_>) -> Option<PlannedJob> {
        if self.pending_rewrite.is_some() {
            return None;
        }

        let log = context.log;
        let entries = log.manifest().entries();
        let local_start = log.local_start(context.group.trim());
        let replaced = find_stale_run(entries, self.refresh_target, context.settings.object_bytes)?;

        // The first object may begin with records that retention has deleted since.
        let first = replaced.first()?;
        let span = Span {
            first_index: first.first_index.max(local_start.index),
            last_index: replaced.last()?.last_index,
            first_offset: first.first_offset().max(local_start.offset),
        };
        Some(PlannedJob::new(Work::Rewrite(span), replaced.to_vec()))
    }

    fn plan_reupload(&mut self, context: &UploadContext<'_>) -> Option<PlannedJob> {
        if self.pending_rewrite.is_some() {
            return None;
        }

        let reupload = self.damaged.begin_repair(context.log)?;
        let replaced = vec![reupload.entry];
        Some(PlannedJob::new(Work::Reupload(reupload), replaced))
    }

    fn finish_reupload(
        &mut self,
        job: &RunningJob,
        new: Vec<Object>,
        context: &UploadContext<'_>,
    ) -> Option<Proposal> {
        // If nothing was written, the objects are lost, which the job has reported. That must not delay the repair of others.
        self.damaged.end_repair();
        self.backoffs[JobKind::Reupload as usize] = Backoff::default();
        let is_page = new.first()?.is_page();

        // A sweep finds what is left of the damaged objects in a page.
        let old = job.replaced.iter().map(|object| object.name).collect();
        let change = if is_page {
            Change::Paged { old, new }
        } else {
            Change::Replaced { old, new }
        };

        // The replica that supplied the records may have dropped some in favor of any stable later one. The change waits
        // for the upload of those, as a rewrite does.
        if context.config.is_compacted {
            self.backup_target = self.backup_target.max(context.log.last_stable_offset());
            if !self.is_backed_up(context.log) {
                let term = job.term;
                self.pending_rewrite = Some(Box::new(PendingRewrite { change, term }));
                return None;
            }
        }
        self.propose_change(JobKind::Reupload, change, context)
    }

    /// Records in the manifest that replicas may drop what the bucket has.
    fn propose_tiered(&mut self, context: &UploadContext<'_>) -> Option<Proposal> {
        let config = context.config;
        let manifest = context.log.manifest();
        let keeps_less_locally =
            config.trims_locally() && config.local_retention != config.retention;
        if !keeps_less_locally || manifest.is_tiered() || manifest.entries().is_empty() {
            return None;
        }
        self.propose_change(JobKind::SwitchOff, Change::Tiered(true), context)
    }

    /// Gives up the records that no replica has. The replicas that lack some of the others then backfill them.
    fn finish_switch_off(
        &mut self,
        oldest_local: i64,
        context: &UploadContext<'_>,
    ) -> Option<Proposal> {
        // Tiering may have been switched on again during the job.
        plan_switch_off(context)?;
        self.backoffs[JobKind::SwitchOff as usize] = Backoff::default();

        let log = context.log;
        let start_offset = oldest_local
            .min(log.first_entry_offset())
            .max(log.start_offset())
            .min(log.high_watermark());
        let change = Box::new(Change::Tiered(false));
        Some(self.begin_proposal(
            Control::Manifest {
                start_offset,
                change,
            },
            context,
        ))
    }

    fn plan_merge(&self, context: &UploadContext<'_>) -> Option<PlannedJob> {
        // A merge might replace the objects that the pending rewrite is going to replace.
        if self.pending_rewrite.is_some() {
            return None;
        }

        // Merging is optional, so it leaves half of the deletion queue to retention and rewrites.
        let manifest = context.log.manifest();
        if manifest.pending_deletion().len() > MAX_PENDING_DELETIONS / 2 {
            return None;
        }

        let retention = context.config.retention;
        let run = find_mergeable_run(manifest.entries(), context.settings, retention)?;
        Some(PlannedJob::new(Work::Merge(run.to_vec()), run.to_vec()))
    }

    /// Schedules the next sweep, and returns the orphans that this one found.
    fn finish_sweep(&mut self, sweep: Sweep, context: &UploadContext<'_>) -> Vec<ObjectName> {
        // During a hold, objects that this manifest does not name may belong to a newer one. The sweep has then only
        // looked for missing objects.
        let orphans = if context.bucket.hold().is_some() {
            Vec::new()
        } else {
            sweep.into_orphans()
        };
        self.backoffs[JobKind::Sweep as usize] = Backoff::default();

        // A sweep that reached its limit has left orphans behind, so the next one stays due.
        if orphans.len() < MAX_ORPHANS {
            let interval_ms = context.settings.sweep_every_ms;
            self.next_sweep_ms = Some(context.now_ms.saturating_add(interval_ms));
        }
        orphans
    }

    /// Returns the change that adds the objects which a job has written, or `None` if they must not be used.
    fn finish_write(
        &mut self,
        job: &RunningJob,
        mut new: Vec<Object>,
        context: &UploadContext<'_>,
    ) -> Option<Change> {
        let old = job.replaced.iter().map(|object| object.name).collect();
        if matches!(job.kind, JobKind::FillPage | JobKind::OpenPage) {
            return Some(Change::Paged { old, new });
        }

        // An object without records, only with control entries, has no offsets by which the manifest could list it. It is
        // left to a sweep.
        new.retain(|object| object.first_offset() < object.next_offset);

        // An object holds no record below its first offset, so it is clean at least up to there.
        for object in &mut new {
            object.clean_offset = job.clean_offset.max(object.first_offset());
        }
        if job.kind != JobKind::Upload {
            return Some(Change::Replaced { old, new });
        }

        // Compaction keeps a tombstone as long as an object in the manifest may hold the value that it deletes. During the
        // first upload the manifest is empty, so nothing holds compaction back. This object may then have a value whose
        // tombstone is gone, and a restore would bring the deleted key back. So the upload is repeated.
        let was_compacted_meanwhile = context.clean_offset != job.clean_offset;
        if context.log.manifest().entries().is_empty() && was_compacted_meanwhile {
            return None;
        }

        // If the object holds the whole backlog of the job's start, the records that still wait have arrived since, and
        // their wait counts from then. Otherwise old records are left, and the next upload stays due.
        let object = *new.first()?;
        if job.backlog_last_index == Some(object.last_index) {
            self.waiting_since_ms = Some(job.started_ms);
        }
        Some(Change::Uploaded(object))
    }

    /// Pauses a kind of job after a failure. The pause doubles with every failure in a row.
    fn back_off(&mut self, kind: JobKind, context: &UploadContext<'_>) {
        let backoff = &mut self.backoffs[kind as usize];
        let doublings = backoff.failures.min(MAX_BACKOFF_DOUBLINGS);
        let pause_ms = (FIRST_BACKOFF_MS << doublings).min(MAX_BACKOFF_MS);
        backoff.failures = backoff.failures.saturating_add(1);
        backoff.until_ms = context.now_ms.saturating_add(pause_ms);
    }

    /// Proposes a change. One that no longer fits the manifest, usually because retention has removed its offsets during
    /// the job, counts as a failure of the job.
    fn propose_change(
        &mut self,
        kind: JobKind,
        change: Change,
        context: &UploadContext<'_>,
    ) -> Option<Proposal> {
        let log = context.log;
        let manifest = log.manifest();

        // Every change carries a log start offset. Normally that is the current one, because the local log begins at or
        // before the manifest's end. But on a full disk a replica applies retention by itself, and an upload of the trimmed
        // records that was proposed at that time may never commit. The records from the manifest's end to the local start
        // are then neither in the bucket nor on this disk, so the log has to start after them.
        let local_start = log.first_entry_offset();
        let start_offset = if local_start > manifest.end().offset {
            log.start_offset().max(local_start)
        } else {
            log.start_offset()
        };
        if !manifest.accepts(start_offset, &change) {
            self.back_off(kind, context);
            return None;
        }

        self.backoffs[kind as usize] = Backoff::default();

        // As in Kafka, the log start offset never passes the high watermark.
        let control = Control::Manifest {
            start_offset: start_offset.min(log.high_watermark()),
            change: Box::new(change),
        };
        Some(self.begin_proposal(control, context))
    }

    fn begin_proposal(&mut self, control: Control, context: &UploadContext<'_>) -> Proposal {
        debug_assert!(context.group.is_leader(), "only a leader proposes");
        debug_assert!(
            self.running.is_none() && !self.is_proposing,
            "a partition has one job or proposal at a time"
        );

        self.is_proposing = true;
        let epoch = i32::try_from(context.group.term()).expect("a term fits the epochs of Kafka");
        Proposal { control, epoch }
    }
}

fn plan_switch_off(context: &UploadContext<'_>) -> Option<PlannedJob> {
    let is_switched_off = context.config.drops_remote && context.log.manifest().is_tiered();
    if !is_switched_off || context.expire_as_of_ms.is_none() {
        return None;
    }

    let start_offset = context.log.start_offset();
    Some(PlannedJob::new(
        Work::FindOldestLocal { start_offset },
        Vec::new(),
    ))
}

impl PlannedJob {
    fn new(work: Work, replaced: Vec<Object>) -> PlannedJob {
        PlannedJob {
            work,
            replaced,
            forgotten_below: 0,
        }
    }

    fn edit_page(edit: PageEdit) -> PlannedJob {
        let replaced = edit.source.iter().chain(&edit.added).copied().collect();
        PlannedJob::new(Work::Page(edit), replaced)
    }
}
