//! Deletes topics, after showing what will be lost and checking that no client uses them.

use std::collections::BTreeMap;

use chronik_admin::v1::ClientRow;
use chronik_admin::{CheckCode, Code};

use super::data_loss::TOPICS_PER_ROUND;
use super::items::Item;
use super::retention::{describe_unread, unreachable_suffix};
use super::topics::PlannedTopics;
use super::verify::{self, VERIFY_TIMEOUT};
use super::{Change, Plan, Target, Value};
use crate::args::Consent;
use crate::clock;
use crate::cluster::clients;
use crate::cluster::groups::readers::Readers;
use crate::cluster::kafka::lookup::{self, EARLIEST, LATEST, Offsets, offsets_of_topics};
use crate::cluster::kafka::replication::require_current_metadata;
use crate::exit::Failure;
use crate::kafka::{Kafka, check};
use crate::output::{Progress, plural};
use crate::records::ResolvedOffset;
use crate::session::Session;

/// A topic with a record that is younger than this is in use.
const IDLE_MINUTES: u64 = 10;

/// The planned deletion of some topics.
#[derive(Default)]
pub(crate) struct Deletion {
    ids: PlannedTopics,
    /// The end offsets of each topic when the plan was made.
    ends: BTreeMap<String, Offsets>,
    /// Sorted by the name of the topic.
    pub(crate) writes: Vec<Change>,
}

/// What the leaders report about one topic.
struct Activity {
    partitions: usize,
    is_internal: bool,
    starts: Offsets,
    ends: Offsets,
    /// The first offset with a recent timestamp, or -1.
    first_recent: Offsets,
}

impl Deletion {
    /// Adds the checks and the lines to a plan, which has the ids of these topics. Fails if one does not exist.
    pub(crate) async fn plan(
        session: &Session,
        plan: &mut Plan,
        kafka: &mut Kafka,
        names: &[String],
    ) -> Result<Deletion, Failure> {
        let mut deletion = Deletion {
            ids: plan.topics.clone(),
            ..Deletion::default()
        };
        let readers = Readers::load_for_topics(kafka, names).await;
        let mut can_list_clients = Box::pin(session.has_admin()).await;
        let mut uses = Vec::new();

        for (name, activity) in &Activity::read(kafka, names).await? {
            if activity.is_internal {
                let message = format!(
                    "the brokers keep their own state in {name}, such as the offsets of all consumer groups"
                );
                plan.check(CheckCode::InternalTopic, false, message);
            }

            if let Some(cause) = activity.find_use(name, &readers) {
                uses.push(cause);
            } else if can_list_clients && activity.ends.values().any(|end| *end > 0) {
                match clients::list_for_topic(session, name).await {
                    Ok(rows) => uses.extend(find_active_client(name, &rows)),
                    // The right to delete a topic does not come with a role in the admin API.
                    Err(_) => can_list_clients = false,
                }
            }
            plan.changes.extend(activity.describe_loss(name, &readers));

            let target = Target::Topic {
                topic: name.clone(),
            };
            deletion.writes.push(Change::new(
                target,
                activity.partitions as u64,
                Value::Absent,
            ));
            deletion.ends.insert(name.clone(), activity.ends.clone());
        }

        if uses.is_empty() {
            let groups = if readers.are_some_hidden {
                "no group that you may describe"
            } else {
                "no group"
            };
            plan.check(
                CheckCode::InUse,
                true,
                format!(
                    "{groups} is consuming, and no record is from the last {IDLE_MINUTES} minutes"
                ),
            );
        }
        for message in uses {
            plan.check(CheckCode::InUse, false, message);
        }
        plan.change("the deletion of a topic cannot be undone");
        Ok(deletion)
    }

    /// Deletes the topics, and returns an item for each write.
    pub(crate) async fn execute(
        &self,
        kafka: &mut Kafka,
        consent: &Consent,
    ) -> Result<Vec<Item>, Failure> {
        let names: Vec<String> = self.ends.keys().cloned().collect();
        if !consent.overrides(CheckCode::InUse) {
            self.check_still_unused(kafka, &names).await?;
        }

        let rejections = self.ids.delete(kafka, &names).await?;
        verify::await_items(kafka, &self.writes, rejections, VERIFY_TIMEOUT).await
    }

    /// A client may have started while the operator was reading the plan. The end offsets also reveal a producer that
    /// sets old timestamps, as a mirror does.
    async fn check_still_unused(&self, kafka: &mut Kafka, names: &[String]) -> Result<(), Failure> {
        // An outdated list of partitions would hide the producers of the new ones.
        require_current_metadata(kafka).await?;

        let readers = Readers::load_for_topics(kafka, names).await;
        for (name, activity) in &Activity::read(kafka, names).await? {
            let cause = match activity.find_use(name, &readers) {
                Some(cause) => cause,
                None if self.ends.get(name) != Some(&activity.ends) => {
                    format!("topic {name} has been written since the plan was made")
                }
                None => continue,
            };
            return Err(Failure::new(
                Code::Blocked,
                format!("{}: {cause}; no topic was deleted", CheckCode::InUse),
            )
            .hint(CheckCode::InUse.hint()));
        }
        Ok(())
    }
}

