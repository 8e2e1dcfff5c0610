//! Feeds the watchdog during a run. Surveys run on a thread of their own, so that a silent node cannot delay a heal, and
//! so that the partitions are also watched while the run waits for an agent to stop or start a broker.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use super::abort_if::AbortIf;
use super::survey::{Nodes, Outage};
use super::surveyor::{Scope, Surveyor};
use super::watchdog::{Abort, Impact, Watchdog};
use super::{Rules, list_some};
use crate::cluster::Target;
use crate::history::{Journal, RunClock};
use crate::output::Progress as Screen;
use crate::scenario::Expect;
use crate::schedule::Injection;
use crate::workload::Progress;

/// The pause between two surveys while a fault or a recovery waits for them, and otherwise.
const SHORT_PAUSE: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_secs(1);
/// How often the user is told what the run waits for.
const REPORT_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Guard {
    /// Never locked during I/O.
    watchdog: Arc<Mutex<Watchdog>>,
    surveyor: Surveyor,
    clock: RunClock,
    /// A run without faults has no such thread. It lets nodes come and go, so that it can check the user's own upgrade.
    surveys: Option<JoinHandle<()>>,
    abort_if: Option<AbortIf>,
    writes_checked_at: Duration,
    reported_at: Duration,
    is_recovery_reported: bool,
    is_abort_reported: bool,
}

impl Guard {
    pub(crate) fn new(rules: &Rules, expect: &Expect, clock: RunClock) -> Guard {
        let watchdog = Watchdog::new(expect, rules.baseline.clone(), rules.permitted.clone());
        let watchdog = Arc::new(Mutex::new(watchdog));
        let mut surveys = None;
        if !rules.steps.is_empty() {
            let watchdog = Arc::downgrade(&watchdog);
            let surveyor = rules.surveyor.clone();
            surveys = Some(thread::spawn(move || {
                keep_surveying(&watchdog, &surveyor, clock)
            }));
        }

        Guard {
            watchdog,
            surveyor: rules.surveyor.clone(),
            clock,
            surveys,
            abort_if: rules.abort_if.as_deref().map(AbortIf::new),
            writes_checked_at: Duration::ZERO,
            reported_at: Duration::ZERO,
            is_recovery_reported: true,
            is_abort_reported: false,
        }
    }

    /// Checks every reason for an abort. It never blocks.
    pub(crate) fn poll(
        &mut self,
        target: &Target,
        journal: &Journal,
        progress: &Progress,
        screen: &Screen,
    ) {
        if journal.has_violation() {
            lock(&self.watchdog).abort("a guarantee was violated".into());
        }
        if let Some(text) = target.operator.wrong_cluster() {
            lock(&self.watchdog).abort(text.to_owned());
        }
        if let Some(text) = self.surveyor.health().refusal() {
            lock(&self.watchdog).abort(text.to_owned());
        }
        for node in &target.nodes {
            if let Some(failure) = node.agent_failure() {
                lock(&self.watchdog)
                    .abort(format!("the agent of node {} is lost: {failure}", node.id));
            }
        }
        if let Some(Err(reason)) = self.abort_if.as_mut().map(AbortIf::poll) {
            lock(&self.watchdog).abort(reason);
            self.abort_if = None;
        }

        if let Some(surveys) = &self.surveys {
            assert!(!surveys.is_finished(), "a survey does not panic");
            self.check_writes(progress);
            self.report_health(screen);
        }

        if let Some(abort) = self.aborted()
            && !self.is_abort_reported
        {
            self.is_abort_reported = true;
            journal.note("abort", &abort.reason);
            screen.log(&format!("aborting and healing: {}", abort.reason));
        }
    }

    /// Returns whether the cluster has just been found healthy; otherwise the caller asks again later.
    pub(crate) fn request_gate(&mut self) -> bool {
        lock(&self.watchdog).request_gate(self.clock.elapsed())
    }

