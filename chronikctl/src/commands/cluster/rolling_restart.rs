//! `chronikctl cluster rolling-restart`: restarts the nodes one by one with the operator's command.
//!
//! It keeps no state: a node is done if its uptime shows that its process started after the rolling restart began.
//! A node is in maintenance during its restart, so that the safety checks of other commands count it as stopped.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use chronik_admin::v1::{ClusterView, NodeRow};
use chronik_admin::{CheckCode, Code, Override};
use chronik_analysis::availability::ReplicaSet;
use chronik_security::tls::names_refusal;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process, waitid,
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;

use crate::args::{Consent, duration, override_flags};
use crate::change::maintenance::mark_on_chronik;
use crate::change::{self, Plan, propagation};
use crate::clock;
use crate::cluster::{self, Cluster, Part, Want, admin};
use crate::diagnosis::restart;
use crate::exit::Failure;
use crate::output::{Progress, Report, Tone, note, plural};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::ForceUnsafe]))]
pub(crate) struct Args {
    /// Shell command that restarts one node; it gets $NODE_ID and $NODE_HOST
    #[arg(long, value_name = "CMD")]
    exec: String,
    /// Shell command that must succeed before each node and after the last, such as `chronik-bench canary --for 2m`
    #[arg(long, value_name = "CMD")]
    gate: Option<String>,
    /// Skip the nodes that have started since TIME, unless process PID still runs, and end the maintenance of NODE; a stopped run prints the value
    #[arg(long, value_name = "TIME[,PID[,NODE]]", value_parser = parse_resume)]
    resume: Option<Resume>,
    /// How long to wait for each step: the gate, the safety check, the command, and the node's return
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    within: Duration,
    #[command(flatten)]
    consent: Consent,
}

/// The nodes that this run restarted, in order.
#[derive(Serialize, JsonSchema)]
pub(crate) struct RollingRestart {
    restarted: Vec<u64>,
}

/// What a stopped run hands to the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Resume {
    began_ms: u64,
    /// The command that was left running, and may still stop its node.
    command: Option<Pid>,
    /// The node of that command, if the stopped run has left it in maintenance.
    marked: Option<u64>,
}

/// What a run has begun and not finished. It outlives an interruption.
#[derive(Default)]
struct Unfinished {
    /// The node that is being restarted, and its command.
    running: Option<(u64, Child)>,
    /// The nodes that this run, or the one that it resumes, has put into maintenance.
    marked: BTreeSet<u64>,
}

impl Unfinished {
    fn resume_flag(&self, began_ms: u64) -> String {
        let mut flag = format!("--resume {}", clock::rfc3339(began_ms));
        if let Some((id, child)) = &self.running {
            flag += &format!(",{}", child.id());
            if self.marked.contains(id) {
                flag += &format!(",{id}");
            }
        }
        flag
    }
}

/// A running gate. Unlike a restart it is safe to cut short, so it is killed after Ctrl-C or a timeout.
struct GateProcess(Child);

impl Drop for GateProcess {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        }
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn past_time(text: &str) -> Result<u64, String> {
    let time = clock::parse_rfc3339(text).filter(|ms| *ms <= clock::wall_ms());
    time.ok_or_else(|| format!("{text:?} is not a past time like 2026-11-21T18:55:40Z"))
}

fn parse_resume(text: &str) -> Result<Resume, String> {
    let parse_pid = |text: &str| {
        let positive = text.parse().ok().filter(|number| *number > 0);
        let pid = positive.and_then(Pid::from_raw);
        pid.ok_or_else(|| format!("{text:?} is not a process id"))
    };
    let parse_node = |text: &str| {
        text.parse()
            .map_err(|_| format!("{text:?} is not a node id"))
    };

    let mut fields = text.splitn(3, ',');
    Ok(Resume {
        began_ms: past_time(fields.next().unwrap_or_default())?,
        command: fields.next().map(parse_pid).transpose()?,
        marked: fields.next().map(parse_node).transpose()?,
    })
}

