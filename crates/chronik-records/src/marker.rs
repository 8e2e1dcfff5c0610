//! The control batch that ends a transaction in a partition: one record, one offset.

use crate::batch::{BatchHeader, HEADER_LEN};
use crate::builder::BatchBuilder;
use crate::record::records;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    pub is_commit: bool,
    pub coordinator_epoch: i32,
}

impl Marker {
    /// Returns the batch, with base offset 0.
    pub fn build(self, producer_id: i64, producer_epoch: i16, timestamp_ms: i64) -> Vec<u8> {
        // The key and the value each begin with a version of two bytes.
        let key = [0, 0, 0, self.is_commit.into()];
        let mut value = [0; 6];
        value[2..].copy_from_slice(&self.coordinator_epoch.to_be_bytes());
        let mut builder = BatchBuilder::control(producer_id, producer_epoch);
        builder.push(timestamp_ms, Some(&key), Some(&value), &[]);
        builder.build()
    }

    /// Returns none if the batch is not a marker.
    pub fn read(header: &BatchHeader, batch: &[u8]) -> Option<Marker> {
        if !header.is_control() {
            return None;
        }

        let record = records(header, batch.get(HEADER_LEN..)?).next()?.ok()?;
        match (record.key?, record.value?) {
            (&[0, 0, 0, kind @ (0 | 1)], [0, 0, epoch @ ..]) => Some(Marker {
                is_commit: kind == 1,
                coordinator_epoch: i32::from_be_bytes(epoch.try_into().ok()?),
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_marker_has_the_layout_that_clients_expect() {
        let marker = Marker {
            is_commit: true,
            coordinator_epoch: 7,
        };
        let bytes = marker.build(5, 2, 1000);
        let header = BatchHeader::check(&bytes).unwrap();
        assert_eq!((header.attributes, header.base_sequence), (0x30, -1));
        assert_eq!((header.producer_id, header.producer_epoch), (5, 2));
        assert_eq!((header.offset_span(), header.max_timestamp), (1, 1000));
        let record = [32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 7, 0];
        assert_eq!(bytes[HEADER_LEN..], record);
    }

    proptest! {
        #[test]
        fn a_marker_is_read_back_and_damage_causes_no_panic(is_commit: bool, coordinator_epoch: i32, at in 0..78usize, byte: u8) {
            let marker = Marker { is_commit, coordinator_epoch };
            let mut bytes = marker.build(5, 2, 1000);
            prop_assert_eq!(Marker::read(&BatchHeader::read(&bytes).unwrap(), &bytes), Some(marker));
            bytes[at] = byte;
            if let Ok(header) = BatchHeader::read(&bytes) {
                _ = Marker::read(&header, &bytes);
            }
        }
    }
}
