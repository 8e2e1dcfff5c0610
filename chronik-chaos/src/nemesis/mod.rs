//! Injects and heals faults, and verifies that each one had an effect.

mod bucket;
mod certificates;
mod churn;
mod clock;
mod cold_start;
mod corrupt;
mod data_loss;
mod disk;
mod drain;
mod filler;
mod hang;
mod limits;
mod link;
pub(crate) mod manual;
mod open_transaction;
mod operator;
mod power;
mod probe;
mod process;
mod remote;
mod resolver;
mod revoke;
mod stage;
mod storm;
mod upgrade;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use chronik_check::history::Invariant;
use chronik_local::{LocalError, process_exists};

pub(crate) use bucket::{DIRECTORY as BUCKET_DIRECTORY, bucket_settings};
pub(crate) use certificates::EXPIRED_CERTIFICATE_LOADED;
pub(crate) use operator::empty_directory;
pub(crate) use revoke::REVOKED_USER_SERVED;

use crate::cluster::{Node, Target, TargetError};
use crate::contain::{Cgroup, UndoLog};
use crate::net::{Counts, NameServer, Network};
use crate::remote::RemoteFault;
use crate::scenario::{Fault, Parameters};
use crate::seed::Rng;
use crate::tracer::Tracer;

/// Everything that faults can touch.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) target: Target,
    pub(crate) network: Option<Network>,
    /// Only if the nodes know each other by host names.
    pub(crate) name_server: Option<NameServer>,
    pub(crate) undo: UndoLog,
    /// Distinguishes this run's control groups from another run's.
    pub(crate) run_name: String,
    pub(crate) rng: Rng,
    /// Violations that faults observed directly, held until they are written to the history.
    pub(crate) violations: Vec<Invariant>,
    /// Conditions that faults timed out waiting for.
    pub(crate) liveness_failures: Vec<String>,
}

/// The resolved targets of a fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Victims {
    pub(crate) nodes: Vec<u32>,
    pub(crate) links: Vec<(u32, u32)>,
}

/// A fault that is currently in effect.
#[derive(Debug)]
pub(crate) struct Active {
    pub(crate) fault: Fault,
    pub(crate) victims: Victims,
    with: Parameters,
    state: FaultState,
    /// Set at injection, unless the effect can be verified only when healing.
    pub(crate) proof: Option<Proof>,
}

/// State needed to heal a fault.
#[derive(Debug)]
enum FaultState {
    Nothing,
    Links(Vec<Counts>),
    Cgroups(Vec<(u32, Cgroup)>),
    Files(Vec<(u32, rustix::process::Rlimit)>),
    Storm(storm::Storm),
    Clocks(Vec<(u32, clock::FaultyClock)>),
    Churn(churn::Churn),
    Probes(probe::Probes),
    Threads(Vec<Tracer>),
    /// What the agents of a deployed cluster have injected, by node.
    Remote(BTreeMap<u32, RemoteFault>),
    /// Nodes that run with damaged files.
    Damaged(Vec<(u32, corrupt::Change)>),
}

/// `Ok` describes the evidence of the effect, `Err` why there seems to be none.
pub(crate) type Proof = Result<String, String>;

