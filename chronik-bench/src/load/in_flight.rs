//! Limits the outstanding messages of one sender: it blocks at the limit, and delivery reports free capacity.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

/// Maximum delay caused by a missed wakeup.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Shared by one sender and its poll thread.
#[derive(Debug)]
pub(crate) struct InFlightLimit {
    limit: u64,
    outstanding: AtomicU64,
    is_awaited: AtomicBool,
    sender: OnceLock<Thread>,
}

impl InFlightLimit {
    pub(crate) fn new(limit: u64) -> Self {
        Self {
            limit,
            outstanding: AtomicU64::new(0),
            is_awaited: AtomicBool::new(false),
            sender: OnceLock::new(),
        }
    }

    pub(crate) fn outstanding(&self) -> u64 {
        self.outstanding.load(Ordering::Relaxed)
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.outstanding() < self.limit
    }

    /// Only the sender takes slots, so a slot that it saw free stays free.
    pub(crate) fn acquire(&self) {
        self.outstanding.fetch_add(1, Ordering::Relaxed);
    }

    /// Frees the slot of a completed message.
    pub(crate) fn release(&self) {
        self.outstanding.fetch_sub(1, Ordering::SeqCst);
        if self.is_awaited.load(Ordering::SeqCst)
            && self.is_awaited.swap(false, Ordering::SeqCst)
            && let Some(sender) = self.sender.get()
        {
            sender.unpark();
        }
    }

    /// Waits briefly for a free slot; the caller must check again.
    pub(crate) fn wait_for_capacity(&self) {
        self.sender.get_or_init(thread::current);
        self.is_awaited.store(true, Ordering::SeqCst);
        if self.outstanding.load(Ordering::SeqCst) >= self.limit {
            thread::park_timeout(POLL_INTERVAL);
        }
        self.is_awaited.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_blocked_sender_resumes_when_slots_are_released() {
        let in_flight = Arc::new(InFlightLimit::new(4));
        let other = Arc::clone(&in_flight);
        let total = 2_000;
        let releaser = thread::spawn(move || {
            let mut left = 0;
            while left < total {
                if other.outstanding() > 0 {
                    other.release();
                    left += 1;
                }
                thread::yield_now();
            }
        });

        for _ in 0..total {
            while !in_flight.has_capacity() {
                in_flight.wait_for_capacity();
            }
            in_flight.acquire();
            assert!(in_flight.outstanding() <= 4);
        }

        releaser.join().unwrap();
        assert_eq!(in_flight.outstanding(), 0);
    }
}
