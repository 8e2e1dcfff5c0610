//! Passes each entry of a history to the checks, and turns their cases into the verdict.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use chronik_proxy::{Api, Event, Fault, Observation, ProducedBatch, RuleId, Stored};
use kafka_protocol::messages::ApiKey;

use super::cases::{Case, Cases, Origin, name_partition, sanitize};
use super::copies::Copies;
use super::coverage::{self, Roles};
use super::deliveries::Deliveries;
use super::joins::Joins;
use super::reads::Reads;
use super::recovery::{Activity, Recovery};
use super::transactions::Transactions;
use super::verdict::{FaultResult, Traffic, Verdict};
use super::writes::{Deadline, Writes};
use crate::proxy::finding::{Finding, Kind, Library, Severity};
use crate::proxy::history::{Ending, Entry, Header};
use crate::verdict::Outcome;

const CLIENTS_MAX: usize = 10_000;
const PROBLEMS_MAX: usize = 20;

struct Client {
    library: Library,
    has_weak_acks: bool,
}

pub(crate) struct Checker {
    header: Header,
    line: u64,
    /// One for each step of the scenario.
    faults: Vec<FaultResult>,
    step_of_rule: HashMap<RuleId, usize>,
    clients: HashMap<String, Client>,
    requests_by_broker: BTreeMap<i32, u64>,
    /// The latest request that a fault hit, or else the first request.
    latest_hit: Option<Origin>,
    healed_us: Option<u64>,
    ending: Option<Ending>,
    retry_deadline: Deadline,
    is_complete: bool,
    problems: Vec<String>,
    /// When the proxy last reported a problem, not counting the shutdown.
    latest_problem_us: Option<u64>,
    traffic: Traffic,
    writes: Writes,
    reads: Reads,
    copies: Copies,
    deliveries: Deliveries,
    transactions: Transactions,
    roles: Roles,
    is_kill_due: bool,
    restarted_us: Option<u64>,
    joins: Joins,
    /// A fault has failed a request other than a write, and so may itself have kept a consumer from fetching.
    may_have_blocked_consumer: bool,
    /// A group that was still joining when the faults that were meant for it ended.
    late_group: Option<String>,
    recovery: Recovery,
    cases: Cases,
}

impl Checker {
    pub(crate) fn new(header: Header) -> Checker {
        let faults = header.scenario.steps.iter().map(|step| FaultResult {
            fault: step.rule.clone(),
            optional: step.is_optional,
            matched: 0,
            started_ms: None,
            ended_ms: None,
        });
        Checker {
            faults: faults.collect(),
            header,
            line: 1,
            step_of_rule: HashMap::new(),
            clients: HashMap::new(),
            requests_by_broker: BTreeMap::new(),
            latest_hit: None,
            healed_us: None,
            ending: None,
            retry_deadline: Deadline::Never,
            is_complete: false,
            problems: Vec::new(),
            latest_problem_us: None,
            traffic: Traffic::default(),
            writes: Writes::default(),
            reads: Reads::default(),
            copies: Copies::default(),
            deliveries: Deliveries::default(),
            transactions: Transactions::default(),
            roles: Roles::default(),
            is_kill_due: false,
            restarted_us: None,
            joins: Joins::default(),
            may_have_blocked_consumer: false,
            late_group: None,
            recovery: Recovery::default(),
            cases: Cases::default(),
        }
    }

    pub(crate) fn apply(&mut self, entry: Entry) {
        self.line += 1;
        match entry {
            Entry::Seen(observation) => self.observe(&observation),
            Entry::FaultStarted {
                at_us,
                step,
                id,
                rule,
            } => {
                if let Some(result) = self.faults.get_mut(step) {
                    result.fault = rule;
                    result.started_ms = Some(at_us / 1000);
                    self.step_of_rule.insert(id, step);
                }
            }
            Entry::FaultEnded { at_us, step } => {
                if let Some(result) = self.faults.get_mut(step) {
                    result.ended_ms = Some(at_us / 1000);
                }
            }
            Entry::Healed { at_us } => {
                self.healed_us = Some(at_us);
                if self.have_faults_missed_consumers() {
                    self.late_group = self.joins.pending_group().map(str::to_owned);
                }
                if let Some(rule) = self.latest_hit.as_ref().and_then(|hit| hit.rule) {
                    self.recovery.expect_commit(rule);
                }
            }
            Entry::Processed(processed) => self.deliveries.observe_processed(&processed),
            Entry::InvalidReport { .. } => self.deliveries.observe_invalid_report(),
            Entry::Restarted { at_us } => self.observe_restart(at_us),
            Entry::Ended { at_us, ending } => {
                self.retry_deadline = match ending {
                    Ending::Finished => Deadline::Passed,
                    Ending::Crashed(_) => Deadline::Never,
                    Ending::Stopped | Ending::Interrupted | Ending::TimedOut => {
                        self.check_recovery(at_us)
                    }
                };
                self.ending = Some(ending);
            }
            Entry::Closed => self.is_complete = true,
        }
    }

