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

/// How many incarnations of one peer are remembered. One that was replaced may come back, if its successor began by mistake.
const KEPT_INCARNATIONS: usize = 8;

/// One position for each incarnation, by peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions(BTreeMap<NodeId, BTreeMap<u64, u64>>);

/// What a node keeps in its data directory for its next process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The positions of the peers.
    pub heard: Positions,
    /// For each peer that has not answered, this node's own position at the first start since. An older copy may write past
    /// the position that such a peer has heard, so a later start is no measure for it.
    pub unanswered: Positions,
    /// Whether the node had recovered with a majority while those peers were away.
    pub has_recovered: bool,
}

/// What two nodes tell each other, in a request and in its response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// The sender's position. It is left out until the receiver has said what it heard last, and that has been checked.
    pub own: Option<Position>,
    /// Where the sender's log ended when its process started.
    pub start_lsn: u64,
    /// The last position that the sender has heard from each incarnation of the receiver's node.
    pub yours: Vec<Position>,
    /// The sender runs from an older copy, and had recovered with a majority before the receiver could tell it.
    pub has_gone_on: bool,
}

/// A replica's commit index, as its node reports it to the only voter of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    pub group: GroupUid,
    pub replica: ReplicaId,
    pub index: u64,
}

/// Why the data directory is known to be from another moment than those of the peers.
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
    #[error("it has been in contact with node {witness}, which its metadata log does not list")]
    ForgottenPeer { witness: NodeId },
    #[error("node {witness} went back to an older copy, and a majority has gone on from there")]
    LeftBehind { witness: NodeId },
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
    /// The nodes that have heard from this incarnation, and were not known here when they said so.
    strangers: BTreeSet<NodeId>,
    /// The peers that remember more than this node, but came too late to stop it.
    left_behind: BTreeSet<NodeId>,
    may_vote: bool,
    may_lead_alone: bool,
    evidence: Option<Evidence>,
    /// What the previous process has left.
    earlier: Memory,
    /// See [`Memory::unanswered`].
    unanswered: Positions,
    /// The peers that the stored memory may list as unanswered. A new position would make them accuse the next process.
    withheld: BTreeSet<NodeId>,
    /// Whether this process has recovered with a majority; `None` until it may vote.
    has_recovered: Option<bool>,
    heard: Positions,
    /// For each peer, the first position that was beyond the start of its present process.
    started: Positions,
    stored: Memory,
    /// What is stored at `next_store`.
    aging: Positions,
    next_store: T,
}

