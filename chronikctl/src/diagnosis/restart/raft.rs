//! The restart check from the Raft state that Chronik's admin API reports.

use std::collections::BTreeSet;

use chronik_admin::FindingCode;
use chronik_admin::v1::{ClusterView, RaftGroup, RaftStatus};

use super::{LAST_REPLICA, RestartCheck, Risks, WOULD_LOSE_QUORUM};
use crate::diagnosis::raft::leader;

/// Marks the replicas on other nodes with a stalled disk or a frozen thread as unreachable, so that no check counts
/// them. Such a node may respond, and stays in sync in an idle Raft group, but it cannot acknowledge a write. A node in
/// maintenance is not counted either, since it may be stopped at any moment.
pub(crate) fn discount_unreliable_nodes(node: u64, view: &ClusterView, groups: &mut RaftStatus) {
    let causes = [FindingCode::DiskStalled, FindingCode::ThreadFrozen];
    let mut unreliable: BTreeSet<u64> = view
        .nodes
        .iter()
        .filter(|row| row.maintenance_ms.is_some())
        .map(|row| row.node_id)
        .collect();
    for status in view.nodes.iter().filter_map(|row| row.status.as_ref()) {
        if status.disk_stalled {
            unreliable.insert(status.node_id);
        }
        for peer in &status.peers {
            let cause = peer.cause.as_deref();
            if causes.iter().any(|code| cause == Some(code.name())) {
                unreliable.insert(peer.node_id);
            }
        }
    }

    for replica in groups.groups.iter_mut().flat_map(|group| &mut group.views) {
        if replica.node_id != node && unreliable.contains(&replica.node_id) {
            replica.reachable = false;
        }
    }
}

/// Returns the name and message of a failed check that waiting cannot resolve.
pub(crate) fn find_lasting_risk(node: u64, groups: &RaftStatus) -> Option<(&'static str, String)> {
    let mut groups = groups
        .groups
        .iter()
        .filter(|group| needs_every_voter(group));
    groups.find_map(|group| find_risk(node, group))
}

/// Returns the name and message of a failed check that may pass later.
pub(crate) fn find_passing_risk(node: u64, groups: &RaftStatus) -> Option<(&'static str, String)> {
    let mut groups = groups
        .groups
        .iter()
        .filter(|group| !needs_every_voter(group));
    groups.find_map(|group| find_risk(node, group))
}

fn needs_every_voter(group: &RaftGroup) -> bool {
    leader(group).is_some_and(|leader| {
        // A minimum above the number of voters means that replicas are still being added.
        leader.voters.len() < 3 || leader.voters.len() == min_insync_replicas(group)
    })
}

fn min_insync_replicas(group: &RaftGroup) -> usize {
    group.min_insync_replicas.unwrap_or(1) as usize
}

pub(super) fn check(node: u64, view: &ClusterView, groups: &RaftStatus) -> RestartCheck {
    let mut risks = Risks::default();
    for group in &groups.groups {
        if let Some((check, message)) = find_risk(node, group) {
            risks.add(check, Some(&group.name), message);
        }
    }
    if let Some(reason) = risks.0.get_mut(LAST_REPLICA) {
        reason.next = format!("chronikctl node drain {node} --dry-run");
    }

    let mut statuses = view.nodes.iter().filter_map(|row| row.status.as_ref());
    let own = statuses.find(|status| status.node_id == node);
    risks.conclude(node, own.map_or(0, |status| status.leaders))
}

/// Returns the reason, if any, why stopping the node is unsafe for one Raft group.
fn find_risk(node: u64, group: &RaftGroup) -> Option<(&'static str, String)> {
    let name = &group.name;
    let Some(leader) = leader(group) else {
        let mut voters = group.views.iter().flat_map(|view| &view.voters);
        let takes_part = voters.any(|voter| *voter == node);
        let message = format!("{name} has no leader, and may need this node to elect one");
        return if takes_part {
            Some(("LEADERLESS", message))
        } else {
            None
        };
    };
    if let Some(message) = find_risk_to_reassignment(node, group) {
        return Some((WOULD_LOSE_QUORUM, message));
    }
    if !leader.voters.contains(&node) {
        return None;
    }
    if leader.voters.len() == 1 {
        return Some((
            LAST_REPLICA,
            format!("{name} has its only replica on this node"),
        ));
    }

    let is_in_sync = |voter: &u64| {
        let mut views = group.views.iter();
        let responses = views.any(|view| view.node_id == *voter && view.reachable);
        let mut peers = leader.progress.iter();
        let in_sync = peers.any(|peer| peer.node_id == *voter && peer.in_sync);
        responses && in_sync
    };

    let others = leader.voters.iter().filter(|voter| **voter != node);
    let alive = others.filter(|voter| is_in_sync(voter)).count();
    let needed = leader.voters.len() / 2 + 1;
    if alive < needed {
        let message =
            format!("{name} would have {alive} of the {needed} in-sync voters that a quorum needs");
        return Some((WOULD_LOSE_QUORUM, message));
    }

    let minimum = min_insync_replicas(group);
    if alive < minimum {
        let message = format!(
            "{name} would have {alive} in-sync replicas and reject writes with acks=all, because its min.insync.replicas is {minimum}"
        );
        return Some((FindingCode::UnderMinIsr.name(), message));
    }
    None
}

