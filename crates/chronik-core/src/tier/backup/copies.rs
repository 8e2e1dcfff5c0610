//! Which backup has the newest copy of each topic and partition.
//!
//! That is usually the newest backup. If it leaves topics out or is partial, the newest copies are spread over several.
//! A backup is *reliable* unless it is damaged or from another state of the cluster. All lists of backups are oldest first.

use std::collections::{BTreeMap, BTreeSet};

use super::contents::TopicBackup;
use super::format::Backup;
use crate::ids::TopicId;

/// A backup whose list of topics has been read.
#[derive(Clone, Debug)]
pub struct BackupTopics<'a> {
    pub root: &'a Backup,
    pub is_reliable: bool,
    pub topics: Vec<TopicBackup>,
}

/// Returns the ids of the backups that may have the newest copy of a partition that still exists. The roots decide that,
/// so the topics of the other backups need not be read.
pub fn find_unsuperseded(backups: &[&Backup], reliable: &[&Backup]) -> BTreeSet<u64> {
    let mut unsuperseded = BTreeSet::new();
    for backup in backups {
        let is_superseded = reliable
            .iter()
            .rev()
            .any(|newer| newer.id > backup.id && newer.coverage.includes(&backup.coverage));
        if !is_superseded {
            unsuperseded.insert(backup.id);
        }
    }
    unsuperseded
}

/// Returns the ids of the backups that have the newest complete copy of a wanted topic, or a newer copy of one of its
/// partitions. An unreliable backup is among them if it has such a copy, but does not replace an older one.
pub fn find_last_copies(
    backups: &[BackupTopics<'_>],
    is_wanted: impl Fn(TopicId) -> bool,
) -> BTreeSet<u64> {
    let mut last_copies = BTreeSet::new();
    let mut complete_topics = BTreeSet::new();
    let mut held_partitions = BTreeSet::new();
    for backup in backups.iter().rev() {
        let coverage = &backup.root.coverage;
        for topic in &backup.topics {
            if !is_wanted(topic.id) || complete_topics.contains(&topic.id) {
                continue;
            }

            if !coverage.missing.contains_key(&topic.id) {
                last_copies.insert(backup.root.id);
                if backup.is_reliable {
                    complete_topics.insert(topic.id);
                }
                continue;
            }

            for number in 0..topic.end_offsets.len() as u32 {
                let partition = (topic.id, number);
                if coverage.lacks_partition(topic.id, number)
                    || held_partitions.contains(&partition)
                {
                    continue;
                }
                last_copies.insert(backup.root.id);
                if backup.is_reliable {
                    held_partitions.insert(partition);
                }
            }
        }
    }

    last_copies.extend(find_last_offsets(backups, is_wanted));
    last_copies
}

/// Returns the newest reliable backup with all consumer offsets, if another one lacks some. No list of topics names those.
fn find_last_offsets(
    backups: &[BackupTopics<'_>],
    is_wanted: impl Fn(TopicId) -> bool,
) -> Option<u64> {
    let topic = backups
        .iter()
        .find_map(|backup| backup.root.coverage.find_missing_offsets_topic())?;
    if !is_wanted(topic) {
        return None;
    }

    let complete = backups
        .iter()
        .rfind(|backup| backup.is_reliable && !backup.root.coverage.missing.contains_key(&topic))?;
    Some(complete.root.id)
}

/// Returns where the newest reliable copy of each partition ends, by topic id and partition number.
pub fn find_end_offsets(backups: &[BackupTopics<'_>]) -> BTreeMap<(TopicId, u32), i64> {
    let mut end_offsets = BTreeMap::new();
    for backup in backups.iter().filter(|backup| backup.is_reliable) {
        for topic in &backup.topics {
            for (number, end_offset) in (0..).zip(&topic.end_offsets) {
                if !backup.root.coverage.lacks_partition(topic.id, number) {
                    end_offsets.insert((topic.id, number), *end_offset);
                }
            }
        }
    }
    end_offsets
}

/// Returns the newest of the `flagged` backups that no newer one has replaced. The search ends like that of
/// [`name_missed_partitions`], so a backup of a few topics does not hide that the backup of all others is damaged.
pub fn find_unreplaced_damage(
    backups: &[&Backup],
    reliable: &[&Backup],
    flagged: &BTreeSet<u64>,
) -> Option<u64> {
    let unsuperseded = find_unsuperseded(backups, reliable);
    for backup in backups.iter().rev() {
        if flagged.contains(&backup.id) && unsuperseded.contains(&backup.id) {
            return Some(backup.id);
        }
        if backup.is_regular() {
            break;
        }
    }
    None
}

/// Names the partitions of existing topics that the latest attempt to back them up has missed.
///
/// The search ends at a backup that is scheduled or selects all topics. A topic that the schedule excludes is therefore
/// not reported, and a backup of a few other topics does not hide a partial one.
pub fn name_missed_partitions(
    reliable: &[&Backup],
    exists: impl Fn(TopicId) -> bool,
) -> Vec<String> {
    let mut missed = Vec::new();
    let mut newer: Vec<&Backup> = Vec::new();
    for &backup in reliable.iter().rev() {
        missed.extend(backup.coverage.name_missing_of(|topic, name| {
            let was_tried_again = newer
                .iter()
                .any(|later| later.coverage.selection.selects(name));
            exists(topic) && !was_tried_again
        }));

        if backup.is_regular() {
            break;
        }
        newer.push(backup);
    }
    missed
}
