//! Verifies that a change has taken effect by polling every reachable node. The node that accepted the request knows of
//! it before the others.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use tokio::time::sleep;

use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::plural;

/// Items that have not taken effect yet, by name, with what a node reports instead.
pub(crate) type Pending = BTreeMap<String, String>;

/// Verification timeout; reachable nodes learn of a change almost immediately.
pub(crate) const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls until the condition holds. After the timeout, returns the last result.
pub(crate) async fn poll_until<T>(
    within: Duration,
    is_satisfied: impl Fn(&T) -> bool,
    mut fetch: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + within;
    loop {
        let seen = fetch().await?;
        if is_satisfied(&seen) || Instant::now() >= deadline {
            return Ok(seen);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Polls every broker until none reports a pending item. A broker that does not respond is not polled again.
pub(crate) async fn poll_brokers(
    kafka: &mut Kafka,
    within: Duration,
    find_pending: impl AsyncFn(&mut Kafka, i32) -> Result<Pending, Failure>,
) -> Result<Pending, Failure> {
    let mut brokers = kafka.nodes();
    poll_until(within, Pending::is_empty, async || {
        let mut pending = Pending::new();
        for broker in brokers.clone() {
            match find_pending(kafka, broker).await {
                Ok(items) => {
                    let items = items.into_iter();
                    pending
                        .extend(items.map(|(name, why)| (name, format!("node {broker}: {why}"))));
                }
                // With no broker left to ask, nothing can be verified.
                Err(failure) if brokers.len() == 1 => return Err(failure),
                Err(_) => brokers.retain(|other| *other != broker),
            }
        }
        Ok(pending)
    })
    .await
}

/// Verifies topics against each broker's metadata.
pub(crate) async fn poll_topics(
    kafka: &mut Kafka,
    topics: &[String],
    unready_reason: impl Fn(&MetadataResponseTopic) -> Option<String>,
) -> Result<Pending, Failure> {
    poll_brokers(
        kafka,
        VERIFY_TIMEOUT,
        async |kafka: &mut Kafka, broker: i32| {
            let metadata = kafka.metadata_of(broker, Some(topics)).await?;
            let pending = metadata.topics.iter().filter_map(|topic| {
                let name = topic.name.as_ref()?.to_string();
                Some((name, unready_reason(topic)?))
            });
            Ok(pending.collect())
        },
    )
    .await
}

/// Returns why a topic is not ready yet. It is ready when it is known and has the expected number of partitions, each
/// with a leader.
pub(crate) fn topic_unready_reason(
    topic: &MetadataResponseTopic,
    partitions: Option<i32>,
) -> Option<String> {
    let present = topic.partitions.len();
    let is_all = partitions.is_none_or(|all| usize::try_from(all).is_ok_and(|all| all == present));
    let mut known = topic.partitions.iter();
    let leaderless = known.find(|partition| partition.leader_id.0 < 0);
    if topic.error_code != 0 {
        return Some("the topic does not exist yet".to_owned());
    }
    if !is_all {
        return Some(format!("it has {}", plural(present as u64, "partition")));
    }
    let number = leaderless?.partition_index;
    Some(format!("partition {number} has no leader yet"))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;
    use kafka_protocol::messages::metadata_response::MetadataResponsePartition;

    use super::*;

    #[test]
    fn a_topic_is_ready_once_all_partitions_have_leaders() {
        let led_by = |leader| MetadataResponsePartition::default().with_leader_id(BrokerId(leader));
        let topic = |leaders: &[i32]| {
            let partitions = leaders.iter().map(|leader| led_by(*leader));
            MetadataResponseTopic::default().with_partitions(partitions.collect())
        };
        let missing = |leaders: &[i32], all| topic_unready_reason(&topic(leaders), all);
        assert_eq!(missing(&[1, 2], Some(2)), None);
        assert_eq!(missing(&[1, 2], None), None);
        assert_eq!(missing(&[1], Some(2)).unwrap(), "it has 1 partition");
        assert!(
            missing(&[1, -1], None)
                .unwrap()
                .ends_with("has no leader yet")
        );

        let unknown = topic(&[]).with_error_code(3);
        assert_eq!(
            topic_unready_reason(&unknown, None).unwrap(),
            "the topic does not exist yet"
        );
    }
}
