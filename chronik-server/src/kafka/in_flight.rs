//! The in-flight requests of one connection: they run concurrently and complete in request order.

use std::collections::VecDeque;
use std::future::{Pending, pending};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::Either;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

/// Like `FuturesOrdered`, but a pending future does not cause a spurious wakeup of the task.
pub(super) struct InFlight<F: Future> {
    /// The set wakes its own task whenever it has polled all its futures, and the runtime then wakes a second thread
    /// for that task. To avoid this, it holds one extra future that never wakes.
    running: FuturesUnordered<Either<Numbered<F>, Idle<F>>>,
    /// One for each request, the oldest first.
    outcomes: VecDeque<Option<F::Output>>,
    oldest: usize,
}

type Idle<F> = Pending<(usize, <F as Future>::Output)>;

struct Numbered<F> {
    number: usize,
    reply: F,
}

impl<F: Future + Unpin> InFlight<F> {
    pub(super) fn new() -> Self {
        Self {
            running: [Either::Right(pending())].into_iter().collect(),
            outcomes: VecDeque::new(),
            oldest: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.outcomes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.outcomes.is_empty()
    }

    pub(super) fn push(&mut self, reply: F) {
        let number = self.oldest + self.len();
        self.running.push(Either::Left(Numbered { number, reply }));
        self.outcomes.push_back(None);
    }

    /// The outcome of the oldest request. Nothing is lost when the future is dropped.
    pub(super) async fn next(&mut self) -> F::Output {
        loop {
            if let Some(Some(outcome)) = self.outcomes.pop_front_if(|outcome| outcome.is_some()) {
                self.oldest += 1;
                return outcome;
            }
            let (number, outcome) = self.running.next().await.expect("one of them never ends");
            self.outcomes[number - self.oldest] = Some(outcome);
        }
    }
}

impl<F: Future + Unpin> Future for Numbered<F> {
    type Output = (usize, F::Output);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let polled = self.reply.poll_unpin(context);
        polled.map(|outcome| (self.number, outcome))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use tokio::sync::oneshot;

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn begin(in_flight: &mut InFlight<oneshot::Receiver<u8>>) -> oneshot::Sender<u8> {
        let (response, reply) = oneshot::channel();
        in_flight.push(reply);
        response
    }

    #[test]
    fn outcomes_come_in_the_order_of_their_requests() {
        let mut in_flight = InFlight::new();
        let [first, second] = [(); 2].map(|()| begin(&mut in_flight));
        second.send(2).unwrap();
        assert_eq!(in_flight.next().now_or_never(), None);
        first.send(1).unwrap();
        assert_eq!(in_flight.next().now_or_never(), Some(Ok(1)));
        begin(&mut in_flight).send(3).unwrap();
        assert_eq!(in_flight.next().now_or_never(), Some(Ok(2)));
        assert_eq!(in_flight.next().now_or_never(), Some(Ok(3)));
        assert!(in_flight.is_empty());
    }

    #[test]
    fn nothing_but_its_outcome_wakes_the_task_of_a_lone_request() {
        let mut in_flight = InFlight::new();
        assert_eq!(in_flight.next().now_or_never(), None);
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(wakes.clone());
        let response = begin(&mut in_flight);
        let polled = pin!(in_flight.next()).poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        response.send(1).unwrap();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    }
}
