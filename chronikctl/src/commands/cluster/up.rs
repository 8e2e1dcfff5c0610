//! `chronikctl cluster up`: starts real nodes on this machine, which outlive the command; nodes that are already
//! running are left alone.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_context::{Context, ContextFile, Login, Port};
use chronik_local::probe::Endpoint;
use chronik_local::{ChronikOptions, Launch, Listeners, LocalError, probe, process_exists};
use chronik_security::credentials::Connector;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::demo;
use super::local::{self, ClusterArgs, LocalCluster, LocalNode};
use super::secure::{self, SecurityFiles};
use crate::args::duration;
use crate::config;
use crate::exit::Failure;
use crate::output::{Report, Tone, note, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of nodes
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Also run sample traffic until the cluster is stopped: four topics named shop.*, and two consumer groups
    #[arg(long)]
    demo: bool,
    /// Secure all ports: TLS, the user admin with a random password, and ACLs that deny by default; later starts keep this
    #[arg(long)]
    secure: bool,
    #[command(flatten)]
    target: ClusterArgs,
    /// Server binary, instead of the one next to this program or on the PATH
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Maximum time to wait for the nodes to become ready
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration)]
    within: Duration,
}

/// The first node's ports, equal to the server's defaults; each further node uses the next ones.
const KAFKA_PORT: u16 = 9092;
const PEER_PORT: u16 = 9192;
const ADMIN_PORT: u16 = 9292;
/// Polling interval while a node starts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    if args.demo {
        demo::check_context(session, &args.target.name)?;
    }
    let directory = args.target.directory(session);
    let known = LocalCluster::read(&directory);
    let nodes = usize::from(args.nodes);
    if let Some(known) = known.as_ref().filter(|known| known.nodes.len() != nodes) {
        let name = &args.target.name;
        let count = known.nodes.len();
        let message =
            format!("cluster {name} has {count} nodes, and cannot be started with {nodes}");
        return Err(Failure::new(Code::AlreadyExists, message).hint(format!(
            "chronikctl cluster up --nodes {nodes} --name OTHER"
        )));
    }

    let is_secure = secure::decide(args.secure, known.as_ref())?;
    fs::create_dir_all(&directory)
        .map_err(|error| failed(format!("cannot create {}: {error}", directory.display())))?;

    // The processes use it as their working directory, where a relative path would resolve differently.
    let directory = fs::canonicalize(&directory)
        .map_err(|error| failed(format!("cannot find {}: {error}", directory.display())))?;
    let listeners = match &known {
        Some(known) => known.nodes.iter().map(LocalNode::listeners).collect(),
        None => free_listeners(args.nodes)?,
    };
    let program = config::server_program(&session.settings.paths, args.program.as_deref())?;
    let mut options = ChronikOptions::with_server_defaults(program, &directory);
    let security = if is_secure {
        Some(secure::open(&directory).map_err(start_failure)?)
    } else {
        None
    };
    if let Some(security) = &security {
        options = options.secured(security);
    }

    let launches = match listeners.as_slice() {
        [one] => vec![options.launch(*one).map_err(start_failure)?],
        several => options.launches(several).map_err(start_failure)?,
    };
    let mut cluster = describe_cluster(
        &args.target.name,
        &directory,
        &launches,
        &listeners,
        known.as_ref(),
    );
    let files = security.map(|security| SecurityFiles::write(&security, &cluster.bootstrap));
    cluster.security = files.transpose()?;

    // From here on SIGINT is handled, so it cannot fall between starting a node and recording its pid.
    let mut interrupts = signal(SignalKind::interrupt())
        .map_err(|error| failed(format!("cannot install the SIGINT handler: {error}")))?;
    let mut started = Vec::new();
    for (node, launch) in launches.iter().enumerate() {
        if cluster.nodes[node].pid.is_none() {
            let pid = launch.spawn_detached().map_err(start_failure)?;
            cluster.nodes[node].pid = Some(pid);
            started.push(pid);
        }
        // Written immediately, so that `down` also finds the nodes left running after another node failed to start.
        cluster.write()?;
    }

    tokio::select! {
        biased;
        _ = interrupts.recv() => {
            return Err(roll_back_start(&mut cluster, &started)?.hint(args.target.command("up")));
        }
        ready = await_all(&cluster, &launches, args) => ready?,
    }
    save_context(session, &cluster)?;

    if args.demo && cluster.demo_pid.is_none() {
        let launch = tokio::select! {
            biased;
            _ = interrupts.recv() => {
                let again = format!("{} --demo", args.target.command("up"));
                return Err(roll_back_start(&mut cluster, &started)?.hint(again));
            }
            launch = demo::prepare(session, &cluster, args.within) => launch?,
        };
        cluster.demo_pid = Some(launch.spawn_detached().map_err(start_failure)?);
        cluster.write()?;
    }

    Ok(render(&cluster, &args.target, started.len()))
}