/// Two commands at once could stop two nodes.
fn check_command_ended(resume: Resume) -> Result<(), Failure> {
    let Some(pid) = resume.command.filter(|pid| test_kill_process(*pid).is_ok()) else {
        return Ok(());
    };

    let pid = pid.as_raw_nonzero();
    let message = format!(
        "OPERATION_RUNNING: the command of the stopped run is still running as process {pid}"
    );
    let mut hint = format!(
        "wait until it has ended; if that is another program by now, use {}",
        Unfinished::default().resume_flag(resume.began_ms)
    );
    if let Some(id) = resume.marked {
        hint += &format!(" after chronikctl node maintenance stop {id}");
    }
    Err(Failure::new(Code::Blocked, message).hint(hint))
}

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let now_ms = clock::wall_ms();
    args.resume.map_or(Ok(()), check_command_ended)?;
    let began_ms = args.resume.map_or(now_ms, |resume| resume.began_ms);
    let (_, view) = admin::view(session).await?;
    let (done, mut pending): (Vec<&NodeRow>, Vec<&NodeRow>) = view
        .nodes
        .iter()
        .partition(|row| started_within(row, now_ms.saturating_sub(began_ms)));
    pending.sort_by_key(|row| restart_order(&view, row));

    let action = format!("restart {}", plural(pending.len() as u64, "node"));
    let mut plan = Plan::new(session, &view.cluster_id, action);
    let mut down = view.nodes.iter().filter(|row| !row.reachable);
    let unreachable = down.next();

    // The stopped run may have left one node down, which goes first.
    let is_allowed = unreachable.is_none() || (args.resume.is_some() && down.next().is_none());
    let message = unreachable.map_or("all nodes are reachable".to_owned(), |row| {
        format!("node {} is unreachable", row.node_id)
    });
    plan.check(CheckCode::NodeUnreachable, is_allowed, message);
    let left_marked = args.resume.and_then(|resume| resume.marked);
    let mut marked = view.nodes.iter().filter(|row| row.maintenance_ms.is_some());
    if let Some(row) = marked.find(|row| Some(row.node_id) != left_marked) {
        let message = format!(
            "node {} is in maintenance, and counts as stopped",
            row.node_id
        );
        plan.check(CheckCode::Maintenance, false, message);
    }

    let cluster = load_positions(session).await?;
    let mut refused = admin::fetch_refused_files(session).await?;
    for row in &pending {
        if let Some(message) = refused.remove(&row.node_id) {
            plan.check(CheckCode::ReloadFailed, false, message);
        }
        // Waiting resolves the other risks.
        let lasting =
            restart::find_reasons_not_to_stop(&cluster, row.node_id, ReplicaSet::needs_every_voter);
        if let Some(reason) = lasting.first() {
            let message = format!("node {}: {}: {}", row.node_id, reason.check, reason.message);
            plan.check(CheckCode::Downtime, false, message);
        }
        plan.change(format!("restart node {} on {}", row.node_id, host_of(row)));
    }

    // After Ctrl-C, the action still has to end the maintenance that it has started.
    plan.handles_signals = true;
    let request = plan.clone();
    let act = async {
        let mut unfinished = Unfinished {
            running: None,
            marked: left_marked.into_iter().collect(),
        };
        let outcome = tokio::select! {
            biased;
            Ok(()) = tokio::signal::ctrl_c() => None,
            outcome = Box::pin(restart_all(session, args, &request, began_ms, &done, pending, &mut unfinished)) => Some(outcome),
        };
        Box::pin(try_clear_marks(session, &request, &mut unfinished)).await;

        let resume = format!(
            "repeat the command with {}",
            unfinished.resume_flag(began_ms)
        );
        let outcome = outcome.unwrap_or_else(|| Err(describe_interruption(&unfinished)));
        let restarted = outcome.map_err(|failure| failure.hint(resume))?;
        let line = format!(
            "{} restarted, ready and in sync",
            plural(restarted.len() as u64, "node")
        );
        let mut report = Report::of(
            "RollingRestart",
            &view.cluster_id,
            &RollingRestart { restarted },
        );
        report.headlines.push((Tone::Good, line));
        Ok(report)
    };
    change::execute(session, &args.consent, plan, act).await
}

