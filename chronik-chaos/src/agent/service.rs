//! Kills, stops and starts a broker, through systemd or with the inventory's `start_cmd`.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::broker::Broker;
use super::host::{cannot, require_root, run};
use super::process::read_proc_file;
use super::protocol::{BrokerSpec, ProcessId, Supervisor};
use super::start_command::{self, check_executable, check_exists};

pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(150);
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Looking for a broker reads the open files of all processes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Checks that the broker could be started again.
pub(super) fn check(broker: &Broker, supervisor: &Supervisor) -> Result<(), String> {
    match supervisor {
        Supervisor::Unknown => Err(
            "the broker could not be started again; set `unit` or `start_cmd` in the inventory"
                .into(),
        ),
        Supervisor::Systemd { unit } => check_unit(broker, unit),
        Supervisor::Command { start_cmd } => start_command::check(start_cmd)
            .map_err(|reason| format!("`start_cmd` could not start the broker again: {reason}")),
        Supervisor::Kubelet { .. } => Ok(()),
    }
}

fn check_unit(broker: &Broker, unit: &str) -> Result<(), String> {
    require_root()?;
    let of_unit = read_property(unit, "ControlGroup")?;

    let cgroups = read_proc_file(broker.pid(), "cgroup");
    let mut paths = cgroups
        .lines()
        .filter_map(|line| line.splitn(3, ':').nth(2));
    if !of_unit.ends_with(".service") || !paths.any(|path| Path::new(path).starts_with(&of_unit)) {
        return Err(format!(
            "the broker does not run in the service `{unit}`; correct `unit` in the inventory"
        ));
    }

    // Stopping the unit must not take a second node with it.
    for neighbor in broker.list_neighbors() {
        if read_proc_file(neighbor.pid(), "cgroup").contains(&of_unit) {
            return Err(format!("the service `{unit}` runs another broker too"));
        }
    }

    // systemd forgets a transient unit as soon as it has stopped.
    if read_property(unit, "Transient")? == "yes" {
        return Err(format!(
            "the service `{unit}` is transient, so it could not be started again"
        ));
    }

    check_startable(unit)
        .map_err(|reason| format!("the service `{unit}` could not be started again: {reason}"))?;

    // systemd stops a unit with `BindsTo=` whenever the broker stops, and starts it again only if the broker wants it.
    let wanted = read_property(unit, "Wants")?;
    for bound in read_property(unit, "BoundBy")?.split_whitespace() {
        if !wanted.split_whitespace().any(|name| name == bound) {
            return Err(format!(
                "`{bound}` would stop with the broker and not start again; add `Wants={bound}` to the service `{unit}`"
            ));
        }
    }
    Ok(())
}

/// A service keeps running after it has been masked, or after its files have been removed.
fn check_startable(unit: &str) -> Result<(), String> {
    let state = read_property(unit, "LoadState")?;
    if state != "loaded" {
        return Err(format!("its state is `{state}`"));
    }
    if read_property(unit, "RefuseManualStart")? == "yes" {
        return Err("it has `RefuseManualStart=yes`".into());
    }
    check_exists(Path::new(&read_property(unit, "FragmentPath")?))?;

    for line in read_property(unit, "EnvironmentFiles")?.lines() {
        if let Some(file) = line.strip_suffix(" (ignore_errors=no)")
            && !file.contains(['*', '?', '['])
        {
            check_exists(Path::new(file))?;
        }
    }

    // With mounts of its own, the service sees other files than the agent.
    if !read_property(unit, "RootDirectory,RootImage,BindPaths,BindReadOnlyPaths")?.is_empty() {
        return Ok(());
    }
    for line in read_property(unit, "ExecStartPre,ExecStart")?.lines() {
        if let Some(fields) = line.strip_prefix("{ path=")
            && let Some((program, _)) = fields.split_once(" ; ")
            && program.starts_with('/')
            && fields.contains("ignore_errors=no")
        {
            check_executable(Path::new(program))?;
        }
    }
    Ok(())
}

fn read_property(unit: &str, name: &str) -> Result<String, String> {
    let shown = run(
        "systemctl",
        &["show", "--value", "--property", name, "--", unit],
    )?;
    Ok(shown.trim().to_owned())
}

/// A plain `systemctl stop` also stops the services that require the broker, and `start` does not bring them back.
fn stop_unit(unit: &str) -> Result<(), String> {
    run(
        "systemctl",
        &["stop", "--job-mode=ignore-requirements", "--", unit],
    )
    .map(drop)
}

pub(super) fn kill(process: ProcessId, supervisor: &Supervisor) -> Result<String, String> {
    process.send(Signal::KILL)?;
    if let Supervisor::Systemd { unit } = supervisor {
        // Otherwise `Restart=` would end the fault early.
        stop_unit(unit)?;
    }
    process.await_exit(STOP_TIMEOUT)?;
    Ok(format!("process {} is gone after SIGKILL", process.pid))
}

