//! Outstanding requests to a peer.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::limits::CALLS;

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error("the node is unreachable (circuit breaker open); the request was not sent")]
    Open,
    #[error("the request timed out; it may or may not have been executed")]
    TimedOut,
    #[error("the connection to the node was lost; the request may or may not have been executed")]
    Unreachable,
    #[error("the node rejected the request: {0}")]
    Rejected(String),
    #[error("too many requests to the node are in flight")]
    Overloaded,
}

/// Outstanding requests to one peer. The lock is held for one table lookup.
#[derive(Debug, Default)]
pub(super) struct Calls {
    waiting: Mutex<Waiting>,
}

/// Unregisters its request when dropped, whether or not a response arrived.
pub(super) struct PendingCall<'calls> {
    calls: &'calls Calls,
    pub(super) id: u64,
    pub(super) response: oneshot::Receiver<Result<Bytes, String>>,
}

#[derive(Debug, Default)]
struct Waiting {
    last_id: u64,
    by_id: HashMap<u64, oneshot::Sender<Result<Bytes, String>>>,
}

impl Calls {
    pub(super) fn register(&self) -> Result<PendingCall<'_>, CallError> {
        let mut waiting = self.lock();
        if waiting.by_id.len() >= CALLS {
            return Err(CallError::Overloaded);
        }

        waiting.last_id += 1;
        let id = waiting.last_id;
        let (sender, response) = oneshot::channel();
        waiting.by_id.insert(id, sender);
        Ok(PendingCall {
            calls: self,
            id,
            response,
        })
    }

    /// Delivers a response. The caller may no longer be waiting for it.
    pub(super) fn complete(&self, id: u64, outcome: Result<Bytes, String>) {
        let sender = self.lock().by_id.remove(&id);
        if let Some(sender) = sender {
            // The caller may have just given up.
            let _ = sender.send(outcome);
        }
    }

    /// Fails all outstanding requests immediately, because no response will arrive.
    pub(super) fn fail_all(&self) {
        let abandoned = std::mem::take(&mut self.lock().by_id);
        drop(abandoned);
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        self.calls.lock().by_id.remove(&self.id);
    }
}
