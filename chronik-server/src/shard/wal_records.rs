//! Converts Raft's entries, snapshots and members to the records of the WAL, which knows nothing of Raft, and back.

use bytes::Bytes;
use chronik_core::ids::GroupUid;
use chronik_core::partition::Log;
use chronik_core::raft::eraftpb::Entry;
use chronik_core::raft::{Install, Members, changes_members};
use chronik_core::repair::CheckedEntry;
use chronik_core::wire;
use chronik_wal::{Kind, Record, Row};

/// The WAL flag of an entry that changes the group's members.
pub(crate) const CHANGES_MEMBERS: u8 = 0x01;

/// The WAL flag of the entry with which a replica made itself the only voter, in a recovery from a lost majority. The
/// flag is not replicated.
pub(crate) const FORCES_LEADER: u8 = 0x02;

/// Returns the record that installs a Raft snapshot, and the position at which the group's log then starts. For a
/// partition, `log` is its state after the installation.
pub(crate) fn install_record(
    group: GroupUid,
    install: &Install,
    log: Option<&Log>,
) -> (Record, chronik_wal::Trim) {
    let start = chronik_wal::Trim {
        index: install.trim.index,
        term: install.trim.term,
        offset: log.map_or(0, |log| log.first_entry_offset() as u64),
    };
    let mut record = Record::new(Kind::SnapshotInstall, group.0, install.encode());
    record.index = start.index;
    record.term = start.term;
    record.base_offset = start.offset;
    (record, start)
}

/// Returns the record of a group's members, as of the entry with index `as_of`.
pub(crate) fn members_record(group: GroupUid, as_of: u64, members: &Members) -> Record {
    let mut body = wire::Writer::new();
    members.encode(&mut body);
    let mut record = Record::new(Kind::ConfState, group.0, body.finish());
    record.index = as_of;
    record
}

/// Returns the record of a Raft entry. For a partition, the caller adds the offsets and the timestamp.
pub(crate) fn entry_record(group: GroupUid, entry: Entry) -> Record {
    let mut record = Record::new(Kind::Entry, group.0, Bytes::new());
    record.term = entry.term;
    record.index = entry.index;
    record.flags = if changes_members(&entry) {
        CHANGES_MEMBERS
    } else {
        0
    };
    record.body = entry.data;
    record
}

/// The inverse of [`entry_record`].
pub(crate) fn stored_entry(row: &Row, data: Bytes) -> Entry {
    let mut entry = Entry {
        index: row.index,
        term: row.term,
        data,
        ..Entry::default()
    };
    if row.flags & CHANGES_MEMBERS != 0 {
        entry.set_entry_type(chronik_core::raft::eraftpb::EntryType::EntryConfChangeV2);
    }
    entry
}

/// Returns the row with which a repair or a backfill writes an entry of a peer into a cold file.
pub(crate) fn row_of_peer_entry(checked: &CheckedEntry) -> Row {
    let entry = &checked.entry;
    Row {
        index: entry.index,
        term: entry.term,
        base_offset: checked.base_offset as u64,
        record_count: checked.offset_span,
        max_ts: checked.max_timestamp,
        flags: if entry.changes_members {
            CHANGES_MEMBERS
        } else {
            0
        },
        version: 0,
        len: entry.data.len() as u32,
        segment: 0,
        position: 0,
    }
}
