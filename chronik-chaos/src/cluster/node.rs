//! One node: its command line, its process, its disk, and whether it is meant to run.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use chronik_local::{Launch, LocalError, Process, free_port, wait};
use chronik_security::credentials::Connector;
use rustix::process::Signal;

use super::admin::AdminEndpoint;
use super::{Addresses, Inventory};
use crate::disk::Layers;
use crate::kafka::{Endpoint, User};
use crate::net::Network;
use crate::remote::RemoteNode;
use crate::scenario::{Fault, Parameters};
use crate::soak::Usage;
use crate::sys;

/// Timeout for a node's graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Node {
    /// Its position among the nodes, from 1.
    pub(crate) number: u32,
    /// The broker id, which equals the number if this tool has started the node.
    pub(crate) id: i32,
    pub(crate) kafka: SocketAddr,
    /// The Kafka listener, for the operator.
    pub(crate) endpoint: Endpoint,
    pub(crate) peer: SocketAddr,
    pub(crate) admin: AdminEndpoint,
    pub(crate) disk: Option<Layers>,
    control: Control,
    /// Number of active faults that keep the node down; it restarts when the last one is healed.
    holds: u32,
    /// The exit status of the last graceful shutdown, unless that was a success.
    pub(crate) failed_stop: Option<ExitStatus>,
}

/// How a node is started and stopped.
#[derive(Debug)]
enum Control {
    /// A process of this run.
    Managed {
        launch: Box<Launch>,
        process: Option<Process>,
    },
    /// A deployed broker, which only its agent touches.
    External(Box<RemoteNode>),
}

impl Node {
    pub(super) fn managed(
        number: u32,
        launch: Launch,
        addresses: Addresses,
        (operator, admin): (&User, &Connector),
        disk: Option<Layers>,
    ) -> Node {
        Node {
            number,
            id: number.cast_signed(),
            kafka: addresses.kafka,
            endpoint: operator.at(addresses.kafka),
            peer: addresses.peer,
            admin: AdminEndpoint::new(addresses.admin, admin),
            disk,
            control: Control::Managed {
                launch: Box::new(launch),
                process: None,
            },
            holds: 0,
            failed_stop: None,
        }
    }

    pub(super) fn external(
        number: u32,
        id: i32,
        kafka: SocketAddr,
        endpoint: Endpoint,
        inventory: &Inventory,
        advertised_host: &str,
    ) -> Node {
        let remote = RemoteNode::new(
            inventory,
            id,
            Some(advertised_host),
            Some(&endpoint.address),
        );
        Node {
            number,
            id,
            kafka,
            endpoint,
            peer: kafka,
            admin: kafka.into(),
            disk: None,
            control: Control::External(Box::new(remote)),
            holds: 0,
            failed_stop: None,
        }
    }

    pub(crate) fn is_external(&self) -> bool {
        self.remote().is_some()
    }

    fn remote(&self) -> Option<&RemoteNode> {
        match &self.control {
            Control::Managed { .. } => None,
            Control::External(remote) => Some(remote),
        }
    }

    pub(crate) fn remote_mut(&mut self) -> &mut RemoteNode {
        match &mut self.control {
            Control::Managed { .. } => unreachable!("only a deployed broker has an agent"),
            Control::External(remote) => remote,
        }
    }

    /// Starts the agent of a deployed broker, if the inventory says how. It ends when the node is dropped.
    pub(crate) fn connect_agent(
        &mut self,
        cluster_id: &str,
        run_time: Duration,
    ) -> Result<(), String> {
        self.remote_mut().connect(cluster_id, run_time)
    }

    /// Returns why the host of a deployed broker does not allow this fault.
    pub(crate) fn refusal(&self, fault: Fault, with: &Parameters) -> Option<String> {
        self.remote()?.refusal(fault, with)
    }

    pub(crate) fn caveat(&self, fault: Fault) -> Option<String> {
        self.remote()?.caveat(fault).map(str::to_owned)
    }

    pub(crate) fn agent_failure(&self) -> Option<String> {
        self.remote()?.agent_failure()
    }

    /// `None` if the node is down, or is deployed and has no agent.
    pub(crate) fn usage(&self) -> Option<Usage> {
        match self.remote() {
            Some(remote) => remote.measure_usage(),
            None => Usage::measure(self.pid()?, &self.data_dir()),
        }
    }

