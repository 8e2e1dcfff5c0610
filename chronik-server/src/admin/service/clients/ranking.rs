//! Groups and sorts rows of clients: first those of a node's connections, then those of all nodes. What does not fit
//! into a list is added to its remainder, so the totals stay right.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use chronik_admin::v1::{ClientList, ClientListRequest, ClientRates, ClientRow, ClientTopic};
use chronik_admin::{AdminError, Code};

use crate::traffic::MAX_TOPICS;

const MAX_ROWS: usize = 500;
const MAX_SOFTWARE_NAMES: usize = 4;

/// What the connections of one row have in common.
type Key = Vec<Option<String>>;
type KeyOf = fn(&ClientRow) -> Key;
type WeightOf = fn(&ClientRow) -> f64;

/// The values of `by`. The first is the default.
const GROUPINGS: [(&str, KeyOf); 5] = [
    ("client", |row| {
        vec![
            row.client_id.clone(),
            row.principal.clone(),
            row.host.clone(),
        ]
    }),
    ("principal", |row| vec![row.principal.clone()]),
    ("client-id", |row| vec![row.client_id.clone()]),
    ("host", |row| vec![row.host.clone()]),
    ("software", |row| vec![row.software.first().cloned()]),
];

/// The values of `sort`. The first is the default.
const ORDERS: [(&str, WeightOf); 10] = [
    ("bytes", |row| total_bytes(row.per_second)),
    ("in", |row| row.per_second.unwrap_or_default().bytes_in),
    ("out", |row| row.per_second.unwrap_or_default().bytes_out),
    ("records", |row| {
        row.per_second
            .map_or(0.0, |rates| rates.records_in + rates.records_out)
    }),
    ("batches", |row| {
        row.per_second.unwrap_or_default().batches_in
    }),
    ("requests", |row| row.requests_per_second),
    ("errors", |row| row.errors_per_second),
    ("throttled", |row| {
        // A budget delays or refuses a client without muting it.
        row.throttled_share + f64::from(!row.limits.is_empty())
    }),
    ("connections", |row| row.connections as f64),
    ("connects", |row| row.connects_per_second),
];

pub(super) struct Ranking {
    key_of: KeyOf,
    weight_of: WeightOf,
    limit: usize,
    rows: BTreeMap<Key, ClientRow>,
    remainder: Option<ClientRow>,
}

impl Ranking {
    pub(super) fn new(request: &ClientListRequest) -> Result<Ranking, AdminError> {
        let limit = match request.limit as usize {
            0 => MAX_ROWS,
            limit => limit.min(MAX_ROWS),
        };
        Ok(Ranking {
            key_of: find_choice("by", &request.by, &GROUPINGS)?,
            weight_of: find_choice("sort", &request.sort, &ORDERS)?,
            limit,
            rows: BTreeMap::new(),
            remainder: None,
        })
    }

    pub(super) fn add(&mut self, row: ClientRow) {
        match self.rows.entry((self.key_of)(&row)) {
            Entry::Occupied(known) => merge_rows(known.into_mut(), row),
            Entry::Vacant(place) => _ = place.insert(row),
        }
    }

    pub(super) fn add_list(&mut self, list: ClientList) {
        for row in list.clients {
            self.add(row);
        }
        if let Some(row) = list.remainder {
            self.add_to_remainder(row);
        }
    }

    pub(super) fn finish(mut self) -> ClientList {
        let weight_of = self.weight_of;
        let mut clients: Vec<ClientRow> = std::mem::take(&mut self.rows).into_values().collect();
        clients.sort_by(|first, second| {
            let by_weight = weight_of(second).total_cmp(&weight_of(first));
            // Idle producers come before the consumers that would otherwise crowd them out of a topic's producers.
            by_weight.then_with(|| has_written(second).cmp(&has_written(first)))
        });
        for row in clients.split_off(self.limit.min(clients.len())) {
            self.add_to_remainder(row);
        }

        for row in clients.iter_mut().chain(&mut self.remainder) {
            rank_topics(row);
        }
        ClientList {
            clients,
            remainder: self.remainder,
            ..ClientList::default()
        }
    }

    fn add_to_remainder(&mut self, row: ClientRow) {
        merge_rows(self.remainder.get_or_insert_default(), row);
    }
}

fn find_choice<T: Copy>(field: &str, value: &str, choices: &[(&str, T)]) -> Result<T, AdminError> {
    if let Some((_, choice)) = choices
        .iter()
        .find(|(name, _)| value.is_empty() || *name == value)
    {
        return Ok(*choice);
    }

    let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
    let message = format!("`{field}` must be one of {}", names.join(", "));
    Err(AdminError::new(Code::InvalidArgument, message))
}

fn has_written(row: &ClientRow) -> bool {
    row.topics
        .iter()
        .any(|topic| topic.last_write_ago_ms.is_some())
}

