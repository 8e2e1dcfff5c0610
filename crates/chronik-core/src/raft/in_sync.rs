//! The leader's view of the in-sync replicas (ISR).
//!
//! A peer is in sync while it responds and has the entries that the leader had stored some time ago: the last index moves
//! constantly, so no peer ever equals it. A peer that left the ISR rejoins only after keeping up for a while.
//!
//! The ISR decides about writes and alerts, which an election must not disturb. It is no evidence that a replica can
//! stand in for another: `chronik_analysis::availability` decides that from the positions.

use std::collections::VecDeque;

use super::Peer;

/// When a replica counts as lagging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// A peer must have the entries that the leader had this many ticks ago, and must have responded since.
    pub max_ticks: u64,
    /// How long a peer must keep up before it rejoins the ISR.
    pub rejoin_ticks: u64,
}

/// The leader's view. All voters start in sync, because a new leader has no evidence that any of them lags.
#[derive(Debug)]
pub(super) struct InSync {
    lag: Lag,
    term: u64,
    tick: u64,
    /// Samples of the last index, oldest first.
    samples: VecDeque<Sample>,
    peers: Vec<Follower>,
}

/// The leader's last index at one tick.
#[derive(Clone, Copy, Debug)]
struct Sample {
    tick: u64,
    last_index: u64,
}

#[derive(Clone, Copy, Debug)]
struct Follower {
    replica: u64,
    /// The last tick at which it was a voter.
    voter_at: u64,
    /// The tick of its last response, or `None` if the peer is lost.
    last_response: Option<u64>,
    is_in_sync: bool,
    caught_up_since: u64,
}

/// Number of last-index samples kept, regardless of the time that they cover.
const SAMPLES: u64 = 8;

impl InSync {
    pub(super) fn new(lag: Lag) -> InSync {
        InSync {
            lag,
            term: 0,
            tick: 0,
            samples: VecDeque::new(),
            peers: Vec::new(),
        }
    }

    /// Handles one tick on the leader, given the progress of its voters.
    pub(super) fn tick(&mut self, term: u64, last_index: u64, voters: impl Iterator<Item = Peer>) {
        if self.term != term {
            *self = InSync {
                term,
                ..InSync::new(self.lag)
            };
        }

        self.tick += 1;
        self.take_sample(last_index);
        let tick = self.tick;
        let lag = self.lag;
        let oldest = *self.samples.front().expect("a sample was just taken");

        // In the first ticks of a term, no sample is old enough for a peer to lag behind it.
        let required_index = if tick - oldest.tick < lag.max_ticks {
            0
        } else {
            oldest.last_index
        };

        for peer in voters {
            let follower = self.find_or_add(peer.replica);
            follower.voter_at = tick;
            if peer.is_active {
                follower.last_response = Some(tick);
            }

            let is_caught_up = follower
                .last_response
                .is_some_and(|response| tick - response < lag.max_ticks)
                && peer.matched >= required_index;
            if !is_caught_up {
                follower.caught_up_since = tick;
                follower.is_in_sync = false;
            }

            follower.is_in_sync |= tick - follower.caught_up_since >= lag.rejoin_ticks;
        }

        self.peers.retain(|follower| follower.voter_at == tick);
    }

    /// Takes a peer out of the ISR until it responds and keeps up again. Returns whether it was in sync.
    pub(super) fn remove(&mut self, replica: u64) -> bool {
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.replica == replica) else {
            return false;
        };

        peer.last_response = None;
        std::mem::take(&mut peer.is_in_sync)
    }

    /// A voter is in sync until a tick finds otherwise: after an election, and after its promotion.
    pub(super) fn contains(&self, term: u64, replica: u64) -> bool {
        self.term != term
            || self
                .peers
                .iter()
                .all(|peer| peer.replica != replica || peer.is_in_sync)
    }

    fn find_or_add(&mut self, replica: u64) -> &mut Follower {
        let known = self.peers.iter().position(|peer| peer.replica == replica);
        let position = known.unwrap_or(self.peers.len());
        if known.is_none() {
            self.peers.push(Follower {
                replica,
                voter_at: self.tick,
                last_response: Some(self.tick),
                is_in_sync: true,
                caught_up_since: self.tick,
            });
        }
        &mut self.peers[position]
    }

    fn take_sample(&mut self, last_index: u64) {
        let interval = (self.lag.max_ticks / SAMPLES).max(1);
        let newest = self.samples.back().map_or(0, |sample| sample.tick);
        if self.samples.is_empty() || self.tick - newest >= interval {
            self.samples.push_back(Sample {
                tick: self.tick,
                last_index,
            });
        }

        // Peers are compared with the front of the queue: the newest sample that is at least `max_ticks` old.
        while self
            .samples
            .get(1)
            .is_some_and(|sample| self.tick - sample.tick >= self.lag.max_ticks)
        {
            self.samples.pop_front();
        }
    }
}
