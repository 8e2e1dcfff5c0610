//! `chronikctl cluster up`: starts real nodes on this machine, which outlive the command; nodes that are already
//! running are left alone.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chronik_admin::Code;
use chronik_context::{ContextFile, Login};
use chronik_local::{ChronikOptions, Launch, Listeners, LocalError, free_port};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::demo;
use super::local::{self, ClusterArgs, LocalCluster, LocalNode};
use super::ownership;
use super::secure::{self, SecurityFiles};
use super::startup::{self, POLL_INTERVAL, StartedNode};
use crate::args::duration;
use crate::config;
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::output::{Report, Tone, note, plural, quoted};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of nodes; a new cluster has 3 by default
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,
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

impl Args {
    /// The name of the cluster and of its context.
    pub(crate) fn name(&self) -> &str {
        &self.target.name
    }
}

const DEFAULT_NODES: u16 = 3;
/// The first node's ports, equal to the server's defaults; each further node uses the next ones.
const KAFKA_PORT: u16 = 9092;
const PEER_PORT: u16 = 9192;
const ADMIN_PORT: u16 = 9292;
/// A node that has just been killed holds its ports for a moment.
const PORT_RELEASE_TIME: Duration = Duration::from_secs(2);

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    if args.demo {
        demo::check_context(session, &args.target.name)?;
    }
    let directory = args.target.directory(session);
    fs::create_dir_all(&directory)
        .map_err(|error| failed(format!("cannot create {}: {error}", directory.display())))?;

    // The processes use it as their working directory, where a relative path would resolve differently.
    let directory = fs::canonicalize(&directory)
        .map_err(|error| failed(format!("cannot find {}: {error}", directory.display())))?;
    let _lock = ownership::lock_directory(&directory)?;

    let known = LocalCluster::read(&directory);
    if let Some(known) = &known {
        check_name(&args.target, known)?;
    }
    check_context(session, args.name(), known.as_ref())?;
    if let Some(known) = &known
        && let Some(nodes) = args.nodes
        && known.nodes.len() != usize::from(nodes)
    {
        let name = &args.target.name;
        let count = known.nodes.len();
        let message =
            format!("cluster {name} has {count} nodes, and cannot be started with {nodes}");
        return Err(Failure::new(Code::AlreadyExists, message).hint(format!(
            "chronikctl cluster up --nodes {nodes} --name OTHER"
        )));
    }

    let is_secure = secure::decide(args.secure, known.as_ref(), &directory)?;
    if is_secure {
        secure::check_certs_directory(&directory)?;
    }

    let listeners = match &known {
        Some(known) => reuse_listeners(known, &args.target).await?,
        None => free_listeners(args.nodes.unwrap_or(DEFAULT_NODES))?,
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
    if known.is_none() {
        check_paths_are_unused(&cluster)?;
    }
    let files = security.map(|security| SecurityFiles::write(&security, &cluster.bootstrap));
    cluster.security = files.transpose()?;

    // From here on SIGINT is handled, so it cannot fall between starting a node and recording its pid.
    let mut interrupts = signal(SignalKind::interrupt())
        .map_err(|error| failed(format!("cannot install the SIGINT handler: {error}")))?;
    let has_moved = known.is_some_and(|known| known.bootstrap != cluster.bootstrap);
    let mut started = Vec::new();
    let start = Box::pin(async {
        spawn_nodes(&mut cluster, &launches, &mut started)?;
        let deadline = Instant::now() + args.within;
        let cluster_id = startup::await_ready(&cluster, &started, &args.target, deadline).await?;
        if has_moved {
            await_advertised(session, &cluster, deadline).await?;
        }
        save_context(session, &cluster, &args.target, cluster_id)?;

        if args.demo && cluster.demo_pid.is_none() {
            let launch = demo::prepare(session, &cluster, args.within).await?;
            cluster.demo_pid = Some(launch.spawn_detached().map_err(start_failure)?);
        }
        cluster.write()
    });
    let outcome = tokio::select! {
        biased;
        _ = interrupts.recv() => {
            let verb = if args.demo { "up --demo" } else { "up" };
            Err(Failure::interrupted("interrupted").hint(args.target.command(verb)))
        }
        outcome = start => outcome,
    };

    if let Err(failure) = outcome {
        if let Err(leftover) = roll_back_start(&mut cluster, &started) {
            note(&format!("warning: {}", leftover.error.message));
        }
        return Err(failure);
    }
    Ok(render(&cluster, &args.target, started.len()))
}

