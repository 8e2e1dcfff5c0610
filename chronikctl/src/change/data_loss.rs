//! The check `DATA_LOSS` for settings: counts the stored records that a plan deletes as a side effect.
//!
//! `chronik_analysis::retention` decides which records a change reaches. This module reads its input from the brokers,
//! and puts its answer into words. Whatever cannot be read fails the check as an unknown loss.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_admin::CheckCode;
use chronik_analysis::retention::{self, Cause, Configs, Effect, Extent, Log, Policy};

use super::retention::{describe_deleted, describe_unread, estimate_bytes};
use super::verify::poll_until;
use super::{Change, Check, Plan, Target, Value};
use crate::clock;
use crate::cluster::configs::{Layers, Resource};
use crate::cluster::definitions::read_topics;
use crate::cluster::groups::readers::Readers;
use crate::cluster::kafka::lookup::{
    self, EARLIEST, EARLIEST_LOCAL, LATEST, Offsets, offsets_of_topics,
};
use crate::cluster::visibility::require_topics_with_prefix;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Progress, plural};
use crate::records::ResolvedOffset;
use crate::session::Session;

/// A search by time may read from disk, and all searches of a request share its timeout.
pub(super) const TOPICS_PER_ROUND: usize = 25;
/// Enough for the election in a new topic. It is short, because lowering the retention is a way out of a full disk.
const LEADER_WAIT: Duration = Duration::from_secs(2);

/// The topics that each effect applies to.
pub(crate) type Affected = BTreeMap<Effect, Vec<String>>;

/// The part of a topic that an effect reaches.
struct Reach {
    topic: String,
    /// By partition. The effect reaches the records below `at`.
    ranges: BTreeMap<i32, ResolvedOffset>,
    unknown_partitions: usize,
}

/// Whether a write changes a setting that decides which records are kept.
pub(crate) fn governs_deletion(write: &Change) -> bool {
    matches!(&write.target, Target::Config { name, .. } if retention::governs_deletion(name))
}

/// Adds the check to a plan. `affected` has the effects that do not come from these writes.
///
/// `change::execute` calls this for the writes of every plan, so a command calls it only for other changes.
pub(crate) async fn check(
    session: &Session,
    plan: &mut Plan,
    writes: &[Change],
    affected: Affected,
) {
    if affected.is_empty() && !writes.iter().any(governs_deletion) {
        return;
    }

    let checks = match Box::pin(session.verified_kafka()).await {
        Ok(mut kafka) => Box::pin(assess(&mut kafka, writes, affected)).await,
        Err(failure) => vec![report_unknown(&failure)],
    };
    if checks.iter().any(|check| !check.passed) {
        plan.change("the deletion of records cannot be undone");
    }
    plan.checks.extend(checks);
}

/// Returns a failed check for each loss, or one passed check if stricter settings delete no record now.
pub(crate) async fn assess(
    kafka: &mut Kafka,
    writes: &[Change],
    mut affected: Affected,
) -> Vec<Check> {
    let mut by_resource: BTreeMap<&Resource, Vec<&Change>> = BTreeMap::new();
    for write in writes.iter().filter(|write| governs_deletion(write)) {
        if let Target::Config { resource, .. } = &write.target {
            by_resource.entry(resource).or_default().push(write);
        }
    }

    let mut checks = Vec::new();
    for (resource, writes) in by_resource {
        if let Err(failure) = Box::pin(find_affected(kafka, resource, &writes, &mut affected)).await
        {
            checks.push(report_unknown(&failure));
        }
    }

    let deadline = Instant::now() + LEADER_WAIT;
    let mut progress = Progress::new();
    let mut readers = None;
    let mut stored_records = BTreeMap::new();
    for (effect, topics) in affected {
        for (round, names) in topics.chunks(TOPICS_PER_ROUND).enumerate() {
            let done = round * TOPICS_PER_ROUND;
            progress.show_count(done as u64, topics.len() as u64, "topic", None);
            let reaches = match Box::pin(await_reaches(kafka, names, effect.extent, deadline)).await
            {
                Ok(reaches) => reaches,
                Err(failure) => {
                    checks.push(report_unknown(&failure));
                    continue;
                }
            };

            for reach in reaches {
                checks.extend(Box::pin(reach.report_loss(kafka, effect, &mut readers)).await);
                stored_records.insert(reach.topic.clone(), reach.count_stored());
            }
        }
    }

    if checks.is_empty() && !stored_records.is_empty() {
        let records = plural(stored_records.values().sum(), "record");
        let message = format!("the change deletes none of the {records} now");
        checks.push(Check::new(CheckCode::DataLoss, true, message));
    }
    checks
}

