//! The messages between nodes, and the links that lose them or deliver them late.

use std::collections::VecDeque;
use std::time::Duration;

use chronik_core::catalog::Command;
use chronik_core::ids::{GroupUid, NodeId};
use chronik_core::membership::CompletionReport;
use chronik_core::membership::witness::{Committed, Exchange};
use chronik_core::raft::eraftpb;

use super::NODES;

/// A link drops what a socket's buffers could not hold.
const MAX_QUEUED: usize = 48;

pub(super) enum Message {
    Raft(GroupUid, Box<eraftpb::Message>),
    Propose(Box<Command>),
    Completed(CompletionReport),
    PositionsRequest(Exchange),
    PositionsResponse(Exchange),
    CommitsRequest(Vec<GroupUid>),
    CommitsResponse(Vec<Committed>),
}

/// One direction between two nodes. It keeps the order of its messages.
#[derive(Default)]
pub(super) struct Link {
    queue: VecDeque<Message>,
    /// Messages are lost until then.
    pub(super) cut_until: Duration,
    /// Messages are held back until then.
    pub(super) stalled_until: Duration,
}

#[derive(Default)]
pub(super) struct Network {
    links: [[Link; NODES]; NODES],
}

impl Network {
    pub(super) fn link(&mut self, from: NodeId, to: NodeId) -> &mut Link {
        &mut self.links[from.0 as usize - 1][to.0 as usize - 1]
    }

    /// Whether messages pass at once in both directions.
    pub(super) fn connects(&self, one: NodeId, other: NodeId, now: Duration) -> bool {
        let one = one.0 as usize - 1;
        let other = other.0 as usize - 1;
        self.links[one][other].is_open(now) && self.links[other][one].is_open(now)
    }
}

impl Link {
    pub(super) fn send(&mut self, message: Message, now: Duration) {
        if now >= self.cut_until && self.queue.len() < MAX_QUEUED {
            self.queue.push_back(message);
        }
    }

    pub(super) fn receive(&mut self, now: Duration) -> Option<Message> {
        if now < self.stalled_until {
            return None;
        }
        self.queue.pop_front()
    }

    /// A connection does not outlive the process at either end.
    pub(super) fn disconnect(&mut self) {
        self.queue.clear();
    }

    pub(super) fn heal(&mut self) {
        self.cut_until = Duration::ZERO;
        self.stalled_until = Duration::ZERO;
    }

    fn is_open(&self, now: Duration) -> bool {
        now >= self.cut_until && now >= self.stalled_until
    }
}
