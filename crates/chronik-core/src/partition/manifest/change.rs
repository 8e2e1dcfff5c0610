//! The changes to a manifest, which travel through the partition's log as control entries.

use serde::{Deserialize, Serialize};

use super::MAX_ENCODED_BYTES;
use super::object::{Object, ObjectName, is_valid_list};
use crate::wire::{Reader, WireError, Writer};

/// A change to the manifest.
///
/// The manifest may change between the proposal and its commit. A change that no longer fits has no effect on any
/// replica, and its new objects are then orphans.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Appends an object that continues the manifest, or the log's start if retention has passed the manifest's end.
    Uploaded(Object),
    /// Replaces neighboring objects with others of the same offsets, and queues the old ones for deletion.
    Replaced {
        old: Vec<ObjectName>,
        new: Vec<Object>,
    },
    /// Moves objects into a page or out of one. Only the old page itself is queued for deletion.
    Paged {
        old: Vec<ObjectName>,
        new: Vec<Object>,
    },
    /// Queues objects for deletion that a sweep found in the bucket and not in the manifest.
    Orphaned(Vec<ObjectName>),
    /// The first `below` objects that ever entered the deletion queue are now deleted from the bucket.
    Forgotten { below: u64 },
    /// Sets [`super::Manifest::is_tiered`].
    Tiered(bool),
}

impl Change {
    /// The entries that the change adds to the manifest.
    pub fn new_entries(&self) -> &[Object] {
        match self {
            Change::Uploaded(object) => std::slice::from_ref(object),
            Change::Replaced { new, .. } | Change::Paged { new, .. } => new,
            Change::Orphaned(_) | Change::Forgotten { .. } | Change::Tiered(_) => &[],
        }
    }

    /// Whether the change could apply to some manifest. Only such changes are proposed or decoded.
    pub(super) fn is_valid(&self) -> bool {
        if !is_valid_list(self.new_entries()) {
            return false;
        }

        match self {
            Change::Uploaded(object) => !object.is_page(),
            Change::Replaced { old, new } => {
                let has_page =
                    old.iter().any(|name| name.is_page) || new.iter().any(Object::is_page);
                let is_contiguous =
                    new.is_sorted_by(|object, next| object.next_offset == next.first_offset());
                !old.is_empty() && !new.is_empty() && !has_page && is_contiguous
            }
            Change::Paged { old, new } => !old.is_empty() && !new.is_empty(),
            Change::Orphaned(_) | Change::Forgotten { .. } | Change::Tiered(_) => true,
        }
    }

    pub(crate) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.value(self)
    }

    pub(crate) fn decode(input: &mut Reader<'_>) -> Result<Change, WireError> {
        let change: Change = input.value(MAX_ENCODED_BYTES)?;
        if !change.is_valid() {
            return Err(input.unknown("manifest change", change.new_entries().len() as u64));
        }
        Ok(change)
    }
}
