//! The agent's undo file, and the detached timer process that executes it if the agent dies or freezes.
//!
//! An action is written before its fault begins. The file is under `/run`, since a reboot ends every fault. Its directory
//! is named after the node, so it also keeps a second run away from that node.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, SystemTime};

use chronik_local::wait;
use rustix::process::{Signal, geteuid, setsid};
use serde::{Deserialize, Serialize};

use super::broker::Broker;
use super::delay::remove_routing_rules;
use super::firewall::Table;
use super::host::{NetworkNamespace, cannot};
use super::protocol::{BrokerSpec, ENDED_AGENT, FaultId, ProcessId};
use super::service::Start;
use super::throttle::WriteLimit;
use crate::{output, sys};

/// The host's directory, which outlives the agent's pod.
const POD_ROOT: &str = "/proc/1/root/run";
const SYSTEM_ROOT: &str = "/run";
const USER_ROOT: &str = "/tmp";
const DIR_PREFIX: &str = "chronik-chaos-";
const FILE: &str = "undo.json";
/// The timer process touches this file at each of the tool's heartbeats.
const HEARTBEAT_FILE: &str = "heartbeat";
/// A run that is still going sends several heartbeats in this time.
const HEARTBEAT_WINDOW: Duration = Duration::from_secs(3);
/// The agent passes each of the tool's heartbeats on. After this long without one, it should have healed and exited.
const AGENT_SILENCE_MAX: Duration = Duration::from_secs(60);
const AGENT_EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The holder of the lock may be waiting for the broker to stop and start.
const LOCK_TIMEOUT: Duration = Duration::from_secs(400);

/// Undoes the part of a fault that the kernel does not release with the agent. Executing one twice does no harm.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Undo {
    RemoveTable(Table),
    RemoveRoutingRules(NetworkNamespace),
    RestoreLimit(WriteLimit),
    Start(Start),
}

impl Undo {
    pub(super) fn is_start(&self) -> bool {
        matches!(self, Undo::Start(_))
    }

