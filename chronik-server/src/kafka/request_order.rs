//! The order in which the requests of one connection are executed.
//!
//! As in Kafka, a request starts when those before it have completed, so it sees what they did. There are two exceptions:
//! a run of requests of one API in [`PIPELINED`], and a run of requests that only read.

use kafka_protocol::messages::ApiKey;
use tokio::sync::oneshot;

use super::api::fetch::FetchSession;
use crate::broker::ReadSession;

/// The APIs whose requests overlap with others of the same API. Each keeps them in order by itself:
///
/// - Produce and OffsetCommit put their changes into a queue before the next request starts, and then share an fsync.
///   One that needs another thread for that pauses the reading of requests.
/// - A fetch waits for the [`FetchPermit`] of the previous one.
const PIPELINED: [ApiKey; 3] = [ApiKey::Produce, ApiKey::OffsetCommit, ApiKey::Fetch];

type Sessions = (ReadSession, Option<Box<FetchSession>>);

/// The ordering state of one connection.
#[derive(Debug)]
pub(super) struct RequestOrder {
    last: oneshot::Receiver<Sessions>,
    /// Closes when the connection may read requests again.
    pause: Option<oneshot::Receiver<()>>,
}

/// Held until the fetch response is written, then passed to the next fetch.
#[derive(Debug)]
pub(super) struct FetchPermit {
    pub(super) read_session: ReadSession,
    pub(super) fetch_session: Option<Box<FetchSession>>,
    next: Option<oneshot::Sender<Sessions>>,
}

/// Whether a request may start while an earlier one of its connection is running.
pub(super) fn may_overlap(running: ApiKey, next: ApiKey) -> bool {
    (running == next && PIPELINED.contains(&next)) || (only_reads(running) && only_reads(next))
}

/// Reads cannot affect each other, and when they overlap, they share their round trips to a majority.
///
/// Metadata and FindCoordinator may create a topic. Fetch is left out because a request would hold its working memory for
/// as long as the poll before it lasts.
fn only_reads(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::ListOffsets
            | ApiKey::OffsetFetch
            | ApiKey::OffsetForLeaderEpoch
            | ApiKey::DescribeGroups
            | ApiKey::ConsumerGroupDescribe
            | ApiKey::DescribeTransactions
            | ApiKey::DescribeProducers
            | ApiKey::ListGroups
            | ApiKey::ListTransactions
            | ApiKey::DescribeConfigs
            | ApiKey::DescribeCluster
            | ApiKey::DescribeTopicPartitions
            | ApiKey::DescribeLogDirs
            | ApiKey::DescribeQuorum
            | ApiKey::DescribeAcls
            | ApiKey::DescribeClientQuotas
            | ApiKey::DescribeUserScramCredentials
            | ApiKey::ListConfigResources
            | ApiKey::ListPartitionReassignments
    )
}

impl RequestOrder {
    /// The first fetch does not wait.
    pub(super) fn new() -> Self {
        let (_, last) = oneshot::channel();
        Self { last, pause: None }
    }

    /// The connection reads no further request until the result is dropped.
    pub(super) fn pause_reading(&mut self) -> oneshot::Sender<()> {
        let (guard, pause) = oneshot::channel();
        self.pause = Some(pause);
        guard
    }

    pub(super) fn is_reading_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Waits for the end of the pause. Cancel safe.
    pub(super) async fn resume_reading(&mut self) {
        if let Some(pause) = &mut self.pause {
            _ = pause.await;
        }
        self.pause = None;
    }

    /// Joins the queue now and resolves when it is this fetch's turn. The caller must await it; otherwise the next
    /// fetch would not wait either.
    pub(super) fn queue(&mut self) -> impl Future<Output = FetchPermit> + Send + use<> {
        let (next, last) = oneshot::channel();
        let before = std::mem::replace(&mut self.last, last);
        async move {
            let (read_session, fetch_session) = before.await.unwrap_or_default();
            FetchPermit {
                read_session,
                fetch_session,
                next: Some(next),
            }
        }
    }
}

impl FetchPermit {
    /// Called once the response is written. The next fetch waits for its prefetch, or it would read the same data
    /// again.
    pub(super) fn finish(mut self) {
        if let Some(prefetch) = self.read_session.take_prefetch() {
            tokio::task::spawn_blocking(move || {
                prefetch.run();
                drop(self);
            });
        }
    }
}

impl Drop for FetchPermit {
    fn drop(&mut self) {
        let next = self.next.take().expect("a permit is dropped once");
        let read_session = std::mem::take(&mut self.read_session);
        // If there is no receiver, the connection has closed.
        let _ = next.send((read_session, self.fetch_session.take()));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn reads_overlap_with_each_other_and_never_with_a_write() {
        let cases = [
            (ApiKey::ListOffsets, ApiKey::ListOffsets, true),
            (ApiKey::ListOffsets, ApiKey::OffsetFetch, true),
            (ApiKey::Produce, ApiKey::Produce, true),
            (ApiKey::Produce, ApiKey::ListOffsets, false),
            (ApiKey::OffsetCommit, ApiKey::OffsetFetch, false),
            (ApiKey::Metadata, ApiKey::ListOffsets, false),
            (ApiKey::Fetch, ApiKey::ListOffsets, false),
        ];
        for (first, second, expected) in cases {
            assert_eq!(
                may_overlap(first, second),
                expected,
                "{first:?}, {second:?}"
            );
            assert_eq!(
                may_overlap(second, first),
                expected,
                "{second:?}, {first:?}"
            );
        }
    }

    #[test]
    fn a_fetch_waits_until_the_previous_response_is_written() {
        let mut order = RequestOrder::new();
        let first = order.queue();
        let second = order.queue();
        let mut second = Box::pin(second);
        let first = first
            .now_or_never()
            .expect("the first request waits for no other");
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
