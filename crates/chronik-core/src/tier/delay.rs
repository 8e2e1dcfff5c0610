//! The wait between queueing something in the bucket for deletion and deleting it.

/// Decides when the items of a replicated queue may be deleted. Items are numbered from 0 in the order of their arrival.
///
/// An item becomes deletable when the configured delay has passed since this node first saw it, so that fetches which
/// still use it have ended.
///
/// Only this node's clock is used, so clocks need not agree, and a restart begins the wait again. To need no time per
/// item, items wait in batches. One that arrives while a batch waits joins the next batch, and may wait twice as long.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeletionDelay {
    deletable_below: u64,
    waiting: Option<Batch>,
}

/// The items with numbers below `below`, all of which were in the queue at `since_ms`.
#[derive(Clone, Copy, Debug)]
struct Batch {
    below: u64,
    since_ms: i64,
}

impl DeletionDelay {
    /// Advances the wait, and returns how many of the `total` items that ever arrived may be deleted.
    pub fn deletable_below(&mut self, total: u64, delay_ms: i64, now_ms: i64) -> u64 {
        if let Some(batch) = self.waiting
            && now_ms.saturating_sub(batch.since_ms) >= delay_ms
        {
            debug_assert!(batch.below > self.deletable_below, "a batch has items");
            self.deletable_below = batch.below;
            self.waiting = None;
        }

        if self.waiting.is_none() && total > self.deletable_below {
            self.waiting = Some(Batch {
                below: total,
                since_ms: now_ms,
            });
        }
        self.deletable_below
    }
}
