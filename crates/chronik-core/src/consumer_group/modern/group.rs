//! A live group with the consumer protocol: its epochs, the reconciliation of its members, and its writes.
//!
//! The live state runs ahead of the log. One append at a time carries the difference, so that a failed append is never
//! followed by one that builds on it, and responses wait until the log has what they show.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;

use chronik_fault::injected;
use siphasher::sip::SipHasher13;

use super::assignor::Class;
use super::live_state::LiveState;
use super::pattern::Matcher;
use super::state::{ModernState, partitions_bytes};
use crate::catalog::{Catalog, GroupKey};
use crate::consumer_group::coordinator::Context;
use crate::consumer_group::error::GroupError;
use crate::consumer_group::index::{ByMember, Deadlines};
use crate::consumer_group::message::*;
use crate::consumer_group::records::modern::*;
use crate::consumer_group::records::{GroupMetadata, Record};
use crate::consumer_group::work::{self, Work};
use crate::coordinator::Ticket;

/// The epoch of a static member that has left and may return within its session.
pub(super) const PAUSED_EPOCH: i32 = -2;
/// How many members expire together, so that their tombstones fit one batch.
const EXPIRED_MAX: usize = 100;
/// How long no member expires after a failed append: a rebalance timeout of 0 would repeat that append at once.
const RETRY_DELAY_MS: u64 = 100;

#[derive(Clone, Debug, Default)]
pub(in crate::consumer_group) struct ModernGroup {
    id: String,
    state: LiveState,
    timers: ByMember<Timers>,
    /// When each member's timers are looked at next.
    checks: Deadlines,
    /// No member expires earlier, whatever its timers say.
    expiry_resumes_ms: u64,
    matchers: BTreeMap<String, Matcher>,
    matchers_bytes: usize,
    /// The catalog version that the topics hash covers; none after a change of subscriptions.
    hashed_version: Option<u64>,
    /// The targets are not computed again before this time.
    next_assignment_ms: u64,
    /// How many partitions the targets had when they were computed. The group stays charged for them when members
    /// leave, because it may assign them again without asking for room.
    target_partitions: usize,
    /// Whether the last computation of targets was skipped for lack of memory.
    lacks_room: bool,
    /// Responses that wait for the next append.
    waiting: Vec<(Ticket, Reply)>,
    /// Responses that wait for the append in flight, if there is one.
    in_flight: Option<Vec<(Ticket, Reply)>>,
    log_kind: LogKind,
}

/// The kind of group that the log has once the append in flight completes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LogKind {
    #[default]
    Classic,
    Modern,
}

#[derive(Clone, Copy, Debug)]
struct Timers {
    heard_at_ms: u64,
    /// When the member must have revoked its partitions or, with the classic protocol, have rejoined.
    rebalance_ends_ms: Option<u64>,
}

impl ModernGroup {
    /// Takes over from a classic or an empty group; the first append replaces that one's record.
    pub(super) fn new(id: &str, state: ModernState, now_ms: u64) -> ModernGroup {
        let members = Vec::from_iter(state.members.keys().cloned());
        let target_partitions: usize = state.targets.values().map(BTreeSet::len).sum();
        let mut group = ModernGroup {
            id: id.to_owned(),
            state: LiveState::new(state),
            target_partitions,
            ..ModernGroup::default()
        };

        for member_id in members {
            group.start_timers(&member_id, now_ms);
            if !group.state.currents[&member_id].revoking.is_empty() {
                group.start_rebalance_timer(&member_id, now_ms);
            }
        }
        group
    }

    /// Resumes from the log; every member has one session to reconnect.
    pub(in crate::consumer_group) fn load(id: &str, logged: &ModernState, now_ms: u64) -> Self {
        let mut group = ModernGroup::new(id, logged.clone(), now_ms);
        group.state.take_changes();
        group.log_kind = LogKind::Modern;
        group
    }

    /// Keeps the sessions running after a failed append, which could otherwise renew them for ever.
    pub(super) fn inherit_sessions(&mut self, failed: &ModernGroup, now_ms: u64) {
        self.expiry_resumes_ms = now_ms.saturating_add(RETRY_DELAY_MS);
        self.next_assignment_ms = failed.next_assignment_ms;
        self.target_partitions = self.target_partitions.max(failed.target_partitions);
        for (member_id, timers) in self.timers.iter_mut() {
            if let Some(before) = failed.timers.get(member_id) {
                timers.heard_at_ms = before.heard_at_ms;
            }
        }
    }

