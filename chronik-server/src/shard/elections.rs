//! Decides when this node campaigns: immediately if a group has no leader and this node has priority, later if other
//! nodes do.
//!
//! Raft's own election timeouts remain as a fallback. A wrong decision here costs at most a rejected vote: safety comes
//! from Raft.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::{Duration, Instant};

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::plan::election_priority::election_priority;
use chronik_core::raft::{Peer, RaftGroup, TransferRefused};
use chronik_fault::Fault;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::history::Why;
use super::inspect::NodeLiveness;
use super::leader_updates::NodeUpdate;
use super::replica::Replica;
use super::shard::Shard;
use crate::peer::{Liveness, SuspectReason};

/// The liveness of other nodes, and each group's next election check.
#[derive(Default)]
pub(super) struct Elections {
    /// Live nodes, and since when they are alive.
    alive: BTreeMap<NodeId, Instant>,
    /// Suspected nodes, with the time and reason of the suspicion.
    gone: BTreeMap<NodeId, (Instant, SuspectReason)>,
    /// The last seen boot id of each node.
    boots: BTreeMap<NodeId, u64>,
    /// Nodes that just failed or may have failed, and until when clients wait for the failover.
    failover_pending: BTreeMap<NodeId, Instant>,
    /// Other nodes that declared themselves ineligible to lead because their disk is full or they are shutting down.
    full: BTreeSet<NodeId>,
    due: BinaryHeap<Reverse<(Instant, GroupUid)>>,
    /// The effective deadline of each group in `due`: the earliest one requested.
    scheduled: BTreeMap<GroupUid, Instant>,
    /// This node's campaigns in groups that have had no leader since.
    stood: BTreeMap<GroupUid, Stood>,
    /// When this node started transferring each group's leadership to another node.
    given: BTreeMap<GroupUid, Instant>,
    /// This node is shutting down and gives up all leadership that another node could take.
    leaves: bool,
    handing_over: Option<HandOver>,
    /// Groups whose leader an operator chose, and until when leadership is not returned to the preferred leader.
    held: BTreeMap<GroupUid, Instant>,
}

/// When this node last campaigned, and how many campaigns it had abandoned by then.
#[derive(Clone, Copy)]
struct Stood {
    at: Instant,
    given_up: u32,
}

/// The caller waiting for all leadership transfers to finish.
struct HandOver {
    reply: oneshot::Sender<()>,
}

/// Delay between the campaigns of two surviving nodes, so that the first has time to win.
const RANK_PAUSE: Duration = Duration::from_millis(400);
/// Delay before a failed campaign is retried: survivors do not detect a failure in the same millisecond, and those that
/// have not yet detected it silently ignore the request.
const REPEAT_AFTER: Duration = Duration::from_millis(50);
/// Timeout for requested votes, since campaigning again starts another term. It doubles with each retry, because every
/// vote waits for an fsync.
const VOTES_AFTER: Duration = Duration::from_millis(500);
const MOST_DOUBLINGS: u32 = 2;
/// Time that the target of a leadership transfer gets before the transfer is considered failed.
const GIVEN_PAUSE: Duration = Duration::from_secs(2);
/// A starting node first waits this long to hear from a leader: heartbeats are sent twice a second.
const START_PAUSE: Duration = Duration::from_millis(600);
/// Time allowed for an election that another node started.
const OTHERS_PAUSE: Duration = Duration::from_millis(500);
/// Maximum campaigns per cycle, so that the failure of a node that led many groups does not stall everything else.
const MAX_CAMPAIGNS: usize = 200;
/// Time until a node that came back counts as stable: it may be about to fail again.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// How long an operator's choice of a leader lasts.
const HOLD: Duration = Duration::from_secs(600);
/// Maximum time that clients asking for the leader wait for an election to finish. Most finish sooner: a dead process
/// is detected after 0.1 s.
const FAILOVER_WAIT: Duration = Duration::from_millis(600);
/// The same while it is unclear whether a node has failed: by then a broken connection has been re-established, or the
/// node is suspected.
const CERTAIN_AFTER: Duration = Duration::from_millis(250);
/// Maximum number of leadership transfers to preferred leaders at once.
const MAX_TRANSFERS: usize = 50;
/// Maximum number of entries that a transfer target may lack: writes wait until it has them.
const MOST_MISSING: u64 = 64;

