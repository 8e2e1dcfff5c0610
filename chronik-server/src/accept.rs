//! The accept loop of all ports: caps on open connections, and which one is closed when a cap is reached.

mod proxy;

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use ipnet::IpNet;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::telemetry::metrics::{Closing, Limit, Listener, Metrics, report_limit};
use proxy::HeaderError;

/// Pause after a failed accept: running out of file descriptors is not cured by retrying at once.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Minimum time between two warnings of one listener.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// What happens to a new connection when the listener, or the client's address, is at its cap.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WhenFull {
    /// The connection that has been idle longest is closed; if all are busy, the new one is.
    EvictIdle,
    /// The new connection always gets in. Busy connections are closed only while fewer than a quarter are idle, so
    /// that new connections do not evict each other before their first request is read. Of the idle ones, those of the
    /// address with the most connections go first, so that a flood evicts only itself.
    EvictAny,
}

/// The open connections of one listener, each served by its own task.
pub(crate) struct Connections {
    listener: Listener,
    cap: usize,
    address_cap: usize,
    when_full: WhenFull,
    /// For each socket, the hosts whose connections begin with a PROXY header.
    trusted_proxies: Vec<Vec<IpNet>>,
    tasks: JoinSet<Ended>,
    /// Connections whose PROXY header has been read. They are admitted before any other is accepted.
    proxied: VecDeque<Accepted>,
    open: HashMap<Id, Open>,
    /// Has only the addresses of `open`.
    open_by_address: HashMap<IpAddr, usize>,
    created_at: Instant,
    warnings: WarningLimit,
    metrics: Arc<Metrics>,
}

struct Open {
    task: AbortHandle,
    activity: Activity,
    address: IpAddr,
    stage: Stage,
}

/// What a connection's task does. A proxy's connection has two tasks in turn, because the cap per address can be applied
/// only once the header has named the client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    ProxyHeader,
    Serving,
}

struct Accepted {
    /// The position of the listening socket.
    socket: usize,
    stream: TcpStream,
    client: SocketAddr,
}

/// The result of a connection's task.
enum Ended {
    Closed,
    HeaderRead(Accepted),
    HeaderRefused {
        proxy: SocketAddr,
        error: HeaderError,
    },
}

/// Limits a warning that clients can cause.
#[derive(Default)]
pub(crate) struct WarningLimit(Option<Instant>);

/// Lets a connection's task mark the connection as busy. A new connection is idle.
#[derive(Clone, Debug)]
pub(crate) struct Activity(Arc<Usage>);

/// The connection counts as busy until this is dropped.
#[derive(Debug)]
pub(crate) struct Busy(Activity);

#[derive(Debug)]
struct Usage {
    busy: AtomicUsize,
    /// When it was accepted, or last became busy or idle, in nanoseconds since `origin`.
    changed_ns: AtomicU64,
    origin: Instant,
}

impl Connections {
    pub(crate) fn new(
        listener: Listener,
        cap: usize,
        when_full: WhenFull,
        metrics: Arc<Metrics>,
    ) -> Connections {
        metrics.listener.connection_cap.at(listener).set_len(cap);
        Connections {
            listener,
            cap,
            address_cap: usize::MAX,
            when_full,
            trusted_proxies: Vec::new(),
            tasks: JoinSet::new(),
            proxied: VecDeque::new(),
            open: HashMap::new(),
            open_by_address: HashMap::new(),
            created_at: Instant::now(),
            warnings: WarningLimit::default(),
            metrics,
        }
    }

    /// An address at this cap can replace only its own connections. 0 means no cap.
    pub(crate) fn with_address_cap(mut self, cap: usize) -> Connections {
        if (1..self.cap).contains(&cap) {
            self.address_cap = cap;
        }
        self
    }

    /// Takes a list for each of the sockets of [`Self::accept_any`].
    pub(crate) fn with_trusted_proxies(mut self, by_socket: Vec<Vec<IpNet>>) -> Connections {
        self.trusted_proxies = by_socket;
        self
    }

    /// Accepts and serves connections until the future is dropped. Open connections live on in `self`.
    pub(crate) async fn accept<F>(
        &mut self,
        socket: TcpListener,
        mut serve: impl FnMut(TcpStream, SocketAddr, Activity) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let serve = |_, tcp, client, activity| serve(tcp, client, activity);
        self.accept_any(vec![socket], serve).await;
    }

