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
pub(crate) type Late = BTreeMap<String, String>;

/// Verification timeout; reachable nodes learn of a change almost immediately.
pub(crate) const WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Polls until the condition holds. After the timeout, returns the last result.
pub(crate) async fn look_until<T>(
    within: Duration,
    is_so: impl Fn(&T) -> bool,
    mut look: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + within;
    loop {
        let seen = look().await?;
        if is_so(&seen) || Instant::now() >= deadline {
            return Ok(seen);
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Polls every broker until none reports a pending item. A broker that does not respond is not polled again.
pub(crate) async fn by_brokers(
    kafka: &mut Kafka,
    within: Duration,
    ask: impl AsyncFn(&mut Kafka, i32) -> Result<Late, Failure>,
) -> Result<Late, Failure> {
    let mut brokers = kafka.nodes();
    look_until(within, Late::is_empty, async || {
        let mut late = Late::new();
        for broker in brokers.clone() {
            match ask(kafka, broker).await {
                Ok(said) => {
                    let said = said.into_iter();
                    late.extend(said.map(|(name, why)| (name, format!("node {broker}: {why}"))));
                }
                // With no broker left to ask, nothing can be verified.
                Err(failure) if brokers.len() == 1 => return Err(failure),
                Err(_) => brokers.retain(|other| *other != broker),
            }
        }
        Ok(late)
    })
    .await
}

/// Verifies topics against each broker's metadata.
pub(crate) async fn of_topics(
    kafka: &mut Kafka,
    topics: &[String],
    lacks: impl Fn(&MetadataResponseTopic) -> Option<String>,
) -> Result<Late, Failure> {
    by_brokers(kafka, WITHIN, async |kafka: &mut Kafka, broker: i32| {
        let metadata = kafka.metadata_of(broker, Some(topics)).await?;
        let late = metadata.topics.iter().filter_map(|topic| {
            let name = topic.name.as_ref()?.to_string();
            Some((name, lacks(topic)?))
        });
        Ok(late.collect())
    })
    .await
}

/// Returns why a topic is not ready yet. It is ready when it is known and has the expected number of partitions, each
/// with a leader.
pub(crate) fn what_is_missing(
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
    fn a_topic_is_there_once_all_its_partitions_are_led() {
        let led_by = |leader| MetadataResponsePartition::default().with_leader_id(BrokerId(leader));
        let topic = |leaders: &[i32]| {
            let partitions = leaders.iter().map(|leader| led_by(*leader));
            MetadataResponseTopic::default().with_partitions(partitions.collect())
        };
        let missing = |leaders: &[i32], all| what_is_missing(&topic(leaders), all);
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
            what_is_missing(&unknown, None).unwrap(),
            "the topic does not exist yet"
        );
    }
}
