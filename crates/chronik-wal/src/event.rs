//! Events that the log reports to its owner; all come from the WAL thread, in order.

use std::path::PathBuf;
use std::sync::Arc;

use crate::error::{Damage, WalError};
use crate::format::index_file::RowRange;
use crate::format::segment::Segment;
use crate::mover::held::HeldFile;
use crate::mover::prepend::Prepend;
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
    /// A checkpoint is needed as soon as possible. This is sent once until the next one is requested.
    CheckpointDue,
    /// The cold files of these groups changed: hand each to [`crate::Index::apply_cold`].
    Cold(Vec<ColdChange>),
    /// A committed [`crate::Replacement`] is in a checkpoint on disk.
    Replaced { group: GroupUid },
    /// A round could not move some or all groups. Their entries stay in the WAL, and it is retried.
    MoveFailed(WalError),
    /// The mover stopped at damaged entries of this group. It goes on once they are repaired or trimmed.
    Damaged { group: GroupUid, damage: Damage },
    /// A read found this index file damaged, and it was rebuilt from its segment.
    Healed(PathBuf),
    /// A write or sync failed: the process must stop, nothing after it is acknowledged.
    Failed(WalError),
}

/// See [`WalEvent::Segment`].
#[derive(Debug, Clone)]
pub enum SegmentChange {
    /// Rows may now point into this segment.
    Opened(Arc<Segment>),
    /// The segment's rows are now in its index file.
    Sealed {
        segment: u64,
        ranges: Arc<[RowRange]>,
    },
    /// The segment holds no live entries and is about to be reused.
    Recycled { segment: u64 },
}

/// See [`WalEvent::Cold`].
#[derive(Debug)]
pub struct ColdChange {
    pub group: GroupUid,
    /// All its files.
    pub(crate) files: Arc<[HeldFile]>,
    pub(crate) clean_offset: u64,
    /// Set if this change has put files in front of the log.
    pub(crate) prepend: Option<Prepend>,
}
