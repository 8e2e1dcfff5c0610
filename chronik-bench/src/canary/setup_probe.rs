//! Finds the cluster, creates the canary's topic, and adds a partition when the cluster grows.
//!
//! It never moves a replica or a leader, and deletes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use chronik_client::{Metadata, first_entry, metadata_request, millis, requests, topic_name};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::{BrokerId, CreatePartitionsRequest};

use super::link::{Link, ProbeError};
use super::metrics::{Labels, Operation};
use super::probe::{Attempt, Outcome, Probe, log};
use super::shared::Shared;
use super::topology::{MAX_NODES, NodeView};

const REPLICATION_FACTOR: usize = 3;
const HOUR_MS: &str = "3600000";
const OFFSETS_TOPIC: &str = "__consumer_offsets";

pub(super) struct SetupProbe<'a> {
    shared: &'a Shared,
    link: Link<'a>,
    /// The index of the bootstrap address to try next.
    next_bootstrap: usize,
    /// A bootstrap address has responded in this attempt. The next one might hang, so the attempt only waits for the nodes.
    has_discovered: bool,
}

impl<'a> SetupProbe<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            link: Link::new(shared),
            next_bootstrap: 0,
            has_discovered: false,
        }
    }

    fn maintain_topic(&mut self, attempt: Attempt) -> Result<(), ProbeError> {
        let live_nodes = self.shared.topology().live_nodes();
        if live_nodes.is_empty() {
            if !self.has_discovered {
                self.discover_nodes(attempt)?;
                self.has_discovered = true;
            }
            return Err(ProbeError::NoNode);
        }
        // Only the count matters. A node without a replica may be on its way out, and a new partition would keep it in.
        if self.shared.topology().partitions().len() >= live_nodes.len() {
            return Ok(());
        }

        let address = self.shared.topology().choose_live_address()?;
        let view = self.link.fetch_view(&address, attempt)?;
        let controller = view
            .controller
            .and_then(|node| view.addresses.get(&node))
            .unwrap_or(&address);
        if view.topic_id.is_none() {
            self.create_topic(controller, &view, attempt)
        } else {
            self.add_partitions(controller, &view, &live_nodes, attempt)
        }
    }

    fn discover_nodes(&mut self, attempt: Attempt) -> Result<(), ProbeError> {
        let addresses = &self.shared.settings().bootstrap;
        let address = &addresses[self.next_bootstrap];
        self.next_bootstrap = (self.next_bootstrap + 1) % addresses.len();

        let view = self.link.fetch_view(address, attempt)?;
        self.shared
            .topology()
            .add_bootstrap_view(view, Instant::now());
        Ok(())
    }

    fn create_topic(
        &mut self,
        controller: &str,
        view: &NodeView,
        attempt: Attempt,
    ) -> Result<(), ProbeError> {
        let nodes = self.list_members(controller, attempt)?;
        let assignments = (0..).zip(&nodes).map(|(index, leader)| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(place_replicas(
                    *leader,
                    &nodes,
                    &view.racks,
                    REPLICATION_FACTOR,
                ))
        });
        let min_in_sync = if nodes.len() >= REPLICATION_FACTOR {
            "2"
        } else {
            "1"
        };
        let configs = [
            ("cleanup.policy", "delete"),
            ("min.insync.replicas", min_in_sync),
            ("retention.ms", HOUR_MS),
            ("segment.ms", HOUR_MS),
            // Retention must not depend on the clock of the canary's host.
            ("message.timestamp.type", "LogAppendTime"),
        ];

        let name = &self.shared.settings().topic;
        let topic =
            requests::new_topic(name, -1, -1, &configs).with_assignments(assignments.collect());
        let request = requests::create_topics([topic], attempt.remaining());
        let result = first_entry(self.link.call(controller, &request, attempt)?.topics)?;
        match ResponseError::try_from_code(result.error_code) {
            None => log(&format!(
                "created topic {name} with a partition for each of the nodes {nodes:?}"
            )),
            // Another canary was faster.
            Some(ResponseError::TopicAlreadyExists) => {}
            Some(error) => {
                let message = result.error_message.unwrap_or_default().to_string();
                return Err(ProbeError::Setup {
                    action: "create",
                    error,
                    message,
                });
            }
        }
        Ok(())
    }

    /// A node that is down is missing from the brokers in Metadata, but not from the replicas of the offsets topic.
    fn list_members(&mut self, address: &str, attempt: Attempt) -> Result<Vec<i32>, ProbeError> {
        let request = metadata_request(Some(&[OFFSETS_TOPIC][..]));
        let metadata = Metadata::from(self.link.call(address, &request, attempt)?);

        let mut nodes = BTreeSet::from_iter(self.shared.topology().node_ids());
        for partition in metadata.partitions(OFFSETS_TOPIC) {
            nodes.extend(&partition.replicas);
        }
        Ok(nodes.into_iter().take(MAX_NODES).collect())
    }

    fn add_partitions(
        &mut self,
        controller: &str,
        view: &NodeView,
        nodes: &[i32],
        attempt: Attempt,
    ) -> Result<(), ProbeError> {
        let existing = &view.partitions;
        let leaders: Vec<i32> = nodes
            .iter()
            .copied()
            .filter(|node| {
                !existing
                    .iter()
                    .any(|partition| partition.replicas.first() == Some(node))
            })
            .take(nodes.len().saturating_sub(existing.len()))
            .collect();
        if leaders.is_empty() {
            return Ok(());
        }

        // A partition has additional replicas while it is reassigned.
        let replica_counts = existing.iter().map(|partition| partition.replicas.len());
        let replication_factor = replica_counts.min().unwrap_or(REPLICATION_FACTOR);
        let assignments = leaders.iter().map(|leader| {
            CreatePartitionsAssignment::default().with_broker_ids(place_replicas(
                *leader,
                nodes,
                &view.racks,
                replication_factor,
            ))
        });
        let topic = CreatePartitionsTopic::default()
            .with_name(topic_name(&self.shared.settings().topic))
            .with_count((existing.len() + leaders.len()) as i32)
            .with_assignments(Some(assignments.collect()));
        let request = CreatePartitionsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(millis(attempt.remaining()));

        let result = first_entry(self.link.call(controller, &request, attempt)?.results)?;
        if let Some(error) = ResponseError::try_from_code(result.error_code) {
            let message = result.error_message.unwrap_or_default().to_string();
            return Err(ProbeError::Setup {
                action: "add partitions to",
                error,
                message,
            });
        }
        log(&format!(
            "added a partition for each of the nodes {leaders:?}"
        ));
        Ok(())
    }
}

