//! The I/O of tiered storage. The shard schedules the jobs of partitions, and `chronik_core::tier` decides them.
//!
//! One task runs three loops until the node stops:
//!
//! - It starts a thread for each job. The shards divide `tier.threads` among them, which bounds the number of threads.
//! - It tells the shards about the node's newest stored snapshot. An object is deleted only after a snapshot that no
//!   longer names it is in the bucket, so this loop also requests snapshots when deletions wait for one.
//! - On the metadata leader, it deletes the objects of deleted topics, whose partitions no longer have a leader to do it.

mod worker;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use chronik_core::catalog::{BucketChange, Command};
use chronik_core::ids::{GroupUid, TopicId};
use chronik_core::tier::DeletionDelay;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tracing::{debug, info};

use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError};
use crate::shard::event::ControlEvent;
use crate::shard::{ShardRouter, TierEvent, TierJob, TierOptions};
use worker::Worker;

/// What the work on the bucket needs of the node.
#[derive(Clone)]
pub(crate) struct TierService {
    pub(crate) options: TierOptions,
    pub(crate) bucket: Bucket,
    pub(crate) reader: chronik_wal::Reader,
    pub(crate) shard: ShardRouter,
    pub(crate) broker: Broker,
}

/// The node's snapshots, as far as deletions depend on them.
pub(crate) struct StoredSnapshots {
    /// When the newest one in the bucket was taken; 0 if there is none.
    pub(crate) newest_ms: Box<dyn Fn() -> i64 + Send + Sync>,
    pub(crate) request: Box<dyn Fn() + Send + Sync>,
}

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_DELETIONS: usize = 8;

