//! The checkpoint file: every group exactly as of one log sequence number.
//!
//! Magic, version (u32), checksum of what follows (u32), lsn, groups (u64), then the groups
//! with length-prefixed blobs. It is replaced as a whole.
//!
//! It continues with the number of groups that have cold files (u64), and for each
//! its uid, clean offset, number of files (u64) and their descriptors.
//!
//! It ends with the deletions that are not erased yet: the time of the checkpoint and the number of periods, and for each
//! its time, last segment, number of groups, and their uids and offsets (all 64 bits). Version 0.1.0 neither writes nor
//! reads that part, and ignores it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::slice;

use bytes::Bytes;

use crate::cold::ColdFile;
use crate::error::OpenError;
use crate::format::checkpoint_copies;
use crate::format::frame::{u32_at, u64_at};
use crate::format::segment::{FORMAT_VERSION, LSN_MAX, check_format};
use crate::record::{GroupUid, StateParts, Trim};
use crate::write::manifest::GroupState;
use crate::write::manifest::deletions::{Period, StoredDeletions};

const MAGIC: [u8; 8] = *b"CHRONCKP";
const CHECKED_FROM: usize = 16;
const GROUPS_FROM: usize = 32;
/// Size of a group without its blob contents: nine numbers and five length prefixes.
const GROUP_BYTES: usize = 9 * 8 + 5 * 4;
/// Length prefix of an absent blob.
const ABSENT: u32 = u32::MAX;

/// Every group as of `lsn`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) lsn: u64,
    pub(crate) groups: Vec<(GroupUid, GroupState)>,
    pub(crate) cold: Vec<ColdList>,
    /// `None` if the program that wrote it did not keep track of them.
    pub(crate) deletions: Option<StoredDeletions>,
}

/// The cold files of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ColdList {
    pub(crate) group: GroupUid,
    pub(crate) clean_offset: u64,
    pub(crate) files: Vec<ColdFile>,
}

impl Checkpoint {
    /// Writes both copies and makes it the log's checkpoint.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        checkpoint_copies::save(path, &self.encode())
    }

    /// The length of the file.
    pub(crate) fn file_bytes(&self) -> usize {
        let blobs = self.groups.iter().flat_map(|(_, group)| blobs_of(group));
        let blob_bytes: usize = blobs.flatten().flatten().map(Bytes::len).sum();
        let list_bytes = |list: &ColdList| 3 * 8 + list.files.len() * ColdFile::ENCODED_BYTES;
        let cold_bytes = 8 + self.cold.iter().map(list_bytes).sum::<usize>();
        let deletion_bytes = self.deletions.as_ref().map_or(0, deletion_bytes);
        GROUPS_FROM + self.groups.len() * GROUP_BYTES + blob_bytes + cold_bytes + deletion_bytes
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.file_bytes());
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&self.lsn.to_le_bytes());
        out.extend_from_slice(&(self.groups.len() as u64).to_le_bytes());
        for (uid, group) in &self.groups {
            encode_group(*uid, group, &mut out);
        }
        encode_cold(&self.cold, &mut out);
        if let Some(deletions) = &self.deletions {
            encode_deletions(deletions, &mut out);
        }

        debug_assert_eq!(out.len(), self.file_bytes());
        let checksum = checksum(&out);
        out[12..16].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    pub(super) fn decode(bytes: &Bytes, path: &Path) -> Result<Self, OpenError> {
        let corrupt = |position: usize, reason: &str| OpenError::Corrupt {
            path: path.to_owned(),
            position: position as u64,
            reason: reason.to_owned(),
        };
        if bytes.len() < GROUPS_FROM || bytes[0..8] != MAGIC {
            return Err(corrupt(0, "it is not a checkpoint"));
        }

        check_format(u32_at(bytes, 8), path)?;
        if u32_at(bytes, 12) != checksum(bytes) || u64_at(bytes, 16) > LSN_MAX {
            return Err(corrupt(8, "the checkpoint does not match its checksum"));
        }

        let mut cursor = Cursor {
            bytes,
            position: GROUPS_FROM,
        };
        let mut groups = Vec::new();
        for _ in 0..u64_at(bytes, 24) {
            let group = decode_group(&mut cursor)
                .ok_or_else(|| corrupt(cursor.position, "a group's state is truncated"))?;
            groups.push(group);
        }

        let cold = decode_cold(&mut cursor)
            .ok_or_else(|| corrupt(cursor.position, "a list of cold files is invalid"))?;

        let mut deletions = None;
        if cursor.position < bytes.len() {
            let decoded = decode_deletions(&mut cursor)
                .ok_or_else(|| corrupt(cursor.position, "the list of deletions is invalid"))?;
            deletions = Some(decoded);
        }

        Ok(Self {
            lsn: u64_at(bytes, 16),
            groups,
            cold,
            deletions,
        })
    }
}

