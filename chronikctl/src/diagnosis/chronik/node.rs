//! Findings about one node: its own status, how the other nodes see it, and the affected Raft groups.

use chronik_admin::FindingCode;
use chronik_admin::v1::{ClusterView, NodeRow, NodeStatus, Progress, RaftStatus};

use crate::cluster::lost_quorum::find_reason;
use crate::diagnosis::maintenance::report_mark;
use crate::diagnosis::raft::leader;
use crate::diagnosis::{DISK_FULL_PERCENT, Finding, MAX_EXAMPLES, MAX_LAG_MS};
use crate::output::{bytes, duration_ms, plural};

/// The findings about a node that runs, but cannot do its work.
pub(super) const HALF_FAILED: [FindingCode; 4] = [
    FindingCode::ThreadFrozen,
    FindingCode::DiskStalled,
    FindingCode::LargePacketsLost,
    FindingCode::NameNotResolved,
];
/// The findings about the addresses that a node gives to clients.
const ADVERTISED: [FindingCode; 2] = [
    FindingCode::AdvertisedWrong,
    FindingCode::AdvertisedLoopback,
];

/// How a finding refers to its node.
#[derive(Clone, Copy)]
pub(super) enum Naming {
    /// As "it", in a report about this one node.
    Implied,
    /// By its id, in a report about the cluster.
    Named,
}

impl Naming {
    fn name(self, node: u64) -> String {
        match self {
            Naming::Implied => "it".to_owned(),
            Naming::Named => format!("node {node}"),
        }
    }
}

pub(crate) fn causes(row: &NodeRow, view: &ClusterView, groups: &RaftStatus) -> Vec<Finding> {
    let mut causes = node_causes(row, view, Naming::Implied);
    causes.extend(out_of_sync(row, groups));
    causes.extend(lagging(row, groups));
    causes
}

/// Returns the causes that concern the node itself, independent of its Raft groups.
pub(super) fn node_causes(row: &NodeRow, view: &ClusterView, naming: Naming) -> Vec<Finding> {
    let mut causes = match &row.status {
        None => vec![unreachable_cause(row, view)],
        Some(status) => self_reported_causes(status, view, naming),
    };
    causes.extend(report_mark(row.node_id, row.maintenance_ms));
    if row.drained {
        let name = naming.name(row.node_id);
        let cause = Finding::new(
            FindingCode::Drained,
            format!("{name} is drained and is assigned no replicas"),
        );

        // Only a node that is reachable can be given replicas again.
        if row.reachable {
            causes.push(cause.next(format!("chronikctl node undrain {}", row.node_id)));
        } else {
            causes.push(cause);
        }
    }
    causes
}

/// Says why a node has no status: it does not respond, has half failed, or belongs to another cluster.
pub(super) fn unreachable_cause(row: &NodeRow, view: &ClusterView) -> Finding {
    let node = row.node_id;
    let foreign = find_reason(view, FindingCode::OtherCluster);
    if let Some(reason) = foreign.filter(|reason| reason.items.contains(&node.to_string())) {
        return reason.into();
    }

    let why = row.error.clone().into_iter();
    if let Some(cause) = find_health_causes(view, node, &HALF_FAILED)
        .into_iter()
        .next()
    {
        return cause.with(why);
    }

    let since = row.unreachable_ms.map(duration_ms);
    let since = since.map(|since| {
        format!(
            "node {} has considered it unreachable for {since}",
            view.queried_node
        )
    });

    let mut others = Vec::new();
    for status in view.nodes.iter().filter_map(|row| row.status.as_ref()) {
        let reporter = status.node_id;
        let Some(peer) = status.peers.iter().find(|peer| peer.node_id == node) else {
            continue;
        };
        if peer.alive {
            others.push(format!(
                "node {reporter} can reach it, which suggests a network partition"
            ));
        } else if reporter != view.queried_node {
            others.push(format!("node {reporter} cannot reach it either"));
        }
    }

    let cause = Finding::new(
        FindingCode::NodeUnreachable,
        format!("node {node} is unreachable"),
    );
    let cause = cause.with(why.chain(since).chain(others));
    if row.maintenance_ms.is_some() {
        return cause.advise(format!(
            "node {node} is in maintenance; start it when the work is done"
        ));
    }
    cause.advise(format!("check the process and the log of node {node}"))
}

