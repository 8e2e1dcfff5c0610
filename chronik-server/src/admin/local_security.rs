//! This node's part in security as the admin API needs it: its ports and certificates, and the limits on requests.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use chronik_admin::v1::{ForwardedCaller, NodeSecurity, PlaintextClient, PortSecurity};
use chronik_admin::{AdminError, Code};
use chronik_core::security::Principal;
use chronik_core::throttle::Buckets;

use super::errors::audit_full;
use crate::accept::network_of;
use crate::audit::Event;
use crate::auth::{Auth, Connected, Identity, Method};
use crate::config::{ADMIN_PORT, Config, Endpoint, PEER_PORT};
use crate::limits;
use crate::telemetry::metrics::Metrics;
use crate::tls::{Port, Tls};

/// Number of addresses that the status lists for each port.
const PLAINTEXT_CLIENTS: usize = 100;

pub struct LocalSecurity {
    auth: Auth,
    tls: Tls,
    metrics: Arc<Metrics>,
    /// The part of the status that cannot change while the node runs.
    configured: NodeSecurity,
    is_metrics_open: bool,
    connections_per_address: usize,
    requests: RateLimit<IpAddr>,
    /// By principal; anonymous callers also by address.
    changes: RateLimit<(Principal, Option<IpAddr>)>,
}

struct RateLimit<K> {
    /// 0 means no limit.
    per_second: u32,
    buckets: Mutex<Buckets<K>>,
    created_at: Instant,
}

impl LocalSecurity {
    pub fn new(config: &Config, auth: Auth, tls: Tls, metrics: Arc<Metrics>) -> LocalSecurity {
        let unsecured = config.unsecured_ports();
        let port = |kind: &str, name: &str, listen: &Endpoint, mode: String| PortSecurity {
            kind: kind.to_owned(),
            name: name.to_owned(),
            address: listen.to_string(),
            mode,
            secured: unsecured.iter().all(|port| port.name != name),
            loopback: listen.is_loopback(),
            ..PortSecurity::default()
        };

        let kafka = config.kafka_listeners().into_iter();
        let kafka = kafka.map(|listener| {
            port(
                "kafka",
                &listener.name,
                &listener.listen,
                listener.protocol.to_string(),
            )
        });
        let others = [
            (PEER_PORT, &config.peer.listen, config.peer_tls()),
            (ADMIN_PORT, &config.admin.listen, config.admin_tls()),
        ];
        let others = others.map(|(name, listen, mode)| port(name, name, listen, mode.to_string()));

        LocalSecurity {
            auth,
            tls,
            metrics,
            configured: NodeSecurity {
                node_id: config.node.id.into(),
                reachable: true,
                error: None,
                insecure: config.security.insecure,
                super_users: config.security.super_users.0.clone(),
                ports: kafka.chain(others).collect(),
            },
            is_metrics_open: config.admin.metrics_open,
            connections_per_address: config.limits.connections_per_address as usize,
            requests: RateLimit::new(config.limits.admin_requests_per_address),
            changes: RateLimit::new(config.limits.metadata_changes),
        }
    }

