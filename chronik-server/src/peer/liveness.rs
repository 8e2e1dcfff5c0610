//! The failure detector of a peer: liveness signals come in, state changes go out. It reads no clock and sends nothing.

use std::time::{Duration, Instant};

use chronik_core::ids::NodeId;

use super::frame::Condition;
use super::limits::FAILED_DIALS;

/// A change in the liveness of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The groups it leads need another leader.
    Suspect { node: NodeId, why: SuspectReason },
    /// It is alive and accepts messages; `boot` differs from the last one if its process has restarted.
    Alive { node: NodeId, boot: u64 },
    /// Messages to it were lost. It may still be alive.
    Unreachable(NodeId),
}

/// Why a node is suspected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SuspectReason {
    /// It does not respond. Connections to it may still be open, so requests to it hang.
    Silent,
    /// Connections to it broke and new ones fail, so everything that was connected to it has noticed.
    Refused,
    /// It responds, but is late with an fsync, and this node has a better disk.
    Stalled,
    /// It responds, but one of its threads makes no progress. It serves no clients meanwhile.
    Frozen,
}

/// A liveness signal observed for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LivenessSignal {
    /// It responded to a ping, so both directions work. With a weaker signal, a one-way partition between two nodes
    /// would leave one with its leaderships and the other waiting for those leaders.
    NodeHeartbeat { boot: u64, condition: Condition },
    /// Its own ping reports this condition, which counts only if it is a bad one.
    Reported(Condition),
    /// The control connection to it broke.
    Broken,
    /// An attempt to connect to it began.
    Dialing,
    /// An attempt to connect to it failed.
    DialFailed,
    /// A response arrived over the control lane.
    Responded,
    /// It accepts records more slowly than they are sent, and its queue is full.
    Congested,
}

/// The failure detector state for one peer.
#[derive(Debug)]
pub(super) struct FailureDetector {
    node: NodeId,
    failure_timeout: Duration,
    last_heartbeat: Instant,
    state: State,
    failed_dials: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// No heartbeat response yet.
    Unknown,
    Alive {
        boot: u64,
    },
    Suspect(SuspectReason),
}

/// The grace period is the failure timeout divided by this: a check may be that late, and after a later one a silent
/// node gets that much more time.
const GRACE_SHARE: u32 = 4;

impl FailureDetector {
    pub(super) fn new(node: NodeId, failure_timeout: Duration, now: Instant) -> Self {
        Self {
            node,
            failure_timeout,
            last_heartbeat: now,
            state: State::Unknown,
            failed_dials: 0,
        }
    }

    pub(super) fn set_timeout(&mut self, failure_timeout: Duration) {
        self.failure_timeout = failure_timeout;
    }

    /// Handles a liveness signal.
    pub(super) fn on_signal(&mut self, signal: LivenessSignal, now: Instant) -> Option<Liveness> {
        match signal {
            LivenessSignal::NodeHeartbeat {
                boot,
                condition: Condition::Healthy,
            } => self.alive(boot, now),
            LivenessSignal::NodeHeartbeat { condition, .. }
            | LivenessSignal::Reported(condition) => {
                let why = match condition {
                    Condition::Healthy => return None,
                    Condition::WalStalled => SuspectReason::Stalled,
                    Condition::ThreadFrozen => SuspectReason::Frozen,
                };
                self.last_heartbeat = now;
                self.failed_dials = 0;
                self.suspect(why)
            }
            LivenessSignal::Broken => {
                self.failed_dials = 0;
                None
            }
            LivenessSignal::DialFailed => {
                self.failed_dials = self.failed_dials.saturating_add(1);
                // A heartbeat response in the meantime would have reset the count.
                if self.failed_dials >= FAILED_DIALS {
                    self.suspect(SuspectReason::Refused)
                } else {
                    None
                }
            }
            LivenessSignal::Dialing | LivenessSignal::Responded | LivenessSignal::Congested => None,
        }
    }

    /// Returns when the node becomes suspected if it stays silent; `None` if it is already suspected for not
    /// responding.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let is_silent = matches!(
            self.state,
            State::Suspect(SuspectReason::Silent | SuspectReason::Refused)
        );
        if is_silent {
            return None;
        }
        Some(self.last_heartbeat + self.failure_timeout)
    }

    /// Checks the timeout. A check that runs much too late means that this node was stalled itself, so it first
    /// processes what arrived meanwhile.
    pub(super) fn check_timeout(&mut self, now: Instant) -> Option<Liveness> {
        let deadline = self.deadline()?;
        let grace = self.failure_timeout / GRACE_SHARE;
        if now >= deadline + grace {
            self.last_heartbeat = now + grace - self.failure_timeout;
            return None;
        }
        if now < deadline {
            return None;
        }
        self.suspect(SuspectReason::Silent)
    }

    fn alive(&mut self, boot: u64, now: Instant) -> Option<Liveness> {
        self.last_heartbeat = now;
        self.failed_dials = 0;
        let known = self.state == State::Alive { boot };
        self.state = State::Alive { boot };
        if known {
            return None;
        }

        Some(Liveness::Alive {
            node: self.node,
            boot,
        })
    }

    /// A different reason is reported as a change: a stalled node still responds, a silent one does not.
    fn suspect(&mut self, why: SuspectReason) -> Option<Liveness> {
        let known = self.state == State::Suspect(why);
        self.state = State::Suspect(why);
        if known {
            return None;
        }

        Some(Liveness::Suspect {
            node: self.node,
            why,
        })
    }
}