/// The topics are only collected here. [`rank_topics`] adds them up.
fn merge_rows(sum: &mut ClientRow, row: ClientRow) {
    keep_if_equal(&mut sum.principal, row.principal);
    keep_if_equal(&mut sum.client_id, row.client_id);
    keep_if_equal(&mut sum.host, row.host);
    unite(&mut sum.nodes, row.nodes);
    unite(&mut sum.software, row.software);
    sum.software.truncate(MAX_SOFTWARE_NAMES);

    if row.errors_per_second > sum.errors_per_second {
        sum.last_error = row.last_error;
    }
    sum.connections += row.connections;
    sum.connects_per_second += row.connects_per_second;
    sum.requests_per_second += row.requests_per_second;
    sum.errors_per_second += row.errors_per_second;
    sum.throttled_share = sum.throttled_share.max(row.throttled_share);
    sum.limits.extend(row.limits);

    add_rates(&mut sum.per_second, row.per_second);
    add_rates(
        &mut sum.other_topics_per_second,
        row.other_topics_per_second,
    );
    sum.topics.extend(row.topics);
}

fn keep_if_equal(kept: &mut Option<String>, other: Option<String>) {
    if *kept != other {
        *kept = None;
    }
}

fn unite<T: Ord>(items: &mut Vec<T>, more: Vec<T>) {
    items.extend(more);
    items.sort_unstable();
    items.dedup();
}

/// Leaves one entry for each of the busiest topics.
fn rank_topics(row: &mut ClientRow) {
    let mut by_name: BTreeMap<String, ClientTopic> = BTreeMap::new();
    for topic in row.topics.drain(..) {
        let sum = by_name.entry(topic.topic.clone()).or_default();
        sum.topic = topic.topic;
        sum.last_write_ago_ms = sum
            .last_write_ago_ms
            .into_iter()
            .chain(topic.last_write_ago_ms)
            .min();
        add_rates(&mut sum.per_second, topic.per_second);
    }

    let mut topics: Vec<ClientTopic> = by_name.into_values().collect();
    topics.sort_by(|first, second| {
        total_bytes(second.per_second).total_cmp(&total_bytes(first.per_second))
    });
    for topic in topics.split_off(MAX_TOPICS.min(topics.len())) {
        add_rates(&mut row.other_topics_per_second, topic.per_second);
    }
    row.topics = topics;
}

fn add_rates(sum: &mut Option<ClientRates>, rates: Option<ClientRates>) {
    let Some(rates) = rates else { return };
    let sum = sum.get_or_insert_default();
    sum.bytes_in += rates.bytes_in;
    sum.records_in += rates.records_in;
    sum.batches_in += rates.batches_in;
    sum.bytes_out += rates.bytes_out;
    sum.records_out += rates.records_out;
}

fn total_bytes(rates: Option<ClientRates>) -> f64 {
    rates.map_or(0.0, |rates| rates.bytes_in + rates.bytes_out)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two nodes have the same 600 clients on one host. Client N writes N bytes a second to topic N on each.
    fn rank(by: &str) -> ClientList {
        let request = ClientListRequest {
            by: by.to_owned(),
            ..ClientListRequest::default()
        };
        let mut cluster = Ranking::new(&request).unwrap();
        for node in [1, 2] {
            let mut local = Ranking::new(&request).unwrap();
            for number in 1..=600 {
                local.add(client(node, number));
            }
            cluster.add_list(local.finish());
        }
        cluster.finish()
    }

    fn client(node: u64, number: u32) -> ClientRow {
        let per_second = Some(ClientRates {
            bytes_in: number.into(),
            ..ClientRates::default()
        });
        ClientRow {
            client_id: Some(format!("client-{number}")),
            host: Some("10.0.0.7".to_owned()),
            nodes: vec![node],
            per_second,
            topics: vec![ClientTopic {
                topic: format!("topic-{number}"),
                per_second,
                last_write_ago_ms: None,
            }],
            ..ClientRow::default()
        }
    }

    #[test]
    fn the_rows_and_the_remainder_add_up() {
        let list = rank("");
        assert_eq!(list.clients.len(), MAX_ROWS);
        assert_eq!(list.clients[0].client_id.as_deref(), Some("client-600"));
        assert_eq!(list.clients[0].nodes, [1, 2]);

        let rows = list.clients.iter().chain(&list.remainder);
        let bytes: f64 = rows.map(|row| total_bytes(row.per_second)).sum();
        assert_eq!(bytes, 600.0 * 601.0);
    }

    #[test]
    fn a_group_keeps_what_its_clients_share_and_its_busiest_topics() {
        let row = rank("host").clients.remove(0);
        assert_eq!(row.host.as_deref(), Some("10.0.0.7"));
        assert_eq!(row.client_id, None);
        assert_eq!(row.topics.len(), MAX_TOPICS);
        assert_eq!(row.topics[0].topic, "topic-600");

        let named: f64 = row
            .topics
            .iter()
            .map(|topic| total_bytes(topic.per_second))
            .sum();
        assert_eq!(
            named + total_bytes(row.other_topics_per_second),
            600.0 * 601.0
        );
    }
}
