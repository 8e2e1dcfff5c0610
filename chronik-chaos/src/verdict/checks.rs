//! The list of what a run checked, and of what it could not check because nothing in it exercised the rule.

use std::collections::BTreeMap;

use chronik_check::history::{Action, Event, Name, Outcome, Poll, PollMode};
use chronik_check::{Anomaly, Contract, Report, Severity};
use serde::{Deserialize, Serialize};

use super::Facts;
use crate::cluster::ATTACHED;
use crate::nemesis::{EXPIRED_CERTIFICATE_LOADED, REVOKED_USER_SERVED};
use crate::operator::{
    BACKUP_BROKEN, DOCTOR_COMMAND_FAILS, HEALTH_UNTRUE, LOST_BEFORE_RETENTION, NO_LIVE_MAJORITY,
};
use crate::output::count_noun;
use crate::scenario::{Expect, Fault};
use crate::workload::{HEALTHY_BUT_UNREADABLE, VALID_USER_REFUSED};

/// One guarantee or limit, and what the run showed about it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Check {
    /// The name of the anomaly, or the key of the limit in a scenario's `expect`.
    pub(crate) name: String,
    pub(crate) guarantee: String,
    pub(crate) status: Status,
    /// What the check was applied to, what a warning means, or why it was not checked.
    pub(crate) note: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    Violated,
    /// Observed, but the target does not promise otherwise.
    Warning,
    Held,
    NotChecked,
}

impl Status {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Status::Violated => "violated",
            Status::Warning => "warning",
            Status::Held => "held",
            Status::NotChecked => "not checked",
        }
    }
}

impl Check {
    /// Explains a violation or a warning in one line.
    pub(crate) fn describe(&self) -> String {
        format!(
            "{} {} (expected: {}): {}",
            self.status.name(),
            self.name,
            self.guarantee,
            self.note
        )
    }

    /// `basis` is what the check was applied to, or why it was not applied.
    fn new(name: &str, guarantee: &str, basis: Result<String, String>) -> Check {
        let (status, note) = match basis {
            Ok(note) => (Status::Held, note),
            Err(reason) => (Status::NotChecked, reason),
        };
        Check {
            name: name.to_owned(),
            guarantee: guarantee.to_owned(),
            status,
            note,
        }
    }

    /// Marks one of the tool's own invariants as violated if a finding names it.
    fn judge(mut self, report: &Report) -> Check {
        let mut findings = report.findings.iter();
        if let Some(finding) = findings.find(|finding| finding.detail.contains(&self.name)) {
            (self.status, self.note) = (Status::Violated, finding.detail.clone());
        }
        self
    }
}

/// A liveness condition that a run can miss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Recovery,
    GroupRecovery,
    CatchUp,
    FinalRead,
    Gap,
    Election,
    LeaderChanges,
    Progress,
    NoProgress,
    Memory,
    FaultTimeout,
}

/// A limit that was missed, and by how much.
pub(super) type Miss = (Limit, String);

/// A kind of event without which a rule has nothing to check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Input {
    Acks,
    IdempotentSends,
    Reads,
    Epochs,
    FinalReads,
    EndOffsets,
    Transactions,
    Zombies,
    StableOffsets,
    CompactedKeys,
    Leaders,
    Assignments,
    GroupReads,
    Commits,
    FetchedCommits,
    ReplicaPairs,
}

