//! A deployed broker as the tool sees it: its agent, what its host allows, and where its process was last found.

use std::collections::BTreeMap;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use super::controllers::{ControllerLinks, Controllers};
use super::kubernetes::PodTransport;
use super::link::Link;
use super::transport::{Local, Ssh, Transport};
use crate::agent::protocol::{
    Action, BrokerSpec, FAULTS, FaultId, Location, ProcessId, Request, Response, Supervisor,
};
use crate::cluster::Inventory;
use crate::scenario::{Fault, Parameters};
use crate::soak::Usage;
use crate::span::Span;

/// An agent heals a fault by itself this long after the tool should have done so.
pub(crate) const DEADLINE_MARGIN: Duration = Duration::from_secs(10);
/// The kubelet waits up to five minutes before it restarts a container that has failed repeatedly.
const KUBELET_TIMEOUT: Duration = Duration::from_secs(420);
const KUBELET_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How much longer than its run an agent's pod may live. It covers the prompt for consent, and all of `doctor` and `heal`.
const LIFETIME_MARGIN: Duration = Duration::from_secs(3600);

const NO_TRANSPORT: &str =
    "it needs an agent; give --target an inventory file with `ssh`, `kubernetes` or `local`";
const UNEXPECTED: &str = "the agent's response does not fit the request";

#[derive(Debug)]
pub(crate) struct RemoteNode {
    spec: BrokerSpec,
    transport: Option<Box<dyn Transport>>,
    link: Option<Link>,
    /// The Kubernetes node on which the agent runs.
    agent_host: Option<String>,
    /// The longest time for which a run needs the agent.
    run_time: Duration,
    refusals: BTreeMap<Fault, String>,
    location: Option<Location>,
    /// Only if an isolation has to cut the broker off from them, and can.
    controllers: Option<Controllers>,
}

/// A fault that is in effect on one node.
#[derive(Debug)]
pub(crate) enum RemoteFault {
    /// The agent heals it.
    Held(FaultId),
    /// The process of a pod has ended, and Kubernetes replaces it.
    Ended { old: ProcessId, evidence: String },
}

impl RemoteNode {
    /// `address` is the advertised `HOST:PORT`. This performs no I/O.
    pub(crate) fn new(
        inventory: &Inventory,
        id: i32,
        host: Option<&str>,
        address: Option<&str>,
    ) -> RemoteNode {
        let settings = inventory.settings_of(id, host);
        // A node's own `start_cmd` is an exception to a common `unit`.
        let has_own_command = inventory
            .node
            .get(&id.to_string())
            .is_some_and(|own| own.start_cmd.is_some());
        let supervisor = match (settings.unit.clone(), settings.start_cmd.clone()) {
            (Some(unit), _) if !has_own_command => Supervisor::Systemd { unit },
            (_, Some(start_cmd)) => Supervisor::Command { start_cmd },
            _ => Supervisor::Unknown,
        };

        let mut transport: Option<Box<dyn Transport>> = None;
        if let Some(kubernetes) = &inventory.kubernetes {
            transport = Some(Box::new(PodTransport::new(kubernetes, id)));
        } else if inventory.ssh.is_some() {
            let upload = inventory.upload;
            transport = Some(Box::new(Ssh {
                id,
                settings,
                upload,
            }));
        } else if inventory.local.is_some() {
            transport = Some(Box::new(Local { settings }));
        }

        let port = address.and_then(|address| address.rsplit_once(':')?.1.parse::<u16>().ok());
        RemoteNode {
            spec: BrokerSpec {
                cluster_id: String::new(),
                node_id: id,
                port: port.unwrap_or_default(),
                supervisor,
            },
            transport,
            link: None,
            agent_host: None,
            run_time: Duration::ZERO,
            refusals: BTreeMap::new(),
            location: None,
            controllers: None,
        }
    }

    /// The node and how it is reached, as in `n7 (ssh admin@kafka-7)`.
    pub(crate) fn describe(&self) -> String {
        let id = self.spec.node_id;
        match &self.transport {
            Some(transport) => format!("n{id} ({})", transport.describe()),
            None => format!("n{id}"),
        }
    }

    /// Starts the agent, if the inventory says how, and asks what the host allows.
    pub(crate) fn connect(&mut self, cluster_id: &str, run_time: Duration) -> Result<(), String> {
        if self.transport.is_none() {
            return Ok(());
        }

        self.spec.cluster_id = cluster_id.to_owned();
        self.run_time = run_time;
        self.locate()?;
        let Response::Checked(refusals) = self.call(Request::Check(self.spec.clone()))? else {
            return Err(UNEXPECTED.into());
        };
        self.refusals = refusals;
        Ok(())
    }

    pub(crate) fn has_agent(&self) -> bool {
        self.link.is_some()
    }

    pub(crate) fn agent_failure(&self) -> Option<String> {
        self.link.as_ref()?.failure()
    }

