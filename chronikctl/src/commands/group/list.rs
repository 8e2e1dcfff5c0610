//! `chronikctl group list`: every broker is asked for the groups that it coordinates.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kafka_protocol::messages::ListGroupsRequest;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Order, describe};
use crate::cluster::kafka::lookup::{Offsets, offset_bounds};
use crate::exit::{Failure, Verdict};
use crate::kafka::{Kafka, check};
use crate::output::{Cell, Column, Report, Rows, Table, Warning, note};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The order of the rows
    #[arg(long, value_enum, default_value = "name")]
    sort: Order,
}

/// All consumer groups.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupList {
    groups: Vec<GroupSummary>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupSummary {
    pub(crate) group: String,
    state: String,
    pub(crate) protocol_type: String,
    pub(crate) coordinator: i32,
    /// Records after the committed offsets, in the partitions that have a leader. Absent if it could not be read.
    lag: Option<i64>,
}

const LIST_GROUPS: i16 = 4;

const COLUMNS: [Column; 5] = [
    Column::text("group"),
    Column::text("state"),
    Column::text("type"),
    Column::number("coordinator"),
    Column::number(LAG),
];
const LAG: &str = "lag";

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let (mut groups, mut warnings) = read(&mut kafka).await;
    let is_complete = warnings.is_empty();
    if args.sort == Order::Lag || session.settings.printer.shows(LAG) {
        warnings.extend(add_lags(&mut kafka, &mut groups).await);
    }
    if args.sort == Order::Lag {
        groups.sort_by_key(|group| Reverse(group.lag));
    }

    let mut table = Table::new(&COLUMNS);
    for group in &groups {
        table.row(vec![
            group.group.as_str().into(),
            group.state.as_str().into(),
            group.protocol_type.as_str().into(),
            group.coordinator.into(),
            Cell::maybe(group.lag),
        ]);
    }

    if groups.is_empty() {
        note("no consumer groups");
    }
    let mut report = Report::of("GroupList", &kafka.cluster_id, &GroupList { groups });
    report.rows = Rows::Field("groups");
    report.tables.push(table);
    if !is_complete {
        report.verdict = Verdict::SomeFailed;
    }

    report.warnings = warnings;
    Ok(report)
}

/// Adds each group's lag, reading the offset bounds of a topic once. The warning names the groups whose lag is missing or
/// too low.
async fn add_lags(kafka: &mut Kafka, groups: &mut [GroupSummary]) -> Option<Warning> {
    let mut bounds: BTreeMap<String, (Offsets, Offsets)> = BTreeMap::new();
    let mut incomplete = Vec::new();
    for group in groups {
        let committed = describe::committed(kafka, group.coordinator, &group.group).await;
        let membership = describe::describe(kafka, group.coordinator, &group.group).await;
        let (Ok(committed), Ok(membership)) = (committed, membership) else {
            incomplete.push(group.group.clone());
            continue;
        };

        let mut lags = Vec::new();
        for (topic, partitions) in describe::add_assigned(committed, &membership.members) {
            if !bounds.contains_key(&topic) {
                bounds.insert(topic.clone(), offset_bounds(kafka, &topic).await);
            }
            let (starts, ends) = &bounds[&topic];
            for (partition, committed) in partitions {
                let start = starts.get(&partition).copied();
                let end = ends.get(&partition).copied();
                lags.push(describe::compute_lag(committed, start, end));
            }
        }

        if lags.contains(&None) {
            incomplete.push(group.group.clone());
        }
        group.lag = describe::sum_lags(lags);
    }

    if incomplete.is_empty() {
        return None;
    }

    Some(Warning {
        code: "LAG_INCOMPLETE".to_owned(),
        message: format!(
            "a leader or coordinator is unreachable, so the lag of these groups is missing or too low: {}",
            incomplete.join(", ")
        ),
    })
}

/// Returns all consumer groups, and a warning for each broker whose groups are missing.
pub(crate) async fn read(kafka: &mut Kafka) -> (Vec<GroupSummary>, Vec<Warning>) {
    let mut groups = Vec::new();
    let mut warnings = Vec::new();
    for node in kafka.nodes() {
        match of_broker(kafka, node).await {
            Ok(known) => groups.extend(known),
            Err(failure) => warnings.push(Warning {
                code: "GROUPS_MISSING".to_owned(),
                message: format!(
                    "cannot list the consumer groups of broker {node}: {}",
                    failure.error.message
                ),
            }),
        }
    }

    groups.sort_by(|first, second| first.group.cmp(&second.group));
    (groups, warnings)
}

/// The groups that a broker coordinates.
pub(super) async fn of_broker(kafka: &mut Kafka, node: i32) -> Result<Vec<GroupSummary>, Failure> {
    let response = kafka
        .call(node, LIST_GROUPS, &ListGroupsRequest::default())
        .await?;
    check(response.error_code, &format!("broker {node}"), None)?;

    let groups = response.groups.into_iter().map(|group| GroupSummary {
        group: group.group_id.to_string(),
        state: group.group_state.to_string(),
        protocol_type: group.protocol_type.to_string(),
        coordinator: node,
        lag: None,
    });
    Ok(groups.collect())
}
