//! Reads a backup, plans its restore, and creates the topics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::v1::{Disk, RestoreStartRequest, RestoreStatus};
use chronik_admin::{AdminError, CheckCode, Code};
use chronik_core::catalog::{
    Catalog, Command, NewRestore, RestoreChange, RestorePhase, RestoreSource, RestoredLog,
    RestoredTopic,
};
use chronik_core::ids::{NodeId, TopicId};
use chronik_core::plan::restore::{
    RestorePlan, RestoreRefused, Selection, estimate_local_bytes, find_begun_backup,
    plan_local_limits, plan_restore,
};
use chronik_core::tier::backup::layout::Doubt;
use chronik_core::tier::backup::{Backup, BackupSearch, PartitionBackup, Section, UnclearChoice};
use futures_util::future::join_all;
use tracing::info;

use super::status::{COPYING, DOWNLOADING, PLANNED, describe_source};
use super::{propose_change, view_address};
use crate::admin::errors::{
    PROPOSE_TIMEOUT, backup_error, blocked, bucket_error, catching_up, check_cluster, validate,
};
use crate::admin::fanout::Fanout;
use crate::admin::health::DISK_FULL_PERCENT;
use crate::admin::names::plural;
use crate::broker::{Broker, is_avoided, new_topic_id};
use crate::bucket::Bucket;
use crate::remote::backups::{BackupError, RootCache, StoredBackup, list_backups};

const CONCURRENT_SECTIONS: usize = 16;
const MAX_NAMED_PARTITIONS: usize = 20;
/// The command may have every partition of a large cluster.
const CREATION_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn start_restore(
    fanout: &Fanout,
    broker: &Broker,
    bucket: &Bucket,
    super_users: &[String],
    request: RestoreStartRequest,
) -> Result<RestoreStatus, AdminError> {
    let view = broker.view();
    let catalog = &view.catalog;
    check_cluster(catalog, request.expect.as_ref())?;
    if !view.is_caught_up {
        return Err(catching_up());
    }
    if bucket.is_default() {
        let message = "a restore copies the records to this cluster's bucket, so it needs `object_store.url` on every node";
        return Err(blocked("NO_BUCKET", message).hint("see docs/backup.md"));
    }
    if let Some(node) = catalog
        .members()
        .find(|node| !catalog.nodes.contains_key(node))
    {
        let message = format!("node {node} has not joined yet, and would get none of the replicas");
        return Err(AdminError::new(Code::NotReady, message).hint("chronikctl wait healthy"));
    }

    let source = view_address(bucket, &request.address)?;
    let address = source.address().to_string();
    let mut search = BackupSearch::new(request.topics.clone());
    let backup = Box::pin(choose_backup(catalog, &source, &request, &mut search))
        .await
        .map_err(backup_error)?;
    let old_catalog = backup.load_catalog().await.map_err(backup_error)?;

    let selection = Selection {
        source: RestoreSource {
            address,
            backup_id: backup.root().id,
        },
        topics: request.topics.clone(),
        new_name: request.new_name.clone(),
        max_partitions: broker.settings().max_partitions,
        super_users: super_users.to_vec(),
    };
    let mut plan = plan_restore(
        catalog,
        &old_catalog,
        &selection,
        is_avoided(&view),
        new_topic_id,
    )
    .map_err(|refused| refusal_error(&refused, &selection.source))?;

    let doubts = search
        .review(&old_catalog)
        .map_err(|unclear| unclear_choice_error(&unclear, &selection.source, bucket))?;
    let mut warnings: Vec<String> = doubts.iter().map(ToString::to_string).collect();
    warnings.extend(check_missing_partitions(
        backup.root(),
        &plan.restore.topics,
        request.skip_damaged,
    )?);
    if request.topics.is_empty() {
        warnings.extend(describe_absent_topics(backup.root(), &old_catalog));
    }
    let listing = list_backups(&source).await.map_err(bucket_error)?;
    if listing.flagged.contains(&backup.root().id) {
        warnings.push(Doubt::Damaged(backup.root().id).to_string());
    }

    let now_ms = broker.deletion_guard().cluster_time_ms().cast_signed();
    let needed_bytes = load_logs(&backup, &old_catalog, now_ms, &mut plan.restore.topics)
        .await
        .map_err(backup_error)?;
    for topic in &mut plan.restore.topics {
        topic.restore.skips_damaged = request.skip_damaged;
    }

    let begin = RestoreChange::Begin(Box::new(plan.restore.clone()));
    validate(catalog, Command::ChangeRestore(begin))?;
    if awaits_offsets(catalog, &plan) {
        plan.notes
            .extend(check_offsets(&backup, request.skip_damaged).await?);
    }
    plan.notes.extend(check_disks(fanout, &needed_bytes).await?);

    let mut status = describe_plan(catalog, &plan, &selection.source);
    status.warnings = warnings;
    if request.dry_run {
        return Ok(status);
    }

    if request.skip_damaged && !plan.begun.is_empty() {
        propose_change(
            broker,
            RestoreChange::SkipDamaged(plan.begun),
            PROPOSE_TIMEOUT,
        )
        .await?;
    }
    if !plan.restore.topics.is_empty() || plan.restore.settings.is_some() {
        create_topics(broker, plan.restore).await?;
        info!(
            request = request.request_id,
            address = selection.source.address,
            backup = selection.source.backup_id,
            "restore of a backup started by an operator"
        );
    }

    for topic in &mut status.topics {
        if topic.phase == PLANNED {
            topic.phase = COPYING.to_owned();
        }
    }
    status.catalog_version = broker.view().catalog.version;
    Ok(status)
}