async fn restart_all(
    session: &Session,
    args: &Args,
    plan: &Plan,
    began_ms: u64,
    done: &[&NodeRow],
    mut pending: Vec<&NodeRow>,
    unfinished: &mut Unfinished,
) -> Result<Vec<u64>, Failure> {
    // The command of the stopped run has ended, so the checks see for themselves whether its node is down.
    try_clear_marks(session, plan, unfinished).await;

    for row in done {
        let id = row.node_id;
        note(&format!("node {id} has restarted already"));
        wait_for(args, id, Code::Deadline, async || {
            why_not_back(session, id, None).await
        })
        .await?;
    }

    let total = pending.len();
    let mut restarted = Vec::new();
    while !pending.is_empty() {
        // The metadata leader may have changed since the plan.
        if let Ok((_, view)) = admin::view(session).await {
            pending.sort_by_key(|row| restart_order(&view, row));
        }

        let row = pending.remove(0);
        let id = row.node_id;
        // No gate can pass while the node that a stopped run has left down is missing.
        if row.reachable {
            pass_gate(args, restarted.last().copied()).await?;
        }
        wait_for(args, id, Code::Blocked, async || {
            why_not_safe(session, args, id, None).await
        })
        .await?;
        // A node that is down needs no mark, and the cluster may lack the quorum to set one.
        if row.reachable {
            Box::pin(mark_node(session, args, plan, id, unfinished)).await?;
        }
        note(&format!(
            "[{}/{total}] restarting node {id}",
            restarted.len() + 1
        ));

        let began = Instant::now();
        run_command(args, began_ms, row, unfinished).await?;
        wait_for(args, id, Code::Deadline, async || {
            why_not_back(session, id, Some(began)).await
        })
        .await?;
        if unfinished.marked.contains(&id) {
            retry(args, id, async || clear_mark(session, plan, id).await).await?;
            unfinished.marked.remove(&id);
        }
        note(&format!("node {id} is ready and in sync"));
        restarted.push(id);
    }

    pass_gate(args, restarted.last().copied()).await?;
    Ok(restarted)
}

/// Puts a node into maintenance, and waits until it is still safe to stop.
///
/// Another command may have passed its check for another node at the same time. Each checks again after it has set its
/// mark, so the later one sees both marks.
async fn mark_node(
    session: &Session,
    args: &Args,
    plan: &Plan,
    id: u64,
    unfinished: &mut Unfinished,
) -> Result<(), Failure> {
    // A maintenance that the operator has started is the operator's to end.
    let (_, view) = retry(args, id, async || admin::view(session).await).await?;
    if admin::find_node(&view, id)?.maintenance_ms.is_none() {
        // A request that fails may still take effect.
        unfinished.marked.insert(id);
    }

    let version = retry(args, id, async || {
        mark_on_chronik(session, plan, id, true).await
    })
    .await?;
    wait_for(args, id, Code::Blocked, async || {
        why_not_safe(session, args, id, Some(version)).await
    })
    .await
}

async fn clear_mark(session: &Session, plan: &Plan, id: u64) -> Result<(), Failure> {
    let version = Box::pin(mark_on_chronik(session, plan, id, false)).await?;
    Box::pin(propagation::await_catalog_version(
        session,
        version,
        Report::default(),
    ))
    .await?;
    Ok(())
}

/// Makes one attempt to end each maintenance of this run. A command that is still running may yet stop its node, so
/// that node stays in maintenance.
async fn try_clear_marks(session: &Session, plan: &Plan, unfinished: &mut Unfinished) {
    let restarting = unfinished.running.as_ref().map(|(id, _)| *id);
    for id in unfinished.marked.clone() {
        if restarting != Some(id) && clear_mark(session, plan, id).await.is_ok() {
            unfinished.marked.remove(&id);
        } else if restarting == Some(id) {
            note(&format!(
                "node {id} stays in maintenance until this run is resumed, or until: chronikctl node maintenance stop {id}"
            ));
        } else {
            note(&format!(
                "warning: node {id} may still be in maintenance; end it with: chronikctl node maintenance stop {id}"
            ));
        }
    }
}

/// Loads the nodes and the positions of all replicas.
async fn load_positions(session: &Session) -> Result<Cluster, Failure> {
    let cluster = Box::pin(cluster::load(session, &Want::of(restart::parts(true)))).await?;
    cluster.require(Part::Raft)?;
    Ok(cluster)
}

