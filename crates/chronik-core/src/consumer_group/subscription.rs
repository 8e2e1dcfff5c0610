//! The subscriptions and assignments of classic consumers, which are otherwise opaque to the coordinator.
//!
//! Offsets of topics that no member subscribes to may expire or be deleted while the group is active, and only the
//! members' metadata says which topics those are. Unparsable metadata counts as "subscribed to everything". In a group
//! with the consumer protocol the coordinator also reads what classic members own, and writes their assignments.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes};

use super::message::{AssignedTopic, GroupDescription, Partitions, TopicPartition};
use crate::catalog::Catalog;

/// The protocol type whose metadata has a format we know.
pub(super) const CONSUMER: &str = "consumer";

/// Parses the topics of a subscription: a version, then a counted list of strings; the rest varies by version.
pub(super) fn topics(mut metadata: &[u8]) -> Option<BTreeSet<String>> {
    take::<2>(&mut metadata)?;
    read_topics(&mut metadata)
}

/// Parses the topics of a subscription, and the partitions that the member owns.
pub(super) fn parse(
    mut metadata: &[u8],
    catalog: &Catalog,
) -> Option<(BTreeSet<String>, Partitions)> {
    let input = &mut metadata;
    let version = i16::from_be_bytes(take(input)?);
    let topics = read_topics(input)?;
    if version < 1 {
        return Some((topics, Partitions::new()));
    }
    let user_data_len = usize::try_from(read_i32(input)?).unwrap_or(0);
    input.split_off(..user_data_len)?;
    Some((topics, read_partitions(input, catalog)?))
}

/// Parses the partitions of an assignment, and whether it has user data. No bytes are an empty assignment.
pub(super) fn parse_assignment(mut bytes: &[u8], catalog: &Catalog) -> Option<(Partitions, bool)> {
    if bytes.is_empty() {
        return Some((Partitions::new(), false));
    }
    take::<2>(&mut bytes)?;
    let partitions = read_partitions(&mut bytes, catalog)?;
    Some((partitions, read_i32(&mut bytes).is_some_and(|len| len > 0)))
}

/// Returns the partitions that a group of either protocol consumes: those of its members, and during a rebalance all
/// partitions of its subscribed topics. A member that hangs can hold up a rebalance for minutes. A classic group
/// whose members are not consumers has none. Each partition comes with the index of the member that owns it.
pub fn consumed_partitions(
    group: &GroupDescription,
    catalog: &Catalog,
) -> BTreeMap<TopicPartition, Option<usize>> {
    let mut assigned = BTreeMap::new();
    for name in &group.rebalancing_topics {
        if let Some(topic) = catalog.topic(name) {
            let indexes = 0..topic.partitions.len() as i32;
            assigned.extend(indexes.map(|index| ((topic.id, index), None)));
        }
    }

    for (owner, member) in group.members.iter().enumerate() {
        if let Some(details) = &member.details {
            for topic in &details.assigned {
                assigned.extend(
                    topic
                        .partitions
                        .iter()
                        .map(|index| ((topic.id, *index), Some(owner))),
                );
            }
        } else if group.protocol_type == CONSUMER
            && let Some((partitions, _)) = parse_assignment(&member.assignment, catalog)
        {
            assigned.extend(
                partitions
                    .into_iter()
                    .map(|partition| (partition, Some(owner))),
            );
        }
    }
    assigned
}

/// Version 0, which every client reads, and empty user data.
pub(super) fn encode_assignment(topics: &[AssignedTopic]) -> Bytes {
    let mut out = Vec::new();
    out.put_i16(0);
    out.put_i32(topics.len() as i32);
    for topic in topics {
        out.put_i16(topic.name.len() as i16);
        out.put_slice(topic.name.as_bytes());
        out.put_i32(topic.partitions.len() as i32);
        topic
            .partitions
            .iter()
            .for_each(|index| out.put_i32(*index));
    }

    out.put_i32(0);
    out.into()
}

fn read_topics(input: &mut &[u8]) -> Option<BTreeSet<String>> {
    let count = read_i32(input)?;
    (0..count)
        .map(|_| Some(read_text(input)?.to_owned()))
        .collect()
}

/// Leaves out the partitions that do not exist.
fn read_partitions(input: &mut &[u8], catalog: &Catalog) -> Option<Partitions> {
    let mut partitions = Partitions::new();
    for _ in 0..read_i32(input)? {
        let topic = catalog.topic(read_text(input)?);
        for _ in 0..read_i32(input)? {
            let index = read_i32(input)?;
            let topic = topic.filter(|topic| (0..topic.partitions.len() as i32).contains(&index));
            partitions.extend(topic.map(|topic| (topic.id, index)));
        }
    }
    Some(partitions)
}

fn read_text<'a>(input: &mut &'a [u8]) -> Option<&'a str> {
    let len = usize::try_from(i16::from_be_bytes(take(input)?)).ok()?;
    std::str::from_utf8(input.split_off(..len)?).ok()
}

fn read_i32(input: &mut &[u8]) -> Option<i32> {
    take(input).map(i32::from_be_bytes)
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_are_read_and_what_follows_is_ignored() {
        let metadata = b"\x00\x01\x00\x00\x00\x02\x00\x01a\x00\x02bc\xff\xff\xff\xff";
        assert_eq!(
            topics(metadata),
            Some(BTreeSet::from(["a".to_owned(), "bc".to_owned()]))
        );
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(proptest::sample::select(vec![0_u8, 0, 0, 0, 1, 2, 127, 255]), 0..64)) {
            _ = parse(&bytes, &Catalog::default());
            _ = parse_assignment(&bytes, &Catalog::default());
        }
    }

    #[test]
    fn short_bytes_are_no_subscription() {
        assert_eq!(topics(b"\x00\x01\x7f\xff\xff\xff\x00\x01a"), None);
        assert_eq!(topics(b""), None);
    }
}
