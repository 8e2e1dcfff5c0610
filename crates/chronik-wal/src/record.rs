//! The types that callers submit and get back, independent of the on-disk layout.

use std::sync::Arc;

use bytes::Bytes;

use crate::limits::RUN_MAX_ENTRIES;

/// One incarnation of a group; never used twice in the lifetime of a node.
pub type GroupUid = u64;

/// The owner's state of a group, for a checkpoint. The parts are stored one after the other and read back as one blob,
/// so the owner can pass a large state without copying it.
pub type StateParts = Arc<[Bytes]>;

/// What a record means to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// An entry of the group's log. It supersedes the same index and all above it.
    Entry = 1,
    /// The group's vote and term: a blob, the last one wins.
    HardState = 2,
    /// The group's membership: a blob, `index` is the applied index it belongs to.
    ConfState = 3,
    /// A snapshot from a peer: discards every earlier entry; the log continues after `index`, `term`, `base_offset`.
    SnapshotInstall = 4,
    /// Entries up to `index` are deleted; `term` is that entry's term and `base_offset` the first offset that is kept.
    TrimPrefix = 5,
    /// The group exists from here on, as if trimmed at `index`, `term`, `base_offset`.
    GroupCreate = 6,
    /// The group and all its records are permanently deleted.
    GroupDestroy = 7,
}

impl Kind {
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Entry,
            2 => Self::HardState,
            3 => Self::ConfState,
            4 => Self::SnapshotInstall,
            5 => Self::TrimPrefix,
            6 => Self::GroupCreate,
            7 => Self::GroupDestroy,
            _ => return None,
        })
    }
}

/// Bits of [`Record::flags`] that the log understands; the others are the caller's.
pub mod flags {
    /// The entry has no stored bytes any more: a [`crate::Replacement`] dropped them. Its row remains, so that the log has
    /// no gap.
    ///
    /// In a segment, one record with this flag stands for a *run* of such entries from its index on. They have no
    /// timestamp, so that column holds their number. A read returns a row for each.
    pub const ERASED: u8 = 0x40;

    /// Marks the [`super::Kind::TrimPrefix`] of a [`super::Record::erasure`].
    pub(crate) const ERASURE: u8 = 0x20;
}

/// One record as submitted by its owner; the stored bytes are `head ++ body`.
#[derive(Debug, Clone)]
pub struct Record {
    pub kind: Kind,
    pub flags: u8,
    /// Version of the stored bytes, defined by the caller.
    pub version: u8,
    pub group: GroupUid,
    pub term: u64,
    pub index: u64,
    pub base_offset: u64,
    pub max_ts: i64,
    /// How many offsets an entry spans: `base_offset + record_count` is the next offset.
    pub record_count: u32,
    pub head: Bytes,
    pub body: Bytes,
}

impl Record {
    /// A record without columns, to be completed by struct update.
    pub fn new(kind: Kind, group: GroupUid, body: Bytes) -> Self {
        Self {
            kind,
            flags: 0,
            version: 0,
            group,
            term: 0,
            index: 0,
            base_offset: 0,
            max_ts: 0,
            record_count: 0,
            head: Bytes::new(),
            body,
        }
    }

    /// The record that has a group's records below `offset` erased from all files by the deadline, trimmed or not. The
    /// owner must never serve them again.
    ///
    /// It is a trim of no entry, which a program without erasure ignores.
    pub fn erasure(group: GroupUid, offset: u64) -> Self {
        Self {
            flags: flags::ERASURE,
            base_offset: offset,
            ..Self::new(Kind::TrimPrefix, group, Bytes::new())
        }
    }

    /// Makes this record stand for `next` too, if they are consecutive entries without bytes that differ in nothing but
    /// their index. Returns whether it did.
    pub fn join_empty_entry(&mut self, next: &Record) -> bool {
        let entries = run_entries(self.flags, self.max_ts);
        let continues_run = self.is_empty_entry()
            && next.is_empty_entry()
            && next.flags == 0
            && next.group == self.group
            && next.term == self.term
            && next.base_offset == self.base_offset
            && next.index == self.index + u64::from(entries)
            && entries < RUN_MAX_ENTRIES;

        if continues_run {
            self.flags = flags::ERASED;
            self.max_ts = i64::from(entries + 1);
        }
        continues_run
    }

    fn is_empty_entry(&self) -> bool {
        self.kind == Kind::Entry
            && self.stored_len() == 0
            && self.record_count == 0
            && self.flags & !flags::ERASED == 0
    }

    /// Length of what is stored, without the record header.
    pub fn stored_len(&self) -> usize {
        self.head.len() + self.body.len()
    }
}

/// Records which become durable together. They land in one frame, unless they are longer
/// than `frame_max`: then the order is kept and the token completes with the last part.
#[derive(Debug, Clone)]
pub struct Task<T> {
    pub records: Vec<Record>,
    pub token: T,
}

/// Where an entry was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    pub index: u64,
    pub base_offset: u64,
    pub max_ts: i64,
    pub term: u64,
    pub segment: u64,
    /// Position of the record header in the segment file.
    pub position: u32,
    /// Length of the stored bytes.
    pub len: u32,
    pub record_count: u32,
    pub flags: u8,
    pub version: u8,
}

impl Row {
    /// The offset after the entry's last record.
    pub fn next_offset(&self) -> u64 {
        self.base_offset + u64::from(self.record_count)
    }

    pub(crate) fn is_erased(&self) -> bool {
        self.flags & flags::ERASED != 0
    }

    /// How many entries the row stands for: one, unless it is that of a run.
    pub(crate) fn entries(&self) -> u32 {
        run_entries(self.flags, self.max_ts)
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.index.saturating_add(u64::from(self.entries() - 1))
    }

    /// Returns the row of a single one of its entries.
    pub(crate) fn entry_at(self, index: u64) -> Self {
        if !self.is_erased() {
            return self;
        }
        Self {
            index,
            max_ts: i64::MIN,
            ..self
        }
    }

    /// Shortens a run so that it ends before `index`, which is above its first entry.
    pub(crate) fn end_before(&mut self, index: u64) {
        if self.last_index() >= index {
            self.max_ts = (index - self.index).cast_signed();
        }
    }

    /// Returns the same row with no stored bytes.
    pub(crate) fn erased(self) -> Self {
        Self {
            max_ts: i64::MIN,
            position: 0,
            len: 0,
            flags: self.flags | flags::ERASED,
            ..self
        }
    }
}

/// Reads the number of entries from the columns of a record; see [`flags::ERASED`].
fn run_entries(record_flags: u8, max_ts: i64) -> u32 {
    if record_flags & flags::ERASED == 0 {
        return 1;
    }
    u32::try_from(max_ts).map_or(1, |entries| entries.clamp(1, RUN_MAX_ENTRIES))
}

/// A task that is on disk.
#[derive(Debug)]
pub struct Durable<T> {
    pub token: T,
    /// One row per entry or run of the task, in its order.
    pub rows: Vec<(GroupUid, Row)>,
}

/// The last deleted entry: its index and term, and the first offset that is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Trim {
    pub index: u64,
    pub term: u64,
    pub offset: u64,
}

/// Which of a group's entries may move to cold files, and where those end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MovePolicy {
    /// The entries through this index are committed and have been submitted. It is not stored, and starts at 0 again
    /// with a snapshot install.
    pub committed: u64,
    /// A file ends when its timestamps span this, because retention deletes whole files.
    pub file_span_ms: Option<u64>,
    /// A file ends when it holds this much, for the same reason.
    pub file_bytes: Option<u64>,
}
