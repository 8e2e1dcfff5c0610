//! Schedules the work of partitions on the bucket, and trims from this disk what the bucket holds.
//!
//! Each check queues the partitions that use the bucket. While a thread is free, the next one's [`Uploader`] decides on
//! a job or a proposal, after which the partition goes to the end of the queue again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::GroupUid;
use chronik_core::partition::Log;
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_core::raft::Trim;
use chronik_core::tier::{
    Done, Proposal, Step, TierConfig, UploadContext, Uploader, local_retention,
};
use chronik_wal::{Index, Retention};
use rustc_hash::FxHashMap;
use tokio::sync::{mpsc, oneshot};
use tracing::{error, warn};

use super::damage::DamagedReplicas;
use super::event::{Backup, Location, TierEvent, TierJob, TierOptions, TierStatus, UploadState};
use super::log_io::LogIo;
use super::maintenance::TopicPass;
use super::replica::{Replica, ReplicaKey, ReplicaTable};
use super::request::Ticket;
use crate::clock;
use crate::telemetry::metrics::{Metrics, Visit};

pub(crate) struct Tiering {
    options: TierOptions,
    deadline: Instant,
    check: TopicPass,
    /// The local replicas that upload, have a manifest, or were asked for a backup.
    partitions: FxHashMap<GroupUid, TieredLog>,
    /// Holds each partition at most once.
    queue: VecDeque<GroupUid>,
    jobs: mpsc::Sender<TierJob>,
    running: usize,
    snapshot_ms: i64,
    wants_snapshot: bool,
    pending_backups: BTreeSet<GroupUid>,
    backup_waiters: Vec<oneshot::Sender<()>>,
    /// When jobs began to fail, and the backlog of all local replicas at that time.
    outage: Option<(Instant, u64)>,
    lost: BTreeMap<(GroupUid, ObjectName), LostObject>,
    status: TierStatus,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct TieredLog {
    uploader: Uploader,
    is_queued: bool,
    /// A job or a proposal is under way.
    is_busy: bool,
    /// The term in which a backup was last requested.
    backup_term: Option<u64>,
    failure: Option<(String, Instant)>,
    /// Missing or damaged objects that can be uploaded again.
    damaged: Vec<ObjectName>,
}

struct LostObject {
    description: String,
    next_offset: i64,
    reported_at: Instant,
}

/// A failure or a lost object that is not seen again within this time is forgotten.
const REPORT_LIFETIME: Duration = Duration::from_mins(3);
const MAX_LOST_OBJECTS: usize = 64;

impl Tiering {
    pub(crate) fn new(
        options: TierOptions,
        jobs: mpsc::Sender<TierJob>,
        metrics: Arc<Metrics>,
    ) -> Tiering {
        Tiering {
            options,
            deadline: Instant::now(),
            check: TopicPass::default(),
            partitions: FxHashMap::default(),
            queue: VecDeque::new(),
            jobs,
            running: 0,
            snapshot_ms: 0,
            wants_snapshot: false,
            pending_backups: BTreeSet::new(),
            backup_waiters: Vec::new(),
            outage: None,
            lost: BTreeMap::new(),
            status: TierStatus::default(),
            metrics,
        }
    }

    /// As of the last check.
    pub(crate) fn status(&self) -> TierStatus {
        self.status.clone()
    }

    pub(crate) fn tick(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        log: &mut LogIo,
        damaged: &DamagedReplicas,
    ) {
        if (now >= self.deadline || self.check.is_running()) && replicas.is_catalog_current() {
            if !self.check.is_running() {
                self.deadline = now + self.options.check_interval;
                self.begin_check(replicas);
            }
            self.check_partitions(replicas, log, damaged);
            if !self.check.is_running() {
                self.publish_status(replicas, log.index());
            }
        }
        self.start_steps(replicas, log.index());
    }

