//! Decides whether an empty node forms a new cluster with the nodes of `cluster.peers`.
//!
//! A majority of empty nodes may form a cluster without the others, but only if none of the others can hold one. That
//! takes evidence for each missing node: it has responded that it is empty, or nothing accepts connections at its
//! address. A node that accepts a connection and then does not respond may be a paused or overloaded survivor.
//!
//! Bootstrap voters take part in their first incarnation, all with the same list of voters, so a node may be one only
//! if it cannot be mistaken for a wiped node. A bootstrap voter lists the data directories that it saw empty. A node
//! that is missing from that list waits for the cluster, and joins it with its own incarnation number.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Survivors, Voter};
use crate::ids::NodeId;

/// How long a majority waits for the remaining nodes, so that nodes started together bootstrap together.
const WAIT_FOR_ALL: Duration = Duration::from_secs(1);

/// What one round of probes has found at the address of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// It belongs to no cluster, and has this data directory.
    Empty([u8; 16]),
    /// It has begun a bootstrap with these nodes.
    Bootstrapping(Vec<Voter>),
    Member,
    /// It is empty, but does not count towards a majority, for example because its `cluster.peers` differs.
    Excluded,
    /// A process may be running there, but it has not told this node its state.
    Unknown,
    /// Its machine refuses the connection, or its name has no address.
    NotRunning,
    /// Its machine does not respond.
    Unreachable,
}

/// The results of asking all peers once. The times count from the start of the node.
#[derive(Clone, Debug)]
pub struct ProbeRound {
    /// Every node of `cluster.peers` except this one.
    pub peers: BTreeMap<NodeId, PeerState>,
    /// The nodes that are connected to this one at `ended_at`, and are members of a cluster that it may join.
    pub calling_members: Vec<NodeId>,
    /// When the peers that count towards a majority had responded. Finding out about the others takes longer.
    pub responded_at: Duration,
    pub ended_at: Duration,
}

/// What the configuration and the data directory of an empty node say.
#[derive(Clone, Copy, Debug)]
pub struct PeerListRules {
    pub me: Voter,
    /// Whether a majority is not enough.
    pub requires_all_nodes: bool,
    /// How long the members of an existing cluster may take to dial this node.
    pub redial_time: Duration,
    /// The data directory was restored for a cluster that has yet to admit it.
    pub awaits_rejoin: bool,
}

/// Why an empty node forms no cluster now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    AwaitsRejoin,
    /// This node holds a cluster, or did when it last responded.
    Survivor(NodeId),
    /// This node may hold a cluster.
    UnknownState(NodeId),
    /// Other nodes have begun a bootstrap without this node's data directory.
    NotVoter,
    /// The members of an existing cluster may yet dial this node.
    JustStarted,
    TooFewNodes,
    /// A majority is present, and the remaining nodes may be about to start.
    AwaitsRemainingNodes,
}

/// What an empty node has learned in all its rounds of probes.
#[derive(Clone, Debug)]
pub struct PeerListBootstrap {
    rules: PeerListRules,
    survivors: Survivors,
    /// The peers that may be running, and have not told their state.
    unknown: BTreeSet<NodeId>,
    /// Since when only the wait for the remaining nodes has prevented a bootstrap.
    majority_since: Option<Duration>,
}

impl PeerListBootstrap {
    pub fn new(rules: PeerListRules) -> Self {
        Self {
            rules,
            survivors: Survivors::default(),
            unknown: BTreeSet::new(),
            majority_since: None,
        }
    }

    /// Returns the other bootstrap voters if this node bootstraps now.
    pub fn decide(&mut self, round: &ProbeRound) -> Result<Vec<Voter>, Obstacle> {
        self.observe(round);
        let majority_since = self.majority_since.take();

        if self.rules.awaits_rejoin {
            return Err(Obstacle::AwaitsRejoin);
        }
        if let Some(node) = self.survivors.first() {
            return Err(Obstacle::Survivor(node));
        }
        if let Some(node) = self.unknown.first() {
            return Err(Obstacle::UnknownState(*node));
        }

        let mut empty_peers = 0;
        let mut lists = Vec::new();
        for state in round.peers.values() {
            match state {
                PeerState::Empty(_) => empty_peers += 1,
                PeerState::Bootstrapping(voters) => lists.push(voters.as_slice()),
                _ => {}
            }
        }
        let voters = list_empty_directories(self.rules.me.0, &round.peers);

        // A node that has begun the bootstrap has already waited, and it counts on the nodes that it lists.
        if !lists.is_empty() {
            if !is_listed_as_voter(self.rules.me, &lists) {
                return Err(Obstacle::NotVoter);
            }
            return Ok(voters);
        }

        let nodes = round.peers.len() + 1;
        let present = empty_peers + 1;
        if present < nodes {
            if self.rules.requires_all_nodes || present <= nodes / 2 {
                return Err(Obstacle::TooFewNodes);
            }

            let since = majority_since.unwrap_or(round.responded_at);
            self.majority_since = Some(since);
            if round.ended_at < since + WAIT_FOR_ALL {
                return Err(Obstacle::AwaitsRemainingNodes);
            }
        }

        if round.ended_at < self.rules.redial_time {
            return Err(Obstacle::JustStarted);
        }
        Ok(voters)
    }

