//! Responses to the callers that wait for a partition's proposal: producers, coordinators and DeleteRecords.
//!
//! When a proposal commits or fails, its replica returns the caller's [`Ticket`] with the outcome. The event loop
//! collects these as [`PendingAck`]s, and completes them all at the end of the cycle.

use chronik_core::partition::{self, Outcome};

use super::replica::Replica;
use super::request::{AppendError, Appended, GroupError, Hint, NO_MARKER, Ticket};

/// The outcome of a proposal, pending delivery to its caller.
pub(crate) struct PendingAck {
    ticket: Ticket,
    outcome: Outcome,
    /// The leader that the client should use instead.
    hint: Hint,
    /// Returned to the producer together with its offset.
    log_start_offset: i64,
}

impl PendingAck {
    pub(crate) fn new(replica: &Replica, ticket: Ticket, outcome: Outcome) -> PendingAck {
        let partition = replica.partition();
        PendingAck {
            ticket,
            outcome,
            hint: replica.leader_hint(),
            log_start_offset: partition.map_or(0, |partition| partition.log().start_offset()),
        }
    }

    /// Translates the outcome into the caller's response, and sends it.
    pub(crate) fn complete(self) {
        let log_start_offset = self.log_start_offset;
        match self.ticket {
            Ticket::Append { reply, .. } => {
                let result = match self.outcome {
                    Outcome::Appended { base_offset } | Outcome::Written { base_offset } => {
                        Ok(Appended {
                            base_offset,
                            log_start_offset,
                        })
                    }
                    Outcome::Rejected(partition::Rejected::Sequence(error)) => Err(error.into()),
                    Outcome::Rejected(partition::Rejected::Transaction(error)) => Err(error.into()),
                    Outcome::NotLeader(_) => Err(AppendError::NotLeader(self.hint)),
                    Outcome::NotEnoughReplicas => Err(AppendError::NotEnoughReplicas),
                    // A request for a transaction marker that the partition did not need.
                    Outcome::Done => Ok(Appended {
                        base_offset: NO_MARKER,
                        log_start_offset,
                    }),
                    Outcome::Unknown => Err(AppendError::Unknown),
                };
                let _ = reply.send(result);
            }
            Ticket::Trim(reply) => {
                let result = match self.outcome {
                    Outcome::Done => Ok(log_start_offset),
                    _ => Err(GroupError::NotLeader(self.hint).into()),
                };
                let _ = reply.send(result);
            }
            Ticket::Manifest | Ticket::Unawaited => {}
        }
    }
}
