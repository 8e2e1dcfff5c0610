//! The `Backup` service: restore points in the bucket, and the hold on deletions there.
//!
//! | module | responsibility |
//! |---|---|
//! | `manager`, `runs` | on the metadata leader: the queue of backups to create, the schedule, and expiry |
//! | `create` | the steps of one backup |
//! | `cut` | the instant that decides which transactions it holds |
//! | `capture` | what the leaders of partitions do for it |
//! | `coverage` | what a backup leaves out, and which backups have the newest copies |
//! | `inspect` | summaries and verification |
//! | `flags` | remembers in the bucket which backups a verification has found damaged |
//! | `status` | compares the partitions with the newest backup |

mod capture;
mod coverage;
mod create;
mod cut;
mod flags;
mod inspect;
mod leader_wait;
mod manager;
mod runs;
mod status;

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::{BucketChange, Command, CopyStatus, CopyWatch, Outcome};
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::tier::backup::layout::Doubt;
use chronik_core::tier::backup::{Backup, Coverage, Schedule, TopicSelection};
use tokio::sync::Semaphore;
use tracing::info;

use crate::admin::errors::{
    PROPOSE_TIMEOUT, backup_error, blocked, bucket_error, catalog_error, check_cluster,
    propose_error,
};
use crate::admin::fanout::Fanout;
use crate::admin::health::deletion_hold;
use crate::admin::names::META;
use crate::broker::Broker;
use crate::bucket::Bucket;
use crate::config::BucketUrl;
use crate::remote::backups::{BackupError, RootCache, StoredBackup, list_backups};
use coverage::{describe_coverage, parse_selection};
use flags::DamageFlags;
use inspect::{Verification, record_damage, summarize};
use runs::Runs;

pub(in crate::admin) struct BackupService {
    fanout: Arc<Fanout>,
    broker: Broker,
    bucket: Bucket,
    schedule: Schedule,
    /// The topics of the scheduled backups.
    selection: TopicSelection,
    /// Of this cluster's own backups.
    roots: RootCache,
    runs: Runs,
    downloads: Semaphore,
}

const DEFAULT_WITHIN: Duration = Duration::from_mins(60);
const MAX_WITHIN: Duration = Duration::from_mins(7 * 24 * 60);

impl BackupService {
    pub(super) fn new(
        fanout: Arc<Fanout>,
        broker: Broker,
        bucket: Bucket,
        schedule: Schedule,
        selection: TopicSelection,
    ) -> Self {
        BackupService {
            fanout,
            broker,
            bucket,
            schedule,
            selection,
            roots: RootCache::default(),
            runs: Runs::default(),
            downloads: Semaphore::new(inspect::CONCURRENT_DOWNLOADS),
        }
    }

    pub(in crate::admin) async fn status(
        &self,
        _: BackupStatusRequest,
    ) -> Result<BackupStatus, AdminError> {
        let own = self.report_local().await?;
        let collect =
            status::collect_status(&self.fanout, &self.broker, &self.bucket, &self.roots, own);
        let mut collected = Box::pin(collect).await?;
        collected.every_ms = self.schedule.every_ms;
        collected.keep = self.schedule.keep as u64;
        Ok(collected)
    }

    pub(in crate::admin) async fn create(
        &self,
        request: BackupCreateRequest,
    ) -> Result<BackupRun, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        self.require_bucket()?;
        let selection = parse_selection(&request, &self.broker.view().catalog)?;
        if request.dry_run {
            return Box::pin(self.plan_creation(request.request_id, selection)).await;
        }

