//! `chronikctl snapshot inspect`: shows the contents of a snapshot on a node or in a file.

use chronik_admin::v1::{SnapshotContent, SnapshotInspectRequest};

use super::name::{self, Name};
use super::server::SnapshotArgs;
use crate::clock;
use crate::exit::Failure;
use crate::output::{Column, Report, Table, Tone, bytes, plural};
use crate::session::Session;

const COLUMNS: [Column; 9] = [
    Column::text("raft group"),
    Column::number("index"),
    Column::number("term"),
    Column::number("start"),
    Column::number("end"),
    Column::number("producers"),
    Column::number("consumer groups"),
    Column::number("size"),
    Column::number("id").wide(),
];

pub(super) async fn run(session: &Session, args: &SnapshotArgs) -> Result<Report, Failure> {
    let content = match &args.snapshot {
        Name::File(file) => {
            args.examine::<SnapshotContent>(session, "inspect", file)
                .await?
        }
        Name::Stored { node, id } => {
            let stored = name::find_on_node(session, *node, *id).await?;
            let request = SnapshotInspectRequest {
                node_id: stored.node,
                snapshot_id: *id,
            };
            let snapshots = stored.client.snapshots();
            stored
                .client
                .with_timeout(snapshots.inspect(request))
                .await?
        }
    };
    Ok(render(&content))
}

fn render(content: &SnapshotContent) -> Report {
    let mut report = Report::of("SnapshotContent", &content.cluster_id, content);
    let file = content.file.clone().unwrap_or_default();
    let of = match &file.group {
        Some(group) => format!("Raft group {group}"),
        None => format!(
            "{} with {}, {}, metadata version {}",
            plural(content.topics, "topic"),
            plural(content.partitions, "partition"),
            plural(content.consumer_groups, "consumer group"),
            content.catalog_version
        ),
    };

    report.headlines.extend([
        (
            Tone::Strong,
            "state only: records are not included".to_owned(),
        ),
        (Tone::Plain, of),
        (
            Tone::Plain,
            format!(
                "created {} by node {} (incarnation {}, version {}), {}",
                clock::rfc3339(file.snapshot_id),
                content.node_id,
                content.incarnation,
                content.version,
                bytes(file.bytes)
            ),
        ),
    ]);

    let mut table = Table::new(&COLUMNS);
    for group in &content.groups {
        table.row(vec![
            group.name.as_str().into(),
            group.index.into(),
            group.term.into(),
            group.start_offset.into(),
            group.end_offset.into(),
            group.producers.into(),
            group.consumer_groups.into(),
            bytes(group.bytes).into(),
            group.group_id.into(),
        ]);
    }

    report.tables.push(table);
    report
}
