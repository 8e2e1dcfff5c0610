//! `suite`: runs several workloads against several targets, interleaved, with one combined report; can be resumed.

mod charts;
mod consent;
mod definition;
mod kafka_tools;
mod report;
mod results;
mod steady;
mod sustain;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Instant;

use chronik_local::contender::{Contender, Kind};
use chronik_local::{Cluster, Security, SecurityLevel, find_server, probe};
use rustix::fs::{Advice, fadvise};
use serde::{Deserialize, Serialize};

use self::definition::{Source, Suite, Target, Workload, name_of_cluster};
use self::results::{Key, Results};
use self::topics::SuiteTopics;
use crate::cli::{LoadArguments, OutputArguments, SuiteArguments};
use crate::clock::{utc, utc_compact, wall_now};
use crate::commands::run::{FinishedRun, run_plan};
use crate::error::BenchError;
use crate::exit::Exit;
use crate::output;
use crate::plan::Plan;
use crate::safety::{self, Demand};
use crate::sampling::sync_count_in;
use crate::signals::Signals;
use crate::store::{read_json, write_json};

const STATE: &str = "suite.json";
/// A file that proves that a suite has created the data directory, and so may delete it.
const DATA_MARKER: &str = "created-by-chronik-bench";
const DEFAULT_ROUNDS: u32 = 3;

/// State needed to resume a suite.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct State {
    started_utc: String,
    /// The commit that this program was built from.
    commit: Option<String>,
    rounds: u32,
    scale: f64,
    speed: f64,
    suite: Suite,
    /// The value of `-c` or `-b`, which replaces the suite's targets.
    cluster: Option<String>,
    /// Loads that failed on a target, with the reason. They are not retried.
    failures: BTreeMap<String, String>,
    /// For each target that the suite starts, the seconds until all nodes were ready on empty data, per start.
    #[serde(default)]
    startup_s: BTreeMap<String, Vec<f64>>,
}

/// A suite in progress.
struct Session<'a> {
    arguments: &'a SuiteArguments,
    signals: &'a Signals,
    dir: PathBuf,
    state: State,
    results: Results,
}

/// A running target; if the suite started it, dropping its handle stops it.
struct RunningTarget {
    bootstrap: String,
    /// The client properties that its TLS needs.
    properties: Vec<(String, String)>,
    cluster: Option<(Cluster, PathBuf)>,
}

pub(crate) fn run(arguments: &SuiteArguments, signals: &Signals) -> Result<Exit, BenchError> {
    let (dir, state): (PathBuf, State) = match (&arguments.resume, &arguments.suite) {
        (Some(dir), _) => (dir.clone(), read_json(&dir.join(STATE))?),
        (None, Some(name)) => begin(arguments, name)?,
        (None, None) => {
            return Err(BenchError::Usage(
                "name a suite, or pass --resume".to_owned(),
            ));
        }
    };

    if state.cluster.as_deref() != name_of_cluster(&arguments.cluster) {
        return Err(BenchError::Usage(format!(
            "--resume needs the -b or -c with which the suite began: {}",
            state.cluster.as_deref().unwrap_or("none")
        )));
    }

    consent::check_suite(&state.suite, arguments)?;

    let mut session = Session {
        results: Results::read(&dir)?,
        arguments,
        signals,
        dir,
        state,
    };
    let exit = session.rounds()?;
    let failed = if session.state.failures.is_empty() {
        Exit::Pass
    } else {
        Exit::CouldNotRun
    };
    let exit = exit.worst(failed).worst(session.results.exit());
    report::write(&session.dir, &session.state, &session.results)?;
    Ok(exit)
}

