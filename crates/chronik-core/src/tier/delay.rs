//! The wait between queueing something in the bucket for deletion and deleting it.

/// Decides when the items of a replicated queue may be deleted. Items are numbered from 0 in the order of their arrival.
///
/// An item becomes deletable when two things have happened since this node first saw it. The configured delay has passed,
/// so that fetches which still use it have ended. And this node has stored a newer snapshot, so that a restore does not
/// start from one that names it.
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
    ///
    /// `snapshot_ms` is when the capture of the newest stored snapshot began.
    pub fn deletable_below(
        &mut self,
        total: u64,
        delay_ms: i64,
        snapshot_ms: i64,
        now_ms: i64,
    ) -> u64 {
        if let Some(batch) = self.batch_past_delay(delay_ms, now_ms)
            && snapshot_ms > batch.since_ms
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

    /// Whether items wait only for a newer snapshot.
    pub fn wants_snapshot(&self, delay_ms: i64, snapshot_ms: i64, now_ms: i64) -> bool {
        self.batch_past_delay(delay_ms, now_ms)
            .is_some_and(|batch| snapshot_ms <= batch.since_ms)
    }

    fn batch_past_delay(&self, delay_ms: i64, now_ms: i64) -> Option<Batch> {
        self.waiting
            .filter(|batch| now_ms.saturating_sub(batch.since_ms) >= delay_ms)
    }
}
