//! Runs a node from start to shutdown.
//!
//! [`run`] has four phases. It binds all listeners first, so that a port conflict is reported at once and the admin API
//! responds during a long recovery. Then it recovers the replicas from the WAL, starts the services that depend on
//! them, and finally shuts everything down in an order that loses no acknowledged write.

use std::ffi::OsStr;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use chronik_admin::LogCode;
use chronik_core::catalog::{self, DEFAULT_LISTENER, Node};
use chronik_core::consumer_group;
use chronik_core::feature::{Feature, FeatureLevel, UnsupportedLevel};
use chronik_core::ids::{NodeId, ReplicaId};
use chronik_core::membership::fencing::Fenced;
use chronik_core::security::Founding;
use chronik_core::tier::backup::TopicSelection;
use chronik_core::transaction_coordinator;
use chronik_fault::injected;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tracing::{debug, error, info, warn};

use crate::admin::{self, Admin, AdminServices, LocalSecurity, NodeInfo, Readiness, Rebalancer};
use crate::audit::{Audit, AuditGuard};
use crate::auth::{self, Auth};
use crate::backup::{self, Sources};
use crate::broker::{self, Broker, RemoteReads, View};
use crate::bucket::Bucket;
use crate::cluster::bootstrap::{self, Bootstrapper, JoinError};
use crate::cluster::discovery::Discovery;
use crate::cluster::fencing::FenceMonitor;
use crate::cluster::registration::Registration;
use crate::cluster::rejoin::{self, NoRejoin};
use crate::cluster::request_handler::{AdminHandler, PeerRequestHandler, TransactionHandler};
use crate::cluster::version;
use crate::cluster::witness::{self, SharedWitness};
use crate::config::{Config, Endpoint, Loaded, PEER_PORT, Setting, ThreadCounts};
use crate::coordinator;
use crate::coordinator::transport::TransactionReceiver;
use crate::executor::{Executor, ThreadPool};
use crate::kafka::watchdog_link::WatchdogLink;
use crate::kafka::{self, KafkaContext};
use crate::limits;
use crate::limits::ADMIN_THREADS;
use crate::node::peer_runtime::PeerRuntime;
use crate::node::resources::{self, ConnectionCaps};
use crate::node::systemd;
use crate::node::watchdog::Watchdog;
use crate::peer::{self, ClusterIdentity, Condition, Peers, Transport};
use crate::progress::{ProgressMonitor, describe_frozen};
use crate::remote::RemoteReader;
use crate::rpc::{BootstrapState, NodeDescription};
use crate::shard::scrubber::Scrubber;
use crate::shard::{self, Health, Membership, MetaBootstrap, NodeUpdate, SyncWatch};
use crate::storage::DirectoryId;
use crate::storage::data_dir::{Amnesia, DataDir, DataDirError, DirectoryIdentity, new_history_id};
use crate::storage::snapshot::Restored;
use crate::telemetry::logging::{self, LogControl};
use crate::telemetry::metrics::{Metrics, Visit};
use crate::telemetry::traces::Exporter;
use crate::tier::TierService;
use crate::tls::{self, Port, Tls};
use crate::traffic::Traffic;

