//! The topics of the catalog, with the indexes that must change together with them.

use std::ops::Deref;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::totals::{Load, Totals, metric_name};
use super::{CatalogError, Configs, Partition, Topic};
use crate::ids::{NodeId, TopicId};

/// All topics. It dereferences to the map by name for reading; every change goes through a method here, which keeps the
/// indexes up to date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topics {
    by_name: OrdMap<Arc<str>, Arc<Topic>>,
    names: OrdMap<TopicId, Arc<str>>,
    totals: Totals,
}

impl Topics {
    pub(super) fn by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.by_name.get(self.names.get(&id)?)
    }

    /// Returns a partition together with its topic.
    pub(super) fn find_partition(
        &self,
        id: TopicId,
        number: u32,
    ) -> Result<(&Topic, &Partition), CatalogError> {
        let topic = self.by_id(id).ok_or(CatalogError::UnknownPartition)?;
        match topic.partitions.get(number as usize) {
            Some(partition) => Ok((topic, partition)),
            None => Err(CatalogError::UnknownPartition),
        }
    }

    pub(super) fn collision(&self, name: &str) -> Option<&Arc<str>> {
        let other = self.totals.metric_names.get(&metric_name(name)?)?;
        if &**other == name { None } else { Some(other) }
    }

    pub(super) fn totals(&self) -> &Totals {
        &self.totals
    }

    pub(super) fn load(&self, node: NodeId) -> Load {
        self.totals.loads.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn reassigning(&self) -> impl Iterator<Item = (&Arc<Topic>, usize, &Partition)> {
        self.totals.reassigning.iter().map(|(name, number)| {
            let topic = self
                .by_name
                .get(name)
                .expect("the index names only existing topics");
            (topic, *number, &topic.partitions[*number])
        })
    }

    /// Adds a topic whose name is not taken.
    pub(super) fn add(&mut self, topic: Topic) -> Arc<Topic> {
        let topic = Arc::new(topic);
        let previous = self.by_name.insert(topic.name.clone(), topic.clone());
        assert!(previous.is_none(), "topic {} was added twice", topic.name);

        self.names.insert(topic.id, topic.name.clone());
        self.totals.add_topic(&topic);
        topic
    }

    pub(super) fn remove(&mut self, id: TopicId) -> Option<Arc<Topic>> {
        let name = self.names.remove(&id)?;
        let topic = self.by_name.remove(&name)?;
        self.totals.remove_topic(&topic);
        Some(topic)
    }

    /// Replaces a topic whose partitions have changed.
    pub(crate) fn replace(&mut self, topic: Topic) -> Arc<Topic> {
        let topic = Arc::new(topic);
        let previous = self.by_name.insert(topic.name.clone(), topic.clone());
        let previous = previous.expect("only an existing topic is replaced");
        assert_eq!(previous.id, topic.id, "a topic keeps its id");
        assert!(
            previous.partitions.len() <= topic.partitions.len(),
            "a topic never loses partitions"
        );

        self.totals.remove_topic(&previous);
        self.totals.add_topic(&topic);
        topic
    }

    /// Replaces a partition that exists. Its topic is copied only if it is shared, so at most once per command.
    pub(super) fn replace_partition(&mut self, name: &Arc<str>, number: u32, partition: Partition) {
        let number = number as usize;
        let topic = self
            .by_name
            .get_mut(name)
            .expect("the caller has looked up the partition");
        let topic = Arc::make_mut(topic);
        assert_eq!(
            topic.partitions[number].group, partition.group,
            "a partition keeps its Raft group"
        );

        self.totals.remove_partition(topic, number);
        topic.partitions[number] = partition;
        self.totals.add_partition(topic, number);
    }

    /// Replaces a topic of which only the configs and their owner have changed.
    pub(super) fn replace_configs(&mut self, topic: Topic) {
        self.totals.charge_head(&topic);
        let previous = self.by_name.insert(topic.name.clone(), Arc::new(topic));
        let previous = previous.expect("only an existing topic is replaced");
        self.totals.release_head(&previous);
    }

    /// Gives every topic that is not internal a copy of the cluster's defaults.
    pub(super) fn share_defaults(&mut self, defaults: &Configs) {
        for topic in self.by_name.clone().values() {
            if topic.internal || topic.defaults == *defaults {
                continue;
            }

            let mut topic = Topic {
                defaults: defaults.clone(),
                ..Topic::clone(topic)
            };
            topic.note_cleanup_policy();
            self.by_name.insert(topic.name.clone(), Arc::new(topic));
        }
    }
}

impl Deref for Topics {
    type Target = OrdMap<Arc<str>, Arc<Topic>>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

/// Only the topics are stored. Decoding builds the indexes again.
impl Serialize for Topics {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let topics: Vec<&Arc<Topic>> = self.by_name.values().collect();
        topics.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Topics {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Topics, D::Error> {
        let mut topics = Topics::default();
        for topic in Vec::<Topic>::deserialize(deserializer)? {
            if topics.contains_key(&topic.name) {
                return Err(serde::de::Error::custom("two topics have the same name"));
            }
            topics.add(topic);
        }
        Ok(topics)
    }
}
