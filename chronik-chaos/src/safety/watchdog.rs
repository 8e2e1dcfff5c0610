//! Follows a run over time, and decides from surveys when a fault may begin, when it is healed, and when the run must
//! abort. It does no I/O; all times are those of the run's clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::availability::Availability;
use super::list_some;
use super::survey::{Answer, Links, Nodes, Outage, Survey};
use super::surveyor::Scope;
use crate::scenario::Expect;
use crate::span::Span;

/// A node that no fault has touched counts as failed once it has been unreachable for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Chronik commits with a majority, so a follower that is behind stays in the ISR for `replica.lag_max_time`, by default
/// ten seconds. Until this long after the start of a fault, the ISR says nothing about its victim.
const ISR_DELAY: Duration = Duration::from_secs(12);
/// For a scenario without `elect_max`. Kafka takes up to 45 seconds to drop a follower from the ISR.
const DEFAULT_UNAVAILABLE_MAX: Span = Span::from_ms(60_000);

/// What a fault takes away from the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Impact {
    /// Broker ids.
    pub(crate) victims: Nodes,
    /// It also keeps this tool from reaching the victims.
    pub(crate) cuts_clients: bool,
    /// It delays or drops some packets between the victims and this tool.
    pub(crate) slows_clients: bool,
    /// The links that carry no connection.
    pub(crate) cut_links: Links,
    /// The victims that stay leaders although they cannot serve. That is an outage, and needs consent.
    pub(crate) stuck_leaders: Nodes,
}

/// Why a run ends early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Abort {
    pub(crate) reason: String,
    /// The cluster has missed a time limit, which makes the verdict `LIVENESS`.
    pub(crate) is_too_slow: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gate {
    /// No fault is due.
    Unused,
    /// A fault has been waiting since this time.
    Closed(Duration),
    Open,
}

#[derive(Debug)]
pub(super) struct Watchdog {
    expect: Expect,
    /// The outage that the user has agreed to.
    permitted: Outage,
    /// The last thorough survey that passed the gate.
    baseline: Survey,
    /// By the id of the fault.
    active: Vec<(String, Impact)>,
    /// Former victims that have not passed the gate yet.
    recovering: Nodes,
    /// Victims that may be behind although they are in the ISR, and when their last fault began.
    recently_hit: BTreeMap<i32, Duration>,
    /// When a fault last began or ended. An older survey cannot open the gate.
    changed_at: Duration,
    gate: Gate,
    /// Untouched nodes that cannot be reached, and since when.
    suspects: BTreeMap<i32, Duration>,
    /// Untouched nodes that have failed.
    failed: Nodes,
    /// The stuck leaders among the active and the recovering victims.
    stuck_leaders: Nodes,
    availability: Availability,
    /// Every partition of the run's own topic has yet to acknowledge a batch that was sent after this time.
    writes_due_since: Duration,
    /// What the gate found wrong last.
    problems: Vec<String>,
    /// The former victims did not recover in time, so the run no longer waits for them.
    has_given_up: bool,
    abort: Option<Abort>,
}

/// How long a partition may be unavailable before the run aborts.
pub(super) fn unavailable_max(expect: &Expect) -> Span {
    expect.elect_max.unwrap_or(DEFAULT_UNAVAILABLE_MAX)
}

impl Watchdog {
    pub(super) fn new(expect: &Expect, baseline: Survey, permitted: Outage) -> Watchdog {
        Watchdog {
            expect: expect.clone(),
            permitted,
            baseline,
            active: Vec::new(),
            recovering: Nodes::new(),
            recently_hit: BTreeMap::new(),
            changed_at: Duration::ZERO,
            gate: Gate::Unused,
            suspects: BTreeMap::new(),
            failed: Nodes::new(),
            stuck_leaders: Nodes::new(),
            availability: Availability::default(),
            writes_due_since: Duration::ZERO,
            problems: Vec::new(),
            has_given_up: false,
            abort: None,
        }
    }

    /// What the next survey has to cover.
    pub(super) fn scope(&self) -> Scope {
        Scope {
            is_thorough: self.gate != Gate::Unused || !self.recovering.is_empty(),
            excused: self.excused(),
            slowed: self.victims_of(|impact| impact.slows_clients),
            recovering: self.recovering.clone(),
        }
    }

