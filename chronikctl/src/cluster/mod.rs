//! One model of a cluster, filled from the Kafka protocol and from Chronik's admin API.

mod want;
mod totals;
mod sources;
mod schedule;
mod reading;
mod poller;
mod model;
mod history;
mod events;
pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod configs;
pub(crate) mod kafka;
pub(crate) mod placement;
pub(crate) mod snapshots;
pub(crate) mod transactions;

pub(crate) use history::History;
pub(crate) use kafka::past::{PastRates, Point};
pub(crate) use model::{Admin, Cluster, Disk, Node, NodeId, NodeState, Partition, Quorum, QuorumMember, Rates, Reassignment, ReplicaLag, Topic, TopicConfig};
pub(crate) use poller::{Poller, load};
pub(crate) use reading::{Reading, Unavailable, Why};
pub(crate) use sources::{PartitionSet, Sources};
pub(crate) use want::{Part, Want};