pub(super) fn stop(process: ProcessId, supervisor: &Supervisor) -> Result<String, String> {
    let begun = Instant::now();
    let method = if let Supervisor::Systemd { unit } = supervisor {
        stop_unit(unit)?;
        "systemctl stop"
    } else {
        process.send(Signal::TERM)?;
        "SIGTERM"
    };

    process.await_exit(STOP_TIMEOUT)?;
    let taken_ms = begun.elapsed().as_millis();
    Ok(format!(
        "process {} exited {taken_ms} ms after {method}",
        process.pid
    ))
}

/// The undo action of a fault that may end the broker's process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Start {
    spec: BrokerSpec,
    old: ProcessId,
    data_dirs: Vec<PathBuf>,
    /// The old process may be on its way out. If it is still there after this time, it has survived the fault.
    exit_timeout: Duration,
    /// The name of the transient timer unit, on a host with systemd.
    timer: String,
}

impl Start {
    pub(super) fn new(
        spec: &BrokerSpec,
        broker: &Broker,
        exit_timeout: Duration,
        timer: String,
    ) -> Start {
        Start {
            spec: spec.clone(),
            old: broker.location.process,
            data_dirs: broker.data_dirs.clone(),
            exit_timeout,
            timer,
        }
    }

    pub(super) fn replace_command(&mut self, corrected: &str) {
        if let Supervisor::Command { start_cmd } = &mut self.spec.supervisor {
            corrected.clone_into(start_cmd);
        }
    }

    /// Has systemd start the broker after the deadline, even if all our processes are killed.
    pub(super) fn arm_timer(&self, deadline: Duration) -> Result<(), String> {
        let Supervisor::Systemd { unit } = &self.spec.supervisor else {
            return Ok(());
        };

        let name = format!("--unit={}", self.timer);
        let when = format!("--on-active={}s", (deadline + self.exit_timeout).as_secs());
        let arguments = [
            name.as_str(),
            when.as_str(),
            "--timer-property=AccuracySec=1s",
            "--timer-property=RemainAfterElapse=no",
            "--collect",
            "systemctl",
            "start",
            "--",
            unit.as_str(),
        ];
        run("systemd-run", &arguments).map(drop)
    }

    pub(super) fn disarm_timer(&self) {
        if matches!(self.spec.supervisor, Supervisor::Systemd { .. }) {
            // The unit is gone if the timer has elapsed.
            let _ = run("systemctl", &["stop", &format!("{}.timer", self.timer)]);
        }
    }

    /// Starts the broker unless it runs, and waits until it has a listener.
    pub(super) fn execute(&self) -> Result<String, String> {
        if self.old.await_exit(self.exit_timeout).is_err() {
            if Broker::find(&self.spec).is_ok() {
                self.disarm_timer();
                return Ok(format!("process {} kept running", self.old.pid));
            }
            // It has closed its listener, so it is shutting down.
            self.old.await_exit(STOP_TIMEOUT)?;
        }

        let was_started = self.find_successor().is_some();
        let mut command = None;
        match &self.spec.supervisor {
            Supervisor::Systemd { unit } => {
                // Repeated faults may have used up the unit's `StartLimitBurst`. This fails if it is not loaded.
                let _ = run("systemctl", &["reset-failed", "--", unit]);
                run("systemctl", &["start", "--no-block", "--", unit])?;
            }
            Supervisor::Command { start_cmd } if !was_started => {
                command = Some(spawn_detached(start_cmd)?);
            }
            _ => {}
        }

        let pid = self.await_listener(command)?;
        self.disarm_timer();
        if was_started {
            return Ok(format!(
                "the broker runs again as process {pid}, which was started before the fault's end"
            ));
        }
        Ok(format!("the broker runs again as process {pid}"))
    }

    /// Any listener will do: Kafka opens the advertised one only once it has a quorum.
    fn await_listener(&self, mut command: Option<Child>) -> Result<u32, String> {
        let begun = Instant::now();
        while begun.elapsed() < START_TIMEOUT {
            if let Some(broker) = self.find_successor()
                && !broker.location.ports.is_empty()
            {
                return Ok(broker.pid());
            }
            if let Some(command) = &mut command
                && let Ok(Some(status)) = command.try_wait()
                && !status.success()
            {
                return Err(format!(
                    "the broker is down, because `start_cmd` failed with {status}; correct it in the inventory, and run `chronik-chaos heal --target ...`"
                ));
            }
            if let Supervisor::Systemd { unit } = &self.spec.supervisor
                && read_property(unit, "ActiveState")? == "failed"
            {
                return Err(format!(
                    "the broker is down, because its service failed to start; see `journalctl -u {unit}`"
                ));
            }
            sleep(POLL_INTERVAL);
        }

        Err(format!(
            "the broker does not listen {START_TIMEOUT:?} after its start; see its log"
        ))
    }

    fn find_successor(&self) -> Option<Broker> {
        Broker::list().into_iter().find(|broker| {
            broker.is_node(Some(self.spec.cluster_id.as_str()), self.spec.node_id)
                && broker.data_dirs == self.data_dirs
                && broker.location.process.started > self.old.started
        })
    }
}

/// The command may return at once or be the broker itself. Either way the broker outlives the agent, so it must not
/// inherit the agent's pipes or process group.
fn spawn_detached(start_cmd: &str) -> Result<Child, String> {
    Command::new("sh")
        .args(["-c", start_cmd])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .map_err(cannot("run `start_cmd`"))
}
