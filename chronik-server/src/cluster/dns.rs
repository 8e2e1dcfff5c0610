//! Looks up the SRV records of `cluster.dns_service`. DNS supplies addresses to ask, and neither ids nor membership.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;
use hickory_resolver::proto::rr::rdata::SRV;
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

use crate::config::Config;
use crate::rpc::BootstrapState;
use crate::telemetry::metrics::Metrics;

/// What DNS says about the nodes of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    /// From the last lookup that succeeded.
    pub(crate) addresses: Vec<String>,
    /// What is wrong with each record of that lookup that gave no address.
    pub(crate) unusable: Vec<String>,
    /// Why the latest lookup failed, if it did.
    pub(crate) failure: Option<String>,
}

/// The task that keeps an [`Answer`] current.
pub(crate) struct DnsWatch {
    service: String,
    server: Option<SocketAddr>,
    refresh: Duration,
    metrics: Arc<Metrics>,
}

#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error("it has no SRV records")]
    NoRecords,
    #[error("it has {0} SRV records, more than the limit of {MAX_RECORDS}")]
    TooManyRecords(usize),
    #[error("none of its records is usable: {0}")]
    NoUsableRecord(String),
    #[error("no valid response from the DNS server: {0}")]
    Resolver(#[from] NetError),
}

const MAX_RECORDS: usize = 256;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest refresh interval of a node that is waiting for its cluster or has lost contact with a member.
const REFRESH_WITHOUT_CLUSTER: Duration = Duration::from_secs(1);

impl DnsWatch {
    /// Returns `None` unless the node is configured to use DNS.
    pub(crate) fn new(config: &Config, metrics: Arc<Metrics>) -> Option<Self> {
        let cluster = &config.cluster;
        let server = cluster.dns_server.as_ref();
        Some(Self {
            service: cluster.dns_service.clone()?,
            server: server.and_then(|server| server.socket_address()),
            refresh: cluster.dns_refresh,
            metrics,
        })
    }

    pub(crate) async fn run(
        self,
        answer: watch::Sender<Answer>,
        state: watch::Receiver<BootstrapState>,
        lookup_wanted: Arc<Notify>,
    ) {
        let is_member = || matches!(*state.borrow(), BootstrapState::Member { .. });
        loop {
            let before = answer.borrow().clone();
            let found = self.look_up().await;
            // The records of a new cluster appear as its nodes start.
            let is_expected = matches!(found, Err(LookupError::NoRecords)) && !is_member();
            let next = found.unwrap_or_else(|error| Answer {
                failure: Some(format!(
                    "the DNS lookup of {} (`cluster.dns_service`) failed: {error}",
                    self.service
                )),
                ..before.clone()
            });

            let metrics = &self.metrics.discovery;
            metrics.dns_addresses.set_len(next.addresses.len());
            if next.problems().next().is_some() {
                metrics.dns_failures.increment();
            }

            if next != before {
                next.problems().for_each(|problem| {
                    if is_expected {
                        info!("{problem}")
                    } else {
                        warn!("{problem}")
                    }
                });
                info!(addresses = ?next.addresses, "peer addresses from DNS");
                answer.send_replace(next);
            }

            let pause = self.refresh.min(REFRESH_WITHOUT_CLUSTER);
            tokio::time::sleep(pause).await;
            if is_member() {
                let rest = self.refresh.saturating_sub(pause);
                _ = tokio::time::timeout(rest, lookup_wanted.notified()).await;
            }
        }
    }

    async fn look_up(&self) -> Result<Answer, LookupError> {
        let resolver = self.new_resolver()?;
        let lookup = match resolver.srv_lookup(self.service.as_str()).await {
            Err(error) if error.is_no_records_found() => return Err(LookupError::NoRecords),
            lookup => lookup?,
        };
        let records = lookup.answers().iter();
        let records = records.filter_map(|record| match &record.data {
            RData::SRV(record) => Some(record),
            _ => None,
        });
        let records: Vec<&SRV> = records.collect();
        match records.len() {
            0 => return Err(LookupError::NoRecords),
            count if count > MAX_RECORDS => return Err(LookupError::TooManyRecords(count)),
            _ => {}
        }

        let mut answer = Answer::default();
        let resolved = join_all(records.iter().map(|record| resolve(&resolver, record))).await;
        for (record, resolved) in records.iter().zip(resolved) {
            match resolved {
                Ok(address) => answer.addresses.push(address.to_string()),
                Err(problem) => answer.unusable.push(format!(
                    "the SRV record \"{record}\" of {} {problem}",
                    self.service
                )),
            }
        }

        // Servers rotate their records.
        answer.addresses.sort();
        answer.addresses.dedup();
        answer.unusable.sort();
        if answer.addresses.is_empty() {
            return Err(LookupError::NoUsableRecord(answer.unusable.swap_remove(0)));
        }
        Ok(answer)
    }

    /// One resolver per lookup: nothing is cached beyond `cluster.dns_refresh`, and a changed `/etc/resolv.conf` counts.
    fn new_resolver(&self) -> Result<TokioResolver, NetError> {
        let mut builder = match self.server {
            None => TokioResolver::builder_tokio()?,
            Some(address) => {
                let mut server = NameServerConfig::udp_and_tcp(address.ip());
                for connection in &mut server.connections {
                    connection.port = address.port();
                }
                let config = ResolverConfig::from_name_servers(vec![server]);
                TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
            }
        };
        builder.options_mut().timeout = QUERY_TIMEOUT;
        builder.options_mut().attempts = 1;
        builder.build()
    }
}

impl Answer {
    pub(crate) fn problems(&self) -> impl Iterator<Item = &String> {
        self.failure.iter().chain(&self.unusable)
    }
}

async fn resolve(resolver: &TokioResolver, record: &SRV) -> Result<SocketAddr, &'static str> {
    if record.target.is_root() || record.port == 0 {
        return Err("needs a host and the port of its `peer.listen`");
    }
    let found = resolver.lookup_ip(record.target.clone()).await.ok();
    // The same choice in every lookup, and IPv4 before IPv6.
    let ip = found.and_then(|found| found.iter().filter(|ip| !ip.is_unspecified()).min());
    let ip = ip.ok_or("names a host whose address cannot be resolved")?;
    Ok(SocketAddr::new(ip, record.port))
}