    fn observe_restart(&mut self, at_us: u64) {
        self.is_kill_due = false;
        self.restarted_us = Some(at_us);

        self.writes.observe_restart(&mut self.cases);
        self.joins = Joins::default();
        self.copies.observe_restart(at_us);
        self.deliveries.observe_restart(at_us);
        self.transactions.observe_restart();
        self.recovery.observe_restart(Origin {
            requested_us: at_us,
            ..self.latest_hit.clone().unwrap_or_default()
        });
    }

    fn is_from_killed_process(&self, origin: &Origin) -> bool {
        self.restarted_us
            .is_some_and(|restarted_us| origin.requested_us < restarted_us)
    }

    fn observe(&mut self, observation: &Observation) {
        let mut origin = Origin {
            client: sanitize(&observation.client),
            connection: observation.connection,
            rule: observation.rule,
            requested_us: observation.requested_us,
            answered_us: observation.at_us,
            line: self.line,
        };

        let event = &observation.event;
        match event {
            Event::Connected { software } => self.observe_client(&origin, software.as_deref()),
            Event::Injected { api } => {
                // A fault that hits a whole connection has nothing to do with the connection's latest request.
                if api.is_none() {
                    origin.requested_us = origin.answered_us;
                }
                self.observe_fault(&origin, *api);
            }
            Event::Problem { message } => {
                if self.ending.is_none() {
                    self.latest_problem_us = Some(observation.at_us);
                }
                let message = sanitize(message);
                if self.problems.len() < PROBLEMS_MAX && !self.problems.contains(&message) {
                    self.problems.push(message);
                }
            }
            Event::Produce(batch) => self.observe_produce(&origin, batch),
            Event::Fetch { .. } | Event::ShareFetch { .. } => self.traffic.fetches += 1,
            Event::Commit {
                is_stored: true, ..
            } => self.traffic.commits += 1,
            _ => {}
        }

        if let Some(broker) = observation.broker
            && matches!(event, Event::Produce(_) | Event::Fetch { .. })
        {
            *self.requests_by_broker.entry(broker).or_default() += 1;
        }
        self.recovery.observe(&origin, event);
        self.roles.observe(event);
        self.copies.observe(&origin, event, &mut self.cases);
        // A consumer that starts during the shutdown is no part of the run.
        if self.ending.is_none() || !matches!(event, Event::Joining { .. }) {
            self.joins.observe(&origin, event);
        }

        // A consumer makes its mistake in a request that follows the one that the fault hit.
        if let Some(hit) = &self.latest_hit
            && hit.client == origin.client
        {
            origin.rule = origin.rule.or(hit.rule);
        }
        self.reads.observe(&origin, event, &mut self.cases);
        self.deliveries.observe(&origin, event);
        for commit in self.transactions.observe(&origin, event, &mut self.cases) {
            self.deliveries.observe_commit(&origin, &commit);
        }
    }

    fn observe_client(&mut self, origin: &Origin, software: Option<&str>) {
        self.latest_hit.get_or_insert_with(|| origin.clone());
        if self.clients.len() >= CLIENTS_MAX {
            return;
        }

        let client = self.clients.entry(origin.client.clone()).or_insert(Client {
            library: Library::recognize(&origin.client),
            has_weak_acks: false,
        });
        if let Some(software) = software {
            client.library = Library::recognize(software);
        }
    }

