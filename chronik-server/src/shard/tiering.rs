//! Schedules the work of a shard's partitions on the bucket, and trims from this disk what the bucket holds.
//!
//! Three parts share the work. Each partition's [`Uploader`] decides what to do, the threads of `crate::tier` perform the
//! I/O, and this module connects them on the shard's thread, which never waits for the bucket.
//!
//! Every `tier.check_interval`, a *check* visits the partitions that use the bucket, a few per tick. It trims their local
//! logs and puts them into a queue. While fewer than `tier.threads` jobs are running, the next partition leaves the queue
//! and takes one step:
//!
//! ```text
//! queued --> job on a tier thread --> proposal of a control entry --> queued again
//!    |                                   ^
//!    +-----------------------------------+  (retention needs no job)
//! ```
//!
//! A partition that has nothing to do stays out of the queue until the next check. One that has more work goes to the
//! end of the queue, so that partitions take turns.
//!
//! Two things are called a trim. The uploader's is Kafka's retention: the leader proposes a new log start offset, and
//! the records below it are gone. A *local* trim, which a check makes, only frees this replica's disk of records that
//! consumers can still fetch from the bucket. [`replica_jobs`] does the opposite for a replica that holds too little.
//!
//! For a backup, a partition uploads all that it has committed, at once and even if its topic does not upload. If it
//! has transactions or a client deletes its records, the backup then takes its log from the [`freezer`].

mod freezer;
mod replica_jobs;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use chronik_core::catalog::{Catalog, Topic};
use chronik_core::feature::Feature;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::partition::manifest::{Object, ObjectName};
use chronik_core::partition::{Control, Log};
use chronik_core::plan::handover::{Handover, HandoverWait};
use chronik_core::raft::Trim;
use chronik_core::tier::backup::PartitionBackup;
use chronik_core::tier::{
    Backfill, Done, Proposal, RecoveredLog, Step, TierConfig, UploadContext, Uploader, Work,
    local_retention,
};
use chronik_wal::{Index, Retention};
use rustc_hash::FxHashMap;
use tokio::sync::mpsc;
use tracing::{error, warn};

use super::damage::DamagedReplicas;
use super::event::{
    BackfillState, BucketCondition, CaptureState, CaptureTarget, Location, PartitionCapture,
    ReplicaJob, ReplicaRestore, TierEvent, TierFailure, TierJob, TierOptions, TierStatus,
    UploadState,
};
use super::incomplete::IncompleteReplicas;
use super::log_io::LogIo;
use super::maintenance::TopicPass;
use super::replica::{Replica, ReplicaKey, ReplicaTable};
use super::request::Ticket;
use crate::telemetry::metrics::{Metrics, Visit};
use freezer::Freezer;
use replica_jobs::ReplicaJobs;
pub(crate) use replica_jobs::recovers_from_bucket;

pub(crate) struct Tiering {
    options: TierOptions,
    next_check_at: Instant,
    /// The partitions that the running check has yet to visit.
    check: TopicPass,
    /// The local replicas that upload, have a manifest, may have tails, or were asked for a backup.
    partitions: FxHashMap<GroupUid, TieredPartition>,
    /// The partitions that may have a next step. It holds each at most once.
    queue: VecDeque<GroupUid>,
    job_sender: mpsc::Sender<TierJob>,
    running_jobs: usize,
    freezer: Freezer,
    replica_jobs: ReplicaJobs,
    incomplete: IncompleteReplicas,
    /// A probe has shown that the bucket is neither emptied nor newer than the cluster. Until then the manifests are no
    /// proof that the bucket has any records, so nothing is trimmed locally.
    are_manifests_trusted: bool,
    /// Why the last probes could not read the bucket.
    read_error: Option<String>,
    outage: Option<Outage>,
    lost_objects: BTreeMap<(GroupUid, ObjectName), LostObject>,
    status: TierStatus,
    metrics: Arc<Metrics>,
}

/// The state of one local replica.
#[derive(Default)]
struct TieredPartition {
    uploader: Uploader,
    is_queued: bool,
    /// A job or a proposal is under way.
    is_busy: bool,
    /// What the running or latest job is for.
    job_class: JobClass,
    /// The latest failure of each class of jobs, until that class succeeds.
    failures: BTreeMap<JobClass, JobFailure>,
}

/// Jobs whose failures are reported separately. A bucket may accept deletions and listings while it refuses uploads, and
/// a damaged page fails only sweeps, so the success of one class says nothing about another.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum JobClass {
    Upload,
    Sweep,
    /// The other jobs. One that has failed may never be due again, so any success ends its report.
    #[default]
    Upkeep,
}

struct JobFailure {
    reason: String,
    failed_at: Instant,
}

