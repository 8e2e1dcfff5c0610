//! Sends a run of entries that compaction has erased as its first and its last entry.
//!
//! An erased entry has only an index and a term, so the receiver can put back those in between. It does that before it
//! validates the message. Raft therefore sees every entry on both sides, and none of its rules changes.

use raft::eraftpb::{Entry, Message, MessageType};

use super::{InvalidMessage, changes_members};

/// The most entries that one message may leave out. It bounds the memory that a small message can cost its receiver.
const MAX_OMITTED: u64 = 1 << 16;

/// Leaves out the inner entries of each run.
pub(super) fn omit_entries(message: &mut Message) {
    if message.get_msg_type() != MessageType::MsgAppend || !message.entries.iter().any(is_empty) {
        return;
    }

    let mut kept: Vec<Entry> = Vec::new();
    let mut omitted = 0;
    for entry in message.take_entries().into_vec() {
        if let [.., first, inner] = &kept[..]
            && are_one_run(first, inner)
            && are_one_run(inner, &entry)
            && omitted < MAX_OMITTED
        {
            kept.pop();
            omitted += 1;
        }
        kept.push(entry);
    }
    message.set_entries(kept.into());
}

/// Returns how many entries an append has left out.
pub fn count_omitted(message: &Message) -> u64 {
    if message.get_msg_type() != MessageType::MsgAppend {
        return 0;
    }

    message
        .entries
        .windows(2)
        .map(|pair| {
            pair[1]
                .index
                .saturating_sub(pair[0].index)
                .saturating_sub(1)
        })
        .fold(0, u64::saturating_add)
}

/// The inverse of [`omit_entries`]. Returns the index of the last entry that it has put back, if there is one.
pub(super) fn restore_entries(message: &mut Message) -> Result<Option<u64>, InvalidMessage> {
    let omitted = count_omitted(message);
    if omitted == 0 {
        return Ok(None);
    }
    if omitted > MAX_OMITTED {
        return Err(InvalidMessage::Entries);
    }

    let mut entries: Vec<Entry> = Vec::with_capacity(message.entries.len() + omitted as usize);
    let mut last_restored = None;
    for entry in message.take_entries().into_vec() {
        if let Some(previous) = entries.last()
            && entry.index.saturating_sub(previous.index) > 1
        {
            if !are_one_run(previous, &entry) {
                return Err(InvalidMessage::Entries);
            }

            let indexes = previous.index + 1..entry.index;
            entries.extend(indexes.map(|index| Entry {
                index,
                term: entry.term,
                ..Entry::default()
            }));
            last_restored = Some(entry.index - 1);
        }
        entries.push(entry);
    }

    message.set_entries(entries.into());
    Ok(last_restored)
}

fn are_one_run(earlier: &Entry, later: &Entry) -> bool {
    is_empty(earlier) && is_empty(later) && earlier.term == later.term
}

/// The membership change that leaves a joint configuration has no data either.
fn is_empty(entry: &Entry) -> bool {
    entry.data.is_empty() && entry.context.is_empty() && !changes_members(entry)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use raft::eraftpb::EntryType;

    use super::*;

    fn append(indexes: impl IntoIterator<Item = u64>) -> Message {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgAppend);
        for index in indexes {
            message.entries.push(Entry {
                index,
                term: 1,
                ..Entry::default()
            });
        }
        message
    }

    #[test]
    fn a_message_leaves_out_a_bounded_number_of_empty_entries() {
        let mut message = append(1..=MAX_OMITTED + 3);
        omit_entries(&mut message);
        assert_eq!(message.entries.len(), 3);
        assert_eq!(restore_entries(&mut message), Ok(Some(MAX_OMITTED + 1)));

        assert_eq!(
            restore_entries(&mut append([1, u64::MAX])),
            Err(InvalidMessage::Entries)
        );

        let mut across_terms = append([1, 5]);
        across_terms.entries[1].term = 2;
        assert_eq!(
            restore_entries(&mut across_terms),
            Err(InvalidMessage::Entries)
        );
    }

    proptest! {
        #[test]
        fn the_receiver_gets_the_entries_that_raft_sent(kinds in prop::collection::vec(0..10_u8, 0..60)) {
            let mut sent = append(1..=kinds.len() as u64);
            let mut term = 1;
            for (entry, kind) in sent.entries.iter_mut().zip(kinds) {
                match kind {
                    0 => entry.data = Bytes::from_static(b"batch"),
                    1 => entry.set_entry_type(EntryType::EntryConfChangeV2),
                    2 => term += 1,
                    _ => {}
                }
                entry.term = term;
            }

            let mut received = sent.clone();
            omit_entries(&mut received);
            prop_assert!(restore_entries(&mut received).is_ok());
            prop_assert_eq!(received, sent);
        }

        #[test]
        fn any_indexes_cost_bounded_memory(indexes in prop::collection::vec(prop_oneof![0..50_u64, any::<u64>()], 0..6)) {
            let mut message = append(indexes);
            _ = restore_entries(&mut message);
            prop_assert!(message.entries.len() as u64 <= MAX_OMITTED + 6);
        }
    }
}
