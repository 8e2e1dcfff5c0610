//! The I/O of tiered storage. The shard schedules the jobs of partitions, and `chronik_core::tier` decides them.
//!
//! One task runs these loops until the node stops:
//!
//! - It starts a thread for each job. The shards divide `tier.threads` among them, which bounds the number of threads.
//! - It uploads the tails of the logs that this node has frozen for a backup.
//! - It probes the bucket, and tells the shards whether it can be read and whether it shows a newer state.
//! - On the metadata leader, it deletes the objects of deleted topics, whose partitions no longer have a leader to do it.
//! - Also there, it looks for the objects of backups that no partition's sweep sees.

mod backup_checks;
mod objects;
mod peer_backfill;
mod pins;
mod replica_logs;
mod replica_worker;
mod reupload;
mod tails;
mod worker;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use chronik_core::catalog::{BucketChange, Command, Hold};
use chronik_core::ids::{GroupUid, TopicId};
use chronik_core::partition::manifest::ObjectName;
use chronik_core::tier::DeletionDelay;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tracing::{debug, info};

use crate::broker::Broker;
use crate::bucket::{Bucket, BucketError, random};
use crate::peer::Peers;
use crate::remote::backups::{RootCache, Survey, list_backups};
use crate::shard::event::{BucketCondition, ControlEvent, ReplicaJob};
use crate::shard::{ShardRouter, TierEvent, TierJob, TierOptions};
use backup_checks::check_backups;
use replica_worker::ReplicaWorker;
use worker::{JobError, Worker};

/// What the work on the bucket needs of the node.
#[derive(Clone)]
pub(crate) struct TierService {
    pub(crate) backups: RootCache,
    pub(crate) options: TierOptions,
    pub(crate) bucket: Bucket,
    pub(crate) reader: chronik_wal::Reader,
    pub(crate) store: chronik_wal::ColdStore,
    pub(crate) peers: Peers,
    pub(crate) shard: ShardRouter,
    pub(crate) broker: Broker,
}

/// The deleted topics of which only pinned objects are left. They need no work while all these backups exist.
#[derive(Default)]
struct PinnedTopics {
    topics: BTreeSet<TopicId>,
    backups: BTreeSet<u64>,
}

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
const BACKUP_CHECK_RETRY: Duration = Duration::from_mins(10);
const CONCURRENT_DELETIONS: usize = 8;
/// While all is well, the bucket is probed once in this many of `tier.check_interval`.
const CHECKS_PER_PROBE: u32 = 6;

impl TierService {
    /// Runs until the node stops. A job that is unfinished then leaves at most an object that a later sweep finds.
    pub(crate) async fn run(
        self,
        jobs: mpsc::Receiver<TierJob>,
        replica_jobs: mpsc::Receiver<ReplicaJob>,
        mut stopping: watch::Receiver<bool>,
    ) {
        tokio::select! {
            () = self.run_jobs(jobs) => {}
            () = self.run_replica_jobs(replica_jobs) => {}
            () = tails::serve_cuts(&self) => {}
            () = self.watch_bucket() => {}
            () = self.empty_deleted_topics() => {}
            () = Box::pin(self.watch_backups()) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    async fn run_jobs(&self, mut jobs: mpsc::Receiver<TierJob>) {
        while let Some(job) = jobs.recv().await {
            let replica = job.replica;
            self.spawn_job(
                move |service, runtime| Worker::run(service, runtime, job),
                move |result| TierEvent::Finished { replica, result },
            )
            .await;
        }
    }

    async fn run_replica_jobs(&self, mut jobs: mpsc::Receiver<ReplicaJob>) {
        while let Some(job) = jobs.recv().await {
            let replica = job.replica;
            self.spawn_job(
                move |service, runtime| ReplicaWorker::run(service, runtime, &job),
                move |result| TierEvent::ReplicaJobFinished { replica, result },
            )
            .await;
        }
    }

    /// Runs a job on a thread of its own. Every job is answered, or it would keep its place among `tier.threads`.
    async fn spawn_job<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TierService, &Handle) -> Result<T, JobError> + Send + 'static,
        to_event: impl Fn(Box<Result<T, String>>) -> TierEvent + Copy + Send + 'static,
    ) {
        let service = self.clone();
        let runtime = Handle::current();
        let thread = std::thread::Builder::new().name("tier".to_owned());
        let spawned = thread.spawn(move || {
            let result = match catch_unwind(AssertUnwindSafe(|| work(&service, &runtime))) {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(_) => Err("a job ended unexpectedly; see the log".to_owned()),
            };
            let finished = to_event(Box::new(result));
            service.shard.send_blocking(ControlEvent::Tier(finished));
        });

        if let Err(error) = spawned {
            let finished = to_event(Box::new(Err(format!("cannot start a thread: {error}"))));
            self.shard.send_reliably(ControlEvent::Tier(finished)).await;
        }
    }

