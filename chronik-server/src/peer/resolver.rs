//! Resolves the host names of other nodes, apart from the attempts to connect to them.
//!
//! A lookup can take far longer than `peer.connect_timeout`: with a dead first name server, every one takes five
//! seconds. So a lookup runs on a thread of its own and outlives the attempt that began it. An attempt uses the last
//! addresses that the name had, and waits for the lookup only if there are none.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

/// How long an attempt waits for its own lookup although it has earlier addresses. A healthy name server responds
/// within this time, so a node that has moved is dialed at its new address at once.
const REFRESH_WAIT: Duration = Duration::from_millis(20);
/// Maximum number of remembered names. Beyond it, the one that was dialed longest ago is forgotten.
const MAX_NAMES: usize = 1024;

/// The addresses of all names that this node dials. All clones share them.
#[derive(Clone)]
pub(super) struct Resolver {
    names: Arc<Mutex<HashMap<String, Name>>>,
    look_up: Arc<LookUp>,
}

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

struct Name {
    lookups: watch::Sender<Lookups>,
    used_at: Instant,
}

/// What the lookups of one name have found so far.
#[derive(Default)]
struct Lookups {
    /// A name has at most one lookup at a time.
    is_running: bool,
    /// From the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed.
    failure: Option<String>,
}

/// A name has never had an address.
#[derive(Debug, thiserror::Error)]
#[error("cannot resolve {address}: {cause}")]
pub(super) struct Unresolved {
    address: String,
    cause: String,
    is_pending: bool,
}

impl Unresolved {
    /// Whether the first lookup of the name is still running, so that the name may well have an address.
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending
    }
}

impl Resolver {
    /// Returns a resolver that asks the operating system.
    pub(super) fn new() -> Resolver {
        Resolver::with_lookup(Arc::new(|address| Ok(address.to_socket_addrs()?.collect())))
    }

    fn with_lookup(look_up: Arc<LookUp>) -> Resolver {
        Resolver {
            names: Arc::default(),
            look_up,
        }
    }

    /// Returns the socket addresses of `HOST:PORT`. Waits at most `max_wait` for the first lookup of a name.
    pub(super) async fn resolve(
        &self,
        address: &str,
        max_wait: Duration,
    ) -> Result<Vec<SocketAddr>, Unresolved> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }

        let lookups = self.lookups_of(address);
        let has_started = self.start_lookup(address, &lookups);
        let is_known = !lookups.borrow().addresses.is_empty();
        if has_started || !is_known {
            let wait = if is_known { REFRESH_WAIT } else { max_wait };
            let mut changes = lookups.subscribe();
            _ = timeout(wait, changes.wait_for(|lookups| !lookups.is_running)).await;
        }

        let found = lookups.borrow();
        if found.addresses.is_empty() {
            let cause = found.failure.as_deref();
            return Err(Unresolved {
                address: address.to_owned(),
                cause: cause.unwrap_or("no name server has responded").to_owned(),
                is_pending: found.is_running && cause.is_none(),
            });
        }
        Ok(found.addresses.clone())
    }

    fn lookups_of(&self, address: &str) -> watch::Sender<Lookups> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() >= MAX_NAMES
            && !names.contains_key(address)
            && let Some(oldest) = names.values().map(|name| name.used_at).min()
        {
            names.retain(|_, name| name.used_at > oldest);
        }

        let now = Instant::now();
        let name = names.entry(address.to_owned()).or_insert_with(|| Name {
            lookups: watch::Sender::default(),
            used_at: now,
        });
        name.used_at = now;
        name.lookups.clone()
    }

    /// Starts a lookup unless one is running, and returns whether it did. The runtime's few blocking threads are not
    /// used, because slow lookups would occupy all of them.
    fn start_lookup(&self, address: &str, lookups: &watch::Sender<Lookups>) -> bool {
        let was_idle =
            lookups.send_if_modified(|lookups| !std::mem::replace(&mut lookups.is_running, true));
        if !was_idle {
            return false;
        }

        let look_up = self.look_up.clone();
        let address = address.to_owned();
        let results = lookups.clone();
        let thread = std::thread::Builder::new().name("resolver".to_owned());
        let spawned = thread.spawn(move || {
            let result = look_up(&address);
            results.send_modify(|lookups| lookups.finish(result));
        });
        if let Err(error) = spawned {
            lookups.send_modify(|lookups| lookups.finish(Err(error)));
        }
        true
    }
}

impl Lookups {
    fn finish(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.is_running = false;
        match result {
            Ok(addresses) => {
                self.addresses = addresses;
                self.failure = None;
            }
            Err(error) => self.failure = Some(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const NAME: &str = "node-2.example:9192";

    #[tokio::test]
    async fn a_lookup_outlives_its_caller_and_the_last_good_address_is_kept() {
        let (responses, pending) = mpsc::sync_channel(1);
        let pending = Mutex::new(pending);
        let resolver = Resolver::with_lookup(Arc::new(move |_| {
            let response = pending.lock().unwrap().recv();
            response.map_err(io::Error::other)?
        }));
        let respond = async |response| {
            responses.send(response).unwrap();
            let mut lookups = resolver.lookups_of(NAME).subscribe();
            let ended = lookups.wait_for(|lookups| !lookups.is_running);
            ended.await.unwrap();
        };
        let old: SocketAddr = "192.0.2.1:9192".parse().unwrap();
        let new: SocketAddr = "192.0.2.2:9192".parse().unwrap();

        assert!(resolver.resolve(NAME, Duration::ZERO).await.is_err());
        respond(Ok(vec![old])).await;
        assert_eq!(resolver.resolve(NAME, Duration::MAX).await.unwrap(), [old]);

        respond(Err(io::ErrorKind::TimedOut.into())).await;
        assert_eq!(resolver.resolve(NAME, Duration::MAX).await.unwrap(), [old]);

        respond(Ok(vec![new])).await;
        assert_eq!(resolver.resolve(NAME, Duration::MAX).await.unwrap(), [new]);
    }
}
