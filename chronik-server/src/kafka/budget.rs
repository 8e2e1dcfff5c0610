//! Memory budgets shared by all connections of the node: bytes are reserved before use and released on drop.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use crate::accept::network_of;

/// Reservations are rounded up to this.
pub(super) const UNIT_BYTES: usize = 1 << 10;
/// How long a client may hold request memory without progress while other requests wait for that memory.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest request of each size class, and the eighths of `limits.queued_request_bytes` that the class gets.
const SIZE_CLASSES: [(usize, u64); 3] = [(2 << 20, 4), (16 << 20, 1), (usize::MAX, 3)];
/// Requests from one address that may be in a class's queue at once, so that another address waits behind only these.
const QUEUED_PER_ADDRESS: usize = 4;
/// Addresses are hashed to this many groups, which needs no table of addresses.
const ADDRESS_GROUPS: usize = 256;

/// Memory for requests, with a separate budget per size class, so that a request never queues behind much larger ones.
#[derive(Clone, Debug)]
pub(super) struct RequestBudget {
    classes: [SizeClass; SIZE_CLASSES.len()],
    hasher: RandomState,
    /// Of the client that this handle is for.
    address_group: usize,
}

#[derive(Clone, Debug)]
struct SizeClass {
    budget: Budget,
    largest_request_bytes: usize,
    /// Places in the queue of `budget`, for each group of addresses.
    places: Arc<[Semaphore]>,
    /// The sum of all [`StalledBytes`] of this class.
    stalled_bytes: Arc<AtomicUsize>,
    /// A quarter of the class, or less if that would leave no room for its largest request.
    stalled_limit_bytes: usize,
}

/// Counts a request as stalled in its size class until it is dropped.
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

/// A limit on the total bytes reserved.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    units: Arc<Semaphore>,
    total_units: usize,
    /// What is left of one user's share, if this handle is for a user. A reservation takes from both.
    share: Option<Arc<Semaphore>>,
}

/// A reservation in a budget.
#[derive(Debug)]
pub(super) struct Reservation {
    permit: OwnedSemaphorePermit,
    share: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    pub(super) fn bytes(&self) -> usize {
        self.permit.num_permits() * UNIT_BYTES
    }

    pub(super) fn is_shared(&self) -> bool {
        self.share.is_some()
    }

    pub(super) fn shrink_to(&mut self, bytes: usize) {
        let surplus = self.bytes().saturating_sub(bytes) / UNIT_BYTES;
        drop(self.permit.split(surplus));
        if let Some(share) = &mut self.share {
            drop(share.split(surplus));
        }
    }

    /// Whether this is part of a user's share, and a request waits for that share or for the budget.
    pub(super) fn is_awaited(&self) -> bool {
        let Some(share) = &self.share else {
            return false;
        };
        is_exhausted(share.semaphore()) || is_exhausted(self.permit.semaphore())
    }
}

impl Budget {
    pub(super) fn new(bytes: u64) -> Self {
        let units = (bytes as usize)
            .div_ceil(UNIT_BYTES)
            .min(Semaphore::MAX_PERMITS);
        Budget {
            units: Arc::new(Semaphore::new(units)),
            total_units: units,
            share: None,
        }
    }

    /// A handle for one user. Its share leaves a quarter of the budget to the others, or room for the largest
    /// reservation if that is more. In a budget that cannot hold two of those, users take turns.
    pub(super) fn new_share(&self, largest_bytes: usize) -> Budget {
        let largest = units(largest_bytes) as usize;
        let for_others = largest.max(self.total_units / 4);
        // One unit more, so that a single reservation does not make the share look exhausted.
        let share = self.total_units.saturating_sub(for_others).max(largest + 1);
        Budget {
            share: Some(Arc::new(Semaphore::new(share))),
            ..self.clone()
        }
    }

    pub(super) fn total_bytes(&self) -> usize {
        self.total_units * UNIT_BYTES
    }

    fn held_bytes(&self) -> u64 {
        ((self.total_units - self.units.available_permits()) * UNIT_BYTES) as u64
    }

    /// Whether a request waits for the budget, or for this user's share.
    pub(super) fn is_exhausted(&self) -> bool {
        is_exhausted(&self.units) || self.share.as_deref().is_some_and(is_exhausted)
    }

    /// Waits until `bytes` can be reserved.
    pub(super) async fn take(&self, bytes: usize) -> Result<Reservation, AcquireError> {
        self.take_with_place(bytes, None).await
    }

    /// Takes from the share first, so that a user beyond its share waits in no queue that other users are in.
    async fn take_with_place(
        &self,
        bytes: usize,
        places: Option<&Semaphore>,
    ) -> Result<Reservation, AcquireError> {
        let share = match &self.share {
            Some(share) => Some(share.clone().acquire_many_owned(units(bytes)).await?),
            None => None,
        };
        let _place = match places {
            Some(places) => Some(places.acquire().await?),
            None => None,
        };

        let permit = self.units.clone().acquire_many_owned(units(bytes)).await?;
        Ok(Reservation { permit, share })
    }