impl Elections {
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.peek().map(|Reverse((due, _))| *due)
    }

    pub(super) fn is_handing_over(&self) -> bool {
        self.leaves
    }

    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains_key(&node)
    }

    /// Whether the node was suspected and has not come back since.
    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        self.gone.contains_key(&node)
    }

    /// Whether a group may be quiescent and tick more slowly. The metadata group never is: every startup and every new
    /// member waits for it.
    pub(super) fn may_quiesce(&self, group: &RaftGroup) -> bool {
        group.uid() != GroupUid::META
            && group.is_quiescent(|replica| self.is_alive(ReplicaId(replica).node()))
    }

    /// Returns the liveness of every node that this node has ever heard of.
    pub(super) fn sights(&self, now: Instant) -> Vec<NodeLiveness> {
        let sight = |node: &NodeId, is_alive: bool, since: Instant| NodeLiveness {
            node: *node,
            is_alive,
            since: now - since,
        };
        let alive = self.alive.iter();
        let alive = alive.map(|(node, since)| sight(node, true, *since));
        let gone = self.gone.iter();
        let gone = gone.map(|(node, (since, _))| sight(node, false, *since));
        alive.chain(gone).collect()
    }

    /// Returns the nodes that no client can reach, and since when.
    pub(super) fn unreachable(&self) -> BTreeMap<NodeId, Instant> {
        let gone = self.gone.iter();
        let away = gone.filter(|(_, (_, why))| *why != SuspectReason::Stalled);
        away.map(|(node, (since, _))| (*node, *since)).collect()
    }

    /// Returns the nodes whose partitions may be failing over right now.
    pub(super) fn failover_pending(&self) -> BTreeMap<NodeId, Instant> {
        self.failover_pending.clone()
    }

    /// Resets a group's election state once it has a leader.
    pub(super) fn settled(&mut self, group: GroupUid, leads_here: bool) {
        self.stood.remove(&group);
        self.given.remove(&group);
        // Otherwise a campaign of this node could disrupt a leadership transfer happening at that time.
        self.scheduled.remove(&group);
        if !leads_here {
            self.held.remove(&group);
        }
    }

    /// Cancels the scheduled campaign after voting for another node: campaigning before that node could win would start
    /// yet another term.
    pub(super) fn stand_back(&mut self, group: GroupUid) {
        self.scheduled.remove(&group);
    }

    fn schedule(&mut self, group: GroupUid, at: Instant) {
        if self.scheduled.get(&group).is_none_or(|before| at < *before) {
            self.scheduled.insert(group, at);
            self.due.push(Reverse((at, group)));
        }
    }

    /// Returns the next group whose election check is due.
    fn take_due(&mut self, now: Instant) -> Option<GroupUid> {
        while let Some(Reverse((at, group))) = self.due.peek().copied()
            && at <= now
        {
            self.due.pop();
            if self.scheduled.get(&group) == Some(&at) {
                self.scheduled.remove(&group);
                return Some(group);
            }
        }
        None
    }
}

