//! Recognizes a data directory that is older than what its node has told its peers, before the node votes or leads with it.
//!
//! A volume snapshot that is put back is a valid log. It only lacks votes and entries that the node has promised to keep,
//! and no file can show that. So the peers are the node's witnesses, in two ways:
//!
//! - Each node keeps telling the others the *position* of its write-ahead log. At their first contact after a start, they
//!   repeat the last one that they heard. If the log ended before it, the directory is an older copy.
//! - Nothing can be committed without the disk of a group's only voter. So if a peer has committed more of such a group
//!   than this node has, the group has gained voters since the copy was made. This needs no memory of positions.
//!
//! Until its peers have answered or proved unreachable, a node takes no Raft messages and does not elect itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::catalog::{Catalog, Ending};
use crate::ids::{GroupUid, NodeId, ReplicaId};
use crate::time::Time;

/// A stored position is between one and two of these periods old.
///
/// Volume snapshots of all nodes are taken some moments apart. If each held the latest positions of the others, all but the
/// last would count as older copies, and such a backup could not be started.
const STORE_PERIOD: Duration = Duration::from_secs(300);

/// How far the write-ahead log of one incarnation of a node is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub incarnation: u64,
    pub lsn: u64,
}

pub type Positions = BTreeMap<NodeId, Position>;

/// What two nodes tell each other, in a request and in its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// The sender's position. It is left out until the receiver has said what it heard last, and that has been checked.
    pub own: Option<Position>,
    /// The last position that the sender has heard from the receiver.
    pub yours: Option<Position>,
}

/// A replica's commit index, as its node reports it to the only voter of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    pub group: GroupUid,
    pub replica: ReplicaId,
    pub index: u64,
}

/// Why the data directory is known to be an older copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Evidence {
    #[error(
        "it has told node {witness} that its log reaches LSN {told}, but the log ends at {found}"
    )]
    Position {
        witness: NodeId,
        told: u64,
        found: u64,
    },
    #[error(
        "it counts as the only voter of Raft group {group}, but node {witness} has later entries of that group"
    )]
    SoleVoter { witness: NodeId, group: GroupUid },
}

/// What one process knows of its peers' logs, and what they have said about its own.
#[derive(Debug)]
pub struct Witness<T> {
    /// Where the log ended when this process started.
    start: Position,
    /// Set if the node waits for its peers. After this moment it goes on without those that have not answered.
    deadline: Option<T>,
    /// The peers that have said which position they heard last. Only their first word counts, because later ones repeat
    /// what this process has told them.
    answered: BTreeSet<NodeId>,
    /// The peers that have also reported their commit indexes.
    compared: BTreeSet<NodeId>,
    unreachable: BTreeSet<NodeId>,
    may_vote: bool,
    may_lead_alone: bool,
    evidence: Option<Evidence>,
    heard: Positions,
    stored: Positions,
    /// What is stored at `next_store`.
    aging: Positions,
    next_store: T,
}

impl<T: Time> Witness<T> {
    /// `stored` has the positions that earlier processes have heard. A node with a new directory has promised nothing, and
    /// needs no `wait`.
    pub fn new(start: Position, stored: Positions, wait: Option<Duration>, now: T) -> Self {
        Witness {
            start,
            deadline: wait.map(|wait| now + wait),
            answered: BTreeSet::new(),
            compared: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            may_vote: wait.is_none(),
            may_lead_alone: wait.is_none(),
            evidence: None,
            heard: stored.clone(),
            aging: stored.clone(),
            stored,
            next_store: now + STORE_PERIOD,
        }
    }

    pub fn evidence(&self) -> Option<Evidence> {
        self.evidence
    }

    /// Whether the local replicas may take Raft messages from this peer. Without them, they neither vote nor get votes.
    pub fn accepts_messages_from(&self, peer: NodeId) -> bool {
        let is_checked = self.deadline.is_none() || self.answered.contains(&peer);
        self.evidence.is_none() && self.may_vote && is_checked
    }

    /// Whether a replica that is the only voter of its group may elect itself.
    pub fn may_lead_alone(&self) -> bool {
        self.evidence.is_none() && self.may_lead_alone
    }

    /// Whether this peer has yet to be asked for its commit indexes.
    pub fn needs_comparison(&self, peer: NodeId) -> bool {
        !self.compared.contains(&peer)
    }

    /// Returns what to tell a peer while the log is durable up to `lsn`.
    pub fn compose(&self, peer: NodeId, lsn: u64) -> Exchange {
        // A position of an older copy would replace the peer's proof.
        let own = if self.evidence.is_none() && self.answered.contains(&peer) {
            Some(Position { lsn, ..self.start })
        } else {
            None
        };

        Exchange {
            own,
            yours: self.heard.get(&peer).copied(),
        }
    }

