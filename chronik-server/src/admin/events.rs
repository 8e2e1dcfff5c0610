//! Cluster events: two successive observations of the cluster are compared, and every difference is one event.
//!
//! The newest events are retained, so that a client that connects late or was disconnected can catch up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_admin::EVENT_KINDS;
use chronik_admin::v1::{ClusterEvent, EventsRequest};
use chronik_core::catalog::{Catalog, Topic};
use chronik_core::ids::{GroupUid, NodeId};
use futures_util::Stream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::names::{self, plural, replica_list};
use crate::broker::{Broker, Leader, View};
use crate::clock;
use crate::limits;
use crate::shard::event::NodeLiveness;

/// The newest events, and a notification channel for subscribers that wait for more.
#[derive(Clone, Debug, Default)]
pub(super) struct EventLog {
    ring: Arc<Mutex<Ring>>,
    appended: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Ring {
    /// Sequence number of the oldest retained event.
    first: u64,
    events: VecDeque<ClusterEvent>,
    last: Option<Observation>,
    groups: Groups,
}

/// The cluster at one moment, as this node knows it.
#[derive(Clone, Debug, Default)]
struct Observation {
    catalog: Catalog,
    peers: PeerState,
}

/// The Raft groups as last observed.
#[derive(Debug, Default)]
struct Groups {
    states: BTreeMap<GroupUid, LeaderAndLag>,
    /// The topic and the number of each partition.
    partitions: BTreeMap<GroupUid, (Arc<Topic>, usize)>,
}

/// This node's observations of the other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PeerState {
    unreachable: BTreeSet<NodeId>,
    /// Nodes whose circuit breakers are open.
    breaker_open: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LeaderAndLag {
    leader: Leader,
    lagging: Vec<NodeId>,
}

impl EventLog {
    /// Compares the current state with the previous one; without new liveness data, that of the last poll is reused.
    pub(super) fn observe(&self, broker: &Broker, peers: Option<PeerState>) {
        let mut ring = self.ring();
        let known = || ring.last.as_ref().map(|last| last.peers.clone());
        let peers = peers.or_else(known).unwrap_or_default();

        // Read the view under the lock: of two concurrent polls, the one that compares later must also observe later.
        let view = broker.view();
        let after = Observation {
            catalog: view.catalog.clone(),
            peers,
        };
        let before = ring.last.replace(after.clone());
        let mut changed = view.tracker.take_changed();
        let known = before.as_ref().map(|before| &before.catalog);
        ring.groups
            .follow_catalog(known, &view.catalog, &mut changed);

        let of_groups = ring.groups.update(&view, changed);
        // Learning of the cluster, for the first time or after a restart, produces no events.
        let Some(before) =
            before.filter(|earlier| earlier.catalog.cluster_id == after.catalog.cluster_id)
        else {
            return;
        };

        let mut events = diff(&before, &after);
        events.extend(of_groups);
        if events.is_empty() {
            return;
        }

        let now = clock::wall_ms().unsigned_abs();
        // Keep event timestamps increasing even if the clock is set back.
        let at_ms = ring
            .events
            .back()
            .map_or(now, |last| now.max(last.at_ms + 1));
        for event in &mut events {
            event.at_ms = at_ms;
        }

        let next = ring.push(events);
        drop(ring);
        self.appended.send_replace(next);
    }