    pub(crate) fn on_event(
        &mut self,
        event: TierEvent,
        replicas: &mut ReplicaTable,
        index: &Index,
    ) {
        match event {
            TierEvent::Finished { replica, result } => {
                self.running -= 1;
                self.on_job_finished(replica, *result, replicas, index);
            }
            TierEvent::DamagedObject { group, object } => {
                if let Some(replica) = replicas.get(group) {
                    self.on_damaged_object(replica, &object);
                }
            }
            TierEvent::SnapshotStored { taken_at_ms, reply } => {
                self.wants_snapshot &= self.snapshot_ms == taken_at_ms;
                self.snapshot_ms = taken_at_ms;
                _ = reply.send(std::mem::take(&mut self.wants_snapshot));
            }
            TierEvent::RequestBackup { groups, reply } => {
                let mut groups: Vec<GroupUid> =
                    groups.unwrap_or_else(|| replicas.iter().map(Replica::uid).collect());
                groups.retain(|group| self.request_backup(*group, replicas));
                _ = reply.send(groups);
            }
            TierEvent::AwaitBackups(reply) => {
                self.backup_waiters.retain(|waiter| !waiter.is_closed());
                self.backup_waiters.push(reply);
            }
            TierEvent::Uploads(reply) => {
                let states = replicas.iter().filter_map(|it| self.describe(it, index));
                _ = reply.send(states.collect());
            }
        }
        self.start_steps(replicas, index);
    }

    /// A proposal of this part was committed, or its leadership has ended.
    pub(crate) fn on_proposal_ended(
        &mut self,
        group: GroupUid,
        replicas: &mut ReplicaTable,
        index: &Index,
    ) {
        if let Some(tiered) = self.partitions.get_mut(&group) {
            tiered.uploader.on_proposal_ended();
            tiered.is_busy = false;
        }
        self.enqueue(group);
        self.start_steps(replicas, index);
    }

    /// Ends a pending backup, which only a leader can complete.
    pub(crate) fn on_leader_change(&mut self, group: GroupUid) {
        self.pending_backups.remove(&group);
    }

    /// Includes a partition in the checks if it has objects, also when its topic does not upload.
    pub(crate) fn review(&mut self, replica: &Replica) {
        if log_of(replica).is_some_and(|log| !log.manifest().is_unused()) {
            self.partitions.entry(replica.uid()).or_default();
        }
    }

    pub(crate) fn remove_group(&mut self, group: GroupUid) {
        self.partitions.remove(&group);
        self.pending_backups.remove(&group);
    }

    fn begin_check(&mut self, replicas: &ReplicaTable) {
        if replicas
            .catalog()
            .is_some_and(|catalog| catalog.bucket.is_used())
        {
            let uploads = |topic: &Topic| TierConfig::of(topic).uploads;
            self.check
                .begin(replicas, uploads, self.partitions.keys().copied());
        }
    }

    fn check_partitions(
        &mut self,
        replicas: &mut ReplicaTable,
        log: &mut LogIo,
        damaged: &DamagedReplicas,
    ) {
        let now_ms = clock::wall_ms();
        for group in self.check.step(replicas) {
            let replica = replicas.visit(group, Visit::Maintenance);
            let topic = replica.and_then(|replica| replicas.topic_of(replica));
            let Some(((topic, _), catalog)) = topic.zip(replicas.catalog()) else {
                continue;
            };

            let config = TierConfig::of(topic);
            let trims_locally = config.trims_locally() && self.is_readable_by_all(catalog);
            if let Some(partition) = replicas.partition_mut(group) {
                partition.core_mut().set_tiered(trims_locally);
            }
            if config.uploads {
                self.partitions.entry(group).or_default();
            }

            self.enqueue(group);
            if let Some(replica) = replicas.get(group).filter(|_| trims_locally)
                && !self.must_upload_again(replica)
                && let Some((trim, offset)) =
                    plan_trim(replica, &config, log.index(), damaged, now_ms)
            {
                log.write_trim(replica, trim, offset);
            }
        }
    }

    /// Whether this leader's disk may have the last copy of the records of a missing or damaged object.
    fn must_upload_again(&self, replica: &Replica) -> bool {
        let tiered = self.partitions.get(&replica.uid());
        replica.group().is_leader() && tiered.is_some_and(|it| !it.damaged.is_empty())
    }

    fn is_readable_by_all(&self, catalog: &Catalog) -> bool {
        !self.options.is_private || catalog.nodes.len() <= 1
    }

    fn enqueue(&mut self, group: GroupUid) {
        if let Some(tiered) = self.partitions.get_mut(&group)
            && !tiered.is_busy
            && !std::mem::replace(&mut tiered.is_queued, true)
        {
            self.queue.push_back(group);
        }
    }