    /// Takes what a member of the cluster tells.
    ///
    /// `has_recovered` says that every local replica has caught up with a leader that other nodes have elected too. What the
    /// node may have forgotten no longer matters then. If the peer has entries that this majority lacks, it is the peer that
    /// has to rejoin.
    pub fn receive(&mut self, peer: NodeId, exchange: Exchange, has_recovered: bool) {
        if !has_recovered {
            self.check_position(peer, exchange);
        }
        self.answered.insert(peer);

        if let Some(position) = exchange.own {
            self.heard.insert(peer, position);
        }
    }

    /// Takes what a node tells that has this cluster's history, but is not known here. Only the only voter of the metadata
    /// group believes it: any other node learns of its new peers when it looks for a leader.
    pub fn receive_from_unknown(&mut self, peer: NodeId, exchange: Exchange, catalog: &Catalog) {
        if catalog.meta_voters.len() <= 1 {
            self.check_position(peer, exchange);
        }
    }

    fn check_position(&mut self, witness: NodeId, exchange: Exchange) {
        if let Some(told) = exchange.yours
            && !self.answered.contains(&witness)
            && told.incarnation == self.start.incarnation
            && told.lsn > self.start.lsn
        {
            self.evidence.get_or_insert(Evidence::Position {
                witness,
                told: told.lsn,
                found: self.start.lsn,
            });
        }
    }

    /// Takes a peer's commit indexes. `sole_last_index` returns the last index of a group if the local replica is its only
    /// voter, as of a moment after the peer has answered.
    pub fn compare(
        &mut self,
        witness: NodeId,
        commits: &[Committed],
        catalog: &Catalog,
        sole_last_index: impl Fn(GroupUid) -> Option<u64>,
    ) {
        self.compared.insert(witness);

        for commit in commits {
            let group = commit.group;
            let is_ahead = sole_last_index(group).is_some_and(|last| commit.index > last);
            if is_ahead && !is_discarded(commit, catalog) {
                self.evidence
                    .get_or_insert(Evidence::SoleVoter { witness, group });
            }
        }
    }

    /// Notes that a peer has not answered. It is asked again, but this node's votes no longer wait for it.
    pub fn on_unreachable(&mut self, peer: NodeId) {
        self.unreachable.insert(peer);
    }

    /// Ends the wait as far as the answers of the `peers` and the time allow.
    pub fn update(&mut self, peers: &[NodeId], now: T) {
        let is_late = self.deadline.is_none_or(|deadline| now >= deadline);
        let mut missing = peers.iter().filter(|peer| !self.compared.contains(peer));
        // A node that knows no peer may have got some after its copy was made, and those need time to dial it.
        let have_all_answered = !peers.is_empty() && missing.clone().next().is_none();

        // A vote takes a second node, which is asked when it comes. Nothing stops a group's only voter, so that one also
        // waits for peers that are just starting.
        self.may_vote |= is_late || missing.all(|peer| self.unreachable.contains(peer));
        self.may_lead_alone |= is_late || have_all_answered;
    }

    /// Returns the positions to store now, if that is due.
    pub fn take_due_positions(&mut self, now: T) -> Option<Positions> {
        let before = self.stored.clone();
        if now >= self.next_store {
            self.next_store = now + STORE_PERIOD;
            self.stored = std::mem::replace(&mut self.aging, self.heard.clone());
        }

        // The first position of a new peer is stored at once. It shows that the peer's directory has known this node.
        for (peer, position) in &self.heard {
            for older in [&mut self.stored, &mut self.aging] {
                if older.get(peer).is_none_or(|old| !old.precedes(*position)) {
                    older.insert(*peer, *position);
                }
            }
        }

        if self.stored == before {
            return None;
        }
        Some(self.stored.clone())
    }

    /// The latest positions, which a node stores when it stops.
    pub fn heard(&self) -> &Positions {
        &self.heard
    }
}

impl Position {
    fn precedes(self, later: Position) -> bool {
        self.incarnation == later.incarnation && self.lsn <= later.lsn
    }
}

/// Whether a recovery from a lost majority has given up this replica, whose log may then be longer than the chosen one.
fn is_discarded(commit: &Committed, catalog: &Catalog) -> bool {
    let node = commit.replica.node();
    if catalog.ending(node, commit.replica.incarnation()) == Some(Ending::Barred) {
        return true;
    }
    if catalog.recoveries.forced_leader(commit.group).is_none() {
        return false;
    }

    let mut partitions = catalog.topics.values().flat_map(|topic| &topic.partitions);
    partitions
        .find(|partition| partition.group == commit.group)
        .is_none_or(|partition| super::hosting::is_removed(commit.replica, partition))
}
