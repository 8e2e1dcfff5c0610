//! The nodes of other clusters that this node has met, shared by the transport and its sending handles.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use chronik_core::discovery::{ForeignNode, ForeignNodes};
use chronik_core::ids::NodeId;

use super::Limits;

pub(super) struct ForeignPeers {
    nodes: Mutex<ForeignNodes<Instant>>,
}

impl ForeignPeers {
    pub(super) fn new(limits: &Limits) -> Self {
        // A round of probes lasts as long as its slowest address, and a few attempts may fail on a busy machine.
        let timeout = 2 * limits.connect_timeout + 3 * limits.backoff_max;
        Self {
            nodes: Mutex::new(ForeignNodes::new(timeout)),
        }
    }

    pub(super) fn record(&self, foreign: ForeignNode) {
        self.lock().record(foreign, Instant::now());
    }

    pub(super) fn forget(&self, node: NodeId, peer_address: &str) {
        self.lock().forget(node, peer_address);
    }

    pub(super) fn list(&self, unreachable: &[NodeId]) -> Vec<ForeignNode> {
        self.lock().list(unreachable, Instant::now())
    }

    fn lock(&self) -> MutexGuard<'_, ForeignNodes<Instant>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