/// A fault could not be injected or healed, which makes the run inconclusive.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NemesisError {
    #[error("{fault} needs {what}; `chronik-chaos doctor` shows what is missing")]
    Needs { fault: Fault, what: &'static str },
    #[error("node {node}: cannot {what}")]
    Node {
        what: &'static str,
        node: u32,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error(transparent)]
    Target(#[from] TargetError),
}

impl World {
    /// Injects a fault. Without victims it has no effect, and the proof says so.
    pub(crate) fn inject(
        &mut self,
        fault: Fault,
        victims: Victims,
        with: &Parameters,
        lasts: Option<Duration>,
    ) -> Result<Active, NemesisError> {
        if fault.needs_chronik(with) && !self.target.kind.is_chronik() {
            let what = "Chronik nodes that this tool started";
            return Err(NemesisError::Needs { fault, what });
        }

        let victims = self.retain_running(fault, victims);
        let mut active = Active {
            fault,
            victims,
            with: with.clone(),
            state: FaultState::Nothing,
            proof: None,
        };

        if active.victims.is_empty() {
            active.proof = Some(Err(
                "no target: no node matches, or it is already down".into()
            ));
            return Ok(active);
        }

        // A storm comes from the tool itself.
        if self.target.nodes.iter().any(Node::is_external) && fault != Fault::Storm {
            remote::inject(self, &mut active, lasts.unwrap_or_default());
            return Ok(active);
        }

        let held = with
            .stage
            .map(|stage| stage::hold(self, &active.victims.nodes, stage, with.rule));
        let held = held.transpose()?;
        if let Some(Err(_)) = held {
            stage::release(self, &std::mem::take(&mut active.victims).nodes);
            active.proof = held;
            return Ok(active);
        }

        match fault {
            Fault::Kill => process::kill(self, &mut active)?,
            Fault::Stop => process::stop(self, &mut active)?,
            Fault::Restart => process::restart(self, &mut active)?,
            Fault::Upgrade => upgrade::start(self, &mut active)?,
            Fault::ColdStart => cold_start::restart_all(self, &mut active)?,
            Fault::Pause => process::pause(self, &mut active)?,
            Fault::Partition
            | Fault::Delay
            | Fault::Loss
            | Fault::Duplicate
            | Fault::Reorder
            | Fault::LargePackets
            | Fault::Bandwidth => link::change(self, &mut active, lasts)?,
            Fault::SlowResolver => resolver::slow_down(self, &mut active)?,
            // The run's operator executes it.
            Fault::Command => {}
            Fault::Storm => storm::start(self, &mut active)?,
            Fault::PowerLoss => power::cut(self, &mut active)?,
            Fault::DiskFull => disk::fill(self, &mut active)?,
            Fault::SlowDisk => disk::slow(self, &mut active)?,
            Fault::DeadDisk => disk::kill(self, &mut active)?,
            Fault::HungDisk => hang::start(self, &mut active)?,
            Fault::CorruptAtRest => corrupt::damage(self, &mut active, lasts)?,
            Fault::StallMove => {}
            Fault::BucketOutage => bucket::unmount(self, &mut active)?,
            Fault::BucketErrors => bucket::block(self, &mut active)?,
            Fault::Wipe => operator::wipe(self, &mut active)?,
            Fault::LostDisk => data_loss::lose_disk(self, &mut active)?,
            Fault::WrongDisk => data_loss::swap_disk(self, &mut active)?,
            Fault::Rollback => operator::take_copy(self, &mut active)?,
            Fault::DuplicateId => operator::duplicate_id(self, &mut active)?,
            Fault::Cpu => limits::cpu(self, &mut active)?,
            Fault::Memory => limits::memory(self, &mut active)?,
            Fault::Files => limits::files(self, &mut active)?,
            Fault::Drain => drain::start(self, &mut active)?,
            Fault::Churn => churn::start(self, &mut active)?,
            Fault::OpenTransaction => open_transaction::start(self, &mut active),
            Fault::Probe => probe::start(self, &mut active)?,
            Fault::Clock => clock::set(self, &mut active)?,
            Fault::RotateCerts => certificates::rotate(self, &mut active),
            Fault::ExpiredCert => certificates::expire(self, &mut active),
            Fault::RevokeUser => revoke::revoke_user(self, &mut active)?,
        }

        if held.is_some() && fault != Fault::StallMove {
            stage::release(self, &active.victims.nodes);
        }
        active.proof = combine_proofs(held, active.proof.take());
        Ok(active)
    }

    /// Heals a fault and returns whether it had an effect.
    pub(crate) fn heal(&mut self, active: Active) -> Result<Proof, NemesisError> {
        let early = active.proof.clone();
        let late = match &active.state {
            FaultState::Remote(injected) => remote::heal(self, active.fault, injected),
            _ => self.heal_locally(active)?,
        };
        Ok(combine_proofs(early, late).unwrap_or_else(|| Err("nothing was observed".into())))
    }

    fn heal_locally(&mut self, active: Active) -> Result<Option<Proof>, NemesisError> {
        Ok(match active.fault {
            Fault::Kill | Fault::Stop => process::start_again(self, &active)?,
            Fault::Restart | Fault::ColdStart | Fault::Wipe | Fault::DuplicateId => None,
            Fault::Upgrade => upgrade::finish(self)?,
            Fault::Pause => process::resume(self, &active)?,
            Fault::Partition
            | Fault::Delay
            | Fault::Loss
            | Fault::Duplicate
            | Fault::Reorder
            | Fault::LargePackets
            | Fault::Bandwidth => link::restore(self, &active),
            Fault::SlowResolver => resolver::restore(self, &active),
            Fault::Storm => storm::end(active)?,
            Fault::PowerLoss => power::restore(self, &active)?,
            Fault::DiskFull => disk::empty(self, &active)?,
            Fault::SlowDisk | Fault::Cpu | Fault::Memory => limits::lift(self, &active)?,
            Fault::DeadDisk => disk::revive(self, &active)?,
            Fault::HungDisk => hang::end(active),
            Fault::CorruptAtRest => corrupt::await_repairs(self, &active),
            Fault::StallMove => {
                stage::release(self, &active.victims.nodes);
                None
            }
            Fault::BucketOutage => bucket::mount(self, &active)?,
            Fault::BucketErrors => bucket::unblock(self, &active)?,
            Fault::LostDisk => data_loss::start_empty(self, &active)?,
            Fault::WrongDisk => data_loss::restore_disk(self, &active)?,
            Fault::Rollback => operator::roll_back(self, &active)?,
            Fault::Files => limits::lift_files(&active)?,
            Fault::Drain => drain::end(self, &active)?,
            Fault::Churn => churn::end(active)?,
            Fault::OpenTransaction => Some(open_transaction::end(self)),
            Fault::Probe => probe::end(self, active),
            Fault::Clock => clock::reset(self, active)?,
            Fault::RotateCerts | Fault::RevokeUser | Fault::Command => None,
            Fault::ExpiredCert => certificates::renew(self, &active)?,
        })
    }

    /// Runs a closure on the clients' host.
    pub(crate) fn on_client_host<T: Send>(&self, work: impl FnOnce(&World) -> T + Send) -> T {
        match &self.network {
            Some(network) => network.hosts[0].enter(|| work(self)),
            None => work(self),
        }
    }

    /// Adds or removes the SRV record of a node, if the run has a name server.
    pub(crate) fn set_published(&self, node: u32, is_published: bool) {
        if let Some(name_server) = &self.name_server {
            name_server.set_published(node, is_published);
        }
    }

    fn report_violation(&mut self, node: u32, kind: &str, text: String) {
        self.violations.push(Invariant {
            node: Some(node),
            kind: kind.into(),
            text,
        });
    }

    /// Notes that the cluster did not recover. Returns the text, which is also why the fault has no proof.
    fn report_liveness_failure(&mut self, text: &str) -> String {
        // The error for a dead process continues with the tail of its log.
        let text = text.lines().next().unwrap_or_default().to_owned();
        self.liveness_failures.push(text.clone());
        text
    }

    /// Excludes nodes that are down: they cannot be killed again, and their disks may be unavailable.
    fn retain_running(&mut self, fault: Fault, victims: Victims) -> Victims {
        if fault.is_between_hosts() || fault == Fault::Command {
            return victims;
        }

        let nodes = victims.nodes.into_iter();
        let nodes = nodes.filter(|node| {
            let node = self.target.node(*node);
            // A node that has just exited on its own is still recorded as running.
            let is_there = node.pid().is_none_or(process_exists);
            !node.is_held() && node.is_running() && is_there
        });

        Victims {
            nodes: nodes.collect(),
            links: victims.links,
        }
    }
}

impl Victims {
    /// Whether the links separate this victim, in at least one direction, from all of the `nodes` that are not victims.
    pub(crate) fn isolates(&self, victim: u32, nodes: u32) -> bool {
        let mut others = (1..=nodes)
            .filter(|node| !self.nodes.contains(node))
            .peekable();
        self.nodes.contains(&victim)
            && others.peek().is_some()
            && others.all(|other| self.has_link(victim, other))
    }

    /// Whether one of the links joins these hosts, in either direction.
    pub(crate) fn has_link(&self, host: u32, other: u32) -> bool {
        self.links.contains(&(host, other)) || self.links.contains(&(other, host))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.links.is_empty()
    }
}

impl Active {
    fn node_error(what: &'static str, node: u32) -> impl FnOnce(io::Error) -> NemesisError {
        move |source| NemesisError::Node { what, node, source }
    }
}

fn combine_proofs(early: Option<Proof>, late: Option<Proof>) -> Option<Proof> {
    match (early, late) {
        (Some(early), Some(late)) => {
            Some(early.and_then(|first| late.map(|second| format!("{first}; {second}"))))
        }
        (early, late) => early.or(late),
    }
}