/// Returns what the health check has found about one node under these codes.
fn find_health_causes(view: &ClusterView, node: u64, codes: &[FindingCode]) -> Vec<Finding> {
    let Some(health) = &view.health else {
        return Vec::new();
    };

    let findings = health.reasons.iter().chain(&health.warnings);
    findings
        .filter(|reason| codes.contains(&FindingCode::from_name(&reason.code)))
        .filter(|reason| reason.items.contains(&node.to_string()))
        .map(Finding::from)
        .collect()
}

fn self_reported_causes(status: &NodeStatus, view: &ClusterView, naming: Naming) -> Vec<Finding> {
    let node = status.node_id;
    let name = naming.name(node);
    let mut causes = find_health_causes(view, node, &HALF_FAILED);
    causes.extend(find_health_causes(view, node, &ADVERTISED));
    if !status.ready {
        let cause = Finding::new(FindingCode::NodeNotReady, format!("{name} is not ready"));
        let cause = cause.with(status.reasons.iter().cloned());
        causes.push(cause.next("chronikctl wait healthy"));
    }

    if status.leaderless > 0 {
        let groups = plural(status.leaderless, "Raft group");
        let cause = Finding::new(
            FindingCode::Leaderless,
            format!("{name} has replicas of {groups} without a leader"),
        );
        causes.push(cause.next("chronikctl raft status"));
    }

    let full = status.disk.iter();
    let full = full.filter(|disk| disk.used_percent > DISK_FULL_PERCENT);
    causes.extend(full.map(|disk| {
        let free = bytes(disk.available_bytes);
        let total = bytes(disk.total_bytes);
        let message = match naming {
            Naming::Implied => format!("disk is {} % full", disk.used_percent),
            Naming::Named => format!("{name}: disk is {} % full", disk.used_percent),
        };
        Finding::new(FindingCode::DiskFull, message)
            .with([format!("{free} of {total} free in {}", disk.path)])
            .next(format!("chronikctl node describe {node}"))
    }));

    // For a node that is unreachable anyway, or was decommissioned, it adds nothing that this node cannot reach it.
    let is_reachable = |node: u64| {
        let mut reachable = view.nodes.iter().filter(|row| row.reachable);
        reachable.any(|row| row.node_id == node)
    };
    // A peer with a known cause, such as a hung disk, has a finding of its own.
    let cut_off = status.peers.iter().filter(|peer| peer.cause.is_none());
    let cut_off = cut_off.filter(|peer| !peer.alive && is_reachable(peer.node_id));
    causes.extend(cut_off.map(|peer| {
        let other = peer.node_id;
        Finding::new(
            FindingCode::PeerUnreachable,
            format!("{name} cannot reach node {other}"),
        )
        .with(peer.since_ms.map(|ms| format!("for {}", duration_ms(ms))))
        .next(format!("chronikctl explain node {other}"))
    }));
    causes
}

/// Reports the Raft groups whose leaders see this node as out of sync.
fn out_of_sync(row: &NodeRow, groups: &RaftStatus) -> Option<Finding> {
    replica_cause(row, groups, FindingCode::OutOfSync, "out of sync", |own| {
        !own.in_sync
    })
}

/// Reports the replicas that `health` calls lagging although they have not left the ISR yet.
fn lagging(row: &NodeRow, groups: &RaftStatus) -> Option<Finding> {
    let lags = |own: &Progress| row.reachable && own.in_sync && own.lag_ms > MAX_LAG_MS;
    replica_cause(row, groups, FindingCode::Lagging, "lagging", lags)
}

