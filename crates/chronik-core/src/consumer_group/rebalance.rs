//! Rebalancing from one generation to the next: all members rejoin, the group leader assigns, and slow members time
//! out.

use super::append::Purpose;
use super::coordinator::Context;
use super::error::GroupError;
use super::group::{ConsumerGroup, InitialDelay, Phase};
use super::member::Member;
use super::members::Members;
use super::message::Reply;

/// Minimum delay before the next check when no member has joined, because a member's own timeout may be zero.
const MIN_RECHECK_MS: u64 = 1_000;

impl ConsumerGroup {
    pub(super) fn prepare_unless_preparing(&mut self, context: &mut Context<'_>) {
        if matches!(
            self.phase,
            Phase::Empty | Phase::Completing { .. } | Phase::Stable
        ) {
            self.prepare(context);
        }
    }

    /// Starts a rebalance: all members must rejoin.
    pub(super) fn prepare(&mut self, context: &mut Context<'_>) {
        if matches!(self.phase, Phase::Completing { .. }) {
            self.abandon_assignment(context, GroupError::RebalanceInProgress);
        }
        self.sync_ends_ms = None;

        let round_ms = self.members.rebalance_timeout_ms();
        let phase = if matches!(self.phase, Phase::Empty) {
            let delay_ms = context.config.initial_rebalance_delay_ms;
            let first = InitialDelay {
                left_ms: round_ms.saturating_sub(delay_ms),
                member_joined: false,
            };
            Phase::Preparing {
                ends_ms: context.now_ms.saturating_add(delay_ms),
                first: Some(first),
            }
        } else {
            Phase::Preparing {
                ends_ms: context.now_ms.saturating_add(round_ms),
                first: None,
            }
        };
        self.enter(phase, context.now_ms);
    }

    /// Fails every SyncGroup that waits for an assignment of this round.
    pub(super) fn abandon_assignment(&mut self, context: &mut Context<'_>, error: GroupError) {
        self.members.update_all(|_, member| {
            member.assignment.clear();
            if let Some(ticket) = member.parked_sync.take() {
                member.renew(context.now_ms);
                context.reply(ticket, Reply::Sync(Err(error)));
            }
        });
    }

    /// Applies expired timeouts: removes expired members and ends a round that is over.
    pub(super) fn advance(&mut self, context: &mut Context<'_>) {
        let now_ms = context.now_ms;
        while let Some(member_id) = self.pending_members.first_due(now_ms) {
            self.pending_members.remove(&member_id);
        }

        let size_before = self.members.len();
        while let Some(member_id) = self.members.expiries().first_due(now_ms) {
            self.remove_member(context, &member_id);
        }
        if self.members.len() < size_before {
            self.prepare_unless_preparing(context);
        }

        if self.sync_ends_ms.is_some_and(|ends_ms| ends_ms <= now_ms) {
            self.sync_ends_ms = None;
            self.remove_all(context, |member| !member.has_synced);
        }

        if self.round_is_over(context) {
            self.end_round(context);
        }
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        let members_ms = self.members.expiries().earliest_ms();
        let pending_ms = self.pending_members.earliest_ms();
        let round_ms = match &self.phase {
            Phase::Preparing { ends_ms, .. } => Some(*ends_ms),
            Phase::Modern(modern) => Some(modern.next_deadline_ms()),
            _ => None,
        };
        [members_ms, pending_ms, round_ms, self.sync_ends_ms]
            .into_iter()
            .flatten()
            .min()
    }

    /// Removes members; a group that had a generation then rebalances.
    fn remove_all(&mut self, context: &mut Context<'_>, is_expired: impl Fn(&Member) -> bool) {
        let gone = self
            .members
            .iter()
            .filter(|(_, member)| is_expired(member))
            .map(|(id, _)| id.clone());
        let gone: Vec<String> = gone.collect();
        for member_id in &gone {
            self.remove_member(context, member_id);
        }
        if !gone.is_empty() {
            self.prepare_unless_preparing(context);
        }
    }

    fn round_is_over(&mut self, context: &Context<'_>) -> bool {
        let all_joined = self.pending_members.is_empty() && self.members.have_all_joined();
        let Phase::Preparing { ends_ms, first } = &mut self.phase else {
            return false;
        };
        let is_late = *ends_ms <= context.now_ms;
        let Some(first) = first else {
            return is_late || all_joined;
        };

        // The initial round does not end when all known members have joined: more may come, and it is extended while
        // they do.
        let delay_ms = first.left_ms.min(context.config.initial_rebalance_delay_ms);
        if !is_late || !first.member_joined || delay_ms == 0 {
            return is_late;
        }

        first.left_ms -= delay_ms;
        first.member_joined = false;
        *ends_ms = context.now_ms.saturating_add(delay_ms);
        false
    }

    fn end_round(&mut self, context: &mut Context<'_>) {
        let has_left =
            |member: &Member| member.parked_join.is_none() && member.instance_id.is_none();
        self.remove_all(context, has_left);
        if self.members.is_empty() {
            self.become_empty(context);
        } else if self.members.elect_joined_leader() {
            self.begin_generation(context);
        } else {
            // Only static members are left and none has rejoined yet: wait until they do or their sessions expire.
            let wait_ms = self.members.rebalance_timeout_ms().max(MIN_RECHECK_MS);
            self.phase = Phase::Preparing {
                ends_ms: context.now_ms.saturating_add(wait_ms),
                first: None,
            };
        }
    }

    fn become_empty(&mut self, context: &mut Context<'_>) {
        self.advance_generation();
        self.protocol_name = None;
        self.members = Members::default();
        self.enter(Phase::Empty, context.now_ms);
        let record = self.to_record(|_, member| member.assignment.clone());
        let purpose = Purpose::Emptied {
            group: self.id.clone(),
        };
        self.store(context, vec![record], purpose);
    }

    fn begin_generation(&mut self, context: &mut Context<'_>) {
        debug_assert!(
            self.members.leader().is_some(),
            "a member computes the assignment"
        );

        self.advance_generation();
        self.protocol_name = Some(
            self.members
                .elect_protocol()
                .expect("a join without a common protocol is rejected"),
        );
        self.enter(Phase::Completing { storing: false }, context.now_ms);
        self.sync_ends_ms = Some(
            context
                .now_ms
                .saturating_add(self.members.rebalance_timeout_ms()),
        );

        let member_ids: Vec<String> = self.members.ids().cloned().collect();
        for member_id in member_ids {
            let parked_join = self.members.update(&member_id, |member| {
                member.has_synced = false;
                member.is_new = false;
                member.renew(context.now_ms);
                member.parked_join.take()
            });
            if let Some(ticket) = parked_join {
                context.reply(ticket, Reply::Join(Ok(self.joined(&member_id))));
            }
        }
    }

    fn advance_generation(&mut self) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
    }
}
