//! `chronikctl node decommission`: permanently removes a node that holds no replicas from the cluster.

use std::time::{Duration, Instant};

use chronik_admin::client::Client;
use chronik_admin::v1::{ClusterView, Expect, NodeRemoved, Reassignment, RemoveNodeRequest};
use chronik_admin::{AdminError, CheckCode, Code, Override};

use crate::args::{Consent, override_flags};
use crate::change::verify::{VERIFY_TIMEOUT, poll_until};
use crate::change::{self, Plan, Target, availability, propagation};
use crate::cluster::{admin, placement};
use crate::diagnosis::META;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Tone};
use crate::session::Session;

/// How long the command waits for the metadata log to take the vote from the node.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::ForceUnsafe]))]
pub(crate) struct Args {
    /// Node ID
    node: u64,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let node = args.node;
    let (client, view) = admin::view(session).await?;
    admin::find_node(&view, node)?;
    let shares = placement::plan(session, "balance", None).await?;
    let mut held = shares.nodes.iter().filter(|share| share.node_id == node);
    let replicas = held.next().map_or(0, |share| share.replicas_before);
    let cluster_id = &view.cluster_id;
    let mut plan = Plan::new(session, cluster_id, format!("decommission node {node}"));
    plan.status_command = "chronikctl node list".to_owned();
    plan.check(
        CheckCode::NodeHasReplicas,
        replicas == 0,
        match replicas {
            0 => "the node has no replicas".to_owned(),
            count => {
                format!("the node has {count} replicas; run chronikctl node drain {node} first")
            }
        },
    );

    let before = view.nodes.len();
    plan.record(Target::Member { node }, true, false);
    plan.change(format!("members {before} -> {}", before - 1));
    plan.change("the node can rejoin only as a new member, with an empty data directory");

    let request = RemoveNodeRequest {
        node_id: node,
        expect: Some(Expect {
            cluster_id: Some(cluster_id.clone()),
            term: None,
        }),
        dry_run: false,
        request_id: plan.request_id.clone(),
    };
    if replicas == 0 {
        Box::pin(check_quorum(session, &client, &request, &mut plan)).await?;
    }

    let others = without(session, &view, node);
    let act = act(&others, &client, request, cluster_id);
    change::execute(session, &args.consent, plan, act).await
}

/// Asks the cluster which voters the metadata log would have without the node, and checks that they can do without it.
async fn check_quorum(
    session: &Session,
    client: &Client,
    request: &RemoveNodeRequest,
    plan: &mut Plan,
) -> Result<(), Failure> {
    let dry_run = RemoveNodeRequest {
        dry_run: true,
        ..request.clone()
    };
    let error = match send_request(client, &dry_run).await {
        // Version 0.1.0 does not name the voters, but has checked that a majority of them is reachable.
        Ok(planned) if planned.planned_voters.is_empty() => return Ok(()),
        Ok(planned) => {
            let moves = [Reassignment {
                group: META.to_owned(),
                to: planned.planned_voters,
                ..Reassignment::default()
            }];
            return availability::check_reassignments(session, plan, &moves).await;
        }
        Err(error) => error,
    };

    let Some(message) = CheckCode::WouldLoseQuorum.strip_from(&error.message) else {
        return Err(error.into());
    };
    plan.check(CheckCode::WouldLoseQuorum, false, message);
    Ok(())
}

async fn send_request(
    client: &Client,
    request: &RemoveNodeRequest,
) -> Result<NodeRemoved, AdminError> {
    let remove = async |to: &Client| {
        to.with_timeout(to.placement().remove_node(request.clone()))
            .await
    };
    client.send_to_leader(remove).await
}

/// Taking the vote from a node may take longer than one request does, and each request continues where the last one ended.
async fn remove_node(
    session: &Session,
    client: &Client,
    request: &RemoveNodeRequest,
) -> Result<NodeRemoved, Failure> {
    let node_id = request.node_id;
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    loop {
        match send_request(client, request).await {
            Err(error) if error.code == Code::Deadline && Instant::now() < deadline => {}
            outcome => return Ok(outcome?),
        }

        // A request that has timed out may still have been executed.
        let (_, view) = admin::view(session).await?;
        if view.nodes.iter().all(|row| row.node_id != node_id) {
            return Ok(NodeRemoved {
                node_id,
                ..NodeRemoved::default()
            });
        }
    }
}

/// Returns a session that excludes the leaving node, which is the last to learn of its removal. If only that node's
/// address is configured, the remaining nodes' addresses are used.
fn without(session: &Session, view: &ClusterView, node: u64) -> Session {
    let mut settings = session.settings.clone();
    let mut leaves = Vec::new();
    let mut stay = Vec::new();
    for row in &view.nodes {
        let addresses = if row.node_id == node {
            &mut leaves
        } else {
            &mut stay
        };
        addresses.extend(row.status.iter().map(|status| &status.admin_address));
    }

    let propagation = settings.context.admin.iter();
    let mut others: Vec<String> = propagation
        .filter(|propagation| !leaves.contains(propagation))
        .cloned()
        .collect();
    if others.is_empty() {
        others = stay.into_iter().cloned().collect();
    }
    if !others.is_empty() {
        settings.context.admin = others;
    }

    Session::new(settings)
}

async fn act(
    session: &Session,
    client: &Client,
    request: RemoveNodeRequest,
    cluster_id: &str,
) -> Result<Report, Failure> {
    let node = request.node_id;
    let removed = remove_node(session, client, &request).await?;
    let mut report = Report::of("NodeRemoved", cluster_id, &removed);
    let is_gone = |view: &ClusterView| view.nodes.iter().all(|row| row.node_id != node);
    let fetch = async || Ok(admin::view(session).await?.1);
    let view = poll_until(VERIFY_TIMEOUT, is_gone, fetch).await?;
    if !is_gone(&view) {
        let message = format!("node {node} is still listed");
        report.headlines.push((Tone::Bad, message));
        report.verdict = Verdict::No;
        return Ok(report);
    }

    let message = format!("node {node} is decommissioned: stop its process");
    report.headlines.push((Tone::Good, message));
    propagation::await_catalog_version(session, view.catalog_version, report).await
}
