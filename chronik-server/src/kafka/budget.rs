//! Bytes that all connections of the node share: taken before they are held, given back when dropped.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// Shares are rounded up to this.
pub(super) const UNIT_BYTES: usize = 1 << 10;
/// How long a client may hold request memory without progress while other requests wait for that memory.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The largest request of each size class, and the eighths of `limits.request_bytes` that the class gets.
const SIZE_CLASSES: [(usize, u64); 3] = [(2 << 20, 4), (16 << 20, 1), (usize::MAX, 3)];

/// Memory for requests, with a separate budget per size class, so that a request never queues behind much larger ones.
#[derive(Clone, Debug)]
pub(super) struct RequestBudget {
    classes: [Budget; SIZE_CLASSES.len()],
}

/// How much may be held together.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    units: Arc<Semaphore>,
    total_units: usize,
}

/// Somebody's part of a budget.
#[derive(Debug)]
pub(super) struct Share {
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

    /// Waits until so much is free.
    pub(super) async fn take(&self, bytes: usize) -> Result<Share, AcquireError> {
        let permit = self.units.clone().acquire_many_owned(units(bytes)).await?;
        Ok(Share { _permit: permit })
    }

    /// Takes only what is free now.
    pub(super) fn try_take(&self, bytes: usize) -> Option<Share> {
        let permit = self
            .units
            .clone()
            .try_acquire_many_owned(units(bytes))
            .ok()?;
        Some(Share { _permit: permit })
    }
}

impl RequestBudget {
    pub(super) fn new(total_bytes: u64, largest_request_bytes: usize) -> Self {
        let budget = |(class_bytes, eighths): (usize, u64)| {
            // One unit more, so that a single request does not make its class look exhausted.
            let one_request = class_bytes.min(largest_request_bytes) + UNIT_BYTES;
            Budget::new((total_bytes / 8 * eighths).max(one_request as u64))
        };
        RequestBudget {
            classes: SIZE_CLASSES.map(budget),
        }
    }

    /// The budget for a request of this length.
    pub(super) fn class_of(&self, len: usize) -> &Budget {
        &self.classes[SIZE_CLASSES.partition_point(|(largest, _)| *largest < len)]
    }

    pub(super) fn held_bytes(&self) -> u64 {
        self.classes.iter().map(Budget::held_bytes).sum()
    }
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT_BYTES)).expect("nothing of four terabytes is ever taken")
}