/// Returns why the node may not be stopped yet. The answer comes from a catalog that has at least `catalog_version`.
async fn why_not_safe(
    session: &Session,
    args: &Args,
    id: u64,
    catalog_version: Option<u64>,
) -> Result<Option<String>, Failure> {
    // The files may have changed since the plan.
    if !args.consent.overrides(CheckCode::ReloadFailed)
        && let Some(message) = admin::fetch_refused_files(session).await?.remove(&id)
    {
        return Ok(Some(format!(
            "not safe to stop: {}: {message}",
            CheckCode::ReloadFailed
        )));
    }

    let cluster = load_positions(session).await?;
    let loaded_version = cluster
        .admin
        .as_ref()
        .map(|admin| admin.view.catalog_version);
    if loaded_version < catalog_version {
        return Ok(Some(
            "its maintenance has not reached every node".to_owned(),
        ));
    }

    let accepts_downtime = args.consent.overrides(CheckCode::Downtime);
    let is_selected = |set: &ReplicaSet| !(accepts_downtime && set.needs_every_voter());
    let reasons = restart::find_reasons_not_to_stop(&cluster, id, is_selected);
    let reason = reasons.first();
    Ok(reason.map(|reason| format!("not safe to stop: {}: {}", reason.check, reason.message)))
}

async fn pass_gate(args: &Args, last_restarted: Option<u64>) -> Result<(), Failure> {
    let Some(command) = &args.gate else {
        return Ok(());
    };
    let moment = match last_restarted {
        Some(id) => format!("after the restart of node {id}"),
        None => "before this run has restarted a node".to_owned(),
    };

    note(&format!("running the gate {moment}"));
    run_gate(command, args.within).await.map_err(|cause| {
        Failure::new(
            Code::Blocked,
            format!("GATE_FAILED: the gate failed {moment}: {cause}"),
        )
    })
}

