//! One part of a soak: applies the load, restarts nodes, and watches for hangs and growth.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, ScopedJoinHandle, sleep};
use std::time::Duration;

use chronik_local::Sample;

use super::driver::Driver;
use super::{Plan, RunError, Stage, file, run_number};
use crate::cluster::admin::{is_ready, under_replicated};
use crate::history::Recorder;
use crate::kafka::Grant;
use crate::nemesis::{BUCKET_DIRECTORY, NemesisError};
use crate::output::{self, Progress as Screen};
use crate::report::write_json;
use crate::safety::Guard;
use crate::scenario::Soak;
use crate::soak::{
    AGING_PREFIX, Aging, Clients, MINUTES, Minute, Stalls, TALLY, TOPIC_PREFIX, Tally, Throttle,
    Usage, allocated_bytes, collect_diagnostics, reread_all,
};
use crate::span::Span;
use crate::workload::Progress;

const TICK: Duration = Duration::from_millis(200);
const SAMPLE_EVERY: Duration = Duration::from_secs(3);
const CREATED_TIMEOUT: Duration = Duration::from_secs(240);
/// A slow recovery fails the soak; one that takes this many times `recover_max` also ends it.
const HANG_FACTOR: u32 = 3;
/// A partition may be under-replicated for this many times `recover_max`: enough for a burst and the quiet phase after it.
const OUT_OF_SYNC_FACTOR: u32 = 2;
/// A node's log is rotated at this size, and one older file is kept.
const LOG_MAX_BYTES: u64 = 16 << 20;
const MIB: f64 = 1_048_576.0;

pub(super) fn run(
    stage: &mut Stage,
    plan: &Plan,
    spec: &Soak,
    run_dir: &Path,
    screen: &Screen,
) -> Result<(), RunError> {
    let mut throttle = match spec.disk_bytes_per_second {
        Some(bytes) => Throttle::create(&stage.world, bytes).map_err(RunError::Throttle)?,
        None => Throttle::default(),
    };
    stage.start_nodes()?;
    stage.create_workload_user(&[
        Grant::TopicPrefix(TOPIC_PREFIX),
        Grant::TopicPrefix(AGING_PREFIX),
        Grant::GroupPrefix(AGING_PREFIX),
        Grant::TransactionalIdPrefix(AGING_PREFIX),
    ])?;
    throttle
        .add_new_processes(&stage.world)
        .map_err(RunError::Throttle)?;
    screen.log(&format!("creating {} topics", spec.topics));

    let mut configs = Vec::new();
    if let Some(rules) = &stage.rules {
        configs.push(rules.mark.config());
        // Kafka's retention deletes only segments that it has closed.
        configs.push(("segment.ms", (spec.retention.0 / 4).as_millis().to_string()));
        // This topic stays empty. It keeps other runs away from the cluster.
        stage.create_topic(plan)?;
    }

    let identity = Clients::prepare(
        spec,
        &plan.scenario.cluster,
        configs,
        &stage.bootstrap[0],
        CREATED_TIMEOUT,
    )
    .map_err(|last_error| RunError::Topic(CREATED_TIMEOUT, last_error))?;
    let names: Vec<String> = (0..spec.topics)
        .map(|index| format!("{TOPIC_PREFIX}{index}"))
        .collect();
    stage.check_ownership(&names)?;

    let steady_number = stage.rules.as_ref().and_then(|rules| rules.steady_node);
    let tally = Tally {
        steady_node: stage
            .world
            .target
            .ids()
            .id_of(steady_number.unwrap_or(Soak::STEADY_NODE)),
        is_attached: stage.rules.is_some(),
        contract: Some(plan.target.contract()),
        ..Tally::default()
    };

    screen.log(&format!("applying load for {}", plan.scenario.duration));
    let run = run_number(plan.seed);
    let (recorder, journal) = Recorder::start_rotating(run_dir, run, plan.target.contract())
        .map_err(file("write the history in", run_dir))?;
    let clients = Clients::new(spec, &stage.world.target, journal.clone(), run);
    let request_timeout = plan.scenario.expect.recover_max.0 * HANG_FACTOR;
    let aging = spec
        .aging
        .as_ref()
        .map(|aging| Aging::new(aging, &clients, &stage.world.target, request_timeout));

    let progress = Progress::new(0);
    let ended = thread::scope(|scope| {
        let _stop = StopOnDrop(&clients);
        clients.start(scope, identity).map_err(RunError::Thread)?;
        let aging_threads = match &aging {
            Some(aging) => aging.start(scope).map_err(RunError::Thread)?,
            None => Vec::new(),
        };

        Supervisor {
            driver: Driver::new(stage, plan, run_dir, &journal, &progress, screen)?,
            plan,
            spec,
            run_dir,
            clients: &clients,
            aging: aging.as_ref(),
            aging_threads,
            recorder: &recorder,
            throttle,
            tally,
            is_recovery_late: false,
            out_of_sync: Stalls::default(),
            unread: (Duration::ZERO, Vec::new()),
            next_sample: Duration::ZERO,
            samples: Vec::new(),
            last_minute: (0, 0),
        }
        .run()
    });

    drop(aging);
    drop((clients, journal));
    recorder
        .finish()
        .map_err(file("write the history in", run_dir))?;

    // Only now has the checker seen everything.
    save(run_dir, &ended?)
}

