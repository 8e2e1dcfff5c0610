//! The decisions: a node campaigns immediately if a group has no leader and the node has priority, later if other nodes
//! do; it transfers leadership to preferred leaders, and away from itself when it cannot keep it.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_fault::Fault;

use super::queue::CampaignQueue;
use super::transfer_target::TransferTargets;
use super::{
    Action, Cause, Command, Event, GroupEvent, Host, Liveness, LocalReplica, Settings, Time,
};
use crate::ids::{GroupUid, NodeId, ReplicaId};
use crate::plan::election_priority::{election_priority, position_in};

/// The election policy of one node, for all its Raft groups.
pub struct Scheduler<T> {
    settings: Settings,
    liveness: Liveness<T>,
    queue: CampaignQueue<T>,
    /// This node's campaigns in groups that have had no leader since.
    campaigns: BTreeMap<GroupUid, Campaign<T>>,
    /// When this node started transferring each group's leadership to another node.
    transfers: BTreeMap<GroupUid, T>,
    /// Groups whose leader an operator chose, and until when leadership is not returned to the preferred leader.
    pinned: BTreeMap<GroupUid, T>,
    is_shutting_down: bool,
    /// The output of the current step.
    actions: Vec<Action>,
}

/// When this node last campaigned, and how many of its candidacies had timed out by then.
#[derive(Clone, Copy)]
struct Campaign<T> {
    at: T,
    timeouts: u32,
}

impl<T: Time> Scheduler<T> {
    pub fn new(settings: Settings) -> Self {
        Scheduler {
            settings,
            liveness: Liveness::new(),
            queue: CampaignQueue::new(),
            campaigns: BTreeMap::new(),
            transfers: BTreeMap::new(),
            pinned: BTreeMap::new(),
            is_shutting_down: false,
            actions: Vec::new(),
        }
    }

    pub fn liveness(&self) -> &Liveness<T> {
        &self.liveness
    }

    /// When the next [`Event::Timer`] is needed.
    pub fn next_deadline(&self) -> Option<T> {
        self.queue.next_deadline()
    }

    pub fn is_shutting_down(&self) -> bool {
        self.is_shutting_down
    }

    /// Whether this node leads a group that another node could lead.
    pub fn has_transferable_leadership(&self, host: &impl Host) -> bool {
        led_groups(host).any(|replica| self.targets(host).best_available(replica).is_some())
    }

    /// Handles one event and returns the resulting actions.
    #[must_use]
    pub fn step(&mut self, now: T, event: Event, host: &impl Host) -> Vec<Action> {
        match event {
            Event::Started => self.schedule_after_startup(now, host),
            Event::Timer => self.run_due_campaigns(now, host),
            Event::TickDelayed(delay) => self.step_down_if_stalled(delay, host),
            Event::BalanceLeaders => self.balance_leaders(now, host),
            Event::ShuttingDown => {
                self.is_shutting_down = true;
                self.transfer_all(now, Cause::Stopping, host);
            }
            Event::StorageUnwritable => self.transfer_all(now, Cause::Storage, host),
            Event::NodeAlive { node, boot } => self.on_node_alive(now, node, boot, host),
            Event::NodeSuspected { node, is_stalled } => {
                self.liveness.mark_suspected(node, is_stalled, now);
                let until = now + self.settings.failover_wait;
                self.liveness.expect_failover(node, until);
                // Also for a node that was already suspected: it may again lead the groups that it led before its log
                // stalled.
                self.fail_over(now, node, host);
            }
            Event::ConnectionLost(node) => {
                self.notify_leaders(node, Command::PeerUnreachable, host);
                // The node's clients lost their connections at the same time and immediately ask for the leader.
                if self.liveness.is_alive(node) {
                    let until = now + self.settings.reconnect_wait;
                    self.liveness.expect_failover(node, until);
                }
            }
            Event::NodeEligibility { node, is_eligible } => {
                self.liveness.set_eligible(node, is_eligible);
                self.notify_leaders(node, Command::PeerRestarted, host);
            }
            Event::LeaderPinned(group) => {
                self.pinned.insert(group, now + self.settings.pin_duration);
            }
            Event::Group(group, event) => {
                if let Some(replica) = host.replica(group) {
                    self.on_group_event(now, event, replica, host);
                }
            }
        }
        std::mem::take(&mut self.actions)
    }

