//! The metadata leader's work on backups: it creates those that are requested or due, and deletes those that have expired.

use std::time::{Duration, Instant};

use chronik_admin::v1::{NodeConfigRequest, Setting};
use chronik_core::feature::Feature;
use chronik_core::ids::GroupUid;
use chronik_core::tier::backup::copies::find_last_copies;
use chronik_core::tier::backup::layout::{PARTS, flag_key, intent_key, parse_part_key, root_key};
use chronik_core::tier::backup::{Backup, Schedule, TopicSelection};
use futures_util::FutureExt;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::coverage::{find_missed_partitions, load_copies_as_of, load_newest_copies};
use super::create::Creation;
use super::runs::Run;
use super::{BackupService, DEFAULT_WITHIN};
use crate::admin::service::transactions::TransactionService;
use crate::bucket::{Bucket, BucketError};
use crate::remote::backups::{Survey, list_backups};

const TICK: Duration = Duration::from_millis(500);
/// The metrics show what the bucket has, so they notice within this time that backups have vanished.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);
const SURVEY_RETRY: Duration = Duration::from_secs(5);
/// Nothing is deleted while a backup is created, so the schedule leaves a gap of up to this length after each one.
const MAX_GAP: Duration = Duration::from_mins(10);

/// What another node's settings say about scheduled backups.
struct PeerSchedule {
    every_ms: u64,
    selection: TopicSelection,
}

impl BackupService {
    /// Runs until it is dropped.
    pub(in crate::admin) async fn manage(&self, transactions: &TransactionService) {
        let (gap_end, gap_ends) = watch::channel(Instant::now());
        tokio::join!(
            Box::pin(self.create_queued(transactions, gap_end)),
            Box::pin(self.follow_schedule(gap_ends))
        );
    }

    /// After each backup, sends the earliest time for the next scheduled one.
    async fn create_queued(
        &self,
        transactions: &TransactionService,
        gap_end: watch::Sender<Instant>,
    ) {
        loop {
            let run = self.runs.await_next().await;
            let started = Instant::now();
            let outcome = tokio::select! {
                result = Box::pin(self.create_one(transactions, run)) => Some(result),
                () = self.await_other_leader() => None,
            };

            let is_complete = outcome == Some(Ok(()));
            let id = self.runs.current().and_then(|run| run.status.backup_id);
            if !is_complete && let Some(id) = id {
                // The root goes first, because without its intent it might name deleted objects. What cannot be removed
                // now is found by a later survey.
                if self.bucket.delete(&root_key(id)).await.is_ok() {
                    _ = delete_backup(&self.bucket, id).await;
                }
            }

            let gap = if matches!(outcome, Some(Err(_))) {
                self.schedule
                    .every_ms
                    .map_or(MAX_GAP, Duration::from_millis)
            } else {
                started.elapsed()
            };
            gap_end.send_replace(Instant::now() + gap.min(MAX_GAP));
            match outcome {
                Some(result) => self.runs.end_current(result),
                None => self.runs.clear_queue(),
            }
        }
    }

    async fn create_one(&self, transactions: &TransactionService, run: Run) -> Result<(), String> {
        let creation = Creation {
            fanout: &self.fanout,
            broker: &self.broker,
            bucket: &self.bucket,
            transactions,
            runs: &self.runs,
            run,
            leader_wait: None,
            cut: None,
        };

        let created = creation.create().boxed().await;
        let current = self.runs.current();
        let problems = current
            .map(|run| run.status.problems.join("; "))
            .unwrap_or_default();

        match created {
            Ok(root) if root.coverage.is_partial() => {
                warn!(
                    backup = root.id,
                    problems, "created a partial backup, because some partitions are unavailable"
                );
                Ok(())
            }
            Ok(root) => {
                info!(
                    backup = root.id,
                    topics = root.topic_count,
                    bytes = root.totals.bytes,
                    "backup created"
                );
                Ok(())
            }
            Err(error) => {
                warn!(
                    error,
                    problems, "cannot create a backup; the earlier ones are kept"
                );
                self.broker.metrics().backup.failures.increment();
                Err(error)
            }
        }
    }

    async fn await_other_leader(&self) {
        let local = self.fanout.local_id();
        loop {
            let leader = self.broker.view().leader(GroupUid::META).node;
            if leader.is_some_and(|leader| leader != local) {
                return;
            }
            tokio::time::sleep(TICK).await;
        }
    }