    pub(crate) fn log(&self) -> Option<&Path> {
        match &self.control {
            Control::Managed { launch, .. } => Some(&launch.log),
            Control::External(_) => None,
        }
    }

    /// The node's working directory; `None` for an external node, whose files are never touched.
    pub(crate) fn dir(&self) -> Option<&Path> {
        match &self.control {
            Control::Managed { launch, .. } => Some(&launch.working_dir),
            Control::External(_) => None,
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir()
            .expect("file faults need a node that this tool started")
            .join("data")
    }

    /// The node's settings as environment variables, for the commands that work on a stopped node.
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        let Control::Managed { launch, .. } = &self.control else {
            return Vec::new();
        };

        let own = [
            (
                "CHRONIK_NODE_DATA_DIR",
                self.data_dir().display().to_string(),
            ),
            ("CHRONIK_KAFKA_LISTEN", self.kafka.to_string()),
            ("CHRONIK_PEER_LISTEN", self.peer.to_string()),
            ("CHRONIK_ADMIN_LISTEN", self.admin.address.to_string()),
        ];
        let own = own.map(|(name, value)| (name.to_owned(), value));
        launch.next_environment().into_iter().chain(own).collect()
    }

    /// A node with the same id and settings on the same host, with an empty directory and ports of its own.
    pub(crate) fn duplicate(&self) -> Result<Node, LocalError> {
        let Control::Managed { launch, .. } = &self.control else {
            unreachable!("only a node that this tool started is duplicated");
        };

        let free =
            |address: SocketAddr| free_port().map(|port| SocketAddr::new(address.ip(), port));
        let addresses = Addresses {
            kafka: free(self.kafka)?,
            peer: free(self.peer)?,
            admin: free(self.admin.address)?,
        };

        // The node's own entry in `cluster.peers` changes with its address.
        let data_dir = launch.working_dir.join("duplicate");
        let changes = [
            (self.kafka.to_string(), addresses.kafka.to_string()),
            (self.peer.to_string(), addresses.peer.to_string()),
            (self.admin.address.to_string(), addresses.admin.to_string()),
            (
                self.data_dir().display().to_string(),
                data_dir.display().to_string(),
            ),
        ];

        let change = |text: String| {
            changes
                .iter()
                .fold(text, |text, (from, to)| text.replace(from, to))
        };
        let mut second = Launch::clone(launch);
        for arg in &mut second.args {
            *arg = change(arg.to_string_lossy().into_owned()).into();
        }
        for (_, value) in &mut second.environment {
            *value = change(value.clone());
        }

        second.log = data_dir.with_extension("log");
        // An earlier duplicate may have left them.
        let _ = fs::remove_dir_all(&data_dir);
        let _ = fs::remove_file(&second.log);
        let credentials = (&self.endpoint.user, &self.admin.connector);

        Ok(Node::managed(
            self.number,
            second,
            addresses,
            credentials,
            None,
        ))
    }

    pub(crate) fn has_variable(&self, name: &str, value: &str) -> bool {
        match &self.control {
            Control::Managed { launch, .. } => launch
                .environment
                .iter()
                .any(|(key, found)| key == name && found == value),
            Control::External(_) => false,
        }
    }

    /// Sets or removes an environment variable, from the next start on.
    pub(crate) fn set_variable(&mut self, name: &str, value: Option<&str>) {
        if let Control::Managed { launch, .. } = &mut self.control {
            launch.environment.retain(|(key, _)| key != name);
            let variable = value.map(|value| (name.to_owned(), value.to_owned()));
            launch.environment.extend(variable);
        }
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        match &self.control {
            Control::Managed { process, .. } => process.as_ref().map(Process::pid),
            Control::External(_) => None,
        }
    }

    /// Starts the process on its host; it may take a while until it serves.
    pub(crate) fn start(&mut self, network: Option<&Network>) -> Result<(), LocalError> {
        let (launch, process) = match &mut self.control {
            Control::Managed { launch, process } => (launch, process),
            // Its agent starts it when the fault is healed.
            Control::External(_) => return Ok(()),
        };
        if process.is_some() {
            return Ok(());
        }

        let spawn = || launch.spawn();
        *process = Some(match network {
            Some(network) => network.hosts[self.number as usize].enter(spawn)?,
            None => spawn()?,
        });
        Ok(())
    }

