//! Ordering between the requests of one connection. Only one fetch response is built at a time: a permit passes from
//! fetch to fetch, together with the connection's fetch session and its record of where its client reads. An
//! OffsetFetch sees the offsets that the same client committed before. No request is read while a produce request is
//! being decompressed.

use tokio::sync::{oneshot, watch};

use super::api::fetch::FetchSession;
use crate::broker::ReadSession;

type Sessions = (ReadSession, Option<Box<FetchSession>>);

/// The ordering state of one connection.
#[derive(Debug)]
pub(super) struct RequestOrder {
    last: oneshot::Receiver<Sessions>,
    /// Each channel closes when its offset commit completes.
    commits: Vec<watch::Receiver<()>>,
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

impl RequestOrder {
    /// The first fetch does not wait.
    pub(super) fn new() -> Self {
        let (_, last) = oneshot::channel();
        let commits = Vec::new();
        Self {
            last,
            commits,
            pause: None,
        }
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

    /// Registers an offset commit; drop the result when the commit completes.
    pub(super) fn commit(&mut self) -> watch::Sender<()> {
        self.commits.retain(|commit| commit.has_changed().is_ok());
        let (running, commit) = watch::channel(());
        self.commits.push(commit);
        running
    }

    /// Resolves once all offset commits started so far have completed.
    pub(super) fn committed(&self) -> impl Future<Output = ()> + Send + use<> {
        let commits = self.commits.clone();
        async move {
            for mut commit in commits {
                while commit.changed().await.is_ok() {}
            }
        }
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

    #[test]
    fn an_offset_fetch_waits_for_earlier_commits() {
        let mut order = RequestOrder::new();
        let first = order.commit();
        let second = order.commit();
        let mut offsets = Box::pin(order.committed());
        let _later = order.commit();
        drop(first);
        assert!((&mut offsets).now_or_never().is_none());
        drop(second);
        assert!(offsets.now_or_never().is_some());
    }
}
