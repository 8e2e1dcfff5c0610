//! Delays produce requests so that they share one shard cycle and one fsync (group commit). Requests that arrived
//! together are acknowledged together, so their clients send the next ones at about the same time. The first to arrive
//! waits for the rest.
//!
//! The usual number of requests is learned from how many were in flight at once. A client that does not send again soon
//! after its response is not waited for, and a single client never waits.
//!
//! Lingering saves CPU time and costs latency, so its duration depends on CPU contention: it is a multiple of this
//! thread's own run-queue delay after a wakeup.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use chronik_inbox::Inbox;

use super::turns::Turns;

/// Linger time as a multiple of the run-queue delay. This gives about a millisecond with idle CPUs, and five to ten
/// when all are busy.
const TURNS_OF_PATIENCE: u32 = 50;
/// How often the run-queue delay is sampled.
const LEARN_EVERY: Duration = Duration::from_millis(100);

/// The produce requests that a shard serves.
#[derive(Debug)]
pub(super) struct Crowd {
    /// Total number of requests received, and of those that have been answered.
    came: usize,
    answered: Arc<AtomicUsize>,
    /// The recent number of requests in flight at once.
    usual: usize,
    /// Number of answered requests at the last check, and when it last increased.
    seen: usize,
    answered_at: Instant,
    /// How long after the last response the shard waits for further requests, and the upper limit for that.
    max_wait: Duration,
    most_patience: Duration,
    /// The thread's scheduler statistics at the last update of the linger time, and when the next update is due.
    turns: Option<Turns>,
    learn_at: Instant,
}

/// Guard for a request in flight, dropped when the response is sent.
#[derive(Debug)]
pub(super) struct Unanswered(Arc<AtomicUsize>);

impl Crowd {
    pub(super) fn new(most_patience: Duration) -> Crowd {
        let now = Instant::now();
        Crowd {
            came: 0,
            answered: Arc::default(),
            usual: 0,
            seen: 0,
            answered_at: now,
            max_wait: Duration::ZERO,
            most_patience,
            turns: None,
            learn_at: now,
        }
    }

    /// Called when idle: sleeps through the first requests, which would only wake this thread to wait for the others.
    pub(super) fn expect<T>(&self, inbox: &mut Inbox<T>, at_most: Duration) {
        let away = self.usual.saturating_sub(self.unanswered());
        if away > 1 {
            inbox.linger(away, self.patience_left().min(at_most));
        }
    }

    /// Called when a request has arrived: waits for the others that usually arrive with it.
    pub(super) fn gather<T>(&mut self, inbox: &mut Inbox<T>) {
        let here = self.unanswered() + 1;
        if here < self.usual {
            self.usual -= inbox.linger(self.usual - here, self.patience_left());
        }
    }

    pub(super) fn join(&mut self) -> Unanswered {
        self.came += 1;
        self.usual = self.usual.max(self.unanswered());
        Unanswered(self.answered.clone())
    }

    /// Must be called after responses were sent.
    pub(super) fn look(&mut self) {
        let answered = self.answered.load(Ordering::Relaxed);
        if answered != self.seen {
            self.seen = answered;
            self.answered_at = Instant::now();
            if self.answered_at >= self.learn_at {
                self.learn_patience();
            }
        }
    }

    fn learn_patience(&mut self) {
        let turns = Turns::now();
        let wait = match (turns, self.turns) {
            (Some(now), Some(earlier)) => now.mean_wait_since(earlier),
            _ => Duration::ZERO,
        };
        self.max_wait = self.most_patience.min(wait * TURNS_OF_PATIENCE);
        self.turns = turns;
        self.learn_at = self.answered_at + LEARN_EVERY;
    }

    fn patience_left(&self) -> Duration {
        self.max_wait.saturating_sub(self.answered_at.elapsed())
    }

    fn unanswered(&self) -> usize {
        self.came - self.answered.load(Ordering::Relaxed)
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use chronik_inbox::inbox;

    use super::*;

    /// A timeout that only a hanging test reaches.
    const LONG: Duration = Duration::from_secs(60);

    fn crowd(max_wait: Duration) -> Crowd {
        Crowd {
            max_wait,
            learn_at: Instant::now() + LONG,
            ..Crowd::new(LONG)
        }
    }

    fn answer_at_once(crowd: &mut Crowd, requests: usize) {
        let unanswered: Vec<Unanswered> = (0..requests).map(|_| crowd.join()).collect();
        drop(unanswered);
        crowd.look();
    }

    #[test]
    fn who_came_with_others_waits_for_them() {
        let (sender, mut inbox) = inbox(8);
        let mut crowd = crowd(LONG);
        answer_at_once(&mut crowd, 3);
        let others = thread::spawn(move || {
            for request in [2, 3] {
                sender.try_send_gently(request).expect("there is room");
            }
            sender
        });
        crowd.gather(&mut inbox);
        assert_eq!([inbox.try_recv(), inbox.try_recv()], [Ok(2), Ok(3)]);
        let _open = others.join().expect("both are sent");
        let _unanswered = [crowd.join(), crowd.join()];
        // Including this request, all three have arrived.
        crowd.gather(&mut inbox);
    }

    #[test]
    fn after_their_answers_all_are_expected_back() {
        let (sender, mut inbox) = inbox(8);
        let mut crowd = crowd(LONG);
        // The log's event, which is urgent, ends the cycle that answers them.
        sender.try_send(0).expect("there is room");
        while inbox.try_recv().is_ok() {}
        answer_at_once(&mut crowd, 2);
        thread::scope(|scope| {
            scope.spawn(|| [1, 2].map(|request| sender.try_send_gently(request)));
            crowd.expect(&mut inbox, LONG);
            assert_eq!([inbox.try_recv(), inbox.try_recv()], [Ok(1), Ok(2)]);
        });
    }

    #[test]
    fn nobody_waits_for_those_who_stay_away() {
        let (_sender, mut inbox) = inbox::<u8>(8);
        let mut crowd = crowd(Duration::ZERO);
        answer_at_once(&mut crowd, 3);
        crowd.gather(&mut inbox);
        crowd.max_wait = LONG;
        answer_at_once(&mut crowd, 1);
        crowd.gather(&mut inbox);
    }
}