        match self.find_remote_leader().await? {
            Some(leader) => self.fanout.forward(leader, request).await,
            None => self.create_local(request),
        }
    }

    pub(in crate::admin) async fn progress(
        &self,
        request: BackupProgressRequest,
    ) -> Result<BackupRun, AdminError> {
        match self.find_remote_leader().await? {
            Some(leader) => self.fanout.forward(leader, request).await,
            None => self.progress_local(&request),
        }
    }

    pub(in crate::admin) async fn list(
        &self,
        request: BackupListRequest,
    ) -> Result<BackupList, AdminError> {
        let bucket = self.open_address(&request.address)?;
        let is_own = request.address.is_empty();
        let roots = if is_own {
            self.roots.clone()
        } else {
            RootCache::default()
        };
        let survey = roots.survey(&bucket).await.map_err(bucket_error)?;

        let mut backups: Vec<BackupSummary> = survey.roots().into_iter().map(summarize).collect();
        for backup in &mut backups {
            if survey.listing.flagged.contains(&backup.backup_id) {
                backup.error = Some(Doubt::Damaged(backup.backup_id).to_string());
            }
        }
        for (id, error) in &survey.damaged {
            backups.push(BackupSummary {
                backup_id: *id,
                error: Some(error.to_string()),
                ..BackupSummary::default()
            });
        }
        backups.sort_by_key(|backup| backup.backup_id);

        let mut found = Vec::new();
        if backups.is_empty() && !is_own {
            let own = self.bucket.address();
            found = Box::pin(inspect::find_addresses(&bucket, &own))
                .await
                .map_err(bucket_error)?;
        }
        Ok(BackupList {
            cluster_id: self.cluster_id(),
            address: bucket.address().to_string(),
            backups,
            unfinished: survey.listing.unfinished.into_iter().collect(),
            addresses: found.iter().map(|other| other.address.clone()).collect(),
            found,
        })
    }

    pub(in crate::admin) async fn show(
        &self,
        request: BackupShowRequest,
    ) -> Result<BackupContent, AdminError> {
        let bucket = self.open_address(&request.address)?;
        let backup = StoredBackup::open(&bucket, request.backup_id).await;
        let backup = backup.map_err(backup_error)?;
        let topics = backup.load_topics().await.map_err(backup_error)?;

        let missing = &backup.root().coverage.missing;
        let topics = topics.into_iter().map(|topic| BackupTopic {
            missing_partitions: match missing.get(&topic.id) {
                Some(partitions) => partitions.numbers.iter().copied().collect(),
                None => Vec::new(),
            },
            name: topic.name,
            topic_id: topic.id.to_string(),
            end_offsets: topic.end_offsets,
            offsets: topic.totals.offsets,
            objects: topic.totals.objects,
            bytes: topic.totals.bytes,
        });
        Ok(BackupContent {
            cluster_id: self.cluster_id(),
            address: bucket.address().to_string(),
            backup: Some(summarize(backup.root())),
            topics: topics.collect(),
        })
    }

    pub(in crate::admin) async fn verify(
        &self,
        request: BackupVerifyRequest,
    ) -> Result<BackupVerification, AdminError> {
        let bucket = self.open_address(&request.address)?;
        let mut result = BackupVerification {
            cluster_id: self.cluster_id(),
            address: bucket.address().to_string(),
            ..BackupVerification::default()
        };

        let opened = StoredBackup::open(&bucket, request.backup_id).await;
        let Some(backup) = record_damage(opened, &mut result).map_err(backup_error)? else {
            return Ok(result);
        };
        result.backup_id = backup.root().id;
        result.bytes = backup.root().totals.bytes;
        result.coverage = describe_coverage(&backup.root().coverage);

        let mut flags = None;
        if bucket.address() == self.bucket.address() {
            let loaded = Box::pin(DamageFlags::load(&bucket, &self.roots, result.backup_id)).await;
            flags = Some(loaded.map_err(bucket_error)?);
        }

        let mut verification = Verification {
            flags,
            bucket: &bucket,
            backup: &backup,
            downloads: &self.downloads,
        };
        let position = request.position.unwrap_or_default();
        let step = Box::pin(verification.continue_from(position, &mut result));
        step.await.map_err(backup_error)?;
        Ok(result)
    }

    pub(in crate::admin) async fn delete(
        &self,
        request: BackupDeleteRequest,
    ) -> Result<BackupDeleted, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        self.require_bucket()?;

        let id = request.backup_id;
        let mut listing = list_backups(&self.bucket).await.map_err(bucket_error)?;
        let is_complete = listing.complete.remove(&id);
        if !is_complete && !listing.unfinished.contains(&id) {
            let message = format!("there is no backup {id} at {}", self.bucket.address());
            return Err(backup_error(BackupError::NotFound(message)));
        }

        // This also confirms the catalog, which must show every restore.
        let confirmed = Box::pin(self.broker.ownership().confirm_deletion()).await;
        confirmed.map_err(bucket_error)?;
        if self.broker.view().catalog.is_restoring_from(id) {
            let message = format!("a restore is reading backup {id}");
            return Err(blocked("BACKUP_IN_USE", message).hint("chronikctl backup restore-status"));
        }

        if !request.dry_run {
            manager::delete_backup(&self.bucket, id)
                .await
                .map_err(bucket_error)?;
            info!(
                backup = id,
                request = request.request_id,
                "backup deleted by an operator"
            );
        }
        Ok(BackupDeleted {
            cluster_id: self.cluster_id(),
            backup_id: id,
            remaining: listing.complete.len() as u64,
            dry_run: request.dry_run,
        })
    }

    pub(in crate::admin) async fn allow_deletions(
        &self,
        request: AllowDeletionsRequest,
    ) -> Result<DeletionsAllowed, AdminError> {
        let view = self.broker.view();
        check_cluster(&view.catalog, request.expect.as_ref())?;
        if !request.dry_run && deletion_hold(&view.catalog).is_some() {
            Box::pin(self.require_no_running_copy()).await?;
            self.propose(BucketChange::Release).await?;
            info!(
                request = request.request_id,
                "deletions in the bucket allowed by an operator"
            );
        }

        Ok(DeletionsAllowed {
            catalog_version: self.broker.view().catalog.version,
            dry_run: request.dry_run,
        })
    }

    async fn require_no_running_copy(&self) -> Result<(), AdminError> {
        let status = self.broker.ownership().detect_copy().await;
        let wait = format!("{} times `tier.check_interval`", CopyWatch::SILENT_PROBES);
        match status.map_err(bucket_error)? {
            CopyStatus::Silent => Ok(()),
            CopyStatus::Unknown => {
                let message = format!(
                    "making sure that no copy of this cluster is running, which takes {wait}"
                );
                Err(AdminError::new(Code::NotReady, message).hint("chronikctl storage check"))
            }
            CopyStatus::Running => {
                let message = format!(
                    "a copy of this cluster is writing to {}, and would lose its records",
                    self.bucket.address()
                );
                let hint = format!("stop one of the two for good, and try again after {wait}");
                Err(blocked("COPY_RUNNING", message).hint(hint))
            }
        }
    }

    pub(super) async fn report_local(&self) -> Result<NodeBackupReport, AdminError> {
        let mut report = status::report_uploads(&self.broker).await?;
        if self.is_leader() {
            report.latest_run = self.runs.latest();
        }
        Ok(report)
    }

    pub(super) fn create_local(
        &self,
        request: BackupCreateRequest,
    ) -> Result<BackupRun, AdminError> {
        self.require_bucket()?;
        if !self.is_leader() {
            return Err(AdminError::new(
                Code::NoLeader,
                "the metadata leader is changing",
            ));
        }

        let selection = parse_selection(&request, &self.broker.view().catalog)?;
        let mut request_id = request.request_id;
        if request_id.is_empty() {
            request_id = uuid::Uuid::new_v4().to_string();
        }
        let within = request
            .within_ms
            .map_or(DEFAULT_WITHIN, Duration::from_millis);
        let run = self.describe_new_run(request_id, &selection, false);
        self.runs.submit(run, selection, within.min(MAX_WITHIN))
    }

    pub(super) fn progress_local(
        &self,
        request: &BackupProgressRequest,
    ) -> Result<BackupRun, AdminError> {
        self.runs.find(&request.create_request_id).ok_or_else(|| {
            let message = "the metadata leader knows no backup with this request id";
            AdminError::new(Code::NotFound, message).hint("chronikctl backup create")
        })
    }

    pub(super) async fn capture_local(
        &self,
        request: BackupCaptureRequest,
    ) -> Result<BackupCaptures, AdminError> {
        Box::pin(capture::capture_partitions(&self.broker, request)).await
    }

    pub(super) async fn read_position_local(
        &self,
        request: BackupPositionRequest,
    ) -> Result<BackupCoordinatorPosition, AdminError> {
        Box::pin(capture::read_position(&self.broker, request)).await
    }

    pub(super) async fn store_offsets_local(
        &self,
        request: BackupOffsetsRequest,
    ) -> Result<BackupOffsets, AdminError> {
        capture::store_offsets(&self.broker, &self.bucket, request).await
    }

    pub(super) async fn probe_local(
        &self,
        request: BackupProbeRequest,
    ) -> Result<BackupProbe, AdminError> {
        let found = capture::has_intent(&self.bucket, request.backup_id).await;
        Ok(BackupProbe {
            found: found.map_err(bucket_error)?,
        })
    }

    async fn plan_creation(
        &self,
        request_id: String,
        selection: TopicSelection,
    ) -> Result<BackupRun, AdminError> {
        let survey = self
            .roots
            .survey(&self.bucket)
            .await
            .map_err(bucket_error)?;
        let mut planned = Backup {
            id: u64::MAX,
            ..Backup::default()
        };
        planned.coverage.selection.clone_from(&selection);
        let expiring = Box::pin(self.find_expired(&survey, Some(&planned))).await;

        Ok(BackupRun {
            state: "planned".to_owned(),
            expiring: expiring.map_err(bucket_error)?,
            ..self.describe_new_run(request_id, &selection, false)
        })
    }

    fn describe_new_run(
        &self,
        request_id: String,
        selection: &TopicSelection,
        scheduled: bool,
    ) -> BackupRun {
        let coverage = Coverage {
            selection: selection.clone(),
            ..Coverage::default()
        };
        BackupRun {
            cluster_id: self.cluster_id(),
            address: self.bucket.address().to_string(),
            request_id,
            state: runs::RUNNING.to_owned(),
            scheduled,
            coverage: describe_coverage(&coverage),
            ..BackupRun::default()
        }
    }

    /// Returns this cluster's bucket, or a read-only view of another address.
    fn open_address(&self, address: &str) -> Result<Bucket, AdminError> {
        if address.is_empty() {
            self.require_bucket()?;
            return Ok(self.bucket.clone());
        }

        let address = address.parse::<BucketUrl>().map_err(|error| {
            AdminError::new(
                Code::InvalidArgument,
                format!("the address is invalid: {error}"),
            )
        })?;
        if address == self.bucket.address() {
            return Ok(self.bucket.clone());
        }
        Ok(self.bucket.view(&address))
    }

    fn require_bucket(&self) -> Result<(), AdminError> {
        if self.bucket.is_default() {
            let message = "a backup needs `object_store.url` on every node";
            return Err(blocked("NO_BUCKET", message).hint("see docs/backup.md"));
        }
        Ok(())
    }

    fn cluster_id(&self) -> String {
        self.broker.view().catalog.cluster_id.to_string()
    }

    fn is_leader(&self) -> bool {
        self.broker.view().leader(GroupUid::META).node == Some(self.fanout.local_id())
    }

    /// Returns the metadata leader, or `None` if that is this node.
    async fn find_remote_leader(&self) -> Result<Option<NodeId>, AdminError> {
        let known = self.broker.view().leader(GroupUid::META).node;
        let leader = match known {
            Some(leader) => leader,
            None => self.fanout.wait_for_leader(META).await?,
        };
        self.fanout.remote_target(Some(leader.0))
    }

    async fn propose(&self, change: BucketChange) -> Result<(), AdminError> {
        let proposals = self.broker.proposals();
        let outcome = proposals.propose(Command::ChangeBucket(change), PROPOSE_TIMEOUT);
        match outcome.await.map_err(propose_error)? {
            Outcome::Rejected(error) => Err(catalog_error(error)),
            _ => Ok(()),
        }
    }
}