/// Opens the backup that the request names or has begun with, or else the newest one that has its topics. The `search`
/// stays empty unless it has made the choice.
async fn choose_backup(
    catalog: &Catalog,
    source: &Bucket,
    request: &RestoreStartRequest,
    search: &mut BackupSearch,
) -> Result<StoredBackup, BackupError> {
    let new_names = match &request.new_name {
        Some(name) => std::slice::from_ref(name),
        None => request.topics.as_slice(),
    };
    let begun = find_begun_backup(catalog, &source.address().to_string(), new_names);
    if let Some(id) = request.backup_id.or(begun) {
        return StoredBackup::open(source, Some(id)).await;
    }

    let survey = RootCache::default().survey(source).await?;
    let mut unreadable = survey.damaged.clone();
    for chunk in survey.readable.rchunks(CONCURRENT_SECTIONS) {
        let mut requests = Vec::new();
        for backup in chunk {
            requests.push(backup.load_topics());
        }
        let responses = join_all(requests).await;
        for (backup, loaded) in chunk.iter().zip(responses).rev() {
            match loaded {
                Ok(topics) => search.add(backup.root(), topics),
                Err(error @ BackupError::Bucket(_)) => return Err(error),
                Err(error) => _ = unreadable.insert(backup.root().id, error),
            }
        }
    }

    // A newer backup that cannot be read may be the one that is meant.
    if let Some((id, error)) = unreadable.pop_last()
        && Some(id) > search.chosen_id()
    {
        return Err(error);
    }

    // If no backup has the topics, this opens the newest one, and the planner says which topic it lacks.
    StoredBackup::open(source, search.chosen_id()).await
}

fn awaits_offsets(catalog: &Catalog, plan: &RestorePlan) -> bool {
    let mut planned = plan.restore.topics.iter();
    let mut begun = plan.begun.iter().filter_map(|id| catalog.topic_by_id(*id));
    planned.any(|topic| topic.restore.phase == RestorePhase::Offsets)
        || begun.any(|topic| topic.restore_phase() == RestorePhase::Offsets)
}

/// Fails if a partial backup lacks partitions of the planned topics, unless the operator gives them up. It then returns
/// a warning.
fn check_missing_partitions(
    root: &Backup,
    topics: &[RestoredTopic],
    skips_damaged: bool,
) -> Result<Option<String>, AdminError> {
    let ids: BTreeSet<TopicId> = topics.iter().map(|topic| topic.restore.source_id).collect();
    let needs_offsets = topics
        .iter()
        .any(|topic| topic.restore.phase == RestorePhase::Offsets);
    let mut missing = root.coverage.name_missing_for_restore(&ids, needs_offsets);
    if missing.is_empty() {
        return Ok(None);
    }

    let partitions = plural(missing.len(), "partition");
    missing.truncate(MAX_NAMED_PARTITIONS);
    let message = format!(
        "backup {} is partial: it lacks {partitions} ({})",
        root.id,
        missing.join(", ")
    );
    if !skips_damaged {
        let hint = "choose an older backup with --backup, or restore those partitions empty with --skip-damaged";
        return Err(blocked("BACKUP_PARTIAL", message).hint(hint));
    }
    Ok(Some(format!("{message}, whose records are given up")))
}

