//! Who uses the cluster. Chronik counts every connection. The Kafka protocol reveals only the members of consumer
//! groups, and idempotent producers by their id.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::client::Client;
use chronik_admin::v1::{
    ClientList, ClientListRequest, ClientRow, Group, GroupMember, GroupOffset,
};
use chronik_admin::{AdminError, Code};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::transactions::{self, Producer};
use super::{Cluster, NodeId, Part, PartitionSet, Reading, Sources, Why};
use crate::exit::Failure;
use crate::output::{listed, nodes_are};
use crate::session::Session;

/// No more partitions than this are asked for their producers.
const MAX_PRODUCER_PARTITIONS: usize = 200;

/// What the connections of one row have in common.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Grouping {
    /// The principal, the client id and the host together
    #[default]
    Client,
    /// The user that has logged in
    #[value(alias = "user")]
    Principal,
    /// The client's `client.id`
    ClientId,
    /// The IP address
    #[value(alias = "ip")]
    Host,
    /// The client library and its version
    Software,
}

/// What Chronik's nodes have counted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Counted {
    /// Says which clients these are, so that a page does not show those that were loaded for another.
    pub(crate) request: ClientListRequest,
    pub(crate) list: ClientList,
}

/// A member of a consumer group, with the figures of its partitions.
pub(crate) struct Member<'a> {
    pub(crate) group: &'a str,
    pub(crate) identity: &'a GroupMember,
    pub(crate) topics: BTreeSet<&'a str>,
    pub(crate) partitions: u64,
    /// Records per second that are produced to its partitions.
    pub(crate) inflow: Reading<f64>,
    pub(crate) lag: Option<u64>,
}

/// A producer that the leaders of partitions remember.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct IdempotentProducer {
    pub(crate) producer_id: i64,
    pub(crate) topics: BTreeSet<String>,
    pub(crate) partitions: u64,
    /// By the timestamp of its last batch, which the producer chooses.
    pub(crate) last_write_ago_ms: Option<u64>,
}

impl Grouping {
    /// Its name in the admin API.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Grouping::Client => "client",
            Grouping::Principal => "principal",
            Grouping::ClientId => "client-id",
            Grouping::Host => "host",
            Grouping::Software => "software",
        }
    }

    pub(crate) fn next(self) -> Grouping {
        match self {
            Grouping::Client => Grouping::Principal,
            Grouping::Principal => Grouping::ClientId,
            Grouping::ClientId => Grouping::Host,
            Grouping::Host => Grouping::Software,
            Grouping::Software => Grouping::Client,
        }
    }
}

/// Asks for the clients of a topic, its producers first.
pub(crate) fn request_for_topic(topic: &str) -> ClientListRequest {
    ClientListRequest {
        topic: topic.to_owned(),
        sort: "in".to_owned(),
        ..ClientListRequest::default()
    }
}

pub(super) async fn load_counted(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    request: &ClientListRequest,
) -> Result<(), Failure> {
    let list = sources.query(|client| fetch(client, request)).await?;
    if !list.unreachable_nodes.is_empty() {
        let message = format!(
            "the clients of node {} are missing",
            listed(&list.unreachable_nodes)
        );
        cluster.set_unavailable(Part::Clients, Why::Unreachable, message);
    }

    cluster.clients = Reading::Measured(Box::new(Counted {
        request: request.clone(),
        list,
    }));
    Ok(())
}

/// Returns the clients of a principal, such as `User:alice`, that are connected. It needs the admin API.
pub(crate) async fn open_connections(
    session: &Session,
    principal: &str,
) -> Result<Vec<ClientRow>, Failure> {
    let request = ClientListRequest {
        principal: principal.to_owned(),
        sort: "connections".to_owned(),
        ..ClientListRequest::default()
    };
    let (_, list) = Box::pin(session.query(|client| fetch(client, &request))).await?;
    session.check_cluster(&list.cluster_id)?;

    let mut rows = list.clients;
    rows.extend(list.remainder);
    rows.retain(|row| row.connections > 0);
    if rows.is_empty() && !list.unreachable_nodes.is_empty() {
        let message = format!("{} unreachable", nodes_are(&list.unreachable_nodes));
        return Err(Failure::new(Code::Unreachable, message));
    }
    Ok(rows)
}

/// Returns the clients that Chronik's reachable nodes have counted for a topic.
pub(crate) async fn list_for_topic(
    session: &Session,
    topic: &str,
) -> Result<Vec<ClientRow>, Failure> {
    let request = request_for_topic(topic);
    let (_, list) = Box::pin(session.query(|client| fetch(client, &request))).await?;
    session.check_cluster(&list.cluster_id)?;
    Ok(list.clients)
}