    fn on_group_event(
        &mut self,
        now: T,
        event: GroupEvent,
        replica: LocalReplica<'_>,
        host: &impl Host,
    ) {
        let group = replica.raft.uid();
        match event {
            GroupEvent::Created => self.schedule_by_rank(replica, now),
            GroupEvent::CreatedAsInitialLeader => {
                if !self.is_shutting_down && self.rank(replica) == Some(0) {
                    self.emit(replica, Command::AssumeInitialLeadership, None);
                }
            }
            GroupEvent::Leaving => {
                let to = self.targets(host).best_available(replica);
                self.transfer(now, replica, to, Cause::Reassigned);
            }
            GroupEvent::Damaged { index } => {
                if replica.raft.is_serving() {
                    let to = self.targets(host).ready_with_entry(replica, index);
                    self.transfer(now, replica, to, Cause::Storage);
                }
            }
            GroupEvent::LeaderElected(leader) => self.on_leader_elected(group, leader),
            GroupEvent::LeaderUnknown { is_new_term } => {
                self.on_leader_unknown(now, replica, is_new_term)
            }
            GroupEvent::VoteRequested => {
                // A leader whose log is stalled still sends heartbeats: they must not keep followers from voting for
                // another candidate.
                let leader = replica.raft.leadership().leader;
                if self.liveness.is_suspected(ReplicaId(leader).node()) {
                    self.emit(replica, Command::ForgetLeader(leader), None);
                }
            }
            GroupEvent::StaleCandidate => {
                // The highest-priority node cannot win, so the second need not wait any longer.
                if let Some(rank) = self.rank(replica) {
                    let delay = self.settings.rank_delay * rank.saturating_sub(1);
                    self.queue.schedule(group, now + delay);
                }
            }
            GroupEvent::LeaderRequested(node) => {
                let to = self.targets(host).ready_on(replica, node);
                self.transfer(now, replica, to, Cause::Operator);
            }
            GroupEvent::TransferRequested(to) => {
                self.transfer(now, replica, Some(to.0), Cause::Operator);
            }
        }
    }

    fn schedule_after_startup(&mut self, now: T, host: &impl Host) {
        for replica in host.replicas() {
            let delay = match replica.raft.is_sole_member() {
                true => Duration::ZERO,
                // All nodes may start at once, and simultaneous campaigns would split the vote.
                false => {
                    let rank = self.rank_among(replica, |_| true);
                    self.settings.startup_delay + self.settings.rank_delay * rank
                }
            };
            self.queue.schedule(replica.raft.uid(), now + delay);
        }
    }

    fn on_node_alive(&mut self, now: T, node: NodeId, boot: u64, host: &impl Host) {
        if self.liveness.mark_alive(node, boot, now) {
            // It restarted before it was suspected, and leads none of the groups that its previous process led.
            self.fail_over(now, node, host);
        }
        for replica in host.replicas() {
            if replica.raft.leadership().leader == 0 {
                // A group that never had an entry has no leader to wait for.
                let earliest = match replica.raft.last_index() {
                    1 => now,
                    _ => now + self.settings.startup_delay,
                };
                self.schedule_by_rank(replica, earliest);
            }
        }
    }

    fn on_leader_elected(&mut self, group: GroupUid, leader: NodeId) {
        self.campaigns.remove(&group);
        self.transfers.remove(&group);
        // Otherwise a campaign of this node could disrupt a leadership transfer happening at that time.
        self.queue.cancel(group);
        if leader != self.settings.node {
            self.pinned.remove(&group);
        }
    }