/// The scope waits for the clients, however the supervisor ends.
struct StopOnDrop<'a>(&'a Clients);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

struct Supervisor<'a, 'scope> {
    driver: Driver<'a>,
    plan: &'a Plan,
    spec: &'a Soak,
    run_dir: &'a Path,
    clients: &'a Clients,
    aging: Option<&'a Aging<'a>>,
    aging_threads: Vec<ScopedJoinHandle<'scope, ()>>,
    recorder: &'a Recorder,
    throttle: Throttle,
    tally: Tally,
    /// The recovery in progress has already been reported as too slow.
    is_recovery_late: bool,
    out_of_sync: Stalls,
    /// A time, and the offsets acknowledged by then, which the consumer has yet to reach.
    unread: (Duration, Vec<u64>),
    next_sample: Duration,
    /// Of the steady node, in the current minute.
    samples: Vec<Usage>,
    /// Elapsed seconds and acknowledged records at the last progress line.
    last_minute: (u64, u64),
}

impl Supervisor<'_, '_> {
    fn run(mut self) -> Result<Tally, RunError> {
        match self.apply_load() {
            // A node that does not shut down in time has hung.
            Err(RunError::Nemesis(NemesisError::Local(failed))) => {
                self.abort(format!("a restart failed: {}", output::chain(&failed)))?;
            }
            other => other?,
        }

        if self.tally.is_attached {
            self.heal_deployed_cluster()?;
        }

        self.throttle.lift().map_err(RunError::Throttle)?;
        if !self.is_over() {
            self.driver
                .screen
                .log("reading all retained records from every node");
            let behind = reread_all(self.clients, self.plan.scenario.expect.final_max.0);
            if !behind.is_empty() && !self.driver.is_decided() {
                self.abort(behind.join("; "))?;
            }
        }

        self.clients.stop();
        if !self.tally.is_attached {
            self.stop_nodes()?;
        }
        self.driver.stage.check_nodes(self.driver.journal, &[]);
        self.update_tally();
        self.tally.is_complete = !self.is_over();
        if !self.tally.is_complete {
            save(self.run_dir, &self.tally)?;
            self.save_diagnostics("diagnostics", true);
        }

        Ok(self.tally)
    }

    /// Ends a restart that a failure has interrupted, and records why the guard has aborted the soak.
    fn heal_deployed_cluster(&mut self) -> Result<(), RunError> {
        self.driver.heal_all()?;
        self.driver
            .await_health(self.plan.scenario.expect.recover_max.0)?;

        let Some(abort) = self.driver.guard.as_ref().and_then(Guard::aborted) else {
            return Ok(());
        };
        let text = format!("aborted: {}", abort.reason);
        if abort.is_too_slow {
            return self.abort(text);
        }
        self.tally.is_aborted = true;
        self.tally.doubts.push(text);
        Ok(())
    }