    pub(super) fn execute(&self) -> Result<String, String> {
        match self {
            Undo::RemoveTable(table) => {
                table.remove()?;
                Ok(format!("removed the nftables table {}", table.name))
            }
            Undo::RemoveRoutingRules(namespace) => {
                remove_routing_rules(*namespace)?;
                Ok("removed the routing rule of a delay".into())
            }
            Undo::RestoreLimit(limit) => {
                limit.restore()?;
                Ok("restored the I/O limit".into())
            }
            Undo::Start(start) => start.execute(),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Content {
    agent: ProcessId,
    broker: BrokerSpec,
    actions: BTreeMap<FaultId, Vec<Undo>>,
}

/// The undo file of this agent, from its first fault until it exits.
pub(super) struct UndoFile {
    dir: PathBuf,
    content: Content,
    timer: Child,
}

impl UndoFile {
    pub(super) fn check_absent(spec: &BrokerSpec) -> Result<(), String> {
        let dir = locate_dir(spec);
        if dir.exists() {
            return Err(format!(
                "another run is using this node, or has left {} behind; `chronik-chaos heal --target` ends it",
                dir.display()
            ));
        }
        Ok(())
    }

    /// Returns once the timer process is armed.
    pub(super) fn create(spec: &BrokerSpec) -> Result<UndoFile, String> {
        let content = Content {
            agent: ProcessId::of(std::process::id()).ok_or("cannot read /proc")?,
            broker: spec.clone(),
            actions: BTreeMap::new(),
        };
        let dir = locate_dir(spec);
        DirBuilder::new()
            .mode(0o700)
            .create(&dir)
            .map_err(cannot(format!("create {}", dir.display())))?;

        match write_content(&dir, &content).and_then(|()| spawn_timer(&dir)) {
            Ok(timer) => Ok(UndoFile {
                dir,
                content,
                timer,
            }),
            Err(error) => {
                let _ = fs::remove_dir_all(&dir);
                Err(format!("cannot start the timer process: {error}"))
            }
        }
    }

    /// The timer process acts when this pipe is closed or stays empty.
    pub(super) fn take_timer_input(&mut self) -> Option<ChildStdin> {
        self.timer.stdin.take()
    }

    pub(super) fn add(&mut self, fault: FaultId, undo: Undo) -> Result<(), String> {
        if !matches!(self.timer.try_wait(), Ok(None)) {
            return Err("the timer process has exited, so the fault might not end".into());
        }
        self.content.actions.entry(fault).or_default().push(undo);
        write_content(&self.dir, &self.content).map_err(cannot("write the undo file"))
    }

    pub(super) fn list_actions(&self, fault: FaultId) -> &[Undo] {
        self.content
            .actions
            .get(&fault)
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    pub(super) fn mark_done(&mut self, fault: FaultId) -> Result<(), String> {
        self.content.actions.remove(&fault);
        write_content(&self.dir, &self.content).map_err(cannot("write the undo file"))
    }

    /// Executes what is left. The file stays if that fails, for the timer process and then for `heal`.
    pub(super) fn finish(self) -> Result<(), String> {
        execute_all(&self.dir, self.content).map(drop)
    }
}

fn locate_root(is_pod: bool) -> &'static Path {
    Path::new(if is_pod {
        POD_ROOT
    } else if geteuid().is_root() {
        SYSTEM_ROOT
    } else {
        USER_ROOT
    })
}

fn locate_dir(spec: &BrokerSpec) -> PathBuf {
    locate_root(spec.supervisor.is_kubelet()).join(format_dir_name(&spec.cluster_id, spec.node_id))
}

fn format_dir_name(cluster_id: &str, node_id: i32) -> String {
    let cluster = cluster_id.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    format!("{DIR_PREFIX}{node_id}-{cluster}")
}

fn write_content(dir: &Path, content: &Content) -> io::Result<()> {
    let temporary = dir.join("undo.new");
    fs::write(&temporary, serde_json::to_vec(content)?)?;
    fs::rename(temporary, dir.join(FILE))
}

fn read_content(dir: &Path) -> Result<Option<Content>, String> {
    let path = dir.join(FILE);
    let action = format!("read {}", path.display());
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(cannot(action)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot {action}: {error}")),
    }
}

fn spawn_timer(dir: &Path) -> io::Result<Child> {
    // This path works even if an uploaded program has been removed.
    let mut timer = Command::new("/proc/self/exe")
        .arg0("chronik-chaos")
        .args(["agent", "--timer"])
        .arg(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    timer
        .stdout
        .take()
        .expect("the output is piped")
        .read_exact(&mut [0])?;
    Ok(timer)
}

/// The main function of the timer process.
pub(crate) fn run_timer(dir: &Path) -> Result<(), String> {
    setsid().map_err(cannot("leave the agent's session"))?;
    // An operator's `pkill`, or logind at the end of the session, sends SIGTERM to the agent and to this process at once.
    sys::survive_termination_signals();
    let agent = read_content(dir)?.ok_or("there is no undo file")?.agent;
    let heartbeat =
        File::create(dir.join(HEARTBEAT_FILE)).map_err(cannot("create the heartbeat file"))?;
    output::line("armed");

    let (heard, heartbeats) = sync_channel(1);
    thread::spawn(
        move || while io::stdin().read_exact(&mut [0]).is_ok() && heard.send(()).is_ok() {},
    );
    while heartbeats.recv_timeout(AGENT_SILENCE_MAX).is_ok() {
        #[expect(clippy::disallowed_methods, reason = "file times are wall time")]
        let now = SystemTime::now();
        // No error may keep this process from healing.
        let _ = heartbeat.set_modified(now);
    }

    take_over(dir, Some(agent), None).map(drop)
}

/// An agent outlives a killed run while it starts its broker again, or until it notices that the link is dead.
fn is_run_alive(dir: &Path) -> bool {
    let before = read_last_heartbeat(dir);
    wait::until("a heartbeat", HEARTBEAT_WINDOW, || {
        read_last_heartbeat(dir).filter(|time| Some(*time) != before)
    })
    .is_ok()
}

fn read_last_heartbeat(dir: &Path) -> Option<SystemTime> {
    fs::metadata(dir.join(HEARTBEAT_FILE)).ok()?.modified().ok()
}

/// An undo file holds commands, and any user can create a directory in /tmp.
fn is_ours(dir: &Path) -> bool {
    fs::symlink_metadata(dir).is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
}

/// Ends the agent that owns an undo file, and executes the file. With `only`, the file of any other agent is left alone.
fn take_over(
    dir: &Path,
    only: Option<ProcessId>,
    start_cmd: Option<&str>,
) -> Result<Vec<String>, String> {
    if !is_ours(dir) {
        return Ok(Vec::new());
    }
    let Ok(lock) = File::open(dir) else {
        return Ok(Vec::new());
    };
    wait::until("another process to finish healing", LOCK_TIMEOUT, || {
        lock.try_lock().ok()
    })
    .map_err(|late| late.to_string())?;

    let agent = read_content(dir)?.map(|content| content.agent);
    if only.is_some() && only != agent {
        return Ok(Vec::new());
    }

    let mut done = Vec::new();
    if let Some(agent) = agent {
        let has_run = only.is_none() && agent.is_alive() && is_run_alive(dir);
        let sudo = agent.find_sudo();
        if agent.send(Signal::KILL).is_ok() {
            let event = if has_run {
                ENDED_AGENT
            } else {
                "ended an agent that had lost its run"
            };
            done.push(format!("{event}, process {}", agent.pid));
        }
        agent.await_exit(AGENT_EXIT_TIMEOUT)?;

        // When its command is stopped, sudo stops too, and would stay forever. Otherwise it may have exited by now.
        if let Some(sudo) = sudo {
            let _ = sudo.send(Signal::CONT);
        }
    }

    // The agent may have changed the file in its last moment.
    let Some(mut content) = read_content(dir)? else {
        remove_dir(dir)?;
        return Ok(done);
    };
    for action in content.actions.values_mut().flatten() {
        if let Undo::Start(start) = action
            && let Some(start_cmd) = start_cmd
        {
            start.replace_command(start_cmd);
        }
    }
    done.extend(execute_all(dir, content)?);
    Ok(done)
}

/// One failure does not hold back the other actions. The broker starts last, when nothing is in its way.
fn execute_all(dir: &Path, content: Content) -> Result<Vec<String>, String> {
    let mut actions: Vec<Undo> = content.actions.into_values().flatten().collect();
    actions.sort_by_key(Undo::is_start);

    let mut done = Vec::new();
    let mut failures = Vec::new();
    for action in actions {
        match action.execute() {
            Ok(text) => done.push(text),
            Err(text) => failures.push(text),
        }
    }

    if !failures.is_empty() {
        return Err(failures.join("; "));
    }
    remove_dir(dir)?;
    Ok(done)
}

fn remove_dir(dir: &Path) -> Result<(), String> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(cannot(format!("remove {}", dir.display()))),
    }
}

/// Returns the directories of undo files whose names match, including those of other users.
fn list_dirs(is_pod: bool, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let roots: &[&str] = if is_pod {
        &[POD_ROOT]
    } else {
        &[SYSTEM_ROOT, USER_ROOT]
    };
    let mut dirs = Vec::new();
    for root in roots {
        for entry in fs::read_dir(root).into_iter().flatten().flatten() {
            if matches(&entry.file_name().to_string_lossy()) {
                dirs.push(entry.path());
            }
        }
    }
    dirs
}

/// Returns the node that has an undo file and this advertised port.
pub(super) fn identify_node(port: u16) -> Option<BrokerSpec> {
    for dir in list_dirs(false, |name| name.starts_with(DIR_PREFIX)) {
        if is_ours(&dir)
            && let Ok(Some(content)) = read_content(&dir)
            && content.broker.port == port
        {
            return Some(content.broker);
        }
    }
    None
}

/// Executes the undo files of a node, and then removes whatever else has one of our names.
pub(super) fn heal_host(
    cluster_id: Option<&str>,
    node_id: i32,
    is_pod: bool,
    is_listed: bool,
    start_cmd: Option<&str>,
) -> Result<Vec<String>, String> {
    let mut done = Vec::new();
    let wanted = format_dir_name(cluster_id.unwrap_or_default(), node_id);
    let dirs = list_dirs(is_pod, |name| {
        name == wanted || (cluster_id.is_none() && name.starts_with(&wanted))
    });
    for dir in &dirs {
        done.extend(take_over(dir, None, start_cmd)?);
    }
    if let Some(dir) = dirs.iter().find(|dir| !is_ours(dir) && dir.exists()) {
        return Err(format!(
            "{} belongs to another user; log in as the run did, with the same `sudo` in the inventory",
            dir.display()
        ));
    }

    let mut brokers = Broker::list();
    brokers.retain(|broker| broker.is_node(cluster_id, node_id));
    // The host of a pod comes from Kubernetes, so it cannot be the wrong one.
    if is_listed && !is_pod && dirs.is_empty() && brokers.is_empty() {
        return Err("the agent finds neither the broker nor an undo file; check that the broker runs, and `host` and `sudo` in the inventory".into());
    }

    for broker in brokers {
        let namespace = NetworkNamespace::of(broker.pid())?;
        // An agent that cannot list tables could not have created one.
        for table in Table::list(namespace, node_id).unwrap_or_default() {
            done.push(Undo::RemoveTable(table).execute()?);
        }
        if remove_routing_rules(namespace)? {
            done.push("removed the routing rule of a delay".into());
        }
    }
    Ok(done)
}
