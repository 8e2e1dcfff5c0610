//! The cluster metadata that this node has published, and notifications of its changes.

use std::sync::Arc;

use chronik_core::catalog::Topic;
use tokio::sync::watch;

use crate::metadata::View;

#[derive(Clone)]
pub(super) struct MetadataWatch {
    view: watch::Receiver<Arc<View>>,
    leader_changes: watch::Receiver<u64>,
}

impl MetadataWatch {
    pub(super) fn new(
        view: watch::Receiver<Arc<View>>,
        leader_changes: watch::Receiver<u64>,
    ) -> Self {
        MetadataWatch {
            view,
            leader_changes,
        }
    }

    pub(super) fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    pub(super) fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.view.borrow().catalog.topic(name).cloned()
    }

    pub(super) fn view_changes(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    pub(super) fn leader_changes(&self) -> watch::Receiver<u64> {
        self.leader_changes.clone()
    }
}
