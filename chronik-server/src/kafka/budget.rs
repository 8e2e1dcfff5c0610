//! Memory budgets shared by all connections of the node: bytes are reserved before use and released on drop.
//!
//! `chronik_core::budget` decides which request gets memory. This module adds the lock, and wakes waiting requests.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chronik_core::budget::{Claim, Class, Scheduler, Ticket, UserId};
use tokio::sync::oneshot;

/// Reservations are rounded up to this.
pub(super) const UNIT_BYTES: usize = 1 << 10;
/// How long a request may wait at its client's pace before it counts as stalled, and how often that is checked.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The user of a handle that is not from [`Budget::new_share`].
const ONLY_USER: UserId = UserId(0);

type WakingScheduler = Scheduler<oneshot::Sender<()>>;

/// One user's handle to a limit on the total bytes reserved.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    shared: Arc<Shared>,
    user: UserId,
}

#[derive(Debug)]
struct Shared {
    scheduler: Mutex<WakingScheduler>,
    next_user: AtomicU64,
}

/// A reservation in a budget.
#[derive(Debug)]
pub(super) struct Reservation {
    budget: Budget,
    class: Class,
    bytes: usize,
    /// Set while [`Budget::take_step`] waits, so that a request that is dropped leaves the queue.
    ticket: Option<Ticket>,
}

/// The memory for requests, and how much of it is held by requests that wait for as long as their clients like.
#[derive(Clone, Debug)]
pub(super) struct RequestBudget {
    budget: Budget,
    /// The sum of all [`StalledBytes`].
    stalled_bytes: Arc<AtomicUsize>,
    /// A quarter of the budget, or less if that would leave no room for the largest request.
    stalled_limit_bytes: usize,
}

/// Counts a request as stalled until it is dropped.
#[derive(Debug)]
pub(super) struct StalledBytes {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for StalledBytes {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Reservation {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether this is part of a user's share of one of the node's budgets.
    pub(super) fn is_shared(&self) -> bool {
        self.budget.user != ONLY_USER
    }

    /// Adds a further step of the same request.
    pub(super) fn absorb(&mut self, mut step: Reservation) {
        self.bytes += std::mem::take(&mut step.bytes);
    }

    pub(super) fn shrink_to(&mut self, bytes: usize) {
        let surplus = self.bytes.saturating_sub(round_up(bytes));
        if surplus == 0 {
            return;
        }

        self.bytes -= surplus;
        self.budget.change(|scheduler| {
            scheduler.release(self.budget.user, self.class, surplus);
        });
    }

    /// Whether this is part of a user's share, and a request waits for what that user holds.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_shared() && self.budget.is_awaited()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let was_waiting = match self.ticket {
            Some(ticket) => self.budget.change(|scheduler| scheduler.cancel(ticket)),
            None => false,
        };
        if !was_waiting {
            self.shrink_to(0);
        }
    }
}

impl Budget {
    /// A budget for several users, each of which gets a handle from [`Self::new_share`].
    pub(super) fn new(bytes: u64) -> Self {
        let shared = Shared {
            scheduler: Mutex::new(Scheduler::new(bytes as usize)),
            next_user: AtomicU64::new(ONLY_USER.0 + 1),
        };
        Budget {
            shared: Arc::new(shared),
            user: ONLY_USER,
        }
    }

    /// A budget whose only user can reserve this much. A lone user gets seven eighths of a budget.
    pub(super) fn for_one_user(bytes: u64) -> Self {
        Budget::new(bytes.div_ceil(7) * 8)
    }

    /// A handle for another user.
    pub(super) fn new_share(&self) -> Budget {
        Budget {
            shared: self.shared.clone(),
            user: UserId(self.shared.next_user.fetch_add(1, Ordering::Relaxed)),
        }
    }

    /// The largest reservation that can ever be made.
    pub(super) fn largest_bytes(&self) -> usize {
        self.lock().largest_bytes() / UNIT_BYTES * UNIT_BYTES
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.lock().held_bytes()
    }

    /// Waits until `bytes` can be reserved.
    pub(super) async fn take(&self, bytes: usize) -> Reservation {
        self.take_step(Claim::whole(bytes)).await
    }

    /// Reserves `bytes` only if they are available now.
    pub(super) fn try_take(&self, bytes: usize) -> Option<Reservation> {
        self.try_take_step(Claim::whole(bytes))
    }

