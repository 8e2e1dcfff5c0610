//! `chronikctl partition reassignments`: lists the replicas that reassignments are adding and removing.

use kafka_protocol::messages::{BrokerId, ListPartitionReassignmentsRequest};
use schemars::JsonSchema;
use serde::Serialize;

use crate::exit::Failure;
use crate::kafka::{Kafka, check};
use crate::output::{Column, Report, Rows, Table, note};
use crate::session::Session;

/// Reassignments in progress.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ReassignmentList {
    reassignments: Vec<Reassignment>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Reassignment {
    pub(super) topic: String,
    pub(super) partition: i32,
    replicas: Vec<i32>,
    adding: Vec<i32>,
    removing: Vec<i32>,
}

const LIST_REASSIGNMENTS: i16 = 0;

const COLUMNS: [Column; 5] = [
    Column::text("topic"),
    Column::number("partition"),
    Column::text("replicas"),
    Column::text("adding"),
    Column::text("removing"),
];

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    let reassignments = read(&mut kafka).await?;
    let list = |nodes: &[i32]| {
        nodes
            .iter()
            .map(i32::to_string)
            .collect::<Vec<_>>()
            .join(",")
    };

    let mut table = Table::new(&COLUMNS);
    for reassignment in &reassignments {
        table.row(vec![
            reassignment.topic.as_str().into(),
            reassignment.partition.into(),
            list(&reassignment.replicas).into(),
            list(&reassignment.adding).into(),
            list(&reassignment.removing).into(),
        ]);
    }

    if reassignments.is_empty() {
        note("no reassignments in progress");
    }
    let mut report = Report::of(
        "ReassignmentList",
        &kafka.cluster_id,
        &ReassignmentList { reassignments },
    );
    report.rows = Rows::Field("reassignments");
    report.tables.push(table);
    Ok(report)
}

/// Returns all reassignments in progress in the cluster.
pub(super) async fn read(kafka: &mut Kafka) -> Result<Vec<Reassignment>, Failure> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(kafka.timeout_ms())
        .with_topics(None);
    let response = kafka.call_controller(LIST_REASSIGNMENTS, &request).await?;
    let message = response
        .error_message
        .as_ref()
        .map(|message| message.to_string());
    check(
        response.error_code,
        "listing reassignments",
        message.as_deref(),
    )?;

    let nodes = |nodes: &[BrokerId]| nodes.iter().map(|node| node.0).collect();
    let mut reassignments = Vec::new();
    for topic in &response.topics {
        reassignments.extend(topic.partitions.iter().map(|partition| Reassignment {
            topic: topic.name.to_string(),
            partition: partition.partition_index,
            replicas: nodes(&partition.replicas),
            adding: nodes(&partition.adding_replicas),
            removing: nodes(&partition.removing_replicas),
        }));
    }

    Ok(reassignments)
}
