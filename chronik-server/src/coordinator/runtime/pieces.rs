//! Snapshots that are too large for one entry of the log.
//!
//! A snapshot travels in the entry that trims the log, and from there into every checkpoint. One of more than
//! [`PIECE_BYTES`] is instead appended in pieces, as records after the offset that it covers. The entry then holds only
//! a reference, so it is small whatever the size of the state.

use bytes::Bytes;
use chronik_core::coordinator::RawRecord;

const PIECE_BYTES: usize = 1 << 20;
/// Begins a reference, and the key of a piece. No snapshot has this version. As the version of a key it is far from
/// Kafka's, and so a record type that a tool does not know.
const PREFIX: [u8; 2] = i16::MAX.to_be_bytes();

/// Puts a snapshot together from the records after its offset.
pub(super) struct Assembly {
    offset: i64,
    total_bytes: u64,
    state: Vec<u8>,
}

/// Returns what the trimming entry holds of a snapshot, and the records that must be in the log before that entry.
pub(super) fn split(offset: i64, state: Bytes) -> (Bytes, Vec<RawRecord>) {
    if state.len() <= PIECE_BYTES {
        return (state, Vec::new());
    }

    let pieces = state
        .chunks(PIECE_BYTES)
        .enumerate()
        .map(|(number, piece)| RawRecord {
            key: piece_key(offset, number * PIECE_BYTES).into(),
            value: Some(state.slice_ref(piece)),
        });
    let reference = [&PREFIX[..], &(state.len() as u64).to_be_bytes()].concat();
    (reference.into(), pieces.collect())
}

pub(super) fn is_piece(key: &[u8]) -> bool {
    key.starts_with(&PREFIX)
}

impl Assembly {
    /// Returns `None` if `kept` is the snapshot itself.
    pub(super) fn from_reference(offset: i64, kept: &[u8]) -> Option<Assembly> {
        let total_bytes = kept.strip_prefix(&PREFIX)?.try_into().ok()?;
        Some(Assembly {
            offset,
            total_bytes: u64::from_be_bytes(total_bytes),
            state: Vec::new(),
        })
    }

    /// Takes a record if it is the next piece. The log may also have pieces of other snapshots.
    pub(super) fn offer(&mut self, key: &[u8], value: &[u8]) {
        if key == piece_key(self.offset, self.state.len()) {
            self.state.extend_from_slice(value);
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.state.len() as u64 >= self.total_bytes
    }

    pub(super) fn into_state(self) -> Bytes {
        self.state.into()
    }
}

fn piece_key(offset: i64, position: usize) -> Vec<u8> {
    [
        &PREFIX[..],
        &offset.to_be_bytes(),
        &(position as u64).to_be_bytes(),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn a_snapshot_is_found_among_the_pieces_of_others(extra in 1..2 * PIECE_BYTES) {
            let state = Bytes::from(b"abc".repeat(PIECE_BYTES)).slice(..PIECE_BYTES + extra);
            let (reference, pieces) = split(7, state.clone());
            let (_, others) = split(8, vec![0; 2 * PIECE_BYTES].into());

            let mut assembly = Assembly::from_reference(7, &reference).unwrap();
            for piece in others.iter().chain(&pieces[1..]).chain(&pieces) {
                prop_assert!(is_piece(&piece.key) && !assembly.is_complete());
                assembly.offer(&piece.key, piece.value.as_deref().unwrap());
            }
            prop_assert!(assembly.is_complete() && assembly.into_state() == state);
        }

        #[test]
        fn only_a_prefix_and_a_length_are_a_reference(rest in prop::collection::vec(any::<u8>(), 0..12)) {
            let kept = [&PREFIX[..], &rest].concat();
            prop_assert_eq!(Assembly::from_reference(0, &kept).is_some(), rest.len() == 8);
        }
    }
}