impl Shard {
    pub(super) fn liveness(&mut self, change: Liveness) {
        match change {
            Liveness::Alive { node, boot } => {
                info!(%node, "node is alive");
                let before = self.elections.boots.insert(node, boot);
                let is_new = before.is_some_and(|before| before != boot);
                self.elections.alive.insert(node, Instant::now());
                self.elections.gone.remove(&node);
                if is_new {
                    // It restarted before it was suspected, and leads none of the groups that its previous process led.
                    self.suspect(node);
                } else {
                    self.elections.failover_pending.remove(&node);
                }
                self.look_for_leaders(START_PAUSE);
                self.publish_view();
            }
            Liveness::Suspect { node, why } => {
                warn!(%node, "node is suspected: others lead its partitions");
                self.elections.alive.remove(&node);
                let now = Instant::now();
                self.elections.gone.insert(node, (now, why));
                self.elections
                    .failover_pending
                    .insert(node, now + FAILOVER_WAIT);
                // Also for a node that was already suspected: it may again lead the groups that it led before its log
                // stalled.
                self.suspect(node);
                self.publish_view();
            }
            Liveness::Unreachable(node) => {
                self.unreachable(node);
                // A connection to it broke. Its clients lost theirs at the same time and immediately ask for the
                // leader.
                if self.elections.is_alive(node) {
                    let until = Instant::now() + CERTAIN_AFTER;
                    self.elections.failover_pending.insert(node, until);
                    self.publish_view();
                }
            }
        }
    }

    /// Schedules the first election of a new group: only its highest-priority live node campaigns immediately.
    pub(super) fn elect_newborn(&mut self, group: GroupUid) {
        let Some(rank) = self.rank(group) else {
            return;
        };
        let pause = RANK_PAUSE * rank;
        self.elections.schedule(group, Instant::now() + pause);
    }

    /// Schedules an election for every group recovered at startup.
    pub(super) fn elect_after_start(&mut self) {
        let now = Instant::now();
        let groups: Vec<GroupUid> = self.replicas.keys().copied().collect();
        for group in groups {
            match self.replicas[&group].group().is_alone() {
                true => self.elections.schedule(group, now),
                // All nodes may start at once, and simultaneous campaigns would split the vote.
                false => {
                    let pause = START_PAUSE + RANK_PAUSE * self.place_among(group, |_| true);
                    self.elections.schedule(group, now + pause);
                }
            }
        }
    }

    /// A group lost its leader, or an election started: schedules a campaign in case no leader is elected.
    pub(super) fn leader_lost(&mut self, group: GroupUid) {
        if let Some(rank) = self.rank(group) {
            let given = self.elections.given.get(&group);
            let is_given = given.is_some_and(|given| given.elapsed() < GIVEN_PAUSE);
            let first = if is_given { GIVEN_PAUSE } else { OTHERS_PAUSE };
            let pause = first + RANK_PAUSE * rank;
            self.elections.schedule(group, Instant::now() + pause);
        }
    }

    /// The highest-priority node requested a vote that it cannot get, because it lacks entries that this node has: the
    /// second node need not wait any longer.
    pub(super) fn stand_instead(&mut self, group: GroupUid) {
        if let Some(rank) = self.rank(group) {
            let pause = RANK_PAUSE * rank.saturating_sub(1);
            self.elections.schedule(group, Instant::now() + pause);
        }
    }

    /// Starts the campaigns that are due.
    pub(super) fn run_elections(&mut self) {
        let now = Instant::now();
        for _ in 0..MAX_CAMPAIGNS {
            let Some(group) = self.elections.take_due(now) else {
                break;
            };
            self.campaign(group, now);
        }
    }

    /// Transfers leadership to other nodes because this node is shutting down.
    pub(super) fn hand_over(&mut self, reply: oneshot::Sender<()>) {
        self.elections.handing_over = Some(HandOver { reply });
        self.elections.leaves = true;
        // Otherwise the new leaders would soon transfer the groups back to this node as their preferred leader.
        self.tell_whether_to_lead();
        info!(
            groups = self.led_groups().len(),
            "leadership is handed over"
        );
        self.transfer_everything(Why::Stopping);
        self.note_handed_over();
    }

    /// Notifies the caller waiting for the handoff once no leadership is left to transfer.
    pub(super) fn note_handed_over(&mut self) {
        if self.elections.handing_over.is_none() {
            return;
        }
        let left = self
            .led_groups()
            .into_iter()
            .filter(|group| self.successor(*group).is_some())
            .count();
        if left == 0
            && let Some(done) = self.elections.handing_over.take()
        {
            let _ = done.reply.send(());
        }
    }

