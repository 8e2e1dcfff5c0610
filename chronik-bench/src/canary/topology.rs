//! The nodes and the leaders of the canary's partitions, merged from the Metadata of all nodes.
//!
//! No single response can be trusted: a Kafka broker that is cut off from its peers keeps describing the cluster as it
//! last saw it. So the majority decides about nodes and the topic's id, and the highest leader epoch about a leader.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use chronik_client::Partition;

use super::link::ProbeError;

/// Group names with consecutive numbers hash to consecutive partitions of the offsets topic, so with twice as many
/// groups as nodes, nearly every node coordinates one.
pub(super) const GROUPS_PER_PARTITION: i32 = 2;
/// The limit of nodes and of partitions. It bounds threads and memory, whatever a broker claims.
pub(super) const MAX_NODES: usize = 256;
/// Metadata does not tell a dead node from a removed one, except by the replicas that it still holds. A missing node
/// that never had one of ours counts as dead for this long.
const FORGET_AFTER: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProbeId {
    Setup,
    Node(i32),
    Partition(i32),
    Group(i32),
}

/// One node's response to Metadata.
#[derive(Clone, Debug)]
pub(super) struct NodeView {
    pub(super) addresses: BTreeMap<i32, String>,
    pub(super) racks: BTreeMap<i32, String>,
    pub(super) controller: Option<i32>,
    /// `None` if the topic does not exist.
    pub(super) topic_id: Option<u128>,
    pub(super) partitions: Vec<Partition>,
}

#[derive(Default)]
pub(crate) struct Topology {
    /// The latest view of each node that responds.
    views: BTreeMap<i32, NodeView>,
    nodes: BTreeMap<i32, Node>,
    topic_id: Option<u128>,
    partitions: BTreeMap<i32, Partition>,
    /// By partition: the offset after the newest record that was read back.
    positions: BTreeMap<i32, i64>,
}

struct Node {
    /// The last address that was advertised. A node that is only known from a replica list has none.
    address: Option<String>,
    last_named: Instant,
    has_held_replica: bool,
}

impl fmt::Display for ProbeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Setup => f.write_str("the setup"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::Partition(index) => write!(f, "partition {index}"),
            Self::Group(number) => write!(f, "group {number}"),
        }
    }
}

impl Topology {
    /// Takes the nodes from the response of a bootstrap address. Their own responses supply the rest.
    pub(super) fn add_bootstrap_view(&mut self, view: NodeView, now: Instant) {
        for (id, address) in view.addresses {
            if let Some(node) = self.refresh_node(id, now) {
                node.address = Some(address);
            }
        }
    }

    pub(super) fn set_view(&mut self, node: i32, view: NodeView, now: Instant) {
        // The node may have been forgotten while its response was under way.
        if !self.nodes.contains_key(&node) {
            return;
        }
        self.views.insert(node, view);
        self.merge_partitions();
        self.merge_nodes(node, now);
    }

    pub(super) fn remove_view(&mut self, node: i32) {
        self.views.remove(&node);
    }

    /// Fails for a node that the rest of the cluster has given up, even if it responds to clients.
    pub(super) fn check_membership(&self, node: i32) -> Result<(), ProbeError> {
        if !self.is_listed_by_peers(node) {
            return Err(ProbeError::NotListed);
        }

        let mut held = self
            .partitions
            .values()
            .filter(|partition| partition.leader.is_some() && partition.replicas.contains(&node))
            .peekable();
        if held.peek().is_some() && !held.any(|partition| partition.in_sync.contains(&node)) {
            return Err(ProbeError::OutOfSync);
        }
        Ok(())
    }

    pub(super) fn probes(&self) -> Vec<ProbeId> {
        let mut probes = vec![ProbeId::Setup];
        probes.extend(self.nodes.keys().copied().map(ProbeId::Node));
        for index in self.partitions.keys() {
            probes.push(ProbeId::Partition(*index));
            let first = index * GROUPS_PER_PARTITION;
            probes.extend((first..first + GROUPS_PER_PARTITION).map(ProbeId::Group));
        }
        probes
    }

    pub(super) fn node_ids(&self) -> Vec<i32> {
        self.nodes.keys().copied().collect()
    }

