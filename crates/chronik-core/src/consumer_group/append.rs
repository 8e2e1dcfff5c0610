//! Tracks in-flight appends to the log, and handles their completion.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::coordinator::Context;
use super::error::GroupError;
use super::group::Phase;
use super::groups::Groups;
use super::message::{Reply, TopicOutcome};
use super::modern::migrate;
use super::records::Record;
use super::static_member::{self, Replacement};
use super::sync;
use crate::coordinator::{AppendError, Ticket, Token};

/// In-flight appends.
#[derive(Debug, Default)]
pub(super) struct Appends {
    last: u64,
    pending: BTreeMap<Token, Pending>,
}

#[derive(Debug)]
pub(super) struct Pending {
    pub(super) records: Vec<Record>,
    pub(super) purpose: Purpose,
    /// Set if the records are part of this producer's transaction.
    pub(super) producer_id: Option<i64>,
}

/// The reason for an append.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The group leader sent the assignment; members waiting in SyncGroup can then be answered.
    Assignment {
        group: String,
        generation: i32,
        assignments: BTreeMap<String, Bytes>,
    },
    /// A static member rejoined with a new member id.
    Replacement(Box<Replacement>),
    /// A group with the consumer protocol has changed.
    Modern {
        group: String,
    },
    /// The last member is gone.
    Emptied {
        group: String,
    },
    Commit {
        group: String,
        ticket: Ticket,
        outcome: Vec<TopicOutcome>,
        offsets: Vec<(String, i32)>,
        reserved_bytes: usize,
    },
    DeleteOffsets {
        group: String,
        ticket: Ticket,
        outcome: Vec<TopicOutcome>,
    },
    DeleteGroup {
        group: String,
        ticket: Ticket,
    },
    /// The owner of a group is stored or removed. Unlike the others, this append may outlive its group.
    Owner {
        group: String,
    },
    /// Not caused by a request: offsets expired, or their topic was deleted.
    Tombstones {
        group: String,
    },
}

impl Appends {
    pub(super) fn register(&mut self, pending: Pending) -> Token {
        let token = self.next_token();
        self.pending.insert(token, pending);
        token
    }

    pub(super) fn next_token(&mut self) -> Token {
        self.last += 1;
        self.last_token()
    }

    pub(super) fn last_token(&self) -> Token {
        Token(self.last)
    }

    pub(super) fn take(&mut self, token: Token) -> Pending {
        self.pending
            .remove(&token)
            .expect("each append is reported once")
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Pending> {
        std::mem::take(&mut self.pending).into_values()
    }
}

impl From<AppendError> for GroupError {
    fn from(error: AppendError) -> GroupError {
        match error {
            AppendError::NotLeader => GroupError::NotCoordinator,
            AppendError::Unavailable | AppendError::AlreadyMarked => {
                GroupError::CoordinatorNotAvailable
            }
            AppendError::TooLarge => GroupError::InvalidCommitOffsetSize,
        }
    }
}

impl Purpose {
    pub(super) fn finish(
        self,
        groups: &mut Groups,
        context: &mut Context<'_>,
        result: Result<(), AppendError>,
    ) {
        let group_id = self.group().to_owned();
        if matches!(self, Purpose::Owner { .. }) {
            // The group's next event tries again. Doing so at once would spin while the log rejects appends.
            if result.is_err()
                && let Some(group) = groups.get_mut(&group_id)
            {
                group.is_owner_stored = false;
            }
            return;
        }

        let group = groups
            .get_mut(&group_id)
            .expect("a group outlives its appends");
        group.appends_in_flight -= 1;

        let error = result.err().map(GroupError::from);
        match self {
            Purpose::Assignment {
                generation,
                assignments,
                ..
            } => {
                sync::assignment_stored(group, context, generation, assignments, error);
            }
            Purpose::Replacement(replacement) => {
                static_member::replacement_stored(group, context, *replacement, error)
            }
            Purpose::Modern { .. } => migrate::finish_append(group, context, error),
            Purpose::Commit {
                ticket,
                outcome,
                offsets,
                reserved_bytes,
                ..
            } => {
                group.reserved_bytes -= reserved_bytes;
                for (topic, partition) in &offsets {
                    group.finish_in_flight(topic, *partition);
                }
                context.reply(ticket, Reply::CommitOffsets(error.map_or(Ok(outcome), Err)));
            }
            Purpose::DeleteOffsets {
                ticket, outcome, ..
            } => {
                context.reply(ticket, Reply::DeleteOffsets(error.map_or(Ok(outcome), Err)));
            }
            Purpose::DeleteGroup { ticket, .. } => {
                group.enter(Phase::Empty, context.now_ms);

                // The tombstones of a large group take several appends, and an earlier one may have failed.
                let image = context.image.group(&group_id);
                let has_offsets = image.is_some_and(|image| !image.offsets.is_empty());
                let result = match error {
                    Some(error) => Err(error),
                    None if has_offsets => Err(GroupError::CoordinatorNotAvailable),
                    None => Ok(()),
                };
                context.reply(ticket, Reply::DeleteGroup(result));
            }
            Purpose::Emptied { .. } | Purpose::Owner { .. } | Purpose::Tombstones { .. } => {}
        }

        groups.advance(context, &group_id);
    }

    /// Returns the error response for a request that waits only for this append.
    pub(super) fn rejection(self, error: GroupError) -> Option<(Ticket, Reply)> {
        match self {
            Purpose::Commit { ticket, .. } => Some((ticket, Reply::CommitOffsets(Err(error)))),
            Purpose::DeleteOffsets { ticket, .. } => {
                Some((ticket, Reply::DeleteOffsets(Err(error))))
            }
            Purpose::DeleteGroup { ticket, .. } => Some((ticket, Reply::DeleteGroup(Err(error)))),
            // These wait as parked members.
            Purpose::Assignment { .. } | Purpose::Replacement(_) | Purpose::Modern { .. } => None,
            Purpose::Emptied { .. } | Purpose::Owner { .. } | Purpose::Tombstones { .. } => None,
        }
    }

    fn group(&self) -> &str {
        match self {
            Purpose::Replacement(replacement) => &replacement.group,
            Purpose::Assignment { group, .. }
            | Purpose::Modern { group }
            | Purpose::Emptied { group }
            | Purpose::Owner { group }
            | Purpose::Commit { group, .. }
            | Purpose::DeleteOffsets { group, .. }
            | Purpose::DeleteGroup { group, .. }
            | Purpose::Tombstones { group } => group,
        }
    }
}
