//! One run: set up, apply load, inject faults, heal, read everything back, check.

mod driver;
mod gate;
mod soak;
mod stall_monitor;
mod topic;
mod until;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use chronik_check::history::{Action, FinalRead, Invariant};
use chronik_local::log_check;
use serde::{Deserialize, Serialize};

use self::driver::Driver;
use self::stall_monitor::StallMonitor;
use self::until::Until;
use crate::cluster::{
    DISK_BYTES, Mutant, NodeFeatures, NodePlacement, Target, TargetError, TargetKind,
};
use crate::contain::enter::Sharing;
use crate::history::{Journal, Recorder};
use crate::kafka::{CoordinatorKey, EXPIRED, Endpoint, Grant};
use crate::nemesis::{NemesisError, World};
use crate::net::{NameServer, Network};
use crate::operator::Operator;
use crate::output::{self, Progress as Screen};
use crate::safety::{Admission, Guard, Rules, SafetyOptions};
use crate::scenario::{Cluster, Fault, Scenario};
use crate::schedule::{self, Injection, Planned};
use crate::seed::Rng;
use crate::verdict::Facts;
use crate::workload::{
    Clients, GROUP, Load, OUTPUT_TOPIC, Progress, STATE_TOPIC, TOPIC, TRANSACTIONAL_ID_PREFIX,
    VALID_USER_REFUSED, cluster_view, coordinator_of, read_final, read_final_output, read_replicas,
    transactional_id,
};

/// The worker's instructions, stored as `plan.json` in the run directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    pub(crate) target: TargetKind,
    /// Only if the scenario has an operator.
    #[serde(default)]
    pub(crate) chronikctl: Option<PathBuf>,
    /// The faults of an earlier run, instead of the scenario's.
    pub(crate) schedule: Option<Vec<Injection>>,
    pub(crate) net: NetChoice,
    #[serde(default)]
    pub(crate) mutant: Option<Mutant>,
    /// The command line of each black-box producer.
    #[serde(default)]
    pub(crate) black_box_commands: Vec<Vec<String>>,
    /// Faults last until standard input reads `heal` or closes, so that an operator or program can inspect the cluster
    /// meanwhile.
    #[serde(default)]
    pub(crate) holds: bool,
    /// The run continues to its end even after a violation.
    #[serde(default)]
    pub(crate) keep_going: bool,
    pub(crate) is_quiet: bool,
    /// Not stored: a replay must not inherit the consent to its original.
    #[serde(skip)]
    pub(crate) safety: SafetyOptions,
}

/// How hosts are networked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NetChoice {
    /// One host per node where possible, otherwise the same as `none`.
    Auto,
    /// One host per node, connected by this tool's own switch.
    Tap,
    /// All nodes on one host: no faults between hosts.
    None,
    /// All nodes on this machine's own network, reachable by other programs: no faults between hosts.
    Outside,
}

