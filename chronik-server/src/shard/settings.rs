//! A shard's settings, and the settings of a Raft group that follow from them.

use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::raft::{Lag, Settings as GroupSettings};

/// The settings that the event loop itself needs, fixed at startup.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) node: NodeId,
    /// A random number that identifies this start of the process.
    pub(crate) boot: u64,
    pub(crate) election_ticks: usize,
    pub(crate) heartbeat_ticks: usize,
    /// A process that stalled for this long may have been deposed as leader.
    pub(crate) stall_timeout: Duration,
    /// A follower that lags for longer than this leaves the ISR.
    pub(crate) lag_ticks: u64,
    /// A follower must stay in sync for this long to rejoin the ISR.
    pub(crate) lag_rejoin_ticks: u64,
    /// The largest batch that fits into a segment, whatever else is in its frame.
    pub(crate) max_batch_bytes: u32,
    /// `cluster.max_partitions`, to report how much of it is used.
    pub(crate) max_partitions: u32,
}

impl Settings {
    /// Returns the Raft settings for this node's replica of a group.
    pub(crate) fn group_settings(&self, group: GroupUid, replica: ReplicaId) -> GroupSettings {
        let spread = (replica.node().0 + group.0) % self.election_ticks as u64;
        GroupSettings {
            uid: group,
            replica: replica.0,
            boot: self.boot,
            // Voters on nodes with consecutive ids get different timeouts, which makes split votes unlikely.
            election_ticks: self.election_ticks + spread as usize,
            heartbeat_ticks: self.heartbeat_ticks,
            applies_entries: group == GroupUid::META,
            lag: Lag {
                max_ticks: self.lag_ticks,
                rejoin_ticks: self.lag_rejoin_ticks,
            },
        }
    }
}