impl<T: Time> Witness<T> {
    /// A node with a new directory has promised nothing, and needs no `wait`.
    pub fn new(start: Position, stored: Memory, wait: Option<Duration>, now: T) -> Self {
        Witness {
            start,
            deadline: wait.map(|wait| now + wait),
            answered: BTreeSet::new(),
            compared: BTreeSet::new(),
            unreachable: BTreeSet::new(),
            strangers: BTreeSet::new(),
            left_behind: BTreeSet::new(),
            may_vote: wait.is_none(),
            may_lead_alone: wait.is_none(),
            evidence: None,
            earlier: stored.clone(),
            unanswered: stored.unanswered.clone(),
            withheld: stored.unanswered.nodes().collect(),
            has_recovered: None,
            heard: stored.heard.clone(),
            started: Positions::default(),
            aging: stored.heard.clone(),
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
        let has_gone_on = self.left_behind.contains(&peer);
        let is_checked = self.answered.contains(&peer) && !self.withheld.contains(&peer);
        let own = if self.evidence.is_none() && is_checked && !has_gone_on {
            Some(Position { lsn, ..self.start })
        } else {
            None
        };

        Exchange {
            own,
            start_lsn: self.start.lsn,
            yours: self.heard.of_node(peer).collect(),
            has_gone_on,
        }
    }

    /// Takes what a member of the cluster tells.
    ///
    /// `has_recovered` says that every local replica has caught up with a leader that other nodes have elected too. What the
    /// node may have forgotten no longer matters then, and it is the peer that has to rejoin. Raft alone might not show that:
    /// the majority may have used the terms of the forgotten entries again.
    pub fn receive(&mut self, peer: NodeId, exchange: &Exchange, has_recovered: bool) {
        // A new incarnation of the peer has heard nothing, and is not left behind.
        if self.find_own_position(exchange).is_none() {
            self.left_behind.remove(&peer);
        }
        if has_recovered && self.find_forgotten_position(peer, exchange).is_some() {
            self.left_behind.insert(peer);
        } else {
            self.check_position(peer, exchange);
        }

        let has_heard_of_peer = self.heard.of_node(peer).next().is_some();
        if exchange.has_gone_on && has_heard_of_peer {
            self.evidence
                .get_or_insert(Evidence::LeftBehind { witness: peer });
        }
        self.answered.insert(peer);
        if self.evidence.is_none() && !self.left_behind.contains(&peer) {
            self.unanswered.remove(peer);
        }

        if let Some(position) = exchange.own {
            self.heard.insert(peer, position);
            let started = self.started.lsn(peer, position.incarnation);
            if started.is_none_or(|lsn| lsn <= exchange.start_lsn || lsn > position.lsn) {
                self.started.insert(peer, position);
            }
        }
    }

    /// Takes what a node tells that has this cluster's history, but is not known here. Only the only voter of the metadata
    /// group believes it: any other node learns of its new peers when it looks for a leader.
    pub fn receive_from_unknown(&mut self, peer: NodeId, exchange: &Exchange, catalog: &Catalog) {
        if catalog.meta_voters.len() > 1 {
            return;
        }

        self.check_position(peer, exchange);
        if self.find_own_position(exchange).is_some() && !self.answered.contains(&peer) {
            self.strangers.insert(peer);
        }
    }

    /// Takes a catalog that has all committed entries. A node tells its position only to members, so it must know every node
    /// that has heard one. This holds even if an older copy has run for so long that its log has passed that position.
    pub fn check_strangers(&mut self, catalog: &Catalog) {
        for witness in std::mem::take(&mut self.strangers) {
            let has_left = catalog
                .ending(witness, catalog.incarnation(witness))
                .is_some();
            let mut admitted = catalog.members().chain(catalog.meta_learners());
            if !admitted.any(|node| node == witness) && !has_left {
                self.evidence
                    .get_or_insert(Evidence::ForgottenPeer { witness });
            }
        }
    }

    fn find_own_position(&self, exchange: &Exchange) -> Option<Position> {
        let mut told = exchange.yours.iter().copied();
        told.find(|told| told.incarnation == self.start.incarnation)
    }

    /// Returns the LSN that the peer has heard from an earlier process and the one at which the log ended after that, if
    /// the log fell short.
    fn find_forgotten_position(&self, peer: NodeId, exchange: &Exchange) -> Option<(u64, u64)> {
        let told = self.find_own_position(exchange)?.lsn;
        let first_start = self.earlier.unanswered.lsn(peer, self.start.incarnation);
        // A copy that was made before the peer's answer still lists the peer, but lacks nothing if the log has not grown since.
        let found = match first_start {
            Some(lsn) if told < self.start.lsn => lsn,
            _ => self.start.lsn,
        };
        (!self.answered.contains(&peer) && told > found).then_some((told, found))
    }

    fn check_position(&mut self, witness: NodeId, exchange: &Exchange) {
        let Some((told, found)) = self.find_forgotten_position(witness, exchange) else {
            return;
        };

        // A recovery before this start counts only if the directory has not gone back again since.
        if self.earlier.has_recovered && told < self.start.lsn {
            self.left_behind.insert(witness);
        } else {
            self.evidence.get_or_insert(Evidence::Position {
                witness,
                told,
                found,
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

    /// Ends the wait as far as the answers of the `peers` and the time allow. [`Witness::receive`] explains `has_recovered`.
    pub fn update(&mut self, peers: &[NodeId], has_recovered: bool, now: T) {
        let is_late = self.deadline.is_none_or(|deadline| now >= deadline);
        let mut missing = peers.iter().filter(|peer| !self.compared.contains(peer));
        // A node that knows no peer may have got some after its copy was made, and those need time to dial it.
        let have_all_answered = !peers.is_empty() && missing.clone().next().is_none();

        // A vote takes a second node, which is asked when it comes. Nothing stops a group's only voter, so that one also
        // waits for peers that are just starting.
        self.may_vote |= is_late || missing.all(|peer| self.unreachable.contains(peer));
        self.may_lead_alone |= is_late || have_all_answered;

        // From here on the log grows, although some peers may have heard more of it than it has.
        if self.may_vote && self.deadline.is_some() {
            *self.has_recovered.get_or_insert(false) |= has_recovered;
            for &peer in peers {
                let is_listed = self.unanswered.lsn(peer, self.start.incarnation).is_some();
                let is_open = !self.answered.contains(&peer) || self.left_behind.contains(&peer);
                if is_open && !is_listed {
                    self.unanswered.insert(peer, self.start);
                }
            }
        }
    }

    /// Returns what to store now, if that is due. [`Witness::on_stored`] must follow once it is durable.
    pub fn take_due_memory(&mut self, now: T) -> Option<Memory> {
        let mut heard = self.stored.heard.clone();
        if now >= self.next_store {
            self.next_store = now + STORE_PERIOD;
            heard = std::mem::replace(&mut self.aging, self.heard.clone());
        }

        // That a peer has started and written is stored at once. It shows that the peer's directory has known this node,
        // and a majority that forgot such a start would use the terms of its first election again.
        for (peer, started) in self.started.iter() {
            let latest = self.heard.lsn(peer, started.incarnation);
            for older in [&mut heard, &mut self.aging] {
                let old_lsn = older.lsn(peer, started.incarnation);
                if old_lsn < Some(started.lsn) || old_lsn > latest {
                    older.insert(peer, started);
                }
            }
        }

        let memory = self.memory_with(heard);
        if memory == self.stored {
            return None;
        }
        self.withheld.extend(memory.unanswered.nodes());
        self.stored = memory.clone();
        Some(memory)
    }

    /// The last result of [`Witness::take_due_memory`] is durable.
    pub fn on_stored(&mut self) {
        self.withheld = self.stored.unanswered.nodes().collect();
    }

    /// What a node stores when it stops. It has the latest positions.
    pub fn final_memory(&self) -> Memory {
        self.memory_with(self.heard.clone())
    }

    fn memory_with(&self, heard: Positions) -> Memory {
        let recovered = self.has_recovered.unwrap_or(self.earlier.has_recovered);
        Memory {
            heard,
            unanswered: self.unanswered.clone(),
            has_recovered: recovered && self.unanswered.nodes().next().is_some(),
        }
    }
}

impl Positions {
    pub fn insert(&mut self, node: NodeId, position: Position) {
        let incarnations = self.0.entry(node).or_default();
        incarnations.insert(position.incarnation, position.lsn);
        if incarnations.len() > KEPT_INCARNATIONS {
            incarnations.pop_first();
        }
    }

    pub fn lsn(&self, node: NodeId, incarnation: u64) -> Option<u64> {
        self.0.get(&node)?.get(&incarnation).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeId, Position)> {
        self.nodes()
            .flat_map(|node| self.of_node(node).map(move |position| (node, position)))
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    fn of_node(&self, node: NodeId) -> impl Iterator<Item = Position> {
        let incarnations = self.0.get(&node).into_iter().flatten();
        incarnations.map(|(&incarnation, &lsn)| Position { incarnation, lsn })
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
