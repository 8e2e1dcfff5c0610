//! Decides whether this node may delete anything now, and if not, why.
//!
//! Deleting cannot be undone, and it rests on two facts that a node can get wrong without noticing: the configs in its
//! copy of the catalog, and the time. So all work that deletes on the node's own authority first asks
//! [`Guard::check`] for a [`Permit`]. That covers retention, compaction, local trimming, the deletion of objects, the
//! expiry of offsets, producers and transactional ids, and the pruning of snapshots.
//!
//! **The catalog.** Twice a second a node runs a ReadIndex round in the metadata group. When the round completes, the
//! catalog is *confirmed* as of the moment at which the round was requested: it has everything that was committed by
//! then. A confirmation is good for a short *lease*.
//!
//! **The clock.** Every heartbeat response carries the wall clock of its sender; see `clocks`.
//!
//! Heartbeat responses also say when their sender's catalog was last confirmed. From that a node learns that it is
//! *cut off*: its peers follow the metadata log, and it does not. It then stops serving, because the topics and ACLs
//! that it knows may no longer exist. If no node can follow the log, the metadata quorum is lost. No catalog can change
//! then, so all nodes go on serving.
//!
//! It takes a few seconds to notice that. A node that has just started or woken up knows beforehand that it may have
//! missed a change, and [`Timing::is_return_settled`] makes it wait.

mod clocks;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::NodeId;
use crate::time::Time;
pub use clocks::MAX_CLOCK_OFFSET_MS;
use clocks::{PeerClocks, Verdict};

/// The age of a confirmation at which the next tick requests a new one.
pub const RECONFIRM_AFTER: Duration = Duration::from_millis(400);

/// What one node knows about its catalog and its clock.
#[derive(Debug)]
pub struct Guard<T> {
    timing: Timing,
    clocks: PeerClocks<T>,
    /// When the lease of each peer's confirmation ends, by this node's monotonic clock.
    peer_lease_ends: BTreeMap<NodeId, T>,
    /// Since when peers have been getting confirmations that this node does not get.
    behind_since: Option<T>,
    paused_since: Option<T>,
}

/// The periods that follow from a node's settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    /// Nodes request their confirmations at different moments, so one may be this much older than that of a peer.
    max_confirmation_gap: Duration,
    /// How long a confirmation is good for, and how long a problem must last before it is reported.
    lease: Duration,
}

/// The state of this node's replica of the metadata group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatalogState<T> {
    /// When the latest completed ReadIndex round was requested.
    pub confirmed_at: Option<T>,
    /// The replica knows a leader, and has applied every entry that it has received.
    pub is_applied: bool,
    /// The catalog lists no other node, so there is no clock to compare with.
    pub is_sole_member: bool,
}

/// One reading of this node's two clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now<T> {
    pub monotonic: T,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
}

/// What a node says about itself in a heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerReport {
    pub wall_ms: i64,
    /// The age of its catalog's confirmation; `None` if it has none.
    pub confirmed_ago: Option<Duration>,
}

/// The permission to delete now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permit<T> {
    /// The reading of the wall clock that was checked. The clock may jump at any moment, so a deletion must not read it
    /// again.
    pub now_ms: i64,
    /// The catalog has every change that was committed before this moment.
    pub confirmed_at: T,
    /// The same moment by the wall clock. What had expired by then did so under the configs that this node knows.
    pub confirmed_at_ms: i64,
}

/// Why a node deletes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Pause {
    #[error("no leader of the metadata log confirms that its copy of the metadata is current")]
    CatalogUnconfirmed,
    #[error("no other node has told it the time, so it cannot check its clock")]
    ClockUnchecked,
    /// `ahead_ms` is negative if this node's clock is behind.
    #[error(
        "its clock is {} s {} most other nodes",
        (.ahead_ms.unsigned_abs() + 500) / 1000,
        if *.ahead_ms > 0 { "ahead of" } else { "behind" }
    )]
    ClockDisagrees { ahead_ms: i64 },
}

/// The problems that have lasted for longer than an election or a hiccup of the network takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub pause: Option<Pause>,
    /// Other nodes follow the metadata log, and this one does not.
    pub is_cut_off: bool,
}

impl Timing {
    /// `failure_timeout` is how long a node may be silent before it counts as failed.
    pub fn new(tick: Duration, failure_timeout: Duration) -> Timing {
        let max_confirmation_gap = 2 * (RECONFIRM_AFTER + tick);
        Timing {
            max_confirmation_gap,
            lease: max_confirmation_gap + failure_timeout,
        }
    }

    /// Whether a node that started or woke up at `returned_at` may accept records for a partition whose only voter it
    /// is. No follower would refuse them if the topic had been deleted meanwhile.
    ///
    /// The node waits until its catalog is confirmed. Without a metadata quorum that never happens, so it waits only for
    /// as long as it takes to notice that it is cut off.
    pub fn is_return_settled<T: Time>(
        &self,
        catalog: CatalogState<T>,
        returned_at: T,
        now: T,
    ) -> bool {
        catalog.is_sole_member
            || catalog.is_confirmed_since(returned_at)
            || now >= returned_at + self.lease + self.max_confirmation_gap
    }
}