#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address} ({key}); is another server running there?")]
    Listen {
        key: String,
        address: String,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Tls(#[from] tls::LoadError),
    #[error(transparent)]
    Auth(#[from] auth::SetupError),
    #[error("cannot write the audit log {}; check `audit.file`, and that its directory exists", path.display())]
    AuditFile {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot recover the node from its data directory")]
    Start(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error(
        "{damage}. The node may have promised what is lost, so it cannot start with this data, and it does not rejoin by itself: {refusal}. \
         Start it again once that has changed; or export what only it has with `chronik-server wal dump {0}`, \
         run `chronik-server wal set-aside {0}`, and start it empty (docs/damaged-data.md)", path.display()
    )]
    Damaged {
        damage: String,
        refusal: NoRejoin,
        path: PathBuf,
    },
    #[error("cannot get a listener's address, install a signal handler or start a thread")]
    System(#[source] io::Error),
    #[error("a task exited unexpectedly; see the log for the cause")]
    TaskExited,
    #[error(
        "node id {0} is in use by another running process of this cluster; give this node another `node.id`, or stop that process first"
    )]
    IdInUse(u32),
    #[error("{REMOVED}")]
    Removed,
    #[error("cannot join the cluster")]
    UnsupportedLevel(#[source] UnsupportedLevel),
}

/// What the process does after an orderly shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Stop,
    /// Start again, to rejoin the cluster as a new incarnation.
    Restart,
}

/// Timeout for transferring this node's leadership to other nodes at shutdown.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// It grows by this much for each partition of the cluster, up to the second value.
const TRANSFER_TIMEOUT_PER_PARTITION: Duration = Duration::from_millis(1);
const MAX_LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long clients are still served after the leadership transfer, so that they learn the new leaders over their
/// existing connection. A client that loses all its connections at once in a fast rolling restart has to bootstrap
/// again.
const CLIENT_REDIRECT_GRACE: Duration = Duration::from_millis(500);
/// Timeout for draining client requests at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a single node waits for peers if only processes of its own machine can reach it. If it has any, they dial it this soon.
const LOCAL_PEER_WAIT: Duration = peer::REDIAL_AFTER_REFUSAL.saturating_mul(2);

/// What runs from the moment that the listeners are bound until the process exits.
///
/// The fields are dropped in this order, so the audit log is closed after everything that writes to it.
struct Process {
    /// Closes the connections to other nodes.
    close_peers: watch::Sender<bool>,
    traces: Option<Exporter>,
    _peer_runtime: PeerRuntime,
    _bulk_runtime: PeerRuntime,
    /// One thread for each coordinator. A step can be slow, and must not delay produce requests or `/healthz`.
    coordinator_runtime: PeerRuntime,
    _admin_runtime: ThreadPool,
    /// Tasks that outlast the services. The admin API, for example, reports that the node is stopping.
    background: JoinSet<()>,
    readiness: watch::Sender<Readiness>,
    signals: Signals,
    _audit: AuditGuard,
}

/// A node whose listeners are bound, with everything that its recovery and its services need.
struct BoundNode {
    config: Config,
    metrics: Arc<Metrics>,
    caps: ConnectionCaps,
    auth: Auth,
    tls: Tls,
    /// Bound, but no client is served before the recovery has ended.
    kafka_sockets: Vec<TcpListener>,
    addresses: Addresses,
    admin: Admin,
    node_settings: kafka::NodeSettings,
    watchdog: WatchdogLink,
    data_dir: Arc<DataDir>,
    identity: DirectoryIdentity,
    peer_context: PeerContext,
    discovery: Discovery,
}

/// The services of a recovered node, and the handles with which the shutdown stops them.
struct Services {
    /// Each task returns its name. None of them ends before the shutdown, unless something is wrong.
    tasks: JoinSet<&'static str>,
    stop_tasks: watch::Sender<bool>,
    stop_clients: watch::Sender<bool>,
    /// Receives a value if this process may no longer act as its node.
    exit_requested: oneshot::Receiver<Result<Exit, ServerError>>,
    broker: Broker,
    shard: shard::ShardRouter,
    shard_thread: JoinHandle<()>,
    scrubber: Scrubber,
    witness: Arc<SharedWitness>,
    data_dir: Arc<DataDir>,
}

/// Serves until a signal requests shutdown, or the node has to stop.
///
/// An `async fn` is compiled in the crate that polls it. This function blocks instead, so that the whole node is not
/// compiled a second time in the crate of `main.rs`.
pub fn run(
    runtime: &Runtime,
    loaded: Loaded,
    metrics: Arc<Metrics>,
    log: LogControl,
    notify_socket: Option<&OsStr>,
) -> Result<Exit, ServerError> {
    runtime.block_on(Box::pin(run_until_exit(
        loaded,
        metrics,
        log,
        notify_socket,
    )))
}

async fn run_until_exit(
    loaded: Loaded,
    metrics: Arc<Metrics>,
    log: LogControl,
    notify_socket: Option<&OsStr>,
) -> Result<Exit, ServerError> {
    let (mut process, mut node) = bind_node(loaded, metrics, log).await?;

    // Not later: recovery may take long, and a quorum needs nodes that systemd may start only after this one.
    systemd::notify(notify_socket, "READY=1");

    let checks_directory = must_ask_peers(&node);
    let recovered = tokio::select! {
        recovered = recover_or_give_up(&mut node, checks_directory, &process.readiness) => recovered?,
        () = process.signals.next() => {
            systemd::notify(notify_socket, "STOPPING=1");
            info!("stopped during startup, before serving any client");
            return Ok(Exit::Stop);
        }
    };
    let Some(started) = recovered else {
        return Ok(Exit::Restart);
    };

    let mut services = start_services(node, started, checks_directory, &mut process).await?;
    let outcome = await_exit_reason(&mut services, &mut process.signals).await;

    // For systemd, a process that restarts in place keeps running.
    if !matches!(outcome, Ok(Exit::Restart)) {
        systemd::notify(notify_socket, "STOPPING=1");
    }
    process.readiness.send_replace(Readiness::stopping());

    tokio::select! {
        () = shut_down(services, &process.close_peers, process.traces.take()) => {
            info!("stopped");
            outcome
        }
        () = process.signals.next() => {
            warn!("stopped immediately; the next start replays the WAL from its last checkpoint");
            outcome.map(|_| Exit::Stop)
        }
    }
}

/// Binds all listeners before anything else is awaited, opens the data directory, and begins to serve the admin API
/// and other nodes.
async fn bind_node(
    loaded: Loaded,
    metrics: Arc<Metrics>,
    log: LogControl,
) -> Result<(Process, BoundNode), ServerError> {
    // First of all: without a handler, the signal ends the process.
    let hangup = signal(SignalKind::hangup()).map_err(ServerError::System)?;

    let Loaded {
        config,
        settings,
        memory_limit,
        ..
    } = loaded;
    let caps = ConnectionCaps::establish(&config);
    let (auth, tls) = start_security(&config, &metrics)?;
    // Declared before the tasks, so that it is dropped after them on every way out.
    let audit = auth.audit().close_on_drop();
    let listeners = Listeners::bind(&config).await?;
    let signals = Signals::new().map_err(ServerError::System)?;
    let (readiness, ready) = watch::channel(Readiness::starting());

    let mut background = JoinSet::new();
    if tls.certificates().is_empty() {
        background.spawn(report_hangups(hangup));
    } else {
        background.spawn(tls.clone().keep_reloading(hangup));
    }

    let peer_port = tls.port(PEER_PORT);
    let bulk_runtime = PeerRuntime::start("replication", ThreadCounts::of(&config).replication)
        .map_err(ServerError::System)?;
    let peer_runtime = PeerRuntime::start("peers", 1).map_err(ServerError::System)?;
    let security = peer_security(peer_port.clone(), &bulk_runtime, auth.clone());

    let threads = ProgressMonitor::default();
    background.spawn(threads.watch_runtime("worker"));
    bulk_runtime.spawn(threads.watch_runtime("replication"));
    peer_runtime.spawn(threads.clone().run(config.peer.failure_timeout));

    let info = node_info(&config, settings, memory_limit, &listeners.addresses);
    let local_security = LocalSecurity::new(&config, auth.clone(), tls.clone(), metrics.clone());
    let node_settings = kafka::NodeSettings::new(&config, log.clone());
    let (admin_runtime, executor) =
        ThreadPool::start("admin", ADMIN_THREADS).map_err(ServerError::System)?;
    let admin = Admin::new(
        info,
        local_security,
        metrics.clone(),
        ready.clone(),
        threads.clone(),
        log,
        executor,
    );
    let listens_late = injected!(ListenAfterElection);
    background.spawn(serve_on(listeners.admin, listens_late, ready.clone(), {
        let admin = admin.clone();
        move |listener| admin.serve(listener, caps.admin, std::future::pending())
    }));
    let watchdog = start_watchdog(&config, caps, &peer_runtime);

    let (data_dir, identity) = DataDir::open(&config)?;
    let data_dir = Arc::new(data_dir);
    let (peer_context, transport) = PeerContext::new(
        &config,
        &identity,
        &listeners.addresses,
        caps,
        security,
        threads,
        &metrics,
    );
    let cluster = peer_context.cluster_identity.subscribe();
    let cluster_id = move || Some(cluster.borrow().cluster.as_ref()?.cluster_id.clone());
    let traces =
        Exporter::start(&config, metrics.clone(), cluster_id).map_err(ServerError::System)?;
    let discovery = Discovery::new(
        &config,
        data_dir.clone(),
        peer_context.peers.clone(),
        peer_port,
        peer_context.description.clone(),
        peer_context.bootstrap_state.subscribe(),
        metrics.clone(),
    )?;

    let (close_peers, closed) = watch::channel(false);
    // The injected bug spares the peer listener of an empty node, or no cluster would exist to test.
    let listens_late = injected!(ListenAfterElection) && identity.incarnation > 0;
    peer_runtime.spawn(serve_on(listeners.peer, listens_late, ready.clone(), {
        let handler = peer_context.request_handler.clone();
        move |listener| transport.run(listener, handler, closed)
    }));

    let process = Process {
        close_peers,
        traces,
        _peer_runtime: peer_runtime,
        _bulk_runtime: bulk_runtime,
        coordinator_runtime: PeerRuntime::start("coordinator", 2).map_err(ServerError::System)?,
        _admin_runtime: admin_runtime,
        background,
        readiness,
        signals,
        _audit: audit,
    };
    let node = BoundNode {
        config,
        metrics,
        caps,
        auth,
        tls,
        kafka_sockets: listeners.kafka,
        addresses: listeners.addresses,
        admin,
        node_settings,
        watchdog,
        data_dir,
        identity,
        peer_context,
        discovery,
    };
    Ok((process, node))
}

/// Whether the node has a past that its peers may know better; see [`chronik_core::membership::witness`].
fn must_ask_peers(node: &BoundNode) -> bool {
    let level = node.identity.feature_level;
    level.require(Feature::DirectoryChecks).is_ok()
        && node.identity.incarnation > 0
        && node.data_dir.has_segment()
}

/// Recovers the replicas and starts the shards. Returns `None` if the log cannot be used and has been given up: the process
/// must then restart, and rejoins the cluster with an empty data directory.
async fn recover_or_give_up(
    node: &mut BoundNode,
    checks_directory: bool,
    readiness: &watch::Sender<Readiness>,
) -> Result<Option<shard::Started>, ServerError> {
    if let Some(amnesia) = node.data_dir.check_amnesia(&node.identity) {
        give_up_forgetful(node, amnesia, readiness).await?;
        return Ok(None);
    }

    match recover(node, checks_directory).await {
        Ok(started) => {
            node.data_dir.mark_log_created()?;
            Ok(Some(started))
        }
        Err(error) if error.is_damage() => {
            give_up_damaged(node, &error).await?;
            Ok(None)
        }
        Err(error) => Err(ServerError::Start(Box::new(error))),
    }
}

/// Builds the components above the shards, from the broker up to the Kafka listeners, and spawns their tasks.
async fn start_services(
    node: BoundNode,
    started: shard::Started,
    checks_directory: bool,
    process: &mut Process,
) -> Result<Services, ServerError> {
    let BoundNode {
        config,
        metrics,
        caps,
        auth,
        tls,
        kafka_sockets,
        addresses,
        admin,
        node_settings,
        watchdog,
        data_dir,
        identity,
        peer_context,
        mut discovery,
    } = node;
    let background = &mut process.background;
    let (stop_tasks, stopping) = watch::channel(false);

    // The broker, through which all other components reach the partitions.
    let shard = started.shard.clone();
    let views = started.view.clone();
    let current_cluster = move || views.borrow().catalog.cluster_history();
    let bucket = Bucket::of_cluster(&config, current_cluster, metrics.clone());
    let remote = RemoteReader::new(bucket.clone(), &config, metrics.clone());
    let remote = RemoteReads::new(bucket.clone(), remote, shard.clone());
    let (broker, transaction_queue) = Broker::new(
        broker_settings(&config, &addresses, peer_context.boot),
        started.shard,
        peer_context.peers.clone(),
        started.view,
        started.leader_changes,
        (started.reader.clone(), remote),
        metrics.clone(),
    );

    let peers = peer_context.peers.clone();
    crate::repair::start(
        started.repair_jobs,
        started.cold_store.clone(),
        shard.clone(),
        broker.clone(),
        peers,
    )
    .map_err(ServerError::System)?;

    // Only the catalog as it was stored shows that the cluster was moved, so it is read before any peer can change it.
    // The shard has published it when it responds to its first request.
    _ = shard.node_liveness().await;
    discovery.follow_catalog(&broker.view().catalog).await?;
    let founding = auth::founding(&config, may_found(&identity, &broker.view(), &config))?;
    background.spawn(auth.follow(broker.view_changes()));

    let (groups, coordinators) = coordinator::new(broker.clone(), coordinator_options(&config));
    let (transactions, transaction_coordinators) = coordinator::new_transactions(
        broker.clone(),
        transaction_config(&config),
        config.transaction.state_partitions,
    );

    let sources = Sources {
        broker: broker.clone(),
        shard: shard.clone(),
        state_log: started.state_log,
        bucket: bucket.clone(),
        metrics: metrics.clone(),
    };
    let (snapshots, snapshot_task) = backup::new(&config, sources);
    let tier = TierService {
        backups: Default::default(),
        options: tier_options(&config),
        store: started.cold_store,
        peers: peer_context.peers.clone(),
        bucket: bucket.clone(),
        reader: started.reader,
        shard: shard.clone(),
        broker: broker.clone(),
    };
    let tier = tier.run(started.tier_jobs, started.replica_jobs, stopping.clone());

    let traffic = Arc::new(Traffic::default());
    let admin_executor = admin.executor();
    let admin = admin.start_services(admin::Components {
        shard: shard.clone(),
        broker: broker.clone(),
        peers: peer_context.peers.clone(),
        coordinator: groups.clone(),
        transactions: transactions.clone(),
        snapshots,
        scrubber: started.scrubber.clone(),
        bucket: bucket.clone(),
        traffic: traffic.clone(),
        metric_limits: config.metrics.clone(),
        auto_rebalance: config.rebalance.auto,
        backup_schedule: chronik_core::tier::backup::Schedule {
            every_ms: config.backup.every.map(|every| every.as_millis() as u64),
            keep: config.backup.keep as usize,
        },
        backup_selection: backup_selection(&config),
    });
    let restores = admin.clone().run_restores(stopping.clone());
    let watch = admin.clone().monitor_cluster(stopping.clone());
    let consumer_lag = admin.clone().monitor_consumer_lag(stopping.clone());
    let backups = admin.clone().manage_backups(stopping.clone());
    let rebalancer = Rebalancer::new(
        config.rebalance.clone(),
        admin.clone(),
        broker.clone(),
        metrics.clone(),
    );

    let receiver = TransactionReceiver::new(broker.clone(), groups.clone(), transactions.clone());
    background.spawn(coordinator::transport::run(
        (broker.clone(), transaction_queue),
        (shard.clone(), started.questions),
        receiver.clone(),
        peer_context.peers.clone(),
    ));
    let handlers = (
        admin_handler(admin, admin_executor.clone()),
        transaction_handler(receiver),
    );
    let witness = Arc::new(SharedWitness::new(
        started.start_lsn,
        started.durable_lsn,
        broker.clone(),
        shard.clone(),
        peer_context.peers.clone(),
        started.health.clone(),
    ));
    if identity.incarnation > 0 && identity.cluster().is_some() {
        let wait = checks_directory.then(|| peer_wait(&config, &addresses, &broker.view()));
        witness.begin(identity.incarnation, data_dir.read_peer_positions(), wait);
    }
    peer_context
        .request_handler
        .open(shard.clone(), broker.clone(), witness.clone(), handlers);

    let threads = peer_context.threads.clone();
    let frozen = threads.subscribe();
    let bootstrap = kafka_address(&config, &addresses);
    let kafka_listeners = kafka_listeners(&config, &addresses, &tls);
    let (waiting_for, waits_for) = watch::channel(None);
    let (stop_clients, clients_stopping) = watch::channel(false);
    let (exit, exit_requested) = oneshot::channel();
    let lifecycle = NodeLifecycle {
        config: config.clone(),
        identity,
        founding,
        data_dir: data_dir.clone(),
        witness: witness.clone(),
        addresses,
        peer_context,
        broker: broker.clone(),
        shard: shard.clone(),
        updates: started.updates,
        health: started.health.clone(),
        waiting_for,
        stop_clients: stop_clients.clone(),
    };
    let kafka_context = KafkaContext::new(
        auth.clone(),
        broker.clone(),
        (groups, transactions),
        node_settings,
        resources::kafka_limits(&config, caps),
        traffic,
        metrics,
    );
    let kafka_context = Arc::new(kafka_context.map_err(ServerError::System)?);

    let mut tasks = JoinSet::new();
    tasks.spawn(named(
        "lifecycle",
        lifecycle.run(discovery, exit, stopping.clone()),
    ));
    let coordinator_threads = process.coordinator_runtime.handle();
    tasks.spawn_on(
        named("coordinator", coordinators.run(stopping.clone())),
        &coordinator_threads,
    );
    tasks.spawn_on(
        named(
            "transaction-coordinator",
            transaction_coordinators.run(stopping.clone()),
        ),
        &coordinator_threads,
    );
    tasks.spawn(named("backups", admin_executor.clone().run(backups)));
    tasks.spawn(named("events", admin_executor.clone().run(watch)));
    tasks.spawn(named("restores", admin_executor.clone().run(restores)));
    tasks.spawn(named(
        "consumer-lag",
        admin_executor.clone().run(consumer_lag),
    ));
    tasks.spawn(named(
        "rebalancer",
        admin_executor.run(rebalancer.run(stopping.clone())),
    ));
    tasks.spawn(named("snapshots", snapshot_task.run(stopping.clone())));
    tasks.spawn(named("tier", tier));

    let ready = process.readiness.subscribe();
    tasks.spawn(named("kafka-listener", async move {
        let mut stopping = stopping;
        let mut sockets = kafka_sockets;
        let first = sockets.remove(0);
        let serve = |first| {
            sockets.insert(0, first);
            kafka::listener::serve(
                sockets,
                kafka_listeners,
                kafka_context,
                watchdog,
                threads,
                clients_stopping,
            )
        };
        serve_on(first, injected!(ListenAfterElection), ready, serve).await;

        // A decommissioned node keeps running without its Kafka listener.
        _ = stopping.wait_for(|stopping| *stopping).await;
    }));
    background.spawn(publish_readiness(
        started.health,
        waits_for,
        frozen,
        process.readiness.clone(),
        bootstrap,
    ));

    Ok(Services {
        tasks,
        stop_tasks,
        stop_clients,
        exit_requested,
        broker,
        shard,
        shard_thread: started.thread,
        scrubber: started.scrubber,
        witness,
        data_dir,
    })
}

/// Returns how long the only voter of a Raft group waits after a start for peers that may know better.
fn peer_wait(config: &Config, listening: &Addresses, stored: &View) -> Duration {
    let is_alone = config.cluster.is_single_node() && stored.catalog.nodes.len() <= 1;
    if is_alone && listening.peer.ip().is_loopback() {
        LOCAL_PEER_WAIT
    } else {
        peer::redial_time(config.peer.connect_timeout)
    }
}

/// Waits until the node has to stop, and returns what the process does afterwards.
async fn await_exit_reason(
    services: &mut Services,
    signals: &mut Signals,
) -> Result<Exit, ServerError> {
    tokio::select! {
        biased;
        Ok(exit) = &mut services.exit_requested => exit,
        () = signals.next() => {
            info!("shutting down: transferring leadership, then draining client requests; a second signal stops immediately");
            Ok(Exit::Stop)
        }
        Some(ended) = services.tasks.join_next() => {
            match ended {
                Ok(name) => error!("task `{name}` exited unexpectedly; shutting down"),
                Err(error) => error!(%error, "a task panicked; shutting down"),
            }
            Err(ServerError::TaskExited)
        }
    }
}

/// Stops the node from the top down: leadership first, then clients and services, then the shards and the WAL.
async fn shut_down(
    mut services: Services,
    close_peers: &watch::Sender<bool>,
    traces: Option<Exporter>,
) {
    hand_off_leadership(&services.shard, &services.broker).await;
    if has_clients_to_redirect(&services.broker) {
        tokio::time::sleep(CLIENT_REDIRECT_GRACE).await;
    }

    services.stop_clients.send_replace(true);
    services.stop_tasks.send_replace(true);
    let all_ended = async { while services.tasks.join_next().await.is_some() {} };
    _ = tokio::time::timeout(DRAIN_TIMEOUT, all_ended).await;

    services.scrubber.stop().await;
    services.shard.stop().await;
    let shard_thread = services.shard_thread;
    _ = tokio::task::spawn_blocking(move || shard_thread.join()).await;

    close_peers.send_replace(true);
    if let Some(memory) = services.witness.final_memory()
        && memory != Default::default()
    {
        witness::store_memory(services.data_dir, memory).await;
    }
    if let Some(traces) = traces {
        traces.stop().await;
    }
}

/// Whether clients are connected that could continue on another node.
fn has_clients_to_redirect(broker: &Broker) -> bool {
    let view = broker.view();
    let has_other_nodes = view.catalog.nodes.len() > 1 && !view.is_isolated();
    has_other_nodes && broker.metrics().kafka.connections.get() > 0
}

/// Transfers this node's leadership to other nodes, for a bounded time.
async fn hand_off_leadership(shard: &shard::ShardRouter, broker: &Broker) {
    let partitions = u32::try_from(broker.view().catalog.partition_count()).unwrap_or(u32::MAX);
    let timeout = LEADERSHIP_TRANSFER_TIMEOUT + TRANSFER_TIMEOUT_PER_PARTITION * partitions;
    let timeout = timeout.min(MAX_LEADERSHIP_TRANSFER_TIMEOUT);
    let visits = || -> u64 {
        let causes = [Visit::Event, Visit::Tick, Visit::Maintenance, Visit::Scan];
        causes
            .map(|cause| broker.metrics().shard.visits.at(cause).get())
            .iter()
            .sum()
    };
    let before = visits();
    let is_complete = tokio::time::timeout(timeout, shard.hand_off_leadership())
        .await
        .is_ok();

    info!(
        is_complete,
        groups_visited = visits() - before,
        "leadership transfers have ended"
    );
}

/// Reads the files of the security settings, so that a bad one refuses the start before a port is bound.
fn start_security(config: &Config, metrics: &Arc<Metrics>) -> Result<(Auth, Tls), ServerError> {
    auth::check(config)?;
    let audit = Audit::start(&config.audit, metrics.clone()).map_err(|source| {
        match config.audit.file.clone() {
            Some(path) => ServerError::AuditFile { path, source },
            None => ServerError::System(source),
        }
    })?;
    let tls = Tls::load(config, audit.clone(), metrics.clone())?;
    for port in config.exposed_ports() {
        // Not a warning: the operator chose it, and `chronikctl doctor` has a finding of its own for it.
        info!("running with `security.insecure`; other hosts can reach {port}");
    }

    Ok((Auth::new(config, audit, metrics.clone())?, tls))
}

/// Makes a task return its name, for the log line in case it exits early.
async fn named(name: &'static str, task: impl Future<Output = ()>) -> &'static str {
    task.await;
    name
}

fn admin_handler(admin: Arc<AdminServices>, executor: Executor) -> AdminHandler {
    Arc::new(move |request| {
        let admin = admin.clone();
        let response = async move { admin.handle_peer_request(&request).await.into() };
        Box::pin(executor.clone().run(response))
    })
}

fn transaction_handler(receiver: TransactionReceiver) -> TransactionHandler {
    Arc::new(move |requests| {
        let receiver = receiver.clone();
        Box::pin(async move { receiver.serve(requests).await })
    })
}

/// Starts the watchdog, except in a single-node cluster: no other node could take over, so its clients may as well
/// wait.
fn start_watchdog(config: &Config, caps: ConnectionCaps, runtime: &PeerRuntime) -> WatchdogLink {
    if !config.node.watchdog || config.cluster.is_single_node() {
        return WatchdogLink::default();
    }

    // As many again may be closed, but not yet reported to the watchdog.
    let capacity = 2 * caps.kafka + config.kafka_listeners().len();
    match Watchdog::start(capacity, config.peer.failure_timeout) {
        Ok((watchdog, link)) => {
            runtime.spawn(watchdog.send_heartbeats());
            link
        }
        Err(error) => {
            warn!(%error, "cannot start the watchdog; if this process freezes, clients will wait for their own timeouts");
            WatchdogLink::default()
        }
    }
}

async fn report_hangups(mut hangup: tokio::signal::unix::Signal) {
    while hangup.recv().await.is_some() {
        info!("SIGHUP reloads TLS files, and this node has none; changed settings need a restart");
    }
}

fn peer_security(port: Port, bulk_runtime: &PeerRuntime, auth: Auth) -> peer::Security {
    let track = move |address: IpAddr| -> Box<dyn Send> {
        let identity = auth::Identity::anonymous(PEER_PORT.into(), address.to_canonical());
        Box::new(auth.track_connection(&identity, false))
    };
    peer::Security {
        port,
        bulk_runtime: Some(bulk_runtime.handle()),
        track_plaintext: Some(Arc::new(track)),
    }
}

/// This node's handles for communicating with the other nodes.
struct PeerContext {
    boot: u64,
    peers: Peers,
    request_handler: Arc<PeerRequestHandler>,
    cluster_identity: watch::Sender<ClusterIdentity>,
    bootstrap_state: watch::Sender<BootstrapState>,
    description: watch::Sender<NodeDescription>,
    sync_watch: Arc<SyncWatch>,
    threads: ProgressMonitor,
}

impl PeerContext {
    fn new(
        config: &Config,
        identity: &DirectoryIdentity,
        listening: &Addresses,
        caps: ConnectionCaps,
        security: peer::Security,
        threads: ProgressMonitor,
        metrics: &Arc<Metrics>,
    ) -> (Self, Transport) {
        // Unique for every start of the process.
        let boot = uuid::Uuid::new_v4().as_u64_pair().0;
        let bootstrap_state = watch::Sender::new(bootstrap_state_of(identity));
        let cluster_identity = watch::Sender::new(ClusterIdentity {
            cluster: identity.cluster(),
            incarnation: identity.incarnation,
            bootstrap_directories: identity.bootstrap_directories(),
        });
        let sync_watch = Arc::new(SyncWatch::new(config.peer.failure_timeout));
        let options = peer::Options {
            node: NodeId(config.node.id.into()),
            boot,
            peer_address: peer_address(config, listening),
            cluster_identity: cluster_identity.subscribe(),
            condition: {
                let sync_watch = sync_watch.clone();
                let threads = threads.clone();
                Arc::new(move || current_condition(&sync_watch, &threads))
            },
            heartbeat_interval: config.peer.heartbeat_interval,
            failure_timeout: config.peer.failure_timeout,
            limits: peer::Limits {
                connections: caps.peer,
                bulk_lanes: ThreadCounts::of(config).bulk_lanes,
                connect_timeout: config.peer.connect_timeout,
                call_timeout: config.peer.rpc_timeout,
                remote_failure_timeout: config.peer.remote_failure_timeout,
                ..peer::Limits::default()
            },
            security,
            metrics: metrics.clone(),
        };
        let (peers, transport) = peer::new(options);
        let description = watch::Sender::new(describe_node(config, identity, listening, boot));
        let hash = if config.cluster.uses_seeds() {
            None
        } else {
            Some(bootstrap::peers_hash(config))
        };
        let request_handler = PeerRequestHandler::new(
            bootstrap_state.subscribe(),
            description.subscribe(),
            hash,
            sync_watch.clone(),
            metrics.clone(),
        );

        let peer_context = PeerContext {
            boot,
            peers,
            request_handler: Arc::new(request_handler),
            cluster_identity,
            bootstrap_state,
            description,
            sync_watch,
            threads,
        };
        (peer_context, transport)
    }
}

/// Returns what the node's heartbeats report. A frozen shard comes first, because it soon stalls the WAL too.
fn current_condition(sync_watch: &SyncWatch, threads: &ProgressMonitor) -> Condition {
    if threads.frozen_thread().is_some() {
        Condition::ThreadFrozen
    } else if sync_watch.is_ok() {
        Condition::Healthy
    } else {
        Condition::WalStalled
    }
}

/// The node's lifecycle: bootstrapping or joining its cluster, then running as a member.
struct NodeLifecycle {
    config: Config,
    identity: DirectoryIdentity,
    founding: Founding,
    data_dir: Arc<DataDir>,
    witness: Arc<SharedWitness>,
    addresses: Addresses,
    peer_context: PeerContext,
    broker: Broker,
    shard: shard::ShardRouter,
    updates: mpsc::Receiver<NodeUpdate>,
    health: watch::Receiver<Health>,
    waiting_for: watch::Sender<Option<String>>,
    /// Closes the Kafka listener and its connections.
    stop_clients: watch::Sender<bool>,
}

impl NodeLifecycle {
    /// Runs until the node stops. Requests shutdown through `exit` if this process may not act as its node.
    async fn run(
        self,
        mut discovery: Discovery,
        exit: oneshot::Sender<Result<Exit, ServerError>>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let identity = tokio::select! {
            identity = self.ensure_member(&mut discovery) => identity,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };
        let identity = match identity {
            Ok(identity) => identity,
            Err(error) => {
                _ = exit.send(Err(error));
                return;
            }
        };

        let initial_level = version::choose_initial_level(&identity, &discovery).await;
        let is_relocated = discovery.is_moving();
        let discovery = discovery.run(self.broker.view_changes(), self.health.clone());
        let monitor = FenceMonitor::new(
            self.peer_context.cluster_identity.subscribe(),
            self.broker.clone(),
            self.peer_context.peers.clone(),
            self.health,
            self.waiting_for.clone(),
        );

        let id = self.config.node.id;
        let data_dir = self.data_dir.clone();
        let older_copy = await_older_copy(
            self.witness,
            self.data_dir.clone(),
            identity.feature_level,
            self.peer_context.cluster_identity.subscribe(),
        );
        let fence = async {
            let fenced = tokio::select! {
                fenced = Box::pin(monitor.run()) => fenced,
                fenced = Box::pin(older_copy) => fenced,
            };
            match fenced {
                Fenced::Outdated => {
                    self.stop_clients.send_replace(true);
                    _ = exit.send(prepare_waiting(data_dir).await);
                }
                Fenced::IdInUse => _ = exit.send(Err(ServerError::IdInUse(id))),
                Fenced::RolledBack => _ = exit.send(prepare_rejoin(data_dir).await),
                Fenced::Barred => {
                    self.stop_clients.send_replace(true);
                    let marked = tokio::task::spawn_blocking(move || data_dir.mark_barred()).await;
                    _ = exit.send(Err(marked.expect("writing does not panic").into()));
                }
                // The metadata group may still need this node's vote to commit its removal.
                Fenced::Removed => {
                    warn!("{REMOVED}");
                    self.waiting_for.send_replace(Some(REMOVED.to_owned()));
                    self.stop_clients.send_replace(true);
                }
            }
            std::future::pending().await
        };

        let node = this_node(&self.config, &identity, &self.addresses);
        self.shard.set_membership(membership(
            &self.config,
            &identity,
            &node,
            initial_level,
            self.founding,
        ));
        let version = version::keep_registered(self.broker.clone(), identity.incarnation);
        let registration = Registration::new(
            node,
            identity,
            self.data_dir,
            self.broker,
            self.peer_context.peers,
            self.peer_context.cluster_identity,
            self.peer_context.bootstrap_state,
        );

        tokio::select! {
            () = registration.relocated(is_relocated).run(self.updates, stopping) => {}
            () = fence => {}
            () = version => {}
            Err(error) = discovery => error!(%error, "cannot record that the cluster was moved"),
        }
    }

    /// Returns once this node is a member of a cluster and has persisted its identity.
    async fn ensure_member(
        &self,
        discovery: &mut Discovery,
    ) -> Result<DirectoryIdentity, ServerError> {
        if self.identity.incarnation > 0 {
            return Ok(self.identity.clone());
        }

        let bootstrapper = Bootstrapper::new(
            &self.config,
            &self.peer_context.peers,
            self.peer_context.boot,
            &self.peer_context.bootstrap_state,
            &self.waiting_for,
        );

        let identity = bootstrapper
            .bootstrap_or_join(self.identity.clone(), discovery)
            .await;
        let identity = identity.map_err(|error| match error {
            JoinError::IdInUse => ServerError::IdInUse(self.config.node.id),
            JoinError::UnsupportedLevel(level) => ServerError::UnsupportedLevel(level),
        })?;
        let data_dir = self.data_dir.clone();
        let written = identity.clone();
        let write = move || data_dir.write_identity(&written);
        let wrote = tokio::task::spawn_blocking(write).await;
        wrote.expect("writing does not panic")?;
        self.peer_context
            .cluster_identity
            .send_replace(ClusterIdentity {
                cluster: identity.cluster(),
                incarnation: identity.incarnation,
                bootstrap_directories: identity.bootstrap_directories(),
            });
        if !identity.cluster_id.is_empty() {
            self.peer_context
                .bootstrap_state
                .send_replace(bootstrap_state_of(&identity));
        }

        self.waiting_for.send_replace(None);
        Ok(identity)
    }
}

const REMOVED: &str = "this node was decommissioned and serves no clients; stop it, and empty its data directory before it joins a cluster again";

/// Keeps the peers informed of this node's log, and returns if they show that the data directory is an older copy.
async fn await_older_copy(
    witness: Arc<SharedWitness>,
    data_dir: Arc<DataDir>,
    level: FeatureLevel,
    mut identity: watch::Receiver<ClusterIdentity>,
) -> Fenced {
    let member = identity.wait_for(|identity| identity.cluster.is_some());
    let Ok(incarnation) = member.await.map(|identity| identity.incarnation) else {
        // The node is stopping.
        return std::future::pending().await;
    };

    witness.begin(incarnation, Default::default(), None);
    let is_enabled = level.require(Feature::DirectoryChecks).is_ok();
    let evidence = witness.run(&data_dir, is_enabled).await;
    warn!("the data directory is an older copy: {evidence}");
    Fenced::Outdated
}

/// The next process finds the mark, and waits without running a replica.
async fn prepare_waiting(data_dir: Arc<DataDir>) -> Result<Exit, ServerError> {
    warn!(
        "restarting, so that the node neither votes nor leads with an older copy of its data directory"
    );
    let marked = tokio::task::spawn_blocking(move || data_dir.mark_outdated()).await;
    marked.expect("writing does not panic")?;
    Ok(Exit::Restart)
}

async fn prepare_rejoin(data_dir: Arc<DataDir>) -> Result<Exit, ServerError> {
    let marked = tokio::task::spawn_blocking(move || data_dir.mark_rolled_back()).await;
    marked.expect("writing does not panic")?;
    Ok(Exit::Restart)
}

/// Returns this node's identity in the Raft groups of its cluster.
fn membership(
    config: &Config,
    identity: &DirectoryIdentity,
    node: &Node,
    feature_level: FeatureLevel,
    founding: Founding,
) -> Membership {
    let voters = identity
        .bootstrap_voters
        .iter()
        .map(|id| NodeId((*id).into()));
    let known = [Some(&identity.cluster_id), config.cluster.id.as_ref()];
    let cluster_id = known.into_iter().flatten().find(|id| !id.is_empty());

    Membership {
        replica: ReplicaId::new(NodeId(config.node.id.into()), identity.incarnation),
        meta: if identity.bootstrap_voters.is_empty() {
            MetaBootstrap::Joined
        } else {
            MetaBootstrap::Founded {
                founders: voters.collect(),
                seen: seen(identity),
            }
        },
        cluster_id: cluster_id
            .cloned()
            .unwrap_or_else(|| uuid::Uuid::new_v4().to_string()),
        history_id: match identity.cluster() {
            Some(cluster) => cluster.history_id,
            None => new_history_id(),
        },
        feature_level,
        founding,
        listeners: node.listeners.clone(),
    }
}

/// Whether this node may still propose the bootstrap command. A single node has its cluster id before it does.
fn may_found(identity: &DirectoryIdentity, stored: &View, config: &Config) -> bool {
    let is_founder = identity.cluster_id.is_empty() || !identity.bootstrap_voters.is_empty();
    let is_restored = Restored::of(&config.node.data_dir, identity).is_some();
    is_founder && !is_restored && stored.catalog.cluster_id.is_empty()
}

fn bootstrap_state_of(identity: &DirectoryIdentity) -> BootstrapState {
    match identity.cluster() {
        Some(cluster) => BootstrapState::Member { cluster },
        None if identity.incarnation > 0 => BootstrapState::Bootstrapping {
            seen: seen(identity),
        },
        None => BootstrapState::Empty {
            directory: identity.node_uuid,
        },
    }
}

fn seen(identity: &DirectoryIdentity) -> Vec<(NodeId, DirectoryId)> {
    let seen = identity.seen.iter();
    seen.map(|(node, directory)| (NodeId((*node).into()), *directory))
        .collect()
}

/// This node's response to probes until its catalog is read.
fn describe_node(
    config: &Config,
    identity: &DirectoryIdentity,
    listening: &Addresses,
    boot: u64,
) -> NodeDescription {
    let node = NodeId(config.node.id.into());
    let mut voters = seen(identity);
    if !identity.bootstrap_voters.is_empty() {
        voters.push((node, identity.node_uuid));
        voters.sort_unstable();
    }

    NodeDescription {
        node,
        boot,
        directory: identity.node_uuid,
        peer_address: peer_address(config, listening),
        state: bootstrap_state_of(identity),
        voters,
        catalog_version: 0,
        members: Default::default(),
        max_level: FeatureLevel::newest(),
    }
}

/// The bound listeners.
struct Listeners {
    /// At least one, in the order of [`Config::kafka_listeners`].
    kafka: Vec<TcpListener>,
    peer: TcpListener,
    admin: TcpListener,
    addresses: Addresses,
}

/// The addresses of the listeners, as reported to other nodes and clients.
struct Addresses {
    kafka: Vec<SocketAddr>,
    peer: SocketAddr,
    admin: SocketAddr,
}

impl Listeners {
    async fn bind(config: &Config) -> Result<Listeners, ServerError> {
        let mut kafka = Vec::new();
        for listener in config.kafka_listeners() {
            let socket = bind(&listener.path("listen"), &listener.listen).await?;
            bound_send_buffers(&socket, config.kafka.send_buffer_bytes.in_memory());
            kafka.push(socket);
        }

        let peer = bind("peer.listen", &config.peer.listen).await?;
        let admin = bind("admin.listen", &config.admin.listen).await?;
        let address = |listener: &TcpListener| listener.local_addr().map_err(ServerError::System);
        let addresses = Addresses {
            kafka: kafka.iter().map(address).collect::<Result<_, _>>()?,
            peer: address(&peer)?,
            admin: address(&admin)?,
        };
        info!(kafka = %addresses.kafka[0], peer = %addresses.peer, admin = %addresses.admin, "listening");
        for (listener, address) in config.kafka_listeners().iter().zip(&addresses.kafka) {
            let advertised = listener.advertised_address(address.port());
            info!(listener = &*listener.name, protocol = %listener.protocol, %address, %advertised, "Kafka listener");
        }

        Ok(Listeners {
            kafka,
            peer,
            admin,
            addresses,
        })
    }
}

async fn bind(key: &str, endpoint: &Endpoint) -> Result<TcpListener, ServerError> {
    let address = endpoint.to_string();
    let deadline = Instant::now() + limits::BIND_TIMEOUT;
    let bound = loop {
        match TcpListener::bind(&address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                tokio::time::sleep(limits::BIND_TIMEOUT / 100).await;
            }
            bound => break bound,
        }
    };

    let listener = bound.and_then(|listener| {
        rustix::net::listen(&listener, limits::LISTEN_BACKLOG)?;
        Ok(listener)
    });
    listener.map_err(|source| ServerError::Listen {
        key: key.to_owned(),
        address,
        source,
    })
}

/// Serves on a listener at once. `listens_late` is an injected bug: the listener is closed until the node is ready, which
/// takes an election.
async fn serve_on<F: Future<Output = ()>>(
    mut listener: TcpListener,
    listens_late: bool,
    mut readiness: watch::Receiver<Readiness>,
    serve: impl FnOnce(TcpListener) -> F,
) {
    if listens_late {
        let address = listener.local_addr().expect("the listener is bound");
        drop(listener);
        let has_started = |now: &Readiness| now.ready || *now == Readiness::stopping();
        _ = readiness.wait_for(has_started).await;
        listener = TcpListener::bind(address)
            .await
            .expect("the port is still free");
    }
    serve(listener).await;
}

/// Accepted connections inherit the listener's send buffer size. A failure only costs speed and kernel memory.
fn bound_send_buffers(listener: &TcpListener, bytes: usize) {
    if bytes == 0 {
        return;
    }
    if let Err(error) = rustix::net::sockopt::set_socket_send_buffer_size(listener, bytes) {
        warn!(%error, "cannot set the socket send buffer size; using the kernel's default");
    }
}

/// Treats SIGTERM and SIGINT alike. Catches SIGXFSZ, so that reaching the file size limit fails the write instead of
/// silently killing the process.
pub(super) struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    _file_size: tokio::signal::unix::Signal,
}

impl Signals {
    pub(super) fn new() -> io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            _file_size: signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?,
        })
    }

    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