    pub(in crate::consumer_group) fn state(&self) -> &LiveState {
        &self.state
    }

    pub(in crate::consumer_group) fn memory_bytes(&self) -> usize {
        // Each of a member's three records repeats the group id, and one append can carry those of all members.
        let keys_bytes = 3 * self.state.members.len() * self.id.len();
        let targets_bytes = partitions_bytes(self.target_partitions);
        self.state.memory_bytes().max(targets_bytes) + self.matchers_bytes + keys_bytes
    }

    /// Whether members wait for an assignment that the group's owner has no memory for.
    pub(in crate::consumer_group) fn is_stalled(&self) -> bool {
        self.lacks_room && !self.state.members.is_empty()
    }

    pub(in crate::consumer_group) fn next_deadline_ms(&self) -> u64 {
        let check_ms = self.checks.earliest_ms().unwrap_or(u64::MAX);
        check_ms.max(self.expiry_resumes_ms)
    }

    /// Validates a member's identity. A static member is fenced if another member id holds its instance id.
    pub(super) fn find_member(
        &self,
        member: &MemberRef,
    ) -> Result<(&MemberInfo, &Current), GroupError> {
        let instance_id = member.instance_id.as_deref();
        match self.state.members.get(&member.member_id) {
            Some(info) if instance_id.is_none() || info.instance_id.as_deref() == instance_id => {
                Ok((info, &self.state.currents[&member.member_id]))
            }
            _ if self.state.holder_of(instance_id).is_some() => Err(GroupError::FencedInstanceId),
            _ => Err(GroupError::UnknownMemberId),
        }
    }

    /// Validates a commit. An older epoch may commit the partitions that the member has held since then (KIP-1251).
    pub(in crate::consumer_group) fn check_commit(
        &self,
        context: &Context<'_>,
        request: &CommitRequest,
    ) -> Result<(), GroupError> {
        if request.generation < 0 && self.state.members.is_empty() {
            return Ok(());
        }

        let (info, current) = self.find_member(&request.member)?;
        let has_held = |topic: &CommittedTopic| {
            let id = context.catalog.topic(&topic.topic).map(|topic| topic.id);
            topic.partitions.iter().all(|committed| {
                let since = id.map(|id| (id, committed.partition)).and_then(|key| {
                    current
                        .assigned
                        .get(&key)
                        .or_else(|| current.revoking.get(&key))
                });
                since.is_some_and(|since| *since <= request.generation)
                    || injected!(OldEpochCommits)
            })
        };

        let is_older = request.generation < current.epoch;
        if request.generation == current.epoch || is_older && request.topics.iter().all(has_held) {
            Ok(())
        } else if info.classic.is_some() {
            Err(GroupError::IllegalGeneration)
        } else {
            Err(GroupError::StaleMemberEpoch)
        }
    }

    /// Validates the member that an OffsetFetch names.
    pub(in crate::consumer_group) fn check_fetch(
        &self,
        member_id: &str,
        epoch: i32,
    ) -> Result<(), GroupError> {
        match self.state.currents.get(member_id) {
            None => Err(GroupError::UnknownMemberId),
            Some(current) if current.epoch == epoch => Ok(()),
            Some(_) => Err(GroupError::StaleMemberEpoch),
        }
    }

    /// Adds a member or updates it. A static member takes over what its predecessor had.
    pub(super) fn put_member(&mut self, now_ms: u64, member_id: &str, info: MemberInfo) {
        if self.state.members.get(member_id) == Some(&info) {
            return;
        }

        let holder = self.state.holder_of(info.instance_id.as_deref());
        if let Some(predecessor) = holder.filter(|holder| *holder != member_id).cloned() {
            self.remove_member(now_ms, member_id);
            self.rename_member(&predecessor, member_id);
        }

        let is_same = self.state.members.get(member_id).is_some_and(|old| {
            (&old.topics, &old.pattern, &old.assignor)
                == (&info.topics, &info.pattern, &info.assignor)
        });
        if let Some(old) = self.state.set_member(member_id, Some(info)) {
            self.forget_unused_pattern(&old);
        } else {
            self.state.set_current(member_id, Some(Current::default()));
        }

        self.start_timers(member_id, now_ms);
        if !is_same {
            self.change_subscriptions(now_ms);
        }
    }

