//! Creates one backup, on the metadata leader. The order of the steps is what makes it a restore point:
//!
//! 1. The intent is stored. From now on no leader deletes an object.
//! 2. The consumer offsets are captured, and then the catalog.
//! 3. The high watermark of each partition becomes its *target*. A pipeline writes its output before it commits its
//!    offsets, so the output of every captured offset is below the targets, and a restored pipeline skips no input.
//! 4. The leaders upload up to the targets. That waits for open transactions, because uploads end at the last stable offset.
//! 5. Each manifest is compared with the bucket, and what is missing is uploaded again.
//! 6. The root is stored.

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
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::partition::manifest::Object;
use chronik_core::tier::backup::layout::{
    DAMAGE_NOTES, damage_note_key, intent_key, part_key, root_key,
};
use chronik_core::tier::backup::{
    Backup, BackupWriter, Part, PartitionBackup, decode_value, encode_value,
};
use futures_util::future::join_all;

use super::capture::{capture_partitions, has_intent, store_offsets};
use super::runs::{Run, Runs};
use crate::admin::errors::PROPOSE_TIMEOUT;
use crate::admin::fanout::Fanout;
use crate::admin::names::plural;
use crate::admin::service::transactions::TransactionService;
use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError};
use crate::coordinator::OFFSETS_TOPIC;
use crate::remote::backups::{StoredBackup, list_backups};
use crate::remote::inventory::{find_damage, take_inventory};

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

/// Its methods fail with a message for the operator.
pub(super) struct Creation<'a> {
    pub(super) fanout: &'a Fanout,
    pub(super) broker: &'a Broker,
    pub(super) bucket: &'a Bucket,
    pub(super) transactions: &'a TransactionService,
    pub(super) runs: &'a Runs,
    pub(super) run: Run,
}

/// A partition on its way into the backup.
struct Pending {
    topic: Arc<Topic>,
    number: usize,
    target_offset: Option<i64>,
    /// The leader's response in the latest round.
    reply: Option<BackupCapture>,
    /// What the latest comparison with the bucket has found.
    missing: Vec<Object>,
    error: Option<String>,
    /// It is captured, or its topic was deleted.
    is_done: bool,
    captured: Option<Box<PartitionBackup>>,
}