fn replica_cause(
    row: &NodeRow,
    groups: &RaftStatus,
    code: FindingCode,
    state: &str,
    is_affected: impl Fn(&Progress) -> bool,
) -> Option<Finding> {
    let affected = groups.groups.iter().filter_map(|group| {
        let progress = leader(group)?.progress.iter();
        let mut own = progress.filter(|peer| peer.node_id == row.node_id && is_affected(peer));
        Some((group, own.next()?.lag_entries))
    });
    let affected: Vec<_> = affected.collect();
    let first = affected.first()?;
    let examples = affected.iter().take(MAX_EXAMPLES);
    let evidence = examples.map(|(group, entries)| {
        let name = &group.name;
        format!("its replica of {name} is {entries} entries behind")
    });
    let count = plural(affected.len() as u64, "replica");
    let cause = Finding::new(code, format!("it has {count} {state}")).with(evidence);
    Some(cause.next(format!("chronikctl explain partition {}", first.0.name)))
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{PeerLiveness, RaftGroup, RaftView};

    use super::*;

    #[test]
    fn an_unreachable_node_is_explained_from_its_peers_reports() {
        let peers = |node_id, alive| NodeRow {
            node_id,
            reachable: true,
            status: Some(NodeStatus {
                node_id,
                ready: true,
                peers: vec![PeerLiveness {
                    node_id: 3,
                    alive,
                    since_ms: Some(900),
                    cause: None,
                }],
                ..NodeStatus::default()
            }),
            ..NodeRow::default()
        };

        let removed = NodeRow {
            node_id: 3,
            error: Some("not connected".to_owned()),
            unreachable_ms: Some(900),
            drained: true,
            ..NodeRow::default()
        };

        let view = ClusterView {
            queried_node: 1,
            nodes: vec![peers(1, false), peers(2, true), removed.clone()],
            ..ClusterView::default()
        };
        let groups = RaftStatus {
            groups: vec![RaftGroup {
                name: "orders/0".to_owned(),
                views: vec![RaftView {
                    node_id: 1,
                    role: "leader".to_owned(),
                    progress: vec![Progress {
                        node_id: 3,
                        lag_entries: 40,
                        ..Progress::default()
                    }],
                    ..RaftView::default()
                }],
                ..RaftGroup::default()
            }],
            ..RaftStatus::default()
        };
        let found = causes(&removed, &view, &groups);
        let codes: Vec<&str> = found.iter().map(|cause| cause.code.as_str()).collect();
        assert_eq!(codes, ["NODE_UNREACHABLE", "DRAINED", "OUT_OF_SYNC"]);

        let render = [
            "not connected",
            "node 1 has considered it unreachable for 900ms",
            "node 2 can reach it, which suggests a network partition",
        ];
        assert_eq!(found[0].evidence, render);

        let cut_off = |view: &ClusterView| causes(&view.nodes[0], view, &RaftStatus::default());
        assert!(
            cut_off(&view).is_empty(),
            "the outage is reported for node 3 only"
        );

        let mut reachable_for_others = view;
        reachable_for_others.nodes[2].reachable = true;
        assert_eq!(cut_off(&reachable_for_others)[0].code, "PEER_UNREACHABLE");
    }

    #[test]
    fn a_replica_that_lags_within_the_isr_is_a_finding() {
        let row = NodeRow {
            node_id: 3,
            reachable: true,
            ..NodeRow::default()
        };
        let cause_at = |lag_ms| {
            let own = Progress {
                node_id: 3,
                in_sync: true,
                lag_ms,
                ..Progress::default()
            };

            let view = RaftView {
                role: "leader".to_owned(),
                progress: vec![own],
                ..RaftView::default()
            };
            let group = RaftGroup {
                views: vec![view],
                ..RaftGroup::default()
            };
            let groups = RaftStatus {
                groups: vec![group],
                ..RaftStatus::default()
            };
            lagging(&row, &groups).map(|cause| cause.message)
        };
        assert_eq!(cause_at(9_000).unwrap(), "it has 1 replica lagging");
        assert_eq!(cause_at(100), None);
    }
}
