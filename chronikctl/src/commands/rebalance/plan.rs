//! `chronikctl rebalance plan`: shows which replicas would move. The plan can be saved to a file and applied later, if
//! nothing has changed.

use std::fs;
use std::path::PathBuf;

use chronik_admin::client::Client;
use chronik_admin::v1::{NodeAssignment, PlacementPlan, PlanRequest, Reassignment};

use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, note, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Goal of the plan: `balance` evens out replicas and leaders, `leaders` copies nothing
    #[arg(long, value_name = "GOAL", default_value = "balance", value_parser = ["balance", "leaders"])]
    goal: String,
    /// Drain this node instead
    #[arg(long, value_name = "NODE", conflicts_with_all = ["goal", "fill"])]
    drain: Option<u64>,
    /// Only rebalance replicas onto this node
    #[arg(long, value_name = "NODE", conflicts_with = "goal")]
    fill: Option<u64>,
    /// Instead, add replicas to all topics that have fewer than this
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["goal", "drain", "fill"],
          value_parser = clap::value_parser!(u32).range(1..=15))]
    replication_factor: Option<u32>,
    /// Give only this topic that replication factor, even if it has more replicas
    #[arg(long, value_name = "TOPIC", requires = "replication_factor")]
    topic: Option<String>,
    /// Save the plan to this file, for `rebalance apply`
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

const NODE_COLUMNS: [Column; 6] = [
    Column::number("node"),
    Column::text("rack"),
    Column::text("state"),
    Column::text("replicas"),
    Column::text("preferred leaders"),
    Column::number("change"),
];

const REASSIGNMENT_COLUMNS: [Column; 4] = [
    Column::text("partition"),
    Column::text("from"),
    Column::text("to"),
    Column::number("copies"),
];

/// Maximum number of reassignment rows in human-readable output; a file or another output format has them all.
const MAX_ROWS: usize = 20;

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (goal, node) = match (args.drain, args.fill) {
        (Some(node), _) => ("drain", Some(node)),
        (None, Some(node)) => ("fill", Some(node)),
        (None, None) => (args.goal.as_str(), None),
    };
    let (_, plan) = match args.replication_factor {
        Some(factor) => {
            fetch_request(session, replication_request(factor, args.topic.clone())).await?
        }
        None => fetch(session, goal, node).await?,
    };
    let report = render(&plan, session.settings.printer.is_human_readable());

    if let Some(file) = &args.save {
        let text = report.json();
        fs::write(file, text)
            .map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;
        note(&format!("chronikctl rebalance apply {}", file.display()));
    }
    Ok(report)
}

/// Asks the cluster for a plan.
pub(crate) async fn fetch(
    session: &Session,
    goal: &str,
    node_id: Option<u64>,
) -> Result<(Client, PlacementPlan), Failure> {
    let request = PlanRequest {
        goal: goal.to_owned(),
        node_id,
        ..PlanRequest::default()
    };
    fetch_request(session, request).await
}

/// The request for a plan that changes the replication factor of one topic, or raises it for all.
pub(crate) fn replication_request(factor: u32, topic: Option<String>) -> PlanRequest {
    PlanRequest {
        goal: "replication-factor".to_owned(),
        node_id: None,
        replication_factor: Some(factor),
        topic,
    }
}

pub(crate) async fn fetch_request(
    session: &Session,
    request: PlanRequest,
) -> Result<(Client, PlacementPlan), Failure> {
    let plan = |client: Client| {
        let request = request.clone();
        async move {
            let mut placement = client.placement();
            client.with_timeout(placement.plan(request)).await
        }
    };
    let (client, plan) = session.query(plan).await?;
    session.check_cluster(&plan.cluster_id)?;
    Ok((client, plan))
}

/// Renders a plan as text and tables.
pub(crate) fn render(plan: &PlacementPlan, is_human_readable: bool) -> Report {
    let mut report = Report::of("PlacementPlan", &plan.cluster_id, plan);
    report.rows = Rows::Field("reassignments");
    report.headlines.push((Tone::Strong, summary(plan)));
    let mut reassignments = Table::new(&REASSIGNMENT_COLUMNS);
    let shown = if is_human_readable {
        MAX_ROWS
    } else {
        usize::MAX
    };
    plan.reassignments
        .iter()
        .take(shown)
        .for_each(|reassignment| reassignments.row(row(reassignment)));
    if !plan.reassignments.is_empty() {
        report.tables.push(reassignments);
    }

    let mut shares = Table::new(&NODE_COLUMNS);
    plan.nodes
        .iter()
        .for_each(|share| shares.row(share_row(share)));
    report.tables.push(shares);

    if plan.reassignments.len() > shown {
        let more = plan.reassignments.len() - shown;
        let line = format!(
            "and {} more: -o tsv lists all",
            plural(more as u64, "reassignment")
        );
        report.footers.push((Tone::Dim, line));
    }

    report
}

/// Summarizes a plan in one sentence.
pub(crate) fn summary(plan: &PlacementPlan) -> String {
    let moving = match plan.in_progress {
        0 => String::new(),
        count => format!(" ({} already in progress)", plural(count, "reassignment")),
    };
    match plan.reassignments.len() as u64 {
        0 => format!("no reassignment is needed{moving}"),
        partitions => format!(
            "{} to reassign: {} to copy, {} with only a new preferred leader{moving}",
            plural(partitions, "partition"),
            plural(plan.copies, "replica"),
            plan.reorders,
        ),
    }
}

pub(crate) fn listed(nodes: &[u64]) -> String {
    let numbers: Vec<String> = nodes.iter().map(u64::to_string).collect();
    numbers.join(",")
}

fn row(reassignment: &Reassignment) -> Vec<Cell> {
    let copies = reassignment
        .to
        .iter()
        .filter(|node| !reassignment.from.contains(node));
    vec![
        reassignment.group.as_str().into(),
        listed(&reassignment.from).into(),
        listed(&reassignment.to).into(),
        copies.count().into(),
    ]
}

fn share_row(share: &NodeAssignment) -> Vec<Cell> {
    let change = |before: u64, after: u64| {
        if before == after {
            before.to_string()
        } else {
            format!("{before} -> {after}")
        }
    };

    let difference = share.replicas_after.cast_signed() - share.replicas_before.cast_signed();
    vec![
        share.node_id.into(),
        Cell::maybe(share.rack.as_deref()),
        match (share.reachable, share.drained) {
            (false, _) => Cell::toned(Tone::Bad, "UNREACHABLE"),
            (true, true) => Cell::toned(Tone::Warn, "DRAINED"),
            (true, false) => Cell::toned(Tone::Good, "available"),
        },
        change(share.replicas_before, share.replicas_after).into(),
        change(share.preferred_before, share.preferred_after).into(),
        format!("{difference:+}").into(),
    ]
}
