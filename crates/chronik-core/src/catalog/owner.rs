//! Who is charged for the entries of the catalog. `capacity` has the limits that apply to these charges.

use std::borrow::Borrow;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::feature::{Feature, FeatureLevel};
use crate::pool::{Ledger, Tenant};
use crate::security::Principal;
use crate::wire::{as_sequence, encoded_len};

/// The account that pays for an entry. It has no bearing on who may use or change the entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// The nodes themselves, super users, and the callers of the admin API.
    #[default]
    Cluster,
    User(Principal),
}

/// Each part of a topic is charged to the user who added it. Otherwise a user with rights on the topic of another user
/// could exceed its own limits, and use up those of the topic's creator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOwners {
    /// Pays for the name and the configs: the creator, or the last user who made the configs larger.
    pub(super) configs: Owner,
    /// In ascending order. Partitions before the first run belong to the cluster.
    runs: Vec<Run>,
}

/// The partitions from `first` up to the next run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    first: usize,
    owner: Owner,
}

/// A map that charges each entry to an owner, with its encoded length plus `OVERHEAD`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnedMap<K: Ord, V, const OVERHEAD: usize> {
    entries: OrdMap<K, Owned<V>>,
    bytes: Arc<Ledger>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owned<V> {
    pub(super) owner: Owner,
    pub(super) value: V,
}

impl Owner {
    pub(super) fn tenant(&self) -> Tenant {
        match self {
            Owner::Cluster => Tenant::named("the cluster's administration"),
            Owner::User(principal) => Tenant::named(principal.as_str()),
        }
    }
}

impl TopicOwners {
    pub(super) fn new(creator: &Owner) -> TopicOwners {
        let mut owners = TopicOwners {
            configs: creator.clone(),
            runs: Vec::new(),
        };
        owners.add_partitions(0, creator);
        owners
    }

    /// Notes who has added the partitions from `first` on.
    pub(super) fn add_partitions(&mut self, first: usize, owner: &Owner) {
        if self.of_partition(first) != owner {
            let owner = owner.clone();
            self.runs.push(Run { first, owner });
        }
    }

    /// Returns the account for the idempotent producers of a partition whose user the log does not name. Without
    /// authentication all clients are one user, so each topic is an account of its own.
    ///
    /// At feature level 1 the log names no user at all. The user who added the partition then pays, because it could
    /// otherwise take a share for each of its topics.
    pub fn producer_account(&self, topic: &str, number: usize, level: FeatureLevel) -> Tenant {
        let log_names_users = level.require(Feature::ProducerEviction).is_ok();
        match self.of_partition(number) {
            Owner::User(user) if !log_names_users && *user != Principal::anonymous() => {
                Tenant::named(user.as_str())
            }
            _ => Tenant::of_topic(topic),
        }
    }

    pub(super) fn of_partition(&self, number: usize) -> &Owner {
        let started = self.runs.partition_point(|run| run.first <= number);
        match self.runs[..started].last() {
            Some(run) => &run.owner,
            None => &Owner::Cluster,
        }
    }
}

impl<K, V, const OVERHEAD: usize> OwnedMap<K, V, OVERHEAD>
where
    K: Clone + Ord + Serialize,
    V: Clone + Serialize,
{
    pub(super) fn entries(&self) -> &OrdMap<K, Owned<V>> {
        &self.entries
    }

    pub(super) fn bytes(&self) -> &Ledger {
        &self.bytes
    }

    pub(super) fn insert(&mut self, key: K, entry: Owned<V>) {
        self.remove(&key);

        let bytes = Self::entry_bytes(&key, &entry);
        Arc::make_mut(&mut self.bytes).charge(&entry.owner.tenant(), bytes);
        self.entries.insert(key, entry);
    }

    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<Owned<V>>
    where
        K: Borrow<Q>,
    {
        let (key, entry) = self.entries.remove_with_key(key)?;

        let bytes = Self::entry_bytes(&key, &entry);
        Arc::make_mut(&mut self.bytes).release(&entry.owner.tenant(), bytes);
        Some(entry)
    }

    fn entry_bytes(key: &K, entry: &Owned<V>) -> usize {
        encoded_len(key) + encoded_len(entry) + OVERHEAD
    }
}

impl<K: Ord, V, const OVERHEAD: usize> Default for OwnedMap<K, V, OVERHEAD> {
    fn default() -> Self {
        OwnedMap {
            entries: OrdMap::new(),
            bytes: Arc::default(),
        }
    }
}

/// Only the entries are stored. Decoding charges them again.
impl<K: Ord + Serialize, V: Serialize, const OVERHEAD: usize> Serialize
    for OwnedMap<K, V, OVERHEAD>
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        as_sequence::serialize(&self.entries, serializer)
    }
}

impl<'de, K, V, const OVERHEAD: usize> Deserialize<'de> for OwnedMap<K, V, OVERHEAD>
where
    K: Clone + Ord + Serialize + Deserialize<'de>,
    V: Clone + Serialize + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut map = Self::default();
        for (key, entry) in Vec::<(K, Owned<V>)>::deserialize(deserializer)? {
            map.insert(key, entry);
        }
        Ok(map)
    }
}