    pub(super) fn remove_member(&mut self, now_ms: u64, member_id: &str) {
        if let Some(old) = self.state.set_member(member_id, None) {
            self.forget_unused_pattern(&old);
            self.state.set_current(member_id, None);
            self.state.set_target(member_id, None);
            self.checks.remove(member_id);
            self.timers.remove(member_id);
            self.change_subscriptions(now_ms);
        }
    }

    /// A static member has stopped, and keeps its assignment until its session ends.
    pub(super) fn pause_member(&mut self, member_id: &str) {
        let before = &self.state.currents[member_id];
        let paused = Current {
            epoch: PAUSED_EPOCH,
            previous_epoch: PAUSED_EPOCH,
            assigned: before.assigned.clone(),
            ..Current::default()
        };
        self.state.set_current(member_id, Some(paused));
        self.stop_rebalance_timer(member_id);
    }

    pub(super) fn renew_session(&mut self, context: &Context<'_>, member_id: &str) {
        if let Some(timers) = self.timers.get_mut(member_id) {
            timers.heard_at_ms = context.now_ms;
        }
        let expires_at_ms = self.expires_at_ms(context, member_id);
        self.checks.insert(member_id.to_owned(), expires_at_ms);
    }

    /// Has no effect while the timer runs.
    pub(super) fn start_rebalance_timer(&mut self, member_id: &str, now_ms: u64) {
        let timeout_ms = self.state.members[member_id].rebalance_timeout_ms;
        let ends_ms = now_ms.saturating_add(u64::try_from(timeout_ms).unwrap_or(0));
        if let Some(timers) = self.timers.get_mut(member_id) {
            timers.rebalance_ends_ms.get_or_insert(ends_ms);
            let check_ms = self.checks.remove(member_id).unwrap_or(u64::MAX);
            self.checks
                .insert(member_id.to_owned(), check_ms.min(ends_ms));
        }
    }

    /// Removes the members whose session or rebalance timeout has passed.
    pub(super) fn expire_members(&mut self, context: &Context<'_>) {
        let now_ms = context.now_ms;
        if now_ms < self.expiry_resumes_ms {
            return;
        }

        let mut expired = 0;
        while let Some(member_id) = self.checks.first_due(now_ms) {
            let expires_at_ms = self.expires_at_ms(context, &member_id);
            if expires_at_ms > now_ms {
                self.checks.insert(member_id, expires_at_ms);
                continue;
            }

            self.remove_member(now_ms, &member_id);
            expired += 1;
            if expired == EXPIRED_MAX {
                self.expiry_resumes_ms = now_ms.saturating_add(1);
                return;
            }
        }
    }

    /// Matches a member's pattern against a new catalog, within the rights of that member.
    pub(super) fn resolve_pattern(
        &mut self,
        context: &Context<'_>,
        member_id: &str,
        may_describe: &TopicFilter,
    ) {
        let Some(pattern) = &self.state.members[member_id].pattern else {
            return;
        };
        let matcher = self.matchers.entry(pattern.clone()).or_default();
        self.matchers_bytes -= matcher.memory_bytes();
        let topics = matcher.refresh(pattern, context.catalog).map(|matched| {
            let allowed = matched.iter().filter(|topic| may_describe.allows(topic));
            BTreeSet::from_iter(allowed.map(|topic| topic.to_string()))
        });
        self.matchers_bytes += matcher.memory_bytes();
        let Some(topics) = topics else {
            return;
        };

        if self.state.patterns.get(pattern).map(|old| &old.topics) != Some(&topics) {
            let matches = Matches {
                topics,
                catalog_version: context.catalog.version.cast_signed(),
                resolved_at_ms: context.now_ms.cast_signed(),
            };
            let pattern = pattern.clone();
            self.state.set_matches(pattern, Some(matches));
            self.change_subscriptions(context.now_ms);
        }
    }