async fn recover(
    node: &BoundNode,
    holds_sole_voters: bool,
) -> Result<shard::Started, shard::StartError> {
    let BoundNode {
        config,
        identity,
        peer_context,
        metrics,
        ..
    } = node;
    let start = shard::Start {
        shards: ThreadCounts::of(config).shards,
        log: log_options(config, identity),
        node: NodeId(config.node.id.into()),
        boot: peer_context.boot,
        peers: peer_context.peers.clone(),
        sync_watch: peer_context.sync_watch.clone(),
        threads: peer_context.threads.clone(),
        lag_max: config.replica.lag_max_time,
        tick: config.raft.tick,
        election_ticks: config.raft.election_ticks as usize,
        heartbeat_ticks: config.raft.heartbeat_ticks as usize,
        failure_timeout: config.peer.failure_timeout,
        catch_up: shard::CatchUpOptions::new(
            ThreadCounts::of(config).catch_up,
            config.replica.catch_up_throttle.map(|rate| rate.bytes()),
            metrics.clone(),
        ),
        cache_bytes: config.cache.tail_bytes.bytes() as usize,
        retention_interval: config.retention.check_interval,
        producer_id_expiration: config.retention.producer_id_expiration,
        erases_expired: config.wal.erase_expired,
        max_listed_aborts: config.transaction.max_listed_aborts as usize,
        max_producers: config.limits.producers as usize,
        max_partitions: config.cluster.max_partitions,
        compaction: shard::CompactorOptions {
            check_interval: config.compaction.check_interval,
            threads: config.compaction.threads as usize,
            dedupe_buffer_bytes: config.compaction.dedupe_buffer_bytes.in_memory(),
        },
        tier: tier_options(config),
        scrub: shard::scrubber::Settings {
            data_dir: config.node.data_dir.clone(),
            interval: config.scrub.interval,
            bytes_per_second: config.scrub.throttle.bytes(),
        },
        snapshot_log_entries: config.raft.snapshot_log_entries,
        restored: Restored::of(&config.node.data_dir, identity),
        holds_sole_voters,
        metrics: metrics.clone(),
    };
    let started = tokio::task::spawn_blocking(move || shard::start(start)).await;
    started.expect("recovery does not panic")
}