fn begin(arguments: &SuiteArguments, name: &str) -> Result<(PathBuf, State), BenchError> {
    if !(0.001..=1000.0).contains(&arguments.speed) {
        return Err(BenchError::Usage(
            "--speed must be between 0.001 and 1000".to_owned(),
        ));
    }

    let suite = Suite::read(name)?.with_overrides(arguments)?;
    let started = wall_now();
    let folder = format!(
        "{}-{}",
        utc_compact(started),
        crate::store::plain(&suite.name)
    );
    let dir = arguments.output.out.join(folder);
    fs::create_dir_all(&dir).map_err(BenchError::file("create the directory", &dir))?;

    let state = State {
        started_utc: utc(started),
        commit: Some(chronik_cli::COMMIT.to_owned()),
        rounds: arguments
            .rounds
            .or(suite.rounds)
            .unwrap_or(DEFAULT_ROUNDS)
            .max(1),
        scale: arguments.scale,
        speed: arguments.speed,
        suite,
        cluster: name_of_cluster(&arguments.cluster).map(str::to_owned),
        failures: BTreeMap::new(),
        startup_s: BTreeMap::new(),
    };
    write_json(&dir.join(STATE), &state)?;
    Ok((dir, state))
}

impl Session<'_> {
    fn rounds(&mut self) -> Result<Exit, BenchError> {
        for round in 0..self.state.rounds {
            // The target that goes second finds a disk that was just busy, so the order rotates too.
            let mut targets = self.state.suite.targets.clone();
            let turn = round as usize % targets.len();
            targets.rotate_left(turn);
            for target in &targets {
                if self.run_target(target, round)? == Exit::Interrupted {
                    output::note(&format!("continue with --resume {}", self.dir.display()));
                    return Ok(Exit::Interrupted);
                }
            }
        }
        Ok(Exit::Pass)
    }

    /// Runs one round on one target, which has the machine to itself. Missing loads are not run alone: the loads of one
    /// cluster start belong together.
    fn run_target(&mut self, target: &Target, round: u32) -> Result<Exit, BenchError> {
        if self.has_all(target, round)? {
            return Ok(Exit::Pass);
        }

        output::note(&format!(
            "== round {} of {}: {}",
            round + 1,
            self.state.rounds,
            target.name
        ));

        let mut running = match self.start(target, round) {
            Err(BenchError::Interrupted) => return Ok(Exit::Interrupted),
            started => started?,
        };
        let demands = self.estimate_demands(target, &running)?;
        let mut exit = Exit::Pass;
        let workloads = self.state.suite.workloads.clone();
        let mut used_topics = BTreeSet::new();
        let mut topics = SuiteTopics::new();
        let numbered = workloads.iter().enumerate();
        for (number, workload) in numbered.filter(|(_, workload)| target.runs(workload)) {
            let mut load = self.read_load(workload, &running)?;
            topics.assign_topic(&mut load, number);
            for mut part in workload.parts(&load)? {
                part.plan.command_demands.clone_from(&demands);
                part.plan.has_disposable_cluster = running.cluster.is_some();
                part.plan.client = part.plan.client.with_user(running.properties.clone());
                let key = Key::new(&part.name(&workload.name), &target.name, round);
                let has_failed = self.state.failures.contains_key(&key.to_string());
                if exit == Exit::Pass && !has_failed {
                    if workload.afresh && running.cluster.is_some() {
                        let earlier = std::mem::take(&mut used_topics);
                        if let Err(failed) = steady::delete_topics(&part.plan, &earlier) {
                            self.failed(&key, output::chain(&failed))?;
                            continue;
                        }
                    }
                    used_topics.extend(part.plan.topics.iter().cloned());

                    running.prepare_for(workload)?;
                    exit = self.run_load(&key, workload, part.plan, &running)?;
                }
            }
        }

        if safety::clean_up() != Exit::Pass {
            let key = Key::new("cleanup", &target.name, round);
            self.failed(
                &key,
                "topics or groups may be left; `chronik-bench clean` removes them".to_owned(),
            )?;
        }

        if let Err(failed) = running.stop(target) {
            output::error(&failed);
            let key = Key::new("shutdown", &target.name, round);
            self.failed(&key, output::chain(&failed))?;
        }

        running.end(&self.dir.join("logs"))?;
        Ok(exit)
    }

    /// Returns what all rounds will ask of a target.
    fn estimate_demands(
        &self,
        target: &Target,
        running: &RunningTarget,
    ) -> Result<Vec<Demand>, BenchError> {
        let mut demands = Vec::new();
        let mut topics = SuiteTopics::new();
        let numbered = self.state.suite.workloads.iter().enumerate();
        for (number, workload) in numbered.filter(|(_, workload)| target.runs(workload)) {
            let mut load = self.read_load(workload, running)?;
            topics.assign_topic(&mut load, number);
            for mut part in workload.parts(&load)? {
                part.plan.is_search = workload.sustain.is_some();
                self.scale_plan(&mut part.plan);
                demands.push(Demand::estimate(&part.plan, self.state.rounds));
            }
        }
        Ok(demands)
    }

    /// Applies `--speed` and `--scale`.
    fn scale_plan(&self, plan: &mut Plan) {
        plan.speed_up(self.state.speed);
        plan.duration = plan.duration.mul_f64(self.state.scale);
        plan.messages = plan
            .messages
            .map(|messages| (messages as f64 * self.state.scale).ceil() as u64);
    }

    /// Completes the arguments of a workload. Consent comes only from the command line, never from a suite's file.
    fn read_load(
        &self,
        workload: &Workload,
        running: &RunningTarget,
    ) -> Result<LoadArguments, BenchError> {
        let cluster = &self.arguments.cluster;
        let mut load = workload.load(&running.bootstrap)?;
        load.safety = self.arguments.safety.clone();
        load.properties.extend_from_slice(&cluster.properties);

        if running.cluster.is_none() {
            load.context = cluster.context.clone();
            load.client_config = cluster.client_config.clone().or(load.client_config);
        }
        Ok(load)
    }

    fn has_all(&self, target: &Target, round: u32) -> Result<bool, BenchError> {
        let reported = self.state.suite.reported()?;
        let mut own = reported
            .iter()
            .filter(|(_, workload)| target.runs(workload));
        Ok(own.all(|(name, _)| {
            let key = Key::new(name, &target.name, round);
            self.results.has(&key) || self.state.failures.contains_key(&key.to_string())
        }))
    }

    /// Runs one load. A target that fails under it is recorded, and the suite continues.
    fn run_load(
        &mut self,
        key: &Key,
        workload: &Workload,
        mut plan: Plan,
        running: &RunningTarget,
    ) -> Result<Exit, BenchError> {
        let warms_up = workload.warms_up;
        output::note(&format!("-- {key}"));
        self.scale_plan(&mut plan);

        let output = OutputArguments {
            name: key.to_string(),
            out: self.dir.join(if warms_up { "warm-ups" } else { "" }),
            ..self.arguments.output.clone()
        };
        if workload.steady
            && self.state.scale >= 1.0
            && let Err(failed) = steady::require_deletions(&plan)
        {
            output::error(&failed);
            self.failed(key, output::chain(&failed))?;
            return Ok(Exit::Pass);
        }

        let syncs_before = running.sync_counts();
        let outcome = match (&workload.sustain, workload.source) {
            (Some(goal), _) => sustain::run(&plan, goal, &output, &key.target, self.signals),
            (None, Source::ChronikBench) => {
                run_plan(&plan, &output, Some(&key.target), self.signals)
            }
            (None, Source::KafkaTools) => {
                kafka_tools::run(&plan, &output, &key.target, self.signals)
            }
        };

        match outcome {
            Ok(mut done) => {
                if done.result.is_interrupted() {
                    return Ok(Exit::Interrupted);
                }
                if !done.result.complete {
                    self.failed(key, done.result.verdict.reasons.join("; "))?;
                }
                // The run's other verdict reasons appear in the report.
                if !warms_up {
                    // The fsyncs of a search do not belong to its result.
                    if workload.sustain.is_none() {
                        add_syncs(&mut done, &syncs_before, &running.sync_counts())?;
                    }
                    self.results.add(done.result, done.dir);
                }
                Ok(Exit::Pass)
            }
            Err(BenchError::Interrupted) => Ok(Exit::Interrupted),
            Err(usage @ BenchError::Usage(_)) => Err(usage),
            Err(failed) => {
                output::error(&failed);
                self.failed(key, output::chain(&failed))?;
                Ok(Exit::Pass)
            }
        }
    }

    fn failed(&mut self, key: &Key, reason: String) -> Result<(), BenchError> {
        self.state.failures.insert(key.to_string(), reason);
        write_json(&self.dir.join(STATE), &self.state)
    }

    fn start(&mut self, target: &Target, round: u32) -> Result<RunningTarget, BenchError> {
        let (Some(kind), None) = (target.kind, &target.bootstrap) else {
            let cluster = &self.arguments.cluster;
            let bootstrap = target
                .bootstrap
                .as_ref()
                .or(cluster.context.resolved.brokers.as_ref())
                .or(cluster.bootstrap_servers.as_ref());
            return Ok(RunningTarget {
                bootstrap: bootstrap.cloned().unwrap_or_default(),
                properties: Vec::new(),
                cluster: None,
            });
        };

        let root = match &self.arguments.data {
            Some(data) => data.clone(),
            None => self.dir.join("data"),
        };
        let data = root.join(format!("{}-{round}", crate::store::plain(&target.name)));

        // Remove data left behind by a killed suite.
        let marker = data.join(DATA_MARKER);
        if data.exists() {
            if self.arguments.data.is_some() && !marker.exists() {
                return Err(BenchError::Usage(format!(
                    "{} exists and is not from a suite; name another directory with --data",
                    data.display()
                )));
            }
            fs::remove_dir_all(&data).map_err(BenchError::file("remove", &data))?;
        }

        fs::create_dir_all(&data).map_err(BenchError::file("create the directory", &data))?;
        fs::write(&marker, "").map_err(BenchError::file("write", &marker))?;
        // Brokers run in another working directory, so their data path must be absolute.
        let data = fs::canonicalize(&data).map_err(BenchError::file("find", &data))?;
        let server = match (&target.server, kind) {
            (Some(server), _) => server.clone(),
            (None, Kind::Chronik) => find_server()?,
            // Apache Kafka runs from its jars.
            (None, Kind::Kafka) => PathBuf::new(),
        };
        let contender = Contender {
            kind,
            nodes: target.nodes,
        };
        let security = if target.tls {
            Some(Security::open(&data.join("certs"), SecurityLevel::Tls)?)
        } else {
            None
        };
        let mut cluster = contender.spawn(&server, &data, &target.settings, security.as_ref())?;
        let spawned = Instant::now();
        self.await_ready(&mut cluster)?;

        let starts = self.state.startup_s.entry(target.name.clone()).or_default();
        starts.push(spawned.elapsed().as_secs_f64());
        write_json(&self.dir.join(STATE), &self.state)?;
        Ok(RunningTarget {
            bootstrap: cluster.bootstrap(),
            properties: security
                .iter()
                .flat_map(|security| security.anonymous().kafka_properties())
                .map(|(key, value)| (key.to_owned(), value.expose().to_owned()))
                .collect(),
            cluster: Some((cluster, data)),
        })
    }

    /// Waits until the cluster is ready. On an interrupt, dropping its handle stops the nodes that were started.
    fn await_ready(&self, cluster: &mut Cluster) -> Result<(), BenchError> {
        for id in cluster.ids() {
            let node = cluster.node_mut(id);
            let kafka = node.kafka_endpoint().clone();
            let admin = node.admin_endpoint().cloned();
            let is_ready = || {
                probe::serves_kafka(&kafka)
                    && admin
                        .as_ref()
                        .is_none_or(|admin| probe::http_ok(admin, "/readyz").is_some())
            };
            let outcome = node.await_condition("ready", || self.signals.is_over() || is_ready());
            if self.signals.is_over() {
                return Err(BenchError::Interrupted);
            }
            outcome?;
        }
        Ok(())
    }
}