/// Returns a warning for each topic of which a partial backup has nothing. `catalog` is that of the backup.
fn describe_absent_topics(root: &Backup, catalog: &Catalog) -> Vec<String> {
    let mut warnings = Vec::new();
    for (id, missing) in &root.coverage.missing {
        if catalog.topic_by_id(*id).is_none() {
            warnings.push(format!(
                "backup {} lacks topic {}, which was still being restored; take that topic from an older backup",
                root.id, missing.topic_name
            ));
        }
    }
    warnings
}

/// Damaged consumer offsets would hold up every topic, so this fails unless the operator gives them up. It then returns
/// a note for the plan.
async fn check_offsets(
    backup: &StoredBackup,
    skips_damaged: bool,
) -> Result<Option<String>, AdminError> {
    for section in &backup.root().offsets {
        match backup.load_offsets(section).await {
            Ok(_) => {}
            Err(error @ BackupError::Damaged { .. }) if skips_damaged => {
                return Ok(Some(format!(
                    "the offsets of some consumer groups are given up: {error}"
                )));
            }
            Err(error @ BackupError::Damaged { .. }) => {
                let hint = "choose another backup, or give up the offsets of some consumer groups with --skip-damaged";
                return Err(backup_error(error).hint(hint));
            }
            Err(error) => return Err(backup_error(error)),
        }
    }
    Ok(None)
}

/// Returns a note for each reachable node whose disk is too small. It begins with the name of the check, which a client
/// may override: replicas stop their downloads before the disk is full, and serve the rest from the bucket.
async fn check_disks(
    fanout: &Fanout,
    needed_bytes: &BTreeMap<NodeId, u64>,
) -> Result<Vec<String>, AdminError> {
    let responses = fanout.collect_reports().await?;
    let mut notes = Vec::new();
    for (node, response) in &*responses {
        if let Some(needed) = needed_bytes.get(node)
            && let Ok(report) = &response.result
            && let Some(status) = &report.status
            && let Some(disk) = &status.disk
            && *needed > bytes_until_full(disk)
        {
            notes.push(format!(
                "{}: node {node} needs {} MiB for its replicas, and has room for {} MiB",
                CheckCode::DiskSpace,
                needed.div_ceil(1 << 20),
                bytes_until_full(disk) >> 20
            ));
        }
    }
    Ok(notes)
}

/// Fills in the size of each topic, and where the log of each partition begins. Returns what each node will download.
async fn load_logs(
    backup: &StoredBackup,
    old_catalog: &Catalog,
    now_ms: i64,
    topics: &mut [RestoredTopic],
) -> Result<BTreeMap<NodeId, u64>, BackupError> {
    let mut limits = Vec::new();
    let mut positions: BTreeMap<TopicId, usize> = BTreeMap::new();
    for (position, topic) in topics.iter().enumerate() {
        positions.insert(topic.restore.source_id, position);
        let old = old_catalog.topic_by_id(topic.restore.source_id);
        limits.push(
            old.map(|old| plan_local_limits(old, &topic.restore))
                .unwrap_or_default(),
        );
    }

    // The backup lists its partitions by topic id and number, so they arrive in that order.
    let mut sections: Vec<Section> = Vec::new();
    for (id, position) in &positions {
        for number in 0..topics[*position].new.partitions.len() {
            sections.extend(backup.root().find_section(*id, number as u32));
        }
    }
    sections.dedup();

    let mut needed_bytes: BTreeMap<NodeId, u64> = BTreeMap::new();
    for chunk in sections.chunks(CONCURRENT_SECTIONS) {
        let mut requests = Vec::new();
        for section in chunk {
            requests.push(backup.load_partitions(section));
        }
        for loaded in join_all(requests).await {
            for partition in loaded? {
                let Some(&position) = positions.get(&partition.topic) else {
                    continue;
                };
                let topic = &mut topics[position];
                add_partition(topic, &partition);

                let bytes = estimate_local_bytes(&partition.objects, limits[position], now_ms);
                let replicas = topic.new.partitions.get(partition.partition as usize);
                for node in replicas.into_iter().flatten() {
                    let needed = needed_bytes.entry(*node).or_default();
                    *needed = needed.saturating_add(bytes);
                }
            }
        }
    }

    for topic in topics.iter() {
        let found = topic.restore.logs.len();
        if found != topic.new.partitions.len() {
            return Err(BackupError::Damaged {
                id: backup.root().id,
                reason: format!(
                    "it has no valid description of {}/{found}",
                    topic.restore.source_name
                ),
            });
        }
    }
    Ok(needed_bytes)
}