    /// Streams the requested retained events, then new ones.
    pub(super) fn subscribe(
        &self,
        request: &EventsRequest,
    ) -> impl Stream<Item = ClusterEvent> + Send + use<> {
        let now = clock::wall_ms().unsigned_abs();
        let ring = self.ring();
        let next = match (request.within_ms, request.after_ms) {
            (0, 0) => ring.end(),
            (0, after) => ring.first_after(after),
            (within, after) => ring.first_after(after.max(now.saturating_sub(within))),
        };
        drop(ring);

        let until = Instant::now() + limits::EVENTS_STREAM_LIFETIME;
        let state = (self.ring.clone(), self.appended.subscribe(), next);
        futures_util::stream::unfold(state, move |(ring, mut appended, next)| async move {
            loop {
                appended.mark_unchanged();
                let found = lock(&ring).get(next);
                if let Some((number, event)) = found {
                    return Some((event, (ring, appended, number + 1)));
                }
                timeout_at(until, appended.changed()).await.ok()?.ok()?;
            }
        })
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        lock(&self.ring)
    }
}

fn lock(ring: &Mutex<Ring>) -> MutexGuard<'_, Ring> {
    ring.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Ring {
    fn push(&mut self, events: Vec<ClusterEvent>) -> u64 {
        self.events.extend(events);
        let surplus = self.events.len().saturating_sub(limits::EVENTS);
        self.events.drain(..surplus);
        self.first += surplus as u64;
        self.end()
    }

    /// Sequence number of the next event.
    fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    fn first_after(&self, at_ms: u64) -> u64 {
        let older = self.events.partition_point(|event| event.at_ms <= at_ms);
        self.first + older as u64
    }

    /// Returns the event with this sequence number, or the oldest retained one.
    fn get(&self, number: u64) -> Option<(u64, ClusterEvent)> {
        let number = number.max(self.first);
        let index = usize::try_from(number - self.first).ok()?;
        self.events.get(index).map(|event| (number, event.clone()))
    }
}

impl Groups {
    /// Adds the partitions of new and altered topics to `changed`, and forgets those of deleted topics.
    fn follow_catalog(
        &mut self,
        before: Option<&Catalog>,
        after: &Catalog,
        changed: &mut BTreeSet<GroupUid>,
    ) {
        if before.is_some_and(|before| before.version == after.version) {
            return;
        }

        changed.insert(GroupUid::META);
        for topic in before.into_iter().flat_map(|before| before.topics.values()) {
            if after.topic_by_id(topic.id).is_none() {
                for partition in &topic.partitions {
                    self.partitions.remove(&partition.group);
                    self.states.remove(&partition.group);
                }
            }
        }

        for topic in after.topics.values() {
            let known = before.and_then(|before| before.topic_by_id(topic.id));
            if known.is_none_or(|known| !Arc::ptr_eq(known, topic)) {
                for (number, partition) in topic.partitions.iter().enumerate() {
                    self.partitions
                        .insert(partition.group, (topic.clone(), number));
                    changed.insert(partition.group);
                }
            }
        }
    }