    fn observe(&mut self, round: &ProbeRound) {
        for (node, state) in &round.peers {
            match state {
                PeerState::Member => {
                    self.unknown.remove(node);
                    self.survivors.remember(*node);
                }
                PeerState::Empty(_) | PeerState::Bootstrapping(_) | PeerState::Excluded => {
                    self.unknown.remove(node);
                    self.survivors.forget(*node);
                }
                PeerState::Unknown => _ = self.unknown.insert(*node),
                PeerState::NotRunning => _ = self.unknown.remove(node),
                // The kernel of a paused process stops responding once the probes have filled its listen queue.
                PeerState::Unreachable => {}
            }
        }

        for node in &round.calling_members {
            self.survivors.remember(*node);
        }
    }
}

/// Whether an empty node takes part in a bootstrap that other nodes have begun. Each of the `lists` has the data
/// directories that one of those nodes saw empty.
///
/// One list with this directory is enough. Over partial links, two nodes may begin with different majorities, and if
/// a node needed both lists, neither majority could ever assemble. But a node that any list has with another
/// directory was wiped since, and may have voted before.
fn is_listed_as_voter(me: Voter, lists: &[&[Voter]]) -> bool {
    let (node, directory) = me;
    let mut is_listed = false;
    for (listed_node, listed_directory) in lists.iter().copied().flatten() {
        if *listed_node != node {
            continue;
        }
        if *listed_directory != directory {
            return false;
        }
        is_listed = true;
    }
    is_listed
}

