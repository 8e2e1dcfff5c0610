//! Plans a restore: which topics of a backup are created, on which nodes and with which configs.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::placement::Placer;
use crate::catalog::name::{self, InvalidTopicName};
use crate::catalog::topic_config::{self, InvalidConfig};
use crate::catalog::zones::{LEADER_ZONES, OBSERVER_ZONES};
use crate::catalog::{
    Catalog, Configs, NewRestore, NewTopic, RestorePhase, RestoreSource, RestoredSettings,
    RestoredTopic, Topic, TopicOwners, TopicRestore,
};
use crate::ids::{NodeId, TopicId};
use crate::partition::manifest::Object;
use crate::security::{Principal, Role, Security};
use crate::tier::{Backfill, Limits, TierConfig};

/// What the operator has asked for.
#[derive(Clone, Debug)]
pub struct Selection {
    pub source: RestoreSource,
    /// Empty for the whole cluster.
    pub topics: Vec<String>,
    pub new_name: Option<String>,
    pub max_partitions: u32,
    /// From the configuration of the node that plans.
    pub super_users: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct RestorePlan {
    /// The caller fills in the `bytes` and the `logs` of each topic, which it reads from the bucket.
    pub restore: NewRestore,
    /// The selected topics that an earlier request has created from the same backup.
    pub begun: Vec<TopicId>,
    /// Where the result will differ from the backup.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreRefused {
    #[error("the backup has no topic {0}")]
    UnknownTopic(String),
    #[error("a new name needs exactly one topic")]
    AmbiguousName,
    #[error("topic {0} exists, and a restore never replaces a topic")]
    TopicExists(Arc<str>),
    #[error(
        "a whole backup is restored only into a cluster without topics, and this one has topic {0}"
    )]
    ClusterNotEmpty(Arc<str>),
    #[error("no node can take a replica")]
    NoNodes,
    #[error(transparent)]
    Name(#[from] InvalidTopicName),
    #[error(transparent)]
    Config(#[from] InvalidConfig),
}

/// These configs name the zones of the cluster that made the backup.
const ZONE_KEYS: [&str; 2] = [LEADER_ZONES, OBSERVER_ZONES];

/// Plans to restore from the `backup` into the cluster of `catalog`.
pub fn plan_restore(
    catalog: &Catalog,
    backup: &Catalog,
    selection: &Selection,
    is_unreachable: impl Fn(&NodeId) -> bool,
    new_topic_id: impl Fn() -> TopicId,
) -> Result<RestorePlan, RestoreRefused> {
    let mut notes = Vec::new();
    let settings = plan_settings(catalog, backup, selection, &mut notes)?;
    let mut defaults = catalog.topic_defaults.clone();
    for (key, value) in settings
        .iter()
        .flat_map(|settings| &settings.topic_defaults)
    {
        if let Some(value) = value {
            defaults.insert(key.as_str().into(), value.as_str().into());
        }
    }

    let nodes = catalog
        .nodes
        .keys()
        .filter(|node| catalog.takes_voters(**node))
        .count();
    let is_own_backup = backup.history_id == catalog.history_id;
    let mut placer = Placer::new(catalog);
    let mut topics = Vec::new();
    let mut begun = Vec::new();
    for old in select_topics(backup, selection)? {
        let name = selection.new_name.as_deref().unwrap_or(&old.name);
        check_name(name)?;
        if let Some(existing) = catalog.topic(name) {
            if !is_restored_from(existing, &selection.source, old) {
                return Err(RestoreRefused::TopicExists(existing.name.clone()));
            }
            begun.push(existing.id);
            continue;
        }

        let mut configs = plan_configs(old, &defaults)?;
        for key in ZONE_KEYS {
            if !is_own_backup && configs.remove(key).is_some() {
                notes.push(format!("{key} of topic {name} is not restored"));
            }
        }

        let factor = old.replication_factor().unwrap_or(1);
        if factor > nodes {
            notes.push(format!(
                "topic {name} gets a replication factor of {nodes} instead of {factor}"
            ));
        }
        let partitions = placer
            .prefer_zones(configs.get(LEADER_ZONES).map(|zones| &**zones))
            .place(&is_unreachable, old.partitions.len(), factor.min(nodes))
            .ok_or(RestoreRefused::NoNodes)?;

        // A copy under another name is the operator's, and does not count towards a tenant's limits.
        let owners = match selection.new_name {
            Some(_) => TopicOwners::default(),
            None => old.owners.clone(),
        };

        // The groups of the original do not read a copy. With offsets on it, they would seem to have stopped.
        let phase = if name == &*old.name {
            RestorePhase::Offsets
        } else {
            RestorePhase::Records
        };
        topics.push(RestoredTopic {
            new: NewTopic {
                name: name.to_owned(),
                id: new_topic_id(),
                internal: false,
                partitions,
                configs: configs
                    .iter()
                    .map(|(key, value)| (key.to_string(), value.to_string()))
                    .collect(),
            },
            owners,
            was_ever_compacted: old.was_ever_compacted,
            restore: TopicRestore {
                source: selection.source.clone(),
                source_id: old.id,
                source_name: old.name.to_string(),
                bytes: 0,
                phase,
                skips_damaged: false,
                logs: Vec::new(),
            },
        });
    }

    let restore = NewRestore {
        topics,
        settings,
        next_producer_id: backup.next_producer_id(),
        max_partitions: selection.max_partitions,
    };
    Ok(RestorePlan {
        restore,
        begun,
        notes,
    })
}

/// Returns the backup that an earlier request for the same topics has chosen. A repeated request that names no backup
/// continues with that one, although the address may have a newer one by now.
pub fn find_begun_backup(catalog: &Catalog, address: &str, names: &[String]) -> Option<u64> {
    for topic in catalog.topics.values() {
        if let Some(restore) = &topic.restore
            && topic.is_restoring()
            && restore.source.address == address
            && (names.is_empty() || names.iter().any(|name| **name == *topic.name))
        {
            return Some(restore.source.backup_id);
        }
    }
    None
}

/// Returns what each replica of a restored topic downloads. `old` is the topic in the backup.
pub fn plan_local_limits(old: &Topic, restore: &TopicRestore) -> Limits {
    // A local limit that follows the topic's retention is paused with it.
    let mut paused = old.clone();
    paused.restore = Some(Arc::new(restore.clone()));
    Backfill::limits(&TierConfig::of(&paused))
}

/// Estimates the disk space that one replica takes for the objects of its partition.
pub fn estimate_local_bytes(objects: &[Object], limits: Limits, now_ms: i64) -> u64 {
    let oldest_ts = limits
        .ms
        .map_or(i64::MIN, |ms| now_ms.saturating_sub_unsigned(ms));
    let mut bytes: u64 = 0;
    for object in objects.iter().rev() {
        if object.max_ts < oldest_ts || limits.bytes.is_some_and(|limit| bytes >= limit) {
            break;
        }
        bytes = bytes.saturating_add(object.bytes);
    }
    bytes
}

fn select_topics<'a>(
    backup: &'a Catalog,
    selection: &Selection,
) -> Result<Vec<&'a Topic>, RestoreRefused> {
    if selection.new_name.is_some() && selection.topics.len() != 1 {
        return Err(RestoreRefused::AmbiguousName);
    }
    if selection.topics.is_empty() {
        return Ok(user_topics(backup).collect());
    }

    let mut topics: Vec<&Topic> = Vec::new();
    for name in &selection.topics {
        match backup.topic(name) {
            Some(topic) if !topic.internal => topics.push(topic),
            _ => return Err(RestoreRefused::UnknownTopic(name.clone())),
        }
    }
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    topics.dedup_by_key(|topic| topic.id);
    Ok(topics)
}

