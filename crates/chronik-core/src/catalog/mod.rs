//! The replicated state of the metadata group: one command for one intent, applied the same way on every node.
//!
//! Cloning a [`Catalog`] is cheap (the maps share their parts), so that every change can be published whole.
//!
//! | module | responsibility |
//! |---|---|
//! | `state`, `apply` | the catalog with its queries and its encoding, and the dispatch of commands |
//! | [`command`], `outcome` | the entries of the metadata log, and their results |
//! | `topics`, `incarnations`, `bucket`, `group_config` | parts of the catalog that own their state |
//! | `topic`, `node`, `listener`, `totals` | the values in those parts |
//! | `lifecycle`, `configs`, `reassignment`, [`zones`] | the rules of the commands for topics and partitions |
//! | `owner`, `capacity` | who is charged for an entry, and how large the catalog and each user's share may grow |
//! | `membership`, `upgrade` | the rules of the commands for nodes |
//! | `recovery`, `restore_cluster` | continuing after the loss of a majority, or of the whole cluster |
//! | `restore` | topics that are restored from a backup into the running cluster |
//! | [`name`], [`topic_config`], `tiering` | which topic names and configs are valid |

mod apply;
mod bucket;
mod capacity;
pub mod command;
mod configs;
mod generations;
mod group_config;
mod incarnations;
mod lifecycle;
mod listener;
mod membership;
pub mod name;
mod node;
mod outcome;
mod owner;
mod reassignment;
mod recovery;
mod restore;
mod restore_cluster;
mod state;
pub(crate) mod tiering;
mod topic;
pub mod topic_config;
mod topics;
mod totals;
mod upgrade;
pub mod zones;

#[cfg(test)]
mod tests;

pub use bucket::{BucketChange, BucketState, Hold};
pub use capacity::MAX_ENCODED_BYTES;
pub use command::{
    Command, Destination, DrainMark, NewTopic, Origin, Precondition, Proposal, Reassignment,
    ReassignmentPlan,
};
pub(crate) use configs::inherit;
pub use generations::{CopyStatus, CopyWatch, Generation, Generations};
pub use group_config::{GroupChanges, GroupConfigs, GroupKey};
pub use incarnations::Ending;
pub use listener::{DEFAULT_LISTENER, Listener, Listeners, SecurityProtocol};
pub use node::{MaintenanceMark, Node};
pub use outcome::{CatalogError, Outcome, TopicOutcome};
pub use owner::{Owner, TopicOwners};
pub use recovery::{ForcedLeader, PartitionRecovery, Recoveries, RecoveryEvent};
pub use restore::{
    NewRestore, RestoreChange, RestorePhase, RestoreSource, RestoredLog, RestoredSettings,
    RestoredTopic, TopicRestore,
};
pub use state::Catalog;
pub use tiering::InvalidTiering;
pub use topic::{Configs, Partition, Topic};
pub use topics::Topics;
pub(crate) use totals::Load;
pub use upgrade::{NodeVersion, UpgradeError};