/// The other nodes that may take part in the bootstrap: those that are empty, or that a bootstrapping node saw empty.
/// A node waits unless a bootstrapping node that it reaches lists it, so the lists are passed on.
fn list_empty_directories(me: NodeId, peers: &BTreeMap<NodeId, PeerState>) -> Vec<Voter> {
    let mut seen: BTreeSet<Voter> = BTreeSet::new();
    for (node, state) in peers {
        match state {
            PeerState::Empty(directory) => _ = seen.insert((*node, *directory)),
            PeerState::Bootstrapping(voters) => seen.extend(voters.iter().copied()),
            _ => {}
        }
    }
    seen.retain(|(node, _)| *node != me);

    // A node with two directories was wiped, perhaps after it had voted.
    let seen = Vec::from_iter(seen);
    seen.chunk_by(|left, right| left.0 == right.0)
        .filter(|directories| directories.len() == 1)
        .map(|directories| directories[0])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::Obstacle::{
        AwaitsRejoin, AwaitsRemainingNodes, JustStarted, NotVoter, Survivor, TooFewNodes,
        UnknownState,
    };
    use super::PeerState::{
        Bootstrapping, Empty, Excluded, Member, NotRunning, Unknown, Unreachable,
    };
    use super::*;

    const THIRD: NodeId = NodeId(3);
    const RULES: PeerListRules = PeerListRules {
        me: (NodeId(1), [1; 16]),
        requires_all_nodes: false,
        redial_time: Duration::from_secs(1),
        awaits_rejoin: false,
    };

    fn empty(node: u8) -> PeerState {
        Empty([node; 16])
    }

    fn voters(nodes: &[u8]) -> Vec<Voter> {
        nodes
            .iter()
            .map(|node| (NodeId((*node).into()), [*node; 16]))
            .collect()
    }

    /// A round of node 1 that takes no time. The states are those of the nodes from 2 on.
    fn round(at_ms: u64, states: &[PeerState]) -> ProbeRound {
        ProbeRound {
            peers: (2..).map(NodeId).zip(states.iter().cloned()).collect(),
            calling_members: Vec::new(),
            responded_at: Duration::from_millis(at_ms),
            ended_at: Duration::from_millis(at_ms),
        }
    }

    #[test]
    fn two_of_three_empty_nodes_form_a_cluster_only_if_the_third_cannot_hold_one() {
        // The states of the third node in rounds that are a second apart, and the decision of the last round.
        let table = [
            (vec![NotRunning], Err(AwaitsRemainingNodes)),
            (vec![NotRunning, NotRunning], Ok(voters(&[2]))),
            (vec![Unreachable, Unreachable], Ok(voters(&[2]))),
            (vec![Excluded, Excluded], Ok(voters(&[2]))),
            (vec![NotRunning, empty(3)], Ok(voters(&[2, 3]))),
            // It starts a moment later than the others.
            (vec![NotRunning, Member], Err(Survivor(THIRD))),
            (vec![NotRunning, Unknown], Err(UnknownState(THIRD))),
            // It is paused, or refuses this node's certificate.
            (vec![Unknown, Unknown, Unknown], Err(UnknownState(THIRD))),
            (
                vec![Unknown, Unreachable, Unreachable],
                Err(UnknownState(THIRD)),
            ),
            (vec![Unknown, empty(3)], Ok(voters(&[2, 3]))),
            // A process that never responded has ended. The wait begins again, because it may be restarting.
            (
                vec![NotRunning, Unknown, NotRunning],
                Err(AwaitsRemainingNodes),
            ),
            (vec![Unknown, NotRunning, NotRunning], Ok(voters(&[2]))),
            // The survivor is stopped for a recovery, is cut off, or loses its own disk.
            (vec![Member, NotRunning, NotRunning], Err(Survivor(THIRD))),
            (vec![Member, Unreachable, Unreachable], Err(Survivor(THIRD))),
            (vec![Member, NotRunning, empty(3)], Ok(voters(&[2, 3]))),
        ];

        for (states, expected) in table {
            let mut bootstrap = PeerListBootstrap::new(RULES);
            let mut decision = None;
            for (second, third) in (1..).zip(&states) {
                let round = round(second * 1000, &[empty(2), third.clone()]);
                decision = Some(bootstrap.decide(&round));
            }
            assert_eq!(decision, Some(expected), "{states:?}");
        }
    }

    #[test]
    fn the_first_round_depends_on_the_rules_and_on_a_bootstrap_that_has_begun() {
        let all = PeerListRules {
            requires_all_nodes: true,
            ..RULES
        };
        let restored = PeerListRules {
            awaits_rejoin: true,
            ..RULES
        };
        let begun = |nodes: &[u8]| Bootstrapping(voters(nodes));
        let table = [
            (RULES, 999, [empty(2), empty(3)], Err(JustStarted)),
            (RULES, 1000, [empty(2), empty(3)], Ok(voters(&[2, 3]))),
            (RULES, 1000, [NotRunning, NotRunning], Err(TooFewNodes)),
            (RULES, 1000, [Excluded, NotRunning], Err(TooFewNodes)),
            (all, 1000, [empty(2), NotRunning], Err(TooFewNodes)),
            (restored, 1000, [empty(2), empty(3)], Err(AwaitsRejoin)),
            (all, 0, [begun(&[1, 3]), NotRunning], Ok(voters(&[3]))),
            (RULES, 0, [begun(&[3]), empty(3)], Err(NotVoter)),
            (RULES, 0, [begun(&[1]), Member], Err(Survivor(THIRD))),
            (RULES, 0, [begun(&[1]), Unknown], Err(UnknownState(THIRD))),
        ];

        for (rules, at_ms, states, expected) in table {
            let decision = PeerListBootstrap::new(rules).decide(&round(at_ms, &states));
            assert_eq!(decision, expected, "{rules:?}, {at_ms} ms, {states:?}");
        }
    }

    #[test]
    fn the_timeout_of_an_unreachable_machine_counts_as_waiting_for_it() {
        let slow = ProbeRound {
            ended_at: Duration::from_millis(1500),
            ..round(500, &[empty(2), Unreachable])
        };
        let decision = PeerListBootstrap::new(RULES).decide(&slow);
        assert_eq!(decision, Ok(voters(&[2])));
    }

    #[test]
    fn a_member_that_has_dialed_this_node_prevents_a_bootstrap_also_after_it_has_stopped() {
        let caller = NodeId(4);
        let dialed = ProbeRound {
            calling_members: vec![caller],
            ..round(1000, &[empty(2), empty(3)])
        };
        let mut bootstrap = PeerListBootstrap::new(RULES);
        for round in [dialed, round(9000, &[empty(2), empty(3)])] {
            assert_eq!(bootstrap.decide(&round), Err(Survivor(caller)));
        }
    }

    #[test]
    fn one_list_makes_a_node_a_voter_unless_another_shows_that_it_was_wiped() {
        let me = (NodeId(3), [3; 16]);
        let other = (NodeId(4), [4; 16]);
        let wiped = (NodeId(3), [9; 16]);
        assert!(is_listed_as_voter(me, &[&[me], &[other]]));
        assert!(!is_listed_as_voter(me, &[&[other]]));
        assert!(!is_listed_as_voter(me, &[&[me], &[other, wiped]]));
    }

    #[test]
    fn a_node_that_reaches_only_the_first_bootstrapping_node_excludes_no_other() {
        let peers = BTreeMap::from([(NodeId(2), Bootstrapping(voters(&[1, 3, 4])))]);
        assert_eq!(list_empty_directories(NodeId(4), &peers), voters(&[1, 3]));
    }

    #[test]
    fn a_node_that_was_wiped_during_the_bootstrap_is_excluded() {
        let peers = BTreeMap::from([
            (NodeId(1), empty(1)),
            (NodeId(2), Bootstrapping(voters(&[1, 3, 4]))),
            (NodeId(3), empty(9)),
        ]);
        assert_eq!(list_empty_directories(NodeId(4), &peers), voters(&[1]));
    }
}