    /// Raises the group epoch if a subscribed topic has changed, and computes the targets of a new epoch.
    ///
    /// Both visit every member, so they happen at most once per assignment interval. Until then the members keep moving
    /// towards the previous targets, and a new member has no partitions.
    ///
    /// While the group's owner has no memory left, targets are computed only for the same partitions, or for fewer.
    pub(super) fn update_targets(&mut self, context: &Context<'_>, free_bytes: usize) {
        let catalog = context.catalog;
        let is_hashed = self.hashed_version == Some(catalog.version);
        if is_hashed && self.state.has_current_targets() {
            return;
        }
        if context.now_ms < self.next_assignment_ms {
            return;
        }

        let interval_ms = context.config.consumer_assignment_interval_ms;
        self.next_assignment_ms = context.now_ms.saturating_add(interval_ms);

        let hash = hash_topics(self.state.subscribed_topics(), catalog);
        let topics_changed = self.state.epoch.map(|epoch| epoch.topics_hash) != Some(hash);
        self.lacks_room = free_bytes == 0
            && topics_changed
            && self.subscribed_partitions(catalog) >= self.target_partitions;
        if self.lacks_room {
            return;
        }

        self.hashed_version = Some(catalog.version);
        if topics_changed {
            if self.state.has_current_targets() {
                self.raise_epoch(context.now_ms);
            }
            self.state.epoch_mut().topics_hash = hash;
        }

        if !self.state.has_current_targets() {
            self.compute_targets(catalog);
        }
    }

    /// A join leaves the targets to the group's next heartbeat, so that it visits no other member. The exception is the
    /// join that creates or converts the group, which has no targets yet.
    pub(super) fn ensure_targets(&mut self, context: &Context<'_>, free_bytes: usize) {
        if self.state.target_epoch.is_none() {
            self.update_targets(context, free_bytes);
        }
    }

    /// Moves a member one step towards its target: it revokes first, and then takes the target's epoch and the partitions
    /// that no other member holds. `owned` is what it reports, and `known_epoch` the epoch that it has. Returns whether
    /// its assignment has changed.
    pub(super) fn reconcile(
        &mut self,
        context: &Context<'_>,
        member_id: &str,
        known_epoch: i32,
        owned: Option<&Partitions>,
    ) -> bool {
        let before = &self.state.currents[member_id];
        let epoch = self.state.assignment_epoch();
        let may_own = |held: &Held| {
            held.keys()
                .any(|key| owned.is_none_or(|owned| owned.contains(key)))
        };
        let is_done = before.progress == Progress::Stable && before.epoch == epoch;
        if is_done || may_own(&before.revoking) {
            return false;
        }

        let nothing = Partitions::new();
        let target = self.state.targets.get(member_id).unwrap_or(&nothing);
        let (kept, lost): (Held, Held) = before
            .assigned
            .iter()
            .partition(|(key, _)| target.contains(key));
        let mut next = Current {
            assigned: kept,
            revoking: Held::new(),
            ..*before
        };

        if may_own(&lost) {
            next.progress = Progress::Unrevoked;
            next.revoking = lost;
        } else {
            if next.epoch != epoch {
                next.previous_epoch = known_epoch;
                next.epoch = epoch;
            }
            for key in target
                .iter()
                .filter(|key| self.is_free_for(before, key) || injected!(AssignedBeforeRevoked))
            {
                next.assigned.entry(*key).or_insert(epoch);
            }
            next.progress = if next.assigned.len() == target.len() {
                Progress::Stable
            } else {
                Progress::Unreleased
            };
        }

        let has_changed = !next.assigned.keys().eq(before.assigned.keys());
        let is_revoking = !next.revoking.is_empty();
        let is_new = next != *before;
        if is_new {
            self.state.set_current(member_id, Some(next));
        }

        self.stop_rebalance_timer(member_id);
        if is_revoking {
            self.start_rebalance_timer(member_id, context.now_ms);
        }
        has_changed
    }

    /// Whether a member that waits for partitions could take all of them now.
    pub(super) fn is_target_free(&self, member_id: &str) -> bool {
        let current = &self.state.currents[member_id];
        let mut target = self.state.targets.get(member_id).into_iter().flatten();
        target.all(|key| current.assigned.contains_key(key) || self.is_free_for(current, key))
    }

    pub(super) fn group_session_timeout_ms(&self, context: &Context<'_>) -> u64 {
        let configs = &context.catalog.group_configs;
        let set = configs.get(&self.id, GroupKey::SessionTimeout);
        set.map_or(context.config.consumer_session_timeout_ms, u64::from)
    }

