//! Finds the groups whose consumers run without joining them, as those of Flink and Spark do.
//!
//! Such a group is empty, and on an idle topic it commits the same offset again and again. Only the offsets topic shows
//! when it did. If the user may not read that topic, all that can be seen is whether the offsets move.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::v1::Group;
use chronik_analysis::lag::{Pace, judge_pace};
use chronik_client::requests;
use tokio::time::sleep;

use super::OFFSETS_TOPIC;
use super::requests::committed;
use crate::clock;
use crate::cluster::kafka::lookup::{self, LATEST};
use crate::kafka::{Kafka, RecordRef, visit_records};

/// No more than this is read of a partition of the offsets topic.
const LOOKBACK_MS: u64 = 3_600_000;
const MAX_RECORDS: i64 = 100_000;
const FETCH_BYTES: i32 = 1 << 20;
/// For how long the offsets are watched if the times of the commits are unknown.
const BLIND_WATCH_MS: u64 = 3000;

/// The times of a group's commits since it last had members, by topic and partition.
type CommitTimes = BTreeMap<(String, i32), BTreeSet<u64>>;

/// A group that commits in a topic without having members.
pub(crate) struct Committer {
    pub(crate) group: String,
    pub(crate) topic: String,
}

/// Looks at those of the groups that are empty and have offsets in these topics. It waits a few seconds for the next commit
/// of a group that may have stopped only just now.
pub(crate) async fn find_committers(
    kafka: &mut Kafka,
    groups: &[Group],
    topics: &[String],
) -> Vec<Committer> {
    let topics: BTreeSet<&String> = topics.iter().collect();
    let mut empty: Vec<&Group> = groups
        .iter()
        .filter(|group| group.members.is_empty())
        .collect();
    empty.retain(|group| {
        group
            .offsets
            .iter()
            .any(|offset| topics.contains(&offset.topic))
    });
    let before = Box::pin(read_commit_times(kafka, &empty)).await;

    let mut committers = Vec::new();
    let mut watched = Vec::new();
    let mut watch_ms = 0;
    for group in empty {
        let mut wait_ms = 0;
        match before.get(&group.group) {
            Some(times) => {
                for ((topic, _), times) in times
                    .iter()
                    .filter(|((topic, _), _)| topics.contains(topic))
                {
                    match judge_pace(&Vec::from_iter(times.iter().copied()), clock::wall_ms()) {
                        Pace::Stopped => {}
                        Pace::Watch { within_ms } => wait_ms = wait_ms.max(within_ms),
                        Pace::Running => committers.push(Committer::new(group, topic)),
                    }
                }
            }
            // Only a group that has never had a member lacks a protocol type.
            None if group.protocol_type.is_empty() => wait_ms = BLIND_WATCH_MS,
            None => {}
        }
        if wait_ms > 0 {
            watch_ms = watch_ms.max(wait_ms);
            watched.push(group);
        }
    }

    sleep(Duration::from_millis(watch_ms)).await;
    committers.extend(Box::pin(find_new_commits(kafka, &watched, &before)).await);
    committers.retain(|committer| topics.contains(&committer.topic));
    committers
}

async fn find_new_commits(
    kafka: &mut Kafka,
    groups: &[&Group],
    before: &BTreeMap<String, CommitTimes>,
) -> Vec<Committer> {
    let after = Box::pin(read_commit_times(kafka, groups)).await;

    let mut committers = Vec::new();
    for group in groups {
        let offsets = committed(kafka, group.coordinator as i32, &group.group)
            .await
            .ok();
        for offset in &group.offsets {
            let key = (offset.topic.clone(), offset.partition.cast_signed());
            let last_before = find_last_commit(before, &group.group, &key);
            let has_committed =
                last_before.is_some() && find_last_commit(&after, &group.group, &key) > last_before;

            // A group whose coordinator has stopped answering may be in use.
            let has_moved = offsets.as_ref().is_none_or(|offsets| {
                let present = offsets.get(&key.0).and_then(|offsets| offsets.get(&key.1));
                present.is_some_and(|present| *present != offset.committed)
            });
            if has_committed || has_moved {
                committers.push(Committer::new(group, &offset.topic));
            }
        }
    }
    committers
}

