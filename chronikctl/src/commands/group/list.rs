//! `chronikctl group list`: every broker is asked for the groups that it coordinates.

use kafka_protocol::messages::ListGroupsRequest;
use schemars::JsonSchema;
use serde::Serialize;

use crate::exit::{Failure, Verdict};
use crate::kafka::{Kafka, check};
use crate::output::{Column, Report, Rows, Table, Warning, note};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// All consumer groups.
#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupList {
    groups: Vec<GroupSummary>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct GroupSummary {
    pub(crate) group: String,
    state: String,
    protocol_type: String,
    coordinator: i32,
}

const LIST_GROUPS: i16 = 4;

const COLUMNS: [Column; 4] = [
    Column::text("group"),
    Column::text("state"),
    Column::text("type"),
    Column::number("coordinator"),
];

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let (groups, warnings) = read(&mut kafka).await;
    let mut table = Table::new(&COLUMNS);
    for group in &groups {
        table.row(vec![
            group.group.as_str().into(),
            group.state.as_str().into(),
            group.protocol_type.as_str().into(),
            group.coordinator.into(),
        ]);
    }
    if groups.is_empty() {
        note("no consumer groups");
    }
    let mut report = Report::of("GroupList", &kafka.cluster_id, &GroupList { groups });
    report.rows = Rows::Field("groups");
    report.tables.push(table);
    if !warnings.is_empty() {
        report.verdict = Verdict::SomeFailed;
    }
    report.warnings = warnings;
    Ok(report)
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
    groups.sort_by(|one, other| one.group.cmp(&other.group));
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
    });
    Ok(groups.collect())
}
