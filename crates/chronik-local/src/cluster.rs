//! The nodes of a cluster, each a process with its own data directory.

use std::time::Duration;

use crate::error::LocalError;
use crate::node::Node;
use crate::probe::{self, Metadata};
use crate::wait;

/// Allows for a cold start of JVMs on a busy two-core machine; Chronik needs seconds.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// A Chronik or Kafka cluster. Its nodes are numbered from 1; dropping it kills them all and keeps their data.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
}

/// Wraps a running node as a single-node cluster.
impl From<Node> for Cluster {
    fn from(node: Node) -> Self {
        Self { nodes: vec![node] }
    }
}

impl Cluster {
    /// Node 1 comes first. None of the nodes is running yet.
    pub(crate) fn new(nodes: Vec<Node>) -> Self {
        Self { nodes }
    }

    /// Returns the ids of all nodes.
    pub fn ids(&self) -> Vec<usize> {
        (1..=self.nodes.len()).collect()
    }

    pub fn node(&self, id: usize) -> &Node {
        &self.nodes[id - 1]
    }

    pub fn node_mut(&mut self, id: usize) -> &mut Node {
        &mut self.nodes[id - 1]
    }

    /// Returns the `bootstrap.servers` value: every node, running or not.
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<String> = self.nodes.iter().map(Node::bootstrap).collect();
        addresses.join(",")
    }

    /// Starts nodes in this order, as fast as processes can be spawned, without waiting for them.
    pub fn spawn(&mut self, ids: &[usize]) -> Result<(), LocalError> {
        ids.iter().try_for_each(|id| self.node_mut(*id).spawn())
    }

    /// Waits until every one of these nodes responds to Kafka requests, ready or not.
    pub fn await_listening(&mut self, ids: &[usize]) -> Result<(), LocalError> {
        ids.iter()
            .try_for_each(|id| self.node_mut(*id).await_listening())
    }

    /// Waits until all of these nodes report ready.
    pub fn await_ready(&mut self, ids: &[usize]) -> Result<(), LocalError> {
        ids.iter()
            .try_for_each(|id| self.node_mut(*id).await_ready())
    }

    /// Starts all nodes at once and waits until all are ready.
    pub fn start(&mut self) -> Result<(), LocalError> {
        let ids = self.ids();
        self.spawn(&ids)?;
        self.await_ready(&ids)
    }

    /// The cluster as a running node sees it.
    pub fn metadata(&self, id: usize, topics: Option<&[&str]>) -> Option<Metadata> {
        probe::metadata(self.node(id).kafka_endpoint(), topics).ok()
    }

    /// Waits until a node's metadata satisfies a condition, and returns it.
    pub fn await_metadata(
        &self,
        id: usize,
        condition: &'static str,
        is_met: impl Fn(&Metadata) -> bool,
    ) -> Result<Metadata, LocalError> {
        let found = wait::until(condition, READY_TIMEOUT, || {
            self.metadata(id, None).filter(&is_met)
        });
        Ok(found?)
    }

    /// Waits until a node reports one of `candidates` as the leader of a partition.
    pub fn await_leader(
        &self,
        observer: usize,
        topic: &str,
        partition: usize,
        candidates: &[usize],
    ) -> Result<usize, LocalError> {
        let leader = |metadata: &Metadata| {
            let leader = metadata.partitions(topic).get(partition)?.leader?;
            let leader = usize::try_from(leader).ok()?;
            candidates.contains(&leader).then_some(leader)
        };
        let found = wait::until("a leader of the partition", READY_TIMEOUT, || {
            leader(&self.metadata(observer, Some(&[topic]))?)
        });
        Ok(found?)
    }

    /// Waits until the nodes report the preferred leader for every partition, so that no leadership transfer follows
    /// later.
    pub fn await_preferred_leaders(
        &self,
        observer: &[usize],
        topic: &str,
    ) -> Result<(), LocalError> {
        let is_settled = |metadata: Metadata| {
            let partitions = metadata.partitions(topic);
            let mut known = partitions.iter();
            !partitions.is_empty()
                && known.all(|partition| {
                    partition.leader.is_some()
                        && partition.leader == partition.replicas.first().copied()
                })
        };

        wait::until("preferred leaders", READY_TIMEOUT, || {
            let mut views = observer.iter().map(|id| self.metadata(*id, Some(&[topic])));
            views.all(|view| view.is_some_and(is_settled)).then_some(())
        })?;
        Ok(())
    }

    /// Sends SIGTERM to all running nodes at once and waits for each to shut down gracefully.
    pub fn stop(&mut self) -> Result<(), LocalError> {
        self.nodes.iter().try_for_each(Node::request_stop)?;
        self.nodes
            .iter_mut()
            .try_for_each(|node| node.await_stopped().map(drop))
    }

    /// Returns the error and panic lines of all nodes that do not match `expected`.
    pub fn unexpected_errors(&self, expected: &[&str]) -> Result<Vec<String>, LocalError> {
        let mut errors = Vec::new();
        for (position, node) in self.nodes.iter().enumerate() {
            if !node.log().exists() {
                // It never ran.
                continue;
            }
            let lines = node.unexpected_errors(expected)?.into_iter();
            errors.extend(lines.map(|line| format!("node {}: {line}", position + 1)));
        }
        Ok(errors)
    }
}
