//! `chronikctl group describe`: members, committed offsets, and lag.

use std::collections::BTreeMap;

use chronik_admin::client::Client;
use chronik_admin::v1::GroupDescribeRequest;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ConsumerGroupDescribeRequest, ConsumerProtocolAssignment,
    DescribeGroupsRequest, FindCoordinatorRequest, GroupId, OffsetFetchRequest,
    consumer_group_describe_response,
};
use kafka_protocol::protocol::Decodable;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::kafka::lookup::offset_bounds;
use crate::exit::Failure;
use crate::kafka::{Kafka, check, rejection, text};
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, duration_ms};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
}

/// One consumer group.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct GroupDescription {
    pub(crate) group: String,
    pub(crate) state: String,
    /// The assignor.
    pub(crate) protocol: String,
    /// Only for a group with the consumer protocol of KIP-848.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) epoch: Option<i32>,
    pub(crate) coordinator: i32,
    pub(crate) members: Vec<Member>,
    pub(crate) partitions: Vec<PartitionOffset>,
    /// Summed over all partitions whose end offset is known; none if there is no such partition.
    pub(crate) total_lag: Option<i64>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Member {
    member_id: String,
    client_id: String,
    host: String,
    /// As `TOPIC/PARTITION`.
    assigned: Vec<String>,
    /// The partitions that a rebalance of the consumer protocol is going to leave it with. One that its previous owner
    /// has not released yet is assigned to no member.
    #[serde(skip)]
    target: Vec<String>,
}

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct PartitionOffset {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// None in an assigned partition without a commit; its lag counts from the log start offset.
    pub(crate) committed: Option<i64>,
    /// None while the partition has no leader to query.
    pub(crate) start: Option<i64>,
    pub(crate) end: Option<i64>,
    pub(crate) lag: Option<i64>,
    /// Age of the oldest unconsumed batch. Absent without an admin API.
    pub(crate) lag_ms: Option<u64>,
    /// Unconsumed records have been deleted.
    pub(crate) below_start: bool,
    pub(crate) member_id: Option<String>,
}

/// The members of a group of either protocol.
pub(super) struct Membership {
    pub(super) group_state: String,
    pub(super) members: Vec<Member>,
    assignor: String,
    epoch: Option<i32>,
}

const UNSUPPORTED_VERSION: i16 = 35;
const GROUP_ID_NOT_FOUND: i16 = 69;
const FIND_COORDINATOR: i16 = 3;
const DESCRIBE_GROUPS: i16 = 5;
const OFFSET_FETCH: i16 = 7;

