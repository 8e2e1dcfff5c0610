//! The decisions of a partition's leader about the bucket: one job or proposal at a time.

use chronik_fault::Fault;

use super::config::{Settings, TierConfig};
use super::delay::DeletionDelay;
use super::job::{Done, Job, MAX_ORPHANS, PageEdit, Span, Sweep, Work};
use super::retention::trim_offset;
use super::upkeep::{MAX_INLINE, count_inline, fill_page, find_mergeable, find_stale, open_page};
use crate::catalog::BucketState;
use crate::partition::manifest::{
    Change, MAX_PENDING_DELETIONS, Object, ObjectName, PendingDeletion,
};
use crate::partition::{Control, Log};
use crate::raft::RaftGroup;

/// A replica and its surroundings at the time of a decision.
#[derive(Clone, Copy)]
pub struct UploadContext<'a> {
    pub group: &'a RaftGroup,
    pub log: &'a Log,
    pub config: &'a TierConfig,
    pub bucket: &'a BucketState,
    pub settings: &'a Settings,
    /// Local bytes after the manifest's end.
    pub backlog_bytes: u64,
    /// The clean offset of the local log.
    pub clean_offset: i64,
    /// The offset after the cold files. No record was compacted away because of a later one than these.
    pub cold_end: i64,
    /// When the capture of this node's newest snapshot in the bucket began.
    pub snapshot_ms: i64,
    pub now_ms: i64,
}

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

/// What a replica remembers between decisions. It is not stored: a restart only begins the waits again.
#[derive(Debug, Default)]
pub struct Uploader {
    running: Option<Box<Running>>,
    is_proposing: bool,
    /// No record of the backlog was seen before this time.
    waiting_since_ms: Option<i64>,
    /// Records below this offset are uploaded at once.
    backup_to: i64,
    /// The clean offset to which the objects are being rewritten; 0 between two such rounds.
    refresh_to: i64,
    refresh_at_ms: i64,
    /// A replacement and its term. It lacks superseded records, so it waits until the bucket has their successors.
    held: Option<Box<(Change, u64)>>,
    damaged: Option<ObjectName>,
    delay: DeletionDelay,
    sweep_at_ms: Option<i64>,
    /// One for each [`Kind`], so that work which cannot succeed does not stop the rest.
    backoffs: [Backoff; KINDS.len()],
    /// The kinds take turns, because on a busy partition an upload is always due.
    next_turn: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    FillPage,
    OpenPage,
    Delete,
    Sweep,
    Upload,
    Rewrite,
    Merge,
}

const KINDS: [Kind; 7] = [
    Kind::FillPage,
    Kind::OpenPage,
    Kind::Delete,
    Kind::Sweep,
    Kind::Upload,
    Kind::Rewrite,
    Kind::Merge,
];

#[derive(Debug)]
struct Running {
    kind: Kind,
    term: u64,
    started_ms: i64,
    /// The entries that its result replaces.
    old: Vec<Object>,
    clean_offset: i64,
    /// Of an upload the last index, of a deletion the number of objects that are forgotten after it.
    end: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    failures: u32,
    until_ms: i64,
}

/// The work of a job, and its [`Running::old`].
type Planned = Option<(Work, Vec<Object>)>;

const MAX_DELETED: u64 = 256;
const FIRST_BACKOFF_MS: i64 = 1000;
const MAX_BACKOFF_MS: i64 = 60_000;

impl Uploader {
    /// Returns what the replica does next. A follower only notes how long things have waited.
    pub fn next_step(&mut self, view: &UploadContext<'_>) -> Option<Step> {
        self.observe(view);
        if self.running.is_some() || self.is_proposing {
            return None;
        }
        let group = view.group;

        // Before that, the log may hold entries of earlier leaders that the manifest does not show yet.
        if !group.is_serving() {
            let sweeps = group.is_leader() && group.planted().is(Fault::SweepBeforeOwnCommit);
            return sweeps.then(|| self.start(Kind::Sweep, view)).flatten();
        }
        if let Some(offset) = trim_offset(view) {
            return Some(Step::Propose(self.propose(Control::Trim { offset }, view)));
        }

        self.held.take_if(|held| held.1 != group.term());
        if self.is_backed_up(view.log)
            && let Some(held) = self.held.take()
            && let Some(proposal) = self.propose_change(Kind::Rewrite, held.0, view)
        {
            return Some(Step::Propose(proposal));
        }

        self.schedule_refresh(view);
        let turns = KINDS.into_iter().cycle().skip(self.next_turn);
        turns
            .take(KINDS.len())
            .find_map(|kind| self.start(kind, view))
    }

