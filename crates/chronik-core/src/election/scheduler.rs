//! The decisions: a node campaigns immediately if a group has no leader and the node has priority, later if other nodes
//! do; it transfers leadership to preferred leaders, and away from itself when it cannot keep it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_fault::injected;

use super::campaigns::Campaigns;
use super::disks::Disks;
use super::priority::position_in;
use super::slots::Slots;
use super::sweep::{Sweep, Sweeps};
use super::transfer_target::TransferTargets;
use super::{Action, Cause, Command, Event, GroupEvent, Host, Liveness, LocalReplica, Settings};
use crate::ids::{GroupUid, NodeId, ReplicaId};
use crate::raft::TransferRejected;
use crate::time::Time;

/// The election policy of one node, for all its Raft groups.
pub struct Scheduler<T> {
    settings: Settings,
    liveness: Liveness<T>,
    disks: Disks<T>,
    campaigns: Campaigns<T>,
    sweeps: Sweeps,
    /// The groups that this node leads.
    led: BTreeSet<GroupUid>,
    /// Those of them that another node should lead, and that node.
    misplaced: BTreeMap<GroupUid, NodeId>,
    /// Those of them that an operator wants another node to lead, until a transfer can be started.
    requested: BTreeMap<GroupUid, NodeId>,
    /// The transfers that this node has started.
    transfers: Slots<T>,
    /// Nodes to which messages may have been lost since they last reported that they accept them.
    interrupted: BTreeSet<NodeId>,
    unwritable_until: Option<T>,
    disk_behind_until: Option<T>,
    cut_off_until: Option<T>,
    /// Groups whose leader an operator chose, and until when leadership is not returned to the preferred leader.
    pinned: BTreeMap<GroupUid, T>,
    /// The host's nodes in maintenance, as of the latest event. They come last in every election order.
    maintenance: Vec<NodeId>,
    /// The groups whose local replica was incomplete at the latest balancing, and at which one that was first seen.
    incomplete_since: BTreeMap<GroupUid, T>,
    is_shutting_down: bool,
    /// The output of the current step.
    actions: Vec<Action>,
}

impl<T: Time> Scheduler<T> {
    pub fn new(settings: Settings) -> Self {
        Scheduler {
            campaigns: Campaigns::new(settings.clone()),
            disks: Disks::new(settings.disk_timeout, settings.stable_after),
            settings,
            liveness: Liveness::new(),
            sweeps: Sweeps::default(),
            led: BTreeSet::new(),
            misplaced: BTreeMap::new(),
            requested: BTreeMap::new(),
            transfers: Slots::new(),
            interrupted: BTreeSet::new(),
            unwritable_until: None,
            disk_behind_until: None,
            cut_off_until: None,
            pinned: BTreeMap::new(),
            maintenance: Vec::new(),
            incomplete_since: BTreeMap::new(),
            is_shutting_down: false,
            actions: Vec::new(),
        }
    }

    pub fn liveness(&self) -> &Liveness<T> {
        &self.liveness
    }

    /// Takes the current write latencies of the disks, this node's own included. The caller repeats this periodically.
    pub fn update_disks(
        &mut self,
        now: T,
        latencies: impl IntoIterator<Item = (NodeId, Duration)>,
    ) {
        self.disks.update(now, latencies);
    }

    /// Returns the highest recent write latency of this node's disk, if it has been slow.
    pub fn slow_disk_latency(&self) -> Option<Duration> {
        let node = self.settings.node;
        if self.disks.was_recently_slow(node) {
            Some(self.disks.peak_latency(node))
        } else {
            None
        }
    }

    /// When the next [`Event::Timer`] is needed: `now`, if queued work can go on.
    pub fn next_deadline(&self, now: T) -> Option<T> {
        let sweeps = self.sweeps.pending().filter_map(|sweep| {
            if self.can_advance(sweep) {
                Some(now)
            } else {
                self.transfers.next_deadline()
            }
        });
        sweeps.chain(self.campaigns.next_deadline(now)).min()
    }