    pub(super) fn address(&self, node: i32) -> Option<String> {
        self.nodes.get(&node)?.address.clone()
    }

    /// Returns the nodes that respond and that their peers list.
    pub(super) fn live_nodes(&self) -> Vec<i32> {
        self.views
            .keys()
            .copied()
            .filter(|node| self.is_listed_by_peers(*node))
            .collect()
    }

    /// Chooses at random, so that a retry does not depend on the same node.
    pub(super) fn choose_live_address(&self) -> Result<String, ProbeError> {
        let node = fastrand::choice(self.live_nodes()).ok_or(ProbeError::NoNode)?;
        self.address(node).ok_or(ProbeError::NoNode)
    }

    pub(super) fn topic_id(&self) -> Option<u128> {
        self.topic_id
    }

    pub(super) fn partitions(&self) -> &BTreeMap<i32, Partition> {
        &self.partitions
    }

    /// Returns the number of the canary's partitions that each node leads.
    pub(crate) fn count_led_partitions(&self) -> BTreeMap<i32, usize> {
        let mut counts: BTreeMap<i32, usize> = self.nodes.keys().map(|node| (*node, 0)).collect();
        for leader in self
            .partitions
            .values()
            .filter_map(|partition| partition.leader)
        {
            *counts.entry(leader).or_default() += 1;
        }
        counts
    }

    pub(super) fn position(&self, partition: i32) -> Option<i64> {
        self.positions.get(&partition).copied()
    }

    pub(super) fn set_position(&mut self, partition: i32, offset: i64) {
        self.positions.insert(partition, offset);
    }

    /// Whether at least half of the other responding nodes list this one.
    fn is_listed_by_peers(&self, node: i32) -> bool {
        let peers = self.views.iter().filter(|(id, _)| **id != node);
        let listing = peers
            .clone()
            .filter(|(_, view)| view.addresses.contains_key(&node));
        2 * listing.count() >= peers.count()
    }

    fn merge_partitions(&mut self) {
        let topic_id = find_most_common(self.views.values().map(|view| view.topic_id)).flatten();
        if topic_id != self.topic_id {
            self.topic_id = topic_id;
            self.positions.clear();
        }

        // The ISR and the replicas may change within a leader epoch, so the views of live nodes come last and prevail.
        let mut views: Vec<_> = self
            .views
            .iter()
            .filter(|(_, view)| view.topic_id == topic_id)
            .collect();
        views.sort_by_cached_key(|(node, _)| self.is_listed_by_peers(**node));

        let mut newest: BTreeMap<i32, &Partition> = BTreeMap::new();
        for partition in views.iter().flat_map(|(_, view)| &view.partitions) {
            let known = newest.entry(partition.index).or_insert(partition);
            if partition.leader_epoch >= known.leader_epoch {
                *known = partition;
            }
        }
        self.partitions = newest
            .range(0..MAX_NODES as i32)
            .map(|(index, partition)| (*index, Partition::clone(partition)))
            .collect();
    }

    /// Updates the nodes after `reporter` has responded.
    fn merge_nodes(&mut self, reporter: i32, now: Instant) {
        if !self.is_listed_by_peers(reporter) {
            return;
        }
        for (id, address) in self.views[&reporter].addresses.clone() {
            if self.is_listed_by_peers(id)
                && let Some(node) = self.refresh_node(id, now)
            {
                node.address = Some(address);
            }
        }

        let replicas: Vec<i32> = self
            .partitions
            .values()
            .flat_map(|partition| &partition.replicas)
            .copied()
            .collect();
        for id in &replicas {
            if let Some(node) = self.refresh_node(*id, now) {
                node.has_held_replica = true;
            }
        }

        for id in self.node_ids() {
            let node = &self.nodes[&id];
            let is_drained =
                node.has_held_replica && self.topic_id.is_some() && !replicas.contains(&id);
            let is_long_gone = now.duration_since(node.last_named) > FORGET_AFTER;
            if (is_drained || is_long_gone) && !self.is_listed_by_peers(id) {
                self.nodes.remove(&id);
                self.views.remove(&id);
            }
        }
    }

