//! What the first shard, which owns the metadata group, passes on to the others: each change of the catalog, in order.
//!
//! Every shard then does for its own Raft groups what the first one did for its own.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Instant;

use chronik_core::shard::CatalogFeed;
use chronik_fault::Planted;
use chronik_inbox::Sender;
use tokio::sync::oneshot;

use super::event::{CatalogCopy, CatalogUpdate, ControlEvent, Event, Membership};
use super::replica::MetadataState;

pub(crate) struct CatalogPublisher {
    /// Empty on all shards but the first, and on a node with one shard.
    others: Vec<Sender<Event>>,
    feed: CatalogFeed<CatalogUpdate>,
    state: Option<MetadataState>,
}

impl CatalogPublisher {
    pub(crate) fn new(others: Vec<Sender<Event>>, planted: Planted) -> CatalogPublisher {
        CatalogPublisher {
            others,
            feed: CatalogFeed::new(planted),
            state: None,
        }
    }

    pub(crate) fn has_followers(&self) -> bool {
        !self.others.is_empty()
    }

    /// Whether the other shards have been sent all of this shard's catalog.
    pub(crate) fn is_released(&self) -> bool {
        self.feed.is_empty()
    }

    /// Queues an update, if there is a shard to receive it.
    pub(crate) fn push(&mut self, update: impl FnOnce() -> CatalogUpdate) {
        if self.has_followers() {
            self.feed.push(update());
        }
    }

    /// Queues the state of the metadata replica, if it has changed.
    pub(crate) fn set_state(&mut self, state: MetadataState, expiry: Instant) {
        if self.state.replace(state) != Some(state) {
            self.push(|| CatalogUpdate::State(state, expiry));
        }
    }

    /// Extends the validity of the state. A shard whose inbox is full does without.
    pub(crate) fn renew_state(&self, expiry: Instant) {
        if let Some(state) = self.state.filter(|_| self.is_released()) {
            for inbox in &self.others {
                let renewal = vec![CatalogUpdate::State(state, expiry)];
                _ = inbox.try_send(ControlEvent::Catalog(renewal).into());
            }
        }
    }

    /// Sends the queued updates, unless records that they follow from have yet to be submitted.
    pub(crate) fn release(&mut self, has_unsubmitted: bool) {
        let updates = self.feed.release(has_unsubmitted);
        if !updates.is_empty() {
            self.send(|| ControlEvent::Catalog(updates.clone()));
        }
    }

    /// Returns once the other shards have submitted the replicas that they restore from a snapshot.
    pub(crate) fn restore(&self, copy: CatalogCopy, membership: Membership) {
        let (done, all_done) = sync_channel(0);
        let update = CatalogUpdate::Restore(Arc::new(copy), Arc::new(membership), done);
        self.send(|| ControlEvent::Catalog(vec![update.clone()]));
        drop(update);
        _ = all_done.recv();
    }

    pub(crate) fn stop_others(&self) {
        self.send(|| ControlEvent::Stop {
            reply: oneshot::channel().0,
        });
    }

    /// Only the first shard ever waits for the inbox of another, so shards cannot deadlock.
    fn send(&self, event: impl Fn() -> ControlEvent) {
        for inbox in &self.others {
            // The other shards stop only when this one tells them to.
            _ = inbox.send_reserved(event().into());
        }
    }
}
