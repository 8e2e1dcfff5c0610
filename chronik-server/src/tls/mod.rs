//! The certificates of every port: loading and checking them, replacing them while the node runs, and handshakes.

mod certificates;
mod node_names;
mod port;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chronik_admin::LogCode;
use chronik_security::certificate::{Description, format_time};
use chronik_security::tls::{Fingerprint, TlsError};
use tokio::signal::unix::Signal;
use tokio::sync::{Semaphore, watch};
use tracing::{info, warn};

use crate::audit::{Audit, Event, Outcome};
use crate::config::Config;
use crate::telemetry::metrics::{ListenerLabels, Metrics};
use certificates::{Certificates, PortSettings};

pub use port::{Port, Trust};

/// How often the files are read. Their times say nothing where a symbolic link is swapped, as in Kubernetes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// A cheap handle to the certificates of all ports.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

/// The files of a port cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the TLS files of the listener {port}")]
pub struct LoadError {
    port: Arc<str>,
    source: TlsError,
}

/// What a reload did on one port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reload {
    pub port: Arc<str>,
    /// Whether the files had changed, or why the previous ones stay in use.
    pub result: Result<bool, TlsError>,
}

/// The certificate that a port uses now.
#[derive(Clone, Debug)]
pub struct CertificateStatus {
    pub port: Arc<str>,
    pub certificate: Description,
    /// When the first certificate of its chain expires, in seconds since the Unix epoch.
    pub expires_at_s: u64,
    /// Why the files on disk are not the ones in use.
    pub refused: Option<TlsError>,
}

struct Shared {
    ports: Vec<ReloadedPort>,
    /// One reload at a time, so that older files never replace newer ones.
    reloading: Arc<Semaphore>,
    audit: Audit,
    metrics: Arc<Metrics>,
}

struct ReloadedPort {
    settings: Arc<PortSettings>,
    current: watch::Sender<Arc<Certificates>>,
    refused: Mutex<Option<(Fingerprint, TlsError)>>,
    handle: Port,
}

/// Checks the files of every port as a start would. Returns warnings.
pub fn check(config: &Config) -> Result<Vec<String>, LoadError> {
    let mut warnings = Vec::new();
    for settings in PortSettings::of_all(config) {
        if let Err(error) = load(&settings)?.set.check_chain() {
            warnings.push(format!(
                "the certificate of the listener {} is not from its `ca`, so its clients must trust another authority: {error}",
                settings.name
            ));
        }
    }
    Ok(warnings)
}

impl Tls {
    /// Reads the files of every port that has TLS. Handshakes of the peer port run on the runtime that calls this.
    pub fn load(config: &Config, audit: Audit, metrics: Arc<Metrics>) -> Result<Tls, LoadError> {
        let mut ports = Vec::new();
        for settings in PortSettings::of_all(config).into_iter().map(Arc::new) {
            let (current, receiver) = watch::channel(Arc::new(load(&settings)?));
            ports.push(ReloadedPort {
                handle: Port::new(settings.clone(), receiver, audit.clone(), metrics.clone()),
                settings,
                current,
                refused: Mutex::default(),
            });
        }

        let tls = Tls(Arc::new(Shared {
            ports,
            reloading: Arc::new(Semaphore::new(1)),
            audit,
            metrics,
        }));
        tls.publish_status();
        Ok(tls)
    }

    /// The port of a Kafka listener's name, `PEER_PORT` or `ADMIN_PORT`. One without TLS passes connections through.
    pub fn port(&self, name: &str) -> Port {
        let found = self
            .0
            .ports
            .iter()
            .find(|port| &*port.settings.name == name);
        found.map(|port| port.handle.clone()).unwrap_or_default()
    }

    /// One entry for each port that has TLS.
    pub fn certificates(&self) -> Vec<CertificateStatus> {
        let status = |port: &ReloadedPort| {
            let current = port.current.borrow().clone();
            let refused = port.refused.lock().unwrap_or_else(PoisonError::into_inner);
            Some(CertificateStatus {
                port: port.settings.name.clone(),
                certificate: current.set.certificate()?.clone(),
                expires_at_s: current.set.expiry()?,
                refused: refused.as_ref().map(|(_, error)| error.clone()),
            })
        };
        self.0.ports.iter().filter_map(status).collect()
    }

    /// Reads the files of every port again, and uses those that have changed and are good.
    pub async fn reload(&self) -> Vec<Reload> {
        let tls = self.clone();
        let turn = self.0.reloading.clone().acquire_owned().await;
        let reload = move || {
            let _turn = turn;
            let reloads = tls.0.ports.iter().map(|port| Reload {
                port: port.settings.name.clone(),
                result: tls.reload_port(port),
            });
            let reloads = reloads.collect();
            tls.publish_status();
            reloads
        };
        tokio::task::spawn_blocking(reload)
            .await
            .unwrap_or_default()
    }

    /// Reloads periodically, and whenever the signal arrives.
    pub async fn keep_reloading(self, mut hangup: Signal) {
        loop {
            if tokio::time::timeout(POLL_INTERVAL, hangup.recv())
                .await
                .is_ok()
            {
                info!("reading the TLS files again because of SIGHUP");
            }
            self.reload().await;
        }
    }

    fn reload_port(&self, port: &ReloadedPort) -> Result<bool, TlsError> {
        let name = &*port.settings.name;
        let fingerprint = port.settings.files.fingerprint();
        let has_changed = fingerprint != port.current.borrow().set.fingerprint();
        // Refused files are tried every time: a certificate may become valid without changing.
        let loaded = if has_changed {
            port.settings.load().map(Some)
        } else {
            Ok(None)
        };
        let refused = loaded
            .as_ref()
            .err()
            .map(|error| (fingerprint, error.clone()));
        let before = std::mem::replace(
            &mut *port.refused.lock().unwrap_or_else(PoisonError::into_inner),
            refused,
        );
        let event = || Event::new("reload-tls", format_args!("listener:{name}"));

        match loaded {
            Ok(None) => Ok(false),
            Ok(Some(certificates)) => {
                let expires = format_time(certificates.set.expiry().unwrap_or_default());
                port.current.send_replace(Arc::new(certificates));
                self.0.metrics.tls.reloads.increment();
                info!(listener = name, expires, "TLS files reloaded");
                self.0
                    .audit
                    .record(event().concerning_security(), Outcome::Succeeded);
                Ok(true)
            }
            Err(error) => {
                if before.is_none_or(|(known, _)| known != fingerprint) {
                    self.0.metrics.tls.reload_failures.increment();
                    warn!(code = LogCode::TlsFilesRefused.name(), listener = name, %error, "changed TLS files are refused; the previous ones stay in use, but a restart would fail");
                    self.0.audit.record(event().detail(&error), Outcome::Failed);
                }
                Err(error)
            }
        }
    }

    fn publish_status(&self) {
        let certificates = self.certificates();
        let refused = certificates
            .iter()
            .filter(|status| status.refused.is_some());
        self.0.metrics.tls.refused_ports.set_len(refused.count());

        let series = certificates.into_iter().map(|status| {
            (
                ListenerLabels {
                    listener: status.port,
                },
                status.expires_at_s as f64,
            )
        });
        self.0.metrics.tls.certificate_expiry.replace(series);
    }
}

fn load(settings: &PortSettings) -> Result<Certificates, LoadError> {
    settings.load().map_err(|source| LoadError {
        port: settings.name.clone(),
        source,
    })
}