fn checksum(file: &[u8]) -> u32 {
    crc32c::crc32c(&file[CHECKED_FROM..])
}

fn encode_cold(lists: &[ColdList], out: &mut Vec<u8>) {
    out.extend_from_slice(&(lists.len() as u64).to_le_bytes());
    for list in lists {
        for number in [list.group, list.clean_offset, list.files.len() as u64] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        list.files.iter().for_each(|file| file.encode(out));
    }
}

fn decode_cold(cursor: &mut Cursor<'_>) -> Option<Vec<ColdList>> {
    let mut lists = Vec::new();
    for _ in 0..cursor.number()? {
        let group = cursor.number()?;
        let clean_offset = cursor.number()?;
        let mut files: Vec<ColdFile> = Vec::new();
        for _ in 0..cursor.number()? {
            let file = ColdFile::decode(&cursor.take(ColdFile::ENCODED_BYTES)?)?;
            if files
                .last()
                .is_some_and(|last| last.last_index + 1 != file.first_index)
            {
                return None;
            }
            files.push(file);
        }

        lists.push(ColdList {
            group,
            clean_offset,
            files,
        });
    }

    Some(lists)
}

fn deletion_bytes(deletions: &StoredDeletions) -> usize {
    let periods = deletions.periods.iter();
    let numbers: usize = periods.map(|period| 3 + 2 * period.offsets.len()).sum();
    (2 + numbers) * 8
}

fn encode_deletions(deletions: &StoredDeletions, out: &mut Vec<u8>) {
    out.extend_from_slice(&deletions.saved_at_ms.to_le_bytes());
    out.extend_from_slice(&(deletions.periods.len() as u64).to_le_bytes());
    for period in &deletions.periods {
        out.extend_from_slice(&period.began_ms.to_le_bytes());
        out.extend_from_slice(&u64::from(period.last_segment).to_le_bytes());
        out.extend_from_slice(&(period.offsets.len() as u64).to_le_bytes());
        for (group, offset) in &period.offsets {
            out.extend_from_slice(&group.to_le_bytes());
            out.extend_from_slice(&offset.to_le_bytes());
        }
    }
}

fn decode_deletions(cursor: &mut Cursor<'_>) -> Option<StoredDeletions> {
    let saved_at_ms = cursor.number()?.cast_signed();
    let mut periods = Vec::new();
    for _ in 0..cursor.number()? {
        let began_ms = cursor.number()?.cast_signed();
        let last_segment = u32::try_from(cursor.number()?).ok()?;
        let mut offsets = BTreeMap::new();
        for _ in 0..cursor.number()? {
            offsets.insert(cursor.number()?, cursor.number()?);
        }

        periods.push(Period {
            began_ms,
            last_segment,
            offsets,
        });
    }

    Some(StoredDeletions {
        saved_at_ms,
        periods,
    })
}

/// Returns the parts of each blob.
fn blobs_of(group: &GroupState) -> [Option<&[Bytes]>; 5] {
    [
        Some(slice::from_ref(&group.create)),
        group.hard_state.as_ref().map(slice::from_ref),
        group
            .conf_state
            .as_ref()
            .map(|(_, blob)| slice::from_ref(blob)),
        group.snapshot.as_ref().map(slice::from_ref),
        group.state.as_deref(),
    ]
}

