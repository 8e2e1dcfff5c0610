//! What a backup leaves out: the topics that were not selected, and the partitions that were unavailable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_analysis::pattern::{self, InvalidPattern};
use serde::{Deserialize, Serialize};

use crate::catalog::name::CONSUMER_OFFSETS;
use crate::catalog::{Catalog, Topic};
use crate::ids::TopicId;

/// An election or the restart of a node usually takes less.
const MAX_LEADER_WAIT: Duration = Duration::from_secs(30);
/// One failover can make a backup miss two cuts: one during the failure, and one during the election.
const MIN_MISSED_CUTS: u32 = 3;

/// The default is that of a backup with everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    pub selection: TopicSelection,
    /// The backup is *partial* if there are any. It describes each of these partitions as an empty log, unless their topic
    /// was still being restored. It has nothing of such a topic.
    pub missing: BTreeMap<TopicId, MissingPartitions>,
    /// The topics that existed at its time, and that the selection leaves out.
    pub unselected: BTreeSet<TopicId>,
}

/// Patterns of topic names. The default selects all topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSelection {
    /// Empty means all.
    pub topics: Vec<String>,
    pub exclude: Vec<String>,
}

/// The partitions of one topic that a backup lacks. Those of `__consumer_offsets` stand for the offsets of their groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingPartitions {
    pub topic_name: String,
    pub numbers: BTreeSet<u32>,
}

/// A selection that is probably misspelled. Its backups would succeed, and hold nothing of what was meant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EmptySelection {
    #[error("no topic matches {0}")]
    Unmatched(String),
    #[error("its patterns select none of the cluster's topics")]
    Nothing,
}

impl Coverage {
    pub fn is_whole(&self) -> bool {
        self.selection.is_all() && !self.is_partial()
    }

    pub fn is_partial(&self) -> bool {
        !self.missing.is_empty()
    }

    pub fn add_missing(&mut self, topic: &Topic, partition: u32) {
        let missing = self.missing.entry(topic.id).or_default();
        missing.topic_name = topic.name.to_string();
        missing.numbers.insert(partition);
    }

    /// Notes the selected topics that have no records yet but those of another backup.
    pub fn add_restoring_topics(&mut self, catalog: &Catalog) {
        for topic in catalog.topics.values() {
            if !topic.is_restoring() || !self.selection.selects(&topic.name) {
                continue;
            }
            for number in 0..topic.partitions.len() as u32 {
                self.add_missing(topic, number);
            }
        }
    }

    pub fn lacks_partition(&self, topic: TopicId, partition: u32) -> bool {
        let missing = self.missing.get(&topic);
        missing.is_some_and(|missing| missing.numbers.contains(&partition))
    }

    /// Whether the topic existed at the backup's time, and the backup lacks some or all of it.
    pub fn leaves_out(&self, topic: TopicId) -> bool {
        self.unselected.contains(&topic) || self.missing.contains_key(&topic)
    }

    /// Whether the backup holds all partitions of a topic that existed at its time.
    pub fn holds_all_of(&self, topic: &Topic) -> bool {
        self.selection.selects(&topic.name) && !self.missing.contains_key(&topic.id)
    }

    /// Returns the id of `__consumer_offsets` if the backup lacks some of its partitions.
    pub(super) fn find_missing_offsets_topic(&self) -> Option<TopicId> {
        let mut topics = self.missing.iter();
        let (id, _) = topics.find(|(_, missing)| missing.topic_name == CONSUMER_OFFSETS)?;
        Some(*id)
    }

    /// Returns `TOPIC/PARTITION` for each missing partition.
    pub fn name_missing(&self) -> Vec<String> {
        self.name_missing_of(|_, _| true)
    }

    /// Names the missing partitions that a restore of these topics needs.
    pub fn name_missing_for_restore(
        &self,
        topics: &BTreeSet<TopicId>,
        needs_offsets: bool,
    ) -> Vec<String> {
        self.name_missing_of(|id, name| {
            topics.contains(&id) || (needs_offsets && name == CONSUMER_OFFSETS)
        })
    }

    /// Whether a newer backup with this coverage holds every partition that an `older` one holds, unless its topic was
    /// deleted in between.
    pub(super) fn includes(&self, older: &Coverage) -> bool {
        let selects_as_much = self.selection.is_all() || self.selection == older.selection;
        let lacks_no_more = self.missing.iter().all(|(topic, missing)| {
            let missing_before = older.missing.get(topic);
            missing_before.is_some_and(|before| missing.numbers.is_subset(&before.numbers))
        });
        selects_as_much && lacks_no_more
    }

    pub(super) fn name_missing_of(&self, is_wanted: impl Fn(TopicId, &str) -> bool) -> Vec<String> {
        let mut names = Vec::new();
        for (topic, missing) in &self.missing {
            if !is_wanted(*topic, &missing.topic_name) {
                continue;
            }
            for number in &missing.numbers {
                names.push(format!("{}/{number}", missing.topic_name));
            }
        }
        names
    }
}

impl TopicSelection {
    pub fn check_pattern(text: &str) -> Result<(), InvalidPattern> {
        pattern::check(text)
    }

    pub fn is_all(&self) -> bool {
        self.topics.is_empty() && self.exclude.is_empty()
    }

    /// Every backup has the consumer offsets, whatever its patterns say.
    pub fn selects(&self, name: &str) -> bool {
        let is_included = self.topics.is_empty() || matches_any(&self.topics, name);
        name == CONSUMER_OFFSETS || (is_included && !matches_any(&self.exclude, name))
    }

    /// Fails unless each pattern of `topics` matches a topic. A schedule is exempt, because it may precede its topics.
    pub fn require_matches(&self, catalog: &Catalog) -> Result<(), EmptySelection> {
        for wanted in &self.topics {
            if !list_topic_names(catalog).any(|name| pattern::matches(wanted, name)) {
                return Err(EmptySelection::Unmatched(wanted.clone()));
            }
        }
        Ok(())
    }

    /// Fails if the cluster has topics, and none of them is selected.
    pub fn require_any(&self, catalog: &Catalog) -> Result<(), EmptySelection> {
        let has_topics = list_topic_names(catalog).next().is_some();
        if has_topics && !list_topic_names(catalog).any(|name| self.selects(name)) {
            return Err(EmptySelection::Nothing);
        }
        Ok(())
    }
}

/// Returns how long a backup waits for the leader of a partition, before it goes on without that partition.
///
/// Half of its time is left for the other steps. The backup that rebuilds an emptied bucket waits as long as it can: once
/// it has ended, a replica that returns trusts its manifest, and may trim records that are no longer in the bucket.
pub fn plan_leader_wait(time_limit: Duration, rebuilds_bucket: bool) -> Duration {
    let half = time_limit / 2;
    if rebuilds_bucket {
        half
    } else {
        half.min(MAX_LEADER_WAIT)
    }
}

/// Whether a backup leaves out the partitions that miss its next cut, instead of taking yet another one.
///
/// Some causes last. A transaction has no known outcome for as long as its coordinator is unavailable.
pub fn is_last_cut(missed_cuts: u32, since_first_cut: Duration, leader_wait: Duration) -> bool {
    missed_cuts >= MIN_MISSED_CUTS && since_first_cut >= leader_wait
}

fn matches_any(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|wanted| pattern::matches(wanted, name))
}

fn list_topic_names(catalog: &Catalog) -> impl Iterator<Item = &str> {
    catalog
        .topics
        .values()
        .filter(|topic| !topic.internal)
        .map(|topic| &*topic.name)
}