    pub(super) fn auth(&self) -> &Auth {
        &self.auth
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(super) fn admin_port(&self) -> Port {
        self.tls.port(ADMIN_PORT)
    }

    pub(super) fn is_metrics_open(&self) -> bool {
        self.is_metrics_open
    }

    /// 0 means no limit.
    pub(super) fn connections_per_address(&self) -> usize {
        self.connections_per_address
    }

    pub(super) fn super_users(&self) -> &[String] {
        &self.configured.super_users
    }

    pub(super) fn admit_request(&self, address: IpAddr) -> Result<(), AdminError> {
        if self.requests.admit(&network_of(address)) {
            Ok(())
        } else {
            Err(self.throttled("requests from this address", "admin_requests_per_address"))
        }
    }

    pub(super) fn admit_change(&self, caller: &Identity) -> Result<(), AdminError> {
        let address = if caller.is_anonymous() {
            Some(network_of(caller.address()))
        } else {
            None
        };
        if !self.changes.admit(&(caller.principal().clone(), address)) {
            return Err(self.throttled("changes by this caller", "metadata_changes"));
        }
        Ok(())
    }

    pub(super) fn status(&self) -> NodeSecurity {
        let certificates = self.tls.certificates();
        let connections = self.auth.connections();
        let mut status = self.configured.clone();
        for port in &mut status.ports {
            if let Some(used) = certificates
                .iter()
                .find(|loaded| *loaded.port == *port.name)
            {
                port.certificate_subject = Some(used.certificate.subject.clone());
                port.certificate_expires_at_ms = Some(used.expires_at_s.saturating_mul(1000));
                port.reload_error = used.refused.as_ref().map(ToString::to_string);
            }
            add_plaintext_clients(port, &connections);
        }

        status
    }

    /// Files that are refused appear in the status.
    pub(super) async fn reload(&self) -> NodeSecurity {
        self.tls.reload().await;
        self.status()
    }

    /// Reloads for a caller that another node has authorized.
    pub(super) async fn reload_for(
        &self,
        caller: ForwardedCaller,
    ) -> Result<NodeSecurity, AdminError> {
        let methods = [
            Method::Certificate,
            Method::Basic,
            Method::Jwt,
            Method::ApiToken,
        ];
        let method = methods
            .into_iter()
            .find(|method| method.name() == caller.mechanism);
        let resource = format!("node:{}", self.configured.node_id);
        let mut event = Event::new("Security.ReloadCertificates", resource)
            .concerning_security()
            .by(caller.principal, method.unwrap_or(Method::None).name())
            .request_id(caller.request_id)
            .detail(format_args!("forwarded by node {}", caller.node_id));
        if let Ok(address) = caller.address.parse() {
            event = event.via(ADMIN_PORT, address);
        }

        let change = self.auth.audit().begin_change(event).map_err(audit_full)?;
        let status = self.reload().await;
        change.finish(Ok::<_, AdminError>(()));
        Ok(status)
    }

    fn throttled(&self, what: &str, key: &str) -> AdminError {
        self.metrics.admin.throttled.increment();
        AdminError::new(Code::Overloaded, format!("too many {what}"))
            .hint(format!("slow down, or raise `limits.{key}`"))
    }
}

impl<K: Ord + Clone> RateLimit<K> {
    fn new(per_second: u32) -> Self {
        RateLimit {
            per_second,
            buckets: Mutex::new(Buckets::new(
                limits::ADMIN_RATE_KEYS,
                limits::ADMIN_BURST_MS,
            )),
            created_at: Instant::now(),
        }
    }

    /// A refused request is not counted, so a caller that keeps trying still gets its rate.
    fn admit(&self, key: &K) -> bool {
        if self.per_second == 0 {
            return true;
        }

        let rate = self.per_second.into();
        let now_ms = self.created_at.elapsed().as_millis() as u64;
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        let is_admitted = buckets.throttle_ms(key, rate, now_ms) == 0;
        if is_admitted {
            buckets.charge(key, rate, 1.0, now_ms);
        }

        is_admitted
    }
}

fn add_plaintext_clients(port: &mut PortSecurity, connections: &[(Connected, u64)]) {
    let mut by_address = BTreeMap::new();
    for (connected, count) in connections {
        if !connected.is_tls && *connected.listener == *port.name {
            port.plaintext_connections += count;
            if let Some(address) = connected.address {
                *by_address.entry(address).or_insert(0) += count;
            }
        }
    }

    let clients = by_address
        .into_iter()
        .map(|(address, connections)| PlaintextClient {
            address: address.to_string(),
            connections,
        });
    port.plaintext_clients = clients.collect();
    port.plaintext_clients
        .sort_by_key(|client| Reverse(client.connections));
    port.plaintext_clients.truncate(PLAINTEXT_CLIENTS);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_admits_a_burst_for_each_key() {
        let admitted = |limit: &RateLimit<u8>, key| (0..1000).filter(|_| limit.admit(&key)).count();
        let limit = RateLimit::new(1);
        for key in [1, 2] {
            assert!((5..1000).contains(&admitted(&limit, key)));
        }
        assert_eq!(admitted(&RateLimit::new(0), 1), 1000);
    }
}
