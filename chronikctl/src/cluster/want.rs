//! What a command or a screen wants to know. Nothing else is requested from the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_admin::v1::ClientListRequest;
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
    /// The traffic of clients, which only Chronik counts.
    Clients,
    /// Reassignments in progress.
    Reassignments,
    /// Transactions that are open.
    Transactions,
    /// Transactions that are open in a partition although no coordinator knows them. This asks about every partition.
    HangingTransactions,
    /// Has no values, but is unavailable if ACLs may hide topics, which Metadata does without a word.
    HiddenTopics,
    /// The same for consumer groups.
    HiddenGroups,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Want {
    /// What these parts depend on is loaded too.
    pub(crate) parts: BTreeSet<Part>,
    /// Only these topics, each of which must exist.
    pub(crate) topics: Option<Vec<String>>,
    /// Only these consumer groups.
    pub(crate) groups: Option<Vec<String>>,
    /// Which clients, and in what order.
    pub(crate) clients: ClientListRequest,
    /// The time over which `load` measures rates.
    pub(crate) sample: Duration,
    /// The rows on screen, which the poller refreshes more often than the rest.
    pub(crate) visible_topics: Vec<String>,
    pub(crate) visible_groups: Vec<String>,
}

impl Part {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Part::Topics => "topics",
            Part::Nodes => "nodes",
            Part::Quorum => "the controller quorum",
            Part::Configs => "topic settings",
            Part::NodeConfigs => "broker settings",
            Part::Groups => "consumer groups",
            Part::Offsets => "offsets",
            Part::Sizes => "sizes and disks",
            Part::Rates => "rates",
            Part::ReplicaLag => "replica lag",
            Part::Raft => "Raft groups",
            Part::Clients => "clients",
            Part::Reassignments => "reassignments",
            Part::Transactions => "transactions",
            Part::HangingTransactions => "hanging transactions",
            Part::HiddenTopics => "whether there are more topics",
            Part::HiddenGroups => "whether there are more consumer groups",
        }
    }

    /// The ACL that the Kafka protocol needs for this part.
    pub(super) fn required_right(self) -> &'static str {
        match self {
            Part::Topics | Part::Offsets | Part::Rates | Part::ReplicaLag => "Describe on topics",
            Part::Nodes | Part::Quorum | Part::Sizes | Part::Raft | Part::Reassignments => {
                "Describe on the cluster"
            }
            Part::Configs => "DescribeConfigs on topics",
            Part::NodeConfigs => "DescribeConfigs on the cluster",
            Part::Groups => "Describe on groups",
            Part::Transactions => "Describe on transactional ids",
            Part::Clients | Part::HangingTransactions => "Read on topics",
            Part::HiddenTopics => "Describe on all topics",
            Part::HiddenGroups => "Describe on all groups",
        }
    }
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

    /// A command about topics alone shows them as a client sees them: through the Kafka port and under its ACLs. A view
    /// of the whole cluster prefers the admin API, since an admin role gives no rights on the Kafka port.
    pub(super) fn is_client_view(&self) -> bool {
        self.has(Part::Topics) && !self.has(Part::Nodes)
    }

    pub(super) fn can_use_admin(&self) -> bool {
        let is_only_for_clients = self
            .parts
            .iter()
            .all(|part| matches!(part, Part::Topics | Part::Configs | Part::Offsets));
        !(self.is_client_view() && is_only_for_clients)
    }

    /// Adds the parts from which the wanted ones are derived, and removes one that the source does not need.
    pub(super) fn with_dependencies(&self, has_admin: bool) -> Want {
        let mut complete = self.clone();
        for part in &self.parts {
            let needed: &[Part] = match part {
                Part::Configs | Part::Offsets | Part::Sizes | Part::HangingTransactions => {
                    &[Part::Topics]
                }
                Part::Rates if has_admin => &[Part::Topics],
                _ if has_admin => &[],
                Part::Rates => &[Part::Topics, Part::Configs, Part::Offsets, Part::Sizes],
                // A group's commits in hidden topics are left out too, so its lag would be too low.
                Part::Groups if self.groups.is_some() => &[Part::Topics, Part::HiddenTopics],
                Part::Groups => &[Part::Topics, Part::HiddenTopics, Part::HiddenGroups],
                Part::Raft => &[Part::Topics, Part::ReplicaLag],
                Part::Nodes | Part::Quorum | Part::NodeConfigs | Part::ReplicaLag => {
                    &[Part::Topics]
                }
                Part::Topics
                | Part::Clients
                | Part::Reassignments
                | Part::Transactions
                | Part::HiddenTopics
                | Part::HiddenGroups => &[],
            };
            complete.parts.extend(needed);
        }

        // Chronik has one throttle for the cluster, which comes with its reassignments.
        if has_admin {
            complete.parts.remove(&Part::NodeConfigs);
        } else {
            complete.parts.remove(&Part::Clients);
        }
        complete
    }
}
