//! `chronikctl storage status`: a row for each node, and one for each damaged range with the next step.

use std::collections::BTreeSet;

use chronik_admin::client::Client;
use chronik_admin::v1::{
    DamagedRange, NodeStorage, ScrubPass, ScrubStatus, StorageStatus, StorageStatusRequest,
};

use crate::clock;
use crate::exit::{Failure, Verdict};
use crate::output::{
    Cell, Column, Report, Rows, Table, Tone, Warning, bytes, duration_ms, operand, plural,
};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only this node
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
}

const NODE_COLUMNS: [Column; 15] = [
    Column::number("node"),
    Column::number("wal"),
    Column::number("dead"),
    Column::number("oldest-deleted"),
    Column::number("window").wide(),
    Column::number("index").wide(),
    Column::number("to-move"),
    Column::number("cold"),
    Column::number("files"),
    Column::number("to-compact"),
    Column::number("remote"),
    Column::number("to-upload"),
    Column::text("scrub"),
    Column::text("last-scrub"),
    Column::text("next-scrub").wide(),
];

const DAMAGE_COLUMNS: [Column; 8] = [
    Column::number("node"),
    Column::text("partition"),
    Column::text("offsets"),
    Column::text("repair"),
    Column::text("next"),
    Column::text("file").wide(),
    Column::number("position").wide(),
    Column::text("reason").wide(),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (_, status) = fetch(session, args.node).await?;
    Ok(render(&status))
}

pub(super) async fn fetch(
    session: &Session,
    node_id: Option<u64>,
) -> Result<(Client, StorageStatus), Failure> {
    let query = |client: Client| async move {
        let storage = client.storage();
        let request = StorageStatusRequest { node_id };
        client.with_timeout(storage.status(request)).await
    };
    let (client, status) = session.query(query).await?;
    session.check_cluster(&status.cluster_id)?;
    Ok((client, status))
}

pub(super) fn render(status: &StorageStatus) -> Report {
    let mut report = Report::of("StorageStatus", &status.cluster_id, status);
    let mut nodes = Table::new(&NODE_COLUMNS);
    let mut damage = Table::new(&DAMAGE_COLUMNS);
    for node in &status.nodes {
        nodes.row(node_row(node));
        for found in &node.damage {
            let range = found.range.clone().unwrap_or_default();
            damage.row(damage_row(node.node_id, &found.group, range));
        }
        report
            .warnings
            .extend(node.error.iter().map(|error| Warning {
                code: "NODE_UNREACHABLE".to_owned(),
                message: format!("node {}: {error}", node.node_id),
            }));
        let notes = describe_obstacles(node).into_iter();
        let notes = notes.map(|note| (Tone::Warn, format!("node {}: {note}", node.node_id)));
        report.footers.extend(notes);
    }
    let exemptions = describe_exemptions(status).into_iter();
    report
        .footers
        .extend(exemptions.map(|note| (Tone::Plain, note)));

    let ranges = status.nodes.iter().map(count_damage).sum();
    let headline = match ranges {
        0 => (Tone::Good, "no known damage".to_owned()),
        _ => {
            report.verdict = Verdict::No;
            let ranges = plural(ranges, "range");
            (Tone::Bad, format!("DAMAGED: {ranges} not repaired"))
        }
    };
    report.headlines.push(headline);
    report.rows = Rows::Field("nodes");
    report.tables = vec![nodes, damage];
    report
}

fn count_damage(node: &NodeStorage) -> u64 {
    let lost = node
        .tiering
        .as_ref()
        .map_or(0, |tiering| tiering.lost_objects.len());
    node.damaged_ranges + lost as u64
}

/// The pass that the node is working on.
fn running_pass(scrub: &ScrubStatus) -> Option<&ScrubPass> {
    let mut passes = scrub.requested.iter().chain(&scrub.scheduled);
    passes.find(|pass| pass.state == "running")
}

