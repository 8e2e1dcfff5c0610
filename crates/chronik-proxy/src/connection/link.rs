//! Whether a client's connection is open, silent or closed. Both directions share this state.

use std::net::{Shutdown, TcpStream};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::Context;
use crate::failure::Failure;
use crate::limits::DRAIN_TIMEOUT;
use crate::shared::{Origin, lock};
use crate::{Fault, RuleId};

const HANGUP_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Open,
    /// The whole broker is in a blackhole.
    Silent(RuleId),
    Closed(Option<RuleId>),
}

impl State {
    pub(super) fn is_closed(self) -> bool {
        matches!(self, Self::Closed(_))
    }

    pub(super) fn rule(self) -> Option<RuleId> {
        match self {
            Self::Open => None,
            Self::Silent(rule) => Some(rule),
            Self::Closed(rule) => rule,
        }
    }
}

pub(super) struct Link<'a> {
    /// A second handle to the client's socket, which can close it while both directions are waiting.
    socket: TcpStream,
    origin: Mutex<Origin>,
    state: watch::Sender<State>,
    context: &'a Context,
}

impl<'a> Link<'a> {
    pub(super) fn new(socket: TcpStream, origin: Origin, context: &'a Context) -> Self {
        Self {
            socket,
            origin: Mutex::new(origin),
            state: watch::Sender::new(State::Open),
            context,
        }
    }

    /// The origin of the latest request.
    pub(super) fn origin(&self) -> MutexGuard<'_, Origin> {
        lock(&self.origin)
    }

    /// Applies the start or the end of a broker's outage, and returns the resulting state.
    pub(super) fn refresh_state(&self) -> State {
        let shared = &self.context.shared;
        let broker = self.origin().broker;
        let outage = shared.rules().outage(broker);
        let state = *self.state.borrow();

        match (state, outage) {
            (State::Open, Some(outage)) => {
                shared.record_injection(&self.origin(), outage.id, None);
                if outage.rule.fault == Fault::Blackhole {
                    self.state.send_replace(State::Silent(outage.id));
                } else {
                    self.close(Some(outage.id));
                }
            }
            // Requests were dropped, so the connection cannot go on. To the client, the broker has restarted.
            (State::Silent(rule), None) => self.close(Some(rule)),
            _ => {}
        }
        *self.state.borrow()
    }

    /// Closes the direction to the client. A TCP reset could discard responses that were observed as delivered, and the
    /// requests that are still on their way would not be observed at all.
    pub(super) fn close(&self, rule: Option<RuleId>) {
        let state = *self.state.borrow();
        if !state.is_closed() {
            self.state
                .send_replace(State::Closed(state.rule().or(rule)));
            self.stop_writing();
        }
    }

    pub(super) fn stop_writing(&self) {
        _ = self.socket.shutdown(Shutdown::Write);
    }

    /// Tells the user of a problem, before the client sees its connection close.
    pub(super) fn report<T>(&self, result: Result<T, Failure>) -> Result<T, Failure> {
        if let Err(Failure::Problem(message)) = result {
            self.context.shared.report_problem(&self.origin(), message);
            return Err(Failure::Closed);
        }
        result
    }

    /// Waits until the deadline, or until the connection is closed.
    pub(super) async fn pause_until(&self, deadline: Instant) {
        _ = timeout_at(deadline, self.wait_until_closed()).await;
    }

    /// Holds a response back, and closes the connection if the client gives up meanwhile. The other direction does not
    /// notice that while it waits for room in the queue.
    pub(super) async fn delay_until(&self, deadline: Instant) {
        while Instant::now() < deadline && !self.refresh_state().is_closed() {
            self.pause_until(deadline.min(Instant::now() + HANGUP_INTERVAL))
                .await;
            if self.has_client_hung_up() {
                self.close(None);
            }
        }
    }

    fn has_client_hung_up(&self) -> bool {
        let mut sockets = [PollFd::new(&self.socket, PollFlags::RDHUP)];
        poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Applies outages also while the connection is idle. Returns when a closed connection has had its time to drain.
    pub(super) async fn supervise(&self) {
        let mut rule_changes = self.context.rule_changes.subscribe();
        while !self.refresh_state().is_closed() {
            tokio::select! {
                _ = rule_changes.changed() => {}
                () = self.wait_until_closed() => {}
            }
        }
        sleep(DRAIN_TIMEOUT).await;
    }

    async fn wait_until_closed(&self) {
        _ = self
            .state
            .subscribe()
            .wait_for(|state| state.is_closed())
            .await;
    }
}