/// Why a run could not be carried out; it says nothing about the cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error("cannot {action} {path}")]
    File {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot create network namespaces; see `chronik-chaos doctor`")]
    Network(#[source] io::Error),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Nemesis(#[from] NemesisError),
    #[error(transparent)]
    Schedule(#[from] schedule::NoSuchStep),
    #[error("cannot write the undo log")]
    Undo(#[source] io::Error),
    #[error("cannot throttle the disks; `chronik-chaos doctor` shows what is missing")]
    Throttle(#[source] io::Error),
    #[error("cannot start the run's name server; it needs a network namespace for each node")]
    NameServer(#[source] io::Error),
    #[error("cannot start the operator")]
    Operator(#[source] io::Error),
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    #[error(
        "a producer of `workload.black_box` got no acknowledgement within {0:?}, so no fault was injected; check that the machine is not overloaded"
    )]
    BlackBox(Duration),
    #[error("the workload's user was not created: {0}")]
    User(String),
    #[error("the topic was not created within {0:?}: {1}")]
    Topic(Duration, String),
    #[error(
        "another run or program has just created the topic `{0}`; chronik-chaos only uses topics of its own"
    )]
    TopicExists(String),
    #[error("`{0}` cannot be read")]
    Plan(PathBuf, #[source] serde_json::Error),
}

const TICK: Duration = Duration::from_millis(10);
/// How long the load continues after all faults are healed and writes are acknowledged again.
const COOL_DOWN: Duration = Duration::from_secs(2);
/// Maximum time after the heal for every replica to catch up.
const REPLICAS_TIMEOUT: Duration = Duration::from_secs(60);
/// Producers stopped in the middle of a batch finish within their own timeout; consumers then read the rest.
const DRAIN: Duration = Duration::from_millis(500);
/// The errors with which a node reports that it has lost data.
const DAMAGE_LOGGED: [&str; 2] = ["damaged data on disk", "the log is damaged"];

impl Plan {
    pub(crate) fn sharing(&self) -> Sharing {
        match self.net {
            NetChoice::Outside => Sharing::Network,
            _ => Sharing::Nothing,
        }
    }

    pub(crate) fn schedule_faults(&self) -> Result<Vec<Planned>, RunError> {
        match &self.schedule {
            Some(injections) => Ok(schedule::repeat(injections)),
            None => Ok(schedule::plan(&self.scenario, self.seed)?),
        }
    }

    pub(crate) fn write(&self, run_dir: &Path) -> Result<(), RunError> {
        let path = run_dir.join("plan.json");
        let text = serde_json::to_vec_pretty(self).expect("a plan always serializes");
        fs::write(&path, text).map_err(file("write", &path))
    }

    pub(crate) fn read(run_dir: &Path) -> Result<Plan, RunError> {
        let path = run_dir.join("plan.json");
        let text = fs::read(&path).map_err(file("read", &path))?;
        serde_json::from_slice(&text).map_err(|source| RunError::Plan(path, source))
    }
}

/// Runs a plan to completion and writes history, schedule and facts to the run directory.
/// A deployed cluster comes with its admission.
pub(crate) fn run(
    plan: &Plan,
    run_dir: &Path,
    admission: Option<Admission>,
) -> Result<(), RunError> {
    let screen = &Screen::new(plan.is_quiet);
    let mut stage = match admission {
        Some(admission) => Stage::new(plan, run_dir, admission.target, Some(admission.rules)),
        None => {
            screen.log(&format!(
                "starting {} {} nodes",
                plan.scenario.cluster.nodes,
                plan.target.name()
            ));
            Stage::build(plan, run_dir)?
        }
    };
    if stage.rules.is_some() {
        stage.await_earlier_requests(screen)?;
    }
    if let Some(spec) = &plan.scenario.soak {
        return soak::run(&mut stage, plan, spec, run_dir, screen);
    }

    stage.start_nodes()?;
    stage.create_workload_user(&[
        Grant::Topic(TOPIC),
        Grant::Topic(OUTPUT_TOPIC),
        Grant::Topic(STATE_TOPIC),
        Grant::Group(GROUP),
        Grant::TransactionalIdPrefix(TRANSACTIONAL_ID_PREFIX),
    ])?;
    stage.create_topic(plan)?;
    if stage.uses_transactions {
        stage.create_output_topics(plan)?;
    }

    let history = run_dir.join("history.jsonl");
    let (recorder, journal) =
        Recorder::start(&history, run_number(plan.seed), plan.target.contract())
            .map_err(file("write", &history))?;
    let facts = stage.inject_and_heal(plan, run_dir, journal, screen);
    recorder.finish().map_err(file("write", &history))?;

    let facts = facts?;
    facts
        .write(run_dir)
        .map_err(file("write", &run_dir.join("facts.json")))
}

/// Payloads carry their run's number, so that an old record is never mistaken for a new one.
fn run_number(seed: u64) -> u64 {
    Rng::new(seed, "run").next()
}

struct Stage {
    world: World,
    partitions: u32,
    uses_group: bool,
    uses_transactions: bool,
    /// For the operator.
    bootstrap: Vec<Endpoint>,
    /// Only for a deployed cluster.
    rules: Option<Rules>,
}

impl Stage {
    fn build(plan: &Plan, run_dir: &Path) -> Result<Stage, RunError> {
        let scenario = &plan.scenario;
        let network = match plan.net {
            NetChoice::None | NetChoice::Outside => None,
            NetChoice::Tap => Some(
                Network::build(scenario.cluster.hosts(), plan.seed).map_err(RunError::Network)?,
            ),
            NetChoice::Auto => match Network::build(scenario.cluster.hosts(), plan.seed) {
                Ok(network) => Some(network),
                Err(error) if scenario.faults().any(Fault::is_between_hosts) => {
                    return Err(RunError::Network(error));
                }
                Err(_) => None,
            },
        };

        let placement = match (&network, plan.net) {
            (Some(_), _) => NodePlacement::Hosts,
            (None, NetChoice::Outside) => NodePlacement::Outside,
            (None, _) => NodePlacement::OneHost,
        };
        let features = NodeFeatures {
            disk_bytes: match &scenario.soak {
                Some(soak) => soak.disk_bytes(),
                None => scenario
                    .faults()
                    .any(Fault::needs_layers)
                    .then_some(DISK_BYTES),
            },
            has_clocks: scenario.faults().any(|fault| fault == Fault::Clock),
            has_stages: scenario.has_stages(),
            mutant: plan.mutant,
        };

        let mut cluster = scenario.cluster.clone();
        let uses_transactions = scenario.workload.transactions.is_some();
        cluster.formation = scenario.formation();
        if scenario.has_operator() {
            // Records and objects are deleted within the run, but only the operator deletes backups.
            for (key, value) in [
                ("retention.check_interval", "500ms"),
                ("tier.delete_after", "2s"),
                ("tier.sweep_interval", "5s"),
                ("backup.keep", "1000"),
            ] {
                cluster
                    .settings
                    .entry(key.into())
                    .or_insert_with(|| value.into());
            }
        }
        if (uses_transactions || scenario.has_operator()) && plan.target.is_chronik() {
            let interval = cluster.settings.entry("compaction.check_interval".into());
            interval.or_insert_with(|| "1s".into());
        }

        if scenario.has_operator() || scenario.faults().any(Fault::needs_bucket) {
            cluster
                .settings
                .extend(crate::nemesis::bucket_settings(run_dir));
        }

        if let Some(aging) = scenario.soak.as_ref().and_then(|soak| soak.aging.as_ref()) {
            cluster.settings.extend(aging.cache_settings());
            for (key, value) in crate::nemesis::bucket_settings(run_dir) {
                cluster.settings.entry(key).or_insert(value);
            }
        }

        let target = Target::prepare(plan.target.clone(), &cluster, run_dir, placement, features)?;
        let mut name_server = None;
        if cluster.formation.is_some() {
            let unsupported = || RunError::NameServer(io::ErrorKind::Unsupported.into());
            let network = network.as_ref().ok_or_else(unsupported)?;
            let started = NameServer::start(network, target.nodes[0].peer.port(), run_dir);
            name_server = Some(started.map_err(RunError::NameServer)?);
        }

        let mut stage = Stage::new(plan, run_dir, target, None);
        stage.world.network = network;
        stage.world.name_server = name_server;
        Ok(stage)
    }

    fn new(plan: &Plan, run_dir: &Path, target: Target, rules: Option<Rules>) -> Stage {
        let scenario = &plan.scenario;
        let uses_transactions = scenario.workload.transactions.is_some();
        let run_name = format!(
            "{:x}",
            plan.seed ^ u64::from(std::process::id()) << 40 ^ run_number(plan.seed) >> 24
        );

        Stage {
            rules,
            partitions: scenario.cluster.partitions,
            uses_group: scenario.workload.group > 0 || uses_transactions,
            uses_transactions,
            bootstrap: target.bootstrap(),
            world: World {
                target,
                network: None,
                name_server: None,
                undo: crate::contain::UndoLog::of(run_dir),
                run_name,
                rng: Rng::new(plan.seed, "nemesis"),
                violations: Vec::new(),
                liveness_failures: Vec::new(),
            },
        }
    }

    fn start_nodes(&mut self) -> Result<(), RunError> {
        if self.rules.is_some() {
            return Ok(());
        }

        // Spare nodes are held until an operator adds them.
        for node in &self.world.target.nodes {
            self.world.set_published(node.number, !node.is_held());
        }

        let network = self.world.network.as_ref();
        let timeout = self.world.target.kind.startup_timeout();
        let nodes = &mut self.world.target.nodes;
        for node in nodes.iter_mut().filter(|node| !node.is_held()) {
            node.start(network).map_err(TargetError::from)?;
        }
        for node in nodes.iter_mut().filter(|node| !node.is_held()) {
            node.await_serving(network, timeout)
                .map_err(TargetError::from)?;
        }
        Ok(self.world.target.check_mutant()?)
    }

    fn nodes(&self) -> u32 {
        u32::try_from(self.bootstrap.len()).expect("a cluster has few nodes")
    }

    fn view(&self) -> Cluster {
        let group = self.uses_group.then_some(GROUP);
        let mut view = cluster_view(
            &self.bootstrap,
            &self.world.target.ids(),
            self.partitions,
            group,
        );
        if self.uses_transactions {
            let key = CoordinatorKey::TransactionalId(transactional_id(0));
            view.transaction_coordinator = coordinator_of(&self.bootstrap, &view.ids, &key);
        }
        view
    }

    /// Runs a closure on the clients' host.
    fn on_client_host<T: Send>(&self, work: impl FnOnce(&Stage) -> T + Send) -> T {
        self.world.on_client_host(|_| work(self))
    }

    fn inject_and_heal(
        &mut self,
        plan: &Plan,
        run_dir: &Path,
        journal: Journal,
        screen: &Screen,
    ) -> Result<Facts, RunError> {
        let scenario = &plan.scenario;
        let progress = Arc::new(Progress::new(self.partitions));
        let clients = Clients {
            journal: journal.clone(),
            bootstrap: Arc::new(self.world.target.workload_bootstrap()),
            ids: self.world.target.ids(),
            health: self.world.target.health_source(),
            contract: plan.target.contract(),
            run: run_number(plan.seed),
            seed: plan.seed,
            partitions: self.partitions,
            workload: scenario.workload.clone(),
            black_box_commands: plan.black_box_commands.clone(),
            progress: Arc::clone(&progress),
        };
        let load =
            Load::start(clients.clone(), self.world.network.as_ref()).map_err(RunError::Thread)?;
        let until = if plan.holds {
            self.describe_nodes()?;
            Until::from_stdin().map_err(RunError::Thread)?
        } else {
            Until::time(scenario.duration.0)
        };

        let mut operator = None;
        if let Some(chronikctl) = &plan.chronikctl {
            let started = Operator::start(scenario, chronikctl, run_dir, &self.world, &clients);
            operator = Some(started.map_err(RunError::Operator)?);
        }

        let stall_monitor = StallMonitor::start().map_err(RunError::Thread)?;
        let mut driver = Driver::new(self, plan, run_dir, &journal, &progress, screen)?;
        driver.operator = operator;

        if let Err(fault) = driver.drive(&until, scenario.expect.all_steps) {
            // The nodes may be external, so heal whatever can be healed.
            if let Err(left) = driver.heal_all() {
                screen.log(&format!("NOT HEALED: {left}"));
            }
            self.stop_nodes();
            return Err(fault);
        }

        let healed_ns = driver.heal_all()?;
        if until.is_held() {
            driver.start_stopped_nodes()?;
        }

        driver.finish_operator();
        let lost_nodes = driver.await_health(scenario.expect.recover_max.0)?;
        let recovered = driver.await_recovery(healed_ns, scenario.expect.recover_max.0)?;
        let group_is_back = driver.await_group(healed_ns, scenario.expect.recover_max.0)?;
        driver.monitor_until(|lasted| lasted >= COOL_DOWN)?;
        if until.is_held() {
            output::line("healed");
            driver.monitor_until(|_| until.is_ended())?;
        }

        let all_topics = driver.guard.as_ref().map(Guard::describe_watch);
        let abort = driver.guard.as_ref().and_then(Guard::aborted);
        if let Some(abort) = &abort
            && abort.is_too_slow
        {
            driver
                .stage
                .world
                .liveness_failures
                .push(abort.reason.clone());
        }

        let skipped_faults = if driver.is_decided() || abort.is_some() {
            driver.planned.len()
        } else {
            0
        };
        let injections = std::mem::take(&mut driver.done);
        driver.write(&injections)?;
        drop(driver);

        let late = stall_monitor.stop();
        screen.log("stopping the load; reading all partitions back");
        load.stop();
        sleep(DRAIN);

        let load_end_ns = journal.clock.now_ns();
        let network = self.world.network.as_ref();
        let mut finals =
            read_final(&clients, network, scenario.expect.final_max.0).map_err(RunError::Thread)?;

        // Only a command typed into a drill keeps a node down beyond the heal.
        let nodes = self.world.target.nodes.iter();
        let nodes = nodes.filter(|node| node.is_running() || !node.is_held());
        let nodes = nodes.filter(|node| !lost_nodes.contains(&node.id));
        let nodes: Vec<_> = nodes.map(|node| node.number).collect();
        let behind = if plan.target.followers_serve() && finals.unreached.is_empty() {
            read_replicas(&clients, network, &nodes, &finals.reads, REPLICAS_TIMEOUT)
                .map_err(RunError::Thread)?
        } else {
            Vec::new()
        };

        if self.uses_transactions {
            let timeout = scenario.expect.final_max.0;
            finals
                .unreached
                .extend(self.on_client_host(|_| read_final_output(&clients, timeout)));
        }

        check_log_starts(&journal, &finals.reads);
        self.check_nodes(&journal, &injections);
        self.stop_nodes();
        Ok(Facts {
            scenario: scenario.name.clone(),
            target: plan.target.name().to_owned(),
            secure: scenario.cluster.secure,
            has_operator: scenario.has_operator(),
            seed: plan.seed,
            injections,
            skipped_faults,
            all_topics,
            aborted: abort.map(|abort| abort.reason),
            ids: self.world.target.ids(),
            lacks_admin_api: !clients.health.has_ports() || clients.health.refusal().is_some(),
            healed_ns,
            recovered_ns: recovered,
            group_stalled: !group_is_back,
            load_end_ns,
            unreached: finals.unreached,
            behind,
            recovery_timeouts: std::mem::take(&mut self.world.liveness_failures),
            stall_ms: u64::try_from(late.as_millis()).unwrap_or(u64::MAX),
            final_records: finals.read_records,
        })
    }

    /// Prints the node addresses and writes their settings, for an operator or program that works on them during a fault.
    fn describe_nodes(&self) -> Result<(), RunError> {
        for node in &self.world.target.nodes {
            if let Some(dir) = node.dir() {
                let path = dir.join("environment");
                let lines = node.environment().into_iter();
                let lines = lines.map(|(name, value)| format!("export {name}='{value}'\n"));
                fs::write(&path, lines.collect::<String>()).map_err(file("write", &path))?;
            }
            output::line(format!(
                "node {} kafka {} admin {} log {}",
                node.number,
                node.kafka,
                node.admin.address,
                node.log().unwrap_or(Path::new("-")).display()
            ));
        }

        if let Some(secrets) = &self.world.target.secrets {
            output::line(format!(
                "credentials {}",
                secrets.security().dir().display()
            ));
        }
        Ok(())
    }

    /// Records the first authentication or authorization error of each user, which an application would treat as fatal.
    fn check_refusals(&self, journal: &Journal) {
        let target = &self.world.target;
        let users = [&target.workload, &target.operator];
        for text in users.into_iter().filter_map(|user| user.take_refusal()) {
            // The user of an external cluster may really lack a right.
            if let TargetKind::Attached(_) = target.kind {
                journal.note("refusal", &text);
                output::stderr_line(format!(
                    "{text}; check --client-config, and the user's ACLs for the topic `{TOPIC}` and the group `{GROUP}`"
                ));
                continue;
            }
            journal.record(
                0,
                Action::Invariant(Invariant {
                    node: None,
                    kind: VALID_USER_REFUSED.into(),
                    text,
                }),
            );
        }
    }

    /// Records refusals, exits that no fault caused, and errors in the nodes' logs.
    fn check_nodes(&mut self, journal: &Journal, injections: &[Injection]) {
        self.check_refusals(journal);
        for node in &mut self.world.target.nodes {
            let number = node.number;
            if let Some(status) = node.unexpected_exit() {
                journal.note("node_end", &format!("node {number} exited with {status}"));
                journal.record(
                    0,
                    Action::ProcExit {
                        node: Some(number),
                        expected: false,
                    },
                );
            }

            // Apache Kafka logs errors about every unreachable peer; Chronik may log errors only when a disk fails.
            if !self.world.target.kind.is_chronik() {
                continue;
            }

            let has_disk_fault = injections.iter().any(|injection| {
                use Fault::{CorruptAtRest, DeadDisk, DiskFull, Memory, PowerLoss, Rollback};
                let is_of_disk = matches!(
                    injection.fault,
                    DeadDisk | DiskFull | PowerLoss | CorruptAtRest | Memory | Rollback
                );
                is_of_disk && injection.nodes.contains(&number)
            });

            let may_find_damage = injections.iter().any(|injection| {
                matches!(injection.fault, Fault::CorruptAtRest | Fault::DeadDisk)
                    && injection.nodes.contains(&number)
            });
            let log = node.log().unwrap_or(Path::new(""));
            let expected = injections
                .iter()
                .filter_map(|injection| match injection.fault {
                    // Both sides of a connection between two clusters log an error.
                    Fault::WrongDisk => Some("clusters never mix"),
                    Fault::ExpiredCert => Some(EXPIRED),
                    _ => None,
                });
            let lines = log_check::unexpected(log, &Vec::from_iter(expected)).unwrap_or_default();
            let is_panic = |text: &str| text.contains("panicked") || text.contains("panic: ");

            // The repair would hide that a power cut or a full disk has cost the node data.
            let is_loss = |text: &str| {
                !may_find_damage && DAMAGE_LOGGED.iter().any(|line| text.contains(line))
            };

            // A failing disk justifies an error, but never a panic.
            let findings = lines
                .into_iter()
                .filter(|text| !has_disk_fault || is_panic(text) || is_loss(text));
            for text in findings.take(20) {
                let kind = if is_panic(&text) { "panic" } else { "error" };
                journal.record(
                    0,
                    Action::Invariant(Invariant {
                        node: Some(number),
                        kind: kind.into(),
                        text,
                    }),
                );
            }
        }
    }

    /// Stops the nodes that this tool started.
    fn stop_nodes(&mut self) {
        if self.rules.is_some() {
            return;
        }
        for node in &mut self.world.target.nodes {
            // The run is over; a node that does not stop gracefully is killed.
            let _ = node.stop().or_else(|_| node.kill());
        }
    }
}

/// Nothing is ever deleted from a run's topic, so a log start offset above zero means that records were lost.
fn check_log_starts(journal: &Journal, reads: &[FinalRead]) {
    for read in reads.iter().filter(|read| read.start > 0) {
        let text = format!("{} begins at offset {}", read.partition, read.start);
        let kind = "lost-start".into();
        let lost = Invariant {
            node: None,
            kind,
            text,
        };
        journal.record(0, Action::Invariant(lost));
    }
}

fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RunError {
    move |source| RunError::File {
        action,
        path: path.to_owned(),
        source,
    }
}
