//! Tiered storage and backups: what the leader of a partition does next in the bucket.
//!
//! The partition's manifest (`partition::manifest`) lists its objects. The leader changes it in two steps: a job writes
//! or deletes objects, and then a control entry records the result on every replica. Nothing here performs I/O.
//!
//! Raft is the only fencing. No object name is written twice, so a deposed leader that is still uploading can overwrite
//! nothing. It only leaves *orphans*: objects that no manifest names, which a later *sweep* finds.
//!
//! | module | responsibility |
//! |---|---|
//! | `backup` | restore points: their format, their keys and their schedule |
//! | `config` | the settings of a topic and of the node |
//! | `retention` | what leaves the local disk, and what leaves the bucket |
//! | `uploader`, `job` | the leader's decisions, and the work that it gives to the owner of the I/O |
//! | `backfill` | what a replica downloads, so that it holds what `local.retention.*` says |
//! | `reupload` | the missing or damaged objects, which are written again from any replica |
//! | `recovery` | the objects from which a partition continues that has lost its majority |
//! | `upkeep` | which manifest entries are merged, rewritten, put into a page or taken out of one |
//! | `delay` | the wait before a deletion |
//! | `full_disks` | how the entry of an upload reaches followers that have no space for the records before it |

mod backfill;
pub mod backup;
mod config;
mod delay;
pub mod full_disks;
mod job;
mod recovery;
mod retention;
mod reupload;
mod upkeep;
mod uploader;

#[cfg(test)]
mod replica_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transaction_tests;

pub use backfill::{Backfill, Holding, PeerRecords};
pub use config::{Limits, Settings, TierConfig};
pub use delay::DeletionDelay;
pub use job::{Done, Job, PageEdit, Paged, Span, Sweep, Work};
pub use recovery::{ChosenReplica, RecoveredLog, RunReader, UnusableRun, find_newest_run};
pub use retention::{LocalRetention, local_retention};
pub use reupload::Reupload;
pub use uploader::{Proposal, Step, UploadContext, Uploader};