impl Probe for SetupProbe<'_> {
    fn run_attempt(&mut self, attempt: Attempt) -> Vec<Outcome> {
        self.has_discovered = false;
        vec![Outcome {
            labels: Labels::new(None, Operation::Setup),
            latency: attempt.retry(|| self.maintain_topic(attempt)),
        }]
    }
}

/// Returns the leader and the nodes that follow it in the list, preferring racks that have no replica yet.
fn place_replicas(
    leader: i32,
    nodes: &[i32],
    racks: &BTreeMap<i32, String>,
    count: usize,
) -> Vec<BrokerId> {
    let mut candidates = nodes.to_vec();
    candidates.sort_by_key(|node| *node < leader);

    let mut replicas: Vec<BrokerId> = Vec::new();
    while replicas.len() < count && !candidates.is_empty() {
        let in_new_rack = candidates.iter().position(|node| {
            replicas
                .iter()
                .all(|replica| racks.get(&replica.0) != racks.get(node))
        });
        replicas.push(BrokerId(candidates.remove(in_new_rack.unwrap_or(0))));
    }
    replicas
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_begin_with_the_leader_and_spread_over_racks() {
        let nodes = [1, 2, 3, 4, 5, 6];
        let no_racks = BTreeMap::new();
        assert_eq!(
            place_replicas(5, &nodes, &no_racks, 3),
            [5, 6, 1].map(BrokerId)
        );
        assert_eq!(place_replicas(1, &[1], &no_racks, 3), [BrokerId(1)]);

        let racks = nodes
            .into_iter()
            .zip("aabbcc".chars().map(String::from))
            .collect();
        assert_eq!(
            place_replicas(5, &nodes, &racks, 3),
            [5, 1, 3].map(BrokerId)
        );
    }
}
