//! Renders the operations that move replicas, and their throttle.

use chronik_admin::v1::{Operation, OperationList, ReassignmentProgress};

use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes, duration_ms, listed, plural};

const COLUMNS: [Column; 7] = [
    Column::number("operation"),
    Column::text("partition"),
    Column::text("from"),
    Column::text("to"),
    Column::text("adding"),
    Column::text("copied"),
    Column::text("waiting for"),
];

pub(crate) fn render(list: &OperationList) -> Report {
    let mut report = Report::of("OperationList", &list.cluster_id, list);
    report.rows = Rows::Field("operations");
    report.headlines.extend(speed(list));
    let mut table = Table::new(&COLUMNS);
    for operation in &list.operations {
        let id = operation.operation_id;
        let (tone, state) = match (operation.reassignments.is_empty(), operation.paused) {
            (true, _) if operation.done < operation.partitions => (Tone::Warn, "ended"),
            (true, _) => (Tone::Good, "done"),
            (false, true) => (Tone::Warn, "PAUSED"),
            (false, false) => (Tone::Warn, "in progress"),
        };
        let count = plural(operation.partitions, "partition");
        let mut line = format!("operation {id}: {state}, {}/{count}", operation.done);
        if !operation.reassignments.is_empty() {
            line.push_str(&format!(", {}", copy_progress(operation)));
        }

        report.headlines.push((tone, line));
        operation
            .reassignments
            .iter()
            .for_each(|reassignment| table.row(row(id, reassignment)));
    }

    report.tables.push(table);
    if list
        .operations
        .iter()
        .all(|operation| operation.reassignments.is_empty())
    {
        report.tables.clear();
    }

    report
}

/// Formats the throttle and the rate of each sending node.
pub(crate) fn speed(list: &OperationList) -> Option<(Tone, String)> {
    let limit = list.throttle_bytes_per_second;
    if limit.is_none() && list.senders.is_empty() {
        return None;
    }

    let mut line = format!("throttle: {}", format_limit(limit));
    for sender in &list.senders {
        let node = sender.node_id;
        let rate = bytes(sender.bytes_per_second);
        line.push_str(&format!("   node {node} sends {rate}/s"));
    }
    Some((Tone::Plain, line))
}

/// Formats the bytes copied, the rate and the remaining time.
fn copy_progress(operation: &Operation) -> String {
    let done = bytes(operation.bytes_done);
    let total = bytes(operation.bytes_total);
    let mut line = format!("{done} of {total} copied");
    if let Some(left) = operation.remaining_ms {
        let rate = bytes(operation.bytes_per_second);
        line.push_str(&format!(" at {rate}/s, {} left", duration_ms(left)));
    }
    line
}

fn row(id: u64, reassignment: &ReassignmentProgress) -> Vec<Cell> {
    let copied = match (reassignment.bytes_done, reassignment.bytes_total) {
        (Some(done), Some(total)) => Some(format!("{}/{}", bytes(done), bytes(total))),
        _ => None,
    };
    vec![
        id.into(),
        reassignment.group.as_str().into(),
        listed(&reassignment.from).into(),
        listed(&reassignment.to).into(),
        listed(&reassignment.adding).into(),
        Cell::maybe(copied),
        match reassignment.waiting_for.as_str() {
            "" => Cell::none(),
            why => Cell::toned(Tone::Warn, why),
        },
    ]
}

/// Formats a limit for display.
pub(crate) fn format_limit(limit: Option<u64>) -> String {
    match limit {
        Some(rate) => format!("{}/s from each node", bytes(rate)),
        None => "no limit".to_owned(),
    }
}

/// Says what an unfinished operation on Kafka depends on.
pub(crate) fn describe_driving(id: u64) -> String {
    format!(
        "operation {id} advances only while the command that started it is running, or `chronikctl rebalance resume {id}`"
    )
}
