//! The context that a handler gets with a request: the client, the API version and the broker.

use std::net::SocketAddr;
use std::sync::Arc;

use kafka_protocol::messages::ApiKey;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::coordinator::CoordinatorHandle;
use crate::telemetry::metrics::ErrorNumber;

use super::KafkaContext;
use super::budget::Share;
use super::error_code::ErrorCode;
use super::header::Header;

/// One request being served. It holds the request's memory reservation until the response is ready.
pub(crate) struct RequestContext {
    pub(super) api: ApiKey,
    pub(super) arrived_at: Instant,
    /// When its connection was opened.
    pub(super) connected_at: Instant,
    pub(crate) kafka: Arc<KafkaContext>,
    pub(crate) header: Header,
    pub(crate) peer: SocketAddr,
    pub(super) _share: Share,
}

impl RequestContext {
    pub(crate) fn version(&self) -> i16 {
        self.header.version
    }

    pub(crate) fn broker(&self) -> &Broker {
        self.kafka.broker()
    }

    pub(crate) fn coordinator(&self) -> &CoordinatorHandle {
        self.kafka.coordinator()
    }

    /// Counts an error carried by any part of the response.
    pub(crate) fn count(&self, error: ErrorCode) {
        if error != ErrorCode::None {
            let errors = &self.kafka.metrics().kafka.errors;
            errors.at(ErrorNumber(error.number())).increment();
        }
    }

    pub(crate) fn client_id(&self) -> &str {
        self.header.client_id.as_deref().unwrap_or_default()
    }
}

impl Drop for RequestContext {
    /// A call ends with its response, or when its connection closes.
    fn drop(&mut self) {
        let metrics = &self.kafka.metrics().kafka;
        metrics.requests.at(self.api).increment();
        metrics
            .request_latency
            .at(self.api)
            .observe(self.arrived_at.elapsed());
        metrics.requests_in_flight.add(-1);
    }
}