    /// Stops one node after another; after a failure the rest keep running for the diagnostics.
    fn stop_nodes(&mut self) -> Result<(), RunError> {
        for index in 0..self.driver.stage.world.target.nodes.len() {
            if self.is_over() {
                break;
            }
            let node = &mut self.driver.stage.world.target.nodes[index];
            let number = node.number;
            if let Err(failed) = node.stop() {
                self.abort(format!(
                    "n{number} did not shut down: {}",
                    output::chain(&failed)
                ))?;
            }
            self.check_stops()?;
        }
        Ok(())
    }

    fn check_stops(&mut self) -> Result<(), RunError> {
        let mut nodes = self.driver.stage.world.target.nodes.iter_mut();
        match nodes.find_map(|node| Some((node.number, node.failed_stop.take()?))) {
            Some((number, status)) => {
                self.abort(format!("n{number} ended with {status} after SIGTERM"))
            }
            None => Ok(()),
        }
    }

    /// Ends the soak if one partition stays under-replicated although no restart is in progress. In a deployed
    /// cluster, the health gate of the next restart finds that.
    fn check_replicas(&mut self, is_whole: bool) -> Result<(), RunError> {
        let nodes = &self.driver.stage.world.target.nodes;
        let lagging = if is_whole && !self.tally.is_attached {
            nodes
                .iter()
                .filter_map(|node| under_replicated(&node.admin, nodes.len()))
                .flatten()
                .collect()
        } else {
            Vec::new()
        };

        let now = self.now();
        let limit = self.plan.scenario.expect.recover_max.0 * OUT_OF_SYNC_FACTOR;
        match self.out_of_sync.observe(now, lagging, limit) {
            Some(partition) => self.abort(format!(
                "hang: {partition} has been under-replicated for {}",
                Span(limit)
            )),
            None => Ok(()),
        }
    }

    fn is_over(&self) -> bool {
        self.tally.is_aborted
            || self.driver.is_aborted()
            || self.driver.is_decided()
            || self.recorder.has_failed()
    }

    fn now(&self) -> Duration {
        self.driver.journal.clock.elapsed()
    }

    /// Runs until the time is up, every node is ready and every record is acknowledged and read, or until a failure.
    fn apply_load(&mut self) -> Result<(), RunError> {
        while !self.is_over() {
            let has_load = self.now() < self.plan.scenario.duration.0;
            if !has_load {
                self.clients.end_load();
            }

            self.driver.heal_due()?;
            self.driver.check_exits()?;
            self.throttle
                .add_new_processes(&self.driver.stage.world)
                .map_err(RunError::Throttle)?;

            let is_whole = self.check_recovery()? && self.driver.active.is_empty();
            let is_drained = self.check_progress()?;
            let is_aging_over = self.check_aging(has_load)?;
            if self.now() >= self.next_sample {
                self.next_sample = self.now() + SAMPLE_EVERY;
                self.sample()?;
                self.check_replicas(is_whole)?;
            }

            match (is_whole && !self.is_over(), has_load) {
                (true, true) => self.driver.inject_due()?,
                (true, false) if is_drained && is_aging_over => break,
                _ => {}
            }

            self.check_stops()?;
            sleep(TICK);
        }
        Ok(())
    }

    /// Ends the soak if an aging workload hangs; returns whether all have finished their last round.
    fn check_aging(&mut self, has_load: bool) -> Result<bool, RunError> {
        let Some(aging) = self.aging else {
            return Ok(true);
        };
        if !has_load {
            aging.end_load();
        }

        let is_finished = self.aging_threads.iter().all(ScopedJoinHandle::is_finished);
        if let Some(text) = aging.take_hang() {
            self.abort(text)?;
        }
        Ok(is_finished)
    }

