//! The context that a handler gets with a request: the client, the API version and the broker.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_core::catalog::{Node, Owner};
use chronik_core::ids::NodeId;
use chronik_core::pool::Tenant;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use tokio::time::Instant;

use crate::auth::Identity;
use crate::broker::{Broker, Topics, View};
use crate::coordinator::{CoordinatorHandle, TransactionHandle};
use crate::telemetry::metrics::ErrorNumber;
use crate::telemetry::traces::{ErrorName, Span};
use crate::traffic::Meter;

use super::KafkaContext;
use super::admission::{Charge, RequestMemory};
use super::budget::Reservation;
use super::codec::header::Header;
use super::error_code::ErrorCode;
use super::listener::Listener;
use super::quota::Throttle;

/// The client at the other end of a connection.
#[derive(Clone)]
pub(super) struct Client {
    pub(super) address: SocketAddr,
    pub(super) listener: Arc<Listener>,
    pub(super) identity: Identity,
    /// When it could first send requests: after TLS and the login.
    pub(super) connected_at: Instant,
    pub(super) meter: Arc<Meter>,
}

/// One request being served. It holds the request's memory reservation until the response is ready.
pub(super) struct RequestContext {
    kafka: Arc<KafkaContext>,
    client: Arc<Client>,
    throttle: Arc<Throttle>,
    api: ApiKey,
    header: Header,
    arrived_at: Instant,
    span: Span,
    has_consulted_authorizer: AtomicBool,
    is_connection_stale: AtomicBool,
    /// Shared with the queue of a coordinator while the request waits there.
    memory: Arc<RequestMemory>,
}

impl RequestContext {
    pub(super) fn new(
        kafka: Arc<KafkaContext>,
        client: Arc<Client>,
        throttle: Arc<Throttle>,
        api: ApiKey,
        header: Header,
        arrived_at: Instant,
        memory: RequestMemory,
    ) -> Self {
        let span = start_span(&client, api, &header, arrived_at);
        RequestContext {
            kafka,
            client,
            throttle,
            api,
            header,
            arrived_at,
            span,
            has_consulted_authorizer: AtomicBool::new(false),
            is_connection_stale: AtomicBool::new(false),
            memory: Arc::new(memory),
        }
    }

    pub(super) fn kafka(&self) -> &KafkaContext {
        &self.kafka
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn meter(&self) -> &Arc<Meter> {
        &self.client.meter
    }

    pub(super) fn charge(&self) -> &Arc<Charge> {
        &self.memory.charge
    }

    /// What the request holds of the budget for requests.
    pub(super) fn frame(&self) -> Option<Arc<Reservation>> {
        self.memory.frame()
    }

    pub(super) fn throttle(&self) -> &Arc<Throttle> {
        &self.throttle
    }

    /// The identity that the request was read under.
    pub(super) fn identity(&self) -> &Identity {
        &self.client.identity
    }

    /// The account for what the request adds to a shared pool.
    pub(super) fn tenant(&self) -> Tenant {
        self.identity().tenant(self.client_id())
    }

    /// A node's host and port on the listener that was asked. A node may lack it, as during a rolling restart that adds it.
    pub(super) fn address_of<'a>(&'a self, node: &'a Node) -> Option<(&'a str, u16)> {
        let listener = &self.client.listener;
        // This node may not have registered the listener yet.
        let own = || {
            if node.id == self.broker().settings().node {
                Some(listener.advertised())
            } else {
                None
            }
        };
        node.kafka_address(&listener.settings().name).or_else(own)
    }

    pub(super) fn lacks_listener(&self, view: &View, node: NodeId) -> bool {
        let known = view.catalog.nodes.get(&node);
        known.is_some_and(|node| self.address_of(node).is_none())
    }

    pub(super) fn mark_authorizer_consulted(&self) {
        self.has_consulted_authorizer.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_consulted_authorizer(&self) -> bool {
        self.has_consulted_authorizer.load(Ordering::Relaxed)
    }

    /// Has the connection closed in place of the response.
    pub(super) fn mark_connection_stale(&self) {
        self.is_connection_stale.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_connection_stale(&self) -> bool {
        self.is_connection_stale.load(Ordering::Relaxed)
    }

    pub(super) fn api(&self) -> ApiKey {
        self.api
    }

    pub(super) fn header(&self) -> &Header {
        &self.header
    }

    pub(super) fn arrived_at(&self) -> Instant {
        self.arrived_at
    }

    pub(super) fn span(&self) -> &Span {
        &self.span
    }

    pub(super) fn version(&self) -> i16 {
        self.header.version
    }

    pub(super) fn broker(&self) -> &Broker {
        self.kafka.broker()
    }

    /// Changes topics and configs within the limits of this client's user.
    pub(super) fn topics(&self) -> Topics {
        let identity = self.identity();
        let owner = if identity.is_super_user() {
            Owner::Cluster
        } else {
            Owner::User(identity.principal().clone())
        };
        let topics = self.broker().topics().charged_to(owner);
        topics.metered_by(self.meter().clone())
    }

    pub(super) fn coordinator(&self) -> CoordinatorHandle {
        self.kafka.coordinator().for_tenant(
            self.tenant(),
            self.memory.clone(),
            self.meter().clone(),
        )
    }

    pub(super) fn transactions(&self) -> TransactionHandle {
        self.kafka.transactions().for_tenant(
            self.tenant(),
            self.memory.clone(),
            self.meter().clone(),
        )
    }

    /// Counts an error carried by any part of the response.
    pub(super) fn count_error(&self, error: ErrorCode) {
        if error != ErrorCode::None {
            let errors = &self.kafka.metrics().kafka.errors;
            errors.at(ErrorNumber(error.number())).increment();
            self.meter().count_error(error.number());
            if let Some(named) = ResponseError::try_from_code(error.number()) {
                self.span.fail(ErrorName(&named));
            }
        }
    }

    pub(super) fn client_id(&self) -> &str {
        self.header.client_id.as_deref().unwrap_or_default()
    }
}

impl Drop for RequestContext {
    /// A request ends with its response, or when its connection closes.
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

fn start_span(client: &Client, api: ApiKey, header: &Header, arrived_at: Instant) -> Span {
    let span = Span::for_request(format_args!("kafka/{api:?}"), arrived_at.into_std());
    if span.is_sampled() {
        span.set_text("messaging.system", "kafka");
        span.set_text("messaging.operation.name", format_args!("{api:?}"));
        if let Some(client_id) = &header.client_id {
            span.set_text("messaging.client.id", client_id);
        }
        span.set_text("client.address", client.address.ip());
        span.set_number("client.port", client.address.port());
        span.set_number("chronik.api.version", header.version);
    }

    span
}