    async fn follow_schedule(&self, mut gap_ends: watch::Receiver<Instant>) {
        let mut survey = Survey::default();
        let mut next_survey = Instant::now();
        let mut schedule = self.schedule;
        let mut selection = self.selection.clone();
        let mut next_poll = Instant::now();
        loop {
            tokio::time::sleep(TICK).await;
            // The first leader is elected before the cluster has an id, and so before it has a prefix in the bucket.
            let has_prefix = !self.broker.view().catalog.cluster_id.is_empty();
            let is_responsible = has_prefix && self.is_leader() && !self.bucket.is_default();
            if is_responsible && self.schedule.every_ms.is_none() && Instant::now() >= next_poll {
                let found = Box::pin(self.find_schedule_of_peers()).await;
                schedule.every_ms = found.as_ref().map(|peer| peer.every_ms);
                selection = found.map(|peer| peer.selection).unwrap_or_default();
                next_poll = Instant::now() + SURVEY_INTERVAL;
            }

            let is_wanted =
                schedule.every_ms.is_some() || self.broker.view().catalog.bucket.is_used();
            if !is_responsible || !is_wanted {
                next_survey = Instant::now();
                self.publish_metrics(schedule, &Survey::default(), false);
                continue;
            }

            // This is read before the survey, which might otherwise lack a backup that has ended meanwhile.
            let is_idle = self.runs.current().is_none();
            let has_run_ended = gap_ends.has_changed().unwrap_or(false);
            let gap_end = *gap_ends.borrow_and_update();
            if has_run_ended || Instant::now() >= next_survey {
                let interval = match self.survey_and_expire(&mut survey).await {
                    Ok(()) => SURVEY_INTERVAL,
                    Err(error) => {
                        debug!(%error, "cannot list or expire backups");
                        SURVEY_RETRY
                    }
                };
                next_survey = Instant::now() + interval;
            }
            self.publish_metrics(schedule, &survey, self.runs.has_last_failed());

            let now_ms = self.broker.deletion_guard().cluster_time_ms();
            let reliable = survey.reliable_roots(&self.broker.view().catalog);
            if is_idle && Instant::now() >= gap_end && schedule.is_due(&reliable, now_ms) {
                self.submit_scheduled(selection.clone());
            }
        }
    }

    fn submit_scheduled(&self, mut selection: TopicSelection) {
        // Until an upgrade is finalized, a backup of too much is better than none.
        let view = self.broker.view();
        if view.catalog.require(Feature::PartialBackups).is_err() {
            selection = TopicSelection::default();
        }

        let run = self.describe_new_run(uuid::Uuid::new_v4().to_string(), &selection, true);
        _ = self.runs.submit(run, selection, DEFAULT_WITHIN);
    }

    /// Deletes the expired backups, and the unfinished ones of earlier leaders.
    async fn survey_and_expire(&self, survey: &mut Survey) -> Result<(), BucketError> {
        *survey = self.roots.survey(&self.bucket).await?;
        let expired = Box::pin(self.find_expired(survey, None)).await?;
        let running = self.runs.current().and_then(|run| run.status.backup_id);
        let mut abandoned = survey.listing.unfinished.clone();
        abandoned.retain(|id| Some(*id) != running);
        if expired.is_empty() && abandoned.is_empty() {
            return Ok(());
        }

        self.broker.ownership().confirm_deletion().await?;

        // Only the intent is deleted. If the root was stored after the listing, the backup is complete and stays.
        for id in abandoned {
            self.bucket.delete(&intent_key(id)).await?;
        }
        for id in expired {
            if self.broker.view().catalog.is_restoring_from(id) {
                continue;
            }
            delete_backup(&self.bucket, id).await?;
            info!(
                backup = id,
                "deleted a backup, because `backup.keep` newer ones exist"
            );
        }
        delete_unused_parts(&self.bucket, PARTS).await?;

        *survey = self.roots.survey(&self.bucket).await?;
        Ok(())
    }

    /// Returns the backups that have expired, or will have once the `planned` one exists.
    pub(super) async fn find_expired(
        &self,
        survey: &Survey,
        planned: Option<&Backup>,
    ) -> Result<Vec<u64>, BucketError> {
        let view = self.broker.view();
        let backups = survey.roots();
        let mut reliable = survey.reliable_roots(&view.catalog);
        reliable.extend(planned);

        // A catalog that is behind may lack a topic whose last copy is in an old backup.
        let mut schedule = self.schedule;
        if !view.is_caught_up || schedule.find_expired(&backups, &reliable).is_empty() {
            return Ok(Vec::new());
        }

        schedule.keep = self.find_highest_keep().await.unwrap_or(usize::MAX);
        let mut expired = schedule.find_expired(&backups, &reliable);

        let copies = load_newest_copies(survey, &view.catalog).await?;
        let mut last_copies = find_last_copies(&copies, |id| {
            let Some(topic) = view.catalog.topic_by_id(id) else {
                return false;
            };
            planned.is_none_or(|backup| !backup.coverage.holds_all_of(topic))
        });
        if let Some(dependent) = schedule.find_dependent(&reliable) {
            let copies = load_copies_as_of(survey, &view.catalog, dependent.id).await?;
            let coverage = &dependent.coverage;
            last_copies.extend(find_last_copies(&copies, |id| coverage.leaves_out(id)));
        }

        expired.retain(|id| !last_copies.contains(id));
        Ok(expired)
    }