    fn observe_fault(&mut self, origin: &Origin, api: Option<Api>) {
        let Some(step) = self.step_of(origin) else {
            return;
        };
        let result = &mut self.faults[step];
        result.matched += 1;

        let fault = result.fault.fault;
        if result.matched == 1 && matches!(fault, Fault::Disconnect | Fault::Blackhole) {
            self.recovery.observe_outage(origin);
        }
        self.recovery.observe_fault(origin, fault, api);
        self.cases.mark_exercised(Kind::Stalled);
        self.cases.mark_exercised(Kind::Crashed);
        if fault == Fault::Kill && !self.is_from_killed_process(origin) {
            self.is_kill_due = true;
        }

        let is_write = api.is_some_and(|api| api.is_any(&[ApiKey::Produce]));
        if !is_write
            && matches!(
                fault,
                Fault::Error { .. } | Fault::Disconnect | Fault::Blackhole | Fault::Kill
            )
        {
            self.may_have_blocked_consumer = true;
        }

        // A connection that is refused at once has not told its client id.
        let mut hit = origin.clone();
        if hit.client.is_empty()
            && let Some(previous) = self.latest_hit.take()
        {
            hit.client = previous.client;
        }
        self.latest_hit = Some(hit);
    }

    fn observe_produce(&mut self, origin: &Origin, batch: &ProducedBatch) {
        if batch.error == Some(0) {
            self.traffic.stored_records += batch.records.len() as u64;
        }
        if batch.records.is_empty() && origin.rule.is_some() {
            self.cases.add_doubt(
                Kind::Abandoned,
                "a fault hit a batch whose records the proxy could not read",
            );
        }

        if let Some(copy) = batch.duplicate {
            self.cases.mark_exercised(Kind::NoIdempotence);
            if let Stored::At(offset) = copy
                && copy != batch.stored
            {
                let partition = name_partition(&batch.topic, batch.partition);
                let detail = format!(
                    "the application sent the batch once, and the proxy's own copy was stored at offset {offset}"
                );
                self.cases
                    .add(Kind::NoIdempotence, origin, Some(partition), detail);
            }
        }

        self.cases.mark_exercised(Kind::WeakAcks);
        if batch.acks != -1
            && let Some(client) = self.clients.get_mut(&origin.client)
            && !client.has_weak_acks
        {
            client.has_weak_acks = true;
            let partition = name_partition(&batch.topic, batch.partition);
            let detail = format!(
                "with acks={}, a record can be lost when its leader fails",
                batch.acks
            );
            let origin = Origin {
                rule: None,
                ..origin.clone()
            };
            self.cases
                .add(Kind::WeakAcks, &origin, Some(partition), detail);
        }

        if !self.is_from_killed_process(origin) {
            self.writes.observe(origin, batch, &mut self.cases);
        }
    }

    /// Reports the activities of a running application that have not resumed in time. Returns which retries are overdue.
    fn check_recovery(&mut self, now_us: u64) -> Deadline {
        let recover_max = self.header.scenario.recover_max;
        let recover_max_us = recover_max.ns() / 1000;
        let is_overdue = self
            .healed_us
            .is_some_and(|healed_us| now_us.saturating_sub(healed_us) >= recover_max_us);
        if !is_overdue {
            return Deadline::OvertakenBy(recover_max_us);
        }

        // Not even a correct application can resume or retry while a broker is really down.
        if self.latest_problem_us.is_some() {
            if self.is_stalled() {
                self.cases.add_doubt(
                    Kind::Stalled,
                    "traffic did not resume, but the proxy's problem may be the cause",
                );
            }
            return Deadline::OvertakenBy(recover_max_us);
        }

        for (activity, hit) in self.recovery.interrupted() {
            let detail = format!(
                "{recover_max} after the faults had ended, the application was still without {}",
                activity.proof()
            );
            self.cases.add(Kind::Stalled, hit, None, detail);
        }

        if self
            .recovery
            .interrupted()
            .contains_key(&Activity::Producing)
        {
            return Deadline::Never;
        }
        Deadline::FailedBefore(now_us - recover_max_us)
    }

    fn step_of(&self, origin: &Origin) -> Option<usize> {
        self.step_of_rule.get(&origin.rule?).copied()
    }

