//! Caches the other nodes' admin addresses, fetched while they are reachable, for when this node can no longer reach
//! them but others can.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use chronik_admin::v1::peer_request::Request as Question;
use chronik_admin::v1::peer_response::Response as Answer;
use chronik_admin::v1::{AdminEndpoint, AdminEndpointRequest};
use chronik_admin::{AdminError, Code};
use chronik_core::ids::NodeId;

use super::desk::Desk;
use crate::broker::GroupError;
use crate::shard::inspect::NodeLiveness;

/// The admin addresses that nodes reported. The lock is held for a single table access.
#[derive(Debug, Default)]
pub(super) struct AdminEndpoints {
    known: Mutex<BTreeMap<NodeId, Known>>,
}

#[derive(Clone, Debug)]
struct Known {
    address: String,
    since: Instant,
}

impl AdminEndpoints {
    pub(super) fn of(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node).map(|known| known.address.clone())
    }

    /// Whether a node joined or came back since its address was last fetched.
    fn is_news(&self, sight: &NodeLiveness) -> bool {
        let known = self.lock().get(&sight.node).map(|known| known.since);
        sight.is_alive && known.is_none_or(|since| since.elapsed() > sight.since)
    }

    fn learn(&self, node: NodeId, address: String) {
        let since = Instant::now();
        self.lock().insert(node, Known { address, since });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Desk {
    /// Fetches the addresses of nodes that joined or came back. A node that does not respond is retried at the next
    /// poll.
    pub(super) async fn learn_endpoints(&self, sights: &[NodeLiveness]) {
        for sight in sights.iter().filter(|sight| self.endpoints.is_news(sight)) {
            let question = Question::AdminEndpoint(AdminEndpointRequest {});
            if let Ok(Answer::AdminEndpoint(endpoint)) = self.forward(sight.node, question).await {
                self.endpoints.learn(sight.node, endpoint.admin_address);
            }
        }
    }

    pub(super) fn endpoint_here(&self) -> AdminEndpoint {
        AdminEndpoint {
            admin_address: self.about.admin_address.clone(),
        }
    }

    /// Builds a not-leader error that includes the address of the Raft group's leader, if known.
    pub(super) fn not_leader(
        &self,
        group: &str,
        leader: Option<NodeId>,
        message: impl Into<String>,
    ) -> AdminError {
        let endpoint = leader.and_then(|leader| self.endpoints.of(leader));
        AdminError::not_leader(message, endpoint)
            .hint(format!("chronikctl raft status --group {group}"))
    }

    /// Builds the error for a partition that this node cannot serve.
    pub(super) fn not_here(&self, group: &str, why: GroupError) -> AdminError {
        let message = format!("{group}: {why}");
        match why {
            GroupError::NotLeader(hint) => self.not_leader(group, hint.leader, message),
            GroupError::Unknown => self.not_leader(group, None, message),
            GroupError::Stopping => AdminError::new(Code::NotReady, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_node_is_asked_once_in_each_of_its_lives() {
        let endpoints = AdminEndpoints::default();
        let node = NodeId(2);
        let seen = |is_alive, since| {
            endpoints.is_news(&NodeLiveness {
                node,
                is_alive,
                since,
            })
        };
        let long = Duration::from_secs(3600);
        assert!(seen(true, long));
        endpoints.learn(node, "10.0.0.2:9292".to_owned());
        assert!(!seen(true, long));
        // The node went down and may come back on another address; until then the last address is kept.
        assert!(!seen(false, Duration::ZERO));
        assert!(seen(true, Duration::ZERO));
        assert_eq!(endpoints.of(node).as_deref(), Some("10.0.0.2:9292"));
    }
}