    /// Responds once the log has the member's present state; a member that is gone waits for everything.
    pub(super) fn reply_when_durable(
        &mut self,
        context: &mut Context<'_>,
        member_id: &str,
        ticket: Ticket,
        reply: Reply,
    ) {
        let is_logged = || {
            let logged = context.image.group(&self.id).map(|image| &image.modern);
            logged.is_some_and(|logged| {
                let current = self.state.currents.get(member_id);
                current.is_some()
                    && logged.currents.get(member_id) == current
                    && logged.members.get(member_id) == self.state.members.get(member_id)
            })
        };

        if self.is_settled() || is_logged() || injected!(EpochAnsweredEarly) {
            return context.reply(ticket, reply);
        }

        match &mut self.in_flight {
            Some(in_flight) if !self.state.has_changes() => in_flight.push((ticket, reply)),
            _ => self.waiting.push((ticket, reply)),
        }
    }

    /// Whether the log has everything.
    pub(super) fn is_settled(&self) -> bool {
        !self.state.has_changes() && self.in_flight.is_none()
    }

    /// Whether the log has this group as a classic one, which continues from here.
    pub(super) fn is_downgraded(&self) -> bool {
        self.is_settled() && self.log_kind == LogKind::Classic
    }

    /// Returns the records of the next append, if one is due.
    pub(super) fn begin_append(&mut self, context: &mut Context<'_>) -> Option<Vec<Record>> {
        if self.in_flight.is_some() {
            return None;
        }
        let mut changes = self.state.take_changes()?;

        let blank = ModernState::default();
        let image = context.image.group(&self.id);
        let logged = image.map_or(&blank, |image| &image.modern);

        let mut records = Vec::new();
        if std::mem::replace(&mut self.log_kind, LogKind::Modern) == LogKind::Classic {
            records.push(Record::Group {
                group: self.id.clone(),
                value: None,
            });
            changes.add_all(logged);
            changes.add_all(&self.state);
        }
        records.extend(logged.records_of_changes(&self.state, &changes, &self.id));

        self.in_flight = Some(std::mem::take(&mut self.waiting));
        if records.is_empty() {
            self.finish_append(context);
            return None;
        }
        Some(records)
    }

    /// Returns the records that replace a settled group by a classic one. If the group changes before they are written,
    /// its next append reverses them.
    pub(super) fn begin_downgrade(&mut self, classic: GroupMetadata) -> Vec<Record> {
        self.log_kind = LogKind::Classic;
        self.in_flight = Some(Vec::new());
        let mut records = self.state.tombstones(&self.id);
        records.push(Record::Group {
            group: self.id.clone(),
            value: Some(classic),
        });
        records
    }

    pub(super) fn finish_append(&mut self, context: &mut Context<'_>) {
        for (ticket, reply) in self.in_flight.take().into_iter().flatten() {
            context.reply(ticket, reply);
        }
    }

    /// Returns the error response of every waiting request.
    pub(in crate::consumer_group) fn reject_all(
        &mut self,
        error: GroupError,
    ) -> Vec<(Ticket, Reply)> {
        let reject = |(ticket, reply)| match reply {
            Reply::Join(_) => (ticket, Reply::Join(Err(error.into()))),
            Reply::Sync(_) => (ticket, Reply::Sync(Err(error))),
            Reply::Leave(_) => (ticket, Reply::Leave(Err(error))),
            _ => (ticket, Reply::ConsumerHeartbeat(Err(error))),
        };
        let in_flight = self.in_flight.take().into_iter().flatten();
        let all = in_flight.chain(self.waiting.drain(..));
        all.map(reject).collect()
    }

    fn subscribed_partitions(&self, catalog: &Catalog) -> usize {
        self.state
            .subscribed_topics()
            .into_iter()
            .filter_map(|name| catalog.topic(name))
            .map(|topic| topic.partitions.len())
            .sum()
    }

