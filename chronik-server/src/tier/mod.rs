//! The I/O of tiered storage. The shard schedules the jobs of partitions, and `chronik_core::tier` decides them.
//!
//! One task gives each job a thread, and the shards divide `tier.threads` among them. It also has the snapshots taken
//! that deletions wait for, and on the metadata leader it empties the prefixes of deleted topics.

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
use crate::clock;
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
        let (topics_want_snapshot, wanted) = mpsc::channel(1);
        tokio::select! {
            () = self.run_jobs(jobs) => {}
            () = self.follow_snapshots(&snapshots, wanted) => {}
            () = self.empty_deleted_topics(&snapshots, topics_want_snapshot) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    async fn run_jobs(&self, mut jobs: mpsc::Receiver<TierJob>) {
        while let Some(job) = jobs.recv().await {
            let service = self.clone();
            let runtime = Handle::current();
            let replica = job.replica;
            let finished = move |result| {
                let result = Box::new(result);
                ControlEvent::Tier(TierEvent::Finished { replica, result })
            };
            let run = move || {
                // Without a result the job would keep its place among `tier.threads` for good.
                let work = AssertUnwindSafe(|| Worker::run(&service, &runtime, job));
                let result = match catch_unwind(work) {
                    Ok(result) => result.map_err(|error| error.to_string()),
                    Err(_) => Err("a job ended unexpectedly; see the log".to_owned()),
                };
                service.shard.send_blocking(finished(result));
            };

            let thread = std::thread::Builder::new().name("tier".to_owned());
            if let Err(error) = thread.spawn(run) {
                let failed = finished(Err(format!("cannot start a thread: {error}")));
                self.shard.send_reliably(failed).await;
            }
        }
    }

    /// Fails unless this node's bucket is the one with the cluster's objects. The cluster's first job marks it.
    async fn check_bucket(&self) -> Result<(), BucketError> {
        let cluster_id = self.broker.view().catalog.cluster_id.clone();
        let marker = self.broker.view().catalog.bucket.marker();
        let marker = match marker {
            Some(marker) => marker,
            None => self.mark_bucket(&cluster_id).await?,
        };
        self.bucket.check_marker(&cluster_id, Some(marker)).await
    }

    /// Returns the marker that the catalog has accepted, which may be that of another job.
    async fn mark_bucket(&self, cluster_id: &str) -> Result<u64, BucketError> {
        let own = random();
        self.bucket.put_marker(cluster_id, own).await?;
        let mark = Command::ChangeBucket(BucketChange::Mark(own));
        let mut views = self.broker.view_changes();
        let accept = async {
            let proposals = self.broker.proposals();
            proposals.propose(mark, PROPOSE_TIMEOUT).await.ok()?;
            let marked = views.wait_for(|view| view.catalog.bucket.marker().is_some());
            let view = marked.await.ok()?;
            view.catalog.bucket.marker()
        };

        let Ok(Some(marker)) = tokio::time::timeout(PROPOSE_TIMEOUT, accept).await else {
            let problem = "the first upload waits for a leader of the metadata log";
            return Err(BucketError::Unavailable(problem.to_owned()));
        };

        if marker != own {
            _ = self.bucket.delete_marker(cluster_id, own).await;
        }
        Ok(marker)
    }

    /// Tells the shard of stored snapshots, and requests one when deletions wait for it.
    async fn follow_snapshots(&self, snapshots: &StoredSnapshots, mut wanted: mpsc::Receiver<()>) {
        let pause = Duration::from_millis(self.options.settings.delete_after_ms.unsigned_abs());
        let mut requested_at: Option<Instant> = None;
        loop {
            tokio::time::sleep(self.options.check_interval).await;
            if !self.broker.view().catalog.bucket.is_used() {
                continue;
            }
            let taken_at_ms = self.snapshot_ms(snapshots);
            let stored = |reply| TierEvent::SnapshotStored { taken_at_ms, reply };
            let shards_want = self.shard.call_tiering(stored).await;
            let for_partitions = shards_want.is_some_and(|it| it.contains(&true));
            let is_wanted = wanted.try_recv().is_ok() || for_partitions;
            // During an outage, one snapshot after another would only push out the older ones.
            let is_due = requested_at.is_none_or(|at| at.elapsed() >= pause);
            if is_wanted && is_due && !self.options.is_private {
                requested_at = Some(Instant::now());
                (snapshots.request)();
            }
        }
    }

    /// A private directory has no snapshots, so nothing that a restore would read names its objects.
    fn snapshot_ms(&self, snapshots: &StoredSnapshots) -> i64 {
        if self.options.is_private {
            clock::wall_ms()
        } else {
            (snapshots.newest_ms)()
        }
    }

    async fn empty_deleted_topics(&self, snapshots: &StoredSnapshots, wanted: mpsc::Sender<()>) {
        let mut delay = DeletionDelay::default();
        let after_ms = self.options.settings.delete_after_ms;
        loop {
            tokio::time::sleep(self.options.check_interval).await;
            let view = self.broker.view();
            let bucket = &view.catalog.bucket;
            let snapshot_ms = self.snapshot_ms(snapshots);
            let now_ms = clock::wall_ms();
            let deletable_below =
                delay.deletable_below(bucket.deletions(), after_ms, snapshot_ms, now_ms);
            let is_leader = view.leader(GroupUid::META).node == Some(self.broker.settings().node);
            if !is_leader || !view.is_caught_up || bucket.deleted_topics(u64::MAX).is_empty() {
                continue;
            }

            if delay.wants_snapshot(after_ms, snapshot_ms, now_ms) {
                _ = wanted.try_send(());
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

    async fn empty_topic(&self, topic: TopicId) -> Result<(), BucketError> {
        let bucket = &self.bucket;
        let metrics = &self.broker.metrics().tier;
        let view = self.broker.view();
        let mut objects = 0;
        let cluster_id = &view.catalog.cluster_id;
        let marker = view.catalog.bucket.marker();
        bucket.check_marker(cluster_id, marker).await?;

        for prefix in view.catalog.topic_prefixes(topic) {
            for partition in bucket.list_dirs(&prefix).await? {
                if self.broker.view().catalog.bucket.hold().is_some() {
                    return Ok(());
                }
                let listed = bucket.list(&format!("{prefix}/{partition}")).await?;
                let count = listed.len() as u64;
                let deletions = stream::iter(listed).map(|object| bucket.delete(&object.key));
                let deletions = deletions.buffer_unordered(CONCURRENT_DELETIONS);
                deletions.try_collect::<Vec<()>>().await?;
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