    /// Takes the result of the job; returns the entry that records it.
    pub fn on_job_done(&mut self, view: &UploadContext<'_>, done: Done) -> Option<Proposal> {
        let job = *self.running.take()?;
        if !view.group.is_leader() || view.group.term() != job.term {
            return None;
        }

        let change = match (job.kind, done) {
            (Kind::Delete, Done::Deleted) => Some(Change::Forgotten { below: job.end }),
            (Kind::Sweep, Done::Swept(sweep)) => Some(self.on_swept(sweep, view)?),
            (Kind::Delete | Kind::Sweep, _) => None,
            (_, Done::Written(objects)) => self.on_written(&job, objects, view),
            _ => None,
        };

        let Some(change) = change else {
            self.on_failure(job.kind, view);
            return None;
        };

        if matches!(job.kind, Kind::Upload | Kind::Rewrite) && view.config.is_compacted {
            self.back_up_cold_files(view);
            if job.kind == Kind::Rewrite && !self.is_backed_up(view.log) {
                self.held = Some(Box::new((change, job.term)));
                return None;
            }
        }

        self.propose_change(job.kind, change, view)
    }

    /// The proposal is applied, or this replica is no longer the leader of its epoch.
    pub fn on_proposal_ended(&mut self) {
        self.is_proposing = false;
    }

    /// Has everything below the last stable offset uploaded, whatever the topic's config.
    pub fn request_backup(&mut self, log: &Log) {
        self.backup_to = self.backup_to.max(log.last_stable_offset());
    }

    pub fn is_backed_up(&self, log: &Log) -> bool {
        log.backlog().start >= self.backup_to
    }

    /// An object is missing or damaged. It is written again if it is outside the pages and its entries are still local.
    pub fn on_damaged_object(&mut self, name: ObjectName) {
        self.damaged = Some(name);
    }

    /// Whether deletions wait only for a newer snapshot of this node in the bucket.
    pub fn wants_snapshot(&self, view: &UploadContext<'_>) -> bool {
        let delay_ms = view.settings.delete_after_ms;
        view.group.is_serving()
            && !view.log.manifest().pending_deletion().is_empty()
            && self
                .delay
                .wants_snapshot(delay_ms, view.snapshot_ms, view.now_ms)
    }

    /// Since when committed records have been missing from the bucket.
    pub fn waiting_since_ms(&self) -> Option<i64> {
        self.waiting_since_ms
    }

    /// The number of uploads that have failed since the last good one.
    pub fn upload_failures(&self) -> u32 {
        self.backoffs[Kind::Upload as usize].failures
    }

    fn observe(&mut self, view: &UploadContext<'_>) {
        // Offsets decide, not entries: an idle partition would upload the entries of its own uploads for ever.
        self.waiting_since_ms = if view.log.backlog().is_empty() {
            None
        } else {
            self.waiting_since_ms.or(Some(view.now_ms))
        };
        self.count_ripe(view);

        // Not after a whole interval, or a node that restarts daily would never sweep.
        let first_ms = view
            .settings
            .delete_after_ms
            .min(view.settings.sweep_every_ms);
        self.sweep_at_ms
            .get_or_insert(view.now_ms.saturating_add(first_ms));
    }

    /// Returns how many of the pending objects may be deleted.
    fn count_ripe(&mut self, view: &UploadContext<'_>) -> u64 {
        let manifest = view.log.manifest();
        let delay_ms = view.settings.delete_after_ms;
        let snapshot_ms = if view.group.planted().is(Fault::DeletedBeforeSnapshot) {
            i64::MAX
        } else {
            view.snapshot_ms
        };
        let total = manifest.total_deletions();
        let ripe = self
            .delay
            .deletable_below(total, delay_ms, snapshot_ms, view.now_ms);
        ripe.min(total).saturating_sub(manifest.forgotten())
    }

    /// Begins and ends the rounds in which the objects of a compacted log are replaced with what its passes have left.
    fn schedule_refresh(&mut self, view: &UploadContext<'_>) {
        let is_whole = view.log.first_entry_offset() <= view.log.start_offset();
        let local = if view.config.is_compacted && is_whole {
            view.clean_offset
        } else {
            0
        };
        let remote = view.log.manifest().clean_offset_of_entries();
        self.refresh_to = self.refresh_to.min(local);
        if (1..=remote).contains(&self.refresh_to) {
            self.refresh_to = 0;
            self.refresh_at_ms = view.now_ms.saturating_add(view.settings.upload_after_ms);
        }

        if self.refresh_to == 0 && remote < local && view.now_ms >= self.refresh_at_ms {
            self.refresh_to = local;
            self.back_up_cold_files(view);
        }
    }

    /// The bucket must have every record that has superseded one of those that it lacks.
    fn back_up_cold_files(&mut self, view: &UploadContext<'_>) {
        let end = view.cold_end.max(view.clean_offset);
        self.backup_to = self.backup_to.max(end.min(view.log.last_stable_offset()));
    }

