//! Events that the log reports to its owner; all come from the WAL thread, in order.

use std::sync::Arc;

use crate::error::{Damage, WalError};
use crate::format::index_file::RowRange;
use crate::format::segment::Segment;
use crate::record::{Durable, GroupUid};

/// An event of the log. The sink is called on the WAL thread and must not block.
#[derive(Debug)]
pub enum WalEvent<T> {
    /// These tasks are on disk, in the order in which they were submitted.
    Durable(Vec<Durable<T>>),
    /// The set of segments changed: hand it to [`crate::Index::apply`].
    Segment(SegmentChange),
    /// A checkpoint that covers everything up to `lsn` is on disk.
    Checkpointed { lsn: u64 },
    /// The oldest pending [`crate::RewriteRequest`] has been executed up to this index; `None` if there was nothing to
    /// do, or no space to do it.
    Rewritten {
        group: GroupUid,
        last_index: Option<u64>,
    },
    /// Defragmentation or a rewrite found a damaged entry of this group. Nothing of that segment was copied.
    Damaged { group: GroupUid, damage: Damage },
    /// A write or sync failed: the process must stop, nothing after it is acknowledged.
    Failed(WalError),
}

/// See [`WalEvent::Segment`].
#[derive(Debug)]
pub enum SegmentChange {
    /// Rows may now point into this segment. After the first one this is a roll: a good
    /// moment for a checkpoint.
    Opened(Arc<Segment>),
    /// The segment's rows are now in its index file.
    Sealed {
        segment: u64,
        ranges: Arc<[RowRange]>,
    },
    /// Live rows of `sources` were copied into `target`.
    Moved {
        target: Arc<Segment>,
        sources: Vec<u64>,
        ranges: Arc<[RowRange]>,
    },
    /// The segment holds no live entries and is about to be reused.
    Recycled { segment: u64 },
}
