//! One model of a cluster, filled from the Kafka protocol and from Chronik's admin API.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod clients;
pub(crate) mod configs;
pub(crate) mod definitions;
pub(crate) mod drift;
mod events;
pub(crate) mod groups;
mod history;
pub(crate) mod kafka;
pub(crate) mod latency;
pub(crate) mod lost_quorum;
mod model;
pub(crate) mod placement;
mod poller;
mod reading;
mod schedule;
pub(crate) mod snapshots;
mod sources;
mod totals;
pub(crate) mod transactions;
pub(crate) mod visibility;
mod want;

pub(crate) use history::History;
pub(crate) use kafka::past::{PastRates, Point};
pub(crate) use model::{
    Admin, Cluster, Disk, Node, NodeId, NodeState, Partition, Quorum, QuorumMember, Rates,
    Reassignment, ReplicaLag, Topic, TopicConfig,
};
pub(crate) use poller::{Poller, load};
pub(crate) use reading::{Reading, Unavailable, Why};
pub(crate) use sources::{PartitionSet, Sources};
pub(crate) use want::{Part, Want};
