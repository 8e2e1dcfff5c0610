//! Findings about the metadata log: Kafka's controllers, or Chronik's metadata voters.

use chronik_admin::{Code, FindingCode};

use super::is_down;
use crate::cluster::{Cluster, NodeId, Part, QuorumMember, Why};
use crate::diagnosis::{Finding, META, Subject};
use crate::exit::Failure;
use crate::output::{duration_ms, nodes_are};

/// Brokers keep serving their last metadata when the controllers are gone, so nothing else shows their absence.
pub(crate) fn check_quorum(cluster: &Cluster) -> Option<Finding> {
    let finding = if has_no_leader(cluster) {
        let message = "no controller responds: no leader can be elected, and the leaders and ISRs shown may be out of date";
        let gap = cluster.why_unavailable(Part::Quorum);
        Finding::new(FindingCode::Leaderless, message)
            .with(gap.map(|gap| gap.message.clone()))
            .advise("start the controllers, or ZooKeeper's servers, that are down: a majority of them must be running")
    } else {
        report_lagging_voters(cluster)?
    };

    Some(
        finding
            .about(Subject::Partition(META.to_owned()))
            .affecting([META].iter()),
    )
}

/// Returns the active controller if there is one, and fails if this user may not know.
pub(crate) fn find_controller(cluster: &Cluster) -> Result<Option<NodeId>, Failure> {
    match cluster.why_unavailable(Part::Quorum) {
        Some(gap) if gap.why == Why::Denied => {
            Err(Failure::new(Code::PermissionDenied, gap.message.clone()))
        }
        _ if has_no_leader(cluster) => Ok(None),
        _ => Ok(cluster.controller.get()),
    }
}

pub(super) fn has_no_leader(cluster: &Cluster) -> bool {
    if let Some(quorum) = cluster.quorum.known() {
        return quorum.leader.is_none();
    }
    [
        cluster.quorum.why_unknown(),
        cluster.controller.why_unknown(),
    ]
    .contains(&Some(Why::Unreachable))
}

pub(super) fn lagging_voters(cluster: &Cluster) -> impl Iterator<Item = &QuorumMember> {
    let voters = cluster
        .quorum
        .known()
        .into_iter()
        .flat_map(|quorum| &quorum.voters);
    voters.filter(|voter| !voter.is_in_sync)
}

/// Whether brokers that are down account for all that is wrong with the quorum.
pub(super) fn lacks_only_down_nodes(cluster: &Cluster) -> bool {
    !has_no_leader(cluster) && lagging_voters(cluster).all(|voter| is_down(cluster, voter.id))
}

fn report_lagging_voters(cluster: &Cluster) -> Option<Finding> {
    let voters = Vec::from_iter(lagging_voters(cluster));
    if voters.is_empty() {
        return None;
    }

    let subject = nodes_are(voters.iter().map(|voter| voter.id));
    let message =
        format!("the metadata log is under-replicated: {subject} not following its leader");
    let evidence = voters.iter().map(|voter| match voter.lag_ms {
        Some(lag_ms) => format!(
            "node {} was last caught up {} ago",
            voter.id,
            duration_ms(lag_ms)
        ),
        None => format!(
            "node {} has not caught up with the current leader",
            voter.id
        ),
    });
    let finding = Finding::new(FindingCode::UnderReplicated, message).with(evidence);
    Some(finding.next("chronikctl raft status meta"))
}