    /// Returns whether the last restarted node has become ready, which means that all of its replicas have caught up.
    fn check_recovery(&mut self) -> Result<bool, RunError> {
        let Some(restart) = self.driver.done.get(self.tally.restarts as usize) else {
            return Ok(true);
        };

        let started = Duration::from_nanos(restart.healed_ns.unwrap_or(restart.at_ns));
        let nodes = &self.driver.stage.world.target.nodes;
        let mut restarted = nodes
            .iter()
            .filter(|node| restart.nodes.contains(&node.number));
        let is_recovered = match &self.driver.guard {
            Some(guard) => guard.lost_nodes().is_empty(),
            None => restarted.all(|node| is_ready(&node.admin)),
        };
        let name = format!("{} of {}", restart.id, restart.affected);
        let took = self.now().saturating_sub(started);
        let limit = self.plan.scenario.expect.recover_max;
        self.tally.longest_recovery = self.tally.longest_recovery.max(took);

        if took > limit.0 && !self.is_recovery_late {
            self.is_recovery_late = true;
            self.fail(format!(
                "the node was not ready within {limit} after {name}"
            ))?;
            self.save_diagnostics("diagnostics-slow-recovery", false);
        }

        if is_recovered {
            self.driver
                .screen
                .log(&format!("ready {:.1} s after {name}", took.as_secs_f64()));
            self.tally.restarts += 1;
            self.is_recovery_late = false;
        } else if took > limit.0 * HANG_FACTOR {
            self.abort(format!(
                "hang: the node is not ready {} s after {name}",
                took.as_secs()
            ))?;
        }

        Ok(is_recovered)
    }

    /// Ends the soak if a record waits too long for its acknowledgement or its consumer; returns whether none waits.
    fn check_progress(&mut self) -> Result<bool, RunError> {
        let limit = self.plan.scenario.expect.recover_max;
        let oldest = self.clients.delivery().oldest;
        if let Some((topic, _)) = oldest.filter(|(_, age)| *age > limit.0) {
            let topic = self.clients.topic_name(topic);
            self.abort(format!(
                "hang: a record for {topic} was not acknowledged within {limit}"
            ))?;
        }

        match self.clients.first_unread(&self.unread.1) {
            None => self.unread = (self.now(), self.clients.acked_ends()),
            Some(topic) if self.now() > self.unread.0 + limit.0 => {
                let end = self.unread.1[topic];
                let topic = self.clients.topic_name(topic);
                self.abort(format!("hang: {topic} could not be read up to its acknowledged offset {end} within {limit}"))?;
            }
            Some(_) => {}
        }

        Ok(oldest.is_none()
            && self
                .clients
                .first_unread(&self.clients.acked_ends())
                .is_none())
    }

    fn sample(&mut self) -> Result<(), RunError> {
        let mut overfull = None;
        for node in &self.driver.stage.world.target.nodes {
            let Some(mut usage) = node.usage() else {
                continue;
            };
            if self.tally.is_attached {
                // Most of the disk belongs to other topics.
                usage.disk_bytes = 0.0;
            }

            let tally = &mut self.tally;
            tally.disk_peak_bytes = tally.disk_peak_bytes.max(usage.disk_bytes as u64);
            tally.memory_peak_bytes = tally.memory_peak_bytes.max(usage.memory_bytes as u64);
            if usage.disk_bytes as u64 > self.spec.disk_max_bytes() {
                overfull = Some(node.number);
            }
            if node.id == self.tally.steady_node {
                self.samples.push(usage);
            }
        }

        if let Some(node) = overfull {
            self.abort(format!(
                "n{node} uses more than {} MiB of its disk",
                self.spec.disk_max_mib
            ))?;
        }

        self.update_tally();
        save(self.run_dir, &self.tally)?;
        if self.tally.elapsed.as_secs() / 60 > self.last_minute.0 / 60 && !self.samples.is_empty() {
            self.end_minute()?;
        }
        Ok(())
    }

