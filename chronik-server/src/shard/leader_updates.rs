//! Leader and ISR updates that leaders broadcast to all nodes.
//!
//! Nodes with a replica learn the leader through Raft. The other nodes learn it here, and all nodes learn here which
//! replicas lag.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_core::ids::{GroupUid, NodeId, ReplicaId};

use super::maintenance::MEMBERS_EVERY;
use super::shard::Shard;
use crate::rpc::{CleanLog, LeaderAndIsr};

/// An update that one node broadcasts to all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeUpdate {
    LeaderAndIsr(Vec<LeaderAndIsr>),
    /// The clean offsets of the sender's compacted logs.
    CleanOffsets(Vec<CleanLog>),
    /// Whether the sender is ineligible to lead: its disk is full, or it is shutting down.
    LeaderIneligible(bool),
    /// All groups whose replica on the sender is damaged.
    Damaged(Vec<GroupUid>),
}

/// The updates sent last, and the round counter that triggers a full resend.
#[derive(Default)]
pub(super) struct LeaderUpdates {
    told: BTreeMap<GroupUid, LeaderAndIsr>,
    rounds: u32,
}

/// Number of rounds between full resends, since a node may have missed an update.
const TELL_ALL_EVERY: u32 = 10;

/// The time between two rounds in which a leader announces all its partitions.
pub(super) fn full_round_interval(tick: Duration) -> Duration {
    tick.max(MEMBERS_EVERY) * TELL_ALL_EVERY
}

impl Shard {
    /// Broadcasts the changes in the groups that this node leads.
    pub(super) fn gossip(&mut self) {
        if self.is_single() {
            return;
        }
        self.gossip.rounds += 1;
        let tells_all = self.gossip.rounds.is_multiple_of(TELL_ALL_EVERY);
        let Some(catalog) = self.meta().map(|meta| meta.catalog.clone()) else {
            return;
        };
        let mut leads = BTreeMap::new();
        for (uid, replica) in &self.replicas {
            let group = replica.group();
            if group.leadership().leader == 0 && !group.is_candidate() {
                leads.insert(*uid, LeaderAndIsr::leaderless(*uid, replica.epoch()));
            }
            if !replica.is_serving() || *uid == GroupUid::META {
                continue;
            }
            let members = group.members();
            // A wiped node is in the ISR only once its new replica is a voter and the old one is not, whatever the old
            // one held: while both are voters, one more node failure can lose the group.
            let keeps_up = |node: &NodeId| {
                let present = replica.number_of(*node, &catalog).0;
                let is_needed = |voters: &Vec<u64>| voters.is_empty() || voters.contains(&present);
                members.voters.contains(&present)
                    && is_needed(&members.voters_outgoing)
                    && group.is_in_sync(present)
                    && !self.damaged.is_damaged_on(*node, *uid)
            };
            let nodes = replica.preference.iter().copied();
            let lagging = nodes.filter(|node| !keeps_up(node)).collect();
            let settled = replica.moving.filter(|_| replica.has_arrived(&catalog));
            let voters = members.voters.iter().chain(&members.voters_outgoing);
            let voters = voters.filter(|_| replica.moving.is_some());
            let told = LeaderAndIsr {
                group: *uid,
                epoch: replica.epoch(),
                is_leader: true,
                lagging,
                settled: settled.unwrap_or(0),
                voters: voters.copied().map(ReplicaId).collect(),
            };
            replica.status.set_lagging(&told.lagging);
            leads.insert(*uid, told);
        }
        let settled: Vec<LeaderAndIsr> = leads
            .values()
            .filter(|told| told.settled != 0)
            .cloned()
            .collect();
        self.finish_moves(&settled);
        let is_news =
            |told: &&LeaderAndIsr| tells_all || self.gossip.told.get(&told.group) != Some(told);
        let news: Vec<LeaderAndIsr> = leads.values().filter(is_news).cloned().collect();
        self.gossip.told = leads;
        if !news.is_empty() {
            // If the sending task is busy, the next full round repeats the update.
            let _ = self.news.try_send(NodeUpdate::LeaderAndIsr(news));
        }
        if tells_all {
            self.announce_eligibility();
            let logs = self.clean_logs();
            if !logs.is_empty() {
                let _ = self.news.try_send(NodeUpdate::CleanOffsets(logs));
            }
        }
    }

    /// A node has a new incarnation: it is out of every ISR until the leaders report otherwise.
    pub(super) fn note_new_life(&mut self, node: NodeId) {
        let Some(meta) = self.meta() else {
            return;
        };
        let topics = meta.catalog.topics.values();
        let partitions = topics.flat_map(|topic| &topic.partitions);
        for partition in partitions.filter(|partition| partition.replicas.contains(&node)) {
            if let Some(status) = self.statuses.get(&partition.group) {
                status.add_lagging(node);
                let known = status.leader();
                if known.node == Some(node) && !self.replicas.contains_key(&partition.group) {
                    status.publish(known.epoch, None);
                }
            }
        }
    }

    /// Handles another node's leader and ISR updates for the groups that it leads.
    pub(super) fn hear(&mut self, from: NodeId, news: Vec<LeaderAndIsr>) {
        self.finish_moves(&news);
        for LeaderAndIsr {
            group,
            epoch,
            is_leader,
            lagging,
            settled: _,
            voters,
        } in news
        {
            let Some(status) = self.statuses.get(&group).cloned() else {
                continue;
            };
            let known = status.leader();
            if !is_leader {
                if known.node == Some(from) && known.epoch <= epoch {
                    self.forget_leader(group);
                }
                continue;
            }
            if let Some(belong) = &self.belong {
                self.readiness.note_leader(belong.replica, group, &voters);
            }
            let is_hosted = self.replicas.contains_key(&group);
            if !is_hosted && epoch >= known.epoch {
                status.publish(epoch, Some(from));
                if known.node != Some(from) {
                    self.leader_changes.send_modify(|changes| *changes += 1);
                }
                self.group_has_leader(group);
            }
            if epoch >= known.epoch {
                status.set_lagging(&lagging);
            }
        }
    }

    /// The leader that this node knows reports that it has stepped down, and no successor is known.
    fn forget_leader(&mut self, group: GroupUid) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            let known = replica.group().leadership();
            // A message of this cycle may have begun another term, which is not published yet.
            if known.term == replica.group().term() {
                replica.group_mut().forget_leader(known.leader);
                self.touch(group);
            }
        } else if let Some(status) = self.statuses.get(&group) {
            status.publish(status.leader().epoch, None);
            self.leader_changes.send_modify(|changes| *changes += 1);
        }
    }
}
