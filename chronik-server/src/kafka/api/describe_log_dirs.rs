//! DescribeLogDirs: how many bytes each partition takes on this node. All of them share one directory.

use std::sync::Arc;

use chronik_core::catalog::Topic;
use chronik_core::ids::GroupUid;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

use super::convert::{text, topic_name};
use crate::broker::View;
use crate::kafka::error_code::Rejection;
use crate::kafka::request_context::RequestContext;

/// A topic and those of its partitions that are to be described.
type Wanted = (Arc<Topic>, Vec<usize>);

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let view = context.broker().view();
    let wanted = wanted(&view, request);
    drop(view);
    let groups: Vec<GroupUid> = wanted.iter().flat_map(groups).collect();
    let mut described = context
        .broker()
        .offsets()
        .describe(groups)
        .await
        .into_iter();

    let topic = |(topic, indexes): &Wanted| {
        let partition = |index: &usize| {
            let description = described.next().flatten()?;
            Some(
                DescribeLogDirsPartition::default()
                    .with_partition_index(*index as i32)
                    .with_partition_size(description.bytes as i64),
            )
        };
        let partitions = indexes.iter().filter_map(partition).collect();
        DescribeLogDirsTopic::default()
            .with_name(topic_name(&topic.name))
            .with_partitions(partitions)
    };

    let topics = wanted
        .iter()
        .map(topic)
        .filter(|topic| !topic.partitions.is_empty())
        .collect();
    let (total_bytes, usable_bytes) = space(context);
    let result = DescribeLogDirsResult::default()
        .with_log_dir(text(&context.kafka().node().log_dir.to_string_lossy()))
        .with_topics(topics)
        .with_total_bytes(total_bytes)
        .with_usable_bytes(usable_bytes);
    DescribeLogDirsResponse::default().with_results(vec![result])
}

/// Before version 3 there is no such error field, and the client only sees no directories.
pub(in crate::kafka) fn refuse((error, _): Rejection) -> DescribeLogDirsResponse {
    DescribeLogDirsResponse::default().with_error_code(error.number())
}

/// No list means everything; topics and partitions that do not exist are left out.
fn wanted(view: &View, request: DescribeLogDirsRequest) -> Vec<Wanted> {
    let Some(requested) = request.topics else {
        return view
            .catalog
            .topics
            .values()
            .map(|topic| (topic.clone(), (0..topic.partitions.len()).collect()))
            .collect();
    };

    let find =
        |requested: kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic| {
            let topic = view.catalog.topic(&requested.topic)?.clone();
            let mut indexes: Vec<usize> = requested
                .partitions
                .into_iter()
                .filter_map(|index| index.try_into().ok())
                .collect();
            indexes.sort_unstable();
            indexes.dedup();
            indexes.retain(|index| *index < topic.partitions.len());
            Some((topic, indexes))
        };
    requested.into_iter().filter_map(find).collect()
}

fn groups((topic, indexes): &Wanted) -> impl Iterator<Item = GroupUid> {
    indexes.iter().map(|index| topic.partitions[*index].group)
}

/// Returns the file system's total and available bytes; -1 if unknown.
fn space(context: &RequestContext) -> (i64, i64) {
    let Ok(space) = rustix::fs::statvfs(&context.kafka().node().log_dir) else {
        return (-1, -1);
    };
    let bytes = |blocks: u64| {
        blocks
            .saturating_mul(space.f_frsize)
            .try_into()
            .unwrap_or(i64::MAX)
    };
    (bytes(space.f_blocks), bytes(space.f_bavail))
}
