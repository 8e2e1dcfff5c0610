//! Backups: restore points in the bucket, which name the objects that the partitions had at one time.
//!
//! A backup copies no records. It consists of *sections* with the catalog, the consumer offsets and the objects of each
//! partition. The sections are packed into a few *parts*, which are objects in the bucket. The *root* says where each
//! section is. It is stored last, so a backup exists either completely or not at all.
//!
//! | module | responsibility |
//! |---|---|
//! | `choice` | which backup a restore takes if it names none |
//! | `contents` | what a backup holds of partitions, topics and consumer groups |
//! | `copies` | which backup has the newest copy of each topic and partition |
//! | `coverage` | what a backup leaves out |
//! | `cut` | which transactions it holds, and the logs as they were at that instant |
//! | `format` | the root, the sections, and the writer that packs them |
//! | `layout` | the keys in the bucket, and what a listing of them means |
//! | `schedule` | when a backup is due, and which ones expire |

mod choice;
mod contents;
pub mod copies;
mod coverage;
mod cut;
mod format;
pub mod layout;
mod schedule;

#[cfg(test)]
mod coverage_tests;
#[cfg(test)]
mod tests;

pub use choice::{BackupSearch, UnclearChoice};
pub use contents::{
    CommittedOffset, GroupOffsets, PartitionBackup, TopicBackup, TopicOffsets, Totals,
};
pub use coverage::{
    Coverage, EmptySelection, MissingPartitions, TopicSelection, is_last_cut, plan_leader_wait,
};
pub use cut::{Commit, Commits, FrozenLog, Sequencer, Side, UnknownOutcome};
pub use format::{
    Backup, BackupWriter, DamagedBackup, Part, PartitionSection, Section, decode_partitions,
    decode_value, encode_value,
};
pub use layout::Listing;
pub use schedule::Schedule;