    fn start(&mut self, kind: Kind, view: &UploadContext<'_>) -> Option<Step> {
        if view.now_ms < self.backoffs[kind as usize].until_ms {
            return None;
        }

        let mut end = 0;
        let (work, old) = match kind {
            Kind::FillPage => self.plan_fill_page(view)?,
            Kind::OpenPage => self.plan_open_page(view)?,
            Kind::Delete => {
                let count = self.count_ripe(view).min(MAX_DELETED);
                end = view.log.manifest().forgotten() + count;
                (Work::Delete(plan_deletion(view, count)?), Vec::new())
            }
            Kind::Sweep => (Work::Sweep(self.plan_sweep(view)?), Vec::new()),
            Kind::Upload => {
                let span = self.plan_upload(view)?;
                end = span.last_index;
                (Work::Upload(span), Vec::new())
            }
            Kind::Rewrite => self.plan_rewrite(view)?,
            Kind::Merge => self.plan_merge(view)?,
        };

        self.next_turn = kind as usize + 1;
        let origin = view.bucket.origin();
        let term = view.group.term();
        let merged = old.iter().map(|object| object.clean_offset).min();
        self.running = Some(Box::new(Running {
            kind,
            term,
            started_ms: view.now_ms,
            old,
            clean_offset: merged
                .filter(|_| kind == Kind::Merge)
                .unwrap_or(view.clean_offset),
            end,
        }));
        Some(Step::Run(Job { origin, term, work }))
    }

    fn plan_fill_page(&self, view: &UploadContext<'_>) -> Planned {
        let entries = view.log.manifest().entries();
        // Objects that were taken out of a page to be rewritten must not go straight back.
        if find_stale(entries, self.refresh_to, 0).is_some()
            && count_inline(entries) <= 4 * MAX_INLINE
        {
            return None;
        }
        // The page to extend may be the cause of the failures.
        let may_extend = self.backoffs[Kind::FillPage as usize].failures < 3;
        fill_page(entries, may_extend).map(page_work)
    }

    /// Retention needs the oldest objects, and a refresh the stale ones.
    fn plan_open_page(&self, view: &UploadContext<'_>) -> Planned {
        let entries = view.log.manifest().entries();
        let is_stale = |entry: &&Object| entry.clean_offset < self.refresh_to;
        let page = match entries.first()? {
            first if first.is_page() => first,
            _ if find_stale(entries, self.refresh_to, 0).is_some() => return None,
            _ => entries.iter().find(is_stale)?,
        };
        Some(page_work(open_page(*page)))
    }

    fn plan_sweep(&self, view: &UploadContext<'_>) -> Option<Sweep> {
        let manifest = view.log.manifest();
        let is_due = self.sweep_at_ms.is_some_and(|at_ms| at_ms <= view.now_ms)
            && (view.config.uploads || !manifest.is_unused())
            && self.held.is_none()
            && view.bucket.hold().is_none()
            && manifest.pending_deletion().len() + MAX_ORPHANS <= MAX_PENDING_DELETIONS;
        let origins = (0..=view.bucket.origin()).filter(|origin| owns(view, *origin));
        is_due.then(|| Sweep::new(manifest, origins.collect(), view.group.term()))
    }

    fn plan_upload(&self, view: &UploadContext<'_>) -> Option<Span> {
        let group = view.group;
        let end = view.log.manifest().end();
        let waited_ms = view.now_ms.saturating_sub(self.waiting_since_ms?);
        let is_due = view.backlog_bytes >= view.settings.object_bytes
            || waited_ms >= view.settings.upload_after_ms;
        let is_wanted = (view.config.uploads && is_due) || !self.is_backed_up(view.log);
        let span = Span {
            first_index: end.index.max(group.trim().index) + 1,
            last_index: if group.planted().is(Fault::UploadAboveCommit) {
                group.last_index()
            } else {
                group.trimmable().min(view.log.last_stable_index())
            },
            first_offset: end.offset.max(view.log.first_entry_offset()),
        };
        (is_wanted && span.first_index <= span.last_index).then_some(span)
    }

    fn plan_rewrite(&self, view: &UploadContext<'_>) -> Planned {
        if self.held.is_some() {
            return None;
        }

        let entries = view.log.manifest().entries();
        let local_start = view.log.first_entry_offset();
        let is_damaged = |entry: &&Object| {
            let is_local = local_start <= entry.first_offset().max(view.log.start_offset());
            Some(entry.name) == self.damaged && !entry.is_page() && is_local
        };
        let old = match entries.iter().find(is_damaged) {
            Some(entry) => std::slice::from_ref(entry),
            None => find_stale(entries, self.refresh_to, view.settings.object_bytes)?,
        };
        let first = old.first()?;
        let last = old.last()?;
        let span = Span {
            first_index: first.first_index.max(view.group.trim().index + 1),
            last_index: last.last_index,
            first_offset: first.first_offset().max(local_start),
        };
        Some((Work::Rewrite(span), old.to_vec()))
    }