    fn update_tally(&mut self) {
        let clients = self.clients;
        let delivery = self.clients.delivery();
        self.tally.elapsed = self.now().min(self.plan.scenario.duration.0);
        let tally = &mut self.tally;
        tally.aging = self.aging.map(Aging::observations).unwrap_or_default();
        tally.acked_records = delivery.acked_records;
        tally.longest_gap = delivery.longest_gap;
        tally.latencies = delivery.latencies;
        tally.read_records = clients.read_records();
        tally.deleted_records = clients.deleted_records();
        tally.reread_records = clients.reread_records.load(Relaxed);
        tally.unread_records = clients.unread_records.load(Relaxed);
        tally.tool_memory_peak_bytes =
            Sample::of(std::process::id()).map_or(0, |own| own.resident_peak_bytes);
    }

    /// Stores and prints the minute's figures, and checks the nodes' logs.
    fn end_minute(&mut self) -> Result<(), RunError> {
        let minute = Minute {
            elapsed_s: self.tally.elapsed.as_secs(),
            acked_records: self.tally.acked_records,
            usage: Usage::median(&std::mem::take(&mut self.samples)),
            bucket_bytes: allocated_bytes(&self.run_dir.join(BUCKET_DIRECTORY)),
            gauges: self.aging.map(Aging::take_gauges).unwrap_or_default(),
        };
        let path = self.run_dir.join(MINUTES);
        append_line(&path, &minute).map_err(file("write", &path))?;

        let mut disk = String::new();
        if !self.tally.is_attached {
            disk = format!(" and {:.0} MiB on disk", minute.usage.disk_bytes / MIB);
        }
        let (since_s, acked_before) = std::mem::replace(
            &mut self.last_minute,
            (minute.elapsed_s, minute.acked_records),
        );
        self.driver.screen.log(&format!(
            "{} of {}: {} records, {}/s, {:.3} % available, p99 {} ms; n{} has {:.0} MiB of memory{disk}",
            Span(Duration::from_secs(minute.elapsed_s / 60 * 60)),
            self.plan.scenario.duration,
            minute.acked_records,
            (minute.acked_records - acked_before) / (minute.elapsed_s - since_s),
            self.tally.latencies.availability_percent(),
            self.tally.latencies.percentile_ms(99),
            self.tally.steady_node,
            minute.usage.memory_bytes / MIB,
        ));
        self.driver.stage.check_nodes(self.driver.journal, &[]);

        let nodes = self.driver.stage.world.target.nodes.iter();
        nodes
            .filter_map(|node| node.log())
            .try_for_each(|log| rotate_log(log).map_err(file("rotate", log)))
    }

    /// Stores a failure at once, so that an interruption cannot lose it.
    fn fail(&mut self, text: String) -> Result<(), RunError> {
        let text = format!(
            "at {}: {text}",
            Span(Duration::from_secs(self.now().as_secs()))
        );
        self.driver.screen.log(&text);
        self.driver.journal.note("failure", &text);
        self.tally.failures.push(text);
        self.update_tally();
        save(self.run_dir, &self.tally)
    }

    fn abort(&mut self, text: String) -> Result<(), RunError> {
        self.tally.is_aborted = true;
        self.fail(text)
    }

    fn save_diagnostics(&self, name: &str, with_stacks: bool) {
        if self.tally.is_attached {
            return;
        }

        let dir = self.run_dir.join(name);
        self.driver
            .screen
            .log(&format!("collecting {}", dir.display()));
        collect_diagnostics(&self.driver.stage.world.target.nodes, &dir, with_stacks);
    }
}

fn save(run_dir: &Path, tally: &Tally) -> Result<(), RunError> {
    let path = run_dir.join(TALLY);
    write_json(&path, tally).map_err(file("write", &path))
}

fn append_line(path: &Path, minute: &Minute) -> io::Result<()> {
    let line = serde_json::to_string(minute)? + "\n";
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)?
        .write_all(line.as_bytes())
}

/// The node keeps its log open and appends to it, so the file is copied and truncated.
fn rotate_log(log: &Path) -> io::Result<()> {
    if fs::metadata(log)?.len() < LOG_MAX_BYTES {
        return Ok(());
    }
    fs::copy(log, log.with_extension("log.1"))?;
    OpenOptions::new().write(true).open(log)?.set_len(0)
}
