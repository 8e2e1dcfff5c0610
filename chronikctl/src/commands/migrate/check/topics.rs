//! Has the target validate the creation of each topic, and compares the topic that it would create with the source's.

use std::collections::BTreeMap;

use chronik_admin::Code;

use crate::change::topics::{self, Created, NewTopic};
use crate::cluster::configs::is_same_value;
use crate::commands::migrate::findings::Severity::{Error, Info, Warning};
use crate::commands::migrate::findings::{Findings, Rule};
use crate::commands::migrate::{
    Cluster, Configs, Topic, is_compacted, is_unused_segment_config, loses_records, value,
};
use crate::exit::Failure;
use crate::kafka::{is_retriable, rejection};
use crate::output::{plural, readable_value};

/// By config: whether it has an effect on the target.
pub(super) type Effects = BTreeMap<String, bool>;

/// Stands in for a name that the target already has.
const PROBE: &str = "chronikctl-migrate-check";
/// Follows the name of a config in the target's notices.
const NO_EFFECT: &str = ": No effect: ";
const MAX_BATCH_BYTES: i64 = 64 << 20;
/// The configs without effect that change more than the layout of files.
const NOTICEABLE_KEYS: [&str; 2] = ["compression.type", "unclean.leader.election.enable"];

const TOPIC_REFUSED: Rule = Rule(
    Error,
    "TOPIC_REFUSED",
    "add nodes or raise the limit, or create the topic yourself in a form that the target accepts",
);
const CONFIG_REFUSED: Rule = Rule(
    Error,
    "CONFIG_REFUSED",
    "remove the config, or add it to MirrorMaker's config.properties.exclude",
);
const SET_DEFAULT: &str = "MirrorMaker copies no defaults: use chronikctl config set --cluster, or set it on the source's topics";
const COMPACTION_HEAD: Rule = Rule(
    Info,
    "COMPACTION_HEAD",
    "lower segment.bytes or segment.ms if the topic must stay small",
);
const COMPACTION_LAG: Rule = Rule(
    Warning,
    "COMPACTION_LAG",
    "set min.compaction.lag.ms to the time for which consumers must see every update",
);
const COMPACTED_MOVE: Rule = Rule(
    Info,
    "COMPACTED_MOVE",
    "allow more time for reassignments once a partition has taken hundreds of millions of batches",
);
const MANY_ABORTS: Rule = Rule(
    Info,
    "MANY_ABORTS",
    "if its producers abort that often, expect slower read_committed fetches of old records",
);
const SEGMENT_UNUSED: Rule = Rule(
    Info,
    "CONFIG_NO_EFFECT",
    "make sure that retention.ms and retention.bytes alone keep enough",
);
const TOPIC_EXISTS: Rule = Rule(
    Warning,
    "TOPIC_EXISTS",
    "unless it is the copy, delete it or copy with a prefix: MirrorMaker appends to it",
);
const RECORD_SIZE: Rule = Rule(
    Warning,
    "RECORD_SIZE",
    "make sure that no producer sends larger batches",
);
const REPLICAS_RAISED: Rule = Rule(
    Warning,
    "REPLICATION_FACTOR",
    "plan disk space for the additional replicas, and ask for 3 in Terraform, topicctl or other manifests, which fail to apply 2",
);
const MAJORITY: Rule = Rule(
    Info,
    "MAJORITY",
    "use five replicas for a topic that must tolerate two failures",
);

pub(super) async fn check(
    source: &mut Cluster,
    target: &mut Cluster,
    topic: &Topic,
    effects: &mut Effects,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let configs = source.topic_configs(&topic.name).await?;
    findings.count("topic", 1);
    let limit = value(&configs, "max.message.bytes").parse::<i64>();
    if limit.is_ok_and(|bytes| bytes > MAX_BATCH_BYTES) {
        let message = "max.message.bytes is above 64 MiB, the largest batch that Chronik accepts";
        findings.add(RECORD_SIZE, &topic.name, message);
    }

    check_compaction(topic, &configs, findings);
    if value(&configs, "retention.ms") == "-1" && !is_compacted(&configs) {
        let message = "beyond transaction.max_listed_aborts in a partition, fetches read ahead to find aborted transactions";
        findings.add(MANY_ABORTS, &topic.name, message);
    }

    let mut name = topic.copy.as_str();
    if target.partition_count(name).is_some() {
        let message = "the target already has this topic";
        findings.add(TOPIC_EXISTS, name, message);
        name = PROBE;
    }

    let Some(planned) = plan(target, name, topic, &configs, findings).await? else {
        return Ok(());
    };

    check_replicas(topic, planned.replicas, findings);
    let notices = &planned.message;
    for (key, why) in notices
        .split("; ")
        .flat_map(|notice| notice.split_once(NO_EFFECT))
    {
        let severity = if NOTICEABLE_KEYS.contains(&key) {
            Warning
        } else {
            Info
        };
        let next = "the config is accepted; make sure that nothing relies on it";
        let rule = Rule(severity, "CONFIG_NO_EFFECT", next);
        findings.add(rule, &topic.name, format!("{key} has no effect: {why}"));
    }

    for (key, new) in &planned.configs {
        let Some(old) = configs.get(key).filter(|old| old.source != "topic") else {
            continue;
        };
        if is_unused_segment_config(&configs, key) {
            continue;
        }
        if is_same_value(&old.value, new) || !has_effect(target, key, new, effects).await? {
            continue;
        }

        let severity = if loses_records(key, &old.value, new) {
            Error
        } else {
            Warning
        };
        let [old, new] = [&old.value, new].map(|value| readable_value(key, value));
        let message = format!("{key} defaults to {old} in the source and to {new} in the target");
        let rule = Rule(severity, "DEFAULT_DIFFERS", SET_DEFAULT);
        findings.add(rule, &topic.name, message);
    }

    Ok(())
}

