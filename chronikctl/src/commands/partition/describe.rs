//! `chronikctl partition describe`: shows each replica's view of one partition, and the offsets that clients see.

use chronik_admin::Code;
use chronik_admin::v1::{RaftGroup, RaftView};
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::admin;
use crate::cluster::kafka::lookup::offset_bounds;
use crate::diagnosis::raft::in_term;
use crate::exit::Failure;
use crate::output::{Report, Tone};
use crate::session::Session;
use crate::views;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// As TOPIC/PARTITION
    #[arg(value_name = "TOPIC/PARTITION", value_parser = crate::args::partition)]
    partition: (String, i32),
}

/// One partition.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PartitionDescription {
    name: String,
    /// The log start offset and the next offset to be written; absent while the partition has no leader.
    start: Option<i64>,
    end: Option<i64>,
    in_sync: Vec<u64>,
    /// Each node's view of the Raft group.
    group: RaftGroup,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (topic, number) = &args.partition;
    let name = format!("{topic}/{number}");
    let (_, status) = admin::raft_status(session, &name, true).await?;
    session.check_cluster(&status.cluster_id)?;

    let group = status.groups.into_iter().next().ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no partition {name}"))
            .hint("chronikctl partition list")
    })?;
    let (start, end) = match session.kafka().await {
        Ok(mut kafka) => offset_bounds(&mut kafka, topic).await,
        // The replicas' views are useful even without the offsets.
        Err(_) => Default::default(),
    };
    let described = PartitionDescription {
        name,
        start: start.get(number).copied(),
        end: end.get(number).copied(),
        in_sync: in_sync(&group.views),
        group,
    };
    let mut report = Report::of("Partition", &status.cluster_id, &described);
    report.headlines.push(headline(&described));

    let groups = std::slice::from_ref(&described.group);
    report.tables.push(views::raft::groups(groups));
    Ok(report)
}

fn in_sync(views: &[RaftView]) -> Vec<u64> {
    let progress = views.iter().flat_map(|view| &view.progress);
    let in_sync = progress.filter(|peer| peer.in_sync);
    in_sync.map(|peer| peer.node_id).collect()
}

fn headline(described: &PartitionDescription) -> (Tone, String) {
    let known =
        |offset: Option<i64>| offset.map_or_else(|| "?".to_owned(), |item| item.to_string());
    let in_sync: Vec<String> = described.in_sync.iter().map(u64::to_string).collect();
    let (tone, leader) = match described.group.leader {
        Some(node) => (Tone::Strong, format!("led by node {node}")),
        None => (Tone::Bad, "LEADERLESS".to_owned()),
    };
    let line = format!(
        "{}: {leader}{}, ISR {}, offsets {} to {}",
        described.name,
        in_term(described.group.term),
        if in_sync.is_empty() {
            "?".to_owned()
        } else {
            in_sync.join(",")
        },
        known(described.start),
        known(described.end),
    );
    (tone, line)
}