    fn start_steps(&mut self, replicas: &mut ReplicaTable, index: &Index) {
        while self.running < self.options.threads
            && replicas.is_catalog_current()
            && let Some(group) = self.queue.pop_front()
        {
            if let Some(proposal) = self.start_step(group, replicas, index) {
                propose(group, proposal, replicas);
            }
        }
        if self.pending_backups.is_empty() {
            for waiter in self.backup_waiters.drain(..) {
                _ = waiter.send(());
            }
        }
    }

    /// Starts the partition's next job, or returns its next proposal.
    fn start_step(
        &mut self,
        group: GroupUid,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<Proposal> {
        let tiered = self.partitions.get_mut(&group)?;
        tiered.is_queued = false;
        let replica = replicas.get(group).filter(|_| !tiered.is_busy)?;
        let location = Location::of(replica, replicas)?;
        let inputs = Inputs::of(replica, replicas, self.options, self.snapshot_ms)?;
        let view = inputs.view(index);
        let step = tiered.next_step(&view);
        self.wants_snapshot |= tiered.uploader.wants_snapshot(&view);
        if tiered.uploader.is_backed_up(view.log) {
            self.pending_backups.remove(&group);
        }

        tiered.is_busy = step.is_some();
        match step? {
            Step::Propose(proposal) => Some(proposal),
            Step::Run(job) => {
                self.running += 1;
                // The channel has room for all running jobs, and closes only when the node stops.
                _ = self.jobs.try_send(TierJob {
                    replica: replica.key(),
                    name: replica.name(),
                    location,
                    entries: view.log.manifest().entries().to_vec(),
                    job,
                });
                None
            }
        }
    }

    fn on_job_finished(
        &mut self,
        key: ReplicaKey,
        result: Result<Done, String>,
        replicas: &mut ReplicaTable,
        index: &Index,
    ) {
        let replica = replicas.get(key.group).filter(|it| it.key() == key);
        let Some((replica, tiered)) = replica.zip(self.partitions.get_mut(&key.group)) else {
            return;
        };

        let done = match result {
            Ok(done) => {
                tiered.failure = None;
                done
            }
            Err(_) if !replica.group().is_serving() => Done::Failed,
            Err(reason) => {
                self.metrics.tier.failures.increment();
                if self.outage.is_none() && tiered.failure.is_none() {
                    warn!(partition = %replica.name(), reason, "work on the bucket failed; it is retried, and records stay on disk until they are uploaded");
                }
                tiered.failure = Some((reason, Instant::now()));
                Done::Failed
            }
        };

        let Some(inputs) = Inputs::of(replica, replicas, self.options, self.snapshot_ms) else {
            return self.remove_group(key.group);
        };

        let proposal = tiered.uploader.on_job_done(&inputs.view(index), done);
        tiered.is_busy = proposal.is_some();
        match proposal {
            Some(proposal) => propose(key.group, proposal, replicas),
            None => self.enqueue(key.group),
        }
    }

    /// Has the object uploaded again if its entries are still here, and otherwise reports it as lost.
    fn on_damaged_object(&mut self, replica: &Replica, object: &Object) {
        let (group, Some(log)) = (replica.uid(), log_of(replica)) else {
            return;
        };

        // The reader's entries may be outdated, and the object deleted for a good reason.
        let entry = log.manifest().entries_from(object.first_offset()).first();
        let is_named = entry.is_some_and(|entry| entry.name == object.name || entry.is_page());
        if !is_named || object.next_offset <= log.start_offset() {
            return;
        }

        let first_offset = object.first_offset().max(log.start_offset());
        if first_offset >= log.first_entry_offset() {
            if let Some(tiered) = self.partitions.get_mut(&group)
                && !tiered.damaged.contains(&object.name)
            {
                warn!(partition = %replica.name(), object = %object.name, "an object is missing or damaged; this node still has its records");
                tiered.damaged.push(object.name);
            }
            return self.enqueue(group);
        }

        let key = (group, object.name);
        if self.lost.len() >= MAX_LOST_OBJECTS && !self.lost.contains_key(&key) {
            return;
        }

        let partition = replica.name();
        let name = object.name;
        let last_offset = object.next_offset - 1;
        let lost = LostObject {
            description: format!("{partition} offsets {first_offset} to {last_offset} ({name})"),
            next_offset: object.next_offset,
            reported_at: Instant::now(),
        };
        if self.lost.insert(key, lost).is_none() {
            error!(%partition, object = %name, first_offset, last_offset, "an object is missing or damaged, and this node no longer has its records; restore it in the bucket");
        }
    }

    /// Returns whether this node serves as the partition's leader.
    fn request_backup(&mut self, group: GroupUid, replicas: &ReplicaTable) -> bool {
        let replica = replicas.get(group).filter(|it| it.group().is_serving());
        let Some((replica, log)) = replica.and_then(|it| Some((it, log_of(it)?))) else {
            return false;
        };
        let tiered = self.partitions.entry(group).or_default();
        tiered.uploader.request_backup(log);
        tiered.backup_term = Some(replica.group().term());
        self.pending_backups.insert(group);
        self.enqueue(group);
        true
    }

    /// Returns `None` unless this node serves as the partition's leader.
    fn describe(&self, replica: &Replica, index: &Index) -> Option<UploadState> {
        let log = log_of(replica).filter(|_| replica.group().is_serving())?;
        let tiered = self.partitions.get(&replica.uid());
        let requested = tiered.filter(|it| it.backup_term == Some(replica.group().term()));
        Some(UploadState {
            group: replica.uid(),
            backlog: log.backlog(),
            backlog_bytes: backlog_bytes(replica.uid(), log, index),
            waiting_since_ms: tiered.and_then(|it| it.uploader.waiting_since_ms()),
            remote_bytes: log.manifest().bytes(),
            objects: log.manifest().objects(),
            backup: match requested.map(|it| it.uploader.is_backed_up(log)) {
                None => Backup::NotRequested,
                Some(false) => Backup::Pending,
                Some(true) => Backup::Done,
            },
            error: tiered.and_then(TieredLog::error).cloned(),
        })
    }

    fn publish_status(&mut self, replicas: &ReplicaTable, index: &Index) {
        let mut status = TierStatus::default();
        let now_ms = clock::wall_ms();
        let mut all_backlog = 0;
        let mut obsolete = 0;
        let mut oldest_ms = now_ms;
        let mut error = None;
        for (group, tiered) in &self.partitions {
            let replica = replicas.visit(*group, Visit::Maintenance);
            let inputs = replica.and_then(|it| Inputs::of(it, replicas, self.options, 0));
            let Some(inputs) = inputs else {
                continue;
            };

            let replica = inputs.replica;
            let manifest = inputs.log.manifest();
            let backlog = if inputs.config.uploads {
                backlog_bytes(*group, inputs.log, index)
            } else {
                0
            };
            all_backlog += backlog;
            if !replica.group().is_leader() {
                replica.status().set_remote_bytes(0);
                continue;
            }

            replica.status().set_remote_bytes(manifest.bytes());
            status.remote_bytes += manifest.bytes();
            status.objects += manifest.objects();
            status.backlog_bytes += backlog;
            obsolete += manifest.pending_deletion().len();

            let since_ms = tiered.uploader.waiting_since_ms().filter(|_| backlog > 0);
            oldest_ms = oldest_ms.min(since_ms.unwrap_or(now_ms));
            error = error.or(tiered.error());
        }

        let outage = self.outage.unwrap_or((Instant::now(), all_backlog));
        self.outage = error.map(|_| outage);
        let lasted = outage.0.elapsed();
        let grown = all_backlog.saturating_sub(outage.1);
        if let Some(error) = error {
            status.failure = Some((error.clone(), lasted));
            status.growth_bytes_per_second = grown / lasted.as_secs().max(1);
        }

        self.lost.retain(|(group, _), lost| {
            let log = replicas.get(*group).and_then(log_of);
            log.is_some_and(|log| log.start_offset() < lost.next_offset)
                && lost.reported_at.elapsed() < REPORT_LIFETIME
        });

        let lost = self.lost.values().map(|lost| lost.description.clone());
        status.lost_objects = lost.collect();
        let metrics = &self.metrics.tier;
        metrics.remote_size.set_unsigned(status.remote_bytes);
        metrics.objects.set_unsigned(status.objects);
        metrics.obsolete_objects.set_len(obsolete);
        metrics.backlog.set_unsigned(status.backlog_bytes);
        metrics.backlog_age.set((now_ms - oldest_ms) / 1000);
        metrics.failing.set(status.failure.is_some().into());
        metrics.lost_objects.set_len(status.lost_objects.len());
        self.status = status;
    }
}

impl TieredLog {
    /// The uploader takes one damaged object at a time. One that it cannot upload again must not stop local trimming.
    fn next_step(&mut self, view: &UploadContext<'_>) -> Option<Step> {
        let entries = view.log.manifest().entries();
        let log = view.log;
        self.damaged.retain(|name| {
            let is_local = log.first_entry_offset() <= name.first_offset.max(log.start_offset());
            is_local && !name.is_page && entries.iter().any(|entry| entry.name == *name)
        });
        if let Some(name) = self.damaged.iter().max_by_key(|name| name.first_offset) {
            self.uploader.on_damaged_object(*name);
        }
        self.uploader.next_step(view)
    }

