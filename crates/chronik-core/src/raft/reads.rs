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
    is_wanted: bool,
    asked: Option<Asked>,
    contexts: u64,
    /// A round and the commit index that it waits for.
    confirmed: Option<(u64, u64)>,
}

#[derive(Debug)]
struct Asked {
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
            is_wanted: false,
            asked: None,
            contexts: 0,
            confirmed: None,
        }
    }

    pub(super) fn want(&mut self) -> u64 {
        self.is_wanted = true;
        self.next_round
    }

    /// Returns whether a round should be started or retried now.
    pub(super) fn are_due(&self) -> bool {
        match &self.asked {
            Some(asked) => asked.is_lost,
            None => self.is_wanted && self.confirmed.is_none(),
        }
    }

    /// Returns the context for the ReadIndex request to raft-rs.
    pub(super) fn ask(&mut self) -> Vec<u8> {
        self.contexts += 1;
        let context = self.contexts;
        let lost = self.asked.take();
        let lost = lost.map(|asked| (asked.round, asked.first_context));
        let (round, first_context) = lost.unwrap_or_else(|| {
            self.is_wanted = false;
            self.next_round += 1;
            (self.next_round - 1, context)
        });
        self.asked = Some(Asked {
            round,
            first_context,
            ticks: 0,
            is_lost: false,
        });
        let mut out = Writer::new();
        out.u64(self.boot).u64(context);
        out.finish().to_vec()
    }

    /// The leader changed or is unknown, so the round in flight is lost.
    pub(super) fn forgotten(&mut self) {
        if let Some(asked) = &mut self.asked {
            asked.is_lost = true;
        }
    }

    pub(super) fn tick(&mut self) {
        if let Some(asked) = &mut self.asked {
            asked.ticks += 1;
            asked.is_lost |= asked.ticks >= LOST_AFTER_TICKS;
        }
    }

    /// Returns whether there is no round in flight that might need a retry.
    pub(super) fn are_done(&self) -> bool {
        self.asked.is_none()
    }

    pub(super) fn confirm(&mut self, context: &[u8], index: u64) {
        let mut input = Reader::new(context);
        let (Ok(boot), Ok(context)) = (input.u64(), input.u64()) else {
            return;
        };
        let current = |asked: &mut Asked| boot == self.boot && context >= asked.first_context;
        if let Some(asked) = self.asked.take_if(current) {
            self.confirmed = Some((asked.round, index));
        }
    }

    /// Returns the confirmed round and its index, once `committed` has reached that index.
    pub(super) fn answered(&mut self, committed: u64) -> Option<(u64, u64)> {
        self.confirmed.take_if(|(_, index)| *index <= committed)
    }
}
