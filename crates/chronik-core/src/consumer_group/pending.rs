//! Offsets that transactions have written, and that count only once their marker says commit.
//!
//! As in Kafka, the record with the higher log offset wins. Only the order of the records is kept: their log offsets
//! change when a snapshot appends the live records again.

use std::collections::{BTreeMap, BTreeSet};

use super::records::{OffsetKey, OffsetValue};
use crate::transaction::Outcome;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PendingOffsets {
    /// Producer ids with their values, in the order of the log. All are newer than the key's committed offset.
    by_key: BTreeMap<OffsetKey, Vec<(i64, OffsetValue)>>,
    by_producer: BTreeMap<i64, BTreeSet<OffsetKey>>,
}

impl PendingOffsets {
    pub(super) fn insert(&mut self, producer_id: i64, key: OffsetKey, value: OffsetValue) {
        self.by_producer
            .entry(producer_id)
            .or_default()
            .insert(key.clone());
        let values = self.by_key.entry(key).or_default();
        values.retain(|(producer, _)| *producer != producer_id);
        values.push((producer_id, value));
    }

    /// Drops the values that a plain commit or a tombstone of this key supersedes.
    pub(super) fn supersede(&mut self, key: &OffsetKey) {
        for (producer_id, _) in self.by_key.remove(key).unwrap_or_default() {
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
            let mut values = self.by_key.remove(&key).unwrap_or_default();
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
                self.by_key.insert(key.clone(), values);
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

    fn unlink(&mut self, producer_id: i64, key: &OffsetKey) {
        let keys = self.by_producer.entry(producer_id).or_default();
        keys.remove(key);
        if keys.is_empty() {
            self.by_producer.remove(&producer_id);
        }
    }
}

fn key(group: &str, topic: &str, partition: i32) -> OffsetKey {
    OffsetKey {
        group: group.to_owned(),
        topic: topic.to_owned(),
        partition,
    }
}
