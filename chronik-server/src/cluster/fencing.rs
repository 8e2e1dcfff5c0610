//! Asks the other nodes whether this process may go on acting as its node. [`chronik_core::membership::fencing`] decides
//! from their answers.

use std::time::Duration;

use chronik_core::catalog::Ending;
use chronik_core::ids::NodeId;
use chronik_core::membership::fencing::{
    self, Decision, Fenced, LostEntries, MemberStatus, Obstacle, RollbackVerdict,
};
use futures_util::future::join_all;
use tokio::sync::watch;
use tracing::warn;

use crate::broker::Broker;
use crate::peer::{ClusterIdentity, Peers};
use crate::rpc::{Reply, Request};
use crate::shard::Health;

pub(crate) struct FenceMonitor {
    incarnation: u64,
    identity: watch::Receiver<ClusterIdentity>,
    broker: Broker,
    peers: Peers,
    health: watch::Receiver<Health>,
    /// Why the node is not ready.
    waiting_for: watch::Sender<Option<String>>,
}

/// Covers the two calls that the other node makes before it responds.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A fenced node gets no messages, so it has to poll.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl FenceMonitor {
    pub(crate) fn new(
        identity: watch::Receiver<ClusterIdentity>,
        broker: Broker,
        peers: Peers,
        health: watch::Receiver<Health>,
        waiting_for: watch::Sender<Option<String>>,
    ) -> Self {
        let incarnation = identity.borrow().incarnation;
        Self {
            incarnation,
            identity,
            broker,
            peers,
            health,
            waiting_for,
        }
    }

    /// Returns once the node is fenced.
    pub(crate) async fn run(self) -> Fenced {
        let barred = await_barred(self.broker.clone(), self.peers.clone(), self.incarnation);
        tokio::select! {
            fenced = self.watch_symptoms() => fenced,
            () = barred => Fenced::Barred,
        }
    }

    /// Asks other nodes while something is wrong.
    async fn watch_symptoms(mut self) -> Fenced {
        let mut views = self.broker.view_changes();
        loop {
            views.mark_unchanged();
            let health = self.health.borrow_and_update().clone();
            if !health.has_metadata_leader && self.has_bootstrapped_beside_cluster().await {
                warn!(
                    "this node began to form a new cluster, but its peers already belong to one; it gives up the \
                     bootstrap and restarts to join them. If the node had data before, check that its volume is mounted"
                );
                return Fenced::RolledBack;
            }

            let status = self.status(&health).await;
            let lost = health.lost_entries;
            let mut verdict = None;
            if status.needs_verdict(lost) {
                verdict = self.request_rollback_verdict(lost).await;
            }

            match fencing::decide(status, lost, verdict) {
                Decision::Continue => _ = self.waiting_for.send_replace(None),
                Decision::Undecided => {}
                Decision::Wait(obstacle) => self.report(&obstacle),
                Decision::Stop(fenced) => {
                    if fenced == Fenced::RolledBack {
                        warn!(
                            "the metadata leader confirms that the data directory is an older copy, or a newer one than those of the majority; restarting to rejoin as a new incarnation"
                        );
                    }
                    return fenced;
                }
            }

            if status == MemberStatus::Replaced || lost.is_some() || !health.has_metadata_leader {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }

            tokio::select! {
                Ok(()) = views.changed() => {}
                Ok(()) = self.health.changed() => {}
                // The shard has stopped.
                else => return std::future::pending().await,
            }
        }
    }

    /// Whether this node's bootstrap has not completed, and a peer belongs to a cluster from another one. The transport
    /// keeps the two apart, so the node can only join that cluster as a new incarnation.
    async fn has_bootstrapped_beside_cluster(&self) -> bool {
        if self.knows_cluster() {
            return false;
        }

        let members = self.peers.members();
        let hellos = members
            .into_iter()
            .map(|node| self.peers.hello(node, POLL_INTERVAL));
        let identities = join_all(hellos).await;

        let directories = self.identity.borrow().bootstrap_directories.clone();
        let has_other_cluster = identities
            .iter()
            .flatten()
            .any(|peer| peer.is_from_other_bootstrap(&directories));

        // The bootstrap may have completed while the peers were asked.
        has_other_cluster && !self.knows_cluster()
    }

    fn knows_cluster(&self) -> bool {
        let is_recorded = self.identity.borrow().cluster.is_some();
        is_recorded || !self.broker.view().catalog.cluster_id.is_empty()
    }

    async fn status(&self, health: &Health) -> MemberStatus {
        let settings = self.broker.settings();
        let view = self.broker.view();
        match view.catalog.ending(settings.node, self.incarnation) {
            Some(Ending::Removed) => MemberStatus::Removed,
            None if health.has_metadata_leader => MemberStatus::Current,
            _ => query_member_status(&self.peers, self.incarnation, settings.boot)
                .await
                .unwrap_or(MemberStatus::Undecided),
        }
    }

    async fn request_rollback_verdict(&self, lost: Option<LostEntries>) -> Option<RollbackVerdict> {
        let node = self.broker.settings().node;
        let incarnation = self.incarnation;
        let local = self
            .broker
            .incarnations()
            .confirm_rollback(node, incarnation, lost)
            .await;
        if local.is_some() {
            return local;
        }

        let request = Request::ConfirmRollback { incarnation, lost };
        let replies = broadcast(&self.peers, &request).await;
        replies.into_iter().find_map(|reply| match reply {
            Reply::Rollback(verdict) => Some(verdict),
            _ => None,
        })
    }

    /// Says why the node waits.
    fn report(&self, obstacle: &Obstacle) {
        let reason = match obstacle {
            Obstacle::Diverged(needed_by) => {
                let cause = match needed_by {
                    Some(group) => format!("{group} has no in-sync majority without it"),
                    None => "the metadata leader has not confirmed that yet".to_owned(),
                };
                format!(
                    "the data directory has committed entries that the other nodes have lost, as after putting back volume \
                     snapshots of different moments; the node has to rejoin with an empty one, but {cause}; \
                     see docs/runbooks/cluster-down.md"
                )
            }
            Obstacle::NeedsOtherDirectory(group) => format!(
                "{group} needs another data directory of this node, and cannot continue with this one; restart the node \
                 with the directory that it had last, even if that one began empty. To use this directory, first move \
                 that partition to other nodes with `chronikctl partition reassign`, or delete its topic"
            ),
            Obstacle::Superseded => {
                "the cluster has used another data directory of this node since this one, and no metadata leader \
                 decides between them; if that lasts, restart the node with the directory that it had last, even \
                 if that one began empty"
                    .to_owned()
            }
        };

        let before = self.waiting_for.send_replace(Some(reason.clone()));
        if before.as_ref() != Some(&reason) {
            warn!("{reason}");
        }
    }
}

