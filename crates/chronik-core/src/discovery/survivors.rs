//! What an empty node remembers of the nodes that hold a cluster.
//!
//! A survivor does not respond while it restarts, or while an operator recovers the cluster from its data directory.
//! The empty nodes must not take that chance to form a second cluster.

use std::collections::BTreeSet;

use crate::ids::NodeId;

/// One survivor is enough to prevent a bootstrap, so further ones can be ignored.
const MAX_SURVIVORS: usize = 64;

/// The nodes that were members of a cluster when this process last heard from them.
#[derive(Clone, Debug, Default)]
pub struct Survivors {
    nodes: BTreeSet<NodeId>,
}

impl Survivors {
    pub fn remember(&mut self, node: NodeId) {
        if self.nodes.len() < MAX_SURVIVORS {
            self.nodes.insert(node);
        }
    }

    /// The node has responded that it belongs to no cluster, so it has lost its data directory too.
    pub fn forget(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    pub fn first(&self) -> Option<NodeId> {
        self.nodes.first().copied()
    }
}
