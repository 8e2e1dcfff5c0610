//! Creates one backup, on the metadata leader. The order of the steps is what makes it a restore point. Below feature
//! level 2 there is no cut, so a partition waits for its open transactions, and a transaction may be captured in part.
//!
//! 1. The intent is stored. From now on no leader deletes an object.
//! 2. The partitions that *need a cut*, which have had a transaction or a DeleteRecords request, upload up to their last
//!    stable offsets. Then the [`Cut`] is taken.
//! 3. The catalog is captured, and the consumer offsets as of the cut.
//! 4. A partition that needs a cut uploads the rest of its log as of the cut. Any other one uploads up to its high
//!    watermark, its *target*, so the output that precedes a captured offset is in the backup.
//! 5. Each manifest is compared with the bucket, and what is missing is uploaded again.
//! 6. The root is stored.
//!
//! A partition that stays without a leader, or whose records are lost, is left out. So is one that keeps missing the
//! cut, or whose uploads keep failing although the bucket works. The backup is then *partial*. So is a backup
//! that lacks a topic which is still being restored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_admin::AdminError;
use chronik_admin::v1::{
    BackupCapture, BackupCaptureRequest, BackupCaptures, BackupOffsets, BackupOffsetsRequest,
    BackupProbeRequest, BackupTarget, TransactionListRequest,
};
use chronik_core::catalog::{BucketChange, Catalog, Command, Topic};
use chronik_core::feature::Feature;
use chronik_core::ids::{GroupUid, NodeId, TopicId};
use chronik_core::partition::manifest::Object;
use chronik_core::tier::backup::layout::{
    DAMAGE_NOTES, damage_note_key, intent_key, parse_damage_note_key, part_key, root_key,
};
use chronik_core::tier::backup::{
    Backup, BackupWriter, Coverage, Part, PartitionBackup, TopicSelection, decode_value,
    encode_value, is_last_cut, plan_leader_wait,
};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tracing::debug;

use super::capture::{LEADER_CHANGED, capture_partitions, has_intent, store_offsets};
use super::coverage::describe_coverage;
use super::cut::Cut;
use super::leader_wait::LeaderWait;
use super::runs::{Run, Runs};
use crate::admin::errors::PROPOSE_TIMEOUT;
use crate::admin::fanout::Fanout;
use crate::admin::names::plural;
use crate::admin::service::transactions::TransactionService;
use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError};
use crate::coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use crate::remote::backups::{BackupError, StoredBackup, list_backups};
use crate::remote::inventory::{find_damage, take_inventory};
use crate::shard::Location;

const INTENT: &[u8] = b"Chronik deletes no records here until this backup has its root.\n";
/// The partitions whose manifests are in memory at once.
const BATCH_PARTITIONS: usize = 256;
const CONCURRENT_LISTINGS: usize = 8;
/// The missing objects of one partition that are reported to its leader at once.
const MAX_REPORTED_OBJECTS: usize = 256;
const MAX_PROBLEMS: usize = 20;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(120);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// What is written during the uploads before a cut ends up in the tails, so uploads that took longer are repeated.
const SHORT_UPLOAD: Duration = Duration::from_secs(10);
const MAX_UPLOADS_BEFORE_CUT: usize = 3;
/// The part that is written to test the bucket. No root names it.
const PROBE_PART: u64 = u64::MAX >> 1;
const PROBE: &[u8] = b"Chronik has tested whether this bucket accepts uploads.\n";
const WITHOUT_CUT: &str =
    "the backup may hold parts of transactions; run `chronikctl upgrade finalize`";

/// Its methods fail with a message for the operator.
pub(super) struct Creation<'a> {
    pub(super) fanout: &'a Fanout,
    pub(super) broker: &'a Broker,
    pub(super) bucket: &'a Bucket,
    pub(super) transactions: &'a TransactionService,
    pub(super) runs: &'a Runs,
    pub(super) run: Run,
    /// `None` until the intent is stored, and if the cluster's feature level allows no partial backup.
    pub(super) leader_wait: Option<&'a LeaderWait>,
    /// `None` until the cut is taken.
    pub(super) cut: Option<&'a Cut>,
}

/// A partition on its way into the backup.
struct Pending {
    topic: Arc<Topic>,
    number: usize,
    /// It only prepares a later cut: it uploads what is stable, and what the bucket has lost.
    precedes_cut: bool,
    /// It is ready for that later cut, and what is captured does not fit the current one.
    is_repaired: bool,
    target_offset: Option<i64>,
    /// The leader's response in the latest round.
    reply: Option<BackupCapture>,
    /// Since when no leader has responded.
    silent_since: Option<Instant>,
    /// Since when its uploads have failed while the bucket has worked.
    failing_since: Option<Instant>,
    /// Why it cannot be had as of the cut.
    miss_cause: Option<String>,
    /// What the latest comparison with the bucket has found.
    missing: Vec<Object>,
    error: Option<String>,
    /// It is captured, or its topic was deleted.
    is_done: bool,
    captured: Option<Box<PartitionBackup>>,
}