/// The column that only the admin API fills.
const LAG_TIME: &str = "behind";
const PARTITIONS: [Column; 8] = [
    Column::text("topic"),
    Column::number("partition"),
    Column::number("committed"),
    Column::number("end"),
    Column::number("lag"),
    Column::number(LAG_TIME),
    Column::text("member"),
    Column::text("note"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let mut group = read(&mut kafka, &args.group).await?;
    let added = add_lag_times(session, &mut group).await;
    let mut report = report(&kafka.cluster_id, &group);
    report.warnings.extend(added.err());
    Ok(report)
}

/// Adds the lag in time, which the Kafka protocol does not report.
async fn add_lag_times(session: &Session, group: &mut GroupDescription) -> Result<(), Warning> {
    if group.partitions.is_empty() || !session.settings.printer.shows(LAG_TIME) {
        return Ok(());
    }

    let describe = |client: Client| {
        let group = group.group.clone();
        async move {
            let mut groups = client.groups();
            let call = groups.describe(GroupDescribeRequest { group });
            client.with_timeout(call).await
        }
    };
    let response = session.query(describe).await;
    let (_, described) =
        response.map_err(|failure| Warning::columns_empty(&[LAG_TIME], &failure))?;
    let times: BTreeMap<(String, i32), u64> = described
        .offsets
        .into_iter()
        .filter_map(|offset| {
            Some((
                (offset.topic, offset.partition.cast_signed()),
                offset.lag_ms?,
            ))
        })
        .collect();
    for position in &mut group.partitions {
        let key = (position.topic.clone(), position.partition);
        position.lag_ms = times.get(&key).copied();
    }

    Ok(())
}

/// Fetches the full description of one consumer group.
pub(crate) async fn read(kafka: &mut Kafka, name: &str) -> Result<GroupDescription, Failure> {
    let coordinator = coordinator(kafka, name).await?;
    let described = describe(kafka, coordinator, name).await?;
    let members: Vec<Member> = described.members;
    let committed = committed(kafka, coordinator, name).await?;
    if described.group_state.as_str() == "Dead" && committed.is_empty() {
        return Err(rejection(69, &format!("group {name}"), None));
    }

    let mut partitions = Vec::new();
    for (topic, offsets) in add_assigned(committed, &members) {
        let (start, end) = offset_bounds(kafka, &topic).await;
        for (partition, committed) in offsets {
            let name = format!("{topic}/{partition}");
            let owner = members
                .iter()
                .find(|member| member.assigned.contains(&name));
            let start = start.get(&partition).copied();
            let end = end.get(&partition).copied();

            partitions.push(PartitionOffset {
                topic: topic.clone(),
                partition,
                committed,
                start,
                end,
                lag: compute_lag(committed, start, end),
                lag_ms: None,
                below_start: matches!((committed, start), (Some(committed), Some(start)) if committed < start),
                member_id: owner.map(|owner| owner.member_id.clone()),
            });
        }
    }

    Ok(GroupDescription {
        group: name.to_owned(),
        state: described.group_state,
        protocol: described.assignor,
        epoch: described.epoch,
        coordinator,
        total_lag: sum_lags(partitions.iter().map(|position| position.lag)),
        members,
        partitions,
    })
}

/// Returns the partitions that count towards a group's lag, by topic, each with its committed offset. Those are the
/// partitions with a commit, and also the assigned ones without: a consumer may hang before its first commit.
pub(super) fn add_assigned(
    committed: BTreeMap<String, BTreeMap<i32, i64>>,
    members: &[Member],
) -> BTreeMap<String, BTreeMap<i32, Option<i64>>> {
    let mut topics: BTreeMap<String, BTreeMap<i32, Option<i64>>> = BTreeMap::new();
    let names = members
        .iter()
        .flat_map(|member| member.assigned.iter().chain(&member.target));
    for name in names {
        if let Some((topic, partition)) = name.rsplit_once('/')
            && let Ok(partition) = partition.parse()
        {
            topics
                .entry(topic.to_owned())
                .or_default()
                .insert(partition, None);
        }
    }

    for (topic, offsets) in committed {
        let partitions = topics.entry(topic).or_default();
        for (partition, offset) in offsets {
            partitions.insert(partition, Some(offset));
        }
    }
    topics
}

/// Returns the number of offsets after the commit, or in the whole log if there is no commit.
pub(super) fn compute_lag(
    committed: Option<i64>,
    start: Option<i64>,
    end: Option<i64>,
) -> Option<i64> {
    let next = committed.or(start)?;
    Some((end? - next).max(0))
}

/// Sums the lags that are known. If none is, the group's lag is unknown rather than zero. That is the case while
/// the leaders are down, and for a group without commits whose members have left or are in a classic rebalance: the
/// Kafka protocol does not tell which topics it reads.
pub(super) fn sum_lags(lags: impl IntoIterator<Item = Option<i64>>) -> Option<i64> {
    lags.into_iter().flatten().reduce(i64::saturating_add)
}

pub(crate) async fn coordinator(kafka: &mut Kafka, group: &str) -> Result<i32, Failure> {
    let request = FindCoordinatorRequest::default()
        .with_key(text(group))
        .with_key_type(0);
    let response = kafka.call_any(FIND_COORDINATOR, &request).await?;
    let message = response
        .error_message
        .as_ref()
        .map(|message| message.to_string());
    check(
        response.error_code,
        &format!("the coordinator of {group}"),
        message.as_deref(),
    )?;
    Ok(response.node_id.0)
}

pub(super) async fn describe(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
) -> Result<Membership, Failure> {
    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
    let response = kafka.call(coordinator, DESCRIBE_GROUPS, &request).await?;
    let described = response.groups.into_iter().next();
    let described = described.ok_or_else(|| rejection(69, &format!("group {group}"), None))?;
    check(described.error_code, &format!("group {group}"), None)?;

    // DescribeGroups reports a group with the consumer protocol as dead.
    if described.group_state.as_str() == "Dead"
        && let Some(membership) = describe_consumer_protocol(kafka, coordinator, group).await?
    {
        return Ok(membership);
    }

    Ok(Membership {
        group_state: described.group_state.to_string(),
        members: described.members.iter().map(member).collect(),
        assignor: described.protocol_data.to_string(),
        epoch: None,
    })
}

async fn describe_consumer_protocol(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
) -> Result<Option<Membership>, Failure> {
    let versions = kafka
        .call(coordinator, 0, &ApiVersionsRequest::default())
        .await?;
    let key = ApiKey::ConsumerGroupDescribe as i16;
    if !versions.api_keys.iter().any(|api| api.api_key == key) {
        return Ok(None);
    }

    let request =
        ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(group))]);
    let mut groups = kafka.call(coordinator, 0, &request).await?.groups;
    let is_absent = |code| [GROUP_ID_NOT_FOUND, UNSUPPORTED_VERSION].contains(&code);
    let Some(described) = groups.pop().filter(|group| !is_absent(group.error_code)) else {
        return Ok(None);
    };

    check(described.error_code, &format!("group {group}"), None)?;
    let member = |member: &consumer_group_describe_response::Member| Member {
        member_id: member.member_id.to_string(),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        assigned: name_partitions(&member.assignment),
        target: name_partitions(&member.target_assignment),
    };

    Ok(Some(Membership {
        group_state: described.group_state.to_string(),
        members: described.members.iter().map(member).collect(),
        assignor: described.assignor_name.to_string(),
        epoch: Some(described.group_epoch),
    }))
}

