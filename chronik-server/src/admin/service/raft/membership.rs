//! Validates membership changes: the current voters, the resulting voters, and the effect on the quorum.

use chronik_admin::v1::Quorum;
use chronik_admin::{AdminError, CheckCode, Code};
use chronik_core::catalog::Catalog;
use chronik_core::ids::{GroupUid, NodeId};

use crate::admin::errors::blocked;
use crate::admin::names::{META, find_partition, raw_ids};

/// The requested membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Add,
    Promote,
    Remove,
}

/// A Raft group's voters according to the catalog, and its learners.
pub(super) struct Members {
    pub(super) name: String,
    pub(super) voters: Vec<NodeId>,
    learners: Vec<NodeId>,
}

pub(super) fn parse_change(text: &str) -> Result<Change, AdminError> {
    match text {
        "add" => Ok(Change::Add),
        "promote" => Ok(Change::Promote),
        "remove" => Ok(Change::Remove),
        other => Err(AdminError::new(
            Code::InvalidArgument,
            format!("invalid membership change {other:?}"),
        )
        .hint("use add, promote or remove")),
    }
}

pub(super) fn current_members(
    catalog: &Catalog,
    uid: GroupUid,
    name: &str,
) -> Result<Members, AdminError> {
    if uid == GroupUid::META {
        return Ok(Members {
            name: META.to_owned(),
            voters: catalog.meta_voters.clone(),
            learners: catalog.meta_learners().collect(),
        });
    }

    let (topic, number, partition) = find_partition(catalog, name)?;
    let name = format!("{}/{number}", topic.name);
    if partition.is_reassigning() {
        let message = format!("{name} is already being reassigned");
        return Err(blocked("OPERATION_RUNNING", message).hint("chronikctl rebalance status"));
    }

    Ok(Members {
        name,
        voters: partition.replicas.clone(),
        // A partition's replica becomes a voter automatically once it has caught up.
        learners: Vec::new(),
    })
}

/// Returns the voters after the change.
pub(super) fn voters_after(
    members: &Members,
    node: NodeId,
    change: Change,
) -> Result<Vec<NodeId>, AdminError> {
    let Members {
        name,
        voters,
        learners,
    } = members;
    let is_voter = voters.contains(&node);
    let is_learner = learners.contains(&node);
    let reject =
        |check: &str, message: String, hint: String| Err(blocked(check, message).hint(hint));
    let status = format!("chronikctl raft status {name}");
    let mut after = voters.clone();

    match change {
        Change::Add | Change::Promote if is_voter => {
            let message = format!("node {node} is already a voter of {name}");
            return reject("ALREADY_VOTER", message, status);
        }
        Change::Add if is_learner => {
            let message = format!("node {node} is already a learner of {name}");
            let hint = format!("chronikctl raft member add {name} {node}");
            return reject("ALREADY_LEARNER", message, hint);
        }
        Change::Promote if !is_learner => {
            let message = format!("node {node} is not a learner of {name}");
            let hint = format!("chronikctl raft member add {name} {node}");
            return reject("NOT_A_LEARNER", message, hint);
        }
        Change::Add | Change::Promote => after.push(node),
        Change::Remove if !is_voter => {
            let message = format!("node {node} is not a voter of {name}");
            return reject("NOT_A_VOTER", message, status);
        }
        Change::Remove if voters.len() == 1 => {
            let message = format!("node {node} has the only replica of {name}");
            let hint = format!("chronikctl raft member add {name} NODE");
            return reject(CheckCode::LastReplica.name(), message, hint);
        }
        Change::Remove => after.retain(|voter| *voter != node),
    }

    Ok(after)
}

/// Rejects a removal that automatic growth would undo.
pub(super) fn check_metadata_voters(
    change: Change,
    voters: usize,
    target: usize,
) -> Result<(), AdminError> {
    if change != Change::Remove || voters >= target {
        return Ok(());
    }
    let message = format!(
        "the metadata log keeps {target} voters in this cluster and would grow back; first promote another node, or, if the cluster is to shrink, drain nodes until fewer than {target} remain"
    );
    Err(blocked("TOO_FEW_VOTERS", message).hint(format!("chronikctl raft member add {META} NODE")))
}

pub(super) fn quorum(voters: &[NodeId], is_alive: impl Fn(NodeId) -> bool) -> Quorum {
    let needed = voters.len() / 2 + 1;
    Quorum {
        voters: raw_ids(voters),
        alive: voters.iter().filter(|voter| is_alive(**voter)).count() as u64,
        needed: needed as u64,
        tolerates: (voters.len() - needed) as u64,
    }
}

pub(super) fn check_quorum(name: &str, after: &Quorum) -> Result<(), AdminError> {
    if after.alive >= after.needed {
        return Ok(());
    }
    let alive = after.alive;
    let needed = after.needed;
    let all = after.voters.len();
    let message =
        format!("{name} would need {needed} of {all} voters, with only {alive} reachable");
    Err(blocked(CheckCode::WouldLoseQuorum.name(), message).hint("chronikctl node list"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_voters() -> Members {
        Members {
            name: "meta".to_owned(),
            voters: [1, 2, 3].map(NodeId).to_vec(),
            learners: vec![NodeId(4)],
        }
    }

    fn check(node: u64, change: Change) -> String {
        match voters_after(&three_voters(), NodeId(node), change) {
            Ok(voters) => format!("{:?}", raw_ids(&voters)),
            Err(error) => error.message.split(':').next().unwrap().to_owned(),
        }
    }

    #[test]
    fn each_change_requires_a_matching_role() {
        assert_eq!(check(4, Change::Promote), "[1, 2, 3, 4]");
        assert_eq!(check(5, Change::Add), "[1, 2, 3, 5]");
        assert_eq!(check(2, Change::Remove), "[1, 3]");
        assert_eq!(check(4, Change::Add), "ALREADY_LEARNER");
        assert_eq!(check(1, Change::Add), "ALREADY_VOTER");
        assert_eq!(check(1, Change::Promote), "ALREADY_VOTER");
        assert_eq!(check(5, Change::Promote), "NOT_A_LEARNER");
        assert_eq!(check(4, Change::Remove), "NOT_A_VOTER");

        let last = Members {
            voters: vec![NodeId(1)],
            ..three_voters()
        };
        let error = voters_after(&last, NodeId(1), Change::Remove).unwrap_err();
        assert!(error.message.starts_with("LAST_REPLICA"));
    }

    #[test]
    fn a_change_that_loses_the_quorum_is_rejected() {
        let voters = [1, 2, 3].map(NodeId);
        let after = quorum(&voters, |node| node == NodeId(1));
        assert_eq!((after.alive, after.needed, after.tolerates), (1, 2, 1));
        let error = check_quorum("orders/0", &after).unwrap_err();
        assert!(error.message.starts_with("WOULD_LOSE_QUORUM"), "{error}");
        assert_eq!(check_quorum("orders/0", &quorum(&voters, |_| true)), Ok(()));
    }
}
