//! How clients are shown by `top`, by `topic describe` and in the dashboard, and which quota would limit one.

use chronik_admin::CUT_MARK;
use chronik_admin::v1::{ClientList, ClientRow};

use crate::cluster::Cluster;
use crate::cluster::clients::{Grouping, IdempotentProducer};
use crate::output::{Cell, Column, Table, Tone, bytes, duration_ms, escape, listed, plural};

const ANONYMOUS: &str = "User:ANONYMOUS";
pub(crate) const KAFKA_NOTE: &str =
    "The Kafka protocol names only group members and idempotent producers.";

/// A principal, a client id or a host.
pub(crate) fn name_text(name: Option<&str>) -> String {
    match name {
        None => "(several)".to_owned(),
        Some("") => "(none)".to_owned(),
        Some(name) => escape(name, &[]),
    }
}

/// `orders +2`.
pub(crate) fn first_and_count<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> Option<String> {
    let mut names = names.into_iter();
    let first = escape(names.next()?.as_ref(), &[]);
    match names.count() {
        0 => Some(first),
        more => Some(format!("{first} +{more}")),
    }
}

/// The busiest topic, and the number of the others.
pub(crate) fn topics_text(row: &ClientRow) -> Option<String> {
    if row.other_topics_per_second.is_some() {
        return Some(format!("{} +many", escape(&row.topics.first()?.topic, &[])));
    }
    first_and_count(row.topics.iter().map(|topic| &topic.topic))
}

/// The mean size of the produced batches.
pub(crate) fn batch_bytes(row: &ClientRow) -> Option<f64> {
    let rates = row.per_second?;
    if rates.batches_in > 0.0 {
        Some(rates.bytes_in / rates.batches_in)
    } else {
        None
    }
}

/// A low rate keeps a decimal, so that one error in ten seconds does not read as none.
pub(crate) fn rate_text(rate: f64) -> String {
    if rate > 0.0 && rate < 10.0 {
        format!("{rate:.1}")
    } else {
        format!("{rate:.0}")
    }
}

pub(crate) fn bytes_text(size: f64) -> String {
    bytes(size.round() as u64)
}

pub(crate) fn ago_text(ms: u64) -> String {
    format!("{} ago", duration_ms(ms))
}

/// Whether the principal says anything. Without logins it is the same in every row.
pub(crate) fn has_principals(rows: &[ClientRow]) -> bool {
    rows.iter()
        .any(|row| row.principal.as_deref() != Some(ANONYMOUS))
}

pub(crate) fn describe_total(list: &ClientList) -> String {
    let sum = describe_sum(list.clients.iter().chain(&list.remainder));
    let mut line = format!("{sum}, over the last 5 to 10 s");
    if !list.unreachable_nodes.is_empty() {
        line += &format!(", without node {}", listed(&list.unreachable_nodes));
    }
    line
}

pub(crate) fn describe_sum<'a>(rows: impl Iterator<Item = &'a ClientRow>) -> String {
    let mut connections = 0;
    let mut bytes_in = 0.0;
    let mut bytes_out = 0.0;
    for row in rows {
        let rates = row.per_second.unwrap_or_default();
        connections += row.connections;
        bytes_in += rates.bytes_in;
        bytes_out += rates.bytes_out;
    }
    format!(
        "{}, {}/s in, {}/s out",
        plural(connections, "connection"),
        bytes_text(bytes_in),
        bytes_text(bytes_out)
    )
}

/// Warns that a list of one topic's clients may be incomplete.
pub(crate) fn describe_lack(list: &ClientList) -> Option<(Tone, String)> {
    if !list.may_lack_traffic {
        return None;
    }

    let line = "clients that use more than eight topics may be missing; `chronikctl top clients` marks them with +many";
    Some((Tone::Warn, line.to_owned()))
}