fn tier_options(config: &Config) -> shard::TierOptions {
    let tier = &config.tier;
    let in_ms = |time: Duration| time.as_millis() as i64;
    shard::TierOptions {
        settings: chronik_core::tier::Settings {
            object_bytes: tier.object_size.bytes(),
            upload_after_ms: in_ms(tier.upload_after),
            delete_after_ms: in_ms(tier.delete_after),
            sweep_every_ms: in_ms(tier.sweep_interval),
            merge_below_bytes: tier.object_size.bytes() / 8,
        },
        check_interval: tier.check_interval,
        threads: tier.threads as usize,
        is_private: config.object_store.url.is_none(),
    }
}

fn backup_selection(config: &Config) -> TopicSelection {
    let topics = config.backup.topics.iter();
    let exclude = config.backup.exclude.iter();
    TopicSelection {
        topics: topics.map(|pattern| pattern.0.clone()).collect(),
        exclude: exclude.map(|pattern| pattern.0.clone()).collect(),
    }
}

/// Waits until the cluster can do without a directory that has lost what its node promised, and marks it to be set aside
/// by the next start. Meanwhile operators see why the node waits.
async fn give_up_forgetful(
    node: &mut BoundNode,
    amnesia: Amnesia,
    readiness: &watch::Sender<Readiness>,
) -> Result<(), ServerError> {
    // Clients would wait for their own timeouts at a listener that accepts no connection.
    node.kafka_sockets.clear();

    let admin = node.admin.clone();
    let context = &node.peer_context;
    context
        .request_handler
        .open_without_log(Arc::new(move |request| {
            let admin = admin.clone();
            Box::pin(async move { admin.handle_peer_request_without_log(&request).await.into() })
        }));

    let problem = format!("{amnesia}, so the node neither votes nor leads with this directory");
    warn!("{problem}; asking the other nodes whether they can do without it");
    readiness.send_replace(Readiness::waiting_for(&problem));
    let report = |refusal: NoRejoin| {
        let reason = format!(
            "{problem}, and it cannot rejoin with an empty one: {refusal}. Put back the latest directory if it still exists. {} (docs/older-directory.md)",
            refusal.remedy()
        );
        let waiting = Readiness::waiting_for(&reason);
        if readiness.send_replace(waiting.clone()) != waiting {
            warn!("{reason}");
        }
    };

    let fenced = rejoin::wait_until_dispensable(
        &node.identity,
        context.boot,
        &mut node.discovery,
        &context.peers,
        report,
    );
    match fenced.await {
        Fenced::IdInUse => Err(ServerError::IdInUse(node.config.node.id)),
        Fenced::Removed => Err(ServerError::Removed),
        Fenced::Barred => Err(node.data_dir.mark_barred().into()),
        Fenced::RolledBack | Fenced::Outdated => {
            warn!("{amnesia}, and the cluster can do without it; setting it aside and rejoining");
            prepare_rejoin(node.data_dir.clone()).await.map(drop)
        }
    }
}

