//! Decides whether a node or a replica may go away now.
//!
//! Every command that stops a node, moves a replica or gives up a node's data asks [`find_risk`], once for each
//! partition and once for the metadata log. The answer rests on what was observed. A replica whose position is not known
//! does not count, and neither does one on a node in maintenance, which may be stopped at any moment. Nor does one that
//! has the end of the log, but still lacks older records.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

/// A replica is caught up while it holds everything that its leader had this long ago.
pub const MAX_LAG: Duration = Duration::from_secs(5);

/// What a Raft leader has observed of one replica.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    /// The replica has acknowledged the log up to this index.
    pub matched: u64,
    /// The index of the leader's first entry in its term.
    pub term_start: u64,
    /// The age of the oldest entry that the replica lacks. A leader does not know the age of entries from before its term.
    pub lag: Duration,
    pub is_in_isr: bool,
}

/// What a partition needs to accept writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replication {
    /// A majority of the voters, and the minimum ISR.
    #[default]
    Raft,
    /// Only the minimum ISR, as in Apache Kafka.
    Isr,
}

/// The replicas of one partition or of the metadata log, by node id.
#[derive(Clone, Debug, Default)]
pub struct ReplicaSet {
    pub replication: Replication,
    pub has_leader: bool,
    /// The replicas that a write counts on now. One that a reassignment is still filling is not among them.
    pub voters: Vec<u64>,
    /// The voters of the old configuration, during joint consensus.
    pub outgoing: Vec<u64>,
    /// The voters that a running reassignment leads to; empty if there is none.
    pub target: Vec<u64>,
    /// The replicas that were observed to be caught up, the leader included.
    pub caught_up: Vec<u64>,
    /// The replicas that have yet to backfill older records. They do not count, whatever their position is.
    pub incomplete: Vec<u64>,
    /// `None` if it could not be read.
    pub min_insync_replicas: Option<usize>,
}

/// The nodes that no write can count on.
#[derive(Clone, Debug, Default)]
pub struct Absences {
    /// They do not respond, or cannot write.
    pub down: BTreeSet<u64>,
    pub in_maintenance: BTreeSet<u64>,
}

/// What is about to go away.
#[derive(Clone, Copy, Debug)]
pub enum Removal<'a> {
    /// The replica on this node, without a change of the members: the node stops, or gives up its data.
    Node(u64),
    /// All replicas but those on these nodes, which become the voters. The first is the preferred leader.
    Reassignment(&'a [u64]),
}

/// Why a removal is not safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Risk {
    /// There is no leader, and the election may need the node.
    Leaderless,
    LastReplica,
    NoMajority {
        left: usize,
        needed: usize,
    },
    /// The voters that a running reassignment leads to would have no majority.
    NoTargetMajority {
        left: usize,
        needed: usize,
    },
    UnderMinIsr {
        left: usize,
        minimum: usize,
    },
    UnknownMinIsr,
    /// This node is in maintenance, and would get a replica or the leadership.
    AssignedInMaintenance(u64),
}

impl Position {
    /// The ISR alone is no evidence, because a new leader begins with every voter in it.
    pub fn is_caught_up(&self) -> bool {
        self.is_in_isr && self.matched >= self.term_start && self.lag <= MAX_LAG
    }
}

impl ReplicaSet {
    /// Whether no voter can be spared even when all have caught up, so that waiting does not help.
    pub fn needs_every_voter(&self) -> bool {
        // A minimum above the number of voters means that replicas are still being added.
        let voters = self.voters.len();
        self.has_leader && (voters < 3 || self.min_insync_replicas == Some(voters))
    }

    /// Whether the replica on a node can stand in for the others: it has both the newest records and the older ones.
    pub fn is_caught_up(&self, node: u64) -> bool {
        self.caught_up.contains(&node) && !self.incomplete.contains(&node)
    }

    fn count_caught_up(&self, nodes: &[u64], is_present: impl Fn(u64) -> bool) -> usize {
        let counts = |node: &&u64| is_present(**node) && self.is_caught_up(**node);
        nodes.iter().filter(counts).count()
    }