    /// The same for several sockets; `serve` also gets the position of the one that the client connected to.
    pub(crate) async fn accept_any<F>(
        &mut self,
        sockets: Vec<TcpListener>,
        mut serve: impl FnMut(usize, TcpStream, SocketAddr, Activity) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut position = 0;
        loop {
            while let Some(accepted) = self.proxied.pop_front() {
                self.admit(accepted, Stage::Serving, &mut serve).await;
            }

            // The sockets take turns, so that a flood on one does not starve the others.
            let next = poll_fn(|context| {
                for _ in 0..sockets.len() {
                    position = (position + 1) % sockets.len();
                    if let Poll::Ready(accepted) = sockets[position].poll_accept(context) {
                        return Poll::Ready(accepted);
                    }
                }
                Poll::Pending
            });

            let accepted = tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next_with_id() => {
                    self.remove(ended);
                    continue;
                }
                accepted = next => accepted,
            };

            match accepted {
                Ok((stream, client)) => {
                    let accepted = Accepted {
                        socket: position,
                        stream,
                        client,
                    };
                    let stage = if self.is_from_proxy(&accepted) {
                        Stage::ProxyHeader
                    } else {
                        Stage::Serving
                    };
                    self.admit(accepted, stage, &mut serve).await;
                }
                Err(error) => {
                    if self.warnings.may_warn() {
                        warn!(listener = ?self.listener, %error, "cannot accept connections; retrying");
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Waits until all connections have ended. Dropping `self` closes them instead.
    pub(crate) async fn drain(&mut self) {
        for open in self.open.values() {
            if open.stage == Stage::ProxyHeader {
                open.task.abort();
            }
        }

        while let Some(ended) = self.tasks.join_next_with_id().await {
            self.remove(ended);
        }
    }

    fn is_from_proxy(&self, accepted: &Accepted) -> bool {
        let Some(proxies) = self.trusted_proxies.get(accepted.socket) else {
            return false;
        };
        let address = accepted.client.ip().to_canonical();
        proxies.iter().any(|network| network.contains(&address))
    }

    /// Starts a connection's task. If no slot can be freed, the connection is closed at once: a client left in the
    /// backlog would hang.
    async fn admit<F>(
        &mut self,
        accepted: Accepted,
        stage: Stage,
        serve: &mut impl FnMut(usize, TcpStream, SocketAddr, Activity) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let client = accepted.client;
        if !self.free_slot(client, stage).await {
            return;
        }

        let activity = Activity::new(self.created_at);
        let task = match stage {
            Stage::ProxyHeader => self.tasks.spawn(read_proxy_header(accepted)),
            Stage::Serving => {
                let served = serve(accepted.socket, accepted.stream, client, activity.clone());
                self.tasks.spawn(served.map(|()| Ended::Closed))
            }
        };

        let address = network_of(client.ip());
        *self.open_by_address.entry(address).or_default() += 1;
        self.open.insert(
            task.id(),
            Open {
                task,
                activity,
                address,
                stage,
            },
        );
    }

    /// Whether one more connection fits, if necessary after closing another.
    async fn free_slot(&mut self, client: SocketAddr, stage: Stage) -> bool {
        let address = network_of(client.ip());
        let of_address = self.open_by_address.get(&address).copied().unwrap_or(0);
        let crowded = if stage == Stage::Serving && of_address >= self.address_cap {
            Some(address)
        } else {
            None
        };
        if crowded.is_none() && self.open.len() < self.cap {
            return true;
        }

        let cap = crowded.map_or(self.cap, |_| self.address_cap);
        self.report_full(client, cap, crowded.is_some());
        let Some(victim) = self.choose_victim(crowded, cap) else {
            return false;
        };

        let id = victim.id();
        victim.abort();

        // The descriptor is released only when the task has ended.
        while self.open.contains_key(&id)
            && let Some(ended) = self.tasks.join_next_with_id().await
        {
            self.remove(ended);
        }
        true
    }

    /// Chooses among the connections of one address, or of all.
    fn choose_victim(&self, address: Option<IpAddr>, cap: usize) -> Option<&AbortHandle> {
        let connections = |is_busy: bool| {
            self.open.values().filter(move |open| {
                open.activity.is_busy() == is_busy
                    && address.is_none_or(|address| address == open.address)
            })
        };

        let oldest = |is_busy: bool| {
            connections(is_busy).min_by_key(|open| open.activity.0.changed_ns.load(Relaxed))
        };
        let victim = match self.when_full {
            WhenFull::EvictIdle => oldest(false),
            WhenFull::EvictAny if connections(false).count() * 4 < cap => oldest(true),
            WhenFull::EvictAny => connections(false).max_by_key(|open| {
                let changed_ns = open.activity.0.changed_ns.load(Relaxed);
                (self.open_by_address.get(&open.address), Reverse(changed_ns))
            }),
        };
        victim.map(|open| &open.task)
    }

    fn report_full(&mut self, client: SocketAddr, cap: usize, is_of_address: bool) {
        let listener = self.listener;
        let (counter, scope) = if is_of_address {
            (
                &self.metrics.listener.address_full,
                " for the client's address",
            )
        } else {
            (&self.metrics.listener.full, "")
        };
        counter.at(listener).increment();
        if listener == Listener::Kafka {
            self.metrics.kafka.closed.at(Closing::Rejected).increment();
            let limit = if is_of_address {
                Limit::ConnectionsPerAddress
            } else {
                Limit::Connections
            };
            report_limit(&self.metrics, limit, client);
        } else if self.warnings.may_warn() {
            warn!(?listener, cap, %client, "connection limit reached{scope}; closing a connection for each new one")
        } else {
            debug!(?listener, cap, %client, "connection limit reached{scope}")
        }
    }

    fn remove(&mut self, ended: Result<(Id, Ended), JoinError>) {
        let id = ended.as_ref().map_or_else(JoinError::id, |(id, _)| *id);
        if let Some(Open { address, .. }) = self.open.remove(&id) {
            match self.open_by_address.get_mut(&address) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.open_by_address.remove(&address),
            }
        }

        match ended {
            Ok((_, Ended::HeaderRead(accepted))) => self.proxied.push_back(accepted),
            Ok((_, Ended::HeaderRefused { proxy, error })) => self.report_bad_header(proxy, &error),
            Err(error) if error.is_panic() => {
                // The panic hook has logged the panic itself.
                warn!(listener = ?self.listener, %error, "a connection's task failed; the connection is closed");
            }
            Ok((_, Ended::Closed)) | Err(_) => {}
        }
    }

    fn report_bad_header(&mut self, proxy: SocketAddr, error: &HeaderError) {
        self.metrics
            .kafka
            .closed
            .at(Closing::ProxyHeader)
            .increment();
        if self.warnings.may_warn() {
            warn!(%proxy, %error, "a host in `trusted_proxies` sent no valid PROXY header, so its connection is closed; enable version 2 of the protocol there");
        }
    }
}

async fn read_proxy_header(mut accepted: Accepted) -> Ended {
    let proxy = accepted.client;
    match proxy::read_client_address(&mut accepted.stream).await {
        Ok(client) => {
            accepted.client = client.unwrap_or(proxy);
            Ended::HeaderRead(accepted)
        }
        // Load balancers probe a port by connecting without sending anything.
        Err(HeaderError::Missing(_)) => Ended::Closed,
        Err(error) => Ended::HeaderRefused { proxy, error },
    }
}

/// The address under which a client is limited: one IPv6 host can use any address of its /64 network.
pub(crate) fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

impl WarningLimit {
    pub(crate) fn may_warn(&mut self) -> bool {
        let is_due = self.0.is_none_or(|at| at.elapsed() >= WARN_INTERVAL);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

impl Activity {
    fn new(origin: Instant) -> Activity {
        let activity = Activity(Arc::new(Usage {
            busy: AtomicUsize::new(0),
            changed_ns: AtomicU64::new(0),
            origin,
        }));
        activity.record_change();
        activity
    }

    pub(crate) fn mark_busy(&self) -> Busy {
        self.0.busy.fetch_add(1, Relaxed);
        self.record_change();
        Busy(self.clone())
    }

    fn is_busy(&self) -> bool {
        self.0.busy.load(Relaxed) > 0
    }

    fn record_change(&self) {
        let now_ns = self.0.origin.elapsed().as_nanos() as u64;
        self.0.changed_ns.store(now_ns, Relaxed);
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let Busy(activity) = self;
        activity.record_change();
        activity.0.busy.fetch_sub(1, Relaxed);
    }
}