    /// Returns whether the fault may begin. From then on it counts as active.
    pub(crate) fn admit(&mut self, id: &str, impact: Impact, needs_fresh_victims: bool) -> bool {
        let now = self.clock.elapsed();
        let mut watchdog = lock(&self.watchdog);
        // A survey may have closed the gate while the victims were chosen.
        let is_admitted =
            watchdog.request_gate(now) && watchdog.admit(&impact, needs_fresh_victims);
        if is_admitted {
            watchdog.note_injection(now, id, impact);
        }
        is_admitted
    }

    pub(crate) fn note_effect(&mut self) {
        lock(&self.watchdog).note_effect(self.clock.elapsed());
    }

    pub(crate) fn note_heal(&mut self, injection: &Injection) {
        lock(&self.watchdog).note_heal(self.clock.elapsed(), &injection.id);
        self.is_recovery_reported &= injection.nodes.is_empty();

        // The host is not in the state that the run assumes, and the fault may even still be active.
        if let Some(reason) = &injection.no_effect
            && !injection.nodes.is_empty()
        {
            lock(&self.watchdog).abort(format!("{} had no proven effect: {reason}", injection.id));
        }
    }

    pub(crate) fn aborted(&self) -> Option<Abort> {
        lock(&self.watchdog).aborted().cloned()
    }

    /// Whether the run still waits for a former victim to pass the gate.
    pub(crate) fn is_recovering(&self) -> bool {
        lock(&self.watchdog).is_recovering()
    }

    /// Says what was seen of all topics, and what was not watched.
    pub(crate) fn describe_watch(&self) -> String {
        lock(&self.watchdog).describe_watch()
    }

    pub(crate) fn lost_nodes(&self) -> Nodes {
        lock(&self.watchdog).lost_nodes()
    }

    /// Kafka's Metadata names a random broker as the controller, so only the quorum knows.
    pub(crate) fn quorum_leader(&self) -> Option<i32> {
        lock(&self.watchdog).quorum_leader()
    }

    /// In a run without faults, gives the user's own restarts time to finish before the final reads.
    pub(crate) fn await_maintenance(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while self.surveys.is_none() && self.aborted().is_none() && Instant::now() < deadline {
            let survey = self.surveyor.survey(&Scope::default());
            if survey
                .find_problems(&Nodes::new(), &Outage::default())
                .is_empty()
            {
                return;
            }
            sleep(PAUSE);
        }
    }

    fn check_writes(&mut self, progress: &Progress) {
        let now = self.clock.elapsed();
        if now >= self.writes_checked_at + PAUSE {
            self.writes_checked_at = now;
            lock(&self.watchdog)
                .observe_writes(now, |time| progress.all_acked_after(time.as_nanos() as u64));
        }
    }

    pub(crate) fn report_health(&mut self, screen: &Screen) {
        if !self.is_recovery_reported && self.lost_nodes().is_empty() {
            self.is_recovery_reported = true;
            screen.log("the healed nodes are in sync again");
        }

        let now = self.clock.elapsed();
        let is_waiting = lock(&self.watchdog).scope().is_thorough;
        let problems = list_some(lock(&self.watchdog).problems(), "; ");
        if is_waiting && !problems.is_empty() && now > self.reported_at + REPORT_EVERY {
            self.reported_at = now;
            screen.log(&format!("waiting for a healthy cluster: {problems}"));
        }
    }
}

/// Ends once the guard is dropped.
fn keep_surveying(watchdog: &Weak<Mutex<Watchdog>>, surveyor: &Surveyor, clock: RunClock) {
    let mut due = Duration::ZERO;
    while let Some(watchdog) = watchdog.upgrade() {
        let begun = clock.elapsed();
        let scope = lock(&watchdog).scope();
        if scope.is_thorough || begun >= due {
            let survey = surveyor.survey(&scope);
            lock(&watchdog).observe(begun, &scope, survey);
            due = clock.elapsed() + PAUSE;
        }
        sleep(SHORT_PAUSE);
    }
}

fn lock(watchdog: &Mutex<Watchdog>) -> MutexGuard<'_, Watchdog> {
    watchdog.lock().expect("no holder panics")
}
