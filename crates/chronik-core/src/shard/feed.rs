//! Orders the catalog changes that the first shard passes to the others against the WAL.

use chronik_fault::injected;

/// Holds updates back until the records that they follow from are submitted. Otherwise another shard's destruction of a
/// replica could be durable without the catalog entry that caused it, and a restart would create that replica again,
/// empty, under an id that has already voted.
#[derive(Debug)]
pub struct CatalogFeed<U> {
    held: Vec<U>,
}

impl<U> Default for CatalogFeed<U> {
    fn default() -> Self {
        CatalogFeed { held: Vec::new() }
    }
}

impl<U> CatalogFeed<U> {
    /// The records that it follows from must be queued before the next [`CatalogFeed::release`].
    pub fn push(&mut self, update: U) {
        self.held.push(update);
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Returns, in order, the updates that the other shards may see now.
    pub fn release(&mut self, has_unsubmitted: bool) -> Vec<U> {
        if has_unsubmitted && !injected!(DestroyBeforeCatalog) {
            Vec::new()
        } else {
            std::mem::take(&mut self.held)
        }
    }
}