impl TierService {
    /// Runs until the node stops. A job that is unfinished then leaves at most an object that a later sweep finds.
    pub(crate) async fn run(
        self,
        jobs: mpsc::Receiver<TierJob>,
        snapshots: StoredSnapshots,
        mut stopping: watch::Receiver<bool>,
    ) {
        let (request_snapshot, snapshot_requests) = mpsc::channel(1);
        tokio::select! {
            () = self.run_jobs(jobs) => {}
            () = self.report_snapshots_to_shards(&snapshots, snapshot_requests) => {}
            () = self.empty_deleted_topics(&snapshots, request_snapshot) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    /// Runs each job on a thread of its own. Every job is answered, or it would keep its place among `tier.threads`.
    async fn run_jobs(&self, mut jobs: mpsc::Receiver<TierJob>) {
        while let Some(job) = jobs.recv().await {
            let service = self.clone();
            let runtime = Handle::current();
            let replica = job.replica;
            let thread = std::thread::Builder::new().name("tier".to_owned());
            let spawned = thread.spawn(move || service.run_job_blocking(&runtime, job));

            if let Err(error) = spawned {
                let result = Box::new(Err(format!("cannot start a thread: {error}")));
                let finished = TierEvent::Finished { replica, result };
                self.shard.send_reliably(ControlEvent::Tier(finished)).await;
            }
        }
    }

    fn run_job_blocking(&self, runtime: &Handle, job: TierJob) {
        let replica = job.replica;
        let result = match catch_unwind(AssertUnwindSafe(|| Worker::run(self, runtime, job))) {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("a job ended unexpectedly; see the log".to_owned()),
        };

        let result = Box::new(result);
        let finished = TierEvent::Finished { replica, result };
        self.shard.send_blocking(ControlEvent::Tier(finished));
    }

    /// Fails unless this node's bucket is the one with the cluster's objects.
    ///
    /// A node with a wrong URL or an unmounted directory would upload where no other node can read, and the replicas would
    /// then trim those records. So the cluster's first job stores a *marker*, a random number, both in the bucket and in
    /// the catalog, and every job checks that the bucket has it.
    async fn check_bucket(&self) -> Result<(), BucketError> {
        let cluster_id = self.broker.view().catalog.cluster_id.clone();
        let marker = self.broker.view().catalog.bucket.marker();
        let marker = match marker {
            Some(marker) => marker,
            None => self.mark_bucket(&cluster_id).await?,
        };
        self.bucket.check_marker(&cluster_id, Some(marker)).await
    }

    /// Stores a new marker, and returns the one that the catalog has accepted. Several first jobs may race, so that may
    /// be the marker of another one.
    async fn mark_bucket(&self, cluster_id: &str) -> Result<u64, BucketError> {
        let own_marker = random();
        self.bucket.put_marker(cluster_id, own_marker).await?;

        let proposal = self.propose_marker(own_marker);
        let Ok(Some(marker)) = tokio::time::timeout(PROPOSE_TIMEOUT, proposal).await else {
            let problem = "the first upload waits for a leader of the metadata log";
            return Err(BucketError::Unavailable(problem.to_owned()));
        };

        if marker != own_marker {
            _ = self.bucket.delete_marker(cluster_id, own_marker).await;
        }
        Ok(marker)
    }

    /// Proposes a marker, and waits until this node's catalog has one.
    async fn propose_marker(&self, marker: u64) -> Option<u64> {
        let mut views = self.broker.view_changes();
        let command = Command::ChangeBucket(BucketChange::Mark(marker));
        let proposals = self.broker.proposals();
        proposals.propose(command, PROPOSE_TIMEOUT).await.ok()?;

        let marked = views.wait_for(|view| view.catalog.bucket.marker().is_some());
        let view = marked.await.ok()?;
        view.catalog.bucket.marker()
    }

    /// Tells the shards when the newest stored snapshot was taken, and requests a new one if deletions wait for it.
    async fn report_snapshots_to_shards(
        &self,
        snapshots: &StoredSnapshots,
        mut snapshot_requests: mpsc::Receiver<()>,
    ) {
        let pause = Duration::from_millis(self.options.settings.delete_after_ms.unsigned_abs());
        let mut requested_at: Option<Instant> = None;
        loop {
            tokio::time::sleep(self.options.check_interval).await;
            if !self.broker.view().catalog.bucket.is_used() {
                continue;
            }

            let taken_at_ms = self.newest_snapshot_ms(snapshots);
            let responses = self
                .shard
                .call_tiering(|reply| TierEvent::PollSnapshotDemand { taken_at_ms, reply })
                .await;
            let partitions_wait = responses.is_some_and(|responses| responses.contains(&true));
            let deleted_topics_wait = snapshot_requests.try_recv().is_ok();

            // While the bucket is down no snapshot gets stored, and requests without a pause would only push the older
            // snapshots off the local disk.
            let is_due = requested_at.is_none_or(|at| at.elapsed() >= pause);
            if (partitions_wait || deleted_topics_wait) && is_due && !self.options.is_private {
                requested_at = Some(Instant::now());
                (snapshots.request)();
            }
        }
    }

    /// Returns when the newest stored snapshot was taken. A private bucket holds no snapshots, so no restore can need its
    /// objects; the current time then lets deletions proceed without one.
    fn newest_snapshot_ms(&self, snapshots: &StoredSnapshots) -> i64 {
        if self.options.is_private {
            self.broker.deletion_guard().cluster_time_ms().cast_signed()
        } else {
            (snapshots.newest_ms)()
        }
    }

    /// Deletes the objects of deleted topics, after the same wait as for any other object.
    async fn empty_deleted_topics(
        &self,
        snapshots: &StoredSnapshots,
        request_snapshot: mpsc::Sender<()>,
    ) {
        let mut delay = DeletionDelay::default();
        let delay_ms = self.options.settings.delete_after_ms;
        loop {
            tokio::time::sleep(self.options.check_interval).await;
            let Ok(permit) = self.broker.deletion_guard().permit() else {
                continue;
            };

            let view = self.broker.view();
            let bucket = &view.catalog.bucket;
            let snapshot_ms = self.newest_snapshot_ms(snapshots);
            let now_ms = permit.now_ms;

            // The wait runs on every node, so that a new metadata leader does not begin it again.
            let deletable_below =
                delay.deletable_below(bucket.deletions(), delay_ms, snapshot_ms, now_ms);

            let is_leader = view.leader(GroupUid::META).node == Some(self.broker.settings().node);
            let has_deleted_topics = !bucket.deleted_topics(u64::MAX).is_empty();
            if !is_leader || !view.is_caught_up || !has_deleted_topics {
                continue;
            }

            if delay.wants_snapshot(delay_ms, snapshot_ms, now_ms) {
                _ = request_snapshot.try_send(());
            }
            for topic in bucket.deleted_topics(deletable_below) {
                if let Err(error) = self.empty_topic(topic).await {
                    debug!(%topic, %error, "cannot delete the objects of a deleted topic");
                    self.broker.metrics().tier.failures.increment();
                    break;
                }
            }
        }
    }

    /// Deletes everything below the prefixes of a deleted topic, and then removes the topic from the catalog's list.
    async fn empty_topic(&self, topic: TopicId) -> Result<(), BucketError> {
        let bucket = &self.bucket;
        let metrics = &self.broker.metrics().tier;
        let view = self.broker.view();
        let cluster_id = &view.catalog.cluster_id;
        let marker = view.catalog.bucket.marker();
        bucket.check_marker(cluster_id, marker).await?;

        let mut objects = 0;
        for prefix in view.catalog.topic_prefixes(topic) {
            for partition in bucket.list_dirs(&prefix).await? {
                // Deletions may have been put on hold or paused since this loop began.
                let is_paused = self.broker.deletion_guard().await_permit().await.is_err();
                if is_paused || self.broker.view().catalog.bucket.hold().is_some() {
                    return Ok(());
                }

                let listed = bucket.list(&format!("{prefix}/{partition}")).await?;
                let count = listed.len() as u64;
                stream::iter(listed)
                    .map(|object| bucket.delete(&object.key))
                    .buffer_unordered(CONCURRENT_DELETIONS)
                    .try_collect::<Vec<()>>()
                    .await?;
                metrics.deleted.add(count);
                objects += count;
            }
        }

        if objects > 0 {
            info!(%topic, objects, "deleted the objects of a deleted topic");
        }

        // If this fails, the next check finds the prefix empty and proposes it again.
        let emptied = Command::ChangeBucket(BucketChange::Emptied(vec![topic]));
        let proposals = self.broker.proposals();
        _ = proposals.propose(emptied, PROPOSE_TIMEOUT).await;
        Ok(())
    }
}

fn random() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}
