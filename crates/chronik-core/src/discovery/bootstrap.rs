//! Decides whether an empty node forms a new cluster with the nodes that DNS names, whatever part of them DNS shows.
//!
//! Two rules prevent a second cluster:
//!
//! - The ids of the bootstrap voters are configured, and every one of them must be present and empty. So no answer that
//!   lacks a surviving voter forms a cluster.
//! - A node publishes its set of data directories first and reads the others afterwards, and it bootstraps only if every
//!   voter reports the same set, or a voter has seen that.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::ids::NodeId;

/// A node and the id of its data directory.
pub type Voter = (NodeId, [u8; 16]);

/// How far a node is from being in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Empty,
    /// Its voters are final.
    Bootstrapping,
    Member,
}

/// The response from one address of the DNS answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub sender: Voter,
    pub stage: Stage,
    /// The voters that it proposes or has decided on, in ascending order; empty if there are none.
    pub voters: Vec<Voter>,
}

/// What an empty node does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Bootstrap(Vec<Voter>),
    /// Publish these voters, then ask again.
    Propose(Vec<Voter>),
    /// Withdraw the proposal, then ask again.
    Wait(Wait),
}

/// Why a node proposes no cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    #[error("a cluster exists already")]
    ClusterExists,
    #[error("a node that does not respond may belong to an existing cluster")]
    Unreachable,
    #[error("two nodes have the id {0}; give one of them another `node.id`")]
    DuplicateId(NodeId),
    #[error(
        "a new cluster needs the nodes {} to {} (`cluster.first_node_id`, `cluster.expected_nodes`), and {found} of the {named} in DNS have such an id",
        .ids.start(),
        .ids.end()
    )]
    TooFew {
        found: usize,
        named: usize,
        ids: RangeInclusive<u64>,
    },
    #[error("other nodes form the cluster without this node's data directory; it joins afterwards")]
    NotVoter,
    #[error("it has just started, and the members of an existing cluster may yet dial it")]
    JustStarted,
}

/// `ids` are those of the bootstrap voters. `reports` has one entry per address, `None` without a response. All of them,
/// this node's own included, were requested after this node last changed its proposal.
pub fn decide(me: Voter, ids: RangeInclusive<u64>, reports: &[Option<Report>]) -> Decision {
    let at_stage = |stage| {
        reports
            .iter()
            .flatten()
            .find(move |report| report.stage == stage)
    };

    if at_stage(Stage::Member).is_some() {
        return Decision::Wait(Wait::ClusterExists);
    }

    // That node counts on this one, even if a third voter has lost its data directory since.
    if let Some(Report { voters, .. }) = at_stage(Stage::Bootstrapping) {
        return if voters.contains(&me) && voters.iter().map(|(node, _)| node.0).eq(ids) {
            Decision::Bootstrap(voters.clone())
        } else {
            Decision::Wait(Wait::NotVoter)
        };
    }

    let voters = match choose_voters(me, ids, reports) {
        Ok(voters) => voters,
        Err(reason) => return Decision::Wait(reason),
    };
    let agrees = |voter: &Voter| {
        let mut reports = reports.iter().flatten();
        reports.any(|report| report.sender == *voter && report.voters == voters)
    };
    if voters.iter().all(agrees) {
        Decision::Bootstrap(voters)
    } else {
        Decision::Propose(voters)
    }
}

/// As [`decide`], for a node that the members of an existing cluster may not have had the time to dial. It proposes
/// nothing, and so no bootstrap that needs it can begin.
pub fn decide_without_proposing(
    me: Voter,
    ids: RangeInclusive<u64>,
    reports: &[Option<Report>],
) -> Decision {
    match decide(me, ids, reports) {
        Decision::Propose(_) => Decision::Wait(Wait::JustStarted),
        decision => decision,
    }
}

