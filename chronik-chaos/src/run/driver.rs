//! Injects faults when they are due, heals them when they expire, and records each one.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_check::history::Action;
use chronik_local::Sample;

use super::until::Until;
use super::{Plan, RunError, Stage, TICK, file};
use crate::cluster::TargetError;
use crate::history::Journal;
use crate::nemesis::{Active, Victims, World, manual};
use crate::operator::{Operator, Reported};
use crate::output::{self, Progress as Screen};
use crate::safety::Guard;
use crate::scenario::{Cluster, Fault};
use crate::schedule::{Edge, FaultTarget, Injection, Planned, When};
use crate::seed::Rng;
use crate::workload::Progress;

/// State of the fault thread: planned, active and finished faults.
pub(super) struct Driver<'a> {
    pub(super) stage: &'a mut Stage,
    pub(super) operator: Option<Operator>,
    /// How far the schedule is behind the run's clock. It stands still while the operator works, so that the same
    /// commands meet the same faults on a fast machine, on a slow one, and in a replay.
    pub(super) paused_ns: u64,
    /// Only for a deployed cluster.
    pub(super) guard: Option<Guard>,
    /// How much longer the run lasts because faults have waited at the health gate, or for black-box producers.
    pub(super) gate_delay: Duration,
    pub(super) journal: &'a Journal,
    pub(super) progress: &'a Progress,
    pub(super) screen: &'a Screen,
    pub(super) path: PathBuf,
    pub(super) planned: Vec<Planned>,
    pub(super) active: Vec<(Injection, Active, Option<u64>)>,
    pub(super) done: Vec<Injection>,
    pub(super) seed: u64,
    pub(super) keep_going: bool,
    /// The number of black-box producers.
    black_boxes: u64,
}

/// Grace period after healing a fault that may terminate a node, during which an exit is still attributed to the fault.
const EXIT_GRACE_NS: u64 = 5_000_000_000;
/// Maximum time for the black-box producers to start and have a record acknowledged.
const BLACK_BOX_TIMEOUT: Duration = Duration::from_secs(120);

impl<'a> Driver<'a> {
    pub(super) fn new(
        stage: &'a mut Stage,
        plan: &Plan,
        run_dir: &Path,
        journal: &'a Journal,
        progress: &'a Progress,
        screen: &'a Screen,
    ) -> Result<Driver<'a>, RunError> {
        let planned = match &stage.rules {
            Some(rules) => rules.steps.clone(),
            None => plan.schedule_faults()?,
        };
        let guard = stage
            .rules
            .as_ref()
            .map(|rules| Guard::new(rules, &plan.scenario.expect, journal.clock));