    /// Reserves `bytes` only if they are available now.
    pub(super) fn try_take(&self, bytes: usize) -> Option<Reservation> {
        let units = units(bytes);
        let share = match &self.share {
            Some(share) => Some(share.clone().try_acquire_many_owned(units).ok()?),
            None => None,
        };
        let permit = self.units.clone().try_acquire_many_owned(units).ok()?;
        Some(Reservation { permit, share })
    }
}

impl RequestBudget {
    pub(super) fn new(total_bytes: u64, largest_request_bytes: usize) -> Self {
        let class = |(class_bytes, eighths): (usize, u64)| {
            // One unit more, so that a single request does not make its class look exhausted.
            let largest = class_bytes.min(largest_request_bytes);
            let bytes = ((total_bytes / 8 * eighths) as usize).max(largest + UNIT_BYTES);
            SizeClass {
                budget: Budget::new(bytes as u64),
                largest_request_bytes: largest,
                places: (0..ADDRESS_GROUPS)
                    .map(|_| Semaphore::new(QUEUED_PER_ADDRESS))
                    .collect(),
                stalled_bytes: Arc::default(),
                stalled_limit_bytes: (bytes / 4).min(bytes - largest),
            }
        };
        RequestBudget {
            classes: SIZE_CLASSES.map(class),
            hasher: RandomState::new(),
            address_group: 0,
        }
    }

    /// A handle for one user, with a share of each size class.
    pub(super) fn new_share(&self) -> RequestBudget {
        let mut share = self.clone();
        for class in &mut share.classes {
            class.budget = class.budget.new_share(class.largest_request_bytes);
        }
        share
    }

    /// A handle for the requests from one address.
    pub(super) fn for_address(&self, address: IpAddr) -> RequestBudget {
        let address_group = self.hasher.hash_one(network_of(address)) as usize % ADDRESS_GROUPS;
        RequestBudget {
            address_group,
            ..self.clone()
        }
    }

    /// Waits until a request of this length can be reserved. Addresses take turns, however many connections each has.
    pub(super) fn take_in_turn(
        &self,
        len: usize,
    ) -> impl Future<Output = Result<Reservation, AcquireError>> + use<> {
        let class = self.size_class(len).clone();
        let group = self.address_group;
        async move {
            let places = &class.places[group];
            class.budget.take_with_place(len, Some(places)).await
        }
    }

    /// The budget for a request of this length.
    pub(super) fn class_of(&self, len: usize) -> &Budget {
        &self.size_class(len).budget
    }

    pub(super) fn count_as_stalled(&self, bytes: usize) -> StalledBytes {
        let total = self.size_class(bytes).stalled_bytes.clone();
        total.fetch_add(bytes, Ordering::Relaxed);
        StalledBytes { total, bytes }
    }

    /// Whether the class of this length is exhausted, and stalled requests hold enough of it to be a cause.
    pub(super) fn is_exhausted_by_stalled(&self, len: usize) -> bool {
        let class = self.size_class(len);
        class.budget.is_exhausted()
            && class.stalled_bytes.load(Ordering::Relaxed) >= class.stalled_limit_bytes
    }

    fn size_class(&self, len: usize) -> &SizeClass {
        &self.classes[SIZE_CLASSES.partition_point(|(largest, _)| *largest < len)]
    }

    pub(super) fn held_bytes(&self) -> u64 {
        let budgets = self.classes.iter().map(|class| &class.budget);
        budgets.map(Budget::held_bytes).sum()
    }
}

/// Whether a request waits: a semaphore assigns all that is free to its first waiter.
fn is_exhausted(units: &Semaphore) -> bool {
    units.available_permits() == 0
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).expect("a reservation is below 4 TiB")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_user_beyond_its_share_delays_no_other_user_at_the_same_address() {
        const LEN: usize = 1 << 20;

        let node = RequestBudget::new(8 << 20, LEN);
        let greedy = node.new_share();
        let mut held = greedy.class_of(LEN).try_take(3 * LEN).unwrap();
        let mut flood: Vec<_> = (0..100).map(|_| greedy.take_in_turn(LEN).boxed()).collect();
        for waiting in &mut flood {
            assert!(waiting.now_or_never().is_none());
        }

        assert!(held.is_awaited());
        assert!(node.new_share().take_in_turn(LEN).now_or_never().is_some());

        held.shrink_to(2 * LEN);
        assert!(flood.remove(0).now_or_never().is_some());
    }

    #[test]
    fn a_request_waits_behind_only_a_few_from_another_address() {
        const LEN: usize = 1 << 20;

        let flooding = RequestBudget::new(8 << 20, LEN);
        let other = RequestBudget {
            address_group: 1,
            ..flooding.clone()
        };
        let everything = flooding.class_of(LEN).try_take(4 * LEN).unwrap();
        let mut flood: Vec<_> = (0..100)
            .map(|_| flooding.take_in_turn(LEN).boxed())
            .collect();
        assert!(
            flood
                .iter_mut()
                .all(|waiting| waiting.now_or_never().is_none())
        );

        let mut waiting = other.take_in_turn(LEN).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        drop(everything);
        drop(flood.remove(0).now_or_never().unwrap());
        assert!(waiting.now_or_never().is_some());
    }
}