    /// Returns the schedule with the shortest `backup.every` among the other nodes. Without it, the backups would stop
    /// silently when a node that lacks the setting becomes the leader.
    async fn find_schedule_of_peers(&self) -> Option<PeerSchedule> {
        let request = NodeConfigRequest::default();
        let responses = self.fanout.broadcast(request).await.ok()?;

        responses
            .into_values()
            .filter_map(|response| parse_schedule(&response.result.ok()?.settings))
            .min_by_key(|schedule| schedule.every_ms)
    }

    /// Asks the nodes for `backup.keep`, so that one which lacks the setting deletes nothing when it becomes the leader.
    /// Returns `None` unless at least half of them respond.
    async fn find_highest_keep(&self) -> Option<usize> {
        let responses = self
            .fanout
            .broadcast(NodeConfigRequest::default())
            .await
            .ok()?;
        let members = responses.len() + 1;

        let mut values = vec![self.schedule.keep];
        for response in responses.into_values() {
            let settings = response.result.unwrap_or_default().settings;
            if let Some(keep) = settings
                .iter()
                .find(|setting| setting.name == "backup.keep")
            {
                values.push(keep.value.parse::<usize>().ok()?);
            }
        }

        if values.len() * 2 < members {
            return None;
        }
        values.into_iter().max()
    }

    fn publish_metrics(&self, schedule: Schedule, survey: &Survey, has_failed: bool) {
        let backups = survey.reliable_roots(&self.broker.view().catalog);
        let now_ms = self.broker.deletion_guard().cluster_time_ms();
        let is_overdue = schedule.is_overdue(&backups, has_failed, now_ms);
        let newest_ms = backups.last().map_or(0, |newest| newest.created_ms);

        let metrics = &self.broker.metrics().backup;
        metrics.kept.set_len(survey.readable.len());
        let mut damaged = survey.listing.flagged.clone();
        damaged.extend(survey.damaged.keys());
        metrics.unreadable.set_len(damaged.len());
        let missed = find_missed_partitions(survey, &self.broker.view().catalog);
        metrics.missed.set_len(missed.len());
        metrics.newest.set_unsigned(newest_ms / 1000);
        metrics.overdue.set(is_overdue.into());
    }
}

/// Returns `None` if the node has no schedule.
fn parse_schedule(settings: &[Setting]) -> Option<PeerSchedule> {
    let every = humantime::parse_duration(find_value(settings, "backup.every")).ok()?;
    Some(PeerSchedule {
        every_ms: every.as_millis() as u64,
        selection: TopicSelection {
            topics: split_list(find_value(settings, "backup.topics")),
            exclude: split_list(find_value(settings, "backup.exclude")),
        },
    })
}

/// The value of a setting that the node does not know is empty.
fn find_value<'a>(settings: &'a [Setting], name: &str) -> &'a str {
    let setting = settings.iter().find(|setting| setting.name == name);
    setting.map_or("", |setting| setting.value.as_str())
}

fn split_list(text: &str) -> Vec<String> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Deletes a backup itself. The objects that only it has named are left to the sweeps of their partitions.
pub(super) async fn delete_backup(bucket: &Bucket, id: u64) -> Result<(), BucketError> {
    bucket.delete(&intent_key(id)).await?;
    bucket.delete(&root_key(id)).await?;
    bucket.delete(&flag_key(id)).await?;
    delete_unused_parts(bucket, &format!("{PARTS}/{id}")).await
}

async fn delete_unused_parts(bucket: &Bucket, prefix: &str) -> Result<(), BucketError> {
    // The parts are listed first, so that a backup which begins in between loses none.
    let parts = bucket.list(prefix).await?;
    let listing = list_backups(bucket).await?;
    for part in parts {
        if let Some(id) = parse_part_key(&part.key)
            && !listing.complete.contains(&id)
            && !listing.unfinished.contains(&id)
        {
            bucket.delete(&part.key).await?;
        }
    }
    Ok(())
}
