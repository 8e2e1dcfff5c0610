//! Tiered storage and backups: which objects of the bucket hold a partition's records, and what its leader does next.
//!
//! The [`Manifest`] is replicated state of the partition. The leader stores an object and then proposes a [`Change`],
//! which every replica applies at commit. No name is written twice, so a deposed leader leaves only orphans, and only
//! committed entries are uploaded, so a restore may use orphans too.
//!
//! | module | responsibility |
//! |---|---|
//! | `object` | names and descriptions of objects, and the format of pages |
//! | `change`, `manifest` | the control entries, and the state that they change |
//! | `config` | the settings of a topic and of the node |
//! | `retention` | what leaves the local disk, and what leaves the bucket |
//! | `uploader`, `job` | the leader's decisions, and the work that it gives to the owner of the I/O |
//! | `upkeep` | which lines are merged, rewritten, put into a page or taken out of one |
//! | `delay` | the wait before a deletion |
//! | `restore` | the objects from which a partition of a lost cluster continues |

mod change;
mod config;
mod delay;
mod job;
mod manifest;
mod object;
mod restore;
mod retention;
mod upkeep;
mod uploader;

#[cfg(test)]
mod tests;

pub use change::Change;
pub use config::{Limits, Settings, TierConfig};
pub use delay::DeletionDelay;
pub use job::{Done, Job, PageEdit, Paged, Span, Sweep, Work};
pub use manifest::{Doomed, Manifest, Position};
pub use object::{DamagedPage, Object, ObjectName};
pub use restore::{RestorePlan, RestorePlanner};
pub use retention::{LocalRetention, local_retention};
pub use uploader::{Proposal, Step, Uploader, View};
