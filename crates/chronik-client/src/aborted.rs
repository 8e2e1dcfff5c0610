//! Recognises the batches of aborted transactions, which a `read_committed` consumer must skip.
//!
//! A broker does not remove these batches from a fetch response. It lists the producer id and the first offset of each
//! aborted transaction, and the consumer drops that producer's batches from there to the transaction's marker.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use chronik_records::{BatchHeader, Marker};
use kafka_protocol::messages::fetch_response::AbortedTransaction;

/// The aborted transactions of one partition in one fetch response.
#[derive(Debug)]
pub struct AbortedBatches {
    /// The transactions that no batch has reached yet, the next one last.
    upcoming: Vec<AbortedTransaction>,
    /// The producers that are inside an aborted transaction.
    producers: BTreeSet<i64>,
}

impl AbortedBatches {
    pub fn new(mut upcoming: Vec<AbortedTransaction>) -> Self {
        upcoming.sort_by_key(|aborted| Reverse(aborted.first_offset));
        AbortedBatches {
            upcoming,
            producers: BTreeSet::new(),
        }
    }

    /// Whether a batch belongs to an aborted transaction. Pass every batch of the response, in order.
    pub fn is_aborted(&mut self, header: &BatchHeader, batch: &[u8]) -> bool {
        let end = header
            .base_offset
            .saturating_add(header.offset_span().into());
        while let Some(aborted) = self.upcoming.pop_if(|next| next.first_offset < end) {
            self.producers.insert(aborted.producer_id.0);
        }

        // As in Kafka's consumer, a commit marker does not end a transaction that the broker has listed as aborted.
        let is_commit = Marker::read(header, batch).is_some_and(|marker| marker.is_commit);
        if header.is_control() && !is_commit {
            self.producers.remove(&header.producer_id);
        }

        header.is_transactional() && self.producers.contains(&header.producer_id)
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
                let header = BatchHeader {
                    producer_id,
                    attributes,
                    ..BatchHeader::without_records(offset, 0)
                };
                filter.is_aborted(&header, &[])
            });
        assert_eq!(Vec::from_iter(dropped.map(|(offset, _)| offset)), [2, 6]);
    }
}
