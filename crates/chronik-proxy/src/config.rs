//! What a proxy is started with.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use chronik_security::credentials::{Connector, Credentials};
use chronik_security::tls::TlsFiles;

use crate::Observation;

/// Returns the current TLS settings and credentials for the brokers. The proxy calls it for every login, on a thread
/// that may block, so it can read a token again that has expired.
pub type ConnectorSource = Arc<dyn Fn() -> Result<Connector, String> + Send + Sync>;

/// The settings of a [`Proxy`](crate::Proxy).
pub struct Config {
    /// Brokers of the cluster, as `HOST:PORT`.
    pub bootstrap: Vec<String>,
    pub connector: ConnectorSource,
    /// The cluster that every broker must belong to. By default, that of the first broker that answers.
    pub cluster_id: Option<String>,
    /// The bootstrap address for applications. Brokers get the next free ports, or any free ports if this one is 0.
    pub listen: SocketAddr,
    /// The host that applications are told to connect to. By default, the address in `listen`.
    pub advertise: Option<String>,
    /// Relays the application's own SASL login instead of logging in for it.
    pub sasl_passthrough: bool,
    /// The certificate and key with which the proxy serves TLS.
    pub tls: Option<TlsFiles>,
    /// Decides which requests a rule with a percentage selects.
    pub seed: u64,
    /// Receives what the proxy sees. All traffic waits while the channel is full, so that nothing is missed. It must be
    /// read until it disconnects, which happens when the proxy is dropped. Keep it short: the observation of a batch
    /// of tiny records can take 10 MB.
    pub observations: SyncSender<Observation>,
}

impl Config {
    /// A plaintext proxy on a free loopback port.
    pub fn new(bootstrap: Vec<String>, observations: SyncSender<Observation>) -> Self {
        Self {
            bootstrap,
            connector: Arc::new(|| Ok(Connector::default())),
            cluster_id: None,
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            sasl_passthrough: false,
            tls: None,
            seed: 0,
            observations,
        }
    }

    pub(crate) fn advertised_host(&self) -> String {
        self.advertise
            .clone()
            .unwrap_or_else(|| self.listen.ip().to_string())
    }

    /// Refuses addresses that cannot work, or that would expose these credentials or the application's.
    pub(crate) fn check_addresses(&self, credentials: &Credentials) -> Result<(), String> {
        let listen = self.listen;
        if !listen.ip().to_canonical().is_loopback() {
            let has_certificate = credentials
                .tls
                .as_ref()
                .is_some_and(|tls| tls.cert.is_some() || tls.inline.cert.is_some());
            let has_login = credentials.sasl.is_some() && !self.sasl_passthrough;
            if has_certificate || has_login {
                return Err(format!(
                    "every client that reaches {listen} would act with your login or client certificate; listen on a loopback address, or use --sasl passthrough without a client certificate"
                ));
            }
            if self.sasl_passthrough && credentials.tls.is_some() && self.tls.is_none() {
                return Err(format!(
                    "the cluster uses TLS, but logins would reach {listen} unencrypted; add --tls-cert and --tls-key, or listen on a loopback address"
                ));
            }
        }

        let host = self.advertised_host();
        let is_usable = match host.parse::<IpAddr>() {
            Ok(ip) => !ip.is_unspecified(),
            Err(_) => {
                !host.is_empty()
                    && host
                        .chars()
                        .all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter))
            }
        };
        if !is_usable {
            return Err(format!(
                "applications cannot connect to the host {host:?}; give --advertise a host name or an IP address, without a port"
            ));
        }
        Ok(())
    }
}
