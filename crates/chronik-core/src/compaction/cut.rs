//! Decides what is left of a batch once the records below the log start offset are erased from the disk.

use chronik_records::{BatchHeader, Record, records};

use super::clean::{Retained, rewrite};

/// `read_records` returns the uncompressed data after the header. It is called only for the batch that has the log start
/// offset.
///
/// A transaction marker stays, because it has no user data. If nothing is left of another batch, the caller must still keep
/// its header, from which a follower that is behind learns the offsets and the producer's sequences.
pub fn cut_records(
    header: &BatchHeader,
    start_offset: i64,
    read_records: impl FnOnce() -> Option<Vec<u8>>,
) -> Retained {
    if header.is_control() || header.record_count == 0 || header.base_offset >= start_offset {
        return Retained::Unchanged;
    }
    if header.next_offset() <= start_offset {
        return Retained::Nothing;
    }

    // An unparsable batch is kept, because it has live records.
    let Some(bytes) = read_records() else {
        return Retained::Unchanged;
    };
    let all: Result<Vec<Record<&[u8]>>, _> = records(header, &bytes).collect();
    let Ok(all) = all else {
        return Retained::Unchanged;
    };

    match all.partition_point(|record| record.offset(header) < start_offset) {
        0 => Retained::Unchanged,
        deleted if deleted == all.len() => Retained::Nothing,
        deleted => rewrite(header, &all[deleted..], None),
    }
}

#[cfg(test)]
mod tests {
    use chronik_records::{BatchBuilder, Marker, batch};

    use super::*;

    fn cut(stored: &[u8], start_offset: i64) -> Retained {
        let header = BatchHeader::read(stored).unwrap();
        cut_records(&header, start_offset, || {
            Some(stored[batch::HEADER_LEN..].to_vec())
        })
    }

    #[test]
    fn exactly_the_records_from_the_log_start_offset_on_are_left() {
        let mut builder = BatchBuilder::idempotent(7, 1, 40);
        for timestamp in 1..=3 {
            builder.push(timestamp, None, Some(&b"value"[..]), &[]);
        }
        let mut stored = builder.build();
        batch::assign_offset(&mut stored, 10, 2);

        assert_eq!(cut(&stored, 10), Retained::Unchanged);
        assert_eq!(cut(&stored, 13), Retained::Nothing);
        for start_offset in [11, 12] {
            let Retained::Records(header, bytes) = cut(&stored, start_offset) else {
                panic!("nothing was cut at {start_offset}");
            };
            assert_eq!((header.base_offset, header.next_offset()), (10, 13));
            assert_eq!((header.producer_id, header.base_sequence), (7, 40));

            let offsets = records(&header, &bytes).map(|record| record.unwrap().offset(&header));
            assert!(offsets.eq(start_offset..13));
            let again = cut(&batch::assemble(&header, &bytes), start_offset);
            assert_eq!(again, Retained::Unchanged);
        }
    }

    #[test]
    fn a_marker_stays() {
        let marker = Marker {
            is_commit: true,
            coordinator_epoch: 1,
        };
        assert_eq!(cut(&marker.build(7, 1, 5), 99), Retained::Unchanged);
    }
}
