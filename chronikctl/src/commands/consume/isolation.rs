//! The isolation level of a consumer, and the filter that drops the batches of aborted transactions.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chronik_records::BatchHeader;
use kafka_protocol::messages::fetch_response::AbortedTransaction;

/// The values are those of the Kafka protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Isolation {
    /// All records
    ReadUncommitted = 0,
    /// Not those of aborted transactions, and none from the oldest open transaction on
    ReadCommitted = 1,
}

/// The aborted transactions of one partition in one fetch response.
pub(crate) struct AbortedBatches {
    /// Those that no batch has reached yet, the next one last.
    upcoming: Vec<AbortedTransaction>,
    /// Producers that are inside an aborted transaction.
    producers: BTreeSet<i64>,
}

impl AbortedBatches {
    pub(crate) fn new(mut upcoming: Vec<AbortedTransaction>) -> Self {
        upcoming.sort_by_key(|aborted| Reverse(aborted.first_offset));
        AbortedBatches {
            upcoming,
            producers: BTreeSet::new(),
        }
    }

    /// Takes every batch of the response, in order.
    pub(crate) fn is_aborted(&mut self, batch: &BatchHeader) -> bool {
        let end = batch.base_offset.saturating_add(batch.offset_span().into());
        while let Some(aborted) = self.upcoming.pop_if(|next| next.first_offset < end) {
            self.producers.insert(aborted.producer_id.0);
        }
        if batch.is_control() {
            self.producers.remove(&batch.producer_id);
        }
        batch.is_transactional() && self.producers.contains(&batch.producer_id)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ProducerId;

    use super::*;

    #[test]
    fn a_producer_is_dropped_from_its_first_offset_to_its_marker() {
        const DATA: i16 = 0x10;
        const MARKER: i16 = 0x30;

        let aborted = |(producer, first_offset)| {
            AbortedTransaction::default()
                .with_producer_id(ProducerId(producer))
                .with_first_offset(first_offset)
        };
        let mut filter = AbortedBatches::new([(7, 6), (7, 2)].map(aborted).to_vec());
        let log = [
            (7, DATA),
            (7, MARKER),
            (7, DATA),
            (8, DATA),
            (7, MARKER),
            (7, 0),
            (7, DATA),
            (7, MARKER),
            (7, DATA),
        ];

        let dropped = (0..)
            .zip(log)
            .filter(|&(offset, (producer_id, attributes))| {
                filter.is_aborted(&BatchHeader {
                    producer_id,
                    attributes,
                    ..BatchHeader::without_records(offset, 0)
                })
            });
        assert_eq!(Vec::from_iter(dropped.map(|(offset, _)| offset)), [2, 6]);
    }
}
