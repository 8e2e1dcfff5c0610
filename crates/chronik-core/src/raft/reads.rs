//! Linearizable reads (ReadIndex): the commit index that a read must wait for, confirmed by a majority.
//!
//! All reads requested while one round is in flight share the next round, so the state has a fixed size for any number
//! of reads.

use crate::wire::{Reader, Writer};

/// Rounds in which reads are confirmed, one at a time.
#[derive(Debug)]
pub(super) struct Reads {
    /// Part of every context: a response meant for an earlier run of this replica would be stale.
    boot: u64,
    /// The round that a read requested now belongs to.
    next_round: u64,
    is_requested: bool,
    in_flight: Option<InFlight>,
    contexts: u64,
    confirmed: Option<ConfirmedRound>,
    /// The latest round that [`Reads::take_confirmed`] has returned.
    completed_round: u64,
}

/// A round that a majority has confirmed. Its reads may be answered once this replica has committed `index`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConfirmedRound {
    pub(super) round: u64,
    pub(super) index: u64,
}

#[derive(Debug)]
struct InFlight {
    round: u64,
    /// An answer to this attempt or any later one confirms the round, so a slow leader is not outrun by retries.
    first_context: u64,
    ticks: u32,
    is_lost: bool,
}

/// A round counts as lost after this many ticks without a response.
const LOST_AFTER_TICKS: u32 = 2;

impl Reads {
    pub(super) fn new(boot: u64) -> Reads {
        Reads {
            boot,
            next_round: 1,
            is_requested: false,
            in_flight: None,
            contexts: 0,
            confirmed: None,
            completed_round: 0,
        }
    }

    pub(super) fn request(&mut self) -> u64 {
        self.is_requested = true;
        self.next_round
    }

    /// Returns whether a round should be started or retried now.
    pub(super) fn is_round_due(&self) -> bool {
        match &self.in_flight {
            Some(in_flight) => in_flight.is_lost,
            None => self.is_requested && self.confirmed.is_none(),
        }
    }

    /// Returns the context for the ReadIndex request to raft-rs.
    pub(super) fn start_round(&mut self) -> Vec<u8> {
        self.contexts += 1;
        let context = self.contexts;

        if let Some(lost) = &mut self.in_flight {
            // A retry continues the same round.
            lost.ticks = 0;
            lost.is_lost = false;
        } else {
            self.in_flight = Some(InFlight {
                round: self.next_round,
                first_context: context,
                ticks: 0,
                is_lost: false,
            });
            self.is_requested = false;
            self.next_round += 1;
        }

        let mut out = Writer::new();
        out.u64(self.boot).u64(context);
        out.finish().to_vec()
    }

    /// The leader changed or is unknown, so the round in flight is lost.
    pub(super) fn mark_lost(&mut self) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.is_lost = true;
        }
    }

    pub(super) fn tick(&mut self) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.ticks += 1;
            in_flight.is_lost |= in_flight.ticks >= LOST_AFTER_TICKS;
        }
    }

    /// Returns whether there is no round in flight that might need a retry.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    pub(super) fn confirm(&mut self, context: &[u8], index: u64) {
        let mut input = Reader::new(context);
        let (Ok(boot), Ok(context)) = (input.u64(), input.u64()) else {
            return;
        };
        if let Some(in_flight) = self
            .in_flight
            .take_if(|in_flight| boot == self.boot && context >= in_flight.first_context)
        {
            self.confirmed = Some(ConfirmedRound {
                round: in_flight.round,
                index,
            });
        }
    }

    /// Returns the confirmed round and its index, once `committed` has reached that index.
    pub(super) fn take_confirmed(&mut self, committed: u64) -> Option<ConfirmedRound> {
        let confirmed = self
            .confirmed
            .take_if(|confirmed| confirmed.index <= committed)?;
        self.completed_round = confirmed.round;
        Some(confirmed)
    }

    pub(super) fn is_completed(&self, round: u64) -> bool {
        round <= self.completed_round
    }
}
