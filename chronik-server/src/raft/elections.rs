//! Who stands for election when: at once where nobody leads and this node should, later where others come first.
//!
//! Raft's own timeouts remain as the backup. What is done here costs at most a vote that is refused: safety is Raft's.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::{Duration, Instant};

use chronik_core::group::{Group, Peer, TransferRefused};
use chronik_core::ids::{GroupUid, NodeId, ReplicaId};
use chronik_core::plan::succession::succession;
use chronik_fault::Fault;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::gossip::News;
use super::history::Why;
use super::inspect::Sight;
use super::replica::Replica;
use super::shard::Shard;
use crate::peer::{Doubt, Liveness};

/// What is known of other nodes, and when which group is looked at.
#[derive(Default)]
pub(super) struct Elections {
    /// Nodes that are there, and since when.
    alive: BTreeMap<NodeId, Instant>,
    /// Nodes that went, since when and why.
    gone: BTreeMap<NodeId, (Instant, Doubt)>,
    /// Which process of a node was there last.
    boots: BTreeMap<NodeId, u64>,
    /// Nodes that just went, or may have, and until when clients wait for those who take over.
    shaken: BTreeMap<NodeId, Instant>,
    /// Other nodes that should not lead, as they say themselves: their disks are full, or they stop.
    full: BTreeSet<NodeId>,
    due: BinaryHeap<Reverse<(Instant, GroupUid)>>,
    /// The time that counts of each group in `due`: the earliest one that was asked for.
    scheduled: BTreeMap<GroupUid, Instant>,
    /// Candidacies of this node, of groups that have no leader since then.
    stood: BTreeMap<GroupUid, Stood>,
    /// When this node let go of a group for another one to lead.
    given: BTreeMap<GroupUid, Instant>,
    /// This node stops, and leads nothing any more that another one could lead.
    leaves: bool,
    handing_over: Option<HandOver>,
    /// Groups whose leader an operator chose, and until when the preferred one does not get them back.
    held: BTreeMap<GroupUid, Instant>,
}

/// When this node stood last, and how many candidacies it had given up by then.
#[derive(Clone, Copy)]
struct Stood {
    at: Instant,
    given_up: u32,
}

/// Who waits until others lead.
struct HandOver {
    reply: oneshot::Sender<()>,
}