/// Marks a log that cannot be replayed to be set aside by the next start, if the cluster can do without it.
async fn give_up_damaged(
    node: &mut BoundNode,
    error: &shard::StartError,
) -> Result<(), ServerError> {
    let data_dir = &node.data_dir;
    let damage = logging::chain(error);
    let consent = if node.config.cluster.is_single_node() {
        Err(NoRejoin::Alone)
    } else if data_dir.has_damaged_data() {
        Err(NoRejoin::Repeated)
    } else {
        warn!(
            damage,
            "the log is damaged; asking the other nodes whether they can do without it"
        );
        rejoin::await_consent(
            &node.identity,
            &mut node.discovery,
            &node.peer_context.peers,
        )
        .await
    };

    if let Err(refusal) = consent {
        let path = data_dir.path().to_owned();
        return Err(ServerError::Damaged {
            damage,
            refusal,
            path,
        });
    }

    error!(
        damage,
        "the log is damaged; setting the data aside and rejoining the cluster"
    );

    let data_dir = data_dir.clone();
    let marked = tokio::task::spawn_blocking(move || data_dir.mark_damaged()).await;
    Ok(marked.expect("writing does not panic")?)
}

pub(super) fn log_options(config: &Config, identity: &DirectoryIdentity) -> chronik_wal::Options {
    let mut options = identity.log_options(config);
    options.open_files = resources::open_log_files();
    options.on_stage = crate::chaos::stage_hook();
    options
}

