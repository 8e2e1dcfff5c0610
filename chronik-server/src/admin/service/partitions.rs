//! Describes many partitions at once, for dashboards that poll all of them.
//!
//! The offsets are what each leader has in memory. Unlike ListOffsets, that needs no round of heartbeats to confirm the
//! leadership, so idle partitions go on hibernating.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::{
    LogPosition, PartitionBounds, PartitionState, PartitionStates, PartitionStatesRequest,
    TopicState,
};
use chronik_core::catalog::topic_config::LogConfig;
use chronik_core::catalog::{Partition, Topic};
use chronik_core::ids::NodeId;
use futures_util::future::join_all;

use super::bounds::fetch_bounds;
use crate::admin::fanout::Fanout;
use crate::admin::names::raw_ids;
use crate::broker::{Broker, View};

/// By Raft group id.
type Bounds = BTreeMap<u64, PartitionBounds>;

pub(super) async fn describe_all(
    fanout: &Fanout,
    broker: &Broker,
    request: &PartitionStatesRequest,
) -> PartitionStates {
    let view = broker.view();
    let names: BTreeSet<&str> = request.topics.iter().map(String::as_str).collect();
    let mut topics: Vec<&Topic> = Vec::new();
    for topic in view.catalog.topics.values() {
        if names.is_empty() || names.contains(&*topic.name) {
            topics.push(topic);
        }
    }

    let mut bounds = Bounds::new();
    if request.offsets {
        let mut requests = Vec::new();
        for (leader, positions) in group_by_leader(&view, &topics) {
            requests.push(fetch_bounds(fanout, broker, leader, positions));
        }
        for (response, _) in join_all(requests).await {
            bounds.extend(
                response
                    .partitions
                    .into_iter()
                    .map(|partition| (partition.group_id, partition)),
            );
        }
    }

    let default_min_isr = broker.settings().min_insync_replicas;
    let topics = topics
        .into_iter()
        .map(|topic| describe_topic(&view, topic, default_min_isr, &bounds));
    PartitionStates {
        cluster_id: view.catalog.cluster_id.to_string(),
        topics: topics.collect(),
    }
}

fn group_by_leader(view: &View, topics: &[&Topic]) -> BTreeMap<NodeId, Vec<LogPosition>> {
    let mut by_leader: BTreeMap<NodeId, Vec<LogPosition>> = BTreeMap::new();
    for partition in topics.iter().flat_map(|topic| &topic.partitions) {
        if let Some(leader) = view.reachable_leader(partition.group).node {
            // The leader looks up no timestamp for a position beyond the end of the log.
            by_leader.entry(leader).or_default().push(LogPosition {
                group_id: partition.group.0,
                offset: i64::MAX,
                ..LogPosition::default()
            });
        }
    }
    by_leader
}

fn describe_topic(
    view: &View,
    topic: &Topic,
    default_min_isr: Option<u32>,
    bounds: &Bounds,
) -> TopicState {
    let config = LogConfig::of(topic);
    let replicas = topic
        .partitions
        .first()
        .map_or(1, Partition::replication_factor);
    // The coordinators, which alone write to the internal topics, need only Raft's majority.
    let default_min_isr = if topic.internal {
        None
    } else {
        default_min_isr
    };
    let overrides = topic
        .configs
        .iter()
        .map(|(key, value)| (key.to_string(), value.to_string()));
    let partitions = topic
        .partitions
        .iter()
        .map(|partition| describe_partition(view, partition, bounds.get(&partition.group.0)));

    TopicState {
        name: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        internal: topic.internal,
        configs: overrides.collect(),
        min_insync_replicas: config.required_replicas(default_min_isr, replicas) as u32,
        compacts: config.compaction.is_some(),
        deletes: config.deletes,
        tiered: topic
            .config("remote.storage.enable")
            .is_some_and(|value| value.trim().eq_ignore_ascii_case("true")),
        partitions: partitions.collect(),
    }
}

fn describe_partition(
    view: &View,
    partition: &Partition,
    bounds: Option<&PartitionBounds>,
) -> PartitionState {
    let leader = view.reachable_leader(partition.group);
    let replicas = partition.all_replicas();
    let in_sync = replicas.iter().filter(|node| {
        !view.unreachable.contains_key(*node) && view.is_in_sync(partition.group, **node)
    });

    PartitionState {
        leader: leader.node.map(|node| node.0),
        leader_epoch: leader.epoch,
        replicas: raw_ids(&replicas),
        in_sync: in_sync.map(|node| node.0).collect(),
        observers: raw_ids(&partition.observers),
        start_offset: bounds.map(|bounds| bounds.start),
        end_offset: bounds.map(|bounds| bounds.end),
        size_bytes: bounds.map(|bounds| bounds.size_bytes),
    }
}
