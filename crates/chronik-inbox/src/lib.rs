//! A bounded multi-producer, single-consumer queue. A sender releases the lock before it wakes the receiver, so the
//! receiver never wakes only to block on that sender; and the receiver drains the queue in one step.
//!
//! Errors and names follow `std::sync::mpsc`, whose bounded channel this replaces where every wake-up counts.

use std::collections::VecDeque;
use std::fmt;
use std::sync::mpsc::{RecvError, RecvTimeoutError, SendError, TryRecvError, TrySendError};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::Thread;
use std::time::{Duration, Instant};

#[cfg(test)]
mod tests;

/// Creates a queue for `capacity` waiting items. Items that the receiver has already drained, at most as many again, do
/// not count.
pub fn inbox<T>(capacity: usize) -> (Sender<T>, Inbox<T>) {
    assert!(capacity > 0, "the capacity must be positive");
    let queue = Queue {
        waiting: VecDeque::new(),
        sleeper: None,
        senders: 1,
        is_closed: false,
    };

    let shared = Arc::new(Shared {
        queue: Mutex::new(queue),
        capacity,
        not_full: Condvar::new(),
    });
    let inbox = Inbox {
        shared: Arc::clone(&shared),
        taken: VecDeque::new(),
    };
    (Sender { shared }, inbox)
}

/// The sending half; clone it freely.
pub struct Sender<T> {
    shared: Arc<Shared<T>>,
}

/// The receiving half; yields items in the order in which they were sent.
pub struct Inbox<T> {
    shared: Arc<Shared<T>>,
    taken: VecDeque<T>,
}

struct Shared<T> {
    queue: Mutex<Queue<T>>,
    capacity: usize,
    /// Senders wait on this for free capacity.
    not_full: Condvar,
}

struct Queue<T> {
    waiting: VecDeque<T>,
    /// The receiver's thread, if it found the queue empty and parked.
    sleeper: Option<Thread>,
    senders: usize,
    is_closed: bool,
}

impl<T> Sender<T> {
    /// Enqueues an item if there is capacity; never blocks.
    pub fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        self.try_send_within(item, self.shared.capacity)
    }

    /// Enqueues an item, blocking while the queue is full.
    pub fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.send_within(item, self.shared.capacity)
    }

    /// Like [`Sender::try_send`], but a full queue has a reserve of the same size again for these items.
    pub fn try_send_reserved(&self, item: T) -> Result<(), TrySendError<T>> {
        self.try_send_within(item, 2 * self.shared.capacity)
    }

    /// Like [`Sender::send`], but blocks only once the reserve is full too.
    pub fn send_reserved(&self, item: T) -> Result<(), SendError<T>> {
        self.send_within(item, 2 * self.shared.capacity)
    }

    fn try_send_within(&self, item: T, limit: usize) -> Result<(), TrySendError<T>> {
        let queue = self.shared.lock();
        if queue.is_closed {
            return Err(TrySendError::Disconnected(item));
        }
        if queue.waiting.len() >= limit {
            return Err(TrySendError::Full(item));
        }
        push(queue, item);
        Ok(())
    }

    fn send_within(&self, item: T, limit: usize) -> Result<(), SendError<T>> {
        let mut queue = self.shared.lock();
        while !queue.is_closed && queue.waiting.len() >= limit {
            queue = self.shared.not_full.wait(queue).expect(NOT_POISONED);
        }
        if queue.is_closed {
            return Err(SendError(item));
        }
        push(queue, item);
        Ok(())
    }
}

/// Releases the lock before waking the receiver.
fn push<T>(mut queue: MutexGuard<'_, Queue<T>>, item: T) {
    queue.waiting.push_back(item);
    let sleeper = queue.sleeper.take();
    drop(queue);
    if let Some(sleeper) = sleeper {
        sleeper.unpark();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.shared.lock().senders += 1;
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Sender").finish_non_exhaustive()
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut queue = self.shared.lock();
        queue.senders -= 1;
        if queue.senders > 0 {
            return;
        }
        let sleeper = queue.sleeper.take();
        drop(queue);
        if let Some(sleeper) = sleeper {
            sleeper.unpark();
        }
    }
}

impl<T> Inbox<T> {
    /// Returns the next item without blocking.
    pub fn try_recv(&mut self) -> Result<T, TryRecvError> {
        if let Some(item) = self.taken.pop_front() {
            return Ok(item);
        }
        let queue = self.shared.lock();
        if queue.waiting.is_empty() {
            return Err(match queue.senders {
                0 => TryRecvError::Disconnected,
                _ => TryRecvError::Empty,
            });
        }
        take_all(&self.shared, queue, &mut self.taken);
        Ok(self.taken.pop_front().expect("the queue was not empty"))
    }

    /// Returns the next item; blocks until there is one or all senders are dropped.
    pub fn recv(&mut self) -> Result<T, RecvError> {
        loop {
            match self.poll()? {
                Some(item) => return Ok(item),
                None => std::thread::park(),
            }
        }
    }

    /// Returns the next item; blocks for at most `max_wait`.
    pub fn recv_timeout(&mut self, max_wait: Duration) -> Result<T, RecvTimeoutError> {
        let begun = Instant::now();
        loop {
            let polled = self.poll();
            if let Some(item) = polled.map_err(|RecvError| RecvTimeoutError::Disconnected)? {
                return Ok(item);
            }
            let left = max_wait.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return Err(RecvTimeoutError::Timeout);
            }
            std::thread::park_timeout(left);
        }
    }

    /// Returns the next item, or `None`: this thread may then park, and the next item wakes it.
    fn poll(&mut self) -> Result<Option<T>, RecvError> {
        if let Some(item) = self.taken.pop_front() {
            return Ok(Some(item));
        }
        let mut queue = self.shared.lock();
        if !queue.waiting.is_empty() {
            take_all(&self.shared, queue, &mut self.taken);
            return Ok(self.taken.pop_front());
        }
        if queue.senders == 0 {
            return Err(RecvError);
        }
        queue.sleeper = Some(std::thread::current());
        Ok(None)
    }
}

/// Takes all queued items; the allocations of both queues are reused.
fn take_all<T>(shared: &Shared<T>, mut queue: MutexGuard<'_, Queue<T>>, taken: &mut VecDeque<T>) {
    let was_full = queue.waiting.len() >= shared.capacity;
    std::mem::swap(&mut queue.waiting, taken);
    drop(queue);
    if was_full {
        shared.not_full.notify_all();
    }
}

impl<T> fmt::Debug for Inbox<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Inbox").finish_non_exhaustive()
    }
}

impl<T> Drop for Inbox<T> {
    fn drop(&mut self) {
        let mut queue = self.shared.lock();
        queue.is_closed = true;
        // Unreceived items may hold senders themselves, so they are dropped outside the lock.
        let abandoned = std::mem::take(&mut queue.waiting);
        drop(queue);
        self.shared.not_full.notify_all();
        drop(abandoned);
    }
}

const NOT_POISONED: &str = "nothing panics while it holds the lock";

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, Queue<T>> {
        self.queue.lock().expect(NOT_POISONED)
    }
}
