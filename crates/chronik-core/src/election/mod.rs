//! Election policy: when a node campaigns, steps down, and transfers leadership.
//!
//! One [`Scheduler`] per node turns [`Event`]s into [`Action`]s on the node's Raft groups, which it reads through
//! [`Host`]. Raft's own election timeouts remain as a fallback, and pass through it too. A wrong decision here costs at most a rejected vote or
//! an unnecessary election: safety comes from Raft.
//!
//! An event does a bounded amount of work, however many groups it concerns: [`Event::Timer`] continues it.

mod campaigns;
mod disks;
mod liveness;
mod priority;
mod queue;
mod quorum_contact;
mod scheduler;
mod settings;
mod slots;
mod sweep;
mod transfer_target;

#[cfg(test)]
mod tests;

use std::time::Duration;

pub use disks::{RecentWrites, is_better_disk, is_fast_disk};
pub use liveness::Liveness;
pub use priority::election_priority;
pub use quorum_contact::QuorumContact;
pub use scheduler::Scheduler;
pub use settings::Settings;

use crate::ids::{GroupUid, NodeId, ReplicaId};

use crate::raft::RaftGroup;

/// Read access to the state of the node that runs the scheduler.
pub trait Host {
    fn replica(&self, group: GroupUid) -> Option<LocalReplica<'_>>;

    /// The groups of all local replicas. Only events that concern the whole node list them.
    fn groups(&self) -> impl Iterator<Item = GroupUid>;

    /// A wiped node responds, but not for the replicas of its earlier incarnation.
    fn is_current_incarnation(&self, replica: ReplicaId) -> bool;

    /// Whether another node reported its replica of a group as damaged.
    fn is_damaged_on(&self, node: NodeId, group: GroupUid) -> bool;

    /// The groups whose local replica is incomplete; see [`LocalReplica::incomplete`].
    fn incomplete_groups(&self) -> impl Iterator<Item = GroupUid>;

    fn is_disk_full(&self) -> bool;

    /// The nodes that lead only what no other node can.
    fn nodes_in_maintenance(&self) -> impl Iterator<Item = NodeId>;
}

/// The local replica of one Raft group.
#[derive(Clone, Copy)]
pub struct LocalReplica<'a> {
    pub raft: &'a RaftGroup,
    /// The nodes assigned to the group, preferred leader first.
    pub assignment: &'a [NodeId],
    /// The assignment is the whole election order, because the topic prefers zones.
    pub is_ranked: bool,
    /// The nodes, this one included, whose replica has yet to backfill older records. They lead only if no other can.
    pub incomplete: &'a [NodeId],
}

impl LocalReplica<'_> {
    /// Whether the replica on a node lacks older records, although the local one is complete.
    fn is_more_complete_than(&self, node: NodeId) -> bool {
        self.incomplete.contains(&node) && !self.is_incomplete()
    }

    fn is_incomplete(&self) -> bool {
        let node = ReplicaId(self.raft.replica()).node();
        self.incomplete.contains(&node)
    }

    /// The assigned nodes in the order in which they should lead.
    fn priority(&self) -> Vec<NodeId> {
        if self.is_ranked {
            self.assignment.to_vec()
        } else {
            election_priority(self.raft.uid(), self.assignment)
        }
    }
}

/// An input of the scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// This node has recovered its replicas at startup.
    Started,
    /// Time has passed; see [`Scheduler::next_deadline`].
    Timer,
    /// The event loop has made no progress for this long, although work was due. Time spent on work does not count.
    Stalled(Duration),
    /// The periodic check for groups to return to their preferred leaders, and for those to hand off during maintenance
    /// or because the local replica is incomplete.
    BalanceLeaders,
    /// This node is shutting down. Repeating the event retries the transfers that did not succeed.
    ShuttingDown,
    /// This node's disk is full, or one of its threads is frozen.
    StorageUnwritable,
    /// This node's disk is late with an fsync, or cannot keep up with its producers. The event is repeated while that lasts.
    DiskBehind,
    /// This node cannot follow the metadata log although other nodes can. The event is repeated while that lasts.
    CutOff,

    /// A node responds; `boot` differs from the last one if its process has restarted.
    NodeAlive { node: NodeId, boot: u64 },
    /// The failure detector suspects a node. A stalled node still responds, but is late with an fsync, and this node
    /// has a better disk.
    NodeSuspected { node: NodeId, is_stalled: bool },
    /// Messages to a node were lost. It may still be alive.
    ConnectionLost(NodeId),
    /// A node reported whether it may lead: not if its disk is full or it is shutting down. A node that just started
    /// reports this as soon as it accepts messages.
    NodeEligibility { node: NodeId, is_eligible: bool },

    /// Something happened to the local replica of a group; ignored if there is none.
    Group(GroupUid, GroupEvent),
    /// An operator wants this node to lead a group, which suspends leader balancing for it.
    LeaderPinned(GroupUid),
    /// The local replica of a group was destroyed.
    Destroyed(GroupUid),
}