    /// Returns the events of the groups that were known before.
    fn update(&mut self, view: &View, changed: BTreeSet<GroupUid>) -> Vec<ClusterEvent> {
        let mut events = Vec::new();
        for group in changed {
            let partition = self.partitions.get(&group);
            if partition.is_none() && group != GroupUid::META {
                continue;
            }

            let replicas = partition
                .iter()
                .flat_map(|(topic, number)| &topic.partitions[*number].replicas);
            let lagging = replicas
                .copied()
                .filter(|node| !view.is_in_sync(group, *node));
            let state = LeaderAndLag {
                leader: view.leader(group),
                lagging: lagging.collect(),
            };

            if let Some(known) = self.states.get(&group).filter(|known| **known != state) {
                let name = match partition {
                    Some((topic, number)) => format!("{}/{number}", topic.name),
                    None => names::META.to_owned(),
                };
                events.extend(group_events(&name, known, &state));
            }

            self.states.insert(group, state);
        }

        events
    }
}

impl PeerState {
    pub(super) fn new(liveness: &[NodeLiveness], breaker_open: Vec<NodeId>) -> PeerState {
        let unreachable = liveness.iter().filter(|peer| !peer.is_alive);
        PeerState {
            unreachable: unreachable.map(|peer| peer.node).collect(),
            breaker_open: breaker_open.into_iter().collect(),
        }
    }
}

fn diff(before: &Observation, after: &Observation) -> Vec<ClusterEvent> {
    let mut events = node_events(before, after);
    if before.catalog.version != after.catalog.version {
        events.extend(catalog_events(&before.catalog, &after.catalog));
    }
    events
}

fn node_events(before: &Observation, after: &Observation) -> Vec<ClusterEvent> {
    let event = |kind: &str, node: &NodeId, what: &str| ClusterEvent {
        node_id: Some(node.0),
        ..event(kind, format!("node {node} {what}"))
    };
    let old = &before.catalog.nodes;
    let new = &after.catalog.nodes;
    let joined = new.keys().filter(|node| !old.contains_key(*node));
    let left = old.keys().filter(|node| !new.contains_key(*node));
    let unreachable = after
        .peers
        .unreachable
        .difference(&before.peers.unreachable);
    let back = before
        .peers
        .unreachable
        .difference(&after.peers.unreachable);
    let was = &before.catalog.drained;
    let is = &after.catalog.drained;
    let drained = is.iter().filter(|node| !was.contains(*node));
    let undrained = was.iter().filter(|node| !is.contains(*node));
    let drained =
        drained.map(|node| event("NODE_DRAINED", node, "is drained and gets no new replicas"));
    let undrained = undrained
        .filter(|node| new.contains_key(*node))
        .map(|node| event("NODE_UNDRAINED", node, "is no longer drained"));
    let joined = joined.map(|node| event("NODE_JOINED", node, "joined the cluster"));
    let left = left.map(|node| event("NODE_LEFT", node, "left the cluster"));
    let unreachable = unreachable.map(|node| event("NODE_UNREACHABLE", node, "is unreachable"));
    let back = back.map(|node| event("NODE_REACHABLE", node, "is reachable again"));
    let opened = after
        .peers
        .breaker_open
        .difference(&before.peers.breaker_open);
    let closed = before
        .peers
        .breaker_open
        .difference(&after.peers.breaker_open);
    let opened = opened.map(|node| {
        event(
            "BREAKER_OPENED",
            node,
            "is failing; its circuit breaker opened",
        )
    });

    let closed = closed.map(|node| {
        event(
            "BREAKER_CLOSED",
            node,
            "has recovered; its circuit breaker closed",
        )
    });

    let mut maintenance = Vec::new();
    for node in new.keys() {
        let was_marked = before.catalog.is_in_maintenance(*node);
        let is_marked = after.catalog.is_in_maintenance(*node);
        if is_marked && !was_marked {
            maintenance.push(event(
                "MAINTENANCE_STARTED",
                node,
                "is in maintenance and hands off its leaders",
            ));
        } else if was_marked && !is_marked {
            maintenance.push(event(
                "MAINTENANCE_ENDED",
                node,
                "is no longer in maintenance",
            ));
        }
    }

    let members = joined
        .chain(left)
        .chain(drained)
        .chain(undrained)
        .chain(maintenance);
    let peers = unreachable.chain(back).chain(opened).chain(closed);
    members.chain(peers).collect()
}

fn catalog_events(before: &Catalog, after: &Catalog) -> Vec<ClusterEvent> {
    let mut events = reassignment_events(before, after);
    if before.topic_defaults != after.topic_defaults {
        let defaults = after.topic_defaults.iter();
        let defaults = Vec::from_iter(defaults.map(|(name, value)| format!("{name}={value}")));
        let message = format!("the defaults of topics are now [{}]", defaults.join(", "));
        events.push(event("CONFIG_CHANGED", message));
    }

    for topic in before.topics.values() {
        if after.topic_by_id(topic.id).is_none() {
            events.push(event(
                "TOPIC_DELETED",
                format!("topic {} was deleted", topic.name),
            ));
        }
    }

    for topic in after.topics.values() {
        let Some(known) = before.topic_by_id(topic.id) else {
            let count = plural(topic.partitions.len(), "partition");
            let message = format!("topic {} was created with {count}", topic.name);
            events.push(event("TOPIC_CREATED", message));
            continue;
        };
        if Arc::ptr_eq(known, topic) {
            continue;
        }

        if known.configs != topic.configs {
            events.push(event(
                "CONFIG_CHANGED",
                describe_config_change(known, topic),
            ));
        }

        let pairs = known.partitions.iter().zip(&topic.partitions);
        for (number, (old, new)) in pairs.enumerate() {
            let group = format!("{}/{number}", topic.name);
            let from = replica_list(new.rollback_replicas());
            let to = replica_list(&new.replicas);
            let (kind, message) =
                match (old.reassigned_at == new.reassigned_at, new.is_reassigning()) {
                    (false, _) => (
                        "REASSIGNMENT_STARTED",
                        format!("{group} is being reassigned from {from} to {to}"),
                    ),
                    (true, false) if old.is_reassigning() => (
                        "REASSIGNMENT_COMPLETED",
                        format!("{group} was reassigned to {to}"),
                    ),
                    _ => continue,
                };

            events.push(ClusterEvent {
                group: Some(group),
                ..event(kind, message)
            });
        }
    }

    events
}

fn describe_config_change(before: &Topic, after: &Topic) -> String {
    let names: BTreeSet<&Arc<str>> = before.configs.keys().chain(after.configs.keys()).collect();
    let changed = names.into_iter().filter_map(|name| {
        let old = before.configs.get(name);
        let new = after.configs.get(name);
        if old == new {
            return None;
        }

        Some(match new {
            Some(value) => format!("{name}={value}"),
            None => format!("{name} reset to its default"),
        })
    });
    let changed: Vec<String> = changed.collect();
    format!("topic {}: {}", after.name, changed.join(", "))
}

fn reassignment_events(before: &Catalog, after: &Catalog) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    if before.throttle != after.throttle {
        let limit = match after.throttle {
            Some(rate) => format!("{rate} bytes per second per node"),
            None => "unlimited".to_owned(),
        };
        events.push(event(
            "REASSIGNMENT_THROTTLED",
            format!("reassignment throttle: {limit}"),
        ));
    }

