//! The simulated network: two lanes per direction, each ordered like a stream and subject to a stream's faults.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core::raft::eraftpb::{Message, MessageType};

use crate::coverage::Coverage;
use crate::rng::Rng;

/// Network fault rates, per thousand messages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NetworkProfile {
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// A stream is reopened while the old one still has messages in flight, which then arrive late.
    pub(crate) reordered: u64,
    pub(crate) min_delay_us: u64,
    pub(crate) max_delay_us: u64,
}

/// Separate streams, so that a large append never delays a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Control,
    Bulk,
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) profile: NetworkProfile,
    /// Directions in which all messages are dropped.
    cuts: BTreeSet<(usize, usize)>,
    /// When the newest message of a lane arrives.
    last_arrival: BTreeMap<(usize, usize, Lane), u64>,
    /// The time that a node needs for one message, and the longest that a message waits in its inbox. A full inbox
    /// drops messages.
    pub(crate) load: Option<(u64, u64)>,
    /// When each node will have handled the messages in its inbox.
    busy_until: BTreeMap<usize, u64>,
}

impl Network {
    pub(crate) fn new(profile: NetworkProfile) -> Network {
        Network {
            profile,
            ..Network::default()
        }
    }

    /// Returns the arrival time of each copy of a message; empty if it is lost.
    pub(crate) fn send(
        &mut self,
        now: u64,
        (from, to): (usize, usize),
        message: &Message,
        rng: &mut Rng,
        coverage: &mut Coverage,
    ) -> Vec<u64> {
        let profile = self.profile;
        if self.is_cut(from, to) || rng.per_mille(profile.lost) {
            coverage.messages_lost += 1;
            return Vec::new();
        }

        let lane = match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgSnapshot => Lane::Bulk,
            _ => Lane::Control,
        };
        let mut arrives = now + rng.within(profile.min_delay_us, profile.max_delay_us);
        if let Some((cost_us, max_wait_us)) = self.load {
            let busy_until = self.busy_until.entry(to).or_default();
            if *busy_until > arrives + max_wait_us {
                coverage.messages_lost += 1;
                return Vec::new();
            }
            arrives = arrives.max(*busy_until) + cost_us;
            *busy_until = arrives;
        }

        let last = self.last_arrival.entry((from, to, lane)).or_default();
        if rng.per_mille(profile.reordered) {
            arrives += rng.within(3, 40) * profile.max_delay_us;
            coverage.messages_reordered += 1;
        } else {
            arrives = arrives.max(*last);
            *last = arrives;
        }

        let mut arrivals = vec![arrives];
        if rng.per_mille(profile.duplicated) {
            arrivals.push(arrives + rng.within(0, 2 * profile.max_delay_us));
            coverage.messages_duplicated += 1;
        }
        arrivals
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains(&(from, to))
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
    }
}
