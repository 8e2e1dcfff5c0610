//! What the catalog knows about the bucket: under which prefixes the cluster has objects, and which it may delete.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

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
    /// The clusters that this one was restored from, oldest first. The position of one is the origin of its objects.
    inherited: Vec<Inherited>,
    /// Deleted topics whose prefixes are not empty yet, each with its number among the deletions. They stay charged to
    /// their owners, who could otherwise fill the catalog by creating and deleting topics.
    deleted: OwnedMap<TopicId, u64, 0>,
    deletions: u64,
}

/// Why nothing is deleted in the bucket until an operator confirms: another copy of this cluster may be alive, or the
/// objects may be the only copy of records that a recovery gave up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    Relocated,
    Recovered,
}

/// A cluster whose objects this one reads. It may be alive, so they are deleted only after an adoption.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inherited {
    pub cluster_id: Arc<str>,
    pub is_adopted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketChange {
    /// Precedes the first backup. A tiered topic has the same effect.
    Use,
    /// Has no effect while the bucket is unused.
    Hold(Hold),
    Release,
    /// Allows deletions under all inherited prefixes.
    Adopt,
    /// The prefixes of these deleted topics are empty.
    Emptied(Vec<TopicId>),
    /// The bucket has a marker with this number. Only the first has an effect.
    Mark(u64),
}

impl BucketState {
    /// The origin of the objects that this cluster writes.
    pub fn origin(&self) -> u32 {
        self.inherited.len() as u32
    }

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

    pub fn inherited(&self) -> &[Inherited] {
        &self.inherited
    }

    /// Whether objects of this origin may be deleted, if there is no hold.
    pub fn owns(&self, origin: u32) -> bool {
        match self.inherited.get(origin as usize) {
            Some(inherited) => inherited.is_adopted,
            None => origin == self.origin(),
        }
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
                if self.is_used {
                    self.hold = Some(hold);
                }
            }
            BucketChange::Release => self.hold = None,
            BucketChange::Mark(marker) => self.marker = self.marker.or(Some(marker)),
            BucketChange::Adopt => {
                for inherited in &mut self.inherited {
                    inherited.is_adopted = true;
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

    /// Returns the state of a cluster that is restored from this one. What this one has adopted, it may still use.
    pub(super) fn inherit(&self, cluster_id: &Arc<str>) -> BucketState {
        let ids = self.inherited.iter().map(|older| &older.cluster_id);
        BucketState {
            is_used: self.is_used,
            inherited: ids
                .chain([cluster_id])
                .map(|cluster_id| Inherited {
                    cluster_id: cluster_id.clone(),
                    is_adopted: false,
                })
                .collect(),
            ..BucketState::default()
        }
    }
}
