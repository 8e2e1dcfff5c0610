//! What is known about a cluster, as plain serializable values.

use std::time::Duration;

use chronik_admin::MANY_PARTITIONS;
use chronik_admin::v1::{
    ClusterEvent, ClusterView, GroupLags, NodeRow, OperationList, RaftGroup, RaftStatus, Setting,
    TopicList, TopicSummary, TransactionList,
};
use serde::{Deserialize, Serialize};

/// Everything that one poll found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Data {
    pub(crate) at_ms: u64,
    pub(crate) cluster: ClusterView,
    pub(crate) raft: RaftStatus,
    pub(crate) topics: TopicList,
    pub(crate) operations: OperationList,
}

/// What is polled only while it is displayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Subject {
    Topic(String),
    Group(String),
    Transactions,
}

/// The details of a subject. A consumer group's are read from the output of `group describe`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Detail {
    pub(crate) partitions: Vec<OffsetRow>,
    pub(crate) settings: Vec<Setting>,
    pub(crate) members: Vec<Member>,
    pub(crate) transactions: TransactionList,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OffsetRow {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) start: Option<i64>,
    pub(crate) end: Option<i64>,
    pub(crate) committed: Option<i64>,
    pub(crate) lag: Option<i64>,
    pub(crate) lag_ms: Option<u64>,
    pub(crate) below_start: bool,
    pub(crate) member_id: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Member {
    pub(crate) member_id: String,
    pub(crate) client_id: String,
    pub(crate) host: String,
    /// As `TOPIC/PARTITION`.
    pub(crate) assigned: Vec<String>,
}

/// What the cluster has reported; this is what a recording holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Update {
    Polled(Box<Data>),
    /// No node responded to a poll; the previous data is kept.
    Failed(String),
    Groups(Result<GroupLags, String>),
    Detail(Subject, Result<Detail, String>),
    #[serde(rename = "happened")]
    Events(Vec<ClusterEvent>),
}

/// The last value that a repeated request returned, and why the newest request failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Polled<T> {
    pub(crate) value: Option<T>,
    pub(crate) failure: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status<'a> {
    Loading,
    Failed(&'a str),
    Current,
}

impl<T> Polled<T> {
    pub(crate) fn status(&self) -> Status<'_> {
        match (&self.failure, &self.value) {
            (Some(why), _) => Status::Failed(why),
            (None, None) => Status::Loading,
            (None, Some(_)) => Status::Current,
        }
    }

    pub(crate) fn record(&mut self, outcome: Result<T, String>) {
        match outcome {
            Ok(value) => (self.value, self.failure) = (Some(value), None),
            Err(why) => self.failure = Some(why),
        }
    }
}

impl OffsetRow {
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

impl Data {
    /// A poll makes every node describe all its replicas, so a large cluster gets a second for each 10,000 partitions.
    pub(crate) fn poll_interval(&self, chosen: Duration) -> Duration {
        match self.cluster.partitions {
            ..=MANY_PARTITIONS => chosen,
            partitions => chosen.max(Duration::from_secs(partitions / 10_000)),
        }
    }

    /// A node's row.
    pub(crate) fn node(&self, id: u64) -> Option<&NodeRow> {
        self.cluster.nodes.iter().find(|row| row.node_id == id)
    }

    /// A Raft group by its name.
    pub(crate) fn group(&self, name: &str) -> Option<&RaftGroup> {
        self.raft.groups.iter().find(|group| group.name == name)
    }

    pub(crate) fn topic(&self, name: &str) -> Option<&TopicSummary> {
        self.topics.topics.iter().find(|topic| topic.name == name)
    }
}