    pub(crate) fn await_serving(
        &mut self,
        network: Option<&Network>,
        timeout: Duration,
    ) -> Result<(), LocalError> {
        let endpoint = self.endpoint.clone();
        let serves = move || endpoint.is_serving();
        self.await_condition(network, "the first Kafka response", timeout, serves)
    }

    /// Waits on the node's host until `is_met`; fails if the process ends before.
    pub(crate) fn await_condition(
        &mut self,
        network: Option<&Network>,
        condition: &'static str,
        timeout: Duration,
        is_met: impl Fn() -> bool + Sync,
    ) -> Result<(), LocalError> {
        let number = self.number as usize;
        let mut status_of = || match &mut self.control {
            Control::Managed { process, .. } => process.as_mut().map(Process::exit_status),
            Control::External(_) => Some(None),
        };
        let mut poll = || {
            wait::until(condition, timeout, || {
                match status_of() {
                    // It was stopped meanwhile.
                    None => Some(None),
                    _ if is_met() => Some(None),
                    Some(status) => status.map(Some),
                }
            })
        };

        let outcome = match network {
            Some(network) => network.hosts[number].enter(poll),
            None => poll(),
        };
        match (outcome?, &self.control) {
            (Some(status), Control::Managed { launch, .. }) => Err(LocalError::Died {
                name: launch.name.clone(),
                condition,
                status,
                log: launch.log.clone(),
                tail: launch.log_tail(),
            }),
            _ => Ok(()),
        }
    }

    /// Sends SIGKILL; returns a description of the exit status as proof.
    pub(crate) fn kill(&mut self) -> Result<String, LocalError> {
        let process = match &mut self.control {
            Control::Managed { process, .. } => process.take(),
            Control::External(_) => unreachable!("only its agent kills a deployed broker"),
        };
        let Some(mut process) = process else {
            return Ok("not running".into());
        };

        let status = process.kill()?;
        Ok(match status.signal() {
            Some(signal) => format!("killed by signal {signal}"),
            None => format!("already exited with {status}"),
        })
    }

    /// Sends SIGTERM and waits. A process that hangs is left running, so that it can be examined.
    pub(crate) fn stop(&mut self) -> Result<String, LocalError> {
        let process = match &mut self.control {
            Control::Managed { process, .. } => process,
            Control::External(_) => unreachable!("only its agent stops a deployed broker"),
        };
        let Some(running) = process.as_mut() else {
            return Ok("not running".into());
        };

        let status = running.stop(STOP_TIMEOUT)?;
        *process = None;
        self.failed_stop = (!status.success()).then_some(status);
        Ok(format!("shut down gracefully with {status}"))
    }

    pub(crate) fn pause(&self) -> Result<String, LocalError> {
        let Some(pid) = self.pid() else {
            return Ok("not running".into());
        };
        chronik_local::pause(pid)?;
        Ok("state T".into())
    }

    pub(crate) fn resume(&self) -> Result<(), LocalError> {
        match self.pid() {
            Some(pid) => signal(pid, Signal::CONT),
            None => Ok(()),
        }
    }

    /// Sends SIGHUP, on which a secured node reads its TLS files again.
    pub(crate) fn hang_up(&self) -> Result<(), LocalError> {
        self.pid().map_or(Ok(()), |pid| signal(pid, Signal::HUP))
    }

    /// Returns the exit status if the process exited without a fault having stopped it.
    pub(crate) fn unexpected_exit(&mut self) -> Option<ExitStatus> {
        let Control::Managed { process, .. } = &mut self.control else {
            return None;
        };
        let status = process.as_mut()?.exit_status()?;
        *process = None;
        Some(status)
    }

    pub(crate) fn hold(&mut self) {
        self.holds += 1;
    }

    /// Whether this was the last fault that kept it down.
    pub(crate) fn release(&mut self) -> bool {
        self.holds = self.holds.saturating_sub(1);
        self.holds == 0
    }

    pub(crate) fn is_held(&self) -> bool {
        self.holds > 0
    }

    pub(crate) fn is_running(&self) -> bool {
        match &self.control {
            Control::Managed { process, .. } => process.is_some(),
            Control::External(_) => !self.is_held(),
        }
    }
}

fn signal(pid: u32, signal: Signal) -> Result<(), LocalError> {
    sys::send_signal(pid, signal).map_err(|source| LocalError::Signal { pid, source })
}
