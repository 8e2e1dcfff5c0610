//! Changes to the configs of a topic or a consumer group, and to the cluster's defaults for topics.

use super::capacity::{Growth, check_growth};
use super::tiering::{check_configs, is_enabled};
use super::topic::config_bytes;
use super::zones::check_observer_zones;
use super::{Catalog, CatalogError, Configs, GroupChanges, Owner, Topic, Topics};
use crate::ids::TopicId;

/// Returns the configs that a topic, or a new one, has after these changes, unless they break a rule between keys.
pub(super) fn check_topic_changes<'a>(
    catalog: &Catalog,
    topic: Option<&Topic>,
    changes: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<Configs, CatalogError> {
    let changes = Vec::from_iter(changes);
    for (key, value) in &changes {
        if let Some(value) = value {
            check_observer_zones(catalog, key, value)?;
        }
    }

    let defaults = topic.map_or(&catalog.topic_defaults, |topic| &topic.defaults);
    let before = topic.map(|topic| topic.configs.clone()).unwrap_or_default();
    let after = with_changes(&before, changes.into_iter());
    check_configs(&inherit(&before, defaults), &inherit(&after, defaults))?;
    Ok(after)
}

/// Returns the cluster's defaults after these changes, unless a tiered topic would inherit one that breaks its rules.
pub(super) fn check_default_changes(
    topics: &Topics,
    defaults: &Configs,
    changes: &[(String, Option<String>)],
) -> Result<Configs, CatalogError> {
    let changed = with_changes(defaults, borrow_changes(changes));
    for topic in topics.values() {
        if topic.internal || !is_enabled(&topic.configs) {
            continue;
        }

        let before = inherit(&topic.configs, &topic.defaults);
        let after = inherit(&topic.configs, &changed);
        check_configs(&before, &after)
            .map_err(|error| CatalogError::DefaultConflicts(topic.name.clone(), error))?;
    }

    Ok(changed)
}

pub(super) fn set_topic_configs(
    catalog: &mut Catalog,
    owner: &Owner,
    id: TopicId,
    changes: &[(String, Option<String>)],
) -> Result<(), CatalogError> {
    let topic = catalog.topic_by_id(id).ok_or(CatalogError::UnknownTopic)?;
    let mut changed = Topic::clone(topic);
    changed.configs = check_topic_changes(catalog, Some(topic), borrow_changes(changes))?;
    changed.note_cleanup_policy();

    // A change that needs no more space is never refused, so that a user can get back under its share.
    if config_bytes(&changed.configs) > config_bytes(&topic.configs) {
        changed.owners.configs = owner.clone();
        let mut growth = Growth::by(changed.head_bytes().saturating_sub(topic.head_bytes()));
        if topic.owners.configs != *owner {
            growth.taken_over = topic.head_bytes();
        }
        check_growth(catalog, owner, growth)?;
    }

    catalog.bucket.on_topic_configured(&changed.configs);
    catalog.topics.replace_configs(changed);
    Ok(())
}

pub(super) fn set_group_configs(
    catalog: &mut Catalog,
    owner: &Owner,
    group: &str,
    changes: GroupChanges,
) -> Result<(), CatalogError> {
    let mut changed = catalog.group_configs.clone();
    changed.apply(owner, group, changes);

    let before = catalog.group_configs.bytes().total();
    let after = changed.bytes().total();
    if after > before {
        check_growth(catalog, owner, Growth::by(after - before))?;
    }

    catalog.group_configs = changed;
    Ok(())
}

pub(super) fn replace_topic_defaults(catalog: &mut Catalog, defaults: Configs) {
    catalog.topics.share_defaults(&defaults);
    catalog.topic_defaults = defaults;
}

fn borrow_changes(
    changes: &[(String, Option<String>)],
) -> impl Iterator<Item = (&str, Option<&str>)> {
    changes
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_deref()))
}

fn with_changes<'a>(
    configs: &Configs,
    changes: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> Configs {
    let mut changed = configs.clone();
    for (key, value) in changes {
        match value {
            Some(value) => changed.insert(key.into(), value.into()),
            None => changed.remove(key),
        };
    }
    changed
}

