//! Connects the shard to the election policy in `chronik_core::election`: reports events and executes the actions.

use std::time::Instant;

use chronik_core::catalog::Partition;
use chronik_core::election::{Action, Cause, Command, Event, GroupEvent, Host, LocalReplica};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::damage::DamagedReplicas;
use super::inspect::NodeLiveness;
use super::leader_updates::NodeUpdate;
use super::replica::{Replica, State};
use super::shard::Shard;
use crate::peer::{Liveness, SuspectReason};

/// The parts of the shard that the scheduler reads.
struct ElectionHost<'a> {
    replicas: &'a FxHashMap<GroupUid, Replica>,
    damaged: &'a DamagedReplicas,
    is_disk_full: bool,
}

impl Host for ElectionHost<'_> {
    fn replica(&self, group: GroupUid) -> Option<LocalReplica<'_>> {
        self.replicas.get(&group).map(local_replica)
    }

    fn replicas(&self) -> impl Iterator<Item = LocalReplica<'_>> {
        self.replicas.values().map(local_replica)
    }

    fn is_current_incarnation(&self, replica: ReplicaId) -> bool {
        match self.replicas.get(&GroupUid::META).map(|meta| &meta.state) {
            Some(State::Meta(meta)) => {
                meta.catalog.incarnation(replica.node()) == replica.incarnation()
            }
            _ => true,
        }
    }

    fn is_damaged_on(&self, node: NodeId, group: GroupUid) -> bool {
        self.damaged.is_damaged_on(node, group)
    }

    fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }
}

fn local_replica(replica: &Replica) -> LocalReplica<'_> {
    LocalReplica {
        raft: replica.group(),
        assignment: &replica.preference,
    }
}

impl Shard {
    /// Passes an event to the scheduler and executes its actions. Returns the number of groups that stepped down.
    pub(super) fn step_elections(&mut self, event: Event) -> usize {
        let host = ElectionHost {
            replicas: &self.replicas,
            damaged: &self.damaged,
            is_disk_full: self.disk_full,
        };
        let mut stepped_down = 0;
        for Action {
            group,
            command,
            cause,
        } in self.elections.step(Instant::now(), event, &host)
        {
            let replica = self
                .replicas
                .get_mut(&group)
                .expect("actions are for local replicas");
            command.apply(replica.group_mut());
            match cause {
                Some(Cause::Leaderless) => self.history.because_at_least(group, Cause::Leaderless),
                Some(cause) => self.history.because(group, cause),
                None => {}
            }
            self.touch(group);
            stepped_down += usize::from(command == Command::StepDown);
        }
        stepped_down
    }

    pub(super) fn step_group_election(&mut self, group: GroupUid, event: GroupEvent) {
        self.step_elections(Event::Group(group, event));
    }

    pub(super) fn on_liveness(&mut self, change: Liveness) {
        let (event, changes_view) = match change {
            Liveness::Alive { node, boot } => {
                info!(%node, "node is alive");
                (Event::NodeAlive { node, boot }, true)
            }
            Liveness::Suspect { node, why } => {
                warn!(%node, reason = ?why, "node is suspected to have failed; electing new leaders for its partitions");
                let is_stalled = why == SuspectReason::Stalled;
                (Event::NodeSuspected { node, is_stalled }, true)
            }
            Liveness::Unreachable(node) => (
                Event::ConnectionLost(node),
                self.elections.liveness().is_alive(node),
            ),
        };
        let raft_groups = self.step_elections(event);
        if raft_groups > 0 {
            warn!(
                raft_groups,
                "no quorum: too few nodes are reachable; stepping down as leader"
            );
        }
        if changes_view {
            self.publish_view();
        }
    }

    /// Returns the liveness of every node that this node has ever seen.
    pub(super) fn node_liveness(&self, now: Instant) -> Vec<NodeLiveness> {
        let nodes = self.elections.liveness().nodes();
        nodes
            .map(|(node, is_alive, since)| NodeLiveness {
                node,
                is_alive,
                since: now - since,
            })
            .collect()
    }

    pub(super) fn step_down_if_stalled(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.maintenance.due);
        if late.is_zero() || self.is_single() {
            return;
        }
        let raft_groups = self.step_elections(Event::TickDelayed(late));
        if raft_groups > 0 {
            let late_ms = late.as_millis() as u64;
            warn!(
                late_ms,
                raft_groups, "event loop stalled; stepping down as leader"
            );
        }
    }

    /// Only for a creation that this node cannot have seen before; see [`GroupEvent::CreatedAsInitialLeader`].
    pub(super) fn assume_initial_leadership(&mut self, created: &[Partition]) {
        let me = self.belong.as_ref().map(|belong| belong.replica);
        for partition in created {
            if partition.initial_voters.first().copied() == me {
                self.step_group_election(partition.group, GroupEvent::CreatedAsInitialLeader);
            }
        }
    }

    pub(super) fn transfer_damaged_groups(&mut self) {
        for group in self.damaged.local_groups() {
            if let Some(index) = self.damaged.last_damaged_index(group) {
                self.step_group_election(group, GroupEvent::Damaged { index });
            }
        }
    }

    /// Transfers leadership to other nodes because this node is shutting down.
    pub(super) fn start_handoff(&mut self, reply: oneshot::Sender<()>) {
        let led = self
            .replicas
            .values()
            .filter(|replica| replica.group().is_leader());
        info!(
            raft_groups = led.count(),
            "shutting down; transferring leadership to other nodes"
        );
        self.handoff_reply = Some(reply);
        self.step_elections(Event::ShuttingDown);
        // Otherwise the new leaders would soon transfer the groups back to this node as their preferred leader.
        self.announce_eligibility();
        self.complete_handoff_if_done();
    }

    pub(super) fn retry_handoff(&mut self) {
        if self.elections.is_shutting_down() {
            self.step_elections(Event::ShuttingDown);
            self.complete_handoff_if_done();
        }
    }

    pub(super) fn complete_handoff_if_done(&mut self) {
        let host = ElectionHost {
            replicas: &self.replicas,
            damaged: &self.damaged,
            is_disk_full: self.disk_full,
        };
        let is_done = |_: &mut _| !self.elections.has_transferable_leadership(&host);
        if let Some(reply) = self.handoff_reply.take_if(is_done) {
            let _ = reply.send(());
        }
    }

    /// Announces to the other nodes whether they may transfer leadership to this node.
    pub(super) fn announce_eligibility(&self) {
        let is_ineligible = self.disk_full || self.elections.is_shutting_down();
        // If the sending task is busy, the next round repeats the update.
        let _ = self
            .news
            .try_send(NodeUpdate::LeaderIneligible(is_ineligible));
        let _ = self
            .news
            .try_send(NodeUpdate::Damaged(self.damaged.local_groups()));
    }
}
