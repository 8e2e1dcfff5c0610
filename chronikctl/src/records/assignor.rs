//! Kafka's range assignor, and the subscriptions and assignments that members of a consumer group exchange.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use chronik_admin::Code;
use kafka_protocol::messages::ConsumerProtocolAssignment;
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::protocol::{Decodable, Encodable, Message};

use crate::exit::Failure;
use crate::kafka::topic_name;

/// The topics of each member, by member ID.
pub(super) type Subscriptions = BTreeMap<String, BTreeSet<String>>;

/// Gives each subscriber of a topic a contiguous range of its partitions; the first ones get the remainder.
pub(super) fn assign_ranges(
    subscriptions: &Subscriptions,
    partition_counts: &BTreeMap<String, usize>,
) -> BTreeMap<String, ConsumerProtocolAssignment> {
    let mut assignments: BTreeMap<String, ConsumerProtocolAssignment> = subscriptions
        .keys()
        .map(|member| (member.clone(), ConsumerProtocolAssignment::default()))
        .collect();
    for (topic, count) in partition_counts {
        let subscribers: Vec<_> = assignments
            .iter_mut()
            .filter(|(member, _)| subscriptions[*member].contains(topic))
            .collect();
        let members = subscribers.len();
        let mut partitions = 0..i32::MAX;
        for (index, (_, assignment)) in subscribers.into_iter().enumerate() {
            let share = count / members + usize::from(index < count % members);
            let range = TopicPartition::default()
                .with_topic(topic_name(topic))
                .with_partitions(partitions.by_ref().take(share).collect());
            assignment.assigned_partitions.push(range);
        }
    }

    assignments
}

/// Encodes a subscription or an assignment in version 0, which every client reads.
pub(super) fn encode_versioned(message: &impl Encodable) -> Result<Bytes, Failure> {
    let mut bytes = vec![0, 0];
    let encoded = message.encode(&mut bytes, 0);
    encoded.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    Ok(bytes.into())
}

/// Decodes a subscription or an assignment that another member wrote.
pub(super) fn decode_versioned<T: Decodable + Message>(mut bytes: Bytes) -> Result<T, Failure> {
    let version = bytes.try_get_i16().unwrap_or(0).clamp(0, T::VERSIONS.max);
    chronik_client::decode(bytes, version).map_err(|error| {
        let message = format!("cannot decode the message of another group member: {error}");
        Failure::new(Code::Internal, message).hint("choose another name for --group")
    })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ConsumerProtocolSubscription;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_topic_is_divided_among_its_subscribers() {
        let topics = |names: &str| names.split_whitespace().map(str::to_owned).collect();
        let subscriptions = [("1", "a b"), ("2", "a"), ("3", "gone")];
        let subscriptions = subscriptions.map(|(member, names)| (member.to_owned(), topics(names)));
        let counts = [
            ("a".to_owned(), 5),
            ("b".to_owned(), 1),
            ("c".to_owned(), 1),
        ];
        let assignments = assign_ranges(&subscriptions.into(), &counts.into());
        let partitions = |member: &str| -> Vec<Vec<i32>> {
            let bytes = encode_versioned(&assignments[member]).unwrap();
            let assignment: ConsumerProtocolAssignment = decode_versioned(bytes).unwrap();
            let topics = assignment.assigned_partitions.into_iter();
            topics.map(|topic| topic.partitions).collect()
        };
        assert_eq!(partitions("1"), [vec![0, 1, 2], vec![0]]);
        assert_eq!(partitions("2"), [vec![3, 4]]);
        assert!(partitions("3").is_empty());
    }

    proptest! {
        #[test]
        fn no_message_of_another_member_panics(bytes in any::<Vec<u8>>()) {
            _ = decode_versioned::<ConsumerProtocolSubscription>(bytes.clone().into());
            _ = decode_versioned::<ConsumerProtocolAssignment>(bytes.into());
        }
    }
}
