//! AlterReplicaLogDirs: a node has one log directory, so this only confirms that a replica is in it. The rollback file
//! that `kafka-reassign-partitions.sh` prints names the directories.

use std::path::Path;

use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};

use crate::kafka::error_code::ErrorCode;
use crate::kafka::request_context::RequestContext;

pub(in crate::kafka) async fn handle(
    context: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let view = context.broker().view();
    let own = context.broker().settings().node;
    response(&request, |path, topic, index| {
        if Path::new(path) != context.kafka().node().log_dir {
            return ErrorCode::LogDirNotFound;
        }
        let topic = view.catalog.topic(topic);
        let partition = topic.and_then(|topic| topic.partitions.get(usize::try_from(index).ok()?));
        if partition.is_some_and(|partition| partition.all_replicas().contains(&own)) {
            ErrorCode::None
        } else {
            // The tool asks again until this node knows of the reassignment.
            ErrorCode::ReplicaNotAvailable
        }
    })
}

/// `error_of` takes a directory, a topic and a partition index.
pub(in crate::kafka) fn response(
    request: &AlterReplicaLogDirsRequest,
    error_of: impl Fn(&str, &str, i32) -> ErrorCode,
) -> AlterReplicaLogDirsResponse {
    let mut results = Vec::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let partitions = topic.partitions.iter().map(|index| {
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(error_of(&dir.path, &topic.name, *index).number())
            });
            results.push(
                AlterReplicaLogDirTopicResult::default()
                    .with_topic_name(topic.name.clone())
                    .with_partitions(partitions.collect()),
            );
        }
    }

    AlterReplicaLogDirsResponse::default().with_results(results)
}