    /// The number of groups that wait to campaign, and that of elections in flight.
    pub fn election_counts(&self) -> (usize, usize) {
        (self.campaigns.waiting(), self.campaigns.in_flight())
    }

    /// Whether some groups have not learned yet that a node has failed.
    pub fn is_failing_over(&self) -> bool {
        let mut sweeps = self.sweeps.pending();
        sweeps.any(|sweep| matches!(sweep, Sweep::Suspected(_) | Sweep::Restarted(_)))
    }

    pub fn led_groups(&self) -> impl Iterator<Item = GroupUid> {
        self.led.iter().copied()
    }

    pub fn is_shutting_down(&self) -> bool {
        self.is_shutting_down
    }

    /// Whether this node may lead a group that another node could lead.
    pub fn has_transferable_leadership(&self, host: &impl Host) -> bool {
        let mut sweeps = self.sweeps.pending();
        if sweeps.any(|sweep| sweep == Sweep::HandOff(Cause::Stopping)) {
            return true;
        }

        // The transfers come first, so that the groups that have to stay are looked at only after the last one.
        let transferring = self
            .transfers
            .groups()
            .filter(|group| self.led.contains(group));
        transferring
            .chain(self.led_groups())
            .filter_map(|group| host.replica(group))
            .any(|replica| self.targets(host).best_available(replica).is_some())
    }

