//! Finds events as the differences between two polls, for a broker that reports none. They have Chronik's kinds.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::ClusterEvent;

use super::{Cluster, NodeId, NodeState, Part, Partition, Topic};
use crate::output::plural;

/// The last known state. What was unknown before yields no event.
#[derive(Clone, Debug, Default)]
pub(super) struct Baseline {
    nodes: Option<BTreeMap<NodeId, NodeState>>,
    controller: Option<NodeId>,
    topics: Option<BTreeMap<String, Topic>>,
    /// As `TOPIC/PARTITION`.
    reassignments: Option<BTreeSet<String>>,
}

impl Baseline {
    pub(super) fn advance(&mut self, cluster: &Cluster) -> Vec<ClusterEvent> {
        let mut events = Vec::new();
        if cluster.has(Part::Nodes) {
            self.compare_nodes(cluster, &mut events);
        }
        if let Some(controller) = cluster.controller.get()
            && let Some(previous) = self.controller.replace(controller)
            && previous != controller
        {
            let message =
                format!("node {controller} is the controller (previously node {previous})");
            events.push(group_event(
                "LEADER_CHANGED",
                "meta",
                Some(controller),
                &message,
            ));
        }
        if cluster.has(Part::Topics) {
            self.compare_topics(cluster, &mut events);
        }
        self.compare_reassignments(cluster, &mut events);

        for event in &mut events {
            event.at_ms = cluster.at_ms;
        }
        events
    }

    fn compare_nodes(&mut self, cluster: &Cluster, events: &mut Vec<ClusterEvent>) {
        let states = cluster.nodes.iter().map(|node| (node.id, node.state));
        let Some(mut before) = self.nodes.replace(states.collect()) else {
            return;
        };

        for node in &cluster.nodes {
            let (kind, change) = match (before.remove(&node.id), node.state) {
                (Some(previous), state) if previous == state => continue,
                (_, NodeState::Down) => ("NODE_UNREACHABLE", "is down"),
                (_, NodeState::UnreachableFromHere) => {
                    ("NODE_UNREACHABLE", "is unreachable from here")
                }
                (None, _) => ("NODE_JOINED", "joined the cluster"),
                (Some(_), _) => ("NODE_REACHABLE", "is reachable again"),
            };
            events.push(event(
                kind,
                Some(node.id),
                format!("node {} {change}", node.id),
            ));
        }
        for node in before.into_keys() {
            events.push(event(
                "NODE_LEFT",
                Some(node),
                format!("node {node} is no longer listed"),
            ));
        }
    }

    fn compare_topics(&mut self, cluster: &Cluster, events: &mut Vec<ClusterEvent>) {
        let is_first = self.topics.is_none();
        let known = self.topics.get_or_insert_default();
        known.retain(|name, before| {
            let exists = cluster
                .topic(name)
                .is_some_and(|topic| topic.id == before.id);
            if !exists {
                events.push(event(
                    "TOPIC_DELETED",
                    None,
                    format!("topic {name} was deleted"),
                ));
            }
            exists
        });

        for topic in &cluster.topics {
            if let Some(before) = known.get_mut(&topic.name) {
                compare_topic(before, topic, events);
                continue;
            }

            known.insert(topic.name.clone(), topic.clone());
            if !is_first {
                let partitions = plural(topic.partitions.len() as u64, "partition");
                events.push(event(
                    "TOPIC_CREATED",
                    None,
                    format!("topic {} was created with {partitions}", topic.name),
                ));
            }
        }
    }

    fn compare_reassignments(&mut self, cluster: &Cluster, events: &mut Vec<ClusterEvent>) {
        let Some(running) = cluster.reassignments.known() else {
            return;
        };
        let now: BTreeSet<String> = running
            .iter()
            .map(|moving| format!("{}/{}", moving.topic, moving.partition))
            .collect();

        if let Some(before) = &self.reassignments {
            for name in now.difference(before) {
                events.push(group_event(
                    "REASSIGNMENT_STARTED",
                    name,
                    None,
                    "a reassignment started",
                ));
            }
            for name in before.difference(&now) {
                events.push(group_event(
                    "REASSIGNMENT_COMPLETED",
                    name,
                    None,
                    "the reassignment ended",
                ));
            }
        }
        self.reassignments = Some(now);
    }
}