fn add_partition(topic: &mut RestoredTopic, partition: &PartitionBackup) {
    let log = RestoredLog {
        start_offset: partition.start_offset,
        end_offset: partition.end.offset,
        last_index: partition.end.index,
        last_term: partition.end.term,
        term: partition.leader_term,
    };
    let restore = &mut topic.restore;
    if !log.is_valid() || partition.partition as usize != restore.logs.len() {
        return;
    }

    restore.logs.push(log);
    for object in &partition.objects {
        restore.bytes = restore.bytes.saturating_add(object.len);
    }
}

/// Returns as soon as this node's catalog has the topics. The proposal itself would wait for all their leaders.
async fn create_topics(broker: &Broker, restore: NewRestore) -> Result<(), AdminError> {
    let first_id = restore.topics.first().map(|topic| topic.new.id);
    let mut views = broker.view_changes();
    let are_created = async {
        views
            .wait_for(|view| first_id.is_some_and(|id| view.catalog.topic_by_id(id).is_some()))
            .await
            .is_ok()
    };

    let begin = RestoreChange::Begin(Box::new(restore));
    tokio::select! {
        biased;
        true = are_created => Ok(()),
        result = propose_change(broker, begin, CREATION_TIMEOUT) => result,
    }
}

fn describe_plan(catalog: &Catalog, plan: &RestorePlan, source: &RestoreSource) -> RestoreStatus {
    let mut topics = Vec::new();
    for topic in &plan.restore.topics {
        topics.push(describe_source(&topic.new.name, &topic.restore, PLANNED));
    }
    for id in &plan.begun {
        if let Some(topic) = catalog.topic_by_id(*id)
            && let Some(restore) = &topic.restore
        {
            let phase = if topic.is_restoring() {
                COPYING
            } else {
                DOWNLOADING
            };
            topics.push(describe_source(&topic.name, restore, phase));
        }
    }

    let mut notes = Vec::new();
    if let Some(settings) = &plan.restore.settings {
        notes.push(format!(
            "the backup's {}, {}, tokens, roles, quotas and defaults are added; what this cluster has already stays",
            plural(settings.security.users().len(), "user"),
            plural(settings.security.acls().len(), "ACL"),
        ));
    }
    notes.extend_from_slice(&plan.notes);

    RestoreStatus {
        cluster_id: catalog.cluster_id.to_string(),
        topics,
        unreachable_nodes: Vec::new(),
        catalog_version: catalog.version,
        backup_id: Some(source.backup_id),
        notes,
        warnings: Vec::new(),
    }
}

fn unclear_choice_error(
    unclear: &UnclearChoice,
    source: &RestoreSource,
    bucket: &Bucket,
) -> AdminError {
    let hint = match unclear {
        UnclearChoice::Empty(id) => format!(
            "find the address of a lost cluster with `chronikctl backup list {}`, or restore only users and settings with --backup {id}",
            bucket.url()
        ),
        UnclearChoice::Unselected { .. } | UnclearChoice::Recreated { .. } => format!(
            "choose one with --backup; see `chronikctl backup list {}`",
            source.address
        ),
    };
    blocked("BACKUP_UNCLEAR", unclear).hint(hint)
}

fn refusal_error(refused: &RestoreRefused, source: &RestoreSource) -> AdminError {
    let message = refused.to_string();
    match refused {
        RestoreRefused::UnknownTopic(_) => AdminError::new(Code::NotFound, message)
            .hint(format!("chronikctl backup show {}", source.address)),
        RestoreRefused::TopicExists(_) => AdminError::new(Code::AlreadyExists, message)
            .hint("restore it under another name with --as, or delete it first"),
        RestoreRefused::ClusterNotEmpty(_) => blocked("CLUSTER_NOT_EMPTY", message)
            .hint("name the topics to restore with --topic, or delete the existing ones"),
        RestoreRefused::NoNodes => blocked("NO_NODES", message).hint("chronikctl node list"),
        RestoreRefused::AmbiguousName | RestoreRefused::Name(_) | RestoreRefused::Config(_) => {
            AdminError::new(Code::InvalidArgument, message)
        }
    }
}

/// The bytes that a disk can take before the cluster is unhealthy.
fn bytes_until_full(disk: &Disk) -> u64 {
    let percent_until = |limit: u32| u64::from(limit.saturating_sub(disk.used_percent));
    disk.available_bytes / percent_until(100).max(1) * percent_until(DISK_FULL_PERCENT + 1)
}