    pub(crate) fn has_seen_client(&self) -> bool {
        self.latest_hit.is_some()
    }

    /// Whether a `kill` fault has hit a request of the running application.
    pub(crate) fn is_kill_due(&self) -> bool {
        self.is_kill_due
    }

    /// The time of the application's latest start, until the application is at work.
    pub(crate) fn starting_since_us(&self) -> Option<u64> {
        let started_us = self.restarted_us.unwrap_or(0);
        let awaits_assignment = self
            .recovery
            .interrupted()
            .contains_key(&Activity::Membership);
        if self.recovery.has_success_since(started_us) && !awaits_assignment {
            return None;
        }
        Some(started_us)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn matched(&self, step: usize) -> u64 {
        self.faults[step].matched
    }

    pub(crate) fn busiest_broker(&self) -> Option<i32> {
        let busiest = self
            .requests_by_broker
            .iter()
            .max_by_key(|(_, requests)| **requests);
        busiest.map(|(broker, _)| *broker)
    }

    pub(crate) fn traffic(&self) -> Traffic {
        self.traffic
    }

    pub(crate) fn problems(&self) -> &[String] {
        &self.problems
    }

    pub(crate) fn is_stalled(&self) -> bool {
        !self.recovery.interrupted().is_empty()
    }

    /// Says what is missing before the application counts as recovered.
    pub(crate) fn awaited(&self, now_us: u64) -> Option<&'static str> {
        if let Some(activity) = self.recovery.interrupted().keys().next() {
            Some(activity.proof())
        } else if self.writes.awaits_retry(now_us) {
            Some("failed records to be sent again")
        } else if self.lacks_traffic() {
            Some("the first write or fetch")
        } else {
            None
        }
    }

    /// A group that the application has asked to join, and in which it has not fetched yet.
    pub(crate) fn joining_group(&self) -> Option<&str> {
        self.joins.pending_group()
    }

    fn have_faults_missed_consumers(&self) -> bool {
        if self.may_have_blocked_consumer {
            return false;
        }

        self.faults.iter().any(|result| {
            let rule = &result.fault;
            let concerns_consumers = match rule.matches.api {
                Some(api) => api.is_any(&[ApiKey::Fetch, ApiKey::OffsetCommit]),
                // A fault with a count is meant for the requests that come first.
                None => rule.count.is_none(),
            };

            // A narrower fault may have been meant for another consumer, if there is one that has fetched.
            let concerns_all = rule.count.is_none()
                && rule.matches.group.is_none()
                && rule.matches.topic.is_none()
                && rule.matches.client.is_none()
                && rule.matches.broker.is_none();
            concerns_consumers && (concerns_all || self.traffic.fetches == 0)
        })
    }

    fn lacks_traffic(&self) -> bool {
        !self.faults.is_empty() && !self.recovery.has_seen_success()
    }

    /// Whether a problem, such as a dead broker or a refused login, kept the application from working until the end.
    fn is_cut_off(&self) -> bool {
        let Some(problem_us) = self.latest_problem_us else {
            return false;
        };
        let has_finished_work =
            self.ending == Some(Ending::Finished) && self.recovery.has_seen_success();
        !has_finished_work && !self.recovery.has_success_since(problem_us)
    }

    pub(crate) fn finish(mut self, run_dir: &Path) -> Verdict {
        self.copies.finish(&mut self.cases);
        // These checks conclude from what did not happen, which only a complete history shows.
        if self.is_complete {
            self.writes.finish(&self.retry_deadline, &mut self.cases);
            self.reads.finish(&mut self.cases);
            self.deliveries.finish(&mut self.cases);
            self.transactions.finish(&mut self.cases);
        }
        let has_never_worked =
            self.latest_problem_us.is_some() && !self.recovery.has_seen_success();
        if let Some(Ending::Crashed(status)) = &self.ending
            && !has_never_worked
        {
            let origin = self.latest_hit.clone().unwrap_or_default();
            self.cases.add(
                Kind::Crashed,
                &origin,
                None,
                format!("the application ended with {status}"),
            );
        }

        let mut findings: Vec<Finding> = self
            .cases
            .kept
            .iter()
            .map(|case| self.explain(case))
            .collect();
        findings.sort_by_key(|finding| (finding.severity, finding.name));

        let inconclusive_reasons = self.list_inconclusive_reasons();
        let mut outcome = findings
            .first()
            .map_or(Outcome::Pass, |worst| worst.severity.outcome());
        if !inconclusive_reasons.is_empty() {
            outcome = outcome.max(Outcome::Inconclusive);
        }

        Verdict {
            outcome,
            checked: coverage::list_checked(&self.cases),
            not_checked: coverage::list_not_checked(&self.cases, self.roles),
            interrupted: self.ending == Some(Ending::Interrupted),
            scenario: self.header.scenario.name,
            target: self.header.target,
            seed: self.header.seed,
            run_dir: run_dir.display().to_string(),
            totals: self.cases.totals,
            findings,
            faults: self.faults,
            inconclusive_reasons,
            problems: self.problems,
            traffic: self.traffic,
        }
    }

