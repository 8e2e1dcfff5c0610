//! `chronikctl top clients`: the traffic of each client, as Chronik's nodes have counted it.

use std::collections::BTreeMap;

use chronik_admin::v1::{ClientList, ClientListRequest, ClientRow};
use clap::ValueEnum;
use schemars::JsonSchema;
use serde::Serialize;

use super::Selection;
use super::members::{self, MemberRow};
use crate::cluster::clients::{Grouping, IdempotentProducer};
use crate::cluster::{self, Cluster, NodeId, Part};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, listed, quoted};
use crate::session::Session;
use crate::views::clients::{
    batch_bytes, bytes_text, describe_lack, describe_shared_quota, describe_sum, describe_total,
    first_and_count, has_principals, name_text, quota_flags, rate_text, topics_text,
};
use crate::views::reading::report_unavailable;

#[derive(Debug, Default, PartialEq, clap::Args)]
pub(super) struct Args {
    /// Add up the connections that have this in common
    #[arg(long, value_enum, default_value = "client")]
    pub(super) by: Grouping,
    /// The order of the rows [default: bytes, or records on Kafka]
    #[arg(long, value_enum, value_name = "COLUMN")]
    pub(super) sort: Option<Order>,
    /// Only the clients of this user
    #[arg(long, alias = "principal", value_name = "NAME")]
    pub(super) user: Option<String>,
    /// Only the clients of this node
    #[arg(long, value_name = "NODE")]
    pub(super) node: Option<NodeId>,
    #[command(flatten)]
    pub(super) selection: Selection,
}

/// The admin API has the same names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Order {
    /// Bytes produced and fetched
    Bytes,
    /// Bytes produced
    #[value(aliases = ["in/s", "produce"])]
    In,
    /// Bytes fetched
    #[value(aliases = ["out/s", "fetch"])]
    Out,
    /// Records produced and fetched
    #[value(aliases = ["records/s", "rate"])]
    Records,
    /// Batches produced, which finds producers that do not batch
    #[value(aliases = ["batches/s", "batch"])]
    Batches,
    /// Requests of any kind
    #[value(alias = "req/s")]
    Requests,
    /// Errors in responses
    #[value(alias = "errors/s")]
    Errors,
    /// The share of the time for which a quota has held the client back, with all clients that have met a limit first
    Throttled,
    /// Open connections
    Connections,
    /// New connections, which finds clients that reconnect all the time
    #[value(alias = "connects/s")]
    Connects,
}

/// The clients of a cluster. With Chronik's admin API there are `clients`, and without it `members` and `producers`.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct TopClients {
    /// The rates are means over the last five to ten seconds.
    pub(super) clients: Option<Vec<ClientRow>>,
    /// The sum of the clients that are not listed.
    pub(super) remainder: Option<ClientRow>,
    pub(super) members: Option<Vec<MemberRow>>,
    pub(super) producers: Option<Vec<IdempotentProducer>>,
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut want = args.selection.want(&[Part::Clients]);
    want.clients = create_request(args);
    let cluster = cluster::load(session, &want).await?;
    if let Some(node) = args.node {
        cluster.require_member(node)?;
    }
    cluster.require(Part::Clients)?;

    match cluster.clients.known() {
        Some(counted) => Ok(render(&cluster, &counted.list, args)),
        None => Box::pin(members::run(session, args)).await,
    }
}

fn create_request(args: &Args) -> ClientListRequest {
    let sort = args.sort.and_then(|order| order.to_possible_value());
    let principal = args
        .user
        .as_deref()
        .map(|name| format!("User:{}", name.strip_prefix("User:").unwrap_or(name)));
    ClientListRequest {
        by: args.by.name().to_owned(),
        sort: sort
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default(),
        topic: args.selection.topic.clone().unwrap_or_default(),
        principal: principal.unwrap_or_default(),
        node_id: args.node,
        limit: args.selection.limit(),
    }
}

fn render(cluster: &Cluster, list: &ClientList, args: &Args) -> Report {
    let mut table = Table::new(&choose_columns(list, args));
    for row in &list.clients {
        table.row(list_cells(row));
    }

    let data = TopClients {
        clients: Some(list.clients.clone()),
        remainder: list.remainder.clone(),
        ..TopClients::default()
    };
    let mut report = Report::of("TopClients", &cluster.id, &data);
    report.rows = Rows::Field("clients");
    report.tables.push(table);

    report.headlines.push((Tone::Strong, describe_total(list)));

    if list.remainder.is_some() {
        let line = format!(
            "all others: {}; -n shows more",
            describe_sum(list.remainder.iter())
        );
        report.footers.push((Tone::Dim, line));
    }
    report.footers.extend(describe_lack(list));
    report.footers.extend(describe_limits(list));
    if let Some(first) = list.clients.first()
        && let Some(suggestion) = suggest_quota(first, args)
    {
        report.footers.push(suggestion);
        if args.sort != Some(Order::Connects) {
            report
                .footers
                .extend(describe_shared_quota(&list.clients, args.by));
        }
    }
    report_unavailable(&mut report, cluster);
    report
}