    fn error(&self) -> Option<&String> {
        let (reason, at) = self.failure.as_ref()?;
        (at.elapsed() < REPORT_LIFETIME).then_some(reason)
    }
}

/// What the [`UploadContext`] of an uploader borrows.
struct Inputs<'a> {
    replica: &'a Replica,
    log: &'a Log,
    catalog: &'a Catalog,
    config: TierConfig,
    options: TierOptions,
    snapshot_ms: i64,
}

impl<'a> Inputs<'a> {
    fn of(
        replica: &'a Replica,
        replicas: &'a ReplicaTable,
        options: TierOptions,
        snapshot_ms: i64,
    ) -> Option<Inputs<'a>> {
        let catalog = replicas.catalog()?;
        let (topic, _) = replicas.topic_of(replica)?;
        Some(Inputs {
            replica,
            log: log_of(replica)?,
            catalog,
            config: TierConfig::of(topic),
            options,
            snapshot_ms,
        })
    }

    fn view(&self, index: &Index) -> UploadContext<'_> {
        let group = self.replica.uid();
        let last_file = index.cold_files(group.0).last();
        UploadContext {
            group: self.replica.group(),
            log: self.log,
            config: &self.config,
            bucket: &self.catalog.bucket,
            settings: &self.options.settings,
            backlog_bytes: backlog_bytes(group, self.log, index),
            clean_offset: index.clean_offset(group.0) as i64,
            cold_end: last_file.map_or(0, |file| file.next_offset as i64),
            snapshot_ms: self.snapshot_ms,
            now_ms: clock::wall_ms(),
        }
    }
}

