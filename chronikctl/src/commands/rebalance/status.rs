//! `chronikctl rebalance status`: shows the operations in progress, or one operation, which may be complete.

use chronik_admin::client::Client;
use chronik_admin::v1::{Operation, OperationList, OperationsRequest, ReassignmentProgress};

use super::plan::listed;
use super::throttle::format_limit;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, bytes, duration_ms, note, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Operation ID
    #[arg(value_name = "OPERATION")]
    operation: Option<u64>,
}

const COLUMNS: [Column; 7] = [
    Column::number("operation"),
    Column::text("partition"),
    Column::text("from"),
    Column::text("to"),
    Column::text("adding"),
    Column::text("copied"),
    Column::text("waiting for"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let list = operations(session, args.operation).await?;
    if list.operations.is_empty() {
        note("no reassignments in progress");
    }
    Ok(render(&list))
}

/// Fetches operations.
pub(crate) async fn operations(
    session: &Session,
    operation_id: Option<u64>,
) -> Result<OperationList, Failure> {
    let (_, list) = fetch(session, operation_id).await?;
    Ok(list)
}

/// Fetches operations, and also returns the client of the responding node.
pub(super) async fn fetch(
    session: &Session,
    operation_id: Option<u64>,
) -> Result<(Client, OperationList), Failure> {
    let call = |client: Client| async move {
        let mut placement = client.placement();
        let request = OperationsRequest { operation_id };
        client.with_timeout(placement.operations(request)).await
    };
    let (client, list) = session.query(call).await?;
    session.check_cluster(&list.cluster_id)?;
    Ok((client, list))
}

/// Builds the output for only these operations, possibly none, plus the state common to all reassignments.
pub(super) async fn only(session: &Session, wanted: Vec<Operation>) -> Result<Report, Failure> {
    let all = operations(session, None).await?;
    Ok(render(&OperationList {
        operations: wanted,
        ..all
    }))
}

pub(crate) fn render(list: &OperationList) -> Report {
    let mut report = Report::of("OperationList", &list.cluster_id, list);
    report.rows = Rows::Field("operations");
    report.headlines.extend(speed(list));
    let mut table = Table::new(&COLUMNS);
    for operation in &list.operations {
        let id = operation.operation_id;
        let (tone, state) = match (operation.reassignments.is_empty(), operation.paused) {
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
