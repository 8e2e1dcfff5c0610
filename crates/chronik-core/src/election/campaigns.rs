//! Which of a node's leaderless groups campaigns next, and how long each waits before it tries again.
//!
//! A campaign first waits for its deadline, then for a slot. While more groups wait than there are slots, the node has
//! a *backlog*: it backs off with jitter, derives its timeouts from the elections that it won, and leaves other nodes'
//! groups to them for as long as they make progress. Without a backlog none of this delays a campaign.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_fault::injected;

use super::Settings;
use super::queue::CampaignQueue;
use super::slots::Slots;
use crate::ids::GroupUid;
use crate::time::Time;

pub(super) struct Campaigns<T> {
    settings: Settings,
    scheduled: CampaignQueue<T>,
    /// Campaigns that are due, in the order in which they get a slot.
    due: BTreeMap<(Priority, u64), GroupUid>,
    in_flight: Slots<T>,
    groups: BTreeMap<GroupUid, Election<T>>,
    /// Orders the retries.
    retries: u64,
    has_backlog: bool,
    /// A moving average of the time that this node needs to win an election.
    latency: Duration,
    /// When another node last got this node's vote or won an election that it waited for, or else when the backlog began.
    others_progress_at: Option<T>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The metadata group, and groups for which clients wait.
    Urgent,
    /// This node is the first candidate.
    First,
    Retry,
    /// Another node is the first candidate.
    Backup,
    /// The group keeps failing, as behind a one-way network partition. Many such groups would fill all slots for ever.
    Last,
}

/// What this node did since a group last had a leader.
#[derive(Clone, Copy)]
struct Election<T> {
    /// Its key among the campaigns that are due.
    position: Option<(Priority, u64)>,
    campaigned: Option<Campaigned<T>>,
    attempts: u32,
    /// The candidacies that timed out. A failed pre-vote does not count: it makes the other nodes write nothing.
    timeouts: u32,
    /// The candidates that this node voted for.
    votes: u32,
    is_wanted: bool,
    /// The first candidate cannot win.
    is_promoted: bool,
}

/// When this node first campaigned in an election, and when it last did.
#[derive(Clone, Copy)]
struct Campaigned<T> {
    first_at: T,
    last_at: T,
}

/// A backlog ends when this fraction of the slots would hold all waiting groups.
const BACKLOG_END_DIVISOR: usize = 16;
const BACKLOG_TIMEOUT_FACTOR: u32 = 4;
const MAX_RETRY_DOUBLINGS: u32 = 5;
/// After this many campaigns a group goes last, even if clients wait for it.
const MAX_PRIORITY_ATTEMPTS: u32 = 16;
/// The weight of the past in the moving average.
const LATENCY_SAMPLES: u32 = 16;

impl<T: Time> Campaigns<T> {
    pub(super) fn new(settings: Settings) -> Self {
        Campaigns {
            settings,
            scheduled: CampaignQueue::new(),
            due: BTreeMap::new(),
            in_flight: Slots::new(),
            groups: BTreeMap::new(),
            retries: 0,
            has_backlog: false,
            latency: Duration::ZERO,
            others_progress_at: None,
        }
    }

    /// The campaigns that are scheduled or due.
    pub(super) fn waiting(&self) -> usize {
        self.scheduled.count() + self.due.len()
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.count()
    }

    pub(super) fn is_waiting(&self, group: GroupUid) -> bool {
        let election = self.groups.get(&group);
        self.scheduled.contains(group)
            || election.is_some_and(|election| election.position.is_some())
    }

    pub(super) fn next_deadline(&self, now: T) -> Option<T> {
        let next_start = self.next_start(now).map(|(at, _)| at);
        self.scheduled
            .next_deadline()
            .into_iter()
            .chain(next_start)
            .min()
    }

    pub(super) fn schedule(&mut self, group: GroupUid, at: T) {
        self.scheduled.schedule(group, at);
    }

    /// Cancels a group's next campaign. Its backoff remains.
    pub(super) fn cancel(&mut self, group: GroupUid) {
        self.scheduled.cancel(group);
        self.leave_due(group);
    }

    pub(super) fn remove(&mut self, group: GroupUid) {
        self.cancel(group);
        self.in_flight.release(group);
        self.groups.remove(&group);
    }