/// An input that concerns one Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupEvent {
    /// The local replica was created.
    Created,
    /// The partition was created with the local replica as its initial leader. Only for a creation that this node
    /// cannot have seen before, not even in an earlier process, which might have led already.
    CreatedAsInitialLeader,
    /// The group's assignment may have changed, and with it the preferred leader.
    Assigned,
    /// A client waits for the group to have a leader.
    Wanted,
    /// Raft's own election timeout has passed; see [`RaftGroup::is_timed_out`].
    TimedOut,
    /// The local replica is the leader, and the last member that a reassignment has to remove.
    Leaving,
    /// The local replica cannot read the entry at this index, which is its highest damaged one.
    Damaged { index: u64 },
    /// A leader is known.
    LeaderElected(NodeId),
    /// The leader was lost, or an election started.
    LeaderUnknown { is_new_term: bool },
    /// A vote or pre-vote request is about to be passed to the local replica.
    VoteRequested,
    /// The local replica received a vote request from a candidate whose log is behind its own.
    StaleCandidate,
    /// An operator wants another node to lead, if that is possible without disruption.
    LeaderRequested(NodeId),
    /// An operator requested a transfer, and the caller has validated its target.
    TransferRequested(ReplicaId),
}

/// An output of the scheduler. The caller applies the commands in order, then drains their groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Action {
    pub group: GroupUid,
    pub command: Command,
    /// What the group's next leader change should be attributed to.
    pub cause: Option<Cause>,
}

/// An operation on the local replica of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Campaign,
    AssumeInitialLeadership,
    ForgetLeader(u64),
    StepDown,
    /// The group need not be drained: the confirmation begins when it is next used.
    RequireConfirmation,
    TransferLeadership(u64),
    ExtendTransfer,
    PeerDead(u64),
    PeerUnreachable(u64),
    PeerRestarted(u64),
}

/// The cause of a leader change: what this node did or observed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// An operator requested it.
    Operator,
    /// The leader's node stopped responding.
    Suspected(NodeId),
    /// This node is shutting down and transfers its leadership.
    Stopping,
    /// The leader's replica is being removed from the group.
    Reassigned,
    /// The disk of this node is slow or full, or its replica is damaged or incomplete.
    Storage,
    /// This node cannot follow the metadata log.
    CutOff,
    /// This node is in maintenance.
    Maintenance,
    /// The preferred leader is back.
    Preferred,
    /// This node knew of no leader and campaigned.
    Leaderless,
}

impl Command {
    pub fn apply(self, raft: &mut RaftGroup) {
        match self {
            Command::Campaign => raft.campaign(),
            Command::AssumeInitialLeadership => raft.assume_initial_leadership(),
            Command::ForgetLeader(leader) => raft.forget_leader(leader),
            Command::RequireConfirmation => raft.require_confirmation(),
            Command::StepDown => raft.step_down_without_quorum(),
            // A rejected transfer is retried when the periodic event that caused it repeats.
            Command::TransferLeadership(to) => _ = raft.transfer_leadership(to),
            Command::ExtendTransfer => raft.extend_transfer(),
            Command::PeerDead(peer) => raft.on_peer_dead(peer),
            Command::PeerUnreachable(peer) => raft.report_unreachable(peer),
            Command::PeerRestarted(peer) => raft.on_peer_restart(peer),
        }
    }
}