/// Between the candidacies of two survivors: the first must have had its chance.
const RANK_PAUSE: Duration = Duration::from_millis(400);
/// How soon a candidacy that came to nothing is repeated: survivors do not notice a death in the same millisecond,
/// and those who have not yet refuse without a word.
const REPEAT_AFTER: Duration = Duration::from_millis(50);
/// Votes that were asked for get this long to arrive: standing again begins another term. Each further time they get
/// twice as long, because every vote waits for a disk.
const VOTES_AFTER: Duration = Duration::from_millis(500);
const MOST_DOUBLINGS: u32 = 2;
/// Whoever a group was given to gets this long: then something went wrong.
const GIVEN_PAUSE: Duration = Duration::from_secs(2);
/// A node that starts waits for signs of a leader first: heartbeats come twice a second.
const START_PAUSE: Duration = Duration::from_millis(600);
/// An election that others began gets this long.
const OTHERS_PAUSE: Duration = Duration::from_millis(500);
/// Candidacies in one cycle, so that a dead node with many leaders does not stall everything else.
const MAX_CAMPAIGNS: usize = 200;
/// A node that just came back may be about to go again.
const SETTLED_AFTER: Duration = Duration::from_secs(10);
/// How long an operator's choice of a leader lasts.
const HOLD: Duration = Duration::from_secs(600);
/// How long clients that ask who leads wait for the end of an election. Most end before: a process that is gone is noticed
/// after 0.1 s.
const HEIRS_AFTER: Duration = Duration::from_millis(600);
/// The same while a node may be gone or not: a broken connection has been made again by then, or the node is suspected.
const CERTAIN_AFTER: Duration = Duration::from_millis(250);
/// Leaders that move back to their preferred nodes at once.
const MAX_TRANSFERS: usize = 50;
/// Entries that whoever takes over may lack: writes wait until it has them.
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

    /// It was suspected, and did not come back since.
    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        self.gone.contains_key(&node)
    }

    /// Whether time may pass more slowly for a group. The catalog's is always awake: every start and every new member
    /// waits for it.
    pub(super) fn lets_rest(&self, group: &Group) -> bool {
        group.uid() != GroupUid::META
            && group.rests(|replica| self.is_alive(ReplicaId(replica).node()))
    }

    /// What is known of every node that was ever heard of.
    pub(super) fn sights(&self, now: Instant) -> Vec<Sight> {
        let sight = |node: &NodeId, is_alive: bool, since: Instant| Sight {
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

    /// Nodes that no client can talk to, and since when.
    pub(super) fn away(&self) -> BTreeMap<NodeId, Instant> {
        let gone = self.gone.iter();
        let away = gone.filter(|(_, (_, why))| *why != Doubt::Stalled);
        away.map(|(node, (since, _))| (*node, *since)).collect()
    }

    /// Nodes whose partitions may be taken over just now.
    pub(super) fn shaken(&self) -> BTreeMap<NodeId, Instant> {
        self.shaken.clone()
    }

    /// Somebody leads a group: the next election is another matter.
    pub(super) fn settled(&mut self, group: GroupUid, leads_here: bool) {
        self.stood.remove(&group);
        self.given.remove(&group);
        // Or a hand-over at just that time would find this node in its way.
        self.scheduled.remove(&group);
        if !leads_here {
            self.held.remove(&group);
        }
    }

    /// Another node has this one's vote: standing before it could win would begin yet another term.
    pub(super) fn stand_back(&mut self, group: GroupUid) {
        self.scheduled.remove(&group);
    }

    fn schedule(&mut self, group: GroupUid, at: Instant) {
        if self.scheduled.get(&group).is_none_or(|before| at < *before) {
            self.scheduled.insert(group, at);
            self.due.push(Reverse((at, group)));
        }
    }

    /// A group that is to be looked at now.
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
                    // It came back before anybody missed it, and leads nothing of what the process before it led.
                    self.suspect(node);
                } else {
                    self.elections.shaken.remove(&node);
                }
                self.look_for_leaders(START_PAUSE);
                self.publish_view();
            }
            Liveness::Suspect { node, why } => {
                warn!(%node, "node is suspected: others lead its partitions");
                self.elections.alive.remove(&node);
                let now = Instant::now();
                self.elections.gone.insert(node, (now, why));
                self.elections.shaken.insert(node, now + HEIRS_AFTER);
                // Also who was gone: it may lead again what it led before its log stalled.
                self.suspect(node);
                self.publish_view();
            }
            Liveness::Unreachable(node) => {
                self.unreachable(node);
                // A connection to it broke. Its clients lost theirs at the same time, and ask at once who leads.
                if self.elections.is_alive(node) {
                    let until = Instant::now() + CERTAIN_AFTER;
                    self.elections.shaken.insert(node, until);
                    self.publish_view();
                }
            }
        }
    }

    /// A group just began here: the first of its nodes that is there stands at once, and alone.
    pub(super) fn elect_newborn(&mut self, group: GroupUid) {
        let Some(rank) = self.rank(group) else {
            return;
        };
        let pause = RANK_PAUSE * rank;
        self.elections.schedule(group, Instant::now() + pause);
    }

    /// Every group of the last run looks for a leader.
    pub(super) fn elect_after_start(&mut self) {
        let now = Instant::now();
        let groups: Vec<GroupUid> = self.replicas.keys().copied().collect();
        for group in groups {
            match self.replicas[&group].group().is_alone() {
                true => self.elections.schedule(group, now),
                // All nodes may start at once: those that stand in the same moment would take each other's votes.
                false => {
                    let pause = START_PAUSE + RANK_PAUSE * self.place_among(group, |_| true);
                    self.elections.schedule(group, now + pause);
                }
            }
        }
    }

    /// A group lost its leader, or an election began: if it comes to nothing, this node helps.
    pub(super) fn leader_lost(&mut self, group: GroupUid) {
        if let Some(rank) = self.rank(group) {
            let given = self.elections.given.get(&group);
            let is_given = given.is_some_and(|given| given.elapsed() < GIVEN_PAUSE);
            let first = if is_given { GIVEN_PAUSE } else { OTHERS_PAUSE };
            let pause = first + RANK_PAUSE * rank;
            self.elections.schedule(group, Instant::now() + pause);
        }
    }

    /// Who comes first asked for a vote that it cannot get, because it lacks entries that are here: the second in line
    /// need not wait any longer.
    pub(super) fn stand_instead(&mut self, group: GroupUid) {
        if let Some(rank) = self.rank(group) {
            let pause = RANK_PAUSE * rank.saturating_sub(1);
            self.elections.schedule(group, Instant::now() + pause);
        }
    }

    /// Stands for election where it is time.
    pub(super) fn run_elections(&mut self) {
        let now = Instant::now();
        for _ in 0..MAX_CAMPAIGNS {
            let Some(group) = self.elections.take_due(now) else {
                break;
            };
            self.stand(group, now);
        }
    }

    /// Lets others lead, as this node stops.
    pub(super) fn hand_over(&mut self, reply: oneshot::Sender<()>) {
        self.elections.handing_over = Some(HandOver { reply });
        self.elections.leaves = true;
        // Or those who get the groups would soon lead them back to the node that they prefer.
        self.tell_whether_to_lead();
        info!(
            groups = self.led_groups().len(),
            "leadership is handed over"
        );
        self.transfer_everything(Why::Stopping);
        self.note_handed_over();
    }

    /// Whoever waits for the end of the hand-over is told once nothing is left to hand over.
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

    /// Tries again to hand over what was not taken.
    pub(super) fn push_hand_over(&mut self) {
        if self.elections.is_handing_over() {
            self.transfer_everything(Why::Stopping);
            self.note_handed_over();
        }
    }

    /// Hands over whatever another node could lead.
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
        succession(group, &replica.preference)
            .into_iter()
            .filter(|node| self.elections.is_alive(*node))
            .filter_map(|node| self.able_to_lead(replica, node))
            .find(has_damaged_entries)
    }

    /// Says to the others whether they may hand something over to this node.
    pub(super) fn tell_whether_to_lead(&self) {
        let news = News::Full(self.disk_full || self.elections.leaves);
        // Whoever carries it is busy: the next round makes up for it.
        let _ = self.news.try_send(news);
        let _ = self
            .news
            .try_send(News::Damaged(self.damaged.local_groups()));
    }

    /// Another node says whether its disk is full, or it stops. Who just started says so as soon as it takes messages.
    pub(super) fn hear_full(&mut self, from: NodeId, is_full: bool) {
        match is_full {
            true => self.elections.full.insert(from),
            false => self.elections.full.remove(&from),
        };
        self.with_peers_on(from, Replica::greet);
    }

    /// Leads back to preferred nodes what others lead, a few at a time.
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

    /// An operator lets this node lead a group: for a while the preferred node does not get it back by itself.
    pub(super) fn keep_leading(&mut self, group: GroupUid) {
        let until = Instant::now() + HOLD;
        self.elections.held.insert(group, until);
        // Whoever hands over knows it too, but may be gone when somebody asks.
        self.history.because(group, Why::Operator);
    }

    /// Hands groups to the nodes that somebody wants to lead them, where that costs nobody anything.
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

    /// The replica on a node, if it could lead at once instead of this one.
    fn able_to_lead(&self, replica: &Replica, node: NodeId) -> Option<u64> {
        let to = replica.able_to_lead(node)?;
        let can_write = !self.elections.full.contains(&node);
        let is_sound = !self.damaged.is_damaged_on(node, replica.uid());
        (can_write && is_sound && self.is_of_today(ReplicaId(to))).then_some(to)
    }

    fn stand(&mut self, group: GroupUid, now: Instant) {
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
            // Who was only asked whether it would vote has written nothing.
            let given_up = stood.map_or(0, |stood| stood.given_up + u32::from(is_candidate));
            self.elections
                .stood
                .insert(group, Stood { at: now, given_up });
            self.touch(group);
        }
        self.elections
            .schedule(group, now + REPEAT_AFTER + RANK_PAUSE * rank);
    }

    /// Whether this node may lead a group now, and nobody should rather.
    pub(super) fn comes_first(&self, group: GroupUid) -> bool {
        !self.elections.is_handing_over() && self.rank(group) == Some(0)
    }

    /// How many of a group's voters that are there come before this one; none if they are too few to elect anybody.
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

    /// How many of a group's voters that count come before this node.
    fn place_among(&self, group: GroupUid, counts: impl Fn(NodeId) -> bool) -> u32 {
        let replica = &self.replicas[&group];
        let order = succession(group, &replica.preference);
        let place = |node: NodeId| (place_in(&order, node), node);
        let own = place(self.settings.node);
        let members = replica.group().members();
        let nodes = members.voters.iter().map(|voter| ReplicaId(*voter).node());
        let before = nodes.filter(|node| counts(*node) && place(*node) < own);
        u32::try_from(before.count()).unwrap_or(u32::MAX)
    }

    /// Groups without a leader are looked at soon.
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

    /// The leaders of a node are given up: whoever is first among the survivors stands.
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
        self.with_peers_on(node, |replica, peer| replica.bury(peer));
        self.abdicate_where_alone();
    }

    /// Gives up what this node leads with too few others there to commit anything: clients that wait would wait for
    /// as long as it takes Raft to count, and others may lead already.
    fn abdicate_where_alone(&mut self) {
        let me = self.settings.node;
        let is_there = |voter: u64| {
            let node = ReplicaId(voter).node();
            // Who only waits for its disk goes on by itself, and nobody else could lead without it.
            let stalls = matches!(self.elections.gone.get(&node), Some((_, Doubt::Stalled)));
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
        self.abdicate_from(groups);
    }

    fn abdicate_from(&mut self, groups: Vec<GroupUid>) {
        for group in groups {
            if let Some(replica) = self.replicas.get_mut(&group) {
                replica.abdicate();
                self.touch(group);
            }
        }
    }

    /// A process that got no time for so long may have been replaced, and what it would show first is what was there
    /// before. It leads nothing until it was elected again.
    pub(super) fn notice_absence(&mut self, now: Instant) {
        let late = now.saturating_duration_since(self.upkeep.due);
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
        self.abdicate_from(groups);
    }

    /// What was sent to a node may be lost: leaders probe before they send more.
    fn unreachable(&mut self, node: NodeId) {
        self.with_peers_on(node, |replica, peer| replica.unreachable(peer));
    }

    /// Tells each leader here something of its peer on a node.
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

    /// The voter that is there and has most of the log; one that cannot write, is damaged or is to leave only if there is no other.
    fn successor(&self, group: GroupUid) -> Option<u64> {
        let replica = self.replicas.get(&group)?;
        let is_full = |peer: u64| self.elections.full.contains(&ReplicaId(peer).node());
        let order = succession(group, &replica.preference);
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
                self.elections.alive.contains_key(&replica.node()) && self.is_of_today(replica)
            })
            // From one full disk to the next nothing is won.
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

/// The place of a node among others; one that is not there comes last.
fn place_in(order: &[NodeId], node: NodeId) -> usize {
    let place = order.iter().position(|other| *other == node);
    place.unwrap_or(usize::MAX)
}

impl Replica {
    /// The voter on a node, if it lacks next to nothing.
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
