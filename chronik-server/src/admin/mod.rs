//! The admin listener: probes and metrics, and the admin API as both gRPC and HTTP/JSON on the same port.
//!
//! [`transport`] authenticates and decodes a request, [`call`] authorizes and audits it, a struct in [`service`] handles
//! it, and [`fanout`] contacts the other nodes on its behalf. Problems are diagnosed by [`health`], which is pure.
//! Everything but the connections and the probes runs on the threads of [`runtime`].

mod call;
mod errors;
mod events;
mod fanout;
mod health;
mod history;
mod local_node;
mod local_security;
mod names;
mod readiness;
mod samples;
mod service;
mod statistics;
mod transport;

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::executor::Executor;
use crate::progress::ProgressMonitor;
use crate::telemetry::logging::LogControl;
use crate::telemetry::metrics::Metrics;
use events::EventLog;
use local_node::LocalNode;
use service::{Api, StartupService};

pub use local_node::NodeInfo;
pub use local_security::LocalSecurity;
pub use readiness::Readiness;
pub(crate) use service::{AdminServices, Components, Rebalancer};
pub use service::{inspect_file, verify_file};

/// A node's admin API. The listener opens before recovery, so that operators can see a node that is still starting.
#[derive(Clone)]
pub struct Admin {
    local: Arc<LocalNode>,
    security: Arc<LocalSecurity>,
    metrics: Arc<Metrics>,
    events: EventLog,
    api: watch::Sender<Api>,
    executor: Executor,
}

impl Admin {
    pub fn new(
        info: NodeInfo,
        security: LocalSecurity,
        metrics: Arc<Metrics>,
        readiness: watch::Receiver<Readiness>,
        threads: ProgressMonitor,
        log: LogControl,
        executor: Executor,
    ) -> Admin {
        let local = Arc::new(LocalNode::new(
            info,
            metrics.clone(),
            readiness,
            threads,
            log,
        ));
        let events = EventLog::default();
        let startup = StartupService::new(local.clone(), events.clone());
        Admin {
            local,
            security: Arc::new(security),
            metrics,
            events,
            api: watch::Sender::new(Api::Starting(Arc::new(startup))),
            executor,
        }
    }

    /// Serves requests on `listener` until `shutdown` completes.
    pub fn serve<F: Future<Output = ()>>(
        &self,
        listener: TcpListener,
        max_connections: usize,
        shutdown: F,
    ) -> impl Future<Output = ()> + use<F> {
        let state = transport::State {
            local: self.local.clone(),
            security: self.security.clone(),
            metrics: self.metrics.clone(),
            api: self.api.subscribe(),
            executor: self.executor.clone(),
        };
        transport::serve(listener, max_connections, state, shutdown)
    }

    pub(crate) fn executor(&self) -> Executor {
        self.executor.clone()
    }

    /// Handles a request of another node while this node cannot use its log. It reports no replica, and why it waits.
    pub(crate) async fn handle_peer_request_without_log(&self, request: &[u8]) -> Vec<u8> {
        let startup = StartupService::new(self.local.clone(), self.events.clone());
        startup.handle_peer_request(request).await
    }

    /// Replaces the startup service with the full set of services, once recovery has finished.
    pub(crate) fn start_services(self, components: Components) -> Arc<AdminServices> {
        let services = Arc::new(AdminServices::new(
            self.local,
            self.security,
            self.events,
            components,
        ));
        self.api.send_replace(Api::Running(services.clone()));
        services
    }
}