/// Says which partitions were asked for their idempotent producers.
pub(crate) fn describe_producer_source(cluster: &Cluster) -> (Tone, String) {
    let line = if cluster.is_chronik {
        "without Chronik's admin port, only the idempotent producers of up to 200 partitions that are being written are known"
    } else {
        "Kafka names only idempotent producers, by their id; up to 200 of the busiest partitions were asked"
    };
    (Tone::Dim, line.to_owned())
}

pub(crate) fn producer_table<'a>(
    producers: impl IntoIterator<Item = &'a IdempotentProducer>,
) -> Table {
    let mut table = Table::new(&[
        Column::number("producer id"),
        Column::text("topics"),
        Column::number("partitions"),
        Column::number("last write"),
    ]);
    for producer in producers {
        table.row(vec![
            producer.producer_id.into(),
            Cell::maybe(first_and_count(&producer.topics)),
            producer.partitions.into(),
            Cell::maybe(producer.last_write_ago_ms.map(ago_text)),
        ]);
    }
    table
}

/// Returns the flags of `quota set` that select the clients of a row, or none if no quota is that narrow.
pub(crate) fn quota_flags(row: &ClientRow, grouping: Grouping) -> Vec<String> {
    let mut flags = Vec::new();
    // A quota for the anonymous user would limit every client that has not logged in.
    if row.principal() != ANONYMOUS {
        flags.extend(entity_flag("--user", row.principal()));
    }
    if grouping != Grouping::Principal {
        flags.extend(entity_flag("--client-id", row.client_id()));
    }
    flags
}

/// Warns if the quota of the first row selects other rows too. Many applications keep their library's default client id.
pub(crate) fn describe_shared_quota(
    rows: &[ClientRow],
    grouping: Grouping,
) -> Option<(Tone, String)> {
    let (first, others) = rows.split_first()?;
    let entity = quota_flags(first, grouping);
    let sharing = others
        .iter()
        .map(|row| quota_flags(row, grouping))
        .filter(|flags| entity.iter().all(|flag| flags.contains(flag)))
        .count();
    if sharing == 0 {
        return None;
    }

    let line = format!(
        "{} of this list would share that quota, which goes by user and client id only",
        plural(sharing as u64, "other row")
    );
    Some((Tone::Warn, line))
}

/// With `=`, a name that a client has chosen cannot be taken for another flag.
pub(crate) fn entity_flag(flag: &str, name: &str) -> Option<String> {
    if name.is_empty() || name.ends_with(CUT_MARK) || escape(name, &[]) != name {
        return None;
    }
    Some(format!("{flag}={name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_for_a_client_id_that_others_use_comes_with_a_warning() {
        let rows = ["rdkafka", "shop", "rdkafka"].map(|client_id| ClientRow {
            principal: Some(ANONYMOUS.to_owned()),
            client_id: Some(client_id.to_owned()),
            ..ClientRow::default()
        });

        let (_, line) = describe_shared_quota(&rows, Grouping::Client).unwrap();
        assert!(line.starts_with("1 other row "), "{line}");
        assert!(describe_shared_quota(&rows[1..], Grouping::Client).is_none());
    }

    #[test]
    fn a_quota_names_only_what_identifies_the_client() {
        for (principal, client_id, grouping, expected) in [
            (
                "User:alice",
                "shop",
                Grouping::Client,
                "--user=User:alice --client-id=shop",
            ),
            (
                "User:alice",
                "shop",
                Grouping::Principal,
                "--user=User:alice",
            ),
            (
                "User:alice",
                "too-long…",
                Grouping::Client,
                "--user=User:alice",
            ),
            (ANONYMOUS, "--yes", Grouping::Client, "--client-id=--yes"),
            (ANONYMOUS, "\x1b[2J", Grouping::Client, ""),
            (ANONYMOUS, "", Grouping::Client, ""),
        ] {
            let row = ClientRow {
                principal: Some(principal.to_owned()),
                client_id: Some(client_id.to_owned()),
                ..ClientRow::default()
            };
            assert_eq!(quota_flags(&row, grouping).join(" "), expected);
        }
    }
}