/// A period in which jobs fail. It tells the operator how fast the disk fills up.
#[derive(Clone, Copy)]
struct Outage {
    since: Instant,
    /// The backlog of all local replicas when it began.
    backlog_bytes: u64,
}

/// A missing or damaged object whose records no reachable replica has.
struct LostObject {
    description: String,
    next_offset: i64,
    reported_at: Instant,
    /// A report that came too soon after the last search. It may be the only one, because a backfill takes the records
    /// from a peer and never asks for the object again.
    deferred: Option<Object>,
}

/// Sums over the partitions of a shard.
#[derive(Default)]
struct Totals {
    /// Includes followers, whose disks also keep the records that wait for an upload.
    all_backlog_bytes: u64,
    /// A local replica lacks records that the bucket has.
    reads_from_bucket: bool,
    // The other fields count only partitions that are led here, so that each is counted once in the cluster.
    backlog_bytes: u64,
    remote_bytes: u64,
    objects: u64,
    /// The objects in the deletion queues, which the metrics call obsolete.
    pending_deletions: usize,
    longest_wait_ms: i64,
    held_partitions: Vec<(String, i64)>,
    /// Why the last job of one of the partitions failed.
    error: Option<String>,
}

/// A failure or a lost object that is not seen again within this time is forgotten.
const REPORT_LIFETIME: Duration = Duration::from_mins(3);
const MAX_LOST_OBJECTS: usize = 64;
/// A lost object is looked for on the replicas at most this often, however many reads miss it.
const LOST_RETRY: Duration = Duration::from_secs(5);

impl Tiering {
    pub(crate) fn new(
        own_node: NodeId,
        options: TierOptions,
        job_sender: mpsc::Sender<TierJob>,
        replica_job_sender: mpsc::Sender<ReplicaJob>,
        metrics: Arc<Metrics>,
    ) -> Tiering {
        Tiering {
            options,
            next_check_at: Instant::now(),
            check: TopicPass::default(),
            partitions: FxHashMap::default(),
            queue: VecDeque::new(),
            job_sender,
            running_jobs: 0,
            freezer: Freezer::default(),
            replica_jobs: ReplicaJobs::new(replica_job_sender, options.threads),
            incomplete: IncompleteReplicas::new(own_node),
            are_manifests_trusted: options.is_private,
            read_error: None,
            outage: None,
            lost_objects: BTreeMap::new(),
            status: TierStatus::default(),
            metrics,
        }
    }

    /// Returns the status as of the last check.
    pub(crate) fn status(&self) -> TierStatus {
        self.status.clone()
    }

    pub(crate) fn incomplete(&self) -> &IncompleteReplicas {
        &self.incomplete
    }

    pub(crate) fn incomplete_mut(&mut self) -> &mut IncompleteReplicas {
        &mut self.incomplete
    }