    /// Takes a survey that was begun at this time with this scope.
    pub(super) fn observe(&mut self, begun: Duration, scope: &Scope, survey: Survey) {
        let touched = &self.excused() | &self.recovering;
        let outage = self.predict_outage(&touched);
        self.check_untouched_nodes(begun, &survey, &touched, &outage);
        self.check_availability(begun, &survey, &outage);

        if scope.is_thorough && begun >= self.changed_at && scope.excused == self.excused() {
            self.check_gate(begun, survey);
        }
    }

    /// Metadata does not show a leader that answers but commits nothing; the run's own producers do. `has_acked_after`
    /// tells whether all their partitions have acknowledged a batch that was sent after a time.
    pub(super) fn observe_writes(
        &mut self,
        now: Duration,
        has_acked_after: impl FnOnce(Duration) -> bool,
    ) {
        let are_writes_due = !self.active.is_empty()
            && self
                .victims_of(|impact| impact.cuts_clients || impact.slows_clients)
                .is_empty()
            && self
                .predict_outage(&(&self.excused() | &self.recovering))
                .is_empty();
        if !are_writes_due || has_acked_after(self.writes_due_since) {
            self.writes_due_since = now;
        }

        // Clients notice a new leader only after their own timeouts, so `elect_max` alone would be too strict.
        let gap_max = self.expect.gap_max.unwrap_or(DEFAULT_UNAVAILABLE_MAX);
        let limit = gap_max.max(unavailable_max(&self.expect));
        if now > self.writes_due_since + limit.0 {
            self.abort_as_too_slow(format!(
                "a partition has acknowledged no write for more than {limit}"
            ));
        }
    }

    /// Asks for the gate on behalf of a fault that is due. Returns whether it is open; then `admit` must follow.
    pub(super) fn request_gate(&mut self, now: Duration) -> bool {
        if self.gate == Gate::Unused {
            self.gate = Gate::Closed(now);
        }
        self.gate == Gate::Open && self.abort.is_none()
    }

    /// Returns whether the cluster tolerates these victims too. If it does not, the fault waits for the active ones to
    /// end; without any, the run aborts. With `needs_fresh_victims`, it also waits while one of them has another fault.
    pub(super) fn admit(&mut self, impact: &Impact, needs_fresh_victims: bool) -> bool {
        let victims = &impact.victims;
        self.gate = Gate::Unused;
        let mut touched = &self.excused() | &self.recovering;
        if needs_fresh_victims && !touched.is_disjoint(victims) {
            return false;
        }

        touched.extend(self.recently_hit.keys());
        let mut outage = self.predict_outage(&(&touched | victims));
        outage.add(self.baseline.predict_stuck_leaders(&impact.stuck_leaders));
        let excess = outage.beyond(&self.permitted);
        if !excess.is_empty() && touched.is_empty() {
            self.abort(format!(
                "the next fault would stop {excess}, which the plan did not foresee"
            ));
        }
        excess.is_empty()
    }

    /// Comes before the injection, so that no survey sees its effect without knowing the cause.
    pub(super) fn note_injection(&mut self, now: Duration, id: &str, impact: Impact) {
        self.availability.note_fault();
        self.stuck_leaders.extend(&impact.stuck_leaders);
        self.active.push((id.to_owned(), impact));
        self.note_effect(now);
    }

    /// The latest fault is in effect from now on.
    pub(super) fn note_effect(&mut self, now: Duration) {
        if self.baseline.needs_majority
            && let Some((_, impact)) = self.active.last()
        {
            self.recently_hit
                .extend(impact.victims.iter().map(|victim| (*victim, now)));
        }
        self.note_change(now);
    }

    pub(super) fn note_heal(&mut self, now: Duration, id: &str) {
        if let Some(index) = self.active.iter().position(|(known, _)| known == id) {
            let (_, impact) = self.active.remove(index);
            self.recovering.extend(impact.victims);
        }
        self.note_change(now);
    }

    /// Keeps only the first reason.
    pub(super) fn abort(&mut self, reason: String) {
        self.abort.get_or_insert(Abort {
            reason,
            is_too_slow: false,
        });
    }

    pub(super) fn aborted(&self) -> Option<&Abort> {
        self.abort.as_ref()
    }

    pub(super) fn is_recovering(&self) -> bool {
        !self.recovering.is_empty() && !self.has_given_up
    }

    /// The nodes that have failed, or have not come back.
    pub(super) fn lost_nodes(&self) -> Nodes {
        &self.failed | &self.recovering
    }

