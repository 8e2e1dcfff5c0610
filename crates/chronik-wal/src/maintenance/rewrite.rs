//! Filters the contents of a group's sealed entries one by one: the log's support for key compaction.
//!
//! Entries keep their index, term and offsets. The bytes that the owner returns go to a sorted segment; the log itself
//! records only that the rewrite was done.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use crate::record::{GroupUid, Row};

/// Decides how each entry is rewritten. It runs on the low-priority thread.
pub trait Rewrite: Debug + Send + Sync {
    fn rewrite(&self, row: &Row, stored: &[u8]) -> Rewritten;
}

/// The result of rewriting an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rewritten {
    Unchanged,
    /// Nothing is left; reading it gives no bytes.
    Erased,
    /// These bytes remain, and their newest record has the timestamp `max_ts`.
    Replaced {
        bytes: Bytes,
        max_ts: i64,
    },
}

/// Entries of a group to rewrite.
#[derive(Debug, Clone)]
pub struct RewriteRequest {
    pub group: GroupUid,
    /// From the piece that begins here or later, to the last one that ends at or below `last_index`. What does not fit
    /// into one segment is left for another request.
    pub first_index: u64,
    pub last_index: u64,
    pub rewrite: Arc<dyn Rewrite>,
}
