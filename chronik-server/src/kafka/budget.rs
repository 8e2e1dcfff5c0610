//! Memory budgets shared by all connections of the node: bytes are reserved before use and released on drop.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// Reservations are rounded up to this.
pub(super) const UNIT_BYTES: usize = 1 << 10;
/// How long a client may hold request memory without progress while other requests wait for that memory.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest request of each size class, and the eighths of `limits.queued_request_bytes` that the class gets.
const SIZE_CLASSES: [(usize, u64); 3] = [(2 << 20, 4), (16 << 20, 1), (usize::MAX, 3)];

/// Memory for requests, with a separate budget per size class, so that a request never queues behind much larger ones.
#[derive(Clone, Debug)]
pub(super) struct RequestBudget {
    classes: [SizeClass; SIZE_CLASSES.len()],
}

#[derive(Clone, Debug)]
struct SizeClass {
    budget: Budget,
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
}

/// A reservation in a budget.
#[derive(Debug)]
pub(super) struct Reservation {
    _permit: OwnedSemaphorePermit,
}

impl Budget {
    pub(super) fn new(bytes: u64) -> Self {
        let units = (bytes as usize)
            .div_ceil(UNIT_BYTES)
            .min(Semaphore::MAX_PERMITS);
        Budget {
            units: Arc::new(Semaphore::new(units)),
            total_units: units,
        }
    }

    fn held_bytes(&self) -> u64 {
        ((self.total_units - self.units.available_permits()) * UNIT_BYTES) as u64
    }

    /// Whether a request waits: the semaphore assigns all that is free to the first waiter.
    pub(super) fn is_exhausted(&self) -> bool {
        self.units.available_permits() == 0
    }

    /// Waits until `bytes` can be reserved.
    pub(super) async fn take(&self, bytes: usize) -> Result<Reservation, AcquireError> {
        let permit = self.units.clone().acquire_many_owned(units(bytes)).await?;
        Ok(Reservation { _permit: permit })
    }

    /// Reserves `bytes` only if they are available now.
    pub(super) fn try_take(&self, bytes: usize) -> Option<Reservation> {
        let permit = self
            .units
            .clone()
            .try_acquire_many_owned(units(bytes))
            .ok()?;
        Some(Reservation { _permit: permit })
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
                stalled_bytes: Arc::default(),
                stalled_limit_bytes: (bytes / 4).min(bytes - largest),
            }
        };
        RequestBudget {
            classes: SIZE_CLASSES.map(class),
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

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).expect("a reservation is below 4 TiB")
}
