//! The changes to a manifest that travel as control entries.

use super::object::{Object, ObjectName, decode_objects, encode_objects};
use crate::wire::{Reader, WireError, Writer, read_all};

/// A change that does not fit the manifest at its commit has no effect on any replica; its objects are then orphans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Appends an object that continues the manifest, or the log's start if retention has passed the manifest's end.
    Uploaded(Object),
    /// Replaces neighboring objects with others of the same offsets, and dooms them.
    Replaced {
        old: Vec<ObjectName>,
        new: Vec<Object>,
    },
    /// Moves objects into a page or out of one. Only the old page itself is doomed.
    Paged {
        old: Vec<ObjectName>,
        new: Vec<Object>,
    },
    /// Dooms objects that a sweep found in the bucket and not in the manifest.
    Orphaned(Vec<ObjectName>),
    /// The objects that were doomed first are deleted, up to this number since the partition began.
    Forgotten { below: u64 },
}

const UPLOADED: u8 = 1;
const REPLACED: u8 = 2;
const PAGED: u8 = 3;
const ORPHANED: u8 = 4;
const FORGOTTEN: u8 = 5;

impl Change {
    /// The lines that it adds.
    pub fn new_lines(&self) -> &[Object] {
        match self {
            Change::Uploaded(object) => std::slice::from_ref(object),
            Change::Replaced { new, .. } | Change::Paged { new, .. } => new,
            Change::Orphaned(_) | Change::Forgotten { .. } => &[],
        }
    }

    /// Whether it can apply to any manifest. Only such changes are proposed or decoded.
    pub(super) fn is_valid(&self) -> bool {
        let new = self.new_lines();
        let has_shape = match self {
            Change::Uploaded(object) => !object.is_page(),
            Change::Replaced { old, .. } => {
                let mut names = old.iter().chain(new.iter().map(|object| &object.name));
                !old.is_empty()
                    && !new.is_empty()
                    && !names.any(|name| name.is_page)
                    && new.is_sorted_by(|one, next| one.next_offset == next.first_offset())
            }
            Change::Paged { old, .. } => {
                !old.is_empty()
                    && !new.is_empty()
                    && new.is_sorted_by(|one, next| one.next_offset <= next.first_offset())
            }
            Change::Orphaned(_) | Change::Forgotten { .. } => true,
        };
        has_shape && new.iter().all(Object::is_valid)
    }

    pub(crate) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        let (tag, names) = match self {
            Change::Uploaded(_) => (UPLOADED, &[][..]),
            Change::Replaced { old, .. } => (REPLACED, &old[..]),
            Change::Paged { old, .. } => (PAGED, &old[..]),
            Change::Orphaned(names) => (ORPHANED, &names[..]),
            Change::Forgotten { below } => return out.u8(FORGOTTEN).u64(*below),
        };
        out.u8(tag).count(names.len());
        names.iter().for_each(|name| name.encode(out));
        encode_objects(self.new_lines(), out);
        out
    }

    pub(crate) fn decode(input: &mut Reader<'_>) -> Result<Change, WireError> {
        let tag = input.u8()?;
        if tag == FORGOTTEN {
            return input.u64().map(|below| Change::Forgotten { below });
        }

        let old = read_all(input, ObjectName::ENCODED_BYTES, ObjectName::decode)?;
        let new = decode_objects(input)?;
        let change = match tag {
            UPLOADED if old.is_empty() && new.len() == 1 => Some(Change::Uploaded(new[0])),
            REPLACED => Some(Change::Replaced { old, new }),
            PAGED => Some(Change::Paged { old, new }),
            ORPHANED if new.is_empty() => Some(Change::Orphaned(old)),
            _ => None,
        };
        let change = change.filter(Change::is_valid);
        change.ok_or_else(|| input.unknown("manifest change", tag.into()))
    }
}