    /// Retries the leadership transfers that did not succeed.
    pub(super) fn push_hand_over(&mut self) {
        if self.elections.is_handing_over() {
            self.transfer_everything(Why::Stopping);
            self.note_handed_over();
        }
    }

    /// Transfers leadership of every group that another node could lead.
    pub(super) fn transfer_everything(&mut self, why: Why) {
        self.led_groups()
            .into_iter()
            .for_each(|group| self.transfer_away(group, why));
    }

    /// Transfers each group whose local replica is damaged to a sound one that is in sync, if there is one.
    pub(super) fn transfer_damaged_groups(&mut self) {
        for group in self.damaged.local_groups() {
            if let Some(to) = self.sound_successor(group) {
                self.history.because(group, Why::Storage);
                _ = self.transfer(group, to);
            }
        }
    }

    fn sound_successor(&self, group: GroupUid) -> Option<u64> {
        let replica = self
            .replicas
            .get(&group)
            .filter(|replica| replica.serves())?;
        // A transfer blocks writes until its target has caught up, which it cannot do across a damaged entry.
        let damaged_index = self.damaged.last_damaged_index(group)?;
        let peers = replica.group().peers();
        let has_damaged_entries = |to: &u64| {
            let mut peers = peers.iter();
            peers.any(|peer| peer.replica == *to && peer.matched >= damaged_index)
        };
        election_priority(group, &replica.preference)
            .into_iter()
            .filter(|node| self.elections.is_alive(*node))
            .filter_map(|node| self.able_to_lead(replica, node))
            .find(has_damaged_entries)
    }

    /// Announces to the other nodes whether they may transfer leadership to this node.
    pub(super) fn tell_whether_to_lead(&self) {
        let news = NodeUpdate::LeaderIneligible(self.disk_full || self.elections.leaves);
        // If the sending task is busy, the next round repeats the update.
        let _ = self.news.try_send(news);
        let _ = self
            .news
            .try_send(NodeUpdate::Damaged(self.damaged.local_groups()));
    }

    /// Handles another node's report of whether its disk is full or it is shutting down. A node that just started sends
    /// one as soon as it accepts messages.
    pub(super) fn hear_full(&mut self, from: NodeId, is_full: bool) {
        match is_full {
            true => self.elections.full.insert(from),
            false => self.elections.full.remove(&from),
        };
        self.with_peers_on(from, Replica::on_peer_restart);
    }

    /// Transfers leadership back to preferred leaders, a few groups at a time.
    pub(super) fn balance_leaders(&mut self) {
        if self.elections.is_handing_over() {
            return;
        }
        let settled = |node: &NodeId| {
            let since = self.elections.alive.get(node);
            since.is_some_and(|since| since.elapsed() >= SETTLED_AFTER)
        };
        let now = Instant::now();
        self.elections.held.retain(|_, until| now < *until);
        let mut moves = Vec::new();
        for (uid, replica) in &self.replicas {
            if self.elections.held.contains_key(uid) {
                continue;
            }
            let Some(preferred) = replica.preference.first().filter(|node| settled(node)) else {
                continue;
            };
            if *preferred == self.settings.node || !replica.serves() || moves.len() == MAX_TRANSFERS
            {
                continue;
            }
            if let Some(to) = self.able_to_lead(replica, *preferred) {
                moves.push((*uid, to));
            }
        }
        for (group, to) in moves {
            self.history.because(group, Why::Preferred);
            _ = self.transfer(group, to);
        }
    }

    /// An operator chose this node to lead a group: suspends the automatic transfer to the preferred leader for a
    /// while.
    pub(super) fn keep_leading(&mut self, group: GroupUid) {
        let until = Instant::now() + HOLD;
        self.elections.held.insert(group, until);
        // The old leader records the reason too, but may be down when the history is requested.
        self.history.because(group, Why::Operator);
    }

    /// Transfers leadership of groups to the requested nodes, where that is possible without disruption.
    pub(super) fn hand_to(&mut self, wanted: Vec<(GroupUid, NodeId)>) {
        for (group, node) in wanted {
            let is_there = self.elections.is_alive(node);
            let replica = self.replicas.get(&group).filter(|_| is_there);
            if let Some(to) = replica.and_then(|replica| self.able_to_lead(replica, node)) {
                self.history.because(group, Why::Operator);
                _ = self.transfer(group, to);
            }
        }
    }