    fn plan_merge(&self, view: &UploadContext<'_>) -> Planned {
        let manifest = view.log.manifest();
        if self.held.is_some() || manifest.pending_deletion().len() > MAX_PENDING_DELETIONS / 2 {
            return None;
        }
        let old = find_mergeable(manifest.entries(), view.settings, view.config.retention)?;
        Some((Work::Merge(old.to_vec()), old.to_vec()))
    }

    /// Returns none if there is no orphan.
    fn on_swept(&mut self, sweep: Sweep, view: &UploadContext<'_>) -> Option<Change> {
        let orphans = sweep.into_orphans();
        self.backoffs[Kind::Sweep as usize] = Backoff::default();
        if orphans.len() < MAX_ORPHANS {
            self.sweep_at_ms = Some(view.now_ms.saturating_add(view.settings.sweep_every_ms));
        }
        (!orphans.is_empty()).then_some(Change::Orphaned(orphans))
    }

    fn on_written(
        &mut self,
        job: &Running,
        mut new: Vec<Object>,
        view: &UploadContext<'_>,
    ) -> Option<Change> {
        let old = job.old.iter().map(|object| object.name).collect();
        if matches!(job.kind, Kind::FillPage | Kind::OpenPage) {
            return Some(Change::Paged { old, new });
        }

        // An object of control entries alone is left to the sweep.
        new.retain(|object| object.first_offset() < object.next_offset);
        for object in &mut new {
            object.clean_offset = job.clean_offset.max(object.first_offset());
        }

        if job.kind != Kind::Upload {
            return Some(Change::Replaced { old, new });
        }

        // An empty manifest holds back no tombstone, so one that this object needs may have been removed meanwhile.
        if view.log.manifest().entries().is_empty() && view.clean_offset != job.clean_offset {
            return None;
        }

        let object = *new.first()?;
        if object.last_index == job.end {
            self.waiting_since_ms = Some(job.started_ms);
        }
        Some(Change::Uploaded(object))
    }

    fn on_failure(&mut self, kind: Kind, view: &UploadContext<'_>) {
        let backoff = &mut self.backoffs[kind as usize];
        let pause_ms = (FIRST_BACKOFF_MS << backoff.failures.min(6)).min(MAX_BACKOFF_MS);
        backoff.failures = backoff.failures.saturating_add(1);
        backoff.until_ms = view.now_ms.saturating_add(pause_ms);
    }

    /// A change that does not fit, usually because retention has overtaken it, counts as a failure.
    fn propose_change(
        &mut self,
        kind: Kind,
        change: Change,
        view: &UploadContext<'_>,
    ) -> Option<Proposal> {
        let log = view.log;
        let manifest = view.log.manifest();
        // A full disk has applied the topic's retention beyond an upload that was then never committed.
        let start_offset = if log.first_entry_offset() > manifest.end().offset {
            log.start_offset().max(log.first_entry_offset())
        } else {
            log.start_offset()
        };
        if !manifest.accepts(start_offset, &change) {
            self.on_failure(kind, view);
            return None;
        }

        self.backoffs[kind as usize] = Backoff::default();
        let control = Control::Manifest {
            start_offset: start_offset.min(log.high_watermark()),
            change: Box::new(change),
        };
        Some(self.propose(control, view))
    }

    fn propose(&mut self, control: Control, view: &UploadContext<'_>) -> Proposal {
        self.is_proposing = true;
        let epoch = i32::try_from(view.group.term()).expect("a term fits the epochs of Kafka");
        Proposal { control, epoch }
    }
}

fn page_work(edit: PageEdit) -> (Work, Vec<Object>) {
    let old = edit.source.iter().chain(&edit.added).copied().collect();
    (Work::Page(edit), old)
}

/// Objects of another cluster are only forgotten; after an adoption, sweeps find them again.
fn plan_deletion(view: &UploadContext<'_>, count: u64) -> Option<Vec<PendingDeletion>> {
    if count == 0 || view.bucket.hold().is_some() {
        return None;
    }

    // A page of ours may list inherited objects.
    let owns_all = (0..view.bucket.origin()).all(|origin| owns(view, origin));
    let pending = view
        .log
        .manifest()
        .pending_deletion()
        .iter()
        .take(count as usize);
    let owned = pending.filter(|pending| owns(view, pending.object.name.origin));
    Some(
        owned
            .map(|pending| PendingDeletion {
                with_contents: pending.with_contents && owns_all,
                ..*pending
            })
            .collect(),
    )
}

fn owns(view: &UploadContext<'_>, origin: u32) -> bool {
    view.bucket.owns(origin) || view.group.planted().is(Fault::RestoreDeletesInOldPrefix)
}