impl Activity {
    /// Returns the activity of each topic by its name. Fails if one does not exist.
    async fn read(
        kafka: &mut Kafka,
        names: &[String],
    ) -> Result<BTreeMap<String, Activity>, Failure> {
        let since_ms = clock::wall_ms().saturating_sub(IDLE_MINUTES * 60_000);
        let mut progress = Progress::new();
        let mut activities = BTreeMap::new();

        for chunk in names.chunks(TOPICS_PER_ROUND) {
            progress.show_count(activities.len() as u64, names.len() as u64, "topic", None);
            let topics = kafka.metadata(Some(chunk)).await?.topics;
            let mut leaders = BTreeMap::new();
            for topic in &topics {
                let name = lookup::name_of(topic);
                check(topic.error_code, &format!("topic {name}"), None)?;
                leaders.insert(name, lookup::leaders(topic));
            }

            let mut first_recent = offsets_of_topics(kafka, &leaders, since_ms.cast_signed()).await;
            let mut starts = offsets_of_topics(kafka, &leaders, EARLIEST).await;
            let mut ends = offsets_of_topics(kafka, &leaders, LATEST).await;
            for topic in &topics {
                let name = lookup::name_of(topic);
                let activity = Activity {
                    partitions: topic.partitions.len(),
                    is_internal: topic.is_internal,
                    starts: starts.remove(&name).unwrap_or_default(),
                    ends: ends.remove(&name).unwrap_or_default(),
                    first_recent: first_recent.remove(&name).unwrap_or_default(),
                };
                activities.insert(name, activity);
            }
        }
        Ok(activities)
    }

    /// Says who uses the topic, or why that is unknown.
    fn find_use(&self, name: &str, readers: &Readers) -> Option<String> {
        let consuming = readers.find_consuming(name);
        if !consuming.is_empty() {
            return Some(format!(
                "topic {name} is being consumed by group {}",
                consuming.join(", ")
            ));
        }

        let has_recent_record = self.first_recent.iter().any(|(partition, offset)| {
            *offset >= 0 && self.ends.get(partition).is_none_or(|end| offset < end)
        });
        if has_recent_record {
            return Some(format!(
                "topic {name} was written in the last {IDLE_MINUTES} minutes"
            ));
        }

        if self.first_recent.len() < self.partitions {
            return Some(format!(
                "topic {name} may have producers: the leader of a partition did not answer"
            ));
        }
        let outage = readers.outage.as_ref()?;
        Some(format!("topic {name} may have consumers: {outage}"))
    }

    fn describe_loss(&self, name: &str, readers: &Readers) -> Vec<String> {
        let mut deleted = BTreeMap::new();
        let mut records: i64 = 0;
        for (&partition, &end) in &self.ends {
            let start = self.starts.get(&partition).copied().unwrap_or(0);
            records = records.saturating_add(end - start);
            deleted.insert(
                partition,
                ResolvedOffset {
                    start,
                    end,
                    at: end,
                },
            );
        }

        let mut lines = vec![format!(
            "permanently delete topic {name}: {} with {}{}",
            plural(self.partitions as u64, "partition"),
            plural(records.unsigned_abs(), "record"),
            unreachable_suffix(self.partitions.saturating_sub(self.ends.len()))
        )];
        lines.extend(describe_unread(readers, name, &deleted));
        lines
    }
}

/// Chronik counts by its own clock, so it also knows of a producer that sets old timestamps, and of a consumer that
/// is receiving records without a group.
fn find_active_client(name: &str, rows: &[ClientRow]) -> Option<String> {
    for row in rows {
        let Some(topic) = row.topics.iter().find(|topic| topic.topic == name) else {
            continue;
        };
        let is_writing = topic
            .last_write_ago_ms
            .is_some_and(|ago_ms| ago_ms < IDLE_MINUTES * 60_000);
        let is_reading = row.connections > 0
            && topic
                .per_second
                .as_ref()
                .is_some_and(|rates| rates.bytes_out > 0.0);

        if is_writing || is_reading {
            return Some(format!(
                "topic {name} is being {} by the client {:?} on {}",
                if is_writing { "written" } else { "read" },
                row.client_id.as_deref().unwrap_or_default(),
                row.host.as_deref().unwrap_or_default()
            ));
        }
    }
    None
}

/// What a pattern matches can change. The hash ensures that only what a dry run has listed is deleted.
pub(crate) fn check_hash(
    plan: &mut Plan,
    consent: &Consent,
    given: Option<&str>,
    deletions: &[Change],
    noun: &str,
) -> Result<(), Failure> {
    let mut identities = Vec::new();
    for write in deletions {
        match &write.target {
            Target::Topic { topic } => {
                identities.push(topic.clone());
                identities.extend(plan.topics.id(topic).map(str::to_owned));
            }
            _ => identities.push(write.describe_in_full()),
        }
    }

    let hash = hash(&identities);
    let count = plural(deletions.len() as u64, noun);
    plan.change(format!(
        "add --hash {hash} to delete exactly the {count} above"
    ));
    match given {
        _ if consent.dry_run => Ok(()),
        Some(given) if given == hash => Ok(()),
        Some(given) => {
            let message = format!(
                "the matching {noun}s have changed: --hash is {given}, but their hash is {hash}"
            );
            Err(Failure::new(Code::Stale, message).hint("repeat with --dry-run to list them"))
        }
        None => {
            let message = format!("HASH_REQUIRED: the pattern would delete {count}");
            Err(Failure::new(Code::Blocked, message).hint("--dry-run lists them and prints --hash"))
        }
    }
}

/// FNV-1a of all names: enough to tell lists apart, but not resistant to forgery.
fn hash(names: &[String]) -> String {
    let bytes = names.iter().flat_map(|name| name.bytes().chain([0]));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_lists_have_different_hashes() {
        let list = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let known = hash(&list(&["a", "bc"]));
        assert_eq!(known, hash(&list(&["a", "bc"])));
        for other in [&["ab", "c"][..], &["a"], &["a", "bc", "d"], &[]] {
            assert_ne!(known, hash(&list(other)), "{other:?}");
        }
    }
}