    pub(super) fn on_leader_elected(&mut self, now: T, group: GroupUid, is_local: bool) {
        let campaigned = self
            .groups
            .get(&group)
            .and_then(|election| election.campaigned);
        if !is_local && self.is_waiting(group) {
            self.others_progress_at = Some(now);
        } else if let Some(campaigned) = campaigned
            && is_local
        {
            let sample = (now - campaigned.first_at).min(self.settings.max_vote_timeout);
            self.latency = (self.latency * (LATENCY_SAMPLES - 1) + sample) / LATENCY_SAMPLES;
        }
        self.remove(group);
    }

    /// This node has voted for another one. Campaigning before that candidate could win would start yet another term.
    pub(super) fn on_voted_for_other(&mut self, now: T, group: GroupUid) {
        self.cancel(group);
        self.in_flight.release(group);
        self.others_progress_at = Some(now);
        let election = self.election(group);
        election.votes = election.votes.saturating_add(1);
    }

    /// This node has won a pre-vote. The election keeps its slot while the votes are written to disk.
    pub(super) fn on_candidacy(&mut self, now: T, group: GroupUid) {
        if self.has_backlog && self.has_slot(group) {
            let timeout = self.stretch(self.settings.vote_timeout);
            self.in_flight.occupy(group, now + timeout);
        }
    }

    /// The time that another node gets to win. It doubles like that node's own timeout.
    pub(super) fn other_election_timeout(&self, group: GroupUid) -> Duration {
        let failed = self
            .groups
            .get(&group)
            .map_or(0, |election| election.votes.saturating_sub(1));
        self.back_off(self.settings.other_election_timeout, failed)
    }

    pub(super) fn mark_wanted(&mut self, group: GroupUid) {
        let election = self.election(group);
        election.is_wanted = true;
        if election.position.is_some() {
            self.enqueue(group, true);
        }
    }

    pub(super) fn promote(&mut self, group: GroupUid) {
        self.election(group).is_promoted = true;
    }

    /// Frees the slots that have timed out, and notes whether there is a backlog.
    pub(super) fn update(&mut self, now: T) {
        self.in_flight.expire(now);
        let limit = if self.has_backlog {
            self.settings.max_elections / BACKLOG_END_DIVISOR
        } else {
            self.settings.max_elections
        };
        let has_backlog = self.waiting() > limit && !injected!(ElectionsUnbounded);
        if has_backlog && !self.has_backlog {
            self.others_progress_at = Some(now);
        }

        self.has_backlog = has_backlog;
    }

    /// Returns a group whose deadline has passed.
    pub(super) fn pop_scheduled(&mut self, now: T) -> Option<GroupUid> {
        self.scheduled.pop_due(now)
    }

    pub(super) fn has_slot(&self, group: GroupUid) -> bool {
        self.in_flight.contains(group)
    }

    /// Lets a group wait for a slot.
    pub(super) fn enqueue(&mut self, group: GroupUid, is_first_candidate: bool) {
        self.leave_due(group);
        let election = *self.election(group);
        self.retries += 1;
        let position = if election.attempts >= MAX_PRIORITY_ATTEMPTS && group != GroupUid::META {
            (Priority::Last, self.retries)
        } else if election.is_wanted || group == GroupUid::META {
            (Priority::Urgent, group.0)
        } else if election.attempts > 0 {
            (Priority::Retry, self.retries)
        } else if is_first_candidate || election.is_promoted {
            (Priority::First, group.0)
        } else {
            // From the other end than the first candidate, so that both rarely campaign in the same group.
            (Priority::Backup, u64::MAX - group.0)
        };
        self.election(group).position = Some(position);
        let displaced = self.due.insert(position, group);
        debug_assert!(displaced.is_none(), "no two groups share a position");
    }

    /// Returns the next group that may campaign now.
    pub(super) fn pop_admitted(&mut self, now: T) -> Option<GroupUid> {
        let (_, group) = self.next_start(now).filter(|(at, _)| *at <= now)?;
        self.leave_due(group);
        Some(group)
    }

    /// Whether the votes that this node requested may still arrive. Campaigning again would start another term. Slow disks
    /// add `disk_time` to the timeout.
    pub(super) fn awaits_votes(&self, now: T, group: GroupUid, disk_time: Duration) -> bool {
        self.groups.get(&group).is_some_and(|election| {
            let timeout = self.back_off(self.settings.vote_timeout, election.timeouts);
            let timeout = self.add_jitter(timeout, group, election.timeouts);
            election
                .campaigned
                .is_some_and(|campaigned| now < campaigned.last_at + timeout + disk_time)
        })
    }

