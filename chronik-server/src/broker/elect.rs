//! Requests leader elections and waits for their results.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_core::catalog::Partition;
use chronik_core::ids::{GroupUid, NodeId};
use tokio::time::{Instant, timeout, timeout_at};

use super::Broker;
use crate::rpc::Request;

/// A leadership transfer takes two network hops and an fsync; a lagging target catches up first.
const ASK_AGAIN: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A request that waits for an election blocks all other requests on its connection.
const LONGEST_ELECTION: Duration = Duration::from_secs(1);

impl Broker {
    /// Asks the leaders of these groups to transfer leadership to the given nodes, and waits for the transfers. Returns
    /// the groups that were not transferred in time.
    pub async fn elect(
        &self,
        mut wanted: Vec<(GroupUid, NodeId)>,
        timeout: Duration,
    ) -> Vec<GroupUid> {
        let deadline = Instant::now() + timeout;
        let mut leaders = self.leader_changes();
        let mut asked_at: Option<Instant> = None;
        loop {
            leaders.mark_unchanged();
            let view = self.view();
            wanted.retain(|(group, node)| view.leader(*group).node != Some(*node));
            if wanted.is_empty() || Instant::now() >= deadline {
                return wanted.into_iter().map(|(group, _)| group).collect();
            }
            if asked_at.is_none_or(|at| at.elapsed() >= ASK_AGAIN) {
                self.ask_leaders(&wanted).await;
                asked_at = Some(Instant::now());
            }
            let next = deadline.min(Instant::now() + ASK_AGAIN);
            // An error means a timeout or a node shutdown; the checks above handle both.
            let _ = timeout_at(next, leaders.changed()).await;
        }
    }

    /// Waits briefly until a node is suspected of failure. Returns at once in a single-node cluster.
    pub async fn await_unrest(&self, max_wait: Duration) {
        if self.view().catalog.nodes.len() > 1 {
            let mut views = self.view_changes();
            let goes = views.wait_for(|view| view.failover_deadline().is_some());
            let _ = timeout(max_wait, goes).await;
        }
    }

    /// Waits until these partitions have new leaders, if their leaders just failed or transferred leadership. Most
    /// clients request metadata right after losing a connection, and retry only after a second if the response names
    /// the old leader or none.
    pub async fn await_leaders(&self, mut partitions: Vec<&Partition>) {
        let end = Instant::now() + LONGEST_ELECTION;
        let mut leaders = self.leader_changes();
        while Instant::now() < end {
            leaders.mark_unchanged();
            let view = self.view();
            while partitions
                .pop_if(|last| !view.awaits_leader(last))
                .is_some()
            {}
            if partitions.is_empty() {
                return;
            }
            let until = view
                .failover_deadline()
                .map_or(end, |until| end.min(until.into()));
            if let Ok(Err(_)) = timeout_at(until, leaders.changed()).await {
                // The node stops.
                return;
            }
        }
    }

    async fn ask_leaders(&self, wanted: &[(GroupUid, NodeId)]) {
        let view = self.view();
        let mut by_leader: BTreeMap<NodeId, Vec<(GroupUid, NodeId)>> = BTreeMap::new();
        for (group, node) in wanted {
            if let Some(leader) = view.leader(*group).node {
                by_leader.entry(leader).or_default().push((*group, *node));
            }
        }
        if let Some(led_here) = by_leader.remove(&self.settings.node) {
            self.shard.transfer_to_nodes(led_here);
        }
        let calls = by_leader.into_iter().map(|(leader, wanted)| {
            let request = Request::TransferLeadership(wanted).encode();
            self.peers.call(leader, request, CALL_TIMEOUT)
        });
        // A leader that does not respond now is retried.
        futures_util::future::join_all(calls).await;
    }
}
