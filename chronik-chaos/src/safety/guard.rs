//! Feeds the watchdog during a run. Surveys run on a thread of their own, so that a silent node cannot delay a heal.

use std::thread::{self, JoinHandle, sleep};
use std::time::{Duration, Instant};

use super::abort_if::AbortIf;
use super::survey::{Nodes, Outage, Survey};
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
const SHORT_PAUSE: Duration = Duration::from_millis(300);
const PAUSE: Duration = Duration::from_secs(1);
/// How often the user is told what the run waits for.
const REPORT_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Guard {
    watchdog: Watchdog,
    surveyor: Surveyor,
    clock: RunClock,
    /// A run without faults has nothing to heal. It lets nodes come and go, so that it can check the user's own upgrade.
    has_faults: bool,
    abort_if: Option<AbortIf>,
    pending: Option<PendingSurvey>,
    surveyed_at: Duration,
    reported_at: Duration,
    is_abort_reported: bool,
}

#[derive(Debug)]
struct PendingSurvey {
    begun: Duration,
    scope: Scope,
    thread: JoinHandle<Survey>,
}

impl Guard {
    pub(crate) fn new(rules: &Rules, expect: &Expect, clock: RunClock) -> Guard {
        Guard {
            watchdog: Watchdog::new(expect, rules.baseline.clone(), rules.permitted.clone()),
            surveyor: rules.surveyor.clone(),
            clock,
            has_faults: !rules.steps.is_empty(),
            abort_if: rules.abort_if.as_deref().map(AbortIf::new),
            pending: None,
            surveyed_at: Duration::ZERO,
            reported_at: Duration::ZERO,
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
            self.watchdog.abort("a guarantee was violated".into());
        }
        if let Some(text) = target.operator.wrong_cluster() {
            self.watchdog.abort(text.to_owned());
        }
        if let Some(text) = self.surveyor.health().refusal() {
            self.watchdog.abort(text.to_owned());
        }
        for node in &target.nodes {
            if let Some(failure) = node.agent_failure() {
                self.watchdog
                    .abort(format!("the agent of node {} is lost: {failure}", node.id));
            }
        }
        if let Some(Err(reason)) = self.abort_if.as_mut().map(AbortIf::poll) {
            self.watchdog.abort(reason);
            self.abort_if = None;
        }

        if self.has_faults {
            self.finish_survey(progress, screen);
            self.start_survey();
        }

        if let Some(abort) = self.watchdog.aborted()
            && !self.is_abort_reported
        {
            self.is_abort_reported = true;
            journal.note("abort", &abort.reason);
            screen.log(&format!("aborting and healing: {}", abort.reason));
        }
    }

    /// Returns whether the cluster has just been found healthy; otherwise the caller asks again later.
    pub(crate) fn request_gate(&mut self) -> bool {
        self.watchdog.request_gate(self.clock.elapsed())
    }

    pub(crate) fn admit(&mut self, impact: &Impact, needs_fresh_victims: bool) -> bool {
        self.watchdog.admit(&impact.victims, needs_fresh_victims)
    }

    pub(crate) fn note_injection(&mut self, id: &str, impact: Impact) {
        self.watchdog
            .note_injection(self.clock.elapsed(), id, impact);
    }

    pub(crate) fn note_heal(&mut self, injection: &Injection) {
        self.watchdog.note_heal(self.clock.elapsed(), &injection.id);

        // The host is not in the state that the run assumes, and the fault may even still be active.
        if let Some(reason) = &injection.no_effect
            && !injection.nodes.is_empty()
        {
            self.watchdog
                .abort(format!("{} had no proven effect: {reason}", injection.id));
        }
    }

    pub(crate) fn aborted(&self) -> Option<&Abort> {
        self.watchdog.aborted()
    }

    /// Whether the run still waits for a former victim to pass the gate.
    pub(crate) fn is_recovering(&self) -> bool {
        self.watchdog.is_recovering()
    }

    pub(crate) fn lost_nodes(&self) -> Nodes {
        self.watchdog.lost_nodes()
    }

    /// Kafka's Metadata names a random broker as the controller, so only the quorum knows.
    pub(crate) fn quorum_leader(&self) -> Option<i32> {
        self.watchdog.quorum_leader()
    }

    /// In a run without faults, gives the user's own restarts time to finish before the final reads.
    pub(crate) fn await_maintenance(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while !self.has_faults && self.aborted().is_none() && Instant::now() < deadline {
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

    fn finish_survey(&mut self, progress: &Progress, screen: &Screen) {
        let Some(pending) = self.pending.take_if(|pending| pending.thread.is_finished()) else {
            return;
        };
        let now = self.clock.elapsed();
        self.surveyed_at = now;

        let was_recovering = self.watchdog.is_recovering();
        let survey = pending.thread.join().expect("a survey does not panic");
        self.watchdog.observe(pending.begun, &pending.scope, survey);
        self.watchdog
            .observe_writes(now, |time| progress.all_acked_after(time.as_nanos() as u64));

        let problems = self.watchdog.problems();
        if was_recovering && self.watchdog.lost_nodes().is_empty() {
            screen.log("the healed nodes are in sync again");
        } else if pending.scope.is_thorough
            && !problems.is_empty()
            && now > self.reported_at + REPORT_EVERY
        {
            self.reported_at = now;
            screen.log(&format!(
                "waiting for a healthy cluster: {}",
                list_some(problems, "; ")
            ));
        }
    }

    fn start_survey(&mut self) {
        let scope = self.watchdog.scope();
        let pause = if scope.is_thorough {
            SHORT_PAUSE
        } else {
            PAUSE
        };
        let begun = self.clock.elapsed();
        if self.pending.is_some() || begun < self.surveyed_at + pause {
            return;
        }

        let surveyor = self.surveyor.clone();
        let wanted = scope.clone();
        let thread = thread::spawn(move || surveyor.survey(&wanted));
        self.pending = Some(PendingSurvey {
            begun,
            scope,
            thread,
        });
    }
}
