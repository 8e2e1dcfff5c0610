//! Derives the figures of nodes and topics from those of their partitions.

use std::collections::BTreeMap;

use super::{Cluster, NodeId, NodeState, Part, Rates, Reading, Topic, Want, Why};

/// The partitions of one node.
#[derive(Default)]
struct Share {
    /// Of each partition that it leads.
    rates: Vec<Reading<f64>>,
    /// Of each partition of which it has a replica.
    sizes: Vec<Reading<u64>>,
}

pub(super) fn update(cluster: &mut Cluster, want: &Want) {
    if cluster.admin.is_none() {
        for topic in &mut cluster.topics {
            topic.rates = estimate_rates(topic);
        }
    }
    if cluster.has(Part::Topics) && want.topics.is_none() {
        update_nodes(cluster);
    }
}

fn update_nodes(cluster: &mut Cluster) {
    let mut shares: BTreeMap<NodeId, Share> = BTreeMap::new();
    for (_, partition) in cluster.partitions() {
        if let Some(leader) = partition.leader {
            shares
                .entry(leader)
                .or_default()
                .rates
                .push(partition.records_per_second);
        }
        for replica in &partition.replicas {
            shares
                .entry(*replica)
                .or_default()
                .sizes
                .push(partition.size_bytes);
        }
    }

    for node in &mut cluster.nodes {
        let share = shares.remove(&node.id).unwrap_or_default();
        node.leaders = Reading::Measured(share.rates.len() as u64);
        node.replicas = Reading::Measured(share.sizes.len() as u64);
        if node.state == NodeState::Down {
            node.records_per_second = Reading::Unknown(Why::Unreachable);
            node.size_bytes = Reading::Unknown(Why::Unreachable);
            continue;
        }

        node.records_per_second = share.rates.into_iter().sum();
        if cluster.admin.is_some() {
            // The admin API gives only the size of each leader's replica.
            node.size_bytes = match share.sizes.into_iter().sum::<Reading<u64>>() {
                Reading::Measured(size) => Reading::Estimated(size),
                other => other,
            };
        }
    }
}

/// The Kafka protocol has no traffic counters. Bytes come from records and their mean size, since differences of sizes
/// break whenever retention deletes a segment.
pub(super) fn estimate_rates(topic: &Topic) -> Rates {
    let records_in: Reading<f64> = topic
        .partitions
        .iter()
        .map(|partition| partition.records_per_second)
        .sum();

    // In these topics the local size says nothing about the number of offsets.
    let is_sparse = topic
        .config
        .known()
        .is_some_and(|config| config.compacts || config.is_tiered);
    let bytes_in = if is_sparse {
        Reading::Unknown(Why::NotOffered)
    } else if let Some(why) = topic.config.why_unknown() {
        Reading::Unknown(why)
    } else {
        estimate_bytes_in(topic, records_in)
    };

    Rates {
        records_in,
        bytes_in,
        bytes_out: Reading::Unknown(Why::NotOffered),
    }
}

pub(super) fn estimate_bytes_in(topic: &Topic, records_in: Reading<f64>) -> Reading<f64> {
    match records_in.get() {
        Some(records) if records > 0.0 || records_in.is_estimated() => {
            topic.record_bytes.map(|size| size * records)
        }
        // The topic is idle, or its records are unknown.
        _ => records_in,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Partition, TopicConfig};

    /// A topic with records of 100 bytes, whose one partition grows by 50 a second.
    fn busy_topic(id: &str) -> Topic {
        let mut partition = Partition::default();
        partition.record_offsets(1_000, Reading::Measured(0), Reading::Measured(100));
        partition.record_offsets(3_000, Reading::Measured(0), Reading::Measured(200));
        Topic {
            id: id.to_owned(),
            partitions: vec![partition],
            config: Reading::Measured(TopicConfig::default()),
            record_bytes: Reading::Estimated(100.0),
            ..Topic::default()
        }
    }

    #[test]
    fn bytes_are_estimated_only_where_the_size_of_a_record_is_known() {
        let mut topic = busy_topic("a");
        assert_eq!(estimate_rates(&topic).records_in, Reading::Measured(50.0));
        assert_eq!(estimate_rates(&topic).bytes_in, Reading::Estimated(5_000.0));

        topic.config = Reading::Measured(TopicConfig {
            compacts: true,
            ..TopicConfig::default()
        });
        assert_eq!(
            estimate_rates(&topic).bytes_in,
            Reading::Unknown(Why::NotOffered)
        );
        topic.config = Reading::Unknown(Why::Denied);
        assert_eq!(
            estimate_rates(&topic).bytes_in,
            Reading::Unknown(Why::Denied)
        );
    }

    #[test]
    fn a_partition_without_a_leader_does_not_count_as_idle() {
        let mut topic = busy_topic("a");
        let unknown = Reading::Unknown(Why::Unreachable);
        topic.partitions.push(topic.partitions[0].clone());

        topic.partitions[0].record_offsets(5_000, unknown, unknown);
        assert_eq!(estimate_rates(&topic).records_in, Reading::Estimated(50.0));
        topic.partitions[1].record_offsets(5_000, unknown, unknown);
        assert_eq!(
            estimate_rates(&topic).records_in,
            Reading::Unknown(Why::Unreachable)
        );
    }

    #[test]
    fn rates_start_again_when_a_topic_is_created_again() {
        for (id, rate) in [("a", Some(400.0)), ("b", None)] {
            let mut topic = busy_topic("a");
            topic.update_layout(Topic {
                id: id.to_owned(),
                partitions: vec![Partition::default()],
                ..Topic::default()
            });
            topic.partitions[0].record_offsets(
                5_000,
                Reading::Measured(0),
                Reading::Measured(1_000),
            );
            assert_eq!(estimate_rates(&topic).records_in.get(), rate);
        }
    }
}
