//! Restores topics from a backup into a running cluster.
//!
//! One command creates all topics of a restore, each with a note of where its records come from. The nodes do the rest
//! of the work from that note, so a restore outlives its client and any node.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::capacity::{Growth, check_growth};
use super::restore_cluster::SKIPPED_PRODUCER_IDS;
use super::{
    BucketChange, Catalog, CatalogError, GroupConfigs, NewTopic, Outcome, Owner, Topic,
    TopicOutcome, TopicOwners, configs, lifecycle,
};
use crate::ids::TopicId;
use crate::raft::{MAX_POSITION, MAX_TERM};
use crate::security::Security;

/// Where a restored topic comes from, and how far its restore is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicRestore {
    pub source: RestoreSource,
    /// The id of the topic in the backup.
    pub source_id: TopicId,
    pub source_name: String,
    /// The size of its objects.
    pub bytes: u64,
    pub phase: RestorePhase,
    /// The operator has given up what is missing or damaged in the backup.
    pub skips_damaged: bool,
    /// By partition. They outlast the restore, because an initial voter that is down creates its replica later.
    pub logs: Vec<RestoredLog>,
}

/// A backup, of this cluster or of another one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RestoreSource {
    pub address: String,
    pub backup_id: u64,
}

/// The phases of a restore, in their order. Objects are copied, and producers are refused, during the first two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RestorePhase {
    /// Consumers cannot fetch their committed offsets yet. They would otherwise fall back to `auto.offset.reset`.
    Offsets,
    Records,
    /// The topic is in service. Its retention would delete an old backup at once, so it waits for the operator.
    RetentionPaused,
    Done,
}

/// Where the Raft log of a restored partition begins: after the last entry of the backup. The indexes and the leader
/// epochs inside the objects therefore stay valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredLog {
    pub start_offset: i64,
    pub end_offset: i64,
    pub last_index: u64,
    pub last_term: u64,
    /// The first leader is elected after this term.
    pub term: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreChange {
    Begin(Box<NewRestore>),
    /// Moves those of the topics that are in the phase `from` to the next one.
    Advance {
        topics: Vec<TopicId>,
        from: RestorePhase,
    },
    SkipDamaged(Vec<TopicId>),
}

/// It takes effect as a whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRestore {
    pub topics: Vec<RestoredTopic>,
    /// Only the restore of a whole cluster has them.
    pub settings: Option<RestoredSettings>,
    /// That of the backup's catalog.
    pub next_producer_id: i64,
    pub max_partitions: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredTopic {
    pub new: NewTopic,
    pub owners: TopicOwners,
    pub was_ever_compacted: bool,
    pub restore: TopicRestore,
}

/// What a backup's catalog has apart from topics and nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredSettings {
    pub topic_defaults: Vec<(String, Option<String>)>,
    pub group_configs: GroupConfigs,
    pub security: Security,
}

impl RestorePhase {
    fn next(self) -> RestorePhase {
        match self {
            RestorePhase::Offsets => RestorePhase::Records,
            RestorePhase::Records => RestorePhase::RetentionPaused,
            RestorePhase::RetentionPaused | RestorePhase::Done => RestorePhase::Done,
        }
    }
}

impl RestoredLog {
    /// Whether a Raft group can begin here, with room for later entries and elections.
    pub fn is_valid(&self) -> bool {
        (0..=self.end_offset).contains(&self.start_offset)
            && self.end_offset.unsigned_abs() <= MAX_POSITION / 2
            && (1..=MAX_POSITION / 2).contains(&self.last_index)
            && (1..=self.term).contains(&self.last_term)
            && self.term <= MAX_TERM / 2
    }
}

pub(super) fn change_restore(
    catalog: &mut Catalog,
    change: RestoreChange,
) -> Result<Outcome, CatalogError> {
    match change {
        RestoreChange::Begin(restore) => {
            let mut changed = catalog.clone();
            let created = begin_restore(&mut changed, *restore)?;
            *catalog = changed;
            return Ok(Outcome::Topics(created));
        }
        RestoreChange::Advance { topics, from } => update_topics(catalog, &topics, |restore| {
            if restore.phase == from {
                restore.phase = from.next();
            }
        }),
        RestoreChange::SkipDamaged(topics) => {
            update_topics(catalog, &topics, |restore| restore.skips_damaged = true);
        }
    }
    Ok(Outcome::Done)
}

fn begin_restore(
    catalog: &mut Catalog,
    restore: NewRestore,
) -> Result<Vec<TopicOutcome>, CatalogError> {
    if let Some(settings) = restore.settings {
        let defaults = catalog.changed_topic_defaults(&settings.topic_defaults)?;
        configs::replace_topic_defaults(catalog, defaults);
        catalog.group_configs.add_missing(&settings.group_configs);
        catalog.security.add_missing(&settings.security)?;
    }

    let mut created = Vec::new();
    for restored in restore.topics {
        let id = restored.new.id;
        lifecycle::create_topic(
            catalog,
            &Owner::Cluster,
            restored.new,
            restore.max_partitions,
        )?;

        let topic = catalog.topic_by_id(id).ok_or(CatalogError::UnknownTopic)?;
        let mut topic = Topic::clone(topic);
        topic.owners = restored.owners;
        topic.was_ever_compacted |= restored.was_ever_compacted;
        topic.restore = Some(Arc::new(restored.restore));
        created.push(TopicOutcome::Created(catalog.topics.replace(topic)));
    }
    check_growth(catalog, &Owner::Cluster, Growth::by(0))?;

    // Producers of the lost cluster may still be running, also with ids from after the backup.
    let unused_id = restore.next_producer_id.min(i64::MAX / 2) + SKIPPED_PRODUCER_IDS;
    catalog.next_producer_id = catalog.next_producer_id.max(unused_id);
    catalog.bucket.apply(BucketChange::Use);
    Ok(created)
}

/// Topics that were deleted in the meantime are passed over.
fn update_topics(catalog: &mut Catalog, ids: &[TopicId], update: impl Fn(&mut TopicRestore)) {
    for id in ids {
        let Some(topic) = catalog.topic_by_id(*id) else {
            continue;
        };
        let mut topic = Topic::clone(topic);
        if let Some(restore) = &mut topic.restore {
            update(Arc::make_mut(restore));
        }
        catalog.topics.replace_configs(topic);
    }
}
