//! Finds connections that keep request memory for as long as the client likes, while other requests wait for it.

use std::collections::VecDeque;

use kafka_protocol::messages::ApiKey;
use tokio::time::Instant;

use super::budget::{RequestBudget, STALL_TIMEOUT, UNIT_BYTES};

/// What a connection may always keep: the long polls of an ordinary consumer.
const TOLERATED_BYTES: usize = 8 << 10;

/// The requests of one connection that were read and not yet answered, oldest first.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    requests: VecDeque<Request>,
    bytes: usize,
}

#[derive(Debug)]
struct Request {
    api: ApiKey,
    bytes: usize,
    arrived_at: Instant,
}

impl Unanswered {
    pub(super) fn push(&mut self, api: ApiKey, len: usize, arrived_at: Instant) {
        let bytes = len.next_multiple_of(UNIT_BYTES);
        self.bytes += bytes;
        self.requests.push_back(Request {
            api,
            bytes,
            arrived_at,
        });
    }

    /// The oldest request was answered.
    pub(super) fn pop(&mut self) {
        self.bytes -= self.requests.pop_front().map_or(0, |request| request.bytes);
    }

    pub(super) fn needs_checking(&self) -> bool {
        self.bytes > TOLERATED_BYTES
    }

    /// Whether the connection should be closed to free memory. A request counts if the client chooses how long it waits,
    /// or if it cannot finish because the client does not read responses. Waiting for a slow disk does not count.
    pub(super) fn blocks_others(&self, budget: &RequestBudget, is_outbox_full: bool) -> bool {
        let now = Instant::now();
        let stalled = self.requests.iter().filter(|request| {
            let is_long_poll = matches!(
                request.api,
                ApiKey::Fetch | ApiKey::JoinGroup | ApiKey::SyncGroup
            );
            (is_long_poll || is_outbox_full) && now - request.arrived_at > STALL_TIMEOUT
        });
        let mut sizes = stalled.map(|request| request.bytes);
        sizes.clone().sum::<usize>() > TOLERATED_BYTES
            && sizes.any(|bytes| budget.class_of(bytes).is_exhausted())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_memory_that_the_client_holds_up_and_others_need_counts() {
        let budget = RequestBudget::new(8 << 20, 1 << 20);
        let with = |api, len| {
            let mut unanswered = Unanswered::default();
            unanswered.push(api, len, Instant::now());
            unanswered
        };
        let (produce, fetch) = (with(ApiKey::Produce, 1 << 20), with(ApiKey::Fetch, 1 << 20));
        let small_fetch = with(ApiKey::Fetch, 200);
        let everything = budget.class_of(1).try_take(4 << 20).unwrap();
        assert!(!fetch.blocks_others(&budget, false));
        tokio::time::advance(2 * STALL_TIMEOUT).await;
        assert!(fetch.blocks_others(&budget, false));
        assert!(!small_fetch.blocks_others(&budget, false));
        assert!(!produce.blocks_others(&budget, false));
        assert!(produce.blocks_others(&budget, true));
        drop(everything);
        assert!(!fetch.blocks_others(&budget, true));
    }
}
