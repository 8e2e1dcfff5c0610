//! Parses the data collected from a cluster; a file that is missing or cannot be parsed is recorded as a gap.

use std::collections::BTreeMap;

use chronik_admin::v1::{
    Clocks, ClusterView, ConfigDiff, GroupLags, LogDigest, OperationList, RaftHistory, RaftStatus,
    SecurityStatus, System, TransactionList,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::direct::Statuses;
use crate::cluster::{Admin, Cluster, Reading, Why};

/// Data that could not be examined.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub(crate) struct Gap {
    pub(crate) file: String,
    pub(crate) reason: String,
}

/// The contents of a support bundle.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Evidence {
    pub(crate) taken_at: String,
    pub(crate) view: ClusterView,
    pub(crate) raft: RaftStatus,
    /// The same status, taken a moment later.
    pub(crate) later: RaftStatus,
    pub(crate) history: RaftHistory,
    pub(crate) clocks: Clocks,
    pub(crate) configs: ConfigDiff,
    pub(crate) operations: OperationList,
    pub(crate) lags: GroupLags,
    pub(crate) transactions: Option<TransactionList>,
    pub(crate) security: SecurityStatus,
    /// What the nodes said when they were asked directly.
    pub(crate) direct: Statuses,
    pub(crate) nodes: BTreeMap<u64, NodeEvidence>,
    pub(crate) gaps: Vec<Gap>,
}

/// The data that one node reported about itself.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NodeEvidence {
    pub(crate) system: System,
    pub(crate) digest: LogDigest,
    pub(crate) metrics: String,
}

impl Evidence {
    /// Reads the files of a bundle.
    pub(crate) fn read(files: &BTreeMap<String, Vec<u8>>) -> Evidence {
        let mut evidence = Evidence::default();
        let mut gaps = gaps_of(files);
        let mut reader = Reader {
            files,
            gaps: &mut gaps,
        };
        evidence.taken_at = taken_at(files);
        reader.json("cluster-view.json", &mut evidence.view);
        reader.json("raft-status.json", &mut evidence.raft);
        reader.json("raft-status-later.json", &mut evidence.later);
        reader.json("raft-history.json", &mut evidence.history);
        reader.json("clocks.json", &mut evidence.clocks);
        reader.json("config-diff.json", &mut evidence.configs);
        reader.json("operations.json", &mut evidence.operations);
        reader.json("groups-lag.json", &mut evidence.lags);
        reader.json("transactions.json", &mut evidence.transactions);
        reader.json("security-status.json", &mut evidence.security);
        reader.json("direct-statuses.json", &mut evidence.direct);

        for row in &evidence.view.nodes {
            let mut node = NodeEvidence::default();
            let name = |file: &str| format!("node-{}/{file}", row.node_id);
            reader.json(&name("system.json"), &mut node.system);
            reader.json(&name("log-digest.json"), &mut node.digest);
            let metrics = files.get(&name("metrics.txt")).map(Vec::as_slice);
            node.metrics = String::from_utf8_lossy(metrics.unwrap_or_default()).into_owned();
            evidence.nodes.insert(row.node_id, node);
        }

        evidence.gaps = gaps;
        evidence
    }

    /// Returns a model with what a diagnosis needs.
    pub(crate) fn into_cluster(mut self) -> Cluster {
        Cluster {
            id: self.view.cluster_id.clone(),
            is_chronik: true,
            groups: std::mem::take(&mut self.lags).into(),
            transactions: Reading::measured_or(self.transactions.take(), Why::NotLoaded),
            admin: Some(Admin {
                view: self.view.clone(),
                evidence: Some(Box::new(self)),
                ..Admin::default()
            }),
            ..Cluster::default()
        }
    }
}

impl NodeEvidence {
    /// The sum of all series of a metric.
    pub(crate) fn metric(&self, name: &str) -> f64 {
        let lines = self.metrics.lines().filter_map(|line| {
            let rest = line.strip_prefix(name)?;
            let is_match = rest.starts_with(['{', ' ']);
            if is_match {
                rest.rsplit_once(' ')
            } else {
                None
            }
        });
        let values = lines.filter_map(|(_, value)| value.parse::<f64>().ok());
        values.sum()
    }
}

struct Reader<'a> {
    files: &'a BTreeMap<String, Vec<u8>>,
    gaps: &'a mut Vec<Gap>,
}

impl Reader<'_> {
    /// A missing file was already reported as a gap during collection.
    fn json<T: DeserializeOwned>(&mut self, name: &str, into: &mut T) {
        let Some(content) = self.files.get(name) else {
            return;
        };
        match serde_json::from_slice(content) {
            Ok(read) => *into = read,
            Err(error) => self.gaps.push(Gap {
                file: name.to_owned(),
                reason: format!("cannot parse it: {error}"),
            }),
        }
    }
}

/// Returns the files that the manifest lists as not collected.
fn gaps_of(files: &BTreeMap<String, Vec<u8>>) -> Vec<Gap> {
    let manifest = manifest(files);
    let entries = manifest["files"].as_array().cloned().unwrap_or_default();
    let gap = |entry: &Value| {
        Some(Gap {
            file: entry["name"].as_str()?.to_owned(),
            reason: entry["error"].as_str()?.to_owned(),
        })
    };
    entries.iter().filter_map(gap).collect()
}

fn taken_at(files: &BTreeMap<String, Vec<u8>>) -> String {
    let manifest = manifest(files);
    manifest["ts"].as_str().unwrap_or_default().to_owned()
}

fn manifest(files: &BTreeMap<String, Vec<u8>>) -> Value {
    let manifest = files.get("manifest.json").map(Vec::as_slice);
    serde_json::from_slice(manifest.unwrap_or_default()).unwrap_or_default()
}
