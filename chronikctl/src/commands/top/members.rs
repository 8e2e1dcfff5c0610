//! `chronikctl top clients` without Chronik's admin API: the members of consumer groups, and idempotent producers.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::Serialize;

use super::clients::{Args, Order, TopClients};
use super::sort_descending;
use crate::cluster::clients::{self, Grouping, Member};
use crate::cluster::{self, Cluster, Part};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone};
use crate::session::Session;
use crate::views::clients::{
    KAFKA_NOTE, describe_producer_source, first_and_count, producer_table, rate_text,
};
use crate::views::reading::{report_not_offered, report_unavailable};

/// Members of consumer groups that have a client id or a host in common.
#[derive(Serialize, JsonSchema)]
pub(super) struct MemberRow {
    client_ids: BTreeSet<String>,
    hosts: BTreeSet<String>,
    groups: BTreeSet<String>,
    topics: BTreeSet<String>,
    partitions: u64,
    /// What is produced to their partitions. They consume as much if they keep up.
    records_in_per_second: Option<f64>,
    lag: Option<u64>,
}

const COLUMNS: [Column; 7] = [
    Column::shortened("client-id"),
    Column::text("host"),
    Column::shortened("group"),
    Column::number("partitions"),
    Column::number("records/s"),
    Column::number("lag"),
    Column::text("topics"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    check_offered(args)?;
    let mut cluster = load_members(session, args).await?;
    let written = clients::find_written(&cluster, args.selection.topic.as_deref(), args.node);
    let mut producers = clients::load_producers(session, &mut cluster, &written).await;

    let mut rows = group_members(&cluster, args);
    sort_descending(&mut rows, |row| row.records_in_per_second);
    let mut footers = Vec::from_iter(args.selection.truncate(&mut rows, "consumer"));
    let mut tables = vec![member_table(&rows)];
    if let Some(producers) = &mut producers {
        footers.extend(args.selection.truncate(producers, "producer"));
        footers.push(describe_producer_source(&cluster));
        tables.push(producer_table(producers.iter()));
    }

    let mut lines: Vec<serde_json::Value> = rows.iter().map(|row| serde_json::json!(row)).collect();
    lines.extend(
        producers
            .iter()
            .flatten()
            .map(|producer| serde_json::json!(producer)),
    );
    let data = TopClients {
        members: if cluster.has(Part::Groups) {
            Some(rows)
        } else {
            None
        },
        producers,
        ..TopClients::default()
    };
    let mut report = Report::of("TopClients", &cluster.id, &data);
    report.rows = Rows::Custom(lines);
    report.headlines.push((Tone::Plain, KAFKA_NOTE.to_owned()));
    report.tables = tables;
    report.footers = footers;
    report_unavailable(&mut report, &cluster);
    report_not_offered(
        &mut report,
        Part::Clients,
        "the connections of clients, or their traffic",
    );
    Ok(report)
}

fn check_offered(args: &Args) -> Result<(), Failure> {
    let unknown = if args.user.is_some() || args.by == Grouping::Principal {
        "principals"
    } else if args.by == Grouping::Software {
        "software"
    } else if args.sort.is_some_and(|order| order != Order::Records) {
        "bytes, requests or connections"
    } else {
        return Ok(());
    };

    let message = format!(
        "this needs Chronik's admin API: the Kafka protocol does not tell the {unknown} of clients"
    );
    Err(Failure::not_offered(message).hint("chronikctl top clients"))
}

/// The model has the members only of groups that are wanted by name, so the groups are listed first.
async fn load_members(session: &Session, args: &Args) -> Result<Cluster, Failure> {
    let mut want = args.selection.want(&[Part::Groups]);
    let groups = cluster::load(session, &want).await?.groups.rows;

    let active = groups.into_iter().filter(|row| row.members > 0);
    want.visible_groups = active.map(|row| row.group).collect();
    want.parts.insert(Part::Rates);
    cluster::load(session, &want).await
}

fn group_members(cluster: &Cluster, args: &Args) -> Vec<MemberRow> {
    let is_narrowed = args.node.is_some() || args.selection.topic.is_some();
    let mut by_key: BTreeMap<Vec<&str>, Vec<Member<'_>>> = BTreeMap::new();
    for member in clients::list_members(cluster, args.node) {
        if is_narrowed && member.partitions == 0 {
            continue;
        }

        let client_id = member.identity.client_id.as_str();
        let host = member.identity.client_host.as_str();
        let key = match args.by {
            Grouping::ClientId => vec![client_id],
            Grouping::Host => vec![host],
            _ => vec![client_id, host, member.group],
        };
        by_key.entry(key).or_default().push(member);
    }
    by_key
        .values()
        .map(|members| sum_members(members))
        .collect()
}

fn sum_members(members: &[Member<'_>]) -> MemberRow {
    let hosts = members
        .iter()
        .map(|member| member.identity.client_host.trim_start_matches('/'));
    let topics = members
        .iter()
        .flat_map(|member| member.topics.iter().copied());
    MemberRow {
        client_ids: members
            .iter()
            .map(|member| member.identity.client_id.clone())
            .collect(),
        hosts: hosts.map(str::to_owned).collect(),
        groups: members
            .iter()
            .map(|member| member.group.to_owned())
            .collect(),
        topics: topics.map(str::to_owned).collect(),
        partitions: members.iter().map(|member| member.partitions).sum(),
        records_in_per_second: members.iter().map(|member| member.inflow.get()).sum(),
        lag: members.iter().map(|member| member.lag).sum(),
    }
}

fn member_table(rows: &[MemberRow]) -> Table {
    let mut table = Table::new(&COLUMNS);
    for row in rows {
        table.row(vec![
            Cell::maybe(first_and_count(&row.client_ids)),
            Cell::maybe(first_and_count(&row.hosts)),
            Cell::maybe(first_and_count(&row.groups)),
            row.partitions.into(),
            Cell::maybe(row.records_in_per_second.map(rate_text)),
            Cell::maybe(row.lag),
            Cell::maybe(first_and_count(&row.topics)),
        ]);
    }
    table
}