fn log_of(replica: &Replica) -> Option<&Log> {
    Some(replica.partition()?.log())
}

fn backlog_bytes(group: GroupUid, log: &Log, index: &Index) -> u64 {
    if log.backlog().is_empty() {
        0
    } else {
        index.bytes_after(group.0, log.manifest().end().index)
    }
}

fn propose(group: GroupUid, proposal: Proposal, replicas: &mut ReplicaTable) {
    let epoch = Some(proposal.epoch);
    replicas.propose_control(group, Ticket::Manifest, proposal.control, epoch);
}

/// Returns the last entry that may leave this disk, and the offset after it.
fn plan_trim(
    replica: &Replica,
    config: &TierConfig,
    index: &Index,
    damaged: &DamagedReplicas,
    now_ms: i64,
) -> Option<(Trim, i64)> {
    let raft = replica.group();
    let log = log_of(replica)?;
    // Damaged entries that the bucket holds need no repair, and the other replicas may have trimmed them.
    let end = log.manifest().end();
    if damaged
        .files(replica.uid())
        .any(|file| file.damage.index <= end.index)
        && (raft.trim().index + 1..=raft.trimmable()).contains(&end.index)
    {
        return Some((
            Trim {
                index: end.index,
                term: end.term,
            },
            end.offset,
        ));
    }

    let local = local_retention(raft, log, config, now_ms)?;
    let limits = Retention {
        bytes: local.bytes,
        oldest_ts: local.oldest_ts,
        below_offset: None,
        limit_index: local.limit_index,
    };
    let start = index.offset_to_keep(replica.uid().0, limits)?;

    Some((
        Trim {
            index: start.index,
            term: start.term,
        },
        start.offset as i64,
    ))
}
