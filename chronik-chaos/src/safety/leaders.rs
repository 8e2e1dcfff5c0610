//! Asks leaders whether they serve their partitions, which Metadata does not show. The partitions are the user's, so the
//! only request is ListOffsets: it changes nothing, returns no record, and needs only the right to describe the topic.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Instant;

use chronik_client::{Call, ClientError, Partition, requests};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest};

use super::availability::Symptom;
use super::survey::{Survey, name_partition};
use crate::kafka::{CALL_TIMEOUT, Connection, Endpoint, LATEST, error_code};

const VERSION: i16 = 4;
const PARTITIONS_PER_REQUEST: usize = 1_000;
/// The latest offset is the high watermark for a consumer. For the debugging replica, Kafka returns the log end offset.
const CONSUMER: BrokerId = BrokerId(-1);
const DEBUGGING_REPLICA: BrokerId = BrokerId(-2);

/// A topic's name and a partition's index.
type TopicPartition<'a> = (&'a str, i32);

/// Returns the symptoms of the partitions that this broker leads, by their names.
///
/// With `may_be_stale`, a partition is also unavailable if the broker has been replaced as its leader and does not know it.
/// A Kafka broker without its controllers never learns that, and librdkafka keeps sending to it.
pub(super) fn probe_leader(
    id: i32,
    endpoint: &Endpoint,
    survey: &Survey,
    may_be_stale: bool,
) -> BTreeMap<String, Symptom> {
    let led = select_partitions(survey, |partition| partition.leader == Some(id));
    let followed = select_partitions(survey, |partition| {
        may_be_stale && partition.leader != Some(id) && partition.replicas.contains(&id)
    });

    let mut symptoms: BTreeMap<String, Symptom> = led
        .iter()
        .map(|(topic, index)| (name_partition(topic, *index), Symptom::Unavailable))
        .collect();
    if !led.is_empty() || !followed.is_empty() {
        // The partitions that the leader has not answered for stay unavailable.
        let _ = update_symptoms(endpoint, &led, &followed, &mut symptoms);
    }
    symptoms
}

fn select_partitions(
    survey: &Survey,
    matches: impl Fn(&Partition) -> bool,
) -> Vec<TopicPartition<'_>> {
    let mut selected = Vec::new();
    for (topic, partitions) in &survey.topics {
        let matching = partitions.iter().filter(|partition| matches(partition));
        selected.extend(matching.map(|partition| (topic.as_str(), partition.index)));
    }
    selected
}

/// The login and the first requests share one deadline, so that a slow broker neither passes nor holds up the watch.
fn update_symptoms(
    endpoint: &Endpoint,
    led: &[TopicPartition<'_>],
    followed: &[TopicPartition<'_>],
    symptoms: &mut BTreeMap<String, Symptom>,
) -> Result<(), ClientError> {
    let mut deadline = Instant::now() + CALL_TIMEOUT;
    let mut connection = endpoint.connect(CALL_TIMEOUT / 2)?;
    for partitions in led.chunks(PARTITIONS_PER_REQUEST) {
        let log_ends = list_latest(&mut connection, partitions, DEBUGGING_REPLICA, deadline)?;
        for (name, high_watermark) in list_latest(&mut connection, partitions, CONSUMER, deadline)?
        {
            if log_ends.get(&name).is_some_and(|end| *end > high_watermark) {
                symptoms.insert(name, Symptom::Uncommitted { high_watermark });
            } else {
                symptoms.remove(&name);
            }
        }
        deadline = Instant::now() + CALL_TIMEOUT;
    }

    for partitions in followed.chunks(PARTITIONS_PER_REQUEST) {
        // A follower refuses this request.
        for name in list_latest(&mut connection, partitions, CONSUMER, deadline)?.into_keys() {
            symptoms.insert(name, Symptom::Unavailable);
        }
    }
    Ok(())
}

/// Leaves out the partitions for which the broker returns an error.
fn list_latest(
    connection: &mut Connection,
    partitions: &[TopicPartition<'_>],
    replica: BrokerId,
    deadline: Instant,
) -> Result<BTreeMap<String, i64>, ClientError> {
    let mut request = ListOffsetsRequest::default().with_replica_id(replica);
    for of_topic in partitions.chunk_by(|(left, _), (right, _)| left == right) {
        let (topic, _) = of_topic[0];
        let indexes = of_topic.iter().map(|(_, index)| *index);
        request
            .topics
            .extend(requests::list_offsets(topic, indexes, LATEST).topics);
    }

    let Some(timeout) = deadline.checked_duration_since(Instant::now()) else {
        return Err(ClientError::NotSent(ErrorKind::TimedOut.into()));
    };
    let mut offsets = BTreeMap::new();
    for topic in connection.call(VERSION, &request, timeout)?.topics {
        for partition in &topic.partitions {
            if partition.error_code == error_code::NONE {
                offsets.insert(
                    name_partition(&topic.name, partition.partition_index),
                    partition.offset,
                );
            }
        }
    }
    Ok(offsets)
}