fn report_unknown(failure: &Failure) -> Check {
    let message = format!(
        "it is unknown how many records the change will permanently delete: {}",
        failure.error.message
    );
    Check::new(CheckCode::DataLoss, false, message)
}

/// Adds the effects that the writes to one resource have on topics.
async fn find_affected(
    kafka: &mut Kafka,
    resource: &Resource,
    writes: &[&Change],
    affected: &mut Affected,
) -> Result<(), Failure> {
    let layers = resource.read_layers(kafka).await?;
    let changed = apply_writes(&layers, writes);
    let mut add = |topic: &str, before: Policy, after: Policy| {
        for effect in before.find_effects(after) {
            affected.entry(effect).or_default().push(topic.to_owned());
        }
    };

    if let Resource::Topic(topic) = resource {
        // Kafka does not tell a topic the default that its brokers keep in another unit, such as log.retention.hours.
        let mut defaults = Policy::default();
        if !changed.contains_key("retention.ms")
            && let Ok(cluster) = Resource::Cluster.read_layers(kafka).await
        {
            defaults = Policy::of_broker(&cluster.present);
        }

        let before = Policy::of_topic(&layers.present).inherit(defaults);
        add(topic, before, Policy::of_topic(&changed).inherit(defaults));
        return Ok(());
    }

    let before = Policy::of_broker(&layers.present);
    let after = Policy::of_broker(&changed);
    if !before.may_affect_topics(after) {
        return Ok(());
    }

    let mut topics = kafka.metadata(None).await?.topics;
    topics.retain(|topic| !topic.is_internal);
    let names: Vec<String> = topics.iter().map(lookup::name_of).collect();
    for (topic, definition) in read_topics(kafka, &names).await? {
        let own = Policy::of_topic(&definition.overrides);
        add(&topic, own.inherit(before), own.inherit(after));
    }

    // The defaults also apply to the topics that ACLs hide from this user.
    require_topics_with_prefix(kafka, "").await
}

/// Returns the settings in effect after these writes.
fn apply_writes(layers: &Layers, writes: &[&Change]) -> Configs {
    let mut configs = layers.present.clone();
    for write in writes {
        let name = write.target.to_string();
        let value = match &write.after {
            Value::Text(value) => Some(value),
            _ => layers.after_reset.get(&name),
        };
        match value {
            Some(value) => configs.insert(name, value.clone()),
            None => configs.remove(&name),
        };
    }
    configs
}

/// Repeats the lookup until every leader has answered, or until the deadline.
async fn await_reaches(
    kafka: &mut Kafka,
    names: &[String],
    extent: Extent,
    deadline: Instant,
) -> Result<Vec<Reach>, Failure> {
    let is_complete = |reaches: &Vec<Reach>| {
        extent == Extent::Unknown || reaches.iter().all(|reach| reach.unknown_partitions == 0)
    };
    let within = deadline.saturating_duration_since(Instant::now());
    poll_until(within, is_complete, async || {
        read_reaches(kafka, names, extent).await
    })
    .await
}