    /// Returns why the fault cannot be injected on this node.
    pub(crate) fn refusal(&self, fault: Fault, with: &Parameters) -> Option<String> {
        let is_known = fault == Fault::Storm || FAULTS.contains(&fault);
        if !is_known || fault.needs_chronik(with) {
            return Some("it works only on a cluster that this tool has started".into());
        }
        if fault == Fault::Storm {
            return None;
        }
        if !self.has_agent() {
            return Some(NO_TRANSPORT.into());
        }
        if fault == Fault::SlowDisk && with.bytes_per_second.is_some() {
            return Some("the agent limits only `operations_per_second` of a disk".into());
        }
        // A cgroup takes zero as no limit.
        if with.operations_per_second == Some(0) {
            return Some("`operations_per_second` must be at least 1".into());
        }
        self.refusals.get(&fault).cloned()
    }

    /// Returns how the fault differs here from what its scenario says.
    pub(crate) fn caveat(&self, fault: Fault) -> Option<&'static str> {
        let is_pod = self.spec.supervisor.is_kubelet();
        match fault {
            Fault::Kill if is_pod => {
                Some("the kubelet restarts the container by itself, so `for` cannot be kept")
            }
            Fault::Stop if is_pod => {
                Some("the pod is evicted and replaced at once, so `for` cannot be kept")
            }
            Fault::Pause if is_pod => Some(
                "a pause of more than a minute fails the chart's liveness probe, so the broker also restarts",
            ),
            Fault::Kill | Fault::Stop | Fault::Restart if self.start_cmd().is_some() => Some(
                "NOT checked that `start_cmd` works, because it cannot be tried while the broker runs",
            ),
            Fault::Delay => Some("only the packets that the node sends are delayed"),
            Fault::DiskFull => {
                Some("a broker may exit when its disk is full, and is then started again")
            }
            _ => None,
        }
    }

    /// Looks for the broker's process and its sockets as they are now.
    pub(crate) fn locate(&mut self) -> Result<&Location, String> {
        self.follow_broker()?;
        let Response::Located(location) = self.call(Request::Locate(self.spec.clone()))? else {
            return Err(UNEXPECTED.into());
        };
        Ok(self.location.insert(location))
    }

    pub(crate) fn last_location(&self) -> Option<&Location> {
        self.location.as_ref()
    }

    /// Makes the links to these controllers a part of every isolation, or returns why they cannot be cut.
    pub(crate) fn set_controllers(&mut self, controllers: Controllers) -> Result<(), String> {
        self.resolve_controllers(&controllers)?;
        self.controllers = Some(controllers);
        Ok(())
    }

    /// Looks the controllers up again, because their addresses may have changed since the plan.
    pub(crate) fn find_controller_links(&self) -> Result<ControllerLinks, String> {
        match &self.controllers {
            Some(controllers) => self.resolve_controllers(controllers),
            None => Ok(ControllerLinks::default()),
        }
    }

    fn resolve_controllers(&self, controllers: &Controllers) -> Result<ControllerLinks, String> {
        let request = Request::Resolve {
            broker: self.spec.clone(),
            addresses: controllers.addresses.clone(),
        };
        let Response::Resolved(resolved) = self.call(request)? else {
            return Err(UNEXPECTED.into());
        };
        let location = self.location.as_ref().ok_or(NO_TRANSPORT)?;
        controllers.select_links(&location.addresses, resolved)
    }

    fn start_cmd(&self) -> Option<&str> {
        match &self.spec.supervisor {
            Supervisor::Command { start_cmd } => Some(start_cmd),
            _ => None,
        }
    }

    pub(crate) fn measure_usage(&self) -> Option<Usage> {
        match self.call(Request::Measure(self.spec.clone())) {
            Ok(Response::Measured(usage)) => Some(usage),
            _ => None,
        }
    }

    pub(crate) fn inject(
        &mut self,
        action: Action,
        lasts: Duration,
    ) -> Result<RemoteFault, String> {
        let fault = action.fault();
        let old = self.locate()?.process;
        let is_pod = self.spec.supervisor.is_kubelet();
        if is_pod && fault == Fault::Stop {
            let evidence = self.evict_pod()?;
            return Ok(RemoteFault::Ended { old, evidence });
        }

        let request = Request::Inject {
            broker: self.spec.clone(),
            action: Box::new(action),
            deadline: Span(lasts + DEADLINE_MARGIN),
        };
        let Response::Injected(id) = self.call(request)? else {
            return Err(UNEXPECTED.into());
        };

        if is_pod && fault == Fault::Kill {
            let evidence = self.heal(&RemoteFault::Held(id))?;
            return Ok(RemoteFault::Ended { old, evidence });
        }
        Ok(RemoteFault::Held(id))
    }

    /// Returns the proof of the fault's effect.
    pub(crate) fn heal(&mut self, fault: &RemoteFault) -> Result<String, String> {
        match fault {
            RemoteFault::Held(id) => match self.call(Request::Heal(*id)) {
                Ok(Response::Healed(proof)) => Ok(proof),
                Ok(_) => Err(UNEXPECTED.into()),
                Err(error) if self.agent_failure().is_some() => {
                    Err(format!("{error}; the host ends the fault by itself"))
                }
                Err(error) => Err(error),
            },
            RemoteFault::Ended { old, evidence } => self.await_kubelet(|node| {
                let new = node.locate()?.process;
                if new == *old {
                    return Err("the old process still runs".into());
                }
                Ok(format!(
                    "{evidence}, and the broker runs again as process {}",
                    new.pid
                ))
            }),
        }
    }

    /// Asks the host of an address which broker it has. It knows that if a run has injected a fault there.
    pub(crate) fn identify(inventory: &Inventory, host: &str, address: &str) -> Option<BrokerSpec> {
        const UNKNOWN_ID: i32 = -1;

        let destination = inventory.ssh.as_ref().and_then(|ssh| ssh.host.as_deref());
        if inventory.kubernetes.is_some() || destination.is_some_and(|text| text.contains("{id}")) {
            return None;
        }

        let mut node = RemoteNode::new(inventory, UNKNOWN_ID, Some(host), Some(address));
        node.follow_broker().ok()?;
        match node.call(Request::Identify {
            port: node.spec.port,
        }) {
            Ok(Response::Identified(broker)) => broker,
            _ => None,
        }
    }

    /// Ends the faults of any run on this node, and removes what runs have left. Returns a line for each thing.
    pub(crate) fn heal_host(
        &mut self,
        cluster_id: Option<&str>,
        is_listed: bool,
    ) -> Result<Vec<String>, String> {
        let mut done = Vec::new();
        if let Some(hosts) = self.transport()?.list_hosts_to_heal()? {
            if hosts.is_empty() && is_listed {
                return Err("the broker runs, but not in this pod; check `context`, `namespace` and `pod` in the inventory".into());
            }
            for host in hosts {
                self.agent_host = Some(host);
                done.extend(self.heal_with_agent(cluster_id, is_listed)?);
            }
        } else {
            done.extend(self.heal_with_agent(cluster_id, is_listed)?);
        }

        done.extend(self.transport()?.remove_leftovers()?);
        Ok(done)
    }

    fn heal_with_agent(
        &mut self,
        cluster_id: Option<&str>,
        is_listed: bool,
    ) -> Result<Vec<String>, String> {
        self.start_agent()?;
        let request = Request::HealHost {
            cluster_id: cluster_id.map(str::to_owned),
            node_id: self.spec.node_id,
            is_pod: self.agent_host.is_some(),
            is_listed,
            start_cmd: self.start_cmd().map(str::to_owned),
        };
        let Response::HealedHost(done) = self.call(request)? else {
            return Err(UNEXPECTED.into());
        };

        self.disconnect();
        Ok(done)
    }

    /// Makes sure that an agent was started on the broker's host, which may change with each new pod.
    fn follow_broker(&mut self) -> Result<(), String> {
        if let Some(pod) = self.transport()?.locate()? {
            if self.agent_host.as_ref() != Some(&pod.host) {
                self.disconnect();
            }
            self.agent_host = Some(pod.host);
            self.spec.supervisor = Supervisor::Kubelet { pod_uid: pod.uid };
        }
        self.start_agent()
    }

    /// Does nothing if there is one already.
    fn start_agent(&mut self) -> Result<(), String> {
        if self.link.is_none() {
            let transport = self.transport()?;
            let link = transport
                .prepare(
                    self.agent_host.as_deref(),
                    self.run_time.saturating_add(LIFETIME_MARGIN),
                )
                .and_then(Link::open)
                .inspect_err(|_| transport.release())?;
            self.link = Some(link);
        }
        Ok(())
    }

    fn disconnect(&mut self) {
        let Some(link) = self.link.take() else {
            return;
        };
        drop(link);
        if let Some(transport) = &self.transport {
            transport.release();
        }
    }

    fn evict_pod(&mut self) -> Result<String, String> {
        let old = self.spec.supervisor.clone();
        self.transport()?.evict()?;
        self.await_kubelet(|node| {
            node.follow_broker()?;
            if node.spec.supervisor == old {
                return Err("the evicted pod is still there".into());
            }
            Ok("the pod was evicted and replaced".into())
        })
    }

    /// Repeats `observe` until it succeeds.
    fn await_kubelet(
        &mut self,
        observe: impl Fn(&mut RemoteNode) -> Result<String, String>,
    ) -> Result<String, String> {
        let begun = Instant::now();
        loop {
            let observed = observe(self);
            if observed.is_ok()
                || self.agent_failure().is_some()
                || begun.elapsed() > KUBELET_TIMEOUT
            {
                return observed;
            }
            sleep(KUBELET_POLL_INTERVAL);
        }
    }

    fn transport(&self) -> Result<&dyn Transport, String> {
        match &self.transport {
            Some(transport) => Ok(transport.as_ref()),
            None => Err(NO_TRANSPORT.into()),
        }
    }

    fn call(&self, request: Request) -> Result<Response, String> {
        self.link.as_ref().ok_or(NO_TRANSPORT)?.call(request)
    }
}

impl Drop for RemoteNode {
    fn drop(&mut self) {
        self.disconnect();
    }
}

/// Works on several hosts at once, so that one that is slow or unreachable does not hold back the others.
pub(crate) fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    let work = &work;
    thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(move || work(item)))
            .collect();
        threads
            .into_iter()
            .map(|thread| {
                thread
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })
            .collect()
    })
}