    /// Notes that the cluster has named a node, and returns it unless there are too many.
    fn refresh_node(&mut self, id: i32, now: Instant) -> Option<&mut Node> {
        if self.nodes.len() >= MAX_NODES && !self.nodes.contains_key(&id) {
            return None;
        }
        let node = self.nodes.entry(id).or_insert(Node {
            address: None,
            last_named: now,
            has_held_replica: false,
        });
        node.last_named = now;
        Some(node)
    }
}

fn find_most_common<T: Ord>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    let (value, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A view of one partition that the last of the listed nodes leads.
    fn view(listed: &[i32], replicas: &[i32], leader_epoch: i32) -> NodeView {
        NodeView {
            addresses: listed
                .iter()
                .map(|id| (*id, format!("node-{id}:9092")))
                .collect(),
            racks: BTreeMap::new(),
            controller: None,
            topic_id: Some(7),
            partitions: vec![Partition {
                index: 0,
                error: 0,
                leader: listed.last().copied(),
                leader_epoch,
                replicas: replicas.to_vec(),
                in_sync: listed.to_vec(),
            }],
        }
    }

    /// Every node that the view lists responds with it.
    fn agree(topology: &mut Topology, view: &NodeView, now: Instant) {
        topology.add_bootstrap_view(view.clone(), now);
        for node in view.addresses.keys() {
            topology.set_view(*node, view.clone(), now);
        }
    }

    #[test]
    fn a_cut_off_node_is_named_and_its_old_view_is_ignored() {
        let now = Instant::now();
        let mut topology = Topology::default();
        let old = view(&[1, 2, 3], &[1, 2, 3], 1);
        agree(&mut topology, &old, now);
        agree(&mut topology, &view(&[1, 2], &[1, 2, 3], 2), now);
        topology.set_view(3, old, now);

        assert_eq!(topology.partitions()[&0].leader, Some(2));
        assert!(matches!(
            topology.check_membership(3),
            Err(ProbeError::NotListed)
        ));
        assert!(topology.check_membership(1).is_ok());
        assert_eq!(topology.live_nodes(), [1, 2]);
    }

    #[test]
    fn a_listed_node_that_is_in_no_isr_is_named() {
        let mut topology = Topology::default();
        let mut lagging = view(&[1, 2, 3], &[1, 2, 3], 1);
        lagging.partitions[0].in_sync = vec![2, 3];
        agree(&mut topology, &lagging, Instant::now());
        assert!(matches!(
            topology.check_membership(1),
            Err(ProbeError::OutOfSync)
        ));
    }

    #[test]
    fn a_missing_node_is_kept_until_its_replicas_have_moved() {
        let now = Instant::now();
        let mut topology = Topology::default();
        agree(&mut topology, &view(&[1, 2], &[1, 2, 3], 1), now);
        let later = now + 2 * FORGET_AFTER;
        agree(&mut topology, &view(&[1, 2], &[1, 2, 3], 1), later);
        assert_eq!(topology.node_ids(), [1, 2, 3]);

        agree(&mut topology, &view(&[1, 2], &[1, 2], 1), later);
        assert_eq!(topology.node_ids(), [1, 2]);
    }

    #[test]
    fn a_missing_node_that_never_had_a_replica_is_kept_for_a_while() {
        let now = Instant::now();
        let mut topology = Topology::default();
        agree(&mut topology, &view(&[3, 1, 2], &[1, 2], 1), now);
        agree(&mut topology, &view(&[1, 2], &[1, 2], 1), now);
        assert_eq!(topology.node_ids(), [1, 2, 3]);

        agree(
            &mut topology,
            &view(&[1, 2], &[1, 2], 1),
            now + 2 * FORGET_AFTER,
        );
        assert_eq!(topology.node_ids(), [1, 2]);
    }

    #[test]
    fn a_broker_cannot_cause_unlimited_probes() {
        let mut topology = Topology::default();
        let many: Vec<i32> = (0..10_000).collect();
        let mut hostile = view(&many, &many, 1);
        hostile.partitions[0].index = i32::MAX;
        topology.add_bootstrap_view(hostile.clone(), Instant::now());
        topology.set_view(0, hostile, Instant::now());
        assert_eq!(topology.probes().len(), 1 + MAX_NODES);
    }
}