fn choose_voters(
    me: Voter,
    ids: RangeInclusive<u64>,
    reports: &[Option<Report>],
) -> Result<Vec<Voter>, Wait> {
    if reports.contains(&None) {
        return Err(Wait::Unreachable);
    }

    let mut nodes = BTreeMap::new();
    for (node, directory) in reports.iter().flatten().map(|report| report.sender) {
        if *nodes.entry(node).or_insert(directory) != directory {
            return Err(Wait::DuplicateId(node));
        }
    }

    let named = nodes.len();
    let voters = Vec::from_iter(nodes.into_iter().filter(|(node, _)| ids.contains(&node.0)));
    let found = voters.len();
    if found < ids.clone().count() {
        return Err(Wait::TooFew { found, named, ids });
    }
    if !voters.contains(&me) {
        return Err(Wait::NotVoter);
    }

    Ok(voters)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NODES: usize = 7;

    /// Nodes 0 to 6, each of which asks one address at a time.
    struct World {
        expected: usize,
        published: Vec<Report>,
        /// The addresses still to ask in the current round, and the responses so far.
        rounds: Vec<(Vec<usize>, Vec<Option<Report>>)>,
    }

    impl World {
        fn new(expected: usize) -> World {
            let empty = |node: usize| Report {
                sender: (NodeId(node as u64), [node as u8; 16]),
                stage: Stage::Empty,
                voters: Vec::new(),
            };
            World {
                expected,
                published: (0..NODES).map(empty).collect(),
                rounds: vec![Default::default(); NODES],
            }
        }

        /// Asks one address, or ends the round and begins one with the nodes in the bit set `answer`.
        fn step(&mut self, node: usize, answer: u8) {
            let (pending, reports) = &mut self.rounds[node];
            if let Some(other) = pending.pop() {
                return reports.push(Some(self.published[other].clone()));
            }

            let own = &mut self.published[node];
            let ids = 1..=self.expected as u64;
            if own.stage == Stage::Empty {
                (own.stage, own.voters) = match decide(own.sender, ids, reports) {
                    Decision::Bootstrap(voters) => (Stage::Bootstrapping, voters),
                    Decision::Propose(voters) => (Stage::Empty, voters),
                    Decision::Wait(_) => (Stage::Empty, Vec::new()),
                };
            }

            reports.clear();
            pending.extend((0..NODES).filter(|other| answer >> other & 1 == 1));
        }

        /// The sets of voters of which a majority has bootstrapped.
        fn clusters(&self) -> Vec<&Vec<Voter>> {
            let decided = self.published.iter();
            let decided = decided.filter(|report| report.stage == Stage::Bootstrapping);
            let mut votes: BTreeMap<&Vec<Voter>, usize> = BTreeMap::new();
            decided.for_each(|report| *votes.entry(&report.voters).or_default() += 1);
            votes.retain(|voters, votes| 2 * *votes > voters.len());
            votes.into_keys().collect()
        }
    }

    #[test]
    fn a_complete_answer_forms_a_cluster_of_the_configured_ids() {
        let mut world = World::new(3);
        (0..300).for_each(|step| world.step(step % NODES, 0b111_1110));
        let voters = world.clusters()[0].iter().map(|(node, _)| node.0);
        assert_eq!(Vec::from_iter(voters), [1, 2, 3]);
    }

    #[test]
    fn a_silent_address_a_member_and_a_duplicate_id_prevent_a_bootstrap() {
        let empty = World::new(2).published;
        let decide_with = |third: Option<Report>| {
            let reports = [Some(empty[0].clone()), Some(empty[1].clone()), third];
            decide(empty[0].sender, 0..=1, &reports)
        };
        let third = |node, stage| Report {
            sender: (NodeId(node), [9; 16]),
            stage,
            voters: Vec::new(),
        };

        for (third, reason) in [
            (None, Wait::Unreachable),
            (Some(third(5, Stage::Member)), Wait::ClusterExists),
            (Some(third(1, Stage::Empty)), Wait::DuplicateId(NodeId(1))),
        ] {
            assert_eq!(decide_with(third), Decision::Wait(reason));
        }
    }

    #[test]
    fn an_answer_without_one_voter_forms_no_cluster_with_a_further_node() {
        let mut world = World::new(3);
        (0..300).for_each(|step| world.step(step % NODES, 0b111_1101));
        assert!(world.clusters().is_empty());
    }

    #[test]
    fn a_voter_that_is_wiped_during_the_bootstrap_does_not_stop_the_others() {
        let mut world = World::new(3);
        let voters = Vec::from_iter(world.published[1..=3].iter().map(|report| report.sender));
        (world.published[1].stage, world.published[1].voters) =
            (Stage::Bootstrapping, voters.clone());
        world.published[3].sender.1 = [9; 16];
        (0..300).for_each(|step| world.step(step % NODES, 0b1110));
        assert_eq!(world.clusters(), [&voters]);
        assert_eq!(world.published[3].stage, Stage::Empty);
    }

    #[test]
    fn only_the_first_node_founds_a_cluster_of_one() {
        let mut world = World::new(1);
        (0..300).for_each(|step| world.step(step % NODES, 0b1110));
        assert_eq!(world.clusters(), [&vec![world.published[1].sender]]);
    }

    /// Mostly answers that could form a cluster of three.
    fn any_answer() -> impl Strategy<Value = u8> {
        prop_oneof![Just(0b0111), Just(0b1110), Just(0b111_0000), any::<u8>()]
    }

    proptest! {
        #[test]
        fn no_answers_and_no_timing_form_two_clusters(
            expected in 2..5_usize,
            phases in prop::collection::vec(
                (any_answer(), any_answer(), prop::collection::vec(0..NODES, 0..200)),
                1..6,
            ),
        ) {
            let mut world = World::new(expected);
            for (first, second, steps) in phases {
                for node in steps {
                    world.step(node, if first >> node & 1 == 1 { first } else { second });
                }
            }
            let clusters = world.clusters();
            prop_assert!(clusters.len() <= 1, "{clusters:?}");
            prop_assert!(clusters.iter().all(|voters| voters.len() == expected));
        }
    }
}