/// Without `-o wide`, a column is left out if it says nothing about these rows.
fn choose_columns(list: &ClientList, args: &Args) -> Vec<Column> {
    let rows = &list.clients;
    let is_by_client = args.by == Grouping::Client;
    let has_errors = rows.iter().any(|row| row.errors_per_second > 0.0);
    let is_throttled = rows.iter().any(|row| row.throttled_share > 0.0);
    let is_limited = rows.iter().any(|row| !row.limits.is_empty());
    let reconnects = rows.iter().any(|row| row.connects_per_second >= 5.0);

    let columns = [
        (
            Column::shortened("client-id"),
            is_by_client || args.by == Grouping::ClientId,
        ),
        (
            Column::shortened("principal"),
            (is_by_client && has_principals(rows)) || args.by == Grouping::Principal,
        ),
        (
            Column::text("host"),
            is_by_client || args.by == Grouping::Host,
        ),
        (Column::text("software"), args.by == Grouping::Software),
        (
            Column::number("connections"),
            !is_by_client || args.sort == Some(Order::Connections),
        ),
        (
            Column::number("connects/s"),
            reconnects || args.sort == Some(Order::Connects),
        ),
        (Column::number("in/s"), true),
        (Column::number("out/s"), true),
        (
            Column::number("records/s"),
            args.sort == Some(Order::Records),
        ),
        (
            Column::number("batches/s"),
            args.sort == Some(Order::Batches),
        ),
        (Column::number("req/s"), true),
        (
            Column::number("throttled"),
            is_throttled || args.sort == Some(Order::Throttled),
        ),
        (
            Column::number("errors/s"),
            has_errors || args.sort == Some(Order::Errors),
        ),
        (Column::number("batch"), true),
        (Column::text("topics"), true),
        (Column::text("nodes"), false),
        (Column::text("last-error"), has_errors),
        (Column::text("limited-by"), is_limited),
    ];
    columns
        .map(|(column, is_shown)| if is_shown { column } else { column.wide() })
        .to_vec()
}

fn list_cells(row: &ClientRow) -> Vec<Cell> {
    let rates = row.per_second.unwrap_or_default();
    let throttled_percent = (row.throttled_share * 100.0).ceil();
    vec![
        name_text(row.client_id.as_deref()).into(),
        name_text(row.principal.as_deref()).into(),
        name_text(row.host.as_deref()).into(),
        Cell::maybe(first_and_count(&row.software)),
        row.connections.into(),
        rate_text(row.connects_per_second).into(),
        bytes_text(rates.bytes_in).into(),
        bytes_text(rates.bytes_out).into(),
        rate_text(rates.records_in + rates.records_out).into(),
        rate_text(rates.batches_in).into(),
        rate_text(row.requests_per_second).into(),
        Cell::toned(
            warn_above_zero(throttled_percent),
            format!("{throttled_percent}%"),
        ),
        Cell::toned(
            warn_above_zero(row.errors_per_second),
            rate_text(row.errors_per_second),
        ),
        Cell::maybe(batch_bytes(row).map(bytes_text)),
        Cell::maybe(topics_text(row)),
        listed(&row.nodes).into(),
        Cell::maybe(row.last_error.as_deref()),
        limits_cell(row),
    ]
}

fn limits_cell(row: &ClientRow) -> Cell {
    if row.limits.is_empty() {
        return Cell::none();
    }
    Cell::toned(Tone::Warn, listed(&Vec::from_iter(row.limits.keys())))
}

/// One line for each limit that a client has met, even if that client has no row of its own.
fn describe_limits(list: &ClientList) -> Vec<(Tone, String)> {
    let rows = list.clients.iter().chain(&list.remainder);
    let limits: BTreeMap<&String, &String> = rows.flat_map(|row| &row.limits).collect();
    limits
        .into_iter()
        .map(|(name, advice)| (Tone::Warn, format!("limited by {name}: {advice}")))
        .collect()
}

fn warn_above_zero(value: f64) -> Tone {
    if value > 0.0 { Tone::Warn } else { Tone::Plain }
}

/// Names the quota that limits what the rows are sorted by.
fn suggest_quota(row: &ClientRow, args: &Args) -> Option<(Tone, String)> {
    let rates = row.per_second.unwrap_or_default();
    let mut entity = quota_flags(row, args.by);
    let limit = match args.sort.unwrap_or(Order::Bytes) {
        Order::In if rates.bytes_in > 0.0 => "producer_byte_rate=RATE",
        Order::Bytes | Order::Records if rates.bytes_in > rates.bytes_out => {
            "producer_byte_rate=RATE"
        }
        Order::Bytes | Order::Records | Order::Out if rates.bytes_out > 0.0 => {
            "consumer_byte_rate=RATE"
        }
        Order::Requests | Order::Batches => "request_percentage=PERCENT",
        Order::Connects => {
            entity = vec![format!("--ip={}", row.host.as_ref()?)];
            "connection_creation_rate=COUNT/s"
        }
        _ => return None,
    };
    if entity.is_empty() {
        return None;
    }

    let entity: Vec<String> = entity.iter().map(|flag| quoted(flag)).collect();
    let line = format!(
        "to throttle the first (the rate applies to each node): chronikctl quota set {} {limit}",
        entity.join(" ")
    );
    Some((Tone::Dim, line))
}
