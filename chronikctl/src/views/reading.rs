//! How estimated and unknown values are printed.

use crate::cluster::{Cluster, NodeId, Part, Partition, Reading, Unavailable, Why};
use crate::output::{Cell, Report, Tone, Warning};

/// An estimate has a `~`, and an unknown value is a dash.
pub(crate) fn cell(reading: Reading<impl ToString>) -> Cell {
    Cell::maybe(text(reading))
}

pub(crate) fn text(reading: Reading<impl ToString>) -> Option<String> {
    let mark = if reading.is_estimated() { "~" } else { "" };
    let value = reading.known()?.to_string();
    Some(format!("{mark}{value}"))
}

pub(crate) fn rounded(rate: Reading<f64>) -> Reading<u64> {
    rate.map(|rate| rate.round() as u64)
}

pub(crate) fn node_list(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    nodes.join(",")
}

pub(crate) fn leader_cell(partition: &Partition) -> Cell {
    match partition.leader {
        Some(leader) => Cell::from(leader),
        None => Cell::toned(Tone::Bad, "NONE"),
    }
}

pub(crate) fn isr_cell(partition: &Partition) -> Cell {
    let tone = if partition.is_under_replicated() {
        Tone::Bad
    } else {
        Tone::Plain
    };
    Cell::toned(tone, node_list(&partition.in_sync))
}

/// Lists every gap for scripts, and warns about it.
pub(crate) fn report_unavailable(report: &mut Report, cluster: &Cluster) {
    report
        .unavailable
        .extend(cluster.unavailable.iter().map(|gap| serde_json::json!(gap)));
    report.warnings.extend(warnings(cluster));
}

/// Names each cause of a gap once. What a broker does not offer is no reason to warn.
pub(crate) fn warnings(cluster: &Cluster) -> Vec<Warning> {
    let mut warnings: Vec<Warning> = Vec::new();
    for gap in &cluster.unavailable {
        let (code, message) = match gap.why {
            Why::NotOffered | Why::NotLoaded => continue,
            Why::Denied => ("DENIED", describe_denial(cluster, gap)),
            Why::Unreachable => ("INCOMPLETE", gap.message.clone()),
        };
        if warnings.iter().all(|warning| warning.message != message) {
            warnings.push(Warning {
                code: code.to_owned(),
                message,
            });
        }
    }
    warnings
}

/// Tells scripts why some fields of a part are null, although the part was loaded.
pub(crate) fn report_not_offered(report: &mut Report, part: Part, what: &str) {
    let gap = Unavailable {
        part,
        why: Why::NotOffered,
        message: format!("the Kafka protocol does not tell {what}"),
    };
    report.unavailable.push(serde_json::json!(gap));
}

fn describe_denial(cluster: &Cluster, gap: &Unavailable) -> String {
    let affected = cluster
        .unavailable
        .iter()
        .filter(|other| other.message == gap.message);
    let parts: Vec<&str> = affected.map(|other| other.part.describe()).collect();
    format!("{} (unknown: {})", gap.message, parts.join(", "))
}