impl Input {
    /// Returns the unit in which it is counted, in the singular, and why a run may have none.
    fn describe(self) -> (&'static str, &'static str) {
        const NO_GROUP: &str = "no consumer group got this far; `workload.group` adds one";
        const NO_TRANSACTIONS: &str =
            "no transaction got this far; `workload.transactions` adds them";

        match self {
            Input::Acks => ("acknowledged batch", "no batch was acknowledged"),
            Input::IdempotentSends => (
                "idempotent batch",
                "no producer was idempotent; see `workload.idempotent`",
            ),
            Input::Reads => ("fetched record", "no record was read"),
            Input::Epochs => (
                "fetched leader epoch",
                "no record was read with a leader epoch",
            ),
            Input::FinalReads => ("final partition read", "there was no final read"),
            Input::EndOffsets => (
                "reported offset",
                "no end offset or high watermark was reported",
            ),
            Input::Transactions => ("transaction", NO_TRANSACTIONS),
            Input::Zombies => ("fenced transaction", NO_TRANSACTIONS),
            Input::StableOffsets => ("last stable offset", NO_TRANSACTIONS),
            Input::CompactedKeys => ("key", NO_TRANSACTIONS),
            Input::Leaders => ("leader report", "no node reported a leader"),
            Input::Assignments => ("assignment", NO_GROUP),
            Input::GroupReads => ("consumer group read", NO_GROUP),
            Input::Commits => ("offset commit", NO_GROUP),
            Input::FetchedCommits => (
                "fetched committed offset",
                "no consumer group member fetched a committed offset",
            ),
            Input::ReplicaPairs => (
                "replica pair",
                "no partition was read from two replicas; only Chronik's followers are read",
            ),
        }
    }
}

/// Counts the events of a history that the checker's rules apply to.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    counts: BTreeMap<Input, u64>,
    /// Number of replicas of each partition that were read in full.
    replicas: BTreeMap<Name, u64>,
}

impl Coverage {
    pub(super) fn observe(&mut self, event: &Event) {
        let (input, count) = match &event.action {
            Action::SendInvoke(send) if send.wire.is_some() => (Input::IdempotentSends, 1),
            Action::SendEnd(end) if end.outcome == Outcome::Ok => (Input::Acks, 1),
            Action::Poll(poll) => return self.observe_poll(poll),
            Action::Final(_) => (Input::FinalReads, 1),
            Action::ListOffsetsEnd(end) => (Input::EndOffsets, end.latest.len() as u64),
            Action::TransactionInvoke(_) => (Input::Transactions, 1),
            Action::Fenced { .. } => (Input::Zombies, 1),
            Action::LastStable { .. } => (Input::StableOffsets, 1),
            Action::CompactedState(keys) => (Input::CompactedKeys, keys.len() as u64),
            Action::RaftStatus(status) => (Input::Leaders, status.groups.len() as u64),
            Action::Assigned { .. } => (Input::Assignments, 1),
            Action::CommitEnd(end) if end.outcome == Outcome::Ok => (Input::Commits, 1),
            Action::FetchCommittedEnd(end) => (Input::FetchedCommits, end.offsets.len() as u64),
            Action::LogDigest(digest) => {
                let earlier = self.replicas.entry(digest.partition.clone()).or_default();
                *earlier += 1;
                (Input::ReplicaPairs, *earlier - 1)
            }
            _ => return,
        };
        self.add(input, count);
    }

    fn observe_poll(&mut self, poll: &Poll) {
        self.add(Input::EndOffsets, poll.high_watermarks.len() as u64);
        for record in poll.records.iter().flat_map(|(_, records)| records) {
            let count = u64::from(record.count);
            self.add(Input::Reads, count);
            if record.leader_epoch.is_some_and(|epoch| epoch >= 0) {
                self.add(Input::Epochs, count);
            }
            if poll.mode == PollMode::Group {
                self.add(Input::GroupReads, count);
            }
        }
    }

    fn add(&mut self, input: Input, count: u64) {
        *self.counts.entry(input).or_default() += count;
    }

    /// Says how much of each input there was, or why one is missing.
    fn basis(&self, inputs: &[Input]) -> Result<String, String> {
        let describe = |input: &Input| {
            let (unit, absence) = input.describe();
            match self.counts.get(input) {
                None | Some(0) => Err(absence.to_owned()),
                Some(count) => Ok(count_noun(*count, unit)),
            }
        };
        let parts: Result<Vec<String>, String> = inputs.iter().map(describe).collect();
        Ok(parts?.join(", "))
    }
}