    /// Returns what a replica lacks right now, unlike [`Tiering::incomplete`], which is as of its last review.
    pub(crate) fn backfill_state(
        &self,
        replica: &Replica,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> BackfillState {
        self.replica_jobs.backfill_state(replica, replicas, index)
    }

    fn describe_restore(
        &self,
        group: GroupUid,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<ReplicaRestore> {
        let replica = replicas.get(group)?;
        Some(ReplicaRestore {
            group,
            is_leader: replica.group().is_serving(),
            awaits_restore: log_of(replica)?.awaits_restore(),
            backfill_bytes: self.backfill_state(replica, replicas, index).missing_bytes,
            backfill_error: self.replica_jobs.error_of(group),
        })
    }

    /// Searches the bucket for the replica that a recovery has chosen. The result is `None` if it keeps its own log.
    pub(crate) fn poll_search(&mut self, replica: &Replica) -> Poll<Option<RecoveredLog>> {
        self.replica_jobs.poll_search(replica)
    }

    /// Whether a replica is known to hold all that `local.retention.*` says.
    pub(crate) fn is_complete(
        &self,
        replica: &Replica,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> bool {
        let Some(log) = log_of(replica) else {
            return true;
        };
        if !log.starts_in_bucket() {
            return true;
        }
        let Some((topic, _)) = replicas.topic_of(replica) else {
            return false;
        };

        self.backfill_state(replica, replicas, index).missing_bytes == 0
            && replicas.is_catalog_current()
            && !Backfill::is_postponed(log, &TierConfig::of(topic))
    }

    /// Is ready when a leader may take its next membership step, which needs this handover or none.
    pub(crate) fn poll_handover(
        &mut self,
        replica: &Replica,
        handover: Option<Handover>,
    ) -> Poll<()> {
        self.replica_jobs.poll_handover(replica, handover)
    }

    /// Why the reassignment of a partition that is led here keeps a leaving replica.
    pub(crate) fn handover_wait(&self, replica: &Replica) -> Option<HandoverWait> {
        self.replica_jobs.handover_wait(replica)
    }

    /// Begins or continues a check, and starts the steps of queued partitions.
    pub(crate) fn tick(
        &mut self,
        now: Instant,
        replicas: &mut ReplicaTable,
        wal: &mut LogIo,
        damaged: &DamagedReplicas,
    ) {
        self.freezer.tick(replicas, wal.index());

        // An outdated catalog may name topics that no longer upload. Steps that delete also need a permit.
        let is_check_due = now >= self.next_check_at || self.check.is_running();
        if is_check_due && replicas.is_catalog_current() {
            if !self.check.is_running() {
                self.next_check_at = now + self.options.check_interval;
                self.begin_check(replicas);
            }

            self.continue_check(replicas, wal, damaged);

            let has_check_ended = !self.check.is_running();
            if has_check_ended {
                self.repeat_deferred_reports(replicas);
                self.publish_status(replicas, wal.index());
            }
        }

        self.replica_jobs.measure_room(wal);
        self.start_steps(replicas, wal.index());
    }

    pub(crate) fn on_event(
        &mut self,
        event: TierEvent,
        replicas: &mut ReplicaTable,
        index: &Index,
    ) {
        match event {
            TierEvent::DescribeRestores { groups, reply } => {
                let described = groups
                    .iter()
                    .filter_map(|group| self.describe_restore(*group, replicas, index));
                _ = reply.send(described.collect());
            }
            TierEvent::Restored { group, control } => propose_restored(group, *control, replicas),
            TierEvent::Finished { replica, result } => {
                self.running_jobs -= 1;
                self.on_job_finished(replica, *result, replicas, index);
            }
            TierEvent::ReplicaJobFinished { replica, result } => {
                self.replica_jobs.on_finished(replica, *result, replicas);
                if let Some(replica) = replicas.get(replica.group) {
                    self.update_completeness(replica, replicas, index);
                }
            }
            TierEvent::ReuploadEnded {
                group,
                object,
                is_lost,
            } => {
                if !is_lost {
                    self.lost_objects.remove(&(group, object.name));
                } else if let Some(replica) = replicas.get(group) {
                    self.report_lost_object(replica, &object);
                }
            }
            TierEvent::DamagedObject { group, object } => {
                if let Some(replica) = replicas.get(group) {
                    self.on_damaged_object(replica, &object);
                }
            }
            TierEvent::BucketProbed { condition, reply } => {
                self.read_error = None;
                match condition {
                    BucketCondition::Good => self.are_manifests_trusted = true,
                    BucketCondition::Doubtful => self.are_manifests_trusted = false,
                    BucketCondition::Unmarked(reason) => {
                        self.are_manifests_trusted = false;
                        self.read_error = Some(reason);
                    }
                    BucketCondition::Unreadable(reason) => self.read_error = Some(reason),
                }
                self.replica_jobs.set_bucket_error(self.read_error.clone());
                _ = reply.send(());
            }
            TierEvent::Capture { targets, reply } => {
                let mut captures = Vec::new();
                for target in &targets {
                    captures.extend(self.capture_partition(target, replicas, index));
                }
                _ = reply.send(captures);
            }
            TierEvent::Freeze {
                groups,
                excluded,
                reply,
            } => {
                let mut frozen = Vec::new();
                for group in groups {
                    frozen.extend(self.freezer.freeze(group, &excluded, replicas, index));
                }
                _ = reply.send(frozen);
            }
            TierEvent::Uploads(reply) => {
                let states = replicas
                    .iter()
                    .filter_map(|replica| self.describe_uploads(replica, index));
                _ = reply.send(states.collect());
            }
        }
        self.start_steps(replicas, index);
    }

    /// The partition's control entry was committed, or the leadership that proposed it has ended.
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

    /// Looks at a replica that may have changed.
    pub(crate) fn review(&mut self, replica: &Replica, replicas: &ReplicaTable, index: &Index) {
        // The checks include a partition with objects also when its topic does not upload: objects from an earlier backup
        // or config still have to expire and be deleted.
        let group = replica.uid();
        let has_manifest = log_of(replica).is_some_and(|log| !log.manifest().is_unused());
        if has_manifest || may_have_tails(replica, replicas) {
            self.partitions.entry(group).or_default();
        }

        // A new replica does not wait for the next check, because it may become a voter before that.
        if self.incomplete.has_local(group) || self.replica_jobs.may_lack_records(replica) {
            let backfill = self.update_completeness(replica, replicas, index);
            self.replica_jobs.check(group, backfill);
        }
    }

    /// Notes for the choice of leaders whether a replica is incomplete, and returns what it lacks.
    fn update_completeness(
        &mut self,
        replica: &Replica,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> BackfillState {
        let backfill = self.backfill_state(replica, replicas, index);

        // A leader that handed off without telling the other nodes why would get the leadership back at once.
        let can_announce = replicas
            .catalog()
            .is_some_and(|catalog| catalog.require(Feature::IncompleteReplicas).is_ok());

        // A replica that has given up on the bucket counts too. It would otherwise be preferred to one that is still
        // downloading, although only that one can serve the older records.
        let lacks_records = backfill.missing_bytes > 0;
        self.incomplete
            .set_local(replica.uid(), lacks_records && can_announce);
        backfill
    }

    pub(crate) fn remove_group(&mut self, group: GroupUid) {
        self.partitions.remove(&group);
        self.replica_jobs.remove_group(group);
        self.incomplete.set_local(group, false);
    }

    /// Begins a check of the partitions of topics that upload, and of all that are known here already.
    fn begin_check(&mut self, replicas: &ReplicaTable) {
        let Some(catalog) = replicas.catalog() else {
            return;
        };
        if !catalog.bucket.is_used() {
            return;
        }

        let uploads = |topic: &Topic| TierConfig::of(topic).uploads;
        self.check
            .begin(replicas, uploads, self.partitions.keys().copied());
    }

    /// Visits this tick's share of the partitions: queues each, and trims its local log.
    fn continue_check(
        &mut self,
        replicas: &mut ReplicaTable,
        wal: &mut LogIo,
        damaged: &DamagedReplicas,
    ) {
        let permit = replicas.deletion_permit();
        for group in self.check.step(replicas) {
            let Some(replica) = replicas.visit(group, Visit::Maintenance) else {
                continue;
            };
            let Some((topic, _)) = replicas.topic_of(replica) else {
                continue;
            };
            let Some(catalog) = replicas.catalog() else {
                continue;
            };
            let config = TierConfig::of(topic);
            let trims_locally = config.trims_locally() && self.can_all_nodes_read_bucket(catalog);
            let backfill = self.update_completeness(replica, replicas, wal.index());
            self.replica_jobs.check(group, backfill);

            // If replicas may drop what the bucket has, a new replica need not copy it either. The Raft snapshot that this
            // replica would send as the leader then lets the new log begin at the manifest's end.
            if let Some(partition) = replicas.partition_mut(group) {
                partition.core_mut().set_tiered(trims_locally);
            }

            if config.uploads {
                self.partitions.entry(group).or_default();
            }
            self.enqueue(group);

            if !trims_locally || !self.are_manifests_trusted {
                continue;
            }
            let Ok(permit) = permit else {
                continue;
            };
            let Some(replica) = replicas.get(group) else {
                continue;
            };
            if self.must_upload_again(replica) {
                continue;
            }
            let as_of_ms = permit.confirmed_at_ms;
            if let Some(local) = plan_local_trim(replica, &config, wal.index(), damaged, as_of_ms) {
                wal.write_trim(replica, local.trim, local.next_offset);
                if local.is_for_retention {
                    self.replica_jobs.mark_complete(
                        group,
                        config.local_retention,
                        local.trim.index + 1,
                    );
                }
            }
        }
    }

    /// Whether this leader's disk may have the last copy of the records of a missing or damaged object.
    fn must_upload_again(&self, replica: &Replica) -> bool {
        let tiered = self.partitions.get(&replica.uid());
        replica.group().is_leader()
            && tiered.is_some_and(|tiered| tiered.uploader.has_damaged_objects())
    }

    /// A private bucket is a directory of this node. Records that are only there would be lost to the other replicas.
    fn can_all_nodes_read_bucket(&self, catalog: &Catalog) -> bool {
        !self.options.is_private || catalog.nodes.len() <= 1
    }

    /// Queues a partition for its next step. A busy one is queued when its job or proposal ends.
    fn enqueue(&mut self, group: GroupUid) {
        let Some(tiered) = self.partitions.get_mut(&group) else {
            return;
        };
        if !tiered.is_busy && !tiered.is_queued {
            tiered.is_queued = true;
            self.queue.push_back(group);
        }
    }

    /// Lets queued partitions take their next step while a tier thread is free.
    fn start_steps(&mut self, replicas: &mut ReplicaTable, index: &Index) {
        self.replica_jobs.start_jobs(replicas, index);

        while self.running_jobs < self.options.threads
            && !self.queue.is_empty()
            && replicas.is_catalog_current()
            && let Some(group) = self.queue.pop_front()
        {
            if let Some(proposal) = self.start_step(group, replicas, index) {
                propose(group, proposal, replicas);
            }
        }
    }

    /// Takes the partition's next step. A job is sent to a tier thread here. A proposal is returned for the caller to
    /// make, so `None` means that a job has started or that there is nothing to do.
    fn start_step(
        &mut self,
        group: GroupUid,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<Proposal> {
        let tiered = self.partitions.get_mut(&group)?;
        tiered.is_queued = false;
        if tiered.is_busy {
            return None;
        }

        let replica = replicas.get(group)?;
        let location = Location::of(replica, replicas)?;
        let inputs = UploadInputs::of(replica, replicas, self.options)?;
        let context = inputs.context(index);
        let step = tiered.uploader.next_step(&context)?;

        tiered.is_busy = true;
        match step {
            Step::Propose(proposal) => Some(proposal),
            Step::Run(job) => {
                self.running_jobs += 1;
                tiered.job_class = match job.work {
                    Work::Upload(_) => JobClass::Upload,
                    Work::Sweep(_) => JobClass::Sweep,
                    _ => JobClass::Upkeep,
                };

                // The channel has room for all running jobs, and closes only when the node stops.
                _ = self.job_sender.try_send(TierJob {
                    replica: replica.key(),
                    name: replica.name(),
                    location,
                    entries: context.log.manifest().entries().to_vec(),
                    job,
                });
                None
            }
        }
    }

    /// Passes the result of a job to the partition's uploader, and proposes the control entry that records it.
    fn on_job_finished(
        &mut self,
        key: ReplicaKey,
        result: Result<Done, String>,
        replicas: &mut ReplicaTable,
        index: &Index,
    ) {
        // The replica may have been removed during the job, or replaced by another one of the same partition.
        let Some(replica) = replicas.get(key.group) else {
            return;
        };
        if replica.key() != key {
            return;
        }
        let Some(tiered) = self.partitions.get_mut(&key.group) else {
            return;
        };

        let done = match result {
            Ok(done) => {
                tiered.record_success();
                done
            }
            // A change of leadership interrupts jobs, which says nothing about the bucket.
            Err(_) if !replica.group().is_serving() => Done::Failed,
            Err(reason) => {
                self.metrics.tier.failures.increment();
                let is_first_failure = self.outage.is_none() && tiered.failures.is_empty();
                if is_first_failure {
                    warn!(partition = %replica.name(), reason, "work on the bucket failed; it is retried, and records stay on disk until they are uploaded");
                }
                tiered.record_failure(reason);
                Done::Failed
            }
        };

        let Some(inputs) = UploadInputs::of(replica, replicas, self.options) else {
            // The topic was deleted during the job.
            self.remove_group(key.group);
            return;
        };

        let proposal = tiered.uploader.on_job_done(&inputs.context(index), done);
        tiered.is_busy = proposal.is_some();
        match proposal {
            Some(proposal) => propose(key.group, proposal, replicas),
            None => self.enqueue(key.group),
        }
    }

    /// Has the partition's leader upload a missing or damaged object again.
    fn on_damaged_object(&mut self, replica: &Replica, object: &Object) {
        let Some(log) = log_of(replica) else {
            return;
        };

        // The fetch or job that reports the object may have used an older manifest, and the object may have been merged
        // or expired since.
        let has_expired = object.next_offset <= log.start_offset();
        if has_expired || log.manifest().find_entry(object.name).is_none() {
            return;
        }

        let group = replica.uid();
        if !replica.group().is_leader() {
            self.replica_jobs.report_to_leader(group, *object);
            return;
        }

        let lost = self.lost_objects.get_mut(&(group, object.name));
        let is_known = lost.is_some();
        if let Some(lost) = lost
            && lost.reported_at.elapsed() < LOST_RETRY
        {
            lost.deferred = Some(*object);
            return;
        }

        let uploader = &mut self.partitions.entry(group).or_default().uploader;
        let is_first = !is_known && !uploader.has_damaged_objects();
        if uploader.on_damaged_object(object.name) && is_first {
            warn!(partition = %replica.name(), object = %object.name, "an object is missing or damaged; it is uploaded again if a replica has its records");
        }
        self.enqueue(group);
    }

    fn repeat_deferred_reports(&mut self, replicas: &ReplicaTable) {
        let mut reports = Vec::new();
        for ((group, _), lost) in &mut self.lost_objects {
            if let Some(object) = lost.deferred.take() {
                reports.push((*group, object));
            }
        }

        for (group, object) in reports {
            if let Some(replica) = replicas.get(group) {
                self.on_damaged_object(replica, &object);
            }
        }
    }

    /// Keeps a lost object for the health report. Only its first report is logged.
    fn report_lost_object(&mut self, replica: &Replica, object: &Object) {
        let Some(log) = log_of(replica) else {
            return;
        };

        // Retention may have removed the records from the disks during the job.
        if object.next_offset <= log.start_offset() {
            return;
        }

        let key = (replica.uid(), object.name);
        if self.lost_objects.len() >= MAX_LOST_OBJECTS && !self.lost_objects.contains_key(&key) {
            return;
        }

        let partition = replica.name();
        let name = object.name;
        let first_offset = object.first_offset().max(log.start_offset());
        let last_offset = object.next_offset - 1;
        let lost = LostObject {
            description: format!("{partition} offsets {first_offset} to {last_offset} ({name})"),
            next_offset: object.next_offset,
            reported_at: Instant::now(),
            deferred: None,
        };
        if self.lost_objects.insert(key, lost).is_none() {
            error!(%partition, object = %name, first_offset, last_offset, "an object is missing or damaged, and no reachable replica has its records; restore it in the bucket");
        }
    }

    /// Has a partition upload for a backup, and returns how far it is; `None` unless this node serves as its leader.
    fn capture_partition(
        &mut self,
        target: &CaptureTarget,
        replicas: &ReplicaTable,
        index: &Index,
    ) -> Option<PartitionCapture> {
        let group = target.group;
        let replica = replicas.get(group)?;
        let uploads = self.describe_uploads(replica, index)?;
        let location = Location::of(replica, replicas)?;
        let log = log_of(replica)?;
        let raft = replica.group();

        let needs_cut = log.needs_cut();
        if target.precedes_cut && !needs_cut {
            return None;
        }

        let tiered = self.partitions.entry(group).or_default();
        let is_upload_failing = tiered.is_upload_failing();
        let is_uploaded = tiered
            .uploader
            .prepare_backup(log, raft.term(), target.offset);
        self.enqueue(group);

        let lost = target
            .missing
            .iter()
            .find_map(|name| self.lost_objects.get(&(group, *name)));
        let blocking = log
            .transactions()
            .open()
            .map(|transaction| transaction.open)
            .filter(|open| open.first_offset < target.offset)
            .min_by_key(|open| open.first_offset);
        let state = if let Some(lost) = lost {
            CaptureState::Lost(lost.description.clone())
        } else if is_uploaded {
            let captured = PartitionBackup::capture(location.topic, location.partition, raft, log);
            CaptureState::Uploaded(Box::new(captured))
        } else if let Some(open) = blocking {
            CaptureState::OpenTransaction(open)
        } else {
            CaptureState::Uploading
        };

        Some(PartitionCapture {
            group,
            target_offset: target.offset,
            backlog_bytes: uploads.backlog_bytes,
            error: uploads.error,
            is_upload_failing,
            needs_cut,
            state,
        })
    }

    /// Returns how far a partition is uploaded, or `None` unless this node serves as its leader.
    fn describe_uploads(&self, replica: &Replica, index: &Index) -> Option<UploadState> {
        if !replica.group().is_serving() {
            return None;
        }
        let log = log_of(replica)?;

        // Unlike the backlog of uploads, this includes the records behind an open transaction.
        let group = replica.uid();
        let backlog = log.backlog().start..log.high_watermark();
        let backlog_bytes = if backlog.is_empty() {
            0
        } else {
            index.bytes_after(group.0, log.manifest().end().index)
        };

        let tiered = self.partitions.get(&group);
        Some(UploadState {
            group,
            start_offset: log.start_offset(),
            backlog,
            backlog_bytes,
            error: tiered.and_then(TieredPartition::recent_error).cloned(),
        })
    }

    /// Updates the status and the metrics at the end of a check.
    fn publish_status(&mut self, replicas: &ReplicaTable, index: &Index) {
        let totals = self.survey_partitions(replicas, index);
        self.forget_outdated_lost_objects(replicas);

        let lost_objects = self.lost_objects.values();
        let mut status = TierStatus {
            remote_bytes: totals.remote_bytes,
            objects: totals.objects,
            backlog_bytes: totals.backlog_bytes,
            backfill_bytes: self.replica_jobs.missing_bytes(),
            backfill_error: self.replica_jobs.error(),
            lost_objects: lost_objects.map(|lost| lost.description.clone()).collect(),
            held_partitions: totals.held_partitions,
            ..TierStatus::default()
        };
        if totals.reads_from_bucket {
            status.read_error = self.read_error.clone();
        }

        if let Some(reason) = totals.error {
            let outage = self.outage.get_or_insert(Outage {
                since: Instant::now(),
                backlog_bytes: totals.all_backlog_bytes,
            });
            let duration = outage.since.elapsed();
            let growth_bytes = totals
                .all_backlog_bytes
                .saturating_sub(outage.backlog_bytes);
            status.failure = Some(TierFailure { reason, duration });
            status.growth_bytes_per_second = growth_bytes / duration.as_secs().max(1);
        } else {
            self.outage = None;
        }

        let metrics = &self.metrics.tier;
        metrics.remote_size.set_unsigned(status.remote_bytes);
        metrics.objects.set_unsigned(status.objects);
        metrics.obsolete_objects.set_len(totals.pending_deletions);
        metrics.backlog.set_unsigned(status.backlog_bytes);
        metrics.backfill.set_unsigned(status.backfill_bytes);
        metrics.backlog_age.set(totals.longest_wait_ms / 1000);
        metrics.failing.set(status.failure.is_some().into());
        metrics.lost_objects.set_len(status.lost_objects.len());
        self.status = status;
    }

    /// Adds up the partitions, and sets the remote size in the status of each replica.
    fn survey_partitions(&self, replicas: &ReplicaTable, index: &Index) -> Totals {
        let now_ms = replicas.deletion_guard().cluster_time_ms().cast_signed();
        let mut totals = Totals::default();
        for (group, tiered) in &self.partitions {
            let Some(replica) = replicas.visit(*group, Visit::Maintenance) else {
                continue;
            };
            let Some(inputs) = UploadInputs::of(replica, replicas, self.options) else {
                continue;
            };

            let backlog = if inputs.config.uploads {
                backlog_bytes(*group, inputs.log, index)
            } else {
                0
            };
            totals.all_backlog_bytes += backlog;
            totals.reads_from_bucket |= inputs.log.first_entry_offset() > inputs.log.start_offset();
            if !replica.group().is_leader() {
                replica.status().set_remote_bytes(0);
                continue;
            }

            let manifest = inputs.log.manifest();
            replica.status().set_remote_bytes(manifest.bytes());
            totals.backlog_bytes += backlog;
            totals.remote_bytes += manifest.bytes();
            totals.objects += manifest.objects();
            totals.pending_deletions += manifest.pending_deletion().len();

            if backlog > 0
                && let Some(since_ms) = tiered.uploader.waiting_since_ms()
            {
                totals.longest_wait_ms = totals.longest_wait_ms.max(now_ms - since_ms);
            }
            if let Some(missing) = tiered.uploader.missing_object()
                && totals.held_partitions.len() < MAX_LOST_OBJECTS
            {
                totals
                    .held_partitions
                    .push((replica.name().to_string(), missing.next_offset));
            }
            if totals.error.is_none() {
                totals.error = tiered.recent_error().cloned();
            }
        }
        totals
    }

    /// Forgets the lost objects that have expired or were replaced, and those that nothing has reported for a while.
    fn forget_outdated_lost_objects(&mut self, replicas: &ReplicaTable) {
        self.lost_objects.retain(|(group, name), lost| {
            let log = replicas.get(*group).and_then(log_of);
            let has_live_records = log.is_some_and(|log| {
                log.start_offset() < lost.next_offset && log.manifest().find_entry(*name).is_some()
            });
            has_live_records && lost.reported_at.elapsed() < REPORT_LIFETIME
        });
    }
}

impl TieredPartition {
    fn record_success(&mut self) {
        self.failures.remove(&self.job_class);
        self.failures.remove(&JobClass::Upkeep);
    }

    fn record_failure(&mut self, reason: String) {
        let failure = JobFailure {
            reason,
            failed_at: Instant::now(),
        };
        self.failures.insert(self.job_class, failure);
    }

    fn is_upload_failing(&self) -> bool {
        let failure = self.failures.get(&JobClass::Upload);
        failure.is_some_and(|failure| failure.failed_at.elapsed() < REPORT_LIFETIME)
    }

    /// Returns why jobs fail. A failing upload matters most, and sorts first.
    fn recent_error(&self) -> Option<&String> {
        let mut failures = self.failures.values();
        let recent = failures.find(|failure| failure.failed_at.elapsed() < REPORT_LIFETIME)?;
        Some(&recent.reason)
    }
}

/// Owns the values that an [`UploadContext`] only borrows.
struct UploadInputs<'a> {
    replica: &'a Replica,
    log: &'a Log,
    catalog: &'a Catalog,
    config: TierConfig,
    options: TierOptions,
    now_ms: i64,
    expire_as_of_ms: Option<i64>,
}

impl<'a> UploadInputs<'a> {
    /// Returns `None` unless the replica belongs to a partition of a topic in this node's catalog.
    fn of(
        replica: &'a Replica,
        replicas: &'a ReplicaTable,
        options: TierOptions,
    ) -> Option<UploadInputs<'a>> {
        let catalog = replicas.catalog()?;
        let (topic, _) = replicas.topic_of(replica)?;

        let permit = replicas.deletion_permit().ok();
        let now_ms = match permit {
            Some(permit) => permit.now_ms,
            None => replicas.deletion_guard().cluster_time_ms().cast_signed(),
        };

        Some(UploadInputs {
            replica,
            log: log_of(replica)?,
            catalog,
            config: TierConfig::of(topic),
            options,
            now_ms,
            expire_as_of_ms: permit.map(|permit| permit.confirmed_at_ms),
        })
    }

    fn context(&self, index: &Index) -> UploadContext<'_> {
        let group = self.replica.uid();
        let last_cold_file = index.cold_files(group.0).last();
        UploadContext {
            group: self.replica.group(),
            log: self.log,
            config: &self.config,
            bucket: &self.catalog.bucket,
            settings: &self.options.settings,
            backlog_bytes: backlog_bytes(group, self.log, index),
            clean_offset: index.clean_offset(group.0) as i64,
            cold_end: last_cold_file.map_or(0, |file| file.next_offset as i64),
            now_ms: self.now_ms,
            expire_as_of_ms: self.expire_as_of_ms,
        }
    }
}

fn log_of(replica: &Replica) -> Option<&Log> {
    Some(replica.partition()?.log())
}

/// Whether a backup may have uploaded objects of this partition that its manifest has never named.
fn may_have_tails(replica: &Replica, replicas: &ReplicaTable) -> bool {
    let Some(catalog) = replicas.catalog() else {
        return false;
    };
    if !catalog.bucket.has_begun_backup() || !log_of(replica).is_some_and(Log::needs_cut) {
        return false;
    }

    let topic = replicas.topic_of(replica);
    topic.is_some_and(|(topic, _)| !topic.internal)
}

/// Returns the local bytes that wait for an upload. Control entries after the last uploaded record do not count.
fn backlog_bytes(group: GroupUid, log: &Log, index: &Index) -> u64 {
    if log.backlog().is_empty() {
        0
    } else {
        index.bytes_after(group.0, log.manifest().end().index)
    }
}

/// Proposes the entry that names the objects which a restore has copied, unless the log has one.
fn propose_restored(group: GroupUid, control: Control, replicas: &mut ReplicaTable) {
    let log = replicas.get(group).and_then(log_of);
    if log.is_some_and(Log::lacks_restored_entry) {
        replicas.propose_control(group, Ticket::Unawaited, control, None);
    }
}

fn propose(group: GroupUid, proposal: Proposal, replicas: &mut ReplicaTable) {
    let epoch = Some(proposal.epoch);
    replicas.propose_control(group, Ticket::Manifest, proposal.control, epoch);
}

/// A new start of a replica's local log.
struct LocalTrim {
    /// The last Raft entry that leaves the disk.
    trim: Trim,
    /// The offset after that entry.
    next_offset: i64,
    /// Otherwise the trim removes damage, and the replica backfills what it should still hold.
    is_for_retention: bool,
}

/// Returns how much of a replica's log may leave this disk because the bucket has it.
fn plan_local_trim(
    replica: &Replica,
    config: &TierConfig,
    index: &Index,
    damaged: &DamagedReplicas,
    now_ms: i64,
) -> Option<LocalTrim> {
    let raft = replica.group();
    let log = log_of(replica)?;

    // Damage on this disk is normally repaired with entries from another replica. But entries that are in the bucket may
    // have left the disks of all other replicas. This replica does not need them either, so it gets rid of the damage by
    // trimming everything that the bucket has, regardless of `local.retention.*`.
    let uploaded = log.manifest().end();
    let has_uploaded_damage = damaged
        .files(replica.uid())
        .any(|file| file.damage.index <= uploaded.index);
    let can_trim_all_uploaded =
        replica.local_start().index <= uploaded.index && uploaded.index <= raft.trimmable();
    if has_uploaded_damage && can_trim_all_uploaded {
        return Some(LocalTrim {
            trim: Trim {
                index: uploaded.index,
                term: uploaded.term,
            },
            next_offset: uploaded.offset,
            is_for_retention: false,
        });
    }

    // The core says which limits apply, and the WAL's index finds the last entry that they allow to drop.
    let retention = local_retention(raft, log, config, now_ms)?;
    let limits = Retention {
        bytes: retention.bytes,
        oldest_ts: retention.oldest_ts,
        below_offset: None,
        limit_index: retention.limit_index,
    };
    let trim_point = index.offset_to_keep(replica.uid().0, limits)?;

    Some(LocalTrim {
        trim: Trim {
            index: trim_point.index,
            term: trim_point.term,
        },
        next_offset: trim_point.offset as i64,
        is_for_retention: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_upload_is_reported_until_an_upload_succeeds() {
        let mut tiered = TieredPartition {
            job_class: JobClass::Upload,
            ..TieredPartition::default()
        };
        tiered.record_failure("the quota is exceeded".to_owned());

        for class in [JobClass::Sweep, JobClass::Upkeep] {
            tiered.job_class = class;
            tiered.record_failure("a timeout".to_owned());
            tiered.record_success();
            assert_eq!(tiered.recent_error().unwrap(), "the quota is exceeded");
        }

        tiered.job_class = JobClass::Upload;
        tiered.record_success();
        assert_eq!(tiered.recent_error(), None);
    }
}
