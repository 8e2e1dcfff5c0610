//! Sizes and disks from DescribeLogDirs. Its `offsetLag` compares a follower with its own high watermark, and is not used.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

use crate::cluster::{Cluster, Disk, NodeId, Part, Reading, Sources, Topic, Want, Why};
use crate::exit::Failure;
use crate::kafka::{check, topic_name};

pub(crate) async fn load(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    want: &Want,
) -> Result<(), Failure> {
    let mut request = DescribeLogDirsRequest::default().with_topics(None);
    if want.topics.is_some() {
        request.topics = Some(cluster.topics.iter().map(request_topic).collect());
    }
    let requests = cluster
        .listed_nodes()
        .map(|node| (node, request.clone()))
        .collect();

    let mut reports = BTreeMap::new();
    let mut last_failure = None;
    for (node, outcome) in sources
        .send_each::<DescribeLogDirsRequest>(requests)
        .await?
    {
        match outcome.and_then(read_directories) {
            Ok(directories) => _ = reports.insert(node, directories),
            Err(failure) => last_failure = Some(failure),
        }
    }
    if reports.is_empty()
        && let Some(failure) = last_failure
    {
        return Err(failure);
    }

    cluster.forget(Part::Sizes, Why::Unreachable);
    for (node, directories) in &reports {
        add_report(cluster, *node, directories);
    }
    for topic in &mut cluster.topics {
        topic.remote_bytes = Reading::Unknown(Why::NotOffered);
        topic.record_bytes = estimate_record_bytes(topic);
    }

    let missing = cluster
        .nodes
        .iter()
        .filter(|node| !reports.contains_key(&node.id));
    let missing: Vec<String> = missing.map(|node| node.id.to_string()).collect();
    if !missing.is_empty() {
        let message = format!(
            "the sizes lack the nodes that did not report: {}",
            missing.join(", ")
        );
        cluster.set_unavailable(Part::Sizes, Why::Unreachable, message);
    }
    Ok(())
}

fn request_topic(topic: &Topic) -> DescribableLogDirTopic {
    let indexes = topic.partitions.iter().map(|partition| partition.index);
    DescribableLogDirTopic::default()
        .with_topic(topic_name(&topic.name))
        .with_partitions(indexes.collect())
}

fn read_directories(
    response: DescribeLogDirsResponse,
) -> Result<Vec<DescribeLogDirsResult>, Failure> {
    // Before Kafka 3.2 the response has no error code, and a broker denies the request by listing no directory.
    let mut error_code = response.error_code;
    if error_code == 0 && response.results.is_empty() {
        error_code = ResponseError::ClusterAuthorizationFailed.code();
    }
    check(error_code, "log directories", None)?;
    Ok(response.results)
}

fn add_report(cluster: &mut Cluster, node: NodeId, directories: &[DescribeLogDirsResult]) {
    let mut node_bytes: u64 = 0;
    for reported in directories.iter().flat_map(|directory| &directory.topics) {
        let mut topic = cluster.topic_mut(&reported.name);
        for replica in &reported.partitions {
            let size = u64::try_from(replica.partition_size).unwrap_or(0);
            node_bytes = node_bytes.saturating_add(size);

            // A future replica is a second copy, which is being moved to another directory.
            if let Some(topic) = &mut topic
                && !replica.is_future_key
            {
                topic.size_bytes =
                    Reading::Measured(topic.size_bytes.get().unwrap_or(0).saturating_add(size));
                if let Some(partition) = topic.partition_mut(replica.partition_index)
                    && partition.leader == Some(node)
                {
                    partition.size_bytes = Reading::Measured(size);
                }
            }
        }
    }

    if let Some(known) = cluster.nodes.iter_mut().find(|known| known.id == node) {
        known.size_bytes = Reading::Measured(node_bytes);
        known.disks = Reading::Measured(directories.iter().map(read_disk).collect());
    }
}

/// Brokers before Kafka 3.3 give -1 for the space.
fn read_disk(directory: &DescribeLogDirsResult) -> Disk {
    let space = |bytes: i64| Reading::measured_or(u64::try_from(bytes).ok(), Why::NotOffered);
    Disk {
        reported_percent: None,
        path: directory.log_dir.to_string(),
        is_offline: directory.error_code != 0,
        total_bytes: space(directory.total_bytes),
        available_bytes: space(directory.usable_bytes),
    }
}

pub(super) fn estimate_record_bytes(topic: &Topic) -> Reading<f64> {
    let mut all_bytes = 0.0;
    let mut all_records = 0.0;
    for partition in &topic.partitions {
        if let (Some(bytes), Some(records)) = (partition.size_bytes.get(), partition.records()) {
            all_bytes += bytes as f64;
            all_records += records as f64;
        }
    }
    if all_records > 0.0 {
        Reading::Estimated(all_bytes / all_records)
    } else {
        Reading::Unknown(Why::NotLoaded)
    }
}
