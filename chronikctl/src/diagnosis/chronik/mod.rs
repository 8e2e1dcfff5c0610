//! Findings from what only Chronik's admin API tells: the nodes' views of each other, Raft state, logs and metrics.

mod examine;
pub(crate) mod latency;
pub(crate) mod node;
pub(crate) mod operation;
mod outage;
pub(crate) mod partition;
mod security;
pub(crate) mod separate;

use super::Finding;
use crate::cluster::Admin;
use crate::cluster::admin::evidence::Evidence;

pub(super) fn findings(admin: &Admin) -> Vec<Finding> {
    if let Some(evidence) = &admin.evidence {
        return examine::examine(evidence);
    }

    let mut evidence = Evidence {
        view: admin.view.clone(),
        operations: admin.operations.clone(),
        ..Evidence::default()
    };
    let affected = admin
        .raft
        .groups
        .iter()
        .filter(|group| !group.problems.is_empty());
    evidence.raft.groups = affected.cloned().collect();
    let mut findings = examine::examine(&evidence);

    // The Raft groups may be older than the view, or not loaded at all. No reason for ill health may be lost by that.
    for reason in admin.view.health.iter().flat_map(|health| &health.reasons) {
        if !findings
            .iter()
            .any(|finding| finding.mentions(&reason.code))
        {
            findings.push(Finding::from(reason).with(reason.items.clone()));
        }
    }
    findings
}