/// Rolls back an interrupted start: stops the nodes that it started, and leaves those that were already running.
fn roll_back_start(cluster: &mut LocalCluster, started: &[u32]) -> Result<Failure, Failure> {
    note("interrupted: stopping the nodes that this command started");
    local::stop(started)?;
    for node in &mut cluster.nodes {
        node.pid = node.pid.filter(|pid| !started.contains(pid));
    }

    cluster.write()?;
    let message = format!(
        "interrupted: stopped {}; data is kept in {}",
        plural(started.len() as u64, "node"),
        cluster.directory.display()
    );
    Ok(Failure::interrupted(message))
}

async fn await_all(
    cluster: &LocalCluster,
    launches: &[Launch],
    args: &Args,
) -> Result<(), Failure> {
    let deadline = Instant::now() + args.within;
    // The probes need no login.
    let connector = Login::new(cluster.access())
        .connector(Port::Admin)?
        .without_login();
    for (node, launch) in cluster.nodes.iter().zip(launches) {
        let ready = await_ready(node, launch, &connector, deadline).await;
        ready.map_err(|failure| failure.hint(args.target.command("down")))?;
    }
    Ok(())
}

fn describe_cluster(
    name: &str,
    directory: &Path,
    launches: &[Launch],
    listeners: &[Listeners],
    known: Option<&LocalCluster>,
) -> LocalCluster {
    let nodes = launches.iter().zip(listeners).enumerate();
    let nodes = nodes.map(|(place, (launch, listeners))| LocalNode {
        node_id: place + 1,
        pid: known.and_then(|known| known.nodes[place].pid),
        kafka: listeners.kafka,
        peer: listeners.peer,
        admin: listeners.admin,
        log: launch.log.clone(),
    });

    let bootstrap: Vec<String> = listeners
        .iter()
        .map(|listeners| listeners.kafka.to_string())
        .collect();
    LocalCluster {
        name: name.to_owned(),
        directory: directory.to_path_buf(),
        bootstrap: bootstrap.join(","),
        admin: listeners
            .iter()
            .map(|listeners| listeners.admin.to_string())
            .collect(),
        nodes: nodes.collect(),
        demo_pid: known.and_then(|known| known.demo_pid),
        security: None,
    }
}

/// Returns the default ports if all are free, and other ports otherwise.
fn free_listeners(nodes: u16) -> Result<Vec<Listeners>, Failure> {
    let defaults = |position: u16| {
        let address = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port + position));
        Listeners {
            kafka: address(KAFKA_PORT),
            peer: address(PEER_PORT),
            admin: address(ADMIN_PORT),
        }
    };
    let defaults: Vec<Listeners> = (0..nodes).map(defaults).collect();
    let is_free = |address: SocketAddr| TcpListener::bind(address).is_ok();
    let mut taken = defaults.iter().flat_map(Listeners::all);

    match taken.find(|address| !is_free(*address)) {
        None => Ok(defaults),
        Some(address) => {
            note(&format!(
                "{address} is already in use: this cluster will use other ports from now on"
            ));
            (0..nodes)
                .map(|_| Listeners::free().map_err(start_failure))
                .collect()
        }
    }
}