    /// Returns the replica on a node, if it could take over leadership from this one immediately.
    fn able_to_lead(&self, replica: &Replica, node: NodeId) -> Option<u64> {
        let to = replica.able_to_lead(node)?;
        let can_write = !self.elections.full.contains(&node);
        let is_sound = !self.damaged.is_damaged_on(node, replica.uid());
        (can_write && is_sound && self.is_current_incarnation(ReplicaId(to))).then_some(to)
    }

    fn campaign(&mut self, group: GroupUid, now: Instant) {
        let Some(replica) = self.replicas.get(&group) else {
            return;
        };
        if replica.group().leadership().leader != 0 || self.elections.is_handing_over() {
            return;
        }
        let Some(rank) = self.rank(group) else {
            return;
        };
        let stood = self.elections.stood.get(&group).copied();
        let is_candidate = replica.group().is_candidate();
        let is_waiting = is_candidate && stood.is_some_and(|stood| stood.awaits_votes(now));
        if !is_waiting && let Some(replica) = self.replicas.get_mut(&group) {
            replica.campaign();
            self.history.because_at_least(group, Why::Leaderless);
            // A pre-vote makes the other nodes write nothing to disk.
            let given_up = stood.map_or(0, |stood| stood.given_up + u32::from(is_candidate));
            self.elections
                .stood
                .insert(group, Stood { at: now, given_up });
            self.touch(group);
        }
        self.elections
            .schedule(group, now + REPEAT_AFTER + RANK_PAUSE * rank);
    }

    /// Whether this node may lead a group now and no other node has higher priority.
    pub(super) fn comes_first(&self, group: GroupUid) -> bool {
        !self.elections.is_handing_over() && self.rank(group) == Some(0)
    }

    /// Returns the number of a group's live voters with higher priority than this node; `None` if the live voters are
    /// not a quorum.
    fn rank(&self, group: GroupUid) -> Option<u32> {
        let replica = self.replicas.get(&group)?;
        let members = replica.group().members();
        let me = self.settings.node;
        let is_there = |node: NodeId| node == me || self.elections.alive.contains_key(&node);
        if !members.is_majority(|voter| is_there(ReplicaId(voter).node())) {
            return None;
        }
        let votes = members.voters.contains(&replica.group().replica());
        votes.then(|| self.place_among(group, is_there))
    }

    /// Returns the number of a group's voters that satisfy `counts` and have higher priority than this node.
    fn place_among(&self, group: GroupUid, counts: impl Fn(NodeId) -> bool) -> u32 {
        let replica = &self.replicas[&group];
        let order = election_priority(group, &replica.preference);
        let place = |node: NodeId| (place_in(&order, node), node);
        let own = place(self.settings.node);
        let members = replica.group().members();
        let nodes = members.voters.iter().map(|voter| ReplicaId(*voter).node());
        let before = nodes.filter(|node| counts(*node) && place(*node) < own);
        u32::try_from(before.count()).unwrap_or(u32::MAX)
    }

    /// Schedules an election check soon for every leaderless group.
    fn look_for_leaders(&mut self, pause: Duration) {
        let leaderless = |replica: &Replica| replica.group().leadership().leader == 0;
        let groups: Vec<GroupUid> = self
            .replicas
            .iter()
            .filter(|(_, replica)| leaderless(replica))
            .map(|(group, _)| *group)
            .collect();
        let now = Instant::now();
        for group in groups {
            // A group that never had an entry has no leader to wait for.
            let is_newborn = self.replicas[&group].group().last_index() == 1;
            let pause = if is_newborn { Duration::ZERO } else { pause };
            if let Some(rank) = self.rank(group) {
                self.elections
                    .schedule(group, now + pause + RANK_PAUSE * rank);
            }
        }
    }

