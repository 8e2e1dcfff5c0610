//! What the dashboard receives from a cluster, as plain serializable values.

use chronik_admin::v1::{AclList, ClusterEvent, NodeSamples, QuotaList, Setting, UserList};
use serde::{Deserialize, Serialize};

use crate::cluster::transactions::Producer;
use crate::cluster::{Cluster, NodeId, PastRates};

/// What the cluster has reported; this is what a recording holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Update {
    Polled(Box<Cluster>),
    /// No node responded to a poll; the previous data is kept.
    Failed(String),
    Past(Past),
    Detail(Subject, Result<Detail, String>),
    #[serde(rename = "happened")]
    Events(Vec<ClusterEvent>),
}

/// The traffic from before the dashboard started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Past {
    /// What Chronik's nodes have measured. The last sample of each is from `at_ms`.
    Samples { at_ms: u64, nodes: Vec<NodeSamples> },
    /// What follows from the timestamps of the records, which the producers choose.
    Rates(PastRates),
}

/// What is not part of the cluster model, and is polled only while it is displayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Subject {
    /// All settings of a topic.
    Settings(String),
    /// The producers of one topic, or of all.
    Producers(Option<String>),
    /// The last minute of a Chronik node.
    Node(NodeId),
    Access,
}

/// The details of a subject.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Detail {
    Settings(Vec<Setting>),
    Producers(Vec<Producer>),
    Node(NodeSamples),
    Access(Access),
}

/// Each list needs its own right, and so each may be missing for its own reason.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) acls: Result<AclList, String>,
    pub(crate) users: Result<UserList, String>,
    pub(crate) quotas: Result<QuotaList, String>,
}

/// The last details of a subject, and why the newest request for them failed.
#[derive(Clone, Debug)]
pub(crate) struct PolledDetail {
    pub(crate) subject: Subject,
    pub(crate) value: Option<Detail>,
    pub(crate) failure: Option<String>,
}

/// Whether a panel has its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status<'a> {
    Loading,
    Failed(&'a str),
    /// The user lacks a right, which the line below the tabs names.
    Denied,
    /// This broker cannot tell, for this reason.
    NotOffered(&'a str),
    Current,
}
