//! Chooses the backup for a restore that names none.
//!
//! That is the newest one with the wanted topics. Where that one is unlikely to be meant, the operator has to choose:
//! a restore of the wrong backup would succeed, and look like the loss of records.

use std::collections::BTreeMap;

use super::contents::TopicBackup;
use super::format::Backup;
use crate::catalog::Catalog;

/// Looks at all backups of an address, the newest first.
#[derive(Debug)]
pub struct BackupSearch {
    /// Empty for the whole cluster.
    wanted: Vec<String>,
    chosen: Option<Chosen>,
    /// By name, the newest copy of an earlier topic with the name of a chosen one.
    predecessors: BTreeMap<String, OlderCopy>,
    /// A topic of an older backup that the patterns of the chosen one leave out.
    unselected: Option<OlderCopy>,
}

#[derive(Debug)]
struct Chosen {
    root: Backup,
    /// Those that are wanted, by name.
    topics: BTreeMap<String, TopicBackup>,
}

#[derive(Debug)]
struct OlderCopy {
    backup_id: u64,
    name: String,
    offsets: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnclearChoice {
    #[error("the newest backup at this address, {0}, has no topics")]
    Empty(u64),
    #[error("the newest backup, {newest}, leaves out topic {topic}, which backup {older} has")]
    Unselected {
        topic: String,
        newest: u64,
        older: u64,
    },
    #[error(
        "topic {topic} was deleted and created again: backup {newest} has {newest_offsets} offsets of the new topic, \
         and backup {older} has {older_offsets} of the earlier one"
    )]
    Recreated {
        topic: String,
        newest: u64,
        newest_offsets: u64,
        older: u64,
        older_offsets: u64,
    },
}

impl BackupSearch {
    pub fn new(wanted: Vec<String>) -> BackupSearch {
        BackupSearch {
            wanted,
            chosen: None,
            predecessors: BTreeMap::new(),
            unselected: None,
        }
    }

    /// Returns `None` while no backup has all wanted topics.
    pub fn chosen_id(&self) -> Option<u64> {
        self.chosen.as_ref().map(|chosen| chosen.root.id)
    }

    /// Takes the next older backup.
    pub fn add(&mut self, root: &Backup, mut topics: Vec<TopicBackup>) {
        if !self.wanted.is_empty() {
            topics.retain(|topic| self.wanted.contains(&topic.name));
        }

        let Some(chosen) = &self.chosen else {
            let topics: BTreeMap<String, TopicBackup> = topics
                .into_iter()
                .map(|topic| (topic.name.clone(), topic))
                .collect();
            if self.wanted.iter().all(|name| topics.contains_key(name)) {
                let root = root.clone();
                self.chosen = Some(Chosen { root, topics });
            }
            return;
        };

        for topic in topics {
            let copy = OlderCopy {
                backup_id: root.id,
                name: topic.name.clone(),
                offsets: topic.totals.offsets,
            };
            if let Some(newer) = chosen.topics.get(&topic.name) {
                if newer.id != topic.id && copy.offsets > 0 {
                    self.predecessors.entry(topic.name).or_insert(copy);
                }
            } else if self.unselected.is_none()
                && !chosen.root.coverage.selection.selects(&topic.name)
            {
                self.unselected = Some(copy);
            }
        }
    }

    /// Fails if the operator has to choose, and otherwise returns warnings. `catalog` is that of the chosen backup.
    pub fn review(&self, catalog: &Catalog) -> Result<Vec<UnclearChoice>, UnclearChoice> {
        let Some(chosen) = &self.chosen else {
            return Ok(Vec::new());
        };
        let newest = chosen.root.id;
        if chosen.topics.is_empty() {
            return Err(UnclearChoice::Empty(newest));
        }

        let mut warnings = Vec::new();
        if let Some(copy) = &self.unselected {
            let unselected = UnclearChoice::Unselected {
                topic: copy.name.clone(),
                newest,
                older: copy.backup_id,
            };

            // The patterns of the schedule say what the operator wants to get back.
            if !chosen.root.is_scheduled {
                return Err(unselected);
            }
            warnings.push(unselected);
        }

        for (name, copy) in &self.predecessors {
            // With a restore, the operator has already chosen what the name stands for.
            let topic = catalog.topic(name);
            if topic.is_some_and(|topic| topic.restore.is_some()) {
                continue;
            }

            let recreated = UnclearChoice::Recreated {
                topic: name.clone(),
                newest,
                newest_offsets: chosen.topics[name].totals.offsets,
                older: copy.backup_id,
                older_offsets: copy.offsets,
            };

            // Some topic of a large cluster has always been created again. That must not hold up all others.
            if !self.wanted.is_empty() {
                return Err(recreated);
            }
            warnings.push(recreated);
        }
        Ok(warnings)
    }
}