impl Creation<'_> {
    pub(super) async fn create(&self) -> Result<Backup, String> {
        let selection = &self.run.selection;
        selection
            .require_any(&self.broker.view().catalog)
            .map_err(|error| error.to_string())?;

        // Every later failure is retried until the deadline. A bucket that is unusable from the start is reported at once.
        let listing = list_backups(self.bucket).await;
        let listing = listing.map_err(|error| error.to_string())?;
        let created_ms = self.broker.deletion_guard().cluster_time_ms();
        let id = listing.next_id(created_ms);
        self.runs.update_current(|run| run.backup_id = Some(id));
        let rebuilds_bucket = self.store_intent(id).await?;

        let leader_wait = self.find_leader_wait(rebuilds_bucket).map(LeaderWait::new);
        let creation = Creation {
            run: self.run.clone(),
            leader_wait: leader_wait.as_ref(),
            ..*self
        };
        creation.observe_leaders();
        creation.repeat_cuts(id, created_ms).boxed().await
    }

    /// Takes cuts until the backup of one is stored, or fails for another reason than a missed cut.
    async fn repeat_cuts(&self, id: u64, created_ms: u64) -> Result<Backup, String> {
        let mut first_cut_at = None;
        let mut missed_cuts = 0;
        let mut is_last = false;
        loop {
            let mut writer = BackupWriter::new(id, created_ms, self.run.status.scheduled);
            writer.set_attempt(missed_cuts);
            writer.coverage_mut().selection = self.run.selection.clone();

            let cut = self.take_cut(id, is_last).boxed().await?;
            let since = *first_cut_at.get_or_insert_with(Instant::now);
            let creation = Creation {
                run: self.run.clone(),
                cut: cut.as_ref(),
                ..*self
            };
            let result = creation.capture_and_store(id, writer).boxed().await;
            let Some(cause) = cut.and_then(|cut| cut.miss_cause()) else {
                return result;
            };

            debug!(cause, "a backup takes another cut");
            self.broker.metrics().backup.missed_cuts.increment();
            self.runs.update_current(|run| run.problems = vec![cause]);
            self.pause(id, since).await?;

            missed_cuts += 1;
            is_last = self.leader_wait.is_some_and(|leader_wait| {
                is_last_cut(missed_cuts, since.elapsed(), leader_wait.duration())
            });
        }
    }

    /// Returns `None` if the cluster's feature level allows no cut.
    async fn take_cut(&self, id: u64, is_last: bool) -> Result<Option<Cut>, String> {
        let catalog = self.read_current_catalog(id).await?;
        if catalog.require(Feature::BackupCuts).is_err() {
            return Ok(None);
        }

        let included = list_partitions(&catalog, &self.run.selection);
        let excluded = list_excluded_topics(&catalog, &included);
        Box::pin(self.prepare_cut(id, included)).await?;

        let nodes: Vec<NodeId> = self.broker.view().catalog.nodes.keys().copied().collect();
        let lease = Box::pin(self.broker.cuts().begin(nodes, excluded)).await;
        let catalog = self.read_current_catalog(id).await?;
        let cut = Cut::take(self.fanout, self.broker, lease, &catalog, is_last)
            .boxed()
            .await;
        Ok(Some(cut))
    }

    /// Has the partitions that need a cut upload what is stable, which keeps the tails of their frozen logs short. It
    /// does not wait for a partition whose leader is silent, and not long for one whose uploads fail.
    async fn prepare_cut(&self, id: u64, mut all: Vec<Pending>) -> Result<(), String> {
        let total = all.len() as u64;
        self.runs.update_current(|run| run.partitions = total);

        for _ in 0..MAX_UPLOADS_BEFORE_CUT {
            for pending in &mut all {
                pending.precedes_cut = true;
                pending.target_offset = None;
                pending.is_done = false;
            }

            let since = Instant::now();
            loop {
                for batch in all.chunks_mut(BATCH_PARTITIONS) {
                    Box::pin(self.ask_leaders(batch, false)).await;
                }
                self.track_failing_uploads(id, &mut all).boxed().await;
                for pending in &mut all {
                    // Such a partition gets a full wait after the cut, and both waits must fit into the time limit.
                    let is_failing = self.leader_wait.is_some_and(|leader_wait| {
                        pending.has_failed_for(leader_wait.duration() / 2)
                    });
                    pending.is_done =
                        is_failing || pending.reply.as_ref().is_none_or(|reply| reply.is_uploaded);
                }
                if all.iter().all(|pending| pending.is_done) {
                    break;
                }

                self.publish_progress(&all);
                Box::pin(self.publish_problems(&all)).await;
                self.pause(id, since).await?;
            }

            if since.elapsed() < SHORT_UPLOAD {
                break;
            }
        }
        Ok(())
    }

    /// Fails if the cut is missed, which ends this attempt.
    fn require_cut(&self) -> Result<(), String> {
        match self.cut.and_then(Cut::miss_cause) {
            Some(cause) => Err(cause),
            None => Ok(()),
        }
    }

    async fn capture_and_store(&self, id: u64, mut writer: BackupWriter) -> Result<Backup, String> {
        // A topic that is created after the cut has no state as of the cut. Without a cut, the catalog must be newer than
        // the offsets.
        let mut catalog = self.read_current_catalog(id).await?;
        let mut omissions = Box::pin(self.capture_offsets(id, &mut writer)).await?;
        if self.cut.is_none() {
            catalog = self.read_current_catalog(id).await?;
        }

        let notes = self.list_damage_notes(id).await?;
        let left_out = Box::pin(self.capture_records(id, &catalog, &notes, &mut writer)).await?;
        omissions.extend(left_out);

        // Below feature level 2, a root cannot say that it is partial.
        if self.leader_wait.is_some() {
            writer.coverage_mut().add_restoring_topics(&catalog);
        }

        let latest = self.read_current_catalog(id).await?;
        let (part, root) = writer.finish(&catalog, &latest);
        self.store_part(id, part).await?;

        // Damage flags a backup only once its root exists, and is merely noted before. The first check keeps a damaged
        // backup from ever counting for `backup.keep`, and the second one covers the time in between.
        let later_notes = Box::pin(self.recheck_noted_objects(&root, &catalog, &notes)).await?;
        self.store_root(&root).await?;
        Box::pin(self.recheck_noted_objects(&root, &catalog, &later_notes)).await?;

        for note in list_settled_notes(notes, &catalog, &root.coverage) {
            _ = self.bucket.delete(&note).await;
        }

        omissions.extend(describe_omissions(&catalog, &self.run.selection));
        omissions.truncate(MAX_PROBLEMS);
        if self.cut.is_none() && catalog.topic(TRANSACTIONS_TOPIC).is_some() {
            omissions.push(WITHOUT_CUT.to_owned());
        }
        self.runs.update_current(|run| {
            run.problems = omissions;
            run.coverage = describe_coverage(&root.coverage);
        });
        Ok(root)
    }

    /// Returns how long a partition may be without a leader before it is left out, or `None` if none may be left out.
    fn find_leader_wait(&self, rebuilds_bucket: bool) -> Option<Duration> {
        let view = self.broker.view();
        view.catalog.require(Feature::PartialBackups).ok()?;

        let time_left = self.run.deadline.saturating_duration_since(Instant::now());
        Some(plan_leader_wait(time_left, rebuilds_bucket))
    }

    async fn list_damage_notes(&self, id: u64) -> Result<BTreeSet<String>, String> {
        let notes = self.retry(id, || self.bucket.list(DAMAGE_NOTES)).await?;
        Ok(notes.into_iter().map(|note| note.key).collect())
    }

    /// Fails if an object of the backup has proved to be damaged since the `known` notes were listed. Returns all notes.
    async fn recheck_noted_objects(
        &self,
        root: &Backup,
        catalog: &Catalog,
        known: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, String> {
        let id = root.id;
        let notes = self.list_damage_notes(id).await?;
        let new_notes: BTreeSet<String> = notes.difference(known).cloned().collect();
        let backup = StoredBackup::from_root(self.bucket, root.clone());

        for (topic, number) in list_noted_partitions(&new_notes, catalog) {
            let lost = self
                .retry(id, || {
                    find_lost_object(self.bucket, &backup, topic, number, &new_notes)
                })
                .await?;
            if let Some(key) = lost {
                return Err(format!(
                    "object {key} was lost or damaged after it was captured; the next backup uploads it again"
                ));
            }
        }
        Ok(notes)
    }

    /// Stores the intent, and makes an emptied bucket usable again. Returns whether it was emptied.
    async fn store_intent(&self, id: u64) -> Result<bool, String> {
        let ownership = self.broker.ownership();
        ownership
            .mark_bucket()
            .await
            .map_err(|error| error.to_string())?;

        // A bucket without the marker was emptied, or is the wrong one. Only an operator can tell which.
        // A backup of some topics cannot rebuild it: the replicas of the others would trust their manifests again.
        let has_all_topics = self.run.selection.is_all();
        let lacks_marker = match ownership.confirm_write().await {
            Ok(()) => false,
            Err(BucketError::NoBucket(_)) if !self.run.status.scheduled && has_all_topics => true,
            Err(error) => return Err(error.to_string()),
        };

        let stored = self.bucket.put(&intent_key(id), Bytes::from_static(INTENT));
        stored.await.map_err(|error| error.to_string())?;
        if lacks_marker {
            self.confirm_shared_bucket(id).await?;
        }

        // A node that has seen the marker once notices its loss only at the next probe, so it is stored or read again.
        let marker = self.broker.view().catalog.bucket.marker();
        if let Some(marker) = marker {
            if has_all_topics {
                self.retry(id, || self.bucket.put_marker(marker)).await?;
            } else {
                let read = self.bucket.read_marker(marker).await;
                read.map_err(|error| error.to_string())?;
            }
        }

        // A rollback to any earlier state is then noticed, however soon after the backup the nodes are lost.
        self.retry(id, || ownership.renew_generation()).await?;
        Ok(lacks_marker)
    }

    /// Fails unless a majority of the nodes see the intent, and none misses it. Otherwise this node may be the one whose
    /// directory is not mounted, and a marker would let it upload where no other node can read.
    async fn confirm_shared_bucket(&self, id: u64) -> Result<(), String> {
        let request = BackupProbeRequest { backup_id: id };
        let responses = self.fanout.broadcast_to(request, CALL_TIMEOUT, |_| true);
        let responses = responses.await.map_err(|error| error.message)?;
        let members = responses.len() + 1;

        let mut confirmations = 1;
        for (node, response) in responses {
            match response.result {
                Ok(probe) if probe.found => confirmations += 1,
                Ok(_) => {
                    let local = self.fanout.local_id();
                    return Err(format!(
                        "nodes {local} and {node} do not share a bucket; see `chronikctl storage check`"
                    ));
                }
                Err(_) => {}
            }
        }

        if confirmations <= members / 2 {
            return Err(
                "most nodes cannot read the bucket; see `chronikctl storage check`".to_owned(),
            );
        }
        Ok(())
    }

    /// Returns a catalog with all changes that were committed before the call.
    async fn read_current_catalog(&self, id: u64) -> Result<Box<Catalog>, String> {
        // The command also makes the cluster empty the prefixes of topics that are deleted later.
        let command = Command::ChangeBucket(BucketChange::BeginBackup(id));
        let proposals = self.broker.proposals();
        self.retry(id, || proposals.propose(command.clone(), PROPOSE_TIMEOUT))
            .await?;
        Ok(Box::new(Catalog::clone(&self.broker.view().catalog)))
    }

    /// Returns why partitions of `__consumer_offsets` were left out.
    async fn capture_offsets(
        &self,
        id: u64,
        writer: &mut BackupWriter,
    ) -> Result<Vec<String>, String> {
        let mut omissions = Vec::new();
        let catalog = self.read_current_catalog(id).await?;
        let Some(topic) = catalog.topic(OFFSETS_TOPIC) else {
            return Ok(omissions);
        };

        let mut remaining: Vec<usize> = (0..topic.partitions.len()).collect();
        let mut failing_since = None;
        let since = Instant::now();
        loop {
            let mut problems = Vec::new();
            for number in std::mem::take(&mut remaining) {
                let group = topic.partitions[number].group;
                match self.request_offsets(id, group).boxed().await {
                    Ok(stored) => {
                        omissions.extend(self.add_offsets(topic, number, stored, writer)?)
                    }
                    Err(error) => {
                        remaining.push(number);
                        problems.push(format!("{OFFSETS_TOPIC}/{number}: {error}"));
                        self.runs.update_current(|run| {
                            run.problems = problems.iter().take(MAX_PROBLEMS).cloned().collect()
                        });
                        self.require_time()?;
                    }
                }
            }
            if remaining.is_empty() {
                break;
            }

            // An outage of the bucket does not count against a partition.
            if let Some(leader_wait) = self.leader_wait
                && self.probe_bucket(id).await
            {
                let failing_since = *failing_since.get_or_insert_with(Instant::now);
                let mut groups = remaining
                    .iter()
                    .map(|number| topic.partitions[*number].group);
                if groups.all(|group| leader_wait.has_ended(group, failing_since)) {
                    omissions.extend(problems);
                    break;
                }
            } else {
                failing_since = None;
            }
            self.pause(id, since).await?;
        }

        for number in remaining {
            writer.coverage_mut().add_missing(topic, number as u32);
        }
        self.runs.update_current(|run| run.problems.clear());
        Ok(omissions)
    }

    async fn request_offsets(&self, id: u64, group: GroupUid) -> Result<BackupOffsets, String> {
        let leader = self.broker.view().reachable_leader(group).node;
        let leader = leader.ok_or("it has no leader")?;
        let request = BackupOffsetsRequest {
            backup_id: id,
            group_id: group.0,
            cut: self.cut.map(|cut| cut.describe_for_offsets(group)),
        };

        let response = if leader == self.fanout.local_id() {
            store_offsets(self.broker, self.bucket, request).await
        } else {
            self.fanout.call(leader, request, OFFSETS_TIMEOUT).await
        };
        response.map_err(|error| error.to_string())
    }

    /// Adds a leader's response to the backup. Returns the reason if the partition is left out instead.
    fn add_offsets(
        &self,
        topic: &Topic,
        number: usize,
        stored: BackupOffsets,
        writer: &mut BackupWriter,
    ) -> Result<Option<String>, String> {
        if let Some(cut) = self.cut
            && let Some(cause) = stored.missed_cut
        {
            let cause = format!("{OFFSETS_TOPIC}/{number}: {cause}");
            cut.on_partition_missed(cause.clone());
            self.require_cut()?;
            writer.coverage_mut().add_missing(topic, number as u32);
            return Ok(Some(cause));
        }

        if let Some(section) = &stored.section {
            let section = decode_value(section).map_err(|error| error.to_string())?;
            writer.add_offsets(section, stored.groups);
        }
        Ok(None)
    }

    /// Returns why partitions were left out.
    async fn capture_records(
        &self,
        id: u64,
        catalog: &Catalog,
        notes: &BTreeSet<String>,
        writer: &mut BackupWriter,
    ) -> Result<Vec<String>, String> {
        let mut omissions = Vec::new();
        let mut all = list_partitions(catalog, &self.run.selection);
        let total = all.len();
        self.runs
            .update_current(|run| run.partitions = total as u64);

        // This round fixes the targets and starts all uploads, so that a later batch need not wait for an earlier one.
        for batch in all.chunks_mut(BATCH_PARTITIONS) {
            self.ask_leaders(batch, false).await;
        }

        for start in (0..total).step_by(BATCH_PARTITIONS) {
            let batch = start..total.min(start + BATCH_PARTITIONS);
            let since = Instant::now();
            loop {
                self.ask_leaders(&mut all[batch.clone()], true).await;
                self.compare_with_bucket(&mut all[batch.clone()], notes)
                    .await;
                self.require_cut()?;
                self.track_failing_uploads(id, &mut all[batch.clone()])
                    .boxed()
                    .await;
                self.publish_progress(&all);

                let batch = &all[batch.clone()];
                if batch.iter().all(|pending| pending.is_done) {
                    break;
                }
                self.publish_problems(batch).await;
                if let Some(leader_wait) = self.leader_wait
                    && batch
                        .iter()
                        .all(|pending| pending.is_done || pending.is_unavailable(leader_wait))
                {
                    break;
                }
                if batch
                    .iter()
                    .all(|pending| pending.is_done || pending.is_lost())
                {
                    let message = "some records are neither in the bucket nor on a reachable replica; \
                                   see docs/runbooks/bucket-outage.md#lost-objects";
                    return Err(message.to_owned());
                }
                self.pause(id, since).await?;
            }

            self.runs.update_current(|run| run.problems.clear());
            for pending in &mut all[batch] {
                if !pending.is_done {
                    omissions.push(pending.leave_out(writer.coverage_mut()));
                }
                if let Some(captured) = pending.captured.take()
                    && let Some(part) = writer.add_partition(*captured)
                {
                    self.store_part(id, part).await?;
                }
            }
        }

        // All repairs share one further cut.
        if let Some(cut) = self.cut
            && all.iter().any(|pending| pending.is_repaired)
        {
            cut.mark_missed("missing or damaged objects were uploaded again".to_owned());
        }
        self.require_cut()?;
        Ok(omissions)
    }

    /// Sends one request to each leader of the partitions that are not done. A new leader thereby takes over the upload.
    async fn ask_leaders(&self, batch: &mut [Pending], with_contents: bool) {
        let view = self.broker.view();
        let mut by_leader: BTreeMap<NodeId, Vec<BackupTarget>> = BTreeMap::new();
        for pending in batch.iter_mut() {
            if view.catalog.topic_by_id(pending.topic.id).is_none() {
                pending.is_done = true;
            }

            // A frozen log stays on its node when the leadership moves.
            let frozen_on = pending.reply.as_ref().and_then(|reply| reply.frozen_on);
            let leader = view.leader(pending.group()).node;
            if !pending.is_done
                && pending.miss_cause.is_none()
                && let Some(leader) = frozen_on.map(NodeId).or(leader)
            {
                by_leader.entry(leader).or_default().push(BackupTarget {
                    group_id: pending.group().0,
                    target_offset: pending.target_offset,
                    missing_objects: encode_value(&pending.missing).to_vec(),
                    cut_epoch: self.cut.and_then(|cut| cut.epoch_of(pending.group())),
                    precedes_cut: pending.precedes_cut,
                });
            }
        }

        let mut calls = Vec::new();
        for (leader, partitions) in by_leader {
            let request = BackupCaptureRequest {
                partitions,
                with_contents,
                cut_id: self.cut.map(Cut::id),
            };
            calls.push(self.ask_leader(leader, request));
        }
        let responses = join_all(calls).await;

        let mut replies = BTreeMap::new();
        for response in responses.into_iter().flatten() {
            for reply in response.partitions {
                replies.insert(reply.group_id, reply);
            }
        }
        for pending in batch {
            pending.reply = replies.remove(&pending.group().0);
            if let Some(reply) = &pending.reply {
                pending.target_offset = Some(reply.target_offset);
                pending.silent_since = None;
            } else if pending.silent_since.is_none() {
                pending.silent_since = Some(Instant::now());
            }

            if let Some(cut) = self.cut
                && pending.has_missed_cut()
            {
                pending.miss_cut(cut, LEADER_CHANGED.to_owned());
            }
        }
    }

    /// Notes since when the uploads of each partition fail. An outage of the bucket does not count against a partition.
    async fn track_failing_uploads(&self, id: u64, batch: &mut [Pending]) {
        let is_bucket_working =
            batch.iter().any(Pending::is_upload_failing) && self.probe_bucket(id).await;
        for pending in batch.iter_mut().filter(|pending| !pending.is_done) {
            if is_bucket_working && pending.is_upload_failing() {
                pending.failing_since.get_or_insert_with(Instant::now);
            } else {
                pending.failing_since = None;
            }
        }
    }

    /// Returns whether the bucket accepts an upload from this node.
    async fn probe_bucket(&self, id: u64) -> bool {
        let key = part_key(id, PROBE_PART);
        let stored = self.put_and_read_back(&key, Bytes::from_static(PROBE));
        stored.boxed().await.is_ok()
    }

    fn observe_leaders(&self) {
        if let Some(leader_wait) = self.leader_wait {
            leader_wait.observe_leaders(&self.broker.view());
        }
    }

    async fn ask_leader(
        &self,
        leader: NodeId,
        request: BackupCaptureRequest,
    ) -> Result<BackupCaptures, AdminError> {
        if leader == self.fanout.local_id() {
            capture_partitions(self.broker, request).await
        } else {
            self.fanout.call(leader, request, CALL_TIMEOUT).await
        }
    }

    async fn compare_with_bucket(&self, batch: &mut [Pending], notes: &BTreeSet<String>) {
        for chunk in batch.chunks_mut(CONCURRENT_LISTINGS) {
            let mut comparisons = Vec::new();
            for pending in chunk.iter_mut() {
                comparisons.push(pending.compare(self.bucket, notes, self.cut));
            }
            let results = join_all(comparisons).await;

            // During an outage every further listing would wait for its timeout too.
            let has_failed = results.iter().any(Result::is_err);
            for (pending, result) in chunk.iter_mut().zip(results) {
                pending.error = result.err();
            }
            if has_failed {
                return;
            }
        }
    }

    fn publish_progress(&self, all: &[Pending]) {
        let open = all.iter().filter(|pending| !pending.is_done);
        let replies = open.clone().filter_map(|pending| pending.reply.as_ref());
        let missing_bytes: u64 = replies.map(|reply| reply.missing_bytes).sum();
        let done = all.len() - open.count();

        self.runs.update_current(|run| {
            run.captured_partitions = done as u64;
            run.missing_bytes = missing_bytes;
        });
    }

    async fn publish_problems(&self, batch: &[Pending]) {
        // A partition knows only the producer id of a transaction. Its coordinator knows the name.
        let mut transactional_ids = BTreeMap::new();
        if batch.iter().any(Pending::waits_for_transaction) {
            let listed = self
                .transactions
                .list(TransactionListRequest::default())
                .await;
            for transaction in listed.unwrap_or_default().transactions {
                transactional_ids.insert(transaction.producer_id, transaction.transactional_id);
            }
        }

        let mut problems = Vec::new();
        for pending in batch {
            if let Some(cause) = pending.describe_problem(&transactional_ids) {
                problems.push(format!(
                    "{}/{}: {cause}",
                    pending.topic.name, pending.number
                ));
            }
        }
        problems.truncate(MAX_PROBLEMS);
        self.runs.update_current(|run| run.problems = problems);
    }

    async fn store_part(&self, id: u64, part: Part) -> Result<(), String> {
        let key = part_key(id, part.number);
        let bytes = Bytes::from(part.bytes);
        self.retry(id, || self.put_and_read_back(&key, bytes.clone()))
            .await
    }

    async fn store_root(&self, root: &Backup) -> Result<(), String> {
        let id = root.id;
        let unpublished = StoredBackup::from_root(self.bucket, root.clone());
        self.retry(id, || unpublished.verify_metadata()).await?;

        // A new metadata leader removes the intent, which lets deletions go on. If the intent still exists after the root
        // does, there was no moment in which the backup's objects were unprotected.
        let key = root_key(id);
        require_intent(self.retry(id, || has_intent(self.bucket, id)).await?)?;
        self.retry(id, || self.put_and_read_back(&key, root.encode()))
            .await?;
        require_intent(self.retry(id, || has_intent(self.bucket, id)).await?)
    }

    async fn put_and_read_back(&self, key: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.bucket.put(key, bytes.clone()).await?;
        let stored = self.bucket.get(key, 0..bytes.len() as u64).await?;
        if stored != bytes {
            let message = format!("{key} differs from what was just stored");
            return Err(BucketError::Unavailable(message));
        }
        Ok(())
    }

    /// Repeats a step until it succeeds or the time is over. Meanwhile its error is the backup's problem.
    async fn retry<T, E: Display, F>(&self, id: u64, step: impl Fn() -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, E>>,
    {
        let since = Instant::now();
        loop {
            let problem = match Box::pin(step()).await {
                Ok(value) => {
                    self.runs.update_current(|run| run.problems.clear());
                    return Ok(value);
                }
                Err(error) => error.to_string(),
            };
            self.runs.update_current(|run| run.problems = vec![problem]);
            self.pause(id, since).await?;
        }
    }

    fn require_time(&self) -> Result<(), String> {
        if Instant::now() >= self.run.deadline {
            return Err(
                "it did not finish in time; the next backup uses what is uploaded".to_owned(),
            );
        }
        Ok(())
    }

    /// Waits before the next attempt, the longer the more time has passed `since` the first one.
    async fn pause(&self, id: u64, since: Instant) -> Result<(), String> {
        self.require_cut()?;
        self.require_time()?;

        tokio::time::sleep((since.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        self.observe_leaders();
        require_intent(has_intent(self.bucket, id).await.unwrap_or(true))
    }
}

impl Pending {
    fn group(&self) -> GroupUid {
        self.topic.partitions[self.number].group
    }

    fn is_lost(&self) -> bool {
        self.reply
            .as_ref()
            .is_some_and(|reply| reply.lost.is_some())
    }

    fn is_upload_failing(&self) -> bool {
        let reply = self.reply.as_ref();
        reply.is_some_and(|reply| reply.is_upload_failing && !reply.is_uploaded)
    }

    fn has_failed_for(&self, duration: Duration) -> bool {
        self.failing_since
            .is_some_and(|since| since.elapsed() >= duration)
    }

    fn is_unavailable(&self, leader_wait: &LeaderWait) -> bool {
        let is_silent = self
            .silent_since
            .is_some_and(|since| leader_wait.has_ended(self.group(), since));
        is_silent
            || self.is_lost()
            || self.miss_cause.is_some()
            || self.has_failed_for(leader_wait.duration())
    }

    /// Puts an empty log in its place, and returns the reason for the operator.
    fn leave_out(&mut self, coverage: &mut Coverage) -> String {
        let mut cause = self.describe_problem(&BTreeMap::new()).unwrap_or_default();
        if self.is_lost() {
            cause.push_str("; see docs/runbooks/bucket-outage.md#lost-objects");
        }

        let number = self.number as u32;
        coverage.add_missing(&self.topic, number);
        self.captured = Some(Box::new(PartitionBackup::empty(self.topic.id, number)));
        self.is_done = true;
        format!("{}/{number}: {cause}", self.topic.name)
    }

    fn waits_for_transaction(&self) -> bool {
        let reply = self.reply.as_ref();
        reply.is_some_and(|reply| reply.open_producer_id.is_some())
    }

    /// Accepts the manifest in the leader's response if the bucket has all its objects.
    async fn compare(
        &mut self,
        bucket: &Bucket,
        notes: &BTreeSet<String>,
        cut: Option<&Cut>,
    ) -> Result<(), String> {
        let contents = self.reply.as_mut().and_then(|reply| reply.contents.take());
        let Some(contents) = contents else {
            return Ok(());
        };
        let decoded = decode_value::<PartitionBackup>(&contents);
        let mut partition = Box::new(decoded.map_err(|error| error.to_string())?);

        let missing = find_missing_objects(bucket, &mut partition, notes).await;
        self.missing = missing.map_err(|error| error.to_string())?;
        self.missing.truncate(MAX_REPORTED_OBJECTS);
        if !self.missing.is_empty() {
            self.begin_repair_if_frozen();
            return Ok(());
        }

        if let Some(cut) = cut
            && self.is_frozen()
            && let Err(error) = cut.commits().end_transactions(&mut partition)
        {
            self.miss_cut(cut, error.to_string());
            return Ok(());
        }
        self.is_repaired = self.precedes_cut;
        self.captured = Some(partition);
        self.is_done = true;
        Ok(())
    }

    fn is_frozen(&self) -> bool {
        let reply = self.reply.as_ref();
        reply.is_some_and(|reply| reply.frozen_on.is_some())
    }

    /// Whether the leader has described its live log, which may have transactions or deletions from after the cut.
    fn has_missed_cut(&self) -> bool {
        let reply = self.reply.as_ref();
        reply.is_some_and(|reply| reply.needs_cut) && !self.is_frozen() && !self.precedes_cut
    }

    /// Drops the leader's response, because the backup must not hold what that describes.
    fn miss_cut(&mut self, cut: &Cut, cause: String) {
        cut.on_partition_missed(format!("{}/{}: {cause}", self.topic.name, self.number));
        self.miss_cause = Some(cause);
        self.reply = None;
    }

    /// A frozen log keeps naming the objects that the bucket has lost. So the leader repairs its manifest, for another cut.
    fn begin_repair_if_frozen(&mut self) {
        if self.is_frozen() {
            self.precedes_cut = true;
            self.target_offset = None;
            self.reply = None;
        }
    }

    /// Returns `None` if the partition is done, or only needs time for its upload.
    fn describe_problem(&self, transactional_ids: &BTreeMap<i64, String>) -> Option<String> {
        if self.is_done {
            return None;
        }
        if let Some(cause) = &self.miss_cause {
            return Some(cause.clone());
        }
        let Some(reply) = &self.reply else {
            return Some("no leader responded".to_owned());
        };
        if let Some(lost) = &reply.lost {
            return Some(format!("no reachable replica has {lost}"));
        }

        if let Some(producer_id) = reply.open_producer_id {
            let transaction = match transactional_ids.get(&producer_id) {
                Some(name) => format!("transaction {name:?}"),
                None => "a transaction".to_owned(),
            };
            return Some(format!(
                "{transaction} of producer {producer_id} is open since offset {}; see `chronikctl txn list`",
                reply.open_since_offset
            ));
        }

        if let Some(error) = self.error.as_ref().or(reply.error.as_ref()) {
            return Some(error.clone());
        }
        if self.missing.is_empty() {
            return None;
        }
        let objects = plural(self.missing.len(), "missing or damaged object");
        Some(format!("uploading {objects} again"))
    }
}

/// Replaces a partition's pages with their contents, and returns the objects that must be uploaded again.
async fn find_missing_objects(
    bucket: &Bucket,
    partition: &mut PartitionBackup,
    notes: &BTreeSet<String>,
) -> Result<Vec<Object>, BucketError> {
    let inventory = take_inventory(bucket, &partition.prefix(), &partition.objects).await?;

    // The first page may list objects whose records are all deleted.
    let start_offset = partition.start_offset;
    let mut missing = inventory.missing;
    missing.retain(|object| object.next_offset > start_offset);
    partition.objects = inventory.objects;
    partition
        .objects
        .retain(|object| object.next_offset > start_offset);

    for object in &partition.objects {
        let key = partition.object_key(object);
        let is_suspect = notes.contains(&damage_note_key(&key)) && !missing.contains(object);
        if is_suspect && find_damage(bucket, key, *object).await?.is_some() {
            missing.push(*object);
        }
    }
    Ok(missing)
}

/// Returns the key of an object that the backup names in this partition, if one is missing, or is noted and damaged.
async fn find_lost_object(
    bucket: &Bucket,
    backup: &StoredBackup,
    topic: TopicId,
    number: u32,
    notes: &BTreeSet<String>,
) -> Result<Option<String>, BackupError> {
    let Some(mut partition) = backup.load_partition(topic, number).await? else {
        return Ok(None);
    };
    let missing = find_missing_objects(bucket, &mut partition, notes).await?;
    Ok(missing.first().map(|object| partition.object_key(object)))
}

fn list_noted_partitions(notes: &BTreeSet<String>, catalog: &Catalog) -> Vec<(TopicId, u32)> {
    let mut prefixes = BTreeSet::new();
    for note in notes {
        prefixes.extend(parse_damage_note_key(note).map(|(prefix, _)| prefix));
    }
    if prefixes.is_empty() {
        return Vec::new();
    }

    let mut partitions = Vec::new();
    for topic in catalog.topics.values() {
        for number in 0..topic.partitions.len() as u32 {
            if prefixes.contains(Location::new(topic.id, number).prefix()) {
                partitions.push((topic.id, number));
            }
        }
    }
    partitions
}

/// Returns the notes that a backup has dealt with. No manifest of a topic that it holds names a noted object any more,
/// unless that has proved to be intact.
fn list_settled_notes(
    mut notes: BTreeSet<String>,
    catalog: &Catalog,
    coverage: &Coverage,
) -> BTreeSet<String> {
    for topic in catalog.topics.values() {
        if !coverage.holds_all_of(topic) {
            let prefix = damage_note_key(&format!("{}/", topic.id));
            notes.retain(|note| !note.starts_with(&prefix));
        }
    }
    notes
}

/// Returns the selected partitions in the order of a backup. Of the internal topics, it holds only the consumer offsets.
/// A topic whose restore is still copying has no records but those of another backup.
fn list_partitions(catalog: &Catalog, selection: &TopicSelection) -> Vec<Pending> {
    let mut topics: Vec<&Arc<Topic>> = catalog.topics.values().collect();
    topics
        .retain(|topic| !topic.internal && !topic.is_restoring() && selection.selects(&topic.name));
    topics.sort_unstable_by_key(|topic| topic.id);

    let mut all = Vec::new();
    for topic in topics {
        for number in 0..topic.partitions.len() {
            all.push(Pending {
                topic: Arc::clone(topic),
                number,
                precedes_cut: false,
                is_repaired: false,
                target_offset: None,
                reply: None,
                silent_since: None,
                failing_since: None,
                miss_cause: None,
                missing: Vec::new(),
                error: None,
                is_done: false,
                captured: None,
            });
        }
    }
    all
}

fn describe_omissions(catalog: &Catalog, selection: &TopicSelection) -> Vec<String> {
    catalog
        .topics
        .values()
        .filter(|topic| topic.is_restoring() && selection.selects(&topic.name))
        .take(MAX_PROBLEMS)
        .map(|topic| {
            format!(
                "the backup lacks topic {}, which was still being restored",
                topic.name
            )
        })
        .collect()
}

/// Returns the topics whose logs no node needs to freeze.
fn list_excluded_topics(catalog: &Catalog, included: &[Pending]) -> Vec<TopicId> {
    let included: BTreeSet<TopicId> = included.iter().map(|pending| pending.topic.id).collect();
    let mut excluded = Vec::new();
    for topic in catalog.topics.values() {
        if !topic.internal && !included.contains(&topic.id) {
            excluded.push(topic.id);
        }
    }
    excluded
}

fn require_intent(exists: bool) -> Result<(), String> {
    if !exists {
        return Err("it was deleted before it was complete, or the bucket was emptied".to_owned());
    }
    Ok(())
}