    let was = &before.paused;
    let is = &after.paused;
    for id in is.iter().filter(|id| !was.contains(*id)) {
        events.push(event(
            "REASSIGNMENT_PAUSED",
            format!("operation {id} was paused"),
        ));
    }

    let is_resumed = |id: &&u64| {
        let mut moving = after.reassigning();
        !is.contains(*id) && moving.any(|(_, _, partition)| partition.reassigned_at == **id)
    };
    for id in was.iter().filter(is_resumed) {
        events.push(event(
            "REASSIGNMENT_RESUMED",
            format!("operation {id} was resumed"),
        ));
    }

    events
}

fn group_events(name: &str, before: &LeaderAndLag, after: &LeaderAndLag) -> Vec<ClusterEvent> {
    let group_event = |kind: &str, node: Option<NodeId>, message: String| ClusterEvent {
        group: Some(name.to_owned()),
        node_id: node.map(|node| node.0),
        term: u64::try_from(after.leader.epoch).ok(),
        ..event(kind, message)
    };

    let mut events = Vec::new();
    let epoch = after.leader.epoch;
    match (before.leader.node, after.leader.node) {
        (old, Some(new)) if before.leader != after.leader => {
            let was = old.map_or_else(|| "none".to_owned(), |old| format!("node {old}"));
            let message =
                format!("{name}: node {new} is leader in term {epoch} (previously {was})");
            events.push(group_event("LEADER_CHANGED", Some(new), message));
        }
        (Some(old), None) => {
            let message = format!("{name}: no leader (previously node {old})");
            events.push(group_event("LEADER_LOST", Some(old), message));
        }
        _ => {}
    }

    let left = after
        .lagging
        .iter()
        .filter(|node| !before.lagging.contains(node));
    let rejoined = before
        .lagging
        .iter()
        .filter(|node| !after.lagging.contains(node));
    events.extend(left.map(|node| {
        let message = format!("{name}: node {node} left the ISR");
        group_event("ISR_SHRUNK", Some(*node), message)
    }));
    events.extend(rejoined.map(|node| {
        let message = format!("{name}: node {node} rejoined the ISR");
        group_event("ISR_EXPANDED", Some(*node), message)
    }));
    events
}

fn event(kind: &str, message: String) -> ClusterEvent {
    debug_assert!(EVENT_KINDS.contains(&kind), "unknown event kind {kind}");
    ClusterEvent {
        kind: kind.to_owned(),
        message,
        ..ClusterEvent::default()
    }
}

#[cfg(test)]
mod tests {
    use chronik_core::ids::TopicId;
    use futures_util::StreamExt;

    use super::*;

    fn state(node: Option<u64>, epoch: i32, lagging: &[u64]) -> LeaderAndLag {
        LeaderAndLag {
            leader: Leader {
                node: node.map(NodeId),
                epoch,
            },
            lagging: lagging.iter().copied().map(NodeId).collect(),
        }
    }

