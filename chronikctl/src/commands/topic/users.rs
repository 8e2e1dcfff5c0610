//! The producers and the consumer groups that `topic describe` lists.

use std::cmp::Reverse;

use chronik_admin::v1::ClientRow;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::clients::{self, IdempotentProducer, last_write_ago_ms};
use crate::cluster::{Cluster, Part};
use crate::output::{Cell, Column, Report, Table, Tone, quoted};
use crate::session::Session;
use crate::views::clients::{
    ago_text, batch_bytes, bytes_text, describe_lack, describe_producer_source, first_and_count,
    has_principals, name_text, producer_table,
};

/// The most rows of each table. JSON has all.
const MAX_ROWS: usize = 10;

/// Who uses a topic.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct Users {
    /// The clients that have written to it on a connection that is open or has just closed. Absent without an admin API.
    producers: Option<Vec<ClientRow>>,
    /// What the Kafka protocol tells in their place.
    idempotent_producers: Option<Vec<IdempotentProducer>>,
    /// The consumer groups that have committed in it or are assigned it.
    groups: Option<Vec<GroupRow>>,
}

#[derive(Serialize, JsonSchema)]
struct GroupRow {
    group: String,
    state: String,
    members: u64,
    /// In this topic. It is an upper bound if a partition has no commit.
    lag: Option<u64>,
}

impl Users {
    /// The model must have been loaded with the groups and the clients of the topic.
    pub(super) async fn find(session: &Session, cluster: &mut Cluster, topic: &str) -> Users {
        let mut users = Users::default();
        if let Some(counted) = cluster.clients.known() {
            let rows = counted.list.clients.iter();
            users.producers = Some(
                rows.filter(|row| last_write_ago_ms(row).is_some())
                    .cloned()
                    .collect(),
            );
        }
        if cluster.admin.is_none() {
            let written = clients::find_written(cluster, Some(topic), None);
            users.idempotent_producers = clients::load_producers(session, cluster, &written).await;
        }
        if cluster.has(Part::Groups) {
            users.groups = Some(list_groups(cluster, topic));
        }
        users
    }

    pub(super) fn render(&self, report: &mut Report, cluster: &Cluster, topic: &str) {
        if let Some(producers) = &self.producers {
            report.tables.push(client_table(producers));
            report
                .footers
                .extend(describe_omitted(producers.len(), "clients", topic));
            let lack = cluster
                .clients
                .known()
                .and_then(|counted| describe_lack(&counted.list));
            if producers.is_empty()
                && lack.is_none()
                && cluster.why_unavailable(Part::Clients).is_none()
            {
                report.footers.push((
                    Tone::Dim,
                    "no connected client is producing to it".to_owned(),
                ));
            }
            report.footers.extend(lack);
        }

        if let Some(producers) = &self.idempotent_producers {
            report
                .tables
                .push(producer_table(producers.iter().take(MAX_ROWS)));
            report
                .footers
                .extend(describe_omitted(producers.len(), "clients", topic));
            report.footers.push(describe_producer_source(cluster));
        }

        if let Some(groups) = &self.groups {
            report.tables.push(group_table(groups));
            report
                .footers
                .extend(describe_omitted(groups.len(), "groups", topic));
            let has_gap = [Part::Groups, Part::HiddenGroups]
                .iter()
                .any(|part| cluster.why_unavailable(*part).is_some());
            if groups.is_empty() && !has_gap {
                report
                    .footers
                    .push((Tone::Dim, "no consumer group reads it".to_owned()));
            }
        }
    }
}

fn list_groups(cluster: &Cluster, topic: &str) -> Vec<GroupRow> {
    let mut rows = Vec::new();
    for group in &cluster.groups.rows {
        if let Some(in_topic) = group.topics.iter().find(|lag| lag.topic == topic) {
            rows.push(GroupRow {
                group: group.group.clone(),
                state: group.state.clone(),
                members: group.members,
                lag: in_topic.lag,
            });
        }
    }

    rows.sort_by_key(|row| Reverse((row.members > 0, row.lag)));
    rows
}

fn describe_omitted(rows: usize, subject: &str, topic: &str) -> Option<(Tone, String)> {
    if rows <= MAX_ROWS {
        return None;
    }

    let line = format!(
        "{MAX_ROWS} of {rows} {subject}; for more: chronikctl top {subject} --topic={}",
        quoted(topic)
    );
    Some((Tone::Dim, line))
}

fn client_table(producers: &[ClientRow]) -> Table {
    let mut table = Table::new(&[
        Column::shortened("producer"),
        Column::shortened("principal"),
        Column::text("host"),
        Column::number("in/s"),
        Column::number("batch"),
        Column::number("last write"),
        Column::text("software").wide(),
    ]);
    if !has_principals(producers) {
        table.hide(&["principal"]);
    }

    for row in producers.iter().take(MAX_ROWS) {
        table.row(vec![
            name_text(row.client_id.as_deref()).into(),
            name_text(row.principal.as_deref()).into(),
            name_text(row.host.as_deref()).into(),
            bytes_text(row.per_second.unwrap_or_default().bytes_in).into(),
            Cell::maybe(batch_bytes(row).map(bytes_text)),
            Cell::maybe(last_write_ago_ms(row).map(ago_text)),
            Cell::maybe(first_and_count(&row.software)),
        ]);
    }
    table
}

fn group_table(groups: &[GroupRow]) -> Table {
    let mut table = Table::new(&[
        Column::shortened("group"),
        Column::text("state"),
        Column::number("members"),
        Column::number("lag"),
    ]);
    for row in groups.iter().take(MAX_ROWS) {
        table.row(vec![
            row.group.as_str().into(),
            row.state.as_str().into(),
            row.members.into(),
            Cell::maybe(row.lag),
        ]);
    }
    table
}