fn this_node(config: &Config, identity: &DirectoryIdentity, listening: &Addresses) -> Node {
    let (kafka_host, kafka_port) = kafka_address(config, listening);
    Node {
        id: NodeId(config.node.id.into()),
        incarnation: identity.incarnation,
        peer_address: peer_address(config, listening),
        kafka_host,
        kafka_port,
        listeners: advertised_listeners(config, listening),
        rack: config.node.rack.clone(),
    }
}

fn advertised_listeners(config: &Config, listening: &Addresses) -> catalog::Listeners {
    let mut named = Vec::new();
    for (listener, bound) in config.kafka_listeners().iter().zip(&listening.kafka) {
        let address = listener.advertised_address(bound.port());
        if &*listener.name != DEFAULT_LISTENER {
            named.push(catalog::Listener {
                name: listener.name.to_string(),
                host: address.host().to_owned(),
                port: address.port(),
                protocol: listener.protocol,
            });
        }
    }

    catalog::Listeners {
        default_protocol: config.kafka.enabled.then_some(config.kafka.protocol),
        named,
    }
}

/// Returns the node information that is available to operators in any state.
fn node_info(
    config: &Config,
    settings: Vec<Setting>,
    memory_limit: Option<u64>,
    listening: &Addresses,
) -> NodeInfo {
    let (kafka_host, kafka_port) = kafka_address(config, listening);
    let admin_address = config.advertised_admin_address(listening.admin.port());
    NodeInfo {
        node: NodeId(config.node.id.into()),
        kafka_address: format!("{kafka_host}:{kafka_port}"),
        kafka_bound: listening.kafka.clone(),
        peer_address: peer_address(config, listening),
        admin_address: admin_address.to_string(),
        rack: config.node.rack.clone(),
        data_dir: config.node.data_dir.clone(),
        memory_limit,
        settings,
    }
}

