//! Renders a list of snapshots.

use chronik_admin::v1::{BucketSnapshot, SnapshotFile, SnapshotList, SnapshotNode};

use crate::clock;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, bytes, duration_ms};

const COLUMNS: [Column; 11] = [
    Column::text("snapshot"),
    Column::text("state"),
    Column::text("scope"),
    Column::text("trigger"),
    Column::text("age"),
    Column::number("raft groups"),
    Column::number("index"),
    Column::number("term"),
    Column::number("size"),
    Column::text("created").wide(),
    Column::text("sha256").wide(),
];

const BUCKET_COLUMNS: [Column; 5] = [
    Column::text("in the bucket"),
    Column::text("age"),
    Column::number("size"),
    Column::text("created").wide(),
    Column::text("address").wide(),
];

/// Renders a row for each snapshot, and one for each unreachable node.
pub(crate) fn render(list: &SnapshotList, now_ms: u64) -> Report {
    let mut report = Report::of("SnapshotList", &list.cluster_id, list);
    let mut table = Table::new(&COLUMNS);
    let mut rows = Vec::new();
    for node in &list.nodes {
        if !node.reachable {
            table.row(unreachable_row(node));
            report.warnings.push(Warning {
                code: "NODE_UNREACHABLE".to_owned(),
                message: format!("node {} is unreachable", node.node_id),
            });
        }
        for file in &node.snapshots {
            table.row(row(node.node_id, file, now_ms));
            rows.push(json(node.node_id, file));
        }
    }

    report.tables.push(table);

    if !list.in_bucket.is_empty() {
        let mut table = Table::new(&BUCKET_COLUMNS);
        for copy in &list.in_bucket {
            table.row(bucket_row(copy, now_ms));
            rows.push(serde_json::to_value(copy).expect("a snapshot serializes to JSON"));
        }
        report.tables.push(table);
    }
    if let Some(error) = &list.bucket_error {
        report.warnings.push(Warning {
            code: "BUCKET_UNREADABLE".to_owned(),
            message: format!("the snapshots in the bucket are not listed: {error}"),
        });
    }

    report.rows = Rows::Custom(rows);
    report
}

fn bucket_row(copy: &BucketSnapshot, now_ms: u64) -> Vec<Cell> {
    let id = copy.snapshot_id;
    vec![
        format!("{}/{id}", copy.node_id).into(),
        duration_ms(now_ms.saturating_sub(id)).into(),
        bytes(copy.bytes).into(),
        clock::rfc3339(id).into(),
        copy.address.as_str().into(),
    ]
}

/// Returns a JSON row that includes the node ID.
fn json(node: u64, file: &SnapshotFile) -> serde_json::Value {
    let mut value = serde_json::to_value(file).expect("a snapshot serializes to JSON");
    value["node_id"] = node.into();
    value
}

fn unreachable_row(node: &SnapshotNode) -> Vec<Cell> {
    let mut cells = vec![
        Cell::from(format!("{}/-", node.node_id)),
        Cell::toned(Tone::Bad, "UNREACHABLE"),
    ];
    cells.resize_with(COLUMNS.len(), Cell::none);
    cells
}

fn row(node: u64, file: &SnapshotFile, now_ms: u64) -> Vec<Cell> {
    let state = match file.state.as_str() {
        "complete" => Cell::toned(Tone::Good, "complete"),
        "creating" => Cell::from(format!("creating {}/{}", file.groups, file.groups_total)),
        other => {
            let why = file.error.as_deref().unwrap_or_default();
            Cell::toned(Tone::Bad, format!("{}: {why}", other.to_uppercase()))
        }
    };

    let is_complete = file.state == "complete";
    let number = |value: u64| {
        if is_complete {
            Cell::from(value)
        } else {
            Cell::none()
        }
    };

    let id = file.snapshot_id;
    vec![
        format!("{node}/{id}").into(),
        state,
        file.group.as_deref().unwrap_or("node").into(),
        file.cause.as_str().into(),
        duration_ms(now_ms.saturating_sub(id)).into(),
        number(file.groups),
        number(file.index),
        number(file.term),
        if is_complete {
            bytes(file.bytes).into()
        } else {
            Cell::none()
        },
        clock::rfc3339(id).into(),
        Cell::maybe(is_complete.then_some(&file.sha256)),
    ]
}