impl<T: Time> CatalogState<T> {
    /// Whether the catalog has every change that was committed before this moment.
    pub fn is_confirmed_since(&self, moment: T) -> bool {
        self.is_applied && self.confirmed_at.is_some_and(|at| at >= moment)
    }
}

impl<T> Default for CatalogState<T> {
    fn default() -> Self {
        CatalogState {
            confirmed_at: None,
            is_applied: false,
            is_sole_member: false,
        }
    }
}

impl<T: Time> Guard<T> {
    pub fn new(timing: Timing) -> Guard<T> {
        Guard {
            timing,
            clocks: PeerClocks::new(),
            peer_lease_ends: BTreeMap::new(),
            behind_since: None,
            paused_since: None,
        }
    }

    /// Takes a peer's response to a heartbeat that this node sent at `sent_at`.
    pub fn on_peer_report(&mut self, node: NodeId, report: PeerReport, sent_at: T, now: T) {
        self.clocks.record(node, report.wall_ms, sent_at, now);

        // The peer responded after `sent_at`, so this never makes its lease longer than it is.
        let lease = self.timing.lease;
        match report.confirmed_ago.and_then(|ago| lease.checked_sub(ago)) {
            Some(left) => self.peer_lease_ends.insert(node, sent_at + left),
            None => self.peer_lease_ends.remove(&node),
        };
    }

    /// May this node delete now, and if not, why?
    pub fn check(&self, catalog: CatalogState<T>, now: Now<T>) -> Result<Permit<T>, Pause> {
        let verdict = self.clocks.compare(now);
        if let Verdict::Disagrees { ahead_ms } = verdict {
            return Err(Pause::ClockDisagrees { ahead_ms });
        }

        let Some(confirmed_at) = self.current_confirmation(catalog, now.monotonic) else {
            return Err(Pause::CatalogUnconfirmed);
        };
        if verdict == Verdict::NoPeers && !catalog.is_sole_member {
            return Err(Pause::ClockUnchecked);
        }

        let age_ms = millis_between(confirmed_at, now.monotonic);
        Ok(Permit {
            now_ms: now.wall_ms,
            confirmed_at,
            confirmed_at_ms: now.wall_ms.saturating_sub(age_ms),
        })
    }

    /// Whether the catalog is confirmed as current. This is enough for work that needs its configs but deletes nothing.
    pub fn is_catalog_current(&self, catalog: CatalogState<T>, now: T) -> bool {
        self.current_confirmation(catalog, now).is_some()
    }

    /// Returns the *cluster time*: this node's wall clock, unless its peers outvote it. Timestamps that a later
    /// deletion is based on are taken from it, so that a wrong clock does not make another node delete early.
    pub fn cluster_time_ms(&self, now: Now<T>) -> i64 {
        self.clocks.cluster_time_ms(now)
    }

    /// Returns the time by which records are stamped and admitted. It is the cluster time, except that the later clock
    /// wins if no clock has a majority: a late timestamp delays a deletion, while an early one loses the record.
    /// This time may be far ahead, so nothing may expire by it.
    pub fn record_time_ms(&self, now: Now<T>) -> i64 {
        match self.clocks.compare(now) {
            Verdict::Disagrees { ahead_ms } if ahead_ms < 0 => now.wall_ms.saturating_sub(ahead_ms),
            _ => self.cluster_time_ms(now),
        }
    }

    /// Advances the timers, and returns the problems that have lasted. Call it on every tick.
    pub fn tick(&mut self, catalog: CatalogState<T>, now: Now<T>) -> Status {
        let lease = self.timing.lease;
        let monotonic = now.monotonic;
        let mut status = Status::default();

        match self.check(catalog, now) {
            Ok(_) => self.paused_since = None,
            Err(pause) => {
                let since = *self.paused_since.get_or_insert(monotonic);
                if monotonic >= since + lease {
                    status.pause = Some(pause);
                }
            }
        }

        // After an election or a stall, some node gets its confirmation first. The others must have time to follow.
        if self.is_behind_peers(catalog, monotonic) {
            let since = *self.behind_since.get_or_insert(monotonic);
            status.is_cut_off = monotonic >= since + lease;
        } else {
            self.behind_since = None;
        }

        status
    }

    fn current_confirmation(&self, catalog: CatalogState<T>, now: T) -> Option<T> {
        let confirmed_at = catalog.confirmed_at?;
        if catalog.is_applied && now < confirmed_at + self.timing.lease {
            Some(confirmed_at)
        } else {
            None
        }
    }

    /// Whether a peer follows the metadata log now, and has had confirmations that this node has missed.
    fn is_behind_peers(&self, catalog: CatalogState<T>, now: T) -> bool {
        let Some(&peer_lease_end) = self.peer_lease_ends.values().max() else {
            return false;
        };
        if now >= peer_lease_end {
            return false;
        }

        let Some(confirmed_at) = catalog.confirmed_at else {
            return true;
        };
        let own_lease_end = confirmed_at + self.timing.lease;
        own_lease_end + self.timing.max_confirmation_gap < peer_lease_end
    }
}

/// Returns 0 if `later` is earlier, as it can be when two threads read the clock.
fn millis_between<T: Time>(earlier: T, later: T) -> i64 {
    let elapsed = later.max(earlier) - earlier;
    i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
}
