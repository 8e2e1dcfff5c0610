//! Renders a plan to move replicas.

use std::fmt::Display;

use chronik_admin::v1::{NodeAssignment, PlacementPlan, Reassignment};
use chronik_analysis::placement::MAX_DISK_PERCENT;

use crate::output::{
    Cell, Column, Report, Rows, Table, Tone, Warning, bytes, duration_ms, listed, plural,
};

pub(crate) const DRAIN_CAVEAT: &str = "nothing keeps Kafka from placing new topics on a drained broker: drain it again just before you remove it";

/// The rate for which the time of copying is shown if there is no throttle.
const EXAMPLE_BYTES_PER_SECOND: u64 = 50 << 20;

const NODE_COLUMNS: [Column; 9] = [
    Column::number("node"),
    Column::text("rack"),
    Column::text("state"),
    Column::text("replicas"),
    Column::text("preferred leaders"),
    Column::number("change"),
    Column::text("size"),
    Column::number("peak disk"),
    Column::text("leader traffic"),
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
    if let Some(line) = describe_copying(plan, plan.throttle_bytes_per_second) {
        report.headlines.push((Tone::Plain, line));
    }
    if let Some(over_ms) = plan.traffic_over_ms {
        report.footers.push((
            Tone::Dim,
            format!(
                "traffic is the mean of the last {}, by the timestamps of the records",
                duration_ms(over_ms)
            ),
        ));
    }
    report.warnings = find_warnings(plan);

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
    if plan.traffic_over_ms.is_none() {
        shares.hide(&["leader traffic"]);
    }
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

/// Says how much is copied, and how long that takes the node that sends the most.
pub(crate) fn describe_copying(plan: &PlacementPlan, throttle: Option<u64>) -> Option<String> {
    let sent = plan.nodes.iter().filter_map(|node| node.bytes_to_send);
    let most = sent.clone().max()?;
    if most == 0 {
        return None;
    }

    let total = bytes(sent.fold(0, u64::saturating_add));
    let rate = throttle.unwrap_or(EXAMPLE_BYTES_PER_SECOND).max(1);
    let time = duration_ms(most.div_ceil(rate).saturating_mul(1000));
    Some(match throttle {
        Some(_) => format!(
            "{total} to copy: at least {time} at the throttle of {}/s",
            bytes(rate)
        ),
        None => format!(
            "{total} to copy, with no throttle set; at {}/s it would take at least {time}",
            bytes(rate)
        ),
    })
}

fn find_warnings(plan: &PlacementPlan) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let mut warn = |code: &str, message: String| {
        warnings.push(Warning {
            code: code.to_owned(),
            message,
        })
    };

    for (name, traffic) in &plan.too_hot {
        warn(
            "PARTITION_TOO_HOT",
            format!(
                "{name} takes ~{}/s, which overloads any node that leads it; add partitions, or look for a hot key with chronikctl top keys",
                bytes(*traffic)
            ),
        );
    }
    if plan.traffic_stays_uneven && plan.too_hot.is_empty() {
        let message = "the nodes still differ by more than 20 % afterwards: the busy partitions are too few, or racks, zones, disks or Chronik's rebalance.auto allow no further step";
        warn("TRAFFIC_UNEVEN", message.to_owned());
    }
    if plan.unknown_traffic > 0 {
        warn(
            "TRAFFIC_UNKNOWN",
            format!(
                "the traffic of {} is unknown, so the plan leaves it out",
                plural(plan.unknown_traffic, "partition")
            ),
        );
    }
    if plan.unknown_sizes > 0 {
        warn(
            "SIZE_UNKNOWN",
            format!(
                "the size of {} is unknown, so the plan leaves it out",
                plural(plan.unknown_sizes, "partition")
            ),
        );
    }
    for node in &plan.nodes {
        if let Some(percent) = node.peak_disk_percent
            && percent >= MAX_DISK_PERCENT - 1
        {
            warn(
                "DISK_TOO_FULL",
                format!(
                    "the disk of node {} reaches {percent} %, and has to stay below {MAX_DISK_PERCENT} % to take replicas",
                    node.node_id
                ),
            );
        }
    }
    warnings
}

/// Shows a figure before and after the plan, or once if it stays the same.
fn change_cell<T: PartialEq + Display>(before: Option<T>, after: Option<T>) -> Cell {
    match (before, after) {
        (Some(before), Some(after)) if before != after => format!("{before} -> {after}").into(),
        (before, _) => Cell::maybe(before),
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
    let rate = |traffic: u64| format!("~{}/s", bytes(traffic));
    let difference = share.replicas_after.cast_signed() - share.replicas_before.cast_signed();
    vec![
        share.node_id.into(),
        Cell::maybe(share.rack.as_deref()),
        match (share.reachable, share.drained) {
            (false, _) => Cell::toned(Tone::Bad, "UNREACHABLE"),
            (true, true) => Cell::toned(Tone::Warn, "DRAINED"),
            (true, false) if share.in_maintenance => Cell::toned(Tone::Warn, "MAINTENANCE"),
            (true, false) => Cell::toned(Tone::Good, "available"),
        },
        change_cell(Some(share.replicas_before), Some(share.replicas_after)),
        change_cell(Some(share.preferred_before), Some(share.preferred_after)),
        format!("{difference:+}").into(),
        change_cell(share.bytes_before.map(bytes), share.bytes_after.map(bytes)),
        Cell::maybe(
            share
                .peak_disk_percent
                .map(|percent| format!("{percent} %")),
        ),
        change_cell(
            share.traffic_before.map(rate),
            share.traffic_after.map(rate),
        ),
    ]
}