/// Returns `configs`, and the defaults of the keys that it lacks.
pub(crate) fn inherit(configs: &Configs, defaults: &Configs) -> Configs {
    if defaults.is_empty() {
        return configs.clone();
    }
    let own = configs.iter().map(|(key, value)| (&**key, Some(&**value)));
    with_changes(defaults, own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::topic_config::{KEYS, LogConfig, key_of_broker_name};
    use crate::catalog::{Command, InvalidTiering, NewTopic, Outcome};
    use crate::ids::{ClusterHistory, HistoryId, NodeId};

    /// The first byte of the name is the topic's id.
    fn create(catalog: &mut Catalog, name: &str, configs: &[(&str, &str)]) {
        let configs = configs.iter();
        let topic = NewTopic {
            name: name.to_owned(),
            id: TopicId([name.as_bytes()[0]; 16]),
            internal: name.starts_with("__"),
            partitions: vec![vec![NodeId(1)]],
            configs: Vec::from_iter(configs.map(|(key, value)| ((*key).into(), (*value).into()))),
        };

        catalog.apply(Command::CreateTopics {
            owner: Default::default(),
            topics: vec![topic],
            max_partitions: u32::MAX,
        });
    }

    fn set_default(catalog: &mut Catalog, key: &str, value: Option<&str>) -> Outcome {
        let command = Command::SetTopicDefaults(vec![(key.into(), value.map(Into::into))]);
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        catalog.apply(command)
    }

    fn retentions(catalog: &Catalog) -> Vec<u64> {
        let topics = catalog.topics.values();
        Vec::from_iter(topics.filter_map(|topic| LogConfig::of(topic).retention_ms))
    }

    #[test]
    fn a_default_applies_to_old_and_new_topics_that_are_not_internal_and_do_not_set_it() {
        const WEEK: u64 = 604_800_000;

        let mut catalog = Catalog::default();
        create(&mut catalog, "__internal", &[]);
        create(&mut catalog, "before", &[]);
        create(&mut catalog, "own", &[("retention.ms", "9")]);
        set_default(&mut catalog, "retention.ms", Some("5"));
        create(&mut catalog, "then", &[]);
        assert_eq!(retentions(&catalog), [WEEK, 5, 9, 5]);
        assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&catalog));

        let restored = catalog.restore_cluster(
            &ClusterHistory {
                cluster_id: "new".into(),
                history_id: HistoryId([8; 16]),
            },
            NodeId(1),
            &[NodeId(1)],
        );
        let restored = Catalog::decode(&restored.encode()).unwrap();
        assert_eq!(retentions(&restored), [WEEK, 5, 9, 5]);
        set_default(&mut catalog, "retention.ms", None);
        assert_eq!(retentions(&catalog), [WEEK, WEEK, 9, WEEK]);
    }

    #[test]
    fn the_rules_of_tiering_cover_defaults() {
        let mut catalog = Catalog::default();
        create(&mut catalog, "tiered", &[("remote.storage.enable", "true")]);
        let conflict =
            CatalogError::DefaultConflicts("tiered".into(), InvalidTiering::BecomesCompacted);
        let outcome = set_default(&mut catalog, "cleanup.policy", Some("compact"));
        assert_eq!(outcome, Outcome::Rejected(conflict));

        set_default(&mut catalog, "local.retention.ms", Some("100"));
        let topic = catalog.topic("tiered").unwrap();
        assert_eq!(topic.config("local.retention.ms"), Some("100"));
        let shorter = [("retention.ms", Some("99"))].into_iter();
        assert!(catalog.changed_configs(Some(topic), shorter).is_err());
    }

    #[test]
    fn every_key_of_the_log_has_a_broker_name_of_its_own() {
        for key in KEYS {
            let is_per_topic = key.name.starts_with("remote.") || key.name.contains("throttled");
            let found = key.broker_name().and_then(key_of_broker_name);
            assert_eq!(
                found.map(|key| key.name),
                (!is_per_topic).then_some(key.name)
            );
        }
    }
}
