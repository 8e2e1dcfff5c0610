//! Finds connections that keep request memory for as long as the client likes, while other requests wait for it.

use std::collections::VecDeque;

use kafka_protocol::messages::ApiKey;
use tokio::time::Instant;

use super::budget::{RequestBudget, STALL_TIMEOUT, StalledBytes, UNIT_BYTES};

/// What a connection may always keep: the JoinGroup of an ordinary consumer, and small requests behind a long poll.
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
    stalled: Option<StalledBytes>,
}

impl Unanswered {
    /// `len` is the request memory that the request holds.
    pub(super) fn push(&mut self, api: ApiKey, len: usize, arrived_at: Instant) {
        let bytes = len.next_multiple_of(UNIT_BYTES);
        self.bytes += bytes;
        self.requests.push_back(Request {
            api,
            bytes,
            arrived_at,
            stalled: None,
        });
    }

    /// The oldest request was answered.
    pub(super) fn pop(&mut self) {
        self.bytes -= self.requests.pop_front().map_or(0, |request| request.bytes);
    }

    /// The API of the oldest request. The others may overlap with it, except for one that waits for its turn.
    pub(super) fn running_api(&self) -> Option<ApiKey> {
        self.requests.front().map(|request| request.api)
    }

    pub(super) fn has_long_poll(&self) -> bool {
        self.running_api().is_some_and(is_long_poll)
    }

    pub(super) fn needs_checking(&self) -> bool {
        self.bytes > TOLERATED_BYTES
    }

    /// Whether the connection should be closed to free memory. A request counts if the client chooses how long it waits,
    /// or if it cannot finish because the client does not read responses. Waiting for a slow disk does not count.
    /// Also brings this connection's part of the node's count of stalled bytes up to date.
    pub(super) fn blocks_others(&mut self, budget: &RequestBudget, is_outbox_full: bool) -> bool {
        let now = Instant::now();
        let client_sets_pace = self.has_long_poll() || is_outbox_full;
        let is_stalled =
            |request: &Request| client_sets_pace && now - request.arrived_at > STALL_TIMEOUT;
        let stalled = self.requests.iter().filter(|request| is_stalled(request));
        let is_tolerated = stalled.map(|request| request.bytes).sum::<usize>() <= TOLERATED_BYTES;

        for request in &mut self.requests {
            if is_tolerated || !is_stalled(request) {
                request.stalled = None;
            } else if request.stalled.is_none() {
                request.stalled = Some(budget.count_as_stalled(request.bytes));
            }
        }

        !is_tolerated && budget.is_exhausted_by_stalled()
    }
}

fn is_long_poll(api: ApiKey) -> bool {
    matches!(api, ApiKey::Fetch | ApiKey::JoinGroup | ApiKey::SyncGroup)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_memory_that_the_client_holds_up_and_others_need_counts() {
        let budget = RequestBudget::new(4 << 20, 1 << 20);
        let with = |api, len| {
            let mut unanswered = Unanswered::default();
            unanswered.push(api, len, Instant::now());
            unanswered
        };
        let mut produce = with(ApiKey::Produce, 1 << 20);
        let mut join = with(ApiKey::JoinGroup, 1 << 20);
        let mut small_join = with(ApiKey::JoinGroup, 200);
        let mut behind_fetch = with(ApiKey::Fetch, 0);
        behind_fetch.push(ApiKey::Produce, 1 << 20, Instant::now());

        let _held = budget.budget().try_take(3 << 20).unwrap();
        let mut waiting = budget.budget().take(1 << 20).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        assert!(!join.blocks_others(&budget, false));

        tokio::time::advance(2 * STALL_TIMEOUT).await;
        assert!(join.blocks_others(&budget, false));
        assert!(behind_fetch.blocks_others(&budget, false));
        assert!(!small_join.blocks_others(&budget, false));
        assert!(!produce.blocks_others(&budget, false));
        assert!(produce.blocks_others(&budget, true));
        drop(waiting);
        assert!(!join.blocks_others(&budget, true));
    }

    #[tokio::test(start_paused = true)]
    async fn long_polls_count_only_while_together_they_hold_a_quarter_of_the_budget() {
        let budget = RequestBudget::new(4 << 20, 1 << 20);
        let mut connections: [Unanswered; 16] = Default::default();
        for connection in &mut connections {
            connection.push(ApiKey::JoinGroup, 64 << 10, Instant::now());
        }

        let _held = budget.budget().try_take(3 << 20).unwrap();
        let mut waiting = budget.budget().take(1 << 20).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        tokio::time::advance(2 * STALL_TIMEOUT).await;
        let [mut last, mut others @ ..] = connections;
        for connection in &mut others {
            assert!(!connection.blocks_others(&budget, false));
        }

        assert!(last.blocks_others(&budget, false));
        drop(last);
        assert!(!others[0].blocks_others(&budget, false));
    }
}
