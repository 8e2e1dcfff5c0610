//! The active faults of an agent: checks each one, records how to undo it, injects it, and heals it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::process::ChildStdin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::ballast::{self, Ballast};
use super::broker::Broker;
use super::delay::{self, DelayLine};
use super::firewall::{self, Rules, Table, Treatment};
use super::host::NetworkNamespace;
use super::pause::{self, Pause};
use super::protocol::{Action, BrokerSpec, FaultId, Traffic};
use super::service::{self, STOP_TIMEOUT, Start};
use super::throttle::{Throttle, WriteLimit};
use super::undo::{Undo, UndoFile};
use crate::net::prove_delay;
use crate::scenario::Fault;

/// How long a broker may take to exit after SIGKILL, or after a write has found its disk full.
const CRASH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Faults {
    last_id: FaultId,
    active: BTreeMap<FaultId, ActiveFault>,
    /// The results of faults that reached their deadline, until the tool asks for them.
    expired: BTreeMap<FaultId, Result<String, String>>,
    undo_file: Option<UndoFile>,
    timer_input: Arc<OnceLock<ChildStdin>>,
}

struct ActiveFault {
    fault: Fault,
    ends: Instant,
    effect: Effect,
}

/// What the agent holds while a fault lasts.
enum Effect {
    Exited {
        evidence: String,
    },
    Paused(Pause),
    Dropping(Table),
    Delaying {
        line: DelayLine,
        table: Table,
        round_trip: Option<String>,
    },
    Filled(Ballast),
    Throttled(Throttle),
}

/// One fault that is being injected.
struct Injection<'a> {
    id: FaultId,
    spec: &'a BrokerSpec,
    broker: &'a Broker,
    deadline: Duration,
    undo_file: &'a mut UndoFile,
}

impl Faults {
    /// `timer_input` is set when the first fault starts the timer process.
    pub(super) fn new(timer_input: Arc<OnceLock<ChildStdin>>) -> Faults {
        Faults {
            last_id: 0,
            active: BTreeMap::new(),
            expired: BTreeMap::new(),
            undo_file: None,
            timer_input,
        }
    }

    /// Returns why the fault cannot be injected now. It changes nothing.
    pub(super) fn check(
        &self,
        fault: Fault,
        spec: &BrokerSpec,
        broker: &Broker,
    ) -> Result<(), String> {
        if self.undo_file.is_none() {
            UndoFile::check_absent(spec)?;
        }
        let may_overlap = matches!(fault, Fault::Partition | Fault::Loss);
        if !may_overlap && self.active.values().any(|active| active.fault == fault) {
            return Err(format!("the node already has the fault `{fault}`"));
        }

        match fault {
            Fault::Kill | Fault::Stop | Fault::Restart => service::check(broker, &spec.supervisor),
            Fault::Pause => pause::check(broker),
            Fault::Partition | Fault::Loss => firewall::check(broker),
            Fault::Delay => {
                firewall::check(broker)?;
                delay::check()
            }
            Fault::DiskFull => {
                ballast::check(broker)?;
                service::check(broker, &spec.supervisor)
            }
            Fault::SlowDisk if spec.supervisor.is_kubelet() => {
                Err("nothing would lift the limit if the agent's pod were killed".into())
            }
            Fault::SlowDisk => WriteLimit::find(broker).map(drop),
            _ => Err("an agent cannot inject it".into()),
        }
    }

    /// A fault that fails halfway is undone.
    pub(super) fn inject(
        &mut self,
        spec: &BrokerSpec,
        action: &Action,
        deadline: Duration,
    ) -> Result<FaultId, String> {
        let fault = action.fault();
        let broker = Broker::find(spec)?;
        self.check(fault, spec, &broker)?;

        let mut undo_file = match self.undo_file.take() {
            Some(undo_file) => undo_file,
            None => UndoFile::create(spec)?,
        };
        if let Some(input) = undo_file.take_timer_input() {
            self.timer_input.get_or_init(|| input);
        }

        self.last_id += 1;
        let id = self.last_id;
        let mut injection = Injection {
            id,
            spec,
            broker: &broker,
            deadline,
            undo_file: self.undo_file.insert(undo_file),
        };
        match injection.apply(action) {
            Ok(effect) => {
                let ends = Instant::now() + deadline;
                self.active.insert(
                    id,
                    ActiveFault {
                        fault,
                        ends,
                        effect,
                    },
                );
                Ok(id)
            }
            Err(error) => {
                self.undo(id)
                    .map_err(|second| format!("{error}; {second}"))?;
                Err(error)
            }
        }
    }

    /// Returns the proof of the fault's effect. An error says that there was none, or that healing failed.
    pub(super) fn heal(&mut self, id: FaultId) -> Result<String, String> {
        if let Some(result) = self.expired.remove(&id) {
            return result;
        }

        let active = self
            .active
            .remove(&id)
            .ok_or("the agent has no such fault")?;
        let proof = active.effect.release();
        match self.undo(id)? {
            Some(started) => Ok(format!("{}, and {started}", proof?)),
            None => proof,
        }
    }

    pub(super) fn heal_overdue(&mut self) {
        let now = Instant::now();
        while let Some((&id, _)) = self.active.iter().find(|(_, active)| active.ends <= now) {
            let result = self.heal(id);
            self.expired.insert(id, result);
        }
    }