    fn kinds(before: &Observation, after: &Observation) -> Vec<String> {
        let events = diff(before, after).into_iter();
        events.map(|event| event.kind).collect()
    }

    #[test]
    fn every_difference_is_one_event() {
        let before = Observation::default();
        assert_eq!(kinds(&before, &before), Vec::<String>::new());
        let mut after = before.clone();
        after.peers.unreachable.insert(NodeId(1));
        after.peers.breaker_open.insert(NodeId(1));
        assert_eq!(
            kinds(&before, &after),
            ["NODE_UNREACHABLE", "BREAKER_OPENED"]
        );
        assert_eq!(kinds(&after, &before), ["NODE_REACHABLE", "BREAKER_CLOSED"]);

        let before = state(Some(1), 3, &[2]);
        let lost = group_events("meta", &before, &state(None, 4, &[3]));
        let lost = Vec::from_iter(lost.into_iter().map(|event| event.kind));
        assert_eq!(lost, ["LEADER_LOST", "ISR_SHRUNK", "ISR_EXPANDED"]);
        let again = group_events("meta", &before, &state(Some(1), 4, &[2]));
        assert_eq!(
            again[0].message,
            "meta: node 1 is leader in term 4 (previously node 1)"
        );
        assert_eq!((again[0].node_id, again[0].term), (Some(1), Some(4)));
    }

    #[test]
    fn changed_settings_are_named() {
        let topic = |configs: &[(&str, &str)]| Topic {
            id: TopicId([7; 16]),
            name: "orders".into(),
            internal: false,
            partitions: Vec::new(),
            defaults: Default::default(),
            owners: Default::default(),
            restore: None,
            was_ever_compacted: false,
            configs: configs
                .iter()
                .map(|(name, value)| (Arc::from(*name), Arc::from(*value)))
                .collect(),
        };
        let before = topic(&[("retention.ms", "1000"), ("cleanup.policy", "delete")]);
        let after = topic(&[("cleanup.policy", "compact")]);
        let expected = "topic orders: cleanup.policy=compact, retention.ms reset to its default";
        assert_eq!(describe_config_change(&before, &after), expected);
    }

    #[test]
    fn only_unfinished_operations_are_reported_as_resumed() {
        let before = Observation::default();
        let mut after = before.clone();
        after.catalog.version += 1;
        after.catalog.throttle = Some(1 << 20);
        after.catalog.paused.insert(7);
        assert_eq!(
            kinds(&before, &after),
            ["REASSIGNMENT_THROTTLED", "REASSIGNMENT_PAUSED"]
        );

        // The operation has no reassignments left to resume.
        assert_eq!(kinds(&after, &before), ["REASSIGNMENT_THROTTLED"]);
    }

    #[tokio::test]
    async fn a_late_subscriber_gets_retained_events_and_then_new_ones() {
        let events = EventLog::default();
        let event_at = |at_ms| ClusterEvent {
            at_ms,
            ..event("LEADER_LOST", String::new())
        };
        let next = events.ring().push(vec![event_at(10), event_at(20)]);
        events.appended.send_replace(next);

        let request = EventsRequest {
            within_ms: 0,
            after_ms: 10,
        };
        let mut stream = Box::pin(events.subscribe(&request));
        assert_eq!(stream.next().await.unwrap().at_ms, 20);

        let more = async {
            let next = events.ring().push(vec![event_at(30)]);
            events.appended.send_replace(next);
        };
        let (event, ()) = tokio::join!(stream.next(), more);
        assert_eq!(event.unwrap().at_ms, 30);
    }

    #[test]
    fn the_oldest_events_are_evicted() {
        let mut ring = Ring::default();
        let many = (0..limits::EVENTS as u64 + 3).map(|at_ms| ClusterEvent {
            at_ms,
            ..ClusterEvent::default()
        });
        let next = ring.push(many.collect());
        assert_eq!((ring.first, next), (3, limits::EVENTS as u64 + 3));
        assert_eq!(ring.get(0).unwrap().1.at_ms, 3);
        assert_eq!(ring.first_after(4), 5);
    }
}
