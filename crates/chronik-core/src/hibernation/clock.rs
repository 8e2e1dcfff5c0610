//! Decides which Raft groups a tick visits: those that are awake, and those whose turn it is in a slow rotation.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;

use chronik_fault::injected;

use crate::ids::GroupUid;
use crate::raft::{PeerHealth, RaftGroup};
use crate::shard::{SLOTS, slot_of};

/// The groups of one shard, and which of them are awake.
#[derive(Debug, Default)]
pub struct Clock {
    /// All groups, by slot.
    groups: BTreeSet<(usize, GroupUid)>,
    /// Groups that could not hibernate when last seen, or must be examined again.
    awake: BTreeSet<GroupUid>,
    /// Where the previous tick stopped, if it could not visit all of `awake`.
    last_awake: Option<GroupUid>,
    /// Ticks since the rotation began.
    phase: usize,
    /// The first slot that has not had its turn in this rotation.
    next_slot: usize,
}

/// A group to pass to [`Clock::tick`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    pub group: GroupUid,
    /// It is the group's turn in the slow rotation, which comes for groups that are awake too.
    pub has_turn: bool,
}

/// What a tick did to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticked {
    /// The group must be drained.
    pub has_output: bool,
    /// Its ISR or the lag of its followers may differ from that at its previous tick.
    pub has_changed: bool,
}

const MIN_SLOWDOWN: usize = 4;
const MAX_SLOWDOWN: usize = 64;
/// The slowdown keeps the cost of hibernating partitions at that of this many that are awake.
const AWAKE_EQUIVALENT: usize = 1600;
/// Minimum number of groups that have their turn together, so that a few frames carry all their heartbeats.
const MIN_TURN: usize = 512;
/// If more groups are awake, they take turns. That slows them far less than their hibernating followers are slowed.
const MAX_AWAKE_PER_TICK: usize = 8192;

/// How many times more slowly a hibernating group ticks. A leader and its followers must agree on it, so it depends only
/// on the catalog.
pub fn slowdown(partitions: usize) -> usize {
    let needed = partitions.div_ceil(AWAKE_EQUIVALENT).next_power_of_two();
    needed.clamp(MIN_SLOWDOWN, MAX_SLOWDOWN)
}

impl Clock {
    pub fn add(&mut self, group: GroupUid) {
        self.groups.insert((slot_of(group), group));
        self.awake.insert(group);
    }

    pub fn remove(&mut self, group: GroupUid) {
        self.groups.remove(&(slot_of(group), group));
        self.awake.remove(&group);
    }

    pub fn awake_count(&self) -> usize {
        self.awake.len()
    }

    /// Returns the groups in a fixed order, from the first or from the one after `previous`, which need not exist.
    pub fn groups_after(&self, previous: Option<GroupUid>) -> impl Iterator<Item = GroupUid> {
        let start = previous.map_or(Unbounded, |group| Excluded((slot_of(group), group)));
        let groups = self.groups.range((start, Unbounded));
        groups.map(|(_, group)| *group)
    }

    /// Wakes a group unless it may hibernate. Call it after every drain.
    pub fn observe(&mut self, raft: &mut RaftGroup, health: impl Fn(u64) -> PeerHealth) {
        if !may_hibernate(raft, health) {
            raft.set_hibernating(false);
            self.awake.insert(raft.uid());
        }
    }

    /// The health of a node has changed: the next ticks examine every group.
    pub fn wake_all(&mut self) {
        self.awake = self.groups.iter().map(|(_, group)| *group).collect();
    }

    /// Starts a tick, and returns its groups. `period` is the slowdown times the ticks between two heartbeats.
    pub fn advance(&mut self, period: usize) -> Vec<Due> {
        let slots = self.next_turn(period);
        let first_of = |slot| (slot, GroupUid(0));
        let in_turn = self
            .groups
            .range(first_of(slots.start)..first_of(slots.end));
        let due = |group, has_turn| Due { group, has_turn };
        let mut all: Vec<Due> = in_turn.map(|(_, group)| due(*group, true)).collect();
        let others = self.next_awake().into_iter();
        let others = others.filter(|group| !slots.contains(&slot_of(*group)));
        all.extend(others.map(|group| due(group, false)));
        all
    }

    /// Ticks a group that [`Clock::advance`] returned, or lets it hibernate.
    pub fn tick(
        &mut self,
        due: Due,
        raft: &mut RaftGroup,
        health: impl Fn(u64) -> PeerHealth,
    ) -> Ticked {
        let is_hibernating = may_hibernate(raft, &health);
        raft.set_hibernating(is_hibernating);
        let has_turn = due.has_turn && !raft.is_sole_member();
        let mut has_changed = true;
        if is_hibernating {
            has_changed = self.awake.remove(&due.group);
            if has_turn {
                let in_sync = raft.in_sync_count();
                raft.tick_hibernating();
                has_changed |= raft.in_sync_count() != in_sync;
            }
        } else {
            self.awake.insert(due.group);
            raft.tick();
        }

        if has_turn {
            has_changed |= raft.remove_from_isr(|peer| health(peer) == PeerHealth::Lost);
        }
        Ticked {
            has_output: has_turn || !is_hibernating,
            has_changed,
        }
    }

    fn next_turn(&mut self, period: usize) -> Range<usize> {
        self.phase += 1;
        let first = self.next_slot;
        if self.phase >= period {
            self.phase = 0;
            self.next_slot = 0;
            return first..SLOTS;
        }
        let turns = (self.groups.len() / MIN_TURN).clamp(1, period);
        self.next_slot = first.max(self.phase * turns / period * SLOTS / turns);
        first..self.next_slot
    }

    /// The metadata group is in every tick: its followers on other nodes tick at full speed.
    fn next_awake(&mut self) -> Vec<GroupUid> {
        let last = self.last_awake.unwrap_or(GroupUid::META);
        let later = self.awake.range((Excluded(last), Unbounded));
        let partitions = later.chain(self.awake.range(..=last)).copied();
        let partitions = partitions.filter(|group| *group != GroupUid::META);
        let mut groups: Vec<GroupUid> = partitions.take(MAX_AWAKE_PER_TICK).collect();
        self.last_awake = groups.get(MAX_AWAKE_PER_TICK - 1).copied();
        groups.extend(self.awake.get(&GroupUid::META));
        groups
    }
}

/// The metadata group hibernates only on a single node: every startup and every new member waits for it.
fn may_hibernate(raft: &RaftGroup, health: impl Fn(u64) -> PeerHealth) -> bool {
    let health = |peer| {
        if injected!(HibernatesThroughSuspicion) {
            PeerHealth::Alive
        } else {
            health(peer)
        }
    };
    (raft.uid() != GroupUid::META && raft.is_idle(health)) || raft.is_sole_member()
}
