//! Checks that the entries and snapshots which a peer sends are a valid continuation of a partition's log.

use chronik_records::batch::BatchHeader;
use raft::eraftpb::{Entry, Message};

use super::control::Control;
use super::log::Log;
use super::manifest::Change;
use crate::raft::{Install, InvalidMessage, MAX_POSITION, RaftGroup, changes_members};

pub(super) fn validate(
    group: &RaftGroup,
    log: &Log,
    message: &Message,
) -> Result<(), InvalidMessage> {
    if let Some(install) = Install::from_message(message) {
        let is_valid = Log::installed(&install.state).is_ok_and(|log| {
            let is_past = |epoch: i32| u64::try_from(epoch).is_ok_and(|term| term <= message.term);
            is_offset(log.start_offset())
                && is_offset(log.end_offset())
                && log.epochs().iter().all(|start| is_past(start.epoch))
        });
        if !is_valid {
            return Err(InvalidMessage::Snapshot);
        }
        return Ok(());
    }

    let entries = group.new_entries(message);
    let Some(first) = entries.first() else {
        return Ok(());
    };
    let (end_offset, epoch) = end_before(group, log, first.index);
    if u64::try_from(epoch).is_ok_and(|epoch| first.term < epoch) {
        return Err(InvalidMessage::Entries);
    }
    let end_offset = entries.iter().try_fold(end_offset, end_after);
    end_offset.map(drop).ok_or(InvalidMessage::Payload)
}

/// Returns the end offset and the newest epoch of the log below `index`, including entries not yet applied to `log`.
fn end_before(group: &RaftGroup, log: &Log, index: u64) -> (i64, i32) {
    let (snapshot, undrained) = group.undrained();
    let installed = snapshot.and_then(|install| Log::installed(&install.state).ok());
    let undrained = &undrained[..undrained.partition_point(|entry| entry.index < index)];
    let first_undrained = undrained.first().map_or(index, |entry| entry.index);
    let log = installed.as_ref().unwrap_or(log);
    let (drained_end, epoch) = log.end_before(first_undrained);

    // The newest batch determines the end offset, so older entries need not be parsed again.
    let newest_batch = undrained.iter().rposition(has_batch).unwrap_or(0);
    let end_offset = undrained[newest_batch..]
        .iter()
        .try_fold(drained_end, end_after);
    (end_offset.unwrap_or(drained_end), epoch)
}

/// The end offset after an entry; none if the entry cannot follow `end_offset`.
fn end_after(end_offset: i64, entry: &Entry) -> Option<i64> {
    if has_batch(entry) {
        let header = BatchHeader::read(&entry.data).ok()?;
        let is_valid = header.len() == entry.data.len()
            && u64::try_from(header.leader_epoch) == Ok(entry.term)
            && header.base_offset >= end_offset
            && is_offset(header.base_offset);
        if !is_valid {
            return None;
        }
        return Some(header.next_offset());
    }

    if entry.data.is_empty() || changes_members(entry) {
        return Some(end_offset);
    }
    let control = Control::decode(&entry.data).ok()?;
    if let Control::Manifest { change, .. } = &control
        && let Change::Uploaded(object) = &**change
        && (object.last_index >= entry.index || object.last_term > entry.term)
    {
        return None;
    }
    let offset = control.offset();
    if !is_offset(offset) {
        return None;
    }

    Some(end_offset.max(offset))
}

fn has_batch(entry: &Entry) -> bool {
    !entry.data.is_empty() && !changes_members(entry) && !Control::is(&entry.data)
}

fn is_offset(offset: i64) -> bool {
    u64::try_from(offset).is_ok_and(|offset| offset <= MAX_POSITION)
}
