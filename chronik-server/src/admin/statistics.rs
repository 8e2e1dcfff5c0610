//! Figures on topics and partitions for both the metrics and the admin API. They are read from the published view, so
//! they wait for neither the shard nor another node.

use chronik_admin::v1::{PartitionCounts, TopicUsage};
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::catalog::{Partition, Topic};
use chronik_core::ids::{GroupUid, NodeId};

use crate::broker::View;

/// The replication state of a partition, or of the metadata log, that has a reachable leader.
#[derive(Clone, Debug)]
pub(super) struct Replication {
    pub(super) group: GroupUid,
    pub(super) leader: NodeId,
    pub(super) replicas: Vec<NodeId>,
    /// An unreachable replica does not count, although it leaves the ISR only after `replica.lag_max_time`.
    pub(super) in_sync: usize,
    /// By how many replicas that falls short of the replication factor.
    pub(super) missing: usize,
}

impl Replication {
    pub(super) fn of_partition(view: &View, partition: &Partition) -> Option<Replication> {
        let replicas = partition.all_replicas();
        let factor = partition.replication_factor();
        Replication::of(view, partition.group, replicas, factor)
    }

    /// Returns `None` without a reachable leader.
    pub(super) fn of(
        view: &View,
        group: GroupUid,
        replicas: Vec<NodeId>,
        factor: usize,
    ) -> Option<Replication> {
        let status = view.groups.get(&group)?;
        let is_reachable = |node: &NodeId| !view.unreachable.contains_key(node);
        let leader = status.leader().node.filter(is_reachable)?;
        let in_sync = replicas
            .iter()
            .filter(|node| is_reachable(node) && status.is_in_sync(**node))
            .count();

        Some(Replication {
            group,
            leader,
            replicas,
            in_sync,
            missing: factor.saturating_sub(in_sync),
        })
    }
}

/// Counts the partitions by problem. Of those with a leader, only the ones that `select` accepts are counted.
pub(super) fn count_partitions(
    view: &View,
    default_min_isr: Option<u32>,
    mut select: impl FnMut(&Topic, usize, &Replication) -> bool,
) -> PartitionCounts {
    let mut counts = PartitionCounts::default();
    for topic in view.catalog.topics.values() {
        let mut config = None;
        for (number, partition) in topic.partitions.iter().enumerate() {
            counts.reassigning += u64::from(partition.is_reassigning());
            match Replication::of_partition(view, partition) {
                None => counts.offline += 1,
                Some(state) if select(topic, number, &state) && state.missing > 0 => {
                    let config = config.get_or_insert_with(|| LogConfig::of(topic));
                    counts.under_replicated += 1;
                    let required =
                        config.required_replicas(default_min_isr, partition.replication_factor());
                    counts.under_min_isr += u64::from(state.in_sync < required);
                }
                Some(_) => {}
            }
        }
    }

    counts
}

/// Returns the size of this node's replicas of a topic, and the traffic that this node has served.
pub(super) fn local_usage(view: &View, topic: &Topic) -> TopicUsage {
    let mut usage = TopicUsage::default();
    let partitions = topic.partitions.iter();
    for status in partitions.filter_map(|partition| view.groups.get(&partition.group)) {
        usage.size_bytes += status.size_bytes();
        usage.remote_bytes += status.remote_bytes();
        usage.bytes_in += status.produced().bytes.get();
        usage.records_in += status.produced().records.get();
        usage.bytes_out += status.fetched().bytes.get();
        usage.records_out += status.fetched().records.get();
    }

    usage
}