    /// Fails unless this node's bucket is the one with the cluster's objects.
    async fn check_bucket(&self) -> Result<(), BucketError> {
        let ownership = self.broker.ownership();
        ownership.mark_bucket().await?;
        ownership.confirm_write().await
    }

    /// Probes the bucket, so that an outage or a newer state is noticed even if nothing is uploaded or deleted.
    async fn watch_bucket(&self) {
        let metrics = &self.broker.metrics().tier;
        let mut pause = self.options.check_interval;
        let mut has_failed = false;
        let mut may_be_emptied = false;
        loop {
            tokio::time::sleep(pause).await;
            pause = self.options.check_interval;
            let view = self.broker.view();
            let is_on_hold = view.catalog.bucket.hold().is_some();
            metrics.on_hold.set(is_on_hold.into());
            let is_needed = is_on_hold || view.catalog.bucket.is_used();
            if self.options.is_private || !view.is_caught_up || !is_needed {
                continue;
            }

            // One failed request is no outage.
            let result = self.broker.ownership().probe().await;
            let is_first_failure = result.is_err() && !has_failed;
            has_failed = result.is_err();
            if is_first_failure {
                continue;
            }
            metrics.unreadable.set(has_failed.into());

            // The backup that rebuilds an emptied bucket stores the marker first, and needs the local records until its end.
            if may_be_emptied
                && result.is_ok()
                && let Ok(listing) = list_backups(&self.bucket).await
            {
                may_be_emptied = !listing.unfinished.is_empty();
            }

            let hold = self.broker.view().catalog.bucket.hold();
            let condition = match result {
                Err(error @ BucketError::NoBucket(_)) => {
                    may_be_emptied = true;
                    BucketCondition::Unmarked(error.to_string())
                }
                Err(error) => BucketCondition::Unreadable(error.to_string()),
                Ok(()) if may_be_emptied || hold == Some(Hold::Outdated) => {
                    BucketCondition::Doubtful
                }
                Ok(()) => BucketCondition::Good,
            };
            if condition == BucketCondition::Good && hold.is_none() {
                pause *= CHECKS_PER_PROBE;
            }

            let event = |reply| TierEvent::BucketProbed {
                condition: condition.clone(),
                reply,
            };
            _ = self.shard.call_tiering(event).await;
        }
    }

    /// Checks the backups as often as a partition is swept. As there, the first check does not wait a whole interval.
    async fn watch_backups(&self) {
        let settings = self.options.settings;
        let interval = Duration::from_millis(settings.sweep_every_ms.unsigned_abs());
        let first_wait = Duration::from_millis(settings.delete_after_ms.unsigned_abs());
        let mut next_check = Instant::now() + first_wait.min(interval);
        loop {
            tokio::time::sleep(self.options.check_interval).await;
            let view = self.broker.view();
            let is_leader = view.leader(GroupUid::META).node == Some(self.broker.settings().node);
            let is_needed = view.catalog.bucket.is_used() && !self.options.is_private;
            if !is_leader || !view.is_caught_up || !is_needed || Instant::now() < next_check {
                continue;
            }

            let checked = match self.backups.survey(&self.bucket).await {
                Ok(survey) => check_backups(&self.bucket, &survey, &view.catalog).await,
                Err(error) => Err(error),
            };
            match checked {
                Ok(()) => next_check = Instant::now() + interval,
                Err(error) => {
                    debug!(%error, "cannot check the backups; it is retried");
                    next_check = Instant::now() + BACKUP_CHECK_RETRY.min(interval);
                }
            }
        }
    }

