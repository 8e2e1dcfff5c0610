//! Passes the changes of the catalog from the first shard, which owns the metadata group, to the other shards.
//!
//! Each of them then does for its own Raft groups what the first one did for its own, such as creating and destroying
//! replicas. That produces WAL records, which must not get ahead of the metadata records that caused them: after a
//! crash, recovery would find the effect without its cause. Updates are therefore queued with
//! [`CatalogPublisher::push`], and sent by [`CatalogPublisher::release`] only once the first shard has submitted all
//! its records.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use chronik_core::shard::CatalogFeed;
use chronik_inbox::Sender;
use tokio::sync::oneshot;

use super::event::{CatalogCopy, CatalogUpdate, ControlEvent, Event, Membership};
use super::replica::MetadataState;
use crate::deletion::CatalogState;

pub(crate) struct CatalogPublisher {
    /// The inboxes of the other shards. It is empty on all shards but the first, and on a node with one shard.
    others: Vec<Sender<Event>>,
    /// The updates that have not been released yet.
    feed: CatalogFeed<CatalogUpdate>,
    /// The state of the metadata replica that was queued last.
    state: Option<MetadataState>,
    /// Whether the replica had applied all of its entries then.
    was_applied: bool,
}

impl CatalogPublisher {
    pub(crate) fn new(others: Vec<Sender<Event>>) -> CatalogPublisher {
        CatalogPublisher {
            others,
            feed: CatalogFeed::default(),
            state: None,
            was_applied: false,
        }
    }

    pub(crate) fn has_other_shards(&self) -> bool {
        !self.others.is_empty()
    }

    /// Whether every queued update has been sent.
    pub(crate) fn is_released(&self) -> bool {
        self.feed.is_empty()
    }

    /// Queues an update. It is built only if there is a shard to receive it.
    pub(crate) fn push(&mut self, update: impl FnOnce() -> CatalogUpdate) {
        if self.has_other_shards() {
            self.feed.push(update());
        }
    }

    /// Queues the state of the metadata replica, if it has changed. A new confirmation alone waits for
    /// [`CatalogPublisher::renew_state`].
    pub(crate) fn set_state(&mut self, state: MetadataState, catalog: CatalogState) {
        if self.state != Some(state) || self.was_applied != catalog.is_applied {
            self.state = Some(state);
            self.was_applied = catalog.is_applied;
            self.push(|| CatalogUpdate::State(state, catalog));
        }
    }

    /// Tells the other shards of the latest confirmation. A shard whose inbox is full misses it, and stops deleting
    /// when its lease ends.
    pub(crate) fn renew_state(&self, catalog: CatalogState) {
        if self.is_released()
            && let Some(state) = self.state
        {
            for inbox in &self.others {
                let renewal = vec![CatalogUpdate::State(state, catalog)];
                _ = inbox.try_send(ControlEvent::Catalog(renewal).into());
            }
        }
    }

    /// Sends the queued updates, unless the first shard still has records that it could not submit to the WAL.
    pub(crate) fn release(&mut self, has_unsubmitted: bool) {
        let updates = self.feed.release(has_unsubmitted);
        if !updates.is_empty() {
            self.send_to_others(|| ControlEvent::Catalog(updates.clone()));
        }
    }

    /// Has the other shards create their replicas from a snapshot, and blocks until they have submitted them to the
    /// WAL.
    pub(crate) fn restore_others(&self, copy: CatalogCopy, membership: Membership) {
        let (done, all_done) = sync_channel(0);
        let update = CatalogUpdate::Restore(Arc::new(copy), Arc::new(membership), done);
        self.send_to_others(|| ControlEvent::Catalog(vec![update.clone()]));
        // Nothing is ever sent on this channel: `recv` returns when the last copy of the sender is dropped.
        drop(update);
        _ = all_done.recv();
    }

    pub(crate) fn stop_others(&self) {
        self.send_to_others(|| ControlEvent::Stop {
            reply: oneshot::channel().0,
        });
    }

    /// Sends an event to every other shard, and waits if an inbox is full. Only the first shard ever waits for the
    /// inbox of another, so shards cannot deadlock.
    fn send_to_others(&self, event: impl Fn() -> ControlEvent) {
        for inbox in &self.others {
            // Sending cannot fail, because the other shards stop only when this one tells them to.
            _ = inbox.send_reserved(event().into());
        }
    }
}