    pub(super) fn record_campaign(&mut self, now: T, group: GroupUid, was_candidate: bool) {
        let election = self.election(group);
        let first_at = election.campaigned.map(|campaigned| campaigned.first_at);
        election.timeouts += u32::from(was_candidate && first_at.is_some());
        election.attempts = election.attempts.saturating_add(1);
        election.campaigned = Some(Campaigned {
            first_at: first_at.unwrap_or(now),
            last_at: now,
        });

        // Retries do not renew the slot, or groups that cannot be won would keep all others waiting.
        if !self.has_slot(group) {
            let timeout = self
                .settings
                .vote_timeout
                .max(self.latency * u32::from(self.has_backlog));
            self.in_flight.occupy(group, now + timeout);
        }
    }

    pub(super) fn retry_delay(&self, group: GroupUid) -> Duration {
        let attempts = self
            .groups
            .get(&group)
            .map_or(0, |election| election.attempts);
        let doublings = if self.has_backlog {
            attempts.min(MAX_RETRY_DOUBLINGS)
        } else {
            0
        };
        let delay = self.settings.retry_delay * 2_u32.pow(doublings);
        self.add_jitter(delay, group, attempts)
    }

    /// Doubles a timeout for each failed election. It has to outgrow two fsyncs in a row, first the candidate's and then
    /// the voter's, or slow disks would never elect a leader.
    fn back_off(&self, timeout: Duration, failed: u32) -> Duration {
        if self.has_backlog {
            let doublings = failed.min(self.settings.max_vote_timeout_doublings);
            return self.stretch(timeout) * 2_u32.pow(doublings);
        }

        let doubled = timeout.saturating_mul(2_u32.saturating_pow(failed));
        doubled.min(self.settings.max_vote_timeout)
    }

    /// Under a backlog, lengthens a timeout: there is other work to do meanwhile, and a retry would add to it.
    fn stretch(&self, timeout: Duration) -> Duration {
        if self.has_backlog {
            (2 * self.latency)
                .max(BACKLOG_TIMEOUT_FACTOR * timeout)
                .min(self.settings.max_vote_timeout)
        } else {
            timeout
        }
    }

    /// Returns the first of the campaigns that are due, and when it can start at the earliest.
    fn next_start(&self, now: T) -> Option<(T, GroupUid)> {
        let (&(priority, _), &group) = self.due.first_key_value()?;
        let slots = match priority {
            _ if injected!(ElectionsUnbounded) => usize::MAX,
            Priority::Urgent => 2 * self.settings.max_elections,
            _ => self.settings.max_elections,
        };
        let slot_at = if self.in_flight.count() < slots {
            now
        } else {
            self.in_flight.next_deadline()?
        };

        // Under a backlog, a group is left to its first candidate for as long as other nodes make progress.
        if priority == Priority::Backup
            && self.has_backlog
            && let Some(progress_at) = self.others_progress_at
        {
            let timeout = self.stretch(self.settings.other_election_timeout);
            return Some((slot_at.max(progress_at + timeout), group));
        }

        Some((slot_at, group))
    }

    /// Under a backlog, adds up to half of a delay: a part that differs between nodes, groups and attempts.
    fn add_jitter(&self, delay: Duration, group: GroupUid, attempt: u32) -> Duration {
        if !self.has_backlog {
            return delay;
        }
        let mix = |hash: u64, value: u64| {
            (hash.rotate_left(32) ^ value).wrapping_mul(0x9E37_79B9_7F4A_7C15)
        };
        let hash = [self.settings.node.0, group.0, attempt.into()]
            .into_iter()
            .fold(0, mix);
        delay + delay * (hash >> 56) as u32 / 512
    }

    fn election(&mut self, group: GroupUid) -> &mut Election<T> {
        self.groups.entry(group).or_insert(Election {
            position: None,
            campaigned: None,
            attempts: 0,
            timeouts: 0,
            votes: 0,
            is_wanted: false,
            is_promoted: false,
        })
    }

    fn leave_due(&mut self, group: GroupUid) {
        let election = self.groups.get_mut(&group);
        if let Some(position) = election.and_then(|election| election.position.take()) {
            self.due.remove(&position);
        }
    }
}