    pub(super) fn describe_watch(&self) -> String {
        let observed = self.availability.describe();
        if self.permitted.is_empty() {
            return observed;
        }
        format!(
            "{observed}; not watched during the allowed outage: {}",
            self.permitted
        )
    }

    pub(super) fn problems(&self) -> &[String] {
        &self.problems
    }

    pub(super) fn quorum_leader(&self) -> Option<i32> {
        self.baseline.quorum_leader
    }

    fn check_untouched_nodes(
        &mut self,
        begun: Duration,
        survey: &Survey,
        touched: &Nodes,
        outage: &Outage,
    ) {
        let unreachable = survey.find_failed_nodes(touched, outage);
        self.suspects.retain(|id, _| unreachable.contains_key(id));

        for (id, text) in unreachable {
            let since = *self.suspects.entry(id).or_insert(begun);
            if survey.answers[&id] == Answer::Down || begun >= since + SILENCE_MAX {
                self.failed.insert(id);
                self.abort(format!("{text}, although no fault has touched it"));
            }
        }
    }

    fn check_availability(&mut self, begun: Duration, survey: &Survey, outage: &Outage) {
        let cut_links: Links = self
            .active
            .iter()
            .flat_map(|(_, impact)| &impact.cut_links)
            .copied()
            .collect();
        let symptoms = survey.find_symptoms(&self.baseline, &cut_links, outage);
        let is_complete = outage.stops_quorum || !survey.listed.is_empty();
        self.availability.observe(begun, symptoms, is_complete);

        let limit = unavailable_max(&self.expect);
        let overdue = self.availability.list_overdue(limit.0);
        if !overdue.is_empty() {
            let verb = if overdue.len() == 1 { "has" } else { "have" };
            let names = list_some(overdue, ", ");
            self.abort_as_too_slow(format!(
                "{names} {verb} been unavailable for more than {limit} (elect_max)"
            ));
        }
    }

    fn predict_outage(&self, victims: &Nodes) -> Outage {
        let mut outage = self.baseline.predict_outage(victims);
        outage.add(
            self.baseline
                .predict_stuck_leaders(&(victims & &self.stuck_leaders)),
        );
        outage
    }

    fn check_gate(&mut self, begun: Duration, survey: Survey) {
        let excused = self.excused();
        let outage = self.predict_outage(&excused);
        self.problems = survey.find_problems(&excused, &outage);
        // The run must not end, or go on to its next fault, in the middle of a pause. Overlapping faults need not wait.
        let paused = self.availability.list_paused();
        if self.problems.is_empty() && excused.is_empty() && !paused.is_empty() {
            self.problems
                .push(format!("no leader serves {}", list_some(paused, ", ")));
        }

        if self.problems.is_empty() {
            // During an outage, the gate cannot tell whether a former victim has caught up.
            if outage.is_empty() || self.active.is_empty() {
                self.recovering.clear();
                self.stuck_leaders.retain(|id| excused.contains(id));
                self.recently_hit
                    .retain(|_, hit_at| begun < *hit_at + ISR_DELAY);
            }
            if !outage.stops_quorum {
                self.baseline = survey;
            }
            if matches!(self.gate, Gate::Closed(since) if begun >= since) {
                self.gate = Gate::Open;
            }
            return;
        }

        if self.gate == Gate::Open {
            self.gate = Gate::Closed(begun);
        }
        let limit = self.expect.recover_max;
        let problems = list_some(&self.problems, "; ");
        if !self.recovering.is_empty() {
            if begun > self.changed_at + limit.0 {
                self.has_given_up = true;
                self.abort_as_too_slow(format!(
                    "the cluster is not healthy {limit} after the heal (recover_max): {problems}"
                ));
            }
        } else if matches!(self.gate, Gate::Closed(since) if begun > since + limit.0) {
            self.abort(format!(
                "the next fault has waited {limit} for a healthy cluster: {problems}"
            ));
        }
    }

    fn note_change(&mut self, now: Duration) {
        self.changed_at = now;
        self.gate = Gate::Unused;
    }

    fn abort_as_too_slow(&mut self, reason: String) {
        self.abort.get_or_insert(Abort {
            reason,
            is_too_slow: true,
        });
    }