/// Returns the address advertised to other nodes.
fn peer_address(config: &Config, listening: &Addresses) -> String {
    config
        .advertised_peer_address(listening.peer.port())
        .to_string()
}

fn kafka_listeners(
    config: &Config,
    listening: &Addresses,
    tls: &Tls,
) -> Vec<Arc<kafka::listener::Listener>> {
    let bound = config.kafka_listeners().into_iter().zip(&listening.kafka);
    let listeners = bound.map(|(settings, address)| {
        let port = tls.port(&settings.name);
        Arc::new(kafka::listener::Listener::new(
            settings,
            address.port(),
            port,
        ))
    });
    listeners.collect()
}

/// Returns the address advertised to the clients of the first Kafka listener.
fn kafka_address(config: &Config, listening: &Addresses) -> (String, u16) {
    let address = config.kafka_listeners()[0].advertised_address(listening.kafka[0].port());
    (address.host().to_owned(), address.port())
}

fn broker_settings(config: &Config, listening: &Addresses, boot: u64) -> broker::Settings {
    broker::Settings {
        node: NodeId(config.node.id.into()),
        boot,
        auto_create_topics: config.topic.auto_create,
        default_partitions: config.topic.default_partitions,
        default_replication_factor: config.cluster.default_replication_factor.map(u32::from),
        metadata_replicas: config.cluster.metadata_replicas.into(),
        raise_replication_factor: config.topic.raise_replication_factor,
        min_insync_replicas: config.cluster.min_insync_replicas.map(u32::from),
        offsets_partitions: config.group.offsets_partitions,
        consumer_session_timeout: config.group.consumer_session_timeout,
        consumer_heartbeat_interval: config.group.consumer_heartbeat_interval,
        max_partitions: config.cluster.max_partitions,
        has_private_bucket: config.object_store.url.is_none(),
        uses_seeds: config.cluster.uses_seeds(),
        admin_address: config
            .advertised_admin_address(listening.admin.port())
            .to_string(),
    }
}