    /// Deletes the objects of deleted topics, after the same wait as for any other object.
    async fn empty_deleted_topics(&self) {
        let mut pinned = PinnedTopics::default();
        let mut delay = DeletionDelay::default();
        let delay_ms = self.options.settings.delete_after_ms;
        loop {
            tokio::time::sleep(self.options.check_interval).await;
            let Ok(permit) = self.broker.deletion_guard().permit() else {
                continue;
            };

            let view = self.broker.view();
            let bucket = &view.catalog.bucket;
            let now_ms = permit.now_ms;

            // The wait runs on every node, so that a new metadata leader does not begin it again.
            let deletable_below = delay.deletable_below(bucket.deletions(), delay_ms, now_ms);

            let is_leader = view.leader(GroupUid::META).node == Some(self.broker.settings().node);
            if !is_leader || !view.is_caught_up {
                continue;
            }

            let topics = bucket.deleted_topics(deletable_below);
            if let Err(error) = self.empty_topics(topics, &mut pinned).await {
                debug!(%error, "cannot delete the objects of a deleted topic");
                self.broker.metrics().tier.failures.increment();
            }
        }
    }

    async fn empty_topics(
        &self,
        topics: Vec<TopicId>,
        pinned: &mut PinnedTopics,
    ) -> Result<(), BucketError> {
        if topics.is_empty() {
            return Ok(());
        }

        // A directory that is not mounted would seem to have neither backups nor objects.
        let marker = self.broker.view().catalog.bucket.marker();
        self.bucket.check_marker(marker).await?;

        // A backup that begins after this survey cannot name these topics, but one that is being created may.
        let survey = self.backups.survey(&self.bucket).await?;
        if !survey.listing.unfinished.is_empty() {
            return Ok(());
        }
        if !pinned.backups.is_subset(&survey.listing.complete) {
            pinned.topics.clear();
        }
        pinned.backups.clone_from(&survey.listing.complete);

        for topic in topics {
            if pinned.topics.contains(&topic) {
                continue;
            }
            let is_empty = self.empty_topic(topic, &survey).await?;
            if !is_empty {
                pinned.topics.insert(topic);
            }
        }
        Ok(())
    }

    /// Deletes everything below the prefix of a deleted topic that no backup names. If nothing is left, it removes the
    /// topic from the catalog's list and returns `true`.
    async fn empty_topic(&self, topic: TopicId, survey: &Survey) -> Result<bool, BucketError> {
        let bucket = &self.bucket;
        let metrics = &self.broker.metrics().tier;
        let ownership = self.broker.ownership();

        let mut has_pins = false;
        let mut objects = 0;
        let prefix = topic.to_string();
        for partition in bucket.list_dirs(&prefix).await? {
            let pins = match partition.parse::<u32>() {
                Ok(number) => pins::find_pins(survey, topic, number).await?,
                Err(_) => pins::Pins::new(),
            };
            has_pins |= !pins.is_empty();

            let mut listed = bucket.list(&format!("{prefix}/{partition}")).await?;
            listed.retain(|object| {
                let last_segment = object.key.rsplit('/').next().unwrap_or_default();
                ObjectName::parse(last_segment).is_none_or(|name| !pins.contains_key(&name))
            });
            let count = listed.len() as u64;

            // Deletions may have been put on hold or paused since this loop began.
            ownership.confirm_deletion().await?;
            stream::iter(listed)
                .map(|object| bucket.delete(&object.key))
                .buffer_unordered(CONCURRENT_DELETIONS)
                .try_collect::<Vec<()>>()
                .await?;
            metrics.deleted.add(count);
            objects += count;
        }

        if objects > 0 {
            info!(%topic, objects, "deleted the objects of a deleted topic");
        }

        if has_pins {
            return Ok(false);
        }

        // If this fails, the next check finds the prefix empty and proposes it again.
        let emptied = Command::ChangeBucket(BucketChange::Emptied(vec![topic]));
        let proposals = self.broker.proposals();
        _ = proposals.propose(emptied, PROPOSE_TIMEOUT).await;
        Ok(true)
    }
}
