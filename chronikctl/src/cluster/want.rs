//! What a command or a screen wants to know. Nothing else is requested from the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A part of the model that is loaded, ages and fails on its own. The parts are loaded in this order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    /// Topics, and the leaders, replicas and ISRs of their partitions.
    Topics,
    /// The nodes, and whether each responds. From Chronik's admin API, also their status and its health findings.
    Nodes,
    /// The controllers of Kafka, or the voters of Chronik's metadata log.
    Quorum,
    /// The settings of topics.
    Configs,
    /// The dynamic settings of brokers, such as replication throttles.
    NodeConfigs,
    /// Consumer groups with their commits and lag.
    Groups,
    /// The start and end offsets of partitions.
    Offsets,
    /// The sizes of partitions and topics, and the disks of the nodes.
    Sizes,
    /// Records and bytes per second.
    Rates,
    /// The replicas that are out of sync or lagging. On Chronik, also the Raft groups that have a problem.
    ReplicaLag,
    /// Every Raft group of Chronik, and so the lag of every replica. This is expensive on a large cluster.
    Raft,
    /// Reassignments in progress.
    Reassignments,
    /// Transactions that are open.
    Transactions,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Want {
    /// What these parts depend on is loaded too.
    pub(crate) parts: BTreeSet<Part>,
    /// Only these topics, each of which must exist.
    pub(crate) topics: Option<Vec<String>>,
    /// Only these consumer groups.
    pub(crate) groups: Option<Vec<String>>,
    /// The time over which `load` measures rates.
    pub(crate) sample: Duration,
    /// The rows on screen, which the poller refreshes more often than the rest.
    pub(crate) visible_topics: Vec<String>,
    pub(crate) visible_groups: Vec<String>,
}

impl Want {
    pub(crate) fn of(parts: &[Part]) -> Want {
        Want {
            parts: parts.iter().copied().collect(),
            sample: Duration::from_secs(1),
            ..Want::default()
        }
    }

    #[must_use]
    pub(crate) fn topic(mut self, name: &str) -> Want {
        self.topics = Some(vec![name.to_owned()]);
        self
    }

    pub(crate) fn has(&self, part: Part) -> bool {
        self.parts.contains(&part)
    }
}