    fn compute_targets(&mut self, catalog: &Catalog) {
        work::count(Work::Assignment);

        let mut members = Vec::from_iter(self.state.members.iter());
        // The order decides the ranges, and an instance id survives a restart.
        members.sort_by_key(|(id, member)| member.instance_id.as_ref().unwrap_or(id));

        // A short pattern can match every topic. Its members form a class apart from the topics that they name, so that
        // its matches are listed once.
        let mut by_names: BTreeMap<&BTreeSet<String>, Vec<usize>> = BTreeMap::new();
        let mut by_pattern: BTreeMap<&String, Vec<usize>> = BTreeMap::new();
        let mut member_ids = Vec::new();
        let mut before = Vec::new();
        for (number, (member_id, member)) in members.into_iter().enumerate() {
            by_names.entry(&member.topics).or_default().push(number);
            if let Some(pattern) = &member.pattern {
                by_pattern.entry(pattern).or_default().push(number);
            }
            member_ids.push(member_id.clone());
            before.push(
                self.state
                    .targets
                    .get(member_id)
                    .cloned()
                    .unwrap_or_default(),
            );
        }

        let mut classes = Vec::new();
        for (names, members) in by_names {
            classes.push(Class::new(names, members, catalog));
        }
        for (pattern, members) in by_pattern {
            if let Some(matches) = self.state.patterns.get(pattern) {
                classes.push(Class::new(&matches.topics, members, catalog));
            }
        }

        let after = self.state.assignor().assign(&classes, &before);
        debug_assert_eq!(after.len(), member_ids.len(), "every member gets a target");
        self.target_partitions = after.iter().map(BTreeSet::len).sum();
        for (member_id, target) in member_ids.iter().zip(after) {
            self.state.set_target(member_id, Some(target));
        }
        self.state.mark_targets_current();
    }

    /// Drops the matches of the pattern that a member had, unless a member still has it.
    fn forget_unused_pattern(&mut self, old: &MemberInfo) {
        let Some(pattern) = &old.pattern else {
            return;
        };
        if self.state.is_pattern_used(pattern) {
            return;
        }

        self.state.set_matches(pattern.clone(), None);
        if let Some(matcher) = self.matchers.remove(pattern) {
            self.matchers_bytes -= matcher.memory_bytes();
        }
    }

    fn change_subscriptions(&mut self, now_ms: u64) {
        self.hashed_version = None;
        self.raise_epoch(now_ms);
    }

    fn raise_epoch(&mut self, now_ms: u64) {
        let epoch = self.state.epoch_mut();
        epoch.epoch = epoch.epoch.checked_add(1).unwrap_or(1);
        epoch.changed_at_ms = now_ms.cast_signed();
    }

    fn rename_member(&mut self, from: &str, to: &str) {
        self.state.rename_member(from, to);
        self.checks.remove(from);
        if let Some(timers) = self.timers.remove(from) {
            self.timers.insert(to.to_owned(), timers);
        }
    }

    /// A partition that the member itself has just revoked is free for it.
    fn is_free_for(&self, current: &Current, key: &TopicPartition) -> bool {
        self.state.holder_count(key) <= usize::from(current.revoking.contains_key(key))
    }

    /// The first check is due at once, because the session timeout depends on the catalog.
    fn start_timers(&mut self, member_id: &str, now_ms: u64) {
        self.timers.entry(member_id.to_owned()).or_insert(Timers {
            heard_at_ms: now_ms,
            rebalance_ends_ms: None,
        });
        self.checks.insert(member_id.to_owned(), now_ms);
    }

    fn expires_at_ms(&self, context: &Context<'_>, member_id: &str) -> u64 {
        let timers = &self.timers[member_id];
        let timeout_ms = self.session_timeout_ms(context, &self.state.members[member_id]);
        let session_ends_ms = timers.heard_at_ms.saturating_add(timeout_ms);
        session_ends_ms.min(timers.rebalance_ends_ms.unwrap_or(u64::MAX))
    }

    fn stop_rebalance_timer(&mut self, member_id: &str) {
        if let Some(timers) = self.timers.get_mut(member_id) {
            timers.rebalance_ends_ms = None;
        }
    }

    fn session_timeout_ms(&self, context: &Context<'_>, member: &MemberInfo) -> u64 {
        match &member.classic {
            Some(classic) => u64::try_from(classic.session_timeout_ms).unwrap_or(0),
            None => self.group_session_timeout_ms(context),
        }
    }
}

fn hash_topics(names: BTreeSet<&str>, catalog: &Catalog) -> i64 {
    let mut hasher = SipHasher13::new();
    for topic in names.into_iter().filter_map(|name| catalog.topic(name)) {
        hasher.write(&topic.id.0);
        hasher.write(&(topic.partitions.len() as u64).to_be_bytes());
    }
    hasher.finish().cast_signed()
}
