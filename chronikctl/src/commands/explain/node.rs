//! `chronikctl explain node`: the node's own status, how the other nodes see it, and the affected Raft groups.

use chronik_admin::v1::{ClusterView, NodeRow, NodeStatus, RaftStatus};

use super::{Cause, Explanation, told};
use crate::commands::node;
use crate::commands::raft::{leader, status};
use crate::exit::Failure;
use crate::output::{Answer, bytes, duration_ms, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The node id
    node: u64,
}

/// The same threshold as in the health check.
pub(crate) const DISK_FULL_PERCENT: u32 = 90;
/// Maximum number of Raft groups named as examples.
const MOST_EXAMPLES: usize = 5;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Answer, Failure> {
    let (_, view) = node::view(session).await?;
    let row = node::find(&view, args.node)?;
    let (_, groups) = status::ask(session, "", false).await?;
    let state = match &row.status {
        Some(status) => format!(
            "reachable, leader of {}",
            plural(status.leaders, "Raft group")
        ),
        None => "unreachable".to_owned(),
    };
    let explanation = Explanation {
        subject: format!("node {}", args.node),
        state,
        causes: causes(row, &view, &groups),
    };
    Ok(told(&view.cluster_id, &explanation))
}

fn causes(row: &NodeRow, view: &ClusterView, groups: &RaftStatus) -> Vec<Cause> {
    let mut causes = of_itself(row, view);
    causes.extend(behind(row, groups));
    causes
}

/// Returns the causes that concern the node itself, independent of its Raft groups.
pub(crate) fn of_itself(row: &NodeRow, view: &ClusterView) -> Vec<Cause> {
    let mut causes = match &row.status {
        None => vec![silent(row, view)],
        Some(status) => own_words(status, view),
    };
    if row.drained {
        let cause = Cause::new("DRAINED", "it is drained and is assigned no replicas");
        causes.push(cause.next(format!("chronikctl node undrain {}", row.node_id)));
    }
    causes
}

fn silent(row: &NodeRow, view: &ClusterView) -> Cause {
    let node = row.node_id;
    let why = row.error.clone().into_iter();
    let since = row.unreachable_ms.map(duration_ms);
    let since = since.map(|since| {
        format!(
            "node {} has received no heartbeat for {since}",
            view.queried_node
        )
    });
    let statuses = view.nodes.iter().filter_map(|row| row.status.as_ref());
    let others = statuses.flat_map(|status| {
        let peers = status.peers.iter().filter(|sight| sight.node_id == node);
        peers.map(|sight| match sight.alive {
            true => format!(
                "node {} can reach it, which suggests a network partition",
                status.node_id
            ),
            false => format!("node {} cannot reach it either", status.node_id),
        })
    });
    let others =
        others.filter(|line| !line.starts_with(&format!("node {} cannot", view.queried_node)));
    let cause = Cause::new("NODE_UNREACHABLE", format!("node {node} is unreachable"));
    let cause = cause.with(why.chain(since).chain(others));
    cause.next(format!("check the process and the log of node {node}"))
}

fn own_words(status: &NodeStatus, view: &ClusterView) -> Vec<Cause> {
    let node = status.node_id;
    let mut causes = Vec::new();
    if !status.ready {
        let cause = Cause::new("NODE_NOT_READY", "it is not ready");
        let cause = cause.with(status.reasons.iter().cloned());
        causes.push(cause.next("chronikctl wait healthy"));
    }
    if status.leaderless > 0 {
        let groups = plural(status.leaderless, "Raft group");
        let cause = Cause::new(
            "LEADERLESS",
            format!("it has replicas of {groups} without a leader"),
        );
        causes.push(cause.next("chronikctl raft status"));
    }
    let full = status.disk.iter();
    let full = full.filter(|disk| disk.used_percent > DISK_FULL_PERCENT);
    causes.extend(full.map(|disk| {
        let (free, total) = (bytes(disk.available_bytes), bytes(disk.total_bytes));
        let message = format!("disk is {} % full", disk.used_percent);
        Cause::new("DISK_FULL", message)
            .with([format!("{free} of {total} free in {}", disk.path)])
            .next(format!("chronikctl node drain {node} --dry-run"))
    }));
    // For a node that is unreachable anyway, it adds nothing that this node cannot reach it.
    let is_silent = |node: u64| {
        let mut silent = view.nodes.iter().filter(|row| !row.reachable);
        silent.any(|row| row.node_id == node)
    };
    let deaf = status.peers.iter();
    let deaf = deaf.filter(|sight| !sight.alive && !is_silent(sight.node_id));
    causes.extend(deaf.map(|sight| {
        let other = sight.node_id;
        Cause::new("PEER_UNREACHABLE", format!("it cannot reach node {other}"))
            .with(sight.since_ms.map(|ms| format!("for {}", duration_ms(ms))))
            .next(format!("chronikctl explain node {other}"))
    }));
    causes
}

/// Reports the Raft groups whose leaders see this node as out of sync.
fn behind(row: &NodeRow, groups: &RaftStatus) -> Option<Cause> {
    let lacks = groups.groups.iter().filter_map(|group| {
        let progress = leader(group)?.progress.iter();
        let mut own = progress.filter(|peer| peer.node_id == row.node_id && !peer.in_sync);
        Some((group, own.next()?.lag_entries))
    });
    let lacks: Vec<_> = lacks.collect();
    let first = lacks.first()?;
    let examples = lacks.iter().take(MOST_EXAMPLES);
    let evidence = examples.map(|(group, entries)| {
        let name = &group.name;
        format!("its replica of {name} is {entries} entries behind")
    });
    let count = plural(lacks.len() as u64, "replica");
    let cause = Cause::new("OUT_OF_SYNC", format!("it has {count} out of sync")).with(evidence);
    Some(cause.next(format!("chronikctl explain partition {}", first.0.name)))
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{PeerLiveness, Progress, RaftGroup, RaftView};

    use super::*;

    #[test]
    fn a_silent_node_is_told_by_those_that_answer() {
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
                }],
                ..NodeStatus::default()
            }),
            ..NodeRow::default()
        };
        let gone = NodeRow {
            node_id: 3,
            error: Some("it is not connected".to_owned()),
            unreachable_ms: Some(900),
            drained: true,
            ..NodeRow::default()
        };
        let view = ClusterView {
            queried_node: 1,
            nodes: vec![peers(1, false), peers(2, true), gone.clone()],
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
        let found = causes(&gone, &view, &groups);
        let codes: Vec<&str> = found.iter().map(|cause| cause.code.as_str()).collect();
        assert_eq!(codes, ["NODE_UNREACHABLE", "DRAINED", "OUT_OF_SYNC"]);
        let told = [
            "it is not connected",
            "node 1 has received no heartbeat for 900ms",
            "node 2 can reach it, which suggests a network partition",
        ];
        assert_eq!(found[0].evidence, told);
        let deaf = |view: &ClusterView| causes(&view.nodes[0], view, &RaftStatus::default());
        assert!(
            deaf(&view).is_empty(),
            "the outage is reported for node 3 only"
        );
        let mut heard_by_others = view;
        heard_by_others.nodes[2].reachable = true;
        assert_eq!(deaf(&heard_by_others)[0].code, "PEER_UNREACHABLE");
    }
}
