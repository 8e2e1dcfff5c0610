//! Offsets that transactions have written, and that count only once their marker says commit.
//!
//! As in Kafka, the record with the higher log offset wins. Only the order of the records is kept: their log offsets
//! change when a snapshot appends the live records again.

use std::collections::{BTreeMap, BTreeSet};

use super::accounts::pending_offset_bytes;
use super::records::{OffsetKey, OffsetValue};
use crate::transaction::Outcome;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PendingOffsets {
    /// Producer ids with their values, in the order of the log. All are newer than the key's committed offset.
    by_key: BTreeMap<OffsetKey, Vec<(i64, OffsetValue)>>,
    by_producer: BTreeMap<i64, BTreeSet<OffsetKey>>,
    bytes_by_group: BTreeMap<String, usize>,
}

impl PendingOffsets {
    pub(super) fn insert(&mut self, producer_id: i64, key: OffsetKey, value: OffsetValue) {
        self.by_producer
            .entry(producer_id)
            .or_default()
            .insert(key.clone());
        let mut values = self.take_values(&key);
        values.retain(|(producer, _)| *producer != producer_id);
        values.push((producer_id, value));
        self.put_values(key, values);
    }

    /// Drops the values that a plain commit or a tombstone of this key supersedes.
    pub(super) fn supersede(&mut self, key: &OffsetKey) {
        for (producer_id, _) in self.take_values(key) {
            self.unlink(producer_id, key);
        }
    }

    /// Ends a producer's transaction. Returns its keys, with their values if it commits.
    pub(super) fn end(
        &mut self,
        producer_id: i64,
        outcome: Outcome,
    ) -> Vec<(OffsetKey, Option<OffsetValue>)> {
        let mut ended = Vec::new();
        for key in self.by_producer.remove(&producer_id).unwrap_or_default() {
            let mut values = self.take_values(&key);
            let position = values
                .iter()
                .position(|(producer, _)| *producer == producer_id);
            let position = position.expect("both maps hold the same pairs");
            let (_, value) = values.remove(position);
            if outcome == Outcome::Commit {
                values
                    .drain(..position)
                    .for_each(|(older, _)| self.unlink(older, &key));
            }
            if !values.is_empty() {
                self.put_values(key.clone(), values);
            }
            let committed = match outcome {
                Outcome::Commit => Some(value),
                Outcome::Abort => None,
            };
            ended.push((key, committed));
        }

        ended
    }

    pub(super) fn contains(&self, group: &str, topic: &str, partition: i32) -> bool {
        !self.by_key.is_empty() && self.by_key.contains_key(&key(group, topic, partition))
    }

    pub(super) fn values(&self, group: &str, topic: &str, partition: i32) -> &[(i64, OffsetValue)] {
        match self.by_key.get(&key(group, topic, partition)) {
            Some(values) => values,
            None => &[],
        }
    }

    pub(super) fn keys_of<'a>(&'a self, group: &'a str) -> impl Iterator<Item = &'a OffsetKey> {
        let keys = self
            .by_key
            .range(key(group, "", i32::MIN)..)
            .map(|(key, _)| key);
        keys.take_while(move |key| key.group == group)
    }

    /// Every value, in an order in which [`Self::insert`] rebuilds the same state.
    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, &OffsetKey, &OffsetValue)> {
        self.by_key.iter().flat_map(|(key, values)| {
            values
                .iter()
                .map(move |(producer_id, value)| (*producer_id, key, value))
        })
    }

    pub(super) fn bytes_of(&self, group: &str) -> usize {
        self.bytes_by_group.get(group).copied().unwrap_or(0)
    }

    fn take_values(&mut self, key: &OffsetKey) -> Vec<(i64, OffsetValue)> {
        let values = self.by_key.remove(key).unwrap_or_default();
        if let Some(bytes) = self.bytes_by_group.get_mut(&key.group) {
            *bytes -= values_bytes(key, &values);
            if *bytes == 0 {
                self.bytes_by_group.remove(&key.group);
            }
        }
        values
    }

    fn put_values(&mut self, key: OffsetKey, values: Vec<(i64, OffsetValue)>) {
        *self.bytes_by_group.entry(key.group.clone()).or_default() += values_bytes(&key, &values);
        self.by_key.insert(key, values);
    }

    fn unlink(&mut self, producer_id: i64, key: &OffsetKey) {
        let keys = self.by_producer.entry(producer_id).or_default();
        keys.remove(key);
        if keys.is_empty() {
            self.by_producer.remove(&producer_id);
        }
    }
}

fn values_bytes(key: &OffsetKey, values: &[(i64, OffsetValue)]) -> usize {
    values
        .iter()
        .map(|(_, value)| pending_offset_bytes(&key.group, &key.topic, &value.metadata))
        .sum()
}

fn key(group: &str, topic: &str, partition: i32) -> OffsetKey {
    OffsetKey {
        group: group.to_owned(),
        topic: topic.to_owned(),
        partition,
    }
}
