//! What the catalog knows about the bucket: how nodes recognize it, and whether they may delete there.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::generations::{Generation, Generations};
use super::owner::{Owned, OwnedMap};
use super::tiering::is_enabled;
use super::{Configs, Topic};
use crate::ids::TopicId;
use crate::pool::Ledger;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketState {
    is_used: bool,
    marker: Option<u64>,
    hold: Option<Hold>,
    generations: Generations,
    /// Deleted topics whose prefixes are not empty yet, each with its number among the deletions. They stay charged to
    /// their owners, who could otherwise fill the catalog by creating and deleting topics.
    deleted: OwnedMap<TopicId, u64, 0>,
    deletions: u64,
    /// The ids of the newest backups that this state of the cluster has begun. Only the bucket says which ones exist.
    own_backups: BTreeSet<u64>,
}

const MAX_OWN_BACKUPS: usize = 256;

/// Why nothing is deleted in the bucket until an operator confirms: another copy of this cluster may be alive, or the
/// objects may be the only copy of records that a recovery gave up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    Relocated,
    Recovered,
    /// The bucket has a generation that this catalog does not know.
    Outdated,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketChange {
    /// Precedes the first restore. A tiered topic has the same effect.
    Use,
    /// Has no effect while the bucket is unused.
    Hold(Hold),
    Release,
    /// The prefixes of these deleted topics are empty.
    Emptied(Vec<TopicId>),
    /// The bucket has a marker with this number. Only the first has an effect.
    Mark(u64),
    /// Begins the next generation, with this random number.
    BeginGeneration(u64),
    /// A node has found this generation in the bucket. Its own catalog may be behind, so the metadata log decides whether
    /// the generation is unknown.
    ObserveGeneration(Generation),
    /// The backup with this id is being created. This includes [`BucketChange::Use`].
    BeginBackup(u64),
}

impl BucketState {
    /// Whether any partition may have objects.
    pub fn is_used(&self) -> bool {
        self.is_used
    }

    /// The number of the object by which nodes recognize the bucket. It precedes the cluster's first upload.
    pub fn marker(&self) -> Option<u64> {
        self.marker
    }

    pub fn hold(&self) -> Option<Hold> {
        self.hold
    }

    pub fn generations(&self) -> &Generations {
        &self.generations
    }

    /// Whether [`BucketChange::ObserveGeneration`] would change nothing.
    pub fn has_observed(&self, generation: Generation) -> bool {
        if self.hold == Some(Hold::Outdated) {
            generation.number <= self.generations.highest()
        } else {
            self.generations.expects(generation)
        }
    }

    pub fn has_begun_backup(&self) -> bool {
        !self.own_backups.is_empty()
    }

    /// Whether a copy of this cluster has created the backup, or a state that was rolled back.
    pub fn is_foreign_backup(&self, id: u64) -> bool {
        let is_full = self.own_backups.len() >= MAX_OWN_BACKUPS;
        let may_be_forgotten =
            is_full && self.own_backups.first().is_some_and(|oldest| id < *oldest);
        !may_be_forgotten && !self.own_backups.contains(&id)
    }

    /// The number of topics that were deleted since the bucket is used.
    pub fn deletions(&self) -> u64 {
        self.deletions
    }

    /// Returns the topics among the first `below` deletions whose prefixes are to be emptied; none during a hold.
    pub fn deleted_topics(&self, below: u64) -> Vec<TopicId> {
        if self.hold.is_some() {
            return Vec::new();
        }

        self.deleted
            .entries()
            .iter()
            .filter(|(_, deletion)| deletion.value < below)
            .map(|(topic, _)| *topic)
            .collect()
    }

    pub(super) fn bytes(&self) -> &Ledger {
        self.deleted.bytes()
    }

    pub(super) fn apply(&mut self, change: BucketChange) {
        match change {
            BucketChange::Use => self.is_used = true,
            BucketChange::Hold(hold) => {
                if self.is_used && self.hold != Some(Hold::Outdated) {
                    self.hold = Some(hold);
                }
            }
            BucketChange::Release => {
                self.hold = None;
                self.generations.accept_all_observed();
            }
            BucketChange::Mark(marker) => self.marker = self.marker.or(Some(marker)),
            BucketChange::BeginGeneration(random) => self.generations.begin(random),
            BucketChange::ObserveGeneration(generation) => {
                if !self.generations.expects(generation) {
                    self.generations.observe(generation);
                    self.hold = Some(Hold::Outdated);
                }
            }
            BucketChange::BeginBackup(id) => {
                self.is_used = true;
                self.own_backups.insert(id);
                if self.own_backups.len() > MAX_OWN_BACKUPS {
                    self.own_backups.pop_first();
                }
            }
            BucketChange::Emptied(topics) => {
                for topic in topics {
                    self.deleted.remove(&topic);
                }
            }
        }
    }

    /// Notes that a topic has these configs now. Once a topic is tiered, the bucket may hold objects.
    pub(super) fn on_topic_configured(&mut self, configs: &Configs) {
        if is_enabled(configs) {
            self.is_used = true;
        }
    }

    pub(super) fn on_topic_deleted(&mut self, topic: &Topic) {
        if self.is_used {
            let deletion = Owned {
                owner: topic.owners.configs.clone(),
                value: self.deletions,
            };
            self.deleted.insert(topic.id, deletion);
            self.deletions += 1;
        }
    }

    /// Returns the state of a cluster that is restored from a snapshot of this one. Its prefix is empty, but its topics
    /// may be tiered.
    pub(super) fn for_new_cluster(&self) -> BucketState {
        BucketState {
            is_used: self.is_used,
            ..BucketState::default()
        }
    }
}