    /// Fails over the groups that a node leads: the highest-priority survivor campaigns.
    fn suspect(&mut self, node: NodeId) {
        let now = Instant::now();
        let led_there = |replica: &Replica| {
            let leader = replica.group().leadership().leader;
            leader != 0 && ReplicaId(leader).node() == node
        };
        let groups: Vec<GroupUid> = self
            .replicas
            .iter()
            .filter(|(_, replica)| led_there(replica))
            .map(|(group, _)| *group)
            .collect();
        for group in groups {
            let replica = self.replicas.get_mut(&group).expect("it is among the keys");
            let leader = replica.group().leadership().leader;
            replica.suspect(leader);
            self.history.because(group, Why::Suspected(node));
            self.touch(group);
            if let Some(rank) = self.rank(group) {
                self.elections.schedule(group, now + RANK_PAUSE * rank);
            }
        }
        self.with_peers_on(node, |replica, peer| replica.on_peer_dead(peer));
        self.step_down_where_alone();
    }

    /// Steps down in groups with too few live nodes to commit anything. Otherwise clients would wait until Raft's own
    /// quorum check expires, and another node may already be leader.
    fn step_down_where_alone(&mut self) {
        let me = self.settings.node;
        let is_there = |voter: u64| {
            let node = ReplicaId(voter).node();
            // A node that is only stalled on its disk recovers by itself, and no other node could lead without it.
            let stalls = matches!(
                self.elections.gone.get(&node),
                Some((_, SuspectReason::Stalled))
            );
            node == me || stalls || self.elections.alive.contains_key(&node)
        };
        let is_alone = |group: &GroupUid| {
            let members = self.replicas[group].group().members();
            !members.is_majority(is_there)
        };
        let groups: Vec<GroupUid> = self.led_groups().into_iter().filter(is_alone).collect();
        if groups.is_empty() {
            return;
        }
        warn!(
            groups = groups.len(),
            "too few nodes answer: leadership is given up"
        );
        self.step_down_in(groups);
    }

    fn step_down_in(&mut self, groups: Vec<GroupUid>) {
        for group in groups {
            if let Some(replica) = self.replicas.get_mut(&group) {
                replica.step_down_without_quorum();
                self.touch(group);
            }
        }
    }

    /// Steps down after a long stall of this process: it may have been deposed, and would serve stale data first. It
    /// leads nothing until it is re-elected.
    pub(super) fn notice_absence(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.maintenance.due);
        if late < self.settings.absence || self.settings.planted.is(Fault::ReadNotConfirmed) {
            return;
        }
        let groups = self.led_groups();
        if self.is_single() || groups.is_empty() {
            return;
        }
        warn!(
            late_ms = late.as_millis() as u64,
            groups = groups.len(),
            "this process got no time: leadership is given up"
        );
        self.step_down_in(groups);
    }

    /// Messages to a node may have been lost: leaders probe before they send more.
    fn unreachable(&mut self, node: NodeId) {
        self.with_peers_on(node, |replica, peer| replica.unreachable(peer));
    }

    /// Calls `tell` for each local leader with its peer on the given node.
    fn with_peers_on(&mut self, node: NodeId, tell: impl Fn(&mut Replica, u64)) {
        for group in self.led_groups() {
            let replica = self.replicas.get_mut(&group).expect("it is led here");
            let members = replica.group().members();
            let all = members.voters.iter().chain(&members.learners);
            let there = all
                .copied()
                .find(|member| ReplicaId(*member).node() == node);
            if let Some(peer) = there {
                tell(replica, peer);
                self.touch(group);
            }
        }
    }

    fn led_groups(&self) -> Vec<GroupUid> {
        self.replicas
            .iter()
            .filter(|(_, replica)| replica.group().is_leader())
            .map(|(group, _)| *group)
            .collect()
    }

    pub(super) fn transfer_away(&mut self, group: GroupUid, why: Why) {
        if let Some(to) = self.successor(group) {
            self.history.because(group, why);
            _ = self.transfer(group, to);
        }
    }

    pub(super) fn transfer(&mut self, group: GroupUid, to: u64) -> Result<(), TransferRefused> {
        let replica = self
            .replicas
            .get_mut(&group)
            .expect("only hosted groups are led");
        replica.transfer(to)?;
        self.elections.given.insert(group, Instant::now());
        self.touch(group);
        Ok(())
    }

    /// Returns the live voter with the longest log. One that cannot write, is damaged or is being removed is chosen
    /// only if there is no other.
    fn successor(&self, group: GroupUid) -> Option<u64> {
        let replica = self.replicas.get(&group)?;
        let is_full = |peer: u64| self.elections.full.contains(&ReplicaId(peer).node());
        let order = election_priority(group, &replica.preference);
        let place = |peer: u64| place_in(&order, ReplicaId(peer).node());
        let group = replica.group();
        let members = group.members();
        let peers = group.peers();
        peers
            .iter()
            .filter(|peer| {
                peer.replica != group.replica() && members.voters.contains(&peer.replica)
            })
            .filter(|peer| {
                let replica = ReplicaId(peer.replica);
                self.elections.alive.contains_key(&replica.node())
                    && self.is_current_incarnation(replica)
            })
            // Nothing is gained by transferring from one full disk to another.
            .filter(|peer| !(self.disk_full && is_full(peer.replica)))
            .max_by_key(|peer| {
                let place = place(peer.replica);
                let can_write = !is_full(peer.replica);
                let stays = place != usize::MAX;
                let is_sound = !self
                    .damaged
                    .is_damaged_on(ReplicaId(peer.replica).node(), group.uid());
                (can_write, is_sound, stays, peer.matched, Reverse(place))
            })
            .map(|peer| peer.replica)
    }
}

