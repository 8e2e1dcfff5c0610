//! A careless but law-abiding operator: it runs `chronikctl` commands at any moment, but never with a forcing flag.
//!
//! A command that is refused is fine; a command that is accepted must be safe. The operator also keeps the faults of a
//! run within what a cluster should tolerate, and checks the cluster before, during and after each of them.

mod backups;
mod checks;
mod commands;
mod ctl;
mod doctor;
mod groups;
mod nodes;
pub(crate) mod profile;
mod topics;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

pub(crate) use backups::BACKUP_BROKEN;
pub(crate) use checks::{HEALTH_UNTRUE, LOST_BEFORE_RETENTION, NO_LIVE_MAJORITY};
pub(crate) use doctor::DOCTOR_COMMAND_FAILS;

use self::backups::Backups;
use self::ctl::{Ctl, Reply};
use self::groups::{FAULT_TOLERANT_VOTERS, Group, parse_groups};
use crate::history::RunClock;
use crate::nemesis::{Proof, Victims, World};
use crate::scenario::{Fault, Formation, Parameters, Scenario};
use crate::seed::Rng;
use crate::workload::{Clients, OperatedTopics, Progress, Transfers};

/// Time for the leaders to notice a fault. A change that they propose before then is not their mistake.
const DETECTION: Duration = Duration::from_secs(4);

/// A check has reported a violation or a timeout to the [`World`], so further steps would only show its consequences.
#[derive(Debug)]
pub(crate) struct Reported;

/// What the operator knows about the cluster.
#[derive(Debug)]
pub(crate) struct Operator {
    ctl: Ctl,
    formation: Formation,
    /// The nodes that were started and have not been decommissioned, whether or not they run now.
    members: Vec<u32>,
    /// The nodes that were never started.
    spares: Vec<u32>,
    /// Members whose decommissioning has an unknown outcome.
    leaving: BTreeSet<u32>,
    drained: BTreeSet<u32>,
    /// The ids of the operations that commands have started, oldest first.
    operations: Vec<u64>,
    outage: Option<Outage>,
    /// The Raft groups as they were when the latest fault was admitted.
    groups_before_fault: Vec<Group>,
    maintenance: Option<Maintenance>,
    /// The commands of `doctor` that were run since the latest fault began. Repeating them would only take time.
    followed_advice: BTreeSet<String>,
    topics: OperatedTopics,
    transfers: Transfers,
    backups: Backups,
    /// Whether the operated topics and the idle group's offset were created.
    has_data: bool,
    /// The progress of the run's ordinary workload.
    progress: Arc<Progress>,
    clock: RunClock,
}

/// The one fault that is active.
#[derive(Debug)]
struct Outage {
    fault: Fault,
    victims: Victims,
    /// The Raft groups that still had a live majority once the fault was noticed. They must keep it, even if a command
    /// leaves them with fewer than three replicas.
    survivors: BTreeSet<u64>,
}

/// A node whose maintenance was started, or may have been.
#[derive(Debug)]
struct Maintenance {
    node: u32,
    /// The Raft groups that existed when the node was declared safe to stop; `None` if it was not.
    declared_safe_for: Option<BTreeSet<u64>>,
}

impl Operator {
    /// Starts the operator's own clients.
    pub(crate) fn start(
        scenario: &Scenario,
        chronikctl: &Path,
        run_dir: &Path,
        world: &World,
        clients: &Clients,
    ) -> io::Result<Operator> {
        let cluster = &scenario.cluster;
        let clock = clients.journal.clock;
        let bootstrap = world.target.bootstrap();

        Ok(Operator {
            ctl: Ctl::new(chronikctl, run_dir, clock)?,
            formation: scenario.formation().unwrap_or(Formation::Peers),
            members: (1..=cluster.nodes).collect(),
            spares: (cluster.nodes + 1..=cluster.hosts()).collect(),
            leaving: BTreeSet::new(),
            drained: BTreeSet::new(),
            operations: Vec::new(),
            outage: None,
            groups_before_fault: Vec::new(),
            maintenance: None,
            followed_advice: BTreeSet::new(),
            backups: Backups::default(),
            has_data: false,
            transfers: Transfers::start(bootstrap.clone(), clients.seed, world.network.as_ref())?,
            topics: OperatedTopics::start(bootstrap, clients.seed, world.network.as_ref())?,
            progress: Arc::clone(&clients.progress),
            clock,
        })
    }

    pub(crate) fn is_member(&self, node: u32) -> bool {
        self.members.contains(&node)
    }

    /// Waits until the cluster has formed, and creates the operated topics and the idle group's offset.
    pub(crate) fn prepare_cluster(&mut self, world: &mut World, seed: u64) -> Result<(), Reported> {
        checks::await_settled(self, world)?;
        topics::create_all(self, world, &mut Rng::new(seed, "operated topics"))?;
        checks::commit_idle_offset(self, world)?;
        self.has_data = true;
        Ok(())
    }

    pub(crate) fn has_data(&self) -> bool {
        self.has_data
    }