/// Returns the guarantee that an anomaly violates, and the events that its rule needs.
#[rustfmt::skip]
fn rule(anomaly: Anomaly) -> (&'static str, &'static [Input]) {
    use Input::{
        Acks, Assignments, Commits, CompactedKeys, EndOffsets, Epochs, FetchedCommits, FinalReads, GroupReads,
        IdempotentSends, Leaders, Reads, ReplicaPairs, StableOffsets, Transactions, Zombies,
    };
    match anomaly {
        Anomaly::InconsistentOffset => ("every read of an offset returns the same record", &[Reads]),
        Anomaly::Duplicate => ("a record is stored once; without idempotence, at most once per attempt", &[Reads]),
        Anomaly::LostWrite => ("a consumer that passes the offset of an acknowledged record receives it", &[Acks, Reads]),
        Anomaly::FinalLost => ("every acknowledged record is in the log after the faults are healed", &[Acks, FinalReads]),
        Anomaly::Unseen => ("the final read reaches every acknowledged record", &[Acks, FinalReads]),
        Anomaly::AbortedRead => ("no consumer receives a record whose send definitely failed or whose transaction was aborted", &[Reads]),
        Anomaly::DirtyThenLost => ("a record that a consumer has received stays in the log", &[Reads, FinalReads]),
        Anomaly::Phantom => ("every record that is read was sent in this run", &[Reads]),
        Anomaly::Corrupt => ("every record is read with the bytes that were sent", &[Reads]),
        Anomaly::Misrouted => ("a record is in the partition that it was sent to", &[Reads]),
        Anomaly::AckOffsetImplausible => ("an acknowledgement names the offset at which the record is stored", &[Acks]),
        Anomaly::RealtimeOrder => ("a record sent after another was acknowledged has the higher offset", &[Acks]),
        Anomaly::NonmonotonicSend => ("a producer's records are stored in the order in which it sent them", &[Acks]),
        Anomaly::IdempotentGap => ("the sequences of an idempotent producer are stored without gaps", &[IdempotentSends, Reads]),
        Anomaly::PollSkip => ("a consumer skips no record", &[Reads]),
        Anomaly::NonmonotonicPoll => ("a consumer does not go back without a seek", &[Reads]),
        Anomaly::OffsetHole => ("every offset holds a record", &[Reads]),
        Anomaly::PrecommittedRead => ("a read_committed consumer receives no record before its commit", &[Transactions, Reads]),
        Anomaly::TornTxn => ("a transaction is visible in full or not at all", &[Transactions, Reads]),
        Anomaly::CircularFlow => ("transactions do not read from each other in a cycle", &[Transactions, Reads]),
        Anomaly::StuckLso => ("the last stable offset reaches the end once all transactions have timed out", &[StableOffsets]),
        Anomaly::ZombieWrite => ("a transaction of a fenced producer takes no effect", &[Zombies]),
        Anomaly::OffsetsTorn => ("an input's committed offset is where its visible output ends", &[Transactions, FetchedCommits]),
        Anomaly::NotExactlyOnce => ("each input record is in the output once", &[Transactions, FinalReads]),
        Anomaly::CompactedStateWrong => ("each key of a compacted topic has its last committed value", &[CompactedKeys]),
        Anomaly::EpochRegress => ("leader epochs do not decrease along the log", &[Epochs]),
        Anomaly::SplitBrainAck => ("a partition has at most one leader per epoch", &[Leaders]),
        Anomaly::StaleTail => ("a reported end offset or high watermark does not go back", &[EndOffsets]),
        Anomaly::CommitRegress => ("a committed offset does not go back", &[Commits, FetchedCommits]),
        Anomaly::ZombieCommit => ("a commit of a fenced generation is rejected", &[Commits]),
        Anomaly::DoubleOwner => ("a generation assigns a partition to one consumer", &[Assignments]),
        Anomaly::GroupHole => ("a consumer group does not commit past records that it has not received", &[Commits]),
        Anomaly::GroupRedelivery => ("records below the committed offset are not delivered again", &[Commits, GroupReads]),
        Anomaly::ReplicaDivergence => ("all replicas hold the same committed records", &[ReplicaPairs]),
        Anomaly::InvariantLog => ("no node exits or logs an error without a cause, and the tool's own probes find nothing wrong", &[]),
    }
}