    /// Schedules a campaign in case no leader is elected.
    fn on_leader_unknown(&mut self, now: T, replica: LocalReplica<'_>, is_new_term: bool) {
        let group = replica.raft.uid();
        if is_new_term && replica.raft.voted_for_other() {
            // Campaigning before that candidate could win would start yet another term.
            self.queue.cancel(group);
        }
        let transfer_timeout = self.settings.transfer_timeout;
        let timeout = match self.transfers.get(&group) {
            Some(started) if now < *started + transfer_timeout => transfer_timeout,
            _ => self.settings.other_election_timeout,
        };
        self.schedule_by_rank(replica, now + timeout);
    }

    /// Fails over the groups that a node leads: the highest-priority survivor campaigns.
    fn fail_over(&mut self, now: T, node: NodeId, host: &impl Host) {
        for replica in host.replicas() {
            let leader = replica.raft.leadership().leader;
            if leader != 0 && ReplicaId(leader).node() == node {
                let cause = Some(Cause::Suspected(node));
                self.emit(replica, Command::ForgetLeader(leader), cause);
                if !self.settings.planted.is(Fault::FailoverNotScheduled) {
                    self.schedule_by_rank(replica, now);
                }
            }
        }
        self.notify_leaders(node, Command::PeerDead, host);
        self.step_down_without_quorum(host);
    }

    /// Steps down in groups with too few live nodes to commit anything. Otherwise clients would wait until Raft's own
    /// quorum check expires, and another node may already be leader.
    fn step_down_without_quorum(&mut self, host: &impl Host) {
        for replica in led_groups(host) {
            let has_quorum = replica.raft.members().is_majority(|voter| {
                let node = ReplicaId(voter).node();
                // A node that is only stalled on its disk recovers by itself, and no other node could lead without it.
                self.is_available(node) || self.liveness.is_stalled(node)
            });
            if !has_quorum {
                self.emit(replica, Command::StepDown, None);
            }
        }
    }

    /// Steps down after a long stall of this process: it may have been deposed, and would serve stale data first.
    fn step_down_if_stalled(&mut self, delay: Duration, host: &impl Host) {
        if delay >= self.settings.max_stall && !self.settings.planted.is(Fault::ReadNotConfirmed) {
            led_groups(host).for_each(|replica| self.emit(replica, Command::StepDown, None));
        }
    }

    /// Emits a command for each local leader that has a peer on the given node.
    fn notify_leaders(&mut self, node: NodeId, command: fn(u64) -> Command, host: &impl Host) {
        for replica in led_groups(host) {
            let members = replica.raft.members();
            let mut peers = members.voters.into_iter().chain(members.learners);
            if let Some(peer) = peers.find(|peer| ReplicaId(*peer).node() == node) {
                self.emit(replica, command(peer), None);
            }
        }
    }

    fn run_due_campaigns(&mut self, now: T, host: &impl Host) {
        for _ in 0..self.settings.max_campaigns {
            let Some(group) = self.queue.pop_due(now) else {
                break;
            };
            if let Some(replica) = host.replica(group) {
                self.campaign(now, replica);
            }
        }
    }

    fn campaign(&mut self, now: T, replica: LocalReplica<'_>) {
        let (group, raft) = (replica.raft.uid(), replica.raft);
        if raft.leadership().leader != 0 || self.is_shutting_down || self.rank(replica).is_none() {
            return;
        }
        let previous = self.campaigns.get(&group).copied();
        let awaits_votes = |previous: Campaign<T>| {
            let doublings = previous
                .timeouts
                .min(self.settings.max_vote_timeout_doublings);
            now < previous.at + self.settings.vote_timeout * 2_u32.pow(doublings)
        };
        if !(raft.is_candidate() && previous.is_some_and(awaits_votes)) {
            self.emit(replica, Command::Campaign, Some(Cause::Leaderless));
            // A failed pre-vote does not count: it makes the other nodes write nothing to disk.
            let timed_out = u32::from(raft.is_candidate());
            let timeouts = previous.map_or(0, |previous| previous.timeouts + timed_out);
            self.campaigns.insert(group, Campaign { at: now, timeouts });
        }
        if !self.settings.planted.is(Fault::CampaignNotRetried) {
            self.schedule_by_rank(replica, now + self.settings.retry_delay);
        }
    }