async fn fetch(client: Client, request: &ClientListRequest) -> Result<ClientList, AdminError> {
    let service = client.clients();
    client.with_timeout(service.list(request.clone())).await
}

/// The time since a client's last write to any of its topics.
pub(crate) fn last_write_ago_ms(row: &ClientRow) -> Option<u64> {
    row.topics
        .iter()
        .filter_map(|topic| topic.last_write_ago_ms)
        .min()
}

/// Returns each member of a group with its partitions.
pub(crate) fn list_assignments(group: &Group) -> Vec<(&GroupMember, Vec<&GroupOffset>)> {
    let mut assignments: Vec<_> = group
        .members
        .iter()
        .map(|member| (member, Vec::new()))
        .collect();
    for offset in &group.offsets {
        for index in offset.members() {
            if let Some((_, assigned)) = assignments.get_mut(index) {
                assigned.push(offset);
            }
        }
    }
    assignments
}

/// Lists the members of the groups whose details are loaded. Only the partitions in the model count, and with a node
/// only those that it leads.
pub(crate) fn list_members(cluster: &Cluster, node: Option<NodeId>) -> Vec<Member<'_>> {
    let mut members = Vec::new();
    for group in cluster.groups.details.values() {
        for (identity, assigned) in list_assignments(group) {
            let mut offsets: Vec<&GroupOffset> = Vec::new();
            let mut rates: Vec<Reading<f64>> = Vec::new();
            for offset in assigned {
                if let Some(partition) =
                    cluster.partition(&offset.topic, offset.partition.cast_signed())
                    && (node.is_none() || partition.leader == node)
                {
                    offsets.push(offset);
                    rates.push(partition.records_per_second);
                }
            }

            members.push(Member {
                group: &group.group,
                identity,
                topics: offsets.iter().map(|offset| offset.topic.as_str()).collect(),
                partitions: offsets.len() as u64,
                inflow: rates.into_iter().sum(),
                lag: offsets.iter().map(|offset| offset.lag).sum(),
            });
        }
    }
    members
}

/// Returns the busiest partitions of a topic, or of all. On Chronik it leaves out the idle ones, because the request
/// for their producers would wake them from hibernation.
pub(crate) fn find_written(
    cluster: &Cluster,
    wanted: Option<&str>,
    node: Option<NodeId>,
) -> PartitionSet {
    let mut partitions = Vec::new();
    for (topic, partition) in cluster.partitions() {
        let is_wanted = wanted.map_or(!topic.is_internal, |name| name == topic.name)
            && (node.is_none() || partition.leader == node);
        let rate = partition.records_per_second.get().unwrap_or(0.0).ceil() as u64;
        if is_wanted && partition.leader.is_some() && (rate > 0 || !cluster.is_chronik) {
            partitions.push((Reverse(rate), &topic.name, partition.index));
        }
    }
    partitions.sort_unstable();

    let mut written = PartitionSet::new();
    for (_, topic, index) in partitions.into_iter().take(MAX_PRODUCER_PARTITIONS) {
        written.entry(topic.clone()).or_default().insert(index);
    }
    written
}

/// Asks partitions for their producers, the latest writer first. A failure becomes a gap in the model.
pub(crate) async fn load_producers(
    session: &Session,
    cluster: &mut Cluster,
    written: &PartitionSet,
) -> Option<Vec<IdempotentProducer>> {
    match Box::pin(fetch_producers(session, written)).await {
        Ok(states) => {
            let mut producers = summarize_producers(&states, cluster.at_ms);
            producers.sort_by_key(|producer| producer.last_write_ago_ms.unwrap_or(u64::MAX));
            Some(producers)
        }
        Err(failure) => {
            cluster.record_failure(Part::Clients, &failure);
            None
        }
    }
}

async fn fetch_producers(
    session: &Session,
    written: &PartitionSet,
) -> Result<Vec<Producer>, Failure> {
    if written.is_empty() {
        return Ok(Vec::new());
    }

    let mut kafka = session.verified_kafka().await?;
    transactions::producers_in(&mut kafka, written).await
}

/// Joins what the partitions know of each producer id.
pub(crate) fn summarize_producers(states: &[Producer], now_ms: u64) -> Vec<IdempotentProducer> {
    let mut by_id: BTreeMap<i64, IdempotentProducer> = BTreeMap::new();
    for state in states {
        let producer = by_id.entry(state.producer_id).or_default();
        producer.producer_id = state.producer_id;
        producer.topics.insert(state.topic.clone());
        producer.partitions += 1;

        if let Ok(at_ms) = u64::try_from(state.last_timestamp_ms) {
            let ago_ms = now_ms.saturating_sub(at_ms);
            producer.last_write_ago_ms =
                Some(ago_ms.min(producer.last_write_ago_ms.unwrap_or(u64::MAX)));
        }
    }
    by_id.into_values().collect()
}