/// Returns once a peer reports that a recovery has barred this incarnation. There may be no symptom: lost nodes that
/// return together are a majority of the cluster as they know it, and elect leaders among themselves.
///
/// A recovery restarts the survivors, and a peer's start changes the view, so it asks only after such a change.
async fn await_barred(broker: Broker, peers: Peers, incarnation: u64) {
    let boot = broker.settings().boot;
    let request = Request::MemberStatus { incarnation, boot };
    let mut views = broker.view_changes();
    loop {
        let view = views.borrow_and_update().clone();
        let mut nodes = peers.members();
        nodes.retain(|node| !view.unreachable.contains_key(node));
        let send = |node: NodeId| request.send(&peers, node, CALL_TIMEOUT);
        let mut have_all_replied = true;
        for reply in join_all(nodes.into_iter().map(send)).await {
            match reply {
                Some(Reply::MemberStatus(MemberStatus::Barred)) => return,
                Some(Reply::MemberStatus(_)) => {}
                _ => have_all_replied = false,
            }
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        if have_all_replied && views.changed().await.is_err() {
            // The shard has stopped.
            return std::future::pending().await;
        }
    }
}

/// Asks every reachable peer whether the process `boot` may act as this node. Returns the most restrictive
/// response, if there is any.
pub(crate) async fn query_member_status(
    peers: &Peers,
    incarnation: u64,
    boot: u64,
) -> Option<MemberStatus> {
    let request = Request::MemberStatus { incarnation, boot };
    let replies = broadcast(peers, &request).await;
    let statuses = replies.into_iter().filter_map(|reply| match reply {
        Reply::MemberStatus(status) => Some(status),
        _ => None,
    });
    statuses.max()
}

pub(super) async fn broadcast(peers: &Peers, request: &Request) -> Vec<Reply> {
    let replies = join_all(
        peers
            .members()
            .into_iter()
            .map(|node| request.send(peers, node, CALL_TIMEOUT)),
    )
    .await;
    replies.into_iter().flatten().collect()
}