impl Stood {
    fn awaits_votes(self, now: Instant) -> bool {
        now - self.at < VOTES_AFTER * 2_u32.pow(self.given_up.min(MOST_DOUBLINGS))
    }
}

/// Returns a node's position in the order; a node that is not listed comes last.
fn place_in(order: &[NodeId], node: NodeId) -> usize {
    let place = order.iter().position(|other| *other == node);
    place.unwrap_or(usize::MAX)
}

impl Replica {
    /// Returns the voter on a node, if it is almost caught up.
    fn able_to_lead(&self, node: NodeId) -> Option<u64> {
        let group = self.group();
        let members = group.members();
        let of_node = |voter: &&u64| ReplicaId(**voter).node() == node;
        let to = *members.voters.iter().find(of_node)?;
        let has_all =
            |peer: &Peer| peer.replica == to && peer.matched + MOST_MISSING >= group.last_index();
        let is_able =
            to != group.replica() && group.is_in_sync(to) && group.peers().iter().any(has_all);
        is_able.then_some(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupUid = GroupUid(1024);

    #[test]
    fn the_earliest_date_counts_once() {
        let mut elections = Elections::default();
        let now = Instant::now();
        let [early, late] = [1, 2].map(|seconds| now + Duration::from_secs(seconds));
        elections.schedule(GROUP, late);
        elections.schedule(GROUP, early);
        elections.schedule(GROUP, late);
        assert_eq!(elections.take_due(now), None);
        assert_eq!(elections.take_due(early), Some(GROUP));
        assert_eq!(elections.take_due(late), None);
    }

    #[test]
    fn who_voted_for_another_stands_at_a_later_date() {
        let mut elections = Elections::default();
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        elections.schedule(GROUP, now);
        elections.stand_back(GROUP);
        elections.schedule(GROUP, later);
        assert_eq!(elections.take_due(now), None);
        assert_eq!(elections.take_due(later), Some(GROUP));
    }

    #[test]
    fn a_date_of_the_last_election_does_not_disturb_the_next_one() {
        let mut elections = Elections::default();
        let now = Instant::now();
        elections.schedule(GROUP, now);
        elections.settled(GROUP, false);
        assert_eq!(elections.take_due(now), None);
        elections.schedule(GROUP, now);
        assert_eq!(elections.take_due(now), Some(GROUP));
    }
}
