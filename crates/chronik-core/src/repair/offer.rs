//! A replica's response to a request for entries.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Offer {
    /// Consecutive entries from the requested index on, and the replica's commit index.
    Entries {
        committed: u64,
        entries: Vec<OfferedEntry>,
    },
    /// The entries up to this index are damaged, trimmed, or not in its log.
    Lacks { through: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferedEntry {
    pub index: u64,
    pub term: u64,
    pub changes_members: bool,
    pub data: Bytes,
}

impl Offer {
    /// The size of its entries' data.
    pub fn data_bytes(&self) -> usize {
        match self {
            Offer::Entries { entries, .. } => entries.iter().map(|entry| entry.data.len()).sum(),
            Offer::Lacks { .. } => 0,
        }
    }
}