        Ok(Driver {
            stage,
            operator: None,
            paused_ns: 0,
            guard,
            gate_delay: Duration::ZERO,
            journal,
            progress,
            screen,
            path: run_dir.join("schedule.jsonl"),
            planned,
            active: Vec::new(),
            done: Vec::new(),
            seed: plan.seed,
            keep_going: plan.keep_going,
            black_boxes: plan.scenario.workload.black_box.len() as u64,
        })
    }

    /// Runs until the time is up, standard input ends the faults, or a violation is found. With `all_steps`,
    /// the time is not up before the last step has expired.
    pub(super) fn drive(&mut self, until: &Until, all_steps: bool) -> Result<(), RunError> {
        let mut is_announced = false;
        let all_steps = all_steps || self.operator.is_some() || self.guard.is_some();
        let seed = self.seed;
        self.run_check(|operator, world| operator.prepare_cluster(world, seed));
        self.resume_schedule_at(0);
        self.await_black_boxes()?;

        while !self.is_decided() && !self.is_aborted() && !self.has_operator_timed_out() {
            let expires = self.active.iter().any(|(_, _, ends_ns)| ends_ns.is_some());
            let awaits_step = all_steps && (expires || !self.planned.is_empty());
            let elapsed = self.journal.clock.elapsed().saturating_sub(self.gate_delay);
            if until.is_over(elapsed) && !awaits_step {
                break;
            }

            self.heal_due()?;
            self.inject_due()?;
            if until.is_held() && !is_announced && self.is_situation_established() {
                output::line("ready");
                is_announced = true;
            }

            if let Some(command) = until.next_command() {
                self.execute_command(&command)?;
            }
            self.check_exits()?;
            self.screen.tick(
                self.journal.clock.elapsed(),
                self.progress.acked(),
                self.active.len(),
            );
            sleep(TICK);
        }

        if self.is_aborted() {
            // A survey may have decided this since the last poll. The reason is reported before the heal.
            self.check_exits()?;
        }
        Ok(())
    }

    /// Holds the faults back until every black-box producer writes: a JVM can take so long to start that it would miss
    /// them. If that delays the first step, the other steps and the end of the run keep their distance from it.
    fn await_black_boxes(&mut self) -> Result<(), RunError> {
        if self.black_boxes == 0 {
            return Ok(());
        }
        let first_due = self
            .planned
            .iter()
            .filter_map(|step| self.time_of(&step.when))
            .min();
        let Some(first_due) = first_due else {
            return Ok(());
        };

        let deadline = Instant::now() + BLACK_BOX_TIMEOUT;
        while self.progress.acked_black_boxes() < self.black_boxes {
            self.check_exits()?;
            if self.is_decided() || self.is_aborted() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(RunError::BlackBox(BLACK_BOX_TIMEOUT));
            }
            sleep(TICK);
        }

        let delay = Duration::from_nanos(self.schedule_now_ns()).saturating_sub(first_due);
        self.gate_delay += delay;
        for step in &mut self.planned {
            // A step that follows another moves with it.
            if let When::At(at) = &mut step.when {
                *at += delay;
            }
        }
        Ok(())
    }

    /// Whether a fault is active and no step still has to follow another.
    fn is_situation_established(&self) -> bool {
        !self.active.is_empty()
            && !self
                .planned
                .iter()
                .any(|planned| matches!(planned.when, When::After { .. }))
    }

    /// Starts the nodes that the operator of a drill has left stopped.
    pub(super) fn start_stopped_nodes(&mut self) -> Result<(), TargetError> {
        let world = &mut self.stage.world;
        let nodes = world.target.nodes.iter_mut();
        for node in nodes.filter(|node| !node.is_running() && !node.is_held()) {
            node.start(world.network.as_ref())?;
        }
        Ok(())
    }

    /// Executes a command typed into a drill, and prints one line about it.
    fn execute_command(&mut self, command: &str) -> Result<(), RunError> {
        let text = match self.change_world(|world| manual::execute(world, command))? {
            Ok(effect) => format!("done: {effect}"),
            Err(reason) => format!("failed: {reason}"),
        };
        self.journal.note("command", &format!("{command}: {text}"));
        output::line(text);
        Ok(())
    }

    /// Whether a violation was found and the run should stop because of it.
    pub(super) fn is_decided(&self) -> bool {
        self.journal.has_violation() && !self.keep_going
    }

    /// After a timeout the operator no longer knows what the cluster should tolerate.
    fn has_operator_timed_out(&self) -> bool {
        self.operator.is_some() && !self.stage.world.liveness_failures.is_empty()
    }

    fn schedule_now_ns(&self) -> u64 {
        self.journal.clock.now_ns() - self.paused_ns
    }

    /// Sets the schedule back to the time of the step that has just ended, if the run has an operator.
    fn resume_schedule_at(&mut self, schedule_ns: u64) {
        if self.operator.is_some() {
            self.paused_ns = self.journal.clock.now_ns() - schedule_ns;
        }
    }

    /// Lets the operator work, if there is one, and records the violations that it found.
    fn operate<T>(&mut self, work: impl FnOnce(&mut Operator, &mut World) -> T) -> Option<T> {
        let result = work(self.operator.as_mut()?, &mut self.stage.world);
        for violation in self.stage.world.violations.drain(..) {
            self.journal.record_violation(violation);
        }
        Some(result)
    }

    /// Runs a check of the operator, unless an earlier one has failed. Returns its result if it passed.
    fn run_check<T>(
        &mut self,
        check: impl FnOnce(&mut Operator, &mut World) -> Result<T, Reported>,
    ) -> Option<T> {
        if self.is_decided() || self.has_operator_timed_out() {
            return None;
        }
        self.operate(check)?.ok()
    }

    /// Runs the operator's last checks, and stops its clients.
    pub(super) fn finish_operator(&mut self) {
        self.run_check(Operator::check_at_end);
        // A timeout must not hide a loss.
        if !self.is_decided() && self.operator.as_ref().is_some_and(Operator::has_data) {
            self.operate(Operator::check_data);
        }
        self.operator = None;
    }

    pub(super) fn inject_due(&mut self) -> Result<(), RunError> {
        let now = Duration::from_nanos(self.schedule_now_ns());
        let due = |planned: &Planned| {
            let time = self.time_of(&planned.when).filter(|time| *time <= now);
            // Once every partition has committed without the disks lost so far, the other nodes have all records.
            time.is_some_and(|time| {
                let time_ns = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
                planned.fault != Fault::LostDisk || self.progress.all_acked_after(time_ns)
            })
        };

        let Some(index) = self.planned.iter().position(due) else {
            return Ok(());
        };

        let gated_victims = self.pass_gate(index);
        if self.guard.is_some() && gated_victims.is_none() {
            return Ok(());
        }

        let planned = self.planned.remove(index);
        let due_ns = self.time_of(&planned.when).unwrap_or(now).as_nanos() as u64;
        let is_command = planned.fault == Fault::Command;
        let is_admitted = is_command
            || self.operator.is_none()
            || self.run_check(Operator::admit_fault) == Some(true);

        let mut victims = Victims::default();
        if let Some(gated) = &gated_victims {
            victims = gated.clone();
        } else if is_admitted {
            victims = planned.resolve(&self.cluster_for(&planned), &mut self.rng_for(&planned));
        }
        if !planned.fault.is_between_hosts() {
            victims
                .nodes
                .retain(|node| !self.conflicts_with_active(planned.fault, *node));
        }

        let acked_at_start = self.progress.acked();
        let at_ns = self.journal.clock.now_ns();
        let lasts = planned.lasts.map(|lasts| lasts.0);
        let mut active =
            self.change_world(|world| world.inject(planned.fault, victims, &planned.with, lasts))?;

        if !is_admitted {
            let reason = "skipped: the cluster need not tolerate a fault now";
            active.proof = Some(Err(reason.to_owned()));
        } else if is_command && let Some(&node) = active.victims.nodes.first() {
            active.proof =
                self.operate(|operator, world| operator.run_command(world, node, &planned.with));
        } else if is_outage(&active) {
            self.operate(|operator, world| {
                operator.note_fault(world, active.fault, &active.victims);
            });
        }
        self.resume_schedule_at(due_ns);

        let ends_ns = if planned.fault.is_instant() {
            Some(0)
        } else {
            planned
                .lasts
                .map(|lasts| self.schedule_now_ns() + lasts.ns())
        };
        if let Some(gated) = &gated_victims {
            if gated.is_empty() {
                active.proof = Some(Err(
                    "skipped: its target is protected, or no node has that role".into(),
                ));
            }
            self.note_gated_injection(Duration::from_nanos(due_ns));
        }

        // Acknowledgements during the injection do not count, unless the injection is the whole fault.
        let acked_before = if planned.fault.is_instant() {
            acked_at_start
        } else {
            self.progress.acked()
        };
        let injection = Injection {
            id: planned.id,
            fault: planned.fault,
            target: match planned.target {
                FaultTarget::Expression(text) => text,
                FaultTarget::Resolved { .. } => "as in the original run".into(),
            },
            affected: self
                .stage
                .world
                .target
                .ids()
                .describe(&active.victims.nodes, &active.victims.links),
            nodes: active.victims.nodes.clone(),
            links: active.victims.links.clone(),
            at_ns,
            paused_ns: if self.operator.is_some() {
                at_ns - due_ns
            } else {
                0
            },
            healed_ns: None,
            lasts: planned.lasts,
            with: planned.with,
            proof: None,
            no_effect: None,
            // On a deployed cluster every fault needs proof, because it has waited for a healthy target.
            may_miss: planned.may_miss && self.guard.is_none(),
            acked_before,
            acked_at_heal: None,
            peak_memory_mib: None,
        };

        let text = format!(
            "{} {} {}",
            injection.id,
            injection.describe_fault(),
            injection.affected
        );
        self.journal.note("fault_start", &text);
        self.screen.log(&text);

        self.active.push((injection, active, ends_ns));
        self.write(&[])
    }

    /// Injects or heals a fault, and records the violations that it observed.
    fn change_world<T>(&mut self, change: impl FnOnce(&mut World) -> T) -> T {
        self.progress.note_fault_change();
        let changed = change(&mut self.stage.world);
        self.progress.note_fault_change();
        for violation in self.stage.world.violations.drain(..) {
            self.journal.record(0, Action::Invariant(violation));
        }
        changed
    }

    /// Whether an active fault prevents another from being injected or healed on the same node.
    fn conflicts_with_active(&self, fault: Fault, node: u32) -> bool {
        use Fault::{
            CorruptAtRest, Cpu, DeadDisk, DiskFull, ExpiredCert, Files, HungDisk, Memory, Pause,
            PowerLoss, Restart, Rollback, SlowDisk, StallMove, Stop, Wipe,
        };
        self.active.iter().any(|(lasting, _, _)| {
            let conflicts = match lasting.fault {
                // A frozen node cannot shut down gracefully.
                Pause | HungDisk | StallMove => {
                    matches!(
                        fault,
                        Stop | Restart | CorruptAtRest | Rollback | Pause | HungDisk
                    )
                }
                // An unwritable disk cannot show a power cut or slowness, and no node can start on it.
                DeadDisk | DiskFull => matches!(
                    fault,
                    DeadDisk
                        | DiskFull
                        | PowerLoss
                        | CorruptAtRest
                        | SlowDisk
                        | Restart
                        | Rollback
                        | Wipe
                ),
                // A second limit or copy would mistake the first one for the original state.
                Files | Memory | Cpu | SlowDisk | Rollback => fault == lasting.fault,
                // No node can start with an expired certificate, and its admin port may be refused.
                ExpiredCert => true,
                _ => false,
            };
            conflicts && lasting.nodes.contains(&node)
        })
    }

    /// When a planned fault is due, if that is known yet.
    fn time_of(&self, when: &When) -> Option<Duration> {
        match when {
            When::At(at) => Some(*at),
            When::After { id, edge, plus } => {
                let lasting = self.active.iter().map(|(injection, _, _)| injection);
                let known = lasting
                    .chain(&self.done)
                    .find(|injection| injection.id == *id)?;
                let edge_ns = match edge {
                    Edge::Started => known.at_ns,
                    Edge::Healed => known.healed_ns?,
                };
                Some(Duration::from_nanos(edge_ns) + *plus)
            }
        }
    }

    /// Querying unresponsive nodes is slow, so this asks the cluster only if the step's target depends on roles.
    pub(super) fn cluster_for(&self, planned: &Planned) -> Cluster {
        let mut cluster = if planned.needs_roles() {
            self.stage.on_client_host(Stage::view)
        } else {
            Cluster {
                nodes: self.stage.nodes(),
                ids: self.stage.world.target.ids(),
                ..Cluster::default()
            }
        };
        if let Some(operator) = &self.operator {
            let nodes = 1..=cluster.nodes;
            cluster.absent = nodes.filter(|node| !operator.is_member(*node)).collect();
        }
        cluster
    }

    pub(super) fn rng_for(&self, planned: &Planned) -> Rng {
        Rng::new(self.seed, &format!("target {}", planned.id))
    }

    pub(super) fn heal_due(&mut self) -> Result<(), RunError> {
        let now_ns = self.schedule_now_ns();
        let is_due = |world: &World, injection: &Injection, ends_ns: Option<u64>| {
            let is_down = |node: &u32| world.target.nodes[*node as usize - 1].is_held();
            // A repair is awaited once the node runs again.
            let waits =
                injection.fault == Fault::CorruptAtRest && injection.nodes.iter().any(is_down);
            !waits && ends_ns.is_some_and(|end| end <= now_ns)
        };

        while let Some(index) = self
            .active
            .iter()
            .position(|(injection, _, ends_ns)| is_due(&self.stage.world, injection, *ends_ns))
        {
            self.heal(index)?;
        }

        Ok(())
    }

    fn heal(&mut self, index: usize) -> Result<(), RunError> {
        let (mut injection, active, _) = self.active.remove(index);
        let schedule_ns = self.schedule_now_ns();
        let ends_outage = is_outage(&active);
        if ends_outage {
            self.run_check(Operator::check_during_fault);
        }

        let acked = self.progress.acked();
        injection.peak_memory_mib = measure_peak_memory_mib(&self.stage.world, &injection.nodes);
        match self.change_world(|world| world.heal(active))? {
            Ok(proof) => injection.proof = Some(proof),
            Err(no_effect) => injection.no_effect = Some(no_effect),
        }

        if let Some(guard) = &mut self.guard {
            guard.note_heal(&injection);
        }

        injection.acked_at_heal = Some(acked);
        injection.healed_ns = Some(self.journal.clock.now_ns());
        let shown = injection
            .proof
            .as_deref()
            .or(injection.no_effect.as_deref())
            .unwrap_or_default();
        let outcome = if injection.proof.is_some() {
            "has ended"
        } else {
            "has no proven effect"
        };
        let text = format!("{} {outcome}: {shown}", injection.id);
        self.journal.note("fault_stop", &text);
        self.screen.log(&text);
        self.done.push(injection);

        if ends_outage {
            self.operate(|operator, _| operator.note_heal());
            self.run_check(Operator::check_after_fault);
        }
        self.resume_schedule_at(schedule_ns);
        self.write(&[])
    }

    /// Heals all active faults, latest first, and returns the time of the run's last heal.
    pub(super) fn heal_all(&mut self) -> Result<u64, RunError> {
        while !self.active.is_empty() {
            self.heal(self.active.len() - 1)?;
        }
        let healed = self.done.iter().filter_map(|injection| injection.healed_ns);
        Ok(healed.max().unwrap_or(0))
    }

    /// Waits until every partition has acknowledged a batch sent after the heal, and returns that time.
    pub(super) fn await_recovery(
        &mut self,
        healed_ns: u64,
        timeout: Duration,
    ) -> Result<Option<u64>, RunError> {
        let deadline = Instant::now() + timeout;
        let mut recovered = None;
        while Instant::now() < deadline {
            self.check_exits()?;
            if self.progress.all_acked_after(healed_ns) {
                recovered = Some(self.journal.clock.now_ns());
                break;
            }
            sleep(TICK);
        }

        Ok(recovered)
    }

    /// Whether the consumer group, if any, commits again after the heal. An evicted member needs a session timeout.
    pub(super) fn await_group(
        &mut self,
        healed_ns: u64,
        timeout: Duration,
    ) -> Result<bool, RunError> {
        let deadline = Instant::now() + timeout;
        let is_back = |driver: &Self| {
            !driver.stage.uses_group || driver.progress.has_committed_after(healed_ns)
        };
        while !is_back(self) && Instant::now() < deadline && !self.is_decided() {
            self.check_exits()?;
            sleep(TICK);
        }
        Ok(is_back(self) || self.is_decided())
    }

    /// Lets the load continue; a node that exits meanwhile is recorded and restarted.
    pub(super) fn monitor_until(
        &mut self,
        is_over: impl Fn(Duration) -> bool,
    ) -> Result<(), RunError> {
        let begun = Instant::now();
        while !is_over(begun.elapsed()) {
            self.check_exits()?;
            sleep(TICK);
        }
        Ok(())
    }

    /// A node may exit during a disk or memory fault; an exit at any other time is a finding, as is a refused
    /// user. The nodes of a deployed cluster are watched by the guard.
    pub(super) fn check_exits(&mut self) -> Result<(), RunError> {
        self.stage.check_refusals(self.journal);
        if let Some(guard) = &mut self.guard {
            guard.poll(
                &self.stage.world.target,
                self.journal,
                self.progress,
                self.screen,
            );
            return Ok(());
        }

        for node in &mut self.stage.world.target.nodes {
            let number = node.number;
            let may_cause_exit = |injection: &Injection| {
                use Fault::{DeadDisk, DiskFull, Memory};
                matches!(injection.fault, DeadDisk | DiskFull | Memory)
                    && injection.nodes.contains(&number)
            };
            let mut lasting = self.active.iter().map(|(injection, _, _)| injection);
            if lasting.any(may_cause_exit) || node.is_held() {
                continue;
            }
            let Some(status) = node.unexpected_exit() else {
                continue;
            };

            // A node that exits because of a fault may take a moment to do so.
            let since_ns = self.journal.clock.now_ns().saturating_sub(EXIT_GRACE_NS);
            let is_expected = self.done.iter().any(|injection| {
                may_cause_exit(injection)
                    && injection.healed_ns.is_some_and(|healed| healed > since_ns)
            });
            if !is_expected {
                let text = format!("node {number} exited unexpectedly with {status}");
                self.journal.note("node_end", &text);
                self.screen.log(&text);
                self.journal.record(
                    0,
                    Action::ProcExit {
                        node: Some(number),
                        expected: false,
                    },
                );
            }

            node.start(self.stage.world.network.as_ref())
                .map_err(TargetError::from)?;
        }

        Ok(())
    }

    /// Writes all injections so far; they are few, and a killed run must leave them behind.
    pub(super) fn write(&self, all: &[Injection]) -> Result<(), RunError> {
        let lasting = self.active.iter().map(|(injection, _, _)| injection);
        let mut known: Vec<&Injection> = self.done.iter().chain(lasting).chain(all).collect();
        known.sort_by_key(|injection| injection.at_ns);
        let lines = known.into_iter().map(|injection| {
            serde_json::to_string(injection).expect("an injection always serializes") + "\n"
        });
        fs::write(&self.path, lines.collect::<String>()).map_err(file("write", &self.path))
    }
}

/// Whether a fault lasts and has a target, so that the operator has to reckon with it.
fn is_outage(active: &Active) -> bool {
    !active.fault.is_instant() && !active.victims.is_empty()
}

/// Returns the highest resident memory that the process of any of these nodes has reached.
fn measure_peak_memory_mib(world: &World, numbers: &[u32]) -> Option<u64> {
    let nodes = world.target.nodes.iter();
    nodes
        .filter(|node| numbers.contains(&node.number))
        .filter_map(|node| Sample::of(node.pid()?).ok())
        .map(|sample| sample.resident_peak_bytes >> 20)
        .max()
}