    /// Handles one event and returns the resulting actions.
    #[must_use]
    pub fn step(&mut self, now: T, event: Event, host: &impl Host) -> Vec<Action> {
        self.transfers.expire(now);
        self.maintenance.clear();
        self.maintenance.extend(host.nodes_in_maintenance());

        match event {
            Event::Started => self.start_sweep(now, Sweep::Startup, host),
            Event::Timer => {
                for sweep in self.sweeps.pending().collect::<Vec<_>>() {
                    self.advance_sweep(now, sweep, host);
                }
                self.run_due_campaigns(now, host);
            }
            Event::Stalled(duration) => self.require_confirmation_if_absent(duration, host),
            Event::BalanceLeaders => {
                self.pinned.retain(|_, until| now < *until);
                self.leave_incomplete_groups(now, host);
                if self.maintenance.contains(&self.settings.node) {
                    self.resume_sweep(now, Sweep::HandOff(Cause::Maintenance), host);
                } else {
                    self.resume_sweep(now, Sweep::Balance, host);
                }
            }
            Event::ShuttingDown => {
                self.is_shutting_down = true;
                self.resume_sweep(now, Sweep::HandOff(Cause::Stopping), host);
            }
            Event::StorageUnwritable => {
                self.unwritable_until = Some(now + self.settings.unwritable_for);
                self.resume_sweep(now, Sweep::HandOff(Cause::Storage), host);
            }
            Event::DiskBehind => {
                self.disk_behind_until = Some(now + self.settings.unwritable_for);
                self.resume_sweep(now, Sweep::LeaveSlowDisk, host);
            }
            Event::CutOff => {
                self.cut_off_until = Some(now + self.settings.unwritable_for);
                self.resume_sweep(now, Sweep::HandOff(Cause::CutOff), host);
            }
            Event::NodeAlive { node, boot } => {
                self.interrupted.insert(node);
                // The groups that were not visited yet keep their leader.
                self.sweeps.cancel(Sweep::Suspected(node));
                if self.liveness.mark_alive(node, boot, now) {
                    // It restarted before it was suspected, and leads none of the groups that its previous process led.
                    self.start_sweep(now, Sweep::Restarted(node), host);
                }
                self.start_sweep(now, Sweep::Leaderless, host);
            }
            Event::NodeSuspected { node, is_stalled } => {
                self.interrupted.insert(node);
                self.liveness.mark_suspected(node, is_stalled, now);
                let until = now + self.settings.failover_wait;
                self.liveness.expect_failover(node, until);
                // Also for a node that was already suspected: it may again lead the groups that it led before its log
                // stalled.
                self.start_sweep(now, Sweep::Suspected(node), host);
            }
            Event::ConnectionLost(node) => {
                self.interrupted.insert(node);
                self.start_sweep(now, Sweep::Unreachable(node), host);
                // The node's clients lost their connections at the same time and immediately ask for the leader.
                if self.liveness.is_alive(node) {
                    let until = now + self.settings.reconnect_wait;
                    self.liveness.expect_failover(node, until);
                }
            }
            Event::NodeEligibility { node, is_eligible } => {
                let has_changed = self.liveness.is_eligible(node) != is_eligible;
                self.liveness.set_eligible(node, is_eligible);
                // The report is also repeated periodically.
                if self.interrupted.remove(&node) || has_changed {
                    self.start_sweep(now, Sweep::Reachable(node), host);
                }
            }
            Event::LeaderPinned(group) => {
                self.pinned.insert(group, now + self.settings.pin_duration);
            }
            Event::Destroyed(group) => {
                self.campaigns.remove(group);
                self.transfers.release(group);
                self.on_not_leading(group);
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
            GroupEvent::Assigned => self.check_placement(replica),
            GroupEvent::Wanted => {
                // Ahead of the sweep, which may not have reached this group.
                if let Some(node) = leader_node(replica)
                    && self.liveness.is_suspected(node)
                {
                    self.fail_over(now, node, replica);
                }
                if self.campaigns.is_waiting(group) {
                    self.campaigns.mark_wanted(group);
                }
            }
            GroupEvent::TimedOut => {
                if !self.campaigns.is_waiting(group) {
                    self.campaigns.schedule(group, now);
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
            GroupEvent::LeaderElected(leader) => self.on_leader_elected(now, replica, leader),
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
                    let delay = self.rank_delay(replica) * rank.saturating_sub(1);
                    self.campaigns.schedule(group, now + delay);
                    if rank <= 1 {
                        self.campaigns.promote(group);
                    }
                }
            }
            GroupEvent::LeaderRequested(node) => {
                if self.can_advance(Sweep::Requested) {
                    self.transfer_as_requested(now, replica, node, host);
                } else if self.led.contains(&group) {
                    self.requested.insert(group, node);
                    self.sweeps.start(Sweep::Requested);
                }
            }
            GroupEvent::TransferRequested(to) => {
                self.transfer(now, replica, Some(to.0), Cause::Operator);
            }
        }
    }

    /// Notes which local replicas are incomplete, and hands off those that have been so for long enough.
    fn leave_incomplete_groups(&mut self, now: T, host: &impl Host) {
        let known = std::mem::take(&mut self.incomplete_since);
        for group in host.incomplete_groups() {
            let since = known.get(&group).copied().unwrap_or(now);
            self.incomplete_since.insert(group, since);
        }

        if !self.incomplete_since.is_empty() {
            self.resume_sweep(now, Sweep::LeaveIncomplete, host);
        }
    }

    /// Visits the first groups at once, which in a small cluster are all of them.
    fn start_sweep(&mut self, now: T, sweep: Sweep, host: &impl Host) {
        self.sweeps.start(sweep);
        self.advance_sweep(now, sweep, host);
    }

    /// For a periodic event, which needs no second pass if one is in progress.
    fn resume_sweep(&mut self, now: T, sweep: Sweep, host: &impl Host) {
        if self.sweeps.pending().all(|pending| pending != sweep) {
            self.start_sweep(now, sweep, host);
        }
    }

    fn can_advance(&self, sweep: Sweep) -> bool {
        !sweep.starts_transfers() || self.transfers.count() < self.settings.max_transfers
    }

    fn advance_sweep(&mut self, now: T, sweep: Sweep, host: &impl Host) {
        let is_obsolete = match sweep {
            Sweep::Balance | Sweep::LeaveIncomplete => self.is_shutting_down,
            Sweep::HandOff(Cause::Storage) => {
                self.unwritable_until.is_none_or(|until| until <= now)
            }
            Sweep::LeaveSlowDisk => self.disk_behind_until.is_none_or(|until| until <= now),
            Sweep::HandOff(Cause::CutOff) => self.cut_off_until.is_none_or(|until| until <= now),
            Sweep::HandOff(Cause::Maintenance) => {
                self.is_shutting_down || !self.maintenance.contains(&self.settings.node)
            }
            _ => false,
        };

        if is_obsolete {
            return self.sweeps.cancel(sweep);
        }

        if self.sweeps.needs_groups(sweep) {
            let groups = self.list_groups(now, sweep, host);
            self.sweeps.set_groups(sweep, groups);
        }

        for _ in 0..self.settings.max_visits {
            if !self.can_advance(sweep) {
                return;
            }
            let Some(group) = self.sweeps.pop(sweep) else {
                return;
            };
            if let Some(replica) = host.replica(group) {
                self.visit(now, sweep, replica, host);
            }
        }
    }

    fn list_groups(&self, now: T, sweep: Sweep, host: &impl Host) -> Vec<GroupUid> {
        match sweep {
            Sweep::Startup | Sweep::Suspected(_) | Sweep::Restarted(_) | Sweep::Leaderless => {
                host.groups().collect()
            }
            Sweep::Unreachable(_)
            | Sweep::Reachable(_)
            | Sweep::HandOff(_)
            | Sweep::LeaveSlowDisk => self.led_groups().collect(),
            Sweep::LeaveIncomplete => {
                let mut groups = Vec::new();
                for (group, since) in &self.incomplete_since {
                    if now >= *since + self.settings.max_incomplete && self.led.contains(group) {
                        groups.push(*group);
                    }
                }
                groups
            }
            Sweep::Requested => self.requested.keys().copied().collect(),
            Sweep::Balance => {
                let groups = self.misplaced.keys().copied();
                groups
                    .filter(|group| self.returns_to(now, *group).is_some())
                    .collect()
            }
        }
    }

    fn visit(&mut self, now: T, sweep: Sweep, replica: LocalReplica<'_>, host: &impl Host) {
        let group = replica.raft.uid();
        let raft = replica.raft;
        match sweep {
            Sweep::Startup | Sweep::Leaderless if leader_node(replica).is_some() => {}
            Sweep::Startup => {
                let delay = if raft.is_sole_member() {
                    Duration::ZERO
                } else {
                    // All nodes may start at once, and simultaneous campaigns would split the vote.
                    let rank = self.rank_among(replica, |_| true);
                    self.settings.startup_delay + self.settings.rank_delay * rank
                };
                self.campaigns.schedule(group, now + delay);
            }
            Sweep::Leaderless => {
                // A group that never had an entry has no leader to wait for.
                let mut earliest = match raft.last_index() {
                    1 => now,
                    _ => now + self.settings.startup_delay,
                };
                if raft.is_candidate() {
                    earliest = earliest + self.time_to_store_votes(replica);
                }
                self.schedule_by_rank(replica, earliest);
            }
            Sweep::Suspected(node) | Sweep::Restarted(node) => {
                self.fail_over(now, node, replica);
                self.notify_leader(replica, node, Command::PeerDead);
                self.step_down_without_quorum(replica);
            }
            Sweep::Unreachable(node) => self.notify_leader(replica, node, Command::PeerUnreachable),
            Sweep::Reachable(node) => self.notify_leader(replica, node, Command::PeerRestarted),
            Sweep::HandOff(Cause::CutOff) => {
                // Two nodes that are both cut off would pass the leadership back and forth.
                let to = self.targets(host).best_available(replica);
                if to.is_some_and(|to| self.liveness.is_eligible(ReplicaId(to).node())) {
                    self.transfer(now, replica, to, Cause::CutOff);
                }
            }
            Sweep::HandOff(Cause::Maintenance) => {
                if raft.is_serving() {
                    let to = self.targets(host).ready_in_service(replica);
                    self.transfer(now, replica, to, Cause::Maintenance);
                }
            }
            Sweep::HandOff(cause) => {
                let to = self.targets(host).best_available(replica);
                self.transfer(now, replica, to, cause);
            }
            Sweep::LeaveSlowDisk => {
                let to = self.targets(host).best_with_better_disk(replica);
                self.transfer(now, replica, to, Cause::Storage);
            }
            Sweep::LeaveIncomplete => {
                if raft.is_serving() && replica.is_incomplete() {
                    let to = self.targets(host).ready_and_complete(replica);
                    self.transfer(now, replica, to, Cause::Storage);
                }
            }
            Sweep::Requested => {
                if let Some(node) = self.requested.remove(&group) {
                    self.transfer_as_requested(now, replica, node, host);
                }
            }
            Sweep::Balance => {
                if let Some(preferred) = self.returns_to(now, group)
                    && raft.is_serving()
                {
                    let to = self.targets(host).ready_on(replica, preferred);
                    self.transfer(now, replica, to, Cause::Preferred);
                }
            }
        }
    }

    fn on_leader_elected(&mut self, now: T, replica: LocalReplica<'_>, leader: NodeId) {
        let group = replica.raft.uid();
        let is_local = leader == self.settings.node;
        // It also cancels the next campaign, which could disrupt a leadership transfer happening at that time.
        self.campaigns.on_leader_elected(now, group, is_local);
        self.transfers.release(group);

        if is_local {
            self.led.insert(group);
            self.check_placement(replica);
        } else {
            self.on_not_leading(group);
            self.pinned.remove(&group);
        }
    }

    /// Schedules a campaign in case no leader is elected.
    fn on_leader_unknown(&mut self, now: T, replica: LocalReplica<'_>, is_new_term: bool) {
        let group = replica.raft.uid();
        self.on_not_leading(group);
        if is_new_term && replica.raft.voted_for_other() {
            self.campaigns.on_voted_for_other(now, group);
        } else if replica.raft.is_candidate() {
            self.campaigns.on_candidacy(now, group);
        }

        let timeout = if self.transfers.contains(group) {
            self.settings.transfer_timeout
        } else {
            self.campaigns.other_election_timeout(group)
        };
        self.schedule_by_rank(replica, now + timeout + self.time_to_store_votes(replica));
    }

    fn on_not_leading(&mut self, group: GroupUid) {
        self.led.remove(&group);
        self.misplaced.remove(&group);
        self.requested.remove(&group);
    }

    /// Notes whether this node leads a group that another node should lead.
    fn check_placement(&mut self, replica: LocalReplica<'_>) {
        let group = replica.raft.uid();
        match replica.assignment.first() {
            Some(&preferred) if preferred != self.settings.node && self.led.contains(&group) => {
                self.misplaced.insert(group, preferred)
            }
            _ => self.misplaced.remove(&group),
        };
    }

    /// Returns the preferred leader of a group that this node leads, if leadership should return to it now.
    fn returns_to(&self, now: T, group: GroupUid) -> Option<NodeId> {
        let preferred = *self.misplaced.get(&group)?;
        let is_stable = now >= self.liveness.alive_since(preferred)? + self.settings.stable_after;
        if !is_stable || self.pinned.contains_key(&group) || self.maintenance.contains(&preferred) {
            return None;
        }
        // Also if this node's disk is as slow: the election would block writes for several fsyncs, and gain nothing.
        if self.disks.was_recently_slow(preferred) {
            return None;
        }

        Some(preferred)
    }

    /// Fails over a group if the given node leads it: the highest-priority survivor campaigns.
    fn fail_over(&mut self, now: T, node: NodeId, replica: LocalReplica<'_>) {
        if leader_node(replica) == Some(node) {
            let command = Command::ForgetLeader(replica.raft.leadership().leader);
            self.emit(replica, command, Some(Cause::Suspected(node)));
            if !injected!(FailoverNotScheduled) {
                self.schedule_by_rank(replica, now);
            }
        }
    }

    /// Steps down in a group with too few live nodes to commit anything. Otherwise clients would wait until Raft's own
    /// quorum check expires, and another node may already be leader.
    fn step_down_without_quorum(&mut self, replica: LocalReplica<'_>) {
        let counts = |voter| self.can_vote(ReplicaId(voter).node());
        if replica.raft.is_leader() && !replica.raft.members().is_majority(counts) {
            self.emit(replica, Command::StepDown, None);
        }
    }

    /// After a long stall this process may have been deposed, and would serve stale data first. This cannot be queued,
    /// but only sets a flag in each group.
    fn require_confirmation_if_absent(&mut self, stall: Duration, host: &impl Host) {
        if stall >= self.settings.max_stall && !injected!(ReadNotConfirmed) {
            let led = self
                .led
                .iter()
                .filter(|group| host.replica(**group).is_some());
            self.actions.extend(led.map(|group| Action {
                group: *group,
                command: Command::RequireConfirmation,
                cause: None,
            }));
        }
    }

    /// Emits a command if the replica is a leader that has a peer on the given node.
    fn notify_leader(
        &mut self,
        replica: LocalReplica<'_>,
        node: NodeId,
        command: fn(u64) -> Command,
    ) {
        if !replica.raft.is_leader() {
            return;
        }
        let members = replica.raft.members();
        let mut peers = members.voters.into_iter().chain(members.learners);
        if let Some(peer) = peers.find(|peer| ReplicaId(*peer).node() == node) {
            self.emit(replica, command(peer), None);
        }
    }

    fn run_due_campaigns(&mut self, now: T, host: &impl Host) {
        self.campaigns.update(now);
        for _ in 0..self.settings.max_visits {
            let Some(group) = self.campaigns.pop_scheduled(now) else {
                break;
            };
            match self.candidate(group, host) {
                Some(replica) if self.campaigns.has_slot(group) => self.campaign(now, replica),
                Some(replica) => self.campaigns.enqueue(group, self.rank(replica) == Some(0)),
                None => self.campaigns.remove(group),
            }
        }

        for _ in 0..self.settings.max_campaigns {
            let Some(group) = self.campaigns.pop_admitted(now) else {
                break;
            };
            match self.candidate(group, host) {
                Some(replica) => self.campaign(now, replica),
                None => self.campaigns.remove(group),
            }
        }
    }

    /// Returns a group's replica if it has a reason to campaign. Raft's timeout does not rely on the failure detector.
    fn candidate<'a>(&self, group: GroupUid, host: &'a impl Host) -> Option<LocalReplica<'a>> {
        let replica = host.replica(group)?;
        let can_lead = || !self.is_shutting_down && self.rank(replica).is_some();
        if replica.raft.is_timed_out() || (leader_node(replica).is_none() && can_lead()) {
            Some(replica)
        } else {
            None
        }
    }

    fn campaign(&mut self, now: T, replica: LocalReplica<'_>) {
        let group = replica.raft.uid();
        let is_candidate = replica.raft.is_candidate();
        self.campaigns.cancel(group);
        let disk_time = self.time_to_store_votes(replica);
        if !(is_candidate && self.campaigns.awaits_votes(now, group, disk_time)) {
            self.emit(replica, Command::Campaign, Some(Cause::Leaderless));
            self.campaigns.record_campaign(now, group, is_candidate);
        }
        if !injected!(CampaignNotRetried) {
            self.schedule_by_rank(replica, now + self.campaigns.retry_delay(group));
        }
    }

    /// Schedules a campaign at `earliest` if this node has the highest priority, and later otherwise.
    fn schedule_by_rank(&mut self, replica: LocalReplica<'_>, earliest: T) {
        if let Some(rank) = self.rank(replica) {
            let at = earliest + self.rank_delay(replica) * rank;
            self.campaigns.schedule(replica.raft.uid(), at);
        }
    }

    /// A candidate requests votes only once its own is durable. The next node must not campaign before that.
    fn rank_delay(&self, replica: LocalReplica<'_>) -> Duration {
        self.settings.rank_delay + self.time_to_store_vote(replica)
    }

    /// Returns what slow disks add to an election: first the candidate stores its vote, and then the voters.
    fn time_to_store_votes(&self, replica: LocalReplica<'_>) -> Duration {
        2 * self.time_to_store_vote(replica)
    }

    fn time_to_store_vote(&self, replica: LocalReplica<'_>) -> Duration {
        let latency = self
            .disks
            .election_latency(replica.raft, |node| self.can_vote(node));
        self.time_to_write(latency)
    }

    /// Allows for twice the latency, because a write may have to wait for an fsync that has just begun. A fast disk has a
    /// latency of zero.
    fn time_to_write(&self, latency: Duration) -> Duration {
        (2 * latency).min(self.settings.max_vote_timeout)
    }

    /// Returns the number of a group's live voters with higher priority than this node; `None` if this node is not a
    /// voter or the live voters are not a quorum.
    fn rank(&self, replica: LocalReplica<'_>) -> Option<u32> {
        let members = replica.raft.members();
        let can_win = members.is_majority(|voter| self.can_vote(ReplicaId(voter).node()))
            && members.voters.contains(&replica.raft.replica());
        if !can_win {
            return None;
        }

        Some(self.rank_among(replica, |node| self.is_available(node)))
    }

    /// Returns the number of a group's voters that satisfy `counts` and have higher priority than this node.
    fn rank_among(&self, replica: LocalReplica<'_>, counts: impl Fn(NodeId) -> bool) -> u32 {
        let order = replica.priority();
        let position = |node: NodeId| {
            (
                replica.incomplete.contains(&node),
                self.maintenance.contains(&node),
                self.disks.is_slow(node),
                position_in(&order, node),
                node,
            )
        };
        let own = position(self.settings.node);
        let voters = replica.raft.members().voters.into_iter();
        let nodes = voters.map(|voter| ReplicaId(voter).node());
        let ahead = nodes.filter(|node| counts(*node) && position(*node) < own);
        u32::try_from(ahead.count()).unwrap_or(u32::MAX)
    }

    fn is_available(&self, node: NodeId) -> bool {
        node == self.settings.node || self.liveness.is_alive(node)
    }

    /// A node that is only stalled on its disk counts towards a majority: it responds late, but it does respond.
    fn can_vote(&self, node: NodeId) -> bool {
        self.is_available(node) || self.liveness.is_stalled(node)
    }

    fn transfer_as_requested(
        &mut self,
        now: T,
        replica: LocalReplica<'_>,
        node: NodeId,
        host: &impl Host,
    ) {
        let to = self.targets(host).ready_on(replica, node);
        self.transfer(now, replica, to, Cause::Operator);
    }

    fn transfer(&mut self, now: T, replica: LocalReplica<'_>, to: Option<u64>, cause: Cause) {
        let Some(to) = to else {
            return;
        };

        // Raft gives up after an election timeout, in which a target with a slow disk cannot store the last entries.
        let group = replica.raft.uid();
        let disk_time = self.time_to_write(self.disks.latency(ReplicaId(to).node()));
        match replica.raft.check_transfer(to) {
            Ok(()) => {
                let until = now + self.settings.transfer_timeout + disk_time;
                self.transfers.occupy(group, until);
            }
            Err(TransferRejected::InProgress(_))
                if !disk_time.is_zero() && self.transfers.contains(group) =>
            {
                return self.emit(replica, Command::ExtendTransfer, None);
            }
            Err(_) => {}
        }
        self.emit(replica, Command::TransferLeadership(to), Some(cause));
    }

    fn targets<'a, H>(&'a self, host: &'a H) -> TransferTargets<'a, T, H> {
        TransferTargets {
            host,
            liveness: &self.liveness,
            disks: &self.disks,
            maintenance: &self.maintenance,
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

fn leader_node(replica: LocalReplica<'_>) -> Option<NodeId> {
    let leader = replica.raft.leadership().leader;
    if leader == 0 {
        return None;
    }

    Some(ReplicaId(leader).node())
}