/// Also brings `before` up to date. Only what has changed is copied, since a cluster may have many partitions.
fn compare_topic(before: &mut Topic, topic: &Topic, events: &mut Vec<ClusterEvent>) {
    if let Some(config) = topic.config.known()
        && before.config != topic.config
    {
        if before
            .config
            .known()
            .is_some_and(|previous| previous.overrides != config.overrides)
        {
            let overrides: Vec<String> = config
                .overrides
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            let message = format!(
                "the overrides of topic {} are now [{}]",
                topic.name,
                overrides.join(", ")
            );
            events.push(event("CONFIG_CHANGED", None, message));
        }
        before.config = topic.config.clone();
    }

    for (previous, partition) in before.partitions.iter_mut().zip(&topic.partitions) {
        if previous.leader != partition.leader || previous.in_sync != partition.in_sync {
            compare_partition(&topic.name, previous, partition, events);
            *previous = partition.clone();
        }
    }
    if before.partitions.len() != topic.partitions.len() {
        before.partitions.clone_from(&topic.partitions);
    }
}

fn compare_partition(
    topic: &str,
    before: &Partition,
    now: &Partition,
    events: &mut Vec<ClusterEvent>,
) {
    let name = format!("{topic}/{}", now.index);
    if before.leader != now.leader {
        let previous = before
            .leader
            .map_or_else(|| "none".to_owned(), |node| format!("node {node}"));
        let mut change = match now.leader {
            Some(node) => {
                let message = format!(
                    "node {node} is leader in epoch {} (previously {previous})",
                    now.leader_epoch
                );
                group_event("LEADER_CHANGED", &name, now.leader, &message)
            }
            None => group_event(
                "LEADER_LOST",
                &name,
                before.leader,
                &format!("no leader (previously {previous})"),
            ),
        };
        change.term = u64::try_from(now.leader_epoch).ok();
        events.push(change);
    }

    for node in &now.replicas {
        let was_in_sync = before.in_sync.contains(node);
        let is_in_sync = now.in_sync.contains(node);
        if was_in_sync && !is_in_sync {
            events.push(group_event(
                "ISR_SHRUNK",
                &name,
                Some(*node),
                &format!("node {node} left the ISR"),
            ));
        } else if is_in_sync && !was_in_sync {
            events.push(group_event(
                "ISR_EXPANDED",
                &name,
                Some(*node),
                &format!("node {node} joined the ISR"),
            ));
        }
    }
}

fn event(kind: &str, node_id: Option<NodeId>, message: String) -> ClusterEvent {
    ClusterEvent {
        kind: kind.to_owned(),
        message,
        node_id,
        ..ClusterEvent::default()
    }
}

fn group_event(kind: &str, group: &str, node_id: Option<NodeId>, message: &str) -> ClusterEvent {
    ClusterEvent {
        group: Some(group.to_owned()),
        ..event(kind, node_id, format!("{group}: {message}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Node, Reading, TopicConfig};

    #[test]
    fn events_are_the_differences_between_polls() {
        let partition = Partition {
            leader: Some(1),
            replicas: vec![1, 2],
            in_sync: vec![1, 2],
            ..Partition::default()
        };
        let mut cluster = Cluster {
            nodes: vec![Node {
                id: 1,
                ..Node::default()
            }],
            topics: vec![Topic {
                partitions: vec![partition],
                ..Topic::default()
            }],
            loaded_at_ms: [(Part::Nodes, 1), (Part::Topics, 1)].into(),
            ..Cluster::default()
        };
        let mut baseline = Baseline::default();
        let mut kinds = |cluster: &Cluster| {
            Vec::from_iter(
                baseline
                    .advance(cluster)
                    .into_iter()
                    .map(|event| event.kind),
            )
        };
        assert!(kinds(&cluster).is_empty(), "the first poll has no events");

        cluster.nodes[0].state = NodeState::Down;
        cluster.topics[0].partitions[0].leader = Some(2);
        cluster.topics[0].partitions[0].in_sync = vec![2];
        assert_eq!(
            kinds(&cluster),
            ["NODE_UNREACHABLE", "LEADER_CHANGED", "ISR_SHRUNK"]
        );

        let overrides = [("retention.ms".to_owned(), "1".to_owned())].into();
        cluster.topics[0].config = Reading::Measured(TopicConfig {
            overrides,
            ..TopicConfig::default()
        });
        assert!(
            kinds(&cluster).is_empty(),
            "settings that become known have not changed"
        );
        cluster.topics[0].config = Reading::Measured(TopicConfig::default());
        assert_eq!(kinds(&cluster), ["CONFIG_CHANGED"]);

        cluster.topics[0].id = "another".to_owned();
        assert_eq!(kinds(&cluster), ["TOPIC_DELETED", "TOPIC_CREATED"]);
    }
}
