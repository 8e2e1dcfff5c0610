//! Sums and indexes over all topics, updated with each change so that no command or request has to scan them.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::{Partition, Topic};
use crate::ids::NodeId;

/// The partitions assigned to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Load {
    /// Those that prefer it as their leader.
    pub(crate) leads: usize,
    pub(crate) holds: usize,
}

/// Derived from the topics, and never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) partitions: usize,
    /// Partitions of all topics that are not internal.
    pub(super) user_partitions: usize,
    /// Partitions that have observers or an election order.
    pub(super) zoned_partitions: usize,
    /// Without the nodes that hold nothing.
    pub(super) loads: OrdMap<NodeId, Load>,
    /// Topic and number of each partition that is being reassigned.
    pub(super) reassigning: OrdSet<(Arc<str>, usize)>,
    /// The names that contain '.' or '_', by their [`metric_name`].
    pub(super) metric_names: OrdMap<String, Arc<str>>,
}

/// Returns the name of a topic in Kafka's metrics, if another topic could have the same.
pub(super) fn metric_name(name: &str) -> Option<String> {
    name.contains(['.', '_']).then(|| name.replace('.', "_"))
}

impl Totals {
    pub(super) fn of(topics: &OrdMap<Arc<str>, Arc<Topic>>) -> Totals {
        let mut totals = Totals::default();
        topics.values().for_each(|topic| totals.add_topic(topic));
        totals
    }

    pub(super) fn add_topic(&mut self, topic: &Topic) {
        self.partitions += topic.partitions.len();
        self.user_partitions += topic.user_partitions();
        if let Some(name) = metric_name(&topic.name) {
            self.metric_names.insert(name, topic.name.clone());
        }
        for (number, partition) in topic.partitions.iter().enumerate() {
            self.add_partition(&topic.name, number, partition);
        }
    }

    pub(super) fn remove_topic(&mut self, topic: &Topic) {
        self.partitions -= topic.partitions.len();
        self.user_partitions -= topic.user_partitions();
        if let Some(name) = metric_name(&topic.name) {
            self.metric_names.remove(&name);
        }
        for (number, partition) in topic.partitions.iter().enumerate() {
            self.remove_partition(&topic.name, number, partition);
        }
    }

    pub(super) fn add_partition(&mut self, topic: &Arc<str>, number: usize, partition: &Partition) {
        for (position, node) in partition.replicas.iter().enumerate() {
            let load = self.loads.entry(*node).or_default();
            load.holds += 1;
            load.leads += usize::from(position == 0);
        }
        self.zoned_partitions += usize::from(partition.is_zoned());
        if partition.is_reassigning() {
            self.reassigning.insert((topic.clone(), number));
        }
    }

    pub(super) fn remove_partition(
        &mut self,
        topic: &Arc<str>,
        number: usize,
        partition: &Partition,
    ) {
        for (position, node) in partition.replicas.iter().enumerate() {
            let load = self.loads.get_mut(node).expect("it was added");
            load.holds -= 1;
            load.leads -= usize::from(position == 0);
            if load.holds == 0 {
                self.loads.remove(node);
            }
        }

        self.zoned_partitions -= usize::from(partition.is_zoned());
        if partition.is_reassigning() {
            self.reassigning.remove(&(topic.clone(), number));
        }
    }
}