/// Names what differs because a partition in Chronik has no segments of its own.
fn check_compaction(topic: &Topic, configs: &Configs, findings: &mut Findings) {
    for (key, config) in configs {
        if config.source == "topic" && is_unused_segment_config(configs, key) {
            let message = format!(
                "{key} has no effect: the topic is not compacted, and retention waits for no segment"
            );
            findings.add(SEGMENT_UNUSED, &topic.name, message);
        }
    }

    if !is_compacted(configs) {
        return;
    }

    let message = "compaction always spares a full segment.ms or segment.bytes, while Kafka's active segment is often shorter";
    findings.add(COMPACTION_HEAD, &topic.name, message);

    let message = "a new replica takes some CPU time for each batch that compaction has erased";
    findings.add(COMPACTED_MOVE, &topic.name, message);

    let max_lag_ms = value(configs, "max.compaction.lag.ms").parse::<i64>();
    if max_lag_ms.is_ok_and(|lag_ms| lag_ms < i64::MAX) {
        let message = "max.compaction.lag.ms also compacts an idle partition, while Kafka waits for the next write";
        findings.add(COMPACTION_LAG, &topic.name, message);
    }
}

/// Returns the topic that the target would create. A response names only one problem, so the request is repeated
/// without each part that was refused.
async fn plan(
    target: &mut Cluster,
    name: &str,
    topic: &Topic,
    configs: &Configs,
    findings: &mut Findings,
) -> Result<Option<Created>, Failure> {
    let own = configs.values().filter(|config| config.source == "topic");
    let mut wanted = NewTopic {
        name: name.to_owned(),
        partitions: Some(topic.partitions),
        replicas: Some(topic.replicas),
        configs: own
            .map(|setting| (setting.name.clone(), setting.value.clone()))
            .collect(),
    };
    loop {
        let result = validate(target, wanted.clone()).await?;
        if result.outcome.is_ok() {
            return Ok(Some(result));
        }

        let message = result.message.as_str();
        let failure = rejection(result.error_code, "the target", Some(message));
        if is_retriable(result.error_code) || failure.error.code == Code::PermissionDenied {
            return Err(failure);
        }

        if result.has_invalid_config() {
            findings.add(CONFIG_REFUSED, &topic.name, message);
            let count = wanted.configs.len();
            wanted.configs.retain(|(key, _)| !names(message, key));
            if wanted.configs.len() == count {
                return Ok(None);
            }
        } else {
            findings.add(TOPIC_REFUSED, &topic.name, failure.error.message);
            if !result.has_invalid_replicas() || wanted.replicas == Some(1) {
                return Ok(None);
            }
            wanted.replicas = Some(1);
        }
    }
}

/// `retention.ms` is not named by a message about `local.retention.ms`.
fn names(message: &str, key: &str) -> bool {
    let mut words =
        message.split(|character: char| !character.is_alphanumeric() && !"._-".contains(character));
    words.any(|word| word == key)
}

fn check_replicas(topic: &Topic, planned: i16, findings: &mut Findings) {
    if planned > topic.replicas {
        let message = format!("{} replicas become {planned}", topic.replicas);
        findings.add(REPLICAS_RAISED, &topic.name, message);
    }
    if planned > 1 {
        let failures = plural(u64::from(planned.unsigned_abs() - 1) / 2, "failure");
        let message = format!("{planned} replicas tolerate {failures}, also for reading");
        findings.add(MAJORITY, &topic.name, message);
    }
}

async fn has_effect(
    target: &mut Cluster,
    key: &str,
    value: &str,
    effects: &mut Effects,
) -> Result<bool, Failure> {
    if !effects.contains_key(key) {
        let probe = NewTopic {
            name: PROBE.to_owned(),
            partitions: Some(1),
            replicas: Some(1),
            configs: vec![(key.to_owned(), value.to_owned())],
        };
        let has_effect = !validate(target, probe).await?.message.contains(NO_EFFECT);
        effects.insert(key.to_owned(), has_effect);
    }
    Ok(effects[key])
}

async fn validate(target: &mut Cluster, topic: NewTopic) -> Result<Created, Failure> {
    let result = topics::create(&mut target.kafka, &[topic], true)
        .await?
        .pop();
    result.ok_or_else(|| Failure::new(Code::Internal, "the target's response has no topic"))
}
