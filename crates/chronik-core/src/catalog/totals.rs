//! Sums and indexes over all topics, updated with each change so that no command or request has to scan them.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::Topic;
use crate::ids::NodeId;
use crate::pool::Ledger;

/// The partitions assigned to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Load {
    /// The partitions whose preferred leader it is.
    pub(crate) leads: usize,
    /// The partitions of which it has a replica.
    pub(crate) holds: usize,
}

/// Derived from the topics, and never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) partitions: usize,
    /// Partitions of all topics that are not internal, by owner.
    pub(super) user_partitions: Arc<Ledger>,
    /// Bytes of all topics, by owner.
    pub(super) bytes: Arc<Ledger>,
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
    if name.contains(['.', '_']) {
        Some(name.replace('.', "_"))
    } else {
        None
    }
}

impl Totals {
    pub(super) fn add_topic(&mut self, topic: &Topic) {
        self.partitions += topic.partitions.len();
        self.charge_head(topic);
        if let Some(name) = metric_name(&topic.name) {
            self.metric_names.insert(name, topic.name.clone());
        }
        for number in 0..topic.partitions.len() {
            self.add_partition(topic, number);
        }
    }

    pub(super) fn remove_topic(&mut self, topic: &Topic) {
        self.partitions -= topic.partitions.len();
        self.release_head(topic);
        if let Some(name) = metric_name(&topic.name) {
            self.metric_names.remove(&name);
        }
        for number in 0..topic.partitions.len() {
            self.remove_partition(topic, number);
        }
    }

    pub(super) fn charge_head(&mut self, topic: &Topic) {
        let tenant = topic.owners.configs.tenant();
        Arc::make_mut(&mut self.bytes).charge(&tenant, topic.head_bytes());
    }

    pub(super) fn release_head(&mut self, topic: &Topic) {
        let tenant = topic.owners.configs.tenant();
        Arc::make_mut(&mut self.bytes).release(&tenant, topic.head_bytes());
    }

    pub(super) fn add_partition(&mut self, topic: &Topic, number: usize) {
        let partition = &topic.partitions[number];
        let tenant = topic.owners.of_partition(number).tenant();
        Arc::make_mut(&mut self.bytes).charge(&tenant, partition.charged_bytes());
        if !topic.internal {
            Arc::make_mut(&mut self.user_partitions).charge(&tenant, 1);
        }

        for (position, node) in partition.replicas.iter().enumerate() {
            let load = self.loads.entry(*node).or_default();
            load.holds += 1;
            load.leads += usize::from(position == 0);
        }
        self.zoned_partitions += usize::from(partition.is_zoned());
        if partition.is_reassigning() {
            self.reassigning.insert((topic.name.clone(), number));
        }
    }

    pub(super) fn remove_partition(&mut self, topic: &Topic, number: usize) {
        let partition = &topic.partitions[number];
        let tenant = topic.owners.of_partition(number).tenant();
        Arc::make_mut(&mut self.bytes).release(&tenant, partition.charged_bytes());
        if !topic.internal {
            Arc::make_mut(&mut self.user_partitions).release(&tenant, 1);
        }

        for (position, node) in partition.replicas.iter().enumerate() {
            let load = self
                .loads
                .get_mut(node)
                .expect("the replica was counted when its partition was added");
            load.holds -= 1;
            load.leads -= usize::from(position == 0);
            if load.holds == 0 {
                self.loads.remove(node);
            }
        }

        self.zoned_partitions -= usize::from(partition.is_zoned());
        if partition.is_reassigning() {
            self.reassigning.remove(&(topic.name.clone(), number));
        }
    }
}