/// The checker reports warnings only for `stale-tail`.
const WARNING_MEANING: &str = "a node reported a lower offset than an earlier response had. A new or deposed leader's high \
    watermark may lag for a moment, as may Kafka's end offset. This does not fail the run and needs no action: lost \
    records are reported as lost-write or final-lost";

/// Lists the safety guarantees.
pub(super) fn safety_checks(
    report: &Report,
    coverage: &Coverage,
    contract: Contract,
    is_attached: bool,
) -> Vec<Check> {
    let check = |anomaly: &Anomaly| {
        let (guarantee, inputs) = rule(*anomaly);
        let basis = match anomaly {
            Anomaly::OffsetHole if !contract.offsets_are_dense() => {
                Err("only Chronik promises this".to_owned())
            }
            Anomaly::InvariantLog if is_attached => {
                Err("the logs of a deployed cluster are not read".to_owned())
            }
            Anomaly::InvariantLog if contract == Contract::Kafka => {
                Ok("exits only; Kafka's logs are not read".to_owned())
            }
            _ => coverage.basis(inputs),
        };
        let mut check = Check::new(anomaly.name(), guarantee, basis);
        let findings = report
            .findings
            .iter()
            .filter(|finding| finding.anomaly == *anomaly);
        let total = report.totals.get(anomaly).copied().unwrap_or(0);

        match findings.map(|finding| finding.severity).max() {
            Some(Severity::Error) => {
                (check.status, check.note) = (Status::Violated, format!("{total} found"))
            }
            Some(Severity::Warning) => {
                (check.status, check.note) =
                    (Status::Warning, format!("{total} found: {WARNING_MEANING}"));
            }
            None => {
                if let Some(count) = report.counted.get(anomaly) {
                    check.note += &format!("; {count} permitted cases, from retries or rebalances");
                }
            }
        }

        check
    };
    Anomaly::ALL.iter().map(check).collect()
}

pub(super) fn health_check(report: &Report, coverage: &Coverage, facts: &Facts) -> Check {
    let guarantee =
        "the cluster does not report itself healthy while an acknowledged record cannot be read";
    let basis = if facts.lacks_admin_api {
        Err("it needs Chronik's admin API".to_owned())
    } else {
        coverage.basis(&[Input::Acks])
    };
    Check::new(HEALTHY_BUT_UNREADABLE, guarantee, basis).judge(report)
}

/// Lists the guarantees of a secured cluster.
pub(super) fn security_checks(report: &Report, coverage: &Coverage, facts: &Facts) -> [Check; 3] {
    let injected = |fault: Fault| {
        let injections = facts.injections.iter();
        // A certificate with a delay is valid when the node loads it.
        let proven = injections.filter(|injection| {
            injection.fault == fault && injection.proof.is_some() && injection.with.delay.is_none()
        });
        match proven.count() {
            0 => Err(format!("no {fault} exercised it")),
            count => Ok(count_noun(count as u64, "fault")),
        }
    };

    let logins = if facts.secure {
        coverage.basis(&[Input::Acks])
    } else {
        Err("it needs --secure".to_owned())
    };
    #[rustfmt::skip]
    let checks = [
        Check::new(VALID_USER_REFUSED, "a valid user gets no TLS, authentication or authorization error", logins),
        Check::new(REVOKED_USER_SERVED, "a deleted user loses its connections and cannot log in", injected(Fault::RevokeUser)),
        Check::new(EXPIRED_CERTIFICATE_LOADED, "a node keeps its certificate when the new one has expired", injected(Fault::ExpiredCert)),
    ];
    checks.map(|check| check.judge(report))
}