impl Creation<'_> {
    pub(super) async fn create(&self) -> Result<Backup, String> {
        // Every later failure is retried until the deadline. A bucket that is unusable from the start is reported at once.
        let listing = list_backups(self.bucket).await;
        let listing = listing.map_err(|error| error.to_string())?;
        let created_ms = self.broker.deletion_guard().cluster_time_ms();
        let id = listing.next_id(created_ms);
        self.runs.update_current(|run| run.backup_id = Some(id));
        self.store_intent(id).await?;

        let mut writer = BackupWriter::new(id, created_ms, self.run.status.scheduled);
        self.capture_offsets(id, &mut writer).await?;

        let catalog = self.read_current_catalog(id).await?;
        let notes = self.retry(id, || self.bucket.list(DAMAGE_NOTES)).await?;
        let notes: BTreeSet<String> = notes.into_iter().map(|note| note.key).collect();
        Box::pin(self.capture_records(id, &catalog, &notes, &mut writer)).await?;

        let latest = self.read_current_catalog(id).await?;
        let (part, root) = writer.finish(&catalog, &latest);
        self.store_part(id, part).await?;
        self.store_root(&root).await?;

        // No manifest names a noted object any more, unless it has proved to be intact.
        for note in &notes {
            _ = self.bucket.delete(note).await;
        }

        let omissions = describe_omissions(&catalog);
        self.runs.update_current(|run| run.problems = omissions);
        Ok(root)
    }

    /// Stores the intent, and makes an emptied bucket usable again.
    async fn store_intent(&self, id: u64) -> Result<(), String> {
        let ownership = self.broker.ownership();
        ownership
            .mark_bucket()
            .await
            .map_err(|error| error.to_string())?;

        // A bucket without the marker was emptied, or is the wrong one. Only an operator can tell which.
        let lacks_marker = match ownership.confirm_write().await {
            Ok(()) => false,
            Err(BucketError::NoBucket(_)) if !self.run.status.scheduled => true,
            Err(error) => return Err(error.to_string()),
        };

        let stored = self.bucket.put(&intent_key(id), Bytes::from_static(INTENT));
        stored.await.map_err(|error| error.to_string())?;
        if lacks_marker {
            self.confirm_shared_bucket(id).await?;
        }

        // A node that has seen the marker once notices its loss only at the next probe, so it is always stored again.
        let marker = self.broker.view().catalog.bucket.marker();
        if let Some(marker) = marker {
            self.retry(id, || self.bucket.put_marker(marker)).await?;
        }

        // A rollback to any earlier state is then noticed, however soon after the backup the nodes are lost.
        self.retry(id, || ownership.renew_generation()).await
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

    async fn capture_offsets(&self, id: u64, writer: &mut BackupWriter) -> Result<(), String> {
        let catalog = self.read_current_catalog(id).await?;
        let Some(topic) = catalog.topic(OFFSETS_TOPIC) else {
            return Ok(());
        };

        for (number, partition) in topic.partitions.iter().enumerate() {
            let group = partition.group;
            let stored = self
                .retry(id, || self.request_offsets(id, group, number))
                .await?;
            if let Some(section) = &stored.section {
                let section = decode_value(section).map_err(|error| error.to_string())?;
                writer.add_offsets(section, stored.groups);
            }
        }
        Ok(())
    }

    async fn request_offsets(
        &self,
        id: u64,
        group: GroupUid,
        number: usize,
    ) -> Result<BackupOffsets, String> {
        let leader = self.broker.view().leader(group).node;
        let leader = leader.ok_or_else(|| format!("{OFFSETS_TOPIC}/{number} has no leader"))?;
        let request = BackupOffsetsRequest {
            backup_id: id,
            group_id: group.0,
        };

        let response = if leader == self.fanout.local_id() {
            store_offsets(self.broker, self.bucket, request).await
        } else {
            self.fanout.call(leader, request, OFFSETS_TIMEOUT).await
        };
        response.map_err(|error| format!("{OFFSETS_TOPIC}/{number}: {error}"))
    }

    async fn capture_records(
        &self,
        id: u64,
        catalog: &Catalog,
        notes: &BTreeSet<String>,
        writer: &mut BackupWriter,
    ) -> Result<(), String> {
        let mut all = list_partitions(catalog);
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
                self.publish_progress(&all);

                let batch = &all[batch.clone()];
                if batch.iter().all(|pending| pending.is_done) {
                    break;
                }
                self.publish_problems(batch).await;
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
                if let Some(captured) = pending.captured.take()
                    && let Some(part) = writer.add_partition(*captured)
                {
                    self.store_part(id, part).await?;
                }
            }
        }
        Ok(())
    }

    /// Sends one request to each leader of the partitions that are not done. A new leader thereby takes over the upload.
    async fn ask_leaders(&self, batch: &mut [Pending], with_contents: bool) {
        let view = self.broker.view();
        let mut by_leader: BTreeMap<NodeId, Vec<BackupTarget>> = BTreeMap::new();
        for pending in batch.iter_mut() {
            if view.catalog.topic_by_id(pending.topic.id).is_none() {
                pending.is_done = true;
            }
            if !pending.is_done
                && let Some(leader) = view.leader(pending.group()).node
            {
                by_leader.entry(leader).or_default().push(BackupTarget {
                    group_id: pending.group().0,
                    target_offset: pending.target_offset,
                    missing_objects: encode_value(&pending.missing).to_vec(),
                });
            }
        }

        let mut calls = Vec::new();
        for (leader, partitions) in by_leader {
            let request = BackupCaptureRequest {
                partitions,
                with_contents,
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
            }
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
                comparisons.push(pending.compare(self.bucket, notes));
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

    /// Waits before the next attempt, the longer the more time has passed `since` the first one.
    async fn pause(&self, id: u64, since: Instant) -> Result<(), String> {
        if Instant::now() >= self.run.deadline {
            return Err(
                "it did not finish in time; the next backup uses what is uploaded".to_owned(),
            );
        }

        tokio::time::sleep((since.elapsed() / 4).clamp(MIN_PAUSE, MAX_PAUSE)).await;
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

    fn waits_for_transaction(&self) -> bool {
        let reply = self.reply.as_ref();
        reply.is_some_and(|reply| reply.open_producer_id.is_some())
    }

    /// Accepts the manifest in the leader's response if the bucket has all its objects.
    async fn compare(&mut self, bucket: &Bucket, notes: &BTreeSet<String>) -> Result<(), String> {
        let contents = self.reply.as_mut().and_then(|reply| reply.contents.take());
        let Some(contents) = contents else {
            return Ok(());
        };
        let decoded = decode_value::<PartitionBackup>(&contents);
        let mut partition = Box::new(decoded.map_err(|error| error.to_string())?);

        let missing = find_missing_objects(bucket, &mut partition, notes).await;
        self.missing = missing.map_err(|error| error.to_string())?;
        self.missing.truncate(MAX_REPORTED_OBJECTS);
        if self.missing.is_empty() {
            self.captured = Some(partition);
            self.is_done = true;
        }
        Ok(())
    }

    /// Returns `None` if the partition is done, or only needs time for its upload.
    fn describe_problem(&self, transactional_ids: &BTreeMap<i64, String>) -> Option<String> {
        if self.is_done {
            return None;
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

/// Returns the partitions in the order of a backup. Of the internal topics, it holds only the consumer offsets. A topic
/// whose restore is still copying has no records but those of another backup.
fn list_partitions(catalog: &Catalog) -> Vec<Pending> {
    let mut topics: Vec<&Arc<Topic>> = catalog.topics.values().collect();
    topics.retain(|topic| !topic.internal && !topic.is_restoring());
    topics.sort_unstable_by_key(|topic| topic.id);

    let mut all = Vec::new();
    for topic in topics {
        for number in 0..topic.partitions.len() {
            all.push(Pending {
                topic: Arc::clone(topic),
                number,
                target_offset: None,
                reply: None,
                missing: Vec::new(),
                error: None,
                is_done: false,
                captured: None,
            });
        }
    }
    all
}

fn describe_omissions(catalog: &Catalog) -> Vec<String> {
    catalog
        .topics
        .values()
        .filter(|topic| topic.is_restoring())
        .take(MAX_PROBLEMS)
        .map(|topic| {
            format!(
                "the backup lacks topic {}, which was still being restored",
                topic.name
            )
        })
        .collect()
}

fn require_intent(exists: bool) -> Result<(), String> {
    if !exists {
        return Err("it was deleted before it was complete, or the bucket was emptied".to_owned());
    }
    Ok(())
}
