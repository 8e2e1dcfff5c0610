//! The `Restores` service: restores topics from a backup into the running cluster.
//!
//! `start` creates the topics with one command, and the catalog then says what is left to do. On every node, `copier`
//! copies the objects of the partitions that the node leads. The metadata leader has the consumers' `offsets` committed,
//! collects the `status` of all replicas, and moves each topic to its next phase. Every step may be repeated, so another
//! node simply takes over from one that fails.

mod copier;
mod offsets;
mod start;
mod status;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::v1::{
    NodeRestores, OffsetsRestored, RestoreOffsetsRequest, RestoreStartRequest, RestoreStatus,
    RestoreStatusRequest, ResumeRetentionRequest, ResumedTopic, RetentionResumed,
};
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::catalog::{
    Catalog, Command, Outcome, RestoreChange, RestorePhase, RestoreSource, Topic,
};
use chronik_core::ids::{GroupUid, TopicId};
use tracing::{debug, info};

use crate::admin::errors::{
    PROPOSE_TIMEOUT, blocked, catalog_error, check_cluster, overloaded, propose_error,
};
use crate::admin::fanout::Fanout;
use crate::admin::names::find_topic;
use crate::broker::Broker;
use crate::bucket::Bucket;
use crate::config::BucketUrl;
use crate::coordinator::CoordinatorHandle;
use crate::remote::backups::list_backups;
use crate::shard::ShardRouter;
use copier::Copier;
use offsets::OffsetRestorer;
use status::Survey;

pub(in crate::admin) struct RestoreService {
    fanout: Arc<Fanout>,
    broker: Broker,
    bucket: Bucket,
    super_users: Vec<String>,
    copier: Copier,
    offsets: OffsetRestorer,
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl RestoreService {
    pub(super) fn new(
        fanout: Arc<Fanout>,
        broker: Broker,
        shard: ShardRouter,
        coordinator: CoordinatorHandle,
        bucket: Bucket,
        super_users: Vec<String>,
    ) -> Self {
        RestoreService {
            copier: Copier::new(broker.clone(), shard, bucket.clone()),
            offsets: OffsetRestorer::new(fanout.clone(), coordinator, bucket.clone()),
            fanout,
            broker,
            bucket,
            super_users,
        }
    }

    pub(in crate::admin) async fn start(
        &self,
        request: RestoreStartRequest,
    ) -> Result<RestoreStatus, AdminError> {
        let start = start::start_restore(
            &self.fanout,
            &self.broker,
            &self.bucket,
            &self.super_users,
            request,
        );
        Box::pin(start).await
    }

    pub(in crate::admin) async fn status(
        &self,
        _: RestoreStatusRequest,
    ) -> Result<RestoreStatus, AdminError> {
        let view = self.broker.view();
        let topics = unfinished_topics(&view.catalog);
        let (survey, vanished) = tokio::join!(
            self.survey_nodes(),
            tokio::time::timeout(
                REPORT_TIMEOUT,
                Box::pin(self.find_vanished_sources(&topics))
            )
        );
        let survey = survey?;
        let vanished = vanished.unwrap_or_default();

        Ok(RestoreStatus {
            cluster_id: view.catalog.cluster_id.to_string(),
            topics: topics
                .iter()
                .filter_map(|topic| survey.describe_topic(topic, &vanished))
                .collect(),
            unreachable_nodes: survey.unreachable_nodes(),
            catalog_version: view.catalog.version,
            ..RestoreStatus::default()
        })
    }

    pub(in crate::admin) async fn resume_retention(
        &self,
        request: ResumeRetentionRequest,
    ) -> Result<RetentionResumed, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        let topics = select_paused_topics(&view.catalog, &request)?;
        if request
            .planned_count
            .is_some_and(|count| count != topics.len() as u64)
        {
            let message = "the restored topics have changed since the plan was made";
            return Err(AdminError::new(Code::Stale, message).hint("repeat the command"));
        }

        if !request.dry_run {
            let ids: Vec<TopicId> = topics.iter().map(|topic| topic.id).collect();
            self.advance_topics(ids, RestorePhase::RetentionPaused)
                .await?;
            info!(
                request = request.request_id,
                topics = topics.len(),
                "retention of restored topics resumed by an operator"
            );
        }

        Ok(RetentionResumed {
            cluster_id: view.catalog.cluster_id.to_string(),
            topics: topics
                .iter()
                .map(|topic| describe_retention(topic))
                .collect(),
            catalog_version: self.broker.view().catalog.version,
            dry_run: request.dry_run,
        })
    }

    pub(super) async fn status_local(&self) -> Result<NodeRestores, AdminError> {
        let topics = unfinished_topics(&self.broker.view().catalog);
        let replicas = self.copier.describe_replicas(&topics).await;
        Ok(NodeRestores {
            replicas: replicas.ok_or_else(overloaded)?,
            offsets_problem: self.offsets.problem(),
        })
    }

    pub(super) async fn restore_offsets_local(
        &self,
        request: RestoreOffsetsRequest,
    ) -> Result<OffsetsRestored, AdminError> {
        self.offsets.commit_local(request).await
    }

    /// Never returns.
    pub(super) async fn run(&self) {
        tokio::join!(self.copy_objects(), self.lead_restores());
    }

    async fn copy_objects(&self) {
        loop {
            let topics = self.await_restoring_topics().await;
            self.copier.copy_led_partitions(&topics).await;
        }
    }

