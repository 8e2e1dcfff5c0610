//! `chronikctl node maintenance`: moves leadership off a node for work on its host, and back. No replica is copied.

use std::time::{Duration, Instant};

use chronik_admin::{CheckCode, Code, Override};
use clap::Subcommand;
use schemars::JsonSchema;
use serde::Serialize;

use crate::args::{Consent, duration, override_flags};
use crate::change::maintenance::{mark_on_chronik, reorder_on_kafka};
use crate::change::verify::VERIFY_TIMEOUT;
use crate::change::{self, Plan, Target, propagation};
use crate::cluster::placement::ledger::Ledger;
use crate::cluster::{Cluster, NodeId, NodeState, Part, Poller, Want, admin, placement};
use crate::diagnosis::maintenance::{
    NodeMaintenance, assess, find_other_in_maintenance, is_last_in_all_lists,
};
use crate::diagnosis::restart;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Progress, Report, Rows, Table, Tone, duration_ms, plural};
use crate::session::Session;
use crate::views::brokers::state_cell;
use crate::views::reading::report_unavailable;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Leaderships may never return, for example if automatic leader balancing is off.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
const PARTS: [Part; 4] = [Part::Topics, Part::HiddenTopics, Part::Nodes, Part::Quorum];

#[derive(Debug, Subcommand)]
pub(crate) enum Maintenance {
    /// Moves all leadership off a node and keeps it away; exits 10 unless the node is then safe to stop
    #[command(
        visible_alias = "enable",
        args = override_flags(&[Override::ChecksWarn]),
        after_help = "Examples:\n  chronikctl node maintenance start 3 --dry-run\n  chronikctl node maintenance start 3 --yes && ssh node3 sudo reboot"
    )]
    Start(Args),
    /// Waits until the node is up and in all its ISRs, and lets it lead again; exits 10 on timeout
    #[command(
        visible_alias = "disable",
        after_help = "Examples:\n  chronikctl node maintenance stop 3 --yes --within 1h"
    )]
    Stop(Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Node ID
    node: u64,
    /// Maximum time to wait for the leaders to move, or for the replicas to catch up
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct MaintenanceList {
    nodes: Vec<NodeMaintenance>,
}

pub(super) async fn run(session: &Session, command: &Maintenance) -> Result<Report, Failure> {
    let is_chronik = !placement::is_client_side(session).await?;
    if is_chronik {
        session.require_admin().await?;
    }

    let mut poller = Box::new(Poller::new(session));
    let cluster = poller.refresh(&Want::of(&PARTS)).await?;
    if is_chronik {
        // Fails if the Kafka port has stood in for the admin API, which alone has the marks.
        cluster.require(Part::Raft)?;
    } else {
        // The poller takes a file that it cannot read for one without marks.
        Ledger::read_maintenance(session, &cluster.id)?;
    }

    match command {
        Maintenance::Start(args) => Box::pin(start(session, &mut poller, args)).await,
        Maintenance::Stop(args) => Box::pin(stop(session, &mut poller, args)).await,
    }
}

async fn start(session: &Session, poller: &mut Poller<'_>, args: &Args) -> Result<Report, Failure> {
    let node = args.node;
    let plan = plan_start(session, poller.cluster(), node)?;

    let act = async {
        let is_chronik = poller.cluster().is_chronik;
        // Two commands for different nodes may both have passed the plan's check. All that follows is read after the mark
        // was set, so the later one sees both marks.
        let verified = set_mark(session, &plan, is_chronik, node, true).await?;

        // Kafka's elections have been verified. Chronik's leaders move when their node has seen the mark.
        let within = if is_chronik {
            args.within
        } else {
            Duration::ZERO
        };
        let mut want = Want::of(&PARTS);
        wait_while(poller, &want, within, |cluster| {
            let assessed = assess(cluster, node);
            let is_done = assessed.leaders == assessed.immovable_leaders;
            if is_done {
                None
            } else {
                find_remaining_leaders(cluster, node)
            }
        })
        .await?;

        // A new leader needs a moment to hear from its followers.
        want.parts.extend(restart::parts(is_chronik));
        let mut obstacle = wait_while(poller, &want, VERIFY_TIMEOUT.min(args.within), |cluster| {
            let risk = restart::check(cluster, node).reasons.into_iter().next();
            risk.map(|risk| risk.message)
                .or_else(|| find_remaining_leaders(cluster, node))
        })
        .await?;
        if is_chronik && obstacle.is_none() {
            // With a certificate that it has refused to reload, the node would not start again.
            obstacle = admin::fetch_refused_files(session).await?.remove(&node);
        }

        let mut report = render_verified(poller.cluster(), verified);
        let next = match obstacle {
            None => {
                report.headlines.push((
                    Tone::Good,
                    format!("node {node} is in maintenance, leads nothing, and is safe to stop"),
                ));
                format!("afterwards: chronikctl node maintenance stop {node}")
            }
            Some(obstacle) => {
                report.verdict = Verdict::No;
                report.headlines.push((
                    Tone::Bad,
                    format!("node {node} is in maintenance, but NOT ready to stop: {obstacle}"),
                ));
                format!("details: chronikctl node restart-check {node}")
            }
        };
        report.footers.push((Tone::Dim, next));
        Ok(report)
    };
    change::execute(session, &args.consent, plan.clone(), Box::pin(act)).await
}

fn plan_start(session: &Session, cluster: &Cluster, node: NodeId) -> Result<Plan, Failure> {
    if cluster.node(node).is_none() {
        return Err(
            Failure::new(Code::NotFound, format!("there is no node {node}"))
                .hint("chronikctl node list"),
        );
    }
    let assessed = assess(cluster, node);
    let mut plan = begin_plan(
        session,
        cluster,
        format!("start the maintenance of node {node}"),
    )?;
    plan.record(
        Target::Maintenance { node },
        assessed.maintenance_ms.is_some(),
        true,
    );

    match describe_other_maintenance(cluster, node) {
        Some(message) => plan.check(CheckCode::OtherMaintenance, false, message),
        None => plan.check(
            CheckCode::OtherMaintenance,
            true,
            "no other node is in maintenance",
        ),
    }

    let moving = plural(assessed.leaders - assessed.immovable_leaders, "leadership");
    plan.change(format!(
        "node {node} hands {moving} to other nodes, and keeps its replicas"
    ));
    if assessed.immovable_leaders > 0 {
        let staying = plural(assessed.immovable_leaders, "leadership");
        plan.change(format!(
            "it keeps {staying} that no other node can take over"
        ));
    }
    if !cluster.is_chronik {
        plan.change(
            "it moves to the end of its replica lists; this machine keeps their order for `stop`",
        );
        plan.change("Kafka may still make it the leader of new topics; repeating this command moves those too");
    }
    Ok(plan)
}

fn describe_other_maintenance(cluster: &Cluster, node: NodeId) -> Option<String> {
    if let Some(other) = find_other_in_maintenance(cluster, node) {
        return Some(format!(
            "node {other} is in maintenance already, and may be stopped at any moment"
        ));
    }
    if cluster.is_chronik {
        return None;
    }

    let other = cluster
        .nodes
        .iter()
        .find(|other| other.id != node && is_last_in_all_lists(cluster, other.id))?;
    Some(format!(
        "node {} is last in all its replica lists, so another user or machine seems to have it in maintenance",
        other.id
    ))
}

async fn stop(session: &Session, poller: &mut Poller<'_>, args: &Args) -> Result<Report, Failure> {
    let node = args.node;
    let cluster = poller.cluster();
    let is_chronik = cluster.is_chronik;
    if is_chronik {
        cluster.require_member(node)?;
    } else if !Ledger::read_maintenance(session, &cluster.id)?.contains_key(&node) {
        let message = format!(
            "node {node} is not in maintenance, or another user or machine started it and has the original order of the replicas"
        );
        return Err(Failure::new(Code::NotFound, message).hint(
            "stop it there, or give the node leaders with chronikctl rebalance plan --goal leaders",
        ));
    }

    let mut plan = begin_plan(
        session,
        cluster,
        format!("stop the maintenance of node {node}"),
    )?;
    plan.record(
        Target::Maintenance { node },
        assess(cluster, node).maintenance_ms.is_some(),
        false,
    );
    plan.change(format!(
        "once node {node} is up and in all its ISRs, it gets its leaderships back"
    ));

    let act = async {
        let obstacle = wait_while(poller, &Want::of(&PARTS), args.within, |cluster| {
            find_missing_replicas(cluster, node)
        })
        .await?;
        if let Some(obstacle) = obstacle {
            let mut report = render(poller.cluster());
            report.verdict = Verdict::No;
            report
                .headlines
                .push((Tone::Bad, format!("nothing was changed: {obstacle}")));
            return Ok(report);
        }

        let verified = set_mark(session, &plan, is_chronik, node, false).await?;

        // A partition has no leader during its handover, which would fail a health check that follows this command.
        let within = HANDOVER_TIMEOUT.min(args.within);
        let pending = wait_while(poller, &Want::of(&PARTS), within, |cluster| {
            find_pending_handovers(cluster, node)
        })
        .await?;

        let mut report = render_verified(poller.cluster(), verified);
        let leaders = match pending {
            None => "has its leaderships back".to_owned(),
            Some(pending) => format!("may lead again; {pending}"),
        };
        report.headlines.push((
            Tone::Good,
            format!("node {node} is no longer in maintenance, and {leaders}"),
        ));
        Ok(report)
    };
    change::execute(session, &args.consent, plan.clone(), Box::pin(act)).await
}

fn begin_plan(session: &Session, cluster: &Cluster, action: String) -> Result<Plan, Failure> {
    cluster.require(Part::HiddenTopics)?;
    if !cluster.is_chronik {
        Ledger::read(session, &cluster.id)?.require_idle()?;
    }

    let mut plan = Plan::new(session, &cluster.id, action);
    plan.status_command = "chronikctl node list".to_owned();
    Ok(plan)
}

/// Waits until the nodes know of the change. On Chronik, the report says which of them do.
async fn set_mark(
    session: &Session,
    plan: &Plan,
    is_chronik: bool,
    node: NodeId,
    in_maintenance: bool,
) -> Result<Report, Failure> {
    if is_chronik {
        let version = Box::pin(mark_on_chronik(session, plan, node, in_maintenance)).await?;
        return propagation::await_catalog_version(session, version, Report::default()).await;
    }
    Box::pin(reorder_on_kafka(session, node, in_maintenance)).await?;
    Ok(Report::default())
}

fn find_remaining_leaders(cluster: &Cluster, node: NodeId) -> Option<String> {
    match assess(cluster, node).leaders {
        0 => None,
        leaders => Some(format!(
            "node {node} still has {}",
            plural(leaders, "leadership")
        )),
    }
}

fn find_pending_handovers(cluster: &Cluster, node: NodeId) -> Option<String> {
    let pending = cluster
        .partitions()
        .filter(|(_, partition)| {
            partition.replicas.first() == Some(&node) && partition.leader != Some(node)
        })
        .count();
    if pending == 0 {
        return None;
    }
    Some(format!(
        "node {node} has yet to get {} back",
        plural(pending as u64, "leadership")
    ))
}

fn find_missing_replicas(cluster: &Cluster, node: NodeId) -> Option<String> {
    // A Kafka broker that was drained and switched off is no longer a node.
    if cluster.node(node)?.state != NodeState::Up {
        return Some(format!("node {node} is not up and ready"));
    }
    match assess(cluster, node).out_of_sync {
        0 => None,
        replicas => Some(format!(
            "node {node} has {} out of sync",
            plural(replicas, "replica")
        )),
    }
}

/// Polls for as long as there is an obstacle, and returns the one that remains after the timeout.
async fn wait_while(
    poller: &mut Poller<'_>,
    want: &Want,
    within: Duration,
    find_obstacle: impl Fn(&Cluster) -> Option<String>,
) -> Result<Option<String>, Failure> {
    let begun = Instant::now();
    let mut progress = Progress::new();
    loop {
        let polled_at = Instant::now();
        let obstacle = match poller.refresh(want).await {
            Ok(cluster) => find_obstacle(cluster),
            Err(failure) if failure.error.retryable => Some(failure.error.message),
            Err(failure) => return Err(failure),
        };
        match obstacle {
            Some(obstacle) if begun.elapsed() < within => {
                progress.show(&format!("waiting: {obstacle}"))
            }
            outcome => {
                progress.end();
                return Ok(outcome);
            }
        }
        // A large cluster is polled less often.
        tokio::time::sleep(POLL_INTERVAL + 2 * polled_at.elapsed()).await;
    }
}

fn render_verified(cluster: &Cluster, verified: Report) -> Report {
    let mut report = render(cluster);
    report.verdict = verified.verdict;
    report.footers.extend(verified.footers);
    report
}

fn render(cluster: &Cluster) -> Report {
    let nodes: Vec<NodeMaintenance> = cluster
        .nodes
        .iter()
        .map(|node| assess(cluster, node.id))
        .collect();
    let mut table = Table::new(&[
        Column::number("node"),
        Column::text("state"),
        Column::text("maintenance"),
        Column::number("leaders"),
        Column::number("out of sync"),
    ]);
    for node in &nodes {
        table.row(vec![
            node.node_id.into(),
            state_cell(node.state),
            match node.maintenance_ms {
                Some(elapsed_ms) => {
                    Cell::toned(Tone::Warn, format!("for {}", duration_ms(elapsed_ms)))
                }
                None => "no".into(),
            },
            node.leaders.into(),
            node.out_of_sync.into(),
        ]);
    }

    let mut report = Report::of("MaintenanceList", &cluster.id, &MaintenanceList { nodes });
    report.rows = Rows::Field("nodes");
    report.tables.push(table);
    report_unavailable(&mut report, cluster);
    report
}