impl RunningTarget {
    fn prepare_for(&self, workload: &Workload) -> Result<(), BenchError> {
        let Some((_, data)) = &self.cluster else {
            return Ok(());
        };
        // Dirty pages left by a build or an earlier load would stall this load's fsyncs, and cannot be evicted.
        rustix::fs::sync();
        if workload.cold {
            evict(data).map_err(BenchError::file("evict from the page cache", data))
        } else {
            Ok(())
        }
    }

    /// Returns the fsyncs so far of each Chronik node, by its name in results. The pages are read only between loads,
    /// because rendering them delays requests, and Kafka has no such work to do.
    fn sync_counts(&self) -> BTreeMap<String, f64> {
        let Some((cluster, _)) = &self.cluster else {
            return BTreeMap::new();
        };
        let counts = cluster.ids().into_iter().filter_map(|id| {
            let page = probe::http_ok(cluster.node(id).admin_endpoint()?, "/metrics")?;
            Some((format!("broker {id}"), sync_count_in(&page)?))
        });
        counts.collect()
    }

    /// Stops the cluster. Kafka is killed: when all nodes stop together, the last broker can lose the controller quorum,
    /// and then waits five minutes for its controlled shutdown.
    fn stop(&mut self, target: &Target) -> Result<(), BenchError> {
        let Some((cluster, _)) = &mut self.cluster else {
            return Ok(());
        };

        let stopped = match target.kind {
            Some(Kind::Kafka) => Ok(()),
            _ => cluster.stop(),
        };
        for id in cluster.ids() {
            cluster.node_mut(id).kill()?;
        }

        stopped.map_err(BenchError::from)
    }

