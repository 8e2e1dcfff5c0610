//! The circuit breaker of a peer: once the peer is known to be unreachable, sends fail immediately.

use super::limits::FAILED_DIALS;

/// Whether anything is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Messages are sent.
    Closed,
    /// Nothing is sent, and an attempt to connect is under way.
    HalfOpen,
    /// Nothing is sent.
    Open,
}

/// Opens after consecutive failures or a heartbeat timeout, and closes when a heartbeat response arrives.
#[derive(Debug)]
pub(super) struct Breaker {
    state: State,
    failures: u32,
}

impl Breaker {
    pub(super) fn new() -> Self {
        Self {
            state: State::Closed,
            failures: 0,
        }
    }

    pub(super) fn state(&self) -> State {
        self.state
    }

    /// An attempt to connect begins.
    pub(super) fn attempt(&mut self) {
        if self.state == State::Open {
            self.state = State::HalfOpen;
        }
    }

    /// An attempt to connect failed.
    pub(super) fn failed(&mut self) {
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILED_DIALS || self.state == State::HalfOpen {
            self.state = State::Open;
        }
    }

    /// The peer is connected but does not respond.
    pub(super) fn on_timeout(&mut self) {
        self.state = State::Open;
    }

    /// A response arrived.
    pub(super) fn on_response(&mut self) {
        *self = Self::new();
    }
}

impl State {
    /// The value reported in the metric.
    pub(super) fn number(self) -> u8 {
        match self {
            Self::Closed => 0,
            Self::HalfOpen => 1,
            Self::Open => 2,
        }
    }
}