fn node_row(node: &NodeStorage) -> Vec<Cell> {
    let Some(scrub) = &node.scrub else {
        let mut cells = vec![node.node_id.into(), Cell::toned(Tone::Bad, "UNREACHABLE")];
        cells.resize_with(NODE_COLUMNS.len(), Cell::none);
        return cells;
    };

    let progress = running_pass(scrub).map(|pass| {
        let percent = pass.done_bytes.saturating_mul(100) / pass.total_bytes.max(1);
        let scope = pass.scope.as_ref().map(|scope| format!(" ({scope})"));
        let total = bytes(pass.total_bytes);
        let scope = scope.unwrap_or_default();
        format!("{percent}% of {total}{scope}")
    });

    vec![
        node.node_id.into(),
        bytes(node.wal_bytes).into(),
        bytes(node.wal_dead_bytes).into(),
        Cell::maybe(node.oldest_deletion_age_ms.map(duration_ms)),
        bytes(node.wal_keep_bytes).into(),
        format!(
            "{} of {}",
            bytes(node.wal_index_bytes),
            bytes(node.wal_index_budget_bytes)
        )
        .into(),
        bytes(node.move_backlog_bytes).into(),
        bytes(node.cold_bytes).into(),
        node.cold_files.into(),
        node.compaction_backlog.into(),
        Cell::maybe(
            node.tiering
                .as_ref()
                .map(|tiering| bytes(tiering.remote_bytes)),
        ),
        Cell::maybe(
            node.tiering
                .as_ref()
                .map(|tiering| bytes(tiering.backlog_bytes)),
        ),
        progress.as_deref().unwrap_or("idle").into(),
        Cell::maybe(scrub.completed_at_ms.map(clock::rfc3339)),
        clock::rfc3339(scrub.next_at_ms).into(),
    ]
}

fn damage_row(node: u64, group: &str, range: DamagedRange) -> Vec<Cell> {
    let offsets = match (range.first_offset, range.last_offset) {
        (Some(first), Some(last)) => Some(format!("{first} to {last}")),
        _ => None,
    };
    let (tone, next) = match (range.state.as_str(), range.waiting_for.first()) {
        ("repairing" | "rebuilding", _) => (Tone::Warn, None),
        ("waiting", Some(peer)) => (Tone::Bad, Some(format!("explain node {peer}"))),
        ("lost", _) => {
            let skip = format!("storage skip --dry-run {}", operand(group));
            (Tone::Bad, Some(skip))
        }
        ("disabled", _) => (Tone::Bad, Some("upgrade status".to_owned())),
        _ => (Tone::Bad, Some("doctor".to_owned())),
    };

    vec![
        node.into(),
        group.into(),
        Cell::maybe(offsets),
        Cell::toned(tone, range.state),
        Cell::maybe(next.map(|next| format!("chronikctl {next}"))),
        range.file.into(),
        range.position.into(),
        range.reason.into(),
    ]
}

/// Names the places that may hold deleted records beyond the erasure deadline.
fn describe_exemptions(status: &StorageStatus) -> Vec<String> {
    let mut notes = Vec::new();
    let mut buckets = BTreeSet::new();
    for node in &status.nodes {
        buckets.extend(node.bucket_url.as_deref());
        for directory in &node.set_aside_directories {
            notes.push(format!(
                "node {}: deleted records are not erased from {directory}, which was set aside",
                node.node_id
            ));
        }
    }

    for bucket in buckets {
        notes.push(format!(
            "the erasure deadline does not cover backups and tiered records in {bucket}; see chronikctl backup list"
        ));
    }
    notes
}

/// Says what keeps a node from moving data to cold files and to the bucket, and what follows from that.
fn describe_obstacles(node: &NodeStorage) -> Vec<String> {
    let mut notes = Vec::new();

    if let Some(group) = &node.pinned_by {
        notes.push(format!(
            "uncommitted or damaged entries keep {} in the WAL; see chronikctl raft status {group}",
            plural(node.pinned_segments, "segment")
        ));
    }

    if let Some(limit) = node.produce_rate_limit {
        notes.push(format!(
            "moves to cold files do not keep up, so producers are slowed to {}/s",
            bytes(limit)
        ));
    }

    if node
        .oldest_deletion_age_ms
        .is_some_and(|age_ms| age_ms > node.erase_within_ms)
    {
        notes.push(format!(
            "deleted records are still on the disk after the deadline of {}; see chronikctl doctor",
            duration_ms(node.erase_within_ms)
        ));
    }

    if let Some(tiering) = &node.tiering {
        notes.extend(tiering.error.iter().map(|error| {
            let time = duration_ms(tiering.failing_ms);
            format!("uploads have failed for {time}: {error}; see chronikctl storage check")
        }));
        if tiering.backfill_bytes > 0 {
            let missing = bytes(tiering.backfill_bytes);
            notes.push(format!(
                "its replicas have yet to download {missing} of older records"
            ));
        }
        notes.extend(tiering.backfill_error.clone());
        let lost = tiering.lost_objects.iter();
        notes.extend(lost.map(|object| format!("missing or damaged in the bucket: {object}")));
    }

    notes
}