    /// Removes the data of the stopped cluster. The logs of its nodes are kept in `logs`.
    fn end(self, logs: &Path) -> Result<(), BenchError> {
        let Some((cluster, data)) = self.cluster else {
            return Ok(());
        };

        fs::create_dir_all(logs).map_err(BenchError::file("create the directory", logs))?;
        let name = data.file_name().unwrap_or_default().to_string_lossy();
        for id in cluster.ids() {
            let log = cluster.node(id).log();
            let copy = logs.join(format!("{name}-node-{id}.log"));
            fs::copy(log, copy).map_err(BenchError::file("copy", log))?;
        }

        fs::remove_dir_all(&data).map_err(BenchError::file("remove", &data))
    }
}

/// Divides the fsyncs of a load by all that it wrote, its warm-up included.
fn add_syncs(
    done: &mut FinishedRun,
    before: &BTreeMap<String, f64>,
    after: &BTreeMap<String, f64>,
) -> Result<(), BenchError> {
    let result = &mut done.result;
    let gigabytes = result.integrity.acked as f64 * result.workload.message_bytes_mean / 1e9;
    if after.is_empty() || gigabytes <= 0.0 {
        return Ok(());
    }

    for broker in &mut result.resources {
        if let (Some(before), Some(after)) =
            (before.get(&broker.subject), after.get(&broker.subject))
        {
            broker.syncs_per_gb = Some((after - before) / gigabytes);
        }
    }

    done.save()
}

/// Drops the clean pages of all files below a path from the page cache, which needs no privileges.
fn evict(path: &Path) -> io::Result<()> {
    let outcome = if path.is_dir() {
        fs::read_dir(path)
            .and_then(|mut entries| entries.try_for_each(|entry| evict(&entry?.path())))
    } else if path.is_file() {
        fs::File::open(path).and_then(|file| Ok(fadvise(file, 0, None, Advice::DontNeed)?))
    } else {
        Ok(())
    };
    match outcome {
        // A running broker renames and deletes files.
        Err(failed) if failed.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