fn name_partitions(assignment: &consumer_group_describe_response::Assignment) -> Vec<String> {
    let mut names = Vec::new();
    for topic in &assignment.topic_partitions {
        for partition in &topic.partitions {
            names.push(format!("{}/{partition}", topic.topic_name.as_str()));
        }
    }
    names
}

/// Committed offsets by topic and partition.
pub(crate) async fn committed(
    kafka: &mut Kafka,
    coordinator: i32,
    group: &str,
) -> Result<BTreeMap<String, BTreeMap<i32, i64>>, Failure> {
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(None);
    let response = kafka.call(coordinator, OFFSET_FETCH, &request).await?;
    check(response.error_code, &format!("offsets of {group}"), None)?;

    let mut topics = BTreeMap::new();
    for topic in response.topics {
        let known = topic.partitions.into_iter();
        let known =
            known.filter(|partition| partition.error_code == 0 && partition.committed_offset >= 0);
        let offsets: BTreeMap<i32, i64> = known
            .map(|partition| (partition.partition_index, partition.committed_offset))
            .collect();
        topics.insert(topic.name.to_string(), offsets);
    }

    Ok(topics)
}

fn member(
    member: &kafka_protocol::messages::describe_groups_response::DescribedGroupMember,
) -> Member {
    let mut assigned = Vec::new();
    // The assignment starts with a two-byte version; one of another protocol is not shown.
    if let Some((version, rest)) = member.member_assignment.split_first_chunk::<2>() {
        let version = i16::from_be_bytes(*version).clamp(0, 3);
        let mut rest = bytes::Bytes::copy_from_slice(rest);
        if let Ok(assignment) = ConsumerProtocolAssignment::decode(&mut rest, version) {
            for topic in assignment.assigned_partitions {
                let name = topic.topic.to_string();
                assigned.extend(
                    topic
                        .partitions
                        .iter()
                        .map(|partition| format!("{name}/{partition}")),
                );
            }
        }
    }

    Member {
        member_id: member.member_id.to_string(),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        assigned,
        target: Vec::new(),
    }
}

fn report(cluster_id: &str, group: &GroupDescription) -> Report {
    let mut report = Report::of("Group", cluster_id, group);
    report.rows = Rows::Field("partitions");
    let mut line = format!(
        "group {}: {}, {} members, lag {}, coordinator node {}",
        group.group,
        group.state,
        group.members.len(),
        group
            .total_lag
            .map_or("unknown".to_owned(), |lag| lag.to_string()),
        group.coordinator
    );

    if let Some(epoch) = group.epoch {
        line += &format!(
            "; consumer protocol, epoch {epoch}, assignor {}",
            group.protocol
        );
    }

    report.headlines.push((Tone::Strong, line));
    let mut table = Table::new(&PARTITIONS);
    for position in &group.partitions {
        table.row(vec![
            position.topic.as_str().into(),
            position.partition.into(),
            Cell::maybe(position.committed),
            Cell::maybe(position.end),
            Cell::maybe(position.lag),
            Cell::maybe(position.lag_ms.map(duration_ms)),
            Cell::maybe(position.member_id.as_ref()),
            if position.below_start {
                Cell::toned(Tone::Bad, "BELOW LOG START")
            } else if position.committed.is_none() {
                Cell::toned(Tone::Warn, "no commit yet")
            } else {
                Cell::default()
            },
        ]);
    }

    report.tables.push(table);
    if !group.members.is_empty() {
        let columns = [
            Column::text("member"),
            Column::text("client"),
            Column::text("host"),
            Column::text("assigned"),
        ];
        let mut members = Table::new(&columns);
        for member in &group.members {
            members.row(vec![
                member.member_id.as_str().into(),
                member.client_id.as_str().into(),
                member.host.as_str().into(),
                member.assigned.join(" ").into(),
            ]);
        }

        report.tables.push(members);
    }

    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assigned_partition_without_a_commit_lags_by_its_whole_log() {
        let member = Member {
            member_id: String::new(),
            client_id: String::new(),
            host: String::new(),
            assigned: vec!["orders/0".to_owned()],
            target: vec!["orders/1".to_owned()],
        };
        let committed = BTreeMap::from([("orders".to_owned(), BTreeMap::from([(0, 70)]))]);
        let topics = add_assigned(committed, &[member]);
        assert_eq!(topics["orders"], BTreeMap::from([(0, Some(70)), (1, None)]));

        assert_eq!(compute_lag(Some(70), Some(40), Some(100)), Some(30));
        assert_eq!(compute_lag(None, Some(40), Some(100)), Some(60));
        assert_eq!(compute_lag(None, None, None), None);

        assert_eq!(sum_lags([Some(30), None, Some(60)]), Some(90));
        assert_eq!(sum_lags([None]), None);
        assert_eq!(sum_lags([]), None);
    }
}
