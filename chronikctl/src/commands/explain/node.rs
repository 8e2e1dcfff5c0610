//! `chronikctl explain node`: the node's own state, how the cluster sees it, and the affected partitions.

use super::{Explanation, render, render_with_gaps};
use crate::cluster::{NodeState, Part, Poller, Want, admin, latency};
use crate::diagnosis::chronik::latency::find_slow_produce;
use crate::diagnosis::chronik::node::causes;
use crate::diagnosis::{HEALTH_PARTS, general};
use crate::exit::Failure;
use crate::output::{Report, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The node id
    node: u64,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut poller = Poller::new(session);
    if poller.uses_admin().await? {
        return explain_with_admin(session, args).await;
    }

    let mut want = Want::of(&HEALTH_PARTS);
    want.parts.insert(Part::ReplicaLag);
    let cluster = poller.refresh(&want).await?;
    cluster.require_member(args.node)?;

    let led = cluster
        .partitions()
        .filter(|(_, partition)| partition.leader == Some(args.node));
    let state = match cluster.node(args.node).map(|node| node.state) {
        Some(NodeState::Up | NodeState::NotReady) => {
            format!(
                "reachable, leader of {}",
                plural(led.count() as u64, "partition")
            )
        }
        Some(NodeState::UnreachableFromHere) => "unreachable from here".to_owned(),
        Some(NodeState::Down) => "down".to_owned(),
        None => "a controller".to_owned(),
    };
    let explanation = Explanation {
        subject: format!("node {}", args.node),
        state,
        causes: general::explain_node(cluster, args.node),
    };
    Ok(render_with_gaps(cluster, explanation))
}

async fn explain_with_admin(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (_, view) = admin::view(session).await?;
    let row = admin::find_node(&view, args.node)?;
    let (_, groups) = admin::raft_status(session, "", false).await?;
    let state = match &row.status {
        Some(status) => format!(
            "reachable, leader of {}",
            plural(status.leaders, "Raft group")
        ),
        None => "unreachable".to_owned(),
    };

    let mut causes = causes(row, &view, &groups);
    let latencies = latency::load(session, &view, latency::RECENT).await;
    if let Some(own) = latencies.iter().find(|node| node.node_id == args.node)
        && let Some(slow) = find_slow_produce(own, &latencies)
    {
        causes.push(slow.next("chronikctl explain latency"));
    }

    let explanation = Explanation {
        subject: format!("node {}", args.node),
        state,
        causes,
    };
    Ok(render(&view.cluster_id, explanation))
}
