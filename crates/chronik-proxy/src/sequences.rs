//! Keeps an idempotent producer's batches in order after the proxy has refused one.
//!
//! A broker accepts any sequence number from a producer that it does not know yet. If the proxy refused the first batch
//! and forwarded the second, the broker would store the second and then reject the retry of the first. The proxy would
//! have caused the damage itself, so it also refuses the later batches until the producer goes back.

use std::collections::HashMap;

use kafka_protocol::ResponseError;

use crate::limits::MAX_TABLE_ENTRIES;
use crate::{ErrorCode, ProducedBatch, RuleId};

/// An idempotent producer has at most five batches in flight for a partition.
const MAX_LATER_BATCHES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) code: ErrorCode,
    pub(crate) rule: RuleId,
}

/// Shared by all connections, because the retry may go to another broker.
#[derive(Default)]
pub(crate) struct SequenceGaps(HashMap<Key, Gap>);

#[derive(PartialEq, Eq, Hash)]
struct Key {
    producer_id: i64,
    topic: String,
    partition: i32,
}

struct Gap {
    epoch: i16,
    sequence: i32,
    refusal: Refusal,
    later_batches: usize,
}

impl SequenceGaps {
    /// Decides whether a batch is refused, given the refusal that a rule asks for.
    pub(crate) fn check(
        &mut self,
        batch: &ProducedBatch,
        wanted: Option<Refusal>,
    ) -> Option<Refusal> {
        if batch.producer_id < 0 || (self.0.is_empty() && wanted.is_none()) {
            return wanted;
        }

        let key = Key {
            producer_id: batch.producer_id,
            topic: batch.topic.clone(),
            partition: batch.partition,
        };
        if let Some(gap) = self.0.get_mut(&key)
            && gap.epoch == batch.producer_epoch
            && is_after(batch.base_sequence, gap.sequence)
        {
            // A passing condition may well last for the batches in flight. Otherwise the broker would notice the gap.
            gap.later_batches += 1;
            if gap.later_batches > MAX_LATER_BATCHES || !gap.refusal.code.is_retriable() {
                gap.refusal.code = ResponseError::OutOfOrderSequenceNumber.into();
            }
            return wanted.or(Some(gap.refusal));
        }

        self.0.remove(&key);
        let refusal = wanted?;
        if self.0.len() >= MAX_TABLE_ENTRIES {
            return None;
        }
        self.0.insert(
            key,
            Gap {
                epoch: batch.producer_epoch,
                sequence: batch.base_sequence,
                refusal,
                later_batches: 0,
            },
        );
        Some(refusal)
    }
}

/// Sequence numbers wrap from `i32::MAX` to 0.
fn is_after(sequence: i32, other: i32) -> bool {
    let distance = sequence.wrapping_sub(other) & i32::MAX;
    (1..i32::MAX / 2).contains(&distance)
}
