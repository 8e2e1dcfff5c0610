//! The topic configs of tiered storage, and the rules between them.

use super::Configs;
use super::topic_config::definition;

pub(crate) const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
pub(crate) const COPY_DISABLE: &str = "remote.log.copy.disable";
/// The value of `local.retention.*` that stands for the topic's `retention.*`.
pub(crate) const SAME_AS_RETENTION: i64 = -2;

/// A combination of topic configs, or a change of them, that is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTiering {
    #[error("local.retention.{0} must not be -1 or greater than retention.{0}")]
    LocalRetentionTooLong(&'static str),
    #[error(
        "with remote.log.copy.disable=true nothing leaves the local disks early, so local.retention.{0} must be -2 or equal to retention.{0}"
    )]
    LocalRetentionWithoutCopy(&'static str),
    #[error(
        "some records may be only in the bucket: set remote.log.copy.disable=true to keep them readable and stop uploading, or switch remote.storage.enable off together with remote.log.delete.on.disable=true to delete them"
    )]
    SwitchedOff,
    #[error(
        "a tiered topic cannot become compacted, because some of its records may be only in the bucket; switch remote.storage.enable off first"
    )]
    BecomesCompacted,
}

/// Kafka's rules, except that a compacted topic may be uploaded. A new topic has no configs `before`.
pub(crate) fn check_configs(before: &Configs, after: &Configs) -> Result<(), InvalidTiering> {
    if !is_enabled(after) {
        return if is_enabled(before) && !is_true(after, DELETE_ON_DISABLE) {
            Err(InvalidTiering::SwitchedOff)
        } else {
            Ok(())
        };
    }

    if is_enabled(before) && !is_compacted(before) && is_compacted(after) {
        return Err(InvalidTiering::BecomesCompacted);
    }

    for unit in ["ms", "bytes"] {
        let whole = number(after, &format!("retention.{unit}"));
        let local = number(after, &format!("local.retention.{unit}"));
        if local == SAME_AS_RETENTION || local == whole {
            continue;
        }
        if whole >= 0 && !(0..=whole).contains(&local) {
            return Err(InvalidTiering::LocalRetentionTooLong(unit));
        }
        if is_true(after, COPY_DISABLE) {
            return Err(InvalidTiering::LocalRetentionWithoutCopy(unit));
        }
    }

    Ok(())
}

pub(crate) fn is_enabled(configs: &Configs) -> bool {
    is_true(configs, "remote.storage.enable")
}

fn is_compacted(configs: &Configs) -> bool {
    let mut policies = value(configs, "cleanup.policy").split(',');
    policies.any(|policy| policy.trim() == "compact")
}

pub(crate) fn is_true(configs: &Configs, key: &str) -> bool {
    value(configs, key).eq_ignore_ascii_case("true")
}

pub(crate) fn number(configs: &Configs, key: &str) -> i64 {
    value(configs, key).parse().unwrap_or(-1)
}

fn value<'a>(configs: &'a Configs, key: &str) -> &'a str {
    match configs.get(key) {
        Some(value) => value.trim(),
        None => definition(key).expect("a key of the table").default,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(text: &str) -> Configs {
        let pairs = text
            .split_whitespace()
            .filter_map(|one| one.split_once('='));
        let mut configs = Configs::new();
        for (key, value) in pairs {
            configs.insert(key.into(), value.into());
        }
        configs
    }

    #[test]
    fn the_topic_keys_follow_the_rules_of_kafka() {
        use InvalidTiering::*;

        let tiered = configs("remote.storage.enable=true");
        for (changes, expected) in [
            ("local.retention.ms=1 local.retention.bytes=-1", Ok(())),
            ("local.retention.ms=-1", Err(LocalRetentionTooLong("ms"))),
            (
                "retention.bytes=5 local.retention.bytes=6",
                Err(LocalRetentionTooLong("bytes")),
            ),
            (
                "remote.log.copy.disable=true local.retention.ms=1",
                Err(LocalRetentionWithoutCopy("ms")),
            ),
            ("remote.log.copy.disable=true", Ok(())),
            ("cleanup.policy=delete,compact", Err(BecomesCompacted)),
            ("remote.storage.enable=false", Err(SwitchedOff)),
            (
                "remote.storage.enable=false remote.log.delete.on.disable=TRUE",
                Ok(()),
            ),
        ] {
            let after = configs(&format!("remote.storage.enable=true {changes}"));
            assert_eq!(check_configs(&tiered, &after), expected, "{changes}");
        }

        let compacted = configs("remote.storage.enable=true cleanup.policy=compact");
        assert_eq!(check_configs(&Configs::new(), &compacted), Ok(()));
    }
}
