//! The sample traffic of `chronikctl cluster up --demo`. One detached process runs all producers and consumers, so
//! there is one pid to stop; it also exits when no node of its cluster is running.

mod clients;
mod shop;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chronik_admin::{CTL_CLIENT_ID, Code};
use chronik_context::ContextFile;
use chronik_local::Launch;
use futures_util::future::join_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use self::clients::Target;
use self::shop::{RETENTION, STREAMS, SUBSCRIBERS};
use super::local::LocalCluster;
use crate::change::topics::{self, NewTopic};
use crate::cluster::kafka::lookup::Offsets;
use crate::exit::{Failure, Verdict};
use crate::output::note;
use crate::records::Member;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The cluster's directory
    directory: PathBuf,
}

/// The hidden subcommand of `chronikctl cluster` that the process runs.
pub(super) const COMMAND: &str = "demo-traffic";
pub(super) const LOG_FILE: &str = "demo.log";
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);
const NODE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A single check can fall between the exit of the last node and its restart.
const NODE_CHECKS: usize = 3;

/// Rejects a cluster whose own context restricts changes; the current context does not matter.
pub(super) fn check_context(session: &Session, name: &str) -> Result<(), Failure> {
    let known = ContextFile::read(&session.settings.paths.contexts)?;
    let (code, state) = match known.contexts.get(name) {
        Some(context) if context.read_only => ("READ_ONLY", "read-only"),
        Some(context) if context.protect => ("PROTECTED", "protected"),
        _ => return Ok(()),
    };
    let message = format!("{code}: context {name} is {state}, and --demo writes to its cluster");
    Err(Failure::new(Code::Blocked, message).hint("chronikctl cluster up --demo --name OTHER"))
}

/// Creates the topics, and returns the command line of the process.
pub(super) async fn prepare(
    session: &Session,
    cluster: &LocalCluster,
    within: Duration,
) -> Result<Launch, Failure> {
    let target = Target::new(session, cluster)?;
    let replicas = cluster.nodes.len().min(3) as i16;
    let deadline = Instant::now() + within;
    // A node that is ready may not know yet that the others have registered.
    while let Err(failure) = create_topics(&target, replicas).await {
        if Instant::now() >= deadline {
            let cause = failure.error.message;
            let message = format!("cannot create the topics of the sample traffic: {cause}");
            let hint = format!(
                "start the cluster without --demo, then run chronikctl -c {} doctor",
                cluster.name
            );
            return Err(Failure::new(failure.error.code, message).hint(hint));
        }
        sleep(RETRY_INTERVAL).await;
    }

    let program = std::env::current_exe().map_err(|error| {
        Failure::new(Code::Internal, format!("cannot find this program: {error}"))
    })?;
    let directory = &cluster.directory;
    Ok(Launch {
        name: "the sample traffic".to_owned(),
        program,
        args: vec!["cluster".into(), COMMAND.into(), directory.into()],
        environment: Vec::new(),
        working_dir: directory.clone(),
        log: directory.join(LOG_FILE),
    })
}

/// Returns the line by which `cluster up` reports the running process.
pub(super) fn describe(cluster: &LocalCluster, pid: u32) -> String {
    let log = cluster.directory.join(LOG_FILE);
    format!(
        "sample traffic is running: pid {pid}, log {}",
        log.display()
    )
}

/// Topics that exist are left as they are.
async fn create_topics(target: &Target, replicas: i16) -> Result<(), Failure> {
    let wanted = STREAMS.map(|stream| NewTopic {
        name: stream.topic.to_owned(),
        partitions: Some(stream.partitions),
        replicas: Some(replicas),
        configs: RETENTION
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
    });

    let mut kafka = target.connect(CTL_CLIENT_ID).await?;
    for created in topics::create(&mut kafka, &wanted, false).await? {
        if let Err(failure) = created.outcome
            && failure.error.code != Code::AlreadyExists
        {
            return Err(failure);
        }
    }

    Ok(())
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let cluster = LocalCluster::read(&args.directory).ok_or_else(|| {
        let message = format!("there is no cluster in {}", args.directory.display());
        Failure::new(Code::NotFound, message).hint("chronikctl cluster up --demo")
    })?;
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| {
        let message = format!("cannot install the SIGTERM handler: {error}");
        Failure::new(Code::Internal, message)
    })?;
    let target = &Target::new(session, &cluster)?;
    let mut members = Vec::new();

    for subscriber in &SUBSCRIBERS {
        for number in 1..=subscriber.members {
            let client_id = format!("{}-{number}", subscriber.group);
            let member = Member::new(subscriber.group, subscriber.stream.topic);
            members.push((subscriber, client_id, member));
        }
    }

    let producers = join_all(STREAMS.map(|stream| clients::run_producer(target, stream)));
    let consumers = members.iter_mut();
    let consumers = join_all(consumers.map(|(subscriber, client_id, member)| {
        clients::run_consumer(target, subscriber, client_id, member)
    }));
    tokio::select! {
        _ = producers => {}
        _ = consumers => {}
        _ = terminate.recv() => {}
        () = await_no_nodes(&args.directory) => {
            note("no node of the cluster is running: stopping the sample traffic");
            return Ok(Verdict::Yes);
        }
    }

    // Otherwise the next run would wait for the sessions of these members to expire.
    let leaves = members.iter_mut().map(|(_, client_id, member)| async move {
        let mut kafka = target.connect(client_id).await?;
        member.leave(&mut kafka, &Offsets::new()).await
    });
    _ = timeout(LEAVE_TIMEOUT, join_all(leaves)).await;
    Ok(Verdict::Yes)
}

/// Returns once all nodes have exited, or the cluster's directory is gone.
async fn await_no_nodes(directory: &Path) {
    let mut failed_checks = 0;
    while failed_checks < NODE_CHECKS {
        sleep(NODE_CHECK_INTERVAL).await;
        let cluster = LocalCluster::read(directory);
        let is_up = cluster.is_some_and(|cluster| !cluster.node_pids().is_empty());
        failed_checks = if is_up { 0 } else { failed_checks + 1 };
    }
}