/// Lists the guarantees that an operator checks; a run without one has none.
pub(super) fn operator_checks(report: &Report, facts: &Facts) -> Vec<Check> {
    if !facts.has_operator {
        return Vec::new();
    }

    let executed = facts.injections.iter().filter(|step| step.proof.is_some());
    let (commands, faults): (Vec<_>, Vec<_>) =
        executed.partition(|step| step.fault == Fault::Command);
    let basis = format!(
        "{}, {}",
        count_noun(commands.len() as u64, "command"),
        count_noun(faults.len() as u64, "fault")
    );

    #[rustfmt::skip]
    let guarantees = [
        (LOST_BEFORE_RETENTION, "no acknowledged record or committed offset is lost before its retention"),
        (NO_LIVE_MAJORITY, "every Raft group keeps a live majority, and accepts writes with it"),
        (HEALTH_UNTRUE, "`health` does not say healthy while a voter is down or a partition commits nothing"),
        (BACKUP_BROKEN, "a kept backup verifies, and restores whole transactions and the records that were acknowledged before it began"),
        (DOCTOR_COMMAND_FAILS, "every command that `doctor` prints parses, and succeeds unless it needs a forcing flag"),
    ];
    guarantees
        .into_iter()
        .map(|(name, guarantee)| Check::new(name, guarantee, Ok(basis.clone())).judge(report))
        .collect()
}

/// Lists the liveness conditions. `unreliable` were missed while the tool itself was stalled.
pub(super) fn liveness_checks(
    facts: &Facts,
    expect: &Expect,
    coverage: &Coverage,
    has_election: bool,
    missed: &[Miss],
    unreliable: &[Miss],
) -> Vec<Check> {
    let when = |applies: bool, reason: &str| {
        if applies {
            Ok(String::new())
        } else {
            Err(reason.to_owned())
        }
    };

    let within = |limit: Option<String>| {
        limit
            .map(|limit| format!("at most {limit}"))
            .ok_or_else(|| "the scenario sets no limit".to_owned())
    };
    let during = |steps: &BTreeMap<String, u64>| {
        when(
            steps
                .keys()
                .any(|id| super::acked_during(facts, id).next().is_some()),
            "the scenario sets no limit for a fault that was injected",
        )
    };

    let recover_max = within(Some(expect.recover_max.to_string()));
    let has_timeout = facts.has_operator
        || (facts.target == ATTACHED && !facts.injections.is_empty())
        || facts.injections.iter().any(|injection| {
            use Fault::{
                ColdStart, DuplicateId, ExpiredCert, Probe, Rollback, RotateCerts, Upgrade, Wipe,
            };
            matches!(
                injection.fault,
                ColdStart
                    | DuplicateId
                    | ExpiredCert
                    | Probe
                    | Rollback
                    | RotateCerts
                    | Upgrade
                    | Wipe
            )
        });

    let has_memory_sample = expect
        .memory_mib_max_during
        .keys()
        .any(|id| super::peak_memory_mib_during(facts, id).is_some());
    let has_group = coverage
        .basis(&[Input::Transactions])
        .or(coverage.basis(&[Input::Assignments]));
    let leaders = coverage.basis(&[Input::Leaders]);
    let leader_changes = match expect.leader_changes_max {
        None if facts.injections.is_empty() && facts.target != ATTACHED => {
            Ok("no election storm without a fault".to_owned())
        }
        limit => within(limit.map(|limit| limit.to_string())),
    };
    #[rustfmt::skip]
    let rows = [
        (Limit::Recovery, "recover_max", "every partition accepts writes again after the heal", recover_max.clone()),
        (Limit::GroupRecovery, "group-recovery", "the consumer group commits again after the heal", has_group.and(recover_max)),
        (Limit::CatchUp, "catch-up", "every replica catches up after the heal", coverage.basis(&[Input::ReplicaPairs])),
        (Limit::FinalRead, "final_max", "the final read reaches the end of every partition", within(Some(expect.final_max.to_string()))),
        (Limit::Gap, "gap_max", "no partition stops acknowledging for too long", within(expect.gap_max.map(|limit| limit.to_string()))),
        (Limit::Election, "elect_max", "a lost leader is replaced in time", within(expect.elect_max.map(|limit| limit.to_string())).and_then(|limit| when(has_election, "no fault took a leader away").and(Ok(limit)))),
        (Limit::LeaderChanges, "leader_changes_max", "leaders do not change without a reason", leaders.and(leader_changes)),
        (Limit::Progress, "progress_during", "writes continue during a fault", during(&expect.progress_during)),
        (Limit::NoProgress, "acked_max_during", "writes stop during a fault that must stop them", during(&expect.acked_max_during)),
        (Limit::Memory, "memory_mib_max_during", "a node's memory stays bounded during a fault", when(has_memory_sample, "the scenario sets no limit for a fault whose targets were measured")),
        (Limit::FaultTimeout, "fault-timeouts", "nodes start and respond within the timeout of a fault that waits for them", when(has_timeout, "no cold_start, probe, wipe, rollback, duplicate_id, upgrade, rotate_certs or expired_cert was injected")),
    ];

    let check = |(limit, name, guarantee, basis): (Limit, &str, &str, Result<String, String>)| {
        let find = |misses: &[Miss]| {
            misses
                .iter()
                .find(|miss| miss.0 == limit)
                .map(|miss| miss.1.clone())
        };
        let mut check = Check::new(name, guarantee, basis);
        if let Some(text) = find(missed) {
            (check.status, check.note) = (Status::Violated, text);
        } else if let Some(text) = find(unreliable) {
            (check.status, check.note) = (Status::NotChecked, text);
        }
        check
    };
    rows.into_iter().map(check).collect()
}

