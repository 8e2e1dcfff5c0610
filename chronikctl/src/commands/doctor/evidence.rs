//! Parses the data collected from a cluster; a file that is missing or cannot be parsed is recorded as a gap.

use std::collections::BTreeMap;

use chronik_admin::v1::{
    Clocks, ClusterView, ConfigDiff, GroupLags, LogDigest, OperationList, RaftHistory, RaftStatus,
    SecurityStatus, System,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Gap;
use crate::direct::Statuses;

/// All data available for diagnosis.
#[derive(Default)]
pub(crate) struct Evidence {
    pub(super) taken_at: String,
    pub(super) view: ClusterView,
    pub(super) raft: RaftStatus,
    /// The same status, taken a moment later.
    pub(super) later: RaftStatus,
    pub(super) history: RaftHistory,
    pub(super) clocks: Clocks,
    pub(super) configs: ConfigDiff,
    pub(super) operations: OperationList,
    pub(super) lags: GroupLags,
    pub(super) security: SecurityStatus,
    /// What the nodes said when they were asked directly.
    pub(super) direct: Statuses,
    pub(super) nodes: BTreeMap<u64, NodeEvidence>,
    pub(super) gaps: Vec<Gap>,
}

/// The data that one node reported about itself.
#[derive(Default)]
pub(super) struct NodeEvidence {
    pub(super) system: System,
    pub(super) digest: LogDigest,
    pub(super) metrics: String,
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

    pub(super) fn cluster_id(&self) -> String {
        self.view.cluster_id.clone()
    }
}

impl NodeEvidence {
    /// The sum of all series of a metric.
    pub(super) fn metric(&self, name: &str) -> f64 {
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