/// Makes sure that a new cluster takes over none of the user's files, which `cluster reset` would then delete.
fn check_paths_are_unused(cluster: &LocalCluster) -> Result<(), Failure> {
    ownership::check_absent(&local::file(&cluster.directory))?;
    ownership::check_absent(&cluster.directory.join(demo::LOG_FILE))?;
    for node in &cluster.nodes {
        ownership::check_empty(&node.data())?;
    }
    Ok(())
}

/// Starts the nodes that are not running, and adds them to `started`.
fn spawn_nodes(
    cluster: &mut LocalCluster,
    launches: &[Launch],
    started: &mut Vec<StartedNode>,
) -> Result<(), Failure> {
    // The description proves that the data directories belong to this cluster, so it has to exist before them.
    cluster.write()?;

    for (index, launch) in launches.iter().enumerate() {
        let node = &mut cluster.nodes[index];
        if node.pid.is_none() {
            let process = StartedNode::spawn(node.node_id, launch).map_err(start_failure)?;
            node.pid = Some(process.pid);
            started.push(process);

            // Written immediately, so that `down` finds the node even if this command is killed.
            cluster.write()?;
        }
    }
    Ok(())
}

/// Stops the nodes that a failed or interrupted command has started, and leaves those that were already running.
fn roll_back_start(cluster: &mut LocalCluster, started: &[StartedNode]) -> Result<(), Failure> {
    if started.is_empty() {
        return Ok(());
    }

    let pids: Vec<u32> = started.iter().map(|node| node.pid).collect();
    let nodes = plural(pids.len() as u64, "node");
    note(&format!(
        "stopping the {nodes} that this command started; the data is kept"
    ));
    local::stop(&pids)?;

    for node in &mut cluster.nodes {
        node.pid = node.pid.filter(|pid| !pids.contains(pid));
    }
    cluster.write()
}