    /// Counts the replicas that writes could rely on once `target` are the voters. A new replica counts, because it
    /// becomes a voter only when it has caught up. Without a leader no position is known, but the voters cannot change
    /// either until a leader has observed them.
    fn count_future_voters(&self, target: &[u64], is_present: impl Fn(u64) -> bool) -> usize {
        let is_behind =
            |node: &u64| self.has_leader && self.voters.contains(node) && !self.is_caught_up(*node);
        let counts = |node: &&u64| is_present(**node) && !is_behind(node);
        target.iter().filter(counts).count()
    }
}

impl Absences {
    fn contains(&self, node: u64) -> bool {
        self.down.contains(&node) || self.in_maintenance.contains(&node)
    }
}

/// Returns why `removal` would endanger the writes or the records of these replicas, or `None` if it is safe.
pub fn find_risk(set: &ReplicaSet, absences: &Absences, removal: Removal<'_>) -> Option<Risk> {
    match removal {
        Removal::Node(node) => find_risk_without_node(set, absences, node),
        Removal::Reassignment(target) => find_risk_of_reassignment(set, absences, target),
    }
}

fn find_risk_without_node(set: &ReplicaSet, absences: &Absences, node: u64) -> Option<Risk> {
    let is_voter = set.voters.contains(&node);
    if !set.has_leader {
        return is_voter.then_some(Risk::Leaderless);
    }
    let is_present = |other: u64| other != node && !absences.contains(other);

    if set.replication == Replication::Isr {
        // Kafka never waits for a replica outside the ISR, whereas a Raft leader may need it for a majority.
        if !set.caught_up.contains(&node) {
            return None;
        }
        let left = set.count_caught_up(&set.caught_up, is_present);
        return find_shortage(set, set.voters.len(), left);
    }

    if set.voters == [node] {
        return Some(Risk::LastReplica);
    }

    // A reassignment may switch to its target between this check and the removal.
    if set.target.contains(&node) {
        let left = set.count_future_voters(&set.target, is_present);
        let needed = majority_of(set.target.len());
        if left < needed {
            return Some(Risk::NoTargetMajority { left, needed });
        }
    }
    if set.outgoing.contains(&node) {
        let left = set.count_caught_up(&set.outgoing, is_present);
        let needed = majority_of(set.outgoing.len());
        if left < needed {
            return Some(Risk::NoMajority { left, needed });
        }
    }

    if !is_voter {
        return None;
    }
    let left = set.count_caught_up(&set.voters, is_present);
    find_shortage(set, set.voters.len(), left)
}

fn find_risk_of_reassignment(
    set: &ReplicaSet,
    absences: &Absences,
    target: &[u64],
) -> Option<Risk> {
    for node in &absences.in_maintenance {
        let is_added = target.contains(node) && !set.voters.contains(node);
        // Kafka has no maintenance mark, and elects the first replica by itself.
        let would_lead = set.replication == Replication::Isr && target.first() == Some(node);
        if is_added || would_lead {
            return Some(Risk::AssignedInMaintenance(*node));
        }
    }

    let is_present = |node: u64| !absences.contains(node);
    let before = set.count_future_voters(&set.voters, is_present);
    let after = set.count_future_voters(target, is_present);

    // Chronik limits the minimum to the number of replicas. Kafka does not.
    let mut reassigned = set.clone();
    if set.replication == Replication::Raft {
        reassigned.min_insync_replicas = set
            .min_insync_replicas
            .map(|minimum| minimum.min(target.len()));
    }
    let risk = find_shortage(&reassigned, target.len(), after)?;

    // A partition that is short of replicas already must remain repairable, so only a change for the worse is refused.
    let was_short = find_shortage(set, set.voters.len(), before).is_some();
    let loses_replicas = after < before || target.len() < set.voters.len();
    if was_short && !loses_replicas {
        return None;
    }
    Some(risk)
}

/// Checks that `left` caught-up replicas among so many voters are enough for a write with `acks=all`.
fn find_shortage(set: &ReplicaSet, voters: usize, left: usize) -> Option<Risk> {
    let needed = majority_of(voters);
    match set.replication {
        Replication::Raft if left < needed => return Some(Risk::NoMajority { left, needed }),
        Replication::Isr if left == 0 => return Some(Risk::LastReplica),
        Replication::Raft | Replication::Isr => {}
    }

    match set.min_insync_replicas {
        None => Some(Risk::UnknownMinIsr),
        Some(minimum) if left < minimum => Some(Risk::UnderMinIsr { left, minimum }),
        Some(_) => None,
    }
}

fn majority_of(voters: usize) -> usize {
    voters / 2 + 1
}
