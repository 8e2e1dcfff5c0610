//! The `Storage` service: the size and maintenance of each node's log, and the damage in it.

mod skip;

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::AdminError;
use chronik_admin::v1::*;
use chronik_core::ids::{GroupUid, NodeId};

use crate::admin::errors::unknown_node;
use crate::admin::fanout::{Fanout, PeerCall, QUERY_TIMEOUT};
use crate::admin::local_node::LocalNode;
use crate::admin::names;
use crate::broker::Broker;

/// Maximum number of damaged ranges that a node lists.
const MAX_LISTED_RANGES: usize = 100;

pub(in crate::admin) struct StorageService {
    fanout: Arc<Fanout>,
    broker: Broker,
    local: Arc<LocalNode>,
}

impl StorageService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, local: Arc<LocalNode>) -> Self {
        StorageService {
            fanout,
            broker,
            local,
        }
    }

    pub(in crate::admin) async fn status(
        &self,
        request: StorageStatusRequest,
    ) -> Result<StorageStatus, AdminError> {
        self.collect(request.node_id, request, QUERY_TIMEOUT, self.status_local())
            .await
    }

    pub(super) async fn status_local(&self) -> Result<NodeStorage, AdminError> {
        let inspection = self.fanout.inspect().await?;
        let view = self.broker.view();
        let assignments = names::assignments(&view.catalog);
        let name = |group: u64| match assignments.get(&GroupUid(group)) {
            Some(assignment) => assignment.name.clone(),
            None => group.to_string(),
        };
        let mut ranges = Vec::new();
        for replica in self.local.report(&inspection, &view.catalog).await.replicas {
            let of_replica = replica.view.unwrap_or_default().damaged_ranges;
            ranges.extend(of_replica.into_iter().map(|it| (replica.group_id, it)));
        }
        ranges.sort_by_key(|(group, range)| (range.state != "lost", *group));
        let damaged_ranges = ranges.len() as u64;
        let listed = ranges.into_iter().take(MAX_LISTED_RANGES);
        let damage = listed.map(|(group, range)| ReplicaDamage {
            group: name(group),
            range: Some(range),
        });
        Ok(NodeStorage {
            node_id: self.fanout.local_id().0,
            reachable: true,
            damaged_ranges,
            damage: damage.collect(),
            ..NodeStorage::default()
        })
    }

    /// Runs a request on one node or on all; `run_locally` is this node's part.
    async fn collect(
        &self,
        only: Option<u64>,
        request: impl PeerCall<Response = NodeStorage>,
        timeout: Duration,
        run_locally: impl Future<Output = Result<NodeStorage, AdminError>>,
    ) -> Result<StorageStatus, AdminError> {
        let only = only.map(NodeId);
        let is_target = |node: NodeId| only.is_none_or(|only| only == node);
        let mut nodes = Vec::new();
        if is_target(self.fanout.local_id()) {
            nodes.push(run_locally.await?);
        }
        let responses = self.fanout.broadcast_to(request, timeout, is_target);
        for (node, response) in responses.await? {
            nodes.push(response.result.unwrap_or_else(|error| NodeStorage {
                node_id: node.0,
                error: Some(error),
                ..NodeStorage::default()
            }));
        }
        nodes.sort_unstable_by_key(|node| node.node_id);
        match only {
            Some(node) if nodes.is_empty() => Err(unknown_node(node)),
            _ => Ok(StorageStatus {
                cluster_id: self.broker.view().catalog.cluster_id.to_string(),
                nodes,
            }),
        }
    }
}