    fn explain(&self, case: &Case) -> Finding {
        let client = self.clients.get(&case.origin.client);
        let library = client.map_or(Library::Unknown, |client| client.library);
        let scenario = &self.header.scenario;
        let severity = match case.kind.severity() {
            _ if scenario.allow.contains(&case.kind) => Severity::Allowed,
            Severity::Warning if scenario.fail_on.contains(&case.kind) => Severity::Safety,
            Severity::Warning if self.cases.harmful.contains(&case.kind) => Severity::Safety,
            severity => severity,
        };
        Finding {
            name: case.kind,
            severity,
            client: case.origin.client.clone(),
            library,
            record: case.record.clone(),
            fault: self
                .step_of(&case.origin)
                .map(|step| self.faults[step].fault.to_string()),
            detail: case.detail.clone(),
            fix: case.kind.fix(library),
            line: case.origin.line,
        }
    }

    fn list_inconclusive_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        if !self.is_complete {
            reasons.push("the history is incomplete, because the run was killed or the file reached its limit".into());
        }
        if self.ending == Some(Ending::Interrupted) {
            reasons.push("the run was interrupted".into());
        }
        if self.ending == Some(Ending::TimedOut) {
            reasons.push(
                "the application had not exited after --run-max; it hangs, or needs a higher limit"
                    .into(),
            );
        }
        if self.is_cut_off() {
            reasons.push(
                "no write or fetch succeeded after the proxy's problem; solve it and run again"
                    .into(),
            );
        }
        if !self.has_seen_client() {
            if !self.is_cut_off() {
                reasons.push("no request reached the proxy; the application must connect to {bootstrap} or $KAFKA_BOOTSTRAP_SERVERS".into());
            }
            return reasons;
        }
        if self.lacks_traffic() && self.cases.totals.is_empty() {
            reasons.push("the application neither wrote nor fetched successfully".into());
        }

        // A restarted job may find that its work is done, and exit without a fetch.
        let has_finished_after_restart =
            self.restarted_us.is_some() && self.ending == Some(Ending::Finished);
        if let Some(group) = self.joining_group()
            && !has_finished_after_restart
        {
            reasons.push(format!(
                "a consumer tried to join group {group} and never fetched; check that its topics exist and that no other \
                 member holds their partitions, or raise --start-max"
            ));
        } else if let Some(group) = &self.late_group {
            reasons.push(format!(
                "the consumer of group {group} got its partitions only after the faults; run again when the group is \
                 empty, or let the faults last longer"
            ));
        }

        let has_any_match = self.faults.iter().any(|result| result.matched > 0);
        for result in &self.faults {
            if result.matched > 0 || (result.optional && has_any_match) {
                continue;
            }
            if result.started_ms.is_some() {
                reasons.push(format!("`{}` matched nothing", result.fault));
            } else {
                reasons.push(format!("the run ended before `{}` started", result.fault));
            }
        }

        for (kind, reason) in &self.cases.doubts {
            if !self.header.scenario.allow.contains(kind) && !self.cases.totals.contains_key(kind) {
                reasons.push(format!("{} is undecided: {reason}", kind.name()));
            }
        }

        if reasons.is_empty()
            && let Some(reason) =
                coverage::explain_empty_run(&self.cases, self.roles, &self.header.scenario)
        {
            reasons.push(format!("no record could be checked: {reason}"));
        }
        reasons
    }
}