/// Returns the settings that come back, which they do with the first request to restore a whole cluster.
fn plan_settings(
    catalog: &Catalog,
    backup: &Catalog,
    selection: &Selection,
    notes: &mut Vec<String>,
) -> Result<Option<RestoredSettings>, RestoreRefused> {
    if !selection.topics.is_empty() {
        return Ok(None);
    }

    if let Some(other) = user_topics(catalog).next() {
        let is_repeated = user_topics(backup).all(|old| {
            let existing = catalog.topic(&old.name);
            existing.is_some_and(|topic| is_restored_from(topic, &selection.source, old))
        });
        if !is_repeated || user_topics(backup).next().is_none() {
            return Err(RestoreRefused::ClusterNotEmpty(other.name.clone()));
        }
        return Ok(None);
    }

    let mut topic_defaults = Vec::new();
    for (key, value) in &backup.topic_defaults {
        topic_config::check(key, value)?;
        if catalog.topic_defaults.contains_key(key) {
            continue;
        }
        if ZONE_KEYS.contains(&&**key) {
            notes.push(format!("the cluster's default for {key} is not restored"));
        } else {
            topic_defaults.push((key.to_string(), Some(value.to_string())));
        }
    }

    // Whether clients can log in depends on this cluster's listeners, so enforcing ACLs might lock all of them out.
    let own_mode = catalog.security.mode();
    let old_mode = backup.security.mode();
    if own_mode != old_mode {
        notes.push(format!(
            "the authorization mode stays `{own_mode}`, although it was `{old_mode}` in the backup"
        ));
    }

    notes.extend(describe_shared_principals(
        &catalog.security,
        &backup.security,
        &selection.super_users,
    ));

    Ok(Some(RestoredSettings {
        topic_defaults,
        group_configs: backup.group_configs.clone(),
        security: backup.security.clone(),
    }))
}

