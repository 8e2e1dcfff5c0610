//! The `Node` service: status, configuration, clock and logs of a single node.

use std::sync::Arc;

use chronik_admin::AdminError;
use chronik_admin::v1::*;
use chronik_core::ids::NodeId;

use crate::admin::errors::check_cluster;
use crate::admin::fanout::{Fanout, NodeResponse};
use crate::admin::local_node::LocalNode;
use crate::broker::Broker;

pub(in crate::admin) struct NodeService {
    fanout: Arc<Fanout>,
    broker: Broker,
    local: Arc<LocalNode>,
}

impl NodeService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, local: Arc<LocalNode>) -> Self {
        NodeService {
            fanout,
            broker,
            local,
        }
    }

    pub(in crate::admin) async fn status(
        &self,
        _: NodeStatusRequest,
    ) -> Result<NodeStatus, AdminError> {
        let inspection = self.fanout.inspect().await.unwrap_or_default();
        let view = self.broker.view();
        Ok(self.local.status(&inspection, Some(&view.catalog)).await)
    }

    pub(in crate::admin) async fn config(
        &self,
        request: NodeConfigRequest,
    ) -> Result<NodeConfig, AdminError> {
        match self.fanout.remote_target(request.node_id)? {
            Some(node) => self.fanout.forward(node, request).await,
            None => Ok(self.local.config()),
        }
    }

    pub(in crate::admin) async fn system(
        &self,
        request: SystemRequest,
    ) -> Result<System, AdminError> {
        match self.fanout.remote_target(request.node_id)? {
            Some(node) => self.fanout.forward(node, request).await,
            None => Ok(self.local.system().await),
        }
    }

    pub(in crate::admin) async fn samples(
        &self,
        request: NodeSamplesRequest,
    ) -> Result<NodeSamples, AdminError> {
        match self.fanout.remote_target(request.node_id)? {
            Some(node) => self.fanout.forward(node, request).await,
            None => Ok(self.local.list_samples(&request).await),
        }
    }

    pub(in crate::admin) async fn clock(
        &self,
        request: ClockRequest,
    ) -> Result<Clocks, AdminError> {
        let responses = self.fanout.broadcast(request).await?;
        let others = responses
            .iter()
            .map(|(node, response)| estimate_skew(*node, response));
        let local = NodeClock {
            ahead_ms: Some(0),
            uncertainty_ms: Some(0),
            ..self.local.clock()
        };
        let mut nodes: Vec<NodeClock> = others.chain([local]).collect();
        nodes.sort_unstable_by_key(|clock| clock.node_id);

        Ok(Clocks {
            cluster_id: self.broker.view().catalog.cluster_id.to_string(),
            queried_node: self.local.id().0,
            nodes,
        })
    }

    pub(in crate::admin) async fn log_digest(
        &self,
        request: LogDigestRequest,
    ) -> Result<LogDigest, AdminError> {
        match self.fanout.remote_target(request.node_id)? {
            Some(node) => self.fanout.forward(node, request).await,
            None => Ok(self.local.log_digest(&request)),
        }
    }

    pub(in crate::admin) async fn set_log_level(
        &self,
        request: SetLogLevelRequest,
    ) -> Result<LogLevel, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        match self.fanout.remote_target(request.node_id)? {
            Some(node) => self.fanout.forward(node, request).await,
            None => self.local.set_log_level(&request),
        }
    }
}

/// The other node read its clock at some point between request and response; assume the midpoint.
fn estimate_skew(node: NodeId, response: &NodeResponse<NodeClock>) -> NodeClock {
    let now_ms = match &response.result {
        Ok(clock) => clock.now_ms.unwrap_or_default(),
        Err(error) => {
            return NodeClock {
                node_id: node.0,
                error: Some(error.clone()),
                ..NodeClock::default()
            };
        }
    };

    let one_way_ms = response.elapsed.as_millis() as i64 / 2;
    let midpoint = response.completed_at_ms - one_way_ms;
    NodeClock {
        node_id: node.0,
        reachable: true,
        error: None,
        now_ms: Some(now_ms),
        ahead_ms: Some(i64::try_from(now_ms).unwrap_or(i64::MAX) - midpoint),
        // Both clocks are read in whole milliseconds.
        uncertainty_ms: Some(one_way_ms.unsigned_abs() + 1),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn skew_excludes_half_of_the_round_trip() {
        let response = NodeResponse {
            result: Ok(NodeClock {
                now_ms: Some(10_500),
                ..NodeClock::default()
            }),
            elapsed: Duration::from_millis(40),
            completed_at_ms: 10_020,
        };
        let clock = estimate_skew(NodeId(2), &response);
        assert_eq!(
            (clock.ahead_ms, clock.uncertainty_ms),
            (Some(500), Some(21))
        );

        let unreachable = NodeResponse {
            result: Err("not connected".to_owned()),
            ..response
        };
        let clock = estimate_skew(NodeId(2), &unreachable);
        assert_eq!((clock.reachable, clock.ahead_ms), (false, None));
    }
}