fn encode_group(uid: GroupUid, group: &GroupState, out: &mut Vec<u8>) {
    let applied = group.conf_state.as_ref().map_or(0, |(applied, _)| *applied);
    for number in [
        uid,
        group.install_lsn,
        group.trim.index,
        group.trim.term,
        group.trim.offset,
        group.last_index,
        group.last_term,
        group.next_offset,
        applied,
    ] {
        out.extend_from_slice(&number.to_le_bytes());
    }

    for blob in blobs_of(group) {
        let len = blob.map_or(ABSENT, |parts| {
            let len: usize = parts.iter().map(Bytes::len).sum();
            u32::try_from(len).expect("a blob came from a record")
        });
        out.extend_from_slice(&len.to_le_bytes());
        for part in blob.unwrap_or_default() {
            out.extend_from_slice(part);
        }
    }
}

fn decode_group(cursor: &mut Cursor<'_>) -> Option<(GroupUid, GroupState)> {
    let uid = cursor.number()?;
    let install_lsn = cursor.number()?;
    let trim = Trim {
        index: cursor.number()?,
        term: cursor.number()?,
        offset: cursor.number()?,
    };
    let last_index = cursor.number()?;
    let last_term = cursor.number()?;
    let next_offset = cursor.number()?;
    let applied = cursor.number()?;
    let create = cursor.blob()?.unwrap_or_default();
    let hard_state = cursor.blob()?;
    let conf_state = cursor.blob()?.map(|blob| (applied, blob));
    let snapshot = cursor.blob()?;
    let state = cursor.blob()?.map(|blob| StateParts::from([blob]));
    let group = GroupState {
        create,
        hard_state,
        conf_state,
        snapshot,
        install_lsn,
        trim,
        last_index,
        last_term,
        next_offset,
        state,
    };
    Some((uid, group))
}

struct Cursor<'a> {
    bytes: &'a Bytes,
    position: usize,
}

impl Cursor<'_> {
    fn take(&mut self, len: usize) -> Option<Bytes> {
        let end = self
            .position
            .checked_add(len)
            .filter(|end| *end <= self.bytes.len())?;
        let taken = self.bytes.slice(self.position..end);
        self.position = end;
        Some(taken)
    }

    fn number(&mut self) -> Option<u64> {
        self.take(8).map(|bytes| u64_at(&bytes, 0))
    }

    fn blob(&mut self) -> Option<Option<Bytes>> {
        let len = u32_at(&self.take(4)?, 0);
        if len == ABSENT {
            return Some(None);
        }
        // A copy, so that one group does not keep the whole file in memory.
        self.take(len as usize)
            .map(|blob| Some(Bytes::copy_from_slice(&blob)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn checkpoint(files: u64) -> Checkpoint {
        let file = |index| ColdFile {
            last_index: index,
            len: 4096,
            ..ColdFile::empty(index, index, 7)
        };
        let list = ColdList {
            group: 5,
            clean_offset: 9,
            files: (1..=files).map(file).collect(),
        };
        let period = Period {
            began_ms: -4,
            last_segment: 2,
            offsets: BTreeMap::from([(5, 8)]),
        };

        Checkpoint {
            lsn: 3,
            groups: vec![(5, GroupState::default())],
            cold: vec![list],
            deletions: Some(StoredDeletions {
                saved_at_ms: 6,
                periods: vec![period],
            }),
        }
    }

    fn decode(bytes: Vec<u8>) -> Option<Checkpoint> {
        Checkpoint::decode(&bytes.into(), Path::new("checkpoint")).ok()
    }

    #[test]
    fn it_is_read_back_only_in_the_current_version() {
        for files in [0, 3] {
            let mut bytes = checkpoint(files).encode();
            assert_eq!(decode(bytes.clone()), Some(checkpoint(files)));
            bytes[8] -= 1;
            assert_eq!(decode(bytes), None);
        }
    }

    #[test]
    fn a_checkpoint_of_the_first_release_says_nothing_about_deletions() {
        let released = Checkpoint {
            deletions: None,
            ..checkpoint(3)
        };
        assert_eq!(decode(released.encode()), Some(released));
    }

    proptest! {
        #[test]
        fn no_bytes_behind_a_valid_checksum_cause_a_panic(at: prop::sample::Index, byte: u8) {
            let mut bytes = checkpoint(3).encode();
            *at.get_mut(&mut bytes[CHECKED_FROM..]) = byte;
            let checksum = checksum(&bytes);
            bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
            decode(bytes);
        }
    }
}