fn find_last_commit(
    times: &BTreeMap<String, CommitTimes>,
    group: &str,
    partition: &(String, i32),
) -> Option<u64> {
    times.get(group)?.get(partition)?.last().copied()
}

impl Committer {
    fn new(group: &Group, topic: &str) -> Committer {
        Committer {
            group: group.group.clone(),
            topic: topic.to_owned(),
        }
    }
}

/// Returns the times by group. It leaves out the groups whose partition of the offsets topic cannot be read.
async fn read_commit_times(kafka: &mut Kafka, groups: &[&Group]) -> BTreeMap<String, CommitTimes> {
    let mut all = BTreeMap::new();
    if groups.is_empty() {
        return all;
    }
    let Ok(topic) = lookup::find(kafka, OFFSETS_TOPIC).await else {
        return all;
    };

    let mut by_partition: BTreeMap<i32, BTreeMap<String, CommitTimes>> = BTreeMap::new();
    for group in groups {
        let partition = find_partition(&group.group, topic.partitions.len(), kafka.is_chronik());
        by_partition
            .entry(partition)
            .or_default()
            .insert(group.group.clone(), CommitTimes::new());
    }
    let mut leaders = lookup::leaders(&topic);
    leaders.retain(|partition, _| by_partition.contains_key(partition));
    let since_ms = clock::wall_ms().saturating_sub(LOOKBACK_MS);
    let starts = lookup::offsets(kafka, OFFSETS_TOPIC, &leaders, since_ms.cast_signed()).await;
    let ends = lookup::offsets(kafka, OFFSETS_TOPIC, &leaders, LATEST).await;

    for (partition, mut times) in by_partition {
        let (Some(&start), Some(&end)) = (starts.get(&partition), ends.get(&partition)) else {
            continue;
        };
        // A negative offset means that no record is recent.
        let mut next = if start < 0 {
            end
        } else {
            start.max(end - MAX_RECORDS)
        };
        while next < end {
            let request = requests::fetch(OFFSETS_TOPIC, [(partition, next)], FETCH_BYTES);
            let Ok(response) = kafka.send(leaders[&partition], &request).await else {
                break;
            };
            let data = response
                .responses
                .first()
                .and_then(|topic| topic.partitions.first());
            let batches = data
                .and_then(|data| data.records.as_deref())
                .unwrap_or_default();

            let fetched_from = next;
            let visited = visit_records(batches, &mut next, |record| {
                _ = add_record(&mut times, record);
                true
            });
            if visited.is_err() || next == fetched_from {
                break;
            }
        }
        if next >= end {
            all.extend(times);
        }
    }
    all
}

/// Both brokers take Java's hash of the name, but they make it positive in different ways.
fn find_partition(group: &str, partitions: usize, is_chronik: bool) -> i32 {
    let hash = group.encode_utf16().fold(0_i32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    });
    let positive = if is_chronik {
        hash & i32::MAX
    } else {
        hash.checked_abs().unwrap_or(0)
    };
    positive % partitions.max(1) as i32
}

/// Every key begins with its type and the name of a group. That of a commit goes on with the topic and the partition.
/// Returns none for a record that is about none of these groups.
fn add_record(groups: &mut BTreeMap<String, CommitTimes>, record: &RecordRef<'_>) -> Option<()> {
    let (key_type, rest) = record.fields.key?.split_first_chunk::<2>()?;
    let (group, rest) = split_text(rest)?;
    let times = groups.get_mut(group)?;
    let at_ms = u64::try_from(record.timestamp_ms).ok()?;

    match i16::from_be_bytes(*key_type) {
        0 | 1 => {
            let (topic, rest) = split_text(rest)?;
            let partition = (
                topic.to_owned(),
                i32::from_be_bytes(*rest.first_chunk::<4>()?),
            );
            if record.fields.value.is_some() {
                times.entry(partition).or_default().insert(at_ms);
            } else {
                times.remove(&partition);
            }
        }
        // The members have changed, so the commits until then were theirs. Chronik's own key types are far higher.
        2..100 => {
            for times in times.values_mut() {
                times.retain(|commit_ms| *commit_ms > at_ms);
            }
        }
        _ => {}
    }
    Some(())
}

fn split_text(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<2>()?;
    let (text, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    Some((str::from_utf8(text).ok()?, rest))
}
