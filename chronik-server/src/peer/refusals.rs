//! Counts what the peer port refuses, and keeps a stranger from filling the log with it.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::warn;

use crate::telemetry::metrics::{Metrics, PeerRefusal};

/// An event of one address is logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Different events that are logged in that time.
const LOG_LINES: usize = 32;

pub(crate) struct Refusals {
    logged: Mutex<Vec<(Instant, IpAddr, String)>>,
    metrics: Arc<Metrics>,
}

impl Refusals {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Refusals {
        Refusals {
            logged: Mutex::default(),
            metrics,
        }
    }

    pub(crate) fn warn(&self, kind: PeerRefusal, address: SocketAddr, event: &str) {
        if self.count(kind, address, event) {
            warn!(%address, "{event}");
        }
    }

    /// Returns whether to log the event.
    pub(super) fn count(&self, kind: PeerRefusal, address: SocketAddr, event: &str) -> bool {
        self.metrics.peer.refused.at(kind).increment();
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        logged.retain(|(at, ..)| at.elapsed() < LOG_INTERVAL);
        let is_due = logged.len() < LOG_LINES
            && !logged
                .iter()
                .any(|(_, ip, known)| *ip == address.ip() && known == event);
        if is_due {
            logged.push((Instant::now(), address.ip(), event.to_owned()));
        }

        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_are_counted_and_few_are_logged() {
        let refusals = Refusals::new(Arc::default());
        let kind = PeerRefusal::Request;
        let is_logged = |port: &u16| {
            let address = SocketAddr::from(([10, 0, 0, 1], *port));
            refusals.count(kind, address, &format!("node {}", port / 10))
        };
        assert_eq!((0..20).filter(is_logged).count(), 2);
        assert_eq!((20..1000).filter(is_logged).count(), LOG_LINES - 2);
        assert_eq!(refusals.metrics.peer.refused.at(kind).get(), 1000);
    }
}