    async fn lead_restores(&self) {
        loop {
            let topics = self.await_restoring_topics().await;
            let leader = self.broker.view().leader(GroupUid::META).node;
            if leader != Some(self.fanout.local_id()) {
                self.offsets.forget_problem();
            } else if let Err(error) = self.advance_restores(&topics).await {
                debug!(
                    reason = error.message,
                    "cannot advance a restore; it is retried"
                );
            }
        }
    }

    async fn advance_restores(&self, topics: &[Arc<Topic>]) -> Result<(), AdminError> {
        let with_offsets = self.offsets.restore_topics(topics).await;
        self.advance_topics(with_offsets, RestorePhase::Offsets)
            .await?;

        let survey = self.survey_nodes().await?;
        let mut copied = Vec::new();
        for topic in topics {
            if topic.restore_phase() == RestorePhase::Records && survey.is_copied(topic) {
                info!(
                    topic = &*topic.name,
                    "restored a topic from a backup; its retention is paused"
                );
                copied.push(topic.id);
            }
        }
        self.advance_topics(copied, RestorePhase::Records).await
    }

    async fn advance_topics(
        &self,
        topics: Vec<TopicId>,
        from: RestorePhase,
    ) -> Result<(), AdminError> {
        if topics.is_empty() {
            return Ok(());
        }
        let change = RestoreChange::Advance { topics, from };
        propose_change(&self.broker, change, PROPOSE_TIMEOUT).await
    }

    /// Pauses, and returns the topics that are being restored as soon as there are any.
    async fn await_restoring_topics(&self) -> Vec<Arc<Topic>> {
        let mut views = self.broker.view_changes();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let view = Arc::clone(&views.borrow_and_update());
            let mut topics = unfinished_topics(&view.catalog);
            self.broker
                .metrics()
                .tier
                .retention_paused
                .set_len(topics.len());

            topics.retain(|topic| topic.is_restoring());
            if view.is_caught_up && !topics.is_empty() {
                return topics;
            }
            _ = views.changed().await;
        }
    }

    /// Returns the backups that these topics still need, and that no longer exist. Another cluster expires its backups
    /// without knowing of this restore.
    async fn find_vanished_sources(&self, topics: &[Arc<Topic>]) -> BTreeSet<RestoreSource> {
        let mut sources = BTreeSet::new();
        for topic in topics {
            if let Some(restore) = &topic.restore
                && topic.is_restoring()
            {
                sources.insert(restore.source.clone());
            }
        }

        let mut vanished = BTreeSet::new();
        for source in sources {
            let Ok(bucket) = view_address(&self.bucket, &source.address) else {
                continue;
            };
            let listed = list_backups(&bucket).await;
            if listed.is_ok_and(|listing| !listing.complete.contains(&source.backup_id)) {
                vanished.insert(source);
            }
        }
        vanished
    }

    async fn survey_nodes(&self) -> Result<Survey, AdminError> {
        let others = self
            .fanout
            .broadcast_to(RestoreStatusRequest {}, REPORT_TIMEOUT, |_| true);
        let (own, others) = tokio::join!(self.status_local(), others);

        let mut survey = Survey::default();
        survey.add_report(own?);
        for (node, response) in others? {
            match response.result {
                Ok(report) => survey.add_report(report),
                Err(_) => survey.add_unreachable(node),
            }
        }
        Ok(survey)
    }
}

/// Returns the topics that are being restored, or whose retention is still paused.
fn unfinished_topics(catalog: &Catalog) -> Vec<Arc<Topic>> {
    catalog
        .topics
        .values()
        .filter(|topic| topic.restore_phase() != RestorePhase::Done)
        .cloned()
        .collect()
}

fn select_paused_topics(
    catalog: &Catalog,
    request: &ResumeRetentionRequest,
) -> Result<Vec<Arc<Topic>>, AdminError> {
    if request.all != request.topics.is_empty() {
        return Err(AdminError::new(
            Code::InvalidArgument,
            "name either some topics or all",
        ));
    }
    for name in &request.topics {
        if find_topic(catalog, name)?.is_restoring() {
            let message = format!("topic {name} is still being restored");
            return Err(blocked("RESTORING", message).hint("chronikctl backup restore-status"));
        }
    }

    let mut topics = unfinished_topics(catalog);
    topics.retain(|topic| {
        let is_named = request.all || request.topics.iter().any(|name| **name == *topic.name);
        is_named && !topic.is_restoring()
    });
    Ok(topics)
}

fn describe_retention(paused: &Topic) -> ResumedTopic {
    let mut topic = paused.clone();
    topic.restore = None;
    let config = LogConfig::of(&topic);

    let mut resumed = ResumedTopic {
        topic: topic.name.to_string(),
        ..ResumedTopic::default()
    };
    if config.deletes {
        resumed.retention_ms = config.retention_ms;
        resumed.retention_bytes = config.retention_bytes;
    }
    resumed
}

/// Returns a read-only view of the objects at an address.
fn view_address(bucket: &Bucket, address: &str) -> Result<Bucket, AdminError> {
    match address.parse::<BucketUrl>() {
        Ok(url) => Ok(bucket.view(&url)),
        Err(error) => Err(AdminError::new(
            Code::InvalidArgument,
            format!("invalid address: {error}"),
        )),
    }
}

async fn propose_change(
    broker: &Broker,
    change: RestoreChange,
    timeout: Duration,
) -> Result<(), AdminError> {
    let outcome = broker
        .proposals()
        .propose(Command::ChangeRestore(change), timeout)
        .await;
    match outcome.map_err(propose_error)? {
        Outcome::Rejected(error) => Err(catalog_error(error)),
        _ => Ok(()),
    }
}
