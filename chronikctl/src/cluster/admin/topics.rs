//! Topics with their settings, partitions and offsets from the admin API, which wakes no hibernating partition.

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{PartitionStatesRequest, TopicState};

use crate::cluster::{
    Cluster, Part, Partition, PartitionSet, Reading, Sources, Topic, TopicConfig, Want, Why,
};
use crate::exit::Failure;

pub(crate) async fn load(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    want: &Want,
) -> Result<(), Failure> {
    let request = PartitionStatesRequest {
        topics: want.topics.clone().unwrap_or_default(),
        offsets: false,
    };
    let topics = fetch(sources, cluster, &request).await?;
    cluster.set_topics(topics.iter().map(read_topic).collect());

    match request
        .topics
        .iter()
        .find(|name| cluster.topic(name).is_none())
    {
        Some(name) => Err(
            Failure::new(Code::NotFound, format!("there is no topic {name:?}"))
                .hint("chronikctl topic list"),
        ),
        None => Ok(()),
    }
}

/// Loads the offsets and sizes of all partitions of these topics.
pub(crate) async fn load_offsets(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    partitions: &PartitionSet,
) {
    let request = PartitionStatesRequest {
        topics: partitions.keys().cloned().collect(),
        offsets: true,
    };
    let states = match fetch(sources, cluster, &request).await {
        Ok(states) => states,
        Err(failure) => {
            cluster.forget(Part::Offsets, Why::of(&failure));
            cluster.record_failure(Part::Offsets, &failure);
            return;
        }
    };

    let at_ms = sources.now_ms();
    for state in states {
        let Some(topic) = cluster.topic_mut(&state.name) else {
            continue;
        };
        topic.update_layout(read_topic(&state));
        for (partition, state) in topic.partitions.iter_mut().zip(&state.partitions) {
            let start = Reading::measured_or(state.start_offset, Why::Unreachable);
            let end = Reading::measured_or(state.end_offset, Why::Unreachable);
            partition.record_offsets(at_ms, start, end);
            partition.size_bytes = Reading::measured_or(state.size_bytes, Why::Unreachable);
        }
    }
}

async fn fetch(
    sources: &mut Sources<'_>,
    cluster: &mut Cluster,
    request: &PartitionStatesRequest,
) -> Result<Vec<TopicState>, Failure> {
    let call = |client: Client| async move {
        let service = client.topics();
        client
            .with_timeout(service.partitions(request.clone()))
            .await
    };
    let states = sources.query(call).await?;
    sources.check_cluster(cluster, &states.cluster_id)?;
    Ok(states.topics)
}

fn read_topic(topic: &TopicState) -> Topic {
    let partitions = (0..)
        .zip(&topic.partitions)
        .map(|(index, state)| Partition {
            index,
            leader: state.leader,
            leader_epoch: state.leader_epoch,
            replicas: state.replicas.clone(),
            in_sync: state.in_sync.clone(),
            observers: state.observers.clone(),
            ..Partition::default()
        });

    Topic {
        name: topic.name.clone(),
        id: topic.topic_id.clone(),
        is_internal: topic.internal,
        partitions: partitions.collect(),
        config: Reading::Measured(TopicConfig {
            overrides: topic.configs.clone(),
            min_insync_replicas: topic.min_insync_replicas as usize,
            compacts: topic.compacts,
            deletes: topic.deletes,
            is_tiered: topic.tiered,
        }),
        ..Topic::default()
    }
}
