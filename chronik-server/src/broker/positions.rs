//! Asks the leaders of all Raft groups which replicas they have observed to be caught up, and the replicas whether they
//! have their older records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::availability::{self, Position};
use chronik_admin::v1::{
    NodeReport, NodeReportRequest, PeerRequest, PeerResponse, peer_request, peer_response,
};
use chronik_core::ids::{GroupUid, NodeId};
use futures_util::future::join_all;
use prost::Message;

use super::View;
use crate::peer::Peers;
use crate::rpc::{Reply, Request};
use crate::shard::event::GroupView;

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// What each partition adds to that timeout, because a report lists all replicas of its node.
const REPORT_TIME_PER_PARTITION: Duration = Duration::from_micros(25);

#[derive(Default)]
pub(super) struct ObservedPositions {
    /// The observations of each Raft group's newest leader. A group whose leader has not responded has none.
    of_leaders: BTreeMap<GroupUid, Observation>,
    /// The replicas whose node has responded, and has not reported them as incomplete.
    complete: BTreeSet<(GroupUid, NodeId)>,
}

struct Observation {
    term: u64,
    caught_up: Vec<NodeId>,
    /// The voters, and the outgoing ones of a joint state.
    voter_sets: [Vec<NodeId>; 2],
}

impl ObservedPositions {
    /// Combines this node's replicas with the reports of `others`.
    pub(super) async fn collect(
        own_node: NodeId,
        local: &[GroupView],
        peers: &Peers,
        others: &[NodeId],
        view: &View,
    ) -> ObservedPositions {
        let mut positions = ObservedPositions::default();
        for replica in local {
            positions.add_local(own_node, replica);
        }

        let partitions = view.catalog.partition_count() as u32;
        let timeout = REPORT_TIMEOUT + REPORT_TIME_PER_PARTITION * partitions;
        let calls = others
            .iter()
            .map(|node| request_report(peers, *node, timeout));
        for report in join_all(calls).await.into_iter().flatten() {
            positions.add_report(report);
        }
        positions
    }

    pub(super) fn is_caught_up(&self, group: GroupUid, node: NodeId) -> bool {
        let observation = self.of_leaders.get(&group);
        observation.is_some_and(|observation| observation.caught_up.contains(&node))
            && self.complete.contains(&(group, node))
    }

    pub(super) fn voter_sets(&self, group: GroupUid) -> Option<[Vec<NodeId>; 2]> {
        Some(self.of_leaders.get(&group)?.voter_sets.clone())
    }

    fn add_local(&mut self, own_node: NodeId, replica: &GroupView) {
        if !replica.backfill.is_incomplete {
            self.complete.insert((replica.group, own_node));
        }
        let Some(term_start) = replica.term_start else {
            return;
        };

        let caught_up = replica.progress.iter().filter(|peer| {
            let position = Position {
                matched: peer.matched,
                term_start,
                lag: peer.lag,
                is_in_isr: peer.is_in_sync,
            };
            position.is_caught_up()
        });
        let observation = Observation {
            term: replica.term,
            caught_up: caught_up.map(|peer| peer.replica.node()).collect(),
            voter_sets: [&replica.voters, &replica.outgoing]
                .map(|voters| voters.iter().map(|voter| voter.node()).collect()),
        };
        self.add(replica.group, observation);
    }

    fn add_report(&mut self, report: NodeReport) {
        for replica in report.replicas {
            if let Some(view) = &replica.view
                && !view.incomplete
            {
                self.complete
                    .insert((GroupUid(replica.group_id), NodeId(view.node_id)));
            }

            // Only a leader reports progress.
            let Some(leader) = replica.view.filter(|view| !view.progress.is_empty()) else {
                continue;
            };

            let members = leader.progress.iter().map(|peer| peer.node_id);
            let caught_up = members.filter(|node| availability::is_caught_up(&leader, *node));
            let observation = Observation {
                term: leader.term(),
                caught_up: caught_up.map(NodeId).collect(),
                voter_sets: [&leader.voters, &leader.outgoing]
                    .map(|voters| voters.iter().copied().map(NodeId).collect()),
            };
            self.add(GroupUid(replica.group_id), observation);
        }
    }

    fn add(&mut self, group: GroupUid, observation: Observation) {
        let known = self.of_leaders.get(&group);
        if known.is_none_or(|known| known.term < observation.term) {
            self.of_leaders.insert(group, observation);
        }
    }
}

async fn request_report(peers: &Peers, node: NodeId, timeout: Duration) -> Option<NodeReport> {
    let request = PeerRequest {
        request: Some(peer_request::Request::Report(NodeReportRequest {})),
    };
    let request = Request::Admin(request.encode_to_vec().into());
    let Reply::Admin(response) = request.send(peers, node, timeout).await? else {
        return None;
    };

    match PeerResponse::decode(response).ok()?.response? {
        peer_response::Response::Report(report) => Some(report),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::{NodeReplica, Progress, RaftView};

    use super::*;

    const GROUP: GroupUid = GroupUid(1024);

    /// The report of a leader whose term begins at index 100, and which has node 2 in its ISR.
    fn report(term: u64, matched: u64) -> NodeReport {
        let follower = Progress {
            node_id: 2,
            matched,
            in_sync: true,
            ..Progress::default()
        };
        let leader = RaftView {
            term: Some(term),
            term_start: Some(100),
            progress: vec![follower],
            ..RaftView::default()
        };
        report_of(leader)
    }

    /// What node 2 reports of its own replica.
    fn follower_report(incomplete: bool) -> NodeReport {
        report_of(RaftView {
            node_id: 2,
            incomplete,
            ..RaftView::default()
        })
    }

    fn report_of(view: RaftView) -> NodeReport {
        let replica = NodeReplica {
            group_id: GROUP.0,
            view: Some(view),
            ..NodeReplica::default()
        };
        NodeReport {
            replicas: vec![replica],
            ..NodeReport::default()
        }
    }

    #[test]
    fn only_what_the_newest_leader_has_observed_counts() {
        let mut positions = ObservedPositions::default();
        positions.add_report(follower_report(false));
        assert!(!positions.is_caught_up(GROUP, NodeId(2)));
        positions.add_report(report(1, 100));
        assert!(positions.is_caught_up(GROUP, NodeId(2)));

        positions.add_report(report(2, 0));
        positions.add_report(report(1, 100));
        assert!(!positions.is_caught_up(GROUP, NodeId(2)));
    }

    #[test]
    fn a_replica_counts_only_if_it_is_known_to_have_its_older_records() {
        let mut positions = ObservedPositions::default();
        positions.add_report(report(1, 100));
        assert!(!positions.is_caught_up(GROUP, NodeId(2)));
        positions.add_report(follower_report(true));
        assert!(!positions.is_caught_up(GROUP, NodeId(2)));
    }
}