fn coordinator_options(config: &Config) -> coordinator::Options {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let groups = consumer_group::Config {
        initial_rebalance_delay_ms: millis(config.group.initial_rebalance_delay),
        consumer_session_timeout_ms: millis(config.group.consumer_session_timeout),
        consumer_heartbeat_interval_ms: millis(config.group.consumer_heartbeat_interval),
        consumer_assignment_interval_ms: millis(config.group.consumer_assignment_interval),
        group_size_max: config.group.max_size as usize,
        members_bytes_max: usize::try_from(config.group.max_members_bytes.0).unwrap_or(usize::MAX),
        offsets_bytes_max: usize::try_from(config.group.max_offsets_bytes.0).unwrap_or(usize::MAX),
        ..consumer_group::Config::default()
    };

    coordinator::Options {
        groups,
        ..coordinator::Options::default()
    }
}

fn transaction_config(config: &Config) -> transaction_coordinator::Config {
    let settings = &config.transaction;
    transaction_coordinator::Config {
        max_timeout_ms: i32::try_from(settings.max_timeout.as_millis()).unwrap_or(i32::MAX),
        id_expiration_ms: u64::try_from(settings.id_expiration.as_millis()).unwrap_or(u64::MAX),
        last_epoch: settings.last_epoch.cast_signed(),
        state_bytes_max: usize::try_from(settings.max_state_bytes.0).unwrap_or(usize::MAX),
    }
}

/// Publishes to operators whether clients can be served, and if not, what is missing, until the node stops.
async fn publish_readiness(
    mut health: watch::Receiver<Health>,
    mut waits_for: watch::Receiver<Option<String>>,
    mut frozen: watch::Receiver<Option<Arc<str>>>,
    readiness: watch::Sender<Readiness>,
    (host, port): (String, u16),
) {
    loop {
        let Health {
            not_ready,
            backfilling,
            ..
        } = health.borrow_and_update().clone();
        let waiting = waits_for.borrow_and_update().clone();
        let frozen_thread = frozen.borrow_and_update().as_deref().map(describe_frozen);
        let reason = frozen_thread.or(waiting).or(not_ready).or(backfilling);
        let next = reason.map_or_else(Readiness::serving, Readiness::waiting_for);
        let was_ready = readiness.borrow().ready;
        let changed = readiness.send_if_modified(|current| {
            let may_change = *current != Readiness::stopping();
            may_change && std::mem::replace(current, next.clone()) != next
        });
        if changed {
            if next.ready {
                info!(bootstrap = %format!("{host}:{port}"), "serving");
            } else if was_ready {
                warn!(
                    code = LogCode::NotReady.name(),
                    "no longer ready: {}",
                    next.reasons.join("; ")
                );
            } else {
                debug!("{}", next.reasons.join("; "));
            }
        }

        tokio::select! {
            changed = health.changed() => if changed.is_err() {
                return;
            },
            Ok(()) = waits_for.changed() => {}
            Ok(()) = frozen.changed() => {}
        }
    }
}