async fn await_ready(
    node: &LocalNode,
    launch: &Launch,
    connector: &Connector,
    until: Instant,
) -> Result<(), Failure> {
    let pid = node.pid.expect("every node was started");
    let name = &launch.name;
    let why = loop {
        if !process_exists(pid) {
            break format!("{name} exited during startup");
        }
        // The probes block, and the blocking HTTP client must not run inside an async task.
        let [kafka, admin] =
            [node.kafka, node.admin].map(|address| Endpoint::new(address, connector));
        let is_ready =
            move || probe::serves_kafka(kafka) && probe::http_ok(admin, "/readyz").is_some();
        if tokio::task::spawn_blocking(is_ready).await.unwrap_or(false) {
            return Ok(());
        }
        if Instant::now() >= until {
            break format!("{name} did not become ready in time");
        }
        sleep(POLL_INTERVAL).await;
    };

    Err(failed(format!(
        "{why}; last log lines:\n{}",
        launch.log_tail()
    )))
}

/// Creates a context for the cluster; one that the user wrote is left alone.
fn save_context(session: &Session, cluster: &LocalCluster) -> Result<(), Failure> {
    let file = &session.settings.paths.contexts;
    let mut known = ContextFile::read(file)?;
    let name = &cluster.name;
    let present = known.contexts.get(name).cloned().unwrap_or_default();

    // The ports of local clusters change occasionally.
    if !present
        .admin
        .iter()
        .all(|address| address.starts_with("127.0.0.1:"))
    {
        let message =
            format!("warning: context {name} points to another cluster and was not changed");
        note(&message);
        return Ok(());
    }

    let access = cluster.access();
    if present.admin != cluster.admin || present.access.tls_ca != access.tls_ca {
        let context = Context {
            access,
            admin: cluster.admin.clone(),
            bootstrap: cluster.bootstrap.split(',').map(str::to_owned).collect(),
            cluster_id: None,
            ..present
        };
        known.contexts.insert(name.clone(), context);
    }

    known.current.get_or_insert_with(|| cluster.name.clone());
    Ok(known.write(file)?)
}

fn render(cluster: &LocalCluster, place: &ClusterArgs, started: usize) -> Report {
    let name = &cluster.name;
    let headline = match started {
        0 => format!("cluster {name} is already up"),
        _ => format!(
            "cluster {name} is up: {started} of {} nodes were started",
            cluster.nodes.len()
        ),
    };

    let mut report = cluster.report();
    report.headlines.push((Tone::Good, headline));
    let examples = match cluster.demo_pid {
        Some(pid) => {
            report
                .headlines
                .push((Tone::Good, demo::describe(cluster, pid)));
            vec![
                format!("chronikctl -c {name} tui"),
                format!("chronikctl -c {name} topic list --sort rate"),
                format!("chronikctl -c {name} group list --sort lag"),
            ]
        }
        None => vec![
            format!("chronikctl -c {name} topic create greetings --yes"),
            format!("echo hello | chronikctl -c {name} produce greetings"),
            format!("chronikctl -c {name} consume greetings"),
        ],
    };

    let first = [
        format!("bootstrap.servers={}", cluster.bootstrap),
        format!("chronikctl -c {name} status"),
    ];
    let security = cluster.security.iter().flat_map(SecurityFiles::describe);
    let next = security
        .chain(first)
        .chain(examples)
        .chain([place.command("down")]);
    report.footers = next.map(|line| (Tone::Plain, line)).collect();
    report
}

fn start_failure(error: LocalError) -> Failure {
    let mut text = error.to_string();
    if let Some(cause) = std::error::Error::source(&error) {
        text = format!("{text}: {cause}");
    }
    failed(text)
}

fn failed(message: String) -> Failure {
    Failure::new(Code::Internal, message)
}
