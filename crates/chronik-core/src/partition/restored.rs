//! What a partition that is restored from a backup learns about its records.
//!
//! Its log begins at the backup's end, and *awaits its restore*: it serves no reads and does nothing in the bucket. The
//! leader copies the backup's objects below the cluster's own prefix, and then proposes one control entry that names
//! them. From there on it is like any partition whose older records are only in the bucket.

use super::log::{EpochStart, decode_epochs, encode_epochs};
use super::manifest::{Manifest, Object, Position};
use super::transactions::Transactions;
use crate::wire::{Reader, WireError, Writer};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredRecords {
    pub(super) manifest: Manifest,
    pub(super) epochs: Vec<EpochStart>,
    pub(super) transactions: Transactions,
}

impl RestoredRecords {
    /// The arguments come from a bucket, so this fails unless every replica would be able to decode the result.
    pub fn new(
        objects: Vec<Object>,
        end: Position,
        epochs: Vec<EpochStart>,
        transactions: Transactions,
    ) -> Result<RestoredRecords, WireError> {
        let records = RestoredRecords {
            manifest: Manifest::restored(objects, end),
            epochs,
            transactions,
        };

        let mut out = Writer::new();
        records.encode(&mut out);
        let bytes = out.finish();
        RestoredRecords::decode(&mut Reader::new(&bytes))
    }

    pub(super) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.manifest.encode(out);
        encode_epochs(&self.epochs, out);
        self.transactions.encode(out);
        out
    }

    pub(super) fn decode(input: &mut Reader<'_>) -> Result<RestoredRecords, WireError> {
        let manifest = Manifest::decode(input)?;
        let epochs = decode_epochs(input)?;
        if !epochs
            .is_sorted_by(|start, next| start.epoch < next.epoch && start.offset <= next.offset)
        {
            return Err(input.unknown("list of leader epochs", epochs.len() as u64));
        }

        Ok(RestoredRecords {
            manifest,
            epochs,
            transactions: Transactions::decode(input)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_golden::Golden;
    use chronik_records::Marker;
    use chronik_records::batch::assign_offset;
    use proptest::prelude::*;

    use super::*;
    use crate::partition::{Control, Log, Open};
    use crate::transaction::{ProducerEpoch, Serial};

    /// Offsets 0 to 9. Producer 7 began a transaction at offset 8, and aborted it after the backup's end.
    fn restored_entry() -> Bytes {
        let end = Position {
            index: 20,
            term: 3,
            offset: 10,
        };
        let object = Object {
            first_index: 2,
            last_index: end.index,
            last_term: end.term,
            next_offset: end.offset,
            ..Object::default()
        };
        let epochs = vec![EpochStart {
            epoch: 3,
            offset: 0,
        }];

        let open = Open {
            producer: ProducerEpoch { id: 7, epoch: 0 },
            serial: Serial(1),
            coordinator: 0,
            first_offset: 8,
        };
        let mut transactions = Transactions::default();
        transactions.begin(18, open);
        transactions.abandon(end.offset);

        let records = RestoredRecords::new(vec![object], end, epochs, transactions).unwrap();
        Control::Restored(Box::new(records)).encode()
    }

    #[test]
    fn the_entry_and_the_waiting_log_have_their_golden_bytes() {
        let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "restored");
        golden.add("entry", restored_entry());
        golden.add("snapshot", Log::awaiting_restore(2, 10).snapshot(20));
        golden.check();
    }

    #[test]
    fn a_replica_may_append_the_abort_marker_before_it_learns_of_the_commit() {
        let abort = Marker {
            is_commit: false,
            coordinator_epoch: 0,
        };
        let mut marker = abort.build(7, 0, 0);
        assign_offset(&mut marker, 10, 4);

        let mut log = Log::awaiting_restore(0, 10);
        log.entry(21, 4, &restored_entry());
        log.entry(22, 4, &marker);
        log.entry(23, 4, &restored_entry());
        assert!(log.awaits_restore());
        log.committed(23);

        assert!(!log.awaits_restore());
        assert_eq!(log.remote_entries(0).len(), 1);
        assert_eq!(log.epoch_end(3), Some((3, 10)));
        assert_eq!(log.last_stable_offset(), 11);
        assert_eq!(log.transactions().aborted().overlapping(0, 11).len(), 1);
    }

    #[test]
    fn an_uncommitted_entry_reaches_no_snapshot_and_can_be_replaced() {
        let initial = Log::awaiting_restore(0, 10);
        let mut log = initial.clone();
        log.entry(21, 4, &restored_entry());
        assert_eq!(log.snapshot(20), initial.snapshot(20));
        assert!(Log::installed(&log.snapshot(20)).unwrap().awaits_restore());

        log.truncate(21);
        assert_eq!(log, initial);
    }

    proptest! {
        #[test]
        fn a_changed_entry_is_refused_or_can_be_applied(position: usize, byte: u8) {
            let mut entry = restored_entry().to_vec();
            let position = position % entry.len();
            entry[position] = byte;

            if let Ok(Control::Restored(_)) = Control::decode(&entry) {
                let mut log = Log::awaiting_restore(0, 10);
                log.entry(21, 4, &entry);
                log.committed(21);
                log.entry(22, 4, &[]);
                prop_assert!(Log::installed(&log.snapshot(21)).is_ok());
            }
        }
    }
}