async fn run_gate(command: &str, timeout: Duration) -> io::Result<()> {
    let child = Command::new("/bin/sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .process_group(0)
        .spawn()?;
    let mut gate = GateProcess(child);

    let began = Instant::now();
    loop {
        match gate.0.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(io::Error::other(status.to_string())),
            None if is_stopped(&gate.0) => {
                return Err(io::Error::other(
                    "it tried to use the terminal, but must not prompt",
                ));
            }
            None if began.elapsed() >= timeout => {
                return Err(io::Error::other("it took longer than --within"));
            }
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

fn describe_interruption(unfinished: &Unfinished) -> Failure {
    Failure::interrupted(match &unfinished.running {
        Some((id, child)) => format!(
            "interrupted: the command for node {id} is left to finish, as process {}",
            child.id()
        ),
        None => "interrupted: no command is running".to_owned(),
    })
}

/// `unfinished` holds the node and its command while that runs.
async fn run_command(
    args: &Args,
    began_ms: u64,
    row: &NodeRow,
    unfinished: &mut Unfinished,
) -> Result<(), Failure> {
    let id = row.node_id;
    let failed = |cause: String| {
        Failure::new(
            Code::Internal,
            format!("the command failed for node {id}: {cause}"),
        )
    };

    let child = Command::new("/bin/sh")
        .args(["-c", &args.exec])
        .env("NODE_ID", id.to_string())
        .env("NODE_HOST", host_of(row))
        .stdin(Stdio::null())
        // Standard output is reserved for the result.
        .stdout(io::stderr())
        // Ctrl-C signals the terminal's whole foreground group. It must neither end the command between stopping and
        // starting a node, nor stop the nodes that earlier commands started.
        .process_group(0)
        .spawn()
        .map_err(|error| failed(error.to_string()))?;
    unfinished.running = Some((id, child));

    // A run that is killed cannot print this at its end.
    note(&format!(
        "if this run is cut off, repeat it with {}",
        unfinished.resume_flag(began_ms)
    ));

    let running = &mut unfinished.running;
    let (_, child) = running.as_mut().expect("the command was just stored");
    let began = Instant::now();
    loop {
        match child
            .try_wait()
            .map_err(|error| failed(error.to_string()))?
        {
            Some(status) if status.success() => break,
            Some(status) => {
                *running = None;
                return Err(failed(status.to_string()));
            }
            None if is_stopped(child) => {
                _ = kill_process_group(Pid::from_child(child), Signal::KILL);
                *running = None;
                return Err(failed("it tried to use the terminal and was killed; it must not prompt for a password".to_owned()));
            }
            // Killing it could leave the node stopped.
            None if began.elapsed() >= args.within => {
                return Err(failed(format!(
                    "it timed out and is still running as process {}",
                    child.id()
                )));
            }
            None => sleep(POLL_INTERVAL).await,
        }
    }

    *running = None;
    Ok(())
}

/// The kernel stops a background process group that reads from the terminal.
fn is_stopped(child: &Child) -> bool {
    let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
    matches!(
        waitid(WaitId::Pid(Pid::from_child(child)), options),
        Ok(Some(_))
    )
}

/// Polls until there is no reason to wait. Errors are retried, because the queried node may be restarting,
/// also with other TLS settings.
async fn wait_for(
    args: &Args,
    id: u64,
    code: Code,
    mut find_reason: impl AsyncFnMut() -> Result<Option<String>, Failure>,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut progress = Progress::new();
    loop {
        let reason = match find_reason().await {
            Ok(None) => return Ok(()),
            Ok(Some(reason)) => reason,
            Err(failure)
                if matches!(
                    failure.error.code,
                    Code::WrongCluster | Code::Unauthenticated | Code::PermissionDenied
                ) && !names_refusal(&failure.error.message) =>
            {
                return Err(failure);
            }
            Err(failure) => failure.error.message,
        };

        if began.elapsed() >= args.within {
            return Err(Failure::new(
                code,
                format!("timed out waiting for node {id}: {reason}"),
            ));
        }
        progress.show(&format!("waiting for node {id}: {reason}"));
        sleep(POLL_INTERVAL).await;
    }
}

/// Repeats a request until it succeeds, within the same bounds as [`wait_for`].
async fn retry<T>(
    args: &Args,
    id: u64,
    request: impl AsyncFn() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut response = None;
    wait_for(args, id, Code::Deadline, async || {
        response = Some(request().await?);
        Ok(None)
    })
    .await?;
    Ok(response.expect("the wait ends only after a response"))
}

/// Returns why the node is not yet a ready, in-sync process that started after `since`.
async fn why_not_back(
    session: &Session,
    id: u64,
    since: Option<Instant>,
) -> Result<Option<String>, Failure> {
    // Measured before the request, so that a slow response cannot make the old process look new.
    let elapsed_ms = since.map_or(u64::MAX, |since| since.elapsed().as_millis() as u64);
    let (_, view) = admin::view(session).await?;
    let row = admin::find_node(&view, id)?;
    let Some(own) = &row.status else {
        return Ok(Some("it is unreachable".to_owned()));
    };
    if !started_within(row, elapsed_ms) {
        return Ok(Some("its process has not restarted".to_owned()));
    }
    if !own.ready {
        return Ok(Some(format!("it is not ready: {}", own.reasons.join("; "))));
    }

    let lagging = restart::find_lagging_replica(&load_positions(session).await?, id);
    Ok(lagging.map(|name| format!("its replica of {name} is not in sync")))
}

fn started_within(row: &NodeRow, ms: u64) -> bool {
    row.status.as_ref().is_some_and(|own| own.uptime_ms < ms)
}

/// A node that is down is first, because no other may be safe to stop. The metadata leader is last, so that its
/// leadership moves only once.
fn restart_order(view: &ClusterView, row: &NodeRow) -> (bool, bool, u64) {
    let leader = view
        .metadata_leader
        .as_ref()
        .and_then(|leader| leader.node_id);
    (row.reachable, leader == Some(row.node_id), row.node_id)
}

fn host_of(row: &NodeRow) -> &str {
    let address = row.peer_address.as_str();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_positive_process_id_is_resumed(pid: i32, other in ".*") {
            let resume = parse_resume(&format!("2020-01-01T00:00:00Z,{pid}"));
            prop_assert_eq!(resume.is_ok(), pid > 0);
            _ = parse_resume(&other);
        }
    }
}
