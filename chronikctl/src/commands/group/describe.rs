//! `chronikctl group describe`: members, committed offsets, and lag.

use chronik_admin::lag::{NO_OFFSET, Status};
use chronik_admin::v1::{Group, GroupLag, GroupOffset, LagVerdict};
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{self, groups};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, Warning, duration_ms, operand};
use crate::session::Session;
use crate::views::groups::{lag_text, status_tone, tone_of};
use crate::views::reading::report_unavailable;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The consumer group
    group: String,
}

/// One consumer group.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupDescription {
    group: String,
    state: String,
    /// Such as `consumer`, `streams` or `share`. It is empty if the group has never had a member.
    protocol_type: String,
    /// The assignor.
    protocol: String,
    /// A group with the classic protocol has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<i32>,
    coordinator: u64,
    members: Vec<Member>,
    partitions: Vec<PartitionOffset>,
    /// Summed over all partitions whose end offset is known; none if there is no such partition.
    total_lag: Option<u64>,
    verdict: Option<LagVerdict>,
}

#[derive(Serialize, JsonSchema)]
struct Member {
    member_id: String,
    client_id: String,
    host: String,
    /// As `TOPIC/PARTITION`.
    assigned: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct PartitionOffset {
    topic: String,
    partition: u32,
    /// None in an assigned partition without a commit; its lag counts from the log start offset.
    committed: Option<i64>,
    /// None while the partition has no leader to query.
    start: Option<i64>,
    end: Option<i64>,
    lag: Option<u64>,
    /// Age of the oldest unconsumed batch; none if it could not be read.
    lag_ms: Option<u64>,
    /// Unconsumed records have been deleted.
    below_start: bool,
    member_id: Option<String>,
    /// The verdict on this partition.
    status: String,
}

const PARTITIONS: [Column; 8] = [
    Column::text("topic"),
    Column::number("partition"),
    Column::number("committed"),
    Column::number("end"),
    Column::number("lag"),
    Column::number("behind"),
    Column::text("member"),
    Column::text("note"),
];
const MEMBERS: [Column; 4] = [
    Column::text("member"),
    Column::text("client"),
    Column::text("host"),
    Column::text("assigned"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let cluster = cluster::load(session, &groups::want(Some(&args.group))).await?;
    let group = groups::require_group(&cluster, &args.group)?;
    let row = group.summarize();
    let description = describe(group, &row);

    let mut report = Report::of("Group", &cluster.id, &description);
    report.rows = Rows::Field("partitions");
    report
        .headlines
        .push((Tone::Strong, render_headline(group, &row)));
    if let Some(verdict) = &group.verdict {
        report.headlines.push((
            status_tone(&row),
            format!("{}: {}", verdict.status, verdict.message),
        ));
    }
    report.tables.push(render_partitions(group));
    if !description.members.is_empty() {
        report.tables.push(render_members(&description.members));
    }

    if row.status() != Status::Ok {
        let command = format!("chronikctl explain group {}", operand(&group.group));
        report.footers.push((Tone::Dim, format!("$ {command}")));
    }
    report_unavailable(&mut report, &cluster);
    if !cluster.groups.unreadable_topics.is_empty() {
        report.warnings.push(Warning {
            code: "LAG_TIME_UNKNOWN".to_owned(),
            message: format!(
                "the lag in time needs the right Read on {}",
                cluster.groups.unreadable_topics.join(", ")
            ),
        });
    }
    Ok(report)
}

fn describe(group: &Group, row: &GroupLag) -> GroupDescription {
    let mut members: Vec<Member> = group
        .members
        .iter()
        .map(|member| Member {
            member_id: member.member_id.clone(),
            client_id: member.client_id.clone(),
            host: member.client_host.clone(),
            assigned: Vec::new(),
        })
        .collect();

    let mut partitions = Vec::new();
    for offset in &group.offsets {
        for index in offset.members() {
            if let Some(member) = members.get_mut(index) {
                member.assigned.push(offset.name());
            }
        }
        partitions.push(PartitionOffset {
            topic: offset.topic.clone(),
            partition: offset.partition,
            committed: commit_of(offset),
            start: offset.start,
            end: offset.end,
            lag: offset.lag,
            lag_ms: offset.lag_ms,
            below_start: offset.below_start,
            member_id: group
                .member_of(offset)
                .map(|member| member.member_id.clone()),
            status: offset.status.clone(),
        });
    }

    GroupDescription {
        group: group.group.clone(),
        state: group.state.clone(),
        protocol_type: group.protocol_type.clone(),
        protocol: group.protocol.clone(),
        epoch: group.epoch,
        coordinator: group.coordinator,
        members,
        partitions,
        total_lag: row.known_lag(),
        verdict: group.verdict.clone(),
    }
}

fn commit_of(offset: &GroupOffset) -> Option<i64> {
    if offset.committed == NO_OFFSET {
        None
    } else {
        Some(offset.committed)
    }
}

fn render_headline(group: &Group, row: &GroupLag) -> String {
    let lag = match row.known_lag() {
        Some(_) => lag_text(row),
        None => "unknown".to_owned(),
    };
    let mut line = format!(
        "group {}: {}, {} members, lag {lag}, coordinator node {}",
        row.group, row.state, row.members, row.coordinator
    );
    if let Some(epoch) = group.epoch {
        line += &format!("; {} protocol, epoch {epoch}", group.group_protocol);
        if !group.protocol.is_empty() {
            line += &format!(", assignor {}", group.protocol);
        }
    }
    line
}

fn render_partitions(group: &Group) -> Table {
    let mut table = Table::new(&PARTITIONS);
    for offset in &group.offsets {
        let bound = if offset.committed == NO_OFFSET && offset.lag != Some(0) {
            "≤"
        } else {
            ""
        };
        let estimate = if offset.lag_ms_estimated { "~" } else { "" };
        table.row(vec![
            offset.topic.as_str().into(),
            u64::from(offset.partition).into(),
            Cell::maybe(commit_of(offset)),
            Cell::maybe(offset.end),
            Cell::maybe(offset.lag.map(|lag| format!("{bound}{lag}"))),
            Cell::maybe(
                offset
                    .lag_ms
                    .map(|ms| format!("{estimate}{}", duration_ms(ms))),
            ),
            Cell::maybe(group.member_of(offset).map(|member| &member.member_id)),
            render_note(offset),
        ]);
    }
    table
}

fn render_note(offset: &GroupOffset) -> Cell {
    match offset.status() {
        Status::DataLost => Cell::toned(Tone::Bad, "BELOW LOG START"),
        Status::Stopped => Cell::default(),
        status if status.needs_attention() => Cell::toned(tone_of(status), status.name()),
        _ if offset.committed == NO_OFFSET => Cell::toned(Tone::Dim, "no commit yet"),
        _ if offset.maybe_aborted => {
            Cell::toned(Tone::Dim, "the log ends in an aborted transaction")
        }
        _ if offset.only_markers == Some(true) => {
            Cell::toned(Tone::Dim, "only markers or aborted records remain")
        }
        _ => Cell::default(),
    }
}

fn render_members(members: &[Member]) -> Table {
    let mut table = Table::new(&MEMBERS);
    for member in members {
        table.row(vec![
            member.member_id.as_str().into(),
            member.client_id.as_str().into(),
            member.host.as_str().into(),
            member.assigned.join(" ").into(),
        ]);
    }
    table
}
