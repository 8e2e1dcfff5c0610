//! The wait between dooming something in the bucket and deleting it.

/// Times the items of a replicated list, which are numbered from 0, by this node's clock alone.
///
/// An item is ripe once the delay has passed, for readers, and this node has stored a snapshot that no longer names it,
/// for a restore. Items wait in batches, so one may wait twice; a restart begins the wait again.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeletionDelay {
    deletable_below: u64,
    /// The number of items that existed at a time.
    waiting: Option<(u64, i64)>,
}

impl DeletionDelay {
    /// Returns how many of `total` items may be deleted. `snapshot_ms` is when the newest stored snapshot began.
    pub fn deletable_below(
        &mut self,
        total: u64,
        delay_ms: i64,
        snapshot_ms: i64,
        now_ms: i64,
    ) -> u64 {
        if let Some((count, since_ms)) = self.elapsed(delay_ms, now_ms)
            && snapshot_ms > since_ms
        {
            (self.deletable_below, self.waiting) = (count, None);
        }
        if total > self.deletable_below {
            self.waiting.get_or_insert((total, now_ms));
        }
        self.deletable_below
    }

    /// Whether items wait only for a newer snapshot.
    pub fn wants_snapshot(&self, delay_ms: i64, snapshot_ms: i64, now_ms: i64) -> bool {
        let elapsed = self.elapsed(delay_ms, now_ms);
        elapsed.is_some_and(|(_, since_ms)| snapshot_ms <= since_ms)
    }

    fn elapsed(&self, delay_ms: i64, now_ms: i64) -> Option<(u64, i64)> {
        self.waiting
            .filter(|(_, since_ms)| now_ms.saturating_sub(*since_ms) >= delay_ms)
    }
}