    /// Runs the command of a step, and returns what was typed and how it ended.
    pub(crate) fn run_command(&mut self, world: &mut World, node: u32, with: &Parameters) -> Proof {
        nodes::retire_removed(self, world);
        if !self.is_member(node) {
            return Err(format!("n{node} is not a member"));
        }

        let proof = commands::run_command(self, world, node, with);
        // The world holds the finding, which ends the run.
        let _ = checks::check_majorities(self, world, None);
        proof.unwrap_or_else(|Reported| Ok("a check failed".to_owned()))
    }

    /// Waits until the cluster has recovered from all that came before, and returns whether it should tolerate a fault.
    pub(crate) fn admit_fault(&mut self, world: &mut World) -> Result<bool, Reported> {
        nodes::retire_removed(self, world);
        if self.outage.is_some() || self.members.len() < FAULT_TOLERANT_VOTERS {
            return Ok(false);
        }

        self.groups_before_fault = checks::await_settled(self, world)?;
        let mut groups = self.groups_before_fault.iter();
        Ok(groups.any(|group| group.is_metadata() && group.tolerates_a_fault()))
    }

    /// Notes which Raft groups have survived a fault that was just injected.
    pub(crate) fn note_fault(&mut self, world: &World, fault: Fault, victims: &Victims) {
        self.outage = Some(Outage {
            fault,
            victims: victims.clone(),
            survivors: BTreeSet::new(),
        });
        self.followed_advice.clear();
        sleep(DETECTION);

        let live = self.live_members(world);
        let mut groups = self.read_groups(world).unwrap_or_default();
        groups.retain(|group| group.has_majority_among(&live));
        if let Some(outage) = &mut self.outage {
            outage.survivors = groups.iter().map(|group| group.id).collect();
        }
    }

    /// Checks the cluster just before its fault is healed.
    pub(crate) fn check_during_fault(&mut self, world: &mut World) -> Result<(), Reported> {
        nodes::retire_removed(self, world);
        checks::check_majorities(self, world, None)?;
        checks::check_health_admits_outage(self, world)?;
        checks::await_service(self, world)?;
        doctor::follow_advice(self, world).map(drop)
    }

    pub(crate) fn note_heal(&mut self) {
        self.outage = None;
    }

    /// Checks the cluster after a fault was healed, before a later command can excuse a loss.
    pub(crate) fn check_after_fault(&mut self, world: &mut World) -> Result<(), Reported> {
        checks::await_settled(self, world)?;
        self.check_data(world)?;
        backups::check_restores(self, world)
    }

    /// Lets all reassignments finish, and checks the cluster at rest.
    pub(crate) fn check_at_end(&mut self, world: &mut World) -> Result<(), Reported> {
        self.run(world, "rebalance throttle none --yes");
        checks::await_reassignments(self, world)?;
        let groups = checks::await_settled(self, world)?;
        checks::await_service(self, world)?;
        backups::check_at_end(self, world)?;
        checks::await_healthy(self, world, &groups)?;

        doctor::follow_advice(self, world)?;
        checks::check_majorities(self, world, None)
    }

    /// Checks that the operated topics and the idle group have lost nothing.
    pub(crate) fn check_data(&mut self, world: &mut World) -> Result<(), Reported> {
        checks::check_data(self, world)
    }

    /// The members whose process runs and is not frozen.
    fn live_members(&self, world: &World) -> Vec<u32> {
        let mut live = self.members.clone();
        live.retain(|node| world.target.nodes[*node as usize - 1].is_running());
        if let Some(outage) = &self.outage
            && outage.fault == Fault::Pause
        {
            live.retain(|node| !outage.victims.nodes.contains(node));
        }
        live
    }

    fn has_link_fault(&self) -> bool {
        let outage = self.outage.as_ref();
        outage.is_some_and(|outage| outage.fault.is_between_hosts())
    }

    /// Runs a command through any live member, including one that is cut off from others.
    fn run(&self, world: &mut World, arguments: &str) -> Reply {
        let mut nodes = self.live_members(world);
        world.rng.shuffle(&mut nodes);
        self.ctl.run(world, &nodes, arguments)
    }

    /// The live members, beginning with those that have the fewest faulty links and so see the most of the cluster.
    fn list_observers(&self, world: &World) -> Vec<u32> {
        let mut nodes = self.live_members(world);
        nodes.sort_by_key(|node| {
            let links = self.outage.iter().flat_map(|outage| &outage.victims.links);
            let faulty_links = links.filter(|(from, _)| from == node).count();
            (self.leaving.contains(node), faulty_links)
        });
        nodes
    }

    fn query(&self, world: &World, arguments: &str) -> serde_json::Value {
        self.ctl
            .query(world, &self.list_observers(world), arguments)
    }

    fn read_groups(&self, world: &World) -> Option<Vec<Group>> {
        parse_groups(&self.query(world, "raft status --all"))
    }

    /// Returns the ids of the operations that are running.
    fn list_operations(&self, world: &World) -> Vec<u64> {
        let status = self.query(world, "rebalance status");
        let operations = status["operations"].as_array().into_iter().flatten();
        operations
            .filter_map(|operation| operation["operation_id"].as_u64())
            .collect()
    }

    /// Whether the cluster says that no reassignment is in progress.
    fn is_placement_final(&self, world: &World) -> bool {
        let status = self.query(world, "rebalance status");
        status["operations"].as_array().is_some_and(Vec::is_empty)
    }
}