    pub(super) fn heal_all(self) -> Result<(), String> {
        for active in self.active.into_values() {
            // The tool is no longer there to take the proof.
            let _ = active.effect.release();
        }
        self.undo_file.map_or(Ok(()), UndoFile::finish)
    }

    /// Executes the undo actions of a fault that is no longer active. Returns what became of the broker's process.
    fn undo(&mut self, id: FaultId) -> Result<Option<String>, String> {
        let Some(undo_file) = &mut self.undo_file else {
            return Ok(None);
        };
        // If a killed broker also has a full disk, the fault that ends last starts it.
        let starts_later = self
            .active
            .keys()
            .any(|other| undo_file.list_actions(*other).iter().any(Undo::is_start));

        let mut started = None;
        for action in undo_file.list_actions(id) {
            match action {
                Undo::Start(start) if starts_later => start.disarm_timer(),
                Undo::Start(start) => started = Some(start.execute()?),
                other => drop(other.execute()?),
            }
        }

        undo_file.mark_done(id)?;
        Ok(started)
    }
}

impl Injection<'_> {
    fn apply(&mut self, action: &Action) -> Result<Effect, String> {
        let process = self.broker.location.process;
        match action {
            Action::Kill => {
                self.arrange_start(CRASH_TIMEOUT)?;
                let evidence = service::kill(process, &self.spec.supervisor)?;
                Ok(Effect::Exited { evidence })
            }
            Action::Stop => {
                self.arrange_start(STOP_TIMEOUT)?;
                let evidence = service::stop(process, &self.spec.supervisor)?;
                Ok(Effect::Exited { evidence })
            }
            Action::Pause { whole } => pause::start(self.broker, *whole).map(Effect::Paused),
            Action::Partition(traffic)
            | Action::Loss {
                traffic,
                ppm: 1_000_000..,
            } => self
                .create_table(traffic, Treatment::Drop)
                .map(Effect::Dropping),
            Action::Loss { traffic, ppm } => self
                .create_table(traffic, Treatment::DropSome { ppm: *ppm })
                .map(Effect::Dropping),
            Action::Delay {
                traffic,
                delay,
                jitter,
                probe,
            } => {
                let namespace = NetworkNamespace::of(process.pid)?;
                let with_ipv6 = self.broker.location.addresses.iter().any(IpAddr::is_ipv6);
                self.undo_file
                    .add(self.id, Undo::RemoveRoutingRules(namespace))?;
                let line = namespace.enter(|| DelayLine::start(delay.0, jitter.0, with_ipv6))?;
                let table = self.create_table(traffic, Treatment::Divert)?;

                let mut round_trip = None;
                if let Some(peer) = probe {
                    round_trip = namespace.enter(|| prove_delay(*peer, delay.0).transpose())?;
                }
                Ok(Effect::Delaying {
                    line,
                    table,
                    round_trip,
                })
            }
            Action::DiskFull => {
                // Kafka exits when a write fails.
                self.arrange_start(CRASH_TIMEOUT)?;
                Ballast::start(self.broker).map(Effect::Filled)
            }
            Action::SlowDisk {
                operations_per_second,
            } => {
                let limit = WriteLimit::find(self.broker)?;
                self.undo_file
                    .add(self.id, Undo::RestoreLimit(limit.clone()))?;
                Throttle::start(limit, *operations_per_second).map(Effect::Throttled)
            }
        }
    }

    /// Makes sure that the broker will be started again, whatever happens to the agent.
    fn arrange_start(&mut self, exit_timeout: Duration) -> Result<(), String> {
        if self.spec.supervisor.is_kubelet() {
            return Ok(());
        }

        let timer = format!("chronik-chaos-{}-{}", std::process::id(), self.id);
        let start = Start::new(self.spec, self.broker, exit_timeout, timer);
        self.undo_file.add(self.id, Undo::Start(start.clone()))?;
        start.arm_timer(self.deadline)
    }

    fn create_table(&mut self, traffic: &Traffic, treatment: Treatment) -> Result<Table, String> {
        let own = &self.broker.location;
        let port = self.spec.port;
        if (traffic.incoming.clients || traffic.outgoing.clients) && !own.ports.contains(&port) {
            return Err(format!(
                "the broker does not listen on its advertised port {port}, so the packets of its clients are unknown"
            ));
        }

        let table = Table::new(
            NetworkNamespace::of(self.broker.pid())?,
            self.spec.node_id,
            self.id,
        );
        self.undo_file
            .add(self.id, Undo::RemoveTable(table.clone()))?;
        table.create(&Rules {
            own,
            advertised_port: port,
            traffic,
            treatment,
            timeout: self.deadline,
        })?;
        Ok(table)
    }
}

impl Effect {
    /// Lets go of what the agent holds, and returns the proof.
    fn release(self) -> Result<String, String> {
        match self {
            Effect::Exited { evidence } => Ok(evidence),
            Effect::Paused(pause) => Ok(pause.evidence),
            Effect::Dropping(table) => table.observe(),
            Effect::Delaying {
                line,
                table,
                round_trip,
            } => {
                // Packets that entered the device after its last read would be lost.
                table.remove()?;
                let counts = line.finish()?;
                Ok(match round_trip {
                    Some(round_trip) => format!("{round_trip}; {counts}"),
                    None => counts,
                })
            }
            Effect::Filled(ballast) => ballast.finish(),
            Effect::Throttled(throttle) => throttle.observe(),
        }
    }
}