    /// Schedules a campaign at `earliest` if this node has the highest priority, and later otherwise.
    fn schedule_by_rank(&mut self, replica: LocalReplica<'_>, earliest: T) {
        if let Some(rank) = self.rank(replica) {
            let at = earliest + self.settings.rank_delay * rank;
            self.queue.schedule(replica.raft.uid(), at);
        }
    }

    /// Returns the number of a group's live voters with higher priority than this node; `None` if this node is not a
    /// voter or the live voters are not a quorum.
    fn rank(&self, replica: LocalReplica<'_>) -> Option<u32> {
        let members = replica.raft.members();
        let can_win = members.is_majority(|voter| self.is_available(ReplicaId(voter).node()))
            && members.voters.contains(&replica.raft.replica());
        can_win.then(|| self.rank_among(replica, |node| self.is_available(node)))
    }

    /// Returns the number of a group's voters that satisfy `counts` and have higher priority than this node.
    fn rank_among(&self, replica: LocalReplica<'_>, counts: impl Fn(NodeId) -> bool) -> u32 {
        let order = election_priority(replica.raft.uid(), replica.assignment);
        let position = |node: NodeId| (position_in(&order, node), node);
        let own = position(self.settings.node);
        let voters = replica.raft.members().voters.into_iter();
        let nodes = voters.map(|voter| ReplicaId(voter).node());
        let ahead = nodes.filter(|node| counts(*node) && position(*node) < own);
        u32::try_from(ahead.count()).unwrap_or(u32::MAX)
    }

    fn is_available(&self, node: NodeId) -> bool {
        node == self.settings.node || self.liveness.is_alive(node)
    }

    /// Transfers leadership back to preferred leaders, a few groups at a time.
    fn balance_leaders(&mut self, now: T, host: &impl Host) {
        if self.is_shutting_down {
            return;
        }
        self.pinned.retain(|_, until| now < *until);
        for replica in host.replicas() {
            if self.actions.len() == self.settings.max_transfers {
                break;
            }
            if let Some(&preferred) = replica.assignment.first()
                && preferred != self.settings.node
                && let Some(since) = self.liveness.alive_since(preferred)
                && now >= since + self.settings.stable_after
                && !self.pinned.contains_key(&replica.raft.uid())
                && replica.raft.is_serving()
            {
                let to = self.targets(host).ready_on(replica, preferred);
                self.transfer(now, replica, to, Cause::Preferred);
            }
        }
    }

    /// Transfers leadership of every group that another node could lead.
    fn transfer_all(&mut self, now: T, cause: Cause, host: &impl Host) {
        for replica in led_groups(host) {
            let to = self.targets(host).best_available(replica);
            self.transfer(now, replica, to, cause);
        }
    }

    fn transfer(&mut self, now: T, replica: LocalReplica<'_>, to: Option<u64>, cause: Cause) {
        let Some(to) = to else {
            return;
        };
        if replica.raft.check_transfer(to).is_ok() {
            self.transfers.insert(replica.raft.uid(), now);
        }
        self.emit(replica, Command::TransferLeadership(to), Some(cause));
    }

    fn targets<'a, H>(&'a self, host: &'a H) -> TransferTargets<'a, T, H> {
        TransferTargets {
            host,
            liveness: &self.liveness,
            max_lag: self.settings.max_transfer_lag,
        }
    }

    fn emit(&mut self, replica: LocalReplica<'_>, command: Command, cause: Option<Cause>) {
        self.actions.push(Action {
            group: replica.raft.uid(),
            command,
            cause,
        });
    }
}

fn led_groups(host: &impl Host) -> impl Iterator<Item = LocalReplica<'_>> {
    host.replicas().filter(|replica| replica.raft.is_leader())
}