    /// Waits until the bytes that a claim adds can be reserved.
    pub(super) async fn take_step(&self, claim: Claim) -> Reservation {
        if let Some(reservation) = self.try_take_step(claim) {
            return reservation;
        }

        let claim = round_claim(claim);
        let (waker, granted) = oneshot::channel();
        let ticket = self.change(|scheduler| scheduler.enqueue(self.user, claim, waker));
        let mut reservation = self.new_reservation(claim, Some(ticket));

        granted.await.expect("a claim waits until it is granted");
        reservation.ticket = None;
        reservation
    }

    pub(super) fn try_take_step(&self, claim: Claim) -> Option<Reservation> {
        let claim = round_claim(claim);
        let is_granted = claim.added_bytes() == 0
            || self.change(|scheduler| scheduler.try_grant(self.user, claim));
        if is_granted {
            Some(self.new_reservation(claim, None))
        } else {
            None
        }
    }

    fn is_awaited(&self) -> bool {
        self.lock().is_awaited(self.user)
    }

    fn new_reservation(&self, claim: Claim, ticket: Option<Ticket>) -> Reservation {
        Reservation {
            budget: self.clone(),
            class: claim.class(),
            bytes: claim.added_bytes(),
            ticket,
        }
    }

    /// Changes the scheduler, and then wakes the requests whose claims fit now.
    fn change<T>(&self, change: impl FnOnce(&mut WakingScheduler) -> T) -> T {
        let mut scheduler = self.lock();
        let result = change(&mut scheduler);
        let wakers = Vec::from_iter(std::iter::from_fn(|| scheduler.grant_next()));
        drop(scheduler);

        for waker in wakers {
            // A request that was dropped meanwhile releases its memory itself.
            _ = waker.send(());
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, WakingScheduler> {
        let scheduler = self.shared.scheduler.lock();
        scheduler.unwrap_or_else(PoisonError::into_inner)
    }
}

impl RequestBudget {
    /// The budget is raised if the largest request would not fit beside some ordinary ones.
    pub(super) fn new(total_bytes: u64, largest_request_bytes: usize) -> Self {
        let total_bytes = total_bytes.max(largest_request_bytes as u64 / 2 * 3);
        let budget = Budget::new(total_bytes);
        let spare_bytes = budget.largest_bytes().saturating_sub(largest_request_bytes);
        RequestBudget {
            budget,
            stalled_bytes: Arc::default(),
            stalled_limit_bytes: spare_bytes.min(total_bytes as usize / 4),
        }
    }

    /// A handle for another user.
    pub(super) fn new_share(&self) -> RequestBudget {
        RequestBudget {
            budget: self.budget.new_share(),
            ..self.clone()
        }
    }

    pub(super) fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(super) fn count_as_stalled(&self, bytes: usize) -> StalledBytes {
        let total = self.stalled_bytes.clone();
        total.fetch_add(bytes, Ordering::Relaxed);
        StalledBytes { total, bytes }
    }

    /// Whether a request waits for what this user holds, and stalled requests hold enough to be a cause.
    pub(super) fn is_exhausted_by_stalled(&self) -> bool {
        self.stalled_bytes.load(Ordering::Relaxed) >= self.stalled_limit_bytes
            && self.budget.is_awaited()
    }
}

fn round_up(bytes: usize) -> usize {
    bytes.next_multiple_of(UNIT_BYTES)
}

fn round_claim(claim: Claim) -> Claim {
    Claim {
        request_bytes: round_up(claim.request_bytes),
        held_bytes: round_up(claim.held_bytes),
        target_bytes: round_up(claim.target_bytes),
        is_write: claim.is_write,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_user_beyond_its_share_delays_no_other_user() {
        let node = Budget::new(8 << 20);
        let greedy = node.new_share();
        let mut held = Vec::from_iter(std::iter::from_fn(|| greedy.try_take(MIB)));
        let mut flood: Vec<_> = (0..100).map(|_| greedy.take(MIB).boxed()).collect();
        for waiting in &mut flood {
            assert!(waiting.now_or_never().is_none());
        }

        assert!(held[0].is_awaited());
        assert!(node.new_share().take(MIB / 2).now_or_never().is_some());

        held[0].shrink_to(0);
        assert!(flood.remove(0).now_or_never().is_some());
    }

    #[test]
    fn a_request_that_is_dropped_holds_nothing_whether_or_not_it_was_granted() {
        let budget = Budget::for_one_user(MIB as u64);
        let held = budget.try_take(MIB).unwrap();
        let mut granted = budget.take(MIB).boxed();
        let mut waiting = budget.take(MIB).boxed();
        assert!((&mut granted).now_or_never().is_none());
        assert!((&mut waiting).now_or_never().is_none());

        drop(held);
        drop(waiting);
        assert_eq!(budget.held_bytes(), MIB);
        drop(granted);
        assert_eq!(budget.held_bytes(), 0);
    }
}