async fn read_reaches(
    kafka: &mut Kafka,
    names: &[String],
    extent: Extent,
) -> Result<Vec<Reach>, Failure> {
    let topics = kafka.metadata(Some(names)).await?.topics;
    let mut leaders = BTreeMap::new();
    for topic in &topics {
        let name = lookup::name_of(topic);
        crate::kafka::check(topic.error_code, &format!("topic {name}"), None)?;
        leaders.insert(name, lookup::leaders(topic));
    }

    // The search comes last. If it finds no young record, a record that arrives after it must not count as old.
    let starts = offsets_of_topics(kafka, &leaders, EARLIEST).await;
    let ends = offsets_of_topics(kafka, &leaders, LATEST).await;
    let timestamp = match extent {
        Extent::OlderThanMs(age) => clock::wall_ms().saturating_sub(age).cast_signed(),
        _ => EARLIEST_LOCAL,
    };
    let boundaries = offsets_of_topics(kafka, &leaders, timestamp).await;

    let mut reaches = Vec::new();
    for topic in &topics {
        let name = lookup::name_of(topic);
        let sizes = match extent {
            Extent::BeyondBytes(_) => lookup::sizes(kafka, &name).await,
            _ => BTreeMap::new(),
        };

        let mut ranges = BTreeMap::new();
        for (&partition, &start) in starts.get(&name).into_iter().flatten() {
            let find =
                |offsets: &BTreeMap<String, Offsets>| offsets.get(&name)?.get(&partition).copied();
            let Some(end) = find(&ends) else { continue };
            let log = Log {
                start,
                end,
                boundary: find(&boundaries),
                size_bytes: sizes.get(&partition).copied(),
            };
            if let Some(at) = extent.find_end(log) {
                ranges.insert(partition, ResolvedOffset { start, end, at });
            }
        }
        reaches.push(Reach {
            topic: name,
            unknown_partitions: topic.partitions.len().saturating_sub(ranges.len()),
            ranges,
        });
    }
    Ok(reaches)
}

impl Reach {
    fn count_stored(&self) -> u64 {
        let ranges = self.ranges.values();
        ranges.map(|range| range.end.abs_diff(range.start)).sum()
    }

    /// Returns the failed check, unless the topic is known to lose no record. `readers` is loaded for the first loss.
    async fn report_loss(
        &self,
        kafka: &mut Kafka,
        effect: Effect,
        readers: &mut Option<Readers>,
    ) -> Option<Check> {
        let topic = &self.topic;
        let cause = match effect.cause {
            Cause::Retention => "the new retention",
            Cause::Compaction => "compaction",
            Cause::TombstoneRetention => "the shorter delete.retention.ms",
            Cause::TieringOff => "switching off tiered storage",
        };
        let mut parts = Vec::new();

        let records: i64 = self
            .ranges
            .values()
            .map(|range| range.at - range.start)
            .sum();
        if records > 0 {
            let sizes = lookup::sizes(kafka, topic).await;
            let bytes: Option<u64> = self
                .ranges
                .iter()
                .map(|(partition, range)| estimate_bytes(range, sizes.get(partition)))
                .sum();
            let share = match effect.cause {
                Cause::Retention | Cause::TieringOff => "up to",
                Cause::Compaction => "all but the newest record of each key among",
                Cause::TombstoneRetention => "the tombstones among",
            };
            parts.push(format!(
                "{cause} will permanently delete {share} {}, of {} in the topic",
                describe_deleted(records, bytes),
                self.count_stored()
            ));
        }

        if records > 0 && matches!(effect.cause, Cause::Retention | Cause::TieringOff) {
            let readers = match readers {
                Some(readers) => readers,
                None => readers.insert(Box::pin(Readers::load(kafka)).await),
            };
            parts.extend(describe_unread(readers, topic, &self.ranges));
        }

        if self.unknown_partitions > 0 {
            let gap = match effect.extent {
                Extent::Unknown => "the brokers have not told the value that would apply",
                _ => "no leader has reported their offsets or their size",
            };
            parts.push(format!(
                "it is unknown how many records {cause} will permanently delete in {}, because {gap}",
                plural(self.unknown_partitions as u64, "partition")
            ));
        }

        if parts.is_empty() {
            return None;
        }
        let message = format!("topic {topic}: {}", parts.join("; "));
        Some(Check::new(CheckCode::DataLoss, false, message))
    }
}