/// Says what happens to each principal that both clusters know.
fn describe_shared_principals(
    own: &Security,
    backup: &Security,
    super_users: &[String],
) -> Vec<String> {
    let mut principals = BTreeSet::new();
    principals.extend(backup.users().map(|(name, _)| Principal::user(name)));
    principals.extend(backup.roles().map(|(principal, _)| principal.clone()));
    principals.extend(backup.tokens().map(|token| token.principal.clone()));

    let mut notes = Vec::new();
    for principal in principals {
        let role = own.role(&principal);
        if role == Some(Role::Admin) {
            notes.push(format!(
                "{principal} is an administrator here, and stays as it is"
            ));
        } else if role.is_some() || !own.credentials(principal.name()).is_empty() {
            notes.push(format!(
                "{principal} exists here; it gets the backup's ACLs, but not its password, tokens or role"
            ));
        } else if super_users.iter().any(|name| name == principal.as_str()) {
            notes.push(format!(
                "{principal} is a super user here, and can log in as it could in the backup"
            ));
        }
    }
    notes
}

/// Returns the configs with which a topic behaves as it did, in a cluster with these `defaults`.
fn plan_configs(old: &Topic, defaults: &Configs) -> Result<Configs, InvalidConfig> {
    let mut configs = old.configs.clone();
    for key in old.defaults.keys().chain(defaults.keys()) {
        if old.defaults.get(key) == defaults.get(key) || ZONE_KEYS.contains(&&**key) {
            continue;
        }

        // Without a value, `min.insync.replicas` follows the replication factor, which no value expresses.
        if let Some(value) = old.config(key) {
            configs.insert(key.clone(), value.into());
        } else if &**key != "min.insync.replicas"
            && let Ok(definition) = topic_config::definition(key)
        {
            configs.insert(key.clone(), definition.default.into());
        }
    }

    for (key, value) in &configs {
        topic_config::check(key, value)?;
    }
    Ok(configs)
}

fn check_name(name: &str) -> Result<(), InvalidTopicName> {
    name::check(name)?;
    if name::is_reserved(name) {
        return Err(InvalidTopicName::Reserved);
    }
    Ok(())
}

fn is_restored_from(topic: &Topic, source: &RestoreSource, old: &Topic) -> bool {
    topic.restore.as_ref().is_some_and(|restore| {
        restore.source == *source
            && restore.source_id == old.id
            && restore.phase != RestorePhase::Done
    })
}

fn user_topics(catalog: &Catalog) -> impl Iterator<Item = &Topic> {
    catalog
        .topics
        .values()
        .map(|topic| &**topic)
        .filter(|topic| !topic.internal)
}

#[cfg(test)]
mod tests;
