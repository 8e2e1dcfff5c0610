//! Finds what is wrong with a cluster. Everything here is pure: it sends no request and reads no clock.
//!
//! The rules in `general` need only what any Kafka tells. Those in `chronik` use the admin API, whose nodes see each
//! other and the Raft state, and so they replace the general ones where that API is available.

pub(crate) mod chronik;
mod finding;
pub(crate) mod general;
pub(crate) mod groups;
pub(crate) mod maintenance;
pub(crate) mod measure;
pub(crate) mod raft;
pub(crate) mod restart;
#[cfg(test)]
mod tests;
mod transactions;

use chronik_admin::v1::Health;

use crate::cluster::{Cluster, History, Part, Why};

pub(crate) use finding::{Consequence, Finding, Subject};

/// A replica that has been behind its leader for longer is lagging. The nodes' health check has the same threshold.
pub(crate) const MAX_LAG_MS: u64 = 5_000;
/// A fuller disk makes a cluster unhealthy. The nodes' health check has the same threshold.
pub(crate) const DISK_FULL_PERCENT: u32 = 90;
/// Disk usage beyond this deserves attention.
const DISK_WARNING_PERCENT: u32 = 80;
/// Maximum number of examples per finding.
const MAX_EXAMPLES: usize = 5;
/// This many leader changes in the window are more than operators and restarts cause.
const MANY_ELECTIONS: usize = 5;
const ELECTIONS_WITHIN_MS: u64 = 10 * 60 * 1000;

/// The name of the metadata log, where that of a partition is expected.
pub(crate) const META: &str = "meta";

/// What [`health`] looks at if there is no admin API.
pub(crate) const HEALTH_PARTS: [Part; 7] = [
    Part::Topics,
    Part::HiddenTopics,
    Part::Nodes,
    Part::Quorum,
    Part::Configs,
    Part::Sizes,
    Part::Reassignments,
];

/// Returns the findings in the parts of the model that are loaded, the most severe first.
pub(crate) fn diagnose(cluster: &Cluster, history: &History) -> Vec<Finding> {
    let mut findings = match &cluster.admin {
        Some(admin) => chronik::findings(admin),
        None => general::findings(cluster, history),
    };
    findings.extend(groups::findings(cluster));
    findings.extend(transactions::findings(cluster));

    findings.sort_by_key(Finding::severity);
    findings
}

/// Returns Chronik's own verdict, or else the one that follows from the general rules. Consumers do not affect it.
pub(crate) fn health(cluster: &Cluster) -> Health {
    if let Some(admin) = &cluster.admin
        && let Some(health) = &admin.view.health
    {
        return health.clone();
    }
    general::health(cluster)
}

/// Whether the cluster has told all that it could. If not, the absence of findings is not shown in green.
pub(crate) fn is_complete(cluster: &Cluster) -> bool {
    cluster
        .unavailable
        .iter()
        .all(|gap| gap.why == Why::NotOffered)
}