#[cfg(test)]
mod tests {
    use chronik_check::history::Reader;
    use chronik_check::{Checker, Finding};

    use super::*;

    /// A consumer receives a record whose send was rejected.
    const HISTORY: &[u8] = br#"{"time_ns":1,"proc":1,"action":{"send_invoke":{"op":1,"partition":"t/0","value":[1,0,0],"count":1,"acks":-1}}}
{"time_ns":2,"proc":1,"action":{"send_end":{"op":1,"outcome":"fail","attempts":[{"result":"MESSAGE_TOO_LARGE"}]}}}
{"time_ns":3,"proc":2,"action":{"poll":{"op":2,"mode":"assign","records":[["t/0",[{"offset":0,"content":{"value":[1,0,0]},"leader_epoch":1,"count":1}]]]}}}"#;

    fn check_history() -> (Report, Coverage) {
        let mut checker = Checker::offline(Contract::Kafka);
        let mut coverage = Coverage::default();
        for event in Reader::new(HISTORY) {
            let (line, event) = event.unwrap();
            checker.feed(line, &event).unwrap();
            coverage.observe(&event);
        }
        (checker.finish(), coverage)
    }

    fn find(report: &Report, coverage: &Coverage, name: &str) -> (Status, String) {
        let checks = safety_checks(report, coverage, Contract::Kafka, false);
        let check = checks.into_iter().find(|check| check.name == name).unwrap();
        (check.status, check.note)
    }

    #[test]
    fn a_rule_without_events_is_not_reported_as_held() {
        let (report, coverage) = check_history();
        let check = |name: &str| find(&report, &coverage, name);
        assert_eq!(check("aborted-read").0, Status::Violated);
        assert_eq!(check("corrupt"), (Status::Held, "1 fetched record".into()));
        assert_eq!(
            check("lost-write"),
            (Status::NotChecked, "no batch was acknowledged".into())
        );

        for name in [
            "torn-txn",
            "group-hole",
            "offset-hole",
            "replica-divergence",
        ] {
            assert_eq!(check(name).0, Status::NotChecked, "{name}");
        }
    }

    #[test]
    fn a_warning_is_explained_unless_there_is_also_an_error() {
        let (mut report, coverage) = check_history();
        let error = Finding {
            anomaly: Anomaly::StaleTail,
            ..report.findings[0].clone()
        };
        report.findings = vec![Finding {
            severity: Severity::Warning,
            ..error.clone()
        }];

        let (status, note) = find(&report, &coverage, "stale-tail");
        assert_eq!(status, Status::Warning);
        assert!(note.contains("does not fail the run"), "{note}");
        report.findings.push(error);
        assert_eq!(find(&report, &coverage, "stale-tail").0, Status::Violated);
    }
}