/// Waits until no node advertises a former Kafka address, which would send clients to the program that has taken it.
async fn await_advertised(
    session: &Session,
    cluster: &LocalCluster,
    deadline: Instant,
) -> Result<(), Failure> {
    let login = Login::new(cluster.access());
    let own: Vec<String> = cluster.bootstrap.split(',').map(str::to_owned).collect();

    for address in &own {
        loop {
            let bootstrap = std::slice::from_ref(address);
            let problem = match Kafka::connect(bootstrap, session.settings.timeouts, &login).await {
                Ok(kafka) if own.iter().all(|node| kafka.addresses().contains(node)) => break,
                Ok(_) => failed(format!("{address} does not advertise the new ports yet")),
                Err(failure) => failure,
            };
            if Instant::now() >= deadline {
                return Err(problem.hint("allow more time with --within"));
            }
            sleep(POLL_INTERVAL).await;
        }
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

/// Returns the ports of the last start, and replaces those that another program has taken since.
async fn reuse_listeners(
    known: &LocalCluster,
    target: &ClusterArgs,
) -> Result<Vec<Listeners>, Failure> {
    let taken = find_taken_addresses(known).await;

    // Nodes prefer their configured peers to the ones they remember only if all of those addresses are new.
    let taken_peer = known
        .nodes
        .iter()
        .map(|node| node.peer)
        .find(|peer| taken.contains(peer));
    if let Some(peer) = taken_peer {
        if !known.node_pids().is_empty() {
            let message = format!(
                "{peer} is already in use, and the nodes can change their peer ports only together"
            );
            let hint = format!("{} && {}", target.command("down"), target.command("up"));
            return Err(failed(message).hint(hint));
        }
        note(&format!(
            "{peer} is already in use: all nodes will use other peer ports from now on"
        ));
    }

    let mut all: Vec<Listeners> = known.nodes.iter().map(LocalNode::listeners).collect();
    let former: Vec<SocketAddr> = all.iter().flat_map(Listeners::all).collect();
    for (node, listeners) in known.nodes.iter().zip(&mut all) {
        if taken_peer.is_some() {
            listeners.peer = choose_address(&former)?;
        }
        for address in [&mut listeners.kafka, &mut listeners.admin] {
            if taken.contains(address) {
                let new = choose_address(&former)?;
                note(&format!(
                    "{address} is already in use: node {} will use {new} from now on",
                    node.node_id
                ));
                *address = new;
            }
        }
    }
    Ok(all)
}

/// Returns the addresses of stopped nodes on which another program listens.
async fn find_taken_addresses(known: &LocalCluster) -> Vec<SocketAddr> {
    let stopped = known.nodes.iter().filter(|node| node.pid.is_none());
    let mut taken: Vec<SocketAddr> = stopped.flat_map(|node| node.listeners().all()).collect();

    let deadline = Instant::now() + PORT_RELEASE_TIME;
    loop {
        taken.retain(|address| !is_free(*address));
        if taken.is_empty() || Instant::now() >= deadline {
            return taken;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a free address. The `former` ones are left out, because those of stopped nodes look free too.
fn choose_address(former: &[SocketAddr]) -> Result<SocketAddr, Failure> {
    loop {
        let port = free_port().map_err(start_failure)?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if !former.contains(&address) {
            return Ok(address);
        }
    }
}

fn is_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

/// Refuses to start the cluster in `--data-dir` under a second name, because it would take over the context of that name.
fn check_name(target: &ClusterArgs, known: &LocalCluster) -> Result<(), Failure> {
    if target.dir.is_none() || target.name == known.name {
        return Ok(());
    }

    let message = format!(
        "the cluster in that directory is named {}, not {}",
        known.name, target.name
    );
    let corrected = ClusterArgs {
        name: known.name.clone(),
        dir: target.dir.clone(),
    };
    Err(Failure::new(Code::AlreadyExists, message).hint(corrected.command("up")))
}

/// Refuses the name of a context that the user has added for another cluster. The commands that this one prints would
/// go there.
fn check_context(
    session: &Session,
    name: &str,
    known: Option<&LocalCluster>,
) -> Result<(), Failure> {
    let stored = ContextFile::read(&session.settings.paths.contexts)?;
    let Some(context) = stored.contexts.get(name) else {
        return Ok(());
    };
    if context.started_by.is_some() {
        return Ok(());
    }

    // The user may have added the context of this cluster again, for example to protect it.
    if let Some(known) = known {
        let is_same_cluster = match &context.cluster_id {
            Some(pinned) => known.read_id().is_ok_and(|id| id == *pinned),
            None => known.nodes.iter().any(|node| {
                context.admin.contains(&node.admin.to_string())
                    || context.bootstrap.contains(&node.kafka.to_string())
            }),
        };
        if is_same_cluster {
            return Ok(());
        }
    }

    let message = format!("context {name} already exists, and is for another cluster");
    let hint = format!(
        "chronikctl cluster up --name OTHER, or first chronikctl context delete {}",
        quoted(name)
    );
    Err(Failure::new(Code::AlreadyExists, message).hint(hint))
}

/// Creates or updates the cluster's context. It is pinned from the start, because at its first use the cluster may be
/// down, and another broker may have its ports.
fn save_context(
    session: &Session,
    cluster: &LocalCluster,
    target: &ClusterArgs,
    cluster_id: String,
) -> Result<(), Failure> {
    // The suggested command must work in any directory.
    let mut target = target.clone();
    if target.dir.is_some() {
        target.dir = Some(cluster.directory.clone());
    }

    let file = &session.settings.paths.contexts;
    let mut known = ContextFile::read(file)?;
    let context = known.contexts.entry(cluster.name.clone()).or_default();
    let access = cluster.access();
    if context.access.tls_ca != access.tls_ca {
        context.access = access;
    }
    context.admin.clone_from(&cluster.admin);
    context.bootstrap = cluster.bootstrap.split(',').map(str::to_owned).collect();
    context.cluster_id = Some(cluster_id);
    context.started_by = Some(target.command("up"));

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
