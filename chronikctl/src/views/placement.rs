//! Renders a plan to move replicas.

use chronik_admin::v1::{NodeAssignment, PlacementPlan, Reassignment};

use crate::output::{Cell, Column, Report, Rows, Table, Tone, listed, plural};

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