/// A reassignment may switch to its target voters between this check and the stop, so they need a quorum too.
fn find_risk_to_reassignment(node: u64, group: &RaftGroup) -> Option<String> {
    let targets = &group.target_voters;
    if !targets.contains(&node) {
        return None;
    }

    let others = group.views.iter().filter(|view| view.node_id != node);
    let alive = others
        .filter(|view| view.reachable && targets.contains(&view.node_id))
        .count();
    let needed = targets.len() / 2 + 1;
    if alive >= needed {
        return None;
    }
    Some(format!(
        "{} is being reassigned, and would have {alive} of the {needed} new voters that a quorum needs",
        group.name
    ))
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{Progress, RaftView};

    use super::*;

    fn group(name: &str, in_sync: &[(u64, bool)]) -> RaftGroup {
        let voters: Vec<u64> = in_sync.iter().map(|(node, _)| *node).collect();
        let progress = in_sync.iter().map(|(node, in_sync)| Progress {
            node_id: *node,
            in_sync: *in_sync,
            ..Progress::default()
        });
        let mut views: Vec<RaftView> = voters
            .iter()
            .map(|node| RaftView {
                node_id: *node,
                reachable: true,
                role: "follower".to_owned(),
                ..RaftView::default()
            })
            .collect();
        views[0].role = "leader".to_owned();
        views[0].progress = progress.collect();
        views[0].voters = voters;

        RaftGroup {
            name: name.to_owned(),
            views,
            ..RaftGroup::default()
        }
    }

    #[test]
    fn a_node_is_not_safe_to_stop_if_writes_need_it() {
        let mut five = group(
            "orders/0",
            &[(1, true), (2, true), (3, true), (4, true), (5, false)],
        );
        five.min_insync_replicas = Some(3);
        assert_eq!(find_risk(2, &five), None);
        five.min_insync_replicas = Some(4);
        assert_eq!(find_risk(2, &five).unwrap().0, "UNDER_MIN_ISR");
        assert_eq!(find_risk(5, &five), None);

        // Waiting helps only if the minimum leaves a replica to spare.
        assert!(!needs_every_voter(&five));
        five.min_insync_replicas = Some(5);
        assert!(needs_every_voter(&five));
    }

    #[test]
    fn a_node_is_not_safe_to_stop_if_it_is_about_to_become_a_needed_voter() {
        let mut moving = group("orders/0", &[(1, true), (2, true), (3, false)]);
        moving.views[2].reachable = false;
        moving.target_voters = vec![1, 3, 4];
        assert_eq!(find_risk(4, &moving).unwrap().0, "WOULD_LOSE_QUORUM");

        moving.target_voters = vec![1, 2, 4];
        assert_eq!(find_risk(4, &moving), None);
    }

    #[test]
    fn a_node_is_safe_to_stop_while_the_others_form_a_quorum() {
        let healthy = group("orders/0", &[(1, true), (2, true), (3, true)]);
        assert_eq!(find_risk(2, &healthy), None);
        assert_eq!(find_risk(4, &healthy), None);
        let degraded = group("orders/1", &[(1, true), (2, true), (3, false)]);
        assert_eq!(find_risk(3, &degraded), None);
        assert_eq!(find_risk(2, &degraded).unwrap().0, "WOULD_LOSE_QUORUM");

        let alone = group("orders/2", &[(2, true)]);
        assert_eq!(find_risk(2, &alone).unwrap().0, "LAST_REPLICA");
        let mut leaderless = group("orders/3", &[(1, true), (2, true)]);
        leaderless.views[0].role = "candidate".to_owned();
        assert_eq!(find_risk(2, &leaderless).unwrap().0, "LEADERLESS");

        let status = RaftStatus {
            groups: vec![healthy, degraded, alone],
            ..RaftStatus::default()
        };
        let checked = check(2, &ClusterView::default(), &status);
        assert_eq!(checked.safe, Some(false));
        let found: Vec<&str> = checked.reasons.iter().map(|reason| reason.check).collect();
        assert_eq!(found, ["LAST_REPLICA", "WOULD_LOSE_QUORUM"]);
    }
}