    /// The victims of the active faults. After an abort the failed nodes count too, so that the run can still see its
    /// own victims recover.
    fn excused(&self) -> Nodes {
        let victims = self.active.iter().flat_map(|(_, impact)| &impact.victims);
        victims.chain(&self.failed).copied().collect()
    }

    fn victims_of(&self, matches: impl Fn(&Impact) -> bool) -> Nodes {
        self.active
            .iter()
            .filter(|(_, impact)| matches(impact))
            .flat_map(|(_, impact)| &impact.victims)
            .copied()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::safety::availability::Symptom;
    use crate::safety::survey::tests::{healthy, orders};

    fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    fn hitting(ids: &[i32]) -> Impact {
        Impact {
            victims: ids.iter().copied().collect(),
            ..Impact::default()
        }
    }

    fn whole() -> Survey {
        healthy(&[0, 1, 2], 2)
    }

    fn with_answer(id: i32, answer: Answer) -> Survey {
        let mut survey = whole();
        survey.answers.insert(id, answer);
        survey
    }

    fn observe(watchdog: &mut Watchdog, second: u64, survey: Survey) {
        let scope = watchdog.scope();
        watchdog.observe(at(second), &scope, survey);
    }

    /// A run whose fault `first` has been active on one node since second 1.
    fn with_victim(id: i32) -> Watchdog {
        let mut watchdog = Watchdog::new(&Expect::default(), whole(), Outage::default());
        let impact = Impact {
            victims: Nodes::from([id]),
            ..Impact::default()
        };
        watchdog.note_injection(at(1), "first", impact);
        watchdog
    }

    fn reason(watchdog: &Watchdog) -> &str {
        watchdog.aborted().map_or("", |abort| &abort.reason)
    }

    #[test]
    fn the_next_fault_waits_until_the_last_victim_is_in_sync_again() {
        let mut watchdog = with_victim(1);
        assert!(!watchdog.request_gate(at(2)));
        observe(&mut watchdog, 2, with_answer(1, Answer::Down));
        assert!(watchdog.request_gate(at(3)));
        assert!(!watchdog.admit(&hitting(&[2]), false));

        watchdog.note_heal(at(5), "first");
        assert!(!watchdog.request_gate(at(5)));
        observe(&mut watchdog, 4, whole());
        assert!(
            !watchdog.request_gate(at(6)),
            "the survey is older than the heal"
        );

        let mut catching_up = whole();
        orders(&mut catching_up).in_sync = vec![0, 2];
        observe(&mut watchdog, 6, catching_up);
        assert!(!watchdog.request_gate(at(7)) && watchdog.is_recovering());

        observe(&mut watchdog, 7, whole());
        assert!(watchdog.request_gate(at(8)) && watchdog.admit(&hitting(&[2]), false));
        assert!(!watchdog.request_gate(at(8)), "one survey admits one fault");
        assert_eq!(reason(&watchdog), "");
    }

    #[test]
    fn on_chronik_the_isr_does_not_vouch_for_the_victim_of_a_short_fault() {
        let survey = Survey {
            needs_majority: true,
            ..whole()
        };
        let mut watchdog = Watchdog::new(&Expect::default(), survey.clone(), Outage::default());
        let impact = Impact {
            victims: Nodes::from([1]),
            ..Impact::default()
        };
        watchdog.note_injection(at(1), "short", impact);
        watchdog.note_heal(at(3), "short");

        for (second, is_admitted) in [(4, false), (12, false), (13, true)] {
            watchdog.request_gate(at(second));
            observe(&mut watchdog, second, survey.clone());
            assert!(watchdog.request_gate(at(second)));
            assert_eq!(watchdog.admit(&hitting(&[2]), false), is_admitted);
        }
        assert_eq!(reason(&watchdog), "");
    }

    #[test]
    fn a_topic_that_has_become_fragile_since_the_plan_aborts_the_run() {
        let mut watchdog = Watchdog::new(&Expect::default(), whole(), Outage::default());
        watchdog.request_gate(at(1));
        observe(&mut watchdog, 1, healthy(&[0, 1, 2], 3));
        assert!(watchdog.request_gate(at(2)) && !watchdog.admit(&hitting(&[2]), false));
        assert!(reason(&watchdog).contains("would stop orders"));
    }

    #[test]
    fn lasting_trouble_aborts_the_run() {
        let mut below_min_insync = whole();
        orders(&mut below_min_insync).in_sync = vec![0];
        // What the surveys show during a fault on the leader, node 0, and after how many seconds the run aborts.
        let rows = [
            (with_answer(3, Answer::Down), 0, "node 3 is down, although"),
            (with_answer(3, Answer::CutOff), 10, "node 3 has no contact"),
            (
                with_answer(3, Answer::Silent("timeout".into())),
                10,
                "node 3 does not answer",
            ),
            (
                with_answer(0, Answer::Down),
                61,
                "orders/0 has been unavailable",
            ),
            (below_min_insync, 61, "orders/0 has been unavailable"),
            (Survey::default(), 61, "metadata has been unavailable"),
        ];

        for (survey, seconds, expected) in rows {
            let mut watchdog = with_victim(0);
            for second in 0..=seconds {
                assert_eq!(reason(&watchdog), "");
                observe(&mut watchdog, 2 + second, survey.clone());
            }
            assert!(reason(&watchdog).contains(expected), "{watchdog:?}");
        }
    }

    #[test]
    fn a_leader_that_does_not_serve_aborts_the_run_although_metadata_is_healthy() {
        let mut uncommitted = whole();
        uncommitted.symptoms.insert(
            "partition orders/0".into(),
            Symptom::Uncommitted { high_watermark: 7 },
        );
        let isolation = Impact {
            cut_links: Links::from([(0, 1), (0, 2)]),
            ..hitting(&[0])
        };
        let client_cut = Impact {
            cuts_clients: true,
            ..hitting(&[0])
        };
        let rows = [
            (hitting(&[1]), uncommitted),
            (isolation, whole()),
            (client_cut, with_answer(0, Answer::Silent("timeout".into()))),
        ];

        for (impact, survey) in rows {
            let mut watchdog = Watchdog::new(&Expect::default(), whole(), Outage::default());
            watchdog.note_injection(at(1), "first", impact);
            for second in [2, 62, 63] {
                assert_eq!(reason(&watchdog), "");
                observe(&mut watchdog, second, survey.clone());
            }
            assert!(reason(&watchdog).contains("orders/0 has been unavailable"));
        }
    }

    #[test]
    fn a_leader_that_keeps_its_controllers_is_isolated_only_with_consent() {
        let impact = Impact {
            cut_links: Links::from([(0, 1), (0, 2)]),
            stuck_leaders: Nodes::from([0]),
            ..hitting(&[0])
        };
        let mut watchdog = Watchdog::new(&Expect::default(), whole(), Outage::default());
        assert!(!watchdog.admit(&impact, false));

        let permitted = whole().predict_stuck_leaders(&impact.stuck_leaders);
        let mut watchdog = Watchdog::new(&Expect::default(), whole(), permitted);
        assert!(watchdog.admit(&impact, false));
        watchdog.note_injection(at(1), "first", impact);
        observe(&mut watchdog, 2, whole());
        observe(&mut watchdog, 200, whole());
        assert_eq!(reason(&watchdog), "");
    }

    #[test]
    fn a_victim_that_stays_down_and_writes_that_hang_are_too_slow() {
        let mut watchdog = with_victim(1);
        watchdog.note_heal(at(5), "first");
        observe(&mut watchdog, 66, with_answer(1, Answer::Down));
        assert!(watchdog.aborted().unwrap().is_too_slow && !watchdog.is_recovering());
        assert_eq!(watchdog.lost_nodes(), Nodes::from([1]));

        let mut watchdog = with_victim(1);
        watchdog.observe_writes(at(100), |_| true);
        watchdog.observe_writes(at(160), |_| false);
        assert_eq!(reason(&watchdog), "");
        watchdog.observe_writes(at(161), |_| false);
        assert!(watchdog.aborted().unwrap().is_too_slow);
    }

    #[test]
    fn an_outage_that_the_user_has_allowed_is_no_reason_to_abort() {
        let victims = Nodes::from([0, 1, 2]);
        let mut watchdog = Watchdog::new(
            &Expect::default(),
            whole(),
            whole().predict_outage(&victims),
        );
        assert!(watchdog.admit(&hitting(&[0, 1, 2]), false));
        watchdog.note_injection(
            at(1),
            "first",
            Impact {
                victims,
                ..Impact::default()
            },
        );

        for second in [2, 200] {
            observe(&mut watchdog, second, Survey::default());
            watchdog.observe_writes(at(second), |_| false);
        }
        assert_eq!(reason(&watchdog), "");
    }
}
