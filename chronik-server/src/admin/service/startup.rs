//! Serves the admin API until recovery has finished: requests about this node alone succeed, all others are not ready.

use std::sync::Arc;

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::catalog::Catalog;
use futures_util::Stream;
use prost::Message;

use crate::admin::Readiness;
use crate::admin::events::EventLog;
use crate::admin::local_node::LocalNode;
use crate::shard::event::Inspection;

pub(in crate::admin) struct StartupService {
    local: Arc<LocalNode>,
    events: EventLog,
}

impl StartupService {
    pub(in crate::admin) fn new(local: Arc<LocalNode>, events: EventLog) -> Self {
        StartupService { local, events }
    }

    pub(in crate::admin) async fn status(
        &self,
        _: NodeStatusRequest,
    ) -> Result<NodeStatus, AdminError> {
        Ok(self.local.status(&Inspection::default(), None).await)
    }

    pub(in crate::admin) async fn config(
        &self,
        request: NodeConfigRequest,
    ) -> Result<NodeConfig, AdminError> {
        Ok(self.target(request.node_id)?.config())
    }

    pub(in crate::admin) async fn system(
        &self,
        request: SystemRequest,
    ) -> Result<System, AdminError> {
        Ok(self.target(request.node_id)?.system().await)
    }

    pub(in crate::admin) async fn samples(
        &self,
        request: NodeSamplesRequest,
    ) -> Result<NodeSamples, AdminError> {
        Ok(self.target(request.node_id)?.list_samples(&request).await)
    }

    pub(in crate::admin) async fn clock(&self, _: ClockRequest) -> Result<Clocks, AdminError> {
        Err(self.not_ready())
    }

    pub(in crate::admin) async fn log_digest(
        &self,
        request: LogDigestRequest,
    ) -> Result<LogDigest, AdminError> {
        Ok(self.target(request.node_id)?.log_digest(&request))
    }

    pub(in crate::admin) async fn set_log_level(
        &self,
        request: SetLogLevelRequest,
    ) -> Result<LogLevel, AdminError> {
        match &request.expect {
            // The cluster id is not known yet, so it cannot be checked.
            Some(expect) if expect.cluster_id.is_some() => Err(self.not_ready()),
            _ => self.target(request.node_id)?.set_log_level(&request),
        }
    }

    /// The stream stays open, and delivers events once recovery has finished.
    pub(in crate::admin) fn events(
        &self,
        request: &EventsRequest,
    ) -> impl Stream<Item = ClusterEvent> + Send + use<> {
        self.events.subscribe(request)
    }

    /// Responds to an encoded request of another node.
    pub(in crate::admin) async fn handle_peer_request(&self, request: &[u8]) -> Vec<u8> {
        let response = match PeerRequest::decode(request).unwrap_or_default().request {
            Some(peer_request::Request::Report(_)) => {
                let inspection = Inspection::default();
                let report = self.local.report(&inspection, &Catalog::default()).await;
                peer_response::Response::Report(report)
            }
            Some(peer_request::Request::AdminEndpoint(_)) => {
                peer_response::Response::AdminEndpoint(self.local.admin_endpoint())
            }
            _ => peer_response::Response::Error(self.not_ready().to_json()),
        };
        let response = Some(response);
        PeerResponse { response }.encode_to_vec()
    }

    /// A node that cannot use its log stays in this state, so the error says what it waits for.
    pub(super) fn not_ready(&self) -> AdminError {
        let readiness = self.local.readiness();
        if readiness.ready || readiness == Readiness::starting() {
            return AdminError::new(Code::NotReady, "the node is starting: recovering its log")
                .hint("chronikctl wait healthy");
        }
        AdminError::new(Code::NotReady, readiness.reasons.join("; ")).hint("chronikctl doctor")
    }

    fn target(&self, node: Option<u64>) -> Result<&LocalNode, AdminError> {
        match node {
            Some(node) if node != self.local.id().0 => Err(self.not_ready()),
            _ => Ok(&self.local),
        }
    }
}
